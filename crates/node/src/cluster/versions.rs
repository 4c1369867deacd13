//! What the peers can do while the members run different versions.

use std::collections::BTreeSet;

use annulus_coordinator::Failure;
use annulus_membership::MACHINES_SINCE;
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{
    BACKUPS_SINCE, CHECKS_SINCE, CLUSTER_LINKS_SINCE, GROUPS_SINCE, LINKS_SINCE, MOVES_SINCE, PINS_SINCE, RANKS_SINCE,
};
use annulus_ring::{Member, NodeId, PartitionId, Topology};

use crate::cluster::Cluster;

/// The first protocol whose nodes say that a cancelled change would lose nothing.
const GIVING_BACK_SINCE: u16 = 11;

/// The first protocol whose nodes let no change end before the last writes of the owners that leave are safe.
const INHERITING_SINCE: u16 = 11;

/// The first protocol whose voters accept a change that skips epochs.
const SKIPPING_SINCE: u16 = 11;

impl Cluster {
    /// Whether a peer speaks this protocol version, or a later one.
    pub(crate) fn speaks(&self, peer: NodeId, protocol: u16) -> bool {
        self.membership
            .protocol_of(peer)
            .is_some_and(|spoken| spoken >= protocol)
    }

    /// The reachable peers that know this protocol version. Nodes outside the ring are among them, because they serve clients too.
    pub(crate) fn peers_that_speak(&self, protocol: u16) -> BTreeSet<NodeId> {
        let all = self.shown_members().map(|(state, _)| state.record.id());
        all.filter(|&node| node != self.me && self.is_reachable(node) && self.speaks(node, protocol))
            .collect()
    }

    /// Whether some member speaks only protocol 9. It cannot read compact tokens, and does not know that counters can expire.
    pub(crate) fn has_older_peers(&self) -> bool {
        self.has_members_before(10)
    }

    /// Whether all members can say that a cancelled change would lose nothing. See [`Topology::gives_back`].
    pub(crate) fn all_members_give_back(&self) -> bool {
        self.settings.newest_protocol >= GIVING_BACK_SINCE && !self.has_members_before(GIVING_BACK_SINCE)
    }

    /// Whether a majority of the voters can be reached, and would accept a change that [skips epochs](Topology::skipping).
    pub(crate) fn majority_accepts_skipped_epochs(&self) -> bool {
        let voters = self.voters();
        let accepts = |voter: &&NodeId| {
            **voter == self.me || (self.is_reachable(**voter) && self.speaks(**voter, SKIPPING_SINCE))
        };
        voters.iter().filter(accepts).count() > voters.len() / 2
    }

    /// Whether old members may be the reason why no majority accepts skipped epochs.
    pub(super) fn lacks_upgraded_majority(&self) -> bool {
        self.has_members_before(SKIPPING_SINCE) && !self.majority_accepts_skipped_epochs()
    }

    fn has_members_before(&self, protocol: u16) -> bool {
        let members = self.topology().map(|topology| topology.members()).unwrap_or_default();
        let is_older = |node| {
            self.membership
                .protocol_of(node)
                .is_some_and(|spoken| spoken < protocol)
        };
        members.into_iter().any(is_older)
    }

    /// Whether no node would merge a key without the [caution](annulus_causality::Caution) that a link asks for.
    pub(crate) fn all_nodes_support_checks(&self) -> bool {
        self.settings.newest_protocol >= CHECKS_SINCE && self.nodes_before(CHECKS_SINCE).is_empty()
    }

    /// Whether all nodes know checks and eras. False if the version of a node is unknown, as that of one that has been down since this one has started.
    pub(crate) fn all_nodes_surely_support_checks(&self) -> bool {
        let mut nodes = self.shown_members().map(|(state, _)| state.record.id());
        self.all_nodes_support_checks() && nodes.all(|node| node == self.me || self.speaks(node, CHECKS_SINCE))
    }

    pub(crate) fn check_all_know_links(&self) -> Result<(), Failure> {
        // Nodes outside the ring serve clients too.
        if self.has_older_peers() || self.peers_that_speak(0).len() > self.peers_that_speak(LINKS_SINCE).len() {
            let reason = "links need this version on all nodes of both clusters; upgrade the others first".to_owned();
            return Err(Failure::NotReady { reason });
        }
        Ok(())
    }

    /// Fails while any node, also one outside the ring, may not know strong buckets.
    pub(crate) fn check_all_know_groups(&self) -> Result<(), Failure> {
        let mut older = self.nodes_before(GROUPS_SINCE);
        older.extend((self.settings.newest_protocol < GROUPS_SINCE).then_some(self.me));
        self.check_upgraded(&older, "strong buckets need this version on all nodes")
    }

    /// Fails while any node may not know the requests of a backup.
    pub(crate) fn check_all_know_backups(&self) -> Result<(), Failure> {
        let mut older = self.nodes_before(BACKUPS_SINCE);
        older.extend((self.settings.newest_protocol < BACKUPS_SINCE).then_some(self.me));
        self.check_upgraded(&older, "backups need this version on all nodes")
    }

    /// Fails while any node may not know links for all buckets.
    pub(crate) fn check_all_know_cluster_links(&self) -> Result<(), Failure> {
        let mut older = self.nodes_before(CLUSTER_LINKS_SINCE);
        older.extend((self.settings.newest_protocol < CLUSTER_LINKS_SINCE).then_some(self.me));
        self.check_upgraded(
            &older,
            "a link for all buckets needs this version on all nodes of both clusters",
        )
    }

