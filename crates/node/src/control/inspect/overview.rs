//! Makes the overview of the cluster from the reports of its nodes. Nothing is sent unless a client asks.
//!
//! Clients that ask at about the same time share one survey, and surveys share one report. So ten consoles cost as much as one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_api as api;
use annulus_causality::Instant;
use annulus_coordinator::{Answer, Failure, Load, NodeReport};
use annulus_protocol::Finding;
use annulus_ring::NodeId;
use annulus_sorting::{Gather as _, Order as _};

use crate::cluster::Cluster;
use crate::cluster::empty::why_not_refilled;
use crate::cluster::machines::risks_of_machines;
use crate::control::Control;
use crate::control::consumer::consumer_views;
use crate::control::inspect::About;
use crate::control::inspect::attention::{Facts, attention};
use crate::control::inspect::availability::{Tallies, availability, own_copies};
use crate::control::inspect::events::Events;
use crate::control::inspect::history::History;
use crate::control::links::view::link_views;
use crate::control::ring_change::view::change_views;
use crate::control::views::cluster_view;
use crate::data::store::objects::storage_view;
use crate::io::Measures;
use crate::requester::Requester;
use crate::wording::roughly;

/// How long a survey waits for a node, beyond the round trip to its region.
const PATIENCE: Duration = Duration::from_millis(500);

/// An overview or a report is used again for this time. A console, which asks each second, always gets a new one.
const FRESH: Duration = Duration::from_millis(450);

/// A report names at most this many recovering partitions.
const MAX_RECOVERING: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Overviews {
    pub(crate) events: Events,
    pub(super) history: History,
    measures: Measures,
    tallies: Tallies,
    report: Option<(Instant, NodeReport)>,
    overview: Option<(Instant, Arc<api::Overview>)>,
    /// The clients that have joined the survey in progress. `None` if there is no survey.
    joined: Option<Vec<Requester>>,
}

impl Overviews {
    /// Drops the last overview, because it may still show the unreachable node as alive.
    pub(crate) fn on_unreachable(&mut self) {
        self.overview = None;
    }

    /// The runtime measures about once a second.
    pub(crate) fn on_measured(&mut self, control: &Control<'_>, measures: Measures) {
        self.history.add(control.cluster.wall_millis(), &measures.total);
        self.events.look(control);
        self.measures = measures;
    }
}

fn fresh<T: Clone>(kept: &Option<(Instant, T)>, now: Instant) -> Option<T> {
    kept.as_ref()
        .filter(|(at, _)| now < *at + FRESH)
        .map(|(_, kept)| kept.clone())
}

impl Overviews {
    pub(crate) fn start_overview(&mut self, control: &mut Control<'_>, requester: Requester) {
        if let Some(overview) = fresh(&self.overview, control.cluster.now()) {
            return control.reply(requester, Ok(Answer::Overview(overview)));
        }
        if let Some(joined) = &mut self.joined {
            return joined.push(requester);
        }
        self.joined = Some(Vec::new());
        control.store.compare_regions(control.cluster, control.outbox);
        let peers = control.cluster.reachable_others();
        self.start_survey(control, requester, About::Nodes, peers, PATIENCE);
    }

    /// Fails the requests that have joined the survey, because the disk has failed. Its own request has failed with its task.
    pub(crate) fn end_all(&mut self, control: &mut Control<'_>) {
        if let Err(failure) = control.store.readiness(control.cluster) {
            for requester in self.joined.take().into_iter().flatten() {
                control.reply(requester, Err(failure.clone()));
            }
        }
    }

    pub(super) fn finish_overview(
        &mut self,
        control: &mut Control<'_>,
        first: Requester,
        findings: BTreeMap<NodeId, Finding>,
        late: &BTreeSet<NodeId>,
    ) {
        let overview = Arc::new(overview(control, &mut self.tallies, findings, late));
        self.overview = Some((control.cluster.now(), Arc::clone(&overview)));
        for requester in self.joined.take().into_iter().flatten().chain([first]) {
            let answer = Answer::Overview(Arc::clone(&overview));
            control.reply(requester, Ok(answer));
        }
    }

    pub(super) fn own_report(&mut self, control: &mut Control<'_>) -> NodeReport {
        let now = control.cluster.now();
        fresh(&self.report, now).unwrap_or_else(|| {
            let report = self.new_report(control);
            self.report = Some((now, report.clone()));
            report
        })
    }

    fn new_report(&self, control: &Control<'_>) -> NodeReport {
        let cluster = &*control.cluster;
        let measures = &self.measures;
        let recovering = control.store.recovering(cluster);
        let lags = control.data.catch_up.lags(cluster, control.store).into_iter();
        let peers = lags
            .filter(|(_, lag)| lag.partitions > 0)
            .map(|(peer, lag)| api::PeerLag {
                name: cluster.name_of(peer),
                ..lag
            });
        let hints = control.store.replica().hints().summary();
        let hints = hints.into_iter().map(|(owner, hints)| api::HintsFor {
            owner: cluster.name_of(owner),
            count: hints.hints,
            bytes: hints.bytes,
        });
        NodeReport {
            not_ready: control
                .data
                .check_ready(cluster, control.store)
                .err()
                .map(|failure| match failure {
                    Failure::NotReady { reason } => reason,
                    failure => failure.to_string(),
                }),
            uptime_seconds: measures.uptime.as_secs(),
            load: measures.load.clone(),
            storage: storage_view(control.store.replica(), cluster),
            partitions_recovering: recovering.len(),
            recovering: recovering
                .iter()
                .take(MAX_RECOVERING)
                .map(|partition| partition.index)
                .collect(),
            peers: peers.collect(),
            unreached: unreached_names(cluster),
            hints: hints.collect(),
            warnings: (measures.warnings.iter().cloned())
                .chain(clock_warning(cluster))
                .chain(disk_warning(control))
                .chain(control.store.file_warning())
                .chain(cluster.warnings_of_strangers())
                .collect(),
            copies: own_copies(control),
        }
    }
}

