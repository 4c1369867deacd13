//! Removes the records of deleted keys that have come from other clusters. Each owner decides that by itself.
//!
//! Such a record has two uses: it tells the bucket's followers of the delete, and it keeps the deleted versions out if a source sends them
//! again. So it stays until all followers have read it and all sources have caught up, and for [`Settings::link_memory`] beyond that.
//!
//! [`Settings::link_memory`]: crate::Settings::link_memory

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{Instant, Replaced};
use annulus_coordinator::{LinkRole, LinkState};
use annulus_mutants::{Mutant, planted};
use annulus_ring::Bucket;
use annulus_storage::Deletion;
use bytes::Bytes;

use crate::core::Core;
use crate::core::room::Stores;
use crate::links::known::{CONSUMER_PREFIX, consumer_prefix};

/// Keys that a round looks at, and the pause after it: some 10,000 per second.
const MAX_LOOKS: usize = 512;
const ROUND: Duration = Duration::from_millis(50);

/// A pass over the index of keys.
#[derive(Debug, Default)]
pub(crate) struct Forgetting {
    next_round: Instant,
    /// Where the pass goes on.
    from: Bytes,
}

/// Which deletes of a bucket all linked clusters have confirmed.
#[derive(Clone, Copy, Debug)]
struct Confirmed {
    /// All followers have read the batches before this one.
    batch: u64,
    /// All sources were asked after this time, and had caught up with their own sources.
    wall_ms: u64,
    /// Whether the sources learn what is deleted here. Otherwise they keep those versions, and may send them again at any time.
    do_sources_follow: bool,
}

impl Forgetting {
    pub(crate) fn next_deadline(&self, core: &Core) -> Option<Instant> {
        // Only a cluster that has had a link has such records.
        (core.links.records.names() > 0).then_some(self.next_round)
    }

    pub(crate) fn forget_some(&mut self, core: &mut Core) {
        if self.next_deadline(core).is_none_or(|at| at > core.now.monotonic) {
            return;
        }
        let may_write = core.readiness().and_then(|()| core.check_room(Stores::Nothing)).is_ok();
        let next = if may_write && core.cluster_time.is_known() {
            core.forget_deleted(&self.from)
        } else {
            None
        };
        self.next_round = core.now.monotonic
            + if next.is_some() {
                ROUND
            } else {
                core.settings.link_memory / 4
            };
        self.from = next.unwrap_or_default();
    }
}

impl Core {
    /// Returns where to go on.
    fn forget_deleted(&mut self, from: &[u8]) -> Option<Bytes> {
        let followed = self
            .consumers
            .iter()
            .filter_map(|record| Some(&record.consumer.as_ref()?.bucket));
        let buckets = self.links.live().map(|(_, link)| &link.bucket).chain(followed);
        let confirmed: BTreeMap<Bucket, Confirmed> =
            buckets.map(|bucket| (bucket.clone(), self.confirmed(bucket))).collect();
        let without_links = Confirmed {
            batch: u64::MAX,
            wall_ms: self.now.wall_millis,
            do_sources_follow: true,
        };
        let memory_ms = u64::try_from(self.settings.link_memory.as_millis()).unwrap_or(u64::MAX);
        let is_needed = |bucket: &Bucket, deletion: Deletion, replaced: &Replaced| {
            let confirmed = confirmed.get(bucket).filter(|_| !planted(Mutant::DeleteForgottenEarly));
            let confirmed = confirmed.unwrap_or(&without_links);
            deletion.batch >= confirmed.batch
                || deletion.wall_ms.saturating_add(memory_ms) > confirmed.wall_ms
                || (replaced.has_any_abroad() && !confirmed.do_sources_follow)
        };
        match self.replica.forget_deleted(from, MAX_LOOKS, is_needed) {
            Ok(forgotten) => {
                self.counters.deletes_forgotten += forgotten.keys;
                forgotten.next
            }
            Err(error) => {
                self.on_unreadable("forgetting", &error);
                None
            }
        }
    }

    fn confirmed(&self, bucket: &Bucket) -> Confirmed {
        let consumers = self
            .consumers
            .iter()
            .filter_map(|record| Some((record.name.as_str(), record.consumer.as_ref()?)));
        let followers: Vec<_> = consumers
            .filter(|(name, consumer)| name.starts_with(CONSUMER_PREFIX) && consumer.bucket == *bucket)
            .collect();
        let read_until = followers
            .iter()
            .map(|(_, consumer)| self.batch_read_by(consumer).unwrap_or(0));
        let mut confirmed = Confirmed {
            batch: read_until.min().unwrap_or(u64::MAX),
            wall_ms: self.now.wall_millis,
            do_sources_follow: true,
        };
        let links: Vec<_> = self.links.of_bucket(bucket).collect();
        for (record, link) in &links {
            let progress = self.links.progress_of(record);
            let current = progress
                .filter(|progress| self.link_state(record) == LinkState::Following && !progress.is_source_behind);
            confirmed.wall_ms = confirmed
                .wall_ms
                .min(current.and_then(|progress| progress.current_at_ms).unwrap_or(0));
            let prefix = progress
                .and_then(|progress| progress.source_cluster.as_deref())
                .map(consumer_prefix);
            let follows = prefix.is_some_and(|prefix| followers.iter().any(|(name, _)| name.starts_with(&prefix)));
            // A standby with a single source has learned all its deletes from that source.
            confirmed.do_sources_follow &= follows || (links.len() == 1 && link.role == LinkRole::Standby);
        }
        confirmed
    }
}
