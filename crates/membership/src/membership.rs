//! The membership state machine of one node. Each input is an event with its time, each output an [`Action`].

mod contacts;

mod hearing;
mod quiet;
mod table;

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::{MachineName, Member, NodeId, NodeName, Partitions};

use crate::action::{Action, Problems};
use crate::detector::{Liveness, Timing};

use crate::entry::{Entry, Progress};
use crate::gossip::{Advertised, Candidate, Formation, Gossip};
use crate::hello::{Contact, Hello};
use crate::identity::Identity;
use crate::peer::{Connection, Peer, Peers, Standing};
use crate::record::{ClusterId, MemberRecord};
use crate::secret::Secret;
use crate::vote::{Founder, Vote};
use quiet::Wakefulness;

/// The options that a node was started with.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's own record.
    pub me: MemberRecord,
    /// The machine that it shares with other nodes.
    pub machine: Option<MachineName>,
    /// Peer addresses to contact first. The node's own address may be included.
    pub join: Vec<String>,
    /// `--bootstrap-expect`: how many founders form the cluster, including this node. `None` for a node that only joins.
    pub bootstrap_expect: Option<usize>,
    /// The cluster that the data directory belongs to, if any. The node then enters no other cluster, and founds this one
    /// only if it has voted for it.
    pub cluster: Option<ClusterId>,
    /// The interval between two messages to each peer.
    pub heartbeat: Duration,
    /// From how many peers the node always wants heartbeats, at least 1. With more than twice as many peers, it may be quiet with some.
    pub watches: usize,
    /// The replication factor, if the node founds a cluster.
    pub replicas: u8,
    /// The number of partitions, if the node founds a cluster.
    pub partitions: Partitions,
}

/// The cluster that the node belonged to before a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Known {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// The cluster's key.
    pub key: Secret,
    /// The last known members. The node contacts them first.
    pub members: Vec<MemberRecord>,
}

/// A member and its liveness, as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberState<'a> {
    /// The member's own record.
    pub record: &'a MemberRecord,
    /// How it describes itself. Its machine is known once it has been connected.
    pub member: &'a Member,
    /// Its liveness. This node itself is always alive.
    pub liveness: Liveness,
    /// Why the two nodes do not reach each other, as a message for the operator. `None` if they do.
    pub problem: Option<String>,
}

/// The membership state of one node. Pass in events with their time, and carry out the returned [`Action`]s in order.
///
/// ```
/// use annulus_causality::Instant;
/// use annulus_membership::{Action, MemberRecord, Membership, Secret, Settings, next_incarnation};
/// use annulus_ring::{Member, NodeName, Partitions};
/// use std::time::Duration;
///
/// let member = Member {
///     name: NodeName::parse("n1")?,
///     region: String::new(),
///     zone: String::new(),
///     machine: None,
///     capacity: Default::default(),
/// };
/// let settings = Settings {
///     me: MemberRecord {
///         member,
///         http: "127.0.0.1:8101".into(),
///         peer: "127.0.0.1:7101".into(),
///         version: "0.1.0".into(),
///         incarnation: next_incarnation(0, 0, 7),
///     },
///     machine: None,
///     join: Vec::new(),
///     bootstrap_expect: Some(1),
///     cluster: None,
///     heartbeat: Duration::from_millis(500),
///     watches: 4,
///     replicas: 3,
///     partitions: Partitions::default(),
/// };
/// let mut membership = Membership::new(settings, None, Secret::new([7; 32]), None);
/// let mut out = Vec::new();
/// membership.on_deadline(Instant::ZERO, &mut out);
/// assert!(matches!(out[..], [Action::Persist { .. }]));
///
/// out.clear();
/// membership.on_vote_stored(Instant::ZERO, &mut out);
/// assert!(matches!(out[..], [Action::Formed { .. }]));
/// # Ok::<(), annulus_ring::NodeNameError>(())
/// ```
#[derive(Debug)]
pub struct Membership {
    me: Identity,
    entry: Entry,
    wakefulness: Wakefulness,
    problems: Problems,
    timing: Timing,
    advertised: Advertised,
    peers: Peers,
    /// The members that have a place in the ring. Empty until this node knows a ring.
    ring: BTreeSet<NodeId>,
    /// The sum of the fingerprints of this node's record and the members' records.
    table_fingerprint: u64,
    last_event: Option<Instant>,
    next_beat: Instant,
    /// When to check for silent peers. Never later than the first change of a peer's liveness.
    next_silence: Instant,
    /// Peers that get gossip at the end of this event, instead of at the next heartbeat.
    send_now: BTreeSet<NodeId>,
    /// Actions to return with the next event.
    pending: Vec<Action>,
    /// When a member of the ring became unreachable last.
    last_lost: Option<Instant>,
}

