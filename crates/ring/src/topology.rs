//! What all nodes of a cluster agree on: the ring, and the change that is replacing it.
//!
//! A change has an *old* and a *new* ring. It passes through three stages, and each begins a new epoch:
//!
//! | stage | reads ask the owners of | writes need the owners of |
//! |---|---|---|
//! | [`Stage::Copying`] | the old ring | the old ring |
//! | [`Stage::WritingBoth`] | the old ring | both rings |
//! | [`Stage::ReadingNew`] | the new ring | both rings |
//! | then the change has settled | the new ring | the new ring |
//!
//! **Why reads never miss a write.** Nodes learn of an epoch one after the other, so some still use an earlier one. Two
//! neighbouring rows can be in use at the same time: a write in either row needs a quorum of the owners that a read in the other
//! row asks. Rows that are not neighbours cannot. So a stage begins only when all [`Topology::members`] have stored the one before
//! it, and the new owners have all writes of the old ones.
//!
//! **Why no write is lost.** Owners that leave delete their data when the change has settled. Before reads move, each node that gets a partition
//! catches up with all old owners. So if it takes the place of one that leaves, each write keeps its number of copies. If an owner leaves
//! without a successor in its region, all owners that stay must catch up too: see [`Topology::takes_over`].
//!
//! **Absent members.** A change can go on without members that own the same partitions in both rings. They need not know its stages: others
//! refuse their requests until they have adopted the present one, and a quorum that they form among themselves still shares an owner with
//! each quorum of the new ring. What only they have stays with them, and a new owner does not count in strict reads before it has that too.
//!
//! Each region must also keep its number of owners of these partitions. If there were fewer, one that leaves could have the only copy of what an
//! absent one lacks. If there were more, a new quorum could share no owner with the absent ones, and these would read old values for a while.
//!
//! A change can also [divide the partitions](crate::Layout). It does that first, in three stages that move no data: [`Stage::Announced`],
//! [`Stage::SharingClocks`] and [`Stage::SharingCounters`]. See [`Dividing`].

mod defining;
mod founding;
mod giving_back;
mod last_copies;
mod removal;
mod voters;

use crate::group::Group;
use std::collections::{BTreeMap, BTreeSet};

use annulus_sorting::Gather as _;
use xxhash_rust::xxh3::xxh3_64;

pub use self::founding::{Founder, Founding};
use crate::key::Bucket;
use crate::member::{Member, NodeId};
use crate::placement::Placement;
use crate::position::{PartitionId, Partitions};
use crate::preference::PreferenceList;
use crate::regions::Regions;
use crate::ring::{Ring, RingError};

/// The number of ended changes to remember.
const MAX_PAST: usize = 64;

/// The ring and the change in progress, in one epoch. Immutable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Topology {
    pub(crate) epoch: u64,
    pub(crate) known_by_all: u64,
    pub(crate) ring: Ring,
    /// For each member of `ring`, the epoch in which it was added.
    pub(crate) since: BTreeMap<NodeId, u64>,
    pub(crate) change: Option<RingChange>,
    pub(crate) past: Vec<PastChange>,
    pub(crate) groups: BTreeMap<Group, Founding>,
}

/// A change in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RingChange {
    /// The epoch in which the change began.
    pub id: u64,
    /// The new ring.
    pub next: Ring,
    /// The partitions of the ring when the change began.
    pub partitions_before: Partitions,
    /// The current stage.
    pub stage: Stage,
    /// Whether the change is being undone.
    pub is_cancelled: bool,
    /// Members that were declared lost. Nobody waits for them.
    pub lost: BTreeSet<NodeId>,
    /// How much data moves.
    pub moves: Moves,
    /// The new rings of earlier changes that were cancelled because members were lost. Their owners may have the only copies of writes that
    /// were on the lost nodes, so the data is copied from them, too.
    pub cancelled: Vec<Ring>,
}

