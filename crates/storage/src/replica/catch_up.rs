//! Owners catch up with each other from the log if it names all missing writes. Otherwise the partition is streamed, except for
//! sub-ranges that are equal.
//!
//! The supplying replica keeps no state between requests: each request says what the asker has. If an answer is lost, the asker
//! asks again.

use annulus_causality::{CausalContext, Object};
use annulus_ring::{Address, PartitionId};
use bytes::Bytes;

use super::{ApplyError, Replica, Sender, check_plausible, object_key};
use crate::engine::Engine;
use crate::log::{Brought, Source};

/// An object sent to an owner that is missing some of its dots.
///
/// After partitions were divided, its key may lie in another part of the whole. Then the object is empty, and only the dots count.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Supplied {
    /// The key.
    pub address: Address,
    /// The missing dots of this key. Those of its live versions may be left out. Empty in a stream.
    pub dots: CausalContext,
    /// The current object, to be filled with the clock sent along with it.
    pub object: Object,
}

/// A received object: its dots, and the stored object before and after the join.
pub(super) struct Joined {
    pub(super) key: Bytes,
    pub(super) dots: CausalContext,
    pub(super) before: Object,
    pub(super) after: Object,
}

impl<E: Engine> Replica<E> {
    /// Applies an answer to [`crate::supply::read`], all of it in one batch.
    ///
    /// # Errors
    /// [`ApplyError::ImplausibleDot`] for invalid dots, [`ApplyError::Misplaced`] for objects of other partitions. Nothing was
    /// changed.
    pub fn apply_supply(
        &mut self,
        partition: PartitionId,
        clock: &CausalContext,
        objects: Vec<Supplied>,
        sender: Sender,
    ) -> Result<(), ApplyError> {
        self.disk.check()?;
        let is_here = |supplied: &Supplied| supplied.address.partition == partition;
        let (here, elsewhere): (Vec<Supplied>, Vec<Supplied>) = objects.into_iter().partition(is_here);
        let elsewhere = elsewhere
            .into_iter()
            .map(|supplied| dots_elsewhere(self, partition, supplied))
            .collect::<Result<Vec<_>, _>>()?;
        let joined = here
            .into_iter()
            .map(|supplied| join_supplied(self, partition, supplied, clock, sender));
        let joined = joined.collect::<Result<Vec<_>, _>>()?;
        incorporate_all(self, partition, &joined);
        for Joined { key, before, after, .. } in joined {
            self.stage_object(partition, &key, before, after);
        }
        let nothing = Object::default();
        let elsewhere = elsewhere.iter().map(|(key, dots)| Brought {
            key,
            dots,
            before: &nothing,
            after: &nothing,
            source: Source::Unknown,
        });
        self.log_dots(partition, partition, elsewhere);
        Ok(())
    }
}

/// Adds what the known ranges say to an object's context. The stored object may lack it.
pub(super) fn with_known(replica: &Replica<impl Engine>, partition: PartitionId, key: &[u8], object: Object) -> Object {
    replica.known_ranges.of(partition, key).fold(object, Object::fill)
}

/// The dots of a key in another part of the partition that was divided.
fn dots_elsewhere(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    supplied: Supplied,
) -> Result<(Bytes, CausalContext), ApplyError> {
    let original = replica.layout.partitions().original();
    let was_here =
        replica.layout.whole_in(original, supplied.address.partition) == replica.layout.whole_in(original, partition);
    if !was_here || !supplied.object.versions().is_empty() {
        return Err(ApplyError::Misplaced { partition });
    }
    check_plausible(&supplied.dots)?;
    Ok((object_key(&supplied.address), supplied.dots))
}

fn join_supplied(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    supplied: Supplied,
    clock: &CausalContext,
    sender: Sender,
) -> Result<Joined, ApplyError> {
    let dots = brought(supplied.dots, &supplied.object)?;
    let key = object_key(&supplied.address);
    let (before, after) = replica.joined(partition, &key, supplied.object.fill(clock), sender)?;
    Ok(Joined {
        key,
        dots,
        before,
        after,
    })
}

/// Adds the dots of all objects to the clock before any object is stored, so that none has to keep a context that the clock
/// covers.
pub(super) fn incorporate_all(replica: &mut Replica<impl Engine>, partition: PartitionId, joined: &[Joined]) {
    let brought = joined.iter().map(|joined| Brought {
        key: &joined.key,
        dots: &joined.dots,
        before: &joined.before,
        after: &joined.after,
        source: Source::Unknown,
    });
    replica.incorporate(partition, brought);
}

/// Returns all dots of a supplied object, including those of its versions.
pub(super) fn brought(mut dots: CausalContext, object: &Object) -> Result<CausalContext, ApplyError> {
    dots.extend(object.dots());
    check_plausible(&dots)?;
    Ok(dots)
}
