//! One proposal of this node: what it is for, what holds it up, and what its client is told if there is no decision.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_api as api;
use annulus_causality::Instant;
use annulus_consensus::{Answer, Ballot, Progress, Proposal};
use annulus_coordinator::{Failure, Outcome};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{NodeId, Topology};
use bytes::Bytes;
use rand::RngExt;

use super::awaited::awaited_to_end;
use super::{busy, founding, is_stage_done};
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
    /// A step that this node proposes by itself.
    Advance(Next),
    /// What a client has asked for, although it has already been told that there was no decision in time. Voters may have accepted it. If
    /// nobody went on with it, it could be decided much later, by somebody else's change.
    Finish,
}

impl Wish {
    /// Whether it must wait. A next stage may delete data, and the operator may still choose the other ring.
    pub(super) fn yields_to_fork(&self, cluster: &Cluster) -> bool {
        matches!(self, Wish::Advance(_)) && cluster.yields_to_fork()
    }

    /// Tells the client, if one waits.
    pub(super) fn fail(self, control: &mut Control<'_>, failure: Failure) {
        let requester = match self {
            Wish::Begin(requester, _) | Wish::Recover(requester, _) | Wish::Cancel(requester, _) => requester,
            Wish::Place(declaring) => declaring.requester,
            Wish::Advance(_) | Wish::Finish => return,
        };
        control.reply(requester, Err(failure));
    }
}

#[derive(Debug)]
pub(super) enum Next {
    Stage,
    Generation,
    /// The same ring in a later epoch, in which old votes count for nothing.
    Epoch,
}

/// Why this node neither proposes nor announces a topology that voters have accepted.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// It ends the change, and would delete the last copies unless these owners have finished their work.
    LastCopies(BTreeSet<NodeId>),
    /// It gives up members that this attempt does not name. They may have been back since, and taken writes.
    UnwantedLoss {
        lost: BTreeSet<NodeId>,
        /// The members that do not answer, and may have acted on it.
        away: BTreeSet<NodeId>,
    },
}

impl Obstacle {
    /// The obstacle of a topology that ends the change too early.
    pub(super) fn last_copies(control: &Control<'_>, topology: &Bytes) -> Option<Obstacle> {
        let next = Topology::decode(topology).ok().filter(|_| !is_stage_done(control))?;
        let awaited = awaited_to_end(control.cluster, control.store, &next);
        (!awaited.is_empty()).then_some(Obstacle::LastCopies(awaited))
    }

    pub(super) fn explain(&self, cluster: &Cluster) -> String {
        let why = match self {
            Obstacle::LastCopies(owners) => format!(
                "voters have accepted the end of the change in progress, and that end waits for {}, because it could otherwise delete the last copies",
                cluster.names_of(owners)
            ),
            Obstacle::UnwantedLoss { lost, away } => format!(
                "an earlier request to give up {} has an unknown outcome, and can be dropped only when {} can be reached",
                cluster.names_of(lost),
                cluster.names_of(away)
            ),
        };
        format!(
            "{why}; start all nodes that are down, and let them catch up; only if nodes that are down will never \
             return, name them all in one `annulus ring remove --lost`"
        )
    }
}

/// A request to give up a member that has returned since.
#[derive(Debug)]
pub(super) struct Withdrawn {
    pub(super) returned: NodeId,
    /// What the client has asked for. Another proposer may still get it decided.
    pub(super) topology: Bytes,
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
    pub(super) obstacle: Option<Obstacle>,
    /// Whether voters have been asked to accept what the attempt wants.
    pub(super) is_offered: bool,
    /// The request that this attempt makes void.
    pub(super) withdrawn: Option<Withdrawn>,
    pub(super) retry_at: Instant,
    pub(super) deadline: Instant,
}

impl Attempt {
    /// It has no ballot yet.
    pub(super) fn new(control: &Control<'_>, wish: Wish, topology: &Topology) -> Attempt {
        let now = control.cluster.now();
        let topology = founding::without_abandoned_groups(control, topology.clone());
        let encoded = encode(&topology);
        let timeout = control.cluster.settings().timeout;
        Attempt {
            may_overrule_end: matches!(wish, Wish::Begin(..) | Wish::Recover(..)) && control.cluster.is_ring_changing(),
            wish,
            epoch: control.cluster.epoch() + 1,
            proposal: Proposal::new(Ballot::default(), BTreeSet::new(), encoded.clone()),
            topology: encoded,
            given_up: control.cluster.given_up_by(&topology),
            forgetful: BTreeSet::new(),
            obstacle: None,
            is_offered: false,
            withdrawn: None,
            retry_at: now,
            // The client must learn the reason before its own timeout, and deadlines are checked only once a second.
            deadline: now + timeout.saturating_sub(Duration::from_millis(1100)).max(timeout / 2),
        }
    }

    /// Whether the attempt must end. A [`Wish::Advance`] has no client, so it may finish its ballot after the deadline.
    pub(super) fn is_over(&self, now: Instant) -> bool {
        let is_waiting = now < self.retry_at || self.proposal.may_stop_waiting();
        self.deadline <= now && !(is_waiting && matches!(self.wish, Wish::Advance(_)))
    }

    /// A member that the attempt would give up, but that is back. The attempt must not go on then.
    pub(super) fn returned_member(&self, cluster: &Cluster) -> Option<NodeId> {
        // A node that is about to decide alone has no voters that could refuse.
        let decides_alone = matches!(self.wish, Wish::Recover(..)) && self.deadline <= cluster.now();
        let is_doubtful = |node| cluster.may_be_alive(node) || cluster.still_hears(node).is_some();
        let is_back = |node: &NodeId| cluster.was_heard_lately(*node) || (decides_alone && is_doubtful(*node));
        self.given_up.iter().copied().find(is_back)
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
        if !differ || self.may_have_been_overruled(cluster) {
            return adopted;
        }
        self.proposal.overrule(self.topology.clone());
        self.topology.clone()
    }

