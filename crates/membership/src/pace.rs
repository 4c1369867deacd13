//! Whether two nodes exchange heartbeats, or are quiet.

use annulus_causality::Instant;

/// What the sender of gossip wants from its receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    /// Heartbeats.
    #[default]
    Regular,
    /// Nothing. If both nodes have said this last, they send each other no heartbeats.
    Quiet,
    /// Heartbeats. A heartbeat is overdue at some node, so the receiver should check all its peers.
    Alarm,
}

/// What this node and one peer want from each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Paces {
    /// What this node has said last.
    pub(crate) own: Pace,
    /// What the peer has said last.
    pub(crate) theirs: Pace,
    /// Until then this node wants heartbeats.
    pub(crate) wanted_until: Instant,
    /// Whether the peer is one of the few from which this node always wants heartbeats.
    pub(crate) is_watched: bool,
    /// Whether the peer's heartbeat is overdue.
    pub(crate) is_late: bool,
    /// Whether the two were quiet, and the peer has sent nothing since.
    pub(crate) is_waking: bool,
    /// The peer was quiet, and no alarm says that it failed before this time.
    pub(crate) presumed_alive_until: Instant,
}

impl Paces {
    pub(crate) fn are_quiet(&self) -> bool {
        self.own == Pace::Quiet && self.theirs == Pace::Quiet
    }
}
