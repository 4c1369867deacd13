//! The requests in progress. Each task has a number, a deadline and at most one timer.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::Instant;
use annulus_coordinator::EventKind;
use annulus_protocol::RequestId;
use annulus_ring::{NodeId, Partitions};

use crate::core::Core;
use crate::feeds::page::ChangesWork;
use crate::inspect::SurveyWork;
use crate::io::ClientId;
use crate::request::bucket::DeclareWork;
use crate::request::forward::ForwardWork;
use crate::request::list::ListWork;
use crate::request::list_buckets::BucketsWork;
use crate::request::read::ReadWork;
use crate::request::write::WriteWork;

/// The number of a task. Its messages carry it as their request number.
pub(crate) type TaskId = u64;

/// The first number has 48 random bits. They prevent collisions between incarnations, and take at most seven bytes on the wire.
pub(crate) const FIRST_NUMBER_MASK: u64 = (1 << 48) - 1;

/// Who gets the reply to a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Requester {
    /// A client of this node, and when its request arrived.
    Client(ClientId, Instant),
    /// The node that forwarded the request, with the number of its attempt, and when that arrived.
    Peer(RequestId, u32, Instant),
    /// Another task of this node. The second number tells the task which of its requests was answered.
    Task(TaskId, usize),
    /// A link to another cluster that this node runs, with the number of its request.
    Link(u64),
}

impl Requester {
    /// The node that the client reached. `me` is this one.
    pub(crate) fn reached(self, me: NodeId) -> NodeId {
        match self {
            Requester::Peer(id, ..) => id.origin,
            Requester::Client(..) | Requester::Task(..) | Requester::Link(_) => me,
        }
    }

    /// Its number in the recorder. Clients, peers and tasks have separate ranges, so a peer cannot choose the number of a task.
    pub(crate) fn number(self) -> u64 {
        match self {
            Requester::Client(id, _) => 1 << 52 | id.0,
            Requester::Peer(id, ..) => 1 << 51 | id.number & FIRST_NUMBER_MASK,
            Requester::Link(number) => 1 << 50 | number,
            Requester::Task(id, _) => id,
        }
    }

    /// When the request arrived. `None` if it is this node's own.
    pub(crate) fn since(self) -> Option<Instant> {
        match self {
            Requester::Client(_, since) | Requester::Peer(_, _, since) => Some(since),
            Requester::Task(..) | Requester::Link(_) => None,
        }
    }
}

#[derive(Debug)]
pub(crate) struct Task {
    pub(crate) requester: Requester,
    pub(crate) started: Instant,
    pub(crate) deadline: Instant,
    pub(crate) work: Work,
    /// The reply was sent. The task may continue to collect answers.
    pub(crate) replied: bool,
    timer: Option<Instant>,
}

impl Task {
    pub(crate) fn new(requester: Requester, started: Instant, deadline: Instant, work: Work) -> Task {
        Task {
            requester,
            started,
            deadline,
            work,
            replied: false,
            timer: None,
        }
    }
}

impl Task {
    /// Whether the task counts towards the limit of requests in progress. Requests for changes mostly wait.
    fn counts(&self) -> bool {
        !self.replied && !matches!(self.work, Work::Changes(_))
    }
}

#[derive(Debug)]
pub(crate) enum Work {
    Write(Box<WriteWork>),
    Read(Box<ReadWork>),
    Forward(Box<ForwardWork>),
    List(Box<ListWork>),
    Declare(Box<DeclareWork>),
    Changes(Box<ChangesWork>),
    Buckets(Box<BucketsWork>),
    Survey(Box<SurveyWork>),
}

#[derive(Debug)]
pub(crate) struct Tasks {
    last: TaskId,
    live: BTreeMap<TaskId, Task>,
    waited_for: usize,
    /// Ordered by time, so that finding the next one needs no scan.
    timers: BTreeSet<(Instant, TaskId)>,
}

impl Tasks {
    /// Each incarnation starts at a random number. Otherwise an answer to the previous one could match a request of this one.
    pub(crate) fn numbered_from(random: u64) -> Tasks {
        Tasks {
            last: random & FIRST_NUMBER_MASK,
            live: BTreeMap::new(),
            waited_for: 0,
            timers: BTreeSet::new(),
        }
    }

