//! A follower of a source that goes back to old copies of itself, compared with a twin that knows what clients have replaced.

use std::collections::BTreeSet;

use annulus_causality::{
    Actor, CausalContext, ConflictPolicy, Dot, MAX_SKEW, Object, Origin, Reach, Timestamp, Version,
};
use annulus_coordinator::{Caution, Demand, Difference, Doubt, Keep, Receiver};
use proptest::collection::vec;
use proptest::prelude::*;

const SOURCE: Origin = Origin(1);
const FOLLOWER: Origin = Origin(2);
const THIRD: Origin = Origin(3);
const SKEW_MS: u64 = MAX_SKEW.as_millis() as u64;

pub(crate) fn dot(node: u64, counter: u64) -> Dot {
    Dot::new(Actor { node, incarnation: 1 }, counter)
}

fn version(value: &'static str, millis: u64) -> Version {
    Version::new(value.into(), None, Vec::new(), Timestamp { millis, logical: 0 }, None)
}

/// One key on one node. Each value is its own timestamp.
#[derive(Clone, Debug)]
struct Side {
    origin: Origin,
    object: Object,
    last: Dot,
    before_loss_ms: u64,
}

impl Side {
    fn new(origin: Origin) -> Side {
        let (object, last) = (Object::default(), dot(origin.0, 0));
        Side {
            origin,
            object,
            last,
            before_loss_ms: 0,
        }
    }

    fn next_dot(&mut self) -> Dot {
        self.last.counter += 1;
        self.last
    }

    fn values(&self) -> BTreeSet<u64> {
        self.object
            .versions()
            .iter()
            .map(|(_, version)| version.modified.millis)
            .collect()
    }

    /// Replaces the versions that the bits of `choice` name, and returns their values.
    fn write(&mut self, number: u64, choice: u8) -> Vec<u64> {
        let chosen = self
            .object
            .versions()
            .iter()
            .zip(0..8)
            .filter(|(_, bit)| choice & (1 << bit) > 0);
        let (replaced, values): (CausalContext, _) = chosen
            .map(|((dot, version), _)| (*dot, version.modified.millis))
            .unzip();
        let (dot, value) = (
            self.next_dot(),
            (!choice.is_multiple_of(3)).then(|| version("v", number)),
        );
        self.object = self.object.write(dot, value, Some(&replaced), ConflictPolicy::Siblings);
        values
    }

    /// Starts again with this object, and closes all earlier incarnations.
    fn restart(&mut self, object: Object) {
        let (node, incarnation) = (self.last.actor.node, self.last.actor.incarnation + 1);
        self.last = Dot::new(Actor { node, incarnation }, 0);
        self.object = object.covering(&CausalContext::closed_below(node, incarnation));
    }

    fn follow(&mut self, source: &Side, demand: Demand, keep: Option<Keep>) -> Result<(), Difference> {
        let caution = Caution {
            source: Some(source.origin),
            demand,
            doubt: Doubt::All,
            keep,
            ..Caution::default()
        };
        let receiver = Receiver {
            origin: self.origin,
            policy: ConflictPolicy::Siblings,
            wall_ms: 0,
            before_loss_ms: self.before_loss_ms,
        };
        let export = source.object.clone().export(
            receiver.policy,
            source.origin,
            keep.map_or(self.origin, |_| Origin::NOBODY),
        );
        let admitted = caution.admit(&self.object, export, receiver)?;
        let before = self.object.clone();
        let merged = before.merge(receiver.origin, admitted, || self.next_dot());
        self.object = before.join(merged.object);
        Ok(())
    }
}

/// The two sides after some writes, restores and pages.
struct History {
    source: Side,
    follower: Side,
    /// Each state that the follower has had.
    states: Vec<Object>,
    /// The values that clients have replaced.
    replaced: BTreeSet<u64>,
}

