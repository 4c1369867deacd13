//! Computes how many replicas each node should own. The targets can always be met.

use annulus_sorting::Order as _;

use crate::domains::{Domains, Level};

/// Shares are fixed-point numbers with this many fractional bits, so that every machine computes the same result.
const FRACTION_BITS: u32 = 32;

/// The number of replicas that each node should own. The sum is `partitions · copies`.
///
/// Shares are proportional to capacity, within the limits of each [`Part`]. They are divided among the zones, then among the machines of each
/// zone, and then among their nodes.
///
/// Each time they are rounded to whole replicas. Parts that already own the larger number are rounded up first, so that
/// rounding moves no data. The largest remainders come next.
pub(super) fn targets(capacities: &[u32], domains: &Domains, partitions: u32, copies: usize, held: &[u32]) -> Vec<u32> {
    let node = |&node: &u16| Part {
        least: 0,
        most: partitions,
        held: held[usize::from(node)],
        content: Content::Node {
            node,
            capacity: capacities[usize::from(node)],
        },
    };
    let domain = |level: &Level, parts: Vec<Part>| Part::domain(parts, level.count(), partitions, copies);
    let mut in_zone: Vec<Vec<Part>> = domains.zones.members.iter().map(|_| Vec::new()).collect();
    for nodes in &domains.machines.members {
        let machine = domain(&domains.machines, nodes.iter().map(node).collect());
        in_zone[usize::from(domains.zones.of(nodes[0]))].push(machine);
    }
    let zones = in_zone.into_iter().map(|machines| domain(&domains.zones, machines));
    let mut targets = vec![0; capacities.len()];
    let total = partitions * copies as u32;
    divide(total, &zones.collect::<Vec<_>>(), partitions, &mut targets);
    debug_assert!(targets.iter().sum::<u32>() == total, "each copy has an owner");
    debug_assert!(
        targets.iter().all(|target| *target <= partitions),
        "no node needs two copies of a partition"
    );
    targets
}

/// A zone, a machine or a node.
struct Part {
    /// How many replicas it may own in total, so that every partition can be spread over enough domains.
    least: u32,
    most: u32,
    /// How many it owns in the previous ring.
    held: u32,
    content: Content,
}

enum Content {
    Node { node: u16, capacity: u32 },
    Parts(Vec<Part>),
}

impl Part {
    /// One of `count` zones or machines.
    fn domain(parts: Vec<Part>, count: usize, partitions: u32, copies: usize) -> Part {
        let sum = |of: fn(&Part) -> u32| parts.iter().map(of).fold(0, u32::saturating_add);
        let least = if count <= copies { partitions } else { 0 };
        let most = partitions * (copies - count.min(copies) + 1) as u32;
        Part {
            least: least.max(sum(|part| part.least)),
            most: most.min(sum(|part| part.most)),
            held: sum(|part| part.held),
            content: Content::Parts(parts),
        }
    }

    /// Its capacity times `factor`, within its limits.
    fn share(&self, factor: u64) -> u128 {
        let share = match &self.content {
            Content::Node { capacity, .. } => u128::from(factor) * u128::from(*capacity),
            Content::Parts(parts) => parts.iter().map(|part| part.share(factor)).sum(),
        };
        share.clamp(scaled(self.least), scaled(self.most))
    }
}

/// Divides `total` replicas among these parts, and sets the targets of their nodes.
fn divide(total: u32, parts: &[Part], partitions: u32, targets: &mut [u32]) {
    let shares = |factor: u64| parts.iter().map(move |part| part.share(factor));
    let factor = largest_factor(total, partitions, |factor| shares(factor).sum());
    let shares: Vec<u64> = shares(factor).map(|share| share as u64).collect();
    for (part, total) in parts.iter().zip(apportion(total, &shares, parts)) {
        match &part.content {
            Content::Node { node, .. } => targets[usize::from(*node)] = total,
            Content::Parts(parts) => divide(total, parts, partitions, targets),
        }
    }
}

fn scaled(replicas: u32) -> u128 {
    u128::from(replicas) << FRACTION_BITS
}

/// The largest factor for which the shares sum to at most `total`. A binary search from 0 to `most` replicas per hundredth,
/// where even the smallest capacity reaches its maximum.
fn largest_factor(total: u32, most: u32, sum: impl Fn(u64) -> u128) -> u64 {
    let (mut low, mut high) = (0, scaled(most) as u64);
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        if sum(middle) <= scaled(total) {
            low = middle
        } else {
            high = middle - 1
        }
    }
    debug_assert!(sum(low) <= scaled(total), "the least shares fit into the total");
    low
}

/// Rounds shares to whole numbers that sum to `total`. No part gets more than its `most`.
fn apportion(total: u32, shares: &[u64], parts: &[Part]) -> Vec<u32> {
    let mut rounded: Vec<u32> = shares.iter().map(|share| (share >> FRACTION_BITS) as u32).collect();
    let remainder = |at: usize| shares[at] & ((1 << FRACTION_BITS) - 1);
    let mut first: Vec<usize> = (0..shares.len()).filter(|&at| rounded[at] < parts[at].most).collect();
    first.order_by_key(|&at| {
        let keeps = remainder(at) > 0 && parts[at].held > rounded[at];
        (std::cmp::Reverse((keeps, remainder(at))), at)
    });
    let missing = total - rounded.iter().sum::<u32>();
    for at in first.into_iter().take(missing as usize) {
        rounded[at] += 1;
    }
    rounded
}
