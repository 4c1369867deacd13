//! What the checker no longer expects of a history after disks were lost or damaged, or writes were lost from memory.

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

/// A session that has forgotten a write relies on the owners to have it. They may not, if the write `is_at_risk`. So the session checks skip a
/// request for the key of such a write if `may_miss(request, write)`.
pub(crate) fn forget_shortened_sessions(
    operations: &mut [Operation],
    is_at_risk: impl Fn(&Operation) -> bool,
    may_miss: impl Fn(&Operation, &Operation) -> bool,
) {
    let at_risk: Vec<Operation> = operations.iter().filter(|write| is_at_risk(write)).cloned().collect();
    for operation in operations.iter_mut().filter(|operation| operation.session.is_some()) {
        let mut earlier = at_risk
            .iter()
            .filter(|write| write.key == operation.key && write.number < operation.number);
        if earlier.any(|write| may_miss(operation, write)) {
            operation.session = None;
        }
    }
}

/// Whether a session has asked for this write with `durability=memory`.
pub(crate) fn is_in_memory_of_session(operation: &Operation) -> bool {
    let is_in_memory = matches!(
        operation.action,
        Action::Put { durable: false, .. } | Action::Delete { durable: false, .. }
    );
    is_in_memory && operation.session.is_some()
}

/// The checks no longer require reads that count regions to see any write.
pub(crate) fn forget_regional_reads(operations: &mut [Operation]) {
    for operation in operations.iter_mut().filter(|read| read.counted != Counted::All) {
        if let Outcome::Read { answered, .. } = &mut operation.outcome {
            *answered = 0;
        }
    }
}
