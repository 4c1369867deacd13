//! Runs this node's share of the links to other clusters. If it stops, or cannot reach a source, the next node in each link's order goes on.
//!
//! Nothing depends on there being only one runner: applying a key again changes nothing, and every earlier position is safe (ADR 35).

mod cluster_runner;
pub(crate) mod inventory;
pub(crate) mod operator;
mod pairing;
mod runner;
mod source;
pub(crate) mod view;

use std::cmp::Reverse;
use std::collections::btree_map::{BTreeMap, ValuesMut};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{ChangesRequest, Covers, Link, LinkCounts, LinkName, Reply, SourceAnswer, SourceRequest};
use annulus_ring::{Bucket, NodeId, Topology};
use annulus_sorting::Order as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::cluster_runner::ClusterRunner;
use self::runner::Runner;
use self::source::{Silence, url_of};
use crate::catalog::{Catalog, DeclaredLink};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::gossiped::store_due_reports;
use crate::data::store::Store;
use crate::io::{Call, Effect};
use crate::requester::Requester;

/// A link asks its source to answer after this time, even if there was no change. That is its heartbeat.
const HEARTBEAT: Duration = Duration::from_secs(2);

/// What a runner works with.
struct Tools<'a> {
    control: Control<'a>,
    last_number: &'a mut u64,
    for_feeds: &'a mut Vec<(u64, ChangesRequest)>,
    counts: &'a mut BTreeMap<LinkName, LinkCounts>,
}

impl Tools<'_> {
    fn next_number(&mut self) -> u64 {
        *self.last_number += 1;
        *self.last_number
    }

    /// Calls one of a link's addresses, and returns the number of the call.
    fn call(&mut self, link: &Link, address: usize, request: SourceRequest) -> u64 {
        let number = self.next_number();
        self.control.outbox.push(Effect::Call(Box::new(Call {
            number,
            address: url_of(link, address).to_owned(),
            credentials: link.credentials.clone(),
            request,
        })));
        number
    }
}

/// What the runners of both kinds of links react to.
trait Runs: std::fmt::Debug {
    /// Its link, as it was at the start. A change of the link starts another runner.
    fn declared(&self) -> &DeclaredLink;

    /// Whether a change of the link must wait for the page that is being merged. The next runner would copy that page again, and doubt the
    /// deletes of values that this one has brought. A change of what may be merged does not wait.
    fn must_finish_page(&self, _changed: &DeclaredLink) -> bool {
        false
    }

    fn next_deadline(&self) -> Option<Instant>;

    /// The bucket for which it has made this call.
    fn bucket_of_call(&self, number: u64) -> Option<&Bucket>;

    fn has_called(&self, number: u64) -> bool;

