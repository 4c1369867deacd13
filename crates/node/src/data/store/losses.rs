//! Tells the clusters that follow this one when it has lost data, and keeps the loss visible until they have checked.
//!
//! A lost disk may have had the only copy of a write that a link has read. The clocks here show that gap, until the write's incarnation is
//! closed. From then on the write looks deleted. So after a loss, no incarnation is closed before each follower has compared its keys (ADR 37).

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{Origin, Reach, Timestamp};
use annulus_coordinator::{LINK_CONSUMER_PREFIX, Losses};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::ConsumerRecord;
use annulus_ring::{Bucket, NodeId, Topology};

use crate::catalog::{Catalog, last_version_at, wall_ms_of};
use crate::cluster::Cluster;
use crate::cluster::token::open_feed_token;
use crate::data::store::stamps::Stamps;
use crate::data::store::{Store, records};
use crate::stored::Replica;

/// What this node knows of the cluster's losses. Nodes gossip it, and keep the greatest numbers.
#[derive(Debug, Default)]
pub(crate) struct KnownLosses {
    of_cluster: Losses,
    /// A loss that this node has noticed, and that has no number yet.
    pending: Option<Loss>,
    /// The last loss that each peer has named. It is not stored.
    of_peers: BTreeMap<NodeId, u64>,
    /// The last loss that all followers have checked, and how many names of consumers were known then. It is not stored.
    checked: (u64, usize),
    /// Whether the cluster has ever had a follower. It is not stored.
    is_followed: bool,
}

/// How sure a node is that data is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    /// The whole cluster has started. If all its disks are old copies, no node would notice.
    Possible,
    /// This node has lost data, or another one is lost with its data.
    Certain,
}

impl KnownLosses {
    pub(super) fn new(of_cluster: Losses, pending: Option<Loss>) -> KnownLosses {
        KnownLosses {
            of_cluster,
            pending,
            ..KnownLosses::default()
        }
    }

    /// Whether this node has noticed a loss that has no number yet.
    pub(crate) fn has_pending(&self) -> bool {
        self.pending.is_some()
    }

    /// Whether the cluster has ever certainly lost data.
    pub(super) fn has_certain(&self) -> bool {
        self.pending == Some(Loss::Certain) || self.of_cluster.certain > 0
    }

    /// Call this regularly. It spares deletes the search of [`KnownLosses::has_unchecked`].
    pub(super) fn note_checked(&mut self, cluster: &Cluster, catalog: &Catalog) {
        let losses = self.of_cluster;
        let present = (losses.last, catalog.consumers().names());
        if self.checked != present && !has_any_yet_to_check(cluster, catalog, losses) {
            self.checked = present;
        }
    }

    /// Whether a follower or a source of the bucket may still have writes that are lost here.
    pub(crate) fn has_unchecked(&self, cluster: &Cluster, catalog: &Catalog, bucket: &Bucket) -> bool {
        let (losses, links) = (self.of_cluster, catalog.links());
        let is_pending = self.pending.is_some();
        let may_lack_check = is_pending || self.checked != (losses.last, catalog.consumers().names());
        let follower_has_more = may_lack_check
            && (catalog.follower_records(bucket)).any(|record| is_pending || has_yet_to_check(cluster, record, losses));
        let source_has_more = || {
            let mut all = links.of_bucket(bucket).filter_map(|link| links.progress_of(link));
            all.any(|progress| is_pending || progress.checks.basis.own_loss < losses.certain)
        };
        follower_has_more || source_has_more()
    }

    /// The last millisecond before the last loss that is at least so sure.
    pub(crate) fn before_loss_ms(&self, cluster: &Cluster, least: Loss) -> u64 {
        let last_ms = wall_ms_of(self.of_cluster.last);
        let loss_ms = match least {
            _ if self.pending >= Some(least) => cluster.wall_millis().max(last_ms + 1),
            Loss::Possible => last_ms,
            Loss::Certain => wall_ms_of(self.of_cluster.certain),
        };
        loss_ms.saturating_sub(1)
    }

