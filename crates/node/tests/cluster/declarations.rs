//! Declarations of buckets.

use std::time::Duration;

use annulus_causality::ConflictPolicy;
use annulus_coordinator::Level;
use annulus_coordinator::{Answer, BucketConfig, BucketSpec, Failure, Options, Outcome, Request};
use annulus_metadata::Update;
use annulus_protocol::BucketRecord;
use annulus_ring::Bucket;

use crate::testbed::DECISIONS;
use crate::testbed::{SECOND, World, bucket, id, put, sloppy, strict, values};

fn lww() -> BucketSpec {
    BucketSpec {
        conflicts: Some(ConflictPolicy::LastWriteWins),
        ..BucketSpec::default()
    }
}

fn counters() -> BucketSpec {
    BucketSpec {
        conflicts: Some(ConflictPolicy::Counter),
        ..BucketSpec::default()
    }
}

#[test]
fn a_declaration_reaches_all_nodes_and_survives_restarts() {
    let mut world = World::formed(3);
    world.kill(id("n3"));
    assert!(world.ask(id("n1"), crate::testbed::declaring(bucket(), lww())).is_ok());
    assert!(
        matches!(world.ask(id("n2"), Request::GetBucket(bucket())), Ok(Answer::Bucket(view)) if view.config.conflicts == ConflictPolicy::LastWriteWins)
    );
    world.start(id("n3"));
    world.advance(Duration::from_secs(2));
    assert!(world.ask(id("n3"), Request::GetBucket(bucket())).is_ok());
    world.kill(id("n1"));
    world.start(id("n1"));
    world.advance(Duration::from_secs(1));
    assert!(
        world.ask(id("n1"), Request::GetBucket(bucket())).is_ok(),
        "the declaration survives a restart"
    );
}

#[test]
fn only_an_empty_bucket_changes_its_type_or_is_deleted() {
    let mut world = World::formed(3);
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
    assert!(matches!(
        world.ask(id("n2"), crate::testbed::declaring(bucket(), counters())),
        Err(Failure::BucketHoldsKeys { .. })
    ));
    let n = BucketSpec {
        n: Some(2),
        ..BucketSpec::default()
    };
    let same = BucketSpec {
        max_siblings: Some(5),
        ..BucketSpec::default()
    };
    assert!(world.ask(id("n2"), crate::testbed::declaring(bucket(), same)).is_ok());
    assert!(matches!(
        world.ask(id("n3"), Request::DropBucket(bucket())),
        Err(Failure::BucketHoldsKeys { .. })
    ));
    world.delete(id("n1"), "k", Options::default()).unwrap();
    assert!(world.ask(id("n2"), crate::testbed::declaring(bucket(), n)).is_ok());
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
    assert_eq!(world.get(id("n3"), "k", Options::default()).unwrap().n, 2);
    world.delete(id("n1"), "k", Options::default()).unwrap();
    assert_eq!(world.ask(id("n3"), Request::DropBucket(bucket())), Ok(Answer::Dropped));
    assert!(matches!(
        world.ask(id("n1"), Request::GetBucket(bucket())),
        Err(Failure::NoSuchBucket { .. })
    ));
}

fn one_copy() -> BucketSpec {
    BucketSpec {
        n: Some(1),
        ..BucketSpec::default()
    }
}

#[test]
fn a_node_that_missed_the_keys_cannot_declare_their_bucket_empty() {
    let mut world = World::formed(3);
    world.kill(id("n3"));
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
    world.kill(id("n1"));
    world.kill(id("n2"));
    world.start(id("n3"));
    world.advance(Duration::from_secs(3));
    for spec in [one_copy(), counters()] {
        let refused = world.ask(id("n3"), crate::testbed::declaring(bucket(), spec));
        assert!(
            matches!(
                refused,
                Err(Failure::NoLeader {
                    outcome: Outcome::None,
                    ..
                })
            ),
            "{refused:?}"
        );
    }
    world.start(id("n1"));
    world.start(id("n2"));
    world.advance(Duration::from_secs(5));
    let found = world.get(id("n3"), "k", Options::default()).unwrap();
    assert_eq!(found.versions[0].value, "v");
}

