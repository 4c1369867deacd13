//! Stores and spreads what travels by gossip, and not through the log: consumers, revocations, and the progress of links.

use std::collections::BTreeSet;

use annulus_coordinator::{LinkName, Outcome, Reply};
use annulus_metadata::Table;
use annulus_protocol::{ClusterProgress, LinkProgress, Message};
use annulus_ring::NodeId;

use crate::catalog::gossiped::Gossiped;
use crate::cluster::regions::majority_to_publish;
use crate::control::{Behaviour, Control, ControlPlane};
use crate::data::store::durable::Completion;
use crate::outbox::Outbox;
use crate::requester::{Requester, TaskId};
use crate::stored::Records;
use crate::task::Task;

/// Works out a client's reply from the nodes that have stored its record.
type Answering = Box<dyn FnOnce(&Control<'_>, &BTreeSet<NodeId>) -> Reply + Send>;

/// A record that a client wants all nodes to store.
struct Publishing {
    answer: Answering,
    /// How many members must store the record before the request succeeds.
    required: usize,
    waiting: BTreeSet<NodeId>,
    stored: BTreeSet<NodeId>,
}

impl std::fmt::Debug for Publishing {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "publishing to {:?}", self.waiting)
    }
}

impl Behaviour for Task<Publishing> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.waiting.contains(&peer)
    }

    fn on_peer_lost(mut self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>, peer: NodeId) {
        self.work.waiting.remove(&peer);
        advance(control, self);
    }

    fn on_timer(mut self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>) {
        self.work.waiting.clear();
        advance(control, self);
    }
}

/// Stores a record on all nodes that can be reached, so that the client's next request finds it at any of them. It succeeds with a majority.
pub(super) fn publish<R: Gossiped>(
    control: &mut Control<'_>,
    requester: Requester,
    record: R,
    answer: impl FnOnce(&Control<'_>, &BTreeSet<NodeId>) -> Reply + Send + 'static,
) {
    let id = control.begin_task(requester, "declare");
    let mut waiting = control.cluster.reachable_others();
    for &peer in &waiting {
        control.outbox.send(peer, R::PUBLISH(id, record.clone()));
    }
    merge_records(control, vec![record]);
    let cluster = &*control.cluster;
    control
        .store
        .durable
        .await_own_sync(cluster, control.outbox, id, Completion::Declare);
    waiting.insert(cluster.me());
    let work = Publishing {
        answer: Box::new(answer),
        required: majority_to_publish(cluster),
        waiting,
        stored: BTreeSet::new(),
    };
    let deadline = cluster.now() + cluster.settings().timeout;
    control.tasks.keep(Task::new(cluster, id, requester, deadline, work));
}

/// Stores a record that a peer publishes, and confirms that once it is durable.
pub(crate) fn on_publish<R: Gossiped>(control: &mut Control<'_>, peer: NodeId, request: u64, record: R) {
    merge_records(control, vec![record]);
    control
        .store
        .durable
        .after_sync(Completion::PeerDeclare { peer, request });
}

/// A node has stored the record. It may be this node.
pub(crate) fn on_published(control: &mut Control<'_>, id: TaskId, from: NodeId) {
    if let Some(mut task) = control.tasks.take::<Publishing>(id) {
        task.work.stored.extend(task.work.waiting.take(&from));
        advance(control, task);
    }
}

fn advance(control: &mut Control<'_>, task: Box<Task<Publishing>>) {
    if !task.work.waiting.is_empty() {
        return control.tasks.keep(task);
    }
    let Publishing {
        answer,
        required,
        stored,
        ..
    } = task.work;
    let count = control.cluster.ring.count_members(|member| stored.contains(&member));
    let reply = if count < required {
        Err(control.cluster.too_few_members(required, count, Outcome::Unknown))
    } else {
        answer(control, &stored)
    };
    control.reply(task.requester, reply);
}

/// Joins the records with the known ones, and stores the result. Returns whether that has changed anything.
pub(crate) fn merge_records<R: Gossiped>(control: &mut Control<'_>, records: Vec<R>) -> bool {
    let Some(table) = R::merge(control.catalog, records) else {
        return false;
    };
    control.store.put(R::STORED_AS, table);
    control.store.retain_history(control.cluster, control.catalog);
    true
}

/// Stores records here, and sends them to all peers that can be reached. Nobody waits for that.
pub(super) fn spread<R: Gossiped>(control: &mut Control<'_>, records: Vec<R>) {
    if merge_records(control, records.clone()) {
        for peer in control.cluster.reachable_others() {
            control.outbox.send(peer, R::MESSAGE(records.clone()));
        }
    }
}

/// Sends the peer all records of a table if it has others.
pub(super) fn compare_records<R: Gossiped>(outbox: &mut Outbox, table: &Table<R>, peer: NodeId, fingerprint: u64) {
    if table.names() > 0 && fingerprint != table.fingerprint() {
        outbox.send(peer, R::MESSAGE(table.iter().cloned().collect()));
    }
}

pub(crate) fn merge_link_progress(control: &mut Control<'_>, reports: Vec<LinkProgress>) {
    control.catalog.merge_link_progress(reports, control.cluster.now());
    store_due_reports(control);
}

pub(crate) fn merge_cluster_progress(control: &mut Control<'_>, link: LinkName, report: ClusterProgress) {
    control
        .catalog
        .merge_cluster_progress(link, report, control.cluster.now());
    store_due_reports(control);
}

pub(super) fn store_due_reports(control: &mut Control<'_>) {
    for (name, bytes) in control.catalog.take_due_reports(control.cluster.now()) {
        control.store.put(name, &bytes);
    }
}

/// Tells a peer that was away how far the links are. It may have to run some of them.
pub(super) fn send_link_progress(control: &mut Control<'_>, peer: NodeId) {
    let known = control.catalog.links().reports();
    let reports: Vec<LinkProgress> = known.of_buckets().cloned().collect();
    if !reports.is_empty() {
        control.outbox.send(peer, Message::LinkProgress(reports));
    }
    for (link, report) in known.of_clusters() {
        let (link, report) = (link.clone(), Box::new(report.clone()));
        control.outbox.send(peer, Message::ClusterProgress { link, report });
    }
}
