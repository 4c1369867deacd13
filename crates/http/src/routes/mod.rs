//! The routes. Each one turns an HTTP request into a request to the node, and the node's answer into a response.

mod accounts;
pub(crate) mod admin;
pub(crate) mod backup;
pub(crate) mod batch;
pub(crate) mod buckets;
mod certificates;
pub(crate) mod change;
mod console;
mod consumers;
pub(crate) mod feed;
pub(crate) mod follow;
mod inspect;
pub(crate) mod kv;
mod links;
pub(crate) mod list;
pub(crate) mod operations;
mod regions;
mod replace;
mod ring_changes;
pub(crate) mod strong;
mod touch;
mod wait;

use crate::problem::{Problem, UNEXPECTED_ANSWER};

/// The node's answer does not match the request. This is a bug, but the client still gets a response.
fn unexpected() -> Problem {
    UNEXPECTED_ANSWER.because("the node's answer does not match the request; this is a bug, please report it")
}
