//! What this node knows about one peer: its record, its liveness and the contents of its last message.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::{MachineName, Member, NodeId};

use crate::detector::{Detector, Liveness, Timing};
use crate::formation::Sighting;
use crate::gossip::{Advertised, Candidate};
use crate::hello::Contact;
use crate::pace::{Pace, Paces};
use crate::record::{ClusterId, MemberRecord};

/// Two clocks drift apart by at most one part in this many: NTP slews each by up to 500 ppm.
const DRIFT: u32 = 1000;
/// A failure causes an alarm within six quarters of a heartbeat. The seventh is for the alarm to arrive.
const DOUBTED_QUARTERS: u32 = 7;
/// The drift within this time is too small to matter.
const FRESH: Duration = Duration::from_secs(1);

/// All nodes that this node knows, except itself.
pub(crate) type Peers = BTreeMap<NodeId, Peer>;

/// The connection on which this node sends to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Connection {
    Up,
    Down,
}

/// Whether a peer belongs to this node's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Standing {
    /// The peer, or a member of this node's cluster, reported that it belongs to the cluster.
    Member,
    /// The peer is not known to belong to a cluster.
    Stranger,
}

#[derive(Clone, Copy, Debug)]
struct ClockReading {
    /// By the peer's clock.
    sent: Instant,
    /// By this node's clock.
    arrived: Instant,
}

#[derive(Clone, Debug)]
pub(crate) struct Peer {
    record: MemberRecord,
    /// The record's member, with the machine that the peer has named in its last hello.
    member: Member,
    fingerprint: u64,
    pub(crate) standing: Standing,
    liveness: Liveness,
    pub(crate) connection: Connection,
    /// Whether the peer reported in its last message that it hears this node.
    pub(crate) hears_us: bool,
    detector: Detector,
    pub(crate) paces: Paces,
    clock: Option<ClockReading>,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) advertised: Option<Advertised>,
    /// The fingerprint of the peer's table of members, as last received on this connection.
    pub(crate) shown: Option<u64>,
    pub(crate) candidate: Option<Candidate>,
    /// Why this node cannot connect to the peer. `None` while the connection is up.
    unreached: Option<Unreached>,
}

/// Failed attempts to connect to a peer.
#[derive(Clone, Debug)]
struct Unreached {
    since: Instant,
    /// What happened at the peer's address.
    reason: String,
}

impl Peer {
    /// A peer that has not sent anything to this node yet.
    pub(crate) fn new(record: MemberRecord, standing: Standing, timing: Timing, now: Instant) -> Self {
        Self {
            fingerprint: record.fingerprint(),
            member: record.member.clone(),
            record,
            standing,
            liveness: Liveness::Suspect,
            connection: Connection::Down,
            hears_us: false,
            detector: Detector::new(timing, now),
            paces: Paces::default(),
            clock: None,
            cluster: None,
            advertised: None,
            shown: None,
            candidate: None,
            unreached: None,
        }
    }

    pub(crate) fn id(&self) -> NodeId {
        self.record.id()
    }

    pub(crate) fn record(&self) -> &MemberRecord {
        &self.record
    }

    pub(crate) fn member(&self) -> &Member {
        &self.member
    }

    pub(crate) fn set_machine(&mut self, machine: Option<MachineName>) {
        self.member.machine = machine;
    }

    /// Where the peer should answer, according to itself.
    pub(crate) fn contact(&self) -> Contact {
        Contact {
            address: self.record.peer.clone(),
            node: Some(self.record.member.name.clone()),
        }
    }

    pub(crate) fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    pub(crate) fn liveness(&self) -> Liveness {
        self.liveness
    }

    /// Whether the peer is certainly running. Another process with the same name is then a duplicate.
    pub(crate) fn is_connected_and_alive(&self) -> bool {
        self.connection == Connection::Up && self.liveness == Liveness::Alive
    }

    /// Without the clock of its present incarnation, a request could have no deadline there.
    pub(crate) fn is_reachable(&self) -> bool {
        self.is_connected_and_alive() && self.hears_us && self.clock.is_some()
    }

    /// Says who cannot reach whom, at which address, and what happens there.
    pub(crate) fn problem(&self, own: &MemberRecord) -> Option<String> {
        let MemberRecord {
            member, peer: address, ..
        } = &self.record;
        let (name, me) = (&member.name, &own.member.name);
        match (&self.unreached, self.liveness) {
            (Some(unreached), Liveness::Alive) => Some(format!(
                "{name} reaches {me}, but {me} cannot connect to {name} at {address}, the address that {name} advertises: {}",
                unreached.reason
            )),
            (Some(unreached), _) => Some(format!(
                "{me} cannot connect to {name} at {address}: {}",
                unreached.reason
            )),
            (None, Liveness::Alive) => None,
            (None, _) if self.connection == Connection::Up => Some(format!(
                "{name} accepts connections, but sends nothing: it hangs, or it cannot connect to {me} at {}, the address that {me} advertises",
                own.peer
            )),
            (None, _) => None,
        }
    }

