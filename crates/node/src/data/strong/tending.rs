//! Looks after each replica once a second, and more often while it waits for something: elections, handovers, and repeating what was lost.
//!
//! **Elections.** If no node that can be reached claims a group, its voters campaign in turn ([`Turns`]), the preferred one first.
//!
//! **Handovers.** A voter asks for the leadership, because only it knows whether its copy is complete.

use std::time::Duration;

use annulus_consensus::election::Turns;
use annulus_consensus::log::Member;
use annulus_protocol::Successor;
use annulus_ring::{Group, NodeId};
use rand::RngExt;

use super::moving::wanted;
use super::serving::Lead;
use super::{Groups, Held};
use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::data::Context;
use crate::data::store::Store;

/// Pause before a replica that waits for something is looked at again.
pub(super) const TEND_AFTER: Duration = Duration::from_millis(50);
/// How long a leader waits for its successor, beyond the round trips. It takes no requests meanwhile.
const HANDOVER: Duration = Duration::from_secs(1);
/// How long busy peers may need to hear of a handover, beyond the round trips.
const HANDOVER_NOTICE: Duration = Duration::from_millis(250);

impl Held {
    /// Whether the voters that can be reached, and that can store this, are a majority.
    pub(super) fn has_majority(&self, cluster: &Cluster, stores: Stores) -> bool {
        let counts =
            |member: Member| self.is_live(cluster, member) && cluster.disks.has_room(NodeId(member.node), stores);
        self.replica.config().has_majority(counts)
    }

    fn is_live(&self, cluster: &Cluster, member: Member) -> bool {
        let node = NodeId(member.node);
        let is_gone = if node == cluster.me() {
            member.id != self.replica.id()
        } else {
            self.replica.is_replaced(member)
        };
        // A node that was declared lost returns only with an empty directory.
        cluster.is_reachable(node)
            && !cluster.ring.is_lost(node)
            && cluster.ring.is_holder_of_group(node, self.group)
            && !is_gone
    }

    /// Whether it may campaign, and go on leading.
    fn may_lead(&self, cluster: &Cluster, store: &Store) -> bool {
        let is_needed = self.replica.config().voters.len() == 1;
        cluster.ring.holds_group(self.group)
            && !cluster.ring.is_lost(cluster.me())
            && self.replica.config().votes(self.replica.id())
            && (is_needed || !store.is_disk_stuck(cluster.now()))
            && self.has_majority(cluster, Stores::Nothing)
    }

    /// The longest round trip to another voter.
    fn round_trip(&self, cluster: &Cluster) -> Duration {
        let members = self.replica.config().members().map(|member| NodeId(member.node));
        let known = members.filter_map(|node| cluster.round_trips.to(node));
        known.max().unwrap_or_default()
    }
}

