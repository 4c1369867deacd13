//! Changes the ring. Any node may propose the next [`Topology`], and a majority of the voters decides.
//!
//! A client's request begins a change. From then on, the voters propose the next stage as soon as all members have stored the
//! present one and finished their work in it.

mod attempt;
mod awaited;
mod backoff;
mod founding;
mod machines;
mod moving;
mod pin;
mod placing;
pub(crate) mod plan;
mod rename;
mod same_ring;
pub(crate) mod view;

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_api as api;
use annulus_causality::Instant;
use annulus_consensus::{Ballot, Progress, Proposal, Relearning};
use annulus_coordinator::{Answer, Failure};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{BallotStep, Message};
use annulus_ring::{NodeId, Topology};
use annulus_sorting::Gather as _;
use bytes::Bytes;
use rand::RngExt;

use self::attempt::{Attempt, Next, Obstacle, Wish, Withdrawn, encode, outranking, refusal_after_return, undecided};
use self::awaited::awaited;
use self::backoff::Backoff;
use self::plan::plan_change;
use self::view::change_view;
use crate::cluster::Cluster;
use crate::cluster::votes::{DueAnswer, answer_of};
use crate::control::Control;
use crate::control::declaring::Declaring;
use crate::control::topology::{advertise, on_decided};
use crate::data::store::durable::Completion;
use crate::requester::Requester;

/// How long to go on with a proposal after its client was told that there was no decision.
const FINISH: Duration = Duration::from_secs(30);
/// The first reachable voter proposes the next stage at once. If there is still no decision, the second one proposes it after this
/// time, the third one after twice this time, and so on.
const TURN: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct RingChanges {
    attempt: Option<Attempt>,
    relearning: Option<RelearningVotes>,
    /// The highest ballot round that this node has seen or used.
    highest_round: u64,
    backoff: Backoff,
    /// The epoch in which all members have finished their work, and when this node noticed it.
    done: Option<(u64, Instant)>,
    /// Declarations of buckets that wait for the end of a change.
    placing: Vec<Declaring>,
    /// The epoch in which `placing` was last tried.
    placed_in: u64,
    /// Cancellations whose clients wait until the new owners have given their copies back.
    cancelling: Vec<Cancelling>,
}

/// The client is answered when the change has ended, so that it can begin another one. If that takes too long, it learns what the change waits for.
#[derive(Debug)]
struct Cancelling {
    requester: Requester,
    id: u64,
    deadline: Instant,
}

impl RingChanges {
    /// Whether this node can make a proposal for a client.
    fn is_free(&self) -> bool {
        self.attempt
            .as_ref()
            .is_none_or(|attempt| matches!(attempt.wish, Wish::Finish))
    }

    /// Begins the change that a client asks for.
    pub(crate) fn begin(&mut self, control: &mut Control<'_>, requester: Requester, spec: &api::RingChange) {
        // Without the lost nodes, the voters may never decide what this node has proposed before.
        let is_advancing = matches!(&self.attempt, Some(attempt) if matches!(attempt.wish, Wish::Advance(_)));
        let planned = plan_change(control, spec).and_then(|planned| {
            let is_put_off = planted(Mutant::RecoveryPutOff) && spec.recover && self.attempt.is_some();
            if (self.is_free() || is_advancing || spec.recover) && !is_put_off {
                Ok(planned)
            } else {
                Err(just_changing())
            }
        });
        let (topology, view) = match planned {
            Ok(planned) => planned,
            Err(failure) => return control.reply(requester, Err(failure)),
        };
        if spec.recover {
            self.abandon(control);
        }
        match check_voters(control.cluster) {
            Ok(()) if spec.recover && spec.lost.is_empty() => {
                self.propose(control, Wish::Recover(requester, Box::new(view)), &topology)
            }
            // This must outrank a recovery that a lost node has decided, but never announced.
            Ok(()) if spec.recover => {
                let topology = outranking(control, topology);
                self.propose(control, Wish::Recover(requester, Box::new(view)), &topology);
            }
            Err(_) if spec.recover => decide_alone(control, requester, topology, view),
            Ok(()) => self.propose(control, Wish::Begin(requester, Box::new(view)), &topology),
            Err(failure) => control.reply(requester, Err(failure)),
        }
    }