fn history(steps: Vec<(u8, u8)>) -> Result<History, TestCaseError> {
    let (mut source, mut follower) = (Side::new(SOURCE), Side::new(FOLLOWER));
    let (mut backups, mut states, mut replaced) = (vec![Object::default()], Vec::new(), BTreeSet::new());
    for (number, (kind, choice)) in (1..).zip(steps) {
        let before = follower.values();
        match kind {
            0..=2 => replaced.extend(source.write(number, choice)),
            3 => replaced.extend(follower.write(number, choice)),
            4 => source.restart(backups[usize::from(choice) % backups.len()].clone()),
            _ => _ = follower.follow(&source, Demand::Nothing, None),
        }
        prop_assert!(
            (&before - &follower.values()).is_subset(&replaced),
            "only proof deletes"
        );
        backups.push(source.object.clone());
        states.push(follower.object.clone());
    }
    Ok(History {
        source,
        follower,
        states,
        replaced,
    })
}

proptest! {
    #[test]
    fn a_standby_differs_exactly_if_a_merge_would_not_make_it_equal(steps in vec((0..8u8, any::<u8>()), 0..40)) {
        let History { source, mut follower, .. } = history(steps)?;
        if follower.follow(&source, Demand::Equal, None).is_ok() {
            prop_assert_eq!(follower.values(), source.values());
        } else {
            prop_assert_ne!(follower.values(), source.values());
        }
    }

    #[test]
    fn keeping_the_source_holds_against_older_owners_and_ends_with_a_delete(steps in vec((0..8u8, any::<u8>()), 0..40)) {
        let History { mut source, mut follower, states, .. } = history(steps)?;
        prop_assert_eq!(follower.follow(&source, Demand::Equal, Some(Keep::Source)), Ok(()));
        for state in states {
            follower.object = state.join(follower.object);
        }
        prop_assert_eq!(follower.values(), source.values());
        let digest = |side: &Side| side.object.digest_of_births(side.origin, 0, ConflictPolicy::Siblings);
        prop_assert_eq!(digest(&follower), digest(&source));
        // The follower's deletes must not come home after a switch.
        let values = source.values();
        prop_assert_eq!(source.follow(&follower, Demand::Equal, None), Ok(()));
        prop_assert_eq!(source.values(), values);
        while !follower.values().is_empty() {
            follower.write(0, u8::MAX);
        }
        prop_assert_eq!(source.follow(&follower, Demand::Nothing, None), Ok(()));
        prop_assert!(source.values().is_empty());
    }

    #[test]
    fn no_repair_of_a_hub_takes_a_value_from_its_sources(steps in vec((0..6u8, 0..2usize, any::<u8>()), 0..40)) {
        let (mut hub, mut shops) = (Side::new(FOLLOWER), [SOURCE, THIRD].map(Side::new));
        let (mut live, mut states) = (BTreeSet::new(), Vec::new());
        for (number, (kind, shop, choice)) in (1..).zip(steps) {
            states.push(hub.object.clone());
            let shop = &mut shops[shop];
            match kind {
                0 => {
                    let replaced = shop.write(number, choice);
                    live.retain(|value| !replaced.contains(value));
                    live.extend(shop.values().take(&number));
                }
                1 | 2 => hub.follow(shop, Demand::Nothing, None).unwrap(),
                3 => shop.follow(&hub, Demand::Nothing, None).unwrap(),
                4 => hub.object = states[usize::from(choice) % states.len()].clone().join(hub.object),
                // A repair would undo a delete that this shop has not got yet.
                _ if !shop.values().is_subset(&live) => {}
                _ => match hub.follow(shop, Demand::Equal, Some(Keep::Source)) {
                    Ok(()) => prop_assert_eq!(hub.values(), shop.values()),
                    Err(why) => prop_assert_eq!(why, Difference::OfThirdCluster),
                },
            }
        }
        for shop in &shops {
            hub.follow(shop, Demand::Nothing, None).unwrap();
        }
        for shop in &mut shops {
            shop.follow(&hub, Demand::Nothing, None).unwrap();
            prop_assert_eq!([&hub.values(), &shop.values()], [&live, &live]);
        }
    }

    #[test]
    fn keeping_both_brings_each_value_home_once(steps in vec((0..8u8, any::<u8>()), 0..40)) {
        let History { mut source, mut follower, replaced, .. } = history(steps)?;
        let before = follower.values();
        for _ in 0..2 {
            prop_assert_eq!(follower.follow(&source, Demand::Equal, Some(Keep::Both)), Ok(()));
            prop_assert_eq!(source.follow(&follower, Demand::Nothing, None), Ok(()));
            prop_assert_eq!(source.values(), follower.values());
            prop_assert_eq!(source.values().len(), source.object.versions().len());
        }
        prop_assert!((&before - &source.values()).is_subset(&replaced));
    }
}

