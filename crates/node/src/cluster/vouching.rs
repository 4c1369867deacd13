//! Decides whether a node that has started may keep the incarnation that it has taken.
//!
//! Its disk may be an old copy. If others have closed a later incarnation of it, they would take its new writes for deleted ones. Incarnations
//! count up with the clock, but that is not enough: the clock may have been set back, and earlier starts may have skipped ahead.
//!
//! **The rule.** A node keeps its incarnation only if it knows that no later one is closed. Otherwise it skips a year of numbers before it serves.
//! That is later than any incarnation from a clock, and than any earlier skip, unless the clock was set back to before that. It knows if:
//!
//! - a member *vouches* for it: that member has seen the node serve, has been running since, and knows no later incarnation,
//! - or it reaches all members, each of which says if it knows a later one. That is not enough if another cluster follows this one, because
//!   followers remember closed incarnations too.
//!
//! A node that is [known to be restored](crate::Settings::is_restored) first waits for a vouch, or for all members. So it does not rely on its
//! clock to outdo the incarnations that they know. Without a vouch, it also waits for a leader. If most voters were restored, there is one only in
//! a new [generation](crate::cluster::generations).

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_mutants::{Mutant, planted};
use annulus_protocol::Vouching;
use annulus_ring::{NodeId, Topology};

use crate::cluster::empty::{MOUNT_OR_ACCEPT, why_not_refilled};
use crate::cluster::{Cluster, records};
use crate::io::Severity;
use crate::outbox::Outbox;
use crate::stored::Records;

/// A member that a backup does not know calls the restored node within this time, if it is running.
const LATER_MEMBERS_CALL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(crate) struct Vouches {
    /// Whether its incarnation is known to be later than all its earlier ones.
    is_safe: bool,
    /// Whether the disk is known to be an old copy, and the node has not served since.
    is_restored: bool,
    /// The peers that were seen to serve since this node started.
    safe_peers: BTreeSet<NodeId>,
}

impl Vouches {
    /// The node has founded its cluster.
    pub(crate) fn trust_incarnation(&mut self) {
        self.is_safe = true;
    }

    /// Whether this node was restored and does not serve yet. It may have missed any declaration, so it must not answer its peers either.
    pub(crate) fn waits_after_restore(&self) -> bool {
        self.is_restored
    }

    /// Whether this node's incarnation is known to be later than all its earlier ones.
    pub(crate) fn is_incarnation_safe(&self) -> bool {
        self.is_safe
    }
}

impl Cluster {
    pub(crate) fn vouching_for(&self, peer: NodeId) -> Vouching {
        // A ballot may have closed incarnations without a node that is no member.
        let is_member = self
            .topology()
            .is_some_and(|topology| topology.member(self.me).is_some());
        let record = self
            .membership
            .record(peer)
            .filter(|_| is_member && self.vouches.safe_peers.contains(&peer));
        Vouching {
            is_safe: self.vouches.is_incarnation_safe(),
            vouched: record.map(|record| record.incarnation),
        }
    }

    pub(crate) fn hear_vouching(&mut self, peer: NodeId, said: Vouching) {
        if !self.vouches.is_incarnation_safe() && said.vouched.is_some_and(|latest| latest <= self.incarnation) {
            self.vouches.is_safe = true;
        }
        self.vouches.safe_peers.extend(said.is_safe.then_some(peer));
    }

    pub(super) fn note_restore(&mut self, records: &mut impl Records, outbox: &mut Outbox) {
        self.vouches.is_restored = !planted(Mutant::RestoredServesAlone);
        records::put_restored(records, true);
        if self.settings.is_restored {
            // The operator has chosen this disk.
            self.generations.set_kept_out(records, false);
        }
        let text = "The data directory was restored from a backup. The node serves once it has reached a member that has kept running, or all \
                    members.";
        outbox.log(Severity::Info, text.into());
    }

    /// The ring of a restored node that nobody has vouched for, until it serves.
    fn restored_ring(&self) -> Option<&Topology> {
        let is_waiting = self.vouches.is_restored && !self.vouches.is_incarnation_safe();
        self.topology().filter(|_| is_waiting)
    }

    /// Why a restored node does not serve yet. `None` if it waits for nothing.
    pub(crate) fn wait_after_restore(&self) -> Option<String> {
        let ring = self.restored_ring()?;
        let mut missing = ring.members();
        missing.retain(|member| !self.is_reachable(*member));
        let what = if !missing.is_empty() {
            format!(
                "for {}; start the missing members; if some will never return, run `annulus ring remove NODE --lost`, or `annulus ring recover` \
                 if that command says so; if the directory was only moved, after a clean stop, copy the unused original again, and start with --moved",
                self.names_of(&missing)
            )
        } else if self.awaits_later_members() {
            "a few seconds for members that were added after its backup".to_owned()
        } else if let Some(why) = why_not_refilled(self).filter(|_| !self.is_current()) {
            format!("for an operator: {why}; {MOUNT_OR_ACCEPT}")
        } else if !self.is_current() {
            "until the members have agreed on the ring to go on with".to_owned()
        } else {
            return None;
        };
        Some(format!("{} was restored, and waits {what}", self.settings.name))
    }

    /// Whether this node was restored a moment ago, so that members which its backup lacks may still call.
    pub(crate) fn awaits_later_members(&self) -> bool {
        self.restored_ring().is_some() && self.now() < self.started + LATER_MEMBERS_CALL
    }

    /// Whether this node serves, and has run for so long that a member which its disk does not know would have called.
    pub(crate) fn has_gone_on(&self) -> bool {
        self.vouches.is_incarnation_safe() && self.started + LATER_MEMBERS_CALL <= self.now()
    }

    /// Declares the incarnation safe if this node is about to serve. Returns whether it must first skip ahead. `is_followed` says whether another
    /// cluster follows this one.
    pub(crate) fn settle_incarnation(
        &mut self,
        records: &mut impl Records,
        is_followed: impl FnOnce() -> bool,
    ) -> bool {
        if self.vouches.is_incarnation_safe() && !self.vouches.is_restored {
            return false;
        }
        let serves = self.topology().is_some() && self.startup_ends_at.is_none();
        if !serves || self.wait_after_restore().is_some() {
            return false;
        }
        let was_restored = std::mem::take(&mut self.vouches.is_restored);
        if was_restored {
            records::put_restored(records, false);
        }
        if self.vouches.is_incarnation_safe() {
            return false;
        }
        self.vouches.is_safe = true;
        let has_asked_all = self.is_epoch_confirmed() && self.members_if_all_reachable().is_some();
        // After a restore, all members are not enough: the ring of the old copy may lack some.
        was_restored || !has_asked_all || is_followed()
    }
}
