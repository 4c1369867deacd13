//! What a fallback says of a key with many hints equals what a look at each of them finds.

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, NodeId, Partitions, Placement};
use annulus_storage::Replica;
use annulus_storage::engine::memory::MemoryEngine;
use proptest::prelude::*;

proptest! {
    #[test]
    fn prop_the_join_and_the_search_follow_each_change(steps in prop::collection::vec((0..2_u64, 0..8_usize), 0..60)) {
        let (bucket, key) = (Bucket::parse("b").unwrap(), Key::parse("k").unwrap());
        let address = Address::new(bucket, key, Placement::anywhere(3), Partitions::default());
        let mut replica = Replica::open(MemoryEngine::new(), Partitions::default()).unwrap();
        let (mut kept, mut joined) = (Vec::new(), Object::default());
        for (counter, (owner, choice)) in (1..).zip(steps) {
            let dot = Dot::new(Actor { node: 1, incarnation: 1 }, counter);
            let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
            let known = if choice % 2 == 0 { Object::default() } else { joined };
            let delta = known.write(dot, Some(version), None, ConflictPolicy::Siblings);
            let dots = CausalContext::from_iter([dot]);
            let sequence = replica.hint(NodeId(owner), &address, &dots, delta.clone(), 0).unwrap();
            prop_assert!(replica.has_hint(NodeId(owner), &address, &dots));
            prop_assert!(!replica.has_hint(NodeId(1 - owner), &address, &dots));
            kept.push(delta);
            if choice == 0 {
                replica.forget_hint(NodeId(owner), sequence);
                prop_assert!(!replica.has_hint(NodeId(owner), &address, &dots));
                kept.pop();
            }
            joined = kept.iter().cloned().fold(Object::default(), Object::join);
            prop_assert_eq!(&replica.hinted(&address).unwrap(), &joined);
        }
    }
}
