//! Checks that decisions are final: nodes with the same edition have the same metadata, and a running node never takes a decision back.

use std::collections::{BTreeMap, BTreeSet};

use annulus_membership::Edition;
use annulus_metadata::{Metadata, Part};
use xxhash_rust::xxh3::xxh3_64;

pub(crate) const PROMISE: &str = "decisions are final";

#[derive(Debug, Default)]
pub(crate) struct Editions {
    /// For each edition, a hash of its metadata.
    seen: BTreeMap<Edition, u64>,
    /// For each node, how often it had started, and its edition then.
    last: BTreeMap<usize, (u32, Edition)>,
    /// Generations whose only voter has got an old disk, and was not told so. It can decide entries again before any peer tells it of them.
    pub(crate) forgotten: BTreeSet<u64>,
}

impl Editions {
    /// Returns whether the node's metadata has changed since the last call.
    ///
    /// # Errors
    /// If the promise is broken.
    pub(crate) fn note(&mut self, node: usize, starts: u32, metadata: &Metadata) -> Result<bool, String> {
        let edition = metadata.edition();
        match self.last.insert(node, (starts, edition)) {
            Some(before) if before == (starts, edition) => return Ok(false),
            Some((run, before)) if run == starts && !metadata.lineage().includes(before) => {
                return Err(format!(
                    "n{} has gone from {before:?} to {edition:?}, which lacks that",
                    node + 1
                ));
            }
            _ => {}
        }
        let parts = Part::ALL.into_iter().filter(|part| *part != Part::Ledger);
        let hash = parts.fold(0, |hash: u64, part| hash.rotate_left(1) ^ xxh3_64(&metadata.part(part)));
        if *self.seen.entry(edition).or_insert(hash) != hash && !self.forgotten.contains(&edition.generation) {
            return Err(format!(
                "n{} has other metadata in {edition:?} than another node had",
                node + 1
            ));
        }
        Ok(true)
    }
}
