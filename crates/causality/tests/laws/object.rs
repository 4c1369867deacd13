//! Replicas that have incorporated the same writes hold the same object, however the writes arrived.

use std::collections::BTreeSet;

use annulus_causality::{Abridged, CausalContext, ConflictPolicy, Dot, Object, Side, Timestamp, Version, etag};
use proptest::prelude::*;

use ConflictPolicy::{LastWriteWins, Siblings};

use crate::{context, dot, object, version};

/// The version of a dot. It depends only on the dot, because a dot identifies one write.
fn version_of(dot: Dot) -> Version {
    let stamp = Timestamp {
        millis: dot.counter % 3,
        logical: 0,
    };
    Version::new(format!("{}", dot.counter % 2).into(), None, Vec::new(), stamp, None)
}

/// A filled object with a few dots. Each dot is unknown, replaced or live.
fn filled() -> impl Strategy<Value = Object> {
    filled_with(3 * 4)
}

/// The same with only so many of the dots.
fn filled_with(dots: usize) -> impl Strategy<Value = Object> {
    prop::collection::vec(0..3u8, dots).prop_map(|states| {
        let dots = (0..3).flat_map(|node| (1..=4).map(move |counter| dot(node, counter)));
        let (mut versions, mut context) = (Vec::new(), CausalContext::new());
        for (dot, state) in dots.zip(states) {
            if state > 0 {
                context.insert(dot);
            }
            if state == 2 {
                versions.push((dot, version_of(dot)));
            }
        }
        Object::new(versions, context)
    })
}

/// The join of any number of objects, computed directly from its definition.
fn joined_at_once(objects: &[Object]) -> Object {
    let holds = |object: &Object, dot| object.dots().any(|other| other == dot);
    let mut context = CausalContext::new();
    objects.iter().for_each(|object| context.union(object.context()));
    let dots = context
        .open_ranges()
        .flat_map(|(actor, range)| range.map(move |counter| Dot { actor, counter }));
    let live = dots.filter(|dot| {
        objects.iter().any(|object| holds(object, *dot))
            && objects
                .iter()
                .all(|object| holds(object, *dot) || !object.context().contains(*dot))
    });
    Object::new(live.map(|dot| (dot, version_of(dot))).collect(), context)
}

