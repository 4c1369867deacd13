//! One proposal of this node: what it is for, what holds it up, and what its client is told if there is no decision.

use std::collections::BTreeSet;

use annulus_api as api;
use annulus_causality::Instant;
use annulus_consensus::{Answer, Progress, Proposal};
use annulus_coordinator::{Failure, Outcome};
use annulus_ring::{NodeId, Topology};
use bytes::Bytes;
use rand::RngExt;

use super::awaited::awaited_to_end;
use super::{busy, is_stage_done};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::declaring::Declaring;
use crate::requester::Requester;
use crate::stored;

/// What this node wants to be decided.
#[derive(Debug)]
pub(super) enum Wish {
    /// The beginning of a client's change.
    Begin(Requester, Box<api::RingPlan>),
    /// The same, and if the voters do not decide in time, this node decides alone.
    Recover(Requester, Box<api::RingPlan>),
    /// The cancellation of the change with this ID, for a client.
    Cancel(Requester, u64),
    /// The places that a bucket's declaration asks for.
    Place(Box<Declaring>),
    /// The next stage of the change in progress, or the next generation.
    Advance(Next),
    /// What a client has asked for, although it has already been told that there was no decision in time. Voters may have accepted it. If
    /// nobody went on with it, it could be decided much later, by somebody else's change.
    Finish,
}

#[derive(Debug)]
pub(super) enum Next {
    Stage,
    Generation,
}

/// A proposal of this node.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) wish: Wish,
    pub(super) epoch: u64,
    pub(super) topology: Bytes,
    /// The members that `topology` declares lost.
    pub(super) given_up: BTreeSet<NodeId>,
    pub(super) proposal: Proposal<Bytes>,
    /// Voters that have lost their votes, and cannot vote yet.
    pub(super) forgetful: BTreeSet<NodeId>,
    /// True if an operator declares nodes or groups lost during a change. Every other new change is refused at that time.
    pub(super) may_overrule_end: bool,
    /// The owners that the accepted end of the change waits for. Empty if it need not wait.
    pub(super) awaited: BTreeSet<NodeId>,
    pub(super) retry_at: Instant,
    pub(super) deadline: Instant,
}

impl Attempt {
    /// A member that the attempt would give up, but that may be alive by now. The attempt must not go on then.
    pub(super) fn returned_member(&self, cluster: &Cluster) -> Option<NodeId> {
        self.given_up.iter().copied().find(|node| cluster.may_be_alive(*node))
    }

    /// Processes a voter's answer. The attempt does not wait for voters that cannot be reached.
    pub(super) fn on_answer(&mut self, cluster: &Cluster, from: NodeId, answer: Answer<Bytes>) -> Progress<Bytes> {
        self.forgetful.remove(&from);
        let progress = self.proposal.on_answer(from.0, answer);
        let may_answer = |voter| cluster.is_reachable(NodeId(voter));
        if progress == Progress::Waiting && !self.proposal.unanswered().any(may_answer) {
            return self.proposal.stop_waiting();
        }
        progress
    }

    /// The attempt's own topology if the voters' answers prove that `adopted` was not decided, and otherwise `adopted`.
    pub(super) fn choose_topology(&mut self, cluster: &Cluster, adopted: Bytes) -> Bytes {
        let differ = self.proposal.contenders().iter().any(|other| *other != adopted);
        if !differ || self.may_hide_decided_end(cluster) {
            return adopted;
        }
        self.proposal.overrule(self.topology.clone());
        self.topology.clone()
    }

    /// Whether the contenders could differ only because a decided end of the change was [overruled](Attempt::overrule_end). Then each of them is
    /// that end, or skips epochs. If all skip epochs, only a member that cannot be reached could have adopted the end.
    fn may_hide_decided_end(&self, cluster: &Cluster) -> bool {
        let Some(present) = cluster.topology().filter(|present| present.change().is_some()) else {
            return false;
        };
        let contenders = self.proposal.contenders().iter();
        let contenders = contenders.filter_map(|encoded| Topology::decode(encoded).ok());
        let (skipping, others): (Vec<_>, Vec<_>) = contenders.partition(|next| next.epoch() > self.epoch);
        let is_end = |next: &Topology| next.change().is_none();
        let is_any_away = || !present.members().iter().all(|member| cluster.is_reachable(*member));
        !skipping.is_empty() && others.iter().all(is_end) && (!others.is_empty() || is_any_away())
    }