// Events.
impl Membership {
    /// Starts a node. `known` is the stored cluster, and `vote` the vote stored for [`Action::Persist`]. `secret` identifies
    /// this founder: it must be random, and durably stored before this call.
    pub fn new(settings: Settings, known: Option<Known>, secret: Secret, vote: Option<Vote>) -> Self {
        let (timing, mut pending) = (Timing::of(settings.heartbeat), Vec::new());
        let me = Identity::new(settings.me.clone(), settings.machine.clone());
        let (cluster, members) = known.map(|known| ((known.cluster, known.key), known.members)).unzip();
        let member = me.member.clone();
        let mut membership = Self {
            me,
            entry: Entry::new(&settings, cluster, Founder { member, secret }, vote, &mut pending),
            wakefulness: Wakefulness::new(settings.watches, timing),
            problems: Problems::default(),
            timing,
            advertised: Advertised::default(),
            peers: Peers::new(),
            ring: BTreeSet::new(),
            table_fingerprint: 0,
            last_event: None,
            next_beat: Instant::ZERO,
            next_silence: Instant::FAR_FUTURE,
            send_now: BTreeSet::new(),
            pending,
            last_lost: None,
        };
        for record in members.into_iter().flatten() {
            if record.id() == membership.me.id {
                membership.consider_own_record(&record);
            } else {
                let peer = Peer::new(record, Standing::Member, timing, Instant::ZERO);
                membership.peers.insert(peer.id(), peer);
            }
        }
        membership.refresh_fingerprint();
        membership
    }

    /// The connection on which this node sends to a peer is up, and the peer answered with `hello`.
    ///
    /// Report only one such connection per peer, even if two addresses lead to it. Report that the old connection is down before you
    /// report its replacement.
    pub fn on_connection_up(&mut self, now: Instant, hello: &Hello, out: &mut Vec<Action>) {
        self.begin(now, out);
        self.entry.on_answer(&hello.record.peer);
        if let Some(id) = self.greet(now, hello, self.check_hello(hello), out) {
            // An equal value is this incarnation itself, which the peer already knows.
            if let Some(seen) = hello.seen.filter(|&seen| seen > self.me.record.incarnation) {
                self.me.consider_seen(seen, &mut self.pending);
            }
            self.update(id, out, |peer| peer.on_connected(now));
            self.send_now.insert(id);
        }
        self.finish(now, out);
    }

    /// A peer connected to this node and sent `hello`.
    pub fn on_accepted(&mut self, now: Instant, hello: &Hello, out: &mut Vec<Action>) {
        self.begin(now, out);
        if let Some(peer) = self.greet(now, hello, self.check_call(hello), out) {
            // If the peer had left, this node no longer dials it.
            self.dial(peer, out);
        }
        self.finish(now, out);
    }

