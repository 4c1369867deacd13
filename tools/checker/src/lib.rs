//! Checks a recorded history of client operations for broken promises, such as lost writes or stale reads.

mod check;
mod history;
pub mod strong;

pub use check::{Answers, Promise, Promises, Violation, check, check_with};
pub use history::{
    Action, Bucket, Conflicts, Counted, Fault, Final, History, HistoryError, Operation, Outcome, Record, Replaces,
};
