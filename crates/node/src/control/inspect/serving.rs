//! Counts the partitions that a node can read and write, and their missing copies. This is a pure function of the ring and of the nodes' state.
//!
//! It follows the rules of `data/participants.rs` and of the rounds in `annulus_coordinator`. `tests/cluster/availability.rs` compares it with a real
//! request for each partition. It assumes that the nodes which serve also reach each other.

use std::collections::{BTreeMap, BTreeSet};

use annulus_coordinator::{Counted, ImpairedCopy, Level, Mode};
use annulus_ring::{Group, NodeId, PartitionId, Placement, Regions, Ring, Topology};
use annulus_sorting::Order as _;

/// The settings of a bucket that decide whether its requests succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rules {
    pub(super) placement: Placement,
    pub(super) r: Level,
    pub(super) w: Level,
    pub(super) mode: Mode,
}

/// The state of the nodes, as one of them sees it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    /// That node.
    pub(super) me: Option<NodeId>,
    /// The nodes that take part in requests.
    pub(super) serving: BTreeSet<NodeId>,
    /// Those whose disks are full.
    pub(super) full: BTreeSet<NodeId>,
    pub(super) impaired: BTreeMap<(PartitionId, NodeId), ImpairedCopy>,
    /// Nodes that are recovering and cannot say which partitions. All their copies count as recovering.
    pub(super) recovering: BTreeSet<NodeId>,
    /// The groups that are closed, or have had no leader for longer than an election takes.
    pub(super) without_leader: BTreeSet<Group>,
    /// For each region, the number of regions that are nearer.
    pub(super) ranks: BTreeMap<String, usize>,
}

/// See [`annulus_api::Affected`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) partitions: u64,
    pub(super) unreadable: u64,
    pub(super) below_quorum: u64,
    pub(super) unwritable: u64,
    pub(super) copies: u64,
    pub(super) copies_missing: u64,
    pub(super) fewest_copies: u64,
}

/// What becomes of a read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Read {
    Fails,
    BelowQuorum,
    Succeeds,
}

/// Judges the requests that reach a node in the region `here`.
pub(super) fn tally(topology: &Topology, state: &State, rules: Rules, here: &str) -> Tally {
    let partitions = topology.ring().partitions();
    let judge = |partition| Judge {
        topology,
        state,
        rules,
        here,
        partition,
    };
    let mut tally = Tally::default();
    // A ring with too few nodes has fewer owners than that.
    let meant = (topology.ring().shape_of(rules.placement)).map_or(0, |shape| u64::from(shape.copies()));
    let mut add = |judge: &Judge<'_>, read: Read, is_writable: bool| {
        let owners = judge.owners(topology.ring());
        let left = count(owners, |owner| judge.answers(owner)) as u64;
        tally.fewest_copies = if tally.partitions == 0 {
            left
        } else {
            tally.fewest_copies.min(left)
        };
        tally.partitions += 1;
        tally.unreadable += u64::from(read == Read::Fails);
        tally.below_quorum += u64::from(read == Read::BelowQuorum);
        tally.unwritable += u64::from(!is_writable);
        let copies = meant.max(owners.len() as u64);
        tally.copies += copies;
        tally.copies_missing += copies - left;
    };
    if !rules.placement.is_strong() {
        for judge in partitions.ids(rules.placement).map(judge) {
            add(&judge, judge.read(), judge.can_write());
        }
    } else if topology.is_founded(rules.placement) {
        for group in topology.groups_of(rules.placement) {
            let judge = judge(group.partition(partitions));
            let serves = !state.without_leader.contains(&group) && judge.has_majority();
            let read = if serves { Read::Succeeds } else { Read::Fails };
            add(&judge, read, serves && judge.has_room_in_majorities());
        }
    } else {
        add(&judge(partitions.id(rules.placement, 0)), Read::Fails, false);
    }
    tally
}

fn count(nodes: &[NodeId], counts: impl Fn(NodeId) -> bool) -> usize {
    nodes.iter().filter(|node| counts(**node)).count()
}

/// Some owners, and how many of them must answer.
struct Quorum {
    owners: Vec<NodeId>,
    required: usize,
}

impl Quorum {
    fn new(owners: Vec<NodeId>, level: Level) -> Quorum {
        let count = u8::try_from(owners.len()).unwrap_or(u8::MAX);
        let required = usize::from(level.required(count).unwrap_or(count));
        Quorum { owners, required }
    }

    fn is_met(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        count(&self.owners, counts) >= self.required
    }
}

