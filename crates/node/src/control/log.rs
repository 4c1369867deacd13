//! This node's replica of the log that decides the [metadata](annulus_metadata) (ADR 22).
//!
//! Only the [voters](annulus_ring::Topology::voters) have entries. The leader tells all other nodes each decision, and gossip brings the whole metadata to a node that has
//! missed one. An idle log sends nothing: the leader says in its gossip that it leads, and the failure detector does the work of Raft's heartbeats.

pub(crate) mod founding;
pub(crate) mod tending;

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_consensus::election::Election;
use annulus_consensus::log::{Committed, Entry, Envelope, Member, OldCopy, Replica, State};
use annulus_membership::{Advertised, Directory, Edition, Role};
use annulus_metadata::{Command, Fate, Metadata, Update};
use annulus_protocol::{Message, Wire};
use annulus_ring::NodeId;
use bytes::Bytes;
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::cluster::Cluster;
use crate::cluster::silence::gives_up_live_member;
use crate::control::ceiling::ceiling;
use crate::control::changes::{self, Changes};
use crate::control::metadata::{advertise, change_metadata, on_metadata};
use crate::control::{Control, ControlPlane};
use crate::data::store::Store;
use crate::data::store::durable::Completion;
use crate::stored::{OpenError, Records, encoded};

/// The name of the record with the generation, the replica's state and its entries.
const LOG: &str = "log";
/// A voter that is further behind gets the whole metadata. The record is written as a whole, so it must stay small.
const KEPT_BYTES: usize = 256 << 10;
/// See [`Log::repeats_until`].
const REPEAT_FOR: Duration = Duration::from_secs(3);

#[derive(Debug)]
pub(crate) struct Log {
    /// The generation that `replica` belongs to.
    generation: u64,
    replica: Replica,
    /// Whether the replica's ID was drawn by this process. Then no old copy of the disk can have had it.
    is_new: bool,
    /// What is durable. Peers are told no more, apart from who leads.
    durable: Advertised,
    /// One for each [`Completion::Metadata`] that has yet to come.
    syncing: VecDeque<Syncing>,
    /// The peers that wait to hear what is durable.
    waiting: BTreeSet<NodeId>,
    /// The generation, ID, role and directory that all peers were told last.
    told: (u64, u64, Role, Directory),
    /// The edition of a second ago. A peer that lacks only later decisions may be about to get them.
    pub(super) settled: Edition,
    election: Option<Election>,
    /// Whether this node has begun the generation, and has yet to send it to its peers.
    has_begun_generation: bool,
    /// Since when it has waited for its successor, for a step of the leader, or for news of the voters.
    waits_since: Option<Instant>,
    /// Until when a leader repeats what it has committed, because that message may have been lost.
    repeats_until: Instant,
    /// The last entry that this node has proposed for no client.
    own_step: u64,
    /// When to [tend](tending) the replica, at the latest. That also happens once a second.
    tend_at: Option<Instant>,
    /// Whether the round must end with [`ControlPlane::run_log`].
    pub(crate) has_work: bool,
    pub(crate) changes: Changes,
}

#[derive(Debug)]
struct Syncing {
    state: Advertised,
    /// See [`annulus_consensus::log::Ready::awaits_sync`].
    ready: Option<u64>,
    /// The proposer of a decision that it stores.
    proposer: Option<NodeId>,
}

impl Log {
    pub(crate) fn open(cluster: &Cluster, store: &mut Store, rng: &mut StdRng) -> Result<Log, OpenError> {
        let stored: Option<(u64, (State, Vec<Entry>))> = store.read(LOG, |reader| Wire::read(reader, LOG))?;
        let is_trusted =
            |(generation, _): &(u64, _)| *generation == cluster.edition().generation && !cluster.settings().is_restored;
        let known = stored
            .filter(is_trusted)
            .and_then(|(_, (state, entries))| Replica::open(state, entries));
        // The founders of a cluster know each other's directories. A copy from before the founding must not get their vote again.
        let may_found = cluster.topology().is_none() && !cluster.settings().is_restored;
        let id = if may_found { cluster.directory() } else { new_id(rng) };
        let mut log = Log {
            generation: cluster.edition().generation,
            is_new: known.is_none() && !may_found,
            replica: known.unwrap_or_else(|| starting(State::empty(id))),
            durable: Advertised::default(),
            syncing: VecDeque::new(),
            waiting: BTreeSet::new(),
            told: Default::default(),
            settled: cluster.edition(),

            election: None,
            has_begun_generation: false,
            waits_since: None,
            repeats_until: Instant::ZERO,
            own_step: 0,
            tend_at: None,
            has_work: true,
            changes: Changes::default(),
        };
        // Until the first sync, a power loss could bring back a vote that this start has given up.
        log.durable = Advertised {
            role: Role::Voter,
            ..log.state(cluster)
        };
        log.store(cluster, store, None, None);
        Ok(log)
    }