    /// Ends this node's proposal. A client that waits for it is told that there was no decision.
    fn abandon(&mut self, control: &mut Control<'_>) {
        let Some(attempt) = self.attempt.take() else { return };
        let failure = undecided(control.cluster, &attempt);
        attempt.wish.fail(control, failure);
    }

    /// Cancels a change for a client.
    pub(crate) fn cancel(&mut self, control: &mut Control<'_>, requester: Requester, id: &str) {
        if matches!(&self.attempt, Some(attempt) if !matches!(attempt.wish, Wish::Advance(_) | Wish::Finish)) {
            return control.reply(requester, Err(just_changing()));
        }
        let change = control.cluster.topology().and_then(Topology::change);
        let is_current = change.is_some_and(|change| change.id.to_string() == id);
        if is_current && control.cluster.topology().is_some_and(Topology::has_taken_effect) {
            let detail =
                format!("change {id} moves no data, and has taken effect; to undo it, make the opposite change");
            return control.reply(requester, Err(Failure::RingConflict { detail }));
        }
        let next = control
            .cluster
            .topology()
            .filter(|_| is_current)
            .and_then(Topology::cancel);
        let followed_by = next.as_ref().and_then(Topology::change);
        if let Some(change) = change
            && followed_by.is_some_and(|next| next.id != change.id)
        {
            let lost = control.cluster.names_of(&change.lost);
            let detail = format!(
                "this change cannot be cancelled: other nodes may have the only copies of writes for {lost}, which was declared lost; when \
                 the change has settled, use `annulus ring add` to get {lost} back"
            );
            return control.reply(requester, Err(Failure::RingConflict { detail }));
        }
        match (next, change_view(control.cluster, control.store, id)) {
            (Some(topology), Some(_)) => {
                if let Err(failure) = check_voters(control.cluster) {
                    return control.reply(requester, Err(failure));
                }
                let id = change.map_or(0, |change| change.id);
                self.propose(control, Wish::Cancel(requester, id), &topology);
            }
            // It has ended, or is being cancelled already.
            (None, Some(view)) if view.state != "settled" => {
                control.reply(requester, Ok(Answer::RingChange(view)));
            }
            (None, Some(_)) => {
                let detail = format!("change {id} has settled; to undo it, make the opposite change");
                control.reply(requester, Err(Failure::RingConflict { detail }));
            }
            (_, None) => control.reply(requester, Err(Failure::NoSuchRingChange { id: id.to_owned() })),
        }
    }

    /// Ends this node's proposal if it gives up a member that has returned. Otherwise the next silence of that member would let it pass.
    ///
    /// If voters may have accepted it, they must decide to keep the present ring. Only then can the client be told that nothing has changed.
    fn withdraw_if_outdated(&mut self, control: &mut Control<'_>) {
        let attempt = self
            .attempt
            .as_ref()
            .filter(|_| !planted(Mutant::ReturnedMemberGivenUp));
        let Some(returned) = attempt.and_then(|attempt| attempt.returned_member(control.cluster)) else {
            return;
        };
        let Some(outdated) = self.attempt.take() else { return };
        let Some(same) = control
            .cluster
            .topology()
            .map(Topology::next_epoch)
            .filter(|_| outdated.is_offered)
        else {
            return outdated
                .wish
                .fail(control, refusal_after_return(control.cluster, returned));
        };
        let wish = match outdated.wish {
            Wish::Recover(requester, view) => Wish::Begin(requester, view),
            wish => wish,
        };
        let topology = outdated.topology;
        self.attempt = Some(Attempt {
            may_overrule_end: false,
            withdrawn: Some(Withdrawn { returned, topology }),
            deadline: outdated.deadline,
            ..Attempt::new(control, wish, &same)
        });
        self.begin_ballot(control);
    }

    fn propose(&mut self, control: &mut Control<'_>, wish: Wish, topology: &Topology) {
        if wish.yields_to_fork(control.cluster) {
            return;
        }
        // A client has time for only a few ballots, so it does not inherit the waits of this node's own steps.
        if !matches!(wish, Wish::Advance(_)) {
            self.backoff = Backoff::default();
        }
        self.attempt = Some(Attempt::new(control, wish, topology));
        self.begin_ballot(control);
    }

    fn next_ballot(&mut self, control: &mut Control<'_>) -> Ballot {
        self.backoff.note_ballot(control.cluster.epoch() + 1);
        self.highest_round += 1;
        Ballot {
            round: self.highest_round,
            nonce: control.rng.random(),
        }
    }

