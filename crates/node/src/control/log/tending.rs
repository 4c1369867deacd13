//! Looks after the replica once a second, and more often while it waits for something: elections, moving the log to other voters, and the leader's own steps.

use std::time::Duration;

use annulus_consensus::election::Turns;
use annulus_consensus::log::{Envelope, Member, Step, Wanted};
use annulus_metadata::{Seal, Update};
use annulus_ring::{NodeId, Topology};
use rand::RngExt as _;

use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::changes::patience;
use crate::control::log::{Log, command, founding};
use crate::control::ring_change::{next_stage, update};

/// Pause before a replica that waits for something is looked at again.
pub(super) const TEND_AFTER: Duration = Duration::from_millis(50);

/// A leader goes on if its successor has not taken over in this time. And a voter asks to lead if the leader has not taken a step for so long.
const LONGEST_WAIT: Duration = Duration::from_secs(2);

impl Log {
    /// Starts or continues a wait, or ends it if `waits` is false. Returns true once it has lasted [`LONGEST_WAIT`], and then starts again.
    pub(super) fn advance_wait(&mut self, cluster: &Cluster, waits: bool) -> bool {
        self.waits_since = waits.then(|| self.waits_since.unwrap_or(cluster.now()));
        self.waits_since
            .take_if(|since| *since + LONGEST_WAIT <= cluster.now())
            .is_some()
    }

    /// Whether a replica will never vote again: its node was declared lost, or has another one now.
    pub(super) fn is_gone(&self, cluster: &Cluster, member: Member) -> bool {
        let node = NodeId(member.node);
        let present = if node == cluster.me() {
            Some(self.replica.id())
        } else {
            cluster.advertised(node).map(|said| said.replica)
        };
        cluster.ring.is_lost(node) || present.is_some_and(|id| id != member.id)
    }

    fn is_live(&self, cluster: &Cluster, member: Member) -> bool {
        cluster.is_reachable(NodeId(member.node)) && !self.is_gone(cluster, member)
    }
}

/// A node that has only lost its own connection to the leader must not disturb the others.
pub(super) fn disturbs_leader(cluster: &Cluster, from: NodeId, envelope: &Envelope) -> bool {
    matches!(envelope.step, Step::Campaign { is_trial: true, .. })
        && cluster.leader().is_some_and(|(leader, _)| leader != from)
}

/// Returns whether the replica waits for something.
pub(super) fn tend(control: &mut Control<'_>) -> bool {
    let (cluster, log) = (&*control.cluster, &mut *control.log);
    if log.votes() && !log.replica.config().has_majority(|voter| !log.is_gone(cluster, voter)) {
        // This log will never decide anything again. Once no node votes, they begin another generation.
        log.give_up_vote(cluster, control.store, control.rng);
    }
    let config = log.replica.config();
    let may_lead = log.votes()
        && config.has_majority(|voter| log.is_live(cluster, voter))
        && (config.voters.len() == 1 || !control.store.is_disk_stuck(cluster.now()))
        && !cluster.gives_way();
    let leader = cluster.leader().filter(|(leader, _)| *leader != cluster.me());
    if log.replica.is_leader() {
        log.election = None;
        if may_lead && leader.is_none_or(|(_, term)| term < log.replica.term()) {
            return lead(control);
        }
        log.replica.step_down();
        return true;
    }
    log.own_step = 0;
    if may_lead && leader.is_none() {
        campaign_in_turn(control);
        return true;
    }
    log.election = None;
    let Some((leader, _)) = leader else {
        founding::begin_generation_if_due(control, None);
        return false;
    };
    let is_due = log.votes() && due_stage(control).is_some();
    let (cluster, log) = (&*control.cluster, &mut *control.log);
    let is_overdue = log.advance_wait(cluster, is_due);
    let (config, id) = (log.replica.config(), log.replica.id());
    // Take over from a leader that is leaving the voters, or that does not see that the stage is finished.
    if config.stays(id) && (is_overdue || config.voters.iter().all(|voter| voter.node != leader.0)) {
        log.replica.ask_to_lead(leader.0);
    } else if cluster.ring.voters().contains(&cluster.me()) && config.members().all(|member| member.id != id) {
        log.replica.offer_to(leader.0);
    }
    false
}

