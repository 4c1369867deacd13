//! Gives slots to nodes below their target. The nodes take turns in a scattered order, so that no two nodes share
//! unusually many partitions.

use std::collections::BTreeSet;

use annulus_sorting::Order as _;

use super::draft::{Draft, Gap};

/// How many nodes to try for one slot before leaving it to [`super::paths`]. This limits the work if all nodes at the front
/// of the queue are in a zone that the partition cannot use.
const TRIES: usize = 64;

/// Gives free slots, then slots of nodes above their target, to nodes below their target. May leave some slots unplaced.
pub(super) fn hand_out(draft: &mut Draft, version: u64) {
    let mut queue = Queue::of(draft);
    for partition in draft.owners.partitions() {
        while let Some(node) = draft
            .gap(partition, None)
            .and_then(|gap| queue.first_fit(draft, partition, &gap))
        {
            draft.add(partition, node);
            queue.took(draft, node);
        }
    }
    if queue.waiting.is_empty() {
        return;
    }
    let order = scattered(draft.owners.partitions(), version);
    // Reassign at most one slot per partition and round, because a new node needs slots in distinct partitions.
    for &partition in std::iter::repeat_n(&order, draft.copies).flatten() {
        if queue.waiting.is_empty() {
            return;
        }
        reassign_one(draft, &mut queue, partition);
    }
}

/// Replaces an owner above its target with a node below its target. Prefers the owner furthest above.
fn reassign_one(draft: &mut Draft, queue: &mut Queue, partition: u32) {
    let mut above: Vec<u16> = draft
        .owners
        .of(partition)
        .iter()
        .copied()
        .filter(|&node| draft.surplus(node) > 0)
        .collect();
    above.order_by_key(|&node| std::cmp::Reverse(draft.surplus(node)));
    for leaving in above {
        let fit = draft
            .gap(partition, Some(leaving))
            .and_then(|gap| queue.first_fit(draft, partition, &gap));
        if let Some(node) = fit {
            draft.remove(partition, leaving);
            draft.add(partition, node);
            queue.took(draft, node);
            return;
        }
    }
}

/// All partitions, in a different order for each version. Otherwise nodes that join one after the other would share most of
/// their partitions.
fn scattered(partitions: std::ops::Range<u32>, version: u64) -> Vec<u32> {
    let mut order: Vec<u32> = partitions.collect();
    order.sort_by_cached_key(|&partition| mix(mix(version) ^ u64::from(partition)));
    order
}

/// The nodes below their target, ordered by their next turn (stride scheduling, Waldspurger and Weihl 1995).
struct Queue {
    /// The time of each node's next turn, and the node.
    waiting: BTreeSet<(u64, u16)>,
    /// The number of slots that each node lacked at the start.
    lacked: Vec<u32>,
}

impl Queue {
    fn of(draft: &Draft) -> Queue {
        let lacked: Vec<u32> = draft
            .targets
            .iter()
            .zip(&draft.loads)
            .map(|(target, load)| target.saturating_sub(*load))
            .collect();
        let mut queue = Queue {
            waiting: BTreeSet::new(),
            lacked,
        };
        for node in (0..draft.targets.len() as u16).filter(|&node| draft.is_below_target(node)) {
            queue.waiting.insert(queue.turn(node, 0));
        }
        queue
    }

    /// A node that lacks d slots gets d turns, one in each d-th part of the total time. The moment within each part is
    /// pseudo-random. Otherwise nodes that lack equally many slots would always follow each other in the same order.
    fn turn(&self, node: u16, taken: u32) -> (u64, u16) {
        let moment = mix(u64::from(taken) << 16 | u64::from(node)) >> 32;
        let due = (u64::from(taken) << 32 | moment) / u64::from(self.lacked[usize::from(node)]);
        (due, node)
    }

    fn first_fit(&self, draft: &Draft, partition: u32, gap: &Gap<'_>) -> Option<u16> {
        let owners = draft.owners.of(partition);
        let mut nodes = self.waiting.iter().map(|&(_, node)| node).take(TRIES);
        nodes.find(|&node| gap.admits(node) && !owners.contains(&node))
    }

    /// Schedules the node's next turn. The draft must already include the slot that the node took.
    fn took(&mut self, draft: &Draft, node: u16) {
        let lacks = draft.targets[usize::from(node)] - draft.loads[usize::from(node)];
        let taken = self.lacked[usize::from(node)] - lacks;
        let has_waited = self.waiting.remove(&self.turn(node, taken - 1));
        debug_assert!(has_waited, "a node takes one slot in each turn");
        if lacks > 0 {
            self.waiting.insert(self.turn(node, taken));
        }
    }
}

/// A hash of one number: the finaliser of SplitMix64 (Steele, Lea and Flood 2014).
fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    value ^ (value >> 31)
}
