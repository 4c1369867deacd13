//! Lists the buckets, also those that hold keys without a declaration. Each node that can be reached names those of its own keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_coordinator::{Agreed, Answer, BackupSurvey, BucketView, BucketsView, Inventory, Level, Mode, Reply};
use annulus_metadata::Record;
use annulus_protocol::Message;
use annulus_ring::{Bucket, NodeId, Placement};
use annulus_sorting::Gather as _;

use crate::catalog::{Catalog, default_config};
use crate::cluster::Cluster;
use crate::control::bucket::bucket_view;
use crate::control::links::inventory::with_listing;
use crate::control::{Behaviour, Control, ControlPlane};
use crate::data::request::list::may_list;
use crate::requester::{Requester, TaskId};
use crate::task::Task;

/// The most buckets that a node names at once.
const PAGE: usize = 256;
/// The pause between two pages of this node's own buckets, so that clients' requests are served in between.
const PAUSE: Duration = Duration::from_millis(1);
/// If no node answers for so long, the list is returned as it is.
const PATIENCE: Duration = Duration::from_secs(1);

/// The undeclared buckets of one node.
#[derive(Debug)]
pub(crate) struct BucketsPart {
    pub(crate) buckets: Vec<Bucket>,
    pub(crate) has_more: bool,
    /// Whether the node has all keys that it should have.
    pub(crate) is_complete: bool,
    /// See [`catalog_fingerprint`].
    pub(crate) catalog: u64,
}

/// Who wants the buckets.
#[derive(Debug)]
pub(crate) enum Purpose {
    Listing,
    /// It needs the accounts too, and must be sure that this node knows all declarations.
    Backup,
    /// Another cluster, which gets them as part of this answer.
    Inventory(Box<Inventory>),
}

#[derive(Debug)]
struct BucketsWork {
    purpose: Purpose,
    found: BTreeSet<Bucket>,
    /// Nodes that have not named all of their buckets yet. This node may be one of them.
    waiting: BTreeSet<NodeId>,
    /// Nodes that have named all of their buckets, and have all keys that they should have. With the fingerprint of each one's catalog.
    complete: BTreeMap<NodeId, u64>,
    /// The last of this node's own buckets so far.
    own_last: Option<Bucket>,
}

impl BucketsWork {
    /// Adds a part. Returns the last bucket in it if more follow.
    fn add(&mut self, from: NodeId, part: BucketsPart) -> Option<Bucket> {
        debug_assert!(
            self.waiting.contains(&from),
            "a node that was given up must not count as complete"
        );
        let last = part.buckets.last().filter(|_| part.has_more).cloned();
        self.found.extend(part.buckets);
        if last.is_none() {
            self.waiting.remove(&from);
            if part.is_complete {
                self.complete.insert(from, part.catalog);
            }
        }
        last
    }
}

impl Behaviour for Task<BucketsWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.waiting.contains(&peer)
    }

    /// The list goes on without the peer.
    fn on_peer_lost(mut self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>, peer: NodeId) {
        self.work.waiting.remove(&peer);
        advance_buckets(control, self);
    }

    fn on_timer(self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>) {
        if self.awaits(control.cluster.me()) && control.cluster.now() < self.deadline {
            list_own_buckets(control, self);
        } else {
            reply_buckets(control, *self);
        }
    }

    fn only_reads(&self) -> bool {
        true
    }
}

pub(crate) fn list_buckets(control: &mut Control<'_>, requester: Requester, purpose: Purpose) {
    if let Err(failure) = control.store.readiness(control.cluster) {
        return control.reply(requester, Err(failure));
    }
    let id = control.begin_task(requester, "list");
    let mut waiting = control.cluster.reachable_peers();
    for &peer in &waiting {
        let message = Message::ListBuckets {
            request: id,
            after: None,
        };
        control.outbox.send(peer, message);
    }
    waiting.insert(control.cluster.me());
    let work = BucketsWork {
        purpose,
        found: BTreeSet::new(),
        waiting,
        complete: BTreeMap::new(),
        own_last: None,
    };
    let task = Task::new(
        control.cluster,
        id,
        requester,
        control.cluster.now() + control.cluster.settings().timeout,
        work,
    );
    list_own_buckets(control, task);
}

