//! Forwards requests to the node that coordinates the key, and fails over to the next owner if that one is slow or fails.
//!
//! All attempts of a request carry the same ID, so a coordinator recognises a retry. A forwarded write has the same dot
//! in all attempts, so it stays one write even if several coordinators begin it. An operation on a counter, set or map
//! has no dot yet. It does not fail over if a coordinator may have begun it.

use std::time::Duration;

use annulus_causality::{CausalContext, Dot, Instant, Timestamp};
use annulus_coordinator::{Answer, Counted, Failure, KeyRequest, Operation, Outcome, Reply};
use annulus_protocol::{Message, PeerForward, RequestId, WriteIdentity};
use annulus_ring::{Layout, NodeId, PartitionId};

use crate::cluster::Cluster;
use crate::cluster::regions::longest_round_trip;
use crate::data::request::attempts::{Attempts, is_refusal, wrote_nothing};
use crate::data::request::forwarded::ForwardedWrite;
use crate::data::request::options::Expiry;
use crate::data::request::write::stamp_write;
use crate::data::request::{Behaviour, Requests};
use crate::data::store::Store;
use crate::data::{Context, DataPath};
use crate::outbox::recorder::FORWARD;
use crate::requester::{Requester, TaskId};
use crate::task::{Task, timed_out, work_of};

#[derive(Debug)]
struct ForwardWork {
    request: KeyRequest,
    /// The dot, timestamp and expiry of a write. `None` for other requests.
    identity: Option<Box<WriteIdentity>>,
    /// The version of the bucket's declaration that decided all this.
    declared: u64,
    partition: PartitionId,
    /// The nodes that can be asked to coordinate. The next one is last.
    candidates: Vec<NodeId>,
    attempts: Attempts,
    /// When the request fails over to the next candidate.
    failover_at: Instant,
    /// The incarnation of this node when the request came. It is part of the request's ID.
    incarnation: u64,
    /// The number of owners. Only error messages use this and `required`.
    n: u8,
    required: u8,
    /// Whose answers the coordinator may wait for.
    counted: Counted,
}

/// A forwarded write whose client was told that the outcome is unknown. A late answer still shows whether the write used its dot.
#[derive(Debug)]
pub(crate) struct Unresolved {
    partition: PartitionId,
    dot: Dot,
    attempts: Attempts,
}

/// The number of unresolved writes to remember. Beyond that, the oldest is forgotten. If it never happened, its dot
/// leaves a gap in the clocks.
const MAX_UNRESOLVED: usize = 1024;

/// A region counts as at most this far away when a coordinator there is given more time.
const FARTHEST: Duration = Duration::from_millis(500);

impl ForwardWork {
    fn lose(&mut self, node: NodeId) {
        self.attempts.lose(node);
        // The node is asked again if it comes back and no other candidate is left. It recognises the request by its ID.
        self.candidates.insert(0, node);
    }

    /// Whether the reply says that nothing was written, although another coordinator may have written.
    fn may_be_wrong(&self, reply: &Reply) -> bool {
        self.outcome() == Outcome::Unknown && wrote_nothing(reply)
    }

    /// Whether a coordinator has done nothing for lack of a quorum, although the remaining candidates would make one. It may still be connecting to them.
    fn has_quorum_elsewhere(&self, reply: &Reply, is_reachable: impl Fn(NodeId) -> bool) -> bool {
        let Err(Failure::QuorumUnreachable { required, .. }) = reply else {
            return false;
        };
        let reachable = self.candidates.iter().filter(|&&node| is_reachable(node)).count();
        self.attempts.are_resolved() && !self.attempts.may_have_written() && reachable >= usize::from(*required).max(1)
    }

    /// Whether the request is a DELETE.
    fn deletes(&self) -> bool {
        matches!(self.request.operation, Operation::Write { value: None, .. })
    }

    /// Whether the request must not be begun twice, because each coordinator would add its own result.
    fn must_not_begin_twice(&self) -> bool {
        matches!(self.request.operation, Operation::Change { .. })
    }

    /// Whether the request must not be begun again. Then only the nodes that were asked before may be asked for its result.
    fn may_only_ask_again(&self) -> bool {
        self.must_not_begin_twice() && !self.attempts.are_resolved()
    }

