//! Decides what needs an operator's attention, and what to do about it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_api as api;
use annulus_coordinator::{BACKUP_CONSUMER_PREFIX, ConsumerView, Covers, LinkView, RegionView};
use annulus_sorting::{Gather as _, Order as _};

use self::Urgency::{Critical, Note, Warning};
use super::availability::{FewCopies, subject};
use crate::cluster::empty::MOUNT_OR_ACCEPT;
use crate::cluster::machines::MachineRisk;
use crate::wording::{and, counted, roughly};

/// Further items of the same kind become one. Otherwise a large cluster would fill pages.
const MAX_OF_A_KIND: usize = 3;
/// A smaller share of failed requests is not mentioned.
const ERROR_SHARE: f64 = 0.01;
/// A smaller lag is normal under load, because of the writes in progress.
const FAR_BEHIND_WRITES: u64 = 50_000;
/// A smaller lag of a region is not mentioned.
const FAR_BEHIND: Duration = Duration::from_secs(10);

/// A backup renews its consumer after a point, every ten seconds.
const BACKUP_STOPPED: Duration = Duration::from_secs(60);

/// What the answering node knows beside the reports.
#[derive(Debug, Default)]
pub(super) struct Facts {
    pub(super) now_ms: u64,
    /// The nodes that were asked, and have not answered in time.
    pub(super) late: BTreeSet<String>,
    /// The members of the ring that this node does not reach.
    pub(super) unreached: Vec<String>,
    /// Whether too few of the others are left to change the ring.
    pub(super) lacks_voters: bool,
    /// See [`crate::cluster::empty`].
    pub(super) not_refilled: Option<String>,
    /// How many copies a key is meant to have.
    pub(super) replicas: u8,
    /// How many more nodes that needs.
    pub(super) nodes_lacking: usize,
    pub(super) few_copies: FewCopies,
    pub(super) without_quorum: usize,
    pub(super) partitions: u32,
    pub(super) machines: Vec<MachineRisk>,
    pub(super) groups: api::Groups,
    pub(super) regions: Vec<RegionView>,
    pub(super) change: Option<api::RingChangeStatus>,
    pub(super) consumers: Vec<ConsumerView>,
    pub(super) links: Vec<LinkView>,
    /// The strong buckets that refuse requests because a promotion has left them without their keys.
    pub(super) lacking_keys: Vec<String>,
}

/// The most urgent sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// Requests fail, or data has fewer copies than it should.
    Critical,
    /// Somebody should look at it.
    Warning,
    /// Nothing is wrong.
    Note,
}

#[derive(Default)]
struct Items(Vec<(Urgency, api::Attention)>);

impl Items {
    fn add(&mut self, urgency: Urgency, kind: &'static str, nodes: &[String], what: String, advice: impl Into<String>) {
        let severity = match urgency {
            Critical => "critical",
            Warning => "warning",
            Note => "note",
        };
        let item = api::Attention {
            severity: severity.to_owned(),
            kind: kind.to_owned(),
            nodes: nodes.to_vec(),
            what,
            advice: advice.into(),
        };
        self.0.push((urgency, item));
    }
}

pub(super) fn attention(overview: &api::Overview, facts: &Facts) -> Vec<api::Attention> {
    let mut items = Items::default();
    let mut away = regions(facts, &mut items);
    away.extend(machines(overview, facts, &away, &mut items));
    for node in overview.nodes.iter().filter(|node| !away.contains(&node.member.name)) {
        match &node.report {
            Some(report) => reporting_node(node, report, &mut items),
            None => silent_node(node, facts, &mut items),
        }
    }
    between_nodes(overview, &mut items);
    requests(overview, facts, &mut items);
    copies(facts, &mut items);
    groups(&overview.node, facts, &mut items);
    ring(overview, facts, &mut items);
    consumers(&overview.node, facts, &mut items);
    backups(facts, &mut items);
    links(facts, &mut items);
    items.0.order_by_key(|(urgency, _)| *urgency);
    shortened(items.0.into_iter().map(|(_, item)| item))
}

