//! [`PartitionMap`] behaves like a tree.

use std::collections::BTreeMap;

use annulus_ring::{PartitionId, PartitionMap, Placement};
use proptest::prelude::*;

fn partition() -> impl Strategy<Value = PartitionId> {
    (1..4_u8, 1..24_u32)
        .prop_map(|(copies, number)| PartitionId::numbered(Placement::anywhere(copies), number).unwrap())
}

proptest! {
    #[test]
    fn it_has_what_a_tree_has(steps in prop::collection::vec((0..4, partition(), any::<u8>()), 0..200)) {
        let (mut map, mut tree) = (PartitionMap::<u8>::default(), BTreeMap::new());
        for (step, partition, value) in steps {
            match step {
                0 => {
                    map.insert(partition, value);
                    tree.insert(partition, value);
                }
                1 => prop_assert_eq!(map.remove(partition), tree.remove(&partition)),
                2 => prop_assert_eq!(map.get_or_default(partition), tree.entry(partition).or_default()),
                _ => prop_assert_eq!(map.get_mut(partition), tree.get_mut(&partition)),
            }
            prop_assert_eq!((map.get(partition), map.len()), (tree.get(&partition), tree.len()));
        }
        prop_assert!(map.iter().eq(tree.iter().map(|(partition, value)| (*partition, value))));
        prop_assert!(map.take_all().eq(tree));
        prop_assert!(map.is_empty());
    }
}
