//! What the checker no longer expects of a history after disks were lost or damaged, or writes were lost from memory.

use std::collections::{BTreeMap, BTreeSet};

use annulus_checker::{Action, Counted, Operation, Outcome, Replaces};
use annulus_sorting::Gather as _;

use crate::losses::Left;

/// The checks no longer require the writes whose state is one of `which` to survive.
pub(crate) fn forget(operations: &mut [Operation], left: &BTreeMap<u64, Left>, which: &[Left]) {
    for operation in operations {
        let is_lost = left.get(&operation.number).is_some_and(|left| which.contains(left));
        if let (true, Action::Put { durable, .. } | Action::Delete { durable, .. }) = (is_lost, &mut operation.action) {
            *durable = false;
        }
    }
}

/// A damaged disk may keep a value but forget which values it replaced. If no other disk had the write, the replaced value appears again
/// beside it. Writes with an unknown outcome are treated the same, because no reply says which disks have them.
pub(crate) fn forget_contexts(operations: &mut [Operation], left: &BTreeMap<u64, Left>) {
    for operation in operations {
        let is_lost = has_lost_context(operation, left) || operation.outcome == Outcome::Unknown;
        if let (true, Action::Put { replaces, .. } | Action::Delete { replaces, .. }) = (is_lost, &mut operation.action)
            && *replaces != Replaces::Earlier
        {
            *replaces = Replaces::Known;
        }
    }
}

fn has_lost_context(write: &Operation, left: &BTreeMap<u64, Left>) -> bool {
    matches!(left.get(&write.number), Some(Left::Nowhere | Left::WithoutContext))
}

/// A session that has seen a lost write may later see older values. So the keys of lost writes are excluded from the session checks.
pub(crate) fn forget_sessions(operations: &mut [Operation], left: &BTreeMap<u64, Left>) {
    let is_lost = |operation: &&Operation| has_lost_context(operation, left);
    let keys: BTreeSet<String> = operations.iter().filter(is_lost).map(|lost| lost.key.clone()).gather();
    for operation in operations.iter_mut().filter(|operation| keys.contains(&operation.key)) {
        operation.session = None;
    }
}

/// A session that has forgotten a write relies on the owners to have it. After a lost disk, only other nodes may have it for a while. So
/// the session checks skip a request for the key of such a write if `has_forgotten(request, write)`.
pub(crate) fn forget_shortened_sessions(
    operations: &mut [Operation],
    left: &BTreeMap<u64, Left>,
    has_forgotten: impl Fn(&Operation, &Operation) -> bool,
) {
    let is_away = |operation: &&Operation| left.get(&operation.number) == Some(&Left::AsHints);
    let away: Vec<Operation> = operations.iter().filter(is_away).cloned().collect();
    for operation in operations {
        let mut earlier = away
            .iter()
            .filter(|write| write.key == operation.key && write.number < operation.number);
        if earlier.any(|write| has_forgotten(operation, write)) {
            operation.session = None;
        }
    }
}

/// A crash can lose a write with `durability=memory`. Its session gets errors for that only as long as the token covers the write. So the write leaves its
/// session if `has_forgotten(request, write)` for a request after a crash, unless a read shows that the write has survived.
///
/// Call this before [`forget`], after which other writes look like those to memory.
pub(crate) fn forget_writes_lost_from_memory(
    operations: &mut [Operation],
    crashes_us: &[u64],
    has_forgotten: impl Fn(&Operation, &Operation) -> bool,
) {
    for place in 0..operations.len() {
        let write = &operations[place];
        let is_to_memory = matches!(
            write.action,
            Action::Put { durable: false, .. } | Action::Delete { durable: false, .. }
        );
        if !is_to_memory || write.session.is_none() {
            continue;
        }
        let of_key = operations.iter().filter(|other| other.key == write.key);
        let shows =
            |read: &&Operation| matches!(&read.outcome, Outcome::Read { values, .. } if values.contains(&write.number));
        let alive_us = of_key.clone().filter(shows).map(|read| read.start_us).max();
        let Some(&crash_us) = crashes_us.iter().find(|at| **at >= alive_us.unwrap_or(write.start_us)) else {
            continue;
        };
        let mut later = of_key.filter(|request| request.session == write.session && request.number > write.number);
        if later.any(|request| request.end_us >= Some(crash_us) && has_forgotten(request, write)) {
            operations[place].session = None;
        }
    }
}

/// The checks no longer require reads that count regions to see any write.
pub(crate) fn forget_regional_reads(operations: &mut [Operation]) {
    for operation in operations.iter_mut().filter(|read| read.counted != Counted::All) {
        if let Outcome::Read { answered, .. } = &mut operation.outcome {
            *answered = 0;
        }
    }
}
