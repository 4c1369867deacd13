//! Buckets whose copies live in given regions: which region serves a request, and which owners count.
//!
//! **Which region serves a request.** That of the node that the client reached, if a majority of its copies of the key can be reached.
//! Otherwise:
//!
//! - If it has no copies, or the request is sloppy, the nearest region in which a majority can be reached.
//! - If there is none, or the request is strict, the request fails, unless fallbacks in the client's region can stand in.
//!
//! The node that the client reached and the coordinator both use this rule. So no message has to name the region.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{Counted, Mode, Quorum, Served};
use annulus_protocol::Message;
use annulus_ring::{NodeId, PartitionId, Placement};
use annulus_sorting::{Gather as _, Order as _};

use crate::cluster::Cluster;
use crate::outbox::Outbox;

/// How often a node measures how long messages to other regions take.
const MEASURE_EVERY: Duration = Duration::from_secs(10);
/// Until the first answer, a region counts as this far away.
const UNKNOWN: Duration = Duration::from_secs(3600);

/// How long a message to each node in another region takes, there and back.
#[derive(Debug, Default)]
pub(crate) struct RoundTrips {
    to: BTreeMap<NodeId, Duration>,
    measured_at: Option<Instant>,
}

impl RoundTrips {
    pub(crate) fn to(&self, node: NodeId) -> Option<Duration> {
        self.to.get(&node).copied()
    }

    pub(crate) fn longer_than(&self, limit: Duration) -> impl Iterator<Item = NodeId> {
        let distant = self.to.iter().filter(move |(_, time)| **time > limit);
        distant.map(|(node, _)| *node)
    }

    pub(crate) fn on_echoed(&mut self, now: Instant, from: NodeId, sent: Instant) {
        let took = now.saturating_duration_since(sent);
        let known = self.to.entry(from).or_insert(took);
        // A message that had to wait says little about the distance.
        *known = if took < *known {
            took
        } else {
            *known + (took - *known) / 8
        };
    }
}

/// The copies of a key in one region.
#[derive(Debug)]
struct Copies<'a> {
    region: &'a str,
    first: NodeId,
    count: usize,
    reachable: usize,
}

impl Copies<'_> {
    fn have_quorum(&self) -> bool {
        self.reachable > self.count / 2
    }
}

impl Cluster {
    /// The region of a node, as the ring says, or else the node itself.
    pub(crate) fn region_of(&self, node: NodeId) -> &str {
        let in_ring = self.topology().and_then(|topology| topology.region_of(node));
        let own = || self.membership.record(node).map(|record| record.member.region.as_str());
        in_ring.or_else(own).unwrap_or_default()
    }

    /// How far away a region is: the shortest time in which any of its nodes has answered. `None` if none has.
    pub(crate) fn measured_round_trip_to(&self, region: &str) -> Option<Duration> {
        if self.region_of(self.me) == region {
            return Some(Duration::ZERO);
        }
        let known = self.round_trips.to.iter();
        let there = known.filter(|(node, _)| self.region_of(**node) == region);
        there.map(|(_, time)| *time).min()
    }

    /// The same, to compare regions.
    pub(crate) fn round_trip_to(&self, region: &str) -> Duration {
        self.measured_round_trip_to(region).unwrap_or(UNKNOWN)
    }

    /// Measures now and then how far away the nodes of other regions are.
    pub(crate) fn measure_round_trips(&mut self, outbox: &mut Outbox) {
        let now = self.now();
        let is_due = |at: Instant| at + MEASURE_EVERY <= now;
        if !self.round_trips.measured_at.is_none_or(is_due) {
            return;
        }
        let here = self.region_of(self.me);
        let mut others = self.reachable_peers();
        others.retain(|peer| self.region_of(*peer) != here);
        let is_known = |peer: NodeId| self.is_quiet(peer) && self.round_trips.to(peer).is_some();
        for peer in others.iter().filter(|peer| !is_known(**peer)) {
            outbox.send(*peer, Message::Echo { sent: now });
        }
        self.round_trips.measured_at = (!others.is_empty()).then_some(now);
    }
}

pub(crate) fn majority(owners: usize) -> u8 {
    if owners == 0 {
        0
    } else {
        u8::try_from(owners / 2 + 1).unwrap_or(u8::MAX)
    }
}

