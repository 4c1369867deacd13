//! Requests about keys, from clients and peers: those in progress, and what the node remembers of finished ones.

mod attempts;
mod change;
mod contention;
mod forward;
mod forwarded;
mod key;
mod latency;
pub(crate) mod list;
mod merge;
pub(crate) mod options;
mod peer_forward;
pub(crate) mod peer_read;
pub(crate) mod peer_write;
pub(crate) mod read;
mod recent;
mod sending;
mod session;
mod strong;
mod survey;
mod testimony;
pub(crate) mod traffic;
pub(crate) mod write;

use crate::data::strong::{Groups, unknown};
use std::collections::{BTreeMap, VecDeque};

use annulus_causality::CausalContext;
use annulus_coordinator::{Answer, EventKind, Failure, Outcome, Reply};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Message;
use annulus_ring::{Layout, NodeId, PartitionId, Partitions};

use self::change::LastTotals;
use self::forward::Unresolved;
use self::latency::Latency;
use self::recent::RecentForwards;
use self::session::Sessions;
use self::traffic::TrafficCounts;
use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::data::{Context, DataPath};
use crate::io::Effect;
use crate::outbox::Outbox;
use crate::requester::{FIRST_NUMBER_MASK, Requester, TaskId};
use crate::task::{AnyTask, Load, Tasks};

#[derive(Debug)]
pub(crate) struct Requests {
    partitions: Partitions,
    pub(crate) tasks: Tasks<dyn Behaviour>,
    /// The tasks of the control plane, as of the last input. They count towards the same limit.
    pub(crate) control_load: Load,
    /// The number of this node's last task, in the data path or in the control plane.
    last_task: TaskId,
    /// This node is about to stop, and begins no more requests for its peers.
    pub(crate) is_leaving: bool,
    recent: RecentForwards,
    pub(crate) last_totals: LastTotals,
    /// Unused dots: this node allocated them to writes that never happened. The next write to the partition tells the owners.
    pub(crate) unused: BTreeMap<PartitionId, CausalContext>,
    /// Forwarded writes whose requests have ended, but whose coordinators may still answer.
    pub(crate) unresolved: BTreeMap<TaskId, Unresolved>,
    pub(crate) sessions: Sessions,
    pub(crate) groups: Groups,
    /// The number of the last question to the leader of a group.
    last_attempt: u64,
    pub(crate) latency: Latency,
    pub(crate) traffic: TrafficCounts,
    /// Replies that declarations and links have not taken yet.
    for_control: VecDeque<ForControl>,
}

/// A request stays in memory after its reply until all replicas have answered. With these, there may be this many times as many
/// requests as `max_tasks`.
const BOOKKEEPING: usize = 4;

/// The reply to a request of the control plane. See [`Requester`].
#[derive(Debug)]
pub(crate) enum ForControl {
    Declaration(TaskId, Reply),
    Link(u64, Reply),
}

/// How a kind of request about keys reacts to the events that concern all of them.
pub(crate) trait Behaviour: AnyTask {
    /// Whether the task waits for an answer from `peer`.
    fn awaits(&self, peer: NodeId) -> bool;

    /// A peer that the task awaits cannot be reached any more.
    fn on_peer_lost(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>, peer: NodeId);

    fn on_timer(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>);

    /// A request that the task has made as [`Requester::Task`] was answered. A task that makes such requests must implement this.
    fn on_reply(self: Box<Self>, _requests: &mut Requests, _cx: &mut Context<'_>, _place: usize, _reply: Reply) {}

    /// Partitions were divided.
    fn on_divided(&mut self, _layout: &Layout) {}

    /// The dots that the task may still bring to an owner.
    fn dots(&self) -> CausalContext {
        CausalContext::default()
    }

    /// Whether the task stores nothing. If the disk fails, the outcome of all other tasks is unknown.
    fn only_reads(&self) -> bool {
        false
    }

    /// Whether it is a request to a strong bucket. There, an unknown outcome has a failure of its own.
    fn is_strong(&self) -> bool {
        false
    }
}

impl Requests {
    /// Each incarnation starts at a random number. Otherwise an answer to the previous one could match a request of this one.
    pub(super) fn numbered_from(random: u64) -> Requests {
        Requests {
            partitions: Partitions::default(),
            tasks: Tasks::default(),
            control_load: Load::default(),
            last_task: random & FIRST_NUMBER_MASK,
            is_leaving: false,
            recent: RecentForwards::default(),
            last_totals: LastTotals::default(),
            unused: BTreeMap::new(),
            unresolved: BTreeMap::new(),
            sessions: Sessions::default(),
            groups: Groups::default(),
            last_attempt: 0,
            latency: Latency::default(),
            traffic: TrafficCounts::default(),
            for_control: VecDeque::new(),
        }
    }

