//! One replica of a log: it takes messages, and says what to store, what to apply and what to send.
//!
//! No vote and no acknowledgement leaves before what it promises is durable.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use annulus_mutants::{Mutant, planted};
use bytes::Bytes;
use raft::eraftpb::{self, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2};
use raft::{RawNode, StateRole};

use super::config::{Config, Member};
use super::leading::Leading;
use super::message::{Entry, Envelope, Point, Snapshot, Step, round_of};
use super::store::{State, Store};

/// A message has entries of about this size at most, or a single one.
const MESSAGE_BYTES: u64 = 1 << 20;
/// Messages with entries that may be on their way to one follower.
const MESSAGES_IN_FLIGHT: usize = 256;

/// One replica of a log. After any other call, call [`Replica::ready`] as long as [`Replica::has_ready`].
pub struct Replica {
    pub(super) raw: RawNode<Store>,
    /// The ID that each other node has used last.
    pub(super) present: BTreeMap<u64, u64>,
    pub(super) leading: Leading,
    /// Messages that may leave, each with its node.
    pub(super) outgoing: Vec<(u64, Envelope)>,
    /// The readies that are not durable yet.
    unsynced: VecDeque<Unsynced>,
    /// The configuration of the snapshot that `raft` has accepted last.
    restored: Option<Config>,
    /// The term that is durable.
    durable_term: u64,
    /// No replica needs the entries up to this one any more.
    pub(super) released: u64,
    /// Whether the state has changed outside of a ready.
    pub(super) has_changed: bool,
    has_diverged: bool,
}

struct Unsynced {
    /// See [`Ready::awaits_sync`].
    number: u64,
    /// The last ready that has had nothing to sync since.
    until: u64,
    term: u64,
    messages: Vec<(u64, Envelope)>,
}

/// What the caller must do, in this order. All that it stores belongs into one atomic batch.
#[derive(Debug, Default)]
pub struct Ready {
    /// A snapshot has replaced all entries. This is its [`Snapshot::state`].
    pub restored: Option<Bytes>,
    /// Entries to store, each with its index. They replace all from the first one's index on.
    pub appended: Vec<(u64, Entry)>,
    /// Entries to apply.
    pub committed: Vec<Committed>,
    /// Whether to store [`Replica::state`], and to delete the entries up to [`State::dropped`].
    pub has_changed: bool,
    /// Call [`Replica::on_durable`] with this number once the batch is durable.
    pub awaits_sync: Option<u64>,
    /// Messages to send now, each with its node.
    pub messages: Vec<(u64, Envelope)>,
}

/// An entry that a majority has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// Its place.
    pub at: Point,
    /// What was proposed. Empty if the log has made the entry itself.
    pub data: Bytes,
}

/// The leader knows that this replica has had entries that it lacks now. It must not go on under its ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OldCopy;

impl Replica {
    /// Starts from what was stored. `entries` are those after [`State::dropped`]. `None` if they do not fit the state.
    pub fn open(state: State, entries: Vec<Entry>) -> Option<Replica> {
        let first = state.dropped.index;
        let fits = state.last.checked_sub(first) == Some(entries.len() as u64)
            && [first, state.applied, state.commit, state.last].is_sorted();
        if !fits || state.id == 0 {
            return None;
        }
        let config = raft::Config {
            id: state.id,
            applied: state.applied,
            max_size_per_msg: MESSAGE_BYTES,
            max_inflight_msgs: MESSAGES_IN_FLIGHT,
            pre_vote: true,
            // See `Replica::announce`.
            skip_bcast_commit: true,
            ..raft::Config::default()
        };
        let durable_term = state.term;
        let numbered = entries.into_iter().zip(first + 1..);
        let store = Store::new(state, numbered.map(|(entry, index)| entry.into_raft(index)).collect());
        Some(Replica {
            raw: RawNode::new(&config, store, &slog::Logger::root(slog::Discard, slog::o!())).ok()?,
            present: BTreeMap::new(),
            leading: Leading::default(),
            outgoing: Vec::new(),
            unsynced: VecDeque::new(),
            restored: None,
            durable_term,
            released: 0,
            has_changed: false,
            has_diverged: false,
        })
    }

