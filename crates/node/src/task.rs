//! Tables of requests in progress. Each task has a number, a deadline and one timer.
//!
//! A kind of task is a struct `W` with its state, and an implementation of its table's trait for `Task<W>`. The table knows none of the kinds.
//! A handler takes its task out of the table, and puts it back if it must wait. A task that is not put back has ended.

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::fmt::Debug;
use std::ops::Add;

use annulus_causality::Instant;
use annulus_coordinator::{EventKind, Failure, Outcome};
use annulus_ring::NodeId;

use crate::cluster::Cluster;
use crate::outbox::Outbox;
use crate::requester::{Requester, TaskId};

#[derive(Debug)]
pub(crate) struct Task<W> {
    pub(crate) id: TaskId,
    pub(crate) requester: Requester,
    pub(crate) started: Instant,
    pub(crate) deadline: Instant,
    /// The reply was sent. The task may continue to collect answers.
    pub(crate) replied: bool,
    /// Whether the task counts towards the limit of requests in progress, until it has replied.
    pub(crate) is_limited: bool,
    pub(crate) work: W,
}

impl<W> Task<W> {
    pub(crate) fn new(cluster: &Cluster, id: TaskId, requester: Requester, deadline: Instant, work: W) -> Box<Task<W>> {
        Box::new(Task {
            id,
            requester,
            started: cluster.now(),
            deadline,
            replied: false,
            is_limited: true,
            work,
        })
    }
}

/// A [`Task`] of any kind.
pub(crate) trait AnyTask: Debug + Send + 'static {
    /// Who still waits for the reply.
    fn waiter(&self) -> Option<Requester>;

    fn head(&self) -> Head;

    fn as_any(&self) -> &dyn Any;

    fn as_any_mut(&mut self) -> &mut dyn Any;

    fn into_any(self: Box<Self>) -> Box<dyn Any>;
}

/// What a table must know of a task.
pub(crate) struct Head {
    id: TaskId,
    deadline: Instant,
    is_waited_for: bool,
}

impl<W: Any + Debug + Send> AnyTask for Task<W> {
    fn waiter(&self) -> Option<Requester> {
        (!self.replied).then_some(self.requester)
    }

    fn head(&self) -> Head {
        Head {
            id: self.id,
            deadline: self.deadline,
            is_waited_for: !self.replied && self.is_limited,
        }
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn into_any(self: Box<Self>) -> Box<dyn Any> {
        self
    }
}

/// How many tasks there are.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Load {
    pub(crate) tasks: usize,
    /// Those that have not replied yet, and count towards the limit.
    pub(crate) waited_for: usize,
}

impl Add for Load {
    type Output = Load;

    fn add(self, other: Load) -> Load {
        Load {
            tasks: self.tasks + other.tasks,
            waited_for: self.waited_for + other.waited_for,
        }
    }
}

#[derive(Debug)]
struct Entry<B: ?Sized> {
    task: Box<B>,
    timer: Instant,
    is_waited_for: bool,
}

/// Tasks that behave as the trait `B` says.
#[derive(Debug)]
pub(crate) struct Tasks<B: ?Sized> {
    live: BTreeMap<TaskId, Entry<B>>,
    waited_for: usize,
    /// Ordered by time, so that finding the next one needs no scan.
    timers: BTreeSet<(Instant, TaskId)>,
}

impl<B: ?Sized> Default for Tasks<B> {
    fn default() -> Self {
        Tasks {
            live: BTreeMap::new(),
            waited_for: 0,
            timers: BTreeSet::new(),
        }
    }
}

impl<B: AnyTask + ?Sized> Tasks<B> {
    pub(crate) fn load(&self) -> Load {
        debug_assert!(
            self.waited_for <= self.live.len(),
            "a task counts once towards the limit"
        );
        Load {
            tasks: self.live.len(),
            waited_for: self.waited_for,
        }
    }

    /// Whether any peer waits for the result of a request that it has forwarded.
    pub(crate) fn any_for_peers(&self) -> bool {
        let is_for_peer = |task: &B| matches!(task.waiter(), Some(Requester::Peer(..)));
        self.matching(is_for_peer).next().is_some()
    }

