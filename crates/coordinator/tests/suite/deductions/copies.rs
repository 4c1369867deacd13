//! No link adds the copy of a counter to what it may include, unless an operator allows that.

use annulus_causality::{Change, Lifetime, Provenance};
use annulus_coordinator::{Caution, Demand, Difference, Keep};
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
                has_other_links: true,
                ..Caution::default()
            };
            match step {
                0 => all[other].add(1 << (3 * number)),
                1 | 2 => all[other].import(&source, number),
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
            has_other_links: true,
            ..Caution::default()
        };
        for (number, (step, one, other)) in (0..).zip(steps) {
            let (shop, owner) = (shops[one].clone(), other % 2);
            match step {
                0 => shops[one].add(1 << (3 * number)),
                1 => shops[other].import(&shop, number),
                2 => hub[owner].import(&shop, number),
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
        shops[0].import(&old, 1);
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
        mesh[0].import(&old, 1);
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
    let [mut original, mut copy, empty, follower] = clusters(0);
    original.add(100);
    copy.import(&original, 1);
    let trusting = Caution {
        trusts_imports: true,
        ..Caution::default()
    };
    for (first, second) in [(&original, &copy), (&copy, &original)] {
        let (mut hub, mut follower) = (empty.clone(), follower.clone());
        assert!(hub.hear(first) && follower.hear(&hub));
        for keep in [None, Some(Keep::Both), Some(Keep::Source)] {
            let caution = Caution {
                has_other_links: true,
                ..wary(second, Demand::SourceIntact, keep)
            };
            let why = if keep == Some(Keep::Source) {
                Difference::OfThirdCluster
            } else {
                Difference::Copied
            };
            assert_eq!(hub.follow(second, &caution), Err(why));
        }
        assert_eq!((hub.follow(second, &trusting), hub.value()), (Ok(()), 200));
        assert_eq!((follower.hear(&hub), follower.value()), (true, 200));
    }
}

#[test]
fn a_bucket_that_has_imported_before_its_first_link_may_trust_that() {
    let [mut old, mut importer, mut source] = clusters(0);
    old.add(100);
    source.add(5);
    importer.import(&old, 1);
    let mut link = wary(&source, Demand::SourceIntact, None);
    assert_eq!(importer.follow(&source, &link), Err(Difference::Copied));
    link.trusts_imports = true;
    assert_eq!((importer.follow(&source, &link), importer.value()), (Ok(()), 105));
}

#[test]
fn a_check_accepts_what_a_relay_has_added_to_it() {
    let [mut old, mut importer, mut relay, mut hub] = clusters(0);
    old.add(100);
    importer.import(&old, 1);
    relay.hear(&importer);
    relay.add(5);
    hub.hear(&relay);
    let check = Caution {
        has_other_links: true,
        ..wary(&importer, Demand::SourceIntact, None)
    };
    assert_eq!((hub.follow(&importer, &check), hub.value()), (Ok(()), 105));
}

#[test]
fn totals_that_two_owners_have_stored_add_up_once_either_link_trusts_imports() {
    let [mut original, mut copy, follower] = clusters(0);
    original.add(100);
    copy.import(&original, 1);
    let [mut left, mut right] = [1, 2].map(|node| Node::new(9, node));
    assert!(left.hear(&original) && right.hear(&copy));
    for source in [&original, &copy] {
        let (mut hub, mut follower) = (joined(&left, &right), follower.clone());
        let review = wary(source, Demand::SourceIntact, None);
        assert_eq!(
            (hub.follow(source, &review), hub.value()),
            (Err(Difference::Copied), 100)
        );
        for mut node in [original.clone(), copy.clone(), follower.clone()] {
            assert_eq!(node.follow(&hub, &link_from(&hub, false)), Err(Difference::Copied));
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
fn repeated_imports_do_not_make_a_counter_grow() {
    for strong in 0..2 {
        let [mut importer, mut idle, mut hub, mut follower] = clusters(strong);
        idle.add(100);
        for number in 1..5 {
            for source in [&idle, &importer] {
                hub.follow(source, &link_from(source, true)).unwrap();
            }
            follower.follow(&hub, &link_from(&hub, false)).unwrap();
            importer.import(&idle, number);
        }
        assert_eq!((follower.value(), follower.object.versions().len()), (200, 2));
    }
}

#[test]
fn a_copy_that_is_stored_twice_outlasts_the_reset_of_another_part() {
    let [mut old, mut importer] = clusters(0);
    old.add(100);
    importer.import(&old, 1);
    let [mut hub, mut other_owner] = [1, 2].map(|node| Node::new(9, node));
    assert!(hub.hear(&importer) && other_owner.hear(&importer) && hub.hear(&other_owner));
    for millis in [2, 3] {
        let reset = Change::Reset(5, Provenance::Chosen);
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
    let reset = Change::Reset(5, Provenance::Copied);
    let contribution = hub
        .object
        .change(&reset, hub.coordinator(1), Lifetime::Until(1000), None);
    hub.store(contribution.unwrap());
    follower.follow(&hub, &link_from(&hub, false)).unwrap();
    assert_eq!([hub.value(), follower.value()], [105; 2]);
}

#[test]
fn a_repair_that_drops_a_copy_also_undoes_what_its_import_has_deleted() {
    let [mut source, mut follower] = [1, 2].map(|cluster| Node::new(cluster, 1));
    let mut idle = Node::new(1, 2);
    idle.add(20);
    source.add(100);
    follower.add(3000);
    assert!(source.hear(&idle) && follower.hear(&source) && source.hear(&follower));
    source.add(1);
    follower.import(&source, 1);
    assert!(!follower.hear(&source) && !source.hear(&follower));
    follower
        .follow(&source, &wary(&source, Demand::SourceIntact, Some(Keep::Source)))
        .unwrap();
    assert!(source.hear(&follower) && follower.hear(&source));
    assert_eq!([source.value(), follower.value()], [3121; 2]);
}

#[test]
fn two_relays_bring_no_two_copies_of_their_source() {
    let [mut source, mut left, mut right, mut hub] = [1, 2, 3, 4].map(|cluster| Node::new(cluster, 1));
    source.add(100);
    for relay in [&mut left, &mut right] {
        relay.hear(&source);
        relay.import(&source, 1);
    }
    assert_eq!((hub.hear(&left), hub.hear(&right), hub.value()), (true, false, 100));
}

#[test]
fn an_import_at_one_source_does_not_supersede_what_a_hub_has_imported_of_another() {
    let [mut north, mut south, mut hub] = [1, 2, 3].map(|cluster| Node::new(cluster, 1));
    for (shop, count) in [(&mut north, 100), (&mut south, 10)] {
        shop.add(count);
        hub.hear(shop);
        hub.sharers.push(shop.cluster);
    }
    hub.import(&hub.clone(), 1);
    north.import(&north.clone(), 2);
    assert!(!hub.hear(&north));
    let repair = Caution {
        has_other_links: true,
        ..wary(&north, Demand::SourceIntact, Some(Keep::Source))
    };
    assert_eq!(hub.follow(&north, &repair), Err(Difference::Uncountable));
    hub.change(&Change::Reset(110, Provenance::Chosen), 3);
    let review = Caution { keep: None, ..repair };
    assert_eq!((hub.follow(&north, &review), hub.value()), (Ok(()), 110));
    hub.delete();
    hub.change(&Change::Reset(110, Provenance::Chosen), 4);
    north.import(&north.clone(), 5);
    assert!(!hub.hear(&north));
}

#[test]
fn a_hub_notices_a_copy_that_another_owner_has_merged_at_the_same_time() {
    let [mut original, mut copy, mut hub] = [1, 2, 3].map(|cluster| Node::new(cluster, 1));
    original.add(100);
    copy.import(&original, 1);
    let mut other_owner = Node::new(3, 2);
    assert!(hub.hear(&original) && other_owner.hear(&copy) && hub.hear(&other_owner));
    assert!(!hub.hear(&original) && !hub.hear(&copy));
    assert_eq!(hub.value(), 100);
    copy.change(&Change::Reset(5, Provenance::Chosen), 2);
    assert_eq!((hub.hear(&copy), hub.value()), (true, 105));
}

#[test]
fn an_import_counts_once_if_another_owner_merges_its_original_at_the_same_time() {
    let [mut source, mut importing, mut merging] = [(1, 1), (2, 1), (2, 2)].map(|(of, node)| Node::new(of, node));
    source.add(100);
    importing.import(&source, 1);
    assert!(merging.hear(&source) && merging.hear(&importing));
    assert_eq!((merging.hear(&source), merging.value()), (false, 100));
}

#[test]
fn a_repair_keeps_what_another_link_relays() {
    let [mut far, mut relay, mut importer, mut hub] = [1, 2, 3, 4].map(|cluster| Node::new(cluster, 1));
    far.add(100);
    importer.import(&far, 2);
    far.add(50);
    assert!(relay.hear(&far) && hub.hear(&relay));
    let repair = Caution {
        has_other_links: true,
        ..wary(&importer, Demand::SourceIntact, Some(Keep::Source))
    };
    assert_eq!(hub.follow(&importer, &repair), Err(Difference::OfThirdCluster));
    hub.sharers.extend([far.cluster, relay.cluster, importer.cluster]);
    hub.change(&Change::Reset(150, Provenance::Chosen), 1);
    assert_eq!(hub.follow(&importer, &repair), Err(Difference::Uncountable));
}

#[test]
fn a_reset_does_not_speak_for_counts_of_an_old_primary_that_it_never_had() {
    for grows_again in [false, true] {
        let [mut old, mut promoted, mut hub, mut follower] = [1, 2, 3, 4].map(|cluster| Node::new(cluster, 1));
        old.add(100);
        assert!(promoted.hear(&old));
        old.add(50);
        assert!(hub.hear(&old) && follower.hear(&hub));
        follower.sharers.push(promoted.cluster);
        follower.change(&Change::Reset(150, Provenance::Chosen), 1);
        promoted.change(&Change::Reset(100, Provenance::Chosen), 2);
        if grows_again {
            old.add(1);
        }
        assert!(hub.hear(&old) && hub.hear(&promoted));
        assert!(!follower.hear(&promoted) && !follower.hear(&hub) && !hub.hear(&follower));
    }
}

#[test]
fn the_trust_of_one_link_does_not_cover_the_next() {
    let [mut original, mut copy, mut hub, mut follower] = clusters(0);
    original.add(100);
    copy.import(&original, 1);
    hub.follow(&copy, &link_from(&copy, true)).unwrap();
    assert!(follower.hear(&hub));
    assert!(!hub.hear(&original) && !follower.hear(&original));
}

#[test]
fn a_source_that_has_got_the_import_of_its_follower_counts_on() {
    let [mut source, mut follower] = clusters(0);
    source.add(100);
    assert!(follower.hear(&source));
    follower.import(&source, 1);
    assert!(source.hear(&follower));
    source.add(1);
    assert_eq!((follower.hear(&source), follower.value()), (true, 101));
}

#[test]
fn the_copy_of_a_part_is_not_added_to_an_original_with_another_end() {
    let [mut original, mut importer] = clusters(0);
    original.add(100);
    let revived = Change::Reset(100, Provenance::Copied);
    let contribution = (importer.object).change(&revived, importer.coordinator(1), Lifetime::Until(1000), None);
    importer.store(contribution.unwrap());
    assert!(!importer.hear(&original) && !original.hear(&importer));
}

#[test]
fn the_trust_of_an_importer_does_not_reach_the_original() {
    let [mut original, mut importer] = clusters(0);
    original.add(100);
    importer.import(&original, 1);
    importer.follow(&original, &link_from(&original, true)).unwrap();
    assert_eq!((original.hear(&importer), original.value()), (false, 100));
}

#[test]
fn a_repair_drops_an_import_that_has_nothing_of_the_other_sources() {
    let [mut south, north, mut hub] = clusters(0);
    south.add(100);
    hub.sharers.push(north.cluster);
    hub.import(&south, 1);
    south.add(1);
    let repair = Caution {
        has_other_links: true,
        ..wary(&south, Demand::SourceIntact, Some(Keep::Source))
    };
    assert_eq!((hub.follow(&south, &repair), hub.value()), (Ok(()), 101));
}
