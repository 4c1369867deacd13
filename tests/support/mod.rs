//! Starts local clusters of the binary under test, each on its own loopback address, and has a plain HTTP client.

mod http;
mod process;

pub(crate) use http::{Connection, Response};
pub(crate) use process::{BINARY, Cluster, eventually, forget_home, free_ports, run};