impl Groups {
    pub(crate) fn each_second(&mut self, cx: &mut Context<'_>) {
        if self.generations.is_empty() {
            return;
        }
        let cluster = cx.cluster;
        self.refresh_claims(cluster);
        self.note_leaderless(cluster, cx.store);
        self.log_bytes = self.held.values().map(|held| held.replica.log_bytes()).sum();
        for (group, held) in &mut self.held {
            held.writers.retain(|writer| cluster.now() < writer.deadline);
            held.replica.repeat_snapshots();
            let is_member = held
                .replica
                .config()
                .members()
                .any(|member| member.id == held.replica.id());
            if let Some((leader, _)) = self.claims.of(*group).filter(|_| !is_member) {
                held.replica.offer_to(leader.0);
            }
            // Followers do not talk to each other, so one may still know a peer by its former ID, and see no majority.
            if self.claims.leaderless.contains_key(group) {
                let owners = cluster.ring.owners_of_group(*group).iter();
                let peers = owners.filter(|owner| **owner != cluster.me() && cluster.is_reachable(**owner));
                peers.for_each(|peer| held.replica.offer_to(peer.0));
            }
            if held.lead.is_some() && held.replica.log_bytes() > 0 {
                self.announcing.add(*group, cluster.now());
            }
        }
        self.held
            .keys()
            .copied()
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|group| self.tend(cx, group));
        self.note_unused(cx.catalog);
        let unmoved = self.unmoved(cluster, cx.store);
        cx.store.frontiers.set_unmoved(cluster, unmoved);
        self.sweep.plan(cluster.now());
        self.claims.have_own_changed = true;
    }

    /// Hands over all groups, because this node is about to stop.
    pub(crate) fn leave(&mut self, cluster: &Cluster) {
        self.is_leaving = true;
        self.held
            .keys()
            .for_each(|group| self.tending.add(*group, cluster.now()));
    }

    /// Whether a stop now would fail requests: some wait here or are on their way, or this node leads a group that could go on without it.
    pub(crate) fn is_needed(&self, cluster: &Cluster) -> bool {
        self.expects_writes_until.is_some_and(|until| cluster.now() < until)
            || self.held.values().any(|held| {
                let is_other = |member: Member| member.node != cluster.me().0 && held.is_live(cluster, member);
                (held.lead.is_some() || !held.writers.is_empty()) && held.replica.config().has_majority(is_other)
            })
    }

    /// Notes that a replica has begun or ceased to lead.
    pub(super) fn note_role(&mut self, cx: &mut Context<'_>, group: Group) {
        let Some(held) = self.held.get(&group) else { return };
        let term = held.replica.is_leader().then(|| held.replica.term());
        if term == held.lead.as_ref().map(|lead| lead.term) {
            return;
        }
        if held.lead.is_some() {
            let until = cx.cluster.now() + HANDOVER_NOTICE + held.round_trip(cx.cluster);
            self.expects_writes_until = self.expects_writes_until.max(Some(until));
        }
        self.end_leading(group);
        if let Some((term, held)) = term.zip(self.held.get_mut(&group)) {
            (held.lead, held.election) = (Some(Box::new(Lead::new(term))), None);
            cx.outbox.counters.elections_won += 1;
            self.claims.note_own_change();
        }
        self.tending.add(group, cx.cluster.now() + TEND_AFTER);
    }

    pub(super) fn tend(&mut self, cx: &mut Context<'_>, group: Group) {
        let Some(held) = self.held.get_mut(&group) else { return };
        let waits = if held.replica.is_leader() {
            self.tend_leader(cx, group)
        } else {
            self.tend_follower(cx, group)
        };
        if waits {
            self.tending.add(group, cx.cluster.now() + TEND_AFTER);
        }
        let has_ready = self.held.get(&group).is_some_and(|held| held.replica.has_ready());
        self.touched.extend(has_ready.then_some(group));
    }

    /// Returns whether the leader waits for something.
    fn tend_leader(&mut self, cx: &mut Context<'_>, group: Group) -> bool {
        let (cluster, store) = (cx.cluster, &*cx.store);
        let Some(held) = self.held.get_mut(&group) else {
            return false;
        };
        let is_deposed = self
            .claims
            .of(group)
            .is_some_and(|(_, claim)| claim.term > held.replica.term());
        if is_deposed || !held.may_lead(cluster, store) {
            held.replica.step_down();
            self.note_role(cx, group);
            return true;
        }
        held.start_timer(cx, group);
        held.check_history(store);
        let patience = HANDOVER + 3 * held.round_trip(cluster);
        let members = held.replica.config().members().map(|member| member.node);
        let full: Vec<u64> = members
            .filter(|node| held.is_skipped_while_full(cluster, NodeId(*node)))
            .collect();
        let Held {
            replica,
            lead: Some(lead),
            ..
        } = held
        else {
            return true;
        };
        lead.hands_over_since = replica
            .is_handing_over()
            .then(|| lead.hands_over_since.unwrap_or(cluster.now()));
        if lead
            .hands_over_since
            .is_some_and(|since| since + patience <= cluster.now())
        {
            replica.cancel_handover();
        }
        let successor =
            if self.is_leaving || !replica.config().stays(replica.id()) || !store.copy_of(group).is_complete() {
                Successor::Any
            } else if cluster.disks.is_full() {
                Successor::WithSpace
            } else {
                Successor::Preferred
            };
        self.claims.have_own_changed |= std::mem::replace(&mut lead.successor, successor) != successor;
        let is_reachable = |node| cluster.is_reachable(NodeId(node));
        let applied = store.frontiers.get(group);
        match applied.filter(|frontier| frontier.is_inheriting) {
            None => replica.reconfigure(&wanted(cluster, group), is_reachable),
            Some(frontier)
                if replica.is_established() && lead.tip.is_none() && store.has_caught_up_in(cluster, group) =>
            {
                lead.propose_frontier(replica, group, frontier.inheriting(group, store.copy_of(group).clock));
            }
            Some(_) => return true,
        }
        let tip = lead.tip.as_ref().or(applied).filter(|_| replica.is_established());
        if let Some(after) = tip.and_then(|tip| store.with_reigns_closed(cluster, group, tip))
            && cx.store.losses_mut().try_allow_closing(cluster, cx.catalog)
        {
            lead.propose_frontier(replica, group, after);
        }
        let is_moving = !replica.config().learners.is_empty() || replica.config().is_joint();
        replica.ask_again(|node| is_reachable(node) && !full.contains(&node)) || replica.is_handing_over() || is_moving
    }

    /// Returns whether the replica waits for something.
    fn tend_follower(&mut self, cx: &mut Context<'_>, group: Group) -> bool {
        let (cluster, store) = (cx.cluster, &*cx.store);
        let Some(held) = self.held.get_mut(&group) else {
            return false;
        };
        if held
            .snapshot
            .as_ref()
            .is_some_and(|(_, snapshot)| !held.lacks_data_for(store, snapshot))
            && let Some((from, snapshot)) = held.snapshot.take()
        {
            // Only a heartbeat can fail.
            let _ = held.replica.receive(from.0, snapshot);
        }
        debug_assert!(!held.replica.is_leader(), "a snapshot makes no follower a leader");
        let may_lead = held.may_lead(cluster, store);
        let is_fit =
            !self.is_leaving && store.copy_of(group).is_complete() && held.replica.config().stays(held.replica.id());
        let waits = match self.claims.of(group) {
            Some((leader, claim)) if may_lead && is_fit => {
                held.election = None;
                let is_wanted = match claim.successor {
                    Successor::Any => true,
                    Successor::WithSpace => !cluster.disks.is_full(),
                    Successor::Preferred => {
                        let is_settled = cluster.has_waited_for_peers() && !cluster.disks.is_full();
                        is_settled && rank(cluster, group, cluster.me()) < rank(cluster, group, *leader)
                    }
                };
                if is_wanted {
                    held.replica.ask_to_lead(leader.0);
                }
                is_wanted && claim.successor != Successor::Preferred
            }
            None if may_lead => {
                held.campaign_in_turn(cx, is_fit);
                true
            }
            _ => {
                held.election = None;
                false
            }
        };
        waits || held.snapshot.is_some()
    }
}

