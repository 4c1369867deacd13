//! Which node leads which group. Each node tells all others after each change, and repeats it once a second unless they are quiet.
//!
//! A claim counts while its node can be reached. So the failure detector does the work of Raft's heartbeats, for all groups at once. Nothing here is
//! needed for safety: a node that no longer leads cannot commit an entry, or confirm a read.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_consensus::log::Point;
use annulus_protocol::{Claim, Leads, Message, Orphan, Successor};
use annulus_ring::{Group, NodeId};

use super::Groups;
use crate::cluster::Cluster;
use crate::data::Context;

/// A node that has not repeated its claims for this long has given them up.
const LIFETIME: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Claims {
    /// What each peer has said last, and when. While the peer is quiet, that counts as repeated.
    heard: BTreeMap<NodeId, (Instant, Leads)>,
    /// For each group, the claim with the latest term among those that count.
    best: BTreeMap<Group, (NodeId, Claim)>,
    /// Since when each group has had no leader, as of the last second.
    pub(super) leaderless: BTreeMap<Group, Instant>,
    /// Whether this node's own claims have changed since it sent them.
    pub(super) have_own_changed: bool,
    pub(super) have_leaders_changed: bool,
    /// What this node has sent last, and how often that has changed.
    sent: Option<Leads>,
    changes: u64,
}

impl Claims {
    pub(super) fn of(&self, group: Group) -> Option<&(NodeId, Claim)> {
        self.best.get(&group)
    }

    pub(super) fn has_news(&self) -> bool {
        self.have_own_changed
    }

    pub(super) fn note_own_change(&mut self) {
        (self.have_own_changed, self.have_leaders_changed) = (true, true);
    }

    fn counted<'a>(&'a self, cluster: &'a Cluster) -> impl Iterator<Item = (NodeId, &'a Leads)> {
        let heard = self.heard.iter().map(|(node, (at, leads))| (*node, *at, leads));
        let counts =
            |node, at| cluster.is_reachable(node) && !cluster.ring.is_lost(node) && cluster.now() < at + LIFETIME;
        heard.filter_map(move |(node, at, leads)| counts(node, at).then_some((node, leads)))
    }

    /// The replicas of peers whose groups do not serve.
    pub(super) fn orphans<'a>(&'a self, cluster: &'a Cluster) -> impl Iterator<Item = (NodeId, &'a Orphan)> {
        self.counted(cluster)
            .flat_map(|(node, leads)| leads.orphans.iter().map(move |orphan| (node, orphan)))
    }
}

impl Groups {
    pub(crate) fn on_leads(&mut self, cluster: &Cluster, from: NodeId, leads: Leads) {
        for claim in &leads.claims {
            // This repeats announcements that were lost.
            if let Some((index, released)) = claim.committed
                && let Some(held) = self.held.get_mut(&claim.group)
                && held.generation == claim.generation
            {
                held.replica.on_committed(
                    Point {
                        term: claim.term,
                        index,
                    },
                    released,
                );
                self.touched.extend(held.replica.has_ready().then_some(claim.group));
            }
        }
        let essence = |claim: &Claim| (claim.group, claim.generation, claim.term, claim.successor);
        let before = self.claims.heard.get(&from);
        let is_same =
            before.is_some_and(|(_, before)| before.claims.iter().map(essence).eq(leads.claims.iter().map(essence)));
        self.claims.heard.insert(from, (cluster.now(), leads));
        if !is_same {
            self.refresh_claims(cluster);
        }
    }

    /// Finds the leaders anew. The replicas whose leaders have changed, or want a successor, are looked at.
    pub(crate) fn refresh_claims(&mut self, cluster: &Cluster) {
        for (_, (at, _)) in self
            .claims
            .heard
            .iter_mut()
            .filter(|(node, _)| cluster.is_quiet(**node))
        {
            *at = cluster.now();
        }
        let mut best = BTreeMap::<Group, (NodeId, Claim)>::new();
        for (node, leads) in self.claims.counted(cluster) {
            let claims = leads.claims.iter();
            for claim in claims.filter(|claim| self.generations.get(&claim.group) == Some(&claim.generation)) {
                let known = best.entry(claim.group).or_insert((node, *claim));
                if known.1.term < claim.term {
                    *known = (node, *claim);
                }
            }
        }
        let before = std::mem::replace(&mut self.claims.best, best);
        let leader = |claims: &BTreeMap<Group, (NodeId, Claim)>, group| {
            claims.get(group).map(|(node, claim)| (*node, claim.term))
        };
        for group in self.generations.keys() {
            let has_changed = leader(&before, group) != leader(&self.claims.best, group);
            self.claims.have_leaders_changed |= has_changed;
            let is_offered = self
                .claims
                .of(*group)
                .is_some_and(|(_, claim)| claim.successor != Successor::Preferred);
            if (has_changed || is_offered) && self.held.contains_key(group) {
                self.tending.add(*group, cluster.now());
            }
        }
    }

    pub(super) fn send_claims(&mut self, cx: &mut Context<'_>) {
        self.claims.have_own_changed = false;
        let claim = |(group, held): (&Group, &super::Held)| {
            let lead = held.lead.as_ref()?;
            Some(Claim {
                group: *group,
                generation: held.generation,
                term: lead.term,
                committed: held.replica.committed(),
                successor: lead.successor,
            })
        };
        let leads = Leads {
            claims: self.held.iter().filter_map(claim).collect(),
            orphans: self.own_orphans(cx.cluster, cx.store),
        };
        let is_new = self.claims.sent.as_ref() != Some(&leads);
        let peers = cx.cluster.reachable_others().into_iter();
        for peer in peers.filter(|peer| is_new || !cx.cluster.is_quiet(*peer)) {
            cx.outbox.send(peer, Message::Leads(leads.clone()));
        }
        self.claims.changes += u64::from(is_new);
        self.claims.sent = Some(leads);
    }

    /// How often this node has sent other claims than before.
    pub(crate) fn changes_of_claims(&self) -> u64 {
        self.claims.changes
    }

    /// A peer can be reached again. It may have missed anything.
    pub(crate) fn on_reachable(&mut self, cluster: &Cluster, peer: NodeId) {
        if self.generations.is_empty() {
            return;
        }
        self.claims.have_own_changed = true;
        self.refresh_claims(cluster);
        for (group, held) in &mut self.held {
            if held.replica.config().members().any(|member| member.node == peer.0) {
                held.replica.ping();
                self.touched.insert(*group);
                self.tending.add(*group, cluster.now() + super::tending::TEND_AFTER);
            }
        }
    }

    pub(crate) fn on_unreachable(&mut self, cluster: &Cluster, peer: NodeId) {
        self.refresh_claims(cluster);
        for (group, held) in self.held.iter_mut().filter(|(_, held)| held.lead.is_some()) {
            held.replica.on_unreachable(peer.0);
            self.tending.add(*group, cluster.now());
        }
    }
}