    /// A replica with the same log and another ID. It has no vote until a leader gives it one.
    #[must_use]
    pub fn renamed(&self, id: u64) -> Replica {
        let state = State {
            id,
            vote: 0,
            ..self.state().clone()
        };
        let renamed = Replica::open(state, self.entries()).expect("a replica's entries fit its state");
        Replica {
            has_changed: true,
            ..renamed
        }
    }

    /// What is stored, as of the last ready.
    pub fn state(&self) -> &State {
        &self.raw.store().state
    }

    /// The entries that are stored beside [`Replica::state`].
    pub fn entries(&self) -> Vec<Entry> {
        let entries = self.raw.store().after(self.state().dropped.index);
        entries.map(Entry::of).collect()
    }

    /// The configuration that was applied last.
    pub fn config(&self) -> &Config {
        &self.state().config
    }

    /// Its ID.
    pub fn id(&self) -> u64 {
        self.raw.raft.id
    }

    /// The latest term that it has seen.
    pub fn term(&self) -> u64 {
        self.raw.raft.term
    }

    /// Its last entry.
    pub fn last(&self) -> Point {
        let log = &self.raw.raft.raft_log;
        Point {
            term: log.last_term(),
            index: log.last_index(),
        }
    }

    /// What was proposed in the stored entries that are not applied. Some may never be committed.
    pub fn unapplied(&self) -> impl Iterator<Item = &Bytes> {
        let entries = self.raw.store().after(self.state().applied).map(Entry::data_of);
        entries.flatten()
    }

    /// About how much memory its entries take.
    pub fn log_bytes(&self) -> usize {
        self.raw.store().bytes
    }

