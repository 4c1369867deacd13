//! The routes. Each one turns an HTTP request into a request to the node, and the node's answer into a response.

pub(crate) mod accounts;
pub(crate) mod batch;
pub(crate) mod buckets;
pub(crate) mod certificates;
pub(crate) mod change;
pub(crate) mod cluster;
mod console;
pub(crate) mod consumers;
pub(crate) mod feed;
pub(crate) mod follow;
pub(crate) mod inspect;
pub(crate) mod kv;
pub(crate) mod links;
pub(crate) mod list;
pub(crate) mod operations;
pub(crate) mod regions;
pub(crate) mod replication;
pub(crate) mod ring_changes;
pub(crate) mod touch;
pub(crate) mod traffic;
mod wait;

use crate::problem::{Problem, UNEXPECTED_ANSWER};

/// The node's answer does not match the request. This is a bug, but the client still gets a response.
fn unexpected() -> Problem {
    UNEXPECTED_ANSWER.because("the node's answer does not match the request; this is a bug, please report it")
}
