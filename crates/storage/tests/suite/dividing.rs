//! Nodes divide their partitions one after the other, while they write, restart and catch up with each other. In the end, the replica of
//! each node must have every write.

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_ring::{Address, Bucket, Dividing, Key, Layout, Partitions, Placement};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::{Replica, Sender, Supply, scrub, splitting, supply};
use proptest::prelude::*;

const REPLICAS: usize = 3;

fn whole() -> Partitions {
    Partitions::new(2).unwrap()
}

fn bucket(number: usize) -> Bucket {
    Bucket::parse(["a", "b", "c"][number % 3]).unwrap()
}

/// How the partitions are divided: they are halved, and so many buckets are split off, the second from the branch that it shared with the first.
fn divided(is_halved: bool, splits: usize) -> Layout {
    let partitions = whole().halved_to(if is_halved { 8 } else { 2 }).unwrap();
    let (mut layout, mut from) = (Layout::from(partitions), Placement::anywhere(3));
    for first in 0..splits {
        (layout, from) = layout.split_off(from, (first..2).map(bucket).collect()).unwrap();
    }
    layout
}

fn all_partitions(layout: &Layout) -> Vec<annulus_ring::PartitionId> {
    let placements = layout.branches().chain([Placement::anywhere(3)]);
    placements
        .flat_map(|placement| layout.partitions().ids(placement))
        .collect()
}

struct Node {
    engine: MemoryEngine,
    replica: Replica<MemoryEngine>,
    actor: Actor,
    next: Layout,
    /// 0: whole partitions, 1: the parts share clocks, 2: they share only counters, 3: they are independent.
    phase: usize,
}

impl Node {
    fn new(node: u64, next: Layout) -> Node {
        let engine = MemoryEngine::new();
        Node {
            replica: Replica::open(engine.clone(), whole()).unwrap(),
            engine,
            actor: Actor { node, incarnation: 1 },
            next,
            phase: 0,
        }
    }

    fn enter(&mut self, phase: usize) {
        self.phase = phase;
        if phase > 0 {
            self.replica.set_layout(&self.next).unwrap();
        }
        splitting::expect(&mut self.replica, &self.next);
        let dividing = |shares_clocks| Dividing {
            from: whole(),
            shares_clocks,
        };
        self.replica.set_dividing(match phase {
            1 => Some(dividing(true)),
            2 => Some(dividing(false)),
            _ => None,
        });
    }

    fn restart(&mut self) {
        self.replica.commit().unwrap();
        self.replica = Replica::open(self.engine.clone(), whole()).unwrap();
        self.actor.incarnation += 1;
        self.enter(self.phase);
    }

    fn address(&self, number: usize) -> Address {
        let key = Key::parse(number.to_string().into_bytes()).unwrap();
        self.replica
            .layout()
            .address(bucket(number), key, Placement::anywhere(3))
    }

    fn apply(&mut self, number: usize, dot: Dot, delta: &Object) {
        let dots = CausalContext::from_iter([dot]);
        self.replica.apply(&self.address(number), delta.clone(), &dots).unwrap();
    }
}

/// Node `at` fetches from the log of node `from` everything that it lacks.
fn catch_up(nodes: &mut [Node], at: usize, from: usize) {
    if nodes[at].replica.layout() != nodes[from].replica.layout() {
        return;
    }
    nodes[from].replica.commit().unwrap();
    for partition in all_partitions(nodes[at].replica.layout()) {
        loop {
            let theirs = nodes[at].replica.clock(partition).clone();
            let supply = supply::read(&nodes[from].replica, partition, &theirs, 200).unwrap();
            let Supply::Objects { clock, objects, more } = supply else {
                panic!("the log of a divided partition has all writes of the whole");
            };
            nodes[at]
                .replica
                .apply_supply(partition, &clock, objects, Sender::Current)
                .unwrap();
            if !more {
                break;
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// Writes a new key. The node with this index allocates the dot. The nodes whose bits are set store the write. If no bit is set, the
    /// first node does.
    Write(usize, u8),
    /// The first node catches up with the second one.
    CatchUp(usize, usize),
    /// A node enters the next phase, unless another node is behind it.
    Advance(usize),
    Restart(usize),
    /// A node reads a few objects for the split.
    Prepare(usize),
}

fn any_step() -> impl Strategy<Value = Step> {
    let node = 0..REPLICAS;
    prop_oneof![
        10 => (node.clone(), any::<u8>()).prop_map(|(at, reached)| Step::Write(at, reached)),
        2 => (node.clone(), node.clone()).prop_map(|(at, from)| Step::CatchUp(at, from)),
        3 => node.clone().prop_map(Step::Advance),
        6 => node.clone().prop_map(Step::Prepare),
        1 => node.prop_map(Step::Restart),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn prop_no_write_is_lost_while_partitions_are_divided(steps in prop::collection::vec(any_step(), 1..160), splits in 0..3_usize, is_halved: bool) {
        let next = divided(is_halved || splits == 0, splits);
        let mut nodes: Vec<Node> = (1..=REPLICAS as u64).map(|node| Node::new(node, next.clone())).collect();
        nodes.iter_mut().for_each(|node| node.enter(0));
        let mut written = 0;
        for step in steps {
            match step {
                Step::Write(at, reached) => {
                    let node = &mut nodes[at];
                    let address = node.address(written);
                    let dot = node.replica.next_dot(address.partition, node.actor);
                    let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
                    let known = node.replica.read(&address).unwrap();
                    let delta = known.write(dot, Some(version), None, ConflictPolicy::Siblings);
                    let reaches_nobody = reached % (1 << REPLICAS) == 0;
                    for (other, node) in nodes.iter_mut().enumerate() {
                        if (other == at && reaches_nobody) || reached & (1 << other) != 0 {
                            node.apply(written, dot, &delta);
                        }
                    }
                    written += 1;
                }
                Step::CatchUp(at, from) if at != from => catch_up(&mut nodes, at, from),
                Step::CatchUp(..) => {}
                Step::Advance(at) => {
                    let slowest = nodes.iter().map(|node| node.phase).min().unwrap();
                    if nodes[at].phase == slowest && slowest < 3 {
                        nodes[at].enter(slowest + 1);
                    }
                }
                Step::Restart(at) => nodes[at].restart(),
                Step::Prepare(at) => splitting::step(&mut nodes[at].replica, 100).unwrap(),
            }
        }
        nodes.iter_mut().for_each(|node| node.enter(3));
        for (at, from) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
            catch_up(&mut nodes, at, from);
        }
        for node in &nodes {
            for number in 0..written {
                let object = node.replica.read(&node.address(number)).unwrap();
                prop_assert_eq!(object.versions().len(), 1, "key {} at node {}", number, node.actor.node);
            }
            for partition in all_partitions(&next) {
                prop_assert_eq!(node.replica.clock(partition), nodes[0].replica.clock(partition));
                prop_assert_eq!(node.replica.fingerprints(partition), nodes[0].replica.fingerprints(partition));
            }
            let scrubbed = scrub::step(&node.replica, None, usize::MAX).unwrap();
            prop_assert!(scrubbed.damaged.is_empty(), "the fingerprints match the objects");
        }
    }
}
