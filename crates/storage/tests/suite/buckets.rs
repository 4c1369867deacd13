//! Listing the buckets that have keys.

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, NodeId, Partitions, Placement};
use annulus_storage::Replica;
use annulus_storage::engine::memory::MemoryEngine;

const NOW: u64 = 1_000;

fn address(bucket: &str, key: &str, n: u8) -> Address {
    let (bucket, key) = (Bucket::parse(bucket).unwrap(), Key::parse(key.to_owned()).unwrap());
    Address::new(bucket, key, Placement::anywhere(n), Partitions::default())
}

fn write(replica: &mut Replica<MemoryEngine>, address: &Address, version: Option<Version>) -> (Object, CausalContext) {
    let actor = Actor {
        node: 1,
        incarnation: 1,
    };
    let dot: Dot = replica.next_dot(address.partition, actor);
    let object = replica.read(address).unwrap();
    let delta = object.write(dot, version, None, ConflictPolicy::Siblings);
    (delta, CausalContext::from_iter([dot]))
}

fn version(expires: Option<u64>) -> Option<Version> {
    Some(Version::new(
        "v".into(),
        None,
        Vec::new(),
        Timestamp::default(),
        expires,
    ))
}

#[test]
fn buckets_are_listed_if_they_have_a_live_key() {
    let mut replica = Replica::open(MemoryEngine::new(), Partitions::default()).unwrap();
    let mut apply = |bucket: &str, key: &str, n: u8, version: Option<Version>| {
        let address = address(bucket, key, n);
        let (delta, dots) = write(&mut replica, &address, version);
        replica.apply(&address, delta, &dots).unwrap();
    };
    for bucket in ["a", "a.b", "b", "declared", "deleted"] {
        (0..3).for_each(|key| apply(bucket, &key.to_string(), 3, version(None)));
    }
    (0..3).for_each(|key| apply("deleted", &key.to_string(), 3, None));
    apply("expired", "k", 3, version(Some(NOW)));
    apply("other-n", "k", 2, version(None));
    replica.commit().unwrap();
    // Neither what is not committed yet nor hints may be missing.
    let staged = address("staged", "k", 3);
    let (delta, dots) = write(&mut replica, &staged, version(None));
    replica.apply(&staged, delta, &dots).unwrap();
    let hinted = address("hinted", "k", 3);
    let (delta, dots) = write(&mut replica, &hinted, version(None));
    replica
        .hints_mut()
        .add(NodeId(7), &hinted, &dots, delta, u64::MAX)
        .unwrap();

    let wanted = |bucket: &Bucket| bucket.as_str() != "declared";
    let (mut listed, mut after) = (Vec::new(), None);
    loop {
        let (page, has_more) = replica
            .list_buckets(Placement::anywhere(3), after.as_ref(), 2, &wanted, NOW)
            .unwrap();
        assert!(page.len() <= 2);
        after = page.last().cloned();
        listed.extend(page.iter().map(|bucket| bucket.as_str().to_owned()));
        if !has_more {
            break;
        }
    }
    assert_eq!(listed, ["a", "a.b", "b", "hinted", "staged"]);
}
