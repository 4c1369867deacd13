//! Competing proposers, lost and repeated messages, restarts and lost disks never lead to two decisions.

use std::collections::{BTreeMap, BTreeSet};

use annulus_consensus::{Answer, Ballot, Progress, Proposal, Relearning, Vote};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

type Value = u64;

#[derive(Clone, Debug)]
enum Message {
    Prepare(Ballot),
    Accept(Ballot, Value),
    Answer(Ballot, Answer<Value>),
}

/// What a voter does after its disk was lost.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AfterLoss {
    Relearns,
    /// A planted bug: it votes with an empty disk.
    VotesAtOnce,
}

struct World {
    rng: StdRng,
    votes: BTreeMap<u64, Vote<Value>>,
    relearning: BTreeMap<u64, Relearning<Value>>,
    proposals: BTreeMap<u64, Proposal<Value>>,
    /// Messages with their receivers and senders.
    network: Vec<(u64, u64, Message)>,
    highest_round: u64,
    decided: BTreeSet<Value>,
    overruled: usize,
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = StdRng::seed_from_u64(seed);
        let voters = rng.random_range(2..=7);
        World {
            rng,
            votes: (0..voters).map(|voter| (voter, Vote::default())).collect(),
            relearning: BTreeMap::new(),
            proposals: BTreeMap::new(),
            network: Vec::new(),
            highest_round: 0,
            decided: BTreeSet::new(),
            overruled: 0,
        }
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.votes.keys().copied().collect()
    }

    fn any_voter(&mut self) -> u64 {
        self.rng.random_range(0..self.votes.len() as u64)
    }

    /// Rounds are sometimes too low, because proposers do not know of each other.
    fn new_ballot(&mut self) -> Ballot {
        self.highest_round += u64::from(self.rng.random_bool(0.7));
        Ballot {
            round: self.highest_round,
            nonce: self.rng.random(),
        }
    }

    fn ask(&mut self, from: u64, voters: &BTreeSet<u64>, message: &Message) {
        self.network
            .extend(voters.iter().map(|&voter| (voter, from, message.clone())));
    }

    fn propose(&mut self) {
        let (node, ballot) = (self.any_voter(), self.new_ballot());
        let proposal = Proposal::new(ballot, self.voters(), self.rng.random());
        self.ask(node, &self.voters(), &Message::Prepare(ballot));
        self.proposals.insert(node, proposal);
    }

    fn lose_disk(&mut self, after: AfterLoss) {
        // A second loss before the first voter has relearned may lose a decision. No protocol can prevent that.
        if !self.relearning.is_empty() {
            return;
        }
        let voter = self.any_voter();
        self.votes.insert(voter, Vote::default());
        self.proposals.remove(&voter);
        if after == AfterLoss::Relearns {
            self.relearn(voter);
        }
    }

    fn stop_waiting(&mut self) {
        let node = self.any_voter();
        let Some(proposal) = self.proposals.get_mut(&node) else {
            return;
        };
        if let Progress::Accept(value) = proposal.stop_waiting() {
            self.ask_to_accept(node, value);
        }
    }

    /// If the contenders differ, the proposer is free to choose.
    fn ask_to_accept(&mut self, node: u64, mut value: Value) {
        let proposal = self.proposals.get_mut(&node).unwrap();
        if proposal.contenders().iter().any(|other| *other != value) && self.rng.random() {
            value = self.rng.random();
            proposal.overrule(value);
            self.overruled += 1;
        }
        let ballot = proposal.ballot();
        self.ask(node, &self.voters(), &Message::Accept(ballot, value));
    }

    fn relearn(&mut self, voter: u64) {
        let ballot = self.new_ballot();
        let relearning = Relearning::new(ballot, &self.voters(), voter).expect("there are other voters");
        self.ask(voter, relearning.others(), &Message::Prepare(ballot));
        self.relearning.insert(voter, relearning);
    }

    fn deliver(&mut self) {
        if self.network.is_empty() {
            return;
        }
        let index = self.rng.random_range(0..self.network.len());
        let is_repeated = self.rng.random_bool(0.1);
        let (to, from, message) = if is_repeated {
            self.network[index].clone()
        } else {
            self.network.swap_remove(index)
        };
        match message {
            Message::Answer(ballot, answer) => self.on_answer(to, from, ballot, answer),
            Message::Prepare(_) | Message::Accept(..) if self.relearning.contains_key(&to) => {}
            Message::Prepare(ballot) => {
                let answer = self.votes.get_mut(&to).unwrap().prepare(ballot);
                self.network.push((from, to, Message::Answer(ballot, answer)));
            }
            Message::Accept(ballot, value) => {
                let answer = self.votes.get_mut(&to).unwrap().accept(ballot, value);
                self.network.push((from, to, Message::Answer(ballot, answer)));
            }
        }
    }

    fn on_answer(&mut self, to: u64, from: u64, ballot: Ballot, answer: Answer<Value>) {
        if let Some(relearning) = self.relearning.get_mut(&to)
            && relearning.ballot() == ballot
        {
            let is_refused = matches!(answer, Answer::Refused { .. });
            if let Some(vote) = relearning.on_answer(from, answer.clone()) {
                self.relearning.remove(&to);
                self.votes.insert(to, vote);
            } else if is_refused {
                self.highest_round += 1;
                self.relearn(to);
            }
        }
        let Some(proposal) = self
            .proposals
            .get_mut(&to)
            .filter(|proposal| proposal.ballot() == ballot)
        else {
            return;
        };
        match proposal.on_answer(from, answer) {
            Progress::Accept(value) => self.ask_to_accept(to, value),
            Progress::Decided(value) => _ = self.decided.insert(value),
            Progress::Outbid(promised) => self.highest_round = self.highest_round.max(promised.round),
            Progress::Waiting => {}
        }
    }
}