    /// Whether no answer can come any more: no asked node remembers the request, and no other node may be asked.
    fn is_forgotten(&self) -> bool {
        let may_return = |node: &NodeId| self.attempts.have_lost(*node);
        self.may_only_ask_again() && !self.attempts.any_pending() && !self.candidates.iter().any(may_return)
    }

    /// The index of the next candidate to ask.
    fn next(&self, is_reachable: impl Fn(NodeId) -> bool) -> Option<usize> {
        let may_be_asked = |node| !self.may_only_ask_again() || self.attempts.have_lost(node);
        self.candidates
            .iter()
            .rposition(|&node| is_reachable(node) && may_be_asked(node))
    }

    fn outcome(&self) -> Outcome {
        if self.attempts.are_resolved() || !self.request.operation.writes() {
            Outcome::None
        } else {
            Outcome::Unknown
        }
    }

    fn unreachable(&self) -> Failure {
        Failure::QuorumUnreachable {
            required: self.required,
            answered: 0,
            n: self.n,
            outcome: self.outcome(),
        }
    }
}

impl Behaviour for Task<ForwardWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.attempts.awaits(peer)
    }

    /// The peer may have begun the request.
    fn on_peer_lost(mut self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>, peer: NodeId) {
        let was_last = self.work.attempts.last_pending() == Some(peer);
        self.work.lose(peer);
        if was_last {
            data.requests.forward_to_next(cx, self)
        } else {
            data.requests.await_others(cx, self)
        }
    }

    /// The coordinator is slow, so the request fails over to the next owner. At the deadline the request ends.
    fn on_timer(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>) {
        let work = &self.work;
        if cx.cluster.now() < self.deadline {
            cx.outbox.counters.failovers += u64::from(!work.candidates.is_empty());
            cx.store.late.add(cx.cluster, work.attempts.last_pending().into_iter());
            return data.requests.forward_to_next(cx, self);
        }
        let failure = timed_out(work.required, 0, work.outcome());
        data.requests.end_forward(cx, self, Err(failure));
    }

    /// This node has coordinated an attempt itself.
    fn on_reply(self: Box<Self>, requests: &mut Requests, cx: &mut Context<'_>, attempt: usize, reply: Reply) {
        requests.on_attempt_answered(cx, self, cx.cluster.me(), attempt as u32, Some(reply));
    }

    fn on_divided(&mut self, layout: &Layout) {
        let ForwardWork { request, partition, .. } = &mut self.work;
        *partition = layout
            .address(request.bucket.clone(), request.key.clone(), partition.placement)
            .partition;
    }

    fn dots(&self) -> CausalContext {
        self.work.identity.iter().map(|identity| identity.dot).collect()
    }
}

/// A request that this node is about to forward.
#[derive(Debug)]
pub(crate) struct NewForward {
    pub(crate) request: KeyRequest,
    /// Only for a write.
    pub(crate) identity: Option<Box<WriteIdentity>>,
    pub(crate) partition: PartitionId,
    /// In order of preference.
    pub(crate) candidates: Vec<NodeId>,
    pub(crate) n: u8,
    pub(crate) required: u8,
    pub(crate) counted: Counted,
    pub(crate) deadline: Instant,
}

impl Requests {
    pub(super) fn start_forward(&mut self, cx: &mut Context<'_>, requester: Requester, forward: NewForward) {
        let NewForward {
            request,
            identity,
            partition,
            mut candidates,
            n,
            required,
            counted,
            deadline,
        } = forward;
        debug_assert!(identity.is_none() || request.operation.writes(), "a read has no dot");
        candidates.reverse();
        let work = ForwardWork {
            declared: cx.catalog.declared_version(&request.bucket),
            request,
            identity,
            partition,
            candidates,
            attempts: Attempts::default(),
            failover_at: deadline,
            incarnation: cx.cluster.incarnation(),
            n,
            required,
            counted,
        };
        let id = self.begin_task(cx.outbox, requester, FORWARD);
        let task = Task::new(cx.cluster, id, requester, deadline, work);
        cx.outbox.counters.forwards += 1;
        self.forward_to_next(cx, task);
    }