/// Judges the requests for one partition.
struct Judge<'a> {
    topology: &'a Topology,
    state: &'a State,
    rules: Rules,
    here: &'a str,
    partition: PartitionId,
}

impl<'a> Judge<'a> {
    fn owners(&self, ring: &'a Ring) -> &'a [NodeId] {
        ring.preference_list(self.partition).owners
    }

    fn rings(&self) -> impl Iterator<Item = &'a Ring> + use<'a> {
        [self.topology.ring()].into_iter().chain(self.topology.other_ring())
    }

    fn region(&self, node: NodeId) -> &'a str {
        self.topology.region_of(node).unwrap_or_default()
    }

    fn owners_in(&self, ring: &'a Ring, region: &str) -> Vec<NodeId> {
        ring.owners_in(self.partition, region).collect()
    }

    /// The regions that have owners, the nearest first.
    fn regions(&self, ring: &'a Ring) -> Vec<&'a str> {
        let mut regions: Vec<&str> = self.owners(ring).iter().map(|owner| self.region(*owner)).collect();
        regions.order_by_key(|region| (self.distance(region), *region));
        regions.dedup();
        regions
    }

    fn distance(&self, region: &str) -> (bool, Option<usize>) {
        (region != self.here, self.rank(region))
    }

    fn rank(&self, region: &str) -> Option<usize> {
        self.state.ranks.get(region).copied()
    }

    fn is_regional(&self, ring: &Ring) -> bool {
        ring.is_regional(self.rules.placement)
    }

    fn is_sloppy(&self) -> bool {
        self.rules.mode == Mode::Sloppy
    }

    fn serves(&self, node: NodeId) -> bool {
        self.state.serving.contains(&node)
    }

    fn stores(&self, node: NodeId) -> bool {
        self.serves(node) && !self.state.full.contains(&node)
    }

    fn impairment(&self, owner: NodeId) -> Option<&ImpairedCopy> {
        self.state.impaired.get(&(self.partition, owner))
    }

    fn answers(&self, owner: NodeId) -> bool {
        self.serves(owner)
            && !self.state.recovering.contains(&owner)
            && self.impairment(owner).is_none_or(|copy| !copy.is_recovering)
    }

    fn coordinates(&self, owner: NodeId) -> bool {
        let knows_enough = |copy: &ImpairedCopy| {
            if self.is_sloppy() {
                copy.coordinates_sloppy
            } else {
                copy.counts_in_region_up_to > 0
            }
        };
        self.answers(owner) && self.impairment(owner).is_none_or(knows_enough)
    }

    /// While the ring changes, a group's voters may be the owners in either ring, or in both. These are the ones that have a majority.
    fn possible_voters(&self) -> impl Iterator<Item = &'a [NodeId]> {
        let owners = self.rings().map(|ring| self.owners(ring));
        owners.filter(|owners| count(owners, |owner| self.serves(owner)) > owners.len() / 2)
    }

    fn has_majority(&self) -> bool {
        self.possible_voters().next().is_some()
    }

    fn has_room_in_majorities(&self) -> bool {
        self.possible_voters()
            .all(|owners| count(owners, |owner| self.stores(owner)) > owners.len() / 2)
    }

