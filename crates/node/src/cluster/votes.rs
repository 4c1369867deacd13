//! This node's votes about the next topology. They are durable before any answer is sent.
//!
//! A node whose data directory was lost or restored may have forgotten votes. It votes again only after it has asked the other voters;
//! see [`Relearning`](annulus_consensus::Relearning). Before the loss it may have voted about each of the next two epochs, so it asks for both.

use std::collections::BTreeMap;

use annulus_causality::{DecodeError, Reader, put_bytes, put_u8, put_varint};
use annulus_consensus::{Answer, Ballot, Vote};
use annulus_protocol::BallotStep;
use annulus_ring::{NodeId, Topology};
use bytes::Bytes;

use crate::cluster::{Cluster, records};
use crate::outbox::Outbox;
use crate::stored::Records;

/// An answer to be sent when the vote is durable.
#[derive(Clone, Debug)]
pub(crate) struct DueAnswer {
    pub(crate) to: NodeId,
    pub(crate) epoch: u64,
    pub(crate) ballot: Ballot,
    pub(crate) step: BallotStep,
}

#[derive(Debug, Default)]
pub(crate) struct Votes {
    /// The epoch that `vote` is about.
    epoch: u64,
    vote: Vote<Bytes>,
    /// Votes about epochs before this one may have been forgotten.
    forgotten_before: u64,
    /// The last epoch for which this node has asked the other voters.
    relearned: u64,
    due: BTreeMap<u64, DueAnswer>,
    last_due: u64,
}

impl Votes {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.epoch);
        put_varint(out, self.forgotten_before);
        put_varint(out, self.relearned);
        put_ballot(self.vote.promised, out);
        put_u8(out, u8::from(self.vote.accepted.is_some()));
        if let Some((ballot, topology)) = &self.vote.accepted {
            put_ballot(*ballot, out);
            put_bytes(out, topology);
        }
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Votes, DecodeError> {
        let mut votes = Votes {
            epoch: reader.varint("epoch")?,
            forgotten_before: reader.varint("epoch")?,
            relearned: reader.varint("epoch")?,
            ..Votes::default()
        };
        votes.vote.promised = read_ballot(reader)?;
        if reader.u8("accepted topology")? != 0 {
            votes.vote.accepted = Some((read_ballot(reader)?, reader.bytes("accepted topology")?));
        }
        Ok(votes)
    }

    fn may_have_forgotten(&self, epoch: u64) -> bool {
        epoch < self.forgotten_before && epoch != self.relearned
    }
}

fn put_ballot(ballot: Ballot, out: &mut Vec<u8>) {
    put_varint(out, ballot.round);
    put_varint(out, ballot.nonce);
}

fn read_ballot(reader: &mut Reader) -> Result<Ballot, DecodeError> {
    Ok(Ballot {
        round: reader.varint("ballot")?,
        nonce: reader.varint("ballot")?,
    })
}

impl Cluster {
    /// Records that votes may be missing, because the data directory was lost, restored or cloned.
    pub(crate) fn forget_votes(&mut self, records: &mut impl Records) {
        (self.votes.forgotten_before, self.votes.relearned) = (u64::MAX, 0);
        records::put_votes(records, &self.votes);
    }

    /// This node has just joined, and the ring does not include it. So it has not voted about the next epoch, not even before it lost its
    /// disk.
    pub(crate) fn remember_no_votes(&mut self, records: &mut impl Records) {
        self.votes.forgotten_before = self.votes.forgotten_before.min(self.epoch() + 1);
        records::put_votes(records, &self.votes);
    }

    /// Whether this node is a voter and must ask the other voters before it votes about this epoch.
    pub(crate) fn must_relearn(&self, epoch: u64) -> bool {
        self.votes.may_have_forgotten(epoch) && self.is_voter_for(epoch)
    }

    fn is_voter_for(&self, epoch: u64) -> bool {
        let is_voter = |topology: &Topology| epoch == topology.epoch() + 1 && topology.voters().contains(&self.me);
        self.topology().is_some_and(is_voter)
    }

