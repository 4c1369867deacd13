//! The history of one key: its writes and what reads returned.

use std::collections::{BTreeMap, BTreeSet};

use super::{Answers, Promises};
use crate::history::{Action, Bucket, Conflicts, Final, History, Operation, Outcome, Replaces};

pub(super) struct KeyHistory<'a> {
    pub(super) key: &'a str,
    pub(super) conflicts: Conflicts,
    pub(super) ttl_us: Option<u64>,
    pub(super) skew_us: u64,
    /// Since when the final reads show the owners of the key.
    pub(super) owners_since_us: u64,
    /// Sorted by number, without duplicates.
    pub(super) writes: Vec<Write<'a>>,
    /// Sorted by start time.
    pub(super) reads: Vec<Read<'a>>,
    /// The listings that have named the key. Their values are not known.
    pub(super) listings: Vec<Read<'a>>,
    /// The operations of each session, in the order in which they were sent.
    pub(super) sessions: BTreeMap<u64, Vec<&'a Operation>>,
}

pub(super) struct Write<'a> {
    pub(super) operation: &'a Operation,
    pub(super) is_put: bool,
    pub(super) replaces: &'a Replaces,
    pub(super) durable: bool,
    /// How many owners were asked what the write replaces, the coordinator included.
    pub(super) asked: u8,
    pub(super) acknowledged: Option<Acknowledged<'a>>,
    /// Whether its value may have two versions, of which the second replaces the first.
    pub(super) may_be_twice: bool,
    /// Whether a read may have shown the first of them. A write with that read's context leaves the second.
    pub(super) may_return: bool,
}

#[derive(Clone, Copy)]
pub(super) struct Acknowledged<'a> {
    pub(super) at_us: u64,
    /// The owners that stored the write.
    pub(super) answers: Answers<'a>,
}

pub(super) struct Read<'a> {
    pub(super) source: Source<'a>,
    pub(super) start_us: u64,
    pub(super) end_us: u64,
    /// Sorted, without duplicates.
    pub(super) values: Vec<u64>,
}

/// A client's read, or the read of one owner at the end of the run.
#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Read {
        operation: &'a Operation,
        strict: bool,
        answered: u8,
        n: u8,
    },
    Final(&'a Final),
}

