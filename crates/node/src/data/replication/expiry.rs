//! Removes expired versions from disk. The first live owner of a key writes a delete that covers only them.
//!
//! The delete is an ordinary write with its own dot, so owners that are away catch up with it, and nothing comes back.
//!
//! The deductions that deletes of counters leave are removed in the same way, once no total can arrive that they apply to.
//!
//! **No node deletes by its own clock alone.** An expired version is hidden everywhere at the same instant. If a clock is set
//! ahead by mistake, the hidden values reappear when it is corrected. Deleted ones would not. So a version is deleted only once
//! it has expired by the clocks of all live owners, longer ago than correct clocks can differ. If the key has several owners, at
//! least two must be alive. A version from a linked cluster must also have expired by the clock of a source, because its delete travels back.

use std::sync::Arc;
use std::time::Duration;

use annulus_causality::{Dot, Instant};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Delta, DeltaKind};
use annulus_storage::{Expiring, expiry};

use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::participants::{RequestNodes, all_owners};
use crate::data::request::read::send_unasked;
use crate::data::store::Store;
use crate::data::store::fetches::{Readahead, Stage};
use crate::settings::Now;

/// Frequent enough that expired versions stay on disk for little longer than the margin requires.
const PASSES_PER_MARGIN: u32 = 6;
/// Pause between two rounds of a pass. Other requests are served meanwhile.
const ROUND: Duration = Duration::from_millis(50);
/// Objects that a round looks at: some 20,000 per second.
const MAX_LOOKS: usize = 1024;
/// Objects that a round deletes from: some 5,000 per second.
const MAX_DELETES: usize = 256;
/// Approximate size of the values that a round reads in order to delete.
const VALUE_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub(crate) struct Expiry {
    next_round: Instant,
    /// The last object that this pass has looked at. `None` between two passes.
    last: Option<Expiring>,
    readahead: Readahead,
}

impl Expiry {
    pub(crate) fn starting(now: Now) -> Expiry {
        Expiry {
            next_round: now.monotonic,
            last: None,
            readahead: Readahead::default(),
        }
    }

    pub(crate) fn next_deadline(&self) -> Instant {
        self.next_round
    }

    /// Deletes a limited number of expired versions, and schedules the next round.
    pub(crate) fn drop_expired(&mut self, cx: &mut Context<'_>) {
        let cluster = cx.cluster;
        if cluster.now() < self.next_round {
            return;
        }
        let is_over = match cx.store.check_may_delete(cluster) {
            Ok(()) if cluster.is_epoch_confirmed() => self.expiry_round(cx),
            _ => true,
        };
        if is_over {
            self.last = None;
        }
        let pause = if is_over {
            cluster.settings().expiry_margin / PASSES_PER_MARGIN
        } else {
            ROUND
        };
        self.next_round = cluster.now() + pause.max(ROUND);
    }

    /// Returns whether the pass is over.
    fn expiry_round(&mut self, cx: &mut Context<'_>) -> bool {
        let cluster = cx.cluster;
        let until = cluster.time.wall_millis_of_any().end().saturating_sub(margin(cluster));
        let found = match expiry::eventual_keys(&cx.store.replica, self.last.as_ref(), until, MAX_LOOKS) {
            Ok(found) => found,
            Err(error) => {
                let text = format!(
                    "Expired versions cannot be read: {error}. They stay on disk, and the node will try again."
                );
                cx.outbox.warn_once("expiry", text);
                return true;
            }
        };
        let needed = |store: &Store, stage| {
            let addresses = found.iter().map(|expiring| &expiring.address);
            let own = addresses.filter(|address| is_first(&all_owners(cluster, store, address)));
            match stage {
                Stage::Names => Vec::new(),
                Stage::Objects => store
                    .replica
                    .disk()
                    .fetch_keys(own.take(MAX_DELETES).cloned(), VALUE_BYTES),
            }
        };
        if !self.readahead.is_done(cluster, cx.store, cx.outbox, needed) {
            return false;
        }
        let is_last = found.len() < MAX_LOOKS;
        let (mut deletes, mut bytes) = (0, 0);
        for expiring in found {
            if deletes >= MAX_DELETES || bytes >= VALUE_BYTES {
                return false;
            }
            let who = all_owners(cluster, cx.store, &expiring.address);
            let earliest = earliest_clock(cluster, &who).filter(|_| is_first(&who));
            if let Some(lag) = earliest.map(|earliest| cluster.wall_millis() - earliest)
                && until.saturating_sub(lag) >= expiring.expires
            {
                deletes += 1;
                bytes += delete_expired(cx, &expiring, lag + margin(cluster), &who);
            }
            self.last = Some(expiring);
        }
        is_last
    }
}

