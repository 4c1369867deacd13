//! When a node that has started may serve, as far as the other members are concerned.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::Failure;

use crate::cluster::Cluster;

/// After a restart, a node waits this long for the other members. Then it serves without them.
pub(super) const STARTUP_WAIT: Duration = Duration::from_secs(2);

impl Cluster {
    /// Fails if another process has taken this node's place in the cluster, or may have. A majority of the members knows better than one
    /// that says so.
    pub(crate) fn check_place(&self) -> Result<(), Failure> {
        let reason = match (self.membership.replaced_by(), self.membership.doubt()) {
            (Some(duplicate), _) => format!("a later process with its name has replaced it, at {}", duplicate.peer),
            (None, Some(address)) if self.reachable_peers().len() + 1 < self.ring.majority() => {
                format!("another process with its name may have replaced it, at {address}")
            }
            _ => return Ok(()),
        };
        Err(Failure::NotReady { reason })
    }

    /// Ends the wait after a restart if a majority of the members can be reached and the epoch is confirmed, or if the wait has taken long enough.
    pub(crate) fn try_end_startup(&mut self) {
        let Some(at) = self.startup_ends_at else { return };
        let peers = self.reachable_peers().len();
        if at <= self.now() || (self.is_epoch_confirmed() && peers + 1 >= self.ring.majority()) {
            self.startup_ends_at = None;
        }
    }

    /// Fails if this node has no place in a ring, or still waits for the other members.
    pub(crate) fn check_joined(&self) -> Result<(), Failure> {
        let reason = if self.formed()?.topology.is_lost(self.me) {
            "it was declared lost, and the ring is changing without it"
        } else if self.startup_ends_at.is_some() {
            "it has just started and is waiting for the other members, for 2 seconds at most"
        } else {
            return Ok(());
        };
        Err(Failure::NotReady { reason: reason.into() })
    }

    /// Until when a restarted node waits for its peers. `None` once it serves.
    pub(crate) fn startup_ends_at(&self) -> Option<Instant> {
        self.startup_ends_at
    }

    /// Whether the other members have had time to call since this node started.
    pub(crate) fn has_waited_for_peers(&self) -> bool {
        self.started + STARTUP_WAIT <= self.now()
    }
}
