//! Tests of agreement on one value, and on a log.
#![allow(clippy::unwrap_used)]

mod agreement;
mod log;
