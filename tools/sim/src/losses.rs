//! Finds the writes that have lost their last copy. The promises do not cover these writes.
//!
//! Whenever a fault empties, replaces or damages a disk, all disks are read. A write is lost if only that disk held it durably. The disk of
//! a node that is declared lost counts as emptied at that moment, although the node keeps its data.
//!
//! When a node notices damage, it reduces the partition's clock. Its other values stay, but may forget what they have replaced until it has recovered.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{CausalContext, Dot, TokenKey};
use annulus_coordinator::Operation;
use annulus_node::Node;
use annulus_protocol::Message;
use annulus_ring::{Address, Layout, MAX_HALVINGS, NodeId, PartitionId, Topology};
use annulus_sorting::Gather as _;
use annulus_storage::{Engine, Replica, scrub};

use crate::clients::read_value;
use crate::disk::Disk;
use crate::disks::ring_epoch;

/// The dots of writes, by the smallest partitions that halving can lead to. Nodes halve theirs at different times.
type Dots = BTreeMap<PartitionId, CausalContext>;

/// Where a write has survived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Left {
    /// At least one owner has always had it.
    AtAnOwner,
    /// Only disks with damage in its partition had it. The write must survive, but what it has replaced or deleted may return.
    WithoutContext,
    /// Only owners in other regions have it. Reads that count regions miss it until it is passed on.
    InOtherRegions,
    /// Only nodes that reads do not ask have it: fallbacks, or new owners that still copy. Reads miss it until it is passed on.
    AsHints,
    /// At some time no disk had it.
    Nowhere,
}

/// In the last stage of a change, an owner checks once the records that it alone will keep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastCheck {
    /// The node will notice the loss before other owners delete their copies.
    Ahead,
    /// If this is the last stage, the node may have checked the record already. The owners that leave then delete theirs.
    Begun,
}

#[derive(Debug, Default)]
pub(crate) struct Losses {
    count: usize,
    /// The nodes that have got an old backup as their disk.
    restored: BTreeSet<NodeId>,
    /// Dots that at some time only owners in other regions than a lost disk held, or no owners.
    near: Dots,
    /// Dots that at some time no owner's disk held any more.
    owners: Dots,
    /// Dots that at some time no disk held any more, not even as a hint.
    everywhere: Dots,
    /// Those of them whose last copy was on a node that was declared lost. Such a node keeps its disk.
    abandoned: Dots,
    /// The dots of forwarded writes, by their numbers.
    forwarded: BTreeMap<u64, Dot>,
    /// The partitions whose damage a node has not noticed yet, with the dots that they had when they were damaged.
    unnoticed: BTreeMap<NodeId, Dots>,
    /// The partitions in which a node has noticed damage, until they have recovered.
    noticed: BTreeMap<NodeId, BTreeSet<PartitionId>>,
    /// Dots that at some time only disks with damage in their partition held.
    without_context: Dots,
}

/// A disk beside the one that loses data.
#[derive(Clone, Copy)]
pub(crate) struct Other<'a> {
    pub(crate) disk: &'a Disk,
    /// Its node, if that runs.
    pub(crate) running: Option<&'a Node>,
}

/// The dots that one disk holds durably.
#[derive(Debug, Default)]
struct Held {
    owned: Dots,
    /// What the node owns in another region than the lost disk.
    far: Dots,
    hinted: Dots,
    /// The partitions that are recovering.
    recovering: BTreeSet<PartitionId>,
    /// Those of them whose clocks were reduced after damage.
    reduced: BTreeSet<PartitionId>,
}

impl Losses {
    /// Notes the dot of a forwarded write. It is allocated early, so later dots of its actor can be in its token.
    pub(crate) fn note_message(&mut self, message: &Message) {
        if let Message::Forward(forward) = message
            && let Some(identity) = &forward.identity
            && let Operation::Write { value: Some(new), .. } = &forward.request.operation
        {
            self.forwarded.insert(read_value(&new.value), identity.dot);
        }
    }

    pub(crate) fn note_restore(&mut self, node: NodeId) {
        self.restored.insert(node);
    }

