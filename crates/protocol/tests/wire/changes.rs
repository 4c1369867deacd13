//! Samples and random values of the messages for change feeds.

use annulus_causality::Instant;
use annulus_coordinator::{Consumer, ConsumerName, HiddenChanges, KeyEvent, KeyState, LogPlace, Part, Removal, Values};
use annulus_protocol::{ConsumerRecord, Message, Pull, PullFrom, Pulled};
use annulus_ring::{NodeId, Placement};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use crate::strategies::{
    bucket, bytes, context, instant, key, node, number, partition, placement, result, text, version,
};

pub(crate) fn samples(deadline: Instant, bucket: annulus_ring::Bucket, event: KeyEvent) -> [Message; 5] {
    let place = LogPlace {
        incarnation: 300,
        batch: 70_001,
        entry: 3,
    };
    let pull = Pull {
        epoch: 9,
        bucket: bucket.clone(),
        placement: Placement::anywhere(3),
        prefix: Bytes::from_static(b"2026/"),
        part: Part::new(2, 8).unwrap(),
        values: Values::Included,
        before: vec![NodeId(7)],
        from: PullFrom::Log(place),
        limit: 1000,
        gaps_end: 60_001,
        at_least: crate::samples::object().context().clone(),
    };
    let pulled = Pulled {
        events: vec![event],
        until: place,
        next_key: Some(Bytes::from_static(b"2026/d")),
        is_complete: true,
        covered: vec![(NodeId(7), Some(place))],
        gaps: vec![3, 1000],
        siblings_shown_by: None,
        lag: Some(std::time::Duration::from_millis(3)),
        behind: None,
    };
    let record = ConsumerRecord {
        name: ConsumerName::parse("search-index").unwrap(),
        version: 1 << 60,
        by: NodeId(7),
        consumer: Some(Consumer {
            bucket,
            prefix: Bytes::from_static(b"2026/"),
            part: Part::new(2, 8).unwrap(),
            token: Some("token".to_owned()),
        }),
    };
    let deleted = ConsumerRecord {
        consumer: None,
        ..record.clone()
    };
    [
        Message::Changes {
            request: 6,
            deadline,
            pull: Box::new(pull),
        },
        Message::Changed {
            request: 6,
            result: Ok(pulled),
        },
        Message::ChangesNow { request: 6 },
        Message::Consumers(vec![record.clone(), deleted]),
        Message::DeclareConsumer { request: 6, record },
    ]
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
    prop_oneof![
        (number(), instant(), pull()).prop_map(|(request, deadline, pull)| Message::Changes {
            request,
            deadline,
            pull: Box::new(pull)
        }),
        (number(), result(pulled())).prop_map(|(request, result)| Message::Changed { request, result }),
        number().prop_map(|request| Message::ChangesNow { request }),
        (number(), number(), placement(), number()).prop_map(|(request, epoch, placement, hash)| Message::Probe {
            request,
            epoch,
            placement,
            hash
        }),
        (number(), option::of(vec((partition(), context()), 0..3)))
            .prop_map(|(request, clocks)| Message::Probed { request, clocks }),
        vec(consumer(), 0..3).prop_map(Message::Consumers),
        (number(), consumer()).prop_map(|(request, record)| Message::DeclareConsumer { request, record }),
    ]
    .boxed()
}

fn place() -> impl Strategy<Value = LogPlace> {
    (number(), number(), any::<u32>()).prop_map(|(incarnation, batch, entry)| LogPlace {
        incarnation,
        batch,
        entry,
    })
}

fn part() -> impl Strategy<Value = Part> {
    (1..=4_u32, 0..4_u32).prop_map(|(number, more)| Part::new(number, number + more).unwrap())
}

fn consumer() -> impl Strategy<Value = ConsumerRecord> {
    let consumer =
        (bucket(), bytes(8), part(), option::of(text())).prop_map(|(bucket, prefix, part, token)| Consumer {
            bucket,
            prefix,
            part,
            token,
        });
    (bucket(), number(), node(), option::of(consumer)).prop_map(|(name, version, by, consumer)| ConsumerRecord {
        name: ConsumerName::parse(name.as_str()).unwrap(),
        version,
        by,
        consumer,
    })
}

fn pull() -> impl Strategy<Value = Pull> {
    let from = prop_oneof![
        Just(PullFrom::End),
        place().prop_map(PullFrom::Log),
        bytes(8).prop_map(PullFrom::Keys)
    ];
    let values = prop_oneof![Just(Values::Included), Just(Values::LeftOut), Just(Values::Objects)];
    let before = vec(node(), 0..3);
    (
        number(),
        (bucket(), placement()),
        bytes(8),
        part(),
        values,
        before,
        from,
        (any::<u32>(), number(), context()),
    )
        .prop_map(
            |(epoch, (bucket, placement), prefix, part, values, before, from, (limit, gaps_end, at_least))| Pull {
                epoch,
                bucket,
                placement,
                prefix,
                part,
                values,
                before,
                from,
                limit,
                gaps_end,
                at_least,
            },
        )
}

fn pulled() -> impl Strategy<Value = Pulled> {
    let covered = vec((node(), option::of(place())), 0..3);
    let events = vec(key_event(), 0..3);
    let gaps = vec(any::<u32>(), 0..3);
    (events, place(), option::of(bytes(8)), any::<bool>(), covered, gaps).prop_map(
        |(events, until, next_key, is_complete, covered, gaps)| Pulled {
            events,
            until,
            next_key,
            is_complete,
            covered,
            gaps,
            siblings_shown_by: None,
            lag: is_complete.then_some(std::time::Duration::from_millis(3)),
            behind: None,
        },
    )
}

fn key_event() -> impl Strategy<Value = KeyEvent> {
    let removal = prop_oneof![Just(Removal::Deleted), Just(Removal::Expired)];
    let state = prop_oneof![
        (any::<u128>(), vec(version(), 1..3)).prop_map(|(etag, versions)| KeyState::Present { etag, versions }),
        removal.prop_map(|reason| KeyState::Absent { reason }),
        Just(KeyState::Object(Box::new((
            crate::samples::object(),
            HiddenChanges {
                dots: crate::samples::object().context().clone(),
                logged_ms: 1_800_000_000_000
            }
        )))),
    ];
    (key(), any::<u128>(), text(), state, option::of(number())).prop_map(|(key, id, token, state, revision)| KeyEvent {
        key,
        id,
        token,
        state,
        revision,
    })
}
