//! Adopts a new ring, and tells the data, the peers and the data directory what follows from it.

use annulus_membership::{Advertised, ClusterId, Secret};
use annulus_ring::{MachineName, NodeId, PlanError, Ring, Stage, Topology, generation_of};

use crate::cluster::epoch::ConfirmedBy;
use crate::cluster::ring::DurableTopology;
use crate::cluster::{Cluster, records};
use crate::control::Control;
use crate::control::ceiling::ceiling;
use crate::data::replication::catch_up::send_clock_hashes;
use crate::data::store::Store;
use crate::data::store::durable::Completion;
use crate::data::store::losses::Loss;
use crate::io::{Effect, Severity};
use crate::outbox::Outbox;

/// A node has decided a topology, or sent its own. This node adopts it if its epoch is later, unless the two [conflict](crate::cluster::forks).
///
/// Returns it if it has the epoch of this node's topology, but differs.
pub(crate) fn on_topology(control: &mut Control<'_>, from: NodeId, bytes: &[u8]) -> Option<Topology> {
    let topology = match Topology::decode(bytes) {
        Ok(topology) => topology,
        Err(error) => {
            let text = format!("A peer sent an invalid ring, which was ignored: {error}.");
            control.outbox.warn_once("ring", text);
            return None;
        }
    };
    if !control.cluster.screen_forked_ring(control.outbox, from, &topology) {
        return None;
    }
    if control.cluster.epoch() == topology.epoch() {
        return (control.cluster.topology_fingerprint() != topology.fingerprint()).then_some(topology);
    }
    let membership = control.cluster.membership();
    let (id, key) = membership.cluster().zip(membership.key())?;
    if control.cluster.epoch() < topology.epoch()
        && topology.epoch() <= ceiling(control.cluster)
        && control.cluster.screen_ring(control.store, control.outbox, &topology)
    {
        adopt(control, (id, key), topology);
    }
    None
}

/// Adopts a topology that has just been decided, and sends it to all members.
pub(super) fn on_decided(control: &mut Control<'_>, topology: &[u8]) {
    on_topology(control, control.cluster.me(), topology);
    for peer in control.cluster.reachable_peers() {
        control.cluster.send_topology(control.outbox, peer);
    }
}

pub(super) fn on_formed(control: &mut Control<'_>, (id, key): (ClusterId, Secret), planned: Result<Ring, PlanError>) {
    match planned {
        Ok(ring) => {
            records::put_cluster(control.store, id, &key);
            adopt(control, (id, key), Topology::first(ring));
            act_in_epoch(control.cluster, control.store);
            control.cluster.trust_incarnation();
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

/// Confirms the epoch if enough members have said that they know no later one. Called whenever this node hears of an epoch or gets a
/// new topology, and as time passes.
pub(crate) fn confirm_epoch(cluster: &mut Cluster, store: &mut Store) {
    let Some(by) = cluster.epoch_confirmed_by() else { return };
    if by == ConfirmedBy::RestartedMajority {
        store.note_loss(Loss::Possible);
    }
    act_in_epoch(cluster, store);
    // Links get pages once the epoch is confirmed, so the loss needs its number now.
    store.announce_loss(cluster);
}

fn act_in_epoch(cluster: &mut Cluster, store: &mut Store) {
    cluster.trust_epoch();
    store.forget_loss_outside_ring(cluster);
    store.doubt_data(cluster);
    store.note_last_copies(cluster);
    // Hints may have been waiting for this.
    store.check_hints_now(cluster);
}

/// Makes this topology the current one, and stores it. Peers are told once it is durable.
fn adopt(control: &mut Control<'_>, (id, key): (ClusterId, Secret), topology: Topology) {
    let epoch = topology.epoch();
    if let Err(error) = control.store.set_layout(&topology) {
        let text = format!(
            "This node cannot use the cluster's ring of epoch {epoch}: {error}. Stop the node, move its data directory \
             away and start it again. It then recovers its data from the other owners."
        );
        return control.outbox.warn_once("layout", text);
    }
    let must_recover = control.store.has_trusted_old_ring(control.cluster, &topology);
    let fingerprint = topology.fingerprint();
    control.store.after_sync(Completion::Topology { epoch, fingerprint });
    let text = format!(
        "Using the ring of epoch {epoch} for cluster {id}, with {} members{}.",
        topology.ring().members().len(),
        stage_in_words(&topology),
    );
    control.outbox.log(Severity::Info, text);
    let is_new_generation = is_new_generation(control.cluster.epoch(), epoch);
    if is_new_generation {
        let text = "The ring has begun a new generation after a restore. Members that were added after the backups are now kept out.";
        control.outbox.log(Severity::Info, text.into());
    }
    control.catalog.note_reservations(control.cluster, &topology);
    let is_member = topology.member(control.cluster.me()).is_some();
    let before = control.cluster.set_topology(control.store, (id, key), topology);
    control.cluster.note_absent();
    match &before {
        None if control.store.replica().is_any_recovering() => control.store.unconfirm_all(control.cluster),
        None => {}
        Some(before) => {
            control.store.rename_gap_regions(control.cluster, before);
            control.store.note_lost_members(control.cluster, before);
            control.store.gain_partitions(control.cluster, control.outbox, before);
        }
    }
    control.store.note_last_copies(control.cluster);
    if must_recover {
        control.store.recover_all(control.cluster, control.outbox);
    }
    if before.is_none() {
        if !is_member {
            control.cluster.remember_no_votes(control.store);
        }
        log_ignored_options(control.cluster, control.outbox);
    }
    confirm_epoch(control.cluster, control.store);
    note_cluster(control);
    control.cluster.note_ring();
    control.cluster.persist_members(control.store);
    advertise(control);
    if is_new_generation {
        announce_generation(control);
    }
    control.cluster.try_end_startup();
}

/// A topology is on the disk, so gossip may name its epoch.
pub(crate) fn on_topology_durable(control: &mut Control<'_>, durable: DurableTopology) {
    let before = control.cluster.durable_topology().epoch;
    control.cluster.on_topology_durable(durable);
    advertise(control);
    // Since the first announcement, gossip may have named the old generation again.
    if is_new_generation(before, durable.epoch) {
        announce_generation(control);
    }
}

/// A node without a ring is in no generation.
fn is_new_generation(before: u64, epoch: u64) -> bool {
    before > 0 && generation_of(before) < generation_of(epoch)
}

/// Peers may [ignore this node's requests](crate::cluster::generations) until they hear that it has their generation.
fn announce_generation(control: &mut Control<'_>) {
    let (_, cx) = &mut control.data_path();
    let (me, members) = (cx.cluster.me(), cx.cluster.topology().map(Topology::members));
    // One that is not reachable yet may have heard its gossip already.
    for peer in members.into_iter().flatten().filter(|member| *member != me) {
        send_clock_hashes(cx, peer, Vec::new());
    }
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

fn advertised(control: &Control<'_>) -> Advertised {
    let cluster = &*control.cluster;
    Advertised {
        epoch: cluster.durable_topology().epoch,
        topology_fingerprint: cluster.durable_topology().fingerprint,
        unfinished: control.store.unfinished(cluster),
        buckets_fingerprint: control.catalog.buckets().fingerprint(),
    }
}

pub(crate) fn advertise(control: &mut Control<'_>) {
    control.store.watch_stragglers(control.cluster);
    let advertised = advertised(control);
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
