//! Keeps clocks small: the finished incarnations of a node are closed, including the unused dots that its crashes left.
//!
//! - *Finished*: the node has started again, so the incarnation begins no more writes.
//! - *Frozen*: this member accepts no new writes of the incarnation. Owners still get old ones by handoff and by
//!   catching up.
//! - *Closed*: the clock contains all dots of the incarnation, used or not.
//!
//! A dot of a finished incarnation can be in four places: in an owner's replica, in a hint, in a request in progress,
//! or in a message. So a node in a new incarnation holds a ballot among all members, itself included:
//!
//! 1. [`ClosingStep::Freeze`]: each member freezes the finished incarnations. It answers once it has no hints at all,
//!    and no request in progress with such a dot. When all have answered, only owners have such dots.
//! 2. [`ClosingStep::Count`]: each member reports a hash of these dots for every partition that it owns, once they are on its
//!    disk.
//! 3. [`ClosingStep::Close`]: the owners of a partition close the incarnations if all of them reported the same hash.
//!
//! Nothing is decided while a member cannot be reached, an owner is recovering, or a linked cluster has yet to
//! [learn of a loss](crate::data::store::losses). The node then asks again.
//!
//! The result speaks only for the disks that were asked, and for the owners of that epoch. After a change of the ring, other owners may
//! have the dots, and the owners that knew the incarnations as closed may be lost. A lost node that returns may still have hints. A node
//! that restarts may have an older disk, and if all owners of a partition do, none of them knows the result. So the node then holds
//! another ballot. Nodes outside the ring are asked too while they can be reached.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::{CausalContext, Instant};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{ClosingStep, Message, PartitionDots};
use annulus_ring::{NodeId, PartitionId};
use annulus_sorting::Gather as _;
use annulus_storage::clock_hash;

use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::request::Requests;
use crate::data::store::Store;
use crate::data::store::durable::Completion;
use crate::settings::Now;

/// Pause between two ballots. It doubles after each ballot that found something open, up to [`MAX_PAUSE`].
const PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(64);
/// Partitions in one message.
const MAX_PARTITIONS: usize = 4096;

type Hashes = BTreeMap<PartitionId, BTreeMap<NodeId, u64>>;

/// Identifies a ballot of one node. Messages of an earlier ballot are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BallotId {
    /// The ballot is about all incarnations before this one.
    below: u64,
    number: u64,
}

/// How far this node's own ballot is.
#[derive(Debug)]
enum Ballot {
    /// The next one has not begun.
    Waiting,
    Freezing {
        /// The members that have neither a hint nor a request with a dot of the finished incarnations.
        free: BTreeSet<NodeId>,
    },
    Counting {
        /// The nodes that are frozen and free. If another one comes up, the ballot begins again.
        free: BTreeSet<NodeId>,
        counted: BTreeSet<NodeId>,
        hashes: Hashes,
    },
    /// None of these nodes had anything left to close in this epoch. With the incarnation that each of them had then.
    Over { epoch: u64, asked: BTreeMap<NodeId, u64> },
}

/// What this node has counted for a peer's ballot. It is sent once the counted dots are durable.
#[derive(Debug)]
struct Report {
    ballot: BallotId,
    dots: Vec<PartitionDots>,
}

/// This node's own ballot, and its part in the ballots of others. None of it has to survive a restart.
#[derive(Debug)]
pub(crate) struct Closing {
    id: BallotId,
    ballot: Ballot,
    pause: Duration,
    not_before: Instant,
    /// By the node that holds the ballot.
    reports: BTreeMap<NodeId, Report>,
}

impl Closing {
    pub(crate) fn starting(now: Now) -> Closing {
        Closing {
            id: BallotId { below: 0, number: 0 },
            ballot: Ballot::Waiting,
            pause: PAUSE,
            not_before: now.monotonic,
            reports: BTreeMap::new(),
        }
    }

    /// Whether this node's finished incarnations are closed everywhere, as far as it knows.
    pub(crate) fn is_over(&self) -> bool {
        matches!(self.ballot, Ballot::Over { .. })
    }