fn overview(
    control: &Control<'_>,
    tallies: &mut Tallies,
    mut findings: BTreeMap<NodeId, Finding>,
    late: &BTreeSet<NodeId>,
) -> api::Overview {
    let cluster = &*control.cluster;
    let view = cluster_view(cluster);
    let reports = findings.iter().filter_map(|(node, finding)| match finding {
        Finding::Node(report) => Some((*node, &**report)),
        _ => None,
    });
    let reports: BTreeMap<NodeId, &NodeReport> = reports.gather();
    let load = Load::rates(reports.values().map(|report| &report.load));
    let availability = availability(control, tallies, &reports);
    let ids = cluster.shown_members().map(|(state, _)| state.record.id());
    let nodes = view.nodes.into_iter().zip(ids).map(|(member, id)| api::NodeOverview {
        member,
        in_ring: cluster.topology().is_some_and(|topology| topology.member(id).is_some()),
        silent_seconds: cluster.membership().silence(id, cluster.now()).as_secs(),
        report: match findings.remove(&id) {
            Some(Finding::Node(report)) => Some((*report).into()),
            _ => None,
        },
    });
    let nodes: Vec<api::NodeOverview> = nodes.collect();
    let mut overview = api::Overview {
        node: view.node,
        cluster: view.cluster,
        epoch: view.epoch,
        availability,
        attention: Vec::new(),
        load,
        nodes,
    };
    let is_changing = cluster.topology().is_some_and(|topology| topology.change().is_some());
    let facts = Facts {
        now_ms: cluster.wall_millis(),
        late: late.iter().map(|node| cluster.name_of(*node)).gather(),
        unreached: unreached_names(cluster),
        machines: (cluster.topology())
            .map_or_else(Vec::new, |topology| risks_of_machines(cluster, topology.final_ring())),
        lacks_voters: !cluster.may_decide(),
        not_refilled: why_not_refilled(cluster),
        replicas: cluster.ring.replicas(),
        nodes_lacking: cluster.topology().map_or(0, |topology| {
            let first = topology.ring().partitions().id(cluster.ring.usual_placement(), 0);
            usize::from(cluster.ring.replicas()).saturating_sub(cluster.ring.owner_count(first))
        }),
        few_copies: super::availability::FewCopies::of(cluster, control.catalog),
        without_quorum: count_without_quorum(cluster),
        groups: control
            .data
            .requests
            .groups
            .view(cluster, control.store)
            .unwrap_or_default(),
        partitions: control.store.replica().layout().partitions().count(),
        regions: control.store.region_lags.views(cluster),
        change: is_changing.then(|| change_views(cluster, control.store).swap_remove(0)),
        consumers: consumer_views(cluster, control.catalog, control.store),
        links: link_views(cluster, control.catalog, control.store),
        lacking_keys: (control.catalog.buckets().declared())
            .filter(|(bucket, _)| control.catalog.check_has_keys(bucket).is_err())
            .map(|(bucket, _)| bucket.to_string())
            .collect(),
    };
    overview.attention = attention(&overview, &facts);
    overview
}

/// The members of the ring that this node does not reach.
fn unreached(cluster: &Cluster) -> BTreeSet<NodeId> {
    let mut members = cluster.ring.members();
    members.retain(|node| !cluster.is_reachable(*node));
    members
}

fn unreached_names(cluster: &Cluster) -> Vec<String> {
    let mut names: Vec<String> = unreached(cluster)
        .into_iter()
        .map(|node| cluster.name_of(node))
        .collect();
    names.order();
    names
}

/// Counts the partitions for which this node cannot reach a majority of the owners. Ignores buckets with regions.
fn count_without_quorum(cluster: &Cluster) -> usize {
    let Some(topology) = cluster.topology() else { return 0 };
    let (away, ring) = (unreached(cluster), topology.ring());
    if away.len() < ring.copies().div_ceil(2) {
        return 0;
    }
    let partitions = ring.partitions().ids(ring.usual_placement());
    let owners = partitions.map(|partition| ring.preference_list(partition).owners);
    let lacks_quorum =
        |owners: &&[NodeId]| 2 * owners.iter().filter(|owner| away.contains(owner)).count() >= owners.len();
    owners.filter(lacks_quorum).count()
}

fn disk_warning(control: &Control<'_>) -> Option<String> {
    let warning = "its disk has not answered for two seconds or more, so requests that need it wait or fail; check the disk and the kernel's log";
    let is_stuck = control.store.is_disk_stuck(control.cluster.now());
    is_stuck.then(|| warning.to_owned())
}

fn clock_warning(cluster: &Cluster) -> Option<String> {
    let error = Duration::from_millis(cluster.time.correction().unsigned_abs());
    (!error.is_zero()).then(|| {
        format!(
            "its clock is wrong by {}, so it uses the time of the other nodes; check its time service",
            roughly(error)
        )
    })
}