    /// Requests in progress find their partitions again after these were divided.
    pub(super) fn follow_layout(&mut self, store: &Store) {
        let layout = store.replica.layout();
        if self.partitions == layout.partitions() {
            return;
        }
        self.partitions = layout.partitions();
        self.tasks.iter_mut().for_each(|task| task.on_divided(layout));
        for (whole, dots) in std::mem::take(&mut self.unused) {
            let parts = layout.parts_of(whole).map(|part| (part, dots.clone()));
            self.unused.extend(parts);
        }
    }

    /// Ends all requests in progress, because the disk has failed. None of them can be acknowledged any more.
    pub(crate) fn end_all(&mut self, cx: &mut Context<'_>) {
        while let Some(task) = self.tasks.take_first() {
            let failure = if task.is_strong() && !task.only_reads() {
                Some(unknown("this node's disk has failed during the write"))
            } else {
                failure_of_lost_task(cx.cluster, cx.store, task.only_reads())
            };
            if let (Some(requester), Some(failure)) = (task.waiter(), failure) {
                self.reply(cx, requester, Err(failure));
            }
        }
    }

    /// Returns the number of a new task, and records what it does for whom.
    pub(crate) fn begin_task(&mut self, outbox: &mut Outbox, requester: Requester, what: &'static str) -> TaskId {
        self.last_task += 1;
        outbox.record(EventKind::Task, what, self.last_task, requester.number());
        self.last_task
    }

    /// Forgets the dots of an incarnation that has ended. The next one need not tell the owners about them.
    pub(crate) fn forget_dots(&mut self) {
        self.unused.clear();
        self.unresolved.clear();
    }

    /// The oldest reply to a declaration or a link.
    pub(crate) fn next_reply_for_control(&mut self) -> Option<ForControl> {
        self.for_control.pop_front()
    }

    /// Sends a reply to the client, peer or task that made the request.
    pub(crate) fn reply(&mut self, cx: &mut Context<'_>, requester: Requester, reply: Reply) {
        let reply = cx.outbox.read_memory.admit(&reply).and(reply);
        cx.outbox.counters.count_reply(&reply);
        let timeline = cx
            .outbox
            .record_reply(requester, &reply, &|node| cx.cluster.name_of(node));
        match requester {
            Requester::Client(id, _) => {
                self.traffic.on_reply(id, &reply);
                let mut reply = self.in_session(cx, id, reply);
                if let Some(timeline) = timeline {
                    reply = Ok(Answer::Explained(Box::new((timeline, reply))));
                }
                cx.outbox.push(Effect::Reply { id, reply });
            }
            Requester::Peer(id, attempt, _) => {
                self.recent.finish(id, &reply);
                let message = Message::Forwarded {
                    number: id.number,
                    attempt,
                    reply: Some(reply),
                    timeline: timeline.map(Box::new),
                };
                cx.outbox.send(id.origin, message);
            }
            Requester::Declaration(id) => self.for_control.push_back(ForControl::Declaration(id, reply)),
            Requester::Link(number) => self.for_control.push_back(ForControl::Link(number, reply)),
            Requester::Task(parent, place) => {
                if let Some(task) = self.tasks.take_any(parent) {
                    task.on_reply(self, cx, place, reply);
                }
            }
        }
    }

    /// Whether this node accepts another request.
    pub(crate) fn check_admission(&self, cluster: &Cluster, store: &Store) -> Result<(), Failure> {
        store.readiness(cluster)?;
        self.check_load(cluster)
    }

    /// Refuses another request if too many are in progress.
    pub(crate) fn check_load(&self, cluster: &Cluster) -> Result<(), Failure> {
        let load = self.load();
        let limit = cluster.settings().max_tasks;
        if (load.waited_for < limit && load.tasks < BOOKKEEPING * limit) || planted(Mutant::UnboundedRequests) {
            return Ok(());
        }
        Err(Failure::Overloaded {
            detail: format!("{limit} requests are in progress, which is the limit"),
        })
    }

    /// All tasks of this node.
    pub(crate) fn load(&self) -> Load {
        self.tasks.load() + self.control_load
    }
}

/// What the requester of a task learns when the disk has failed.
pub(crate) fn failure_of_lost_task(cluster: &Cluster, store: &Store, only_reads: bool) -> Option<Failure> {
    if only_reads {
        return store.readiness(cluster).err();
    }
    Some(Failure::QuorumUnreachable {
        required: 1,
        answered: 0,
        n: 1,
        outcome: Outcome::Unknown,
    })
}