    /// Changes a disk, and records the writes that no disk holds afterwards.
    pub(crate) fn change<'a>(
        &mut self,
        disk: &Disk,
        others: impl Iterator<Item = Other<'a>>,
        (layout, topology): (&Layout, Option<&Topology>),
        check: LastCheck,
        change: impl FnOnce(&Disk),
    ) {
        let before = Held::on(disk.copy(), layout, Damage::Ignored);
        change(disk);
        let damaged_earlier = self.unnoticed.remove(&disk.owner()).unwrap_or_default();
        let mut left = self.held_by(others, disk.owner(), (layout, topology));
        if let Some(topology) = topology.filter(|_| check == LastCheck::Begun) {
            let others_count = |part: &PartitionId| {
                let partition = layout.whole_in(topology.ring().partitions(), *part);
                damaged_earlier.contains_key(part)
                    || topology.gives_back()
                    || !topology.may_keep_last_copies(disk.owner(), partition)
            };
            left.iter_mut()
                .for_each(|held| held.owned.retain(|part, _| others_count(part)));
        }
        left.push(Held::on(disk.copy(), layout, Damage::Excluded));
        self.count += 1;
        self.record(&before, &left);
        self.record_contexts(before.owned, &left);
    }

    /// Call this after a fault has changed single records.
    pub(crate) fn note_damage(&mut self, disk: &Disk, layout: &Layout) {
        let intact = Held::on(disk.copy(), layout, Damage::Excluded).owned;
        let mut damaged = Held::on(disk.copy(), layout, Damage::Ignored).owned;
        damaged.retain(|part, _| !intact.contains_key(part));
        self.unnoticed.insert(disk.owner(), damaged);
    }

    /// Takes the damaged partitions that a node has begun to recover, and forgets those that have recovered.
    pub(crate) fn take_noticed(&mut self, node: NodeId, is_recovering: impl Fn(PartitionId) -> bool) -> Dots {
        if let Some(noticed) = self.noticed.get_mut(&node) {
            noticed.retain(|part| is_recovering(*part));
        }
        let Some(unnoticed) = self.unnoticed.get_mut(&node) else {
            return Dots::new();
        };
        let noticed: Dots = unnoticed.extract_if(.., |part, _| is_recovering(*part)).gather();
        self.noticed.entry(node).or_default().extend(noticed.keys());
        noticed
    }

    /// Records the writes that only this disk holds, and that it has stored in these partitions since they were damaged.
    pub(crate) fn record_writes_since_damage<'a>(
        &mut self,
        disk: &Disk,
        others: impl Iterator<Item = Other<'a>>,
        (layout, topology): (&Layout, Option<&Topology>),
        noticed: &Dots,
    ) {
        let left = self.held_by(others, disk.owner(), (layout, topology));
        let owned = Held::on(disk.copy(), layout, Damage::Ignored).owned.into_iter();
        let since = owned.filter_map(|(part, dots)| Some((part, dots.difference(noticed.get(&part)?))));
        self.record_contexts(since.gather(), &left);
    }

    /// Records those of these writes of which no disk that is left knows what they have replaced.
    fn record_contexts(&mut self, writes: Dots, left: &[Held]) {
        for (part, dots) in writes {
            let whole = left.iter().filter(|held| !held.reduced.contains(&part));
            let elsewhere = whole.flat_map(|held| [&held.owned, &held.far, &held.hinted]);
            let alone = elsewhere.fold(dots, |dots, held| without(&dots, held.get(&part)));
            self.without_context.entry(part).or_default().union(&alone);
        }
    }

    /// What the other disks hold when that of `lost` loses data.
    fn held_by<'a>(
        &self,
        others: impl Iterator<Item = Other<'a>>,
        lost: NodeId,
        (layout, topology): (&Layout, Option<&Topology>),
    ) -> Vec<Held> {
        let of_other = |other: Other<'_>| {
            let node = other.disk.owner();
            let is_outdated = |topology: &&Topology| {
                self.restored.contains(&node)
                    || ring_epoch(&other.disk.after_power_loss(), layout.partitions().original())
                        < Some(topology.epoch())
            };
            let mut held = match topology.filter(is_outdated) {
                // A backup, or a node that has not heard of the end of a change, can have partitions that are handed over. Nobody may use
                // these: they would undo deletes.
                Some(topology) if topology.ring().layout() == layout => Held::in_ring(other, topology),
                _ => Held::lasting(other, layout),
            };
            if let Some(topology) = topology {
                held.stand_in((layout, topology), node, lost);
            }
            let noticed = self.noticed.get(&node).into_iter().flatten();
            held.reduced = noticed.filter(|part| held.recovering.contains(part)).copied().gather();
            held
        };
        others.map(of_other).collect()
    }

    /// Records the writes that only this disk holds. Its node was declared lost, so nobody asks it for them any more.
    pub(crate) fn abandon<'a>(&mut self, disk: &Disk, others: impl Iterator<Item = Other<'a>>, topology: &Topology) {
        let before = Held::on(disk.copy(), topology.ring().layout(), Damage::Ignored);
        let left: Vec<Held> = others.map(|other| Held::in_ring(other, topology)).collect();
        self.count += 1;
        for (partition, lost) in self.record(&before, &left) {
            self.abandoned.entry(partition).or_default().union(&lost);
        }
    }

    /// Records and returns the writes that were on one disk before, and are not on any disk that is left.
    fn record(&mut self, before: &Held, left: &[Held]) -> Dots {
        let mut lost = Dots::new();
        for (partition, dots) in before.all() {
            let mut owned = dots.clone();
            for held in left {
                owned = without(&owned, held.owned.get(partition));
            }
            self.near.entry(*partition).or_default().union(&owned);
            for held in left {
                owned = without(&owned, held.far.get(partition));
            }
            let mut all = owned.clone();
            for held in left {
                all = without(&all, held.hinted.get(partition));
            }
            self.owners.entry(*partition).or_default().union(&owned);
            self.everywhere.entry(*partition).or_default().union(&all);
            lost.entry(*partition).or_default().union(&all);
        }
        lost
    }

    /// How many times a disk was lost, damaged or abandoned.
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    /// Whether the last copies of all these writes were on nodes that were declared lost.
    pub(crate) fn are_abandoned(&self, partition: PartitionId, layout: &Layout, dots: &CausalContext) -> bool {
        let mut abandoned = CausalContext::new();
        for part in smallest(layout).parts_of(partition) {
            abandoned.union(&lost_in(&self.abandoned, layout, part));
        }
        dots.is_subset(&abandoned)
    }

    /// Whether no disk has kept some of these writes to a key.
    pub(crate) fn has_lost_any(&self, address: &Address, layout: &Layout, mut dots: impl Iterator<Item = Dot>) -> bool {
        let mut address = address.clone();
        address.relocate(&smallest(layout));
        let lost = lost_in(&self.everywhere, layout, address.partition);
        dots.any(|dot| lost.contains(dot))
    }

    /// Where the write with this number and this token has survived.
    pub(crate) fn left(
        &self,
        address: &Address,
        layout: &Layout,
        key: &TokenKey,
        (number, token): (u64, &str),
    ) -> Left {
        let mut address = address.clone();
        address.relocate(&smallest(layout));
        // Without a readable token the write cannot be identified, so the checks expect nothing of it.
        let Ok(seen) = key.open(&address.scope(), token) else {
            return Left::Nowhere;
        };
        // The token also names the dots that the write has seen. Unless it was forwarded, its own dot is the newest of its actor.
        let newest = || {
            let mut newest = BTreeMap::new();
            for (actor, counters) in seen.open_ranges() {
                newest.insert(actor, *counters.end());
            }
            let forwarded = self.forwarded.get(&number).copied().filter(|dot| seen.contains(*dot));
            newest
                .into_iter()
                .map(|(actor, counter)| Dot { actor, counter })
                .chain(forwarded)
        };
        let has = |lost: &Dots| {
            let lost = lost_in(lost, layout, address.partition);
            newest().any(|dot| lost.contains(dot))
        };
        match (has(&self.owners), has(&self.everywhere)) {
            (_, true) => Left::Nowhere,
            (true, false) => Left::AsHints,
            (false, false) if has(&self.near) => Left::InOtherRegions,
            (false, false) if has(&self.without_context) => Left::WithoutContext,
            (false, false) => Left::AtAnOwner,
        }
    }
}