fn list_own_buckets(control: &mut Control<'_>, mut task: Box<Task<BucketsWork>>) {
    let part = undeclared_buckets(control, task.work.own_last.as_ref());
    task.work.own_last = task.work.add(control.cluster.me(), part);
    advance_buckets(control, task);
}

pub(crate) fn on_buckets_listed(control: &mut Control<'_>, from: NodeId, request: TaskId, part: BucketsPart) {
    let Some(mut task) = control.tasks.take::<BucketsWork>(request) else {
        return;
    };
    if task.awaits(from)
        && let Some(last) = task.work.add(from, part)
    {
        let after = Some(last);
        control.outbox.send(from, Message::ListBuckets { request, after });
    }
    advance_buckets(control, task);
}

fn advance_buckets(control: &mut Control<'_>, task: Box<Task<BucketsWork>>) {
    if task.work.waiting.is_empty() {
        return reply_buckets(control, *task);
    }
    let pause = if task.awaits(control.cluster.me()) {
        PAUSE
    } else {
        PATIENCE
    };
    control.tasks.keep_until(control.cluster.now() + pause, task);
}

fn reply_buckets(control: &mut Control<'_>, mut task: Task<BucketsWork>) {
    let (cluster, catalog) = (&*control.cluster, &*control.catalog);
    let reply = match std::mem::replace(&mut task.work.purpose, Purpose::Listing) {
        Purpose::Listing => Ok(Answer::Buckets(buckets_view(cluster, catalog, task.work))),
        Purpose::Backup => survey(
            cluster,
            catalog,
            cluster.now().saturating_duration_since(task.started),
            task.work,
        ),
        Purpose::Inventory(inventory) => {
            let found = task.work.found.clone();
            let (mut buckets, agreed) = agreed_buckets(cluster, catalog, task.work);
            // A follower declares each bucket that exists. So a deleted one counts as existing only if a node has found a key in it.
            let listed = buckets.len();
            buckets.retain(|view| !is_deleted(catalog, &view.bucket) || found.contains(&view.bucket));
            let is_final = agreed > Agreed::TooFew && buckets.len() == listed;
            let mut inventory = with_listing(catalog, inventory, buckets, agreed);
            // Without this mark, the link's next request gets another listing.
            inventory.mark.declarations = is_final.then(|| catalog.buckets().fingerprint());
            Ok(Answer::Inventory(inventory))
        }
    };
    control.reply(task.requester, reply);
}

/// The buckets, and which nodes agree with them.
fn agreed_buckets(cluster: &Cluster, catalog: &Catalog, mut work: BucketsWork) -> (Vec<BucketView>, Agreed) {
    // A node with other declarations has not named the buckets that only it knows to be declared.
    work.complete
        .retain(|_, theirs| *theirs == catalog_fingerprint(catalog));
    let members = cluster.ring.count_members(|member| work.complete.contains_key(&member));
    let BucketsView { buckets, is_complete } = buckets_view(cluster, catalog, work);
    let agreed = if members == cluster.ring.member_count() {
        Agreed::All
    } else if is_complete && members >= cluster.ring.majority() {
        Agreed::Majorities
    } else {
        Agreed::TooFew
    };
    (buckets, agreed)
}

/// The nodes were asked `took` ago.
fn survey(cluster: &Cluster, catalog: &Catalog, took: Duration, work: BucketsWork) -> Reply {
    let (buckets, agreed) = agreed_buckets(cluster, catalog, work);
    Ok(Answer::Surveyed(Box::new(BackupSurvey {
        cluster: cluster.formed()?.id.to_string(),
        wall_ms: cluster.wall_millis(),
        replicas: cluster.ring.replicas(),
        complete_until_ms: (agreed > Agreed::TooFew).then(|| cluster.time.wall_millis_before(took)),
        buckets,
        access: Arc::clone(catalog.shown_access()),
        access_fingerprint: catalog.access_fingerprint(),
    })))
}

/// Nodes with the same declarations and accounts have the same one.
fn catalog_fingerprint(catalog: &Catalog) -> u64 {
    catalog.buckets().fingerprint() ^ catalog.access_fingerprint()
}