/// The node that is away may have the only copy of a write with `w=1`.
#[test]
fn a_bucket_with_a_low_w_counts_as_empty_only_if_all_owners_say_so() {
    let mut world = World::formed(3);
    let low = BucketSpec {
        w: Some(Level::One),
        ..BucketSpec::default()
    };
    world.ask(id("n1"), crate::testbed::declaring(bucket(), low)).unwrap();
    world.kill(id("n3"));
    let refused = world.ask(id("n1"), Request::DropBucket(bucket()));
    assert!(matches!(refused, Err(Failure::QuorumUnreachable { .. })), "{refused:?}");
    let moved = world.ask(id("n1"), crate::testbed::declaring(bucket(), one_copy()));
    assert!(
        matches!(&moved, Ok(Answer::Bucket(view)) if view.change.is_some()),
        "{moved:?}"
    );
}

#[test]
fn a_majority_of_the_owners_can_say_that_a_bucket_is_empty() {
    let mut world = World::formed(5);
    world.kill(id("n5"));
    let at_once = world.ask(id("n1"), crate::testbed::declaring(bucket(), one_copy()));
    assert!(
        matches!(&at_once, Ok(Answer::Bucket(view)) if view.change.is_none() && view.n == 1),
        "{at_once:?}"
    );
    let refused = world.ask(id("n1"), Request::DropBucket(bucket()));
    assert!(
        matches!(
            refused,
            Err(Failure::QuorumUnreachable {
                outcome: Outcome::None,
                ..
            })
        ),
        "{refused:?}"
    );
    assert!(world.ask(id("n1"), Request::GetBucket(bucket())).is_ok());
}

#[test]
fn a_bucket_can_be_declared_right_after_a_restart() {
    let mut world = World::formed(3);
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
    world.delete(id("n1"), "k", Options::default()).unwrap();
    for node in ["n1", "n2", "n3"] {
        world.kill(id(node));
    }
    for node in ["n1", "n2", "n3"] {
        world.start(id(node));
    }
    while world.ask(id("n1"), Request::ListBuckets).is_err() {}
    assert!(!world.ready(id("n1")), "it must still catch up");
    assert!(
        world
            .ask(id("n1"), crate::testbed::declaring(bucket(), one_copy()))
            .is_ok()
    );
}

#[test]
fn a_last_write_wins_bucket_keeps_one_value() {
    let mut world = World::formed(3);
    world.ask(id("n1"), crate::testbed::declaring(bucket(), lww())).unwrap();
    let first = world.put(id("n1"), "k", "1", None, Options::default()).unwrap();
    world
        .put(id("n2"), "k", "2", Some(&first.token), Options::default())
        .unwrap();
    world
        .put(id("n3"), "k", "3", Some(&first.token), Options::default())
        .unwrap();
    let found = world.get(id("n1"), "k", Options::default()).unwrap();
    assert_eq!(found.versions.len(), 1);
    assert_eq!(found.versions[0].value, "3");
}

#[test]
fn values_expire_after_the_ttl_of_their_bucket() {
    let mut world = World::formed(3);
    let ttl = BucketSpec {
        ttl: Some(Duration::from_secs(5)),
        ..BucketSpec::default()
    };
    world.ask(id("n1"), crate::testbed::declaring(bucket(), ttl)).unwrap();
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
    assert_eq!(world.list(id("n2"), "", 10).unwrap().keys.len(), 1);
    world.advance(Duration::from_secs(6));
    assert!(
        world
            .get(id("n2"), "k", Options::default())
            .unwrap()
            .versions
            .is_empty()
    );
    assert!(world.list(id("n3"), "", 10).unwrap().keys.is_empty());
}

#[test]
fn a_write_beyond_the_sibling_limit_is_refused() {
    let mut world = World::formed(3);
    let spec = BucketSpec {
        max_siblings: Some(3),
        ..BucketSpec::default()
    };
    world.ask(id("n1"), crate::testbed::declaring(bucket(), spec)).unwrap();
    let empty = world.get(id("n1"), "k", Options::default()).unwrap().token;
    for value in ["1", "2", "3"] {
        world
            .put(id("n2"), "k", value, Some(&empty), Options::default())
            .unwrap();
    }
    let refused = world.put(id("n3"), "k", "4", Some(&empty), Options::default());
    assert_eq!(refused, Err(Failure::TooManySiblings { siblings: 4, limit: 3 }));
    let found = world.get(id("n1"), "k", Options::default()).unwrap();
    assert_eq!(found.versions.len(), 3);
    world
        .put(id("n1"), "k", "merged", Some(&found.token), Options::default())
        .unwrap();
}

