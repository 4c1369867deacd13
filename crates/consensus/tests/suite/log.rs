//! Replicas of one log on a network that loses, repeats and reorders messages, with disks that lose what is not synced.

use std::collections::BTreeMap;

use annulus_consensus::log::{Entry, Envelope, Member, OldCopy, Point, Replica, State, Step, Wanted};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

#[derive(Clone)]
struct Disk {
    state: State,
    entries: BTreeMap<u64, Entry>,
}

struct Node {
    replica: Replica,
    written: Disk,
    synced: Disk,
    awaits_sync: Option<u64>,
}

impl Node {
    fn open(disk: Disk) -> Node {
        let replica = Replica::open(disk.state.clone(), disk.entries.values().cloned().collect()).unwrap();
        Node {
            replica,
            written: disk.clone(),
            synced: disk,
            awaits_sync: None,
        }
    }

    fn with(state: State) -> Node {
        Node::open(Disk {
            state,
            entries: BTreeMap::new(),
        })
    }
}

/// Nodes 0 to 2 are the founders, and 3 and 4 are empty.
struct Log {
    nodes: Vec<Node>,
    wire: Vec<(usize, usize, Envelope)>,
    /// What any replica has applied.
    decided: BTreeMap<u64, (Point, Bytes)>,
    epoch: u64,
}

impl Log {
    fn new() -> Log {
        let founders: Vec<Member> = (0..3).map(|node| Member { node, id: 10 + node }).collect();
        let state = |node: u64| {
            if node < 3 {
                State::founding(10 + node, founders.clone())
            } else {
                State::empty(10 + node)
            }
        };
        Log {
            nodes: (0..5).map(state).map(Node::with).collect(),
            wire: Vec::new(),
            decided: BTreeMap::new(),
            epoch: 1,
        }
    }

    fn led_by_first() -> Log {
        let mut log = Log::new();
        log.act(0, Replica::campaign);
        log.settle();
        assert!(log.nodes[0].replica.is_established());
        log
    }

    fn act<T>(&mut self, at: usize, act: impl FnOnce(&mut Replica) -> T) -> T {
        let node = &mut self.nodes[at];
        let result = act(&mut node.replica);
        while node.replica.has_ready() {
            let ready = node.replica.ready(Bytes::new);
            let replaced = if ready.restored.is_some() {
                Some(0)
            } else {
                ready.appended.first().map(|(index, _)| *index)
            };
            node.written
                .entries
                .retain(|index, _| replaced.is_none_or(|first| *index < first));
            node.written.entries.extend(ready.appended);
            node.written.state = node.replica.state().clone();
            node.written
                .entries
                .retain(|index, _| *index > node.written.state.dropped.index);
            node.awaits_sync = ready.awaits_sync.or(node.awaits_sync);
            for entry in ready.committed {
                let decided = self
                    .decided
                    .entry(entry.at.index)
                    .or_insert((entry.at, entry.data.clone()));
                assert_eq!(
                    *decided,
                    (entry.at, entry.data),
                    "two replicas have applied different entries"
                );
            }
            self.wire.extend(
                ready
                    .messages
                    .into_iter()
                    .map(|(to, envelope)| (at, to as usize, envelope)),
            );
        }
        result
    }

    fn sync(&mut self, at: usize) {
        let node = &mut self.nodes[at];
        node.synced = node.written.clone();
        if let Some(number) = node.awaits_sync.take() {
            self.act(at, |replica| replica.on_durable(number));
        }
    }

    fn deliver(&mut self, (from, to, envelope): (usize, usize, Envelope)) {
        self.act(to, |replica| replica.receive(from as u64, envelope)).unwrap();
    }

    fn settle(&mut self) {
        while !self.wire.is_empty() || self.nodes.iter().any(|node| node.awaits_sync.is_some()) {
            (0..5).for_each(|at| self.sync(at));
            std::mem::take(&mut self.wire)
                .into_iter()
                .for_each(|flight| self.deliver(flight));
        }
    }

    fn reconfigure(&mut self, at: usize, voters: &[u64]) {
        let wanted = Wanted {
            epoch: self.epoch,
            voters: voters.to_vec(),
            holders: (0..5).collect(),
            needs_epoch: false,
        };
        self.act(at, |replica| replica.reconfigure(&wanted, |_| true));
    }

