//! Reads keys and certificates as people and platforms store them, or says what is really wrong with them.
//!
//! [`Files`] reads a file or a folder. [`Parts`] finds the keys and certificates in it. Neither decides whom to trust.

mod files;
mod flaw;
mod parts;

pub use files::{Files, Wanted};
pub use flaw::Flaw;
pub use parts::{Parts, encode_certificate};