/// Returns the nodes of regions that are away.
fn regions<'a>(facts: &'a Facts, items: &mut Items) -> BTreeSet<&'a String> {
    let mut away = BTreeSet::new();
    for region in &facts.regions {
        let RegionView { name, nodes, .. } = region;
        if region.away_since_ms.is_some() {
            away.extend(nodes);
            let what = format!("Region {name} is away: {} cannot be reached.", and(nodes));
            let advice = "Check the network to that region, and its machines. Its nodes catch up by themselves when they are back.";
            items.add(Critical, "region-away", nodes, what, advice);
        } else if region.behind >= FAR_BEHIND {
            let what = format!("Region {name} is {} behind.", roughly(region.behind));
            let advice = "If the lag does not shrink, the network to that region has too little bandwidth, or the region's disks are full. `annulus regions` has the figures.";
            items.add(Warning, "region-behind", &[], what, advice);
        }
    }
    away
}

/// Returns the nodes of machines that are down, except in regions that are `away`. A machine with one node is reported as that node.
fn machines<'a>(
    overview: &'a api::Overview,
    facts: &Facts,
    away: &BTreeSet<&String>,
    items: &mut Items,
) -> Vec<&'a String> {
    let mut machines: BTreeMap<&String, Vec<&api::Member>> = BTreeMap::new();
    for api::NodeOverview { member, in_ring, .. } in &overview.nodes {
        if let Some(machine) = member
            .machine
            .as_ref()
            .filter(|_| *in_ring && !away.contains(&member.name))
        {
            machines.entry(machine).or_default().push(member);
        }
    }
    machines.retain(|_, members| members.len() > 1 && members.iter().all(|member| member.state == api::Liveness::Down));
    for (machine, members) in &machines {
        let nodes: Vec<String> = members.iter().map(|member| member.name.clone()).collect();
        let what = format!("Machine {machine} is down: {} are silent.", and(&nodes));
        let advice = format!(
            "Check the machine and its network. Its nodes catch up by themselves when they are back. {}",
            if_lost(facts, "machine:", machine)
        );
        items.add(Critical, "machine-down", &nodes, what, advice);
    }
    machines.into_values().flatten().map(|member| &member.name).collect()
}

/// What to do if a node or a machine will not return.
fn if_lost(facts: &Facts, prefix: &str, name: &str) -> String {
    if facts.lacks_voters {
        return format!(
            "Only if {} will never return, use `annulus ring recover {}`. That loses the writes that the remaining nodes lack.",
            and(&facts.unreached),
            facts.unreached.join(" ")
        );
    }
    format!(
        "If it is lost for good, use `annulus ring replace {prefix}{name} {prefix}NEW` or `annulus ring remove {prefix}{name} --lost`. \
         Both lose the writes that only {name} has."
    )
}

fn copies(facts: &Facts, items: &mut Items) {
    let (replicas, few) = (facts.replicas, &facts.few_copies);
    if facts.nodes_lacking > 0 {
        let what = format!(
            "Keys have fewer than {replicas} copies, because the ring needs {}.",
            counted(facts.nodes_lacking as u64, "more node")
        );
        let advice = "Start a new node with `--join`, and run `annulus ring add NAME`.";
        items.add(Warning, "too-few-nodes", &[], what, advice);
    }
    let more = if replicas > 1 {
        format!("`annulus bucket set BUCKET --n {replicas}` gives a bucket more copies.")
    } else {
        "The cluster was formed with `--replicas 1`. `annulus bucket set BUCKET --regions REGION=COPIES` gives a bucket more copies.".to_owned()
    };
    if let Some(what) = few.of_single() {
        let advice = format!("The loss of one disk loses keys. {more}");
        items.add(Warning, "single-copy", &[], what, advice);
    }
    if !few.fewer.is_empty() {
        let what = format!(
            "{}: each key has fewer than {replicas} copies.",
            subject(&few.fewer, false)
        );
        items.add(Note, "few-copies", &[], what, more);
    }
}

