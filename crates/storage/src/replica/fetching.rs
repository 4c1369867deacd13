//! Says which records a call will read that are not in memory, so that other threads can fetch them first.
//!
//! These are guesses. If one is wrong, the call waits for the disk, and its result is the same.

use annulus_ring::{Address, Bucket, PartitionId, Placement, scope};
use bytes::Bytes;

use super::{LogPosition, Replica, object_key};
use crate::engine::fetch::up_to;
use crate::engine::{Engine, Fetch, Fetched, Space};
use crate::fingerprint::sub_ranges;
use crate::{index, log, record};

/// The size of a usual record of the index, or entry of the log.
const NAME_BYTES: usize = 64;

/// No more is fetched of one range of objects. What the engine does not keep of it is still in the system's cache.
const MAX_RANGE_BYTES: usize = 64 << 20;

impl<E: Engine> Replica<E> {
    /// Whether reads have lately waited for the disk. If not, there is nothing to fetch.
    pub fn reads_wait(&self) -> bool {
        self.engine.reads_wait()
    }

    /// The same for [`Replica::fetch_key`].
    pub fn lookups_wait(&self) -> bool {
        self.engine.lookups_wait()
    }

    /// Takes what a fetch has read.
    pub fn keep(&self, fetched: Fetched) {
        self.engine.keep(fetched);
    }

    /// For [`Replica::read`] and [`Replica::apply`].
    pub fn fetch_key(&self, address: &Address) -> Option<Fetch> {
        let key = object_key(address);
        self.engine.fetch(Space::Object, &key).or_else(|| {
            // The index must confirm that a missing key was not lost.
            let fetch = self.engine.fetch(Space::Index, &index::scope_of(&key))?;
            matches!(record::read(&self.engine, Space::Object, &key), Ok(None)).then_some(fetch)
        })
    }

    /// For reads of these keys that end after about `max_bytes`.
    pub fn fetch_keys(&self, addresses: impl IntoIterator<Item = Address>, max_bytes: usize) -> Vec<Fetch> {
        let fetches = addresses.into_iter().filter_map(|address| self.fetch_key(&address));
        up_to(max_bytes, fetches)
    }

    /// For [`Replica::list`].
    pub fn fetch_listing(&self, bucket: &Bucket, placement: Placement, start: &[u8], limit: usize) -> Vec<Fetch> {
        let (from, bytes) = (scope(placement, bucket, start), limit.saturating_mul(NAME_BYTES));
        self.engine
            .fetch_range(Space::Index, &from, None, bytes.min(MAX_RANGE_BYTES))
    }

    /// For a look at so many keys of the whole index, as in [`Replica::deleted_keys`].
    pub fn fetch_index(&self, from: &[u8], keys: usize) -> Vec<Fetch> {
        self.engine.fetch_range(Space::Index, from, None, keys * NAME_BYTES)
    }

    /// For [`Replica::changes`].
    pub fn fetch_changes(&self, from: LogPosition, limit: usize) -> Vec<Fetch> {
        self.engine
            .fetch_range(Space::Log, &log::key(from.batch), None, limit * NAME_BYTES)
    }

    /// For [`Replica::stream`], which reads a whole sub-range when it enters or skips it.
    pub fn fetch_stream(&self, partition: PartitionId, from: Option<&Bytes>, max_bytes: usize) -> Vec<Fetch> {
        let start_of = |index| self.sub_range_start(partition, index);
        let ahead = (0..sub_ranges(self.layout.partitions()))
            .filter(|index| from.is_none_or(|from| *from < start_of(index + 1)));
        if let (Some(from), Some(index)) = (from, ahead.clone().next())
            && start_of(index) < *from
        {
            // Twice as much, because engines also count the headers of records.
            let (until, bytes) = (start_of(index + 1), max_bytes.saturating_mul(2));
            return self.engine.fetch_range(Space::Object, from, Some(&until), bytes);
        }
        let ours = self.fingerprints(partition);
        let (mut fetches, mut bytes) = (Vec::new(), 0);
        let is_shared = self.layout.has_branches(partition.placement);
        for index in ahead.filter(|index| ours[*index] != 0 || is_shared) {
            let [from, until] = [index, index + 1].map(start_of);
            let more = self.fetch_piece(partition, &from, Some(&until));
            bytes += more.iter().map(Fetch::bytes).sum::<usize>();
            fetches.extend(more);
            if bytes >= max_bytes {
                break;
            }
        }
        fetches
    }

    /// For [`Replica::apply_streamed`].
    pub fn fetch_piece(&self, partition: PartitionId, from: &[u8], until: Option<&[u8]>) -> Vec<Fetch> {
        let end = self.partition_end(partition);
        self.engine
            .fetch_range(Space::Object, from, until.or(Some(&end)), MAX_RANGE_BYTES)
    }
}
