//! Read and write rounds agree with a simple count of who answered, whatever the order of answers and failures.

use std::collections::BTreeSet;

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_coordinator::{
    Level, Mode, Participants, Quorum, ReadRound, ReadStep, ReadVerdict, Verdict, WriteRound, WriteStep,
};
use annulus_ring::NodeId;
use proptest::prelude::*;

const ME: NodeId = NodeId(1);

fn nodes(count: u64) -> Vec<NodeId> {
    (1..=count).map(NodeId).collect()
}

fn object(node: u64, counter: u64) -> Object {
    let dot = Dot {
        actor: Actor { node, incarnation: 1 },
        counter,
    };
    let version = Version::new(
        vec![counter as u8].into(),
        None,
        Vec::new(),
        Timestamp {
            millis: counter,
            logical: 0,
        },
        None,
    );
    Object::default().write(
        dot,
        Some(version),
        Some(&CausalContext::new()),
        ConflictPolicy::Siblings,
    )
}

#[derive(Clone, Debug)]
enum Event {
    Answer(usize),
    Fail(usize),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let event =
        (any::<bool>(), 0usize..8).prop_map(|(answer, who)| if answer { Event::Answer(who) } else { Event::Fail(who) });
    proptest::collection::vec(event, 0..24)
}

proptest! {
    #[test]
    fn prop_quorum_matches_a_simple_count(owners in 1u64..=5, required in 1u8..=5, events in events()) {
        let owners = nodes(owners);
        prop_assume!(usize::from(required) <= owners.len());
        let mut quorum = Quorum::new(&owners, required);
        owners.iter().for_each(|&owner| quorum.ask(owner, owner));
        let (mut answered, mut failed) = (BTreeSet::new(), BTreeSet::new());
        for event in events {
            match event {
                Event::Answer(who) => {
                    let who = NodeId(who as u64 + 1);
                    quorum.answer(who);
                    if owners.contains(&who) && !failed.contains(&who) {
                        answered.insert(who);
                    }
                }
                Event::Fail(who) => {
                    let who = NodeId(who as u64 + 1);
                    quorum.fail(who);
                    if owners.contains(&who) && !answered.contains(&who) {
                        failed.insert(who);
                    }
                }
            }
            let naive = if answered.len() >= usize::from(required) {
                Verdict::Met
            } else if owners.len() - failed.len() < usize::from(required) {
                Verdict::Unreachable
            } else {
                Verdict::Pending
            };
            prop_assert_eq!(quorum.verdict(), naive);
            prop_assert_eq!(usize::from(quorum.answered()), answered.len());
        }
    }

    #[test]
    fn prop_every_silent_owner_can_get_the_write_later(
        reachable in proptest::collection::vec(any::<bool>(), 2..=5),
        fallbacks in 0u64..=3,
        sloppy in any::<bool>(),
        me_is_owner in any::<bool>(),
        events in events(),
    ) {
        let me = if me_is_owner { ME } else { NodeId(100) };
        let owners = nodes(reachable.len() as u64);
        let reachable: Vec<bool> =
            owners.iter().zip(&reachable).map(|(&owner, &reachable)| owner == me || (reachable && me_is_owner)).collect();
        let fallbacks: Vec<NodeId> = (0..fallbacks).map(|number| NodeId(200 + number)).collect();
        let who = Participants { me, owners: &owners, reachable: &reachable, fallbacks: &fallbacks, is_beside_owner: false, further: &[], remote: &[] };
        let mode = if sloppy { Mode::Sloppy } else { Mode::Strict };
        let mut steps = Vec::new();
        let mut round = WriteRound::start(&who, 1, mode, &mut steps);
        if me_is_owner {
            round.on_answer(me);
        }
        let everybody: Vec<NodeId> = owners.iter().chain(&fallbacks).copied().collect();
        let (mut answered, mut dead) = (BTreeSet::new(), BTreeSet::new());
        for event in events {
            let (Event::Answer(place) | Event::Fail(place)) = &event;
            let node = everybody[place % everybody.len()];
            if node == me || !round.quorum().holds(node) || answered.contains(&node) || dead.contains(&node) {
                continue;
            }
            match event {
                Event::Answer(_) => {
                    answered.insert(node);
                    round.on_answer(node);
                }
                Event::Fail(_) => {
                    dead.insert(node);
                    round.on_failure(node, &mut steps);
                }
            }
        }
        round.on_deadline(&mut steps);
        let mut kept: Vec<NodeId> = Vec::new();
        for step in &steps {
            match *step {
                WriteStep::KeepHint { owner } => kept.push(owner),
                // A strict write does not wait for its hints.
                WriteStep::SendHint { to, owner } if answered.contains(&to) || mode == Mode::Strict => kept.push(owner),
                _ => {}
            }
        }
        kept.sort();
        let without: Vec<NodeId> =
            owners.iter().copied().filter(|&owner| owner != me && !answered.contains(&owner)).collect();
        // If the coordinator is an owner, all others can get the write from its log.
        for owner in without.iter().filter(|_| !me_is_owner) {
            prop_assert!(kept.contains(owner), "{owner:?} has no hint: {steps:?}");
        }
        let keeps = steps.iter().any(|step| matches!(step, WriteStep::KeepHint { .. }));
        prop_assert!(!(me_is_owner && keeps), "an owner stored a hint: {steps:?}");
        kept.dedup();
        prop_assert!(kept.iter().all(|owner| without.contains(owner)), "a hint for an owner that answered: {steps:?}");
        prop_assert!(mode == Mode::Sloppy || round.quorum().fallbacks() == 0, "a fallback counted in a strict write");
    }

    #[test]
    fn prop_empty_read_needs_enough_owners(
        reachable in proptest::collection::vec(any::<bool>(), 3),
        required in 1u8..=3,
        sloppy in any::<bool>(),
    ) {
        let owners = nodes(3);
        let reachable = [true, reachable[1], reachable[2]];
        let who = Participants { me: ME, owners: &owners, reachable: &reachable, fallbacks: &[NodeId(9)], is_beside_owner: false, further: &[], remote: &[] };
        let mode = if sloppy { Mode::Sloppy } else { Mode::Strict };
        let mut steps = Vec::new();
        let mut round = ReadRound::start(&who, required, mode, ConflictPolicy::Siblings, Some(Object::default()), CausalContext::new(), &mut steps);
        let mut answered = 1;
        while let Some(step) = steps.pop() {
            match step {
                ReadStep::Ask { owner } => {
                    prop_assert!(reachable[owner.0 as usize - 1], "asked an unreachable owner");
                    answered += 1;
                    round.on_same(owner, &mut steps);
                }
                ReadStep::AskHints { fallback } => round.on_hints(fallback, Object::default(), &mut steps),
                ReadStep::AskWhole { owner } => prop_assert!(false, "{owner} was asked again without need"),
            }
        }
        let expected = if answered >= required { ReadVerdict::Met } else { ReadVerdict::Unreachable };
        prop_assert_eq!(round.verdict(0), expected);
    }
}