fn silent_node(node: &api::NodeOverview, facts: &Facts, items: &mut Items) {
    let name = &node.member.name;
    let nodes = std::slice::from_ref(name);
    let silence = match node.silent_seconds {
        0 => String::new(),
        seconds => format!(": it has been silent for {}", roughly(Duration::from_secs(seconds))),
    };
    let problem = node
        .member
        .problem
        .as_deref()
        .map(|problem| format!(" {}", sentence(problem)));
    let problem = problem.unwrap_or_default();
    match node.member.state {
        // It was removed, and may have been stopped.
        _ if !node.in_ring => {}
        api::Liveness::Down => {
            let what = format!("{name} is down{silence}.{problem}");
            let advice = format!(
                "Check whether its process runs. If not, start it, and it catches up by itself. If it runs, it is frozen or cut off, or its disk \
                 has failed: look at its log. {}",
                if_lost(facts, "", name)
            );
            items.add(Critical, "node-down", nodes, what, advice);
        }
        api::Liveness::Suspect => {
            let what = format!("{name} may be down{silence}.{problem}");
            let advice =
                "Check that its process runs. If it does, it may be frozen, or its disk or its network may be slow.";
            items.add(Warning, "node-suspect", nodes, what, advice);
        }
        _ if facts.late.contains(name) => {
            let what = format!("{name} is slow: it has not reported within half a second.");
            let advice = "Its process may be frozen or overloaded, or its disk or its network may be slow.";
            items.add(Warning, "node-slow", nodes, what, advice);
        }
        _ if !problem.is_empty() => {
            let what = format!("{name} cannot be reached.{problem}");
            let advice = "Check the firewalls in both directions, and the node's `--advertise-peer`.";
            items.add(Warning, "node-unreachable", nodes, what, advice);
        }
        _ => {}
    }
}

fn reporting_node(node: &api::NodeOverview, report: &api::NodeReport, items: &mut Items) {
    let name = &node.member.name;
    let nodes = std::slice::from_ref(name);
    let storage = report.storage;
    let (free, least) = (storage.free_bytes >> 20, storage.min_free_bytes >> 20);
    let make_room = "Free some space, enlarge the disk, or add a node with `annulus ring add`.";
    if storage.is_full {
        let what = format!(
            "The disk of {name} is full: {free} MiB are free. It stores no new values, but the other owners still do."
        );
        items.add(Critical, "disk-full", nodes, what, make_room);
    } else if storage.free_bytes < storage.min_free_bytes.saturating_mul(2).max(storage.bytes / 10) {
        let what = format!(
            "The disk of {name} is nearly full: {free} MiB are free. Below {least} MiB, it stores no new values."
        );
        items.add(Warning, "disk-low", nodes, what, make_room);
    }
    if let Some(reason) = &report.not_ready {
        let what = sentence(&format!("{name} is not ready: {reason}"));
        let advice = "Send requests to the other nodes meanwhile. If this lasts, look at its log.";
        items.add(Warning, "node-not-ready", nodes, what, advice);
    }
    for warning in &report.warnings {
        // Such a warning says what is wrong and, after a semicolon, what to do.
        let (what, advice) = warning.split_once("; ").unwrap_or((warning, "look at its log"));
        let what = sentence(&format!("{name}: {what}"));
        items.add(Warning, "node-warning", nodes, what, capitalised(&sentence(advice)));
    }
}

/// Trouble between nodes that both report. The answering node would not notice it by itself.
fn between_nodes(overview: &api::Overview, items: &mut Items) {
    let reports = overview
        .nodes
        .iter()
        .filter_map(|node| Some((&node.member.name, node.report.as_ref()?)));
    let reports: BTreeMap<&String, &api::NodeReport> = reports.gather();
    for (&name, report) in &reports {
        let unreached: Vec<_> = report
            .unreached
            .iter()
            .filter(|other| reports.contains_key(other))
            .collect();
        if !unreached.is_empty() {
            let what = format!(
                "{name} does not reach {}, although {} does.",
                and(unreached),
                overview.node
            );
            let advice = "Check the network and the firewalls between them, in both directions.";
            items.add(Warning, "nodes-apart", std::slice::from_ref(name), what, advice);
        }
        let lacked = report.peers.iter().map(|peer| peer.ahead).max().unwrap_or(0);
        if lacked >= FAR_BEHIND_WRITES {
            let what = format!("{name} is behind: it lacks at least {lacked} writes.");
            let advice =
                "It catches up by itself. If the number does not shrink, look at its disk and at `--catch-up-rate`.";
            items.add(Warning, "node-behind", std::slice::from_ref(name), what, advice);
        }
    }
}