    /// Forwards the request to the next candidate that can be reached. If there is none, asks the last node again, because its answer
    /// may be lost. If that is impossible too, the request fails as soon as no answer can come any more.
    fn forward_to_next(&mut self, cx: &mut Context<'_>, mut task: Box<Task<ForwardWork>>) {
        let cluster = cx.cluster;
        let now = cluster.time.clocks();
        let work = &mut task.work;
        let (id, deadline) = (task.id, task.deadline);
        work.failover_at = deadline;
        let index = work.next(|node| cluster.is_reachable(node));
        let may_only_ask_again = work.may_only_ask_again();
        let last_one = || work.attempts.last_pending().filter(|&node| node != cluster.me());
        let Some(next) = index.map(|index| work.candidates[index]).or_else(last_one) else {
            if work.attempts.are_resolved() || work.is_forgotten() {
                let failure = work.unreachable();
                return self.end_forward(cx, task, Err(failure));
            }
            // A node may still answer, or come back and be asked again.
            return self.tasks.keep(task);
        };
        index.map(|index| work.candidates.remove(index));
        let was_asked = || work.attempts.have_lost(next) || work.attempts.awaits(next);
        debug_assert!(!may_only_ask_again || was_asked(), "an operation is begun once");
        let attempt = work.attempts.add(next);
        if next == cluster.me() {
            let request = work.request.clone();
            let forwarded = forwarded_write(work.identity.clone(), attempt);
            self.tasks.keep(task);
            let requester = Requester::Task(id, attempt as usize);
            return match self.check_admission(cluster, cx.store) {
                Ok(()) => self.coordinate_forwarded(cx, requester, request, forwarded, deadline),
                Err(failure) => self.reply(cx, requester, Err(failure)),
            };
        }
        let failover_at = if work.must_not_begin_twice() {
            deadline
        } else {
            // The coordinator may ask owners in other regions, first what there is and then to store the write.
            let distance = longest_round_trip(cluster, next, work.partition, work.counted).min(FARTHEST);
            deadline.min(now.monotonic + self.latency.failover_after(next) + 3 * distance)
        };
        let start_by = if may_only_ask_again {
            // This has already passed. So a node that does not remember the request will not begin it.
            Instant::ZERO
        } else {
            cluster.deadline_for_peer(next, failover_at)
        };
        work.failover_at = failover_at;
        let message = Message::Forward(Box::new(PeerForward {
            id: RequestId {
                origin: cluster.me(),
                incarnation: work.incarnation,
                number: id,
            },
            attempt,
            start_by,
            deadline: cluster.deadline_for_peer(next, deadline),
            identity: work.identity.clone(),
            request: work.request.clone(),
            declared: work.declared,
            is_explained: cx.outbox.recorder.is_traced(id),
        }));
        cx.outbox.send(next, message);
        self.tasks.keep_until(failover_at, task);
    }

    /// A node has answered an attempt. `None` means that the attempt came too late and was not begun.
    pub(crate) fn on_forwarded(
        &mut self,
        cx: &mut Context<'_>,
        id: TaskId,
        from: NodeId,
        attempt: u32,
        reply: Option<Reply>,
    ) {
        match self.tasks.take(id) {
            Some(task) => self.on_attempt_answered(cx, task, from, attempt, reply),
            None => self.on_late_answer(cx.store, id, from, attempt, &reply),
        }
    }

