//! A read in a session returns at least what the session has seen, and session tokens round-trip.

use std::collections::BTreeMap;

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, TokenError, TokenKey, Version};
use annulus_coordinator::{MAX_SESSION_BYTES, Mode, Participants, ReadRound, ReadStep, ReadVerdict, Session, Spread};
use annulus_ring::{Address, Bucket, Key, Layout, NodeId, PartitionId, Partitions, Placement};
use proptest::collection::vec;
use proptest::prelude::*;

const ME: NodeId = NodeId(1);
const OWNERS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const FALLBACKS: [NodeId; 4] = [NodeId(4), NodeId(5), NodeId(6), NodeId(7)];

fn dot(counter: u64) -> Dot {
    Dot::new(
        Actor {
            node: 9,
            incarnation: 1,
        },
        counter,
    )
}

/// The object of a replica that has incorporated these writes. The last one replaced all others.
fn after(counters: &[u64]) -> Object {
    let context = counters.iter().copied().map(dot).collect();
    let version = |counter: &u64| {
        let value = counter.to_string().into_bytes().into();
        (
            dot(*counter),
            Version::new(value, None, Vec::new(), Timestamp::default(), None),
        )
    };
    Object::new(counters.last().map(version).into_iter().collect(), context)
}

fn seen(counters: &[u64]) -> CausalContext {
    counters.iter().copied().map(dot).collect()
}

fn who(reachable: &[bool; 3]) -> Participants<'_> {
    Participants {
        me: ME,
        owners: &OWNERS,
        reachable,
        fallbacks: &FALLBACKS,
        is_beside_owner: false,
        further: &[],
        remote: &[],
    }
}

/// Starts a sloppy read with `r=1` at an owner that knows these writes.
fn read(known: &[u64], seen: CausalContext, steps: &mut Vec<ReadStep>) -> ReadRound {
    let local = Some(after(known));
    let policy = ConflictPolicy::Siblings;
    ReadRound::start(&who(&[true; 3]), 1, Mode::Sloppy, policy, local, seen, steps)
}

#[test]
fn up_to_date_owner_answers_alone() {
    let mut steps = Vec::new();
    let round = read(&[1, 2], seen(&[1]), &mut steps);
    assert_eq!((round.verdict(0), &steps[..]), (ReadVerdict::Met, &[][..]));
}

#[test]
fn owner_that_is_behind_asks_all_others() {
    let mut steps = Vec::new();
    let mut round = read(&[1], seen(&[1, 2]), &mut steps);
    let [two, three] = [OWNERS[1], OWNERS[2]].map(|owner| ReadStep::AskWhole { owner });
    assert_eq!((round.verdict(0), &steps[..]), (ReadVerdict::Behind, &[two, three][..]));
    assert_eq!(round.missing(), seen(&[2]));
    round.on_object(OWNERS[1], after(&[1]), &mut steps);
    assert_eq!(round.verdict(0), ReadVerdict::Behind);
    round.on_object(OWNERS[2], after(&[1, 2]), &mut steps);
    assert_eq!((round.verdict(0), round.merged()), (ReadVerdict::Met, &after(&[1, 2])));
    assert_eq!(round.stale(), [ME, OWNERS[1]], "owners that were behind are repaired");
}

#[test]
fn read_waits_for_a_delete_that_the_session_has_seen() {
    let mut steps = Vec::new();
    let mut round = read(&[1], seen(&[1, 2]), &mut steps);
    round.on_object(OWNERS[1], Object::new(Vec::new(), seen(&[1, 2])), &mut steps);
    assert_eq!(
        (round.verdict(0), round.merged().versions()),
        (ReadVerdict::Met, &[][..])
    );
}