    fn state(&self, cluster: &Cluster) -> Advertised {
        Advertised {
            edition: cluster.edition(),
            epoch: cluster.epoch(),
            unfinished: 0,
            replica: self.replica.id(),
            role: if self.votes() { Role::Voter } else { Role::Learner },
            directory: Directory::Filled,
        }
    }

    fn votes(&self) -> bool {
        self.replica.config().votes(self.replica.id())
    }

    /// Whether the generation is on disk. Peers must not hear of it earlier: after a power loss, this node would begin a second one.
    pub(super) fn has_stored_generation(&self) -> bool {
        self.durable.edition.generation == self.generation
    }

    /// What this node tells its peers.
    pub(super) fn advertised(&self, cluster: &Cluster, store: &Store) -> Advertised {
        let role = if store.failure().is_some() || cluster.awaits_later_members() || !self.has_stored_generation() {
            // A generation begins only if all members are learners, so this holds it back.
            Role::Voter
        } else if self.replica.is_established() {
            Role::Leader(self.replica.term())
        } else {
            self.durable.role
        };
        Advertised {
            unfinished: store.unfinished(cluster),
            directory: store.recovery.directory(),
            role,
            ..self.durable
        }
    }

    /// Stages the replica. [`Log::on_durable`] follows once that and the present metadata are on disk.
    fn store(&mut self, cluster: &Cluster, store: &mut Store, ready: Option<u64>, proposer: Option<NodeId>) {
        debug_assert_eq!(
            self.generation,
            cluster.edition().generation,
            "a log is stored with its own metadata"
        );
        let record = (self.generation, (self.replica.state().clone(), self.replica.entries()));
        store.put(LOG, &encoded(|out| record.put(out)));
        store.durable.after_sync(Completion::Metadata);
        let state = self.state(cluster);
        self.syncing.push_back(Syncing { state, ready, proposer });
        self.has_work = true;
    }

    /// Handles a [`Completion::Metadata`].
    pub(crate) fn on_durable(&mut self) {
        let synced = self.syncing.pop_front().expect("each completion has an entry");
        let is_same_replica =
            (synced.state.edition.generation, synced.state.replica) == (self.generation, self.replica.id());
        if let Some(number) = synced.ready.filter(|_| is_same_replica) {
            self.replica.on_durable(number);
        }
        debug_assert!(self.durable.epoch <= synced.state.epoch, "syncs end in order");
        self.durable = synced.state;
        self.waiting.extend(synced.proposer);
        self.has_work = true;
    }

    /// The metadata has changed. `proposer` waits until that is durable here.
    pub(super) fn follow(
        &mut self,
        cluster: &Cluster,
        store: &mut Store,
        metadata: &Metadata,
        proposer: Option<NodeId>,
    ) {
        if self.generation != metadata.edition().generation {
            let (node, id, founders) = (cluster.me().0, self.replica.id(), metadata.founders());
            self.generation = metadata.edition().generation;
            self.restart(if founders.contains(&Member { node, id }) {
                State::founding(id, founders.to_vec())
            } else {
                State::empty(id)
            });
        }
        self.store(cluster, store, None, proposer);
        self.tend_now(cluster);
    }

    fn restart(&mut self, state: State) {
        (self.replica, self.election, self.own_step) = (starting(state), None, 0);
    }

    /// Goes on as an empty replica with another ID. That votes again once a leader has let it catch up.
    fn give_up_vote(&mut self, cluster: &Cluster, store: &mut Store, rng: &mut StdRng) {
        self.restart(State::empty(new_id(rng)));
        debug_assert!(!self.votes(), "an empty replica must catch up first");
        self.is_new = true;
        self.store(cluster, store, None, None);
    }

