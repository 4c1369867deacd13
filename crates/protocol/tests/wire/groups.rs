//! Samples and random values of the messages for strong buckets.
//!
//! Groups store their answers on disk, so each kind of answer has a golden file of its own.

use std::num::{NonZeroI64, NonZeroU64};
use std::time::Duration;

use annulus_causality::{Count, MAX_REVISION, Reader, Version};
use annulus_consensus::log::{Config, Entry, Envelope, Member, Point, Snapshot, Step};
use annulus_coordinator::{
    Action, Condition, Failure, Idempotency, Line, LineResult, ListRequest, NewValue, Options, Outcome, Page,
    Transacted, Transaction,
};
use annulus_protocol::{Ask, Claim, GroupMessage, Leads, Message, Orphan, Successor, Told, Wish};
use annulus_ring::{Group, Placement};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use crate::golden::{assert_golden, golden, hex};
use crate::messages::encoded;
use crate::samples;
use crate::strategies::{
    bucket, bytes, condition, context, count, duration, failure, instant, key, new_value, number, options, placement,
    text, version,
};

const GROUP: Group = Group {
    placement: Placement::anywhere(3).strong(),
    index: 200,
};
const LAST: Point = Point { term: 4, index: 70_000 };
const SUCCESSORS: [Successor; 3] = [Successor::Preferred, Successor::WithSpace, Successor::Any];
pub(crate) const REVISION: u64 = 1_790_000_000_000_042;
pub(crate) const IDEMPOTENCY: Idempotency = Idempotency {
    key: u128::MAX,
    request: 0x0102_0304,
    lifetime: Duration::from_secs(90),
};

pub(crate) fn joint_config() -> Config {
    let member = |node| Member { node, id: 300 + node };
    Config {
        epoch: 9,
        voters: vec![member(7), member(8)],
        outgoing: vec![member(7), member(9)],
        learners: vec![member(10)],
    }
}

fn every_step() -> Vec<Step> {
    let entry = Entry {
        term: 5,
        is_config: true,
        data: Bytes::from_static(b"an entry"),
    };
    let commit = Point { term: 3, index: 69_000 };
    vec![
        Step::Append {
            after: LAST,
            entries: vec![entry],
            commit: 69_000,
        },
        Step::Appended(70_001),
        Step::Rejected {
            after: 70_001,
            hint: LAST,
        },
        Step::Heartbeat {
            commit: 69_000,
            round: 12,
        },
        Step::Heard(12),
        Step::Committed {
            commit: 69_000,
            released: 68_000,
        },
        Step::Campaign {
            is_trial: true,
            last: LAST,
            commit,
        },
        Step::Vote {
            is_trial: false,
            is_granted: true,
            commit,
        },
        Step::Snapshot(Box::new(Snapshot {
            last: LAST,
            config: joint_config(),
            state: Bytes::from_static(b"a frontier"),
        })),
        Step::WantsToLead,
        Step::TakeOver,
        Step::Invite,
        Step::Offer,
    ]
}

fn every_action() -> Transaction {
    let value = NewValue {
        value: Bytes::from_static(b"a cat"),
        content_type: Some("image/jpeg".to_owned()),
        meta: samples::meta(),
    };
    let actions = [
        Action::Get,
        Action::Check,
        Action::Put(value),
        Action::Delete,
        Action::Touch,
        Action::Increment(NonZeroI64::new(-3).unwrap()),
        Action::Reset(1 << 70, annulus_causality::Provenance::Copied),
    ];
    let line = |action| Line {
        key: samples::key(),
        condition: Some(Condition::Match(vec![REVISION.into()])),
        action,
        ttl: Some(Duration::from_secs(30)),
        expires: Some(1_790_000_090_000),
    };
    Transaction {
        bucket: samples::bucket(),
        lines: actions.map(line).into(),
        timeout: Some(Duration::from_millis(750)),
        idempotency: Some(IDEMPOTENCY),
    }
}

