//! What only a leader does: it proposes, confirms reads, moves the log to other nodes, and looks after followers that are behind.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft::eraftpb::{self, MessageType};
use raft::{Progress, ProgressState, SnapshotStatus};

use super::config::{Config, Member, Wanted};
use super::message::{Envelope, Point, Step, context_of};
use super::replica::{Replica, changes};

/// For a follower that cannot be reached, a log keeps this much. That is enough for a short absence, and costs little in a long one.
const KEPT_FOR_ABSENT: usize = 32 << 10;

#[derive(Debug, Default)]
pub(super) struct Leading {
    /// The last round of reads that was begun, and the last one that a majority has confirmed.
    begun_round: u64,
    pub(super) confirmed_round: u64,
    /// The first snapshot that each follower has got, until it has reached that entry.
    snapshots: BTreeMap<u64, u64>,
    /// What the followers were told last: the term, the committed entry, and the released one.
    announced: (u64, u64, u64),
    /// A sum that changes whenever a follower answers, as of the last [`Replica::ask_again`].
    progress: u64,
}

impl Leading {
    pub(super) fn note_snapshots(&mut self, messages: &[(u64, Envelope)]) {
        for (_, envelope) in messages {
            if let Step::Snapshot(snapshot) = &envelope.step {
                self.snapshots.entry(envelope.to).or_insert(snapshot.last.index);
            }
        }
    }
}

impl Replica {
    /// Whether it leads, and has applied an entry of its own term. Only then has it applied all that earlier leaders have committed.
    pub fn is_established(&self) -> bool {
        self.is_leader() && self.raw.raft.apply_to_current_term()
    }

    /// Whether it is handing over, and takes no proposals meanwhile.
    pub fn is_handing_over(&self) -> bool {
        self.raw.raft.lead_transferee.is_some()
    }

    /// Goes on leading, because the successor has not taken over.
    pub fn cancel_handover(&mut self) {
        self.raw.raft.abort_leader_transfer();
    }

    /// Appends an entry, and returns its place. `None` if this replica takes no proposals; then nothing was appended.
    pub fn propose(&mut self, data: Bytes) -> Option<Point> {
        if !self.is_leader() {
            return None;
        }
        let entry = eraftpb::Entry {
            data,
            ..eraftpb::Entry::default()
        };
        let proposal = eraftpb::Message {
            msg_type: MessageType::MsgPropose,
            from: self.id(),
            entries: vec![entry].into(),
            ..eraftpb::Message::default()
        };
        self.raw.raft.step(proposal).ok().map(|()| self.last())
    }

    /// The number of the next round of reads. What is read now was not outdated if that round is confirmed, in this term.
    pub fn next_round(&self) -> u64 {
        self.leading.begun_round + 1
    }

    /// Asks a majority whether this replica still leads.
    pub fn begin_round(&mut self) {
        if self.is_leader() {
            self.leading.begun_round += 1;
            self.raw.read_index(context_of(self.leading.begun_round));
        }
    }

    /// The last round of reads that a majority has confirmed.
    pub fn confirmed_round(&self) -> u64 {
        self.leading.confirmed_round
    }

    /// Takes the next step towards the wanted voters, if there is one. Nodes whose replicas are unknown are asked for them.
    pub fn reconfigure(&mut self, wanted: &Wanted, is_reachable: impl Fn(u64) -> bool) {
        // `raft` would replace a second pending change by an empty entry, and report success.
        if !self.is_established() || self.raw.raft.has_pending_conf() || self.is_handing_over() {
            return;
        }
        let config = self.config();
        // A leader that leaves hands over first.
        if !config.stays(self.id()) {
            return;
        }
        let is_known =
            |node: u64| self.present.contains_key(&node) || config.members().any(|member| member.node == node);
        let unknown = wanted.holders.iter().copied();
        let unknown: Vec<u64> = unknown.filter(|node| !is_known(*node) && is_reachable(*node)).collect();
        let has_caught_up = |member: Member| is_reachable(member.node) && self.has_caught_up(member);
        if let Some(next) = config.next(wanted, &self.present, has_caught_up) {
            debug_assert!(
                Config::from_bytes(&next.to_bytes()).as_ref() == Some(&next),
                "all replicas accept the next configuration"
            );
            let change = changes(config, &next).pop().expect("there is at least one change");
            let _ = self.raw.propose_conf_change(next.to_bytes().into(), change);
        }
        unknown.into_iter().for_each(|node| self.send(node, 0, Step::Invite));
    }

    /// Whether a member has acknowledged the last change of the configuration. So it was alive when it had its present role.
    fn has_caught_up(&self, member: Member) -> bool {
        let is_current = |progress: &Progress| {
            progress.state == ProgressState::Replicate && progress.matched >= self.raw.raft.pending_conf_index
        };
        !self.is_replaced(member) && self.raw.raft.prs().get(member.id).is_some_and(is_current)
    }

    /// Lets a voter take over once it has all entries.
    pub(super) fn hand_over(&mut self, id: u64) {
        let successor = self.config().voters.iter().find(|voter| voter.id == id);
        let is_ready = successor.is_some_and(|successor| self.has_caught_up(*successor));
        if is_ready && self.is_established() && !self.is_handing_over() && !self.raw.raft.has_pending_conf() {
            self.raw.transfer_leader(id);
        }
    }

