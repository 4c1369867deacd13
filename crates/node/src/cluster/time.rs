//! Determines the wall-clock time that a node uses for timestamps and expiry.
//!
//! Members exchange their wall clocks, in the handshake and with every heartbeat. If a majority agrees on a time that differs
//! from this node's clock, the node uses the majority's time and logs a warning. While no majority agrees, the node keeps the time
//! on which the last one agreed.
//!
//! A node sends its peers what its own clock shows, never the corrected time. Otherwise nodes would confirm each other's errors.

mod clocks;
mod jumps;

use std::ops::RangeInclusive;
use std::time::Duration;

use annulus_causality::{Instant, MAX_SKEW, Object, Timestamp};
use annulus_coordinator::Failure;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Member, NodeId};

pub(crate) use self::clocks::ClusterTime;
use self::clocks::{NOTICED_STEP, TOLERANCE, ahead_of_monotonic, wall_millis};
use crate::cluster::Cluster;
use crate::cluster::ring::OwnRing;
use crate::outbox::Outbox;
use crate::settings::Now;

/// A node without any input for longer than this was paused. The messages that wait for it contain old times.
const PAUSED: Duration = Duration::from_secs(5);
/// After a pause, a node ignores its peers' clocks for this long, until it has read the old messages.
const READS_FOR: Duration = Duration::from_secs(1);
/// Clients' requests that arrive this soon after a pause may have waited during all of it.
const BACKLOG: Duration = Duration::from_secs(5);

impl ClusterTime {
    /// Sets the node's current time. If this machine's wall clock is wrong, the majority's time replaces it.
    pub(crate) fn set(&mut self, ring: &OwnRing, outbox: &mut Outbox, now: Now) {
        self.now = now;
        if now.monotonic.saturating_duration_since(self.last_step) > PAUSED {
            self.reads_until = now.monotonic + READS_FOR;
            let earlier = self.pause.filter(|(_, until)| self.last_step < *until);
            let began = earlier.map_or(self.last_step, |(began, _)| began);
            self.pause = Some((began, now.monotonic + BACKLOG));
        }
        self.last_step = now.monotonic;
        self.own_wall_millis = now.wall_millis;
        let own = ahead_of_monotonic(now.wall_millis, now.monotonic);
        self.was_set |= own.abs_diff(self.own) > NOTICED_STEP;
        if self.is_outdated || self.was_set {
            self.own = own;
            let members = ring
                .topology()
                .into_iter()
                .flat_map(|topology| topology.ring().members());
            self.judge(now.monotonic, ring.me, members.map(Member::id));
            self.warn_of_clock(outbox);
        }
        if let Some(clock) = self.replacement()
            && !planted(Mutant::OwnClockTrusted)
        {
            self.now.wall_millis = wall_millis(clock, now.monotonic);
        }
    }

    /// By how many milliseconds the clock has jumped ahead since it gave this timestamp. The version expires that much later.
    pub(crate) fn jump_since(&self, stamp: Timestamp) -> i64 {
        if planted(Mutant::JumpEndsValues) {
            return 0;
        }
        self.jumps.since(self.now.monotonic, stamp.millis)
    }

    /// What the clock that gave this timestamp would show now.
    pub(crate) fn wall_millis_of(&self, stamp: Timestamp) -> u64 {
        self.now.wall_millis.saturating_sub_signed(self.jump_since(stamp))
    }

    /// The time by which a whole key expires: the earliest of the clocks that have stamped its versions.
    pub(crate) fn wall_millis_for(&self, object: &Object) -> u64 {
        let expiring = object
            .versions()
            .iter()
            .filter(|(_, version)| version.expires.is_some());
        let clocks = expiring.map(|(_, version)| self.wall_millis_of(version.modified));
        clocks.min().unwrap_or(self.now.wall_millis)
    }

    /// When a `ttl` ends that begins with this timestamp. It is not early by any clock that may be right.
    pub(crate) fn end_of(&self, stamp: Timestamp, ttl: Duration) -> u64 {
        let ttl = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        stamp.millis.saturating_add(ttl).saturating_add(self.doubt)
    }