    fn voters(&self, at: usize) -> Vec<u64> {
        self.nodes[at]
            .replica
            .config()
            .voters
            .iter()
            .map(|voter| voter.id)
            .collect()
    }
}

#[test]
fn replicas_agree_through_power_losses_and_moves() {
    let mut decided = 0;
    for seed in 0..150 {
        let (mut log, rng, mut voters) = (Log::new(), &mut StdRng::seed_from_u64(seed), vec![0, 1, 2]);
        // For each node: a round of reads, its term, and what was decided when it began.
        let mut reads = [None; 5];
        for step in 0..3000_u32 {
            let at = rng.random_range(0..5);
            match rng.random_range(0..200) {
                0 => log.nodes[at] = Node::open(log.nodes[at].synced.clone()),
                1 => {
                    (log.epoch, voters) = (
                        log.epoch + 1,
                        (0..5).filter(|node| *node == at as u64 || rng.random()).collect(),
                    )
                }
                2..4 => log.act(at, Replica::campaign),
                4..6 => log.act(at, |replica| replica.ask_to_lead(rng.random_range(0..5))),
                6..16 => log.reconfigure(at, &voters),
                16..26 => _ = log.act(at, |replica| replica.propose(step.to_string().into())),
                26..32 => log.act(at, |replica| replica.announce(500, |_| true)),
                32..38 => log.act(at, |replica| {
                    replica.repeat_snapshots();
                    replica.cancel_handover();
                    replica.ping();
                }),
                38..44 if log.nodes[at].replica.is_established() => {
                    let replica = &log.nodes[at].replica;
                    reads[at] = Some((
                        replica.next_round(),
                        replica.term(),
                        replica.last().index,
                        log.decided.keys().last().copied(),
                    ));
                    log.act(at, Replica::begin_round);
                }
                44..90 => log.sync(at),
                _ if log.wire.is_empty() => {}
                fate => {
                    let flight = log.wire.remove(rng.random_range(0..log.wire.len().min(4)));
                    log.wire.extend((fate < 93).then(|| flight.clone()));
                    if fate < 197 {
                        log.deliver(flight);
                    }
                }
            }
            for (read, Node { replica, .. }) in reads.iter().zip(&log.nodes) {
                if let Some((round, term, last, decided)) = *read
                    && replica.is_leader()
                    && replica.term() == term
                    && replica.confirmed_round() >= round
                {
                    assert!(decided <= Some(last), "seed {seed}: an outdated read was confirmed");
                }
            }
        }
        decided += log.decided.len();
    }
    assert!(decided > 2000, "only {decided} entries were decided");
}

#[test]
fn leader_that_leaves_hands_over_before_the_change_ends() {
    let mut log = Log::led_by_first();
    for _ in 0..6 {
        log.reconfigure(0, &[2, 3, 4]);
        log.settle();
    }
    assert!(log.nodes[0].replica.config().is_joint());
    log.act(3, |replica| replica.ask_to_lead(0));
    log.settle();
    log.reconfigure(3, &[2, 3, 4]);
    log.settle();
    assert_eq!(log.voters(0), [12, 13, 14]);
    assert!(!log.nodes[0].replica.is_leader() && !log.nodes[0].replica.config().votes(10));
}

/// An idle leader sends nothing, so no answer tells it of the later term.
#[test]
fn leader_steps_down_for_a_successor_whose_election_has_failed() {
    let mut log = Log::led_by_first();
    log.act(1, |replica| replica.ask_to_lead(0));
    while log.nodes[1].replica.term() == log.nodes[0].replica.term() {
        let flight = log.wire.remove(0);
        log.deliver(flight);
    }
    log.sync(1);
    log.wire.clear();
    log.act(1, |replica| replica.ask_to_lead(0));
    log.settle();
    assert!(!log.nodes[0].replica.is_leader());
    log.act(1, Replica::campaign);
    log.settle();
    assert!(log.nodes[1].replica.is_established());
}

#[test]
fn late_answer_confirms_no_later_read() {
    let mut log = Log::led_by_first();
    log.act(0, Replica::begin_round);
    std::mem::take(&mut log.wire)
        .into_iter()
        .for_each(|flight| log.deliver(flight));
    let answers = log.wire.clone();
    log.settle();
    let round = log.nodes[0].replica.next_round();
    log.act(0, Replica::begin_round);
    answers.into_iter().for_each(|flight| log.deliver(flight));
    assert_eq!(log.nodes[0].replica.confirmed_round(), round - 1);
}