    /// Whether the contenders may differ because a decided topology was [overruled](Attempt::overrule). Only the end of a change or a loss can be
    /// overruled, and only by a topology that skips epochs.
    fn may_have_been_overruled(&self, cluster: &Cluster) -> bool {
        let contenders = self.proposal.contenders().iter();
        let contenders = contenders.filter_map(|encoded| Topology::decode(encoded).ok());
        let (skipping, others): (Vec<_>, Vec<_>) = contenders.partition(|next| next.epoch() > self.epoch);
        let is_end = |next: &Topology| cluster.is_ring_changing() && next.change().is_none();
        let is_loss = |next: &Topology| !cluster.given_up_by(next).is_empty();
        !skipping.is_empty() && (others.iter().all(is_end) || others.iter().all(is_loss))
    }

    /// The obstacle of a loss that another attempt has asked for.
    pub(super) fn unwanted_loss(&self, cluster: &Cluster, adopted: &Bytes) -> Option<Obstacle> {
        let lost = &cluster.given_up_by(&Topology::decode(adopted).ok()?) - &self.given_up;
        let unheard = self.proposal.unheard().iter().map(|voter| NodeId(*voter));
        let mut away = members_away(cluster);
        away.extend(unheard.filter(|voter| !cluster.is_lost(*voter)));
        (!lost.is_empty() && !planted(Mutant::StaleVoteAdopted)).then_some(Obstacle::UnwantedLoss { lost, away })
    }

    /// Replaces a topology that has an obstacle, and returns the replacement. `None` if the attempt must wait.
    ///
    /// A member that is away may have adopted the replaced topology, so an operator must have declared all such members lost. The
    /// replacement skips epochs. Otherwise a voter that has lost its disk could relearn the replaced topology, and force it on the others.
    pub(super) fn overrule(&mut self, control: &mut Control<'_>) -> Option<Bytes> {
        let replacement = match self.obstacle.as_ref()? {
            // No member has acted on the loss, even if a majority has accepted it. So the same ring is enough.
            Obstacle::UnwantedLoss { away, .. } if away.is_empty() => {
                let same = control.cluster.topology()?.next_epoch();
                encode(&outranking(control, same))
            }
            Obstacle::UnwantedLoss { away, .. } if away.is_subset(&self.given_up) => self.raise_own(control)?,
            Obstacle::LastCopies(_) if self.may_overrule_end => self.raise_own(control)?,
            Obstacle::UnwantedLoss { .. } | Obstacle::LastCopies(_) => return None,
        };
        self.obstacle = None;
        self.proposal.overrule(replacement.clone());
        Some(replacement)
    }

    /// Lets the attempt's own topology outrank all votes. `None` if it keeps a member that is away, or most voters cannot be reached.
    fn raise_own(&mut self, control: &mut Control<'_>) -> Option<Bytes> {
        let own = Topology::decode(&self.topology).ok()?;
        let cluster = &*control.cluster;
        let away = members_away(cluster);
        // `own` may have members that the present ring lacks.
        let answers = |member: &NodeId| cluster.is_reachable(*member) && !away.contains(member);
        if !cluster.reaches_majority_of_voters() || !own.members().iter().all(answers) {
            return None;
        }
        self.topology = encode(&outranking(control, own));
        Some(self.topology.clone())
    }
}

pub(super) fn encode(topology: &Topology) -> Bytes {
    stored::encoded(|out| topology.encode(out)).into()
}

/// The members that do not answer in this epoch: they cannot be reached, or know a later one.
pub(super) fn members_away(cluster: &Cluster) -> BTreeSet<NodeId> {
    let is_ahead = |member| {
        cluster
            .advertised_now(member)
            .is_some_and(|said| said.epoch > cluster.epoch())
    };
    let mut members = cluster.topology().map(Topology::members).unwrap_or_default();
    members.retain(|member| !cluster.is_reachable(*member) || is_ahead(*member));
    members
}

/// The answer to a request that will never be decided, because its member has returned.
pub(super) fn refusal_after_return(cluster: &Cluster, returned: NodeId) -> Failure {
    busy(&format!(
        "{} is back, or may be, so this request has not given it up; if it is down after all, try again",
        cluster.name_of(returned)
    ))
}

/// Lets a topology outrank all that lost nodes may have decided instead.
pub(super) fn outranking(control: &mut Control<'_>, topology: Topology) -> Topology {
    topology.skipping(control.cluster.epoch(), &control.cluster.rivals(), control.rng.random())
}

/// Why an attempt ends without a decision. The change may still be decided.
pub(super) fn undecided(cluster: &Cluster, attempt: &Attempt) -> Failure {
    // A refusal says that nothing has changed. That is unknown once a voter may have accepted the request.
    let may_refuse = !attempt.is_offered && attempt.withdrawn.is_none();
    if let Some(obstacle) = attempt.obstacle.as_ref().filter(|_| may_refuse) {
        return busy(&format!(
            "this request cannot be decided yet: {}",
            obstacle.explain(cluster)
        ));
    }
    let (voters, forgetful) = (cluster.voters(), &attempt.forgetful);
    let (present, absent): (Vec<NodeId>, Vec<NodeId>) = voters.iter().partition(|voter| cluster.is_reachable(**voter));
    let able = present.iter().filter(|voter| !forgetful.contains(voter)).count();
    if may_refuse && !forgetful.is_empty() && able <= voters.len() / 2 && !absent.is_empty() {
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
