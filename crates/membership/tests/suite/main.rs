//! Tests of the public API. Most of them run whole clusters in a deterministic simulation.
#![allow(clippy::unwrap_used)]

mod addresses;
mod codec;
mod detector;
mod formation;
mod liveness;
mod problems;
mod quiet;
mod world;