impl Held {
    fn campaign_in_turn(&mut self, cx: &mut Context<'_>, is_fit: bool) {
        let (cluster, group) = (cx.cluster, self.group);
        let voters = self
            .replica
            .config()
            .voters
            .iter()
            .filter(|voter| self.is_live(cluster, **voter));
        let ranks: Vec<usize> = voters.map(|voter| rank(cluster, group, NodeId(voter.node))).collect();
        let own = rank(cluster, group, cluster.me());
        let after_the_fit = if is_fit { 0 } else { ranks.len() };
        let turns = Turns {
            place: (after_the_fit + ranks.iter().filter(|other| **other < own).count()) as u32,
            live_voters: ranks.len() as u32,
            round_trip: self.round_trip(cluster),
            sync_time: cx.store.durable.sync_time(),
        };
        // After a handover, the successor's votes or its claim are on their way.
        let times = (cluster.now(), cluster.now() + TEND_AFTER);
        self.election = Some(turns.follow(self.election, &mut self.replica, times, || cx.rng.random()));
    }
}

/// The lower this is, the more the ring prefers a node as the leader: first its owners at `home`, then the others, each in their order.
fn rank(cluster: &Cluster, group: Group, node: NodeId) -> usize {
    let owners = cluster.ring.owners_of_group(group);
    let home = cluster
        .ring
        .regions_of(group.placement)
        .and_then(|regions| regions.home());
    let place = owners
        .iter()
        .position(|owner| *owner == node)
        .unwrap_or(2 * owners.len());
    match home {
        Some(home) if cluster.region_of(node) != home => place + owners.len(),
        _ => place,
    }
}