    /// Returns the number of a new task, and records what it does for whom.
    pub(crate) fn begin(&mut self, core: &mut Core, requester: Requester, what: &'static str) -> TaskId {
        self.last += 1;
        core.record(EventKind::Task, what, self.last, requester.number());
        self.last
    }

    pub(crate) fn len(&self) -> usize {
        self.live.len()
    }

    /// The number of tasks that have not replied yet.
    pub(crate) fn waited_for(&self) -> usize {
        self.waited_for
    }

    /// Whether any peer waits for the result of a request that it has forwarded.
    pub(crate) fn any_for_peers(&self) -> bool {
        let is_for_peer = |task: &Task| matches!(task.requester, Requester::Peer(..)) && !task.replied;
        self.live.values().any(is_for_peer)
    }

    /// Removes a task, to work on it. [`Tasks::keep`] puts it back.
    pub(crate) fn take(&mut self, id: TaskId) -> Option<Task> {
        let mut task = self.live.remove(&id)?;
        if let Some(at) = task.timer.take() {
            self.timers.remove(&(at, id));
        }
        self.waited_for -= usize::from(task.counts());
        Some(task)
    }

    /// Removes a task if it is of the wanted kind. An answer of the wrong kind must not change a task.
    pub(crate) fn take_if(&mut self, id: TaskId, wanted: impl FnOnce(&Work) -> bool) -> Option<Task> {
        if wanted(self.kind(id)?) { self.take(id) } else { None }
    }

    /// Puts a task back. Its timer fires at `at` or at its deadline, whichever is earlier.
    pub(crate) fn keep(&mut self, id: TaskId, mut task: Task, at: Instant) {
        let at = at.min(task.deadline);
        task.timer = Some(at);
        self.timers.insert((at, id));
        self.waited_for += usize::from(task.counts());
        self.live.insert(id, task);
    }

    /// Finds the partition of each request again after partitions were halved.
    pub(crate) fn follow(&mut self, partitions: Partitions) {
        for task in self.live.values_mut() {
            match &mut task.work {
                Work::Write(write) => write.follow(partitions),
                Work::Read(read) => read.follow(partitions),
                Work::Forward(forward) => forward.follow(partitions),
                Work::List(_) | Work::Declare(_) | Work::Changes(_) | Work::Buckets(_) | Work::Survey(_) => {}
            }
        }
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.timers.first().map(|&(at, _)| at)
    }

    /// A task whose timer has expired.
    pub(crate) fn due(&self, now: Instant) -> Option<TaskId> {
        self.timers.first().filter(|&&(at, _)| at <= now).map(|&(_, id)| id)
    }

    pub(crate) fn kind(&self, id: TaskId) -> Option<&Work> {
        self.live.get(&id).map(|task| &task.work)
    }

    pub(crate) fn kind_mut(&mut self, id: TaskId) -> Option<&mut Work> {
        self.live.get_mut(&id).map(|task| &mut task.work)
    }

    pub(crate) fn matching(&self, wanted: impl Fn(&Work) -> bool) -> Vec<TaskId> {
        self.live
            .iter()
            .filter(|(_, task)| wanted(&task.work))
            .map(|(&id, _)| id)
            .collect()
    }

    /// All tasks that wait for an answer from `peer`.
    pub(crate) fn awaiting(&self, peer: NodeId) -> Vec<TaskId> {
        self.matching(|work| match work {
            Work::Write(write) => write.round.quorum().holds(peer),
            Work::Read(read) => read.round.awaits(peer),
            Work::Forward(forward) => forward.awaits(peer),
            Work::List(list) => list.awaits(peer),
            Work::Declare(declare) => declare.awaits(peer),
            Work::Changes(changes) => changes.awaits(peer),
            Work::Buckets(buckets) => buckets.awaits(peer),
            Work::Survey(survey) => survey.awaits(peer),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_cannot_choose_the_number_of_a_task_or_a_client() {
        let client = Requester::Client(ClientId(7), Instant::ZERO);
        for own in [Requester::Task(7, 0), client] {
            let id = RequestId {
                origin: NodeId(2),
                incarnation: 1,
                number: own.number(),
            };
            assert_ne!(Requester::Peer(id, 1, Instant::ZERO).number(), own.number());
        }
    }
}
