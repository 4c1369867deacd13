//! The expiry index orders objects by the time at which their first version expires, so that expired versions are found without a
//! scan of all objects.
//!
//! A record's key is the expiry time followed by the object's key. Its value is empty. Damage may leave records that do not match
//! their object; [`correct`] mends them. Records change in the same batch as their object. Objects without an
//! expiry have none.

use std::ops::ControlFlow;

use annulus_causality::Object;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Address, Placement};
use bytes::Bytes;

use super::keys::address_of;
use super::{Replica, object_key};
use crate::disk::Disk;
use crate::engine::{Engine, EngineError, Space};

/// An object with an expired version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiring {
    /// Its key.
    pub address: Address,
    /// When its first version expires, in milliseconds since the Unix epoch.
    pub expires: u64,
}

impl Expiring {
    fn key(&self) -> Bytes {
        key(self.expires, &object_key(&self.address))
    }
}

/// Updates the index if the object's first expiry has changed.
pub(super) fn stage(disk: &mut Disk<impl Engine>, object_key: &Bytes, before: Option<u64>, after: &Object) {
    let after = after.first_expiry();
    if before == after {
        return;
    }
    if let Some(expires) = before {
        disk.delete(Space::Expiry, key(expires, object_key));
    }
    if let Some(expires) = after.filter(|_| before.is_none() || !planted(Mutant::ExpiryForgotten)) {
        disk.put(Space::Expiry, key(expires, object_key), Bytes::new());
    }
}

/// Set in the time of a strong key. Only the leader of its group may end it, so the two kinds are looked for apart.
const STRONG: u64 = 1 << 63;

fn key(expires: u64, object_key: &[u8]) -> Bytes {
    let placement = object_key.first().copied().and_then(Placement::numbered);
    let kind = if placement.is_some_and(Placement::is_strong) {
        STRONG
    } else {
        0
    };
    [&(expires | kind).to_be_bytes()[..], object_key].concat().into()
}

/// Returns up to `limit` eventual objects with a version that expires before `until` (milliseconds since the Unix epoch), earliest
/// first. Continues after `after`, if given.
///
/// Staged changes are not included.
pub fn eventual_keys(
    replica: &Replica<impl Engine>,
    after: Option<&Expiring>,
    until: u64,
    limit: usize,
) -> Result<Vec<Expiring>, EngineError> {
    expiring_of_kind(replica, 0, after, until.min(STRONG), limit)
}

/// The same for strong keys.
pub fn strong_keys(
    replica: &Replica<impl Engine>,
    after: Option<&Expiring>,
    until: u64,
    limit: usize,
) -> Result<Vec<Expiring>, EngineError> {
    expiring_of_kind(replica, STRONG, after, until | STRONG, limit)
}

fn expiring_of_kind(
    replica: &Replica<impl Engine>,
    kind: u64,
    after: Option<&Expiring>,
    until: u64,
    limit: usize,
) -> Result<Vec<Expiring>, EngineError> {
    replica.disk.check()?;
    let mut from = after.map_or(kind.to_be_bytes().to_vec(), |after| after.key().to_vec());
    // The smallest key after it.
    from.extend(after.map(|_| 0));
    let mut found = Vec::new();
    let mut visit = |key: &[u8], _: &[u8]| {
        let expires = key
            .first_chunk()
            .map_or(0, |expires| u64::from_be_bytes(*expires) & !kind);
        let object_key = Bytes::copy_from_slice(key.get(8..).unwrap_or_default());
        // Skip invalid keys: they do no harm.
        let address = address_of(&object_key, &replica.layout);
        found.extend(address.map(|address| Expiring { address, expires }));
        if found.len() < limit {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    let until = until.to_be_bytes();
    replica.engine().scan(Space::Expiry, &from, Some(&until), &mut visit)?;
    debug_assert!(found.is_sorted_by_key(|next| next.expires), "the earliest is first");
    Ok(found)
}

/// Corrects a record of the expiry index that does not match its object.
pub fn correct(replica: &mut Replica<impl Engine>, expiring: &Expiring) -> Result<(), EngineError> {
    let object = replica.read(&expiring.address)?;
    let key = object_key(&expiring.address);
    stage(&mut replica.disk, &key, Some(expiring.expires), &object);
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use annulus_ring::{Bucket, Key, Partitions};

    use super::*;
    use crate::engine::memory::MemoryEngine;

    #[test]
    fn records_that_do_not_match_their_object_are_dropped() {
        let partitions = Partitions::default();
        let (bucket, name) = (Bucket::parse("b").unwrap(), Key::parse("k").unwrap());
        let address = Address::new(bucket, name, Placement::anywhere(3), partitions);
        let mut replica = Replica::open(MemoryEngine::new(), partitions).unwrap();
        for record in [key(5, &object_key(&address)), Bytes::from_static(b"no key")] {
            replica.disk.put(Space::Expiry, record, Bytes::new());
        }
        replica.commit().unwrap();
        let found = eventual_keys(&replica, None, u64::MAX, 9).unwrap();
        assert_eq!(found, [Expiring { address, expires: 5 }]);
        correct(&mut replica, &found[0]).unwrap();
        replica.commit().unwrap();
        assert_eq!(eventual_keys(&replica, None, u64::MAX, 9), Ok(Vec::new()));
    }
}