impl<'a> KeyHistory<'a> {
    /// Splits a history by key. The keys are sorted.
    pub(super) fn split(history: &'a History, promises: &Promises) -> Vec<KeyHistory<'a>> {
        let mut keys: BTreeMap<&str, KeyHistory<'a>> = BTreeMap::new();
        let empty = |key| KeyHistory::empty(key, history.bucket(key), promises);
        for operation in &history.operations {
            let key = keys.entry(&operation.key).or_insert_with(|| empty(&operation.key));
            key.writes.extend(Write::of(operation));
            key.reads.extend(Read::of_operation(operation));
            key.listings.extend(Read::of_listing(operation));
            if let Some(session) = operation.session {
                key.sessions.entry(session).or_default().push(operation);
            }
        }
        for last in &history.finals {
            let key = keys.entry(&last.key).or_insert_with(|| empty(&last.key));
            key.reads.push(Read::of_final(last));
        }
        let mut keys: Vec<KeyHistory<'a>> = keys.into_values().collect();
        for key in &mut keys {
            key.writes.sort_by_key(|write| write.number());
            key.writes.dedup_by_key(|write| write.number());
            key.reads.sort_by_key(|read| (read.start_us, read.end_us));
            key.note_stored_twice(history.stored_twice.as_ref());
            for operations in key.sessions.values_mut() {
                operations.sort_by_key(|operation| (operation.start_us, operation.number));
            }
        }
        keys
    }

    fn empty(key: &'a str, bucket: Bucket, promises: &Promises) -> KeyHistory<'a> {
        KeyHistory {
            key,
            conflicts: bucket.conflicts,
            ttl_us: bucket.ttl_ms.map(|ttl| ttl.saturating_mul(1000)),
            skew_us: promises.skew_us(),
            owners_since_us: promises.owners_since_us(),
            writes: Vec::new(),
            reads: Vec::new(),
            listings: Vec::new(),
            sessions: BTreeMap::new(),
        }
    }

    fn note_stored_twice(&mut self, known: Option<&BTreeSet<u64>>) {
        for write in &mut self.writes {
            write.may_be_twice =
                *write.replaces == Replaces::Earlier && known.is_none_or(|known| known.contains(&write.number()));
        }
        for read in &self.reads {
            for value in &read.values {
                if let Some(place) = self.write_of(*value) {
                    let write = &mut self.writes[place];
                    let has_second = read.is_final() || write.lasting().is_some_and(|write| read.must_know(write));
                    write.may_return |= write.may_be_twice && !has_second;
                }
            }
        }
    }

    pub(super) fn write_of(&self, value: u64) -> Option<usize> {
        let place = self.writes.binary_search_by_key(&value, |write| write.number()).ok()?;
        self.writes[place].is_put.then_some(place)
    }

    pub(super) fn finals(&self) -> impl Iterator<Item = (&Read<'a>, &'a Final)> {
        self.reads.iter().filter_map(|read| match read.source {
            Source::Final(last) => Some((read, last)),
            Source::Read { .. } => None,
        })
    }

    /// Whether a write can replace values that its context does not contain.
    pub(super) fn replaces_unseen(&self, write: &Write<'_>) -> bool {
        self.conflicts != Conflicts::Siblings || write.is_blind()
    }

    /// Whether a write replaces all values that its coordinator knows.
    pub(super) fn replaces_known(&self, write: &Write<'_>) -> bool {
        self.conflicts == Conflicts::Lww || write.is_blind()
    }

    /// The earliest time at which the value may be expired on some node.
    pub(super) fn may_expire_us(&self, write: &Write<'_>) -> u64 {
        match self.ttl_us {
            Some(ttl) => write.start_us().saturating_add(ttl).saturating_sub(self.skew_us),
            None => u64::MAX,
        }
    }

    /// The latest time at which the value may still be visible on some node.
    pub(super) fn expired_us(&self, write: &Write<'_>) -> u64 {
        match self.ttl_us {
            Some(ttl) => write.begins_by_us().saturating_add(ttl).saturating_add(self.skew_us),
            None => u64::MAX,
        }
    }
}

impl<'a> Write<'a> {
    fn of(operation: &'a Operation) -> Option<Write<'a>> {
        let (is_put, replaces, durable, asked) = match &operation.action {
            Action::Put { replaces, durable } => (true, replaces, *durable, 1),
            Action::Delete {
                replaces,
                durable,
                asked,
            } => (false, replaces, *durable, *asked),
            Action::Get { .. } => return None,
        };
        let acknowledged = match (&operation.outcome, operation.end_us) {
            (&Outcome::Written { answered, fallbacks, n }, Some(at_us)) => {
                let answers = Answers::to_write((answered, fallbacks), n, &operation.counted);
                Some(Acknowledged { at_us, answers })
            }
            _ => None,
        };
        Some(Write {
            operation,
            is_put,
            replaces,
            durable,
            asked,
            acknowledged,
            may_be_twice: false,
            may_return: false,
        })
    }

    pub(super) fn number(&self) -> u64 {
        self.operation.number
    }

    pub(super) fn start_us(&self) -> u64 {
        self.operation.start_us
    }

    /// Whether the write may have happened, or may still happen.
    pub(super) fn may_be_done(&self) -> bool {
        self.operation.outcome != Outcome::Nothing
    }

    /// The latest time at which the cluster may have started the write.
    pub(super) fn begins_by_us(&self) -> u64 {
        let latest = match self.acknowledged {
            Some(acknowledged) => acknowledged.at_us,
            None => self.operation.deadline_us.max(self.operation.end_us.unwrap_or(0)),
        };
        latest.max(self.start_us())
    }

    /// The acknowledgement, if the write was on disk. A crash cannot undo such a write.
    pub(super) fn lasting(&self) -> Option<Acknowledged<'a>> {
        self.acknowledged.filter(|_| self.durable)
    }

    /// The values in the write's context, which it replaces.
    pub(super) fn names(&self) -> &'a [u64] {
        match self.replaces {
            Replaces::Shown(values) | Replaces::Matched(values) => values,
            Replaces::Known | Replaces::Earlier => &[],
        }
    }

    /// Whether it had neither a context nor a condition.
    pub(super) fn is_blind(&self) -> bool {
        matches!(self.replaces, Replaces::Known | Replaces::Earlier)
    }
}

impl<'a> Read<'a> {
    pub(super) fn of_operation(operation: &'a Operation) -> Option<Read<'a>> {
        let (&Action::Get { strict }, Outcome::Read { values, answered, n }) = (&operation.action, &operation.outcome)
        else {
            return None;
        };
        Some(Read::of_answer(operation, strict, (*answered, *n), values))
    }

    fn of_listing(operation: &'a Operation) -> Option<Read<'a>> {
        let (&Action::Get { strict }, &Outcome::Listed { answered, n }) = (&operation.action, &operation.outcome)
        else {
            return None;
        };
        Some(Read::of_answer(operation, strict, (answered, n), &[]))
    }

    fn of_answer(operation: &'a Operation, strict: bool, (answered, n): (u8, u8), values: &[u64]) -> Read<'a> {
        let source = Source::Read {
            operation,
            strict,
            answered,
            n,
        };
        let end_us = operation
            .end_us
            .unwrap_or(operation.deadline_us)
            .max(operation.start_us);
        Read::new(source, (operation.start_us, end_us), values)
    }

    fn of_final(last: &'a Final) -> Read<'a> {
        Read::new(Source::Final(last), (last.at_us, last.at_us), &last.values)
    }

    fn new(source: Source<'a>, (start_us, end_us): (u64, u64), values: &[u64]) -> Read<'a> {
        let mut values = values.to_vec();
        values.sort_unstable();
        values.dedup();
        Read {
            source,
            start_us,
            end_us,
            values,
        }
    }

    pub(super) fn shows(&self, value: u64) -> bool {
        self.values.binary_search(&value).is_ok()
    }

    pub(super) fn is_final(&self) -> bool {
        matches!(self.source, Source::Final(_))
    }

    pub(super) fn operation(&self) -> Option<&'a Operation> {
        match self.source {
            Source::Read { operation, .. } => Some(operation),
            Source::Final(_) => None,
        }
    }

    pub(super) fn number(&self) -> Option<u64> {
        self.operation().map(|operation| operation.number)
    }

    /// Whether the read must see the write: it started after the acknowledgement, and its quorum overlaps the write's.
    pub(super) fn must_know(&self, write: Acknowledged<'_>) -> bool {
        let meets = match self.source {
            Source::Final(_) => true,
            Source::Read {
                operation,
                strict,
                answered,
                n,
            } => {
                let (owners, counted) = (answered, &operation.counted);
                strict && Answers { owners, n, counted }.meet(write.answers)
            }
        };
        meets && write.at_us < self.start_us
    }
}
