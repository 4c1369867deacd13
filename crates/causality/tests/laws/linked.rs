//! Clusters that merge each other's exports, compared with a twin that keeps plain sets of all writes.

use std::collections::BTreeSet;
use std::num::NonZeroI64;

use annulus_causality::{
    Actor, CausalContext, Change, ConflictPolicy, Dot, Export, Lifetime, MergeEffect, Object, Origin, Reader,
    Timestamp, Version,
};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::{context, dot, version};

const CLUSTERS: usize = 3;

/// One key in one cluster. All clusters use the same dots, as they may in reality.
#[derive(Clone, Debug, Default)]
struct Cluster {
    object: Object,
    counter: u64,
    /// The twin: the numbers of the writes that have arrived, and of those that were replaced.
    seen: BTreeSet<u64>,
    dead: BTreeSet<u64>,
}

fn origin(cluster: usize) -> Origin {
    Origin(cluster as u64)
}

impl Cluster {
    fn next_dot(&mut self) -> Dot {
        self.counter += 1;
        dot(1, self.counter)
    }

    fn values(&self) -> BTreeSet<u64> {
        let values = self
            .object
            .versions()
            .iter()
            .map(|(_, version)| version.modified.millis);
        values.collect()
    }

    /// Writes `number`, or deletes. It replaces the versions that the bits of `choice` name.
    fn write(&mut self, number: Option<u64>, choice: u8) {
        let chosen = self
            .object
            .versions()
            .iter()
            .zip(0..8)
            .filter(|(_, bit)| choice & (1 << bit) > 0);
        let (replaced, numbers): (CausalContext, Vec<u64>) = chosen
            .map(|((dot, version), _)| (*dot, version.modified.millis))
            .unzip();
        self.dead.extend(numbers);
        self.seen.extend(number);
        let dot = self.next_dot();
        let delta = self.object.write(
            dot,
            number.map(|number| version("v", number)),
            Some(&replaced),
            ConflictPolicy::Siblings,
        );
        self.object = std::mem::take(&mut self.object).join(delta);
    }

    fn merge(&mut self, own: usize, export: Export) -> MergeEffect {
        let merge = self.object.clone().merge(origin(own), export, || self.next_dot());
        self.object = std::mem::take(&mut self.object).join(merge.object);
        merge.effect
    }
}

/// An export that is on its way, with what the twin of its sender knew.
type Sent = (usize, Export, BTreeSet<u64>, BTreeSet<u64>);

fn send(clusters: &[Cluster], from: usize, to: usize) -> Sent {
    let export = clusters[from]
        .object
        .clone()
        .export(ConflictPolicy::Siblings, origin(from), origin(to));
    let mut bytes = Vec::new();
    export.encode(&mut bytes);
    assert_eq!(Export::decode(&mut Reader::new(bytes.into())).as_ref(), Ok(&export));
    (to, export, clusters[from].seen.clone(), clusters[from].dead.clone())
}

fn receive(clusters: &mut [Cluster], (to, export, seen, dead): Sent) -> MergeEffect {
    clusters[to].seen.extend(seen);
    clusters[to].dead.extend(dead);
    clusters[to].merge(to, export)
}

proptest! {
    #[test]
    fn merges_in_any_order_show_what_the_twin_shows(steps in vec((0..4u8, 0..CLUSTERS, any::<u8>()), 0..60)) {
        let mut clusters = vec![Cluster::default(); CLUSTERS];
        let mut sent: Vec<Sent> = Vec::new();
        for (number, (kind, at, choice)) in (1..).zip(steps) {
            match kind {
                0 => clusters[at].write((choice % 3 > 0).then_some(number), choice),
                1 => sent.push(send(&clusters, at, (at + 1 + usize::from(choice % 2)) % CLUSTERS)),
                // An export stays in the list, so it may arrive late, and again.
                _ if !sent.is_empty() => _ = receive(&mut clusters, sent[usize::from(choice) % sent.len()].clone()),
                _ => {}
            }
            for cluster in &clusters {
                prop_assert_eq!(cluster.values(), &cluster.seen - &cluster.dead);
                prop_assert_eq!(cluster.values().len(), cluster.object.versions().len());
                prop_assert_eq!(Object::from_bytes(cluster.object.to_bytes()), Ok(cluster.object.clone()));
            }
        }
    }

    /// Only a merge that is not `Known` causes an event. So this is what real links do.
    #[test]
    fn a_cycle_becomes_equal_and_then_quiet(writes in vec((0..CLUSTERS, any::<u8>(), 0..3usize), 1..30)) {
        let mut clusters = vec![Cluster::default(); CLUSTERS];
        let mut changed = BTreeSet::new();
        let forward = |clusters: &mut [Cluster], changed: &mut BTreeSet<usize>| {
            let Some(from) = changed.pop_first() else { return };
            let to = (from + 1) % CLUSTERS;
            if receive(clusters, send(clusters, from, to)) != MergeEffect::Known {
                changed.insert(to);
            }
        };
        for (number, (at, choice, hops)) in (1..).zip(writes) {
            clusters[at].write((choice % 3 > 0).then_some(number), choice);
            changed.insert(at);
            (0..hops).for_each(|_| forward(&mut clusters, &mut changed));
        }
        (0..6 * CLUSTERS).for_each(|_| forward(&mut clusters, &mut changed));
        prop_assert!(changed.is_empty());
        let [seen, dead] = [|cluster: &Cluster| cluster.seen.clone(), |cluster: &Cluster| cluster.dead.clone()]
            .map(|of| clusters.iter().flat_map(of).collect::<BTreeSet<u64>>());
        for cluster in &clusters {
            prop_assert_eq!(cluster.values(), &seen - &dead);
        }
    }
}

