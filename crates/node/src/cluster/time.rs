//! Determines the wall-clock time that a node uses for timestamps and expiry.
//!
//! Members exchange their wall clocks, in the handshake and with every heartbeat. If a majority agrees on a time that differs
//! from this node's clock, the node uses the majority's time and logs a warning. While no majority agrees, the node keeps the time
//! on which the last one agreed.
//!
//! A node sends its peers what its own clock shows, never the corrected time. Otherwise nodes would confirm each other's errors.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{Instant, MAX_SKEW, Timestamp};
use annulus_coordinator::Failure;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Member, NodeId};

use crate::cluster::Cluster;
use crate::outbox::Outbox;
use crate::settings::Now;

/// Clocks agree when they are within this many milliseconds of each other. Two majorities share a member, so the times that two
/// nodes use are at most twice this apart. That is [`MAX_SKEW`], so no node refuses another's timestamps.
const TOLERANCE: i64 = MAX_SKEW.as_millis() as i64 / 2;
/// A clock must move by more than this, in milliseconds, before the verdict is computed again.
const NOTICED_STEP: u64 = 100;
/// A node without any input for longer than this was paused. The messages that wait for it contain old times.
const PAUSED: Duration = Duration::from_secs(5);
/// After a pause, a node ignores its peers' clocks for this long, until it has read the old messages.
const READS_FOR: Duration = Duration::from_secs(1);
/// Clients' requests that arrive this soon after a pause may have waited during all of it.
const BACKLOG: Duration = Duration::from_secs(5);

/// The members' wall clocks, as far as this node knows them.
///
/// Each clock is stored as its difference from this node's monotonic clock, in milliseconds. So a silent peer's clock advances,
/// too, and setting this machine's wall clock changes none of the others.
#[derive(Debug)]
pub(crate) struct ClusterTime {
    peers: BTreeMap<NodeId, i64>,
    own: i64,
    /// This machine's uncorrected wall clock at the last input.
    wall_millis: u64,
    verdict: Verdict,
    /// The clock on which a majority last agreed. `None` if none has since this node started.
    agreed: Option<i64>,
    /// Whether a peer's clock is new or has moved since the last verdict, or the members have changed.
    is_outdated: bool,
    last_step: Instant,
    /// Peers' clocks are ignored until then.
    reads_until: Instant,
    /// When the last pause began, and until when requests may have waited for its end.
    pause: Option<(Instant, Instant)>,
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
    Unknown,
}

impl ClusterTime {
    pub(crate) fn starting(now: Now) -> ClusterTime {
        ClusterTime {
            peers: BTreeMap::new(),
            own: ahead_of_monotonic(now.wall_millis, now.monotonic),
            wall_millis: now.wall_millis,
            verdict: Verdict::Unknown,
            agreed: None,
            is_outdated: true,
            last_step: now.monotonic,
            reads_until: Instant::ZERO,
            pause: None,
        }
    }

    /// A peer sent its wall clock, in milliseconds since the Unix epoch.
    fn on_peer_time(&mut self, now: Instant, peer: NodeId, wall_millis: u64) {
        let told = ahead_of_monotonic(wall_millis, now);
        let is_new = !self.peers.contains_key(&peer);
        let known = self.peers.entry(peer).or_insert(told);
        if now < self.reads_until {
            return;
        }
        let before = *known;
        let behind = known.saturating_sub(told);
        *known = match behind {
            // A slow message makes the peer's clock look behind. So the stored clock goes back only a little at a time.
            1..=TOLERANCE => known.saturating_sub(behind / 64),
            _ => told,
        };
        self.is_outdated |= is_new || known.abs_diff(before) > NOTICED_STEP;
    }

    /// The members have changed, and perhaps the majority with them.
    pub(super) fn on_new_members(&mut self) {
        self.is_outdated = true;
    }

    /// What a peer's wall clock shows now; `None` if the peer has not sent it since this node started.
    pub(crate) fn of_peer(&self, now: Instant, peer: NodeId) -> Option<u64> {
        self.peers.get(&peer).map(|&clock| wall_millis(clock, now))
    }

    /// This machine's uncorrected wall clock, to be sent to peers.
    pub(crate) fn own_wall_millis(&self) -> u64 {
        self.wall_millis
    }

    /// How far this machine's wall clock is ahead of the monotonic one. It changes if the wall clock is set.
    pub(crate) fn wall_clock_offset(&self) -> i64 {
        self.own
    }

    /// Whether a majority of the members agrees on the time.
    pub(crate) fn is_known(&self) -> bool {
        self.verdict != Verdict::Unknown
    }

    /// The correction that is added to this node's clock, in milliseconds.
    pub(crate) fn correction(&self) -> i64 {
        self.replacement().map_or(0, |clock| clock.saturating_sub(self.own))
    }

    /// The clock that this node uses instead of its own, if that is wrong.
    fn replacement(&self) -> Option<i64> {
        match self.verdict {
            Verdict::Right => None,
            Verdict::Wrong { majority } => Some(majority),
            Verdict::Unknown => self
                .agreed
                .filter(|agreed| agreed.abs_diff(self.own) > TOLERANCE.unsigned_abs()),
        }
    }