#[test]
fn an_expired_write_that_hides_the_value_of_the_source_is_a_difference() {
    let (mut source, mut follower) = (Side::new(SOURCE), Side::new(FOLLOWER));
    source.write(1, 1);
    follower.follow(&source, Demand::Equal, None).unwrap();
    let (policy, dot, mut brief) = (ConflictPolicy::LastWriteWins, follower.next_dot(), version("test", 2));
    brief.expires = Some(5);
    let here = follower.object.write(dot, Some(brief), None, policy);
    let caution = Caution {
        demand: Demand::Equal,
        keep: Some(Keep::Source),
        ..Caution::default()
    };
    let receiver = Receiver {
        origin: FOLLOWER,
        policy,
        wall_ms: 9,
        before_loss_ms: 0,
    };
    let admitted = caution
        .admit(
            &here,
            source.object.clone().export(policy, SOURCE, Origin::NOBODY),
            receiver,
        )
        .unwrap();
    let repaired = here.merge(FOLLOWER, admitted, || follower.next_dot()).object;
    assert_eq!(repaired.visible(9, policy).len(), 1);
}

/// The lost write would appear when the source deletes the expired one.
#[test]
fn a_lost_write_behind_an_expired_one_is_a_difference() {
    let (mut source, mut follower) = (Side::new(SOURCE), Side::new(FOLLOWER));
    source.write(1, 1);
    follower.follow(&source, Demand::Equal, None).unwrap();
    let (policy, mut brief) = (ConflictPolicy::LastWriteWins, version("test", 2));
    brief.expires = Some(5);
    let there = Object::default().write(dot(9, 1), Some(brief), None, policy);
    let receiver = Receiver {
        origin: FOLLOWER,
        policy,
        wall_ms: 9,
        before_loss_ms: 0,
    };
    let admit = |here: &Object, demand| {
        let export = there.clone().export(policy, SOURCE, Origin::NOBODY);
        let caution = Caution {
            source: Some(SOURCE),
            demand,
            ..Caution::default()
        };
        caution.admit(here, export, receiver)
    };
    let admitted = admit(&follower.object, Demand::Nothing).unwrap();
    let here = follower
        .object
        .clone()
        .merge(FOLLOWER, admitted, || follower.next_dot())
        .object;
    assert_eq!(admit(&here, Demand::Equal).err(), Some(Difference::LostThere));
}

#[test]
fn a_copy_from_a_follower_that_was_behind_ends_at_the_one_that_has_seen_the_delete() {
    let (mut source, mut behind, mut ahead) = (Side::new(SOURCE), Side::new(FOLLOWER), Side::new(THIRD));
    source.write(1, 1);
    behind.follow(&source, Demand::Nothing, None).unwrap();
    ahead.follow(&source, Demand::Nothing, None).unwrap();
    source.write(2, u8::MAX);
    ahead.follow(&source, Demand::Nothing, None).unwrap();
    source.restart(Object::default());
    behind.follow(&source, Demand::Equal, Some(Keep::Both)).unwrap();
    source.follow(&behind, Demand::Nothing, None).unwrap();
    assert_eq!(ahead.follow(&source, Demand::Nothing, None), Err(Difference::LostThere));
    ahead.follow(&source, Demand::Equal, Some(Keep::Both)).unwrap();
    source.follow(&ahead, Demand::Nothing, None).unwrap();
    assert!(source.values().is_empty() && ahead.values().is_empty());
}

