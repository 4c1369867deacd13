//! Tests of the checks:
//! - `planted`: small histories, each with one violation
//! - `naive`: random histories, compared with a simple implementation of the checks
//! - `store`: histories of a correct store, which must have no violations
#![allow(clippy::unwrap_used)]

mod arbitrary;
mod binary;
mod lines;
mod naive;
mod planted;
mod script;
mod store;
mod strong;
