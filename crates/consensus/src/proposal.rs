//! One attempt of a proposer to get a value decided.
//!
//! **Values of others.** If a voter has accepted a value, it may have been decided, and then the proposer must adopt it. But if a voter has
//! promised the proposer's ballot `B` and had accepted nothing, it will never accept anything in an earlier ballot. So if fewer than a
//! majority of the voters are left without these, no earlier ballot has decided anything, and none will. Then the proposer keeps its own
//! value. Otherwise a value that nobody wants any more could be decided long after its proposer has given up.

use std::collections::BTreeSet;

use crate::majority;
use crate::vote::{Answer, Ballot};

/// One attempt to get a value decided. The caller sends the questions and passes in the answers.
#[derive(Clone, Debug)]
pub struct Proposal<V> {
    ballot: Ballot,
    voters: BTreeSet<u64>,
    value: V,
    /// Among the values that the voters had accepted, the one with the latest ballot.
    accepted: Option<(Ballot, V)>,
    /// The voters that had accepted nothing.
    free: BTreeSet<u64>,
    phase: Phase,
    /// The voters that have agreed in this phase.
    agreed: BTreeSet<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Preparing,
    Accepting,
    Over,
}

/// What follows from an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress<V> {
    /// More answers are needed.
    Waiting,
    /// Ask all voters to accept this value. It may be that of another proposer.
    Accept(V),
    /// This value is decided. It may be that of another proposer.
    Decided(V),
    /// A voter has promised this later ballot, so the attempt has failed. To try again, use a higher round.
    Outbid(Ballot),
}

impl<V: Clone> Proposal<V> {
    /// Begins an attempt. The caller then asks all voters for a promise. `ballot` must never have been used.
    pub fn new(ballot: Ballot, voters: BTreeSet<u64>, value: V) -> Proposal<V> {
        Proposal {
            ballot,
            voters,
            value,
            accepted: None,
            free: BTreeSet::new(),
            phase: Phase::Preparing,
            agreed: BTreeSet::new(),
        }
    }

    /// The attempt's ballot.
    pub fn ballot(&self) -> Ballot {
        self.ballot
    }

    /// The voters.
    pub fn voters(&self) -> &BTreeSet<u64> {
        &self.voters
    }

    /// Processes a voter's answer to this ballot. Answers may be late or repeated.
    pub fn on_answer(&mut self, from: u64, answer: Answer<V>) -> Progress<V> {
        let is_expected = match (&answer, self.phase) {
            (_, Phase::Over) => false,
            (Answer::Promised { .. }, phase) => phase == Phase::Preparing,
            (Answer::Accepted, phase) => phase == Phase::Accepting,
            (Answer::Refused { .. }, _) => true,
        };
        if !is_expected || !self.voters.contains(&from) {
            return Progress::Waiting;
        }
        match answer {
            Answer::Refused { promised } => {
                self.phase = Phase::Over;
                return Progress::Outbid(promised);
            }
            Answer::Promised {
                accepted: Some((ballot, value)),
            } => {
                let is_later = self.accepted.as_ref().is_none_or(|(latest, _)| *latest < ballot);
                if is_later {
                    self.accepted = Some((ballot, value));
                }
            }
            Answer::Promised { accepted: None } => _ = self.free.insert(from),
            Answer::Accepted => {}
        }
        self.agreed.insert(from);
        let has_majority = self.agreed.len() >= majority(self.voters.len());
        match self.phase {
            Phase::Accepting if has_majority => {
                self.phase = Phase::Over;
                Progress::Decided(self.value.clone())
            }
            Phase::Preparing if has_majority => {
                let may_be_decided = self.voters.len() - self.free.len() >= majority(self.voters.len());
                if self.accepted.is_none() || !may_be_decided {
                    self.accept()
                } else if self.agreed.len() == self.voters.len() {
                    self.stop_waiting()
                } else {
                    Progress::Waiting
                }
            }
            _ => Progress::Waiting,
        }
    }

    /// Goes on with the answers that have arrived, if they suffice. A majority has promised, but the others could still show that the
    /// proposer need not adopt an accepted value. Call this if they do not answer soon.
    pub fn stop_waiting(&mut self) -> Progress<V> {
        if self.phase != Phase::Preparing || self.agreed.len() < majority(self.voters.len()) {
            return Progress::Waiting;
        }
        if let Some((_, value)) = self.accepted.take() {
            self.value = value;
        }
        self.accept()
    }

    /// Replaces the value of [`Progress::Accept`], before any voter has been asked to accept it.
    ///
    /// The replaced value may have been decided. So the caller must know that nobody has acted on it, or must make this one outrank it.
    pub fn overrule(&mut self, value: V) {
        self.value = value;
    }

    fn accept(&mut self) -> Progress<V> {
        self.phase = Phase::Accepting;
        self.agreed.clear();
        Progress::Accept(self.value.clone())
    }
}
