//! Connects the catalog to the disk and to peers, and reacts to its changes.

use std::collections::BTreeSet;

use annulus_coordinator::LinkName;
use annulus_protocol::{ClusterProgress, LinkProgress, Message};
use annulus_ring::{NodeId, Topology};
use annulus_sorting::Gather as _;

use crate::catalog::{Catalog, Changed, Kind, Record};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::topology::{advertise, note_cluster};
use crate::data::store::Store;
use crate::data::store::durable::Completion;
use crate::stored::{Named, Records};

/// Joins the records with the known ones, and stores the result.
pub(crate) fn merge_records<R: Record>(control: &mut Control<'_>, records: Vec<R>) {
    let changed = control.catalog.merge(records);
    on_merged(control, changed);
}

/// Stores a record here, and asks all peers that can be reached to do so too. Returns these peers.
pub(super) fn publish<R: Record>(control: &mut Control<'_>, request: u64, record: &R) -> BTreeSet<NodeId> {
    let peers = if R::WAITS_FOR_NODES_OUTSIDE_RING {
        control.cluster.reachable_others()
    } else {
        control.cluster.reachable_peers()
    };
    for &peer in &peers {
        control.outbox.send(peer, R::DECLARE(request, record.clone()));
    }
    merge_records(control, vec![record.clone()]);
    peers
}

/// Stores records here, and sends them to all peers that can be reached. Nobody waits for that.
pub(super) fn spread<R: Record>(control: &mut Control<'_>, records: Vec<R>) {
    let changed = control.catalog.merge(records.clone());
    if changed.is_some() {
        for peer in control.cluster.reachable_others() {
            control.outbox.send(peer, R::MESSAGE(records.clone()));
        }
    }
    on_merged(control, changed);
}

/// Stores a record that a peer publishes, and confirms that once it is durable.
pub(crate) fn on_declare<R: Record>(control: &mut Control<'_>, peer: NodeId, request: u64, record: &R) {
    let (changed, correction) = control.catalog.merge_declared(record);
    on_merged(control, changed);
    if let Some(message) = correction {
        control.outbox.send(peer, message);
    }
    control.store.after_sync(Completion::PeerDeclare { peer, request });
}

/// Sends the peer all records of a kind if it has others.
pub(crate) fn compare_records<R: Record>(control: &mut Control<'_>, peer: NodeId, fingerprint: u64) {
    let may_send = control.cluster.may_send_records(peer);
    if let Some(table) = control.catalog.compare::<R>(peer, fingerprint).filter(|_| may_send) {
        let records = table.iter().cloned().collect();
        control.outbox.send(peer, R::MESSAGE(records));
    }
}

fn on_merged(control: &mut Control<'_>, changed: Option<Changed>) {
    let Some(Changed { kind, stored }) = changed else {
        return;
    };
    stage_named(control.store, &[stored]);
    match kind {
        Kind::Buckets => {
            advertise(control);
            note_cluster(control);
            hear_declarations(control.cluster, control.catalog);
        }
        Kind::Consumers => control.store.retain_history(control.cluster, control.catalog),
        Kind::Access | Kind::Links => hear_declarations(control.cluster, control.catalog),
    }
}

fn stage_named(store: &mut Store, stored: &[Named]) {
    for (name, bytes) in stored {
        store.put(name, bytes);
    }
}

/// Notes whether this node has the same declarations, accounts and links as a member.
///
/// **The rule.** Declarations decide the options of a request: where a key is stored (`n`), what conflicts with what, how many owners must
/// answer, when a value expires. So a node decides them for others only once it has heard of the present declarations:
///
/// - A node that has started first compares its declarations with those of a member. A node that has joined without data waits until it
///   has done so. One that knew the cluster waits for 2 seconds at most, and then uses what is on its disk.
/// - A node that forwards a request tells the coordinator the declaration that it has used. If the coordinator knows a later one, it sends
///   that back instead of beginning the request. The request then begins again.
pub(super) fn hear_declarations(cluster: &mut Cluster, catalog: &Catalog) {
    if cluster.knows_declarations() {
        return;
    }
    let is_heard = |peer: &NodeId| {
        let theirs = cluster.membership().advertised_by(*peer);
        theirs.is_some_and(|theirs| catalog.buckets().covers(theirs.buckets_fingerprint))
            && catalog.access().has_all_of(*peer)
            && catalog.links().records().has_all_of(*peer)
    };
    let members = cluster.topology().map(Topology::members).unwrap_or_default();
    let asked = if members.iter().any(|member| *member != cluster.me()) {
        cluster.reachable_peers()
    } else {
        // The only member has lost its disk. Then only nodes outside the ring may know the declarations.
        let known = cluster.membership().members();
        let others = known.iter().map(|state| state.record.id());
        others
            .filter(|other| *other != cluster.me() && cluster.is_reachable(*other))
            .gather()
    };
    if asked.iter().any(is_heard) {
        cluster.trust_declarations();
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
    stage_named(control.store, &control.catalog.take_due_reports(control.cluster.now()));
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