fn every_result() -> Told {
    let mut version = samples::version();
    version.revision = NonZeroU64::new(REVISION - 1);
    let expires = Some(1_790_000_060_000);
    Told::Transacted(Transacted {
        revision: Some(REVISION),
        results: vec![
            LineResult::Found(Box::new(version)),
            LineResult::Absent,
            LineResult::Checked,
            LineResult::Written { expires },
            LineResult::Counted(Count { value: -7, expires }),
        ],
    })
}

fn asking(wish: Wish) -> Message {
    Message::Ask(Box::new(Ask {
        seal: None,
        request: 77,
        attempt: (1 << 20, 300),
        deadline: samples::DEADLINE,
        placement: GROUP.placement,
        declared: 1_790_000_000_000 << 16,
        wish,
    }))
}

pub(crate) fn samples() -> [Message; 4] {
    let sent = |step| GroupMessage {
        group: GROUP,
        generation: 2,
        envelope: Envelope {
            from: 307,
            to: 308,
            term: 5,
            step,
        },
    };
    let claim = |successor| Claim {
        group: GROUP,
        generation: 2,
        term: 5,
        committed: Some((69_000, 68_000)),
        successor,
    };
    let orphan = Orphan {
        group: GROUP,
        generation: 2,
        id: 307,
        last: LAST,
        applied: 88,
        config: joint_config(),
        is_ruined: true,
    };
    [
        Message::Groups(every_step().into_iter().map(sent).collect()),
        Message::Leads(Leads {
            claims: SUCCESSORS.map(claim).into(),
            orphans: vec![orphan],
        }),
        asking(Wish::Transaction(every_action())),
        Message::Told {
            request: 77,
            attempt: 300,
            told: every_result(),
        },
    ]
}

#[test]
fn the_other_wishes_match_the_golden_files() {
    let (bucket, groups) = (samples::bucket, || vec![0, 200]);
    let page = ListRequest {
        bucket: bucket(),
        prefix: Bytes::from_static(b"2026/"),
        start: Bytes::from_static(b"2026/b"),
        limit: 100,
        options: Options::default(),
    };
    let stale = Wish::Stale {
        bucket: bucket(),
        key: samples::key(),
    };
    let dots = Wish::Dots {
        groups: groups(),
        bucket: bucket(),
    };
    let list = Wish::List { groups: groups(), page };
    for (name, wish) in [("Stale", stale), ("List", list), ("Dots", dots)] {
        let path = golden(&format!("messages/Ask{name}"));
        assert_golden(&path, hex(&encoded(&asking(wish))).as_bytes());
    }
}

/// Groups store these answers, so these files never change.
#[test]
fn remembered_answers_match_the_golden_files() {
    let page = Page {
        served: None,
        keys: vec![samples::key()],
        next: Some(Bytes::from_static(b"2026/d")),
    };
    let line_failed = Failure::LineFailed {
        line: 2,
        revision: Some(REVISION),
    };
    let follower = Failure::StrongFollower {
        bucket: "photos".to_owned(),
    };
    let no_leader = Failure::NoLeader {
        detail: "no majority".to_owned(),
        outcome: Outcome::Unknown,
    };
    let answers = [
        ("Transacted", every_result()),
        ("Page", Told::Page(page)),
        ("Dots", Told::Dots(samples::object().context().clone())),
        ("LineFailed", Told::Failed(line_failed)),
        ("IdempotencyKeyReused", Told::Failed(Failure::IdempotencyKeyReused)),
        ("StrongFollower", Told::Failed(follower)),
        ("NoLeader", Told::Failed(no_leader)),
        ("Later", Told::Later("an election".to_owned())),
    ];
    for (name, told) in answers {
        let mut bytes = Vec::new();
        told.encode(&mut bytes);
        assert_golden(&golden(&format!("told/{name}")), hex(&bytes).as_bytes());
        assert_eq!(Told::decode(&mut Reader::new(bytes.into())), Ok(told));
    }
}

