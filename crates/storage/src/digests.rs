//! Remembers the digests of objects that were used lately, so that an owner can confirm a coordinator's digest without reading the record.

use annulus_ring::Position;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const FEWEST_SLOTS: usize = 1 << 6;

/// They take 8 MiB.
const MOST_SLOTS: usize = 1 << 20;

/// Stands for a key and the digest of its object. Different ones are equal with a probability of 2⁻⁶⁴.
pub(crate) type Tag = std::num::NonZeroU64;

pub(crate) fn tag_of(key: &[u8], digest: u64) -> Option<Tag> {
    Tag::new(xxh3_64_with_seed(key, digest))
}

/// A direct-mapped table: keys that map to the same slot displace each other.
#[derive(Debug, Default)]
pub(crate) struct Digests {
    /// Empty, or a power of two. An empty slot holds 0.
    slots: Vec<u64>,
    /// The number of slots that are not empty.
    filled: usize,
}

impl Digests {
    pub(crate) fn has(&self, position: Position, tag: Tag) -> bool {
        self.slots.get(self.slot(position)) == Some(&tag.get())
    }

    pub(crate) fn remember(&mut self, position: Position, tag: Tag) {
        if self.filled >= self.slots.len() / 4 && self.slots.len() < MOST_SLOTS {
            // A tag does not say where it belongs in the larger table, so all are forgotten.
            self.slots = vec![0; (4 * self.slots.len()).clamp(FEWEST_SLOTS, MOST_SLOTS)];
            self.filled = 0;
        }
        let slot = self.slot(position);
        debug_assert!(self.slots.len().is_power_of_two(), "a mask finds the slot");
        self.filled += usize::from(self.slots[slot] == 0);
        self.slots[slot] = tag.get();
    }

    pub(crate) fn forget(&mut self, position: Position) {
        let slot = self.slot(position);
        if let Some(slot) = self.slots.get_mut(slot) {
            self.filled -= usize::from(*slot != 0);
            *slot = 0;
        }
    }

    /// By the last bits of the position, because the first ones say which nodes own the key.
    fn slot(&self, position: Position) -> usize {
        position.0 as usize & self.slots.len().wrapping_sub(1)
    }
}
