//! The kinds of faults, one per file.

mod administrators;
mod astray;
mod behind;
mod bit_rot;
mod blackout;
mod bridge;
mod clock_jump;
pub(crate) mod clock_leap;
mod clock_years;
mod clog;
mod conflicts;
mod corrupt;
mod crash;
mod crash_in_recovery;
mod crossed;
pub(crate) mod damaged_move;
mod declared_lost;
mod disk_full;
pub(crate) mod forked_ring;
mod group_rot;
mod isolate;
mod last_copies;
pub(crate) mod late_end;
pub(crate) mod late_return;
mod lone_hints;
mod lone_writes;
mod lost_answer;
mod lost_record;
pub(crate) mod missed_ballot;
mod moved_bucket;
mod moved_copies;
mod moved_voters;
mod old_copy_alone;
mod old_vote;
mod one_way;
mod other_options;
mod partition;
mod pause;
mod power_loss;
mod questions;
mod read_error;
pub(crate) mod redeclared;
mod region_away;
mod reset;
mod reshaped;
mod restarts;
mod restored;
mod ring_change;
mod slow_disk;
mod slow_link;
mod stop;
mod swapped_disks;
mod thin_link;
mod throughout;
mod undone;
mod wipe;
mod write_error;
mod yesterday;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

pub(crate) use self::conflicts::CHANGING;
pub(crate) use self::declared_lost::{add_lost_regions, return_lost_nodes};
pub(crate) use self::moved_bucket::NAME as MOVED_BUCKET;
use crate::queue::Nanos;
use crate::world::World;

/// Which promises a fault weakens in this version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Weakens {
    /// All promises hold.
    Nothing,
    /// Single records are damaged or lost. Writes that no other disk holds may be lost.
    OneRecord,
    /// The contents of a disk are lost or old. Writes that no other disk holds are lost.
    OneDisk,
}

/// Whether a fault repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Bursts {
    /// It happens once.
    Never,
    /// It repeats in short succession.
    InARow,
    /// Several begin one after the other, and end together.
    EndTogether,
    /// It lasts from the start of the run until every other fault has ended.
    Throughout,
}

/// A kind of fault.
pub(crate) trait Fault: Sync {
    /// The name for `--faults`.
    fn name(&self) -> &'static str;
    fn about(&self) -> &'static str;
    /// Which promises it weakens.
    fn weakens(&self) -> Weakens {
        Weakens::Nothing
    }
    /// Whether it ends no process, and makes no disk fail or lose data.
    fn spares_processes(&self) -> bool {
        false
    }
    /// Whether it does nothing if all nodes are in one region.
    fn needs_regions(&self) -> bool {
        false
    }
    /// Whether only plans with strong buckets draw it.
    fn needs_strong(&self) -> bool {
        false
    }
    /// Whether a plan draws it after all others, because it cannot go with some of them.
    fn is_drawn_apart(&self) -> bool {
        false
    }
    /// The shortest useful duration.
    fn least(&self) -> Nanos {
        1
    }
    /// Whether it repeats.
    fn bursts(&self) -> Bursts {
        Bursts::Never
    }
    /// Begins the fault. `step` and `end` receive dice with the same seed, so they can choose the same nodes again.
    fn begin(&self, world: &mut World, dice: Dice);
    /// How many times [`Fault::step`] is called, at equal intervals between the beginning and the end.
    fn steps(&self) -> u32 {
        0
    }
    /// Continues the fault. Steps are numbered from 1.
    fn step(&self, _world: &mut World, _dice: Dice, _step: u32) {}
    fn end(&self, _world: &mut World, _dice: Dice) {}
}

pub(crate) const ALL: [&dyn Fault; 64] = [
    &administrators::Administrators,
    &astray::Astray,
    &bit_rot::BitRot,
    &blackout::Blackout,
    &bridge::BRIDGE,
    &clock_jump::ClockJump,
    &clock_leap::ClockLeap,
    &clock_years::ClockYears,
    &clog::Clog,
    &conflicts::Conflicts,
    &corrupt::Corrupt,
    &crash::Crash,
    &crash_in_recovery::CrashInRecovery,
    &crossed::Crossed,
    &damaged_move::DamagedMove,
    &declared_lost::DeclaredLost,
    &disk_full::DiskFull,
    &reshaped::FEWER_COPIES,
    &forked_ring::ForkedRing,
    &group_rot::GroupRot,
    &ring_change::Halving,
    &isolate::ISOLATE,
    &last_copies::LastCopies,
    &late_end::LateEnd,
    &late_return::LateReturn,
    &lone_hints::LoneHints,
    &lone_writes::LoneWrites,
    &lost_answer::LostAnswer,
    &lost_record::LostRecord,
    &missed_ballot::MissedBallot,
    &moved_bucket::MovedBucket,
    &moved_copies::MovedCopies,
    &reshaped::MOVED_NODE,
    &moved_voters::MovedVoters,
    &throughout::NO_CATCH_UP,
    &throughout::NO_HANDOFF,
    &old_copy_alone::OldCopyAlone,
    &old_vote::OldVote,
    &one_way::ONE_WAY,
    &other_options::OTHER_OPTIONS,
    &partition::PARTITION,
    &pause::Pause,
    &reshaped::PIN,
    &power_loss::PowerLoss,
    &questions::Questions,
    &read_error::ReadError,
    &redeclared::Redeclared,
    &region_away::RegionAway,
    &reshaped::RENAMED_REGION,
    &other_options::REPLACEMENT,
    &reset::Reset,
    &restored::Restored,
    &ring_change::RingChange,
    &slow_disk::SlowDisk,
    &slow_link::SlowLink,
    &stop::Stop,
    &swapped_disks::SwappedDisks,
    &thin_link::ThinLink,
    &throughout::TWICE,
    &undone::Undone,
    &restarts::Restarts,
    &wipe::Wipe,
    &write_error::WriteError,
    &yesterday::Yesterday,
];

