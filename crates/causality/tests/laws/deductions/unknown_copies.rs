//! No link adds a copy of unknown origin to what it may include, unless an operator allows that.

use annulus_causality::{Caution, Change, ConflictPolicy, Demand, Difference, Keep, Lifetime, Lineage, Object, Origin};
use proptest::collection::vec;
use proptest::prelude::*;

use super::{Node, wary};

fn clusters<const N: usize>(strong: u64) -> [Node; N] {
    std::array::from_fn(|at| Node {
        is_strong: (at as u64) < strong,
        ..Node::new(at as u64 + 1, 1)
    })
}

fn joined(owner: &Node, other: &Node) -> Node {
    let mut both = owner.clone();
    both.hear(other);
    both
}

fn link_from(source: &Node, trusts_imports: bool) -> Caution {
    Caution {
        source: Some(source.cluster),
        trusts_imports,
        ..Caution::default()
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Each increment is another octal digit, so the value shows how often it counts.
    #[test]
    fn no_increment_counts_twice(steps in vec((0..6, 0..4_usize, 0..4_usize), 0..21), strong in 0..3_u64) {
        let mut all: [Node; 4] = clusters(strong);
        for (number, (step, one, other)) in (0..).zip(steps) {
            let source = all[one].clone();
            let caution = Caution {
                source: Some(source.cluster),
                other_sources: all.iter().map(|any| any.cluster).collect(),
                ..Caution::default()
            };
            match step {
                0 => all[other].add(1 << (3 * number)),
                1 => all[other].import_old_archive(&source, number),
                2 => all[other].import(&source, number),
                _ if one == other || all[other].is_strong => {}
                _ => _ = all[other].follow(&source, &caution),
            }
            let digits = format!("{:o}", all[other].value());
            prop_assert!(digits.chars().all(|digit| digit <= '1'), "{digits}");
        }
    }

    /// The hub's two owners merge and import without asking each other. Its sources may follow it.
    #[test]
    fn no_increment_counts_twice_if_owners_race(
        steps in vec((0..9, 0..3_usize, 0..3_usize), 0..21),
        strong in 0..3_u64,
    ) {
        let mut shops: [Node; 3] = clusters(strong);
        let mut hub = [1, 2].map(|node| Node::new(9, node));
        let link = |source: &Node| Caution {
            source: Some(source.cluster),
            other_sources: [1, 2, 3, 9].map(Origin).into(),
            ..Caution::default()
        };
        for (number, (step, one, other)) in (0..).zip(steps) {
            let (shop, owner) = (shops[one].clone(), other % 2);
            match step {
                0 => shops[one].add(1 << (3 * number)),
                1 => shops[other].import_old_archive(&shop, number),
                2 => hub[owner].import_old_archive(&shop, number),
                3 if !shop.is_strong => _ = shops[one].follow(&hub[owner], &link(&hub[owner])),
                4 if one != other && !shops[other].is_strong => _ = shops[other].follow(&shop, &link(&shop)),
                5 => hub[owner] = joined(&hub[owner], &hub[1 - owner]),
                _ => _ = hub[owner].follow(&shop, &link(&shop)),
            }
            for node in shops.iter().chain(&hub).chain([&joined(&hub[0], &hub[1])]) {
                let digits = format!("{:o}", node.value());
                prop_assert!(digits.chars().all(|digit| digit <= '1'), "{digits} at {:?}", node.cluster);
            }
        }
    }

    /// All shops have the copy before they count, or the hub trusts imports. Its follower does not.
    #[test]
    fn racing_owners_hide_nothing_that_may_be_added(
        steps in vec((0..5, 0..3_usize, 0..3_usize), 0..21),
        strong in 0..2_u64,
        trusts_imports: bool,
    ) {
        let [importer, left, right, mut old, mut follower] = clusters(strong);
        let (mut shops, mut hub) = ([importer, left, right], [1, 2].map(|node| Node::new(9, node)));
        old.add(100);
        shops[0].import_old_archive(&old, 1);
        let mut expected = 100;
        let spreading = [(1, 0, 1), (1, 1, 2)].into_iter().filter(|_| !trusts_imports);
        for (step, one, other) in spreading.chain(steps).chain([(4, 0, 0), (4, 1, 1), (4, 2, 0)]) {
            let (shop, owner) = (shops[one].clone(), other % 2);
            match step {
                0 => {
                    shops[one].add(1);
                    expected += 1;
                }
                1 if one != other && !shops[other].is_strong => {
                    prop_assert_eq!(shops[other].follow(&shop, &link_from(&shop, trusts_imports)), Ok(()));
                }
                2 => hub[owner] = joined(&hub[owner], &hub[1 - owner]),
                _ => prop_assert_eq!(hub[owner].follow(&shop, &link_from(&shop, trusts_imports)), Ok(())),
            }
            let both = joined(&hub[0], &hub[1]);
            prop_assert_eq!(follower.follow(&both, &link_from(&both, false)), Ok(()));
            prop_assert_eq!(follower.value(), both.value());
        }
        prop_assert_eq!(follower.value(), expected);
    }

    #[test]
    fn no_link_stops_once_all_clusters_have_the_copy(steps in vec((0..3_usize, 0..3_usize), 0..21), strong in 0..2_u64) {
        let [importer, left, right, mut old] = clusters(strong);
        let mut mesh = [importer, left, right];
        old.add(100);
        mesh[0].import_old_archive(&old, 1);
        for (one, other) in [(0, 1), (1, 2)].into_iter().chain(steps) {
            let source = mesh[one].clone();
            if one == other || mesh[other].is_strong {
                mesh[other].add(1);
            } else {
                prop_assert!(mesh[other].hear(&source));
            }
        }
    }
}

#[test]
fn only_a_link_that_trusts_imports_adds_it_up() {
    let [mut original, mut copy, mut known_copy, empty, follower] = clusters(0);
    original.add(100);
    copy.import_old_archive(&original, 1);
    known_copy.import(&original, 1);
    let trusting = Caution {
        trusts_imports: true,
        ..Caution::default()
    };
    for (first, second) in [(&original, &copy), (&copy, &original)] {
        let (mut hub, mut follower) = (empty.clone(), follower.clone());
        assert!(hub.hear(first) && follower.hear(&hub));
        for keep in [None, Some(Keep::Both), Some(Keep::Source)] {
            let caution = Caution {
                other_sources: vec![first.cluster],
                ..wary(second, Demand::SourceIntact, keep)
            };
            assert_eq!(hub.follow(second, &caution), Err(Difference::UnknownCopy));
        }
        assert_eq!((hub.follow(second, &trusting), hub.value()), (Ok(()), 200));
        assert_eq!((follower.hear(&hub), follower.value()), (true, 200));
        assert_eq!(hub.follow(&known_copy, &trusting), Err(Difference::Uncountable));
    }
}

#[test]
fn a_repair_drops_a_replaced_source_beside_one_that_stays() {
    for was_trusted in [false, true] {
        let [mut old, mut new, mut other, mut hub] = clusters(0);
        old.add(100);
        other.add(10);
        new.import_old_archive(&old, 1);
        assert!(hub.hear(&old) && hub.hear(&other));
        let link = |trusts_imports, keep| Caution {
            trusts_imports,
            other_sources: vec![other.cluster],
            former_sources: vec![old.cluster],
            unlinked_sources: vec![old.cluster],
            ..wary(&new, Demand::SourceIntact, keep)
        };
        if was_trusted {
            let mistake = Caution {
                trusts_imports: true,
                ..Caution::default()
            };
            assert_eq!((hub.follow(&new, &mistake), hub.value()), (Ok(()), 210));
        }
        hub.follow(&new, &link(false, Some(Keep::Source))).unwrap();
        assert_eq!(hub.follow(&new, &link(false, None)), Err(Difference::UnknownCopy));
        assert_eq!((hub.follow(&new, &link(true, None)), hub.value()), (Ok(()), 110));
    }
}

#[test]
fn a_bucket_that_has_imported_before_its_first_link_may_trust_that() {
    let [mut old, mut importer, mut source] = clusters(0);
    old.add(100);
    source.add(5);
    importer.import_old_archive(&old, 1);
    let mut link = wary(&source, Demand::SourceIntact, None);
    assert_eq!(importer.follow(&source, &link), Err(Difference::UnknownCopy));
    link.trusts_imports = true;
    assert_eq!((importer.follow(&source, &link), importer.value()), (Ok(()), 105));
}

#[test]
fn a_check_accepts_what_a_relay_has_added_to_it() {
    let [mut old, mut importer, mut relay, mut hub] = clusters(0);
    old.add(100);
    importer.import_old_archive(&old, 1);
    relay.hear(&importer);
    relay.add(5);
    hub.hear(&relay);
    let check = Caution {
        relays: vec![vec![importer.cluster, relay.cluster]],
        ..wary(&importer, Demand::SourceIntact, None)
    };
    assert_eq!((hub.follow(&importer, &check), hub.value()), (Ok(()), 105));
}

#[test]
fn trust_does_not_cover_a_replaced_source_whose_counts_no_repair_can_drop() {
    for has_reset in [false, true] {
        let [mut old, mut new, mut other, mut hub] = clusters(0);
        old.add(100);
        other.add(10);
        new.import_old_archive(&old, 1);
        assert!(hub.hear(&old) && hub.hear(&other));
        if has_reset {
            hub.change(&Change::Reset(110, Lineage::default()), 2);
        }
        for keep in [None, Some(Keep::Source)] {
            let link = Caution {
                trusts_imports: true,
                other_sources: vec![other.cluster],
                unlinked_sources: vec![old.cluster],
                ..wary(&new, Demand::SourceIntact, keep)
            };
            assert_eq!(hub.follow(&new, &link), Err(Difference::Uncountable));
        }
    }
}

#[test]
fn totals_that_two_owners_have_stored_add_up_once_either_link_trusts_imports() {
    let [mut original, mut copy, follower] = clusters(0);
    original.add(100);
    copy.import_old_archive(&original, 1);
    let [mut left, mut right] = [1, 2].map(|node| Node::new(9, node));
    assert!(left.hear(&original) && right.hear(&copy));
    for source in [&original, &copy] {
        let (mut hub, mut follower) = (joined(&left, &right), follower.clone());
        let review = wary(source, Demand::SourceIntact, None);
        assert_eq!(
            (hub.follow(source, &review), hub.value()),
            (Err(Difference::UnknownCopy), 100)
        );
        for mut node in [original.clone(), copy.clone(), follower.clone()] {
            assert_eq!(node.follow(&hub, &link_from(&hub, false)), Err(Difference::UnknownCopy));
        }
        for _ in 0..2 {
            hub.follow(source, &link_from(source, true)).unwrap();
            assert_eq!((hub.value(), hub.object.versions().len()), (200, 3));
        }
        assert_eq!(
            (follower.follow(&hub, &link_from(&hub, false)), follower.value()),
            (Ok(()), 200)
        );
    }
}

#[test]
fn an_unguarded_copy_of_data_format_5_hides_nothing() {
    let [mut old, mut importer, mut relay, mut upgraded, mut follower] = clusters(0);
    old.add(100);
    importer.import_old_archive(&old, 1);
    assert!(relay.hear(&importer));
    relay.add(5);
    let export = relay
        .object
        .export(ConflictPolicy::Counter, relay.cluster, upgraded.cluster);
    upgraded.object = Object::default()
        .merge(upgraded.cluster, export, || upgraded.next_dot())
        .object;
    follower.follow(&upgraded, &link_from(&upgraded, false)).unwrap();
    assert_eq!([upgraded.value(), follower.value()], [105; 2]);
}

#[test]
fn repeated_imports_do_not_make_a_counter_grow() {
    for strong in 0..2 {
        let [mut importer, mut idle, mut hub, mut follower] = clusters(strong);
        idle.add(100);
        for number in 1..5 {
            for source in [&idle, &importer] {
                hub.follow(source, &link_from(source, true)).unwrap();
            }
            follower.follow(&hub, &link_from(&hub, false)).unwrap();
            importer.import_old_archive(&idle, number);
        }
        assert_eq!((follower.value(), follower.object.versions().len()), (200, 2));
    }
}

#[test]
fn a_copy_that_is_stored_twice_outlasts_the_reset_of_another_part() {
    let [mut old, mut importer] = clusters(0);
    old.add(100);
    importer.import_old_archive(&old, 1);
    let [mut hub, mut other_owner] = [1, 2].map(|node| Node::new(9, node));
    assert!(hub.hear(&importer) && other_owner.hear(&importer) && hub.hear(&other_owner));
    for millis in [2, 3] {
        let reset = Change::Reset(5, Lineage::default());
        let contribution = hub
            .object
            .change(&reset, hub.coordinator(millis), Lifetime::Until(1000), None);
        hub.store(contribution.unwrap());
    }
    assert_eq!(hub.value(), 105);
}

#[test]
fn a_follower_takes_the_copy_of_one_part_beside_the_other_parts() {
    let [mut source, mut hub, mut follower] = clusters(0);
    source.add(100);
    assert!(hub.hear(&source));
    let reset = Change::Reset(5, Lineage::parse(Lineage::UNKNOWN).unwrap());
    let contribution = hub
        .object
        .change(&reset, hub.coordinator(1), Lifetime::Until(1000), None);
    hub.store(contribution.unwrap());
    follower.follow(&hub, &link_from(&hub, false)).unwrap();
    assert_eq!([hub.value(), follower.value()], [105; 2]);
}