#[test]
fn a_delete_after_a_loss_removes_the_copy_whenever_that_is_made() {
    for is_copied_first in [false, true] {
        let (mut source, mut follower) = (Side::new(SOURCE), Side::new(FOLLOWER));
        source.write(1, 1);
        follower.follow(&source, Demand::Nothing, None).unwrap();
        source.restart(Object::default());
        if is_copied_first {
            follower.follow(&source, Demand::Equal, Some(Keep::Both)).unwrap();
        }
        source.object.cover_lost(&Reach(vec![(SOURCE, 1)]));
        source.write(2, 1);
        if !is_copied_first {
            follower.follow(&source, Demand::Equal, Some(Keep::Both)).unwrap();
        }
        source.follow(&follower, Demand::Nothing, None).unwrap();
        follower.follow(&source, Demand::Equal, None).unwrap();
        assert_eq!([source.values(), follower.values()], [[2].into(), [2].into()]);

        // What was written after the loss returns after the next one.
        source.restart(Object::default());
        follower.follow(&source, Demand::Equal, Some(Keep::Both)).unwrap();
        source.follow(&follower, Demand::Nothing, None).unwrap();
        assert_eq!(source.values(), [2].into());
    }
}

#[test]
fn a_delete_after_a_loss_removes_only_what_the_bucket_had_got_from_its_source() {
    let (mut source, mut follower) = (Side::new(SOURCE), Side::new(FOLLOWER));
    source.write(1, 1);
    source.write(2, 2);
    follower.object.cover_lost(&Reach(vec![(SOURCE, 1 + SKEW_MS)]));
    follower.write(3, 0);
    follower.follow(&source, Demand::Nothing, None).unwrap();
    source.follow(&follower, Demand::Nothing, None).unwrap();
    assert_eq!([source.values(), follower.values()], [[2].into(), [2].into()]);
}

#[test]
fn a_slow_clock_and_a_second_loss_do_not_make_a_later_write_look_deleted() {
    const FIRST_LOSS: u64 = 10 * SKEW_MS;
    let (old, slow) = (FIRST_LOSS - 2 * SKEW_MS, FIRST_LOSS - SKEW_MS + 1);
    let (mut source, mut follower) = (Side::new(SOURCE), Side::new(FOLLOWER));
    source.write(old, 1);
    follower.follow(&source, Demand::Nothing, None).unwrap();
    source.restart(Object::default());
    source.object.cover_lost(&Reach(vec![(SOURCE, FIRST_LOSS)]));
    let deleted = source.object.clone();
    source.write(slow, 1);
    follower.follow(&source, Demand::Equal, Some(Keep::Both)).unwrap();
    source.restart(deleted);
    source.before_loss_ms = FIRST_LOSS + 1;
    follower.follow(&source, Demand::Equal, Some(Keep::Both)).unwrap();
    source.follow(&follower, Demand::Nothing, None).unwrap();
    assert_eq!(source.values(), [slow].into());
}

#[test]
fn a_delete_that_a_restore_has_undone_removes_no_copy() {
    let (mut source, mut follower) = (Side::new(SOURCE), Side::new(FOLLOWER));
    source.write(1, 1);
    let backup = source.object.clone();
    source.object.cover_lost(&Reach(vec![(SOURCE, 1)]));
    source.write(2, u8::MAX);
    follower.follow(&source, Demand::Nothing, None).unwrap();
    source.restart(backup);
    follower.follow(&source, Demand::Equal, Some(Keep::Source)).unwrap();
    source.restart(Object::default());
    follower.follow(&source, Demand::Equal, Some(Keep::Both)).unwrap();
    source.follow(&follower, Demand::Nothing, None).unwrap();
    assert_eq!([source.values(), follower.values()], [[1].into(), [1].into()]);
}

