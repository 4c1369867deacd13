//! Deletes and resets of counters, compared with a twin that knows each single increment. Every increment is another power of two, so the value
//! of a counter says exactly which ones it has.

mod copies;
mod format_6;
mod strong;

use std::num::NonZeroI64;

use annulus_causality::{
    Actor, CausalContext, Change, ConflictPolicy, Contents, Contribution, Coordinator, Dot, Element, Field, Lifetime,
    Object, Origin, Provenance, Replacement, Standing, Timestamp,
};
use annulus_coordinator::{Caution, Demand, Difference, Doubt, Keep, Receiver};
use proptest::collection::vec;
use proptest::prelude::*;

/// A node that has one key. Nodes of different clusters have the same names.
#[derive(Clone, Debug)]
struct Node {
    cluster: Origin,
    last: Dot,
    object: Object,
    sharers: Vec<Origin>,
    /// The counter of its last dot when its disk was damaged.
    damaged_at: u64,
    /// Whether it stands for the group of a strong bucket.
    is_strong: bool,
}

impl Node {
    fn new(cluster: u64, node: u64) -> Node {
        Node {
            cluster: Origin(cluster),
            last: crate::difference::dot(node, 0),
            object: Object::default(),
            sharers: vec![Origin(cluster)],
            damaged_at: 0,
            is_strong: false,
        }
    }

    fn value(&self) -> i128 {
        self.object.count(0).value
    }

    fn is_absent(&self) -> bool {
        self.object.shown(0, ConflictPolicy::Counter).is_empty()
    }

    fn next_dot(&mut self) -> Dot {
        self.last.counter += 1;
        self.last
    }

    fn coordinator(&self, millis: u64) -> Coordinator<'_> {
        Coordinator {
            sharers: &self.sharers,
            standing: Standing::Owner { after: self.damaged_at },
            actor: self.last.actor,
            modified: Timestamp { millis, logical: 0 },
        }
    }

    fn store(&mut self, contribution: Contribution) {
        let delta = contribution.under(|| self.next_dot());
        self.object = self.object.clone().join(delta);
    }

    fn change(&mut self, change: &Change, millis: u64) {
        if self.is_strong {
            return self.write_strong(Some(change), millis);
        }
        let contribution = (self.object).change(change, self.coordinator(millis), Lifetime::Endless, None);
        self.store(contribution.unwrap());
    }

    fn add(&mut self, by: i64) {
        self.change(&Change::Increment(NonZeroI64::new(by).unwrap()), 0);
    }

    fn import(&mut self, from: &Node, millis: u64) {
        self.change(&Change::Reset(from.value(), Provenance::Copied), millis);
    }

    fn delete(&mut self) {
        let contribution = self.object.delete_counter(self.object.context(), self.coordinator(0));
        self.store(contribution.unwrap());
    }

    /// After a damaged record, a node keeps its versions, but does not know any more what they have replaced.
    fn forget_clock(&mut self) {
        self.object = Object::new(self.object.versions().to_vec(), self.object.dots().collect());
        self.damaged_at = self.last.counter;
    }

    fn restart(&mut self) {
        let Actor { node, incarnation } = self.last.actor;
        let incarnation = incarnation + 1;
        self.last = Dot::new(Actor { node, incarnation }, 0);
        self.damaged_at = 0;
    }

    fn remove_deductions(&mut self) {
        let spare = (self.object).with_included_totals(self.object.removable_deductions().collect());
        let dot = self.next_dot();
        self.object = self.object.clone().expire(dot, &spare, 0);
    }

    /// Returns false if a link refuses the key, because the other node is behind.
    fn hear(&mut self, other: &Node) -> bool {
        if other.cluster == self.cluster {
            self.object = self.object.clone().join(other.object.clone());
            return true;
        }
        self.follow(other, &Caution::default()).is_ok()
    }

    fn follow(&mut self, source: &Node, caution: &Caution) -> Result<(), Difference> {
        let receiver = Receiver {
            origin: self.cluster,
            policy: ConflictPolicy::Counter,
            wall_ms: 0,
            before_loss_ms: 0,
        };
        let to = caution.keep.map_or(self.cluster, |_| Origin::NOBODY);
        let before = self.object.clone();
        let admitted = caution.admit(
            &before,
            source.object.clone().export(receiver.policy, source.cluster, to),
            receiver,
        )?;
        let merged = before.merge(receiver.origin, admitted, || self.next_dot());
        self.object = before.join(merged.object);
        Ok(())
    }
}