#[test]
fn only_nodes_that_answered_are_asked_again() {
    let mut steps = Vec::new();
    let mut round = read(&[1], seen(&[2]), &mut steps);
    round.on_object(OWNERS[1], after(&[1]), &mut steps);
    steps.clear();
    round.ask_again(&who(&[true; 3]), Some(after(&[1])), &mut steps);
    let hints = FALLBACKS[..3].iter().map(|&fallback| ReadStep::AskHints { fallback });
    let expected: Vec<ReadStep> = [ReadStep::AskWhole { owner: OWNERS[1] }]
        .into_iter()
        .chain(hints)
        .collect();
    assert_eq!(
        steps, expected,
        "node 3 still owes an answer, and at most one fallback is asked for each owner"
    );
    steps.clear();
    round.ask_again(&who(&[true; 3]), Some(after(&[1])), &mut steps);
    assert_eq!(steps, [], "all nodes still owe an answer");

    round.on_hints(FALLBACKS[2], after(&[1, 2]), &mut steps);
    assert_eq!(round.verdict(0), ReadVerdict::Met);
    assert_eq!(
        (steps, round.quorum().answered()),
        (Vec::new(), 2),
        "hints do not count towards r"
    );
}

#[test]
fn coordinator_may_catch_up_during_the_read() {
    let mut steps = Vec::new();
    let mut round = read(&[1], seen(&[2]), &mut steps);
    round.on_failure(OWNERS[1], &mut steps);
    round.on_failure(OWNERS[2], &mut steps);
    assert_eq!(round.verdict(0), ReadVerdict::Behind);
    steps.clear();
    round.ask_again(&who(&[true, false, false]), Some(after(&[1, 2])), &mut steps);
    assert_eq!((round.verdict(0), steps), (ReadVerdict::Met, Vec::new()));
}

#[test]
fn owner_that_returns_is_asked() {
    let mut steps = Vec::new();
    let local = Some(after(&[1]));
    let policy = ConflictPolicy::Siblings;
    let away = [true, false, false];
    let mut round = ReadRound::start(&who(&away), 1, Mode::Strict, policy, local, seen(&[2]), &mut steps);
    assert_eq!((round.verdict(0), &steps[..]), (ReadVerdict::Behind, &[][..]));
    round.ask_again(&who(&[true, false, true]), None, &mut steps);
    assert_eq!(steps, [ReadStep::AskWhole { owner: OWNERS[2] }]);
    round.on_object(OWNERS[2], after(&[2]), &mut steps);
    assert_eq!(round.verdict(0), ReadVerdict::Met);
}

const KEY: TokenKey = TokenKey::new([7; 32]);

fn partition() -> impl Strategy<Value = PartitionId> {
    (1u8..=3, 0u32..40).prop_map(|(n, index)| Partitions::default().id(Placement::anywhere(n), index))
}

fn context() -> impl Strategy<Value = CausalContext> {
    let range = (1u64..4, 1u64..3, 1u64..50, 0u64..9);
    vec(range, 0..6).prop_map(|ranges| {
        let mut context = CausalContext::new();
        for (node, incarnation, start, length) in ranges {
            context.insert_range(Actor { node, incarnation }, start..=start + length);
        }
        context
    })
}

fn spread() -> impl Strategy<Value = Spread> {
    prop_oneof![
        Just(Spread::Nowhere),
        Just(Spread::Somewhere),
        Just(Spread::Majority),
        Just(Spread::Everywhere)
    ]
}

/// The clock of a partition that nodes `1..=actors` have written to.
fn clock(actors: u64, writes: u64) -> CausalContext {
    let mut clock = CausalContext::new();
    for node in 1..=actors {
        let (node, incarnation) = (u64::MAX / node, 1 << 50);
        clock.close_below(node, incarnation);
        clock.insert_range(Actor { node, incarnation }, 1..=writes + node % 7);
    }
    clock
}

fn numbered(index: u32) -> PartitionId {
    Partitions::default().id(Placement::anywhere(3), index)
}

/// The number of partitions that always fit into a token if three nodes have written to each.
const FIT: usize = 90;