    fn begin_ballot(&mut self, control: &mut Control<'_>) {
        let ballot = self.next_ballot(control);
        let voters = control.cluster.voters();
        let Some(attempt) = &mut self.attempt else { return };
        // Two proposers that outbid each other must not try again at the same time.
        let pause = self.backoff.patience(control) + self.backoff.max_jitter().mul_f64(control.rng.random());
        attempt.retry_at = control.cluster.now() + pause;
        attempt.proposal = Proposal::new(
            ballot,
            voters.iter().map(|voter| voter.0).gather(),
            attempt.topology.clone(),
        );
        let epoch = attempt.epoch;
        self.ask(control, &voters, epoch, ballot, &BallotStep::Prepare);
    }

    /// Asks the voters to accept a topology, unless it is the next stage and a member is no longer ready for that. A new owner may have lost
    /// its disk, and need the old owners' copies.
    fn offer(&mut self, control: &mut Control<'_>, topology: Bytes) {
        let Some(attempt) = &mut self.attempt else { return };
        let topology = attempt.choose_topology(control.cluster, topology);
        self.attempt.take_if(|attempt| {
            let is_next_stage = matches!(attempt.wish, Wish::Advance(Next::Stage)) && attempt.topology == topology;
            (is_next_stage && !is_stage_done(control)) || attempt.wish.yields_to_fork(control.cluster)
        });
        let Some(attempt) = &mut self.attempt else { return };
        attempt.obstacle =
            Obstacle::last_copies(control, &topology).or_else(|| attempt.unwanted_loss(control.cluster, &topology));
        let topology = if attempt.obstacle.is_none() {
            Some(topology)
        } else {
            attempt.overrule(control)
        };
        let Some(topology) = topology else {
            // No client waits for this step, so log the reason.
            if let (Wish::Advance(Next::Stage | Next::Generation), Some(obstacle)) = (&attempt.wish, &attempt.obstacle)
            {
                let text = format!(
                    "The ring cannot go on to its next epoch: {}.",
                    obstacle.explain(control.cluster)
                );
                control.outbox.warn_once("obstacle", text);
            }
            return;
        };
        // For a loss, any offer counts: another proposer's topology may give up the same members.
        attempt.is_offered |= topology == attempt.topology || !attempt.given_up.is_empty();
        let (epoch, ballot) = (attempt.epoch, attempt.proposal.ballot());
        let voters = attempt.proposal.voters().iter().map(|voter| NodeId(*voter)).gather();
        self.ask(control, &voters, epoch, ballot, &BallotStep::Accept { topology });
    }

    fn ask(
        &mut self,
        control: &mut Control<'_>,
        voters: &BTreeSet<NodeId>,
        epoch: u64,
        ballot: Ballot,
        step: &BallotStep,
    ) {
        for &voter in voters {
            if voter == control.cluster.me() {
                self.on_question(control, voter, epoch, ballot, step.clone());
            } else {
                let step = step.clone();
                control.outbox.send(voter, Message::Ballot { epoch, ballot, step });
            }
        }
    }

    /// Answers a question of a proposer, or of a voter that has forgotten its votes.
    fn on_question(&mut self, control: &mut Control<'_>, from: NodeId, epoch: u64, ballot: Ballot, step: BallotStep) {
        self.highest_round = self.highest_round.max(ballot.round);
        if !control.cluster.must_relearn(epoch) {
            if control.store.failure().is_none()
                && let Some(number) = control
                    .cluster
                    .vote(control.store, control.outbox, from, epoch, ballot, step)
            {
                control.store.after_sync(Completion::Voted { number });
            }
            return;
        }
        let step = BallotStep::Forgotten;
        if from == control.cluster.me() {
            self.on_ballot(control, from, epoch, ballot, step)
        } else {
            control.outbox.send(from, Message::Ballot { epoch, ballot, step })
        }
    }

