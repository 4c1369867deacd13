//! One attempt of a proposer to get a value decided.
//!
//! **Values of others.** If a voter has accepted a value, it may have been decided, and then the proposer must adopt it. But a voter that has
//! promised the proposer's ballot will never accept anything in an earlier one. So an earlier ballot can decide only if a majority of the voters
//! has accepted it or a later one, or has not answered. The proposer adopts the value of the latest such ballot. If there is none, it keeps its
//! own value. Otherwise a value that nobody wants any more could be decided long after its proposer has given up.
//!
//! After a decision, all later ballots have the decided value. So if the [contenders](Proposal::contenders) differ, nothing was decided, and the
//! caller may put its own value back. Otherwise proposers could take turns for ever between two values that most voters refuse.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::majority;
use crate::vote::{Answer, Ballot};

/// One attempt to get a value decided. The caller sends the questions and passes in the answers.
#[derive(Clone, Debug)]
pub struct Proposal<V> {
    ballot: Ballot,
    voters: BTreeSet<u64>,
    value: V,
    /// What the voters that have promised had accepted last, and in which ballot.
    accepted: BTreeMap<u64, (Ballot, V)>,
    contenders: Vec<V>,
    unheard: BTreeSet<u64>,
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
            accepted: BTreeMap::new(),
            contenders: Vec::new(),
            unheard: BTreeSet::new(),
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
            Answer::Promised { accepted } => self.accepted.extend(accepted.map(|accepted| (from, accepted))),
            Answer::Accepted => {}
        }
        self.agreed.insert(from);
        let has_majority = self.agreed.len() >= majority(self.voters.len());
        match self.phase {
            Phase::Accepting if has_majority => {
                self.phase = Phase::Over;
                Progress::Decided(self.value.clone())
            }
            Phase::Preparing
                if has_majority && (self.unanswered().next().is_none() || self.find_contenders().is_empty()) =>
            {
                self.stop_waiting()
            }
            _ => Progress::Waiting,
        }
    }

    /// Whether [`Proposal::stop_waiting`] would go on.
    pub fn may_stop_waiting(&self) -> bool {
        self.phase == Phase::Preparing && self.agreed.len() >= majority(self.voters.len())
    }

    /// Goes on with the answers that have arrived, if they suffice. A majority has promised, but the others could still show that the
    /// proposer need not adopt an accepted value. Call this if they do not answer soon.
    pub fn stop_waiting(&mut self) -> Progress<V> {
        if !self.may_stop_waiting() {
            return Progress::Waiting;
        }
        self.contenders = self.find_contenders().into_iter().cloned().collect();
        if let Some(value) = self.contenders.last() {
            self.value = value.clone();
        }
        self.unheard = self.unanswered().collect();
        self.phase = Phase::Accepting;
        self.agreed.clear();
        Progress::Accept(self.value.clone())
    }

    /// The voters that have not agreed in this phase.
    pub fn unanswered(&self) -> impl Iterator<Item = u64> + '_ {
        self.voters.difference(&self.agreed).copied()
    }

    /// After [`Progress::Accept`]: the votes back to the adopted one, the latest first. Empty if the proposer has kept its own value.
    pub fn contenders(&self) -> &[V] {
        &self.contenders
    }

    /// After [`Progress::Accept`]: the voters whose promises are missing. They may have accepted anything.
    pub fn unheard(&self) -> &BTreeSet<u64> {
        &self.unheard
    }

    /// Replaces the value of [`Progress::Accept`], before any voter has been asked to accept it.
    ///
    /// Unless the contenders differ, the replaced value may have been decided. The caller must then know that nobody has acted on it, or must
    /// make this one outrank it. From then on, different contenders no longer prove that the replaced value was not decided.
    pub fn overrule(&mut self, value: V) {
        self.value = value;
    }

    /// The votes from the latest one back to the latest ballot that may have decided. Call it only after a majority has promised.
    fn find_contenders(&self) -> Vec<&V> {
        let mut accepted: Vec<_> = self.accepted.values().collect();
        accepted.sort_by_key(|(ballot, _)| Reverse(*ballot));
        let needed = majority(self.voters.len()) - self.unanswered().count();
        let latest = accepted.get(..needed).unwrap_or_default();
        latest.iter().map(|(_, value)| value).collect()
    }
}