/// The stages of a change. The module explains them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// The partitions will be divided.
    Announced,
    /// The partitions are divided, but some nodes may still use the whole ones. See [`Dividing`].
    SharingClocks,
    /// All nodes have divided their partitions, but some may still share clocks. See [`Dividing`].
    SharingCounters,
    /// The new owners copy the data.
    Copying,
    /// Writes also need the new owners.
    WritingBoth,
    /// The new owners answer reads.
    ReadingNew,
}

impl Stage {
    pub(crate) const ALL: [Stage; 6] = [
        Stage::Announced,
        Stage::SharingClocks,
        Stage::SharingCounters,
        Stage::Copying,
        Stage::WritingBoth,
        Stage::ReadingNew,
    ];
}

/// How nodes that have divided their partitions work together with nodes that have not.
///
/// A dot is unique only within its partition. If two parts gave the same dot to different writes, a node that still has the whole
/// partition would take the second write for the first one, and ignore it. So the parts become independent step by step:
///
/// 1. While some nodes may still have whole partitions, all parts take their dots from the same counters. Each new dot is added to
///    the clocks of all parts, as a node with the whole partition adds it to its one clock.
/// 2. When all nodes have divided their partitions, each part has its own clock. The parts still share their counters, because a
///    node that is one stage behind adds each dot to all their clocks.
/// 3. When the clocks are separate on all nodes, each part has its own counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dividing {
    /// The whole partitions.
    pub from: Partitions,
    /// Whether the parts of a whole partition share their clock. If false, they share only their counters.
    pub shares_clocks: bool,
}

/// How much data a change moves. One copy is one partition at one owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Moves {
    /// The number of copies that get a new owner.
    pub copies: u32,
    /// Their estimated size in bytes.
    pub bytes: u64,
}

/// A change that has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PastChange {
    /// The epoch in which it began.
    pub id: u64,
    /// Whether it was cancelled.
    pub is_cancelled: bool,
    /// How much data it was to move.
    pub moves: Moves,
}

impl Topology {
    /// The topology of a new cluster.
    pub fn first(ring: Ring) -> Topology {
        Topology {
            epoch: 1,
            known_by_all: 1,
            since: ring.members().iter().map(|member| (member.id(), 1)).gather(),
            ring,
            change: None,
            past: Vec::new(),
            groups: BTreeMap::new(),
        }
    }

    /// The number of this topology: that of the one before it, plus 1.
    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// All members had stored at least this epoch when the present one was decided. Requests from earlier epochs are refused,
    /// because they may ask the wrong owners. Only nodes outside the ring and lost ones still send them.
    pub fn known_by_all(&self) -> u64 {
        self.known_by_all
    }

    /// The ring whose owners answer reads and coordinate writes.
    pub fn ring(&self) -> &Ring {
        match &self.change {
            Some(change) if change.stage == Stage::ReadingNew => &change.next,
            _ => &self.ring,
        }
    }

    /// The ring that the change in progress replaces. Without a change, it is the only one.
    pub fn old_ring(&self) -> &Ring {
        &self.ring
    }

    /// The ring whose owners writes need in addition to those of [`Topology::ring`].
    pub fn other_ring(&self) -> Option<&Ring> {
        let change = self.change.as_ref()?;
        match change.stage {
            Stage::WritingBoth => Some(&change.next),
            Stage::ReadingNew => Some(&self.ring),
            _ => None,
        }
    }

    /// How the parts of divided partitions depend on each other. `None` if they are independent.
    pub fn dividing(&self) -> Option<Dividing> {
        let change = self.change.as_ref()?;
        let shares_clocks = match change.stage {
            Stage::SharingClocks => true,
            Stage::SharingCounters => false,
            _ => return None,
        };
        Some(Dividing {
            from: change.partitions_before,
            shares_clocks,
        })
    }

    /// The change in progress.
    pub fn change(&self) -> Option<&RingChange> {
        self.change.as_ref()
    }

    /// Changes that have ended, latest last.
    pub fn past(&self) -> &[PastChange] {
        &self.past
    }

