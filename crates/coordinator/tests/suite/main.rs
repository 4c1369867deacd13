//! Tests of quorums, rounds and sessions.
#![allow(clippy::unwrap_used)]

mod deductions;
mod difference;
mod rounds;
mod sessions;
