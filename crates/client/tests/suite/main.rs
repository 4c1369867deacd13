//! Tests of the client against a fake node.
#![allow(clippy::unwrap_used)]

mod batch;
mod changes;
mod client;
mod fake;
mod following;
mod lock;
mod regions;
mod strong;
mod update;