/// How to treat partitions that do not match their fingerprints.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Damage {
    Ignored,
    Excluded,
}

impl Held {
    /// Reads a disk. An unreadable disk holds nothing.
    fn on(disk: Disk, layout: &Layout, damage: Damage) -> Held {
        disk.mend();
        let mut held = Held::default();
        let smallest = smallest(layout);
        let Ok(replica) = Replica::open(disk, layout.partitions().original()) else {
            return held;
        };
        let damaged = match damage {
            Damage::Ignored => Default::default(),
            Damage::Excluded => match scrub::step(&replica, None, usize::MAX) {
                Ok(scrubbed) => scrubbed.damaged,
                Err(_) => return held,
            },
        };
        for partition in replica
            .clocks()
            .partitions()
            .filter(|partition| !damaged.contains(partition))
        {
            let clock = replica.clock(partition);
            let parts = smallest.parts_of(partition);
            held.owned.extend(parts.map(|part| (part, clock.clone())));
            if replica.is_recovering(partition) {
                held.recovering.extend(smallest.parts_of(partition));
            }
        }
        held.hinted = hinted(&replica, layout).unwrap_or_default();
        held
    }

    /// Reads a disk as after a power loss. A hint that its node has dropped is no copy, even before its deletion is synced.
    fn lasting(other: Other<'_>, layout: &Layout) -> Held {
        let mut held = Held::on(other.disk.after_power_loss(), layout, Damage::Excluded);
        if let Some(replica) = other.running.map(Node::replica).filter(|_| !held.hinted.is_empty())
            && let Some(kept) = hinted(replica, layout)
        {
            for (part, dots) in &mut held.hinted {
                // The node may have stored the write as an owner instead.
                let clock = replica.clock(layout.whole_in(replica.layout().partitions(), *part));
                let dropped = without(dots, kept.get(part)).difference(clock);
                *dots = dots.difference(&dropped);
            }
        }
        held
    }