pub(crate) fn on_list_buckets(control: &mut Control<'_>, from: NodeId, request: u64, after: Option<&Bucket>) {
    let BucketsPart {
        buckets,
        has_more,
        is_complete,
        catalog,
    } = undeclared_buckets(control, after);
    let message = Message::BucketsListed {
        request,
        buckets,
        has_more,
        is_complete,
        catalog,
    };
    control.outbox.send(from, message);
}

fn undeclared_buckets(control: &Control<'_>, after: Option<&Bucket>) -> BucketsPart {
    let cluster = &*control.cluster;
    let wanted = |bucket: &Bucket| control.catalog.buckets().config(bucket).is_none();
    let wall = *cluster.time.wall_millis_of_any().start();
    let listed = control
        .store
        .replica()
        .list_buckets(cluster.ring.usual_placement(), after, PAGE, &wanted, wall);
    // If the index is damaged, a listing of keys finds that out and starts the recovery.
    let is_readable = listed.is_ok();

    let (buckets, has_more) = listed.unwrap_or_default();
    debug_assert!(
        !has_more || !buckets.is_empty(),
        "an empty page would pass for the last one"
    );
    debug_assert!(
        buckets.last().is_none_or(|last| Some(last) != after),
        "each page moves on"
    );
    BucketsPart {
        buckets,
        has_more,
        is_complete: is_readable && may_list(cluster, control.store, cluster.ring.usual_placement(), Mode::Strict),
        catalog: catalog_fingerprint(control.catalog),
    }
}

fn buckets_view(cluster: &Cluster, catalog: &Catalog, work: BucketsWork) -> BucketsView {
    let defaults = default_config(cluster.ring.usual_placement());
    // A bucket that has moved lives on other nodes than the ones whose answers count. If it was deleted, it is listed only if it may have keys.
    let has_answered = |bucket: &Bucket| {
        are_quorums_in(
            cluster,
            catalog.bucket_config(cluster, bucket).placement,
            &work.complete,
        )
    };
    let moved = moved_buckets(cluster).filter(|bucket| !(is_deleted(catalog, bucket) && has_answered(bucket)));
    let undeclared = work
        .found
        .into_iter()
        .chain(moved.cloned())
        .map(|bucket| (bucket, defaults.clone(), false));
    let declared = catalog.buckets().declared();
    let declared = declared.map(|(bucket, config)| (bucket.clone(), config.clone(), true));
    // A bucket can be declared after a node has named it.
    let buckets: BTreeMap<Bucket, BucketView> = undeclared
        .chain(declared)
        .map(|(bucket, config, is_declared)| {
            (
                bucket.clone(),
                bucket_view(cluster, catalog, bucket, config, is_declared),
            )
        })
        .gather();
    BucketsView {
        buckets: buckets.into_values().collect(),
        is_complete: are_quorums_in(cluster, cluster.ring.usual_placement(), &work.complete),
    }
}

fn is_deleted(catalog: &Catalog, bucket: &Bucket) -> bool {
    catalog.buckets().get(bucket).is_some_and(Record::is_removed)
}

/// The buckets that were split off from the usual placement, and have another shape in either ring of a change.
fn moved_buckets(cluster: &Cluster) -> impl Iterator<Item = &Bucket> {
    let rings = cluster
        .topology()
        .into_iter()
        .flat_map(|topology| [topology.ring(), topology.final_ring()]);
    rings.flat_map(|ring| {
        let usual = ring.shape_of(ring.usual_placement());
        let branches = ring
            .layout()
            .branches()
            .filter(|branch| branch.declared() == ring.usual_placement());
        let elsewhere = branches.filter(move |branch| ring.shape_of(*branch) != usual);
        elsewhere.flat_map(|branch| ring.layout().buckets_in(branch))
    })
}

/// Whether these nodes include a quorum of the owners of each partition of a placement.
fn are_quorums_in(cluster: &Cluster, placement: Placement, nodes: &BTreeMap<NodeId, u64>) -> bool {
    let Some(topology) = cluster.topology() else {
        return false;
    };
    let ring = topology.ring();
    (0..ring.partitions().count()).all(|index| {
        let owners = ring.preference_list(ring.partitions().id(placement, index)).owners;
        let answered = owners.iter().filter(|&owner| nodes.contains_key(owner)).count();
        let n = u8::try_from(owners.len()).unwrap_or(u8::MAX);
        Level::Quorum
            .required(n)
            .is_some_and(|required| answered >= usize::from(required))
    })
}
