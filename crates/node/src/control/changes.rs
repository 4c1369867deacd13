//! Takes clients' changes of the metadata through the log.
//!
//! A [`Wish`] plans a command from this node's metadata. If another decision overtakes that command, the wish plans again. The client is answered when
//! all nodes that can be reached have stored the decision, so its next request finds it at any of them.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Debug;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{Answer, Failure, ListRequest, Outcome, Reply};
use annulus_membership::Edition;
use annulus_metadata::{Command, Fate, Update};
use annulus_protocol::Message;
use annulus_ring::{NodeId, Topology};

use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::log::founding::on_recover;
use crate::control::log::{command, on_propose};
use crate::data::request::failure_of_lost_task;
use crate::requester::{Requester, TaskId};

/// A change gets at least this long, however short the timeout of requests is.
const LEAST_PATIENCE: Duration = Duration::from_secs(4);
/// A change ends so long before its time is over, or its client would give up first.
const ANSWER_BEFORE: Duration = Duration::from_millis(500);
/// Pause before a wish that waits is asked again, and before a recovery is sent again.
const RETRY: Duration = Duration::from_millis(100);
/// A leader gets a command again after this time, because it may have been lost.
const RESEND: Duration = Duration::from_secs(1);
/// So long a decision waits for nodes with slow disks, once most voters have stored it.
const SPREAD: Duration = Duration::from_secs(2);
/// The most commands of this node that may be undecided. The metadata remembers many more decisions than that.
const MAX_PROPOSED: usize = 16;