proptest! {
    #[test]
    fn prop_session_token_round_trips(added in vec((partition(), context(), spread()), 0..60)) {
        let mut session = Session::default();
        let mut naive: BTreeMap<PartitionId, CausalContext> = BTreeMap::new();
        for (partition, seen, spread) in &added {
            session.add(*partition, seen, *spread);
            naive.entry(*partition).or_default().union(seen);
            prop_assert_eq!(&Session::open(&KEY, &session.seal(&KEY)), &Ok(session.clone()));
        }
        // Nodes write no plain tokens, but clients may have kept one.
        let mut plain = Vec::new();
        for (partition, dots) in session.partitions() {
            plain.push(partition.placement.number());
            annulus_causality::put_varint(&mut plain, partition.number().into());
            dots.encode(&mut plain);
        }
        let plain = Session::decode(plain.into()).unwrap();
        for (partition, seen) in naive {
            prop_assert_eq!((session.seen(&Layout::default(), partition), plain.seen(&Layout::default(), partition)), (seen.clone(), seen));
        }
    }

    /// Whatever the session has seen, it remembers, or its later reads ask enough owners to find it.
    #[test]
    fn prop_a_short_token_forgets_what_most_owners_have(
        seen in vec((0u32..40, 1u64..300, spread()), 1..60),
        known in vec(spread(), 40),
    ) {
        const LIMIT: usize = 300;
        let mut session = Session::default();
        for (index, writes, spread) in &seen {
            session.add(numbered(*index), &clock(3, *writes), *spread);
            session.shorten(LIMIT, |partition, _| known[partition.index as usize]);
            let token = session.seal(&KEY);
            prop_assert!(token.len() <= LIMIT);
            session = Session::open(&KEY, &token).unwrap();
        }
        for (index, writes, spread) in &seen {
            // All owners have a write if they have a later one of the same clock.
            let is_everywhere = seen.iter().any(|(of, more, spread)| of == index && more >= writes && *spread == Spread::Everywhere);
            let is_remembered = clock(3, *writes).is_subset(&session.seen(&Layout::default(), numbered(*index)));
            let is_found = session.forgotten().is_some_and(|least| is_everywhere || least <= known[*index as usize].max(*spread));
            prop_assert!(is_remembered || is_found, "{writes} writes to {index}, {spread:?}, {:?}", session.forgotten());
        }
    }

    #[test]
    fn prop_a_quorum_of_readers_meets_what_has_spread(owners in 1u8..=16, has in 0u8..=16) {
        let has = has.min(owners);
        let spread = match has {
            _ if has == owners => Spread::Everywhere,
            _ if 2 * has > owners => Spread::Majority,
            0 => Spread::Nowhere,
            _ => Spread::Somewhere,
        };
        prop_assert!(spread.required(owners) + has > owners);
        prop_assert_eq!((1..=owners).contains(&spread.required(owners)), has > 0);
    }

    #[test]
    fn prop_arbitrary_content_is_a_session_or_refused(content in vec(any::<u8>(), 0..64)) {
        let token = KEY.seal_bytes(b"\0session", &content);
        if let Ok(session) = Session::open(&KEY, &token) {
            prop_assert_eq!(&Session::open(&KEY, &session.seal(&KEY)), &Ok(session));
        }
    }

    #[test]
    fn prop_arbitrary_text_is_refused(text in "[A-Za-z0-9_-]{0,200}") {
        prop_assert!(Session::open(&KEY, &text).is_err());
    }
}

#[test]
fn what_was_seen_in_one_half_does_not_count_in_the_other() {
    let whole = Partitions::default();
    let halves = whole.halved_to(2 * whole.count()).unwrap();
    let bucket = || Bucket::parse("photos").unwrap();
    let address = |number: u32, partitions| {
        let key = Key::parse(number.to_string().into_bytes()).unwrap();
        Address::new(bucket(), key, Placement::anywhere(3), partitions)
    };
    let first = address(0, halves);
    let is_beside = |number: &u32| {
        let other = address(*number, halves).partition;
        whole.containing(other) == whole.containing(first.partition) && other != first.partition
    };
    let beside = (1..).find(is_beside).unwrap();
    let mut session = Session::default();
    session.add(
        session.partition_to_add(&address(0, whole)),
        &seen(&[1]),
        Spread::Majority,
    );
    session.add(session.partition_to_add(&first), &seen(&[2]), Spread::Majority);
    for partitions in [whole, halves] {
        // A node that still has the whole partition must not mix the two either.
        let partition = session.partition_of(&address(beside, partitions));
        assert_eq!(
            session.seen(&Layout::default(), partition),
            seen(&[1]),
            "{} partitions",
            partitions.count()
        );
        let partition = session.partition_of(&address(0, partitions));
        assert_eq!(session.seen(&Layout::default(), partition), seen(&[1, 2]));
    }
}