    /// Whether all members have heard of the last loss. Then each further loss gets a later time, however slow their clocks are.
    fn is_known_to_all(&self, cluster: &Cluster) -> bool {
        let has_heard = |node| node == cluster.me() || self.of_peers.get(&node) == Some(&self.of_cluster.last);
        let all_have_heard = |topology: &Topology| {
            (topology.members().into_iter()).all(|node| topology.is_lost(node) || has_heard(node))
        };
        self.pending.is_none() && cluster.topology().is_some_and(all_have_heard)
    }

    /// The writes that a bucket had before the last loss: its own, and those of the sources of its promoted links.
    pub(crate) fn had_before_loss(&self, cluster: &Cluster, catalog: &Catalog, bucket: &Bucket, own: Origin) -> Reach {
        // A restore of all disks takes the links back too, so only a certain loss concerns what they have brought.
        let certain_ms = self.before_loss_ms(cluster, Loss::Certain);
        let brought = catalog.links().reach_of_promoted(bucket);
        let brought = brought.map(|(origin, until_ms)| (origin, until_ms.min(certain_ms)));
        // With any earlier time, the merge allows for slow clocks.
        let doubt_ms = u64::from(!self.is_known_to_all(cluster));
        let own_ms = self.before_loss_ms(cluster, Loss::Possible).saturating_sub(doubt_ms);
        Reach(brought.chain([(own, own_ms)]).collect())
    }

    /// Remembers that the cluster has had a follower, so that later rounds need not search the consumers.
    pub(crate) fn note_followers(&mut self, catalog: &Catalog) {
        self.is_followed = self.is_followed || catalog.has_had_followers();
    }

    /// Whether another cluster has ever followed this one.
    pub(crate) fn has_had_followers(&self) -> bool {
        self.is_followed
    }
}

impl Store {
    /// The numbers of the cluster's last losses.
    pub(crate) fn losses(&self) -> Losses {
        self.losses.of_cluster
    }

    pub(crate) fn losses_mut(&mut self) -> LossWriter<'_> {
        LossWriter {
            known: &mut self.losses,
            stamps: &mut self.stamps,
            replica: &mut self.replica,
        }
    }
}

/// Changes the [`KnownLosses`], and stores each change with the next batch.
pub(crate) struct LossWriter<'a> {
    known: &'a mut KnownLosses,
    stamps: &'a mut Stamps,
    replica: &'a mut Replica,
}