#[test]
fn unreachable_level_is_none() {
    assert_eq!(Level::Quorum.required(3), Some(2));
    assert_eq!(Level::Quorum.required(4), Some(3));
    assert_eq!(Level::All.required(2), Some(2));
    assert_eq!(Level::Count(0).required(3), None);
    assert_eq!(Level::Count(4).required(3), None);
}

#[test]
fn write_without_enough_nodes_fails_immediately() {
    let owners = nodes(3);
    let who = Participants {
        me: ME,
        owners: &owners,
        reachable: &[true, false, false],
        fallbacks: &[],
        is_beside_owner: false,
        further: &[],
        remote: &[],
    };
    let round = WriteRound::start(&who, 2, Mode::Sloppy, &mut Vec::new());
    assert_eq!(round.verdict(), Verdict::Unreachable);
}

#[test]
fn fallback_replaces_an_owner_that_fails() {
    let owners = nodes(3);
    let fallback = NodeId(4);
    let who = Participants {
        me: ME,
        owners: &owners,
        reachable: &[true, true, true],
        fallbacks: &[fallback],
        is_beside_owner: false,
        further: &[],
        remote: &[],
    };
    let mut steps = Vec::new();
    let mut round = WriteRound::start(&who, 3, Mode::Sloppy, &mut steps);
    round.on_answer(ME);
    round.on_answer(NodeId(2));
    steps.clear();
    round.on_failure(NodeId(3), &mut steps);
    assert_eq!(
        steps,
        [WriteStep::SendHint {
            to: fallback,
            owner: NodeId(3)
        }]
    );
    assert_eq!(round.verdict(), Verdict::Pending);
    round.on_answer(fallback);
    assert_eq!((round.verdict(), round.quorum().fallbacks()), (Verdict::Met, 1));
}