    pub(crate) fn sighting(&self) -> Option<Sighting<'_>> {
        let in_sight = self.liveness == Liveness::Alive && self.cluster.is_none();
        Some(Sighting {
            member: &self.member,
            candidate: self.candidate.as_ref()?,
            in_sight,
        })
    }

    /// The state whose changes are reported as [`crate::Action::Changed`].
    pub(crate) fn state(&self) -> (Liveness, bool) {
        (self.liveness, self.is_reachable())
    }

    pub(crate) fn replace_record(&mut self, record: MemberRecord) {
        debug_assert!(record.id() == self.id(), "a record replaces one of the same node");
        debug_assert!(
            record.incarnation >= self.record.incarnation,
            "a peer never goes back to an earlier incarnation"
        );
        if record.incarnation != self.record.incarnation {
            // A new incarnation may run with other options. It announces its stored vote again.
            self.clock = None;
            self.advertised = None;
            self.candidate = None;
        }
        self.fingerprint = record.fingerprint();
        self.member = Member {
            machine: self.member.machine.take(),
            ..record.member.clone()
        };
        self.record = record;
    }

    /// Handles a new connection. Heartbeat intervals from the previous connection no longer apply.
    pub(crate) fn on_connected(&mut self, now: Instant) {
        self.connection = Connection::Up;
        self.hears_us = true;
        self.shown = None;
        self.unreached = None;
        self.set_paces(now, Pace::Regular, Pace::Regular);
        self.detector.restart(now);
    }

    /// An attempt to connect to the peer has failed. Returns for how long all attempts have failed.
    pub(crate) fn on_connect_failed(&mut self, now: Instant, reason: String) -> Duration {
        debug_assert!(self.connection == Connection::Down, "only a lost peer is dialled");
        let since = self.unreached.as_ref().map_or(now, |unreached| unreached.since);
        self.unreached = Some(Unreached { since, reason });
        now.saturating_duration_since(since)
    }

    pub(crate) fn on_disconnected(&mut self, now: Instant) {
        self.doubt(now);
        self.connection = Connection::Down;
        self.liveness = self.liveness.max(Liveness::Suspect);
    }

    /// Records a message, which the peer sent at `sent` by its own clock. It may have been overtaken by a later one.
    pub(crate) fn heard(&mut self, now: Instant, sent: Instant) {
        if std::mem::take(&mut self.paces.is_waking) {
            self.detector.restart(now);
        }
        self.paces.is_late = false;
        self.detector.heard(now);
        self.liveness = Liveness::Alive;
        if !self.has_heard_after(sent) {
            self.clock = Some(ClockReading { sent, arrived: now });
        }
    }

    pub(crate) fn is_quiet(&self) -> bool {
        self.paces.are_quiet()
    }

    /// If this ends the quiet, silence counts from `now`.
    pub(crate) fn set_paces(&mut self, now: Instant, own: Pace, theirs: Pace) {
        let was_quiet = self.is_quiet();
        (self.paces.own, self.paces.theirs) = (own, theirs);
        if was_quiet && !self.is_quiet() {
            self.detector.restart(now);
            self.paces.is_waking = true;
            self.paces.presumed_alive_until = self.detector.quarters_before(now, DOUBTED_QUARTERS + 1);
        }
    }

    /// A quiet peer may have failed a moment ago, so its silence counts from then.
    pub(crate) fn doubt(&mut self, now: Instant) {
        self.set_paces(now, Pace::Regular, self.paces.theirs);
        if self.paces.is_waking {
            let since = self.detector.quarters_before(now, DOUBTED_QUARTERS);
            self.detector.restart(since.min(self.detector.last_heard()));
            // No heartbeat was due at that time, so this must not raise another alarm.
            self.paces.is_late = true;
        }
    }

    /// When a heartbeat will be overdue, if the peer stays silent.
    pub(crate) fn late_at(&self) -> Instant {
        let is_expected = self.liveness == Liveness::Alive && !self.is_quiet() && !self.paces.is_late;
        if is_expected {
            self.detector.late_at()
        } else {
            Instant::FAR_FUTURE
        }
    }

    /// Whether this node has received something that the peer sent after this time.
    pub(crate) fn has_heard_after(&self, sent: Instant) -> bool {
        self.clock.is_some_and(|reading| reading.sent > sent)
    }

    /// For how long the peer has been silent although it was expected to send. If it was never heard, since this node began to expect it.
    pub(crate) fn silence(&self, now: Instant) -> Duration {
        if self.is_quiet() {
            return Duration::ZERO;
        }
        let heard = self
            .clock
            .map_or_else(|| self.detector.last_heard(), |reading| reading.arrived);
        now.saturating_duration_since(heard.max(self.paces.presumed_alive_until))
    }

    /// Counts silence from `now`, because this node was paused and could not have heard the peer.
    pub(crate) fn forgive_silence(&mut self, now: Instant) {
        self.detector.restart(now);
    }

    /// Lowers the liveness if the peer has been silent for too long. Only a message can raise it again.
    pub(crate) fn judge_silence(&mut self, now: Instant) {
        if !self.is_quiet() {
            self.liveness = self.liveness.max(self.detector.liveness(now));
        }
    }

    /// When the liveness will change if the peer stays silent.
    pub(crate) fn next_change(&self) -> Instant {
        match self.liveness {
            _ if self.is_quiet() => Instant::FAR_FUTURE,
            Liveness::Alive => self.detector.suspect_at(),
            Liveness::Suspect => self.detector.down_at(),
            Liveness::Down => Instant::FAR_FUTURE,
        }
    }

    /// A lower bound of the peer's clock now. The real value is higher by the time that the message took to arrive.
    pub(crate) fn clock(&self, now: Instant) -> Option<Instant> {
        let ClockReading { sent, arrived } = self.clock?;
        let age = now.saturating_duration_since(arrived);
        Some(sent + (age - age.saturating_sub(FRESH) / DRIFT))
    }
}
