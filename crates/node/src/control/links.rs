//! Runs this node's share of the links to other clusters. If it stops, the next node in each link's order goes on.
//!
//! Nothing depends on there being only one runner: applying a key again changes nothing, and every earlier position is safe (ADR 35).

pub(crate) mod operator;
mod runner;
pub(crate) mod view;

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{ChangesRequest, Followed, LinkCounts, LinkName, Reply};
use annulus_protocol::LINKS_SINCE;
use annulus_ring::{Bucket, NodeId, Topology};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::runner::{Runner, Tools};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::data::store::Store;
use crate::requester::Requester;

/// A link asks its source to answer after this time, even if there was no change. That is its heartbeat.
const HEARTBEAT: Duration = Duration::from_secs(2);

/// The links that this node runs.
#[derive(Debug, Default)]
pub(crate) struct Links {
    runners: BTreeMap<LinkName, Runner>,
    /// The number of the last call to a source, or request to this cluster.
    last_number: u64,
    /// The runners' requests to this cluster's change feed that have not begun, with their numbers.
    for_feeds: Vec<(u64, ChangesRequest)>,
    /// What this node has done for each link, for the metrics.
    pub(crate) counts: BTreeMap<LinkName, LinkCounts>,
}

impl Links {
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.runners.values().filter_map(Runner::paused_until).min()
    }

    /// Starts and stops runners, and lets each one report.
    pub(crate) fn each_second(&mut self, control: &mut Control<'_>) {
        self.counts
            .retain(|name, _| control.catalog.links().link(name).is_some());
        self.assign(control);
        self.for_each(control, Runner::report);
    }

    /// Continues the runners whose pause is over.
    pub(crate) fn on_deadline(&mut self, control: &mut Control<'_>) {
        self.for_each(control, Runner::resume_if_due);
    }

    /// The bucket of the link that has made this call.
    pub(crate) fn bucket_of_call(&self, number: u64) -> Option<&Bucket> {
        let mut runners = self.runners.values();
        runners.find(|runner| runner.has_called(number)).map(Runner::bucket)
    }

    /// A source has answered a call, or the call has failed.
    pub(crate) fn on_called(
        &mut self,
        control: &mut Control<'_>,
        number: u64,
        result: Result<Option<Box<Followed>>, String>,
    ) {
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
        let mine = control.catalog.links().live().filter(|(record, _)| {
            runner_of(control.cluster, control.store, &record.name) == Some(control.cluster.me())
        });
        let mine: BTreeMap<LinkName, u64> = mine.map(|(record, _)| (record.name.clone(), record.version)).collect();
        for (_, runner) in self
            .runners
            .extract_if(.., |name, runner| mine.get(name) != Some(&runner.declared()))
        {
            runner.stop(control);
        }
        for name in mine.into_keys() {
            if !self.runners.contains_key(&name)
                && let Some(runner) = Runner::start(control.cluster, control.catalog, &name)
            {
                self.runners.insert(name, runner);
            }
        }
    }

    fn for_each(&mut self, control: &mut Control<'_>, mut act: impl FnMut(&mut Runner, &mut Tools<'_>)) {
        let mut tools = Tools {
            control: control.reborrow(),
            last_number: &mut self.last_number,
            for_feeds: &mut self.for_feeds,
            counts: &mut self.counts,
        };
        self.runners.values_mut().for_each(|runner| act(runner, &mut tools));
    }
}

/// The member that should run a link. Each link has its own order of the members, so that they share the work.
fn runner_of(cluster: &Cluster, store: &Store, link: &LinkName) -> Option<NodeId> {
    let topology = cluster.topology()?;
    let can_run = |member: &NodeId| {
        let is_there = if *member == cluster.me() {
            store.check_contact(cluster).is_ok()
        } else {
            cluster.is_reachable(*member) && cluster.speaks(*member, LINKS_SINCE)
        };
        is_there && !topology.is_lost(*member)
    };
    let members = Topology::members(topology).into_iter().filter(can_run);
    members.max_by_key(|member| xxh3_64_with_seed(link.as_str().as_bytes(), member.0))
}
