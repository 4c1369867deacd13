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

use crate::problem::unexpected;