fn requests(overview: &api::Overview, facts: &Facts, items: &mut Items) {
    if let Some(why) = &facts.not_refilled {
        items.add(
            Critical,
            "owners-empty",
            &[],
            sentence(why),
            capitalised(&sentence(MOUNT_OR_ACCEPT)),
        );
    }
    if facts.without_quorum > 0 {
        let which = if facts.regions.len() > 1 {
            " of buckets without regions"
        } else {
            ""
        };
        let what = format!(
            "For {} of {} partitions{which}, {} cannot reach a majority of the owners. Strict requests for their keys fail.",
            facts.without_quorum, facts.partitions, overview.node
        );
        let advice = format!("Bring back {}.", and(&facts.unreached));
        items.add(Critical, "no-quorum", &[], what, advice);
    }
    let fails = |load: api::Load| load.errors_per_second > load.requests_per_second * ERROR_SHARE;
    if fails(overview.load) {
        let is_failing = |node: &&api::NodeOverview| node.report.as_ref().is_some_and(|report| fails(report.load));
        let nodes = overview.nodes.iter().filter(is_failing).map(|node| &node.member.name);
        let percent = 100.0 * overview.load.errors_per_second / overview.load.requests_per_second;
        let what = format!("{percent:.0} % of the requests fail, at {}.", and(nodes));
        let advice = "Each response says why. Repeat a request with `?explain=true` to see its steps.";
        items.add(Critical, "requests-fail", &[], what, advice);
    }
}

fn groups(node: &str, facts: &Facts, items: &mut Items) {
    let api::Groups {
        all,
        without_leader,
        closed,
        ..
    } = facts.groups;
    if closed > 0 {
        let what = format!(
            "{closed} of the {all} groups of strong buckets are closed, because most of their copies are lost or the copies contradict each other. Their keys answer 503, and changes of the ring may wait for them."
        );
        let advice = "`annulus ring recover --accept-loss` opens them with what the remaining copies have. Acknowledged writes may be missing then.";
        items.add(Critical, "groups-closed", &[], what, advice);
    }
    if without_leader > closed {
        let what = format!(
            "For {} of the {all} groups of strong buckets, {node} reaches no leader. Their keys answer 503 there.",
            without_leader - closed
        );
        let advice = if facts.unreached.is_empty() {
            "Check the network between the nodes, and whether their disks hang.".to_owned()
        } else {
            format!("Bring back {}.", and(&facts.unreached))
        };
        items.add(Critical, "groups-without-leader", &[], what, advice);
    }
}

fn ring(overview: &api::Overview, facts: &Facts, items: &mut Items) {
    let outside = overview
        .nodes
        .iter()
        .filter(|node| !node.in_ring && node.member.state == api::Liveness::Alive);
    let outside: Vec<String> = outside.map(|node| node.member.name.clone()).collect();
    if let Some(change) = &facts.change {
        let blockers = change.waiting_for.iter().filter(|waiting| !waiting.reachable);
        let blockers: Vec<String> = blockers.map(|waiting| waiting.node.clone()).collect();
        if blockers.is_empty() {
            let what = format!(
                "The ring is changing: {} of {} copies have moved.",
                change.copies_moved, change.copies
            );
            items.add(
                Note,
                "ring-changing",
                &[],
                what,
                "The change finishes by itself, unless a node warns that it waits.",
            );
        } else {
            let what = format!("The change of the ring waits for {}.", and(&blockers));
            let advice = "The change continues when all nodes can be reached. `annulus ring changes` shows what else can be done.";
            items.add(Warning, "ring-change-waits", &blockers, what, advice);
        }
    } else if overview.epoch > 0 && !outside.is_empty() {
        let what = format!("Running, but not in the ring: {}.", and(&outside));
        let advice = "`annulus ring add NAME` gives a node its share. Stop nodes that you have removed.";
        items.add(Note, "node-outside", &outside, what, advice);
    }
    for MachineRisk { what, advice } in &facts.machines {
        let [what, advice] = [what, advice].map(|text| sentence(&capitalised(text)));
        items.add(Warning, "machine-risk", &[], what, advice);
    }
    let versions: BTreeSet<&str> = overview.nodes.iter().map(|node| node.member.version.as_str()).gather();
    let versions: Vec<_> = versions.into_iter().filter(|version| !version.is_empty()).collect();
    if versions.len() > 1 {
        let what = format!("The nodes run different versions: {}.", and(versions));
        items.add(
            Note,
            "versions-differ",
            &[],
            what,
            "Finish the upgrade, one node after the other.",
        );
    }
}