#[test]
fn empty_replica_is_repaired() {
    let owners = nodes(3);
    let who = Participants {
        me: ME,
        owners: &owners,
        reachable: &[true, true, true],
        fallbacks: &[],
        is_beside_owner: false,
        further: &[],
        remote: &[],
    };
    let mut steps = Vec::new();
    let mut round = ReadRound::start(
        &who,
        3,
        Mode::Strict,
        ConflictPolicy::Siblings,
        Some(Object::default()),
        CausalContext::new(),
        &mut steps,
    );
    steps.clear();
    round.on_same(NodeId(2), &mut steps);
    round.on_object(NodeId(3), object(3, 1), &mut steps);
    assert_eq!(steps, [ReadStep::AskWhole { owner: NodeId(2) }]);
    round.on_object(NodeId(2), Object::default(), &mut steps);
    assert_eq!(round.verdict(0), ReadVerdict::Met);
    assert_eq!(round.stale(), [ME, NodeId(2)]);
}

#[test]
fn delete_wins_over_a_stale_replica() {
    let owners = nodes(3);
    let who = Participants {
        me: ME,
        owners: &owners,
        reachable: &[true, true, true],
        fallbacks: &[],
        is_beside_owner: false,
        further: &[],
        remote: &[],
    };
    let mut steps = Vec::new();
    let nothing = Some(Object::default());
    let mut round = ReadRound::start(
        &who,
        3,
        Mode::Strict,
        ConflictPolicy::Siblings,
        nothing,
        CausalContext::new(),
        &mut steps,
    );
    let old = object(3, 1);
    let seen: CausalContext = old.dots().collect();
    round.on_same(NodeId(2), &mut steps);
    round.on_object(NodeId(3), old, &mut steps);
    assert_eq!(
        round.verdict(0),
        ReadVerdict::Pending,
        "node 2 may have seen the version of node 3 deleted"
    );
    round.on_object(NodeId(2), Object::new(Vec::new(), seen), &mut steps);
    assert_eq!(round.verdict(0), ReadVerdict::Met);
    assert_eq!(round.merged().versions(), []);
    assert_eq!(round.stale(), [NodeId(3)]);
}

#[test]
fn slow_owner_causes_another_to_be_asked() {
    let owners = nodes(3);
    let who = Participants {
        me: ME,
        owners: &owners,
        reachable: &[true, true, true],
        fallbacks: &[],
        is_beside_owner: false,
        further: &[],
        remote: &[],
    };
    let mut steps = Vec::new();
    let mut round = ReadRound::start(
        &who,
        2,
        Mode::Strict,
        ConflictPolicy::Siblings,
        Some(object(1, 1)),
        CausalContext::new(),
        &mut steps,
    );
    assert_eq!(steps, [ReadStep::Ask { owner: NodeId(2) }]);
    steps.clear();
    round.on_slow(&mut steps);
    assert_eq!(steps, [ReadStep::Ask { owner: NodeId(3) }]);
    round.on_same(NodeId(3), &mut steps);
    assert_eq!(round.verdict(0), ReadVerdict::Met);
}

#[test]
fn sloppy_read_with_one_owner_uses_hints() {
    let owners = nodes(3);
    let who = Participants {
        me: ME,
        owners: &owners,
        reachable: &[true, false, false],
        fallbacks: &[NodeId(4), NodeId(5)],
        is_beside_owner: false,
        further: &[],
        remote: &[],
    };
    let mut steps = Vec::new();
    let mut round = ReadRound::start(
        &who,
        2,
        Mode::Sloppy,
        ConflictPolicy::Siblings,
        Some(Object::default()),
        CausalContext::new(),
        &mut steps,
    );
    assert_eq!(steps.len(), 2);
    assert_eq!(round.verdict(0), ReadVerdict::Pending);
    round.on_hints(NodeId(4), object(4, 1), &mut steps);
    round.on_hints(NodeId(5), Object::default(), &mut steps);
    assert_eq!(round.verdict(0), ReadVerdict::Thin);
    assert_eq!(round.merged().versions().len(), 1);
}

#[test]
fn unconfirmed_owner_counts_only_for_sloppy_reads_short_of_answers() {
    let owners = nodes(3);
    let who = |reachable| Participants {
        me: ME,
        owners: &owners,
        reachable,
        fallbacks: &[],
        is_beside_owner: false,
        further: &[],
        remote: &[],
    };
    let start = |who: &Participants<'_>, mode, steps: &mut Vec<ReadStep>| {
        let local = Some(Object::default());
        let mut round = ReadRound::start(
            who,
            2,
            mode,
            ConflictPolicy::Siblings,
            local,
            CausalContext::new(),
            steps,
        );
        steps.clear();
        round.on_unconfirmed(NodeId(2), object(2, 1), steps);
        round
    };
    let mut steps = Vec::new();
    let round = start(&who(&[true; 3]), Mode::Sloppy, &mut steps);
    assert_eq!(
        (round.verdict(0), &steps[..]),
        (ReadVerdict::Pending, &[ReadStep::Ask { owner: NodeId(3) }][..])
    );
    let round = start(&who(&[true, true, false]), Mode::Sloppy, &mut steps);
    assert_eq!((round.verdict(0), round.unconfirmed()), (ReadVerdict::Met, 1));
    assert_eq!(round.merged().versions().len(), 1);
    let round = start(&who(&[true, true, false]), Mode::Strict, &mut steps);
    assert_eq!((round.verdict(0), round.unconfirmed()), (ReadVerdict::Unreachable, 0));
}

