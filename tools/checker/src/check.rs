//! Checks each key's history for broken promises. A correct store never causes a violation.
//!
//! Clients do not know everything, so the checks assume the best. Only an acknowledged write is sure to have replaced a value.
//! Any write that did not fail may have replaced values from the moment it was sent.

mod answers;
mod cover;
mod gone;
mod held;
mod key;
mod promise;
mod seen;
mod session;
mod winners;
mod words;

pub use answers::Answers;
pub use promise::{Promise, Promises, Violation};

use crate::history::History;
use key::KeyHistory;

/// Checks a history for all promises. See [`check_with`].
///
/// ```
/// use annulus_checker::{History, Promise, check};
///
/// let lines = r#"
/// {"type":"operation","number":1,"client":1,"node":"n1","key":"b/k","start_us":10,"end_us":20,"deadline_us":90,
///  "action":{"do":"put","replaces":"known","durable":true},"outcome":{"was":"written","answered":2,"fallbacks":0,"n":3}}
/// {"type":"final","key":"b/k","node":"n1","at_us":100,"values":[]}"#;
/// let history = History::read(lines.replace(",\n", ",").as_bytes())?;
/// let violations = check(&history);
/// assert_eq!(violations.len(), 1);
/// assert_eq!((violations[0].promise, violations[0].value), (Promise::Lost, Some(1)));
/// # Ok::<(), annulus_checker::HistoryError>(())
/// ```
pub fn check(history: &History) -> Vec<Violation> {
    check_with(history, &Promises::all())
}

/// Checks a history for these promises. Reports each broken promise only once per value of a key.
///
/// Every operation must have its own number. Of several operations with the same number, only one is checked.
pub fn check_with(history: &History, promises: &Promises) -> Vec<Violation> {
    let mut violations = Vec::new();
    for key in KeyHistory::split(history, promises) {
        let mut found = Found {
            key: &key,
            promises,
            violations: &mut violations,
        };
        seen::check(&mut found);
        held::check(&mut found);
        session::check(&mut found);
        winners::check(&mut found);
    }
    violations
}

/// The key being checked, and the violations found so far.
struct Found<'a> {
    key: &'a KeyHistory<'a>,
    promises: &'a Promises,
    violations: &'a mut Vec<Violation>,
}

impl Found<'_> {
    fn holds(&self, promise: Promise) -> bool {
        self.promises.holds(promise)
    }

    /// Reports a violation, unless this promise is not checked. `operations` are those that prove it.
    fn report(&mut self, promise: Promise, value: Option<u64>, operations: &[Option<u64>], detail: String) {
        if self.holds(promise) {
            self.violations.push(Violation {
                promise,
                key: self.key.key.to_owned(),
                value,
                operations: operations.iter().copied().flatten().collect(),
                detail,
            });
        }
    }
}
