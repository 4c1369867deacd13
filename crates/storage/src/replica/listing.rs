//! Lists keys and buckets, from the index, the staged changes and the hints.

use annulus_ring::{Bucket, Placement};

use super::{Replica, index_check};
use crate::engine::{Engine, EngineError};
use crate::index::{self, BucketQuery, Lists, Page, Query};

impl<E: Engine> Replica<E> {
    /// Lists the keys of a bucket with `n` replicas that begin with `prefix` and are not below `start`, in order. A key is listed if it has a live
    /// version here or in a hint. Returns at most `limit` keys after a bounded amount of work; see [`Page::resume`].
    pub fn list(
        &self,
        bucket: &Bucket,
        placement: Placement,
        prefix: &[u8],
        start: &[u8],
        limit: usize,
        wall_ms: u64,
    ) -> Result<Page, EngineError> {
        let query = Query {
            bucket,
            placement,
            prefix,
            start,
            limit,
            lists: Lists::LiveAt(wall_ms),
        };
        self.list_page(query)
    }

    /// Like [`Replica::list`], but with the keys whose versions are all hidden: they have expired, or are deductions.
    pub fn list_with_hidden(
        &self,
        bucket: &Bucket,
        placement: Placement,
        prefix: &[u8],
        start: &[u8],
        limit: usize,
    ) -> Result<Page, EngineError> {
        self.list_page(Query {
            bucket,
            placement,
            prefix,
            start,
            limit,
            lists: Lists::WithVersions,
        })
    }

    /// Like [`Replica::list`], but with the keys that have expired, and the deleted ones that are still remembered.
    pub fn list_stored(
        &self,
        bucket: &Bucket,
        placement: Placement,
        start: &[u8],
        limit: usize,
    ) -> Result<Page, EngineError> {
        self.list_page(Query {
            bucket,
            placement,
            prefix: b"",
            start,
            limit,
            lists: Lists::All,
        })
    }

    fn list_page(&self, query: Query<'_>) -> Result<Page, EngineError> {
        self.disk.check()?;
        let mut page = index::list(&self.disk, &self.hints, query)?;
        index_check::keep_existing(self, &mut page, query)?;
        Ok(page)
    }

    /// Lists the `wanted` buckets with `n` replicas that have a live key here or in a hint, in order. Returns at most `limit` buckets, and
    /// whether there may be more.
    pub fn list_buckets(
        &self,
        placement: Placement,
        after: Option<&Bucket>,
        limit: usize,
        wanted: &dyn Fn(&Bucket) -> bool,
        wall_ms: u64,
    ) -> Result<(Vec<Bucket>, bool), EngineError> {
        self.disk.check()?;
        let query = BucketQuery {
            placement,
            after,
            limit,
            wall_ms,
        };
        index::list_buckets(&self.disk, &self.hints, query, wanted)
    }
}
