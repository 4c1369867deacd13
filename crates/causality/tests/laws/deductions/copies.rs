//! No link adds an imported counter to its original.

use annulus_causality::{Caution, Change, ConflictPolicy, Demand, Difference, Keep, Lineage};
use proptest::collection::vec;
use proptest::prelude::*;

use super::{Node, wary};

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Each increment is another octal digit, so the value shows how often it counts. The hub's two owners merge without asking each other.
    #[test]
    fn a_hub_counts_no_increment_twice_however_its_sources_copy_and_follow_each_other(
        steps in vec((0..6, 0..4_usize, 0..4_usize), 0..21),
        strong_shops in 0..3_u64,
    ) {
        let mut shops = [1, 2, 3, 4].map(|cluster| Node { is_strong: cluster <= strong_shops, ..Node::new(cluster, 1) });
        let (mut hub, mut has_copies) = ([1, 2].map(|node| Node::new(9, node)), false);
        for (number, (step, one, other)) in (0..).zip(steps) {
            let shop = shops[one].clone();
            let caution = Caution {
                source: Some(shop.cluster),
                other_sources: shops.iter().map(|any| any.cluster).collect(),
                ..Caution::default()
            };
            match step {
                0 => shops[one].add(1 << (3 * number)),
                1 => {
                    shops[other].import(&shop, number);
                    has_copies = true;
                }
                2 if one != other && !shops[other].is_strong => _ = shops[other].follow(&shop, &caution),
                _ => prop_assert!(hub[other % 2].follow(&shop, &caution).is_ok() || has_copies),
            }
            let mut both = hub[0].clone();
            both.hear(&hub[1]);
            for node in hub.iter().chain([&both]) {
                let digits = format!("{:o}", node.value());
                prop_assert!(digits.chars().all(|digit| digit <= '1'), "{digits}");
            }
            if step == 5 {
                hub[0] = both;
            }
        }
    }
}

#[test]
fn a_follower_may_import_only_the_increments_that_it_had() {
    for (had_all, expected) in [(true, 101), (false, 100)] {
        let [mut source, mut follower, mut hub] = [1, 2, 3].map(|cluster| Node::new(cluster, 1));
        source.add(10);
        follower.hear(&source);
        source.add(90);
        if had_all {
            follower.hear(&source);
        }
        follower.import(&source, 1);
        hub.hear(&follower);
        source.add(1);
        for mut node in [follower, hub] {
            assert_eq!((node.hear(&source), node.value()), (had_all, expected));
        }
    }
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
fn the_increments_of_a_window_are_not_sought_in_an_endless_total() {
    let [mut source, mut follower] = [1, 2].map(|cluster| Node::new(cluster, 1));
    source.add(100);
    follower.hear(&source);
    let with_past_window = Lineage::parse(&format!("{}-1.1.ff.9.1", source.object.lineage(0, source.cluster)));
    follower.change(&Change::Reset(100, with_past_window.unwrap()), 1);
    source.add(1);
    assert_eq!((follower.hear(&source), follower.value()), (true, 101));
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
        other_sources: vec![south.cluster],
        ..wary(&north, Demand::SourceIntact, Some(Keep::Source))
    };
    assert_eq!(hub.follow(&north, &repair), Err(Difference::Uncountable));
    hub.change(&Change::Reset(110, Lineage::default()), 3);
    let review = Caution { keep: None, ..repair };
    assert_eq!((hub.follow(&north, &review), hub.value()), (Ok(()), 110));
    hub.delete();
    hub.change(&Change::Reset(110, Lineage::default()), 4);
    north.import(&north.clone(), 5);
    assert!(!hub.hear(&north));
}

#[test]
fn the_reset_of_a_promoted_source_speaks_for_its_old_primary() {
    let [mut old, mut promoted, mut follower] = [1, 2, 3].map(|cluster| Node::new(cluster, 1));
    old.add(100);
    assert!(promoted.hear(&old) && follower.hear(&promoted));
    follower.sharers.push(promoted.cluster);
    follower.change(&Change::Reset(50, Lineage::default()), 1);
    promoted.change(&Change::Reset(7, Lineage::default()), 2);
    assert_eq!((follower.hear(&promoted), follower.value()), (true, 7));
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
    copy.change(&Change::Reset(5, Lineage::default()), 2);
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
fn a_copy_shows_that_another_owner_has_its_original() {
    let [mut away, merging, mut source] = [(1, 1), (1, 2), (2, 1)].map(|(of, node)| Node::new(of, node));
    away.add(100);
    source.import(&away, 1);
    let export = source
        .object
        .export(ConflictPolicy::Counter, source.cluster, away.cluster);
    let must_ask =
        |owner: Node| export.may_copy_unseen_increments(owner.cluster, owner.object.context(), &Caution::default());
    assert_eq!([away, merging].map(must_ask), [false, true]);
}

#[test]
fn no_link_makes_readers_hide_a_total_that_has_counted() {
    let [mut stock, mut north, mut south, mut relay, mut hub] = [1, 2, 3, 4, 5].map(|cluster| Node::new(cluster, 1));
    stock.add(100);
    for shop in [&mut north, &mut south] {
        shop.import(&stock, 1);
        hub.hear(shop);
    }
    relay.hear(&stock);
    relay.delete();
    assert_eq!((hub.hear(&relay), hub.value()), (false, 200));
}

#[test]
fn a_repair_keeps_what_another_link_relays() {
    let [mut far, mut relay, mut importer, mut hub] = [1, 2, 3, 4].map(|cluster| Node::new(cluster, 1));
    far.add(100);
    importer.import(&far, 2);
    far.add(50);
    assert!(relay.hear(&far) && hub.hear(&relay));
    let repair = Caution {
        other_sources: vec![relay.cluster],
        ..wary(&importer, Demand::SourceIntact, Some(Keep::Source))
    };
    assert_eq!(hub.follow(&importer, &repair), Err(Difference::Uncountable));
    hub.sharers.extend([far.cluster, relay.cluster, importer.cluster]);
    hub.change(&Change::Reset(150, Lineage::default()), 1);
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
        follower.change(&Change::Reset(150, Lineage::default()), 1);
        promoted.change(&Change::Reset(100, Lineage::default()), 2);
        if grows_again {
            old.add(1);
        }
        assert!(hub.hear(&old) && hub.hear(&promoted));
        assert!(!follower.hear(&promoted) && !follower.hear(&hub) && !hub.hear(&follower));
    }
}
