//! Stores new metadata, and tells the data, the peers and the data directory what follows from it.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_membership::{Directory, Edition, Founder};
use annulus_metadata::{Metadata, Part, Update};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Message;
use annulus_ring::{MachineName, NodeId, Partitions, Stage, Topology, plan};
use bytes::Bytes;

use crate::cluster::Cluster;
use crate::cluster::epoch::ConfirmedBy;
use crate::cluster::generations::SEE;
use crate::control::Control;
use crate::control::ceiling::ceiling;
use crate::control::log::command;
use crate::data::store::Store;
use crate::data::store::losses::Loss;
use crate::io::{Effect, Severity};
use crate::outbox::Outbox;
use crate::stored::Records;

/// Every change of this node's metadata goes through here. `proposer` is told once it is durable. Returns whether anything has changed.
pub(super) fn change_metadata(
    control: &mut Control<'_>,
    proposer: Option<NodeId>,
    change: impl FnOnce(&mut Metadata) -> BTreeSet<Part>,
) -> bool {
    let (before, me) = (control.cluster.edition(), control.cluster.me());
    let accepted_losses = control.catalog.metadata().accepted_losses(me);
    let mut changed = control.catalog.change(change);
    if changed.is_empty() {
        return false;
    }
    let metadata = control.catalog.metadata();
    if before == Edition::default() {
        debug_assert!(metadata.ring().is_some(), "the first metadata has a ring");
        changed.extend(Part::ALL);
    } else if before.generation != metadata.edition().generation {
        let text = "The cluster has begun a new generation. Nodes that have gone on without it are ignored.";
        control.outbox.log(Severity::Info, text.into());
    }
    if before != Edition::default() && metadata.accepted_losses(me) > accepted_losses {
        debug_assert!(
            changed.contains(&Part::Ring),
            "a loss is accepted with an epoch of its own"
        );
        control.store.set_directory(Directory::Filled);
    }
    for part in &changed {
        control.store.put(part.name(), &metadata.part(*part));
    }
    debug_assert!(
        changed.contains(&Part::Ledger) || metadata.edition() == before,
        "a new edition is stored with its parts"
    );
    control.cluster.set_lineage(metadata.lineage());
    if let Some(topology) = metadata.ring().filter(|_| changed.contains(&Part::Ring)) {
        adopt(control, Arc::clone(topology));
    }
    control
        .log
        .follow(control.cluster, control.store, control.catalog.metadata(), proposer);
    confirm_epoch(control.cluster, control.store);
    if changed.contains(&Part::Ring) || changed.contains(&Part::Buckets) {
        note_cluster(control);
    }
    control.cluster.try_end_startup();
    true
}

/// A peer has sent all its metadata. This node takes it if that includes its own. Returns whether this node has all its decisions now.
pub(crate) fn on_metadata(control: &mut Control<'_>, from: NodeId, bytes: Bytes) -> bool {
    let theirs = match Metadata::decode(bytes) {
        Ok(theirs) if theirs.highest_number() <= ceiling(control.cluster) => theirs,
        invalid => {
            let why = invalid
                .err()
                .unwrap_or_else(|| "it has a number that no node can have reached".to_owned());
            let text = format!(
                "{} has sent invalid metadata, which was ignored: {why}.",
                control.cluster.name_of(from)
            );
            control.outbox.warn_once("metadata", text);
            return false;
        }
    };
    let (own, edition) = (control.catalog.metadata(), theirs.edition());
    if !theirs.ring().is_some_and(|ring| may_take_ring(control, from, ring)) {
        let is_included = own.lineage().includes(edition);
        on_contradiction(control, from, &theirs);
        return is_included;
    }
    if own.lineage().is_imported() && theirs.lineage().is_imported() {
        control.cluster.generations.note_joined(from);
        control.log.tend_now(control.cluster);
        change_metadata(control, None, |own| own.join_imported(theirs));
        confirm_epoch(control.cluster, control.store);
    } else if theirs.succeeds(own)
        && theirs
            .ring()
            .is_some_and(|ring| ring.epoch() >= control.cluster.epoch())
        && control.cluster.membership().cluster().is_some()
    {
        change_metadata(control, Some(from), |own| own.replace(theirs));
    }
    control.cluster.generations.lineage().includes(edition)
}