    /// The data directory is an old copy, so the replica may have forgotten votes and entries.
    pub(super) fn distrust(&mut self, cluster: &Cluster, store: &mut Store, rng: &mut StdRng) {
        if !self.is_new {
            self.give_up_vote(cluster, store, rng);
        }
    }

    /// Something has changed that the replica may have to react to.
    pub(crate) fn tend_now(&mut self, cluster: &Cluster) {
        (self.tend_at, self.has_work) = (Some(cluster.now()), true);
    }

    pub(crate) fn each_second(&mut self, cluster: &Cluster) {
        self.settled = cluster.edition();
        self.replica.repeat_snapshots();
        if cluster.now() < self.repeats_until || self.replica.config().is_joint() {
            self.replica.ping();
        }
        self.tend_now(cluster);
    }

    /// A peer can be reached again, or no longer.
    pub(super) fn on_reachability(&mut self, cluster: &Cluster, peer: NodeId) {
        if !cluster.is_reachable(peer) {
            self.replica.on_unreachable(peer.0);
        } else if self.replica.config().members().any(|member| member.node == peer.0) {
            self.replica.ping();
        }
        self.tend_now(cluster);
    }

    /// Whether clients or peers have yet to be told that the disk has failed.
    pub(super) fn must_report_failure(&self, cluster: &Cluster) -> bool {
        !self.changes.is_empty()
            || cluster
                .advertised(cluster.me())
                .is_some_and(|said| said.role != Role::Voter)
    }

    pub(crate) fn next_deadline(&self, cluster: &Cluster) -> Option<Instant> {
        if self.has_work {
            Some(cluster.now())
        } else {
            self.tend_at
        }
    }

    pub(crate) fn on_deadline(&mut self, now: Instant) {
        self.has_work |= self.tend_at.is_some_and(|at| at <= now);
    }
}

fn starting(state: State) -> Replica {
    Replica::open(state, Vec::new()).expect("a new state needs no entries")
}

fn new_id(rng: &mut StdRng) -> u64 {
    rng.random::<u64>().max(1)
}

impl ControlPlane {
    /// Ends a round: goes on with clients' changes, and stages, applies and sends what the replica has.
    pub(crate) fn run_log(&mut self, control: &mut Control<'_>) {
        let now = control.cluster.now();
        let is_due = control.log.tend_at.take_if(|at| *at <= now).is_some();
        let mut waits = false;
        if control.store.failure().is_some() {
            changes::end_all(control);
        } else {
            waits = is_due && tending::tend(control);
            loop {
                advertise(control);
                changes::resume(control);
                if !control.log.replica.has_ready() {
                    break;
                }
                carry_out(control);
            }
        }
        advertise(control);
        self.note_strangers(control);
        let (cluster, log) = (&*control.cluster, &mut *control.log);
        if waits || !log.changes.is_empty() {
            log.tend_at.get_or_insert(now + tending::TEND_AFTER);
        }
        if log.has_stored_generation() && std::mem::take(&mut log.has_begun_generation) {
            for peer in cluster.reachable_others() {
                control.catalog.send_metadata(control.outbox, peer);
            }
        }
        let said = cluster.advertised(cluster.me()).unwrap_or_default();
        let mut peers = std::mem::take(&mut log.waiting);
        let news = (said.edition.generation, said.replica, said.role, said.directory);
        if std::mem::replace(&mut log.told, news) != news {
            peers = cluster.reachable_others();
        }
        log.has_work = false;
        if !peers.is_empty() {
            self.membership_event(control, |membership, now, actions| membership.tell(now, peers, actions));
        }
    }
}