    /// A follower may have waited for the data of an earlier snapshot than the last one that it was sent. It can go on from there.
    pub(super) fn before_appended(&mut self, id: u64, index: u64) {
        if self.leading.snapshots.get(&id).is_some_and(|first| *first <= index) {
            self.leading.snapshots.remove(&id);
            self.raw.report_snapshot(id, SnapshotStatus::Failure);
        }
    }

    /// `raft` ends a probe only when the follower acknowledges a new entry. In an idle log, it would never count as caught up again.
    pub(super) fn on_heard(&mut self, id: u64) {
        let last = self.raw.raft.raft_log.last_index();
        if self.is_leader()
            && let Some(progress) = self.raw.raft.mut_prs().get_mut(id)
            && progress.state == ProgressState::Probe
            && progress.matched == last
        {
            progress.become_replicate();
        }
    }

    /// Whether this node gets new entries only after it has answered.
    pub fn is_probing(&self, node: u64) -> bool {
        self.followers()
            .any(|(member, progress)| member.node == node && progress.state == ProgressState::Probe)
    }

    /// The other members, each with what it has acknowledged. Empty unless this replica leads.
    fn followers(&self) -> impl Iterator<Item = (Member, &Progress)> {
        let config = self.config();
        let former = config.outgoing.iter().filter(|voter| !config.stays(voter.id));
        let members = config.voters.iter().chain(former).chain(&config.learners);
        let others = members.filter(|member| self.is_leader() && member.id != self.id());
        others.filter_map(|member| Some((*member, self.raw.raft.prs().get(member.id)?)))
    }

    /// The last committed entry, and the last one that no replica needs. `None` unless it leads, and has committed an entry of its term.
    pub fn committed(&self) -> Option<(u64, u64)> {
        let raft = &self.raw.raft;
        (self.is_leader() && raft.commit_to_current_term()).then_some((raft.raft_log.committed, self.released))
    }

    /// Drops the entries that no follower needs, and tells the followers that and what is committed, if either has changed. `raft` would do the latter at
    /// once for each entry, and they would answer. A follower for which the log would exceed `kept_bytes` gets a snapshot instead.
    pub fn announce(&mut self, kept_bytes: usize, is_reachable: impl Fn(u64) -> bool) {
        let Some((commit, _)) = self.committed() else { return };
        let (bytes, dropped) = (self.log_bytes(), self.state().dropped.index);
        let is_live = |member: Member| is_reachable(member.node) && !self.is_replaced(member);
        let needs = self.followers().filter_map(|(member, progress)| {
            let snapshot = self.leading.snapshots.get(&member.id).filter(|_| is_live(member));
            let has = snapshot.map_or(progress.matched, |snapshot| progress.matched.max(*snapshot));
            let limit = if is_live(member) { kept_bytes } else { KEPT_FOR_ABSENT };
            // Until a follower has answered a new leader, that does not know what it has.
            let is_too_far = has < dropped && !is_live(member) && progress.matched > 0;
            (bytes <= limit && !is_too_far).then_some(has)
        });
        let released = needs.fold(commit, u64::min);
        let told: Vec<Member> = self
            .followers()
            .map(|(member, _)| member)
            .filter(|member| is_live(*member))
            .collect();
        self.released = released;
        self.has_changed |= self.raw.mut_store().drop_until(released);
        let news = (self.term(), commit, released);
        if std::mem::replace(&mut self.leading.announced, news) != news {
            for member in told {
                self.send(member.node, member.id, Step::Committed { commit, released });
            }
        }
    }

    /// Asks all followers what they have. Call it when a connection has come up.
    pub fn ping(&mut self) {
        self.raw.ping();
    }

    /// Asks again if something is unconfirmed, and nobody has answered since the last call. Returns whether anything is unconfirmed.
    pub fn ask_again(&mut self, is_reachable: impl Fn(u64) -> bool) -> bool {
        let last = self.raw.raft.raft_log.last_index();
        let is_behind = |(member, progress): (Member, &Progress)| {
            (progress.matched < last || progress.state == ProgressState::Probe)
                && is_reachable(member.node)
                && !self.is_replaced(member)
        };
        let is_unconfirmed = self.raw.raft.pending_read_count() > 0 || self.followers().any(is_behind);
        let answers = self.followers().map(|(_, progress)| progress.matched);
        let progress = answers.fold(self.leading.confirmed_round, u64::wrapping_add);
        if std::mem::replace(&mut self.leading.progress, progress) == progress && is_unconfirmed {
            self.raw.ping();
        }
        is_unconfirmed
    }

    /// Sends snapshots again that were not acknowledged. They may have been lost.
    pub fn repeat_snapshots(&mut self) {
        let waiting = self
            .followers()
            .filter(|(_, progress)| progress.state == ProgressState::Snapshot);
        let waiting: Vec<u64> = waiting.map(|(member, _)| member.id).collect();
        self.leading.snapshots.retain(|id, _| waiting.contains(id));
        waiting
            .into_iter()
            .for_each(|id| self.raw.report_snapshot(id, SnapshotStatus::Failure));
    }

    /// Messages to this node may have been lost, so it gets no more entries until it answers.
    pub fn on_unreachable(&mut self, node: u64) {
        let there = self.followers().filter(|(member, _)| member.node == node);
        let there: Vec<u64> = there.map(|(member, _)| member.id).collect();
        there.into_iter().for_each(|id| self.raw.report_unreachable(id));
    }
}
