//! Deletes and resets at the follower of a strong counter.

use annulus_causality::{Change, ConflictPolicy, Provenance, Timestamp, Version};
use annulus_coordinator::{Demand, Difference, Keep};
use proptest::collection::vec;
use proptest::prelude::*;

use super::{Node, wary};

impl Node {
    /// Writes as the leader of a group does. `None` deletes the counter.
    pub(super) fn write_strong(&mut self, change: Option<&Change>, millis: u64) {
        let modified = Timestamp { millis, logical: 0 };
        let version = change.map(|change| match (change, self.object.latest_with_dot()) {
            (Change::Increment(by), Some((dot, version))) => version.incremented(*dot, by.get(), modified),
            (Change::Increment(by), None) => Version::of_count(by.get().into(), None, modified, None),
            (Change::Reset(to, provenance), _) => Version::of_count(*to, Some(*provenance), modified, None),
            _ => unreachable!("it is a counter"),
        });
        let (dot, version) = (self.next_dot(), version.map(Result::unwrap));
        self.object = (self.object.clone()).write(dot, version, Some(self.object.context()), ConflictPolicy::Siblings);
    }
}

fn source_and_follower() -> (Node, Node) {
    let [mut source, mut follower] = [1, 2].map(|cluster| Node::new(cluster, 1));
    source.is_strong = true;
    follower.sharers.push(source.cluster);
    (source, follower)
}

proptest! {
    /// Each increment and each reset is another bit.
    #[test]
    fn a_follower_deletes_exactly_what_it_has_seen(steps in vec(0..9, 0..60)) {
        let (mut source, mut follower) = source_and_follower();
        let (mut heard, mut deleted) = (0, 0);
        for (number, step) in (0..).zip(steps) {
            match step {
                0..3 => source.add(1 << number),
                3 => source.restart(),
                4 => source.write_strong(None, number),
                5 => source.change(&Change::Reset(1 << number, Provenance::Chosen), number),
                6 => {
                    follower.delete();
                    deleted |= heard;
                }
                _ => {
                    prop_assert!(follower.hear(&source));
                    heard = source.value();
                }
            }
            prop_assert_eq!(follower.value(), heard & !deleted);
        }
    }
}

#[test]
fn resets_on_both_sides_are_not_added_up() {
    let (mut source, mut follower) = source_and_follower();
    let reset = Change::Reset(50, Provenance::Chosen);
    source.change(&reset, 1);
    follower.hear(&source);
    follower.change(&reset, 2);
    source.add(1);
    assert_eq!((follower.hear(&source), follower.value()), (true, 51));
    source.change(&reset, 3);
    source.add(2);
    assert_eq!((follower.hear(&source), follower.value()), (false, 51));
    let repair = wary(&source, Demand::SourceIntact, Some(Keep::Source));
    assert_eq!((follower.follow(&source, &repair), follower.value()), (Ok(()), 52));
}

#[test]
fn a_lost_total_is_not_kept_beside_one_that_has_the_same_beginning() {
    let (mut source, mut follower) = source_and_follower();
    source.add(90);
    let mut restored = source.clone();
    source.add(10);
    follower.hear(&source);
    restored.restart();
    restored.add(1);
    let repair = wary(&source, Demand::SourceIntact, Some(Keep::Both));
    assert_eq!(follower.follow(&restored, &repair), Err(Difference::Uncountable));
}