    /// Records the owners that `topology` must wait for. While there are any, this node neither proposes nor announces it.
    pub(super) fn note_awaited(&mut self, control: &Control<'_>, topology: &Bytes) {
        self.awaited = match Topology::decode(topology) {
            Ok(next) if !is_stage_done(control) => awaited_to_end(control.cluster, control.store, &next),
            _ => BTreeSet::new(),
        };
    }

    /// Proposes the attempt's own topology instead of an end that waits for owners, and returns that topology.
    ///
    /// Returns `None` unless an operator has declared all unreachable members lost, because any of them may have adopted the end. The topology
    /// skips epochs, so it outranks the end if they return. Also returns `None` unless most voters accept skipped epochs. Otherwise a voter
    /// that has lost its disk could relearn the proposal, and force it on the others.
    pub(super) fn overrule_end(&mut self, control: &mut Control<'_>) -> Option<Bytes> {
        let own = Topology::decode(&self.topology)
            .ok()
            .filter(|_| self.may_overrule_end && control.cluster.majority_accepts_skipped_epochs())?;
        if !own.members().iter().all(|member| control.cluster.is_reachable(*member)) {
            return None;
        }
        let own = outranking(control, own);
        self.topology = stored::encoded(|out| own.encode(out)).into();
        self.awaited.clear();
        self.proposal.overrule(self.topology.clone());
        Some(self.topology.clone())
    }
}

/// Lets a topology skip epochs, unless it does already. If it skipped twice, no later recovery could outrank it.
pub(super) fn outranking(control: &mut Control<'_>, topology: Topology) -> Topology {
    if topology.epoch() == control.cluster.epoch() + 1 {
        topology.outranking(control.rng.random())
    } else {
        topology
    }
}

/// Why an attempt ends without a decision. The change may still be decided.
pub(super) fn undecided(cluster: &Cluster, attempt: &Attempt) -> Failure {
    if let Some(returned) = attempt.returned_member(cluster) {
        return busy(&format!(
            "{} is back, or may be, so this node no longer asks the voters to give it up; `annulus ring changes` shows whether they have \
             decided that already; if it is down after all, try again",
            cluster.name_of(returned)
        ));
    }
    if !attempt.awaited.is_empty() {
        let command = if cluster.majority_accepts_skipped_epochs() {
            "remove --lost"
        } else {
            "recover"
        };
        return busy(&format!(
            "this request cannot be decided yet: voters have accepted the end of the change in progress, and that end waits for {}, because it \
             could otherwise delete the last copies; start all nodes that are down, and let them catch up; only if these nodes will never \
             return, name them all in one `annulus ring {command}`",
            cluster.names_of(&attempt.awaited)
        ));
    }
    let (voters, forgetful) = (cluster.voters(), &attempt.forgetful);
    let (present, absent): (Vec<NodeId>, Vec<NodeId>) = voters.iter().partition(|voter| cluster.is_reachable(**voter));
    let able = present.iter().filter(|voter| !forgetful.contains(voter)).count();
    if !forgetful.is_empty() && able <= voters.len() / 2 && !absent.is_empty() {
        return busy(&format!(
            "the votes of {} were lost with a disk or given up by `--restored`, and come back only when {} can be reached; start {1}; only if that will never be \
             possible, use `annulus ring recover`",
            cluster.names_of(forgetful),
            cluster.names_of(&absent),
        ));
    }
    let count = |number: usize| u8::try_from(number).unwrap_or(u8::MAX);
    let (required, answered, outcome) = (count(voters.len() / 2 + 1), count(able), Outcome::Unknown);
    if answered < required {
        Failure::QuorumUnreachable {
            required,
            answered,
            n: count(voters.len()),
            outcome,
        }
    } else {
        // They can be reached, but have not all agreed in the last ballot.
        let agreed = attempt.proposal.voters().len() - attempt.proposal.unanswered().count();
        Failure::TimedOut {
            required,
            answered: count(agreed).min(required - 1),
            outcome,
        }
    }
}
