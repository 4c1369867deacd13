//! Brings a request about keys of a strong bucket to the leader of their group. It waits for elections, and follows the leader, until its deadline.
//!
//! **The rule.** A write is sent again only if the leader has said that it will never take effect, or if it has an idempotency key. The client hears
//! that nothing was written only if that is certain for all attempts.

use std::time::Duration;

use annulus_causality::{ConflictPolicy, Instant};
use annulus_coordinator::{
    Action, Answer, BucketConfig, Failure, Found, KeyRequest, Line, LineResult, Outcome, Reply, Spread, Transacted,
    Transaction, Written,
};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Ask, Message, Told, Wish};
use annulus_ring::{Group, NodeId, Placement};
use annulus_sorting::Order as _;

use super::{Behaviour, Requests};
use crate::cluster::Cluster;
use crate::data::strong::{Asker, unknown};
use crate::data::{Context, DataPath};
use crate::requester::{Requester, TaskId};
use crate::task::{Task, work_of};

/// The first pause after a refusal. Each one is twice as long, up to [`LONGEST_PAUSE`]. News of another leader ends it.
const FIRST_PAUSE: Duration = Duration::from_millis(2);
const LONGEST_PAUSE: Duration = Duration::from_millis(200);
/// A request that may be repeated is sent again after this time, because its answer may be lost.
pub(super) const ASK_AGAIN: Duration = Duration::from_millis(1500);

#[derive(Debug)]
pub(super) struct StrongWork {
    transaction: Transaction,
    form: Form,
    group: Group,
    /// The node whose answer is awaited, and the number of that attempt.
    asked: Option<(NodeId, u64)>,
    /// Whether an attempt without an answer may have written.
    may_have_written: bool,
    /// Why the last node has refused, and how many have.
    refusal: Option<String>,
    refusals: u32,
}

/// What the client has asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Transaction,
    Key,
    StaleKey,
}

impl StrongWork {
    fn may_repeat(&self) -> bool {
        !self.transaction.writes() || self.transaction.idempotency.is_some()
    }

    /// The awaited answer may never come.
    fn give_up_attempt(&mut self) {
        self.may_have_written |=
            self.asked.take().is_some() && self.transaction.writes() && !planted(Mutant::LostAttemptForgotten);
    }
}

impl Behaviour for Task<StrongWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.asked.is_some_and(|(node, _)| node == peer)
    }

    fn on_peer_lost(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>, _: NodeId) {
        data.requests.ask_leader(cx, self);
    }

    fn on_timer(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>) {
        data.requests.ask_leader(cx, self);
    }

    fn only_reads(&self) -> bool {
        !self.work.transaction.writes()
    }

    fn is_strong(&self) -> bool {
        true
    }
}

impl Requests {
    pub(super) fn try_strong_key(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        config: &BucketConfig,
        request: KeyRequest,
    ) -> Result<(), Failure> {
        let form = if request.options.is_stale && !request.operation.writes() {
            Form::StaleKey
        } else {
            Form::Key
        };
        let transaction = Transaction {
            bucket: request.bucket.clone(),
            timeout: request.options.timeout,
            idempotency: request.idempotency.as_deref().copied(),
            lines: vec![Line::of(request)?],
        };
        self.try_strong(cx, requester, config.placement, transaction, form)
    }

    pub(crate) fn start_transaction(&mut self, cx: &mut Context<'_>, requester: Requester, transaction: Transaction) {
        let placement = cx.catalog.bucket_config(cx.cluster, &transaction.bucket).placement;
        let started = self.check_admission(cx.cluster, cx.store).and_then(|()| {
            if !placement.is_strong() {
                let detail = format!("bucket {} is not strong; only one that is declared with \"consistency\":\"strong\" has atomic batches", transaction.bucket);
                return Err(Failure::Invalid { parameter: "atomic", detail });
            }
            transaction.check()?;
            self.try_strong(cx, requester, placement, transaction, Form::Transaction)
        });
        if let Err(failure) = started {
            self.reply(cx, requester, Err(failure));
        }
    }

    fn try_strong(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        placement: Placement,
        transaction: Transaction,
        form: Form,
    ) -> Result<(), Failure> {
        debug_assert!(placement.is_strong(), "only strong buckets have leaders");
        let cluster = cx.cluster;
        cluster.formed()?;
        if transaction.writes() {
            cx.catalog.links().check_no_standby(&transaction.bucket)?;
        }
        cx.catalog.check_has_keys(&transaction.bucket)?;
        let deadline = cluster.now() + transaction.timeout.unwrap_or(cluster.settings().timeout);
        // Meanwhile its client may have sent it through another node, and that answer may be forgotten.
        if let (Some(since), Some(idempotency)) = (cluster.time.paused_since(), transaction.idempotency)
            && since + idempotency.lifetime <= deadline
        {
            let reason =
                "it was paused for about as long as the answer to this request is remembered; try again".to_owned();
            return Err(Failure::NotReady { reason });
        }
        let group = Group::of(placement, &transaction.bucket, &transaction.lines[0].key);
        let work = StrongWork {
            transaction,
            form,
            group,
            asked: None,
            may_have_written: false,
            refusal: None,
            refusals: 0,
        };
        let id = self.begin_task(cx.outbox, requester, "transaction");
        self.ask_leader(cx, Task::new(cluster, id, requester, deadline, work));
        Ok(())
    }