    /// Like [`Held::lasting`], but what the node has handed over is no copy, even if it has not deleted it yet.
    fn in_ring(other: Other<'_>, topology: &Topology) -> Held {
        let layout = topology.ring().layout();
        let mut held = Held::lasting(other, layout);
        held.owned
            .retain(|part, _| topology.is_holder(other.disk.owner(), layout.whole_in(layout.partitions(), *part)));
        held
    }

    /// Sets aside the copies of `node` that `lost` need not fetch before it answers reads again.
    fn stand_in(&mut self, (layout, topology): (&Layout, &Topology), node: NodeId, lost: NodeId) {
        let region = |node| topology.member(node).map(|member| &member.region);
        // A new owner may have given its copies back before the loss, and deletes them then.
        let gives_back = topology.gives_back();
        for (part, dots) in std::mem::take(&mut self.owned) {
            let partition = layout.whole_in(topology.ring().partitions(), part);
            let owners = topology.preference_list(partition).owners;
            // The only owner in a region is not excused: it must notice its loss.
            let has_neighbour = || {
                owners
                    .iter()
                    .any(|owner| *owner != lost && region(*owner) == region(lost))
            };
            let is_far = topology.ring().is_regional(partition.placement)
                && owners.contains(&lost)
                && region(node) != region(lost)
                && has_neighbour();
            // Once writes need the new owners, a recovery waits for the owners of both rings.
            let is_source = topology.sources(partition).any(|source| source == node);
            if is_source && is_far {
                self.far.insert(part, dots);
            } else if is_source {
                self.owned.insert(part, dots);
            } else if is_far || !gives_back {
                self.hinted.entry(part).or_default().union(&dots);
            }
        }
    }

    fn all(&self) -> impl Iterator<Item = (&PartitionId, &CausalContext)> {
        self.owned.iter().chain(&self.hinted)
    }
}

/// The dots of all hints. `None` if they cannot be read.
fn hinted<E: Engine>(replica: &Replica<E>, layout: &Layout) -> Option<Dots> {
    let (mut dots, smallest) = (Dots::new(), smallest(layout));
    for owner in replica.hints().summary().into_keys() {
        for mut hint in replica.hints().after(owner, 0, usize::MAX).ok()? {
            hint.address.relocate(&smallest);
            dots.entry(hint.address.partition).or_default().union(&hint.dots);
        }
    }
    Some(dots)
}

/// The same splits, with partitions that cannot be halved any more.
fn smallest(layout: &Layout) -> Layout {
    let partitions = layout.partitions().original();
    let smallest = partitions.halved_to(partitions.count() << MAX_HALVINGS);
    layout.with_partitions(smallest.expect("a simulated ring has few partitions"))
}

/// What was lost of one of the [`smallest`] partitions, also before it was split off.
fn lost_in(lost: &Dots, layout: &Layout, part: PartitionId) -> CausalContext {
    if part.splits() == 0 {
        return lost.get(&part).cloned().unwrap_or_default();
    }
    let mut all = CausalContext::new();
    for (_, dots) in lost
        .iter()
        .filter(|(whole, _)| whole.index == part.index && layout.is_part_of(part, **whole))
    {
        all.union(dots);
    }
    all
}

fn without(dots: &CausalContext, held: Option<&CausalContext>) -> CausalContext {
    held.map_or_else(|| dots.clone(), |held| dots.difference(held))
}
