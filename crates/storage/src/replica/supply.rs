//! Finds in the log what another owner lacks, one page at a time.
//!
//! A page has the keys of the oldest missing writes, each with all of its missing dots. So a key that was written many times is sent once, and a
//! page reads only the log records that name its keys. Their number is limited: a key with more is sent alone, and again with its later dots.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{CausalContext, Dot, Object};
use annulus_ring::PartitionId;
use bytes::Bytes;

use super::catch_up::{Supplied, with_known};
use super::reading::OBJECT_BYTES;
use super::{Replica, object_key, parse_scope};
use crate::engine::{Engine, EngineError, Fetch, Space};
use crate::log;
use crate::log_index::KeyHash;
use crate::record;

/// Limit of keys in one page.
const MAX_KEYS: usize = 1024;

/// What fetches assume that a key takes in a page, at least.
const SMALL_KEY_BYTES: usize = 256;

/// A page may read `max_bytes / BYTES_PER_BATCH` log records, and at least [`FEWEST_BATCHES`].
const BYTES_PER_BATCH: usize = 16;
const FEWEST_BATCHES: usize = 8;

fn max_batches(max_bytes: usize) -> usize {
    (max_bytes / BYTES_PER_BATCH).max(FEWEST_BATCHES)
}

/// The answer to an owner that is missing dots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Supply {
    /// Objects of the missing dots, as many as fit.
    Objects {
        /// What the sender has incorporated, without the missing dots that come with later answers.
        clock: CausalContext,
        /// The objects.
        objects: Vec<Supplied>,
        /// Whether more are missing: the asker must ask again.
        more: bool,
    },
    /// The log no longer names all missing dots. The partition must be streamed.
    LogShort,
}

struct Page {
    objects: BTreeMap<Bytes, Supplied>,
    keys: BTreeSet<KeyHash>,
    bytes_left: usize,
    /// How many more log entries its keys may have.
    entries_left: usize,
}

impl Page {
    fn is_full(&self) -> bool {
        self.bytes_left == 0 || self.entries_left == 0 || self.objects.len() >= MAX_KEYS
    }

    /// Makes room for a key with so many log entries. Returns false if it must wait for a later page. The first key always fits.
    fn reserve(&mut self, entries: usize) -> bool {
        let fits = self.objects.is_empty() || (!self.is_full() && entries <= self.entries_left);
        self.entries_left = self.entries_left.saturating_sub(entries);
        fits
    }

    fn add(&mut self, scope: Bytes, supplied: Supplied) {
        let bytes = OBJECT_BYTES * (1 + supplied.object.versions().len()) + scope.len() + supplied.object.value_bytes();
        self.bytes_left = self.bytes_left.saturating_sub(bytes);
        self.keys.insert(KeyHash::of(&scope));
        debug_assert!(self.objects.len() < MAX_KEYS, "a full page takes no further key");
        self.objects.insert(scope, supplied);
    }
}

/// Returns what an owner with the clock `theirs` is missing. Stops at about `max_bytes`, but returns at least one key if
/// there is any.
pub fn read(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    theirs: &CausalContext,
    max_bytes: usize,
) -> Result<Supply, EngineError> {
    replica.disk.check()?;
    let clock = replica.clocks.get(partition);
    let missing = clock.difference(theirs);
    let Some(named) = replica.log.index().find(partition, &missing) else {
        return Ok(Supply::LogShort);
    };
    let mut page = Page {
        objects: BTreeMap::new(),
        keys: BTreeSet::new(),
        bytes_left: max_bytes.max(1),
        entries_left: max_batches(max_bytes),
    };
    let mut entries_of_key = BTreeMap::<KeyHash, usize>::new();
    named
        .iter()
        .for_each(|(_, key)| *entries_of_key.entry(*key).or_default() += 1);
    let (mut more, mut batches_left) = (false, max_batches(max_bytes));
    for batch in named.chunk_by(|one, other| one.0 == other.0) {
        if page.is_full() && !batch.iter().any(|(_, key)| page.keys.contains(key)) {
            more = true;
            continue;
        }
        if batches_left == 0 {
            // The page's clock will lack writes that its object has replaced. They must not count as new if they arrive late.
            let here = page
                .objects
                .values_mut()
                .filter(|supplied| supplied.address.partition == partition);
            here.for_each(|supplied| supplied.object = supplied.object.filled(clock));
            more = true;
            break;
        }
        batches_left -= 1;
        let Some(entries) = replica
            .log
            .entries_of(&replica.disk, &replica.layout, batch[0].0, partition)?
        else {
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
            } else if page.reserve(entries_of_key.get(&KeyHash::of(&entry.scope)).copied().unwrap_or(1)) {
                let supplied = supplied(replica, partition, &entry.scope, dots)?;
                page.add(entry.scope, supplied);
            } else {
                more = true;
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
    debug_assert!(!more || !objects.is_empty(), "each page makes progress");
    Ok(Supply::Objects { clock, objects, more })
}

/// The records of the log that [`read`] will read.
pub fn fetch_log(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    theirs: &CausalContext,
    max_bytes: usize,
) -> Vec<Fetch> {
    let batches = batches_to_supply(
        replica,
        partition,
        &replica.clock(partition).difference(theirs),
        max_bytes,
    );
    let fetch = |batch| replica.engine().fetch(Space::Log, &log::key(batch));
    batches.into_iter().filter_map(fetch).collect()
}

/// The objects that [`read`] will read. This reads the log.
pub fn fetch_objects(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    theirs: &CausalContext,
    max_bytes: usize,
) -> Vec<Fetch> {
    let (missing, mut seen) = (replica.clock(partition).difference(theirs), BTreeSet::new());
    let batches = batches_to_supply(replica, partition, &missing, max_bytes).into_iter();
    let entries = batches.filter_map(|batch| {
        replica
            .log
            .entries_of(&replica.disk, &replica.layout, batch, partition)
            .ok()?
    });
    let addresses = entries
        .flatten()
        .filter(|entry| missing.contains(Dot::new(entry.actor, *entry.counters.end())))
        .filter(|entry| seen.insert(entry.scope.clone()))
        .filter_map(|entry| parse_scope(partition.placement, &entry.scope, &replica.layout));
    replica.disk.fetch_keys(addresses, max_bytes)
}

/// The batches that name the keys of the first missing dots.
fn batches_to_supply(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    missing: &CausalContext,
    max_bytes: usize,
) -> BTreeSet<u64> {
    let (mut keys, mut batches) = (BTreeSet::new(), BTreeSet::new());
    let max_keys = max_bytes.div_ceil(SMALL_KEY_BYTES).min(MAX_KEYS);
    for (batch, key) in replica.log.index().find(partition, missing).unwrap_or_default() {
        if batches.len() < max_batches(max_bytes) && (keys.len() < max_keys || keys.contains(&key)) {
            keys.insert(key);
            batches.insert(batch);
        }
    }
    batches
}

fn supplied(
    replica: &Replica<impl Engine>,
    partition: PartitionId,
    scope: &Bytes,
    dots: CausalContext,
) -> Result<Supplied, EngineError> {
    let address = parse_scope(partition.placement, scope, &replica.layout)
        .ok_or_else(|| record::damaged(Space::Log, scope, "it names no key"))?;
    let key = object_key(&address);
    let object = if address.partition == partition {
        with_known(replica, partition, &key, replica.stored(&key)?)
    } else {
        Object::default()
    };
    Ok(Supplied { address, dots, object })
}
