//! The members' wall clocks, and whether a majority agrees with this node's.

use std::collections::BTreeMap;

use annulus_causality::{Instant, MAX_SKEW};
use annulus_ring::NodeId;
use annulus_sorting::Order as _;

use super::jumps::Jumps;
use crate::settings::Now;

/// Clocks agree when they are within this many milliseconds of each other. Two majorities share a member, so the times that two
/// nodes use are at most twice this apart. That is [`MAX_SKEW`], so no node refuses another's timestamps.
pub(super) const TOLERANCE: i64 = MAX_SKEW.as_millis() as i64 / 2;
/// A node keeps its own clock while it is within this many milliseconds of the majority's. So no value expires much earlier at one node
/// than at another. It is well above the time that a heartbeat takes, by which the peers' clocks seem to be behind.
const ACCURACY: u64 = 2000;
/// A clock must move by more than this, in milliseconds, before the verdict is computed again.
pub(super) const NOTICED_STEP: u64 = 100;

/// The members' wall clocks, as far as this node knows them.
///
/// Each clock is stored as its difference from this node's monotonic clock, in milliseconds. So a silent peer's clock advances,
/// too, and setting this machine's wall clock changes none of the others.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    /// The time of the current input, with the corrected wall clock.
    pub(super) now: Now,
    pub(super) peers: BTreeMap<NodeId, i64>,
    /// How far each peer's wall clock is ahead of its own monotonic one. That changes only if the clock is set.
    own_offsets: BTreeMap<NodeId, i64>,
    /// Whether a clock was set since the last verdict. Only then does a change of the time count as a jump.
    pub(super) was_set: bool,
    /// By how many milliseconds the time in use may be behind, because too few clocks are known.
    pub(super) doubt: u64,
    pub(super) own: i64,
    /// This machine's uncorrected wall clock at the last input.
    pub(super) own_wall_millis: u64,
    verdict: Verdict,
    /// The clock on which a majority last agreed. `None` if none has since this node started.
    agreed: Option<i64>,
    pub(super) jumps: Jumps,
    /// Whether a peer's clock is new or has moved since the last verdict, or the members have changed.
    pub(super) is_outdated: bool,
    pub(super) last_step: Instant,
    /// Peers' clocks are ignored until then.
    pub(super) reads_until: Instant,
    /// When the last pause began, and until when requests may have waited for its end.
    pub(super) pause: Option<(Instant, Instant)>,
}

/// Whether a majority of the members agrees with this node's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Right,
    /// A majority agrees on a different clock.
    Wrong {
        majority: i64,
    },
    /// No majority agrees: this node has heard from too few members since its start, or their clocks differ.
    Unknown {
        /// The earliest time that may be right. `None` unless it knows the clocks of a majority.
        earliest: Option<i64>,
    },
}

impl ClusterTime {
    pub(crate) fn starting(now: Now) -> ClusterTime {
        ClusterTime {
            now,
            peers: BTreeMap::new(),
            own_offsets: BTreeMap::new(),
            was_set: false,
            doubt: 0,
            own: ahead_of_monotonic(now.wall_millis, now.monotonic),
            own_wall_millis: now.wall_millis,
            verdict: Verdict::Unknown { earliest: None },
            agreed: None,
            jumps: Jumps::default(),
            is_outdated: true,
            last_step: now.monotonic,
            reads_until: Instant::ZERO,
            pause: None,
        }
    }

    /// A peer sent its clocks.
    pub(super) fn on_peer_time(&mut self, now: Instant, peer: NodeId, theirs: Now) {
        let told = ahead_of_monotonic(theirs.wall_millis, now);
        let offset = ahead_of_monotonic(theirs.wall_millis, theirs.monotonic);
        let last_offset = self.own_offsets.entry(peer).or_insert(offset);
        let is_new = !self.peers.contains_key(&peer);
        let known = self.peers.entry(peer).or_insert(told);
        if now < self.reads_until {
            return;
        }
        let was_set = std::mem::replace(last_offset, offset).abs_diff(offset) > NOTICED_STEP;
        let before = *known;
        let behind = known.saturating_sub(told);
        *known = match behind {
            // A slow message makes the peer's clock look behind. So the stored clock goes back only a little at a time.
            1..=TOLERANCE if !was_set => known.saturating_sub(behind / 64),
            _ => told,
        };
        let has_moved = known.abs_diff(before) > NOTICED_STEP;
        self.is_outdated |= is_new || has_moved;
        self.was_set |= was_set && has_moved;
    }

    /// The members have changed, and perhaps the majority with them.
    pub(crate) fn on_new_members(&mut self) {
        self.is_outdated = true;
    }

    /// What a peer's wall clock shows now; `None` if the peer has not sent it since this node started.
    pub(crate) fn of_peer(&self, now: Instant, peer: NodeId) -> Option<u64> {
        self.peers.get(&peer).map(|&clock| wall_millis(clock, now))
    }

    /// This machine's uncorrected wall clock, to be sent to peers.
    pub(crate) fn own_wall_millis(&self) -> u64 {
        self.own_wall_millis
    }

    /// How far this machine's wall clock is ahead of the monotonic one. It changes if the wall clock is set.
    pub(crate) fn wall_clock_offset(&self) -> i64 {
        self.own
    }

