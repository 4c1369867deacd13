//! A node converts the catalog of data format 6, and passes on all that was in it.

use annulus_causality::{ConflictPolicy, Era};
use annulus_coordinator::{BucketSpec, Options};
use annulus_coordinator::{Covers, Link, LinkName, LinkRole, SourceCredentials};
use annulus_protocol::{BucketRecord, LinkRecord};
use annulus_ring::{Bucket, NodeId};
use annulus_storage::Replica;
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, Engine as _, Space};
use bytes::Bytes;

use crate::ring_changes::{add, await_state, begin, join, read_all, write_all};
use crate::testbed::{SECOND, World, id};
use crate::testbed::{bucket, declaring};

fn disk(world: &mut World, node: &str) -> Replica<MemoryEngine> {
    Replica::open(world.engine(id(node)), world.settings(id(node)).partitions).unwrap()
}

/// Stops all nodes, and removes the records that format 6 did not have.
fn stop_in_format_6(world: &mut World) {
    for node in world.nodes() {
        world.kill(node);
        let mut batch = Batch::new();
        for name in ["named/ledger", "named/log"] {
            batch.delete(Space::Meta, Bytes::from_static(name.as_bytes()));
        }
        world.engine(node).apply(batch).unwrap();
        world.settings(node).is_original = true;
    }
}

/// Starts n1 with these records, and stops all nodes once they have had time to agree.
fn started_with(records: &[(&str, Vec<u8>)]) -> World {
    let mut world = World::formed(3);
    stop_in_format_6(&mut world);
    ["n2", "n3"].into_iter().for_each(|name| world.start(id(name)));
    let mut replica = disk(&mut world, "n1");
    records.iter().for_each(|(name, bytes)| replica.put_meta(name, bytes));
    replica.commit().unwrap();
    drop(replica);
    // The second start finds the converted records.
    for _ in 0..2 {
        world.start(id("n1"));
        world.advance(5 * SECOND);
        world.kill(id("n1"));
    }
    world.kill(id("n2"));
    world
}

fn stored(world: &mut World, node: &str, name: &str) -> Vec<u8> {
    disk(world, node).get_meta(name).unwrap().unwrap_or_default().into()
}

#[test]
fn the_fields_of_a_declaration_are_joined_into_one_record() {
    let whole = BucketRecord {
        bucket: Bucket::parse("b").unwrap(),
        version: 9,
        by: NodeId(7),
        config: None,
        eras: vec![Era {
            policy: ConflictPolicy::LastWriteWins,
            until_ms: 5,
        }],
        placed: 6,
        authored: Some(8),
        lacks_keys: true,
    };
    let apart = [
        ("buckets", b"\x01b\x09\x07\0\0\0\0\0\0\0\0".to_vec()),
        ("eras", b"\x01b\x01\x05".to_vec()),
        ("placed", b"\x01b\x06".to_vec()),
        ("authored", b"\x01b\x09\x08".to_vec()),
        ("lacking-keys", b"\x01b".to_vec()),
    ];
    let mut world = started_with(&apart);
    let mut expected = Vec::new();
    whole.encode(&mut expected);
    for node in ["n1", "n2"] {
        assert_eq!(stored(&mut world, node, "buckets"), expected);
    }
    for (name, _) in &apart[1..] {
        assert_eq!(stored(&mut world, "n1", name), b"", "{name}");
    }
}

/// The encoding of a link's record. One whose `role_since` is 0 is short.
fn link(created: u64, role_since: u64, version: u64) -> Vec<u8> {
    let link = Link {
        from: vec!["http://source:1".to_owned()],
        covers: Covers::Cluster,
        accounts: false,
        trusts_imports: false,
        role: LinkRole::Standby,
        role_since,
        standby_since: None,
        credentials: SourceCredentials::default(),
        declared: created,
        order: None,
    };
    let record = LinkRecord {
        name: LinkName::parse("east").unwrap(),
        version,
        by: NodeId(1),
        created,
        link: Some(link),
    };
    let mut bytes = Vec::new();
    record.encode(&mut bytes);
    bytes
}

#[test]
fn the_better_of_two_records_of_a_link_wins_in_either_order() {
    for (winner, loser) in [(link(1, 5, 10), link(1, 0, 10)), (link(15, 15, 15), link(1, 1, 20))] {
        for (first, second) in [(&winner, &loser), (&loser, &winner)] {
            let mut world = started_with(&[("links-11", first.clone()), ("links", second.clone())]);
            assert_eq!(stored(&mut world, "n2", "links"), winner);
            assert_eq!(stored(&mut world, "n1", "links-11"), b"");
        }
    }
}

#[test]
fn a_change_of_the_ring_goes_on_after_the_upgrade() {
    for millis in (0..3000).step_by(300) {
        let mut world = World::formed(3);
        write_all(&mut world, id("n1"), "v");
        join(&mut world, &["n4"]);
        world.sync_time = SECOND / 10;
        begin(&mut world, &add(&["n4"])).unwrap();
        world.advance(millis * SECOND / 1000);
        stop_in_format_6(&mut world);
        world.nodes().into_iter().for_each(|node| world.start(node));
        world.advance(5 * SECOND);
        await_state(&mut world, "settled");
        read_all(&mut world, "v");
    }
}

#[test]
fn keys_are_served_but_nothing_is_declared_until_all_nodes_have_run_together() {
    let mut world = World::formed(3);
    write_all(&mut world, id("n1"), "v");
    stop_in_format_6(&mut world);
    ["n1", "n2"].into_iter().for_each(|name| world.start(id(name)));
    world.advance(20 * SECOND);
    read_all(&mut world, "v");
    let declare = || declaring(bucket(), BucketSpec::default());
    let refusal = world.ask(id("n1"), declare()).unwrap_err().to_string();
    assert!(
        refusal.contains("all nodes must have run together once; start n3"),
        "{refusal}"
    );
    world.start(id("n3"));
    world.advance(2 * SECOND);
    world.ask(id("n1"), declare()).unwrap();
}

/// n3 was deleting the bucket, and only it may know the outcome.
#[test]
fn a_bucket_whose_declaration_was_interrupted_serves_once_all_nodes_are_back() {
    let mut world = World::formed(3);
    stop_in_format_6(&mut world);
    for node in ["n1", "n2"] {
        let mut replica = disk(&mut world, node);
        replica.put_meta("holds", b"\x01b\x03\x09\x09\x07");
        replica.commit().unwrap();
        drop(replica);
        world.start(id(node));
    }
    world.advance(20 * SECOND);
    let refusal = world
        .put(id("n1"), "k", "v", None, Options::default())
        .unwrap_err()
        .to_string();
    assert!(
        refusal.contains("was interrupted") && refusal.contains("start n3"),
        "{refusal}"
    );
    world.start(id("n3"));
    world.advance(5 * SECOND);
    world.put(id("n1"), "k", "v", None, Options::default()).unwrap();
}