/// What a client wants to change.
pub(crate) trait Wish: Debug + Send {
    /// Works out what to do next, from the present metadata. The answer may be dropped, and the question repeated.
    fn next(&mut self, control: &mut Control<'_>, news: News) -> Result<Next, Failure>;

    /// Whether it may begin a new generation if there is no leader.
    fn is_recovery(&self) -> bool {
        false
    }

    /// The refusal if nothing can be decided.
    fn without_leader(&self, detail: String) -> Failure {
        let outcome = Outcome::None;
        Failure::NoLeader { detail, outcome }
    }
}

/// What has come of a wish's last step.
#[derive(Debug)]
pub(crate) enum News {
    /// It has just begun, has waited, or was overtaken.
    Nothing,
    /// Its command is decided, with this index. These nodes have stored that.
    Decided(u64, BTreeSet<NodeId>),
    Listed(Reply),
}

/// A wish's next step.
#[derive(Debug)]
pub(crate) enum Next {
    Propose(Vec<Update>),
    List(ListRequest),
    /// Asks again in a moment. If the time is over, the client gets this reply.
    Wait(Reply),
    Answer(Answer),
}

/// The changes in progress, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct Changes(VecDeque<Change>);

#[derive(Debug)]
struct Change {
    id: TaskId,
    requester: Requester,
    deadline: Instant,
    wish: Box<dyn Wish>,
    step: Step,
    /// The nodes that have not stored its last decision.
    unreached: Vec<String>,
    /// Whether it may answer from this node's metadata: a command of it was decided, or no client relies on the answer.
    is_current: bool,
}

#[derive(Debug)]
enum Step {
    Planning(News),
    Waiting { until: Instant, reply: Reply },
    Listing,
    Proposed { command: Command, sent: Option<Sent> },
    Spreading { edition: Edition, since: Instant },
}

#[derive(Clone, Copy, Debug)]
struct Sent {
    /// The leader and its term. `None` if it was sent as a recovery.
    to: Option<(NodeId, u64)>,
    at: Instant,
}

impl Changes {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// How long a change may take.
pub(super) fn patience(cluster: &Cluster) -> Duration {
    cluster.settings().timeout.max(LEAST_PATIENCE) - ANSWER_BEFORE
}

pub(crate) fn begin(control: &mut Control<'_>, requester: Requester, wish: impl Wish + 'static) {
    let change = Change {
        id: control.begin_task(requester, "change"),
        requester,
        deadline: control.cluster.now() + patience(control.cluster),
        wish: Box::new(wish),
        step: Step::Planning(News::Nothing),
        unreached: Vec::new(),
        is_current: !matches!(requester, Requester::Client(..)),
    };
    control.log.changes.0.push_back(change);
    control.log.has_work = true;
}

pub(super) fn on_listed(control: &mut Control<'_>, id: TaskId, reply: Reply) {
    if let Some(change) = control.log.changes.0.iter_mut().find(|change| change.id == id) {
        debug_assert!(matches!(change.step, Step::Listing), "a change lists once at a time");
        change.step = Step::Planning(News::Listed(reply));
        control.log.has_work = true;
    }
}

/// Goes on with all changes that no longer wait.
pub(super) fn resume(control: &mut Control<'_>) {
    let mut changes = std::mem::take(&mut control.log.changes.0);
    let is_proposed = |change: &Change| matches!(change.step, Step::Proposed { .. });
    let mut proposed = changes.iter().filter(|change| is_proposed(change)).count();
    changes.retain_mut(|change| {
        proposed -= usize::from(is_proposed(change));
        let reply = change.advance(control, proposed < MAX_PROPOSED);
        proposed += usize::from(reply.is_none() && is_proposed(change));
        reply.map(|reply| control.reply(change.requester, reply)).is_none()
    });
    debug_assert!(
        control.log.changes.is_empty(),
        "replies are queued, so no change begins meanwhile"
    );
    control.log.changes.0 = changes;
}

/// Ends all changes, because the disk has failed.
pub(super) fn end_all(control: &mut Control<'_>) {
    for change in std::mem::take(&mut control.log.changes.0) {
        if let Some(failure) = failure_of_lost_task(control.cluster, control.store, false) {
            control.reply(change.requester, Err(failure));
        }
    }
}

impl Change {
    /// Takes all steps that are due. Returns the reply if it has ended.
    fn advance(&mut self, control: &mut Control<'_>, has_room: bool) -> Option<Reply> {
        let now = control.cluster.now();
        let is_over = self.deadline <= now;
        loop {
            self.step = match &mut self.step {
                Step::Planning(News::Nothing) | Step::Listing if is_over => return Some(Err(too_late(Outcome::None))),
                Step::Planning(News::Nothing) if !has_room => return None,
                Step::Planning(news) => {
                    let news = std::mem::replace(news, News::Nothing);
                    match self.plan(control, news) {
                        Ok(Next::Answer(answer)) => return Some(Ok(self.with_unreached(answer))),
                        Err(failure) => return Some(Err(failure)),
                        Ok(Next::Wait(reply)) => Step::Waiting {
                            until: now + RETRY,
                            reply,
                        },
                        Ok(Next::List(list)) => {
                            control.start_list(Requester::Declaration(self.id), list);
                            Step::Listing
                        }
                        Ok(Next::Propose(updates)) => Step::Proposed {
                            command: command(control, Some(control.cluster.me()), updates),
                            sent: None,
                        },
                    }
                }
                Step::Waiting { until, reply } if self.deadline <= now.max(*until) => return Some(reply.clone()),
                Step::Waiting { until, .. } if *until <= now => Step::Planning(News::Nothing),
                Step::Waiting { .. } | Step::Listing => return None,
                Step::Proposed { command, sent } => match control.catalog.metadata().fate(command) {
                    Fate::Decided(_) if command.updates.is_empty() && !self.is_current => {
                        self.is_current = true;
                        Step::Planning(News::Nothing)
                    }
                    Fate::Decided(edition) => Step::Spreading { edition, since: now },
                    Fate::Overtaken => Step::Planning(News::Nothing),
                    Fate::Open if !is_over => {
                        send(control, command, self.wish.is_recovery(), sent);
                        return None;
                    }
                    _ if sent.is_some() && !command.updates.is_empty() => return Some(Err(too_late(Outcome::Unknown))),
                    _ => return Some(Err(self.wish.without_leader(control.cluster.why_undecided()))),
                },
                Step::Spreading { edition, since } => {
                    let cluster = &*control.cluster;
                    let (stored, behind): (BTreeSet<NodeId>, BTreeSet<NodeId>) = cluster
                        .reachable_nodes()
                        .partition(|node| cluster.has_stored(*node, *edition));
                    let has_majority = 2 * cluster
                        .ring
                        .voters()
                        .iter()
                        .filter(|voter| stored.contains(voter))
                        .count()
                        > cluster.ring.voters().len();
                    if !behind.is_empty() && !is_over && !(has_majority && *since + SPREAD <= now) {
                        return None;
                    }
                    // A new generation keeps only applied decisions, so at least two nodes must have applied this one.
                    if !has_majority && stored.len() < 2 && cluster.ring.voters().len() > 1 {
                        return Some(Err(too_late(Outcome::Unknown)));
                    }
                    (self.unreached, self.is_current) = (cluster.names_outside(&stored), true);
                    Step::Planning(News::Decided(edition.index, stored))
                }
            };
        }
    }