/// The random choices of one fault.
#[derive(Debug)]
pub(crate) struct Dice(StdRng);

impl Dice {
    pub(crate) fn of(seed: u64) -> Dice {
        Dice(StdRng::seed_from_u64(seed))
    }

    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        self.0.random_range(0..bound.max(1))
    }

    pub(crate) fn chance(&mut self, of_100: u32) -> bool {
        self.0.random_ratio(of_100, 100)
    }

    pub(crate) fn node(&mut self, world: &World) -> usize {
        self.index(world.count())
    }

    pub(crate) fn index(&mut self, count: usize) -> usize {
        self.0.random_range(0..count)
    }

    /// Two different nodes.
    pub(crate) fn pair(&mut self, world: &World) -> (usize, usize) {
        let from = self.node(world);
        let to = (from + self.0.random_range(1..world.count())) % world.count();
        (from, to)
    }

    /// All nodes, in random order.
    pub(crate) fn shuffled(&mut self, world: &World) -> Vec<usize> {
        let mut nodes: Vec<usize> = (0..world.count()).collect();
        nodes.shuffle(&mut self.0);
        nodes
    }

    /// All directed pairs, in random order.
    pub(crate) fn shuffled_pairs(&mut self, world: &World) -> Vec<(usize, usize)> {
        let count = world.count();
        let mut pairs: Vec<(usize, usize)> = (0..count)
            .flat_map(|from| (0..count).map(move |to| (from, to)))
            .filter(|(from, to)| from != to)
            .collect();
        pairs.shuffle(&mut self.0);
        pairs
    }

    /// All directed pairs of nodes, or only those that include one random node.
    pub(crate) fn all_or_of_one(&mut self, world: &World) -> Vec<(usize, usize)> {
        let one = self.node(world);
        let is_all = self.chance(40);
        let mut pairs = self.shuffled_pairs(world);
        pairs.retain(|&(from, to)| is_all || from == one || to == one);
        pairs
    }

    /// Splits the nodes into two groups. Neither is empty.
    pub(crate) fn halves(&mut self, world: &World) -> (Vec<usize>, Vec<usize>) {
        let mut nodes = self.shuffled(world);
        let rest = nodes.split_off(self.0.random_range(1..world.count()));
        (nodes, rest)
    }
}

/// A fault that cuts the connections between some nodes.
pub(crate) struct Cut {
    name: &'static str,
    about: &'static str,
    bursts: Bursts,
    /// The connections to cut, as pairs of sender and receiver.
    pairs: fn(&World, &mut Dice) -> Vec<(usize, usize)>,
}

impl Fault for Cut {
    fn name(&self) -> &'static str {
        self.name
    }

    fn about(&self) -> &'static str {
        self.about
    }

    fn spares_processes(&self) -> bool {
        true
    }

    fn bursts(&self) -> Bursts {
        self.bursts
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let pairs = (self.pairs)(world, &mut dice);
        cut(world, pairs);
    }

    fn end(&self, world: &mut World, mut dice: Dice) {
        let pairs = (self.pairs)(world, &mut dice);
        mend(world, pairs);
    }
}

/// Breaks the connection of each pair and prevents new ones.
pub(crate) fn cut(world: &mut World, pairs: impl IntoIterator<Item = (usize, usize)>) {
    for (from, to) in pairs {
        world.connection_mut(from, to).blocked += 1;
        world.break_connection(from, to);
    }
}

/// Undoes [`cut`].
pub(crate) fn mend(world: &mut World, pairs: impl IntoIterator<Item = (usize, usize)>) {
    for (from, to) in pairs {
        world.connection_mut(from, to).blocked -= 1;
    }
}

/// All directed pairs between two groups.
pub(crate) fn between(one: &[usize], other: &[usize]) -> Vec<(usize, usize)> {
    let pairs = one.iter().flat_map(|&a| other.iter().map(move |&b| (a, b)));
    pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect()
}

/// Ends a process and keeps it down until [`put_up`].
pub(crate) fn put_down(world: &mut World, node: usize, death: crate::world::Death) {
    world.processes[node].kept_down += 1;
    world.kill(node, death);
}

/// Undoes [`put_down`]. The process starts unless another fault still keeps it down.
pub(crate) fn put_up(world: &mut World, node: usize) {
    world.processes[node].kept_down -= 1;
    world.start(node);
}

/// All directed pairs that include a node.
fn connections_of(world: &World, node: usize) -> Vec<(usize, usize)> {
    let others: Vec<usize> = (0..world.count()).filter(|&other| other != node).collect();
    between(&[node], &others)
}