    /// If this node has forgotten its votes, asks the other voters for what they know. It does so before a vote is needed, because later
    /// more voters may have lost their disks.
    fn relearn(&mut self, control: &mut Control<'_>) {
        let cluster = &*control.cluster;
        let (epoch, now) = (cluster.epoch() + 1, cluster.now());
        let is_asking = |votes: &RelearningVotes| votes.epoch == epoch && now < votes.retry_at;
        if !cluster.must_relearn(epoch) || self.relearning.as_ref().is_some_and(is_asking) {
            return;
        }
        let voters = cluster.voters();
        let ids = voters.iter().map(|voter| voter.0).gather();
        // This ballot must be later than all that this node has promised and forgotten. Other rounds count up by 1 from the latest known
        // one, so the present time is ahead of them.
        self.highest_round = self.highest_round.max(cluster.wall_millis());
        let me = cluster.me();
        let ballot = self.next_ballot(control);
        let Some(relearning) = Relearning::new(ballot, &ids, me.0) else {
            return control
                .cluster
                .relearn_votes(control.store, epoch, annulus_consensus::Vote::default(), false);
        };
        self.relearning = Some(RelearningVotes {
            epoch,
            relearning,
            retry_at: now + self.backoff.patience(control),
        });
        for voter in voters.into_iter().filter(|voter| *voter != me) {
            let step = BallotStep::Prepare;
            control.outbox.send(voter, Message::Ballot { epoch, ballot, step });
        }
    }

    pub(crate) fn on_ballot(
        &mut self,
        control: &mut Control<'_>,
        from: NodeId,
        epoch: u64,
        ballot: Ballot,
        step: BallotStep,
    ) {
        if matches!(step, BallotStep::Prepare | BallotStep::Accept { .. }) {
            return self.on_question(control, from, epoch, ballot, step);
        }
        if let BallotStep::Refused { promised } = step {
            self.highest_round = self.highest_round.max(promised.round);
            self.backoff.note_setback(epoch);
        }
        if let BallotStep::Promised {
            accepted: Some((_, topology)),
        } = &step
        {
            control.cluster.note_rival(control.store, epoch, topology);
        }
        let answer = answer_of(step);
        if let Some(votes) = &mut self.relearning
            && (votes.epoch, votes.relearning.ballot()) == (epoch, ballot)
        {
            let vote = match answer {
                Some(answer) => votes.relearning.on_answer(from.0, answer),
                None => votes.relearning.on_forgotten(from.0),
            };
            if let Some(vote) = vote {
                let is_undecided = vote.accepted.is_none() && votes.relearning.knows_decisions();
                self.relearning = None;
                control.cluster.relearn_votes(control.store, epoch, vote, is_undecided);
            }
            return;
        }
        let is_awaited = |attempt: &&mut Attempt| (attempt.epoch, attempt.proposal.ballot()) == (epoch, ballot);
        let Some(attempt) = self.attempt.as_mut().filter(is_awaited) else {
            // The answer came too late.
            return self.backoff.note_setback(epoch);
        };
        let Some(answer) = answer else {
            attempt.forgetful.insert(from);
            return;
        };
        match attempt.on_answer(control.cluster, from, answer) {
            Progress::Waiting => {}
            Progress::Accept(topology) => self.offer(control, topology),
            Progress::Outbid(promised) => self.highest_round = self.highest_round.max(promised.round),
            Progress::Decided(topology) => {
                attempt.obstacle = Obstacle::last_copies(control, &topology);
                // The proposer of a later ballot takes this node's promise as proof that it has not acted on a loss.
                let has_promised_later = !attempt.given_up.is_empty() && control.cluster.has_promised_after(ballot);
                if attempt.obstacle.is_none() && !has_promised_later {
                    on_decided(control, &topology);
                }
            }
        }
    }

    /// A vote of this node is durable, so its proposer may hear of it.
    pub(crate) fn on_voted(&mut self, control: &mut Control<'_>, number: u64) {
        let Some(DueAnswer {
            to,
            epoch,
            ballot,
            step,
        }) = control.cluster.take_due_answer(number)
        else {
            return;
        };
        if to == control.cluster.me() {
            self.on_ballot(control, to, epoch, ballot, step)
        } else {
            control.outbox.send(to, Message::Ballot { epoch, ballot, step })
        }
    }

    /// Goes on with proposals and declarations that no longer wait. Called after each input.
    pub(super) fn resume(&mut self, control: &mut Control<'_>) {
        if self.attempt.is_none() && self.cancelling.is_empty() && self.placing.is_empty() && control.resumed.is_empty()
        {
            return;
        }
        self.end_if_decided(control);
        self.withdraw_if_outdated(control);
        self.answer_cancellations(control);
        self.place_released(control);
        if self.attempt.is_none() && self.placed_in != control.cluster.epoch() {
            self.place_waiting(control);
        }
        while let Some(declaring) = control.resumed.pop_front() {
            self.declare(control, declaring);
        }
    }