/// The client must not rely on a new owner that does not have the write yet.
#[test]
fn while_the_ring_changes_fallbacks_of_new_owners_are_reported() {
    let [kept, leaving, new, fallback] = [1, 2, 3, 4].map(NodeId);
    let mut quorum = Quorum::new(&[kept, leaving], 2).and(&[kept, new], 2);
    for (owner, holder) in [(kept, kept), (leaving, leaving), (new, fallback)] {
        quorum.ask(owner, holder);
        quorum.answer(holder);
    }
    assert_eq!(quorum.verdict(), Verdict::Met);
    assert_eq!((quorum.answered(), quorum.fallbacks()), (2, 1));
}

#[test]
fn the_only_new_owner_does_not_pass_for_a_majority_of_the_old_ones() {
    let old = nodes(5);
    let mut quorum = Quorum::new(&old[..1], 1).and(&old, 1);
    for (owner, size) in old.into_iter().zip([5, 5, 0]) {
        quorum.ask(owner, owner);
        quorum.answer(owner);
        assert_eq!(
            (quorum.verdict(), quorum.largest_without_majority()),
            (Verdict::Met, size)
        );
    }
}

#[test]
fn an_error_names_the_group_that_lacks_owners() {
    let old = nodes(5);
    let mut quorum = Quorum::new(&old[..1], 1).and(&old, 3);
    old[2..].iter().for_each(|owner| quorum.exclude(*owner));
    let lacking = quorum.decisive();
    assert_eq!((lacking.required, lacking.reachable, lacking.n), (3, 2, 5));
}

#[test]
fn a_copy_is_postponed_until_the_client_has_to_wait_for_it() {
    let (owners, reachable) = (nodes(3), [true; 3]);
    let who = Participants {
        me: ME,
        owners: &owners,
        reachable: &reachable,
        fallbacks: &[],
        is_beside_owner: false,
        further: &[],
        remote: &[],
    };
    let mut steps = Vec::new();
    let mut round = WriteRound::start(&who, 2, Mode::Strict, &mut steps);
    round.on_answer(ME);
    assert!(round.postpone(&[owners[2]]));
    assert!(!round.postpone(&[owners[1]]), "too few would be left");
    steps.clear();
    round.on_failure(owners[1], &mut steps);
    assert_eq!(steps, [WriteStep::Send { to: owners[2] }]);
    assert_eq!(round.verdict(), Verdict::Pending);
    round.on_answer(owners[2]);
    assert_eq!(round.verdict(), Verdict::Met);
}

/// A write that needs two of three owners. The third one is away, and the fourth node is about to stand in for it.
fn with_a_fallback(nodes: &[NodeId], remote: &[(NodeId, u8)]) -> WriteRound {
    let who = Participants {
        me: ME,
        owners: &nodes[..3],
        reachable: &[true, true, false],
        fallbacks: &nodes[3..],
        is_beside_owner: false,
        further: &[],
        remote,
    };
    WriteRound::start(&who, 2, Mode::Sloppy, &mut Vec::new())
}

#[test]
fn a_fallback_in_reserve_stands_in_for_the_next_owner_that_fails() {
    let (nodes, mut steps) = (nodes(4), Vec::new());
    let mut round = with_a_fallback(&nodes, &[]);
    assert!(round.keep_in_reserve(nodes[3]));
    round.on_failure(nodes[1], &mut steps);
    let (to, owner) = (nodes[3], nodes[1]);
    assert_eq!(steps, [WriteStep::SendHint { to, owner }]);
    assert!(!round.keep_in_reserve(to));
    round.on_answer(ME);
    round.on_answer(to);
    assert_eq!(round.verdict(), Verdict::Met);
}

#[test]
fn a_fallback_is_asked_if_the_other_owner_is_postponed_or_remote() {
    let nodes = nodes(4);
    let mut round = with_a_fallback(&nodes, &[]);
    assert!(round.postpone(&[nodes[1]]));
    assert!(!round.keep_in_reserve(nodes[3]));
    assert!(!with_a_fallback(&nodes, &[(nodes[1], 1)]).keep_in_reserve(nodes[3]));
}