#[test]
fn what_a_node_with_an_old_ring_has_added_counts_only_near_its_key() {
    let address = |key: &str| {
        let (bucket, key) = (Bucket::parse("b").unwrap(), Key::parse(key.to_owned()).unwrap());
        Address::new(bucket, key, Placement::anywhere(3), Partitions::new(1).unwrap())
    };
    let (key, other, mut session) = (address("k"), address("other"), Session::default());
    session.add(key.partition.smallest_part(key.position), &seen(&[1]), Spread::Majority);
    assert_eq!(session.partition_to_add(&other), other.partition);
    session.add(other.partition, &seen(&[2]), Spread::Majority);

    let session = Session::open(&KEY, &session.seal(&KEY)).unwrap();
    let seen_of = |address| session.seen(&Layout::default(), session.partition_of(address));
    assert_eq!((seen_of(&key), seen_of(&other)), (seen(&[1, 2]), seen(&[2])));
}

#[test]
fn context_and_session_tokens_are_not_interchangeable() {
    let mut session = Session::default();
    session.add(numbered(1), &seen(&[1]), Spread::Majority);
    let token = session.seal(&KEY);
    assert_eq!(KEY.open(b"b\0k", &token), Err(TokenError::Forged));
    let context = KEY.seal(b"b\0k", &seen(&[1]));
    assert_eq!(Session::open(&KEY, &context), Err(TokenError::Forged));
    assert_eq!(Session::open(&TokenKey::new([8; 32]), &token), Err(TokenError::Forged));
}

#[test]
fn what_was_used_last_is_remembered_longest() {
    let mut session = Session::default();
    for index in 0..1000 {
        session.add(numbered(index), &clock(3, u64::from(index)), Spread::Majority);
        session.shorten(MAX_SESSION_BYTES, |_, _| Spread::Nowhere);
    }
    let remembered: Vec<u32> = (0..1000)
        .filter(|index| !session.seen(&Layout::default(), numbered(*index)).is_empty())
        .collect();
    assert!(remembered.len() >= FIT, "{} partitions", remembered.len());
    assert_eq!(remembered[0] as usize, 1000 - remembered.len());
    assert_eq!(session.forgotten(), Some(Spread::Majority));
}

#[test]
fn what_few_owners_have_is_forgotten_last() {
    let mut session = Session::default();
    session.add(numbered(0), &clock(3, 9), Spread::Somewhere);
    for index in 1..1000 {
        session.add(numbered(index), &clock(3, u64::from(index)), Spread::Majority);
        session.shorten(MAX_SESSION_BYTES, |_, _| Spread::Nowhere);
    }
    assert_eq!(
        (session.seen(&Layout::default(), numbered(0)), session.forgotten()),
        (clock(3, 9), Some(Spread::Majority))
    );
}

#[test]
fn too_large_partition_is_forgotten() {
    let mut session = Session::default();
    let gaps: Vec<u64> = (1..20_000).map(|counter| 2 * counter).collect();
    session.add(numbered(2), &seen(&gaps), Spread::Somewhere);
    assert_eq!(session.shorten(MAX_SESSION_BYTES, |_, _| Spread::Nowhere), 1);
    assert_eq!(session.forgotten(), Some(Spread::Somewhere));
}

#[test]
fn a_session_that_forgot_needs_confirmed_owners() {
    let (mut steps, policy) = (Vec::new(), ConflictPolicy::Siblings);
    let away = [true, false, false];
    let start = |least, steps: &mut Vec<ReadStep>| {
        let local = Some(after(&[1]));
        ReadRound::start(&who(&away), 2, Mode::Sloppy, policy, local, seen(&[]), steps).needs(least)
    };
    let round = |mut round: ReadRound| {
        let hints: Vec<NodeId> = round.awaited().collect();
        hints
            .into_iter()
            .for_each(|node| round.on_failure(node, &mut Vec::new()));
        round.verdict(0)
    };
    assert_eq!(round(start(0, &mut steps)), ReadVerdict::Thin);
    assert_eq!(round(start(1, &mut steps)), ReadVerdict::Thin);
    assert_eq!(round(start(2, &mut steps)), ReadVerdict::Unreachable);
}