    /// An attempt to connect to a contact has failed. `answer` is the hello of the node that answered instead, if one did.
    pub fn on_unreached(
        &mut self,
        now: Instant,
        contact: &Contact,
        reason: &str,
        answer: Option<&Hello>,
        out: &mut Vec<Action>,
    ) {
        self.begin(now, out);
        if answer.is_some_and(|answer| answer.record == self.me.record) {
            self.entry.on_answer(&contact.address);
        }
        if self.me.is_duplicate(contact) {
            self.me
                .judge_claim(&contact.address, answer, self.entry.cluster(), &mut self.pending);
        }
        self.note_unreached(now, contact, reason, out);
        if let Some(answer) = answer {
            self.learn_address(now, answer, out);
        }
        self.finish(now, out);
    }

    /// The connection on which this node sends to a peer is down. The peer is suspected until its next message arrives.
    pub fn on_connection_down(&mut self, now: Instant, peer: NodeId, out: &mut Vec<Action>) {
        self.begin(now, out);
        self.update(peer, out, |peer| peer.on_disconnected(now));
        self.finish(now, out);
    }

    /// `annulus init`: begins to form a cluster of this node and those that it hears, if they are `founders` together. Does nothing
    /// if one of them has or had a cluster.
    ///
    /// # Errors
    /// The names of these nodes, if their number is another one.
    pub fn on_init(&mut self, now: Instant, founders: usize, out: &mut Vec<Action>) -> Result<(), Vec<NodeName>> {
        self.begin(now, out);
        let heard = || self.peers.values().filter(|peer| peer.liveness() == Liveness::Alive);
        let is_new = self.entry.destined_for().is_none() && heard().all(|peer| peer.cluster.is_none());
        let records = heard().map(Peer::record).chain([&self.me.record]);
        let names: BTreeSet<_> = records.map(|record| record.member.name.clone()).collect();
        let mut result = Ok(());
        if is_new && names.len() == founders {
            self.entry.expect_founders(founders, true);
        } else if is_new {
            result = Err(names.into_iter().collect());
        }
        self.finish(now, out);
        result
    }

    /// A peer sent gossip on a connection whose hello was accepted.
    pub fn on_gossip(&mut self, now: Instant, from: NodeId, mut gossip: Gossip, out: &mut Vec<Action>) {
        self.begin(now, out);
        if self.is_credible(from, &gossip, out) {
            self.hear(now, from, &gossip, out);
            let welcome = match gossip.formation {
                Some(Formation::Welcome { ref key }) => Some(*key),
                _ => None,
            };
            self.consider_cluster(from, gossip.cluster, welcome, out);
            if let Some(Formation::Candidate(Candidate {
                expect, invites: true, ..
            })) = gossip.formation
            {
                self.entry.expect_founders(expect as usize, false);
            }
            // Only members of this node's cluster may report who belongs to it.
            if gossip.cluster == self.cluster() {
                self.merge(now, gossip.members.take().unwrap_or_default(), out);
            }
            // The table may have brought the sender's new incarnation, of which nothing else is known yet.
            if self.peer_clock(from, now).is_none() && self.is_credible(from, &gossip, out) {
                self.hear(now, from, &gossip, out);
            }
        }
        self.finish(now, out);
    }

    /// A heartbeat arrived, which may have overtaken gossip. `clock` is the peer's clock when it was sent.
    pub fn on_heartbeat(
        &mut self,
        now: Instant,
        from: NodeId,
        (incarnation, clock): (u64, Instant),
        out: &mut Vec<Action>,
    ) {
        self.begin(now, out);
        if let Some(peer) = self
            .peers
            .get(&from)
            .filter(|peer| peer.record().incarnation == incarnation)
        {
            if peer.liveness() != Liveness::Alive {
                self.send_now.insert(from);
            }
            self.update(from, out, |peer| peer.heard(now, clock));
        }
        self.finish(now, out);
    }

    /// A node refuses this one, because it hears another process of the same name at this peer address.
    pub fn on_duplicate_name(&mut self, now: Instant, address: &str, out: &mut Vec<Action>) {
        self.begin(now, out);
        if self.cluster().is_some() {
            self.me.look_for_duplicate(address, 0, &mut self.pending);
        }
        self.finish(now, out);
    }