    /// The owners that answer reads of a partition, and the fallbacks.
    pub fn preference_list(&self, partition: PartitionId) -> PreferenceList<'_> {
        self.ring().preference_list(partition)
    }

    /// Whether a node stores a partition: it is an owner in the old or the new ring.
    pub fn is_holder(&self, node: NodeId, partition: PartitionId) -> bool {
        let owns = |ring: &Ring| ring.preference_list(partition).is_owner(node);
        owns(&self.ring) || self.rings().skip(1).any(owns)
    }

    /// The nodes that store a partition, without lost ones.
    pub fn holders(&self, partition: PartitionId) -> Vec<NodeId> {
        let mut holders: Vec<NodeId> = Vec::new();
        for ring in self.rings() {
            for &owner in ring.preference_list(partition).owners {
                if !holders.contains(&owner) && !self.is_lost(owner) {
                    holders.push(owner);
                }
            }
        }
        holders
    }

    /// Whether each ring still has a majority of a partition's owners if these nodes are left out. A majority of one ring is not enough:
    /// two of three old owners may be only one of two new ones.
    pub fn has_majority_without(&self, absent: &[NodeId], partition: PartitionId) -> bool {
        self.rings().all(|ring| {
            let owners = ring.preference_list(partition).owners;
            2 * owners.iter().filter(|owner| absent.contains(owner)).count() < owners.len()
        })
    }

    /// The new owners of a partition once writes need them; before that, the old ones.
    pub fn lasting_owners(&self, partition: PartitionId) -> &[NodeId] {
        let ring = match &self.change {
            Some(change) if !change.is_cancelled && change.stage > Stage::Copying => &change.next,
            _ => &self.ring,
        };
        ring.preference_list(partition).owners
    }

    /// Whether hints for a partition may be delivered to this node. Once writes need the new owners, an owner that will leave gets no
    /// more hints, because it would have to hand them over again.
    pub fn takes_hints(&self, node: NodeId, partition: PartitionId) -> bool {
        !self.is_lost(node) && self.lasting_owners(partition).contains(&node)
    }

    /// The nodes that a node must catch up with if it may lack writes: all that writes need, and those in [`RingChange::cancelled`]. Together
    /// they have everything that was acknowledged, except for writes that only lost nodes have.
    pub fn sources(&self, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
        let owners = self.preference_list(partition).owners;
        let cancelled = self.change.iter().flat_map(|change| &change.cancelled);
        let others = self.other_ring().into_iter().chain(cancelled);
        let others = others.flat_map(move |ring| ring.preference_list(partition).owners);
        let others = others.filter(|owner| !owners.contains(owner));
        owners
            .iter()
            .chain(others)
            .copied()
            .filter(|&owner| !self.is_lost(owner))
    }

    /// All members of the old and the new ring, without lost ones. The change enters its next stage only when all of them have stored
    /// this topology.
    pub fn members(&self) -> BTreeSet<NodeId> {
        let members = self.rings().flat_map(Ring::members).map(Member::id);
        members.filter(|&node| !self.is_lost(node)).gather()
    }

    /// Whether the change in progress can go on while these members are absent. See the module.
    pub fn goes_on_without(&self, absent: &BTreeSet<NodeId>) -> bool {
        let keeps = |change: &RingChange| {
            change.partitions_before == change.next.partitions()
                && change.cancelled.is_empty()
                && change.next.keeps_partitions_of(absent, &self.ring)
        };
        self.change.as_ref().is_some_and(keeps)
    }

    /// The owners that a partition loses in the change in progress.
    pub fn leaving_owners(&self, partition: PartitionId) -> Vec<NodeId> {
        let Some(change) = &self.change else { return Vec::new() };
        let next = change.next.preference_list(partition);
        let owners = self.ring.preference_list(partition).owners.iter().copied();
        owners.filter(|owner| !next.is_owner(*owner)).collect()
    }

    /// Whether this node keeps a partition that loses a copy in some region, so that it must catch up with all other owners in
    /// [`Stage::WritingBoth`]. Those that leave may have been a quorum without it, and no new owner makes up for them.
    pub fn takes_over(&self, node: NodeId, partition: PartitionId) -> bool {
        let change = self.change.as_ref();
        let change = change.filter(|change| change.stage == Stage::WritingBoth && !change.is_cancelled);
        change.is_some_and(|change| {
            let is_owner = |ring: &Ring| ring.preference_list(partition).is_owner(node);
            is_owner(&self.ring) && is_owner(&change.next) && !change.next.succeeds(&self.ring, partition)
        })
    }

    /// Whether a node gets a partition in the change in progress.
    pub fn gains(&self, node: NodeId, partition: PartitionId) -> bool {
        let is_new = |change: &RingChange| change.next.preference_list(partition).is_owner(node);
        self.change.as_ref().is_some_and(is_new) && !self.ring.preference_list(partition).is_owner(node)
    }

    /// The members that will also belong to the next topology, whatever is decided. The cluster can be two epochs ahead of this topology only
    /// if all of them have stored a later one, or were declared lost.
    pub fn lasting_members(&self) -> BTreeSet<NodeId> {
        let ring = match &self.change {
            Some(change) if !change.is_cancelled && change.stage > Stage::Copying => &change.next,
            _ => &self.ring,
        };
        let members = ring.members().iter().map(Member::id);
        let lasting: BTreeSet<NodeId> = members.filter(|&node| !self.is_lost(node)).gather();
        // If the whole ring is lost, the new one remains.
        if lasting.is_empty() { self.members() } else { lasting }
    }

    /// A member of the old or the new ring.
    pub fn member(&self, node: NodeId) -> Option<&Member> {
        self.rings().find_map(|ring| ring.member(node))
    }

    /// The region of a member. If a change gives it another one, that counts from the moment when the new owners answer reads.
    pub fn region_of(&self, node: NodeId) -> Option<&str> {
        let mut rings = [self.ring()].into_iter().chain(self.rings());
        rings.find_map(|ring| ring.region_of(node))
    }

    /// The epoch in which a node was added to the ring. What it stored before may be outdated.
    pub fn member_since(&self, node: NodeId) -> Option<u64> {
        let added = || {
            let change = self.change.as_ref()?;
            change.next.member(node).map(|_| change.id)
        };
        self.since.get(&node).copied().or_else(added)
    }

    /// Whether a node belongs to the ring that remains when the change has ended.
    pub fn will_remain(&self, node: NodeId) -> bool {
        self.final_ring().member(node).is_some()
    }

    /// Whether a node leaves in the next epoch, and must deliver its hints first. Any member, even an absent one, can send it more
    /// hints until that member knows this epoch.
    pub fn leaves_next(&self, node: NodeId) -> bool {
        let is_last_stage = |change: &RingChange| change.stage == Stage::ReadingNew || change.is_cancelled;
        self.change.as_ref().is_some_and(is_last_stage) && !self.will_remain(node)
    }

    /// The topology with which a change begins. `None` if another change is in progress.
    pub fn begin(&self, next: Ring, lost: BTreeSet<NodeId>, moves: Moves) -> Option<Topology> {
        let epoch = self.epoch + 1;
        let partitions_before = self.ring.partitions();
        self.change.is_none().then(|| Topology {
            epoch,
            change: Some(RingChange {
                id: epoch,
                stage: if next.partitions() == partitions_before {
                    Stage::Copying
                } else {
                    Stage::Announced
                },
                next,
                partitions_before,
                is_cancelled: false,
                lost,
                moves,
                cancelled: Vec::new(),
            }),
            ..self.clone()
        })
    }

    /// Whether any of its rings [has moved buckets](Ring::has_moved_buckets).
    pub fn has_moved_buckets(&self) -> bool {
        self.stored_rings().any(Ring::has_moved_buckets)
    }

    /// All rings in its encoding.
    fn stored_rings(&self) -> impl Iterator<Item = &Ring> {
        let changes = self.change.iter();
        let others = changes.flat_map(|change| std::iter::once(&change.next).chain(&change.cancelled));
        std::iter::once(&self.ring).chain(others)
    }

    /// The ring that remains when the change has ended.
    pub fn final_ring(&self) -> &Ring {
        match &self.change {
            Some(change) if !change.is_cancelled => &change.next,
            _ => &self.ring,
        }
    }

    /// In which regions the copies live when the change has ended.
    pub fn regions_of(&self, placement: Placement) -> Option<&Regions> {
        self.final_ring().regions_of(placement)
    }

    /// The change that gives a bucket another shape, unless it is being cancelled. Only the number of `declared` counts.
    pub fn move_of(&self, bucket: &Bucket, declared: Placement) -> Option<&RingChange> {
        let [old, new] = [&self.ring, self.final_ring()].map(|ring| ring.shape_of_bucket(bucket, declared));
        let moves = old.zip(new).is_some_and(|(old, new)| !old.has_same_places(&new));
        self.change.as_ref().filter(|_| moves)
    }

    /// The topology in which these members are lost, so that the change in progress no longer waits for them. `None` if there is no
    /// change, if one of the nodes is not a member, or if one of them [is needed](Topology::needs).
    pub fn declare_lost(&self, nodes: &BTreeSet<NodeId>) -> Option<Topology> {
        let change = self.change.as_ref()?;
        let mut without = change.clone();
        without.lost.extend(nodes);
        let stays_lost = |node: &NodeId| self.gives_back() && self.is_lost(*node);
        let can_be_lost = |node: &NodeId| (self.members().contains(node) && !self.needs(*node)) || stays_lost(node);
        if !nodes.iter().all(can_be_lost) {
            return None;
        }
        Some(if self.gives_back() {
            self.give_back_without(change, nodes)
        } else {
            self.with_stage(change.stage, &without)
        })
    }

    /// Whether the change in progress cannot go on without this node: it belongs to the new ring. If such a node is lost, use
    /// [`Topology::cancel_without`]. Otherwise the old owners would hand over their data to nobody.
    pub fn needs(&self, node: NodeId) -> bool {
        let change = self.change.as_ref().filter(|change| !change.is_cancelled);
        change.is_some_and(|change| change.next.member(node).is_some())
    }

    /// The next stage of the change, or its end. Use it only when all members have stored this topology and finished their work in
    /// it. While copies are given back, it is enough that [`Topology::awaited_to_give_back`] is empty. `None` if there is no change.
    pub fn advance(&self) -> Option<Topology> {
        let change = self.change.as_ref()?;
        let next = match change.stage {
            Stage::Announced => Topology {
                ring: self.ring.divided(change.next.layout())?,
                ..self.with_stage(Stage::SharingClocks, change)
            },
            Stage::SharingClocks => self.with_stage(Stage::SharingCounters, change),
            _ if change.is_cancelled => self.end(change),
            Stage::SharingCounters if change.next.has_same_owners(&self.ring) => self.end(change),
            Stage::SharingCounters => self.with_stage(Stage::Copying, change),
            Stage::Copying => self.with_stage(Stage::WritingBoth, change),
            Stage::WritingBoth => self.with_stage(Stage::ReadingNew, change),
            Stage::ReadingNew => self.end(change),
        };
        // Members that are down may not have stored this epoch, so `known_by_all` stays.
        if self.gives_back() {
            return Some(next);
        }
        Some(Topology {
            known_by_all: self.epoch,
            ..next
        })
    }

    /// The topology that cancels the change. `None` if there is none, or if it is being cancelled already.
    ///
    /// - If the new owners already take writes, they may have the only copies of some: they stood in for old owners that were away. So reads ask
    ///   the old owners again, and the next [`Topology::advance`] ends the change when the old owners have caught up with the new ones.
    /// - If the new owners are still copying, they [give their copies back](Topology::gives_back) first.
    /// - If partitions have just been divided, they stay divided. The change ends when the parts are independent.
    /// - Otherwise the change ends at once.
    pub fn cancel(&self) -> Option<Topology> {
        self.cancel_without(&BTreeSet::new())
    }

    /// Cancels the change and declares these members lost. Unlike [`Topology::declare_lost`], it accepts members of the new ring. If there are
    /// any, another change follows, which removes all lost nodes.
    pub fn cancel_without(&self, lost: &BTreeSet<NodeId>) -> Option<Topology> {
        let change = self.change.as_ref().filter(|change| !change.is_cancelled)?;
        let mut cancelled = RingChange {
            is_cancelled: true,
            ..change.clone()
        };
        cancelled.lost.extend(lost);
        Some(match change.stage {
            Stage::Announced => self.end(&cancelled),
            // The change that follows copies from the new owners.
            Stage::Copying if self.removal_of_lost(&cancelled).is_some() => self.end(&cancelled),
            Stage::Copying | Stage::SharingClocks | Stage::SharingCounters => self.with_stage(change.stage, &cancelled),
            Stage::WritingBoth | Stage::ReadingNew => self.with_stage(Stage::WritingBoth, &cancelled),
        })
    }

    /// The same topology, with other figures for the change in progress.
    #[must_use]
    pub fn with_moves(mut self, moves: Moves) -> Topology {
        if let Some(change) = &mut self.change {
            change.moves = moves;
        }
        self
    }

    fn with_stage(&self, stage: Stage, change: &RingChange) -> Topology {
        Topology {
            epoch: self.epoch + 1,
            change: Some(RingChange {
                stage,
                ..change.clone()
            }),
            ..self.clone()
        }
    }

    fn end(&self, change: &RingChange) -> Topology {
        let ring = if change.is_cancelled { &self.ring } else { &change.next };
        let past = self.past_with(PastChange {
            id: change.id,
            is_cancelled: change.is_cancelled,
            moves: change.moves,
        });
        Topology {
            epoch: self.epoch + 1,
            known_by_all: self.known_by_all,
            since: self.since_in(ring, change),
            ring: ring.clone(),
            change: change.is_cancelled.then(|| self.removal_of_lost(change)).flatten(),
            past,
            groups: self.groups.clone(),
        }
    }

    /// When each member of `ring` was added, if the next epoch has that ring.
    fn since_in(&self, ring: &Ring, change: &RingChange) -> BTreeMap<NodeId, u64> {
        let since = |node: NodeId| {
            if change.lost.contains(&node) {
                // If it returns, its data is outdated.
                self.epoch + 1
            } else {
                self.since.get(&node).copied().unwrap_or(change.id)
            }
        };
        let members = ring.members().iter().map(Member::id);
        members.map(|node| (node, since(node))).gather()
    }

    fn past_with(&self, ended: PastChange) -> Vec<PastChange> {
        let forgotten = (self.past.len() + 1).saturating_sub(MAX_PAST);
        self.past.iter().copied().skip(forgotten).chain([ended]).collect()
    }

    /// The rings whose owners have data: the old one, and while data moves also the new one and cancelled ones.
    fn rings(&self) -> impl Iterator<Item = &Ring> {
        let change = self.change.as_ref().filter(|change| change.stage >= Stage::Copying);
        let next = change.map(|change| &change.next);
        let cancelled = change.into_iter().flat_map(|change| &change.cancelled);
        [&self.ring].into_iter().chain(next).chain(cancelled)
    }

    /// Whether this node was declared lost in the change in progress.
    pub fn is_lost(&self, node: NodeId) -> bool {
        self.change.as_ref().is_some_and(|change| change.lost.contains(&node))
    }

    /// A hash of the encoding. Topologies with equal fingerprints are equal.
    pub fn fingerprint(&self) -> u64 {
        let mut encoded = Vec::new();
        self.encode(&mut encoded);
        xxh3_64(&encoded)
    }

    /// Appends the binary encoding to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        crate::codec::encode_topology(self, out);
    }

    /// Decodes and validates a topology. `bytes` must contain nothing else.
    ///
    /// Safe for untrusted input: memory use is proportional to the number of bytes, not to the lengths they claim.
    pub fn decode(bytes: &[u8]) -> Result<Topology, RingError> {
        crate::codec::decode_topology(bytes)
    }
}
