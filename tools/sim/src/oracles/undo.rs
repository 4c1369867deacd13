//! Checks the keys that the undo of a span selects against the requests of the clients.

use std::collections::BTreeMap;
use std::ops::Range;

use annulus_coordinator::Written;

use super::Violation;
use super::points::{Name, seconds, shown};
use crate::queue::{Nanos, SECOND};

/// While an undo runs, the log that it reads may be behind by so much.
const LAG: Nanos = 5 * SECOND;

/// What the undo of a span has selected.
#[derive(Debug)]
pub(crate) struct Undone {
    /// The first time after the span.
    pub(crate) span_end: Nanos,
    pub(crate) begun: Nanos,
    pub(crate) keys: Vec<UndoneKey>,
}

#[derive(Debug)]
pub(crate) struct UndoneKey {
    pub(crate) name: Name,
    /// When the undo looked for changes last. `None` if it would not have written the key after that.
    pub(crate) watched_until: Option<Nanos>,
}

/// The writes and deletes that a majority of the owners has acknowledged: the number of each, and from when to when it ran.
#[derive(Debug, Default)]
pub(crate) struct Changes(BTreeMap<Name, Vec<(u64, Range<Nanos>)>>);

impl Changes {
    pub(crate) fn add(&mut self, (bucket, key): &(&str, String), number: u64, ran: Range<Nanos>, written: &Written) {
        if 2 * written.answered.saturating_sub(written.fallbacks) > written.n {
            let name = ((*bucket).to_owned(), key.clone().into_bytes());
            self.0.entry(name).or_default().push((number, ran));
        }
    }

    pub(crate) fn check(&self, undone: &Undone) -> Result<(), Violation> {
        for UndoneKey { name, watched_until } in &undone.keys {
            let known_until = undone.begun.max(watched_until.unwrap_or(0).saturating_sub(LAG));
            let mut changes = self.0.get(name).into_iter().flatten();
            if let Some((number, ran)) = changes.find(|(_, ran)| ran.start >= undone.span_end && ran.end < known_until)
            {
                let [begun, end, start] = [undone.begun, undone.span_end, ran.start].map(seconds);
                return Err(Violation {
                    promise: "an undo keeps later changes",
                    detail: format!(
                        "the undo at {begun:.3} of a span until {end:.3} selects {}, which request {number} changed at {start:.3}",
                        shown(name)
                    ),
                });
            }
        }
        Ok(())
    }
}