    /// Adds the unreached nodes to a client's answer about a bucket or a link. Answers about accounts and removed links have them already.
    fn with_unreached(&mut self, answer: Answer) -> Answer {
        let unreached = std::mem::take(&mut self.unreached);
        let is_plain = matches!(answer, Answer::Bucket(_) | Answer::Dropped | Answer::Link(_));
        if unreached.is_empty() || !is_plain || !matches!(self.requester, Requester::Client(..)) {
            return answer;
        }
        let answer = Box::new(answer);
        Answer::Unconfirmed { answer, unreached }
    }

    /// Asks the wish for its next step. An answer without a decision could come from outdated metadata, so an empty command goes through the log first.
    fn plan(&mut self, control: &mut Control<'_>, news: News) -> Result<Next, Failure> {
        let is_first = matches!(news, News::Nothing);
        let next = self.wish.next(control, news);
        let is_malformed = matches!(next, Err(Failure::Invalid { .. }));
        if !is_first || is_malformed || self.wish.is_recovery() || control.cluster.topology().is_none() {
            return next;
        }
        match next {
            Ok(Next::Answer(_)) | Err(_) if self.is_current => next,
            _ if !self.is_current && !control.cluster.may_decide() => {
                Err(self.wish.without_leader(control.cluster.why_undecided()))
            }
            Ok(Next::Answer(_)) | Err(_) => Ok(Next::Propose(Vec::new())),
            _ => next,
        }
    }
}

/// Sends a command to the leader, unless that has just got it. Without a leader, a recovery goes to all members that remain.
fn send(control: &mut Control<'_>, command: &Command, is_recovery: bool, sent: &mut Option<Sent>) {
    debug_assert_eq!(
        command.by,
        Some(control.cluster.me()),
        "the proposer is told when its decision is durable"
    );
    let (to, now, me) = (control.cluster.leader(), control.cluster.now(), control.cluster.me());
    let pause = if to.is_some() { RESEND } else { RETRY };
    if sent.is_some_and(|sent| sent.to == to && now < sent.at + pause) {
        return;
    }
    let remaining = || command.ring().map(Topology::members).unwrap_or_default();
    match to {
        Some((leader, _)) if leader == me => on_propose(control, command.encode()),
        Some((leader, _)) => control.outbox.send(leader, Message::Propose(command.encode())),
        None if is_recovery && remaining().iter().all(|member| control.cluster.is_reachable(*member)) => {
            for member in remaining() {
                if member == me {
                    on_recover(control, command.encode());
                } else {
                    control.outbox.send(member, Message::Recover(command.encode()));
                }
            }
        }
        None => return,
    }
    *sent = Some(Sent { to, at: now });
}

fn too_late(outcome: Outcome) -> Failure {
    let detail = match outcome {
        Outcome::None => "other changes or slow nodes have kept this change from being decided in time; try again",
        Outcome::Unknown => "the voters have not confirmed this change in time; it may still take effect",
    };
    Failure::NoLeader {
        detail: detail.to_owned(),
        outcome,
    }
}