/// Handles a ring that this node cannot take. A node outside both rings proposes the peer's ring for the next epoch, and takes it then. Others warn.
fn on_contradiction(control: &mut Control<'_>, from: NodeId, theirs: &Metadata) {
    let Some((own, ring)) = control.cluster.topology().zip(theirs.ring()) else {
        return;
    };
    let is_outside = [own, ring]
        .iter()
        .all(|ring| ring.member(control.cluster.me()).is_none());
    if is_outside && own.epoch() == ring.epoch() && ring.change().is_none() {
        let mut command = command(control, None, vec![Update::Ring(Arc::new(ring.next_epoch()))]);
        command.seen = theirs.edition();
        control.outbox.send(from, Message::Propose(command.encode()));
    } else if own.members().contains(&from) {
        let text = format!(
            "The ring of {} contradicts this node's, and was ignored; {SEE}.",
            control.cluster.name_of(from)
        );
        control.outbox.warn_once("metadata", text);
    }
}

/// Whether a peer's ring is compatible with this node's. These checks cover what editions cannot show.
fn may_take_ring(control: &Control<'_>, from: NodeId, theirs: &Topology) -> bool {
    let (cluster, me) = (&*control.cluster, control.cluster.me());
    let Some(own) = cluster.topology() else { return true };
    let is_from_member = from == me || own.members().contains(&from);
    if theirs.epoch() == own.epoch() && theirs != own {
        return false;
    }
    if cluster.generations.lineage().is_imported() {
        // Before there was a log, the peer or this node may have missed a recovery or a restore.
        let is_left_out =
            own.final_ring().member(me).is_some() && !theirs.members().contains(&me) && !theirs.is_lost(me);
        return is_from_member && !is_left_out && !cluster.generations.is_kept_out();
    }
    // If all members were restored, they may have closed incarnations whose writes only later members have. They begin a new generation instead.
    is_from_member || !cluster.has_gone_on() || !control.store.witness.has_served_old_ring(cluster, theirs)
}

/// Sends this node's metadata to a peer that has gossiped an earlier edition.
pub(super) fn compare_metadata(control: &mut Control<'_>, peer: NodeId, theirs: Edition, settled: Edition) {
    let (lineage, own) = (control.cluster.generations.lineage(), control.cluster.edition());
    let is_behind = if theirs.generation == own.generation {
        lineage.is_imported() || (theirs.generation == settled.generation && theirs.index < settled.index)
    } else {
        lineage.includes(theirs) || planted(Mutant::ForeignMetadataTaken)
    };
    if is_behind && control.log.has_stored_generation() && !control.cluster.gives_way() {
        control.catalog.send_metadata(control.outbox, peer);
    }
}

/// This node has formed a cluster with the other founders.
pub(super) fn on_formed(control: &mut Control<'_>, founders: &[Founder], partitions: Partitions, replicas: u8) {
    let members = founders.iter().map(|founder| founder.member.clone()).collect();
    match plan(None, members, partitions, replicas) {
        Ok(ring) => {
            let founder = |node| founders.iter().find(|founder| founder.member.id() == node);
            let first = Metadata::first(Topology::first(ring), control.cluster.wall_millis(), |node| {
                founder(node).map_or(0, |founder| founder.secret.directory())
            });
            change_metadata(control, None, |none| none.replace(first));
            act_in_epoch(control.cluster, control.store);
            control.cluster.vouches.trust_incarnation();
        }
        Err(error) => {
            let text = format!(
                "The cluster's first ring cannot be planned: {error}. Correct the founders' settings and restart \
                 them."
            );
            control.outbox.log(Severity::Error, text);
        }
    }
}

/// Confirms the epoch if enough members have said that they know no later one. Called whenever this node hears of an epoch or gets
/// new metadata, and as time passes.
pub(crate) fn confirm_epoch(cluster: &mut Cluster, store: &mut Store) {
    let Some(by) = cluster.epoch_confirmed_by() else { return };
    if by == ConfirmedBy::RestartedMajority {
        store.losses_mut().note(Loss::Possible);
    }
    act_in_epoch(cluster, store);
    // Links get pages once the epoch is confirmed, so the loss needs its number now.
    store.losses_mut().announce(cluster);
}

fn act_in_epoch(cluster: &mut Cluster, store: &mut Store) {
    cluster.trust_epoch(store);
    store.losses_mut().forget_outside_ring(cluster);
    store.doubt_data(cluster);
    store.note_last_copies(cluster);
    // Hints may have been waiting for this.
    store.hint_timer.set(cluster.now());
}

