//! Tests the HTTP API over a real socket. A small fake stands in for the node.

mod atomic;
mod bad_input;
mod batch;
mod buckets;
mod change;
mod connections;
mod consumers;
mod data;
mod expires;
mod fake;
mod feed;
mod idempotency;
mod listing;
mod operations;
mod sites;
mod strong;
mod support;
mod threads;
mod touch;
mod tracing;
mod wait;
