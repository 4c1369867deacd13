//! Lets most pairs of nodes in a large cluster be quiet while they have nothing to tell each other (ADR 3).
//!
//! **The rule.** A node wants heartbeats from a peer while it has news, while it sends the peer other messages, and after an alarm. It also
//! *watches* the next few peers in the order of IDs, always. So in any network split, a node on each side watches one on the other. It
//! raises an alarm when a heartbeat is overdue. Every node passes that on, and checks all its peers itself.
//!
//! If news is lost on a broken link, its sender gets no answer and raises an alarm. That reaches the receiver through other nodes. So no node
//! relies on old news for longer than it takes to suspect a peer.

use std::ops::Bound;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::NodeId;

use super::Membership;
use crate::action::Action;
use crate::detector::Timing;
use crate::gossip::Advertised;
use crate::pace::Pace;
use crate::peer::{Peer, Peers};
use crate::record::ClusterId;

/// How long heartbeats go on after the last reason for them. It must exceed the intervals at which nodes repeat anything.
const AWAKE_FOR: Duration = Duration::from_secs(10);
/// This often a node wakes some quiet peers in turn. That finds a broken link that nobody uses, and renews what it knows of their clocks.
const VISIT_EVERY: Duration = Duration::from_secs(2);
/// Long enough for what nodes do once a second.
const VISIT_FOR: Duration = Duration::from_millis(1200);
/// Each peer gets a visit within so many turns.
const TURNS: usize = 60;

/// Why this node wants heartbeats from all peers, and whose turn it is.
#[derive(Debug, Default)]
pub(super) struct Wakefulness {
    /// From how many peers the node always wants heartbeats.
    watches: usize,
    /// How long heartbeats go on. Long enough for a silent peer to count as down.
    pub(super) awake_for: Duration,
    wanted_until: Instant,
    /// When this node has last raised an alarm, or passed one on.
    alarm: Option<Instant>,
    /// What it has advertised at the last heartbeat, and the fingerprint of its table.
    told: (Advertised, u64),
    next_visit: Instant,
    last_visited: Option<NodeId>,
}

impl Wakefulness {
    pub(super) fn new(watches: usize, timing: Timing) -> Self {
        Self {
            watches,
            awake_for: AWAKE_FOR.max(timing.down_floor),
            ..Self::default()
        }
    }

    fn choose_watched(&self, me: NodeId, cluster: Option<ClusterId>, peers: &mut Peers) {
        let next = after(peers, me).filter(|(_, peer)| peer.is_reachable() && peer.cluster == cluster);
        let watched: Vec<NodeId> = next.map(|(id, _)| *id).take(self.watches).collect();
        for (id, peer) in peers {
            peer.paces.is_watched = watched.contains(id);
        }
    }

    /// The quiet peers whose turn has come.
    fn visits(&mut self, now: Instant, me: NodeId, peers: &Peers) -> Vec<NodeId> {
        if now < self.next_visit {
            return Vec::new();
        }
        self.next_visit = now + VISIT_EVERY;
        let (last, count) = (self.last_visited.unwrap_or(me), peers.len().div_ceil(TURNS));
        // The turn moves on evenly. If it followed the quiet peers, all nodes would come to visit the same one after an alarm.
        self.last_visited = after(peers, last).take(count).last().map(|(id, _)| *id);
        let quiet = after(peers, last).filter(|(_, peer)| peer.is_quiet());
        quiet.map(|(id, _)| *id).take(count).collect()
    }
}

/// All peers in the order of their IDs, beginning after this one.
fn after(peers: &Peers, id: NodeId) -> impl Iterator<Item = (&NodeId, &Peer)> {
    let later = peers.range((Bound::Excluded(id), Bound::Unbounded));
    later.chain(peers.range(..=id))
}

impl Membership {
    /// Whether the cluster is so large that this node may be quiet with some peers. If not, nothing else here has an effect.
    pub fn may_be_quiet(&self) -> bool {
        self.peers.len() > self.wakefulness.watches.saturating_mul(2) && self.cluster().is_some()
    }

    /// Whether this node and a peer send each other no heartbeats. Then neither has anything new, and what each has said last still holds.
    pub fn is_quiet(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(Peer::is_quiet)
    }

    /// The number of peers with which this node is quiet.
    pub fn quiet_peers(&self) -> usize {
        self.peers.values().filter(|peer| peer.is_quiet()).count()
    }

    /// This node has something new to tell all peers. They get it with the next heartbeat.
    pub fn wake_all(&mut self, now: Instant) {
        self.wakefulness.wanted_until = now + self.wakefulness.awake_for;
    }

    /// This node works with these peers, so it must know at once if they fail.
    pub fn wake(&mut self, now: Instant, peers: impl IntoIterator<Item = NodeId>, out: &mut Vec<Action>) {
        self.begin(now, out);
        for peer in peers {
            self.want_until(peer, now + self.wakefulness.awake_for);
        }
        self.finish(now, out);
    }

    pub(super) fn want_until(&mut self, id: NodeId, until: Instant) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.paces.wanted_until = peer.paces.wanted_until.max(until);
        if peer.paces.own == Pace::Quiet {
            self.send_now.insert(id);
        }
    }

    /// What this node wants from a peer now.
    pub(super) fn pace_for(&self, peer: &Peer, now: Instant) -> Pace {
        if !self.may_be_quiet() || peer.cluster != self.cluster() {
            return Pace::Regular;
        }
        // It goes out twice, because one message may be lost.
        if (self.wakefulness.alarm).is_some_and(|raised| now <= raised + self.timing.heartbeat) {
            return Pace::Alarm;
        }
        let paces = &peer.paces;
        let is_wanted = now < paces.wanted_until.max(self.wakefulness.wanted_until) || paces.is_watched;
        let is_well = peer.is_reachable() && !paces.is_late && peer.shown == Some(self.table_fingerprint);
        if is_well && !is_wanted {
            Pace::Quiet
        } else {
            Pace::Regular
        }
    }

    /// Decides who gets this heartbeat.
    pub(super) fn beat(&mut self, now: Instant) {
        if self.may_be_quiet() {
            let news = (self.advertised, self.table_fingerprint);
            if std::mem::replace(&mut self.wakefulness.told, news) != news {
                self.wake_all(now);
            }
            self.wakefulness
                .choose_watched(self.me.id, self.entry.cluster(), &mut self.peers);
            for id in self.wakefulness.visits(now, self.me.id, &self.peers) {
                self.want_until(id, now + VISIT_FOR);
            }
        }
        let is_due = |peer: &&Peer| !peer.is_quiet() || self.pace_for(peer, now) != Pace::Quiet;
        let due: Vec<NodeId> = self.peers.values().filter(is_due).map(Peer::id).collect();
        self.send_now.extend(due);
    }

    /// A heartbeat is overdue at some node. This node may be quiet with its sender, or with others that have failed at the same time. So quiet peers get less time to
    /// answer than usual.
    pub(super) fn raise_alarm(&mut self, now: Instant, out: &mut Vec<Action>) {
        let are_all_awake =
            (self.wakefulness.alarm).is_some_and(|raised| now < raised + self.wakefulness.awake_for / 2);
        if are_all_awake || !self.may_be_quiet() {
            return;
        }
        self.wakefulness.alarm = Some(now);
        self.wake_all(now);
        self.send_now.extend(self.peers.keys());
        let unchecked = self
            .peers
            .iter()
            .filter(|(_, peer)| peer.is_quiet() || peer.paces.is_waking);
        for id in unchecked.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.update(id, out, |peer| peer.doubt(now));
        }
    }
}
