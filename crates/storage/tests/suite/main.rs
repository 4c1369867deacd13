//! Tests of the replica and the engines. Those that start processes are programs of their own.
#![allow(clippy::unwrap_used)]

mod buckets;
mod catching_up;
mod changes;
mod crash;
mod dividing;
mod durability;
mod fetching;
mod hints;
mod replica;
mod scrub;
mod spares;
mod splitting;
mod stopped;
mod streams;