#[test]
fn a_stored_answer_of_data_format_6_is_read() {
    let stored = crate::golden::bytes_of("short/Transacted");
    assert_eq!(Told::decode(&mut Reader::new(stored.into())), Ok(every_result()));
}

#[test]
fn eventual_groups_and_replicas_with_two_roles_are_rejected() {
    let [_, Message::Leads(leads), ..] = samples() else {
        panic!("the second sample has the claims")
    };
    let (mut eventual, mut twice) = (leads.clone(), leads);
    eventual.claims[0].group.placement = GROUP.placement.eventual();
    twice.orphans[0].config.learners = joint_config().voters;
    for leads in [eventual, twice] {
        assert!(Message::decode(encoded(&Message::Leads(leads))).is_err());
    }
}

pub(crate) fn idempotency() -> impl Strategy<Value = Idempotency> {
    (any::<[u128; 2]>(), duration()).prop_map(|([key, request], lifetime)| Idempotency { key, request, lifetime })
}

fn group() -> impl Strategy<Value = Group> {
    (placement(), any::<u8>()).prop_map(|(placement, index)| Group {
        placement: placement.strong(),
        index,
    })
}

fn point() -> impl Strategy<Value = Point> {
    (number(), number()).prop_map(|(term, index)| Point { term, index })
}

/// Only valid ones: there are voters, and learners have IDs of their own.
fn config() -> impl Strategy<Value = Config> {
    let nodes = |least| vec(any::<u64>(), least..4);
    (number(), nodes(1), nodes(0), nodes(0)).prop_map(|(epoch, voters, outgoing, learners)| {
        let members =
            |first: u64, nodes: Vec<u64>| (first..).zip(nodes).map(|(id, node)| Member { node, id }).collect();
        Config {
            epoch,
            voters: members(1, voters),
            outgoing: members(2, outgoing),
            learners: members(1 << 60, learners),
        }
    })
}

fn step() -> impl Strategy<Value = Step> {
    let entry =
        (number(), any::<bool>(), bytes(32)).prop_map(|(term, is_config, data)| Entry { term, is_config, data });
    let snapshot = (point(), config(), bytes(16)).prop_map(|(last, config, state)| Snapshot { last, config, state });
    prop_oneof![
        (point(), vec(entry, 0..3), number()).prop_map(|(after, entries, commit)| Step::Append {
            after,
            entries,
            commit
        }),
        number().prop_map(Step::Appended),
        (number(), point()).prop_map(|(after, hint)| Step::Rejected { after, hint }),
        (number(), number()).prop_map(|(commit, round)| Step::Heartbeat { commit, round }),
        number().prop_map(Step::Heard),
        (number(), number()).prop_map(|(commit, released)| Step::Committed { commit, released }),
        (any::<bool>(), point(), point()).prop_map(|(is_trial, last, commit)| Step::Campaign {
            is_trial,
            last,
            commit
        }),
        (any::<[bool; 2]>(), point()).prop_map(|([is_trial, is_granted], commit)| Step::Vote {
            is_trial,
            is_granted,
            commit
        }),
        snapshot.prop_map(|snapshot| Step::Snapshot(Box::new(snapshot))),
        select(vec![Step::WantsToLead, Step::TakeOver, Step::Invite, Step::Offer]),
    ]
    .boxed()
}

fn group_message() -> impl Strategy<Value = GroupMessage> {
    let numbers = [number(), number(), number(), number()];
    (group(), numbers, step()).prop_map(|(group, [generation, from, to, term], step)| GroupMessage {
        group,
        generation,
        envelope: Envelope { from, to, term, step },
    })
}

