//! The control plane: peers that come and go, changes of the ring and of the catalog, links to other clusters, and operators' questions.
//!
//! Unlike the data path, it may change the [`Cluster`] and the [`Catalog`]. It makes requests of the data path like a client, and gets the replies through
//! a queue. So the data path never calls it.

pub(crate) mod access;
pub(crate) mod backup;
pub(crate) mod bucket;
mod bucket_config;
pub(crate) mod ceiling;
pub(crate) mod changes;
pub(crate) mod consumer;
pub(crate) mod declaring;
pub(crate) mod gossiped;
pub(crate) mod inspect;
pub(crate) mod links;
pub(crate) mod list_buckets;
pub(crate) mod log;
pub(crate) mod metadata;
pub(crate) mod peers;
mod quiet;
pub(crate) mod ring_change;
pub(crate) mod views;

use annulus_coordinator::{ChangesRequest, Failure, KeyRequest, ListRequest, Reply};
use annulus_membership::Action;
use annulus_ring::NodeId;
use rand::rngs::StdRng;

use self::inspect::Overviews;
use self::links::Links;
use self::log::Log;
use self::quiet::News;
use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::data::request::{ForControl, failure_of_lost_task};
use crate::data::store::Store;
use crate::data::{Context, DataPath};
use crate::outbox::Outbox;
use crate::requester::{Requester, TaskId};
use crate::task::Load;
use crate::task::{AnyTask, Tasks};

/// What a handler of the control plane works with. A function that needs only one or two of these takes just those.
pub(crate) struct Control<'a> {
    pub(crate) cluster: &'a mut Cluster,
    pub(crate) catalog: &'a mut Catalog,
    pub(crate) store: &'a mut Store,
    pub(crate) outbox: &'a mut Outbox,
    pub(crate) rng: &'a mut StdRng,
    pub(crate) data: &'a mut DataPath,
    /// Operators' requests in progress.
    pub(crate) tasks: &'a mut Tasks<dyn Behaviour>,
    pub(crate) log: &'a mut Log,
}

/// The parts of the control plane. Each one keeps the state of its own work in progress.
#[derive(Debug, Default)]
pub(crate) struct ControlPlane {
    pub(crate) links: Links,
    pub(crate) overviews: Overviews,
    /// As of the last heartbeat.
    news: Option<News>,
    /// A reused buffer for the actions that membership returns.
    actions: Vec<Action>,
}

/// How a kind of operators' requests reacts to the events that concern all of them.
pub(crate) trait Behaviour: AnyTask {
    /// Whether the task waits for an answer from `peer`.
    fn awaits(&self, peer: NodeId) -> bool;

    /// A peer that the task awaits cannot be reached any more.
    fn on_peer_lost(self: Box<Self>, plane: &mut ControlPlane, control: &mut Control<'_>, peer: NodeId);

    fn on_timer(self: Box<Self>, plane: &mut ControlPlane, control: &mut Control<'_>);

    /// Whether the task stores nothing. If the disk fails, the outcome of all other tasks is unknown.
    fn only_reads(&self) -> bool {
        false
    }
}

impl ControlPlane {
    /// Goes on with whatever no longer waits, and passes on the data path's replies. Called after each input.
    pub(crate) fn react(&mut self, control: &mut Control<'_>) {
        if control.store.failure().is_some() {
            control.end_all();
            control.log.has_work |= control.log.must_report_failure(control.cluster);
            self.overviews.end_all(control);
        }
        loop {
            if control.catalog.take_links_changed() {
                self.links.assign(control);
            }
            match control.data.requests.next_reply_for_control() {
                Some(ForControl::Link(number, reply)) => self.links.on_reply(control, number, reply),
                Some(ForControl::Declaration(id, reply)) => changes::on_listed(control, id, reply),
                None if self.links.ask_feeds(control) => {}
                None => break,
            }
        }
        let (tasks, waited_for) = (control.log.changes.len(), control.log.changes.len());
        control.data.requests.control_load = control.tasks.load() + Load { tasks, waited_for };
    }
}

impl Control<'_> {
    /// The data path, and what it may use.
    pub(crate) fn data_path(&mut self) -> (&mut DataPath, Context<'_>) {
        let cx = Context {
            cluster: self.cluster,
            catalog: self.catalog,
            store: self.store,
            outbox: self.outbox,
            rng: self.rng,
        };
        (self.data, cx)
    }

    fn reborrow(&mut self) -> Control<'_> {
        Control {
            cluster: self.cluster,
            catalog: self.catalog,
            store: self.store,
            outbox: self.outbox,
            rng: self.rng,
            data: self.data,
            tasks: self.tasks,
            log: self.log,
        }
    }

    /// Whether this node accepts another request.
    pub(crate) fn check_admission(&self) -> Result<(), Failure> {
        self.data.requests.check_admission(self.cluster, self.store)
    }

    /// The same for a change of the ring. A restored node accepts it while it waits, so that the operator can declare a member lost.
    pub(crate) fn check_ring_admission(&self) -> Result<(), Failure> {
        self.store.check_started(self.cluster)?;
        self.data.requests.check_load(self.cluster)
    }

    /// Returns the number of a new task, and records what it does for whom.
    fn begin_task(&mut self, requester: Requester, what: &'static str) -> TaskId {
        self.data.requests.begin_task(self.outbox, requester, what)
    }

    pub(crate) fn reply(&mut self, requester: Requester, reply: Reply) {
        let (data, cx) = &mut self.data_path();
        data.requests.reply(cx, requester, reply);
    }

    pub(crate) fn start_key(&mut self, requester: Requester, request: KeyRequest) {
        let (data, cx) = &mut self.data_path();
        data.requests.start_key(cx, requester, request);
    }

    pub(crate) fn start_list(&mut self, requester: Requester, request: ListRequest) {
        let (data, cx) = &mut self.data_path();
        data.requests.start_list(cx, requester, request);
    }

    pub(crate) fn start_changes(&mut self, requester: Requester, request: ChangesRequest) {
        let (data, cx) = &mut self.data_path();
        data.start_changes(cx, requester, request);
    }

    /// Ends all tasks, because the disk has failed.
    fn end_all(&mut self) {
        while let Some(task) = self.tasks.take_first() {
            let failure = failure_of_lost_task(self.cluster, self.store, task.only_reads());
            if let (Some(requester), Some(failure)) = (task.waiter(), failure) {
                self.reply(requester, Err(failure));
            }
        }
    }
}