    fn on_called(&mut self, tools: &mut Tools<'_>, number: u64, result: Result<SourceAnswer, String>);

    /// Whether it has made this request of its own cluster.
    fn has_requested(&self, number: u64) -> bool;

    fn on_reply(&mut self, tools: &mut Tools<'_>, number: u64, reply: Reply);

    fn resume_if_due(&mut self, tools: &mut Tools<'_>);

    /// Tells the other nodes how far the link is, if there is news or they have not heard for a while.
    fn each_second(&mut self, tools: &mut Tools<'_>);

    /// Tells them that the next node in the link's order should run it.
    fn hand_over(&mut self, control: &mut Control<'_>);

    /// Tells them a last time.
    fn stop(&mut self, control: &mut Control<'_>);
}

#[derive(Debug)]
struct Running {
    runner: Box<dyn Runs>,
    silence: Silence,
}

/// The links that this node runs.
#[derive(Debug, Default)]
pub(crate) struct Links {
    runners: BTreeMap<LinkName, Running>,
    /// Whether a runner [finishes its page](Runs::must_finish_page) although its link has changed.
    has_outdated_runner: bool,
    /// The number of the last call to a source, or request to this cluster.
    last_number: u64,
    /// The runners' requests to this cluster's change feed that have not begun, with their numbers.
    for_feeds: Vec<(u64, ChangesRequest)>,
    /// What this node has done for each link, for the metrics.
    pub(crate) counts: BTreeMap<LinkName, LinkCounts>,
}

impl Links {
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.runners().filter_map(|runner| runner.next_deadline()).min()
    }

    /// Starts and stops runners, and lets each one report.
    pub(crate) fn each_second(&mut self, control: &mut Control<'_>) {
        self.counts
            .retain(|name, _| control.catalog.links().link(name).is_some());
        self.assign(control);
        let (all, mut tools) = self.with_tools(control);
        for Running { runner, silence } in all {
            runner.each_second(&mut tools);
            if silence.take_if_long(runner.declared(), tools.control.cluster.now()) {
                runner.hand_over(&mut tools.control);
            }
        }
        store_due_reports(control);
    }

    /// Continues the runners whose pause is over.
    pub(crate) fn on_deadline(&mut self, control: &mut Control<'_>) {
        let (all, mut tools) = self.with_tools(control);
        all.for_each(|running| running.runner.resume_if_due(&mut tools));
    }

    /// The bucket of the link that has made this call.
    pub(crate) fn bucket_of_call(&self, number: u64) -> Option<&Bucket> {
        self.runners().find_map(|runner| runner.bucket_of_call(number))
    }

    /// A source has answered a call, or the call has failed.
    pub(crate) fn on_called(&mut self, control: &mut Control<'_>, number: u64, result: Result<SourceAnswer, String>) {
        let (mut all, mut tools) = self.with_tools(control);
        if let Some(Running { runner, silence }) = all.find(|running| running.runner.has_called(number)) {
            silence.note(&result, tools.control.cluster.now());
            runner.on_called(&mut tools, number, result);
        }
    }

    /// A request of a runner to this cluster has ended.
    pub(crate) fn on_reply(&mut self, control: &mut Control<'_>, number: u64, reply: Reply) {
        let (mut all, mut tools) = self.with_tools(control);
        if let Some(running) = all.find(|running| running.runner.has_requested(number)) {
            running.runner.on_reply(&mut tools, number, reply);
        }
        if self.has_outdated_runner {
            self.assign(control);
        }
    }

    /// Begins the runners' requests to the change feed. Returns whether there were any.
    pub(super) fn ask_feeds(&mut self, control: &mut Control<'_>) -> bool {
        if self.for_feeds.is_empty() {
            return false;
        }
        for (number, request) in self.for_feeds.drain(..) {
            control.start_changes(Requester::Link(number), request);
        }
        true
    }

    /// Starts the runners of the links that this node should run, and stops the others.
    pub(super) fn assign(&mut self, control: &mut Control<'_>) {
        let is_mine = |link: &&DeclaredLink| {
            runner_of(control.cluster, control.catalog, control.store, link) == Some(control.cluster.me())
        };
        let mine: Vec<DeclaredLink> = control.catalog.links().all().filter(is_mine).cloned().collect();
        let must_stop = |name: &LinkName, Running { runner, .. }: &mut Running| {
            let link = mine.iter().find(|link| link.name == *name);
            link.is_none_or(|link| link.version != runner.declared().version && !runner.must_finish_page(link))
        };
        self.runners
            .extract_if(.., must_stop)
            .for_each(|(_, mut running)| running.runner.stop(control));
        self.has_outdated_runner = false;
        for link in mine {
            let entry = self.runners.entry(link.name.clone());
            let Running { runner, .. } = entry.or_insert_with(|| start(control, &link));
            debug_assert_eq!(runner.declared().role, link.role, "no runner outlasts a promotion");
            self.has_outdated_runner |= runner.declared().version != link.version;
        }
    }

    fn runners(&self) -> impl Iterator<Item = &dyn Runs> {
        self.runners.values().map(|running| &*running.runner)
    }

    fn with_tools<'a>(&'a mut self, control: &'a mut Control<'_>) -> (ValuesMut<'a, LinkName, Running>, Tools<'a>) {
        let tools = Tools {
            control: control.reborrow(),
            last_number: &mut self.last_number,
            for_feeds: &mut self.for_feeds,
            counts: &mut self.counts,
        };
        (self.runners.values_mut(), tools)
    }
}

fn start(control: &Control<'_>, link: &DeclaredLink) -> Running {
    let runner: Box<dyn Runs> = match &link.covers {
        Covers::Bucket { bucket, .. } => Box::new(Runner::start(control.cluster, control.catalog, link.part(bucket))),
        Covers::Cluster => Box::new(ClusterRunner::start(control.cluster, control.catalog, link.clone())),
    };
    let silence = Silence::default();
    Running { runner, silence }
}

/// The member that should run a link. Each link has its own order of the members, so that they share the work. Each handover moves the
/// first one to the end.
fn runner_of(cluster: &Cluster, catalog: &Catalog, store: &Store, link: &DeclaredLink) -> Option<NodeId> {
    let topology = cluster.topology()?;
    let can_run = |member: &NodeId| {
        let is_there = if *member == cluster.me() {
            store.check_contact(cluster).is_ok()
        } else {
            cluster.is_reachable(*member)
        };
        is_there && !topology.is_lost(*member)
    };
    let mut members = Vec::from_iter(Topology::members(topology));
    members.order_by_key(|member| Reverse(xxh3_64_with_seed(link.name.as_str().as_bytes(), member.0)));
    let first = catalog.links().handovers(link).checked_rem(members.len() as u64)?;
    members.rotate_left(first as usize);
    members.into_iter().find(can_run)
}