fn campaign_in_turn(control: &mut Control<'_>) {
    debug_assert!(control.log.votes(), "only a voter may lead");
    let (cluster, log) = (&*control.cluster, &mut *control.log);
    let voters = log.replica.config().voters.iter();
    let live: Vec<NodeId> = voters
        .filter(|voter| log.is_live(cluster, **voter))
        .map(|voter| NodeId(voter.node))
        .collect();
    let turns = Turns {
        place: live
            .iter()
            .position(|voter| *voter == cluster.me())
            .unwrap_or(live.len()) as u32,
        live_voters: live.len() as u32,
        round_trip: live
            .iter()
            .filter_map(|voter| cluster.round_trips.to(*voter))
            .max()
            .unwrap_or_default(),
        sync_time: control.store.durable.sync_time(),
    };
    let times = (cluster.now(), cluster.now() + TEND_AFTER);
    log.election = Some(turns.follow(log.election, &mut log.replica, times, || control.rng.random()));
}

/// Returns whether the leader waits for something.
fn lead(control: &mut Control<'_>) -> bool {
    let (cluster, log) = (&*control.cluster, &mut *control.log);
    let is_reachable = |node| cluster.is_reachable(NodeId(node));
    let voters: Vec<u64> = cluster.ring.voters().iter().map(|voter| voter.0).collect();
    let wanted = Wanted {
        epoch: cluster.epoch(),
        // The log moves without waiting for nodes that are down.
        holders: voters.iter().copied().filter(|node| is_reachable(*node)).collect(),
        voters,
        needs_epoch: false,
    };
    if log.advance_wait(cluster, log.replica.is_handing_over()) {
        log.replica.cancel_handover();
    }
    log.replica.reconfigure(&wanted, is_reachable);
    let config = log.replica.config();
    let is_moving = config.is_joint() || !config.learners.is_empty();
    let waits = log.replica.ask_again(is_reachable) || is_moving || log.replica.is_handing_over();
    if log.replica.is_established() && log.own_step <= log.replica.state().applied {
        take_own_step(control);
    }
    waits
}

/// Ends the seals that nobody works on any more, or else takes a change of the ring to its next stage.
fn take_own_step(control: &mut Control<'_>) {
    debug_assert!(
        control.log.replica.is_leader(),
        "stages are proposed by the leader alone"
    );
    let cluster = &*control.cluster;
    let is_abandoned = |seal: &&Seal| {
        let age = Duration::from_millis(cluster.wall_millis().abs_diff(seal.time_ms));
        age > patience(cluster) || !seal.by.is_some_and(|by| cluster.is_reachable(by))
    };
    let seals = control.catalog.metadata().seals().iter().filter(is_abandoned);
    let mut updates: Vec<Update> = seals.map(|seal| Update::Unseal(seal.bucket.clone())).collect();
    if updates.is_empty() {
        let Some(next) = due_stage(control) else { return };
        updates.push(update(control, next));
    }
    let command = command(control, None, updates);
    control.log.own_step = control.log.replica.propose(command.encode()).map_or(0, |at| at.index);
}

/// The next stage of the ring's change. Its end waits until the nodes that leave no longer vote, because an operator then stops them.
fn due_stage(control: &mut Control<'_>) -> Option<Topology> {
    let next = next_stage(control)?;
    debug_assert_eq!(next.epoch(), control.cluster.epoch() + 1, "no stage is skipped");
    let config = control.log.replica.config();
    let mut voters = config
        .voters
        .iter()
        .chain(&config.outgoing)
        .map(|voter| NodeId(voter.node));
    (!voters.any(|voter| next.member(voter).is_none() && control.cluster.is_reachable(voter))).then_some(next)
}
