//! Reacts to peers: connections that come up or break, gossip, and what they know of this node's earlier incarnations.

use annulus_causality::Instant;
use annulus_coordinator::Failure;
use annulus_membership::{Action, Directory, Gossip, Hello, Liveness, Pace, next_incarnation};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Heartbeat, Message};
use annulus_ring::{NodeId, NodeName, Topology};
use rand::RngExt;

use crate::cluster::{Cluster, records};
use crate::control::gossiped::{compare_records, send_link_progress};
use crate::control::metadata::{compare_metadata, on_formed};
use crate::control::{Control, ControlPlane};
use crate::data::store::Store;
use crate::data::store::durable::Completion;
use crate::io::{Effect, Severity};

/// No clock is wrong by more than a year.
const LARGEST_CLOCK_ERROR_MILLIS: u64 = 365 * 24 * 3600 * 1000;

/// The fingerprints of a peer's consumers and revocations, from its gossip.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fingerprints {
    pub(crate) consumers: u64,
    pub(crate) revocations: u64,
}

impl ControlPlane {
    pub(crate) fn on_connection_up(&mut self, control: &mut Control<'_>, hello: &Hello) {
        note_wall_clock(control.cluster, control.store, hello);
        check_witness(control, hello);
        self.membership_event(control, |membership, now, actions| {
            membership.on_connection_up(now, hello, actions)
        });
    }

    pub(crate) fn on_accepted(&mut self, control: &mut Control<'_>, hello: &Hello) {
        note_wall_clock(control.cluster, control.store, hello);
        self.membership_event(control, |membership, now, actions| {
            membership.on_accepted(now, hello, actions)
        });
    }

    pub(crate) fn on_connection_down(&mut self, control: &mut Control<'_>, peer: NodeId) {
        self.membership_event(control, |membership, now, actions| {
            membership.on_connection_down(now, peer, actions)
        });
        self.on_unreachable(control, peer);
    }

    pub(crate) fn on_heartbeat(&mut self, control: &mut Control<'_>, from: NodeId, heartbeat: Heartbeat) {
        let Heartbeat {
            incarnation,
            clock,
            wall_millis,
        } = heartbeat;
        control.cluster.time.hear(from, clock, wall_millis);
        self.membership_event(control, |membership, now, actions| {
            membership.on_heartbeat(now, from, (incarnation, clock), actions);
        });
    }

    /// Sends the peer the metadata, consumers and revocations that it may lack.
    pub(crate) fn on_gossip(
        &mut self,
        control: &mut Control<'_>,
        from: NodeId,
        mut gossip: Gossip,
        fingerprints: Fingerprints,
    ) {
        if planted(Mutant::AlarmIgnored) && gossip.pace == Pace::Alarm {
            gossip.pace = Pace::Regular;
        }
        let theirs = gossip.advertised;
        let before = control.cluster.advertised(from);
        self.membership_event(control, |membership, now, actions| {
            membership.on_gossip(now, from, gossip, actions)
        });
        // A peer that has just come back is not about to get the last decisions.
        let settled = before.map_or(control.cluster.edition(), |_| control.log.settled);
        compare_metadata(control, from, theirs.edition, settled);
        compare_records(
            control.outbox,
            control.catalog.consumers(),
            from,
            fingerprints.consumers,
        );
        compare_records(
            control.outbox,
            control.catalog.revocations(),
            from,
            fingerprints.revocations,
        );
        control.catalog.hear_revocations(from, fingerprints.revocations);
        if before != Some(theirs) {
            control.log.tend_now(control.cluster);
        }
    }

    /// A stranger cannot be reached, although membership may notice no change.
    pub(crate) fn note_strangers(&mut self, control: &mut Control<'_>) {
        while let Some(peer) = control.cluster.generations.take_changed_peer() {
            let liveness = control.cluster.membership().liveness(peer);
            self.on_changed(control, peer, liveness);
        }
    }

    /// Passes an event to membership, and carries out the resulting actions.
    pub(crate) fn membership_event(
        &mut self,
        control: &mut Control<'_>,
        event: impl FnOnce(&mut annulus_membership::Membership, Instant, &mut Vec<Action>),
    ) {
        let mut actions = std::mem::take(&mut self.actions);
        let now = control.cluster.now();
        event(control.cluster.membership_mut(), now, &mut actions);
        for action in actions.drain(..) {
            self.on_action(control, action);
        }
        self.actions = actions;
    }

