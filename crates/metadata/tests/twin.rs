//! The state machine against a naive twin, which keeps all decisions and knows only names.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;

use annulus_metadata::{Command, Fate, Metadata, Update};
use annulus_protocol::BucketRecord;
use annulus_ring::{Bucket, Member, NodeId, NodeName, Partitions, Topology, plan};
use proptest::prelude::*;

fn founded() -> Metadata {
    let member = Member {
        name: NodeName::parse("n1").unwrap(),
        region: "r".into(),
        zone: "z".into(),
        machine: None,
        capacity: annulus_ring::Capacity::parse(1.0).unwrap(),
    };
    let ring = plan(None, vec![member], Partitions::new(8).unwrap(), 1).unwrap();
    Metadata::first(Topology::first(ring), 0, |_| 1)
}

fn bucket(number: u8) -> Bucket {
    Bucket::parse(&format!("b{number}")).unwrap()
}

/// A command with the next version of a bucket's record.
fn planned(from: &Metadata, id: u64, number: u8) -> Command {
    let record = BucketRecord {
        bucket: bucket(number),
        version: from.buckets().get(&bucket(number)).map_or(0, |known| known.version) + 1,
        by: NodeId(id),
        config: None,
        eras: Vec::new(),
        placed: 0,
        authored: None,
        lacks_keys: false,
    };
    Command {
        id,
        by: None,
        seen: from.edition(),
        time_ms: id,
        updates: vec![Update::Bucket(record)],
    }
}

#[derive(Clone, Debug)]
enum Step {
    Plan(u8),
    /// Any command that was planned enters the log, perhaps again.
    Enter(prop::sample::Index),
    Recover,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        5 => (0..3u8).prop_map(Step::Plan),
        8 => any::<prop::sample::Index>().prop_map(Step::Enter),
        1 => Just(Step::Recover),
    ];
    prop::collection::vec(step, 0..60)
}

proptest! {
    #[test]
    fn a_command_takes_effect_once_and_only_if_it_has_seen_all_about_its_subject(steps in steps()) {
        let (mut metadata, mut earlier) = (founded(), Vec::new());
        // Each decision's ID and bucket. A recovery has none.
        let mut log: Vec<(u64, Option<u8>)> = Vec::new();
        let mut commands: Vec<(Command, u8, usize)> = Vec::new();
        for (step, id) in steps.into_iter().zip(2..) {
            match step {
                Step::Plan(number) => commands.push((planned(&metadata, id, number), number, log.len())),
                Step::Enter(_) if commands.is_empty() => {}
                Step::Enter(which) => {
                    let (command, number, seen) = which.get(&commands);
                    let is_open = log[*seen..].iter().all(|(_, other)| other.is_some_and(|other| other != *number));
                    let entry = Command::decode(command.encode()).unwrap();
                    prop_assert_eq!(!metadata.apply(id, &entry).is_empty(), is_open);
                    log.extend(is_open.then_some((command.id, Some(*number))));
                }
                Step::Recover => {
                    let command = Command { updates: Vec::new(), ..planned(&metadata, id, 0) };
                    metadata.begin_generation(id, &command, |_| 1);
                    log.push((id, None));
                }
            }
            earlier.push(metadata.clone());
        }
        let last: BTreeMap<u8, u64> = log.iter().filter_map(|(id, number)| Some(((*number)?, *id))).collect();
        for number in 0..3 {
            let record = metadata.buckets().get(&bucket(number));
            prop_assert_eq!(record.map(|record| record.by.0), last.get(&number).copied());
        }
        for (command, ..) in &commands {
            let is_decided = log.iter().any(|(id, _)| *id == command.id);
            prop_assert_eq!(matches!(metadata.fate(command), Fate::Decided(_)), is_decided);
        }
        for before in earlier.iter().filter(|before| **before != metadata) {
            prop_assert!(metadata.succeeds(before) && !before.succeeds(&metadata));
        }
        prop_assert_eq!(Metadata::decode(metadata.encode()).unwrap(), metadata);
    }
}

#[test]
fn a_command_that_has_missed_too_much_is_skipped() {
    let mut metadata = founded();
    let late = planned(&metadata, 1, 0);
    for index in 2..600 {
        metadata.apply(index, &planned(&metadata, index, 1));
    }
    assert_eq!(metadata.fate(&late), Fate::Forgotten);
    assert!(metadata.apply(600, &late).is_empty());
}

#[test]
fn metadata_that_has_gone_on_in_an_ended_generation_is_foreign() {
    let (mut lost, mut recovered) = (founded(), founded());
    lost.apply(2, &planned(&lost, 2, 0));
    recovered.begin_generation(7, &planned(&recovered, 3, 1), |_| 1);
    assert!(recovered.lineage().is_foreign(lost.edition()) && lost.lineage().is_foreign(recovered.edition()));
    assert!(!recovered.succeeds(&lost) && !lost.succeeds(&recovered));
}
