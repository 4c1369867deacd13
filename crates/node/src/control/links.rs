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
use annulus_coordinator::{ChangesRequest, Covers, Link, LinkCounts, LinkName, Reply, SourceAnswer, SourceRequest};
use annulus_ring::{Bucket, NodeId, Topology};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::cluster_runner::ClusterRunner;
use self::runner::Runner;
use self::source::url_of;
use crate::catalog::DeclaredLink;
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

    /// Tells them a last time.
    fn stop(&mut self, control: &mut Control<'_>);
}

/// The links that this node runs.
#[derive(Debug, Default)]
pub(crate) struct Links {
    runners: BTreeMap<LinkName, Box<dyn Runs>>,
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
        self.runners.values().filter_map(|runner| runner.next_deadline()).min()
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
        self.runners.values().find_map(|runner| runner.bucket_of_call(number))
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
        let is_mine =
            |link: &&DeclaredLink| runner_of(control.cluster, control.store, &link.name) == Some(control.cluster.me());
        let mine: Vec<DeclaredLink> = control.catalog.links().all().filter(is_mine).cloned().collect();
        let must_stop = |name: &LinkName, runner: &mut Box<dyn Runs>| {
            let link = mine.iter().find(|link| link.name == *name);
            link.is_none_or(|link| link.version != runner.declared().version && !runner.must_finish_page(link))
        };
        for (_, mut runner) in self.runners.extract_if(.., must_stop) {
            runner.stop(control);
        }
        self.has_outdated_runner = false;
        for link in mine {
            let runner = self
                .runners
                .entry(link.name.clone())
                .or_insert_with(|| match &link.covers {
                    Covers::Bucket { bucket, .. } => {
                        Box::new(Runner::start(control.cluster, control.catalog, link.part(bucket)))
                    }
                    Covers::Cluster => Box::new(ClusterRunner::start(control.cluster, control.catalog, link.clone())),
                });
            debug_assert_eq!(runner.declared().role, link.role, "no runner outlasts a promotion");
            self.has_outdated_runner |= runner.declared().version != link.version;
        }
    }

    fn for_each(&mut self, control: &mut Control<'_>, mut act: impl FnMut(&mut dyn Runs, &mut Tools<'_>)) {
        let mut tools = Tools {
            control: control.reborrow(),
            last_number: &mut self.last_number,
            for_feeds: &mut self.for_feeds,
            counts: &mut self.counts,
        };
        self.runners
            .values_mut()
            .for_each(|runner| act(&mut **runner, &mut tools));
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