/// An owner in the region that serves a request. `client` is the node that the client reached. `None` if the key has no owners.
pub(crate) fn serving(cluster: &Cluster, partition: PartitionId, client: NodeId, mode: Mode) -> Option<NodeId> {
    let topology = cluster.topology()?;
    let mut all: Vec<Copies<'_>> = Vec::new();
    for &owner in topology.preference_list(partition).owners {
        let region = cluster.region_of(owner);
        let place = all.iter().position(|copies| copies.region == region);
        let place = place.unwrap_or_else(|| {
            all.push(Copies {
                region,
                first: owner,
                count: 0,
                reachable: 0,
            });
            all.len() - 1
        });
        all[place].count += 1;
        all[place].reachable += usize::from(cluster.is_reachable(owner) && !topology.is_lost(owner));
    }
    let here = cluster.region_of(client);
    all.order_by_key(|copies| {
        (
            copies.region != here,
            cluster.round_trip_to(copies.region),
            copies.region,
        )
    });
    let first = all.first()?;
    if first.region == here && mode == Mode::Strict {
        return Some(first.first);
    }
    let any = || all.iter().find(|copies| copies.region == here || copies.reachable > 0);
    let best = all.iter().find(|copies| copies.have_quorum()).or_else(any);
    Some(best.unwrap_or(first).first)
}

/// The number of owners whose answers a level counts. `near` is an owner in the region that serves the request.
pub(crate) fn counted_owners(cluster: &Cluster, partition: PartitionId, near: NodeId, counted: Counted) -> u8 {
    let owners = cluster
        .topology()
        .map_or(&[][..], |topology| topology.preference_list(partition).owners);
    let region = cluster.region_of(near);
    let counts = |owner: &&NodeId| counted == Counted::All || cluster.region_of(**owner) == region;
    u8::try_from(owners.iter().filter(counts).count()).unwrap_or(u8::MAX)
}

/// The longest round trip to the coordinator, or to a reachable owner that the request waits for.
pub(crate) fn longest_round_trip(
    cluster: &Cluster,
    coordinator: NodeId,
    partition: PartitionId,
    counted: Counted,
) -> Duration {
    let owners = match (counted, cluster.topology()) {
        (Counted::All | Counted::EachRegion, Some(topology)) if cluster.round_trips.measured_at.is_some() => {
            topology.preference_list(partition).owners
        }
        _ => &[],
    };
    let nodes = owners
        .iter()
        .filter(|owner| cluster.is_reachable(**owner))
        .chain([&coordinator]);
    let distances = nodes.map(|node| cluster.round_trip_to(cluster.region_of(*node)));
    distances.max().unwrap_or_default()
}

/// How many members must store a consumer or a revocation: a majority of those in regions that can be reached.
pub(crate) fn majority_to_publish(cluster: &Cluster) -> usize {
    let members = cluster.ring.members();
    let present: BTreeSet<&str> = members
        .iter()
        .filter(|member| cluster.is_reachable(**member))
        .map(|member| cluster.region_of(*member))
        .gather();
    let counted = members
        .iter()
        .filter(|member| present.contains(cluster.region_of(**member)));
    counted.count() / 2 + 1
}

/// The regions whose owners have answered and count, for the client. `None` if the bucket has no regions.
pub(crate) fn regions_answering(cluster: &Cluster, partition: PartitionId, quorum: &Quorum) -> Option<String> {
    regions_of_nodes(cluster, partition.placement, quorum.answerers())
}

/// Where a page comes from, if these nodes have answered, and said how far they are behind.
pub(crate) fn served_by(
    cluster: &Cluster,
    placement: Placement,
    nodes: &[(NodeId, Option<Duration>)],
) -> Option<Served> {
    let region = regions_of_nodes(cluster, placement, nodes.iter().map(|(node, _)| *node));
    Some(Served {
        region: region.filter(|_| !placement.is_strong())?,
        behind: nodes.iter().filter_map(|(_, behind)| *behind).max(),
    })
}

fn regions_of_nodes(cluster: &Cluster, placement: Placement, nodes: impl Iterator<Item = NodeId>) -> Option<String> {
    if !cluster.ring.is_regional(placement) {
        return None;
    }
    let mut regions: Vec<&str> = nodes.map(|node| cluster.region_of(node)).collect();
    regions.order();
    regions.dedup();
    if regions.is_empty() {
        // Only owners have answered that have not caught up since their restart, such as this one.
        regions.push(cluster.region_of(cluster.me));
    }
    Some(regions.join(", "))
}

/// The other owners in this node's region that answer reads of a partition. If the bucket has no regions, or no other copy here: all others.
pub(crate) fn near_owners(cluster: &Cluster, partition: PartitionId) -> Vec<NodeId> {
    let others = cluster.ring.other_owners(partition);
    if !cluster.ring.is_regional(partition.placement) {
        return others;
    }
    let here = cluster.region_of(cluster.me);
    let near: Vec<NodeId> = others
        .iter()
        .copied()
        .filter(|owner| cluster.region_of(*owner) == here)
        .collect();
    if near.is_empty() { others } else { near }
}