    fn on_attempt_answered(
        &mut self,
        cx: &mut Context<'_>,
        mut task: Box<Task<ForwardWork>>,
        from: NodeId,
        attempt: u32,
        reply: Option<Reply>,
    ) {
        let work = &mut task.work;
        let was_last = work.attempts.last_pending() == Some(from);
        work.attempts.resolve(from, attempt, &reply);
        if let Some(Err(Failure::StampBehind { latest })) = &reply
            && (work.attempts.are_resolved() || work.deletes())
        {
            return self.restamp(cx, task, from, *latest);
        }
        let is_outdated = work.declared < cx.catalog.declared_version(&work.request.bucket);
        if is_outdated && work.attempts.are_resolved() && reply.as_ref().is_some_and(is_refusal) {
            return self.begin_again(cx, *task);
        }
        let others = !work.candidates.is_empty() || work.attempts.any_pending();
        match reply {
            Some(reply) if work.has_quorum_elsewhere(&reply, |node| cx.cluster.is_reachable(node)) => {
                self.forward_to_next(cx, task);
            }
            Some(reply) if !(work.may_be_wrong(&reply) || others && is_refusal(&reply)) => {
                self.latency.observe(from, task.started, cx.cluster.now());
                self.end_forward(cx, task, reply);
            }
            Some(reply) if !is_refusal(&reply) && !work.attempts.any_pending() => {
                let failure = work.unreachable();
                self.end_forward(cx, task, Err(failure));
            }
            Some(reply) if !is_refusal(&reply) => {
                // Other nodes that were asked may still report that they have written. Asking more nodes would not help.
                work.candidates.clear();
                self.await_others(cx, task);
            }
            _ if was_last && !work.attempts.awaits(from) => self.forward_to_next(cx, task),
            _ => self.await_others(cx, task),
        }
    }

    /// Creates the identity of a write that this node forwards. It stays the same in all attempts.
    pub(super) fn new_identity(
        &mut self,
        cluster: &Cluster,
        store: &mut Store,
        partition: PartitionId,
        expiry: Option<Expiry>,
    ) -> WriteIdentity {
        let (modified, expires) = stamp_write(cluster, store, expiry);
        WriteIdentity {
            placement: partition.placement,
            divisions: store.divisions(cluster),
            dot: store.replica.next_dot(partition, cluster.actor()),
            modified,
            expires,
            unused: self.unused.get(&partition).cloned().unwrap_or_default(),
        }
    }

    /// A later declaration of the bucket has arrived, and no node has begun the request. So it begins again, with the new options.
    fn begin_again(&mut self, cx: &mut Context<'_>, task: Task<ForwardWork>) {
        let work = task.work;
        if let Some(identity) = work.identity.as_deref() {
            self.note_unused(cx.store, work.partition, identity.dot);
        }
        let mut request = work.request;
        request.options.timeout = Some(task.deadline.saturating_duration_since(cx.cluster.now()));
        self.start_key(cx, task.requester, request);
    }

    /// Gives the write a new dot and a timestamp later than `latest`, and forwards it again. The coordinator has refused the old
    /// timestamp because it knows a later write.
    ///
    /// No node has begun the write if it stores a value. A node may have begun a delete. That is safe, because a delete
    /// adds no version and can have two dots. The new attempt also brings the first dot to the owners. So a coordinator
    /// that is still busy with the first attempt finds that dot, and does not delete later values.
    fn restamp(
        &mut self,
        cx: &mut Context<'_>,
        mut task: Box<Task<ForwardWork>>,
        coordinator: NodeId,
        latest: Timestamp,
    ) {
        let can_follow = cx.store.stamps.observe(cx.cluster, latest).is_ok();
        let work = &mut task.work;
        debug_assert!(work.deletes() || work.attempts.are_resolved(), "a value has one dot");
        if work.deletes() && !can_follow {
            let failure = work.unreachable();
            return self.end_forward(cx, task, Err(failure));
        }
        let partition = work.partition;
        work.candidates.push(coordinator);
        if work.attempts.are_resolved() {
            work.attempts = Attempts::default();
        }
        if !can_follow {
            // This node's clock cannot advance that far. Coordinators refuse the timestamp of a value only in the first
            // attempt, so number the next one as the second. Both versions stay as siblings.
            work.attempts.last_number = FIRST_ATTEMPT;
        }
        if let Some(identity) = work.identity.as_deref_mut() {
            let dot = identity.dot;
            self.note_unused(cx.store, partition, dot);
            let lifetime = |expires: u64| Duration::from_millis(expires.saturating_sub(identity.modified.millis));
            let expiry = match work.request.options.expires {
                Some(time) => Some(Expiry::At(time)),
                None => identity.expires.map(lifetime).map(Expiry::After),
            };
            *identity = self.new_identity(cx.cluster, cx.store, partition, expiry);
        }
        cx.outbox.counters.stamped_anew += 1;
        task.id = self.begin_task(cx.outbox, task.requester, FORWARD);
        self.forward_to_next(cx, task);
    }

