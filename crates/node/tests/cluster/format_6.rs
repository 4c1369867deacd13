//! A node converts the catalog of data format 6, and passes on all that was in it.

use annulus_causality::{ConflictPolicy, Era};
use annulus_coordinator::{Covers, Link, LinkName, LinkRole, SourceCredentials};
use annulus_protocol::{BucketRecord, LinkRecord};
use annulus_ring::{Bucket, NodeId};
use annulus_storage::Replica;
use annulus_storage::engine::memory::MemoryEngine;

use crate::testbed::{SECOND, World, id};

fn disk(world: &mut World, node: &str) -> Replica<MemoryEngine> {
    Replica::open(world.engine(id(node)), world.settings(id(node)).partitions).unwrap()
}

/// Starts n1 with these records, and stops all nodes once they have had time to agree.
fn started_with(records: &[(&str, Vec<u8>)]) -> World {
    let mut world = World::formed(3);
    world.kill(id("n1"));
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