    /// Begins to form a cluster of so many nodes. Succeeds once this node has a cluster, so the client asks until then.
    pub(crate) fn init(&mut self, control: &mut Control<'_>, nodes: usize) -> Result<(), Failure> {
        let mut begun = Ok(());
        self.membership_event(control, |membership, now, actions| {
            begun = membership.on_init(now, nodes, actions)
        });
        let Err(names) = begun else {
            return control.cluster.formed().map(drop);
        };
        let names: Vec<_> = names.iter().map(NodeName::as_str).collect();
        let (count, names) = (names.len(), names.join(", "));
        Err(if count < nodes {
            let reason =
                format!("it knows only {count} of {nodes} nodes ({names}); start the others, and check --join");
            Failure::NotReady { reason }
        } else {
            Failure::Invalid {
                parameter: "nodes",
                detail: format!(
                    "it is {nodes}, but {count} nodes know each other ({names}); count all of them, or stop the others"
                ),
            }
        })
    }

    fn on_action(&mut self, control: &mut Control<'_>, action: Action) {
        match action {
            Action::Send { to, gossip } => {
                let message = Message::Gossip {
                    wall_millis: control.cluster.time.own_wall_millis(),
                    gossip: Box::new(gossip),
                    silent: control.cluster.silence.own(),
                    consumers_fingerprint: control.catalog.consumers().fingerprint(),
                    is_epoch_confirmed: control.cluster.is_epoch_confirmed(),
                    is_full: control.cluster.disks.is_full(),
                    regions: control
                        .store
                        .region_report_for(control.cluster, control.outbox, to)
                        .map(Box::new),
                    revocations_fingerprint: control.catalog.revocations().fingerprint(),
                    losses: control.store.losses(),
                    has_hints: !control.store.replica().hints().is_empty(),
                    vouching: control.cluster.vouching_for(to),
                };
                control.outbox.send(to, message);
            }
            Action::Connect { contact } => control.outbox.push(Effect::Connect { contact }),
            Action::Changed { node, liveness } => self.on_changed(control, node, liveness),
            Action::MemberAdded { record } => {
                control.cluster.persist_members(control.store);
                let text = format!("Discovered member {} at {}.", record.member.name, record.peer);
                control.outbox.log(Severity::Info, text);
            }
            Action::Persist { vote } => {
                records::put_vote(control.store, &vote);
                control.store.durable.after_sync(Completion::Vote);
            }
            Action::Formed {
                cluster: id,
                key,
                founders,
                replicas,
                partitions,
            } => {
                records::put_cluster(control.store, id, &key);
                on_formed(control, &founders, partitions, replicas);
            }
            Action::Joined { cluster: id, key } => {
                records::put_cluster(control.store, id, &key);
                control.cluster.persist_members(control.store);
                // The ring may already assign partitions to this node, and it has no data of them.
                control.store.recover_all(control.cluster, control.outbox);
                control.store.set_directory(Directory::Empty);
                control.outbox.push(Effect::Formed {
                    cluster: id.to_string(),
                    copies: None,
                });
            }
            Action::Outlived { seen } => self.take_incarnation(control, seen),
            Action::Problem { text } => control.outbox.log(Severity::Warn, text),
        }
    }

    fn on_changed(&mut self, control: &mut Control<'_>, node: NodeId, liveness: Liveness) {
        let severity = match liveness {
            Liveness::Alive => Severity::Info,
            _ => Severity::Warn,
        };
        // A node that is alive but not yet reachable is logged later, once it can be reached.
        if liveness != Liveness::Alive || control.cluster.is_reachable(node) {
            let problem =
                (control.cluster.why_peer_is_ignored(node)).or_else(|| control.cluster.membership().problem(node));
            let problem = problem.map_or_else(String::new, |problem| format!(" {problem}."));
            let text = format!("{} is {}.{problem}", control.cluster.name_of(node), liveness.as_str());
            control.outbox.log(severity, text);
            self.overviews.events.on_liveness(control.cluster, node, liveness);
        }
        control.log.on_reachability(control.cluster, node);
        if control.cluster.is_reachable(node) {
            control.cluster.try_end_startup();
            send_link_progress(control, node);
            let (data, cx) = &mut control.data_path();
            data.on_reachable(cx, node);
        } else {
            self.on_unreachable(control, node);
        }
    }