    /// Replies, and keeps track of the write's dot. If the write never happened, a later write brings the unused dot to the
    /// owners. Otherwise it would leave a gap in their clocks until this incarnation is closed.
    fn end_forward(&mut self, cx: &mut Context<'_>, mut task: Box<Task<ForwardWork>>, reply: Reply) {
        let work = &mut task.work;
        if let Some(WriteIdentity { dot, unused, .. }) = work.identity.as_deref() {
            if reply.is_ok() {
                self.forget_unused(work.partition, unused);
            } else if work.attempts.may_have_written() {
                // The dot may be in use, whatever other nodes answer later.
            } else if !work.attempts.are_resolved() {
                let unresolved = Unresolved {
                    partition: work.partition,
                    dot: *dot,
                    attempts: std::mem::take(&mut work.attempts),
                };
                self.unresolved.insert(task.id, unresolved);
                if self.unresolved.len() > MAX_UNRESOLVED {
                    self.unresolved.pop_first();
                }
            } else if wrote_nothing(&reply) {
                self.note_unused(cx.store, work.partition, *dot);
            }
        }
        if let Ok(Answer::Found(found)) = &reply {
            // The client's next write through this node must be later than what it is shown.
            for version in &found.versions {
                _ = cx.store.stamps.observe(cx.cluster, version.modified);
            }
        }
        match reply {
            Err(Failure::Contended { token, latest }) if !work.request.operation.is_conditional() => {
                self.write_again(cx, (task.requester, task.deadline), task.work.request, (token, latest));
            }
            reply => self.reply(cx, task.requester, reply),
        }
    }

    /// Forgets unused dots that a write has brought to the owners.
    fn forget_unused(&mut self, partition: PartitionId, brought: &CausalContext) {
        if let Some(unused) = self.unused.get_mut(&partition) {
            *unused = unused.difference(brought);
            if unused.is_empty() {
                self.unused.remove(&partition);
            }
        }
    }

    /// Handles an answer that comes after the client's reply. Once all nodes have said that they did not write, the dot is unused.
    fn on_late_answer(&mut self, store: &Store, id: TaskId, from: NodeId, attempt: u32, reply: &Option<Reply>) {
        let Some(unresolved) = self.unresolved.get_mut(&id) else {
            return;
        };
        unresolved.attempts.resolve(from, attempt, reply);
        let is_written = unresolved.attempts.may_have_written();
        if !is_written && !unresolved.attempts.are_resolved() {
            return;
        }
        let (partition, dot) = (unresolved.partition, unresolved.dot);
        self.unresolved.remove(&id);
        if !is_written {
            self.note_unused(store, partition, dot);
        }
    }

    /// If the partition has been divided since, none of its parts has used the dot.
    fn note_unused(&mut self, store: &Store, partition: PartitionId, dot: Dot) {
        for part in store.replica.layout().parts_of(partition) {
            self.unused.entry(part).or_default().insert(dot);
        }
    }

    /// Waits for the other pending attempts. If there is none, asks the next node.
    fn await_others(&mut self, cx: &mut Context<'_>, task: Box<Task<ForwardWork>>) {
        if task.work.attempts.any_pending() {
            self.tasks.keep_until(task.work.failover_at, task);
        } else {
            self.forward_to_next(cx, task);
        }
    }

    /// `peer` can be reached again. Forwards to it the requests that were waiting for a node.
    pub(crate) fn forward_waiting_to(&mut self, cx: &mut Context<'_>, peer: NodeId) {
        let waits = |work: &ForwardWork| !work.attempts.any_pending() && work.candidates.contains(&peer);
        let waiting: Vec<_> = self.tasks.matching(|task| work_of(task).is_some_and(waits)).collect();
        for id in waiting {
            if let Some(task) = self.tasks.take(id) {
                self.forward_to_next(cx, task);
            }
        }
    }
}

/// The number of a request's first attempt. See [`ForwardedWrite::is_first`].
const FIRST_ATTEMPT: u32 = 1;

pub(super) fn forwarded_write(identity: Option<Box<WriteIdentity>>, attempt: u32) -> Option<Box<ForwardedWrite>> {
    identity.map(|identity| {
        Box::new(ForwardedWrite {
            identity: *identity,
            is_first: attempt == FIRST_ATTEMPT,
        })
    })
}
