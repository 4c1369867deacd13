//! Keeps reads with the old owners until the new ones have the writes of stragglers.
//!
//! A *straggler* still knows only [`Stage::Copying`] while this node is in [`Stage::WritingBoth`]. Its writes do not wait for the
//! [`heirs`], and these may have caught up with this node already. They also catch up with the straggler, but it can crash
//! before it has synced its own copy. So an old owner has finished the stage only when it takes no more of these writes, and the heirs have
//! those that it took.

use std::collections::BTreeMap;

use annulus_causality::CausalContext;
use annulus_protocol::Refusal;
use annulus_ring::{NodeId, PartitionId, Stage, Topology};
use annulus_sorting::Gather as _;

use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::data::store::heard::HeardClocks;
use crate::stored::Replica;

/// What an old owner knows of the writes of stragglers.
#[derive(Debug)]
pub(crate) enum Stragglers {
    /// The process has just started, so any write on its disk may be a straggler's.
    Unknown,
    /// No change is in the stage [`Stage::WritingBoth`].
    None,
    Watched(Watch),
}

#[derive(Debug)]
pub(crate) struct Watch {
    /// The ID of the change.
    change: u64,
    /// The first epoch of the stage that this process has known.
    since: u64,
    /// True until no reachable member is a straggler.
    takes_writes: bool,
    /// The writes of stragglers. Each partition that this node owns and that has heirs has an entry.
    taken: BTreeMap<PartitionId, CausalContext>,
}

impl Watch {
    fn is_straggler(&self, cluster: &Cluster, node: NodeId) -> bool {
        let advertised = cluster.membership().advertised_by(node);
        node != cluster.me() && advertised.is_none_or(|advertised| advertised.epoch < self.since)
    }
}

impl Store {
    /// Call this at the start, in each new epoch, and before this node tells others how much work it has left.
    pub(crate) fn watch_stragglers(&mut self, cluster: &Cluster) {
        let before = std::mem::replace(&mut self.stragglers, Stragglers::None);
        let Some(topology) = cluster.topology() else { return };
        let change = topology.change();
        let Some(change) = change.filter(|change| change.stage == Stage::WritingBoth && !change.is_cancelled) else {
            return;
        };
        let mut watch = match before {
            Stragglers::Watched(watch) if watch.change == change.id => watch,
            _ => {
                let has_restarted = matches!(before, Stragglers::Unknown);
                let taken = inherited(cluster, topology).into_iter().map(|partition| {
                    let on_disk = has_restarted.then(|| self.replica.clock(partition).clone());
                    (partition, on_disk.unwrap_or_default())
                });
                Watch {
                    change: change.id,
                    since: topology.epoch(),
                    // The process before may have said that it has finished.
                    takes_writes: !has_restarted,
                    taken: taken.gather(),
                }
            }
        };
        let may_write = |node| cluster.is_reachable(node) && watch.is_straggler(cluster, node);
        watch.takes_writes &= !watch.taken.is_empty() && topology.members().into_iter().any(may_write);
        self.stragglers = Stragglers::Watched(watch);
    }
}

impl Stragglers {
    /// Notes a write that a peer has begun in `epoch`, if that is before the present stage. Refuses it if it comes too late.
    ///
    /// A peer that has stored the stage meanwhile has also synced its own copy, so its write is never too late.
    pub(crate) fn admit(
        &mut self,
        cluster: &Cluster,
        (coordinator, epoch): (NodeId, u64),
        partition: PartitionId,
        dots: &CausalContext,
    ) -> Result<(), Refusal> {
        let Stragglers::Watched(watch) = self else {
            return Ok(());
        };
        if epoch >= watch.since || !watch.taken.contains_key(&partition) {
            return Ok(());
        }
        if !watch.takes_writes && watch.is_straggler(cluster, coordinator) {
            return Err(Refusal::OldEpoch);
        }
        watch.taken.entry(partition).or_default().union(dots);
        Ok(())
    }

    /// The number of partitions in which an heir may lack the write of a straggler, plus one while more can come.
    pub(super) fn left(&self, cluster: &Cluster, topology: &Topology, replica: &Replica, heard: &HeardClocks) -> u64 {
        let Stragglers::Watched(watch) = self else {
            return 0;
        };
        let is_open = |&(&partition, taken): &(&PartitionId, &CausalContext)| {
            // Nobody can fetch what this node has failed to store, or has lost since.
            let ours = replica.clock(partition);
            let lacks = |heir| {
                let theirs = heard.get(heir, partition);
                heir != cluster.me() && theirs.is_none_or(|theirs| taken.difference(theirs).intersects(ours))
            };
            taken.intersects(ours) && heirs(topology, partition).any(lacks)
        };
        watch.taken.iter().filter(is_open).count() as u64 + u64::from(watch.takes_writes)
    }
}

/// The partitions of this node that have heirs. The log of a strong bucket brings all its writes.
fn inherited(cluster: &Cluster, topology: &Topology) -> Vec<PartitionId> {
    cluster.ring.partitions_where(|partition| {
        !partition.placement.is_strong() && cluster.ring.owns(partition) && heirs(topology, partition).next().is_some()
    })
}

/// The owners in the new ring that must catch up with the old owners before reads move.
fn heirs(topology: &Topology, partition: PartitionId) -> impl Iterator<Item = NodeId> + '_ {
    let owners = topology.lasting_owners(partition).iter().copied();
    owners.filter(move |&owner| topology.gains(owner, partition) || topology.takes_over(owner, partition))
}