    /// Whether the last result still holds.
    fn is_up_to_date(&self, cluster: &Cluster) -> bool {
        let Ballot::Over { epoch, asked } = &self.ballot else {
            return false;
        };
        let is_as_asked = |node| asked.get(&node) == Some(&cluster.latest_incarnation(node));
        *epoch == cluster.epoch() && cluster.reachable_nodes().all(is_as_asked)
    }

    /// The connection to a peer went down. The peer may have restarted, and then it has forgotten the ballot.
    pub(crate) fn interrupt(&mut self, peer: NodeId) {
        self.reports.remove(&peer);
        self.stop();
    }

    /// Ends a ballot that is in progress.
    fn stop(&mut self) {
        if !self.is_over() {
            self.ballot = Ballot::Waiting;
        }
    }
}

impl Closing {
    /// Begins this node's next ballot if it is due, and asks the members that have not answered yet.
    pub(crate) fn closing_round(&mut self, cx: &mut Context<'_>, requests: &Requests) {
        let cluster = cx.cluster;
        if self.id.below != cluster.incarnation() {
            self.id.below = cluster.incarnation();
            self.ballot = Ballot::Waiting;
        }
        if self.is_up_to_date(cluster) || cluster.now() < self.not_before || cx.store.readiness(cluster).is_err() {
            return;
        }
        // New owners may not have all dots yet, and old ones leave.
        if cluster.ring.is_changing() {
            return self.stop();
        }
        let Some(asked) = nodes_to_ask(cluster) else {
            return self.stop();
        };
        let begins = match &self.ballot {
            Ballot::Waiting | Ballot::Over { .. } => true,
            Ballot::Freezing { .. } => false,
            Ballot::Counting { free, .. } => !asked.is_subset(free),
        };
        if begins {
            self.id.number += 1;
            self.ballot = Ballot::Freezing { free: BTreeSet::new() };
        }
        let (answered, step) = match &self.ballot {
            Ballot::Freezing { free } => (free.clone(), ClosingStep::Freeze),
            Ballot::Counting { counted, .. } => (counted.clone(), count_step(cluster)),
            Ballot::Waiting | Ballot::Over { .. } => return,
        };
        for node in asked.difference(&answered) {
            self.send(cx, requests, *node, self.id, step.clone());
        }
    }

    /// Sends a step to a member. If that is this node itself, handles it at once.
    fn send(&mut self, cx: &mut Context<'_>, requests: &Requests, to: NodeId, ballot: BallotId, step: ClosingStep) {
        let BallotId { below, number } = ballot;
        if to == cx.cluster.me() {
            return self.on_closing(cx, requests, cx.cluster.me(), (below, number), step);
        }
        let message = Message::Closing {
            below,
            ballot: number,
            step,
        };
        cx.outbox.send(to, message);
    }

    pub(crate) fn on_closing(
        &mut self,
        cx: &mut Context<'_>,
        requests: &Requests,
        from: NodeId,
        (below, number): (u64, u64),
        step: ClosingStep,
    ) {
        let cluster = cx.cluster;
        if cx.store.failed.is_some() || cluster.topology().is_none() {
            return;
        }
        let ballot = BallotId { below, number };
        let is_own = ballot == self.id;
        match step {
            ClosingStep::Freeze => {
                if cx.store.frozen.freeze(cluster, cx.outbox, from, below) && requests.is_free_of(cx.store, from, below)
                {
                    self.send(cx, requests, from, ballot, ClosingStep::Free);
                }
            }
            ClosingStep::Count { epoch } => {
                let same_ring = cluster.epoch() == epoch && !cluster.ring.is_changing();
                let is_frozen = cx.store.frozen.covers(from, below);
                // Until this node has caught up, it may lack some of the dots. So it does not answer, and is asked again.
                let has_caught_up = cluster.is_epoch_confirmed() && cx.store.confirmation.is_complete();
                let is_complete = has_caught_up || planted(Mutant::CountedInRecovery);
                if same_ring
                    && is_frozen
                    && is_complete
                    && cluster.vouches.is_incarnation_safe()
                    && cx.store.losses_mut().try_allow_closing(cluster, cx.catalog)
                {
                    // A shelved clock may have a write that the owners have lost, and this node may not know that yet.
                    cx.store.replica.shelf_mut().drop_open(from.0, below);
                    // A recovering partition is left out of the count, and no later ballot may come for it.
                    cx.store.end_lone_recoveries(cluster);
                    let dots = dots_before(cluster, cx.store, from, below);
                    self.reports.insert(from, Report { ballot, dots });
                    cx.store.durable.after_sync(Completion::Counted { peer: from });
                }
            }
            ClosingStep::Close { partitions } => {
                if cx.store.frozen.freeze(cluster, cx.outbox, from, below) && !cx.store.losses.has_pending() {
                    close(cx, from, below, partitions);
                }
            }
            ClosingStep::Free if is_own => self.on_free(cx, requests, from),
            ClosingStep::Counted { dots, more } if is_own => self.on_counted(cx, requests, from, dots, more),
            ClosingStep::Free | ClosingStep::Counted { .. } => {}
        }
    }

