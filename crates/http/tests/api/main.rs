//! Tests the HTTP API over a real socket. A small fake stands in for the node.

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
mod listing;
mod operations;
mod sites;
mod support;
mod threads;
mod touch;
mod tracing;
mod wait;