    /// Fails while any node would end a [hold](crate::catalog::Hold) after some seconds, and take writes that a late declaration hides.
    pub(crate) fn check_all_keep_holds(&self) -> Result<(), Failure> {
        // A node that is limited to an earlier protocol behaves like that release, which has no such check.
        if self.settings.newest_protocol < RANKS_SINCE {
            return Ok(());
        }
        self.check_upgraded(
            &self.nodes_before(RANKS_SINCE),
            "a bucket's `n` or `regions` can change only when all nodes run this version, because older ones could lose writes if the change is interrupted",
        )
    }

    /// False if some node might run a version that cannot move buckets. The first move would keep that node out until it is upgraded.
    pub(crate) fn all_nodes_know_moves(&self) -> bool {
        self.settings.newest_protocol >= MOVES_SINCE && self.peers_without_moves().is_empty()
    }

    pub(crate) fn check_peers_know_moves(&self) -> Result<(), Failure> {
        self.check_upgraded(
            &self.peers_without_moves(),
            "moving a bucket needs this version on all nodes",
        )
    }

    fn peers_without_moves(&self) -> Vec<NodeId> {
        let mut older = self.nodes_before(MOVES_SINCE);
        if !self.topology().is_some_and(Topology::has_moved_buckets) {
            older.extend(self.unheard_of_other_versions(MOVES_SINCE));
        }
        older.retain(|_| !planted(Mutant::SplitBesideOldNode));
        older
    }

    /// The members of the ring that have not named their protocol since this node started, and whose last version is not known to speak this one.
    fn unheard_of_other_versions(&self, protocol: u16) -> Vec<NodeId> {
        let records: Vec<_> = self.shown_members().map(|(state, _)| state.record).collect();
        let speakers = records.iter().filter(|record| self.speaks(record.id(), protocol));
        let known: BTreeSet<&String> = speakers
            .map(|record| &record.version)
            .chain([&self.settings.version])
            .collect();
        let others = records.iter().filter(|record| !known.contains(&record.version));
        let members = self.topology().map(Topology::members).unwrap_or_default();
        let is_unheard = |node: &NodeId| members.contains(node) && self.membership.protocol_of(*node).is_none();
        others.map(|record| record.id()).filter(is_unheard).collect()
    }

    /// Refuses a topology that some node could not read.
    pub(crate) fn check_all_can_read(&self, present: &Topology, next: &Topology) -> Result<(), Failure> {
        type IsUsed = fn(&Topology) -> bool;
        let features: [(IsUsed, u16, &str); 3] = [
            (Topology::was_pinned_or_renamed, PINS_SINCE, "a pin or a renamed region"),
            (Topology::has_machines, MACHINES_SINCE, "a ring with machines"),
            (Topology::has_moved_buckets, MOVES_SINCE, "moving a bucket"),
        ];
        let Some(change) = next.change() else { return Ok(()) };
        for (is_used, since, what) in features.into_iter().filter(|(is_used, ..)| is_used(next)) {
            let mut nodes = next.members();
            nodes.extend(change.next.members().iter().map(Member::id));
            if is_used(present) {
                nodes.retain(|node| present.member(*node).is_none());
            } else {
                // Nodes outside the ring serve clients too.
                nodes.extend(self.peers_that_speak(0));
            }
            let knows = |node: &NodeId| {
                if *node == self.me {
                    self.settings.newest_protocol >= since
                } else {
                    self.speaks(*node, since)
                }
            };
            nodes.retain(|node| !knows(node));
            if !nodes.is_empty() {
                let names = self.names_of(&nodes);
                let reason = format!("{what} needs this version on all nodes; upgrade or start {names} first");
                return Err(Failure::NotReady { reason });
            }
        }
        Ok(())
    }

    /// The peers, also those outside the ring, that are known to speak an earlier protocol.
    fn nodes_before(&self, protocol: u16) -> Vec<NodeId> {
        let nodes = self.shown_members().map(|(state, _)| state.record.id());
        let is_older = |node: &NodeId| {
            self.membership
                .protocol_of(*node)
                .is_some_and(|spoken| spoken < protocol)
        };
        nodes.filter(is_older).collect()
    }

    fn check_upgraded(&self, older: &[NodeId], why: &str) -> Result<(), Failure> {
        if older.is_empty() {
            return Ok(());
        }
        let reason = format!("{why}; upgrade {} first", self.names_of(older));
        Err(Failure::NotReady { reason })
    }

    /// Fails while some member would ignore the `ttl` of a counter.
    pub(crate) fn check_counters_can_expire(&self) -> Result<(), Failure> {
        if self.has_older_peers() {
            let reason =
                "counters can expire only once all nodes run this version; upgrade the others first".to_owned();
            return Err(Failure::NotReady { reason });
        }
        Ok(())
    }

    /// The new owners of a partition that could let the change end before they have the last writes of the owners that leave.
    pub(crate) fn outdated_new_owners(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
        let new = self.topology().into_iter();
        let new = new.flat_map(move |topology| topology.gaining_owners(partition));
        new.filter(|owner| !self.sees_to_last_writes(*owner))
    }

    /// Whether a node is known to run a version that hands over the last writes of a change, and catches up with them.
    pub(crate) fn sees_to_last_writes(&self, node: NodeId) -> bool {
        node == self.me || self.speaks(node, INHERITING_SINCE)
    }

    /// Whether a peer is known to run a version that does neither.
    pub(crate) fn misses_last_writes(&self, peer: NodeId) -> bool {
        let protocol = self.membership.protocol_of(peer);
        protocol.is_some_and(|spoken| spoken < INHERITING_SINCE)
    }
}
