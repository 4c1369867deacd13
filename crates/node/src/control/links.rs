//! Runs this node's share of the links to other clusters. If it stops, the next node in each link's order goes on.
//!
//! Nothing depends on there being only one runner: applying a key again changes nothing, and every earlier position is safe (ADR 35).

mod cluster_runner;
pub(crate) mod inventory;
pub(crate) mod operator;
mod pairing;
mod runner;
mod source;
pub(crate) mod view;

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{ChangesRequest, Link, LinkCounts, LinkName, Reply, SourceAnswer, SourceRequest};
use annulus_ring::{Bucket, NodeId, Topology};
use annulus_sorting::Gather as _;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::cluster_runner::ClusterRunner;
use self::runner::Runner;
use self::source::url_of;
use crate::catalog::{BucketLink, ClusterLink};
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
trait Runs {
    /// The version of the link's record, and the node that has written it. A change of either starts another runner.
    fn version(&self) -> (u64, NodeId);

    fn has_called(&self, number: u64) -> bool;

    fn on_called(&mut self, tools: &mut Tools<'_>, number: u64, result: Result<SourceAnswer, String>);

    /// Whether it has made this request of its own cluster.
    fn has_requested(&self, number: u64) -> bool;

    fn on_reply(&mut self, tools: &mut Tools<'_>, number: u64, reply: Reply);

    fn resume_if_due(&mut self, tools: &mut Tools<'_>);

    /// Tells the other nodes how far the link is, if there is news or they have not heard for a while.
    fn each_second(&mut self, tools: &mut Tools<'_>);

    /// Tells them a last time.
    fn stop(&mut self, control: &mut Control<'_>);
}

/// The links that this node runs.
#[derive(Debug, Default)]
pub(crate) struct Links {
    runners: BTreeMap<LinkName, Runner>,
    cluster_runners: BTreeMap<LinkName, ClusterRunner>,
    /// Whether a runner [finishes its page](Runner::must_finish_page) although its link has changed.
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
        let single = self.runners.values().filter_map(Runner::paused_until);
        single
            .chain(self.cluster_runners.values().filter_map(ClusterRunner::next_deadline))
            .min()
    }

    /// Starts and stops runners, and lets each one report.
    pub(crate) fn each_second(&mut self, control: &mut Control<'_>) {
        self.counts
            .retain(|name, _| control.catalog.links().link(name).is_some());
        self.assign(control);
        self.for_each(control, |runner, tools| runner.each_second(tools));
        store_due_reports(control);
    }

    /// Continues the runners whose pause is over.
    pub(crate) fn on_deadline(&mut self, control: &mut Control<'_>) {
        self.for_each(control, |runner, tools| runner.resume_if_due(tools));
    }

    /// The bucket of the link that has made this call.
    pub(crate) fn bucket_of_call(&self, number: u64) -> Option<&Bucket> {
        let parts = self.cluster_runners.values().flat_map(ClusterRunner::busy_parts);
        let mut runners = self.runners.values().chain(parts);
        runners.find(|runner| runner.has_called(number)).map(Runner::bucket)
    }

    /// A source has answered a call, or the call has failed.
    pub(crate) fn on_called(&mut self, control: &mut Control<'_>, number: u64, result: Result<SourceAnswer, String>) {
        let mut result = Some(result);
        self.for_each(control, |runner, tools| {
            if let Some(result) = result.take_if(|_| runner.has_called(number)) {
                runner.on_called(tools, number, result);
            }
        });
    }

    /// A request of a runner to this cluster has ended.
    pub(crate) fn on_reply(&mut self, control: &mut Control<'_>, number: u64, reply: Reply) {
        let mut reply = Some(reply);
        self.for_each(control, |runner, tools| {
            if let Some(reply) = reply.take_if(|_| runner.has_requested(number)) {
                runner.on_reply(tools, number, reply);
            }
        });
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
        let is_mine = |name: &LinkName| runner_of(control.cluster, control.store, name) == Some(control.cluster.me());
        let links = control.catalog.links();
        let single: Vec<BucketLink> = links.single().filter(|link| is_mine(&link.name)).cloned().collect();
        let for_all: Vec<ClusterLink> = links
            .for_all()
            .iter()
            .filter(|link| is_mine(&link.name))
            .cloned()
            .collect();
        let version_to_run = |link: &BucketLink| {
            let finishing = self
                .runners
                .get(&link.name)
                .filter(|runner| runner.must_finish_page(link));
            finishing.map_or((link.version, link.by), Runs::version)
        };
        self.has_outdated_runner = single
            .iter()
            .any(|link| version_to_run(link) != (link.version, link.by));
        let versions = single.iter().map(|link| (&link.name, version_to_run(link)));
        let versions: BTreeMap<&LinkName, (u64, NodeId)> = versions
            .chain(for_all.iter().map(|link| (&link.name, (link.version, link.by))))
            .gather();
        stop_others(&mut self.runners, control, &versions);
        stop_others(&mut self.cluster_runners, control, &versions);
        for link in single {
            let entry = self.runners.entry(link.name.clone());
            entry.or_insert_with(|| Runner::start(control.cluster, control.catalog, link));
        }
        for link in for_all {
            let entry = self.cluster_runners.entry(link.name.clone());
            entry.or_insert_with(|| ClusterRunner::start(control.cluster, control.catalog, link));
        }
    }

    fn for_each(&mut self, control: &mut Control<'_>, mut act: impl FnMut(&mut dyn Runs, &mut Tools<'_>)) {
        let mut tools = Tools {
            control: control.reborrow(),
            last_number: &mut self.last_number,
            for_feeds: &mut self.for_feeds,
            counts: &mut self.counts,
        };
        self.runners.values_mut().for_each(|runner| act(runner, &mut tools));
        self.cluster_runners
            .values_mut()
            .for_each(|runner| act(runner, &mut tools));
    }
}

/// Stops the runners that are not for these versions of their links.
fn stop_others(
    runners: &mut BTreeMap<LinkName, impl Runs>,
    control: &mut Control<'_>,
    versions: &BTreeMap<&LinkName, (u64, NodeId)>,
) {
    for (_, mut runner) in runners.extract_if(.., |name, runner| versions.get(name) != Some(&runner.version())) {
        runner.stop(control);
    }
}

/// The member that should run a link. Each link has its own order of the members, so that they share the work.
fn runner_of(cluster: &Cluster, store: &Store, link: &LinkName) -> Option<NodeId> {
    let topology = cluster.topology()?;
    let can_run = |member: &NodeId| {
        let is_there = if *member == cluster.me() {
            store.check_contact(cluster).is_ok()
        } else {
            cluster.is_reachable(*member)
        };
        is_there && !topology.is_lost(*member)
    };
    let members = Topology::members(topology).into_iter().filter(can_run);
    members.max_by_key(|member| xxh3_64_with_seed(link.as_str().as_bytes(), member.0))
}
