//! Removes the records of deleted keys that have come from other clusters. Each owner decides that by itself.
//!
//! Such a record has two uses: it tells the bucket's followers of the delete, and it keeps the deleted versions out if a source sends them
//! again. So it stays until all followers have read it and all sources have caught up, and for [`Settings::link_delete_lifetime`] beyond that.
//!
//! [`Settings::link_delete_lifetime`]: crate::Settings::link_delete_lifetime

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::{Instant, Origin, Replaced};
use annulus_coordinator::{LinkRole, LinkState};
use annulus_mutants::{Mutant, planted};
use annulus_ring::Bucket;
use annulus_sorting::Gather as _;
use annulus_storage::{Deletion, EngineError, deleted};
use bytes::Bytes;

use crate::catalog::Catalog;
use crate::catalog::origins::{consumer_prefix, source_origins};
use crate::data::Context;
use crate::data::store::Store;
use crate::data::store::fetches::{LOOK_FOR_FETCHES, Readahead, Stage};
use crate::data::store::history::batch_read_by;

/// Keys that a round looks at, and the pause after it: some 10,000 per second.
const MAX_LOOKS: usize = 512;
const ROUND: Duration = Duration::from_millis(50);

/// Passes over the index of keys, with a pause of [`Settings::link_delete_lifetime`](crate::Settings::link_delete_lifetime) between them.
#[derive(Debug, Default)]
pub(crate) struct Forgetting {
    next_round: Instant,
    /// Where the pass goes on.
    from: Bytes,
    /// What was confirmed when the last pass ended. Pages that were in flight then have been applied or dropped since.
    earlier: Option<Cutoffs>,
    readahead: Readahead,
}

/// Which deletes all linked clusters had confirmed at some time.
#[derive(Debug)]
struct Cutoffs {
    /// For buckets without links and followers.
    unlinked: Cutoff,
    buckets: BTreeMap<Bucket, Cutoff>,
}

#[derive(Debug)]
struct Cutoff {
    /// All followers have read the batches before this one.
    batch: u64,
    /// All sources were asked after this time, and had caught up with their own sources.
    wall_ms: u64,
    informed: Informed,
}

/// The origins that are told when another cluster deletes their versions. Any other origin keeps such a version, and may send it again.
#[derive(Debug)]
enum Informed {
    /// The bucket is a standby with a single source, which has told it of all its deletes. So that source remembers them if it must.
    All,
    Only(BTreeSet<Origin>),
}

impl Cutoffs {
    fn of(&self, bucket: &Bucket) -> &Cutoff {
        self.buckets.get(bucket).unwrap_or(&self.unlinked)
    }
}

impl Cutoff {
    fn without_links(wall_ms: u64) -> Cutoff {
        Cutoff {
            batch: u64::MAX,
            wall_ms,
            informed: Informed::Only(BTreeSet::new()),
        }
    }

    fn covers(&self, deletion: Deletion, replaced: &Replaced) -> bool {
        deletion.batch < self.batch
            && deletion.wall_ms < self.wall_ms
            && !replaced.has_withdrawals()
            && match &self.informed {
                Informed::All => true,
                Informed::Only(origins) => replaced.origins_abroad().all(|origin| origins.contains(&origin)),
            }
    }
}

impl Forgetting {
    pub(crate) fn next_deadline(&self, store: &Store, catalog: &Catalog) -> Option<Instant> {
        // A cluster that is only a source has such records only after a loss.
        let may_have_records =
            catalog.links().has_had_any() || (store.losses.has_had_followers() && store.losses().last > 0);
        may_have_records.then_some(self.next_round)
    }

    pub(crate) fn forget_some(&mut self, cx: &mut Context<'_>) {
        let cluster = cx.cluster;
        let now = cluster.now();
        if self.next_deadline(cx.store, cx.catalog).is_none_or(|at| at > now) {
            return;
        }
        if cx.store.check_may_delete(cluster).is_err() || !cluster.time.is_known() {
            self.next_round = now + Duration::from_secs(1);
            return;
        }
        let needed = |store: &Store, stage| match stage {
            Stage::Names => store.replica.disk().fetch_index(&self.from, MAX_LOOKS),
            Stage::Objects => {
                let page = deleted::keys(&store.replica, &self.from, MAX_LOOKS).unwrap_or_default();
                store.replica.disk().fetch_keys(page.addresses, usize::MAX)
            }
        };
        if self.earlier.is_some() && !self.readahead.is_done(cluster, cx.store, cx.outbox, needed) {
            self.next_round = now + LOOK_FOR_FETCHES;
            return;
        }
        let next = self.earlier.as_ref().and_then(|earlier| {
            let next = forget_deleted(cx, &self.from, earlier);
            next.inspect_err(|error| cx.store.on_unreadable(cx.outbox, "forgetting", error))
                .ok()?
        });
        self.next_round = now
            + if next.is_some() {
                ROUND
            } else {
                cluster.settings().link_delete_lifetime
            };
        if next.is_none() {
            self.earlier = Some(cutoffs(cx));
        }
        self.from = next.unwrap_or_default();
    }
}