    /// Whether it believes that it leads.
    pub fn is_leader(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    /// Whether it has asked for votes in its term, and waits for them.
    pub fn is_candidate(&self) -> bool {
        self.raw.raft.state == StateRole::Candidate
    }

    /// Whether a member's node has used another ID since. Then that replica is gone.
    pub fn is_replaced(&self, member: Member) -> bool {
        self.present.get(&member.node).is_some_and(|id| *id != member.id)
    }

    /// Whether the data that a snapshot stands for must be here before the snapshot is passed to [`Replica::receive`].
    pub fn would_restore(&self, snapshot: &Snapshot) -> bool {
        let log = &self.raw.raft.raft_log;
        snapshot.last.index >= log.committed && !log.match_term(snapshot.last.index, snapshot.last.term)
    }

    /// Takes a message from a node. Invalid ones are ignored.
    ///
    /// # Errors
    /// See [`OldCopy`].
    pub fn receive(&mut self, node: u64, envelope: Envelope) -> Result<(), OldCopy> {
        let is_other_node = |member: Member| member.id == envelope.from && member.node != node;
        if !envelope.is_valid() || envelope.from == self.id() || self.config().members().any(is_other_node) {
            return Ok(());
        }
        self.present.insert(node, envelope.from);
        if envelope.to != self.id() {
            if !matches!(envelope.step, Step::Offer) {
                self.offer_to(node);
            }
            return Ok(());
        }
        let (last, is_current) = (self.raw.raft.raft_log.last_index(), envelope.term >= self.term());
        match &envelope.step {
            Step::Heartbeat { commit, .. } if is_current && *commit > last => return Err(OldCopy),
            Step::Append { after, .. } if is_current && self.conflicts_with_committed(*after) => {
                self.has_diverged = true;
                return Ok(());
            }
            Step::Appended(index) if envelope.term == self.term() && *index > last => {
                // A follower answers with the last entry that it has committed.
                self.has_diverged |= self.is_leader();
                return Ok(());
            }
            Step::Appended(index) if envelope.term == self.term() => self.before_appended(envelope.from, *index),
            Step::Committed { commit, released } => self.on_committed(
                Point {
                    term: envelope.term,
                    index: *commit,
                },
                *released,
            ),
            Step::Snapshot(snapshot) if is_current && self.would_restore(snapshot) => {
                let is_member = snapshot.config.members().any(|member| member.id == self.id());
                if !is_member || self.raw.snap().is_some() {
                    return Ok(());
                }
                self.restored = Some(snapshot.config.clone());
            }
            Step::Heard(_) if envelope.term == self.term() => self.on_heard(envelope.from),
            Step::WantsToLead if envelope.term == self.term() => self.hand_over(envelope.from),
            // An idle leader has no other way to hear of the later term that a failed election has left.
            Step::WantsToLead if envelope.term > self.term() && self.is_leader() => {
                self.raw.raft.become_follower(envelope.term, raft::INVALID_ID)
            }
            Step::TakeOver if self.would_win_unsynced() => return Ok(()),
            _ => {}
        }
        if let Some(message) = envelope.into_raft() {
            // It fails only for answers of replicas that have been removed.
            let _ = self.raw.step(message);
        }
        Ok(())
    }

    fn conflicts_with_committed(&self, entry: Point) -> bool {
        let log = &self.raw.raft.raft_log;
        // `raft` gives the term 0 to entries that were dropped.
        entry.index <= log.committed && log.term(entry.index).is_ok_and(|term| term != 0 && term != entry.term)
    }

    /// Whether it has seen that a leader lacks an entry that a follower has committed. A voter must have forgotten that entry, and the two never agree.
    pub fn has_diverged(&self) -> bool {
        self.has_diverged
    }

    /// A leader has committed this entry. If this replica has it too, it has all entries before.
    pub fn on_committed(&mut self, commit: Point, released: u64) {
        if !self.is_leader() && commit.term > 0 && commit.term == self.term() {
            // `raft` expects a candidate to have applied all committed configurations.
            if self.raw.raft.raft_log.maybe_commit(commit.index, commit.term)
                && self.raw.raft.state != StateRole::Follower
            {
                self.step_down();
            }
            self.released = released;
            self.has_changed |= self.raw.mut_store().drop_until(released);
        }
    }

    /// Asks the voters whether it could win, and if so, for their votes.
    pub fn campaign(&mut self) {
        if self.config().votes(self.id()) && !self.would_win_unsynced() {
            let _ = self.raw.campaign();
        }
    }

    /// A lone voter wins at once, and `raft` asserts that a new leader's log is durable.
    fn would_win_unsynced(&self) -> bool {
        let log = &self.raw.raft.raft_log;
        let is_synced = self.unsynced.is_empty() && log.persisted == log.last_index();
        !is_synced && self.config().has_majority(|voter| voter.id == self.id())
    }

    /// Stops leading or campaigning.
    pub fn step_down(&mut self) {
        let term = self.term();
        self.raw.raft.become_follower(term, raft::INVALID_ID);
    }

    /// Asks the leader, which is on this node, to hand over.
    pub fn ask_to_lead(&mut self, node: u64) {
        // Only a follower takes over, and no timer ends a campaign that the others have ignored.
        if self.raw.raft.state == StateRole::PreCandidate {
            self.step_down();
        }
        // A campaign leaves only when its term is durable. If this message overtook it, the leader would take the election for a failed one.
        if self.durable_term < self.term() {
            return;
        }
        let is_there = |member: &Member| member.node == node && !self.is_replaced(*member);
        let leader = self.config().members().find(is_there);
        if let Some(leader) = leader {
            self.send(node, leader.id, Step::WantsToLead);
        }
    }

    /// Tells a node the ID of this replica.
    pub fn offer_to(&mut self, node: u64) {
        self.send(node, 0, Step::Offer);
    }

    pub(super) fn send(&mut self, node: u64, to: u64, step: Step) {
        let (from, term) = (self.id(), self.term());
        self.outgoing.push((node, Envelope { from, to, term, step }));
    }

    /// Whether there is anything to do.
    pub fn has_ready(&self) -> bool {
        self.has_changed || !self.outgoing.is_empty() || self.raw.has_ready()
    }

    /// What to do next. `state` describes the data as of the entries that were applied before this call, for snapshots.
    pub fn ready(&mut self, state: impl Fn() -> Bytes) -> Ready {
        let mut out = Ready {
            has_changed: std::mem::take(&mut self.has_changed),
            ..Ready::default()
        };
        if self.raw.has_ready() {
            let mut ready = self.raw.ready();
            let messages = [ready.take_messages(), ready.take_persisted_messages()];
            let envelope = |message| self.envelope_of(message, &state);
            let messages: Vec<_> = messages.iter().flatten().filter_map(envelope).collect();
            self.store(&mut ready, &mut out);
            let (number, must_sync, committed) = (ready.number(), ready.must_sync(), ready.take_committed_entries());
            if let Some(read) = ready.read_states().last() {
                self.leading.confirmed_round = round_of(&read.request_ctx);
            }
            self.raw.advance_append_async(ready);
            out.awaits_sync = must_sync.then_some(number);
            self.send_when_durable(number, must_sync, messages);
            self.apply(committed, &mut out);
        }
        out.messages = std::mem::take(&mut self.outgoing);
        out
    }

    fn envelope_of(&self, message: &eraftpb::Message, state: impl Fn() -> Bytes) -> Option<(u64, Envelope)> {
        let (from, to, term) = (message.from, message.to, message.term);
        let heard = || self.present.iter().find_map(|(node, id)| (*id == to).then_some(*node));
        let member = self.config().members().find(|member| member.id == to);
        let node = member.map(|member| member.node).or_else(heard)?;
        let step = Step::of(message, || Snapshot {
            last: self.raw.store().point(self.state().applied),
            config: self.config().clone(),
            state: state(),
        })?;
        Some((node, Envelope { from, to, term, step }))
    }

    fn store(&mut self, ready: &mut raft::Ready, out: &mut Ready) {
        let store = self.raw.mut_store();
        if !ready.snapshot().is_empty() {
            let metadata = ready.snapshot().get_metadata();
            let config = self.restored.take().expect("`receive` has kept the configuration");
            store.restart_at(
                Point {
                    term: metadata.term,
                    index: metadata.index,
                },
                config,
            );
            out.restored = Some(ready.snapshot().data.clone());
        }
        let entries = ready.take_entries();
        out.appended = entries.iter().map(|entry| (entry.index, Entry::of(entry))).collect();
        store.append(entries);
        if let Some(hard) = ready.hs() {
            debug_assert!(hard.term >= store.state.term, "the term never falls");
            debug_assert!(
                hard.term > store.state.term || [0, hard.vote].contains(&store.state.vote),
                "a replica votes once in a term"
            );
            (store.state.term, store.state.vote, store.state.commit) = (hard.term, hard.vote, hard.commit);
        }
        out.has_changed |= ready.must_sync() || ready.hs().is_some();
        // Otherwise a campaign would look for changes of the configuration among the entries that a snapshot has replaced.
        self.raw.raft.raft_log.applied = self.state().applied;
    }

    fn send_when_durable(&mut self, number: u64, must_sync: bool, messages: Vec<(u64, Envelope)>) {
        let term = self.term();
        if must_sync {
            self.unsynced.push_back(Unsynced {
                number,
                until: number,
                term,
                messages: Vec::new(),
            });
        }
        self.leading.note_snapshots(&messages);
        let Some(last) = self.unsynced.back_mut() else {
            self.raw.on_persist_ready(number);
            return self.outgoing.extend(messages);
        };
        last.until = number;
        for (node, envelope) in messages {
            let waits = match envelope.step {
                // It only says that this replica has seen no later term.
                Step::Heard(_) => false,
                // A leader may send entries before it has stored them. But a lone voter leads before even its term is stored.
                Step::Append { .. } | Step::Heartbeat { .. } => self.durable_term < envelope.term,
                Step::Campaign { .. } => true,
                _ => !planted(Mutant::VoteBeforeSync),
            };
            if waits { &mut last.messages } else { &mut self.outgoing }.push((node, envelope));
        }
    }

    fn apply(&mut self, committed: Vec<eraftpb::Entry>, out: &mut Ready) {
        for entry in committed {
            let at = Point {
                term: entry.term,
                index: entry.index,
            };
            debug_assert!(at.index == self.state().applied + 1, "entries are applied in order");
            self.raw.mut_store().state.applied = at.index;
            let Entry {
                is_config, mut data, ..
            } = Entry::of(&entry);
            if is_config && let Some(config) = Config::from_bytes(&std::mem::take(&mut data)) {
                self.apply_config(config);
            }
            out.committed.push(Committed { at, data });
        }
        if let Some(last) = out.committed.last() {
            self.raw.advance_apply_to(last.at.index);
            let released = self.released;
            self.raw.mut_store().drop_until(released);
            out.has_changed = true;
        }
    }

    fn apply_config(&mut self, config: Config) {
        for change in changes(self.config(), &config) {
            if self.raw.apply_conf_change(&change).is_err() {
                // No honest leader has proposed it, and all replicas refuse it.
                return;
            }
        }
        // `raft` would let it go on leading, and confirm reads without knowing of its successor.
        if self.raw.raft.state != StateRole::Follower && !config.votes(self.id()) {
            self.step_down();
        }
        self.raw.mut_store().state.config = config;
    }

    /// The batch of the ready with this number is durable, and so are all earlier ones.
    pub fn on_durable(&mut self, number: u64) {
        while let Some(synced) = self.unsynced.pop_front_if(|unsynced| unsynced.number <= number) {
            self.raw.on_persist_ready(synced.until);
            self.durable_term = synced.term;
            self.outgoing.extend(synced.messages);
        }
    }
}

impl Entry {
    fn data_of(entry: &eraftpb::Entry) -> Option<&Bytes> {
        (entry.entry_type == eraftpb::EntryType::EntryNormal && !entry.data.is_empty()).then_some(&entry.data)
    }
}

/// What tells `raft` to go from one configuration to the next.
pub(super) fn changes(from: &Config, to: &Config) -> Vec<ConfChangeV2> {
    let single = |change_type, member: &Member| ConfChangeSingle {
        change_type,
        node_id: member.id,
        ..ConfChangeSingle::default()
    };
    let change = |transition, changes: Vec<ConfChangeSingle>| ConfChangeV2 {
        transition,
        changes: changes.into(),
        ..ConfChangeV2::default()
    };
    if from.is_joint() {
        return vec![ConfChangeV2::default()];
    }
    if to.is_joint() {
        let added = to.voters.iter().map(|voter| single(ConfChangeType::AddNode, voter));
        let former = from.voters.iter().filter(|voter| !to.stays(voter.id));
        let former = former.map(|voter| single(ConfChangeType::AddLearnerNode, voter));
        return vec![change(ConfChangeTransition::Explicit, added.chain(former).collect())];
    }
    let removed = from.learners.iter().filter(|learner| !to.learners.contains(learner));
    let removed = removed.map(|learner| single(ConfChangeType::RemoveNode, learner));
    let added = to
        .learners
        .iter()
        .map(|learner| single(ConfChangeType::AddLearnerNode, learner));
    // Adding a voter again changes nothing. No change at all would mean the end of a joint configuration.
    let same = to.voters.first().map(|voter| single(ConfChangeType::AddNode, voter));
    let singles = removed.chain(added).chain(same);
    singles
        .map(|single| change(ConfChangeTransition::Auto, vec![single]))
        .collect()
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?}", self.raw.raft.state, self.state())
    }
}
