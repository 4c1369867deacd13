//! Finds in the log what another owner lacks, one page at a time.
//!
//! A page has the keys of the oldest missing writes, each with all of its missing dots. So a key is sent once however often it was
//! written, and a page reads only the log records that name its keys.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{CausalContext, Dot, Object};
use annulus_ring::PartitionId;
use bytes::Bytes;

use super::catch_up::{OBJECT_BYTES, Supplied, Supply};
use super::{Replica, object_key, parse_scope};
use crate::engine::{Engine, EngineError, Fetch, Space};
use crate::log::{self, LogEntry};
use crate::log_index::KeyHash;
use crate::record;

/// Limit of keys in one page.
const MAX_KEYS: usize = 1024;

/// What fetches assume that a key takes in a page, at least.
const SMALL_KEY_BYTES: usize = 256;

struct Page {
    objects: BTreeMap<Bytes, Supplied>,
    keys: BTreeSet<KeyHash>,
    bytes_left: usize,
}

impl Page {
    fn is_full(&self) -> bool {
        self.bytes_left == 0 || self.objects.len() >= MAX_KEYS
    }

    fn add(&mut self, scope: Bytes, supplied: Supplied) {
        let bytes = OBJECT_BYTES + scope.len() + value_bytes(&supplied.object);
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.keys.insert(KeyHash::of(&scope));
        self.objects.insert(scope, supplied);
    }
}

impl<E: Engine> Replica<E> {
    /// Returns what an owner with the clock `theirs` is missing. Stops at about `max_bytes`, but returns at least one key if
    /// there is any.
    pub fn supply(
        &self,
        partition: PartitionId,
        theirs: &CausalContext,
        max_bytes: usize,
    ) -> Result<Supply, EngineError> {
        self.check()?;
        let clock = self.clocks.get(partition);
        let missing = clock.difference(theirs);
        let Some(named) = self.log_index.find(partition, &missing) else {
            return Ok(Supply::LogShort);
        };
        let mut page = Page {
            objects: BTreeMap::new(),
            keys: BTreeSet::new(),
            bytes_left: max_bytes.max(1),
        };
        let mut more = false;
        for batch in named.chunk_by(|one, other| one.0 == other.0) {
            if page.is_full() && !batch.iter().any(|(_, key)| page.keys.contains(key)) {
                more = true;
                continue;
            }
            let Some(entries) = self.entries_of(batch[0].0, partition)? else {
                return Ok(Supply::LogShort);
            };
            for entry in entries {
                let mut dots = CausalContext::new();
                dots.insert_range(entry.actor, entry.counters);
                if !dots.intersects(&missing) {
                    continue;
                }
                let dots = dots.difference(theirs);
                if let Some(supplied) = page.objects.get_mut(&entry.scope) {
                    supplied.dots.union(&dots);
                } else if page.is_full() {
                    more = true;
                } else {
                    let supplied = self.supplied(partition, &entry.scope, dots)?;
                    page.add(entry.scope, supplied);
                }
            }
        }
        // Leave out the dots that come with a later page.
        let mut clock = clock.difference(&missing);
        let objects: Vec<Supplied> = page.objects.into_values().collect();
        for supplied in &objects {
            clock.union(&supplied.dots);
            clock.extend(supplied.object.dots());
        }
        Ok(Supply::Objects { clock, objects, more })
    }

    /// The records of the log that [`Replica::supply`] will read.
    pub fn fetch_log_to_supply(&self, partition: PartitionId, theirs: &CausalContext, max_bytes: usize) -> Vec<Fetch> {
        let (_, batches) = self.batches_to_supply(partition, theirs, max_bytes);
        let fetch = |batch| self.engine.fetch(Space::Log, &log::key(batch));
        batches.into_iter().filter_map(fetch).collect()
    }

    /// The objects that [`Replica::supply`] will read. This reads the log.
    pub fn fetch_supply(&self, partition: PartitionId, theirs: &CausalContext, max_bytes: usize) -> Vec<Fetch> {
        let (missing, batches) = self.batches_to_supply(partition, theirs, max_bytes);
        let entries = batches
            .into_iter()
            .filter_map(|batch| self.entries_of(batch, partition).ok()?);
        let addresses = entries
            .flatten()
            .filter(|entry| missing.contains(Dot::new(entry.actor, *entry.counters.end())))
            .filter_map(|entry| parse_scope(partition.placement, &entry.scope, &self.layout));
        self.fetch_keys(addresses, max_bytes)
    }

    /// The missing dots, and the batches that name the first of them.
    fn batches_to_supply(
        &self,
        partition: PartitionId,
        theirs: &CausalContext,
        max_bytes: usize,
    ) -> (CausalContext, BTreeSet<u64>) {
        let missing = self.clocks.get(partition).difference(theirs);
        let named = self.log_index.find(partition, &missing).unwrap_or_default();
        let first = named.iter().take(max_bytes.div_ceil(SMALL_KEY_BYTES).min(MAX_KEYS));
        (missing, first.map(|(batch, _)| *batch).collect())
    }

    fn entries_of(&self, batch: u64, partition: PartitionId) -> Result<Option<Vec<LogEntry>>, EngineError> {
        if batch == self.next_batch {
            let staged = self.log.entries().iter();
            return Ok(Some(
                staged
                    .filter(|entry| self.layout.is_part_of(partition, entry.partition))
                    .cloned()
                    .collect(),
            ));
        }
        log::read_entries(&self.engine, batch, |whole| self.layout.is_part_of(partition, whole))
    }

    fn supplied(&self, partition: PartitionId, scope: &Bytes, dots: CausalContext) -> Result<Supplied, EngineError> {
        let address = parse_scope(partition.placement, scope, &self.layout)
            .ok_or_else(|| record::damaged(Space::Log, scope, "it names no key"))?;
        let key = object_key(&address);
        let object = if address.partition == partition {
            self.with_known(partition, &key, self.stored(&key)?)
        } else {
            Object::default()
        };
        Ok(Supplied { address, dots, object })
    }
}

fn value_bytes(object: &Object) -> usize {
    object
        .versions()
        .iter()
        .map(|(_, version)| version.value.len() + OBJECT_BYTES)
        .sum()
}
