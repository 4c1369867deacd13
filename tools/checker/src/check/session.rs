//! Checks [`Promise::Session`].

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Conflicts, Operation, Outcome};

use super::gone::gone_from;
use super::key::{Read, Write};
use super::words::{at, describe_read, describe_write};
use super::{Found, Promise};

/// Replays the requests of each session and tracks what it has seen.
///
/// Skips `lww` buckets and buckets with a `ttl`: there a value may disappear or come back because of timestamps.
pub(super) fn check(found: &mut Found<'_>) {
    let key = found.key;
    if key.sessions.is_empty() || key.conflicts != Conflicts::Siblings || key.ttl_us.is_some() {
        return;
    }
    let gone = gone_from(key);
    let mut reported = BTreeSet::new();
    for operations in key.sessions.values() {
        let mut seen = Seen::default();
        for &operation in operations {
            let written = key.writes.binary_search_by_key(&operation.number, Write::number);
            match (written, Read::of_operation(operation)) {
                (Ok(place), _) => seen.add_write(&key.writes[place], place),
                (_, Some(read)) => {
                    let wrong = seen.contradictions(found, &read, &gone).into_iter();
                    for (value, by, detail) in wrong.filter(|(value, ..)| reported.insert(*value)) {
                        let operations = [Some(value), by, Some(operation.number)];
                        found.report(Promise::Session, Some(value), &operations, detail);
                    }
                    seen.add_read(found, &read, operation);
                }
                _ => {}
            }
        }
    }
}

/// What one session has seen of a key so far.
#[derive(Default)]
struct Seen<'a> {
    /// The values that the session wrote and has not seen replaced, with the index of each write.
    own: BTreeMap<u64, usize>,
    /// The values that existed after the last request, including its own.
    there: BTreeSet<u64>,
    /// The values that the session has seen replaced, with the request that showed it.
    replaced: BTreeMap<u64, &'a Operation>,
}

impl<'a> Seen<'a> {
    fn add_write(&mut self, write: &Write<'a>, place: usize) {
        if write.acknowledged.is_none() {
            return;
        }
        let replaces = |value: &u64| *value != write.number() && (write.is_blind() || write.names().contains(value));
        let gone = self.there.iter().copied().filter(replaces).collect();
        self.mark_replaced(gone, write.operation);
        if write.is_put && !self.replaced.contains_key(&write.number()) {
            self.own.insert(write.number(), place);
            self.there.insert(write.number());
        }
    }

    fn add_read(&mut self, found: &Found<'_>, read: &Read<'_>, operation: &'a Operation) {
        let gone = self.there.iter().copied().filter(|&value| !read.shows(value)).collect();
        self.mark_replaced(gone, operation);
        // Ignore values that nobody wrote. They are reported as `MadeUp`.
        let written = read.values.iter().filter(|&&value| found.key.write_of(value).is_some());
        self.there.extend(written);
    }

    fn mark_replaced(&mut self, gone: Vec<u64>, by: &'a Operation) {
        for value in gone {
            self.there.remove(&value);
            self.own.remove(&value);
            self.replaced.entry(value).or_insert(by);
        }
    }

    /// The differences between a read and what the session has seen before: the value, the earlier request, and a description.
    fn contradictions(&self, found: &Found<'_>, read: &Read<'_>, gone: &[u64]) -> Vec<(u64, Option<u64>, String)> {
        let missing = |&(&value, &place): &(&u64, &usize)| !read.shows(value) && gone[place] > read.end_us;
        let missing = self.own.iter().filter(missing).map(|(&value, &place)| {
            let write = describe_write(&found.key.writes[place]);
            (
                value,
                None,
                format!("{write} is not visible to its own session: {}", describe_read(read)),
            )
        });
        let back = read.values.iter().filter_map(|value| {
            let may_return = found
                .key
                .write_of(*value)
                .is_some_and(|place| found.key.writes[place].may_return);
            let by = self.replaced.get(value).filter(|_| !may_return)?;
            let request = by.number;
            let what = match by.outcome {
                Outcome::Read { .. } => format!("no longer saw value {value} in its read {request}"),
                _ => format!("replaced value {value} with its write {request}"),
            };
            let detail = format!(
                "a session {what} at {}, but the value is visible to it again: {}",
                at(by.start_us),
                describe_read(read)
            );
            Some((*value, Some(request), detail))
        });
        missing.chain(back).collect()
    }
}