/// Whether this node is the one that deletes.
fn is_first(who: &RequestNodes) -> bool {
    who.live_owners().next() == Some(who.me)
}

/// The earliest wall clock of the live owners. `None` if one of their clocks is unknown, or only one of several owners is
/// alive.
fn earliest_clock(cluster: &Cluster, who: &RequestNodes) -> Option<u64> {
    let now = cluster.time.clocks();
    let others = who.live_owners().filter(|owner| *owner != who.me);
    let clocks = others.map(|owner| cluster.time.of_peer(now.monotonic, owner));
    let clocks = clocks.collect::<Option<Vec<u64>>>()?;
    let is_enough = !clocks.is_empty() || who.n() == 1;
    is_enough.then(|| clocks.into_iter().fold(now.wall_millis, u64::min))
}

fn margin(cluster: &Cluster) -> u64 {
    u64::try_from(cluster.settings().expiry_margin.as_millis()).unwrap_or(u64::MAX)
}

/// Deletes the versions that expired at least `ago` milliseconds ago. Returns how many bytes were read.
fn delete_expired(cx: &mut Context<'_>, expiring: &Expiring, ago: u64, who: &RequestNodes) -> usize {
    debug_assert!(is_first(who), "only the first live owner deletes");
    let cluster = cx.cluster;
    let address = &expiring.address;
    let known = match cx.store.replica.read(address) {
        Ok(known) => known,
        Err(error) => {
            cx.on_damaged_record(address.partition, &error);
            return 0;
        }
    };
    let bytes = known.value_bytes();
    let at = cluster.time.wall_millis_for(&known).saturating_sub(ago);
    let is_foreign = known.versions().iter().any(|(_, version)| version.birth().is_some());
    let at = match cx.catalog.links().time_of_sources(&address.bucket) {
        Some(theirs) if is_foreign => at.min(theirs.saturating_sub(margin(cluster))),
        _ => at,
    };
    let mut expired = if planted(Mutant::WholeKeyExpires) {
        known.dots().collect()
    } else {
        cx.catalog.expired(cluster, &address.bucket, &known, at)
    };
    let is_settled = |dot: &Dot| {
        cx.store
            .has_all_concurrent_with(cluster, address.partition, *dot, cluster.settings().expiry_margin)
    };
    expired.union(&known.with_included_totals(known.removable_deductions().filter(is_settled).collect()));
    if expired.is_empty() {
        // After damage or an upgrade, the index may not match the object.
        if let Err(error) = expiry::correct(&mut cx.store.replica, expiring) {
            cx.on_damaged_record(address.partition, &error);
        }
        return bytes;
    }
    let dot = cx.store.replica.next_dot(address.partition, cluster.actor());
    let delta = Arc::new(Delta {
        at: cx.store.wire(cluster, address),
        dots: [dot].into_iter().collect(),
        object: known.expire(dot, &expired, at),
        kind: DeltaKind::Expiry,
    });
    // If a record is damaged, `apply` has begun to recover the partition.
    if cx.apply_delta(address, Delta::clone(&delta)).is_ok() {
        cx.outbox.counters.versions_expired += expired.count();
        // No answer is needed: an owner that misses the delete catches up.
        send_unasked(cluster, cx.outbox, who.live_owners().collect(), &delta);
    }
    bytes
}
