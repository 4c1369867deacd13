//! What the checker no longer expects of a history after disks were lost or damaged.

use std::collections::{BTreeMap, BTreeSet};

use annulus_checker::{Action, Counted, Operation, Outcome, Replaces};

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
        let is_lost = left.get(&operation.number) == Some(&Left::Nowhere) || operation.outcome == Outcome::Unknown;
        if let (true, Action::Put { replaces, .. } | Action::Delete { replaces, .. }) = (is_lost, &mut operation.action)
        {
            *replaces = Replaces::Known;
        }
    }
}

/// A session that has seen a lost write may later see older values. So the keys of lost writes are excluded from the session checks.
pub(crate) fn forget_sessions(operations: &mut [Operation], left: &BTreeMap<u64, Left>) {
    let is_lost = |operation: &&Operation| left.get(&operation.number) == Some(&Left::Nowhere);
    let keys: BTreeSet<String> = operations.iter().filter(is_lost).map(|lost| lost.key.clone()).collect();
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

/// The checks no longer require reads that count regions to see any write.
pub(crate) fn forget_regional_reads(operations: &mut [Operation]) {
    for operation in operations.iter_mut().filter(|read| read.counted != Counted::All) {
        if let Outcome::Read { answered, .. } = &mut operation.outcome {
            *answered = 0;
        }
    }
}
