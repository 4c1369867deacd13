//! What replicas send each other. Only these become messages of the crate `raft`, so a peer can send none of its local ones, and no protobuf.

use bytes::Bytes;
use raft::eraftpb::{self, EntryType, MessageType};

use super::config::Config;

/// An entry's place in a log. The log whose last entry has the greater one is more recent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Point {
    /// The term of the leader that has appended it.
    pub term: u64,
    /// Its number.
    pub index: u64,
}

/// An entry, without its number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// See [`Point::term`].
    pub term: u64,
    /// Whether `data` is a [`Config`].
    pub is_config: bool,
    /// What was proposed. Empty in the first entry of a term.
    pub data: Bytes,
}

/// Stands for all entries up to a point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    /// The last of them.
    pub last: Point,
    /// The configuration after them.
    pub config: Config,
    /// What the caller of [`Replica::ready`](super::Replica::ready) has said about the state after them.
    pub state: Bytes,
}

/// A message between two replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The sender's ID.
    pub from: u64,
    /// The receiver's ID. 0 if the sender does not know it.
    pub to: u64,
    /// The sender's term.
    pub term: u64,
    /// The message.
    pub step: Step,
}

/// What one replica tells another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The leader sends entries.
    Append {
        /// The entry before them.
        after: Point,
        /// The entries. May be empty.
        entries: Vec<Entry>,
        /// The last committed entry.
        commit: u64,
    },
    /// The follower has the leader's log on disk, up to this entry.
    Appended(u64),
    /// The follower lacks the entry before those that were sent.
    Rejected {
        /// The index of that entry.
        after: u64,
        /// Where the logs may agree.
        hint: Point,
    },
    /// The leader asks whether it still leads.
    Heartbeat {
        /// The last committed entry that the follower has acknowledged.
        commit: u64,
        /// The round of reads that waits for the answer, or 0.
        round: u64,
    },
    /// The answer to the heartbeat with this round.
    Heard(u64),
    /// The leader has committed more. There is no answer.
    Committed {
        /// The last committed entry. It has the leader's term.
        commit: u64,
        /// No replica needs the entries up to this one any more.
        released: u64,
    },
    /// A candidate asks for a vote.
    Campaign {
        /// Whether it only asks if it could win (pre-vote).
        is_trial: bool,
        /// Its last entry.
        last: Point,
        /// Its last committed entry.
        commit: Point,
    },
    /// The answer to a candidate.
    Vote {
        /// As in the question.
        is_trial: bool,
        /// Whether it gets the vote.
        is_granted: bool,
        /// If not: the voter's last committed entry.
        commit: Point,
    },
    /// The leader no longer has the entries that the follower needs.
    Snapshot(Box<Snapshot>),
    /// A voter asks the leader to hand over.
    WantsToLead,
    /// The leader hands over: the receiver campaigns at once.
    TakeOver,
    /// The leader asks a node for the ID of its replica.
    Invite,
    /// A replica tells the leader its ID.
    Offer,
}

impl Entry {
    pub(super) fn of(entry: &eraftpb::Entry) -> Entry {
        let is_config = entry.entry_type == EntryType::EntryConfChangeV2;
        let data = if is_config { &entry.context } else { &entry.data };
        Entry {
            term: entry.term,
            is_config,
            data: data.clone(),
        }
    }

    /// A configuration travels in the context, which `raft` does not parse.
    pub(super) fn into_raft(self, index: u64) -> eraftpb::Entry {
        let mut entry = eraftpb::Entry {
            term: self.term,
            index,
            ..eraftpb::Entry::default()
        };
        if self.is_config {
            (entry.entry_type, entry.context) = (EntryType::EntryConfChangeV2, self.data);
        } else {
            entry.data = self.data;
        }
        entry
    }
}

impl Step {
    /// `None` for the kinds that `raft` never sends here.
    pub(super) fn of(message: &eraftpb::Message, snapshot: impl FnOnce() -> Snapshot) -> Option<Step> {
        let at = Point {
            term: message.log_term,
            index: message.index,
        };
        let commit = Point {
            term: message.commit_term,
            index: message.commit,
        };
        let round = round_of(&message.context);
        let campaign = |is_trial| Step::Campaign {
            is_trial,
            last: at,
            commit,
        };
        let vote = |is_trial| Step::Vote {
            is_trial,
            is_granted: !message.reject,
            commit,
        };
        Some(match message.msg_type {
            MessageType::MsgAppend => Step::Append {
                after: at,
                entries: message.entries.iter().map(Entry::of).collect(),
                commit: message.commit,
            },
            MessageType::MsgAppendResponse if message.reject => Step::Rejected {
                after: message.index,
                hint: Point {
                    index: message.reject_hint,
                    ..at
                },
            },
            MessageType::MsgAppendResponse => Step::Appended(message.index),
            MessageType::MsgHeartbeat => Step::Heartbeat {
                commit: message.commit,
                round,
            },
            MessageType::MsgHeartbeatResponse => Step::Heard(round),
            MessageType::MsgRequestPreVote => campaign(true),
            MessageType::MsgRequestVote => campaign(false),
            MessageType::MsgRequestPreVoteResponse => vote(true),
            MessageType::MsgRequestVoteResponse => vote(false),
            MessageType::MsgSnapshot => Step::Snapshot(Box::new(snapshot())),
            MessageType::MsgTimeoutNow => Step::TakeOver,
            _ => return None,
        })
    }
}