    /// Reports to a peer what this node has counted for its ballot. Called once that is durable.
    pub(crate) fn send_counted(&mut self, cx: &mut Context<'_>, requests: &Requests, peer: NodeId) {
        let Some(Report { ballot, mut dots }) = self.reports.remove(&peer) else {
            return;
        };
        loop {
            let rest = dots.split_off(dots.len().min(MAX_PARTITIONS));
            let more = !rest.is_empty();
            self.send(cx, requests, peer, ballot, ClosingStep::Counted { dots, more });
            if !more {
                return;
            }
            dots = rest;
        }
    }

    fn on_free(&mut self, cx: &mut Context<'_>, requests: &Requests, from: NodeId) {
        let Some(asked) = nodes_to_ask(cx.cluster) else {
            return;
        };
        let Ballot::Freezing { free } = &mut self.ballot else {
            return;
        };
        free.insert(from);
        if asked.is_subset(free) {
            self.ballot = Ballot::Counting {
                free: std::mem::take(free),
                counted: BTreeSet::new(),
                hashes: Hashes::new(),
            };
            let (ballot, step) = (self.id, count_step(cx.cluster));
            for node in asked {
                self.send(cx, requests, node, ballot, step.clone());
            }
        }
    }

    fn on_counted(
        &mut self,
        cx: &mut Context<'_>,
        requests: &Requests,
        from: NodeId,
        dots: Vec<PartitionDots>,
        more: bool,
    ) {
        let Some(asked) = nodes_to_ask(cx.cluster) else {
            return;
        };
        let Ballot::Counting { counted, hashes, .. } = &mut self.ballot else {
            return;
        };
        for PartitionDots { partition, hash } in dots {
            hashes.entry(partition).or_default().insert(from, hash);
        }
        if more {
            return;
        }
        counted.insert(from);
        if asked.is_subset(counted) {
            let (hashes, counted) = (std::mem::take(hashes), std::mem::take(counted));
            self.decide(cx, requests, &hashes, counted);
        }
    }

    /// All nodes have counted. A partition is closed if all of its owners reported the same hash. The others need another
    /// ballot.
    fn decide(&mut self, cx: &mut Context<'_>, requests: &Requests, hashes: &Hashes, asked: BTreeSet<NodeId>) {
        let cluster = cx.cluster;
        debug_assert!(asked.contains(&cluster.me()), "a node counts in its own ballot");
        if hashes.is_empty() {
            self.ballot = Ballot::Over {
                epoch: cluster.epoch(),
                asked: asked
                    .into_iter()
                    .map(|node| (node, cluster.latest_incarnation(node)))
                    .gather(),
            };
            self.pause = PAUSE;
            return;
        }
        self.ballot = Ballot::Waiting;
        self.not_before = cluster.now() + self.pause;
        self.pause = MAX_PAUSE.min(2 * self.pause);
        let Some(topology) = cluster.topology() else { return };
        let mut close = BTreeMap::<NodeId, Vec<PartitionId>>::new();
        for (partition, by_owner) in hashes {
            let owners = topology.preference_list(*partition).owners;
            let first = by_owner.values().next();
            let all_same = owners.iter().all(|owner| by_owner.get(owner) == first);
            if all_same || planted(Mutant::ClosedUnequal) {
                for owner in owners {
                    close.entry(*owner).or_default().push(*partition);
                }
            }
        }
        let ballot = self.id;
        for (owner, partitions) in close {
            for partitions in partitions.chunks(MAX_PARTITIONS) {
                let partitions = partitions.to_vec();
                self.send(cx, requests, owner, ballot, ClosingStep::Close { partitions });
            }
        }
    }
}