    /// Gives up the last attempt, and makes another one if that is safe.
    fn ask_leader(&mut self, cx: &mut Context<'_>, mut task: Box<Task<StrongWork>>) {
        let (cluster, work) = (cx.cluster, &mut task.work);
        if let Some((node, _)) = work.asked {
            work.refusal = Some(format!(
                "{} leads the key, and has not got the answers of a majority in time, or cannot be reached",
                cluster.name_of(node)
            ));
            work.refusals += 1;
        }
        work.give_up_attempt();
        let (group, bucket) = (work.group, &work.transaction.bucket);
        let node = match work.form {
            Form::StaleKey => nearest_copy(cluster, group, work.refusals),
            Form::Key | Form::Transaction => self.groups.leader_of(cluster, group),
        };
        if cx.catalog.bucket_config(cluster, bucket).placement != group.placement {
            let reason = format!("bucket {bucket} has just got another declaration; try again");
            return self.end_strong(cx, *task, Err(Failure::NotReady { reason }));
        }
        let is_hopeless = node.is_none() && self.groups.is_hopeless(cluster, group);
        if task.deadline <= cluster.now() || is_hopeless || (work.may_have_written && !work.may_repeat()) {
            let refusal = work.refusal.take().filter(|_| node.is_some() || work.may_have_written);
            let detail = refusal.unwrap_or_else(|| self.groups.why_no_leader(cluster, group));
            let failure = Failure::NoLeader {
                detail,
                outcome: Outcome::None,
            };
            return self.end_strong(cx, *task, Err(failure));
        }
        let Some(node) = node else {
            return self.tasks.keep_until(cluster.now() + LONGEST_PAUSE, task);
        };
        let wish = match work.form {
            Form::StaleKey => Wish::Stale {
                bucket: bucket.clone(),
                key: work.transaction.lines[0].key.clone(),
            },
            Form::Key | Form::Transaction => Wish::Transaction(work.transaction.clone()),
        };
        work.asked = Some((
            node,
            self.ask(cx, node, (task.id, task.deadline), group.placement, wish),
        ));
        let again = if work.may_repeat() {
            cluster.now() + ASK_AGAIN
        } else {
            task.deadline
        };
        self.tasks.keep_until(again, task);
    }

    /// Asks a node, which may be this one. Returns the number of the attempt.
    pub(super) fn ask(
        &mut self,
        cx: &mut Context<'_>,
        node: NodeId,
        (request, deadline): (TaskId, Instant),
        placement: Placement,
        wish: Wish,
    ) -> u64 {
        let cluster = cx.cluster;
        self.last_attempt += 1;
        let attempt = (cluster.incarnation(), self.last_attempt);
        let declared = cx.catalog.declared_version(wish.bucket());
        let ask = Ask {
            request,
            attempt,
            deadline,
            placement,
            declared,
            seal: cx.catalog.seal_of(wish.bucket()),
            wish,
        };
        if node == cluster.me() {
            self.groups.on_ask(cx, node, ask);
        } else {
            cx.outbox.counters.forwards += 1;
            let deadline = cluster.deadline_for_peer(node, deadline);
            cx.outbox.send(node, Message::Ask(Box::new(Ask { deadline, ..ask })));
        }
        self.last_attempt
    }

    /// Ends a round of the groups, and passes their answers on. Requests that wait for a leader go on if there is a new one.
    pub(crate) fn finish_groups(&mut self, cx: &mut Context<'_>) {
        self.groups.finish(cx);
        while let Some((Asker { node, task, attempt }, told)) = self.groups.next_answer() {
            if node == cx.cluster.me() {
                self.on_told(cx, node, (task, attempt), told);
            } else {
                // Too many large answers at once would overflow the connection, and none of them would arrive.
                let told = match &told {
                    Told::Transacted(done) => cx
                        .outbox
                        .read_memory
                        .admit_answer(done)
                        .map_or_else(Told::Failed, |()| told),
                    _ => told,
                };
                let message = Message::Told {
                    request: task,
                    attempt,
                    told,
                };
                cx.outbox.send(node, message);
            }
        }
        if self.groups.take_leaders_changed() {
            self.follow_leaders(cx);
        }
    }

    fn follow_leaders(&mut self, cx: &mut Context<'_>) {
        let has_new_leader = |work: &StrongWork| {
            let leader = self
                .groups
                .leader_of(cx.cluster, work.group)
                .filter(|_| work.form != Form::StaleKey);
            leader.is_some_and(|leader| work.asked.is_none_or(|(asked, _)| asked != leader && work.may_repeat()))
        };
        let waiting: Vec<TaskId> = self
            .tasks
            .matching(|task| work_of(task).is_some_and(has_new_leader))
            .collect();
        for id in waiting {
            if let Some(task) = self.tasks.take(id) {
                self.ask_leader(cx, task);
            }
        }
    }