    /// Whether this node has received something that the peer sent after this time by its own clock.
    pub fn has_heard_after(&self, node: NodeId, sent: Instant) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.has_heard_after(sent))
    }

    /// The vote of [`Action::Persist`] is durable.
    pub fn on_vote_stored(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.begin(now, out);
        if let Some(founding) = &mut self.entry.founding {
            founding.on_vote_stored();
        }
        self.finish(now, out);
    }

    /// The time returned by [`Membership::next_deadline`] has come.
    pub fn on_deadline(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.begin(now, out);
        if now >= self.next_silence {
            self.judge_silence(now, out);
        }
        if now >= self.next_beat {
            self.next_beat = now + self.timing.heartbeat;
            self.beat(now);
        }
        self.finish(now, out);
    }

    /// When to call [`Membership::on_deadline`], at the latest. If the call comes much later, the node assumes that it was
    /// paused, and measures the silence of its peers from then on.
    pub fn next_deadline(&self) -> Option<Instant> {
        Some(self.next_beat.min(self.next_silence))
    }

    /// This node changed its incarnation, for example after [`Action::Outlived`].
    pub fn set_incarnation(&mut self, now: Instant, incarnation: u64, out: &mut Vec<Action>) {
        self.begin(now, out);
        self.me.record.incarnation = incarnation;
        self.me.is_admitted = false;
        // Peers that dial an old address of this node show no fingerprint. They need the table to learn the new one.
        for peer in self.peers.values_mut() {
            peer.shown.get_or_insert(self.table_fingerprint);
        }
        self.refresh_fingerprint();
        self.send_now.extend(self.peers.keys());
        self.finish(now, out);
    }

    /// The members of the ring have changed.
    pub fn set_ring(&mut self, members: BTreeSet<NodeId>) {
        for id in members.difference(&self.ring) {
            // If they had left, this node no longer dials them.
            let contact = self.peers.get(id).map(Peer::contact);
            self.pending.extend(contact.map(|contact| Action::Connect { contact }));
        }
        self.ring = members;
    }

    /// Sets what this node says about the metadata. That goes out with the next heartbeat.
    pub fn advertise(&mut self, advertised: Advertised) {
        self.advertised = advertised;
    }

    /// Sends these peers gossip now, because they wait for what this node advertises.
    pub fn tell(&mut self, now: Instant, peers: impl IntoIterator<Item = NodeId>, out: &mut Vec<Action>) {
        self.begin(now, out);
        self.send_now.extend(peers);
        self.finish(now, out);
    }
}