impl Envelope {
    /// `None` for the steps that `raft` does not know.
    pub(super) fn into_raft(self) -> Option<eraftpb::Message> {
        let mut message = eraftpb::Message {
            from: self.from,
            to: self.to,
            term: self.term,
            ..eraftpb::Message::default()
        };
        message.msg_type = match self.step {
            Step::Append { after, entries, commit } => {
                (message.index, message.log_term, message.commit) = (after.index, after.term, commit);
                let numbered = entries.into_iter().zip(after.index + 1..);
                message.entries = numbered.map(|(entry, index)| entry.into_raft(index)).collect();
                MessageType::MsgAppend
            }
            Step::Appended(index) => {
                message.index = index;
                MessageType::MsgAppendResponse
            }
            Step::Rejected { after, hint } => {
                (message.reject, message.index) = (true, after);
                (message.reject_hint, message.log_term) = (hint.index, hint.term);
                MessageType::MsgAppendResponse
            }
            Step::Heartbeat { commit, round } => {
                (message.commit, message.context) = (commit, context_of(round).into());
                MessageType::MsgHeartbeat
            }
            Step::Heard(round) => {
                message.context = context_of(round).into();
                MessageType::MsgHeartbeatResponse
            }
            Step::Campaign { is_trial, last, commit } => {
                (message.index, message.log_term) = (last.index, last.term);
                (message.commit, message.commit_term) = (commit.index, commit.term);
                if is_trial {
                    MessageType::MsgRequestPreVote
                } else {
                    MessageType::MsgRequestVote
                }
            }
            Step::Vote {
                is_trial,
                is_granted,
                commit,
            } => {
                (message.reject, message.commit, message.commit_term) = (!is_granted, commit.index, commit.term);
                if is_trial {
                    MessageType::MsgRequestPreVoteResponse
                } else {
                    MessageType::MsgRequestVoteResponse
                }
            }
            Step::Snapshot(snapshot) => {
                let own = message.mut_snapshot();
                own.data = snapshot.state;
                let metadata = own.mut_metadata();
                (metadata.index, metadata.term) = (snapshot.last.index, snapshot.last.term);
                metadata.set_conf_state(snapshot.config.to_raft());
                MessageType::MsgSnapshot
            }
            Step::TakeOver => MessageType::MsgTimeoutNow,
            Step::Committed { .. } | Step::WantsToLead | Step::Invite | Step::Offer => return None,
        };
        Some(message)
    }

    /// Whether an honest replica can have sent this. `raft` panics at some of the rest.
    pub(super) fn is_valid(&self) -> bool {
        let is_point = |point: &Point| {
            (point.index == 0) == (point.term == 0) && point.term <= self.term && point.index < MAX_NUMBER
        };
        let is_valid = match &self.step {
            Step::Append { after, entries, .. } => {
                let terms = [after.term].into_iter().chain(entries.iter().map(|entry| entry.term));
                let is_entry =
                    |entry: &Entry| entry.term > 0 && (!entry.is_config || Config::from_bytes(&entry.data).is_some());
                is_point(after) && terms.chain([self.term]).is_sorted() && entries.iter().all(is_entry)
            }
            Step::Snapshot(snapshot) => is_point(&snapshot.last) && snapshot.last.index > 0,
            Step::Rejected { hint, .. } => hint.index < MAX_NUMBER,
            Step::Offer => return self.from > 0,
            _ => true,
        };
        is_valid && self.from > 0 && (1..MAX_NUMBER).contains(&self.term)
    }
}

/// Above this, `raft` could overflow a term or an index.
const MAX_NUMBER: u64 = 3 << 62;

/// A leader counts the rounds of its reads. It leads each term in one run of its process, and `raft` ignores answers of other terms. So no answer
/// can confirm a later read than the one that it was for.
pub(super) fn context_of(round: u64) -> Vec<u8> {
    if round == 0 {
        Vec::new()
    } else {
        round.to_le_bytes().to_vec()
    }
}

pub(super) fn round_of(context: &[u8]) -> u64 {
    context.try_into().map_or(0, u64::from_le_bytes)
}
