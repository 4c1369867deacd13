//! Decides when a restarted node acts in the epoch that its disk knows. The disk may be an old copy, and the cluster may have left that epoch.
//!
//! **The rule.** A restarted node's epoch is unconfirmed, like its data. It is confirmed once enough
//! [lasting members](annulus_ring::Topology::lasting_members) have said, since the node's start, that they have no later metadata:
//!
//! - one whose own epoch is confirmed,
//! - or a majority, counting the node itself. So a cluster that restarts as a whole comes back by itself. The other members first get two
//!   seconds to object, because the majority may consist of nodes that were declared lost,
//! - or a majority of its region, if no member elsewhere can be reached. So a region that restarts while the others are away comes back too.
//!
//! Known nodes outside the ring get the two seconds too, because they may have begun another [generation](crate::cluster::generations).
//!
//! **Proof.** Nodes in neighbouring epochs can work together, so a node does harm only if the cluster is two epochs ahead. Suppose that the
//! cluster has decided epoch `e + 2`, and this node knows only `e`. Then all lasting members of `e` had stored `e + 1` before, except for lost
//! ones. They say so, and do not confirm `e`. Only a member whose disk was restored since can have forgotten it.
//!
//! - A member with a confirmed epoch has not: when it was confirmed, this proof held for it, and it has kept its disk since.
//! - A majority includes a disk that was not restored, unless half of the disks were.
//! - While a region is cut off, the ring changes only in ways that the region need not know. See [`annulus_ring::Topology::goes_on_without`].
//!
//! So nodes confirm an old epoch to each other only if they are a majority, and reach no member that knows better.
//!
//! Until its epoch is confirmed, a node neither acts as an owner nor exchanges dots:
//!
//! - It stores nothing in its replica ([`Context::apply`](crate::data::Context::apply)), and does not catch up, hand over hints or delete expired versions.
//! - Strict requests ignore it. Sloppy reads use its data as that of any [unconfirmed](crate::data::store::confirmation) owner.
//! - By default, it gives no empty listing unless `r` nodes have answered.
//! - It keeps sloppy writes as hints for itself, and its sloppy reads show them. Once its epoch is confirmed, it stores them if it still owns
//!   their keys, and otherwise gives them to the present owners.

use std::collections::{BTreeMap, BTreeSet};

use annulus_membership::Edition;
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Message;
use annulus_ring::{NodeId, Topology};

use crate::cluster::Cluster;
use crate::stored::Records;

/// What this node knows about the epochs of its peers.
#[derive(Debug, Default)]
pub(crate) struct EpochConfirmation {
    is_confirmed: bool,
    /// What peers have said since this node started. Empty once the epoch is confirmed.
    heard: BTreeMap<NodeId, HeardEpoch>,
}

/// The epoch that a peer has stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeardEpoch {
    /// The metadata that has the epoch.
    pub(crate) edition: Edition,
    pub(crate) epoch: u64,
    /// Whether it is confirmed there.
    pub(crate) is_confirmed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConfirmedBy {
    /// A member whose own epoch is confirmed.
    Member,
    /// A majority of the cluster or of this node's region. None of them has said that its own epoch is confirmed.
    RestartedMajority,
}

impl EpochConfirmation {
    /// A peer has told its epoch.
    pub(crate) fn hear(&mut self, peer: NodeId, heard: HeardEpoch) {
        if !self.is_confirmed {
            self.heard.insert(peer, heard);
        }
    }
}

impl Cluster {
    pub(crate) fn is_epoch_confirmed(&self) -> bool {
        self.epoch_confirmation.is_confirmed || planted(Mutant::OldEpochTrusted)
    }

    /// Who confirms the epoch. `None` if it is confirmed already, or too few members have said that they know no later one.
    pub(crate) fn epoch_confirmed_by(&self) -> Option<ConfirmedBy> {
        let confirmation = &self.epoch_confirmation;
        let topology = self.topology().filter(|_| !confirmation.is_confirmed)?;
        let lasting = topology.lasting_members();
        let agreeing: Vec<&HeardEpoch> = lasting
            .iter()
            .filter_map(|member| agreement_of(self, *member))
            .collect();
        let count = agreeing.len() + usize::from(lasting.contains(&self.me));
        let has_waited = (count == lasting.len() && all_outsiders_agree(self, topology)) || self.has_waited_for_peers();
        let is_majority = count > lasting.len() / 2 && has_waited;
        if agreeing.iter().any(|heard| heard.is_confirmed) {
            return Some(ConfirmedBy::Member);
        }
        let is_enough = is_majority || is_confirmed_by_region(self, &lasting);
        (is_enough && !self.gives_way()).then_some(ConfirmedBy::RestartedMajority)
    }

    /// The epoch is confirmed: by other members, or because this node has just founded the cluster with them.
    pub(crate) fn trust_epoch(&mut self, records: &mut impl Records) {
        debug_assert!(self.topology().is_some(), "there is no epoch without a ring");
        self.generations.set_kept_out(records, false);
        self.epoch_confirmation.is_confirmed = true;
        self.epoch_confirmation.heard.clear();
        self.try_end_startup();
    }

    /// Whether a peer keeps writes as hints for itself, because its epoch is unconfirmed like this node's.
    pub(crate) fn keeps_own_hints(&self, peer: NodeId) -> bool {
        let heard = self.epoch_confirmation.heard.get(&peer);
        if peer == self.me {
            !self.is_epoch_confirmed()
        } else {
            heard.is_some_and(|heard| !heard.is_confirmed)
        }
    }
}

/// Whether a message brings dots, or asks for them. A node whose epoch is unconfirmed ignores it. The sender repeats it later.
pub(crate) fn exchanges_dots(message: &Message) -> bool {
    matches!(
        message,
        Message::HintsWait { .. }
            | Message::Hint { .. }
            | Message::Clocks { .. }
            | Message::ClocksWanted(_)
            | Message::CatchUp { .. }
            | Message::CaughtUp { .. }
    )
}

/// What a peer has said, if it confirms this node's epoch. It does not if the peer has later metadata, or an epoch that shows that its disk is an old copy.
fn agreement_of(cluster: &Cluster, peer: NodeId) -> Option<&HeardEpoch> {
    let known_by_all = cluster.topology()?.known_by_all();
    let heard = cluster.epoch_confirmation.heard.get(&peer);
    heard.filter(|heard| {
        heard.epoch >= known_by_all && cluster.generations.lineage().includes(heard.edition) && cluster.has_joined(peer)
    })
}

/// Whether no known node outside the ring can object any more.
fn all_outsiders_agree(cluster: &Cluster, topology: &Topology) -> bool {
    let members = topology.members();
    let known = cluster.membership.members().into_iter().map(|state| state.record.id());
    known
        .filter(|node| *node != cluster.me && !members.contains(node))
        .all(|node| agreement_of(cluster, node).is_some())
}

/// Whether a majority of this node's region agrees, while no member elsewhere can be reached.
fn is_confirmed_by_region(cluster: &Cluster, lasting: &BTreeSet<NodeId>) -> bool {
    let here = cluster.region_of(cluster.me);
    let (near, far): (Vec<NodeId>, Vec<NodeId>) =
        lasting.iter().partition(|member| cluster.region_of(**member) == here);
    let agrees = |member: &&NodeId| **member == cluster.me || agreement_of(cluster, **member).is_some();
    let is_alone = !far.is_empty() && !far.iter().any(|member| cluster.is_reachable(*member));
    // Right after its start, a node has not reached anybody yet.
    is_alone && cluster.startup_ends_at.is_none() && near.iter().filter(agrees).count() > near.len() / 2
}