#[test]
fn a_repair_for_another_source_does_not_repeat_the_delete_of_a_drill() {
    let [mut source, mut hub, other] = [SOURCE, FOLLOWER, THIRD].map(Side::new);
    source.write(1, 1);
    hub.follow(&source, Demand::Nothing, None).unwrap();
    hub.write(2, u8::MAX);
    hub.follow(&source, Demand::Equal, Some(Keep::Source)).unwrap();
    for keep in [None, Some(Keep::Source)] {
        assert_eq!(hub.follow(&other, Demand::Equal, keep), Err(Difference::OfThirdCluster));
    }
}

#[test]
fn an_echo_of_a_repair_does_not_remove_what_a_later_one_has_brought_back() {
    let [mut primary, mut old_primary, mut other] = [SOURCE, FOLLOWER, THIRD].map(Side::new);
    old_primary.write(1, 1);
    primary.follow(&old_primary, Demand::Nothing, None).unwrap();
    for source in [other.clone(), primary] {
        old_primary.follow(&source, Demand::Equal, Some(Keep::Source)).unwrap();
        other.follow(&old_primary, Demand::Nothing, None).unwrap();
    }
    old_primary.follow(&other, Demand::Nothing, None).unwrap();
    assert_eq!(old_primary.values(), [1].into());
}

#[test]
fn a_new_source_does_not_repeat_the_delete_of_a_drill() {
    let [mut source, mut hub, mut other] = [SOURCE, FOLLOWER, THIRD].map(Side::new);
    source.write(1, 1);
    hub.follow(&source, Demand::Nothing, None).unwrap();
    hub.write(2, u8::MAX);
    other.follow(&hub, Demand::Nothing, None).unwrap();
    hub.follow(&source, Demand::Equal, Some(Keep::Source)).unwrap();
    assert_eq!(hub.follow(&other, Demand::BothIntact, None), Err(Difference::Unproven));
    hub.follow(&other, Demand::BothIntact, Some(Keep::Both)).unwrap();
    source.follow(&hub, Demand::Nothing, None).unwrap();
    assert_eq!(source.values(), [1].into());
}

#[test]
fn no_repair_drops_the_value_of_a_third_cluster() {
    let [mut former, mut standby, mut source] = [THIRD, FOLLOWER, SOURCE].map(Side::new);
    former.write(1, 1);
    standby.follow(&former, Demand::Nothing, None).unwrap();
    for keep in [None, Some(Keep::Source)] {
        assert_eq!(
            standby.follow(&source, Demand::Equal, keep),
            Err(Difference::OfThirdCluster)
        );
    }
    standby.follow(&source, Demand::Equal, Some(Keep::Both)).unwrap();
    source.follow(&standby, Demand::Nothing, None).unwrap();
    assert_eq!(standby.follow(&source, Demand::Equal, None), Ok(()));
}

#[test]
fn a_value_that_data_format_6_has_withdrawn_returns_only_from_its_origin() {
    let [mut origin, mut hub, mut follower] = [SOURCE, FOLLOWER, Origin(4)].map(Side::new);
    origin.write(1, 1);
    follower.follow(&origin, Demand::Nothing, None).unwrap();
    let withdrawn = vec![
        255, 255, 255, 127, 1, 254, 255, 255, 255, 255, 255, 255, 255, 255, 1, 3, 0, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1,
        0, 0, 1, 2, 1, 1, 2,
    ];
    hub.object = Object::decode(&mut annulus_causality::Reader::new(withdrawn.into())).unwrap();
    hub.last.counter = 2;
    assert_eq!(hub.follow(&follower, Demand::Nothing, None), Err(Difference::LostHere));
    hub.follow(&origin, Demand::Nothing, None).unwrap();
    assert_eq!(hub.values(), [1].into());
}