#[test]
fn invalid_declarations_are_refused_with_the_parameter() {
    let mut world = World::formed(3);
    for (spec, name) in [
        (
            BucketSpec {
                n: Some(4),
                ..BucketSpec::default()
            },
            "n",
        ),
        (
            BucketSpec {
                n: Some(0),
                ..BucketSpec::default()
            },
            "n",
        ),
        (
            BucketSpec {
                n: Some(1),
                r: Some(annulus_coordinator::Level::Count(2)),
                ..BucketSpec::default()
            },
            "r",
        ),
        (
            BucketSpec {
                max_siblings: Some(0),
                ..BucketSpec::default()
            },
            "max_siblings",
        ),
        (
            BucketSpec {
                ttl: Some(Duration::ZERO),
                ..BucketSpec::default()
            },
            "ttl",
        ),
    ] {
        let reply = world.ask(id("n1"), crate::testbed::declaring(bucket(), spec));
        assert!(
            matches!(&reply, Err(Failure::Invalid { parameter, .. }) if *parameter == name),
            "{reply:?}"
        );
    }
}

/// Records of the buckets `name0`, `name1`, and so on. They are dropped if there is no `config`.
fn records(name: &str, count: usize, config: Option<&BucketConfig>) -> Vec<Update> {
    let record = |number| BucketRecord {
        bucket: Bucket::parse(&format!("{name}{number}")).unwrap(),
        version: 1,
        by: id("n2"),
        config: config.cloned(),
        eras: Vec::new(),
        placed: 0,
        authored: None,
        lacks_keys: false,
    };
    (0..count).map(record).map(Update::Bucket).collect()
}

fn declare(world: &mut World, node: &str, bucket: &str) -> Result<BucketConfig, Failure> {
    let request = crate::testbed::declaring(Bucket::parse(bucket).unwrap(), BucketSpec::default());
    match world.ask(id(node), request)? {
        Answer::Bucket(view) => Ok(view.config),
        other => panic!("{other:?}"),
    }
}

#[test]
fn dropped_buckets_do_not_count_towards_the_limit() {
    let mut world = World::formed(3);
    world.decide(records("dropped", 4096, None));
    let config = declare(&mut world, "n1", "new").unwrap();
    assert!(declare(&mut world, "n1", "dropped7").is_ok());
    world.decide(records("live", 4094, Some(&config)));
    let refused = declare(&mut world, "n1", "one-too-many");
    assert!(
        matches!(&refused, Err(Failure::LimitReached { detail }) if detail.contains("4096 buckets are declared")),
        "{refused:?}"
    );
    assert!(
        declare(&mut world, "n1", "live7").is_ok(),
        "a declared bucket can still change"
    );
    let dropped = Request::DropBucket(Bucket::parse("live7").unwrap());
    assert_eq!(world.ask(id("n1"), dropped), Ok(Answer::Dropped));
    assert!(declare(&mut world, "n1", "one-too-many").is_ok());
}

#[test]
fn the_number_of_dropped_buckets_is_limited() {
    let mut world = World::formed(3);
    world.decide(records("dropped", 65_536, None));
    let refused = declare(&mut world, "n1", "new");
    assert!(
        matches!(&refused, Err(Failure::LimitReached { detail }) if detail.contains("dropped ones included")),
        "{refused:?}"
    );
    assert!(
        declare(&mut world, "n1", "dropped7").is_ok(),
        "a known name can be declared again"
    );
}

/// Nodes send all siblings of a key in one frame, and frames have a limit.
#[test]
fn siblings_are_limited_in_bytes_too() {
    let mut world = World::formed(3);
    let empty = world.get(id("n1"), "k", Options::default()).unwrap().token;
    let value = |number: usize| number.to_string().repeat(8 << 20);
    for number in 1..=4 {
        world
            .put(id("n1"), "k", &value(number), Some(&empty), Options::default())
            .unwrap();
    }
    let refused = world.put(id("n1"), "k", &value(5), Some(&empty), Options::default());
    assert!(matches!(refused, Err(Failure::LimitReached { .. })), "{refused:?}");
    let found = world.get(id("n2"), "k", Options::default()).unwrap();
    assert_eq!(found.versions.len(), 4);
}

/// A context names writes by their dots, and each `n` has its own.
#[test]
fn a_token_is_refused_after_n_has_changed() {
    let mut world = World::formed(3);
    let old = world.put(id("n1"), "k", "old", None, Options::default()).unwrap().token;
    world.delete(id("n1"), "k", Options::default()).unwrap();
    world
        .ask(id("n1"), crate::testbed::declaring(bucket(), one_copy()))
        .unwrap();
    world.put(id("n1"), "k", "new", None, Options::default()).unwrap();
    let refused = world.put(id("n1"), "k", "newer", Some(&old), Options::default());
    assert!(matches!(refused, Err(Failure::InvalidContext { .. })), "{refused:?}");
    assert_eq!(
        world.get(id("n1"), "k", Options::default()).unwrap().versions[0].value,
        "new"
    );
}

