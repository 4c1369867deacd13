//! One node's process with its disk and its clocks. It can be killed, frozen and restarted.

use annulus_causality::Instant;
use annulus_node::{Input, Node, Now, Settings};
use annulus_ring::NodeId;
use annulus_storage::directory::Provenance;

use crate::disk::Disk;
use crate::oracles::rest::Rest;
use crate::queue::{MILLISECOND, Nanos, SECOND};

/// The wall-clock time at which every run begins: 2027-01-15.
pub(crate) const START_MILLIS: u64 = 1_800_000_000_000;

/// Peers record the state of a node's disk about once a second. They recognise a backup as old only if it is older than this.
pub(crate) const WITNESSED_WITHIN: Nanos = 3 * SECOND;

/// A node's process and its machine.
pub(crate) struct Process {
    pub(crate) id: NodeId,
    pub(crate) settings: Settings,
    /// The settings before a fault changed them.
    pub(crate) original: Settings,
    pub(crate) node: Option<Node>,
    pub(crate) disk: Disk,
    /// A backup of the disk, and when it was made.
    pub(crate) backup: Option<(Nanos, Disk)>,
    /// How many times the process was started.
    pub(crate) starts: u32,
    /// When it was last started. Its monotonic clock begins at zero then.
    pub(crate) started: Nanos,
    /// The last batch that it has synced since then.
    pub(crate) synced: u64,
    /// Number of active faults that freeze the process. Its inputs are held meanwhile.
    pub(crate) paused: u32,
    pub(crate) held: Vec<Input>,
    /// Number of active faults that keep the process down.
    pub(crate) kept_down: u32,
    /// Number of active faults that start the node with `--restored`, and with a clock that is [`SET_BACK_MILLIS`] behind.
    pub(crate) restores: u32,
    /// Whether a fault starts it with `--restored`, and leaves its clock alone.
    pub(crate) is_told_restored: bool,
    /// What its next start finds out about its disk. The first sync makes it the original.
    pub(crate) provenance: Provenance,
    /// Whether the node was declared lost and has not been added to the ring again. Nobody asks it for its data.
    pub(crate) is_declared_lost: bool,
    /// Whether it ends as soon as it has handed its work over.
    pub(crate) is_leaving: bool,
    /// When the scheduled timer event is due.
    pub(crate) timer_at: Option<Nanos>,
    pub(crate) rest: Rest,
    /// When the node was last told the free space of its disk.
    pub(crate) looked_at_disk: Option<Nanos>,
    pub(crate) clock: Clock,
    /// Time that slow-disk faults add to each sync, and at most to each fetch.
    pub(crate) extra_sync: Nanos,
}

/// More than a node can make up for by skipping incarnations.
const SET_BACK_MILLIS: u64 = 2 * 365 * 24 * 3600 * 1000;

/// The errors of a machine's clocks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Clock {
    /// How much too fast the monotonic clock runs, in parts per million.
    pub(crate) drift_ppm: i64,
    /// The sum of the wall clock's jumps by seconds, which nodes tolerate, in milliseconds.
    pub(crate) near_millis: i64,
    /// The sum of its jumps by minutes or more, which nodes must notice.
    pub(crate) far_millis: i64,
    /// How far all wall clocks have jumped ahead together. That makes none of them wrong.
    pub(crate) leap_millis: u64,
    /// Whether the node has not seen such a jump, because it did not know the time then, or has restarted since.
    pub(crate) has_missed_leap: bool,
}

impl Clock {
    /// The smallest far jump. It is noticed even if near jumps move the same clock back by up to a minute.
    pub(crate) const FAR_MILLIS: u64 = 2 * 60 * 1000;

    /// How far the wall clock is ahead. Far jumps that nearly cancel each other cancel entirely: what was left of them would be a near
    /// jump that the plan does not show, and that the oracles would not allow for.
    pub(crate) fn ahead_millis(&self) -> i64 {
        let is_far = self.far_millis.unsigned_abs() >= Clock::FAR_MILLIS;
        self.near_millis + if is_far { self.far_millis } else { 0 }
    }
}

impl Process {
    pub(crate) fn now(&self, now: Nanos) -> Now {
        let since = (now - self.started) as i128;
        let monotonic = since + since * i128::from(self.clock.drift_ppm) / 1_000_000;
        let wall = (START_MILLIS + now / MILLISECOND).saturating_add_signed(self.clock.ahead_millis());
        let set_back = if self.restores > 0 { SET_BACK_MILLIS } else { 0 };
        Now {
            monotonic: Instant::from_nanos(monotonic as u64),
            wall_millis: wall + self.clock.leap_millis - set_back,
        }
    }

    /// The world's time at which the process's monotonic clock reaches `instant`.
    pub(crate) fn world_time(&self, instant: Instant) -> Nanos {
        let nanos = i128::from(instant.nanos());
        let since = nanos * 1_000_000 / i128::from(1_000_000 + self.clock.drift_ppm);
        // Rounded up, so that the deadline has passed when the timer fires.
        self.started
            .saturating_add(u64::try_from(since + 1).unwrap_or(u64::MAX / 2))
    }

    /// The free space, if it is time to tell the node. The real program, too, checks right after the start and then once a second.
    pub(crate) fn look_at_disk(&mut self, now: Nanos) -> Option<u64> {
        let is_due = self.looked_at_disk.is_none_or(|at| at + SECOND <= now);
        is_due.then(|| {
            self.looked_at_disk = Some(now);
            self.disk.free_bytes()
        })
    }

    /// Makes a backup of the disk, which [`crate::world::World::put_back`] restores.
    pub(crate) fn back_up(&mut self, now: Nanos) {
        self.backup = self.disk.open(self.id).ok().map(|disk| (now, disk.copy()));
    }

    /// Undoes all changes that faults made to the options. They apply from the next start.
    pub(crate) fn restore_options(&mut self) {
        self.settings = self.original.clone();
    }

    /// Whether it starts with `--restored`, or notices that its disk is a copy.
    pub(crate) fn is_restored(&self) -> bool {
        self.restores > 0 || self.is_told_restored || self.provenance == Provenance::Copy
    }

    pub(crate) fn is_running(&self) -> bool {
        self.node.is_some() && self.paused == 0
    }

    /// The seed of the node's random numbers, which differs for each start.
    pub(crate) fn seed(&self, world: u64) -> [u8; 32] {
        let mut seed = [0; 32];
        seed[..8].copy_from_slice(&world.to_le_bytes());
        seed[8..16].copy_from_slice(&self.id.0.to_le_bytes());
        seed[16..20].copy_from_slice(&self.starts.to_le_bytes());
        seed
    }
}