    /// Whether a majority of the members agrees on the time.
    pub(crate) fn is_known(&self) -> bool {
        !matches!(self.verdict, Verdict::Unknown { .. })
    }

    /// Whether a majority has agreed on the time since this node started.
    pub(crate) fn has_agreed(&self) -> bool {
        self.agreed.is_some()
    }

    /// The correction that is added to this node's clock, in milliseconds.
    pub(crate) fn correction(&self) -> i64 {
        self.replacement().map_or(0, |clock| clock.saturating_sub(self.own))
    }

    /// The clock that this node uses instead of its own, if that is wrong.
    #[inline]
    pub(super) fn replacement(&self) -> Option<i64> {
        match self.verdict {
            Verdict::Right => None,
            Verdict::Wrong { majority } => Some(majority),
            Verdict::Unknown { earliest } => self
                .agreed
                .or(earliest)
                .filter(|clock| clock.abs_diff(self.own) > ACCURACY),
        }
    }

    pub(super) fn judge(&mut self, now: Instant, me: NodeId, members: impl Iterator<Item = NodeId>) {
        let mut count = 0;
        let clocks = members.inspect(|_| count += 1).filter_map(|member| {
            if member == me {
                Some(self.own)
            } else {
                self.peers.get(&member).copied()
            }
        });
        let mut clocks: Vec<i64> = clocks.collect();
        clocks.order();
        let majority = count / 2 + 1;
        let spread = |group: &[i64]| group[majority - 1].saturating_sub(group[0]);
        // This node may not be a member of the ring, so its clock may not be in the group.
        let has_own =
            |group: &[i64]| group[majority - 1].max(self.own).saturating_sub(group[0].min(self.own)) <= TOLERANCE;
        let agreeing = || clocks.windows(majority).filter(|group| spread(group) <= TOLERANCE);
        // Most clocks are right, so the right time is between these two. If all clocks are known, they are the middle ones.
        let bounds = clocks
            .len()
            .checked_sub(majority)
            .map(|first| (clocks[first], clocks[majority - 1]));
        let earliest = bounds.map(|(earliest, _)| earliest);
        self.doubt = bounds
            .map(|(earliest, latest)| latest.abs_diff(earliest))
            .filter(|doubt| *doubt > ACCURACY)
            .map_or(0, |doubt| doubt.min(2 * TOLERANCE.unsigned_abs()));
        self.verdict = match agreeing().next().and(earliest) {
            Some(earliest) if earliest.abs_diff(self.own) <= ACCURACY && agreeing().any(has_own) => Verdict::Right,
            Some(majority) => Verdict::Wrong { majority },
            None => Verdict::Unknown { earliest },
        };
        let had_agreed = self.has_agreed();
        let used = self.replacement().unwrap_or(self.own);
        if self.is_known() {
            self.agreed = Some(used);
        }
        if std::mem::take(&mut self.was_set) && had_agreed {
            self.jumps.follow(now, used);
        } else {
            self.jumps.correct(used);
        }
        self.is_outdated = false;
    }
}

#[inline]
pub(super) fn ahead_of_monotonic(wall_millis: u64, now: Instant) -> i64 {
    i64::try_from(wall_millis).unwrap_or(i64::MAX) - monotonic_millis(now)
}

pub(super) fn wall_millis(ahead: i64, now: Instant) -> u64 {
    u64::try_from(ahead.saturating_add(monotonic_millis(now))).unwrap_or(0)
}

fn monotonic_millis(now: Instant) -> i64 {
    (now.nanos() / 1_000_000) as i64
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_clocks_that_were_set_have_jumped() {
        const NOON: u64 = 1_800_000_000_000;
        let at = |seconds, wall_seconds: u64| Now {
            monotonic: Instant::ZERO + Duration::from_secs(seconds),
            wall_millis: NOON + 1000 * wall_seconds,
        };
        // In the second case, this machine was suspended for a minute.
        for (later, jump) in [(at(1, 61), 60_000), (at(61, 61), 0)] {
            let mut time = ClusterTime::starting(at(0, 0));
            for (now, theirs) in [(at(0, 0).monotonic, at(0, 0)), (at(1, 0).monotonic, later)] {
                for peer in [2, 3] {
                    time.on_peer_time(now, NodeId(peer), theirs);
                    time.judge(now, NodeId(1), (1..=3).map(NodeId));
                }
            }
            assert_eq!(
                (time.correction(), time.jumps.since(at(1, 0).monotonic, NOON)),
                (60_000, jump)
            );
        }
    }

    #[test]
    fn a_node_outside_the_ring_is_judged_by_a_majority_of_the_members() {
        for (own, expected) in [
            (100, Verdict::Right),
            (-2000, Verdict::Right),
            (-20_000, Verdict::Wrong { majority: 0 }),
            (TOLERANCE + 1, Verdict::Wrong { majority: 0 }),
        ] {
            let mut time = ClusterTime::starting(Now {
                monotonic: Instant::ZERO,
                wall_millis: 0,
            });
            (time.peers, time.own) = ((1..=3).map(|peer| (NodeId(peer), 0)).collect(), own);
            time.judge(Instant::ZERO, NodeId(9), (1..=3).map(NodeId));
            assert_eq!(time.verdict, expected, "{own} ms ahead");
        }
    }
}
