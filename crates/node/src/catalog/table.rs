//! Merges, stores and compares the records of one kind.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;

use annulus_protocol::Message;
use annulus_ring::NodeId;
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::{Catalog, Kind};
use crate::stored::{Decode, Lookup, OpenError, encoded, encoded_all, read_all};

/// What one name stands for, or that the name was removed. Removals are stored too, because they replace earlier records.
pub(crate) trait Record: Clone {
    type Name: Ord + Debug;

    const KIND: Kind;
    const TABLE: fn(&mut Catalog) -> &mut Table<Self>;
    /// The name under which the table is stored.
    const STORED_AS: &'static str;
    const ENCODE: fn(&Self, &mut Vec<u8>);
    const DECODE: Decode<Self>;
    /// Brings records to a peer.
    const MESSAGE: fn(Vec<Self>) -> Message;
    /// Asks a peer to store a record, and to confirm that under a request's number.
    const DECLARE: fn(u64, Self) -> Message;
    /// Whether a change also waits for the nodes outside the ring.
    const WAITS_FOR_NODES_OUTSIDE_RING: bool = false;

    fn name(&self) -> Self::Name;

    /// The version, and the node that has created it.
    fn version(&self) -> (u64, NodeId);

    fn is_removed(&self) -> bool;

    /// Number of removed names to remember, among the records that have the same number. Beyond it, the one that was removed first is
    /// forgotten. A node that was away since before then brings the name back.
    fn max_removed(&self) -> usize {
        usize::MAX
    }

    /// Joins another record of the same name with this one. `None` if that changes nothing. By default, the greater version wins.
    fn join(&self, other: Self) -> Option<Self> {
        (other.version() > self.version()).then_some(other)
    }

    /// Whether a peer that declares a record gets this one before the confirmation. So it finds out that its change has lost.
    fn corrects(&self, _declared: &Self) -> bool {
        false
    }

    /// Appends what tells this record from all others. It must be the same for two records that [`Record::join`] takes for one. Otherwise
    /// nodes would send each other their tables for ever.
    fn identify(&self, out: &mut Vec<u8>) {
        Self::ENCODE(self, out);
    }

    fn fingerprint(table: &Table<Self>) -> u64 {
        let hash = |record: &Self| xxh3_64(&encoded(|out| record.identify(out)));
        table.iter().map(hash).fold(0, u64::wrapping_add)
    }
}

/// More than a script changes between two heartbeats.
const EARLIER_FINGERPRINTS: usize = 64;

/// All records of one kind that this node knows.
#[derive(Debug)]
pub(crate) struct Table<R: Record> {
    records: BTreeMap<R::Name, R>,
    /// The number of records that are removals, by [`Record::max_removed`].
    removed: BTreeMap<usize, usize>,
    fingerprint: u64,
    /// The fingerprints before the last changes, the latest first.
    earlier: VecDeque<u64>,
    /// The fingerprints that peers have sent last.
    of_peers: BTreeMap<NodeId, u64>,
}

impl<R: Record> Default for Table<R> {
    fn default() -> Table<R> {
        Table {
            records: BTreeMap::new(),
            removed: BTreeMap::new(),
            fingerprint: 0,
            earlier: VecDeque::new(),
            of_peers: BTreeMap::new(),
        }
    }
}

impl<R: Record> Table<R> {
    pub(super) fn load(get: Lookup<'_>) -> Result<Table<R>, OpenError> {
        let mut table = Table::default();
        table.merge(read_all(get, R::STORED_AS, R::DECODE)?);
        Ok(table)
    }

    /// The record of this name, even if it is removed.
    pub(crate) fn get(&self, name: &R::Name) -> Option<&R> {
        self.records.get(name)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &R> {
        self.records.values()
    }

    pub(crate) fn encoded(&self) -> Vec<u8> {
        encoded_all(self.iter(), R::ENCODE)
    }

    /// The number of names, including removed ones.
    pub(crate) fn names(&self) -> usize {
        self.records.len()
    }

    /// The number of names that are not removed.
    pub(crate) fn live(&self) -> usize {
        self.records.len() - self.removed.values().sum::<usize>()
    }

    /// Two nodes with the same records have the same fingerprint. It is 0 if there are no records.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Whether this node has all records of a table with that fingerprint.
    pub(crate) fn covers(&self, fingerprint: u64) -> bool {
        fingerprint == self.fingerprint || fingerprint == 0
    }

    /// Whether this node has all records that the peer had at its last heartbeat.
    pub(crate) fn has_all_of(&self, peer: NodeId) -> bool {
        self.of_peers.get(&peer).is_some_and(|&theirs| self.covers(theirs))
    }

    /// Whether the peer's last heartbeat showed what this node had a few changes ago.
    pub(super) fn is_just_ahead_of(&self, peer: NodeId) -> bool {
        self.of_peers
            .get(&peer)
            .is_some_and(|theirs| self.earlier.contains(theirs))
    }

    /// Notes a peer's fingerprint. Returns whether the peer may lack records.
    pub(super) fn compare(&mut self, peer: NodeId, fingerprint: u64) -> bool {
        self.of_peers.insert(peer, fingerprint);
        fingerprint != self.fingerprint && self.fingerprint != 0
    }

    /// Joins the records with the known ones. Returns whether that has changed anything.
    ///
    /// This ignores the limits for new names, because nodes that refused some records would never agree. So nodes that cannot reach each
    /// other may exceed them together.
    pub(super) fn merge(&mut self, records: Vec<R>) -> bool {
        let has_changed = records.into_iter().fold(false, |any, record| self.join(record) | any);
        if has_changed {
            self.earlier.push_front(self.fingerprint);
            self.earlier.truncate(EARLIER_FINGERPRINTS);
            self.fingerprint = R::fingerprint(self);
        }
        has_changed
    }

    fn join(&mut self, record: R) -> bool {
        let name = record.name();
        let joined = match self.records.get(&name) {
            Some(known) => known.join(record),
            None => Some(record),
        };
        let Some(joined) = joined else { return false };
        let most = joined.max_removed();
        let count = self.removed.entry(most).or_default();
        *count += usize::from(joined.is_removed());
        let replaced = self.records.insert(name, joined);
        *count -= usize::from(replaced.is_some_and(|record| record.is_removed()));
        if *count > most {
            let removed = self
                .records
                .values()
                .filter(|record| record.is_removed() && record.max_removed() == most);
            if let Some(first) = removed.min_by_key(|record| record.version()).map(R::name) {
                self.records.remove(&first);
                *count -= 1;
            }
        }
        true
    }
}

/// When a record of this version was made, in milliseconds since the Unix epoch.
pub(crate) fn wall_ms_of(version: u64) -> u64 {
    version >> 16
}

/// The greatest version that is made in this millisecond.
pub(crate) fn last_version_at(wall_ms: u64) -> u64 {
    (wall_ms << 16) | u64::from(u16::MAX)
}