    fn judge(&mut self, me: NodeId, members: impl Iterator<Item = NodeId>) {
        let mut count = 0;
        let clocks = members.inspect(|_| count += 1).filter_map(|member| {
            if member == me {
                Some(self.own)
            } else {
                self.peers.get(&member).copied()
            }
        });
        let mut clocks: Vec<i64> = clocks.collect();
        clocks.sort_unstable();
        let majority = count / 2 + 1;
        let spread = |group: &[i64]| group[majority - 1].saturating_sub(group[0]);
        // This node may not be a member of the ring, so its clock may not be in the group.
        let has_own =
            |group: &[i64]| group[majority - 1].max(self.own).saturating_sub(group[0].min(self.own)) <= TOLERANCE;
        let agreeing = || clocks.windows(majority).filter(|group| spread(group) <= TOLERANCE);
        self.verdict = match agreeing().min_by_key(|group| spread(group)) {
            _ if agreeing().any(has_own) => Verdict::Right,
            Some(group) => Verdict::Wrong {
                majority: group[majority / 2],
            },
            None => Verdict::Unknown,
        };
        if self.is_known() {
            self.agreed = Some(self.replacement().unwrap_or(self.own));
        }
        self.is_outdated = false;
    }
}

impl Cluster {
    /// Sets the node's current time. If this machine's wall clock is wrong, the majority's time replaces it.
    pub(crate) fn set_time(&mut self, outbox: &mut Outbox, now: Now) {
        self.now = now;
        let time = &mut self.time;
        if now.monotonic.saturating_duration_since(time.last_step) > PAUSED {
            time.reads_until = now.monotonic + READS_FOR;
            let earlier = time.pause.filter(|(_, until)| time.last_step < *until);
            let began = earlier.map_or(time.last_step, |(began, _)| began);
            time.pause = Some((began, now.monotonic + BACKLOG));
        }
        time.last_step = now.monotonic;
        time.wall_millis = now.wall_millis;
        let own = ahead_of_monotonic(now.wall_millis, now.monotonic);
        if time.is_outdated || own.abs_diff(time.own) > NOTICED_STEP {
            time.own = own;
            let members = self.formed.iter().flat_map(|formed| formed.topology.ring().members());
            time.judge(self.me, members.map(Member::id));
            self.warn_of_clock(outbox);
        }
        if let Some(clock) = self.time.replacement()
            && !planted(Mutant::OwnClockTrusted)
        {
            self.now.wall_millis = wall_millis(clock, now.monotonic);
        }
    }

    /// When this node was paused, if a request that arrives now may have waited since then.
    pub(crate) fn paused_since(&self) -> Option<Instant> {
        let (began, until) = self.time.pause?;
        (self.now() < until).then_some(began)
    }

    /// A timestamp after all that the peers have given so far. `None` unless a peer's clock is ahead.
    pub(crate) fn latest_stamp_of_peers(&self) -> Option<Timestamp> {
        let (now, time) = (self.now, &self.time);
        let own = ahead_of_monotonic(now.wall_millis, now.monotonic);
        let is_ahead = |&(peer, clock): &(&NodeId, &i64)| {
            // Time has overtaken the timestamps of a peer that has been silent for long.
            let is_recent = || self.membership.silence(*peer, now.monotonic) < MAX_SKEW;
            (1..=TOLERANCE).contains(&clock.saturating_sub(own)) && is_recent()
        };
        let latest = time.peers.iter().filter(is_ahead).map(|(_, clock)| *clock).max()?;
        let millis = wall_millis(latest, now.monotonic) + 1;
        Some(Timestamp { millis, logical: 0 })
    }

    fn warn_of_clock(&self, outbox: &mut Outbox) {
        let correction = self.time.correction();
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

    /// Whether this node may give timestamps to writes. It may not if the clock of a reachable peer differs by more than
    /// [`MAX_SKEW`] and no majority shows which of the two is wrong.
    pub(crate) fn check_time(&self) -> Result<(), Failure> {
        let time = &self.time;
        if time.is_known() {
            return Ok(());
        }
        let differs = |&(_, clock): &(&NodeId, &i64)| clock.abs_diff(time.own) > 2 * TOLERANCE.unsigned_abs();
        let mut differing = time.peers.iter().filter(differs);
        match differing.find(|&(&peer, _)| self.membership.is_reachable(peer)) {
            None => Ok(()),
            Some((&peer, &clock)) => Err(Failure::NotReady {
                reason: format!(
                    "the clocks of this node and of {} differ by {}, and no majority of the members shows which is \
                     wrong; correct the wrong one",
                    self.name_of(peer),
                    in_words(clock.saturating_sub(time.own)),
                ),
            }),
        }
    }

    /// A peer sent its wall clock, in milliseconds since the Unix epoch.
    pub(crate) fn hear_time(&mut self, peer: NodeId, wall_millis: u64) {
        self.time.on_peer_time(self.now.monotonic, peer, wall_millis);
    }
}

fn ahead_of_monotonic(wall_millis: u64, now: Instant) -> i64 {
    i64::try_from(wall_millis).unwrap_or(i64::MAX) - monotonic_millis(now)
}

fn wall_millis(ahead: i64, now: Instant) -> u64 {
    u64::try_from(ahead.saturating_add(monotonic_millis(now))).unwrap_or(0)
}

fn monotonic_millis(now: Instant) -> i64 {
    (now.nanos() / 1_000_000) as i64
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_outside_the_ring_is_judged_by_a_majority_of_the_members() {
        for (own, expected) in [
            (100, Verdict::Right),
            (-TOLERANCE, Verdict::Right),
            (TOLERANCE + 1, Verdict::Wrong { majority: 0 }),
        ] {
            let mut time = ClusterTime {
                peers: (1..=3).map(|peer| (NodeId(peer), 0)).collect(),
                own,
                wall_millis: 0,
                verdict: Verdict::Unknown,
                agreed: None,
                is_outdated: true,
                last_step: Instant::ZERO,
                reads_until: Instant::ZERO,
                pause: None,
            };
            time.judge(NodeId(9), (1..=3).map(NodeId));
            assert_eq!(time.verdict, expected, "{own} ms ahead");
        }
    }
}
