//! Tests of the stages of a change.

use std::collections::BTreeSet;

use annulus_ring::{Moves, NodeId, NodeName, PartitionId, Placement, Stage, Topology, movement, plan};
use proptest::prelude::*;

use crate::common::*;

fn owners(topology: &Topology, partition: PartitionId) -> (BTreeSet<NodeId>, Vec<BTreeSet<NodeId>>) {
    let partition = topology.ring().partitions().containing(partition);
    let set = |owners: &[NodeId]| owners.iter().copied().collect::<BTreeSet<_>>();
    let reads = set(topology.preference_list(partition).owners);
    let other = topology.other_ring();
    let others = other.map(|ring| set(ring.preference_list(partition).owners));
    (reads.clone(), [reads].into_iter().chain(others).collect())
}

/// Whether each read quorum of one topology meets each write quorum of the other: writes need the owners that reads ask.
fn fit_together(one: &Topology, other: &Topology) -> bool {
    let finer = one.ring().partitions().max(other.ring().partitions());
    finer.ids(one.ring().usual_placement()).all(|partition| {
        let ((reads_one, writes_one), (reads_other, writes_other)) = (owners(one, partition), owners(other, partition));
        writes_other.contains(&reads_one) && writes_one.contains(&reads_other)
    })
}

/// See [`annulus_ring::Dividing`]: while one node has whole partitions, the others share clocks. While one shares clocks, the
/// others share counters.
fn halve_together(earlier: &Topology, later: &Topology) -> bool {
    let has_halved = earlier.ring().partitions() != later.ring().partitions();
    let shares_clocks = |topology: &Topology| topology.dividing().is_some_and(|dividing| dividing.shares_clocks);
    (!has_halved || shares_clocks(later)) && (!shares_clocks(earlier) || later.dividing().is_some())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    /// Random sequences of changes, some of which halve the partitions, with cancellations in every stage.
    #[test]
    fn prop_epochs_in_use_at_the_same_time_fit_together(
        rings in proptest::collection::vec(any_members(), 2..5), bits in 0..=4u32, replicas in 1..=4u8,
        steps in proptest::collection::vec(0..5u8, 1..20),
    ) {
        let mut rings = rings.into_iter().cycle();
        let first = plan(None, rings.next().unwrap(), partitions(1 << bits), replicas).unwrap();
        let mut history = vec![Topology::first(first)];
        for step in steps {
            let now = history.last().unwrap();
            let next = match step {
                0 => now.cancel(),
                1 => now.cancel_without(&now.members().into_iter().take(1).collect()),
                _ => now.advance(),
            };
            let next = next.unwrap_or_else(|| {
                let partitions = now.ring().partitions();
                let halved = partitions.halved_to(2 * partitions.count()).filter(|_| step == 2);
                let next = plan(Some(now.ring()), rings.next().unwrap(), halved.unwrap_or(partitions), replicas).unwrap();
                // A change that is being cancelled cannot be cancelled again.
                now.begin(next, BTreeSet::new(), Moves::default()).or_else(|| now.advance()).unwrap()
            });
            prop_assert_eq!(next.epoch(), now.epoch() + 1);
            for earlier in history.iter().filter(|earlier| earlier.epoch() >= next.known_by_all()) {
                prop_assert!(fit_together(earlier, &next), "epochs {} and {}", earlier.epoch(), next.epoch());
                prop_assert!(halve_together(earlier, &next), "epochs {} and {}", earlier.epoch(), next.epoch());
            }
            let mut bytes = Vec::new();
            next.encode(&mut bytes);
            prop_assert_eq!(&Topology::decode(&bytes).unwrap(), &next);
            history.push(next);
        }
    }


    #[test]
    fn prop_random_bytes_are_no_topology_or_a_valid_one(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(topology) = Topology::decode(&bytes) {
            prop_assert!(topology.ring().validate().is_ok());
        }
    }
}

#[test]
fn cancelling_takes_two_steps_once_new_owners_take_writes() {
    let members = |names: &[&str]| names.iter().map(|name| member(name, "a", 1.0)).collect::<Vec<_>>();
    let old = plan(None, members(&["a", "b", "c"]), partitions(16), 3).unwrap();
    let new = plan(Some(&old), members(&["a", "b", "d"]), partitions(16), 3).unwrap();
    let first = Topology::first(old);
    let copying = first.begin(new, BTreeSet::new(), Moves::default()).unwrap();
    let writing = copying.advance().unwrap();
    let reading = writing.advance().unwrap();
    assert_eq!(reading.change().unwrap().stage, Stage::ReadingNew);
    for back in [writing.cancel().unwrap(), reading.cancel().unwrap()] {
        assert_eq!(back.change().unwrap().stage, Stage::WritingBoth);
        assert_eq!(back.cancel(), None);
        assert_eq!(back.advance().unwrap().ring(), first.ring());
    }
}

