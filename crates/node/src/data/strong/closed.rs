//! Finds the groups that cannot serve again by themselves, and says how the groups are.
//!
//! A group is *closed* if most of its voters are gone for good: their nodes were declared lost, or have other replicas now. It is also closed if
//! its copies have two histories, or its leader has lost writes that no other node has. It stays closed until the operator accepts the loss. The ring
//! then founds it again at one copy, which first catches up with the others.

mod remains;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_api as api;
use annulus_protocol::Orphan;
use annulus_ring::{Bucket, Group, NodeId, Placement, Topology};
use annulus_sorting::Gather as _;

use self::remains::can_elect;
use super::{Groups, Held};
use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::cluster::empty::{MOUNT_OR_ACCEPT, why_not_refilled};
use crate::cluster::groups::reaches_most_owners;
use crate::data::store::Store;

/// No election takes this long.
const WITHOUT_LEADER: Duration = Duration::from_secs(2);

impl Held {
    /// Catching up may bring a leader writes that its log lacks. Then it asks whether it still leads, because a later leader would explain them.
    pub(super) fn check_history(&mut self, store: &Store) {
        let Some(lead) = &mut self.lead else { return };
        let is_ahead = self.replica.is_established()
            && self.replica.state().applied == self.replica.last().index
            && store
                .frontiers
                .get(self.group)
                .is_some_and(|frontier| store.copy_of(self.group).has_unlogged_writes(frontier));
        lead.confirming_round = is_ahead.then(|| lead.confirming_round.unwrap_or(self.replica.next_round()));
        if lead
            .confirming_round
            .is_some_and(|round| self.replica.confirmed_round() < round)
        {
            self.replica.begin_round();
        }
    }

    /// See [`Orphan::is_ruined`].
    fn is_ruined(&self, cluster: &Cluster, store: &Store) -> bool {
        // It need not be established: a follower that waits for the lost writes keeps it from that.
        let has_lost_writes = self.replica.is_leader()
            && !store.copy_of(self.group).is_complete()
            && store.has_caught_up_in(cluster, self.group);
        let round = self.lead.as_ref().and_then(|lead| lead.confirming_round);
        let has_lost_entries = round.is_some_and(|round| round <= self.replica.confirmed_round());
        has_lost_writes || has_lost_entries || self.replica.has_diverged()
    }
}

impl Groups {
    pub(super) fn note_leaderless(&mut self, cluster: &Cluster, store: &Store) {
        let groups = self
            .generations
            .keys()
            .filter(|group| self.leader_of(cluster, **group).is_none());
        let since = |group: &Group| self.claims.leaderless.get(group).copied().unwrap_or(cluster.now());
        self.claims.leaderless = groups.map(|group| (*group, since(group))).gather();
        self.known_closed.clear();
        if !self.claims.leaderless.is_empty() {
            self.known_closed.extend(self.closed(cluster, store).into_keys());
        }
    }

    pub(super) fn note_unused(&mut self, catalog: &Catalog) {
        self.unused = self.generations.keys().map(|group| group.placement).gather();
        for config in catalog.buckets().iter().filter_map(|record| record.config.as_ref()) {
            self.unused.remove(&config.placement);
        }
    }

    /// Whether this node has reached no leader of a group for some seconds.
    pub(crate) fn is_orphaned(&self, cluster: &Cluster, group: Group) -> bool {
        let since = self.claims.leaderless.get(&group);
        since.is_some_and(|since| *since + WITHOUT_LEADER <= cluster.now()) && self.leader_of(cluster, group).is_none()
    }

    /// Whether a request need not wait for an election.
    pub(crate) fn is_hopeless(&self, cluster: &Cluster, group: Group) -> bool {
        self.is_orphaned(cluster, group) && (!reaches_most_owners(cluster, group) || self.known_closed.contains(&group))
    }

    /// An [orphaned](Self::is_orphaned) group that may have keys with this prefix.
    pub(crate) fn orphan_of(
        &self,
        cluster: &Cluster,
        placement: Placement,
        bucket: &Bucket,
        prefix: &[u8],
    ) -> Option<Group> {
        let only = Group::of_prefix(placement, bucket, prefix);
        let mut groups = self.claims.leaderless.keys().copied();
        groups.find(|group| {
            group.placement == placement && only.is_none_or(|only| only == *group) && self.is_orphaned(cluster, *group)
        })
    }

    pub(super) fn own_orphans(&self, cluster: &Cluster, store: &Store) -> Vec<Orphan> {
        let orphans = self.held.iter().filter_map(|(&group, held)| {
            let is_ruined = held.is_ruined(cluster, store);
            (is_ruined || self.is_orphaned(cluster, group)).then(|| Orphan {
                group,
                generation: held.generation,
                id: held.replica.id(),
                last: held.replica.last(),
                applied: held.replica.state().applied,
                config: held.replica.config().clone(),
                is_ruined,
            })
        });
        orphans.collect()
    }

    pub(super) fn closed(&self, cluster: &Cluster, store: &Store) -> BTreeMap<Group, NodeId> {
        let topology = cluster.topology();
        topology
            .map(|topology| self.closed_in(cluster, store, topology))
            .unwrap_or_default()
    }