fn join(a: &Object, b: &Object) -> Object {
    a.clone().join(b.clone())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// The current replica has closed the first actor.
    #[test]
    fn a_join_around_a_void_write_loses_no_current_version(outdated in filled(), current in filled()) {
        let closed = CausalContext::closed_below(0, 2);
        let plain = join(&current.filled(&closed), &outdated);
        let current_side = Side { object: &current, clock: &closed };
        let has_void_write = Side { object: &outdated, clock: &CausalContext::new() }.may_have_void_write(current_side);
        let lacks = |object: &Object, dot| object.dots().all(|live| live != dot);
        let is_closed_out = |dot: Dot| closed.contains(dot) && lacks(&current, dot);
        let loses_value = current.dots().any(|dot| lacks(&plain, dot));
        prop_assert_eq!(has_void_write, outdated.dots().any(is_closed_out) && loses_value);

        let joined = current_side.join_without_removals(&outdated).fill(&closed);
        let expected: BTreeSet<Dot> = plain.dots().chain(current.dots()).collect();
        prop_assert_eq!(joined.dots().collect::<BTreeSet<_>>(), expected);
        prop_assert_eq!(joined.context(), plain.context());
    }

    #[test]
    fn join_is_commutative_associative_and_idempotent(a in filled(), b in filled(), c in filled()) {
        prop_assert_eq!(join(&a, &b), join(&b, &a));
        prop_assert_eq!(join(&join(&a, &b), &c), join(&a, &join(&b, &c)));
        prop_assert_eq!(join(&a, &a), a.clone());
        prop_assert_eq!(join(&join(&a, &b), &b), join(&a, &b));
        prop_assert_eq!(join(&a, &Object::default()), a);
    }

    #[test]
    fn join_matches_its_definition_in_any_order(
        objects in prop::collection::vec(filled(), 1..6), order in any::<prop::sample::Index>(), repeat in any::<prop::sample::Index>(),
    ) {
        let expected = joined_at_once(&objects);
        let mut schedule = objects.clone();
        schedule.rotate_left(order.index(objects.len()));
        schedule.push(objects[repeat.index(objects.len())].clone());
        let joined = schedule.into_iter().reduce(Object::join).unwrap();
        prop_assert_eq!(&joined, &expected);
        for policy in [Siblings, LastWriteWins] {
            prop_assert_eq!(joined.visible(0, policy), expected.visible(0, policy));
        }
        prop_assert_eq!(joined.digest(), expected.digest());
    }

    #[test]
    fn stripped_objects_join_like_filled_ones(a in filled(), b in filled(), more_of_a in filled(), more_of_b in filled()) {
        let clock_of = |object: &Object, more: &Object| {
            let mut clock: CausalContext = object.dots().collect();
            clock.union(&more.context().difference(&object.context().difference(&clock)));
            clock
        };
        let (mine, theirs) = (clock_of(&a, &more_of_a), clock_of(&b, &more_of_b));
        let mut both = mine.clone();
        both.union(&theirs);
        let filled = a.filled(&mine).join(b.filled(&theirs)).strip(&both);
        let stripped = a.strip(&mine).join_stripped(&mine, b.strip(&theirs), &theirs).strip(&both);
        prop_assert_eq!(stripped, filled);
    }

    #[test]
    fn a_delta_joins_like_any_object(stored in filled_with(2), delta in filled_with(3), more in filled_with(3)) {
        let clock: CausalContext = stored.dots().chain(more.dots()).collect();
        let stored = stored.strip(&clock);
        let joined = stored.joined_with(&clock, delta.clone());
        prop_assert_eq!(joined, stored.join_stripped(&clock, delta, &CausalContext::new()));
    }

    #[test]
    fn an_abridged_object_joins_like_the_whole_one(own in filled_with(4), whole in filled_with(4)) {
        let completed = Abridged::of(&whole).completed_by(own.clone());
        let has_had_all = whole.dots().all(|dot| own.context().contains(dot));
        prop_assert_eq!(completed.map(|completed| join(&own, &completed)), has_had_all.then(|| join(&own, &whole)));
    }

    #[test]
    fn fill_restores_a_stripped_object(object in filled(), other in filled(), later in filled()) {
        let mut clock: CausalContext = object.dots().collect();
        clock.union(other.context());
        let stored = object.clone().strip(&clock);
        prop_assert!(!stored.context().intersects(&clock));
        prop_assert_eq!(stored.filled(&clock), object.filled(&clock));
        clock.union(later.context());
        prop_assert_eq!(stored.filled(&clock), object.filled(&clock));
    }

    #[test]
    fn delta_contains_everything_its_coordinator_knows(known in filled(), seen in prop::option::of(filled()), delete in any::<bool>()) {
        let new = dot(9, 1);
        let seen = seen.as_ref().map(Object::context);
        for policy in [Siblings, LastWriteWins] {
            let delta = known.write(new, (!delete).then(|| version_of(new)), seen, policy);
            prop_assert_eq!(join(&known, &delta), delta.clone());
            prop_assert!(delta.context().contains(new));
            prop_assert!(delta.dots().all(|dot| delta.context().contains(dot)));
            prop_assert!(known.context().is_subset(delta.context()));
            prop_assert!(seen.is_none_or(|seen| seen.is_subset(delta.context())));
            let kept = known.dots().filter(|dot| policy == Siblings && seen.is_some_and(|seen| !seen.contains(*dot)));
            prop_assert!(delta.dots().eq(kept.chain((!delete).then_some(new))));
        }
    }

    #[test]
    fn etag_is_equal_exactly_for_equal_values(a in filled(), b in filled()) {
        let values = |object: &Object| {
            let mut values: Vec<_> = object.versions().iter().map(|(_, version)| version.value.clone()).collect();
            values.sort();
            values.dedup();
            values
        };
        let tag = |object: &Object| etag(&object.visible(0, Siblings));
        prop_assert_eq!(tag(&a) == tag(&b), values(&a) == values(&b));
        prop_assert_eq!(a.visible(0, Siblings).len(), values(&a).len());
        prop_assert_eq!(a.digest() == b.digest(), a.dots().eq(b.dots()));
    }
}

#[test]
fn write_without_context_replaces_all_known_versions() {
    let known = object([(dot(1, 1), version("a", 1)), (dot(2, 1), version("b", 2))]);
    let written = known.write(dot(1, 2), Some(version("c", 3)), None, Siblings);
    assert!(written.dots().eq([dot(1, 2)]));
    assert_eq!(*written.context(), context([dot(1, 1), dot(1, 2), dot(2, 1)]));
}

#[test]
fn write_with_context_keeps_unseen_versions() {
    let known = object([(dot(1, 1), version("a", 1)), (dot(2, 1), version("b", 2))]);
    let written = known.write(dot(1, 2), Some(version("c", 3)), Some(&context([dot(2, 1)])), Siblings);
    assert!(written.dots().eq([dot(1, 1), dot(1, 2)]));
    let written = known.write(
        dot(1, 2),
        Some(version("c", 3)),
        Some(&context([dot(2, 1)])),
        LastWriteWins,
    );
    assert!(written.dots().eq([dot(1, 2)]));
}

#[test]
fn delete_record_is_dropped_once_the_clock_covers_it() {
    let known = object([(dot(1, 1), version("a", 1))]);
    let deleted = known.write(dot(1, 2), None, None, Siblings);
    let behind = context([dot(1, 2)]);
    assert!(!deleted.clone().strip(&behind).is_absent());
    let caught_up = context([dot(1, 1), dot(1, 2)]);
    assert!(deleted.strip(&caught_up).is_absent());
}

#[test]
fn stale_replica_does_not_restore_a_deleted_version() {
    let clock = context([dot(1, 1), dot(1, 2)]);
    let deleted_here = Object::default().filled(&clock);
    let old = object([(dot(1, 1), version("a", 1))]);
    assert_eq!(deleted_here.join(old).versions(), []);
}