    pub(crate) fn matching(&self, wanted: impl Fn(&B) -> bool) -> impl Iterator<Item = TaskId> {
        let entries = self.live.iter().filter(move |(_, entry)| wanted(&entry.task));
        entries.map(|(&id, _)| id)
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut B> {
        self.live.values_mut().map(|entry| &mut *entry.task)
    }

    /// Removes a task if it is of this kind. An answer of the wrong kind must not change a task.
    pub(crate) fn take<W: Any>(&mut self, id: TaskId) -> Option<Box<Task<W>>> {
        let task = self.take_if(id, |task| task.as_any().is::<Task<W>>())?;
        task.into_any().downcast().ok()
    }

    pub(crate) fn take_any(&mut self, id: TaskId) -> Option<Box<B>> {
        self.take_if(id, |_| true)
    }

    /// Removes the oldest task.
    pub(crate) fn take_first(&mut self) -> Option<Box<B>> {
        self.take_any(*self.live.keys().next()?)
    }

    /// Removes a task that awaits a peer, and records that the peer is gone.
    pub(crate) fn take_for_lost_peer(&mut self, outbox: &mut Outbox, id: TaskId, peer: NodeId) -> Option<Box<B>> {
        outbox.record(EventKind::Received, "cannot be reached any more", id, peer.0);
        self.take_any(id)
    }

    /// Removes a task whose timer has expired.
    pub(crate) fn take_due(&mut self, now: Instant) -> Option<Box<B>> {
        let &(_, id) = self.timers.first().filter(|&&(at, _)| at <= now)?;
        self.take_any(id)
    }

    fn take_if(&mut self, id: TaskId, wanted: impl Fn(&B) -> bool) -> Option<Box<B>> {
        let entry = match self.live.entry(id) {
            btree_map::Entry::Occupied(entry) if wanted(&entry.get().task) => entry.remove(),
            _ => return None,
        };
        let had_timer = self.timers.remove(&(entry.timer, id));
        debug_assert!(had_timer, "a task without a timer would never end");
        self.waited_for -= usize::from(entry.is_waited_for);
        Some(entry.task)
    }

    /// Puts a task back. Its timer fires at its deadline.
    pub(crate) fn keep(&mut self, task: Box<B>) {
        self.keep_until(Instant::from_nanos(u64::MAX), task);
    }

    /// Puts a task back. Its timer fires at `at` or at its deadline, whichever is earlier.
    pub(crate) fn keep_until(&mut self, at: Instant, task: Box<B>) {
        let Head {
            id,
            deadline,
            is_waited_for,
        } = task.head();
        let timer = at.min(deadline);
        self.timers.insert((timer, id));
        self.waited_for += usize::from(is_waited_for);
        let twin = self.live.insert(
            id,
            Entry {
                task,
                timer,
                is_waited_for,
            },
        );
        assert!(
            twin.is_none(),
            "two tasks with one number would get each other's answers"
        );
    }

    /// A task that stays in the table, if it is of this kind. Take it out to change anything but its `work`.
    pub(crate) fn get_mut<W: Any>(&mut self, id: TaskId) -> Option<&mut Task<W>> {
        self.live.get_mut(&id)?.task.as_any_mut().downcast_mut()
    }

    /// The state of a task that stays in the table, if it is of this kind.
    pub(crate) fn work_mut<W: Any>(&mut self, id: TaskId) -> Option<&mut W> {
        self.get_mut(id).map(|task| &mut task.work)
    }

    pub(crate) fn next_timer(&self) -> Option<Instant> {
        self.timers.first().map(|&(at, _)| at)
    }
}

/// The state of a task, if it is of this kind.
pub(crate) fn work_of<W: Any>(task: &(impl AnyTask + ?Sized)) -> Option<&W> {
    task.as_any().downcast_ref().map(|task: &Task<W>| &task.work)
}

/// The failure of a request that has reached its deadline with too few answers.
pub(crate) fn timed_out(required: impl TryInto<u8>, answered: impl TryInto<u8>, outcome: Outcome) -> Failure {
    Failure::TimedOut {
        required: required.try_into().unwrap_or(u8::MAX),
        answered: answered.try_into().unwrap_or(u8::MAX),
        outcome,
    }
}