    /// Ends all waiting for answers from `peer`.
    fn on_unreachable(&mut self, control: &mut Control<'_>, peer: NodeId) {
        self.overviews.on_unreachable();
        let (data, cx) = &mut control.data_path();
        data.on_unreachable(cx, peer);
        for id in control.tasks.matching(|task| task.awaits(peer)).collect::<Vec<_>>() {
            if let Some(task) = control.tasks.take_for_lost_peer(control.outbox, id, peer) {
                task.on_peer_lost(self, control, peer);
            }
        }
    }

    /// A peer has seen a later incarnation of this node than its directory knows. The node takes a new one, so that it never
    /// reuses a dot.
    fn take_incarnation(&mut self, control: &mut Control<'_>, seen: u64) {
        let last = seen.max(control.cluster.incarnation());
        self.begin_incarnation(control, last, control.cluster.wall_millis());
        control.store.recover_all(control.cluster, control.outbox);
        // It keeps its votes: a start whose first sync has failed looks the same. Only a witness proves that the disk is old.
        let text = "A peer has seen a later incarnation of this node than its data directory knows. The directory was \
                    restored from a backup or cloned. The node continues with a new incarnation. Its partitions are \
                    recovering: they answer no reads until it has caught up with the other owners.";
        control.outbox.log(Severity::Warn, text.into());
    }

    /// Takes a far later incarnation if this node is about to serve although others may have closed a later one. See `cluster/vouching.rs`.
    pub(crate) fn leave_doubtful_incarnation(&mut self, control: &mut Control<'_>) {
        if control
            .cluster
            .settle_incarnation(control.store, || control.catalog.has_had_followers())
        {
            self.begin_incarnation(
                control,
                control.cluster.incarnation(),
                control.cluster.wall_millis() + LARGEST_CLOCK_ERROR_MILLIS,
            );
        }
    }

    fn begin_incarnation(&mut self, control: &mut Control<'_>, last: u64, wall_millis: u64) {
        debug_assert!(last >= control.cluster.incarnation(), "incarnations only rise");
        control.store.end_incarnation(control.cluster);
        let incarnation = next_incarnation(last, wall_millis, control.rng.random());
        control.cluster.set_incarnation(control.store, incarnation);
        control.data.requests.forget_dots();
        self.membership_event(control, |membership, now, actions| {
            membership.set_incarnation(now, incarnation, actions)
        });
    }
}

/// Takes the peer's clocks from the handshake, so that they are known before the first request on the connection.
fn note_wall_clock(cluster: &mut Cluster, store: &mut Store, hello: &Hello) {
    cluster.time.hear(hello.record.id(), hello.clock, hello.wall.millis);
    _ = store.stamps.observe(cluster, hello.wall.last_stamp);
}

/// Recovers all partitions if the peer has seen a later state of this node's data directory. Only answers can tell: a call may have been
/// meant for another node.
fn check_witness(control: &mut Control<'_>, answer: &Hello) {
    let cluster = &mut *control.cluster;
    // After a restore, a node outside the ring reports disks that the cluster has given up on purpose.
    let is_outside = |ring: &Topology| {
        cluster.generations.lineage().has_ancestors() && !ring.members().contains(&answer.record.id())
    };
    if cluster.vouches.is_incarnation_safe() && cluster.topology().is_some_and(is_outside) {
        return;
    }
    if answer
        .witnessed
        .is_some_and(|said| control.store.accept_if_later(cluster, said))
    {
        control.log.distrust(cluster, control.store, control.rng);
        let (data, cx) = &mut control.data_path();
        data.requests.groups.distrust(cx);
        if control.store.recovery.has_recovered_all() {
            // The disk was lost before this process started, so one recovery is enough.
            return;
        }
        let name = &answer.record.member.name;
        let text = format!(
            "{name} has seen a later state of this node's data directory. The directory was restored from a \
             backup, cloned or emptied, or the disk has lost writes. All partitions of this node are recovering: \
             they answer no reads until the node has caught up with the other owners. It does so by itself."
        );
        control.outbox.warn_once("witness", text);
        control.store.recover_all(control.cluster, control.outbox);
    }
}