fn leads() -> impl Strategy<Value = Leads> {
    let committed = option::of((number(), number()));
    let claim = (group(), number(), number(), committed, select(&SUCCESSORS[..])).prop_map(
        |(group, generation, term, committed, successor)| Claim {
            group,
            generation,
            term,
            committed,
            successor,
        },
    );
    let orphan = (group(), number(), number(), point(), number(), config(), any::<bool>()).prop_map(
        |(group, generation, id, last, applied, config, is_ruined)| Orphan {
            group,
            generation,
            id,
            last,
            applied,
            config,
            is_ruined,
        },
    );
    (vec(claim, 0..3), vec(orphan, 0..3)).prop_map(|(claims, orphans)| Leads { claims, orphans })
}

fn transaction() -> impl Strategy<Value = Transaction> {
    let action = prop_oneof![
        select(vec![
            Action::Get,
            Action::Check,
            Action::Delete,
            Action::Touch,
            Action::Forget(7, 9)
        ]),
        new_value().prop_map(Action::Put),
        any::<NonZeroI64>().prop_map(Action::Increment),
        (any::<i128>(), crate::links::provenance()).prop_map(|(to, provenance)| Action::Reset(to, provenance)),
    ];
    let lifetime = (option::of(duration()), option::of(number()));
    let line =
        (key(), option::of(condition()), action, lifetime).prop_map(|(key, condition, action, (ttl, expires))| Line {
            key,
            condition,
            action,
            ttl,
            expires,
        });
    (
        bucket(),
        vec(line, 0..4),
        option::of(duration()),
        option::of(idempotency()),
    )
        .prop_map(|(bucket, lines, timeout, idempotency)| Transaction {
            bucket,
            lines,
            timeout,
            idempotency,
        })
}

fn ask() -> impl Strategy<Value = Ask> {
    let groups = || vec(any::<u8>(), 0..4);
    let page = (bucket(), bytes(8), bytes(8), any::<usize>(), options()).prop_map(
        |(bucket, prefix, start, limit, options)| ListRequest {
            bucket,
            prefix,
            start,
            limit,
            options,
        },
    );
    let wish = prop_oneof![
        transaction().prop_map(Wish::Transaction).boxed(),
        (bucket(), key()).prop_map(|(bucket, key)| Wish::Stale { bucket, key }),
        (groups(), page).prop_map(|(groups, page)| Wish::List { groups, page }),
        (groups(), bucket()).prop_map(|(groups, bucket)| Wish::Dots { groups, bucket }),
    ];
    (number(), (number(), number()), instant(), group(), number(), wish).prop_map(
        |(request, attempt, deadline, group, declared, wish)| Ask {
            seal: (declared > 9).then_some(declared),
            request,
            attempt,
            deadline,
            placement: group.placement,
            declared,
            wish,
        },
    )
}

fn told() -> impl Strategy<Value = Told> {
    let found = |(mut version, revision): (Version, u64)| {
        version.revision = NonZeroU64::new(revision);
        LineResult::Found(Box::new(version))
    };
    let result = prop_oneof![
        (version(), 1..=MAX_REVISION).prop_map(found),
        select(vec![LineResult::Absent, LineResult::Checked]),
        option::of(number()).prop_map(|expires| LineResult::Written { expires }),
        count().prop_map(LineResult::Counted),
    ];
    prop_oneof![
        (option::of(number()), vec(result, 0..4))
            .prop_map(|(revision, results)| Told::Transacted(Transacted { revision, results })),
        (vec(key(), 0..3), option::of(bytes(8))).prop_map(|(keys, next)| Told::Page(Page {
            keys,
            next,
            served: None
        })),
        context().prop_map(Told::Dots),
        failure().prop_map(Told::Failed),
        text().prop_map(Told::Later),
    ]
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
    prop_oneof![
        vec(group_message(), 0..4).prop_map(Message::Groups).boxed(),
        leads().prop_map(Message::Leads).boxed(),
        ask().prop_map(|ask| Message::Ask(Box::new(ask))).boxed(),
        (number(), number(), told())
            .prop_map(|(request, attempt, told)| Message::Told { request, attempt, told })
            .boxed(),
    ]
    .boxed()
}