#[test]
fn old_copy_is_noticed_and_returns_under_a_new_id() {
    let mut log = Log::led_by_first();
    let old = log.nodes[1].synced.clone();
    log.act(0, |replica| replica.propose("a".into())).unwrap();
    log.settle();
    log.nodes[1] = Node::open(old);
    log.act(0, Replica::ping);
    let (.., heartbeat) = log.wire.drain(..).find(|(_, to, _)| *to == 1).unwrap();
    assert_eq!(log.nodes[1].replica.receive(0, heartbeat), Err(OldCopy));
    log.act(1, |replica| {
        *replica = replica.renamed(99);
        replica.offer_to(0);
    });
    for _ in 0..6 {
        log.settle();
        log.reconfigure(0, &[0, 1, 2]);
    }
    assert_eq!(log.voters(1), [10, 99, 12]);
}

#[test]
fn voters_move_to_those_that_are_not_lost() {
    let mut log = Log::led_by_first();
    let wanted = Wanted {
        epoch: 1,
        voters: vec![0, 2],
        holders: vec![0, 1],
        needs_epoch: true,
    };
    for _ in 0..3 {
        log.act(0, |replica| replica.reconfigure(&wanted, |node| node != 2));
        log.settle();
    }
    assert!(log.nodes[0].replica.config().has_reached(&wanted));
}

#[test]
fn both_sides_notice_that_a_leader_lacks_a_committed_entry() {
    let mut log = Log::led_by_first();
    log.act(0, |replica| replica.propose(Bytes::from_static(b"x")));
    log.settle();
    let (term, last) = (log.nodes[0].replica.term(), log.nodes[0].replica.last());
    log.act(1, |replica| replica.on_committed(last, 0));
    let after = Point { term: term + 1, ..last };
    let append = Envelope {
        from: 12,
        to: 11,
        term: term + 1,
        step: Step::Append {
            after,
            entries: Vec::new(),
            commit: 0,
        },
    };
    let appended = Envelope {
        from: 11,
        to: 10,
        term,
        step: Step::Appended(last.index + 1),
    };
    for (from, to, envelope) in [(2, 1, append), (1, 0, appended)] {
        assert!(!log.nodes[to].replica.has_diverged());
        log.deliver((from, to, envelope));
        assert!(log.nodes[to].replica.has_diverged());
    }
}

#[test]
fn second_change_waits_for_the_first() {
    let mut log = Log::led_by_first();
    log.reconfigure(0, &[0, 1, 3]);
    log.settle();
    log.reconfigure(0, &[0, 1, 3]);
    let last = log.nodes[0].replica.last();
    log.reconfigure(0, &[0, 1, 4]);
    assert_eq!(log.nodes[0].replica.last(), last);
}

#[test]
fn nonsense_from_a_peer_causes_no_panic() {
    let numbers = [0, 1, 2, 3, 1000, u64::MAX];
    for (term, a, b) in numbers
        .into_iter()
        .flat_map(|term| numbers.into_iter().flat_map(move |a| numbers.map(|b| (term, a, b))))
    {
        let point = Point { term: a, index: b };
        let entries = vec![Entry {
            term: a,
            is_config: b == 3,
            data: "x".into(),
        }];
        let steps = [
            Step::Append {
                after: point,
                entries,
                commit: b,
            },
            Step::Appended(a),
            Step::Rejected { after: a, hint: point },
            Step::Heartbeat { commit: a, round: b },
            Step::Committed { commit: a, released: b },
            Step::Campaign {
                is_trial: false,
                last: point,
                commit: point,
            },
            Step::Vote {
                is_trial: true,
                is_granted: false,
                commit: point,
            },
            Step::TakeOver,
        ];
        for (step, to) in steps.into_iter().flat_map(|step| [(step.clone(), 0), (step, 2)]) {
            let envelope = Envelope {
                from: 11,
                to: 10 + to as u64,
                term,
                step,
            };
            let _ = Log::led_by_first().act(to, |replica| replica.receive(1, envelope));
        }
    }
}
