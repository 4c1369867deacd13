//! Background work that keeps the owners of a partition equal.

pub(crate) mod catch_up;
pub(crate) mod closing;
pub(crate) mod expiry;
pub(crate) mod forgetting;
pub(crate) mod handoff;
pub(crate) mod leftovers;
mod pace;
pub(crate) mod scrub;
pub(crate) mod splitting;
