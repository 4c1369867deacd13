//! Tests of agreement on a log.
#![allow(clippy::unwrap_used)]

mod log;
