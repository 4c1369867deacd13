//! The number of partitions of a replica. Once the replica stores data, its partitions can only be halved.

use std::ops::ControlFlow;

use annulus_causality::put_varint;
use annulus_ring::{Halving, Partitions};
use bytes::Bytes;

use super::{CLOCKS, Replica};
use crate::engine::{Engine, EngineError, Space};
use crate::record;

const LAYOUT: &[u8] = b"layout";

/// Why the number of partitions was not changed.
#[derive(Debug, thiserror::Error)]
pub enum LayoutError {
    /// The engine failed, so it is unknown whether the replica stores data.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The requested partitions do not result from halving the stored ones. Clocks, log and fingerprints belong to the stored ones.
    #[error("the stored data has {stored} partitions, but {asked} were requested; nothing was changed")]
    OtherPartitions {
        /// The stored number.
        stored: u32,
        /// The requested number.
        asked: u32,
    },
}

impl<E: Engine> Replica<E> {
    /// The number of partitions.
    pub fn layout(&self) -> Partitions {
        self.partitions
    }

    /// Sets the number of partitions. Partitions with data can only be halved. That rewrites no object: each part inherits the clock and
    /// the log of the whole.
    ///
    /// # Errors
    /// [`LayoutError::OtherPartitions`] if the replica stores data, and the partitions do not result from halving the present ones.
    /// Nothing was changed.
    pub fn set_layout(&mut self, partitions: Partitions) -> Result<(), LayoutError> {
        self.check()?;
        if partitions == self.partitions {
            return Ok(());
        }
        if partitions.is_halved_from(self.partitions) {
            // This is necessary even without data: the parts must not use a dot that was already allocated in the whole partition.
            self.halve(partitions);
        } else if !self.is_empty()? {
            return Err(LayoutError::OtherPartitions {
                stored: self.partitions.count(),
                asked: partitions.count(),
            });
        }
        self.partitions = partitions;
        self.stage_layout();
        Ok(())
    }

    /// Sets how the parts of halved partitions depend on each other.
    pub fn set_halving(&mut self, halving: Option<Halving>) {
        self.halving = halving;
    }

    fn halve(&mut self, partitions: Partitions) {
        self.clocks.halve(partitions);
        self.fingerprints.halve(partitions);
        self.log_index.halve(partitions);
        self.history.halve(partitions);
        self.halve_recovering(partitions);
        self.unchecked.halve(partitions);
        for whole in self.known_ranges.halve(partitions) {
            self.stage_known_ranges(whole);
            partitions
                .overlapping(whole)
                .for_each(|part| self.stage_known_ranges(part));
        }
        self.streams.clear();
        // Earlier log records have changes of the whole partitions' fingerprints. After a checkpoint, no restart replays them.
        self.checkpoint_wanted = true;
    }

    /// Whether the replica has no clock, log entry, hint or object.
    fn is_empty(&self) -> Result<bool, EngineError> {
        let mut is_empty = self.clocks.len() == 0 && self.log_index.len() == 0 && self.hints.bytes() == 0;
        for space in [Space::Object, Space::Hint] {
            self.engine.scan(space, &[], None, &mut |_, _| {
                is_empty = false;
                ControlFlow::Break(())
            })?;
        }
        Ok(is_empty)
    }

    pub(super) fn load_layout(&mut self) -> Result<(), EngineError> {
        let payload = self.staged.read(&self.engine, Space::Meta, LAYOUT)?;
        self.layout_known = payload.is_some();
        if let Some(payload) = payload {
            self.partitions = record::decode(Space::Meta, LAYOUT, payload, |reader| {
                let mut count = || Ok(u32::try_from(reader.varint("partitions")?).unwrap_or(0));
                let (original, now) = (count()?, count()?);
                let partitions = Partitions::new(original)
                    .ok()
                    .and_then(|original| original.halved_to(now));
                partitions.ok_or_else(|| reader.malformed("partitions"))
            })?;
        }
        Ok(())
    }

    /// The clocks are stored in the same batch as the layout, so they belong to its partitions. Otherwise they count as damaged.
    pub(super) fn check_layout_of_clocks(&self) -> Result<(), EngineError> {
        let mut partitions = self.clocks.partitions();
        match partitions.find(|partition| !partition.is_one_of(self.partitions)) {
            None => Ok(()),
            Some(partition) => Err(record::damaged(
                Space::Meta,
                CLOCKS,
                format!("there is no partition {partition}"),
            )),
        }
    }

    pub(super) fn stage_layout(&mut self) {
        let counts = [self.partitions.original(), self.partitions].map(|partitions| u64::from(partitions.count()));
        let frame = record::seal(Space::Meta, LAYOUT, |out| {
            counts.into_iter().for_each(|count| put_varint(out, count));
        });
        self.staged.put(Space::Meta, Bytes::from_static(LAYOUT), frame);
        self.layout_known = true;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use annulus_causality::{Actor, CausalContext, ConflictPolicy, Timestamp, Version};
    use annulus_ring::{Address, Bucket, Key, Placement};

    use super::*;
    use crate::engine::memory::MemoryEngine;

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
        replica.checkpoint_wanted = true;
        replica.commit().unwrap();

        let replica = Replica::open(engine, partitions).unwrap();
        assert!(replica.is_recovering(address.partition));
        assert!(replica.scrub(None, usize::MAX).unwrap().damaged.is_empty());
        assert_eq!(replica.read(&address).unwrap().versions().len(), 1);
    }
}