    pub(crate) fn on_told(&mut self, cx: &mut Context<'_>, from: NodeId, (id, attempt): (TaskId, u64), told: Told) {
        let Some(mut task) = self.tasks.take::<StrongWork>(id) else {
            return self.on_surveyed(cx, from, (id, attempt), told);
        };
        let (now, work) = (cx.cluster.now(), &mut task.work);
        let is_awaited = work.asked == Some((from, attempt));
        let reason = match told {
            Told::Transacted(transacted) if transacted.results.len() == work.transaction.lines.len() => {
                let reply = check_absent_keys(cx, work, &transacted).map(|()| answer_of(cx, work, transacted));
                return self.reply(cx, task.requester, reply);
            }
            // These are remembered like a success, so they hold for all attempts.
            Told::Failed(
                failure @ (Failure::LineFailed { .. } | Failure::LimitReached { .. } | Failure::IdempotencyKeyReused),
            ) => {
                work.may_have_written = false;
                return self.end_strong(cx, *task, Err(failure));
            }
            Told::Failed(failure) if is_awaited && failure.outcome() == Outcome::None => {
                return self.end_strong(cx, *task, Err(failure));
            }
            Told::Failed(_) if is_awaited => return self.ask_leader(cx, task),
            Told::Later(reason) if is_awaited => reason,
            _ => {
                let again = if work.may_repeat() || work.asked.is_none() {
                    now + LONGEST_PAUSE
                } else {
                    task.deadline
                };
                return self.tasks.keep_until(again, task);
            }
        };
        (work.asked, work.refusal) = (None, Some(reason));
        let pause = FIRST_PAUSE
            .saturating_mul(1 << work.refusals.min(10))
            .min(LONGEST_PAUSE);
        work.refusals += 1;
        self.tasks.keep_until(now + pause, task);
    }

    /// Replies with a failure of the last attempt, unless an earlier one may have written.
    fn end_strong(&mut self, cx: &mut Context<'_>, task: Task<StrongWork>, reply: Reply) {
        let reply = reply.map_err(|failure| match failure {
            _ if task.work.may_have_written => unknown(&failure.to_string()),
            Failure::LineFailed { revision, .. } if task.work.form == Form::Key => Failure::ConditionFailed {
                etag: revision.map(u128::from),
                region: None,
            },
            _ => failure,
        });
        self.reply(cx, task.requester, reply);
    }
}

/// The owners take turns after each refusal, the nearest one first.
fn nearest_copy(cluster: &Cluster, group: Group, refusals: u32) -> Option<NodeId> {
    let mut owners = cluster.ring.owners_of_group(group).to_vec();
    owners.retain(|owner| cluster.is_reachable(*owner));
    owners.order_by_key(|owner| {
        (
            *owner != cluster.me(),
            cluster.round_trip_to(cluster.region_of(*owner)),
            cluster.ring.distance_to(*owner),
        )
    });
    owners.get((refusals as usize).checked_rem(owners.len())?).copied()
}

fn check_absent_keys(cx: &Context<'_>, work: &StrongWork, transacted: &Transacted) -> Result<(), Failure> {
    let has_absent = (transacted.results.iter()).any(|result| !matches!(result, LineResult::Found(..)));
    if has_absent && !work.transaction.writes() {
        cx.catalog.check_knows_absent_keys(&work.transaction.bucket)?;
    }
    Ok(())
}

/// The answer in the form that the client expects.
fn answer_of(cx: &Context<'_>, work: &StrongWork, mut transacted: Transacted) -> Answer {
    if work.form == Form::Transaction {
        return Answer::Transacted(Box::new(transacted));
    }
    let n = u8::try_from(cx.cluster.ring.owners_of_group(work.group).len()).unwrap_or(u8::MAX);
    let answered = if work.form == Form::StaleKey { 1 } else { n / 2 + 1 };
    debug_assert_eq!(transacted.results.len(), 1, "a request for a key has one line");
    let result = transacted.results.pop();
    if work.transaction.lines[0].action != Action::Get {
        return Answer::Written(Written {
            token: String::new(),
            answered,
            n,
            fallbacks: 0,
            unconfirmed: 0,
            count: match result {
                Some(LineResult::Counted(count)) => Some(count),
                _ => None,
            },
            revision: transacted.revision,
            seen: None,
            spread: Spread::Majority,
            region: None,
        });
    }
    let bucket = &work.transaction.bucket;
    let config = cx.catalog.bucket_config(cx.cluster, bucket);
    let is_counter = config.conflicts == ConflictPolicy::Counter;
    let versions = match result {
        Some(LineResult::Found(version)) => vec![*version],
        _ => Vec::new(),
    };
    Answer::Found(Found {
        etag: versions
            .first()
            .and_then(|version| version.revision)
            .map_or(0, |revision| u128::from(revision.get())),
        parts: if is_counter { versions.clone() } else { Vec::new() },
        is_counter,
        versions,
        token: String::new(),
        answered,
        unconfirmed: 0,
        n,
        seen: None,
        spread: Spread::Majority,
        region: None,
        behind: None,
    })
}