#[test]
fn copies_are_given_back_once_the_old_owners_or_the_new_ones_are_done() {
    let members = |names: &[&str]| names.iter().map(|name| member(name, "a", 1.0)).collect::<Vec<_>>();
    let old = plan(None, members(&["a", "b", "c"]), partitions(16), 3).unwrap();
    let new = plan(Some(&old), members(&["a", "b", "d"]), partitions(16), 3).unwrap();
    let first = Topology::first(old);
    let copying = first.begin(new, BTreeSet::new(), Moves::default()).unwrap();
    let back = copying.cancel().unwrap();
    assert!(back.gives_back() && back.other_ring().is_none());
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| NodeId::of(&NodeName::parse(name).unwrap()));
    let awaited = |done: &[NodeId]| back.awaited_to_give_back(&done.iter().copied().collect());
    assert_eq!(awaited(&[a, b, c]), BTreeSet::new());
    assert_eq!(awaited(&[a, b, d]), BTreeSet::new());
    assert_eq!(awaited(&[a, b]), BTreeSet::from([c, d]));
    let ended = back.advance().unwrap();
    assert_eq!((ended.change(), ended.ring()), (None, first.ring()));
    assert_eq!(ended.known_by_all(), first.known_by_all(), "members may have been down");
}

#[test]
fn what_was_copied_from_a_lost_node_is_not_given_back() {
    let members = |names: &[&str]| names.iter().map(|name| member(name, "a", 1.0)).collect::<Vec<_>>();
    let old = plan(None, members(&["a", "b", "c"]), partitions(16), 1).unwrap();
    let new = plan(Some(&old), members(&["a", "b", "d"]), partitions(16), 1).unwrap();
    let copying = Topology::first(old).begin(new.clone(), BTreeSet::new(), Moves::default());
    let copying = copying.unwrap();
    let lost = BTreeSet::from([NodeId::of(&NodeName::parse("c").unwrap())]);
    let lost_first = copying.declare_lost(&lost).unwrap().cancel().unwrap();
    let cancelled_first = copying.cancel().unwrap().declare_lost(&lost).unwrap();
    for next in [lost_first, cancelled_first] {
        let removal = next.change().unwrap();
        assert!(!removal.is_cancelled);
        assert_eq!(removal.cancelled, std::slice::from_ref(&new));
    }
}

#[test]
fn if_a_new_owner_is_lost_the_other_new_owners_are_asked() {
    let members = |names: &[&str]| names.iter().map(|name| member(name, "a", 1.0)).collect::<Vec<_>>();
    let old = plan(None, members(&["a", "b"]), partitions(16), 2).unwrap();
    let new = plan(Some(&old), members(&["b", "c"]), partitions(16), 2).unwrap();
    let first = Topology::first(old);
    let copying = first.begin(new, BTreeSet::new(), Moves::default()).unwrap();
    let writing = copying.advance().unwrap();
    let back = writing.advance().unwrap().cancel().unwrap();
    let [a, b, c] = ["a", "b", "c"].map(|name| NodeId::of(&NodeName::parse(name).unwrap()));
    let lost = BTreeSet::from([b]);
    let moved_back = back.declare_lost(&lost).unwrap().advance().unwrap();
    let at_once = copying.cancel_without(&lost).unwrap();
    let later = writing.cancel_without(&lost).unwrap().advance().unwrap();
    for next in [at_once, later, moved_back] {
        assert_eq!(next.change().unwrap().next.members(), members(&["a"]));
        for partition in next.ring().partitions().ids(Placement::anywhere(2)) {
            assert_eq!(next.sources(partition).collect::<BTreeSet<_>>(), BTreeSet::from([a, c]));
        }
        // The lost node must leave anyway.
        let again = next.cancel().unwrap();
        assert_eq!(again.change().unwrap().next.members(), members(&["a"]));
        assert_eq!(again.change().unwrap().cancelled.len(), 2);
    }
}

/// Old owners that return do not have the writes that the new owners took for them.
#[test]
fn cancelling_the_removal_of_a_lost_node_begins_another_one_once_new_owners_take_writes() {
    let members = |names: &[&str]| names.iter().map(|name| member(name, "a", 1.0)).collect::<Vec<_>>();
    let old = plan(None, members(&["a", "b", "c"]), partitions(16), 2).unwrap();
    let new = plan(Some(&old), members(&["a", "c"]), partitions(16), 2).unwrap();
    let lost = BTreeSet::from([NodeId::of(&NodeName::parse("b").unwrap())]);
    let copying = Topology::first(old).begin(new.clone(), lost, Moves::default()).unwrap();
    assert!(copying.cancel().unwrap().advance().unwrap().change().is_none());
    let writing = copying.advance().unwrap();
    let reading = writing.advance().unwrap();
    for cancelled in [writing, reading].map(|stage| stage.cancel().unwrap()) {
        let ended = cancelled.advance().unwrap();
        let again = ended.change().unwrap();
        assert_eq!((again.next.members(), again.stage), (new.members(), Stage::Copying));
        assert_eq!(again.cancelled, std::slice::from_ref(&new));
    }
}

#[test]
fn halving_partitions_moves_nothing() {
    let ring = plan(None, members(5, 2), partitions(16), 3).unwrap();
    let halved = ring.partitions().halved_to(64).unwrap();
    assert_eq!(
        (ring.partitions().halved_to(8), ring.partitions().halved_to(512)),
        (None, None)
    );
    let next = ring.halved(halved).unwrap();
    assert_eq!(movement(&ring, &next), 0);
    let mut topology = Topology::first(ring)
        .begin(next, BTreeSet::new(), Moves::default())
        .unwrap();
    for stage in [Stage::Announced, Stage::SharingClocks, Stage::SharingCounters] {
        assert_eq!(topology.change().unwrap().stage, stage);
        topology = topology.advance().unwrap();
    }
    assert_eq!((topology.change(), topology.ring().partitions()), (None, halved));
}