    /// The region that serves the request. See [`serving`](crate::cluster::regions::serving).
    fn near(&self) -> &'a str {
        let ring = self.topology.ring();
        if !self.is_regional(ring) {
            return self.here;
        }
        let regions = self.regions(ring);
        let first = regions.first().copied().unwrap_or(self.here);
        if first == self.here && !self.is_sloppy() {
            return first;
        }
        let has =
            |region: &str, level| Quorum::new(self.owners_in(ring, region), level).is_met(|owner| self.serves(owner));
        let mut regions = regions.into_iter();
        let with_quorum = regions.clone().find(|region| has(region, Level::Quorum));
        let any = || regions.find(|region| *region == self.here || has(region, Level::One));
        with_quorum.or_else(any).unwrap_or(first)
    }

    /// The same, or the next region if the only owner there is recovering.
    fn near_for_reads(&self) -> &'a str {
        let (ring, near) = (self.topology.ring(), self.near());
        let may_read_elsewhere = self.is_sloppy() && self.level_in(ring, self.rules.r).counted() == Counted::Region;
        if !may_read_elsewhere || !matches!(self.owners_in(ring, near)[..], [only] if !self.answers(only)) {
            return near;
        }
        let can_answer = |region: &&str| self.owners_in(ring, region).iter().any(|owner| self.answers(*owner));
        self.regions(ring).into_iter().find(can_answer).unwrap_or(near)
    }

    fn level_in(&self, ring: &Ring, level: Level) -> Level {
        if self.is_regional(ring) {
            level
        } else {
            level.without_regions()
        }
    }

    /// What a level requires of the owners in one ring. The first quorum is that of the region `near`, if regions count.
    fn quorums(&self, ring: &'a Ring, level: Level, near: &str) -> Vec<Quorum> {
        let level = self.level_in(ring, level);
        let in_region = |region: &str| Quorum::new(self.owners_in(ring, region), level);
        match level.counted() {
            Counted::All => vec![Quorum::new(self.owners(ring).to_vec(), level)],
            Counted::Region => vec![in_region(near)],
            Counted::EachRegion => {
                let others = self.regions(ring).into_iter().filter(|region| *region != near);
                [in_region(near)].into_iter().chain(others.map(in_region)).collect()
            }
        }
    }

    /// See [`check_each_region`](crate::data::participants::regional::check_each_region).
    fn has_each_region(&self, level: Level, rings: &[&'a Ring], counts: impl Fn(NodeId) -> bool) -> bool {
        let regions = self.topology.regions_of(self.rules.placement);
        let has = |(region, copies): (&str, u8)| {
            let mut there = rings.iter().map(|ring| self.owners_in(ring, region));
            there.any(|owners| count(&owners, &counts) > usize::from(copies / 2))
        };
        self.level_in(self.topology.ring(), level).counted() != Counted::EachRegion
            || regions.into_iter().flat_map(Regions::iter).all(has)
    }

    fn read(&self) -> Read {
        let (ring, level) = (self.topology.ring(), self.rules.r);
        if self.owners(ring).is_empty() || !self.has_each_region(level, &[ring], |owner| self.serves(owner)) {
            return Read::Fails;
        }
        let counts_all = self.level_in(ring, level).counted() == Counted::All;
        let quorums = self.quorums(ring, level, self.near_for_reads());
        // An owner in the region that serves the read coordinates it, unless the client has reached an owner.
        let own = (self.state.me).filter(|me| quorums.iter().any(|quorum| quorum.owners.contains(me)));
        if !quorums[0].owners.iter().chain(&own).any(|owner| self.answers(*owner)) {
            return Read::Fails;
        }
        let (mut is_met, mut fewest, mut unconfirmed) = (true, usize::MAX, 0);
        for Quorum { owners, required } in &quorums {
            let is_confirmed = |copy: &ImpairedCopy| {
                let up_to = if counts_all {
                    copy.counts_up_to
                } else {
                    copy.counts_in_region_up_to
                };
                usize::from(up_to) >= *required
            };
            let confirmed = count(owners, |owner| {
                self.answers(owner) && self.impairment(owner).is_none_or(is_confirmed)
            });
            is_met &= confirmed >= *required;
            fewest = fewest.min(confirmed);
            unconfirmed += count(owners, |owner| self.answers(owner)) - confirmed;
        }
        // A sloppy read also counts restarted owners, in whichever region they are.
        match fewest + unconfirmed {
            _ if is_met => Read::Succeeds,
            answers if answers == 0 || !self.is_sloppy() => Read::Fails,
            answers if answers < quorums[0].required => Read::BelowQuorum,
            _ => Read::Succeeds,
        }
    }

    fn can_write(&self) -> bool {
        let (ring, level, near) = (self.topology.ring(), self.rules.w, self.near());
        let rings: Vec<&Ring> = self.rings().collect();
        if self.owners(ring).is_empty() || !self.has_each_region(level, &rings, |owner| self.stores(owner)) {
            return false;
        }
        let mut quorums = self.quorums(ring, level, near);
        if let Some(other) = self.topology.other_ring() {
            quorums.extend(self.quorums_of_other_ring(other, near));
        }
        let main = &quorums[0].owners;
        let has_full_owner = main.iter().any(|owner| self.serves(*owner) && !self.stores(*owner));
        // Fallbacks do not take a write that the owners would not show.
        if has_full_owner && !main.iter().any(|owner| self.stores(*owner)) {
            return false;
        }
        for (turn, coordinator) in self.coordinators(main).into_iter().enumerate() {
            if !self.coordinates(coordinator) {
                continue;
            }
            if self.are_met(&quorums, coordinator) {
                return true;
            }
            // The next one is asked only if a forwarded write is refused because of full disks.
            if !has_full_owner || (turn == 0 && Some(coordinator) == self.state.me) {
                break;
            }
        }
        false
    }

    fn are_met(&self, quorums: &[Quorum], coordinator: NodeId) -> bool {
        let mut spare = self.fallbacks(&quorums[0].owners, coordinator);
        let mut replaced = Vec::new();
        for &owner in quorums.iter().flat_map(|quorum| &quorum.owners) {
            if spare > 0 && !self.stores(owner) && !replaced.contains(&owner) && self.is_local(owner, coordinator) {
                replaced.push(owner);
                spare -= 1;
            }
        }
        let counts = |owner| self.stores(owner) || replaced.contains(&owner);
        quorums.iter().all(|quorum| quorum.is_met(counts))
    }

    /// If the other ring has no owners in the region `near`, the nearest region with owners takes its place.
    fn quorums_of_other_ring(&self, other: &'a Ring, near: &str) -> Vec<Quorum> {
        let mut quorums = self.quorums(other, self.rules.w, near);
        let distance = |owner: &&NodeId| (!self.serves(**owner), self.distance(self.region(**owner)));
        if quorums[0].owners.is_empty()
            && let Some(nearest) = self.owners(other).iter().min_by_key(distance)
        {
            quorums[0] = Quorum::new(self.owners_in(other, self.region(*nearest)), self.rules.w);
        }
        quorums
    }

    /// Whether a fallback of the coordinator can be this node, or stand in for it.
    fn is_local(&self, node: NodeId, coordinator: NodeId) -> bool {
        !self.rings().any(|ring| self.is_regional(ring)) || self.region(node) == self.region(coordinator)
    }

    /// The nodes that could keep a hint.
    fn spare_nodes(&self) -> impl Iterator<Item = NodeId> {
        let others = self.topology.other_ring().map_or(&[][..], |ring| self.owners(ring));
        let fallbacks = self.topology.preference_list(self.partition).fallbacks.iter().copied();
        fallbacks.filter(move |node| self.is_sloppy() && self.stores(*node) && !others.contains(node))
    }

    /// The nodes that are asked to coordinate a write, in order. `main` has the owners whose answers count first.
    fn coordinators(&self, main: &[NodeId]) -> Vec<NodeId> {
        let ring = self.topology.ring();
        let owners = self.owners(ring).iter().copied();
        let mut live = owners.filter(|owner| self.stores(*owner)).peekable();
        if live.peek().is_none() {
            let is_regional = self.rings().any(|ring| self.is_regional(ring));
            let reached = self
                .state
                .me
                .filter(|me| self.is_sloppy() && self.region(*me) == self.here);
            let is_spare = |node| {
                let is_apart = ring.share_a_machine(main) || !ring.is_beside(node, reached.into_iter());
                let is_near = !is_regional || self.region(node) == self.here;
                is_apart && is_near && self.spare_nodes().any(|spare| spare == node)
            };
            // The node that the client reached takes its turn even if its disk is full, and then refuses.
            let mut nodes = self.topology.preference_list(self.partition).nodes();
            let first = nodes.find(|node| Some(*node) == reached || is_spare(*node));
            return first.filter(|node| self.stores(*node)).into_iter().collect();
        }
        let home = ring.regions_of(self.rules.placement).and_then(Regions::home);
        // Only of itself does a node know in advance that it would refuse.
        let asked = live.filter(|owner| Some(*owner) != self.state.me || self.coordinates(*owner));
        let mut coordinators: Vec<NodeId> = asked.collect();
        coordinators.order_by_key(|owner| {
            let region = self.region(*owner);
            let distance = (self.rank(region) != self.rank(self.here), self.rank(region));
            self.is_regional(ring)
                .then(|| (home != Some(region), !main.contains(owner), distance))
        });
        coordinators
    }

    /// How many fallbacks can stand in for owners.
    fn fallbacks(&self, main: &[NodeId], coordinator: NodeId) -> usize {
        let ring = self.topology.ring();
        let others = self.spare_nodes().filter(|node| *node != coordinator);
        let mut others: Vec<NodeId> = others.filter(|node| self.is_local(*node, coordinator)).collect();
        if ring.has_machines() && !ring.share_a_machine(main) {
            let live = main.iter().copied().filter(|owner| self.stores(*owner));
            ring.keep_apart(live.chain([coordinator]), &mut others);
        }
        let is_owner = self.rings().any(|ring| self.owners(ring).contains(&coordinator));
        others.len() + usize::from(!is_owner)
    }
}