    /// What the earliest and the latest former clock would show now. Both are the present time unless the clock has jumped.
    pub(crate) fn wall_millis_of_any(&self) -> RangeInclusive<u64> {
        let (least, most) = self.jumps.bounds();
        self.now.wall_millis.saturating_sub_signed(most)..=self.now.wall_millis.saturating_sub_signed(least)
    }

    /// When this node was paused, if a request that arrives now may have waited since then.
    pub(crate) fn paused_since(&self) -> Option<Instant> {
        let (began, until) = self.pause?;
        (self.now.monotonic < until).then_some(began)
    }

    /// A peer sent its monotonic clock, and its wall clock in milliseconds since the Unix epoch.
    pub(crate) fn hear(&mut self, peer: NodeId, monotonic: Instant, wall_millis: u64) {
        self.on_peer_time(self.now.monotonic, peer, Now { monotonic, wall_millis });
    }

    fn warn_of_clock(&self, outbox: &mut Outbox) {
        let correction = self.correction();
        if correction != 0 {
            let text = format!(
                "This machine's clock is {} {} the time that a majority of the members last agreed on. The node uses the \
                 majority's time, and no data is lost. Correct the clock.",
                in_words(correction),
                if correction < 0 { "ahead of" } else { "behind" },
            );
            outbox.warn_once("clock", text);
        }
    }

    /// The cluster's time so long ago, or a little before.
    pub(crate) fn wall_millis_before(&self, ago: std::time::Duration) -> u64 {
        let millis = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        self.now.wall_millis.saturating_sub(millis.saturating_add(1))
    }

    /// The monotonic time and the cluster's time together.
    #[inline]
    pub(crate) fn clocks(&self) -> Now {
        self.now
    }
}

/// A duration in words, such as `3 hours`. Uses the largest unit of which there are at least two.
fn in_words(millis: i64) -> String {
    let seconds = millis.unsigned_abs() / 1000;
    match seconds {
        172_800.. => format!("{} days", seconds / 86_400),
        7_200.. => format!("{} hours", seconds / 3600),
        120.. => format!("{} minutes", seconds / 60),
        _ => format!("{seconds} seconds"),
    }
}

/// A timestamp after all that the peers have given so far. `None` unless a peer's clock is ahead.
pub(crate) fn latest_stamp_of_peers(cluster: &Cluster) -> Option<Timestamp> {
    let (now, time) = (cluster.time.clocks(), &cluster.time);
    let own = ahead_of_monotonic(now.wall_millis, now.monotonic);
    let is_ahead = |&(peer, clock): &(&NodeId, &i64)| {
        // Time has overtaken the timestamps of a peer that has been silent for long.
        let is_recent = || cluster.membership.silence(*peer, now.monotonic) < MAX_SKEW;
        (1..=TOLERANCE).contains(&clock.saturating_sub(own)) && is_recent()
    };
    let latest = time.peers.iter().filter(is_ahead).map(|(_, clock)| *clock).max()?;
    let millis = wall_millis(latest, now.monotonic) + 1;
    Some(Timestamp { millis, logical: 0 })
}

/// Whether this node may give timestamps to writes. It may not if the clock of a reachable peer differs by more than
/// [`MAX_SKEW`] and no majority shows which of the two is wrong.
pub(crate) fn check_time(cluster: &Cluster) -> Result<(), Failure> {
    let time = &cluster.time;
    if time.is_known() {
        return Ok(());
    }
    let differs = |&(_, clock): &(&NodeId, &i64)| clock.abs_diff(time.own) > 2 * TOLERANCE.unsigned_abs();
    let mut differing = time.peers.iter().filter(differs);
    match differing.find(|&(&peer, _)| cluster.membership.is_reachable(peer)) {
        None => Ok(()),
        Some((&peer, &clock)) => Err(Failure::NotReady {
            reason: format!(
                "the clocks of this node and of {} differ by {}, and no majority of the members shows which is \
                 wrong; correct the wrong one",
                cluster.name_of(peer),
                in_words(clock.saturating_sub(time.own)),
            ),
        }),
    }
}
