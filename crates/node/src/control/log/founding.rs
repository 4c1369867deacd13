//! Begins a new generation, if the log has lost its voters, or an upgraded cluster has none yet.
//!
//! **The rule.** A generation begins only when *all* remaining members have the same metadata, and none of them votes any more. So the old log can decide nothing
//! that the new one lacks, unless nodes that were declared lost go on by themselves. Only the first of the members begins it, so there are not two.
//!
//! Voters give up their votes by themselves once most of them have other disks. If nodes are lost, `annulus ring recover` asks them to.
//! While [most voters or owners are empty](crate::cluster::empty), only that command begins a generation: their directories may have later decisions.

use annulus_membership::Role;
use annulus_metadata::Command;
use annulus_ring::NodeId;
use bytes::Bytes;
use rand::RngExt as _;

use crate::cluster::empty::empty_majorities;
use crate::control::Control;
use crate::control::log::{command, decode_open};
use crate::control::metadata::change_metadata;

/// An operator has given up so many nodes or directories that the others have no leader. The proposer repeats this until it is decided.
pub(crate) fn on_recover(control: &mut Control<'_>, bytes: Bytes) {
    let is_needed = control.cluster.leader().is_none() && control.cluster.topology().is_some();
    let command = decode_open(control, bytes);
    let Some(command) = command.filter(|command| is_needed && command.seen == control.cluster.edition()) else {
        return;
    };
    if control.log.votes() {
        control.log.give_up_vote(control.cluster, control.store, control.rng);
    }
    begin_generation_if_due(control, Some(command));
}

pub(super) fn begin_generation_if_due(control: &mut Control<'_>, recovery: Option<Command>) {
    let (cluster, log) = (&*control.cluster, &*control.log);
    let ring = recovery.as_ref().and_then(Command::ring);
    let Some(members) = ring.or(cluster.topology()).map(|ring| ring.members()) else {
        return;
    };
    let is_ready = |member: &NodeId| {
        let said = cluster.advertised(*member);
        cluster.has_joined(*member)
            && said.is_some_and(|said| said.role == Role::Learner && said.edition == cluster.edition())
    };
    let is_next = ring.is_none_or(|ring| ring.epoch() > cluster.epoch());
    let are_all_ready = !log.votes() && members.iter().all(is_ready);
    if members.first() != Some(&cluster.me()) || !are_all_ready || !is_next || cluster.gives_way() {
        return;
    }
    if recovery.is_none() && !empty_majorities(cluster).is_empty() {
        return;
    }
    debug_assert!(!log.replica.is_leader(), "the old log must decide nothing more");
    let ids: Vec<(NodeId, u64)> = members
        .iter()
        .map(|member| (*member, cluster.advertised(*member).unwrap_or_default().replica))
        .collect();
    // A majority of the known voters still has its disks. Their gossip may only be late, so give them time to say that they vote.
    let config = log.replica.config();
    let may_have_voters = !config.voters.is_empty() && config.has_majority(|voter| !log.is_gone(cluster, voter));
    if may_have_voters && recovery.is_none() && !control.log.advance_wait(cluster, true) {
        return;
    }
    let replica_of = |node| ids.iter().find(|(member, _)| *member == node).map_or(0, |(_, id)| *id);
    let command = recovery.unwrap_or_else(|| command(control, None, Vec::new()));
    let generation = control.rng.random_range(2..1 << 48);
    change_metadata(control, command.by, |metadata| {
        metadata.begin_generation(generation, &command, replica_of)
    });
    control.log.has_begun_generation = true;
}