    fn answer_cancellations(&mut self, control: &mut Control<'_>) {
        let topology = control.cluster.topology().filter(|topology| topology.gives_back());
        let awaited = topology.and_then(Topology::change).map(|change| change.id);
        let now = control.cluster.now();
        let is_due = |waiting: &mut Cancelling| awaited != Some(waiting.id) || waiting.deadline <= now;
        for Cancelling { requester, id, .. } in self.cancelling.extract_if(.., is_due) {
            let id = id.to_string();
            let view = change_view(control.cluster, control.store, &id);
            control.reply(
                requester,
                view.map(Answer::RingChange).ok_or(Failure::NoSuchRingChange { id }),
            );
        }
    }

    /// Ends this node's proposal if its epoch has been decided, and replies to the client.
    fn end_if_decided(&mut self, control: &mut Control<'_>) {
        let is_decided = |attempt: &mut Attempt| attempt.epoch <= control.cluster.epoch();
        let Some(attempt) = self.attempt.take_if(is_decided) else {
            return;
        };
        let asked = attempt
            .withdrawn
            .as_ref()
            .map_or(&attempt.topology, |withdrawn| &withdrawn.topology);
        let is_mine = has_decided(control.cluster, attempt.epoch, asked);
        match attempt.wish {
            Wish::Advance(_) | Wish::Finish => {}
            Wish::Place(placing) => {
                self.place(control, *placing);
                self.place_waiting(control);
            }
            Wish::Begin(requester, mut view) | Wish::Recover(requester, mut view) => {
                let reply = if is_mine {
                    let change = control.cluster.topology().and_then(Topology::change);
                    let id = change.map_or(attempt.epoch, |change| change.id).to_string();
                    // Accepting a loss moves nothing, so it has no progress to ask for.
                    view.id = change_view(control.cluster, control.store, &id).map(|status| status.id);
                    Ok(Answer::RingPlan(*view))
                } else if let Some(withdrawn) = attempt.withdrawn {
                    Err(refusal_after_return(control.cluster, withdrawn.returned))
                } else {
                    Err(busy(
                        "the voters have decided something else; make a new plan when no change is running",
                    ))
                };
                control.reply(requester, reply);
            }
            Wish::Cancel(requester, id) => {
                // The change entered its next stage instead. Cancel it there.
                let still_runs = |topology: &&Topology| topology.change().is_some_and(|change| change.id == id);
                let running = control.cluster.topology().filter(still_runs);
                match running.and_then(Topology::cancel).filter(|_| !is_mine) {
                    Some(topology) => self.propose(control, Wish::Cancel(requester, id), &topology),
                    None if running.is_some_and(Topology::gives_back) => self.cancelling.push(Cancelling {
                        requester,
                        id,
                        deadline: attempt.deadline,
                    }),
                    None => self.cancel(control, requester, &id.to_string()),
                }
            }
        }
    }

    /// Runs once a second. Tells peers how far this node is, repeats proposals without a decision, and proposes the next stage.
    pub(crate) fn round(&mut self, control: &mut Control<'_>) {
        control.cluster.note_absent();
        advertise(control);
        self.relearn(control);
        self.withdraw_if_outdated(control);
        let now = control.cluster.now();
        if let Some(attempt) = self.attempt.take_if(|attempt| attempt.is_over(now)) {
            let failure = undecided(control.cluster, &attempt);
            match (attempt.wish, Topology::decode(&attempt.topology)) {
                (Wish::Recover(requester, view), Ok(topology)) => {
                    decide_alone(control, requester, topology, *view);
                }
                (Wish::Place(placing), _) => {
                    control.reply(placing.requester, Err(failure));
                }
                (Wish::Begin(requester, _) | Wish::Recover(requester, _) | Wish::Cancel(requester, _), _) => {
                    control.reply(requester, Err(failure));
                    // If an obstacle has kept the proposal from the voters, there is nothing to finish.
                    self.attempt = (attempt.obstacle.is_none() || attempt.is_offered).then(|| Attempt {
                        wish: Wish::Finish,
                        deadline: now + FINISH,
                        ..attempt
                    });
                }
                (Wish::Advance(_) | Wish::Finish, _) => {}
            }
        }
        self.retry(control);
        self.skip_past_rivals(control);
        self.place_waiting(control);
        if self.attempt.is_none()
            && let Some(next) = control.cluster.generation_to_begin()
        {
            self.propose(control, Wish::Advance(Next::Generation), &next);
        }
        self.advance_if_done(control);
        self.void_stale_vote(control);
    }