/// How a new link, a verification or a repair looks at a key.
fn wary(source: &Node, demand: Demand, keep: Option<Keep>) -> Caution {
    Caution {
        source: Some(source.cluster),
        demand,
        doubt: Doubt::All,
        keep,
        ..Caution::default()
    }
}

/// The increments that a node has heard of, and those of them that were deleted.
#[derive(Clone, Copy, Debug, Default)]
struct Twin {
    added: i128,
    deleted: i128,
}

/// Two clusters of two nodes each.
struct World {
    nodes: [Node; 4],
    twins: [Twin; 4],
}

impl World {
    fn hear(&mut self, to: usize, from: usize) {
        if to / 2 != from / 2 {
            // A cluster's own writes return without their values, so a coordinator gets them from its other owners.
            self.hear(to, to ^ 1);
        }
        let (other, twin) = (self.nodes[from].clone(), self.twins[from]);
        if self.nodes[to].hear(&other) {
            self.twins[to].added |= twin.added;
            self.twins[to].deleted |= twin.deleted;
        }
    }

    /// Makes the owners of a cluster equal, as a ballot and the removal of deductions require.
    fn level(&mut self, at: usize) {
        self.hear(at, at ^ 1);
        self.hear(at ^ 1, at);
    }

    fn step(&mut self, number: u32, (kind, at, other): (u8, usize, usize)) {
        match kind {
            0..4 => {
                self.nodes[at].add(1 << number);
                self.twins[at].added |= 1 << number;
            }
            4..8 => self.hear(at, other),
            8 | 9 => {
                self.nodes[at].delete();
                self.twins[at].deleted = self.twins[at].added;
            }
            10 => {
                self.nodes[at].restart();
                let Actor { node, incarnation } = self.nodes[at].last.actor;
                if other > 0 {
                    self.level(at);
                    let closed = CausalContext::closed_below(node, incarnation);
                    for node in [at, at ^ 1] {
                        self.nodes[node].object = self.nodes[node].object.filled(&closed);
                    }
                }
            }
            _ => {
                self.level(at);
                self.nodes[at].remove_deductions();
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn a_delete_removes_exactly_the_increments_that_it_has_seen(steps in vec((0..12u8, 0..4usize, 0..4usize), 0..60)) {
        let nodes = [(1, 1), (1, 2), (2, 1), (2, 2)].map(|(cluster, node)| Node::new(cluster, node));
        let mut world = World { nodes, twins: [Twin::default(); 4] };
        for (number, step) in (0..).zip(steps) {
            world.step(number, step);
            for (node, twin) in world.nodes.iter().zip(world.twins) {
                let left = twin.added & !twin.deleted;
                prop_assert_eq!((node.value(), node.is_absent()), (left, left == 0));
            }
        }
        // Once all have heard of a last delete, nothing is left.
        for kind in [8, 11] {
            for at in [0, 2] {
                (0..8).for_each(|step| world.hear((step + 1) % 4, step % 4));
                world.step(0, (kind, at, 0));
            }
        }
        (0..8).for_each(|step| world.hear((step + 1) % 4, step % 4));
        prop_assert!(world.nodes.iter().all(|node| node.object.versions().is_empty()));
    }

    #[test]
    fn increments_count_once_although_nodes_forget_their_clocks(steps in vec((0..10u8, 0..2usize), 0..60)) {
        let nodes = [(1, 1), (1, 2), (2, 1), (2, 2)].map(|(cluster, node)| Node::new(cluster, node));
        let mut world = World { nodes, twins: [Twin::default(); 4] };
        for (number, (kind, at)) in (0..).zip(steps) {
            match kind {
                0..4 => world.step(number, (0, at, 0)),
                4 | 5 => world.hear(at, at ^ 1),
                6 | 7 => world.nodes[at].forget_clock(),
                _ => world.step(number, (10, at, usize::from(kind) - 8)),
            }
            for (node, twin) in world.nodes.iter().zip(world.twins) {
                prop_assert_eq!(node.value(), twin.added);
            }
        }
    }
}

/// Two nodes. The first has added 1 and then 2, and has forgotten its clock. The second knows only the first increment.
fn after_damage() -> [Node; 2] {
    let [mut damaged, mut behind] = [1, 2].map(|node| Node::new(1, node));
    damaged.add(1);
    behind.hear(&damaged);
    damaged.add(2);
    damaged.forget_clock();
    [damaged, behind]
}

#[test]
fn a_follower_counts_an_outgrown_total_once() {
    let [damaged, mut behind] = after_damage();
    let mut follower = Node::new(2, 1);
    follower.hear(&behind);
    behind.hear(&damaged);
    follower.hear(&behind);
    assert_eq!((behind.value(), follower.value()), (3, 3));
}

#[test]
fn a_repair_treats_an_outgrown_total_like_the_later_one() {
    for (keep, expected) in [(Keep::Source, 0), (Keep::Both, 3)] {
        let [damaged, mut restored] = after_damage();
        let mut follower = Node::new(2, 1);
        restored.hear(&damaged);
        follower.hear(&restored);
        restored.object = Object::default();
        let repair = wary(&restored, Demand::Equal, Some(keep));
        follower.follow(&restored, &repair).unwrap();
        assert_eq!(follower.value(), expected);
    }
}

#[test]
fn a_delete_removes_an_outgrown_total_that_its_token_does_not_name() {
    let [damaged, mut behind] = after_damage();
    behind.hear(&damaged);
    let contribution = (behind.object).delete_counter(damaged.object.context(), behind.coordinator(0));
    behind.store(contribution.unwrap());
    assert!(
        behind
            .object
            .versions()
            .iter()
            .all(|(_, version)| version.is_deduction())
    );
}

#[test]
fn an_outgrown_total_goes_with_the_deduction_that_hides_it() {
    let [mut damaged, mut behind] = after_damage();
    damaged.delete();
    behind.hear(&damaged);
    assert!(behind.is_absent());
    behind.remove_deductions();
    assert_eq!(behind.object.versions(), []);
}

#[test]
fn an_outgrown_total_expires_with_the_one_that_has_moved_to_an_earlier_window() {
    let [mut damaged, mut behind] = [1, 2].map(|node| Node::new(1, node));
    let add = |node: &mut Node, end| {
        let one = Change::Increment(NonZeroI64::new(1).unwrap());
        let contribution = (node.object).change(&one, node.coordinator(0), Lifetime::Window(end), None);
        node.store(contribution.unwrap());
    };
    add(&mut damaged, 20);
    add(&mut behind, 10);
    behind.hear(&damaged);
    damaged.hear(&behind);
    add(&mut damaged, 20);
    damaged.forget_clock();
    behind.hear(&damaged);
    assert_eq!([9, 10].map(|at| behind.object.count(at).value), [3, 0]);
    let (expired, dot) = (behind.object.expired(10, ConflictPolicy::Counter), behind.next_dot());
    assert_eq!(behind.object.expire(dot, &expired, 10).versions(), []);
}

#[test]
fn a_node_leaves_no_deduction_for_its_own_total() {
    let mut node = Node::new(1, 1);
    node.add(5);
    node.delete();
    assert_eq!(node.object.versions(), []);
}

#[test]
fn deductions_do_not_pile_up() {
    let [mut counting, mut deleting] = [1, 2].map(|node| Node::new(1, node));
    for _ in 0..100 {
        counting.add(1);
        deleting.hear(&counting);
        deleting.delete();
        counting.hear(&deleting);
    }
    assert!(counting.is_absent() && counting.object.versions().len() < 10);
}

#[test]
fn a_delete_is_refused_if_a_total_has_grown_since_its_read() {
    let mut node = Node::new(1, 1);
    node.add(100);
    let seen = node.object.context().clone();
    node.add(1);
    assert_eq!(node.object.delete_counter(&seen, node.coordinator(0)), None);
}

#[test]
fn a_reset_keeps_its_value_beside_a_delete() {
    let [mut one, mut other] = [1, 2].map(|node| Node::new(1, node));
    one.add(40);
    other.hear(&one);
    one.delete();
    other.change(&Change::Reset(100, Provenance::Chosen), 1);
    one.hear(&other);
    assert_eq!(one.value(), 100);
}

#[test]
fn a_reset_with_a_ttl_replaces_the_whole_counter_however_often_it_is_made() {
    let [mut one, mut other] = [1, 2].map(|node| Node::new(1, node));
    one.add(7);
    let reset = |node: &mut Node, millis| {
        let window = Lifetime::Window(millis + 1000);
        let contribution = (node.object).change(
            &Change::Reset(100, Provenance::Chosen),
            node.coordinator(millis),
            window,
            None,
        );
        node.store(contribution.unwrap());
    };
    reset(&mut one, 1);
    reset(&mut one, 2);
    assert_eq!(one.object.count(0).expires, Some(1001));
    reset(&mut other, 3);
    one.hear(&other);
    assert_eq!(one.value(), 100);
}

#[test]
fn a_superseded_reset_does_not_count_when_the_later_one_has_expired() {
    let [mut one, mut other] = [1, 2].map(|node| Node::new(1, node));
    one.change(&Change::Reset(100, Provenance::Chosen), 1);
    let later = (other.object).change(
        &Change::Reset(5, Provenance::Chosen),
        other.coordinator(2),
        Lifetime::Window(10),
        None,
    );
    other.store(later.unwrap());
    one.hear(&other);
    let (expired, dot) = (one.object.expired(10, ConflictPolicy::Counter), one.next_dot());
    assert_eq!(one.object.expire(dot, &expired, 10).count(10).value, 0);
}

#[test]
fn resets_of_different_clusters_compete_only_if_these_share_the_counter() {
    for (followed, expected) in [([8, 9], 7), ([9, 9], 7), ([2, 1], 4), ([9, 1], 4)] {
        let [mut north, mut south, mut hub] = [1, 2, 3].map(|cluster| Node::new(cluster, 1));
        north.sharers.push(Origin(followed[0]));
        south.sharers.push(Origin(followed[1]));
        north.change(&Change::Reset(3, Provenance::Chosen), 1);
        south.change(&Change::Reset(4, Provenance::Chosen), 2);
        for shop in [&north, &south] {
            hub.follow(shop, &wary(shop, Demand::BothIntact, None)).unwrap();
        }
        assert_eq!(hub.value(), expected);
    }
}

#[test]
fn an_imported_counter_is_never_added_to_the_one_that_it_came_from() {
    let [mut original, mut copy] = [1, 2].map(|cluster| Node::new(cluster, 1));
    original.add(100);
    copy.change(&Change::Reset(100, Provenance::Chosen), 1);
    let mut relay = Node::new(3, 1);
    relay.hear(&original);
    for (mut follower, source) in [
        (copy.clone(), &original),
        (copy.clone(), &relay),
        (original.clone(), &copy),
    ] {
        for demand in [Demand::SourceIntact, Demand::Equal] {
            for keep in [None, Some(Keep::Both)] {
                let refused = follower.follow(source, &wary(source, demand, keep));
                assert_eq!(refused, Err(Difference::Uncountable));
            }
        }
        let repair = wary(source, Demand::SourceIntact, Some(Keep::Source));
        follower.follow(source, &repair).unwrap();
        assert_eq!(follower.value(), 100);
    }
}

#[test]
fn a_deduction_for_more_than_a_restored_source_has_is_a_difference() {
    let [mut source, mut follower] = [1, 2].map(|cluster| Node::new(cluster, 1));
    source.add(100);
    let restored = source.clone();
    source.add(50);
    follower.hear(&source);
    follower.delete();
    let mut check = |source: &Node, keep| follower.follow(source, &wary(source, Demand::SourceIntact, keep));
    assert_eq!(check(&source, None), Ok(()));
    assert_eq!(check(&restored, None), Err(Difference::Uncountable));
    assert_eq!(check(&restored, Some(Keep::Source)), Ok(()));
    assert_eq!(follower.value(), 100);
}

#[test]
fn a_deduction_is_no_difference_if_the_source_has_its_total_or_the_deduction_itself() {
    let [mut source, mut follower] = [1, 2].map(|cluster| Node::new(cluster, 1));
    source.add(100);
    let mut restored = source.clone();
    source.add(50);
    follower.hear(&source);
    follower.delete();
    source.add(1);
    restored.hear(&follower);
    for mut source in [source, restored] {
        let actor = source.last.actor;
        let closed = CausalContext::closed_below(actor.node, actor.incarnation + 1);
        source.object = source.object.covering(&closed);
        let doubting = Caution {
            is_source_doubted: true,
            ..wary(&source, Demand::SourceIntact, None)
        };
        assert_ne!(
            follower.clone().follow(&source, &doubting),
            Err(Difference::Uncountable)
        );
    }
}

#[test]
fn keeping_both_brings_back_the_deduction_of_a_lost_delete() {
    let [mut origin, mut source, mut follower] = [1, 2, 3].map(|cluster| Node::new(cluster, 1));
    origin.add(100);
    source.hear(&origin);
    let mut restored = source.clone();
    source.delete();
    follower.hear(&source);
    let repair = wary(&restored, Demand::Equal, Some(Keep::Both));
    follower.follow(&restored, &repair).unwrap();
    restored.last.actor.incarnation += 1;
    restored.hear(&follower);
    origin.add(1);
    restored.hear(&origin);
    assert_eq!(restored.value(), 1);
}

#[test]
fn a_repair_undoes_the_delete_of_a_counter() {
    for (grows, has_deduction) in [(false, false), (true, false), (false, true), (true, true)] {
        let [mut source, mut standby] = [1, 2].map(|cluster| Node::new(cluster, 1));
        source.add(100);
        if has_deduction {
            let mut other = Node::new(1, 2);
            other.hear(&source);
            other.delete();
            source.add(5);
            source.hear(&other);
        }
        standby.hear(&source);
        standby.delete();
        if grows {
            source.add(1);
            standby.hear(&source);
        }
        let found = standby.follow(&source, &wary(&source, Demand::Equal, None));
        assert_eq!(found, Err(Difference::WrittenHere));
        let repair = wary(&source, Demand::Equal, Some(Keep::Source));
        standby.follow(&source, &repair).unwrap();
        assert_eq!(standby.value(), source.value());
    }
}

fn replacement(contents: Contents) -> Change {
    Change::Replace(Box::new(Replacement { etag: None, contents }))
}

#[test]
fn of_concurrent_replacements_all_parts_of_the_later_one_count() {
    let (mut one, mut other, mut third) = (Node::new(1, 1), Node::new(1, 2), Node::new(1, 3));
    third.add(5);
    one.hear(&third);
    one.change(
        &replacement(Contents::Counter(vec![(None, 1), (Some(70), 2)], Provenance::Chosen)),
        1,
    );
    other.hear(&third);
    other.change(
        &replacement(Contents::Counter(vec![(None, 10), (Some(90), 20)], Provenance::Chosen)),
        2,
    );
    third.add(100);
    one.hear(&other);
    one.hear(&third);
    assert_eq!([one.value(), one.object.count(90).value], [130, 110]);
}

proptest! {
    #[test]
    fn a_set_or_map_has_exactly_its_last_replacement(
        steps in proptest::collection::vec(proptest::collection::btree_map("[a-d]", "[xy]", 1..4), 1..5),
    ) {
        let (mut set, mut map) = (Node::new(1, 1), Node::new(1, 1));
        for (entries, millis) in steps.iter().zip(1..) {
            let elements = entries.keys().map(|name| Element::parse(name.clone().into()).unwrap());
            set.change(&replacement(Contents::Set(elements.collect())), millis);
            let fields = entries.iter().map(|(name, value)| (Field::parse(name.clone()).unwrap(), value.clone().into()));
            map.change(&replacement(Contents::Map(fields.collect())), millis);
            let shown = |node: &Node, policy| node.object.shown(millis, policy)[0].value.to_vec();
            let json = |letters: &dyn std::fmt::Debug| format!("{letters:?}").replace(' ', "").into_bytes();
            let names: Vec<&String> = entries.keys().collect();
            prop_assert_eq!(shown(&set, ConflictPolicy::Set), json(&names));
            prop_assert_eq!(shown(&map, ConflictPolicy::Map), json(entries));
            prop_assert_eq!([set.object.versions().len(), map.object.versions().len()], [entries.len(); 2]);
        }
    }
}