    /// Replaces the forgotten vote by what the other voters know. Votes about the next epoch may be missing, too, unless `is_undecided`: the
    /// others have proved that this epoch was not decided before, so nobody can have voted about the next one.
    pub(crate) fn relearn_votes(
        &mut self,
        records: &mut impl Records,
        epoch: u64,
        vote: Vote<Bytes>,
        is_undecided: bool,
    ) {
        let votes = &mut self.votes;
        let first_unvoted = if is_undecided { epoch + 1 } else { epoch + 2 };
        (votes.epoch, votes.vote, votes.relearned) = (epoch, vote, epoch);
        votes.forgotten_before = votes.forgotten_before.min(first_unvoted);
        records::put_votes(records, &self.votes);
    }

    /// Votes, and returns a number for [`Cluster::take_due_answer`]. The caller must check that the disk works, and send that answer only
    /// after a sync. A proposer in an older epoch gets this node's topology instead.
    pub(crate) fn vote(
        &mut self,
        records: &mut impl Records,
        outbox: &mut Outbox,
        from: NodeId,
        epoch: u64,
        ballot: Ballot,
        question: BallotStep,
    ) -> Option<u64> {
        if epoch <= self.topology()?.epoch() {
            self.send_topology(outbox, from);
            return None;
        }
        if !self.is_voter_for(epoch) || self.votes.may_have_forgotten(epoch) {
            return None;
        }
        if self.votes.epoch != epoch {
            self.votes.epoch = epoch;
            self.votes.vote = Vote::default();
        }
        let answer = match question {
            BallotStep::Prepare => self.votes.vote.prepare(ballot),
            BallotStep::Accept { topology } => match Topology::decode(&topology) {
                // A new generation, a recovery and a topology that overrules the end of a change all skip epochs.
                Ok(decoded) if decoded.epoch() >= epoch => {
                    // Even if it is refused, its proposer may decide it alone.
                    self.note_rival(records, epoch, &topology);
                    if self.given_up_by(&decoded).iter().any(|node| self.may_be_alive(*node)) {
                        return None;
                    }
                    self.votes.vote.accept(ballot, topology)
                }
                _ => {
                    let text = format!(
                        "{} proposed an invalid change of the ring, which was ignored.",
                        self.name_of(from)
                    );
                    outbox.warn_once("proposal", text);
                    return None;
                }
            },
            _ => return None,
        };
        records::put_votes(records, &self.votes);
        self.votes.last_due += 1;
        let (number, step) = (self.votes.last_due, step_of(answer));
        let due = DueAnswer {
            to: from,
            epoch,
            ballot,
            step,
        };
        self.votes.due.insert(number, due);
        Some(number)
    }

    /// The topology that this node has accepted for the next epoch.
    fn accepted_topology(&self) -> Option<&Bytes> {
        let (_, topology) = self.votes.vote.accepted.as_ref()?;
        self.is_voter_for(self.votes.epoch).then_some(topology)
    }

    /// Whether this node has accepted the loss of a member that is back, and the voters have not decided since.
    pub(crate) fn has_stale_vote(&self) -> bool {
        let next = self.accepted_topology().and_then(|vote| Topology::decode(vote).ok());
        next.is_some_and(|next| self.given_up_by(&next).iter().any(|node| self.is_reachable(*node)))
    }

    /// Whether this node has promised a later ballot for the next epoch.
    pub(crate) fn has_promised_after(&self, ballot: Ballot) -> bool {
        self.is_voter_for(self.votes.epoch) && self.votes.vote.promised > ballot
    }

    /// The answer to send, now that its vote is durable.
    pub(crate) fn take_due_answer(&mut self, number: u64) -> Option<DueAnswer> {
        self.votes.due.remove(&number)
    }
}

fn step_of(answer: Answer<Bytes>) -> BallotStep {
    match answer {
        Answer::Promised { accepted } => BallotStep::Promised { accepted },
        Answer::Accepted => BallotStep::Accepted,
        Answer::Refused { promised } => BallotStep::Refused { promised },
    }
}

/// The answer that a message contains. `None` if it is a question, or says that the voter has forgotten its votes.
pub(crate) fn answer_of(step: BallotStep) -> Option<Answer<Bytes>> {
    match step {
        BallotStep::Promised { accepted } => Some(Answer::Promised { accepted }),
        BallotStep::Accepted => Some(Answer::Accepted),
        BallotStep::Refused { promised } => Some(Answer::Refused { promised }),
        BallotStep::Prepare | BallotStep::Accept { .. } | BallotStep::Forgotten => None,
    }
}