/// Returns where to go on.
fn forget_deleted(cx: &mut Context<'_>, from: &[u8], earlier: &Cutoffs) -> Result<Option<Bytes>, EngineError> {
    let page = deleted::keys(&cx.store.replica, from, MAX_LOOKS)?;
    // With many buckets, the present cutoffs take long to find. Most rounds meet no deleted key, and need none.
    if page.addresses.is_empty() {
        return Ok(page.next);
    }
    let present = cutoffs(cx);
    for address in &page.addresses {
        // Links and followers may have been added meanwhile.
        let (then, now) = (earlier.of(&address.bucket), present.of(&address.bucket));
        let is_needed = |deletion: Deletion, replaced: &Replaced| {
            let is_confirmed = then.covers(deletion, replaced)
                && now.covers(deletion, replaced)
                && now.wall_ms > earlier.unlinked.wall_ms;
            !is_confirmed && !planted(Mutant::DeleteForgottenEarly)
        };
        cx.outbox.counters.deletes_forgotten += u64::from(deleted::forget(&mut cx.store.replica, address, is_needed)?);
    }
    Ok(page.next)
}

fn cutoffs(cx: &Context<'_>) -> Cutoffs {
    let followed = cx
        .catalog
        .consumers()
        .iter()
        .filter_map(|record| Some(&record.consumer.as_ref()?.bucket));
    let linked: BTreeSet<&Bucket> = cx
        .catalog
        .links()
        .of_buckets()
        .map(|link| &link.bucket)
        .chain(followed)
        .gather();
    Cutoffs {
        unlinked: Cutoff::without_links(cx.cluster.wall_millis()),
        buckets: linked
            .into_iter()
            .map(|bucket| (bucket.clone(), cutoff(cx, bucket)))
            .gather(),
    }
}

fn cutoff(cx: &Context<'_>, bucket: &Bucket) -> Cutoff {
    let mut cutoff = Cutoff::without_links(cx.cluster.wall_millis());
    for (_, follower) in cx.catalog.followers(bucket) {
        cutoff.batch = cutoff
            .batch
            .min(batch_read_by(&cx.store.witness, cx.cluster, follower).unwrap_or(0));
    }
    if cx.store.losses.has_unchecked(cx.cluster, cx.catalog, bucket) {
        // A repair may yet bring what was deleted.
        cutoff.batch = 0;
    }
    for link in cx.catalog.links().of_bucket(bucket) {
        let progress = cx.catalog.links().progress_of(link);
        let current = progress.filter(|progress| {
            cx.catalog.link_state(cx.cluster, link) == LinkState::Following && !progress.is_source_behind
        });
        cutoff.wall_ms = cutoff
            .wall_ms
            .min(current.and_then(|progress| progress.current_at_ms).unwrap_or(0));
    }
    cutoff.informed = informed(cx.catalog, bucket);
    cutoff
}

/// A source learns of deletes only if it follows this bucket too. If one source does not, it may still send deleted versions of any origin.
fn informed(catalog: &Catalog, bucket: &Bucket) -> Informed {
    let links: Vec<_> = catalog.links().of_bucket(bucket).collect();
    if matches!(links[..], [link] if link.role == LinkRole::Standby) {
        return Informed::All;
    }
    let following = links.iter().map(|link| {
        let progress = catalog.links().progress_of(link)?;
        let prefix = consumer_prefix(progress.source_cluster.as_deref()?, &link.source_bucket);
        catalog
            .followers(bucket)
            .any(|(name, _)| name.starts_with(&prefix))
            .then_some(progress)
    });
    let following: Option<Vec<_>> = following.collect();
    Informed::Only(following.into_iter().flatten().flat_map(source_origins).gather())
}
