//! Chooses the operations and keys of a benchmark. `annulus bench` and the comparison with other stores share it.

mod keys;
mod mix;

pub use keys::{Distribution, Keys, name};
pub use mix::{LONGEST_SCAN, Mix, Operation, Workload};