/// Makes this topology the current one, and changes the replica's layout in the same step.
fn adopt(control: &mut Control<'_>, topology: Arc<Topology>) {
    let (membership, epoch) = (control.cluster.membership(), topology.epoch());
    let (id, key) = membership
        .cluster()
        .zip(membership.key())
        .expect("only a member takes metadata");
    if let Err(error) = control.store.set_layout(&topology) {
        let reason = format!(
            "its data does not fit the ring of epoch {epoch}: {error}; stop the node, move its data directory away and start it again"
        );
        return control.store.on_storage_failed(control.outbox, reason);
    }
    let text = format!(
        "Using the ring of epoch {epoch} for cluster {id}, with {} members{}.",
        topology.ring().members().len(),
        stage_in_words(&topology),
    );
    control.outbox.log(Severity::Info, text);
    debug_assert_eq!(
        control.store.replica().layout(),
        topology.ring().layout(),
        "keys are addressed as the ring says"
    );
    let has_asked_wrong_owners = control.store.witness.has_served_old_ring(control.cluster, &topology);
    let before = control.cluster.set_topology((id, key), topology);
    control.cluster.note_absent();
    match &before {
        None if control.store.replica().is_any_recovering() => {
            control.store.confirmation.unconfirm_all(control.cluster)
        }
        None => {}
        Some(before) => {
            control.store.rename_gap_regions(control.cluster, before);
            control.store.losses_mut().note_lost_members(control.cluster, before);
            control.store.gain_partitions(control.cluster, control.outbox, before);
        }
    }
    control.store.note_last_copies(control.cluster);
    if has_asked_wrong_owners {
        control.store.recover_all(control.cluster, control.outbox);
    }
    if before.is_none() {
        log_ignored_options(control.cluster, control.outbox);
    }
    control.cluster.note_ring();
    control.cluster.persist_members(control.store);
}

/// Records the cluster's id and its smallest number of copies in the data directory, outside the engine.
pub(crate) fn note_cluster(control: &mut Control<'_>) {
    let Ok(formed) = control.cluster.formed() else {
        return;
    };
    let ring = formed.topology.ring();
    let owners = |placement| ring.preference_list(ring.partitions().id(placement, 0)).owners.len();
    let owners = owners(control.catalog.least_copied(control.cluster)).clamp(1, ring.copies());
    control.outbox.push(Effect::Formed {
        cluster: formed.id.to_string(),
        copies: Some(u8::try_from(owners).unwrap_or(u8::MAX)),
    });
}

/// Logs options that have no effect, because the ring has other values. They count only when the cluster forms, or when the node is
/// added to the ring.
pub(crate) fn log_ignored_options(cluster: &Cluster, outbox: &mut Outbox) {
    let Ok(formed) = cluster.formed() else { return };
    let (ring, settings) = (formed.topology.ring(), cluster.settings());
    let mut options = vec![
        (
            "--partitions",
            settings.partitions.count().to_string(),
            ring.partitions().count().to_string(),
        ),
        ("--replicas", settings.replicas.to_string(), ring.replicas().to_string()),
    ];
    if let Some(member) = ring.member(cluster.me()) {
        options.push(("--region", settings.region.clone(), member.region.clone()));
        options.push(("--zone", settings.zone.clone(), member.zone.clone()));
        if let Some(machine) = &settings.machine {
            let in_ring = member.machine.as_ref().map_or("(none)", MachineName::as_str);
            options.push(("--machine", machine.to_string(), in_ring.to_owned()));
        }
        options.push((
            "--capacity",
            f64::from(settings.capacity).to_string(),
            f64::from(member.capacity).to_string(),
        ));
    }
    for (option, asked, holds) in options.into_iter().filter(|(_, asked, holds)| asked != holds) {
        let (severity, advice) = match option {
            // Buckets keep copies in regions.
            "--region" => (
                Severity::Warn,
                " To move the node, use `annulus ring set`, and restart it.",
            ),
            "--machine" => (Severity::Warn, " To change it, use `annulus ring set`."),
            _ => (Severity::Info, ""),
        };
        let text = format!("{option} {asked} has no effect: the ring keeps the value {holds}.{advice}");
        outbox.log(severity, text);
    }
}

pub(crate) fn advertise(control: &mut Control<'_>) {
    control.store.watch_stragglers(control.cluster);
    control.store.end_refill_if_done(control.cluster);
    let advertised = control.log.advertised(control.cluster, control.store);
    control.cluster.membership_mut().advertise(advertised);
    control.cluster.note_silent_members();
}

fn stage_in_words(topology: &Topology) -> &'static str {
    match topology.change() {
        None => "",
        Some(change) if change.is_cancelled => "; its change is being cancelled",
        Some(change) => match change.stage {
            Stage::Announced => "; its partitions will be divided",
            Stage::SharingClocks | Stage::SharingCounters => "; its partitions have just been divided",
            Stage::Copying => "; it is changing, and new owners copy their data",
            Stage::WritingBoth => "; it is changing, and new owners take part in writes",
            Stage::ReadingNew => "; it is changing, and new owners answer reads",
        },
    }
}