// Queries.
impl Membership {
    /// This node's cluster. `None` until it has formed or joined one.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.entry.cluster()
    }

    /// The cluster's key.
    pub fn key(&self) -> Option<Secret> {
        self.entry.key()
    }

    /// This node's own record.
    pub fn me(&self) -> &MemberRecord {
        &self.me.record
    }

    /// The process that has taken this node's place in the cluster. This one must acknowledge nothing more, and stop.
    pub fn replaced_by(&self) -> Option<&MemberRecord> {
        self.me.replaced_by.as_ref()
    }

    /// The address of a process that may have taken this node's place. `None` if there is no doubt.
    pub fn doubt(&self) -> Option<&str> {
        self.me.doubt()
    }

    /// The record of a node. This node's own record is included.
    pub fn record(&self, node: NodeId) -> Option<&MemberRecord> {
        if node == self.me.id {
            Some(self.me())
        } else {
            self.peers.get(&node).map(Peer::record)
        }
    }

    /// The liveness of a node, as this node sees it. This node itself is alive, and an unknown node is down.
    pub fn liveness(&self, node: NodeId) -> Liveness {
        match self.peers.get(&node) {
            Some(peer) => peer.liveness(),
            None if node == self.me.id => Liveness::Alive,
            None => Liveness::Down,
        }
    }

    /// For how long a peer has been silent; zero for this node, and for quiet and unknown ones.
    pub fn silence(&self, node: NodeId, now: Instant) -> Duration {
        let peer = self.peers.get(&node);
        peer.map_or(Duration::ZERO, |peer| peer.silence(now))
    }

    /// Whether a node is likely to answer a request: the connection is up, and both nodes hear each other. A node always reaches
    /// itself.
    pub fn is_reachable(&self, node: NodeId) -> bool {
        node == self.me.id || self.peers.get(&node).is_some_and(Peer::is_reachable)
    }

    /// For how long this node has reached no other member of the ring. Zero if it reaches one, or has reached none since its start.
    pub fn alone_for(&self, now: Instant) -> Duration {
        let reaches_one = || {
            let mut others = self.ring.iter().filter(|&&id| id != self.me.id);
            others.any(|&id| self.is_reachable(id))
        };
        match self.last_lost {
            Some(since) if !reaches_one() => now.saturating_duration_since(since),
            _ => Duration::ZERO,
        }
    }

    /// Whether this node has connected to a member of the ring, but none has sent it gossip. They probably dial another address.
    pub fn is_not_found_yet(&self) -> bool {
        let mut members = self.ring.iter().filter_map(|id| self.peers.get(id));
        members.clone().all(|peer| peer.advertised.is_none()) && members.any(|peer| peer.connection == Connection::Up)
    }

    /// All members including this node, sorted by name. Without a cluster, these are all known nodes.
    pub fn members(&self) -> Vec<MemberState<'_>> {
        let mut members: Vec<_> = self
            .table()
            .map(|peer| MemberState {
                record: peer.record(),
                member: peer.member(),
                liveness: peer.liveness(),
                problem: peer.problem(self.me()),
            })
            .chain([MemberState {
                record: self.me(),
                member: &self.me.member,
                liveness: Liveness::Alive,
                problem: None,
            }])
            .collect();
        members.sort_by(|a, b| a.record.member.name.cmp(&b.record.member.name));
        members
    }

    /// Why this node and a peer do not reach each other, as a message for the operator. `None` if they do.
    pub fn problem(&self, node: NodeId) -> Option<String> {
        self.peers.get(&node)?.problem(self.me())
    }

    /// What a peer has advertised in its last message, or what this node advertises.
    pub fn advertised_by(&self, node: NodeId) -> Option<Advertised> {
        if node == self.me.id {
            return Some(self.advertised);
        }
        self.peers.get(&node)?.advertised
    }

    /// A lower bound of a peer's clock, used for deadlines in requests to that peer. `None` before its first message.
    ///
    /// The bound may be wrong by the drift of the two clocks over one second. It no longer holds once the peer restarts.
    pub fn peer_clock(&self, node: NodeId, now: Instant) -> Option<Instant> {
        self.peers.get(&node)?.clock(now)
    }

    /// Why there is no cluster yet, as a message for the operator. `None` once there is one.
    pub fn formation_status(&self) -> Option<String> {
        let status = self.entry.status(&self.peers, self.last_event)?;
        Some(match self.peers.values().find_map(|peer| peer.problem(self.me())) {
            Some(problem) => format!("{status}; {problem}"),
            None => status,
        })
    }
}

// Steps that all events share.
impl Membership {
    fn begin(&mut self, now: Instant, out: &mut Vec<Action>) {
        match self.last_event.replace(now) {
            None => self.start(now, out),
            // There is a deadline every heartbeat, so a longer gap means that this node was paused.
            Some(last) if now.saturating_duration_since(last) > self.timing.heartbeat * 3 / 2 => {
                self.peers.values_mut().for_each(|peer| peer.forgive_silence(now));
                self.wake_all(now);
            }
            Some(_) => {}
        }
    }

