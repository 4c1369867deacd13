//! Which places of its log this node knows, and how much of the log it keeps for consumers.

use std::time::Duration;

use annulus_coordinator::{Consumer, FeedPosition, LogEnd, LogPlace};
use annulus_membership::MemberRecord;
use annulus_protocol::ConsumerRecord;
use annulus_ring::Bucket;
use annulus_storage::LogPosition;

use crate::catalog::Catalog;
use crate::catalog::origins::is_part_consumer;
use crate::cluster::Cluster;
use crate::cluster::token::open_feed_token;
use crate::data::store::Store;
use crate::data::store::witness::Witness;

/// See [`Store::review_consumers`].
const CONSUMERS_PER_SECOND: usize = 100;

impl Store {
    /// Whether a reader at this position has seen more of this node's log than its disk has, and no peer has noticed that.
    ///
    /// Then the whole cluster was restored from a backup. Its clocks will soon claim the lost writes, which would delete them wherever they are.
    pub(crate) fn is_position_ahead_of_log(&self, cluster: &Cluster, position: &FeedPosition) -> bool {
        let places = [position.sources.get(&cluster.me()), position.covered.get(&cluster.me())];
        places
            .into_iter()
            .flatten()
            .any(|place| self.witness.is_ahead_of_log(cluster, *place))
    }

    /// Lets consumers expire. Call this once a second. It opens the token of each one, so it does that less often if there are many.
    pub(crate) fn review_consumers(&mut self, cluster: &Cluster, catalog: &Catalog) {
        let seconds = 1 + (catalog.consumers().live() / CONSUMERS_PER_SECOND) as u64;
        if (cluster.wall_millis() / 1000).is_multiple_of(seconds) {
            self.retain_history(cluster, catalog);
            self.losses.note_checked(cluster, catalog);
        }
    }

    /// Keeps the log from the first place that a consumer needs here.
    pub(crate) fn retain_history(&mut self, cluster: &Cluster, catalog: &Catalog) {
        let lifetime = cluster.settings().consumer_lifetime;
        // A wrong clock must not expire all consumers.
        let now = cluster.time.is_known().then_some(cluster.wall_millis());
        let is_live = |record: &&ConsumerRecord| {
            let age = now.map_or(0, |now| now.saturating_sub(record.updated_ms()));
            Duration::from_millis(age) < lifetime
        };
        let needed = catalog.consumers().iter().filter(is_live);
        let places = needed.filter_map(|record| place_of(&self.witness, cluster, record.consumer.as_ref()?));
        let first = places.map(|place| place.batch).min();
        self.replica
            .log_mut()
            .retain_history(first, cluster.settings().consumer_history_bytes);
    }

    /// Where the log ends, and which buckets have changed since it has ended at `after`. `None` if any may have.
    pub(crate) fn changed_buckets(
        &mut self,
        cluster: &Cluster,
        after: Option<LogEnd>,
    ) -> (LogEnd, Option<Vec<Bucket>>) {
        self.replica.log_mut().watch_buckets();
        let (incarnation, batch) = (cluster.incarnation(), self.replica.log().last_batch());
        let after = after.filter(|after| after.incarnation == incarnation);
        let changed = after.and_then(|after| self.replica.log().buckets_changed_after(after.batch));
        (LogEnd { incarnation, batch }, changed)
    }

    /// Whether a bucket is about to get another placement, although a link for all buckets may not have read its last change on this node. It
    /// could never learn of that delete afterwards.
    pub(crate) fn unread_by_part(&self, cluster: &Cluster, catalog: &Catalog, bucket: &Bucket) -> bool {
        let has_read = |consumer| {
            let batch = batch_read_by(&self.witness, cluster, consumer);
            let changed = batch.and_then(|batch| self.replica.log().buckets_changed_after(batch.saturating_sub(1)));
            changed.is_some_and(|changed| !changed.contains(bucket))
        };
        catalog.seal_of(bucket).is_some()
            && catalog
                .followers(bucket)
                .any(|(name, consumer)| is_part_consumer(name) && !has_read(consumer))
    }
}

/// The position in the log of the node that has named the place.
pub(crate) fn position_of(place: LogPlace) -> LogPosition {
    LogPosition {
        batch: place.batch,
        entry: place.entry,
    }
}

/// Whether some node that has named a place in this token is sure to have had the same disk since. Then the cluster was not restored.
pub(crate) fn knows_token(witness: &Witness, cluster: &Cluster, bucket: &Bucket, token: &str) -> bool {
    let Ok(position) = open_feed_token(cluster, bucket, token) else {
        return false;
    };
    position.sources.iter().chain(&position.covered).any(|(node, place)| {
        if *node == cluster.me() {
            return witness.knows_place(cluster, *place);
        }
        let has_run_since = |record: &MemberRecord| record.incarnation == place.incarnation;
        cluster.is_reachable(*node) && cluster.membership().record(*node).is_some_and(has_run_since)
    })
}

/// Where a consumer could continue in this node's log.
pub(crate) fn place_of(witness: &Witness, cluster: &Cluster, consumer: &Consumer) -> Option<LogPlace> {
    let position = open_feed_token(cluster, &consumer.bucket, consumer.token.as_ref()?).ok()?;
    let places = [position.sources.get(&cluster.me()), position.covered.get(&cluster.me())];
    let known = places
        .into_iter()
        .flatten()
        .filter(|place| witness.knows_place(cluster, **place));
    known.min().copied()
}

/// The consumer has read everything that this node's log names before this batch. `None` if that is not known.
pub(crate) fn batch_read_by(witness: &Witness, cluster: &Cluster, consumer: &Consumer) -> Option<u64> {
    let position = open_feed_token(cluster, &consumer.bucket, consumer.token.as_ref()?).ok()?;
    let place = place_of(witness, cluster, consumer).filter(|_| position.snapshot.is_none())?;
    Some(place.batch)
}