impl LossWriter<'_> {
    pub(crate) fn note(&mut self, loss: Loss) {
        if self.known.pending < Some(loss) && !planted(Mutant::LossNotAnnounced) {
            self.known.pending = Some(loss);
            self.replica.shelf_mut().clear();
            self.store();
        }
    }

    /// Notes a loss if the ring has gone on without a member that did not hand over its data.
    pub(crate) fn note_lost_members(&mut self, cluster: &Cluster, before: &Topology) {
        let Some(topology) = cluster.topology() else { return };
        let is_lost = |node| topology.is_lost(node) || (topology.member(node).is_none() && before.will_remain(node));
        let mut members = before.members().into_iter();
        if members.any(|node| is_lost(node) && !before.is_lost(node)) {
            self.note(Loss::Certain);
        }
    }

    /// A new node starts with an empty disk, too. Call this as soon as the epoch is confirmed, because the node may be added a moment later.
    pub(crate) fn forget_outside_ring(&mut self, cluster: &Cluster) {
        let is_outside = cluster
            .topology()
            .is_none_or(|topology| topology.member(cluster.me()).is_none());
        if self.known.pending.take_if(|_| is_outside).is_some() {
            self.store();
        }
    }

    /// Gives a pending loss its number. That waits until peers have been heard, because this node may have lost the earlier numbers too.
    pub(crate) fn announce(&mut self, cluster: &Cluster) {
        if !cluster.is_epoch_confirmed() {
            return;
        }
        self.forget_outside_ring(cluster);
        let Some(loss) = self.known.pending.take() else { return };
        // Deletes tell losses apart by their milliseconds.
        let mut losses = self.known.of_cluster;
        let last_ms = wall_ms_of(losses.last);
        let number = self.stamps.version_after(cluster, last_version_at(last_ms));
        debug_assert!(wall_ms_of(number) > last_ms, "each loss has its own millisecond");
        losses.last = number;
        if loss == Loss::Certain {
            losses.certain = number;
        }
        self.set(losses);
    }

    fn set(&mut self, losses: Losses) {
        debug_assert!(losses.last >= self.known.of_cluster.last, "no loss is forgotten");
        // The owners may have lost a write, and kept the value before it. A shelved clock would delete that value.
        self.replica.shelf_mut().clear();
        self.known.of_cluster = losses;
        self.store();
    }

    pub(crate) fn hear(&mut self, cluster: &Cluster, from: NodeId, theirs: Losses) {
        self.known.of_peers.insert(from, theirs.last);
        self.join(cluster, theirs);
    }

    fn join(&mut self, cluster: &Cluster, theirs: Losses) {
        let ours = self.known.of_cluster;
        let both = Losses {
            last: ours.last.max(theirs.last),
            certain: ours.certain.max(theirs.certain),
            hidden: ours.hidden.max(theirs.hidden),
        };
        if both != ours {
            // No later write may seem to be from before the loss.
            let millis = wall_ms_of(both.last);
            _ = self.stamps.observe(cluster, Timestamp { millis, logical: 0 });
            self.set(both);
        }
    }

    /// Lets a ballot close incarnations, or a group its reigns, unless a follower still needs to see the last loss. Returns whether it may.
    pub(crate) fn try_allow_closing(&mut self, cluster: &Cluster, catalog: &Catalog) -> bool {
        let losses = self.known.of_cluster;
        if has_any_yet_to_check(cluster, catalog, losses) || self.known.pending.is_some() {
            return false;
        }
        let mut consumers = catalog.consumers().iter();
        // A start may have been a restore. That matters only to a link that has not checked it.
        let hidden = if consumers.any(|record| is_given_up(cluster, record, losses)) {
            losses.last
        } else {
            losses.certain
        };
        self.join(cluster, Losses { hidden, ..losses });
        true
    }

    fn store(&mut self) {
        records::put_losses(self.replica, self.known.of_cluster, self.known.pending);
    }
}

fn has_any_yet_to_check(cluster: &Cluster, catalog: &Catalog, losses: Losses) -> bool {
    let mut consumers = catalog.consumers().iter();
    consumers.any(|record| has_yet_to_check(cluster, record, losses))
}

/// Whether a consumer is a link that has not compared its keys since the last loss. One that was removed a short time ago may be added again.
fn has_yet_to_check(cluster: &Cluster, record: &ConsumerRecord, losses: Losses) -> bool {
    let age = Duration::from_millis(cluster.wall_millis().saturating_sub(record.updated_ms()));
    match record.consumer {
        Some(_) => age < cluster.settings().consumer_lifetime && lacks_check(cluster, record, losses),
        None => age < cluster.settings().link_delete_lifetime && is_link(record),
    }
}

/// Whether a link's consumer has expired before its check, or was deleted. Call it only if none [has yet to check](has_yet_to_check).
///
/// A delete counts even if it is older than the loss. An operator can delete the consumer of a link that goes on, just before a backup is taken.
fn is_given_up(cluster: &Cluster, record: &ConsumerRecord, losses: Losses) -> bool {
    match record.consumer {
        Some(_) => lacks_check(cluster, record, losses),
        None => is_link(record),
    }
}

fn lacks_check(cluster: &Cluster, record: &ConsumerRecord, losses: Losses) -> bool {
    let Some(consumer) = &record.consumer else { return false };
    let Some(token) = &consumer.token else {
        return is_link(record) && losses.last > losses.hidden;
    };
    let position = open_feed_token(cluster, &consumer.bucket, token).ok();
    // A stored token may name no check. Its link would delete what was lost.
    let is_unaware = is_link(record) && losses.certain > losses.hidden;
    let checked = position.and_then(|position| position.checked_loss);
    checked.map_or(is_unaware, |checked| checked < losses.last)
}

fn is_link(record: &ConsumerRecord) -> bool {
    record.name.as_str().starts_with(LINK_CONSUMER_PREFIX)
}