    /// Proposes the next stage of a change if all members have finished their work, and it is this node's turn.
    pub(super) fn advance_if_done(&mut self, control: &mut Control<'_>) {
        let now = control.cluster.now();
        if self.attempt.is_some() || !control.cluster.is_ring_changing() || !is_stage_done(control) {
            return;
        }
        let epoch = control.cluster.epoch();
        let since = match self.done {
            Some((done, since)) if done == epoch => since,
            _ => now,
        };
        self.done = Some((epoch, since));
        let voters = control.cluster.voters();
        let turn = voters
            .iter()
            .filter(|voter| control.cluster.is_reachable(**voter))
            .position(|voter| *voter == control.cluster.me());
        let is_due = |turn: usize| since + TURN * u32::try_from(turn).unwrap_or(u32::MAX) <= now;
        if turn.is_some_and(is_due)
            && let Some(next) = control.cluster.topology().and_then(Topology::advance)
        {
            self.propose(control, Wish::Advance(Next::Stage), &next);
        }
    }

    /// Goes on with this node's proposal if the voters have not decided.
    fn retry(&mut self, control: &mut Control<'_>) {
        let now = control.cluster.now();
        let Some(attempt) = self.attempt.as_mut().filter(|attempt| attempt.retry_at <= now) else {
            return;
        };
        if let Progress::Accept(topology) = attempt.proposal.stop_waiting() {
            attempt.retry_at = now + self.backoff.patience(control);
            return self.offer(control, topology);
        }
        self.begin_ballot(control);
    }
}

fn is_stage_done(control: &Control<'_>) -> bool {
    awaited(control.cluster, control.store).is_empty() || planted(Mutant::StageTooEarly)
}

/// Begins a change without the voters, because most of them are lost.
fn decide_alone(control: &mut Control<'_>, requester: Requester, topology: Topology, mut view: api::RingPlan) {
    let topology = outranking(control, topology);
    on_decided(control, &encode(&topology));
    view.id = topology.change().map(|change| change.id.to_string());
    control.reply(requester, Ok(Answer::RingPlan(view)));
}

fn busy(detail: &str) -> Failure {
    Failure::RingConflict {
        detail: detail.to_owned(),
    }
}

fn just_changing() -> Failure {
    busy("another change is just beginning or ending; try again in a moment")
}

/// The attempt to replace forgotten votes.
#[derive(Debug)]
pub(crate) struct RelearningVotes {
    pub(crate) epoch: u64,
    pub(crate) relearning: Relearning<Bytes>,
    /// When to ask again.
    pub(crate) retry_at: Instant,
}

/// Refuses a change at once if fewer than a majority of the voters can be reached.
fn check_voters(cluster: &Cluster) -> Result<(), Failure> {
    if cluster.reaches_majority_of_voters() {
        return Ok(());
    }
    let voters = cluster.voters();
    let (present, absent): (Vec<NodeId>, Vec<NodeId>) = voters.iter().partition(|voter| cluster.is_reachable(**voter));
    Err(busy(&format!(
        "a majority of the {} voters must agree, and this node reaches only {}; start {}, or repair the network; only if their machines \
         are lost for good, use `annulus ring recover`",
        voters.len(),
        present.len(),
        cluster.names_of(&absent)
    )))
}

/// Whether this topology was decided for `epoch`, and not another one.
fn has_decided(cluster: &Cluster, epoch: u64, encoded: &Bytes) -> bool {
    let Some(topology) = cluster.topology() else {
        return false;
    };
    let is_current = encode(topology) == encoded;
    if is_current || topology.epoch() == epoch {
        return is_current;
    }
    // The cluster is in a later epoch: it has gone on, or a rival has skipped epochs. So look for all that was asked.
    let Ok(asked) = Topology::decode(encoded) else {
        return false;
    };
    let has_change = asked.change().zip(topology.change()).is_some_and(|(asked, change)| {
        asked.id == change.id && asked.next == change.next && asked.lost.is_subset(&change.lost)
    });
    let has_groups = asked.groups().iter().all(|(group, asked)| {
        let founded = topology.groups().get(group);
        founded.is_none_or(|founded| founded.generation >= asked.generation)
    });
    has_change && has_groups
}