fn run(seed: u64, after: AfterLoss) -> World {
    let mut world = World::new(seed);
    for _ in 0..400 {
        match world.rng.random_range(0..100) {
            0..3 => world.propose(),
            3 => world.lose_disk(after),
            8..12 => world.stop_waiting(),
            4..8 if !world.network.is_empty() => {
                let lost = world.rng.random_range(0..world.network.len());
                world.network.swap_remove(lost);
            }
            _ => world.deliver(),
        }
    }
    world
}

#[test]
fn at_most_one_value_is_decided() {
    let (mut decisions, mut overruled) = (0, 0);
    for seed in 0..20_000 {
        let world = run(seed, AfterLoss::Relearns);
        assert!(
            world.decided.len() <= 1,
            "seed {seed} decided {} values",
            world.decided.len()
        );
        decisions += world.decided.len();
        overruled += world.overruled;
    }
    assert!(overruled > 20, "only {overruled} proposers met different contenders");
    assert!(decisions > 5_000, "only {decisions} runs decided anything");
}

#[test]
fn a_voter_that_forgets_its_votes_is_caught() {
    let breaks = |seed| run(seed, AfterLoss::VotesAtOnce).decided.len() > 1;
    assert!((0..20_000).any(breaks), "the planted bug was not found");
}

#[test]
fn a_single_proposer_succeeds_with_a_majority() {
    let mut votes = [Vote::default(), Vote::default(), Vote::default()];
    let old = Ballot { round: 3, nonce: 1 };
    votes[1].accept(old, 7);
    let ballot = Ballot { round: 4, nonce: 2 };
    let mut proposal = Proposal::new(ballot, [0, 1, 2].into(), 9);
    assert_eq!(proposal.on_answer(0, votes[0].prepare(ballot)), Progress::Waiting);
    assert_eq!(proposal.on_answer(1, votes[1].prepare(ballot)), Progress::Waiting);
    assert_eq!(
        proposal.stop_waiting(),
        Progress::Accept(7),
        "it may have been decided already"
    );
}

#[test]
fn a_value_that_was_not_decided_is_given_up() {
    let mut votes = [Vote::default(), Vote::default(), Vote::default()];
    votes[1].accept(Ballot { round: 3, nonce: 1 }, 7);
    let ballot = Ballot { round: 4, nonce: 2 };
    let mut proposal = Proposal::new(ballot, [0, 1, 2].into(), 9);
    assert_eq!(proposal.on_answer(1, votes[1].prepare(ballot)), Progress::Waiting);
    assert_eq!(proposal.on_answer(0, votes[0].prepare(ballot)), Progress::Waiting);
    assert_eq!(proposal.on_answer(2, votes[2].prepare(ballot)), Progress::Accept(9));
}

/// The later value may be one that the other voters refuse for good.
#[test]
fn a_later_value_of_a_minority_gives_way_to_one_that_may_have_been_decided() {
    let ballot = |round| Ballot { round, nonce: 0 };
    let promise = |round, value| Answer::Promised {
        accepted: Some((ballot(round), value)),
    };
    let mut proposal = Proposal::new(ballot(3), BTreeSet::from([1, 2, 3]), "own");
    assert_eq!(proposal.on_answer(1, promise(2, "later")), Progress::Waiting);
    assert_eq!(proposal.on_answer(2, promise(1, "earlier")), Progress::Waiting);
    assert_eq!(proposal.clone().stop_waiting(), Progress::Accept("later"));
    assert_eq!(
        proposal.on_answer(3, Answer::Promised { accepted: None }),
        Progress::Accept("earlier")
    );
    assert_eq!(proposal.contenders(), ["later", "earlier"]);
}

#[test]
fn later_proposers_adopt_a_value_that_has_overruled_another() {
    let ballot = |round| Ballot { round, nonce: 0 };
    let mut votes = [Vote::default(), Vote::default(), Vote::default()];
    votes.iter_mut().for_each(|vote| _ = vote.accept(ballot(1), "end"));
    let prepare = |votes: &mut [Vote<_>], round, voters: [u64; 2]| {
        let mut proposal = Proposal::new(ballot(round), [0, 1, 2].into(), "own");
        for voter in voters {
            proposal.on_answer(voter, votes[voter as usize].prepare(ballot(round)));
        }
        (proposal.stop_waiting(), proposal)
    };
    let (progress, mut proposal) = prepare(&mut votes, 2, [0, 1]);
    assert_eq!(progress, Progress::Accept("end"));
    proposal.overrule("loss");
    let answers = [0, 1].map(|voter| proposal.on_answer(voter, votes[voter as usize].accept(ballot(2), "loss")));
    assert_eq!(answers, [Progress::Waiting, Progress::Decided("loss")]);
    assert_eq!(prepare(&mut votes, 3, [1, 2]).0, Progress::Accept("loss"));
}