    /// The groups that are closed in this topology, each with the node from which it could go on. All other holders must have said that they have no
    /// leader, so none of them has a more recent log.
    pub(crate) fn closed_in(&self, cluster: &Cluster, store: &Store, topology: &Topology) -> BTreeMap<Group, NodeId> {
        let own = self.own_orphans(cluster, store);
        let all = self
            .claims
            .orphans(cluster)
            .chain(own.iter().map(|orphan| (cluster.me(), orphan)));
        let mut reports = BTreeMap::<Group, BTreeMap<NodeId, &Orphan>>::new();
        for (node, orphan) in all.filter(|(_, orphan)| self.generations.get(&orphan.group) == Some(&orphan.generation))
        {
            reports.entry(orphan.group).or_default().insert(node, orphan);
        }
        let founder = |group: Group| {
            let holders = topology.holders(group.partition(topology.ring().partitions()));
            let report = |node: &NodeId| reports.get(&group)?.get(node).copied();
            if let Some(ruined) = holders
                .iter()
                .find(|holder| report(holder).is_some_and(|orphan| orphan.is_ruined))
            {
                return Some(*ruined);
            }
            // A node that is only about to get a copy has nothing to report.
            let has_copy = |node: &NodeId| {
                cluster
                    .topology()
                    .is_some_and(|now| now.is_holder(*node, group.partition(now.ring().partitions())))
            };
            let asked = holders.iter().filter(|holder| has_copy(holder));
            let known: Vec<(NodeId, &Orphan)> = asked
                .map(|holder| Some((*holder, report(holder)?)))
                .collect::<Option<_>>()?;
            match known.iter().rev().max_by_key(|(_, orphan)| orphan.last) {
                Some((founder, latest_log)) => (!can_elect(&known, latest_log)).then_some(*founder),
                None => holders.first().copied(),
            }
        };
        let groups = self.generations.keys();
        let silent = groups.filter(|group| reports.contains_key(group) || self.is_orphaned(cluster, **group));
        silent.filter_map(|group| Some((*group, founder(*group)?))).gather()
    }

    /// Why a group has no leader, for a client.
    pub(crate) fn why_no_leader(&self, cluster: &Cluster, group: Group) -> String {
        let owners = cluster.ring.owners_of_group(group);
        let away: Vec<&NodeId> = owners.iter().filter(|owner| !cluster.is_reachable(**owner)).collect();
        let count = owners.len();
        if !self.generations.contains_key(&group) {
            "this node's ring has no groups for the bucket; if that lasts, the ring was restored from an older backup: declare the bucket again".to_owned()
        } else if 2 * away.len() >= count && count > 0 {
            format!(
                "a strong bucket needs a majority of the {count} copies of a key, and {} cannot be reached",
                cluster.names_of(away)
            )
        } else if let Some(why) = why_not_refilled(cluster).filter(|_| self.known_closed.contains(&group)) {
            format!("{why}; {MOUNT_OR_ACCEPT}")
        } else if self.is_orphaned(cluster, group) {
            "this node reaches no leader for the key; if most of its copies were lost or restored, it stays closed until `annulus ring recover \
             --accept-loss`; `annulus status` shows that; if directories were only moved, copy the unused originals again, and start with --moved"
                .to_owned()
        } else {
            "the copies of the key are electing a leader; try again".to_owned()
        }
    }

    /// How many groups could not spare another voter yet, because this node's vote does not count, or it lacks their writes. A group that cannot elect
    /// a leader is left out, and so is one that a change of the ring brings here or takes away.
    pub(crate) fn catching_up(&self, cluster: &Cluster, store: &Store) -> usize {
        let Some(topology) = cluster.topology() else { return 0 };
        let is_behind = |held: &&Held| {
            let (group, replica) = (held.group, &held.replica);
            let partition = group.partition(topology.ring().partitions());
            let mut rings = [topology.ring()].into_iter().chain(topology.other_ring());
            let claimed = self.claims.of(group).and_then(|(_, claim)| claim.committed);
            let needs_snapshot = claimed.is_some_and(|(_, released)| released > replica.last().index);
            let is_current =
                replica.config().counts_fully(replica.id()) && store.copy_of(group).is_complete() && !needs_snapshot;
            !is_current
                && !self.is_orphaned(cluster, group)
                && rings.all(|ring| ring.preference_list(partition).is_owner(cluster.me()))
        };
        self.held.values().filter(is_behind).count()
    }

    /// `None` if the cluster has no groups.
    pub(crate) fn view(&self, cluster: &Cluster, store: &Store) -> Option<api::Groups> {
        let is_used = |group: &&Group| !self.unused.contains(&group.placement);
        let closed = self.closed(cluster, store);
        let without_leader = self
            .generations
            .keys()
            .filter(is_used)
            .filter(|group| self.is_orphaned(cluster, **group) || closed.contains_key(group));
        (!self.generations.is_empty()).then(|| api::Groups {
            all: self.generations.len() as u64,
            held: self.held.len() as u64,
            led: self.held.values().filter(|held| held.lead.is_some()).count() as u64,
            catching_up: self.catching_up(cluster, store) as u64,
            without_leader: without_leader.count() as u64,
            closed: closed.keys().filter(is_used).count() as u64,
        })
    }

    /// The groups that are closed or [orphaned](Self::is_orphaned).
    pub(crate) fn without_leader(&self, cluster: &Cluster, store: &Store) -> BTreeSet<Group> {
        let groups = self.generations.keys().copied();
        let orphaned = groups.filter(|group| self.is_orphaned(cluster, *group));
        orphaned.chain(self.closed(cluster, store).into_keys()).gather()
    }

    pub(crate) fn view_of(&self, cluster: &Cluster, group: Group) -> api::KeyGroup {
        let voters = self
            .held
            .get(&group)
            .into_iter()
            .flat_map(|held| &held.replica.config().voters);
        api::KeyGroup {
            number: group.index,
            leader: self.leader_of(cluster, group).map(|leader| cluster.name_of(leader)),
            voters: voters.map(|voter| cluster.name_of(NodeId(voter.node))).collect(),
        }
    }
}
