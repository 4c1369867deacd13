//! Says which records a call will read that are not in memory, so that other threads can fetch them first.
//!
//! These are guesses. If one is wrong, the call waits for the disk, and its result is the same.

use annulus_ring::{Address, Bucket, Placement, scope};

use super::object_key;
use crate::disk::Disk;
use crate::engine::fetch::up_to;
use crate::engine::{Engine, Fetch, Space};
use crate::log::LogPosition;
use crate::{index, log, record};

/// The size of a usual record of the index, or entry of the log.
const NAME_BYTES: usize = 64;

/// No more is fetched of one range of objects. What the engine does not keep of it is still in the system's cache.
pub(super) const MAX_RANGE_BYTES: usize = 64 << 20;

impl<E: Engine> Disk<E> {
    /// For [`Replica::read`](crate::Replica::read) and [`Replica::apply`](crate::Replica::apply).
    pub fn fetch_key(&self, address: &Address) -> Option<Fetch> {
        let key = object_key(address);
        self.engine().fetch(Space::Object, &key).or_else(|| {
            // The index must confirm that a missing key was not lost.
            let fetch = self.engine().fetch(Space::Index, &index::scope_of(&key))?;
            matches!(record::read(self.engine(), Space::Object, &key), Ok(None)).then_some(fetch)
        })
    }

    /// For reads of these keys that end after about `max_bytes`.
    pub fn fetch_keys(&self, addresses: impl IntoIterator<Item = Address>, max_bytes: usize) -> Vec<Fetch> {
        let fetches = addresses.into_iter().filter_map(|address| self.fetch_key(&address));
        up_to(max_bytes, fetches)
    }

    /// For [`Replica::list`](crate::Replica::list).
    pub fn fetch_listing(&self, bucket: &Bucket, placement: Placement, start: &[u8], limit: usize) -> Vec<Fetch> {
        let keys = limit.min(MAX_RANGE_BYTES / NAME_BYTES);
        self.fetch_index(&scope(placement, bucket, start), keys)
    }

    /// For a look at so many keys of the whole index, as in [`crate::deleted::keys`].
    pub fn fetch_index(&self, from: &[u8], keys: usize) -> Vec<Fetch> {
        self.engine().fetch_range(Space::Index, from, None, keys * NAME_BYTES)
    }

    /// For [`Changes::read`](crate::Changes::read).
    pub fn fetch_changes(&self, from: LogPosition, limit: usize) -> Vec<Fetch> {
        self.engine()
            .fetch_range(Space::Log, &log::key(from.batch), None, limit * NAME_BYTES)
    }

    /// For a scan of objects that ends after about so many bytes.
    pub(super) fn fetch_objects(&self, from: &[u8], until: Option<&[u8]>, bytes: usize) -> Vec<Fetch> {
        self.engine().fetch_range(Space::Object, from, until, bytes)
    }
}