fn links(facts: &Facts, items: &mut Items) {
    for bucket in &facts.lacking_keys {
        let what = format!(
            "Bucket {bucket} refuses requests: it was strong while this cluster was a standby, so no link has brought its keys."
        );
        let advice = format!(
            "Stop the programs that use it, run `annulus bucket set {bucket} --consistency strong --accept-loss`, and restore it from a backup."
        );
        items.add(Critical, "keys-left-out", &[], what, advice);
    }
    for link in &facts.links {
        let (name, behind) = (&link.name, roughly(link.behind));
        if let Some(error) = link.state.error() {
            let what = match &link.covers {
                Covers::Bucket { bucket, .. } => {
                    format!("Link {name} is failing, so bucket {bucket} is {behind} behind its source.")
                }
                Covers::Cluster => {
                    format!("Link {name} is failing, so buckets are up to {behind} behind their source.")
                }
            };
            items.add(Critical, "link-failing", &[], what, format!("The cause: {error}."));
        } else if link.current_at_ms.is_some() && link.behind >= FAR_BEHIND {
            let advice = "If the lag does not shrink, the network to the source has too little bandwidth, or this cluster is overloaded. `annulus link list` has the figures.";
            items.add(
                Warning,
                "link-behind",
                &[],
                format!("Link {name} is {behind} behind."),
                advice,
            );
        }
        if let Some(warning) = &link.warning {
            items.add(
                Warning,
                "link-warning",
                &[],
                format!("Link {name} needs a look."),
                sentence(warning),
            );
        }
    }
}

fn consumers(node: &str, facts: &Facts, items: &mut Items) {
    let is_lost = |view: &&ConsumerView| view.consumer.token.is_some() && view.behind_bytes.is_none();
    let lost: Vec<_> = facts
        .consumers
        .iter()
        .filter(is_lost)
        .map(|view| view.name.as_str())
        .collect();
    if !lost.is_empty() {
        let consumers = if lost.len() == 1 { "consumer" } else { "consumers" };
        let what = format!(
            "The log of {node} no longer has the changes that {consumers} {} must read next.",
            and(lost)
        );
        let advice = "If no other owner has them, the consumer must begin again with the present state. Remove consumers that nobody uses.";
        items.add(Note, "consumer-behind", &[], what, advice);
    }
}

fn backups(facts: &Facts, items: &mut Items) {
    for ConsumerView { name, updated_ms, .. } in &facts.consumers {
        let silence = Duration::from_millis(facts.now_ms.saturating_sub(*updated_ms));
        if let Some(id) = name
            .as_str()
            .strip_prefix(BACKUP_CONSUMER_PREFIX)
            .filter(|_| silence >= BACKUP_STOPPED)
        {
            let what = format!("Backup {id} has made no point for {}.", roughly(silence));
            let advice = format!(
                "Check that `annulus backup run` is running, and read its log. If you no longer want this backup, run `annulus consumer delete {BACKUP_CONSUMER_PREFIX}{id}`."
            );
            items.add(Warning, "backup-stopped", &[], what, advice);
        }
    }
}

fn shortened(items: impl Iterator<Item = api::Attention>) -> Vec<api::Attention> {
    let mut kinds: BTreeMap<String, (usize, usize)> = BTreeMap::new();
    let mut shown: Vec<api::Attention> = Vec::new();
    for item in items {
        let (count, last) = kinds.entry(item.kind.clone()).or_default();
        *count += 1;
        if *count <= MAX_OF_A_KIND + 1 {
            *last = shown.len();
            shown.push(item);
            continue;
        }
        let rest = &mut shown[*last];
        rest.nodes.extend(item.nodes);
        rest.nodes.dedup();
        let more = counted((*count - MAX_OF_A_KIND) as u64, "more case");
        rest.what = match &rest.nodes[..] {
            [] => format!("There are {more} like this."),
            nodes => format!("There are {more} like this: {}.", and(nodes)),
        };
        "The same as above.".clone_into(&mut rest.advice);
    }
    shown
}

fn sentence(text: &str) -> String {
    format!("{}.", text.trim_end_matches('.'))
}

fn capitalised(text: &str) -> String {
    let mut characters = text.chars();
    let first = characters.next().map(|first| first.to_ascii_uppercase());
    first.into_iter().chain(characters).collect()
}
