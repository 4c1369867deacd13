//! The promises that can be checked, and the violations that the checks report.

use std::fmt;

/// A promise of the store that can be checked from the answers to its clients. Most are named after their violation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Promise {
    /// A read returns only values that were written to the same key, and never before the write was sent.
    MadeUp,
    /// If a write failed and the answer promised that it was not written, its value is never visible.
    Never,
    /// A value is not visible after its lifetime.
    Expired,
    /// A read never returns a value together with one that replaced it. In an `lww` bucket it returns at most one value.
    Together,
    /// A value does not come back after an acknowledged write replaced it, if the write's context contained the value.
    ///
    /// This is checked at the end. If [`Promise::Stale`] holds, it is also checked in strict reads that overlap the write's
    /// quorum.
    Resurrected,
    /// A value does not come back after a later acknowledged write whose coordinator must have known it. This applies
    /// to writes that replace everything their coordinator knows: those without a context, and all writes in an `lww`
    /// bucket. A strict write without a context must know what a majority had.
    ///
    /// This does not hold if a node lost its disk or started with an old copy. Such a node may coordinate the write without
    /// knowing the value, and then does not replace it.
    Outlived,
    /// An acknowledged value is still there at the end, unless another write may have replaced it.
    Lost,
    /// A strict read or listing sees every acknowledged write whose quorum it overlaps.
    Stale,
    /// At the end all owners return the same values.
    Diverged,
    /// A session sees its own acknowledged writes, or values that may have replaced them. A value that it saw replaced does not
    /// come back.
    Session,
    /// Of the conditional writes that replace the same value, or the same absence, at most one succeeds.
    Winners,
}

impl Promise {
    /// All promises.
    pub const ALL: [Promise; 11] = [
        Promise::MadeUp,
        Promise::Never,
        Promise::Expired,
        Promise::Together,
        Promise::Resurrected,
        Promise::Outlived,
        Promise::Lost,
        Promise::Stale,
        Promise::Diverged,
        Promise::Session,
        Promise::Winners,
    ];

    /// The short name that reports use. It describes the violation.
    pub fn name(self) -> &'static str {
        match self {
            Promise::MadeUp => "made_up",
            Promise::Never => "never",
            Promise::Expired => "expired",
            Promise::Together => "together",
            Promise::Resurrected => "resurrected",
            Promise::Outlived => "outlived",
            Promise::Lost => "lost",
            Promise::Stale => "stale",
            Promise::Diverged => "diverged",
            Promise::Session => "session",
            Promise::Winners => "winners",
        }
    }

    fn bit(self) -> u16 {
        1 << self as u16
    }
}

impl fmt::Display for Promise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// By default, any two clocks of the cluster may differ by this much, in microseconds.
const SKEW_US: u64 = 2_000_000;

/// The promises to check in a run, and how much the clocks of its nodes may differ.
///
/// ```
/// use annulus_checker::{Promise, Promises};
///
/// let after_a_lost_disk = Promises::all().without(Promise::Stale).without(Promise::Outlived);
/// assert!(!after_a_lost_disk.holds(Promise::Stale) && after_a_lost_disk.holds(Promise::Lost));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Promises {
    held: u16,
    skew_us: u64,
    owners_since_us: u64,
}

impl Promises {
    /// All promises. Clocks differ by at most two seconds.
    pub fn all() -> Promises {
        Promises {
            held: Promise::ALL.into_iter().fold(0, |held, promise| held | promise.bit()),
            skew_us: SKEW_US,
            owners_since_us: 0,
        }
    }

    /// Removes all promises but this one.
    #[must_use]
    pub fn only(mut self, promise: Promise) -> Promises {
        self.held &= promise.bit();
        self
    }

    /// Removes a promise.
    #[must_use]
    pub fn without(mut self, promise: Promise) -> Promises {
        self.held &= !promise.bit();
        self
    }

    /// Sets the largest difference between any two wall clocks of the cluster, including jumps, in microseconds.
    ///
    /// Timestamps decide which value wins in an `lww` bucket, and when values expire. With `u64::MAX` the checks conclude
    /// nothing from timestamps.
    #[must_use]
    pub fn with_skew_us(mut self, skew_us: u64) -> Promises {
        self.skew_us = skew_us;
        self
    }

    /// Sets when the ring last changed, in microseconds since the start of the history. Before that, keys may have had other owners than
    /// in the final reads. `u64::MAX` if the time is not known.
    #[must_use]
    pub fn with_owners_since_us(mut self, owners_since_us: u64) -> Promises {
        self.owners_since_us = owners_since_us;
        self
    }

    /// Whether to check this promise.
    pub fn holds(&self, promise: Promise) -> bool {
        self.held & promise.bit() != 0
    }

    pub(super) fn skew_us(&self) -> u64 {
        self.skew_us
    }

    pub(super) fn owners_since_us(&self) -> u64 {
        self.owners_since_us
    }
}

impl Default for Promises {
    fn default() -> Promises {
        Promises::all()
    }
}

/// A broken promise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The promise.
    pub promise: Promise,
    /// `bucket/key`.
    pub key: String,
    /// The affected value. `None` for [`Promise::Diverged`].
    pub value: Option<u64>,
    /// The numbers of the operations that prove the violation.
    pub operations: Vec<u64>,
    /// A description for humans: what happened, and why it is wrong.
    pub detail: String,
}