/// Does what the replica asks for.
fn carry_out(control: &mut Control<'_>) {
    let (generation, me) = (control.log.generation, control.cluster.me());
    let ready = control.log.replica.ready(|| control.catalog.metadata().encode());
    if ready.has_changed || ready.awaits_sync.is_some() {
        control
            .log
            .store(control.cluster, control.store, ready.awaits_sync, None);
        control
            .log
            .tend_at
            .get_or_insert(control.cluster.now() + tending::TEND_AFTER);
    }
    for (to, envelope) in ready.messages {
        let envelope = Box::new(envelope);
        control.outbox.send(NodeId(to), Message::Log { generation, envelope });
    }
    if ready
        .restored
        .is_some_and(|metadata| !on_metadata(control, me, metadata))
    {
        // Later entries must not be applied to other metadata than the snapshot's.
        return control.log.give_up_vote(control.cluster, control.store, control.rng);
    }
    for Committed { at, data } in ready.committed {
        debug_assert_eq!(
            generation,
            control.cluster.edition().generation,
            "an entry belongs to one generation"
        );
        let after = control.cluster.edition();
        control.log.repeats_until = control.cluster.now() + REPEAT_FOR;
        if !data.is_empty() && apply(control, at.index, data.clone()) && control.log.replica.is_leader() {
            for peer in control.cluster.reachable_others() {
                debug_assert!(after.index < at.index, "learners follow decisions in order");
                let (index, command) = (at.index, data.clone());
                control.outbox.send(peer, Message::Decided { after, index, command });
            }
        }
    }
    let cluster = &*control.cluster;
    control
        .log
        .replica
        .announce(KEPT_BYTES, |node| cluster.is_reachable(NodeId(node)));
}

/// `None` if no honest node has made these bytes.
fn decode(cluster: &Cluster, command: Bytes) -> Option<Command> {
    let command = Command::decode(command).ok();
    command.filter(|command| command.highest_number() <= ceiling(cluster))
}

/// Returns whether the entry has taken effect.
fn apply(control: &mut Control<'_>, index: u64, command: Bytes) -> bool {
    decode(control.cluster, command)
        .is_some_and(|command| change_metadata(control, command.by, |metadata| metadata.apply(index, &command)))
}

/// The leader has applied an entry. If this node has missed the one before, gossip brings both.
pub(crate) fn on_decided(control: &mut Control<'_>, after: Edition, index: u64, command: Bytes) {
    if after == control.cluster.edition()
        && control.cluster.topology().is_some()
        && !control.cluster.generations.lineage().is_imported()
    {
        apply(control, index, command);
    }
}

pub(crate) fn on_envelope(control: &mut Control<'_>, from: NodeId, generation: u64, envelope: Envelope) {
    let (cluster, log) = (&*control.cluster, &mut *control.log);
    // A peer is reachable only after its handshake, which would have shown that this disk is an old copy. And what was loaded may not be synced yet.
    let is_heard =
        cluster.is_reachable(from) && !cluster.ring.is_lost(from) && control.store.durable.has_synced_start();
    if !is_heard
        || cluster.gives_way()
        || generation != log.generation
        || tending::disturbs_leader(cluster, from, &envelope)
    {
        return;
    }
    if log.replica.receive(from.0, envelope) == Err(OldCopy) || log.replica.has_diverged() {
        log.give_up_vote(cluster, control.store, control.rng);
    }
    log.has_work = true;
}

/// A command that is planned from this node's present metadata.
pub(super) fn command(control: &mut Control<'_>, by: Option<NodeId>, updates: Vec<Update>) -> Command {
    Command {
        id: control.rng.random(),
        by,
        seen: control.cluster.edition(),
        time_ms: control.cluster.wall_millis(),
        updates,
    }
}

/// A command that may still take effect, and that gives up no member which is back.
fn decode_open(control: &Control<'_>, bytes: Bytes) -> Option<Command> {
    decode(control.cluster, bytes).filter(|command| {
        let is_outdated = command
            .ring()
            .is_some_and(|next| gives_up_live_member(control.cluster, next));
        !is_outdated && control.catalog.metadata().fate(command) == Fate::Open
    })
}

/// Appends a command if this node leads. Its proposer finds the outcome in its own metadata, and sends it again if there is none.
pub(crate) fn on_propose(control: &mut Control<'_>, bytes: Bytes) {
    let replica = &control.log.replica;
    let is_new = replica.unapplied().all(|entry| *entry != bytes);
    let has_room = replica.unapplied().map(Bytes::len).sum::<usize>() < KEPT_BYTES;
    if replica.is_leader() && is_new && has_room && decode_open(control, bytes.clone()).is_some() {
        control.log.replica.propose(bytes);
        control.log.has_work = true;
    }
}