impl Requests {
    /// Whether no hint or request here can still bring a write of these incarnations to an owner.
    fn is_free_of(&self, store: &Store, node: NodeId, below: u64) -> bool {
        if planted(Mutant::ClosedUnheard) {
            return true;
        }
        let mut bringing = self
            .tasks
            .matching(|task| !task.dots().before(node.0, below).is_empty());
        // Any hint counts, because its dots could only be checked by reading it from disk. With all members up, hints are
        // delivered soon.
        store.replica.hints().is_empty() && bringing.next().is_none()
    }
}

/// The nodes that a ballot asks: all members, and the others that can be reached. `None` if a member cannot be reached.
fn nodes_to_ask(cluster: &Cluster) -> Option<BTreeSet<NodeId>> {
    let mut nodes = cluster.members_if_all_reachable()?;
    nodes.extend(cluster.reachable_nodes());
    Some(nodes)
}

fn count_step(cluster: &Cluster) -> ClosingStep {
    ClosingStep::Count { epoch: cluster.epoch() }
}

/// Hashes of the dots of these incarnations, for each partition in which they are not closed.
fn dots_before(cluster: &Cluster, store: &Store, node: NodeId, below: u64) -> Vec<PartitionDots> {
    let closed = CausalContext::closed_below(node.0, below);
    let open = store.replica.clocks().partitions().filter_map(|partition| {
        let dots = store.replica.clock(partition).before(node.0, below);
        let is_open = !dots.is_empty() && dots != closed;
        (is_open && store.has_complete_clock(cluster, partition)).then(|| PartitionDots {
            partition,
            hash: clock_hash(&dots),
        })
    });
    open.collect()
}

fn close(cx: &mut Context<'_>, node: NodeId, below: u64, partitions: Vec<PartitionId>) {
    debug_assert!(cx.store.frozen.covers(node, below), "freezing comes before closing");
    let closed = CausalContext::closed_below(node.0, below);
    for partition in partitions {
        // An unconfirmed partition may have lost writes since it was counted. It gets the closed span from a co-owner's
        // clock.
        if cx.store.has_complete_clock(cx.cluster, partition) {
            cx.outbox.counters.closed += 1;
            cx.store.replica.close(partition, &closed);
        }
    }
}

/// Adopts closed spans from a co-owner, in case this node missed [`ClosingStep::Close`].
///
/// Only equal `contents` show that this hides no write. This node may have lost its disk since the ballot, and recovered without that
/// co-owner. If they differ, the spans arrive with a stream, together with their objects.
pub(super) fn adopt_closed(
    cluster: &Cluster,
    store: &mut Store,
    partition: PartitionId,
    theirs: &CausalContext,
    contents: u64,
) {
    let is_equal = store.replica.contents_hash(partition) == contents;
    if is_equal && store.has_complete_clock(cluster, partition) && theirs.spans().any(|span| span.is_closed()) {
        let closed = closed_and_finished(cluster, theirs);
        debug_assert!(!closes_too_much(cluster, &closed), "a running incarnation stays open");
        store.replica.close(partition, &closed);
    }
}

/// The closed spans of a clock whose incarnations are known to be finished.
fn closed_and_finished(cluster: &Cluster, clock: &CausalContext) -> CausalContext {
    let mut finished = CausalContext::new();
    for span in clock.spans().filter(|span| span.is_closed()) {
        let (first, last) = (*span.incarnations.start(), *span.incarnations.end());
        if first == 0 && last < cluster.latest_incarnation(NodeId(span.node)) {
            finished.close_below(span.node, last + 1);
        }
    }
    finished
}

/// Whether an incarnation that is not known to be finished is closed in this clock.
pub(super) fn closes_too_much(cluster: &Cluster, clock: &CausalContext) -> bool {
    let mut closed = clock.spans().filter(|span| span.is_closed());
    closed.any(|span| *span.incarnations.end() >= cluster.latest_incarnation(NodeId(span.node)))
}
