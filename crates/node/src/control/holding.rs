//! Asks all nodes to [hold back the writes](crate::catalog::Hold) of a bucket, and ends the holds of declarations that were interrupted.
//!
//! **The rule.** Only the process that has made a declaration can say that it will never be stored. If that process is gone, the record may be on any
//! disk, also on one that was declared lost. So the present declaration is *renewed* with a greater rank, once all members have said that they have no other.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_protocol::{BucketRecord, Message, Rank};
use annulus_ring::{Bucket, NodeId};

use crate::catalog::{Hold, Record};
use crate::cluster::Cluster;
use crate::control::merging::merge_records;
use crate::control::{Behaviour, Control, ControlPlane};
use crate::data::store::durable::Completion;
use crate::requester::{Requester, TaskId};
use crate::task::Task;

/// A node that has held back writes for this long asks the others what has become of the declaration.
const ASK_AFTER: Duration = Duration::from_secs(1);

/// A renewal of a declaration, which waits until these nodes hold back writes for it.
#[derive(Debug)]
pub(super) struct Renewal {
    record: BucketRecord,
    /// The version of the declaration that it renews.
    base: (u64, NodeId),
    waiting: BTreeSet<NodeId>,
}

impl Behaviour for Task<Renewal> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.waiting.contains(&peer)
    }

    fn on_peer_lost(self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>, _: NodeId) {
        release(control, &self.work.record);
    }

    fn on_timer(self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>) {
        release(control, &self.work.record);
    }
}

/// Returns the peers that will answer with [`Message::Declared`].
pub(super) fn ask_to_hold(control: &mut Control<'_>, request: TaskId, record: &BucketRecord) -> BTreeSet<NodeId> {
    let (cluster, rank) = (&*control.cluster, record.rank());
    control
        .catalog
        .hold_writes(cluster, control.store, record.bucket.clone(), rank);
    let peers = cluster.reachable_others();
    for &peer in &peers {
        control.outbox.send(
            peer,
            Message::Hold {
                request,
                bucket: record.bucket.clone(),
                rank,
            },
        );
    }
    peers
}

/// This record will never be stored.
pub(super) fn release(control: &mut Control<'_>, record: &BucketRecord) {
    let (bucket, rank) = (&record.bucket, record.rank());
    control.catalog.release_writes(control.store, bucket, rank);
    for peer in control.cluster.reachable_others() {
        control.outbox.send(
            peer,
            Message::Release {
                bucket: bucket.clone(),
                rank,
            },
        );
    }
}

pub(crate) fn on_hold(control: &mut Control<'_>, peer: NodeId, request: u64, bucket: Bucket, rank: Rank) {
    // If the peer has missed a declaration, it must begin again.
    control.catalog.send_declaration(control.outbox, peer, &bucket);
    control
        .catalog
        .hold_writes(control.cluster, control.store, bucket, rank);
    control.store.after_sync(Completion::PeerDeclare { peer, request });
}

pub(crate) fn on_still_held(control: &mut Control<'_>, peer: NodeId, bucket: Bucket, rank: Rank) {
    if control
        .catalog
        .buckets()
        .get(&bucket)
        .is_some_and(|known| known.rank() >= rank)
    {
        control.catalog.send_declaration(control.outbox, peer, &bucket);
    } else if control.catalog.was_released(rank) {
        control.outbox.send(peer, Message::Release { bucket, rank });
    } else {
        // This node may have lost its disk since it was asked, or have joined later.
        control
            .catalog
            .hold_writes(control.cluster, control.store, bucket, rank);
    }
}

/// Finds out what has become of the declarations for which this node holds back writes.
pub(crate) fn follow_up_holds(control: &mut Control<'_>) {
    for bucket in control.catalog.held_buckets().cloned().collect::<Vec<_>>() {
        let cluster = &*control.cluster;
        let holds: Vec<Hold> = control.catalog.pending_holds(&bucket).copied().collect();
        for hold in holds.iter().filter(|hold| hold.age(cluster) > ASK_AFTER) {
            for peer in cluster.reachable_others() {
                control.outbox.send(
                    peer,
                    Message::StillHeld {
                        bucket: bucket.clone(),
                        rank: hold.rank,
                    },
                );
            }
        }
        if holds.iter().all(|hold| is_abandoned(cluster, hold))
            && let Some(greatest) = holds.iter().map(|hold| hold.rank).max()
            && cluster.members_if_all_reachable().is_some()
        {
            renew(control, bucket, greatest);
        }
    }
    control.catalog.store_holds(control.cluster, control.store);
}

/// Whether the request has ended long ago.
fn is_abandoned(cluster: &Cluster, hold: &Hold) -> bool {
    hold.age(cluster) > cluster.settings().timeout + ASK_AFTER
}

fn renew(control: &mut Control<'_>, bucket: Bucket, beaten: Rank) {
    let known = control.catalog.buckets().get(&bucket).cloned();
    let base = control.catalog.declared_by(&bucket);
    let version = control.store.version_after(control.cluster, beaten.version.max(base.0));
    let placed = known.as_ref().map_or(0, |known| known.placed);
    let authored = Some(control.catalog.authored(&bucket));
    let lacks_keys = control.catalog.lacks_keys(&bucket);
    let (config, eras) = known.map(|known| (known.config, known.eras)).unwrap_or_default();
    let record = BucketRecord {
        bucket,
        version,
        by: control.cluster.me(),
        config,
        eras,
        authored,
        lacks_keys,
        placed: if beaten.placed > placed { version } else { placed },
    };
    let nobody = Requester::Declaration(0);
    let id = control.begin_task(nobody, "declare");
    let waiting = ask_to_hold(control, id, &record);
    let deadline = control.cluster.now() + control.cluster.settings().timeout;
    let mut task = Task::new(control.cluster, id, nobody, deadline, Renewal { record, base, waiting });
    task.replied = true;
    on_held_for_renewal(control, task, control.cluster.me());
}

pub(super) fn on_held_for_renewal(control: &mut Control<'_>, mut task: Box<Task<Renewal>>, from: NodeId) {
    task.work.waiting.remove(&from);
    if !task.work.waiting.is_empty() {
        return control.tasks.keep(task);
    }
    let Renewal { record, base, .. } = task.work;
    if base != control.catalog.declared_by(&record.bucket) {
        return release(control, &record);
    }
    for peer in control.cluster.reachable_peers() {
        control.outbox.send(peer, BucketRecord::MESSAGE(vec![record.clone()]));
    }
    merge_records(control, vec![record]);
}
