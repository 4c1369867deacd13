//! Samples and strategies of the messages that explain keys, nodes and requests.

use std::time::Duration;

use annulus_api as api;
use annulus_causality::{Actor, Dot, Timestamp};
use annulus_coordinator::{CopiesReport, ImpairedCopy, Load, Micros, NodeReport, Step, Timeline};
use annulus_protocol::{Finding, KeyFinding, Message, Outline, Question, Refusal, SizeSample, VersionOutline, WireKey};
use annulus_ring::{Bucket, Key, NodeId, Partitions, Placement};
use proptest::prelude::*;

use crate::strategies::{bucket, key, number, text};

pub(crate) fn timeline(number: u32, text: &str) -> Box<Timeline> {
    let step = Step {
        name: "sync".into(),
        detail: text.to_owned().into(),
        start: Micros(number / 2),
        took: Micros(number / 3),
        depth: 1,
    };
    Box::new(Timeline {
        took: Micros(number),
        steps: vec![step],
    })
}

fn question(bucket: Bucket, key: Key) -> Question {
    Question::Key(WireKey {
        placement: Placement::anywhere(3),
        divisions: 10,
        bucket,
        key,
    })
}

fn about_key(number: u64) -> Finding {
    let dot = Dot::new(
        Actor {
            node: 7,
            incarnation: number,
        },
        3,
    );
    let version = VersionOutline {
        born_as: None,
        dot,
        modified: Timestamp::default(),
        expires: Some(number),
        bytes: 5,
        content_hash: number.into(),
    };
    let hinted = Outline {
        versions: vec![version],
        context: [dot].into_iter().collect(),
    };
    let copy = if number.is_multiple_of(2) {
        Ok(hinted.clone())
    } else {
        Err(Refusal::Recovering)
    };
    Finding::Key(Box::new(KeyFinding {
        copy,
        hinted,
        hinted_for: vec![NodeId(number)],
    }))
}

fn about_node(number: u64, text: &str) -> Finding {
    Finding::Node(Box::new(NodeReport {
        not_ready: Some(text.to_owned()),
        uptime_seconds: number,
        load: Load {
            window: Duration::from_secs(5),
            requests: number,
            errors: 1,
            latencies: vec![(250, number), (u64::MAX, 0)],
        },
        storage: api::Storage {
            keys: Some(number),
            bytes: 2,
            free_bytes: 3,
            min_free_bytes: 4,
            is_full: true,
        },
        partitions_recovering: 1,
        recovering: vec![17],
        peers: vec![api::PeerLag {
            name: "n2".to_owned(),
            behind: number,
            ahead: 1,
            partitions: 2,
        }],
        unreached: vec!["n3".to_owned()],
        hints: vec![api::HintsFor {
            owner: "n3".to_owned(),
            count: 1,
            bytes: number,
        }],
        warnings: vec![text.to_owned()],
        copies: CopiesReport {
            is_serving: true,
            impaired: vec![ImpairedCopy {
                partition: Partitions::new(64).unwrap().id(Placement::anywhere(3), 17),
                is_recovering: true,
                counts_up_to: 1,
                counts_in_region_up_to: 2,
                coordinates_sloppy: false,
            }],
            has_more: false,
        },
    }))
}

fn history(number: u64) -> Finding {
    let load = Load {
        requests: number,
        ..Load::default()
    };
    Finding::History(vec![(number, load)])
}

fn sample(number: u64, bucket: Bucket) -> Finding {
    Finding::Sample(Box::new(SizeSample {
        covered: number,
        buckets: vec![(bucket, (1, number))],
        next: Some(number),
    }))
}

pub(crate) fn samples() -> [Message; 2] {
    let question = question(Bucket::parse("b").unwrap(), Key::parse("k").unwrap());
    [
        Message::Inspect { request: 5, question },
        Message::Inspected {
            request: 5,
            finding: about_node(9, "why"),
        },
    ]
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
    let question = prop_oneof![
        Just(Question::Node),
        Just(Question::History),
        number().prop_map(|from| Question::Sample {
            placement: Placement::anywhere(3),
            from
        }),
        (bucket(), key()).prop_map(|(bucket, key)| question(bucket, key))
    ];
    let finding = prop_oneof![
        number().prop_map(about_key),
        number().prop_map(history),
        (number(), bucket()).prop_map(|(number, bucket)| sample(number, bucket)),
        (number(), text()).prop_map(|(number, text)| about_node(number, &text)),
    ];
    prop_oneof![
        (number(), question).prop_map(|(request, question)| Message::Inspect { request, question }),
        (number(), finding).prop_map(|(request, finding)| Message::Inspected { request, finding }),
    ]
    .boxed()
}