/// The object after two coordinators have merged the same export, and the dots of the two copies.
fn merged_twice(written: Object) -> (Object, [Dot; 2]) {
    let copies = [dot(5, 1), dot(6, 1)];
    let [one, other] = copies.map(|copy| {
        Object::default()
            .merge(
                origin(1),
                written.clone().export(ConflictPolicy::Siblings, origin(0), origin(1)),
                || copy,
            )
            .object
    });
    (one.join(other), copies)
}

fn increment(object: &Object, by: i64, dot: Dot) -> Object {
    let change = Change::Increment(NonZeroI64::new(by).unwrap());
    let coordinator = crate::owner(dot.actor, Timestamp::default());
    let contribution = object.change(&change, coordinator, Lifetime::Endless, None);
    object.clone().join(contribution.unwrap().under(|| dot))
}

#[test]
fn a_total_from_elsewhere_counts_once_and_is_never_added_to() {
    let there = increment(&Object::default(), 5, dot(1, 1));
    let (here, [copy, _]) = merged_twice(there.clone());
    assert_eq!(here.count(0).value, 5);
    let here = increment(&here, 1, Dot::new(copy.actor, 2));
    let later = increment(&there, 2, dot(1, 2)).export(ConflictPolicy::Counter, origin(0), origin(1));
    assert_eq!(here.merge(origin(1), later, || dot(5, 3)).object.count(0).value, 8);
}

#[test]
fn removing_one_copy_of_a_birth_removes_all() {
    let (both, [copy, _]) = merged_twice(crate::object([(dot(1, 1), version("v", 1))]));
    let removal = Object::new(Vec::new(), context([copy]));
    assert!(both.join(removal).versions().is_empty());
}

#[test]
fn a_copy_that_was_lost_with_its_disk_takes_no_other_copy_along() {
    let (both, [lost, _]) = merged_twice(crate::object([(dot(1, 1), version("v", 1))]));
    let Actor { node, incarnation } = lost.actor;
    let closed = Object::new(Vec::new(), CausalContext::closed_below(node, incarnation + 1));
    assert_eq!(both.join(closed).versions().len(), 1);
}

#[test]
fn writes_of_the_same_millisecond_have_one_winner_everywhere() {
    let written = |node, value: &'static str| crate::object([(dot(node, 1), version(value, 7))]);
    let (one, other) = (written(1, "one"), written(2, "other"));
    let winner = |own: &Object, at, theirs: &Object| -> Version {
        let merged = own.merge(
            origin(at),
            theirs
                .clone()
                .export(ConflictPolicy::Siblings, origin(1 - at), origin(at)),
            || dot(9, 1),
        );
        merged.object.shown(0, ConflictPolicy::LastWriteWins).remove(0)
    };
    assert_eq!(winner(&one, 0, &other).value, winner(&other, 1, &one).value);
}

#[test]
fn an_owner_that_has_only_the_removal_of_an_element_keeps_it_out() {
    let element = annulus_causality::Element::parse("v".into()).unwrap();
    let there = crate::object([(dot(1, 1), version("v", 1))]).export(ConflictPolicy::Siblings, origin(0), origin(1));
    let first = Object::default().merge(origin(1), there.clone(), || dot(5, 1)).object;
    let coordinator = crate::owner(dot(5, 2).actor, Timestamp::default());
    let removal = first
        .change(&Change::Remove(element), coordinator, Lifetime::Endless, None)
        .unwrap()
        .under(|| dot(5, 2));
    assert!(
        removal
            .merge(origin(1), there, || dot(6, 1))
            .object
            .versions()
            .is_empty()
    );
}
