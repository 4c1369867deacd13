//! Whether this node can serve. Requests ask this before any work is done.

use std::collections::BTreeSet;

use annulus_coordinator::Failure;
use annulus_ring::NodeId;
use annulus_sorting::Gather as _;

use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::cluster::empty::{MOUNT_OR_ACCEPT, why_not_refilled};
use crate::data::store::Store;

/// A node that reaches no other member for so many heartbeats has probably lost its network.
const ALONE_HEARTBEATS: u32 = 10;

impl Store {
    /// Whether this node can serve requests for keys.
    pub(crate) fn readiness(&self, cluster: &Cluster) -> Result<(), Failure> {
        self.check_started(cluster)?;
        cluster
            .wait_after_restore()
            .map_or(Ok(()), |reason| Err(Failure::NotReady { reason }))
    }

    pub(crate) fn check_started(&self, cluster: &Cluster) -> Result<(), Failure> {
        cluster.check_place()?;
        if self.is_given_up {
            let reason = "it was declared lost".into();
            return Err(Failure::NotReady { reason });
        }
        if let Some(reason) = cluster.why_giving_way() {
            return Err(Failure::NotReady { reason });
        }
        if let Some(reason) = &self.failed {
            let detail = format!("{reason}; the node reopens its data directory as soon as it can");
            return Err(Failure::StorageUnavailable { detail });
        }
        cluster.check_joined()?;
        if self.durable.has_synced_start() {
            return Ok(());
        }
        let reason = "it has just started and is waiting for its disk".into();
        Err(Failure::NotReady { reason })
    }

    /// Whether clients should use this node rather than another one. It still tries their requests.
    ///
    /// The rule is narrow, because a load balancer must not remove all nodes of a cluster that can still answer. A node counts as cut off only if
    /// it has lost *every* other member, at least two, and needs one of them for most requests. If there is only one other member, that one is
    /// more likely down.
    pub(crate) fn check_contact(&self, cluster: &Cluster) -> Result<(), Failure> {
        self.readiness(cluster)?;
        let alone = cluster.membership().alone_for(cluster.now());
        let needs_others = cluster.topology().is_some_and(|topology| topology.ring().copies() > 1);
        if needs_others && cluster.membership().is_not_found_yet() {
            let reason = "no other member has connected to it yet; if that lasts, check its --advertise-peer and the DNS name in it";
            return Err(Failure::NotReady { reason: reason.into() });
        }
        if !needs_others || cluster.ring.member_count() < 3 || alone < cluster.settings().heartbeat * ALONE_HEARTBEATS {
            return Ok(());
        }
        let reason = format!(
            "it has reached no other member for {} seconds, so most requests fail here",
            alone.as_secs()
        );
        Err(Failure::NotReady { reason })
    }

    /// Refuses what this node cannot store.
    pub(crate) fn check_disk_space(&self, cluster: &Cluster, stores: Stores) -> Result<(), Failure> {
        let unavailable = |detail| Err(Failure::StorageUnavailable { detail });
        if let Some(reason) = &self.failed {
            return unavailable(reason.clone());
        }
        if !cluster.disks.is_full() {
            return Ok(());
        }
        let disk = self.replica.disk();
        match stores {
            Stores::Values => unavailable(format!(
                "{}; it stores new values again once there is more free space",
                cluster.disks.shortage()
            )),
            // The last of the space is for deletes. The engine knows whether there is enough for one.
            Stores::Nothing => disk.room().or_else(|error| unavailable(error.to_string())),
        }
    }

    /// Whether background work may delete. A delete needs disk space before it frees any.
    pub(crate) fn check_may_delete(&self, cluster: &Cluster) -> Result<(), Failure> {
        self.readiness(cluster)?;
        self.check_disk_space(cluster, Stores::Nothing)
    }

    /// Whether a load balancer should send requests to this node.
    pub(crate) fn check_ready(&self, cluster: &Cluster) -> Result<(), Failure> {
        self.check_contact(cluster)?;
        let ready = check_recovered(self, cluster).and_then(|()| check_coordinates(self, cluster));
        ready.map_err(|failure| match why_not_refilled(cluster) {
            Some(why) => Failure::NotReady {
                reason: format!("{why}; {MOUNT_OR_ACCEPT}"),
            },
            None => failure,
        })
    }
}

/// Fails while this node does not serve some of its partitions yet, because it has restarted or the ring has changed.
fn check_coordinates(store: &Store, cluster: &Cluster) -> Result<(), Failure> {
    match store.count_not_serving(cluster) {
        0 => Ok(()),
        count => Err(Failure::NotReady {
            reason: format!(
                "it has restarted or the ring has changed, so it must catch up with other owners of its partitions before it \
                 serves them ({count} are left); this finishes by itself once the owners can be reached"
            ),
        }),
    }
}

/// Fails while any partition of this node is recovering. Says which nodes the recovery waits for.
fn check_recovered(store: &Store, cluster: &Cluster) -> Result<(), Failure> {
    let recovering = store.recovering(cluster);
    if recovering.is_empty() {
        return Ok(());
    }
    let owners: BTreeSet<NodeId> = recovering
        .iter()
        .flat_map(|&partition| cluster.ring.other_owners(partition))
        .gather();
    let unreachable = owners.into_iter().filter(|&owner| !cluster.is_reachable(owner));
    let unreachable: Vec<String> = unreachable.map(|owner| cluster.name_of(owner)).collect();
    let next = if unreachable.is_empty() {
        "this finishes by itself".to_owned()
    } else {
        format!(
            "this cannot finish until {} can be reached: start the nodes that are down",
            unreachable.join(", ")
        )
    };
    Err(Failure::NotReady {
        reason: format!(
            "it is recovering partitions ({}) from their other owners, which serve them meanwhile; {next}",
            recovering.len()
        ),
    })
}