    fn finish(&mut self, now: Instant, out: &mut Vec<Action>) {
        out.append(&mut self.pending);
        match self.entry.advance(&self.peers, now, out) {
            Some(Progress::Formed(vote)) => self.form(vote, out),
            Some(Progress::Announced) => self.send_now.extend(self.peers.keys()),
            None => {}
        }
        for id in std::mem::take(&mut self.send_now) {
            if let Some(peer) = self.peers.get(&id).filter(|peer| peer.connection == Connection::Up) {
                let gossip = self.gossip_to(peer, now);
                let pace = gossip.pace;
                out.push(Action::Send { to: id, gossip });
                if pace != peer.paces.own {
                    self.update(id, out, |peer| peer.set_paces(now, pace, peer.paces.theirs));
                }
            }
        }
    }

    fn start(&mut self, now: Instant, out: &mut Vec<Action>) {
        self.entry.on_start(now);
        let any = |address: &String| Contact {
            address: address.clone(),
            node: None,
        };
        let contacts = self
            .entry
            .join
            .iter()
            .map(any)
            .chain(self.peers.values().map(Peer::contact));
        out.extend(contacts.map(|contact| Action::Connect { contact }));
        // The peers were created with time zero, so they would all seem to have been silent since then.
        self.peers.values_mut().for_each(|peer| peer.forgive_silence(now));
        self.schedule_silence();
    }

    fn gossip_to(&self, peer: &Peer, now: Instant) -> Gossip {
        let same_cluster = peer.cluster == self.cluster();
        let differs = peer.shown.is_some_and(|shown| shown != self.table_fingerprint);
        let records = || self.table().map(Peer::record).chain([self.me()]).cloned().collect();
        Gossip {
            clock: now,
            incarnation: self.me.record.incarnation,
            cluster: self.cluster(),
            hears_you: peer.liveness() == Liveness::Alive,
            pace: self.pace_for(peer, now),
            advertised: self.advertised,
            members_fingerprint: self.table_fingerprint,
            members: (same_cluster && differs).then(records),
            formation: self.entry.formation_for(peer.cluster),
        }
    }

    fn schedule_silence(&mut self) {
        let checks = self.peers.values().map(|peer| self.next_check(peer));
        self.next_silence = checks.min().unwrap_or(Instant::FAR_FUTURE);
    }

    /// When to look at a peer again if it stays silent.
    fn next_check(&self, peer: &Peer) -> Instant {
        if self.may_be_quiet() {
            peer.next_change().min(peer.late_at())
        } else {
            peer.next_change()
        }
    }

    fn judge_silence(&mut self, now: Instant, out: &mut Vec<Action>) {
        let due = self.peers.values().filter(|peer| self.next_check(peer) <= now);
        for id in due.map(Peer::id).collect::<Vec<_>>() {
            let mut is_late = false;
            self.update(id, out, |peer| {
                is_late = peer.late_at() <= now;
                peer.paces.is_late |= is_late;
                peer.judge_silence(now);
            });
            if is_late {
                self.want_until(id, now + self.wakefulness.awake_for);
                self.raise_alarm(now, out);
            }
        }
        self.schedule_silence();
    }

    /// Changes a peer, and reports it if its liveness or reachability changed.
    fn update(&mut self, id: NodeId, out: &mut Vec<Action>, change: impl FnOnce(&mut Peer)) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        let before @ (_, was_reachable) = peer.state();
        change(peer);
        let after @ (liveness, is_reachable) = peer.state();
        self.next_silence = self.next_silence.min(self.next_check(&self.peers[&id]));

        if after == before {
            return;
        }
        out.push(Action::Changed { node: id, liveness });
        let now = self.last_event.unwrap_or_default();
        self.want_until(id, now + self.wakefulness.awake_for);
        if was_reachable && !is_reachable {
            self.last_lost = self.ring.contains(&id).then_some(now).or(self.last_lost);
            self.raise_alarm(now, out);
        }
    }
}
