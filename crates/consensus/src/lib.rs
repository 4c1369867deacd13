//! Agreement on a [`log`]. The cluster's metadata has one, and so has each group of a strong bucket.
//!
//! This crate has no I/O, no clock and no random numbers.

pub mod election;
pub mod log;