fn five_seconds() -> BucketSpec {
    BucketSpec {
        ttl: Some(Duration::from_secs(5)),
        ..BucketSpec::default()
    }
}

/// The node that forwards a write decides when the value expires, because all coordinators must store the same.
#[test]
fn a_coordinator_corrects_a_node_that_missed_a_declaration() {
    let mut world = World::formed(4);
    let (owners, others) = world.preference("k");
    let behind = others[0];
    world.depose(behind);
    world.watch.deaf = vec![(behind, DECISIONS)];
    world
        .ask(owners[0], crate::testbed::declaring(bucket(), five_seconds()))
        .unwrap();
    assert!(world.ask(behind, Request::GetBucket(bucket())).is_err());
    world.stop_telling(behind);
    world.put(behind, "k", "v", None, Options::default()).unwrap();
    world.watch.lose.clear();
    world.advance(Duration::from_secs(6));
    let found = world.get(owners[0], "k", Options::default()).unwrap();
    assert!(found.versions.is_empty(), "the value has expired");
}

#[test]
fn a_node_with_an_empty_disk_waits_for_the_declarations() {
    let mut world = World::formed(4);
    let (owners, others) = world.preference("k");
    world
        .ask(owners[0], crate::testbed::declaring(bucket(), five_seconds()))
        .unwrap();
    world.watch.deaf = vec![(others[0], DECISIONS)];
    world.replace(others[0], |_| {});
    world.advance(Duration::from_secs(5));
    let refused = world.put(others[0], "k", "v", None, Options::default());
    assert!(matches!(refused, Err(Failure::NotReady { .. })), "{refused:?}");
    world.watch.deaf.clear();
    world.advance(Duration::from_secs(2));
    world.put(others[0], "k", "v", None, Options::default()).unwrap();
}

/// Keys are found only by the placement under which they were stored. A client that writes to a new bucket while another declares it is
/// refused, or finds its key afterwards.
#[test]
fn no_write_is_lost_from_view_while_its_bucket_is_declared() {
    let (mut refused, mut stored) = (0, 0);
    for steps in (0..120).step_by(2) {
        for writer in ["n1", "n2", "n3"] {
            let mut world = World::formed(3);
            world.advance(SECOND);
            world.is_stepwise = true;
            let declaration = world.send(id("n1"), crate::testbed::declaring(bucket(), one_copy()));
            for _ in 0..steps {
                if !world.deliver(None) {
                    world.nodes().into_iter().for_each(|node| {
                        world.end_sync(node);
                    });
                }
            }
            let write = world.send(id(writer), put("b", "k", "v", None, Options::default()));
            world.is_stepwise = false;
            world.advance(Duration::from_secs(6));
            let declared = world.reply(declaration).unwrap();
            match world.reply(write).unwrap() {
                Err(failure) => {
                    let is_temporary = matches!(failure, Failure::NotReady { .. } | Failure::QuorumUnreachable { .. });
                    assert!(is_temporary, "{steps} {writer}: {failure:?}");
                    refused += 1;
                }
                Ok(_) => {
                    let found = world.get(id("n1"), "k", Options::default()).unwrap();
                    assert_eq!(found.versions.len(), 1, "{steps} {writer}: declared {declared:?}");
                    stored += 1;
                }
            }
        }
    }
    assert!(refused > 0 && stored > 0, "{refused} refused, {stored} stored");
}

#[test]
fn a_bucket_whose_only_key_is_a_hint_keeps_its_placement() {
    let mut world = World::formed(6);
    let (owners, fallbacks) = world.preference("k");
    owners.iter().for_each(|owner| world.kill(*owner));
    world.advance(15 * SECOND);
    world.put(fallbacks[0], "k", "v", None, sloppy()).unwrap();
    world.watch.lose.push("HintsWait");
    owners.iter().for_each(|owner| world.start(*owner));
    world.advance(5 * SECOND);
    let spec = BucketSpec {
        n: Some(2),
        ..BucketSpec::default()
    };
    let moved = world.ask(owners[0], crate::testbed::declaring(bucket(), spec));
    assert!(
        matches!(&moved, Ok(Answer::Bucket(view)) if view.change.is_some()),
        "{moved:?}"
    );
    world.watch.lose.clear();
    world.advance(30 * SECOND);
    assert_eq!(values(&world.get(owners[0], "k", strict()).unwrap()), ["v"]);
}
