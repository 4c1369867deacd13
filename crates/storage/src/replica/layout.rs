//! The partitions of a replica. Once the replica stores data, they can only be [divided](Layout).

use std::ops::ControlFlow;

use annulus_causality::{DecodeError, Reader, put_bytes, put_varint};
use annulus_ring::{Dividing, Layout, Partitions};

use super::abandoned::abandoned_in;
use super::{Replica, splitting};
use crate::engine::{Engine, EngineError, Space};

pub(super) const LAYOUT: &[u8] = b"layout";
/// A split that was not prepared has about this much in memory at a time.
const READ_BYTES: usize = 1 << 20;

/// Why the layout was not changed.
#[derive(Debug, thiserror::Error)]
pub enum LayoutError {
    /// The engine failed, so it is unknown whether the replica stores data.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The requested partitions do not result from dividing the stored ones. Clocks, log and fingerprints belong to the stored ones.
    #[error("the stored data has {stored} partitions, but {asked} were requested; nothing was changed")]
    OtherPartitions {
        /// The stored number.
        stored: u32,
        /// The requested number.
        asked: u32,
    },
    /// Buckets of the stored data were split off, and are not in the requested layout.
    #[error("the stored data has moved buckets that the ring does not know; nothing was changed")]
    OtherSplits,
}

impl<E: Engine> Replica<E> {
    /// Which partition each key belongs to.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Sets the layout. Partitions with data can only be divided. That rewrites no object: each part inherits the clock and the log of the
    /// whole. A split reads all objects of its placement, unless it was [prepared](crate::splitting::step).
    ///
    /// # Errors
    /// If the replica stores data, and the layout does not [follow](Layout::follows) the present one. Nothing was changed.
    pub fn set_layout(&mut self, layout: &Layout) -> Result<(), LayoutError> {
        self.disk.check()?;
        if *layout == self.layout {
            return Ok(());
        }
        let (stored, asked) = (self.layout.partitions(), layout.partitions());
        if layout.follows(&self.layout) {
            // This is necessary even without data: the parts must not use a dot that was already allocated in the whole partition.
            self.divide(layout)?;
        } else if !is_empty(self)? {
            return Err(if layout.with_partitions(stored).follows(&self.layout) {
                LayoutError::OtherPartitions {
                    stored: stored.count(),
                    asked: asked.count(),
                }
            } else {
                LayoutError::OtherSplits
            });
        }
        self.layout = layout.clone();
        self.shelf.clear();
        self.stage_layout();
        Ok(())
    }

    /// Sets how the parts of divided partitions depend on each other.
    pub fn set_dividing(&mut self, dividing: Option<Dividing>) {
        self.dividing = dividing;
    }

    fn divide(&mut self, layout: &Layout) -> Result<(), EngineError> {
        splitting::expect(self, layout);
        while splitting::unprepared(self) > 0 {
            splitting::step(self, READ_BYTES)?;
        }
        self.abandoned = abandoned_in(self, layout)?;
        self.clocks.divide(layout);
        self.fingerprints.divide(layout.partitions());
        self.log.divide(layout);
        self.recovering.divide(layout);
        self.unchecked.divide(layout);
        for whole in self.known_ranges.divide(layout) {
            self.known_ranges.stage(&mut self.disk, whole);
            layout
                .parts_of(whole)
                .for_each(|part| self.known_ranges.stage(&mut self.disk, part));
        }
        self.streams.clear();
        // Earlier log records have changes of the whole partitions' fingerprints. After a checkpoint, no restart replays them.
        self.clocks.want_checkpoint();
        Ok(())
    }

    pub(super) fn stage_layout(&mut self) {
        let partitions = self.layout.partitions();
        let counts = [partitions.original(), partitions].map(|partitions| u64::from(partitions.count()));
        self.disk.store(LAYOUT, |out| {
            counts.into_iter().for_each(|count| put_varint(out, count));
            if partitions.splits() > 0 {
                let mut splits = Vec::new();
                self.layout.encode_splits(&mut splits);
                put_bytes(out, &splits);
            }
        });

        self.is_layout_stored = true;
    }
}

pub(super) fn decode(reader: &mut Reader) -> Result<Layout, DecodeError> {
    let mut count = || Ok(u32::try_from(reader.varint("partitions")?).unwrap_or(0));
    let (original, now) = (count()?, count()?);
    let partitions = Partitions::new(original)
        .ok()
        .and_then(|original| original.halved_to(now));
    let partitions = partitions.ok_or_else(|| reader.malformed("partitions"))?;
    if reader.is_empty() {
        return Ok(Layout::from(partitions));
    }
    Layout::decode_splits(partitions, &reader.bytes("splits")?).ok_or_else(|| reader.malformed("splits"))
}

/// Whether the replica has no clock, log entry, hint or object.
fn is_empty(replica: &Replica<impl Engine>) -> Result<bool, EngineError> {
    let mut is_empty = replica.clocks.len() == 0 && replica.log.index().entries() == 0 && replica.hints.bytes() == 0;
    for space in [Space::Object, Space::Hint] {
        replica.engine().scan(space, &[], None, &mut |_, _| {
            is_empty = false;
            ControlFlow::Break(())
        })?;
    }
    Ok(is_empty)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use annulus_causality::{Actor, CausalContext, ConflictPolicy, Timestamp, Version};
    use annulus_ring::{Address, Bucket, Key, Placement};

    use super::*;
    use crate::engine::memory::MemoryEngine;
    use crate::scrub;

    #[test]
    fn clocks_of_another_layout_count_as_damaged() {
        let (engine, partitions) = (MemoryEngine::new(), Partitions::new(8).unwrap());
        let mut replica = Replica::open(engine.clone(), partitions).unwrap();
        let (bucket, key) = (Bucket::parse("b").unwrap(), Key::parse("k").unwrap());
        let address = Address::new(bucket, key, Placement::anywhere(3), partitions);
        let actor = Actor {
            node: 1,
            incarnation: 1,
        };
        let dot = replica.next_dot(address.partition, actor);
        let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
        let empty = replica.read(&address).unwrap();
        let delta = empty.write(dot, Some(version), None, ConflictPolicy::Siblings);
        let dots = CausalContext::from_iter([dot]);
        replica.apply(&address, delta, &dots).unwrap();
        let foreign = Partitions::default().id(Placement::anywhere(3), 1000);
        replica.clocks.set(foreign, dots);

        replica.commit().unwrap();

        let replica = Replica::open(engine, partitions).unwrap();
        assert!(replica.is_recovering(address.partition));
        assert!(scrub::step(&replica, None, usize::MAX).unwrap().damaged.is_empty());
        assert_eq!(replica.read(&address).unwrap().versions().len(), 1);
    }
}