/// A clock that has only some dots of a closed actor strips exactly these, and filling restores them.
#[test]
fn closed_actor_is_stripped_and_filled_exactly() {
    let actor = dot(1, 1).actor;
    let mut closed = CausalContext::new();
    closed.close(actor);
    let known = context([dot(1, 1), dot(1, 2)]);
    let stored = Object::new(Vec::new(), closed.clone()).strip(&known);
    assert!(!stored.is_absent());
    assert_eq!(*stored.filled(&known).context(), closed);
    assert!(Object::new(Vec::new(), known).strip(&closed).is_absent());
}

#[test]
fn last_write_wins_and_the_dot_breaks_ties() {
    let known = object([
        (dot(1, 1), version("a", 7)),
        (dot(2, 1), version("b", 7)),
        (dot(3, 1), version("c", 6)),
    ]);
    assert_eq!(known.visible(0, LastWriteWins), [&version("b", 7)]);
    assert_eq!(
        known.visible(0, Siblings),
        [&version("c", 6), &version("b", 7), &version("a", 7)]
            .map(|v| v)
            .to_vec()
    );
}

#[test]
fn expired_winner_does_not_reveal_an_older_version() {
    let expiring = Version::new(
        "b".into(),
        None,
        Vec::new(),
        Timestamp { millis: 2, logical: 0 },
        Some(100),
    );
    let known = object([(dot(1, 1), version("a", 1)), (dot(2, 1), expiring.clone())]);
    assert_eq!(known.visible(99, LastWriteWins), [&expiring]);
    assert!(known.visible(100, LastWriteWins).is_empty());
    assert_eq!(known.visible(100, Siblings), [&version("a", 1)]);
}

/// The documentation of the `object` module explains why the join must keep the losers.
#[test]
fn delete_of_the_winner_converges_in_any_order() {
    let a = object([(dot(1, 1), version("a", 1))]);
    let b = object([(dot(2, 1), version("b", 2))]);
    let delete = b.write(dot(2, 2), None, None, LastWriteWins);
    let first = join(&join(&a, &b), &delete);
    let second = join(&join(&a, &delete), &b);
    assert_eq!(first, second);
    assert_eq!(first.visible(0, LastWriteWins), [&version("a", 1)]);
}

#[test]
fn versions_with_equal_content_appear_once_as_the_oldest() {
    let known = object([
        (dot(1, 1), version("same", 9)),
        (dot(2, 1), version("same", 4)),
        (dot(3, 1), version("x", 5)),
    ]);
    assert_eq!(known.visible(0, Siblings), [&version("same", 4), &version("x", 5)]);
}

#[test]
fn content_hash_ignores_time() {
    let of = |value: &'static str, content_type: Option<&str>, meta: &[(&str, &str)], millis| {
        let meta = meta
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect();
        let stamp = Timestamp { millis, logical: 0 };
        Version::new(value.into(), content_type.map(str::to_owned), meta, stamp, Some(millis))
    };
    let base = of("v", Some("t"), &[("a", "1"), ("B", "2")], 1);
    assert_eq!(
        base.content_hash(),
        of("v", Some("t"), &[("b", "2"), ("A", "1")], 2).content_hash()
    );
    let others = [
        of("w", Some("t"), &[("a", "1"), ("b", "2")], 1),
        of("v", None, &[("a", "1"), ("b", "2")], 1),
        of("v", Some(""), &[("a", "1"), ("b", "2")], 1),
        of("v", Some("t"), &[("a", "1b2")], 1),
        of("v", Some("t"), &[("a1", ""), ("b", "2")], 1),
        of("v", Some("t"), &[], 1),
    ];
    for other in others {
        assert_ne!(base.content_hash(), other.content_hash(), "{other:?}");
        assert!(!base.same_content(&other));
    }
}

#[test]
fn digest_ignores_the_context() {
    let nothing = Object::new(Vec::new(), context([dot(1, 1)]));
    assert_eq!(nothing.digest(), Object::default().digest());
    assert_eq!(nothing.digest(), 0x2d06_8005_38d3_94c2);
    assert_ne!(object([(dot(1, 1), version("a", 1))]).digest(), nothing.digest());
}

#[test]
fn policy_names_match_bucket_declarations() {
    use serde::de::{
        IntoDeserializer,
        value::{Error, StrDeserializer},
    };
    let parse = |name: &'static str| {
        let text: StrDeserializer<'_, Error> = name.into_deserializer();
        <ConflictPolicy as serde::Deserialize>::deserialize(text)
    };
    assert_eq!(parse("siblings"), Ok(Siblings));
    assert_eq!(parse("lww"), Ok(LastWriteWins));
    assert!(parse("newest").is_err());
}

#[test]
fn first_of_two_versions_with_one_dot_is_kept() {
    let twice = Object::new(
        vec![
            (dot(2, 1), version("b", 1)),
            (dot(1, 1), version("a", 1)),
            (dot(1, 1), version("z", 1)),
        ],
        CausalContext::new(),
    );
    assert_eq!(
        twice.versions(),
        [(dot(1, 1), version("a", 1)), (dot(2, 1), version("b", 1))]
    );
}
