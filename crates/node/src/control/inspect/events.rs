//! Lists what this node has seen happen in the cluster. The list is bounded, lives in memory, and causes no messages.
//!
//! Membership reports the nodes that come and go. Everything else is found by comparing the state with that of a second ago.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_coordinator::{ClusterEvent, EventsView, LinkRole};
use annulus_membership::Liveness;
use annulus_ring::{Group, NodeId, Topology};
use annulus_sorting::{Gather as _, Order as _};

use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::control::Control;
use crate::wording::{and, counted};

const MAX_EVENTS: usize = 500;
/// Elections that follow each other within this time become one event. Otherwise one failure could fill the list.
const SAME_ELECTION_MS: u64 = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Events {
    /// The latest first.
    events: VecDeque<ClusterEvent>,
    /// What was listed last about each peer.
    liveness: BTreeMap<NodeId, Liveness>,
    /// `None` before the first look.
    seen: Option<Seen>,
    /// The last known leader of each group.
    leaders: BTreeMap<Group, NodeId>,
    /// The groups of the last election that was listed.
    elected: BTreeSet<Group>,
}

#[derive(Debug, Default)]
struct Seen {
    /// 0 without a ring.
    epoch: u64,
    members: BTreeSet<String>,
    /// The change in progress.
    change: Option<u64>,
    /// The latest change that has ended.
    ended: Option<u64>,
    full: BTreeSet<String>,
    links: BTreeMap<String, LinkRole>,
}

impl Seen {
    fn now(control: &Control<'_>) -> Seen {
        let cluster = &*control.cluster;
        let records = control.catalog.links().records().iter();
        let links = records.filter_map(|record| Some((record.name.to_string(), record.link.as_ref()?.role)));
        let mut seen = Seen {
            links: links.gather(),
            ..Seen::default()
        };
        if let Some(topology) = cluster.topology() {
            let members = topology.ring().members().iter();
            let full = (members.clone()).filter(|member| !cluster.has_disk_space(member.id(), Stores::Values));
            seen.epoch = topology.epoch();
            seen.members = members.map(|member| member.name.to_string()).gather();
            seen.change = topology.change().map(|change| change.id);
            seen.ended = topology.past().last().map(|past| past.id);
            seen.full = full.map(|member| member.name.to_string()).gather();
        }
        seen
    }
}

impl Events {
    pub(crate) fn view(&self, cluster: &Cluster) -> EventsView {
        EventsView {
            node: cluster.settings().name.to_string(),
            events: self.events.iter().cloned().collect(),
        }
    }

    fn add(&mut self, cluster: &Cluster, kind: &'static str, nodes: Vec<String>, what: String) {
        self.events.truncate(MAX_EVENTS - 1);
        self.events.push_front(ClusterEvent {
            time_ms: cluster.wall_millis(),
            kind,
            nodes,
            what,
        });
    }

    pub(crate) fn on_liveness(&mut self, cluster: &Cluster, node: NodeId, liveness: Liveness) {
        let before = self.liveness.insert(node, liveness);
        let (kind, what) = match liveness {
            _ if before == Some(liveness) => return,
            Liveness::Alive if before.is_some() => ("node-up", "is back"),
            Liveness::Alive => ("node-up", "is up"),
            Liveness::Suspect => ("node-suspect", "does not answer"),
            Liveness::Down => ("node-down", "is down"),
        };
        let name = cluster.name_of(node);
        self.add(cluster, kind, vec![name.clone()], format!("{name} {what}."));
    }

    /// Call this about once a second.
    pub(super) fn look(&mut self, control: &Control<'_>) {
        let cluster = &*control.cluster;
        let now = Seen::now(control);
        if let Some(before) = self.seen.take() {
            self.compare(cluster, &before, &now);
        } else {
            let name = cluster.settings().name.to_string();
            let what = format!("{name} has started. It does not know earlier events.");
            self.add(cluster, "node-started", vec![name], what);
        }
        self.seen = Some(now);
        self.liveness
            .retain(|node, _| cluster.membership().record(*node).is_some());
        self.look_at_leaders(control);
    }

    fn compare(&mut self, cluster: &Cluster, before: &Seen, now: &Seen) {
        if let Some(topology) = cluster.topology().filter(|_| before.epoch != now.epoch) {
            self.compare_rings(cluster, topology, before, now);
        }
        for name in now.full.difference(&before.full) {
            let what = format!("The disk of {name} is full.");
            self.add(cluster, "disk-full", vec![name.clone()], what);
        }
        for name in before.full.difference(&now.full) {
            if now.members.contains(name) {
                let what = format!("The disk of {name} has free space again.");
                self.add(cluster, "disk-free", vec![name.clone()], what);
            }
        }
        let names: BTreeSet<&String> = before.links.keys().chain(now.links.keys()).gather();
        for name in names {
            let (kind, what) = match (before.links.get(name), now.links.get(name)) {
                (before, now) if before == now => continue,
                (_, None) => ("link-removed", "was removed"),
                (_, Some(LinkRole::Promoted)) => ("link-promoted", "was promoted, so its buckets take writes"),
                (_, Some(LinkRole::Standby)) => {
                    ("link-standby", "has made its buckets a standby, so they take no writes")
                }
                (_, Some(LinkRole::Active)) => ("link-active", "follows its source, and its buckets take writes"),
            };
            self.add(cluster, kind, Vec::new(), format!("Link {name} {what}."));
        }
    }

    fn compare_rings(&mut self, cluster: &Cluster, topology: &Topology, before: &Seen, now: &Seen) {
        if before.epoch == 0 {
            let what = format!(
                "The cluster has a ring of {}.",
                counted(now.members.len() as u64, "node")
            );
            return self.add(cluster, "ring-known", Vec::new(), what);
        }
        for (kind, verb, from, to) in [
            ("node-added", "Joined", before, now),
            ("node-removed", "Left", now, before),
        ] {
            let nodes: Vec<String> = to.members.difference(&from.members).cloned().collect();
            if !nodes.is_empty() {
                let what = format!("{verb} the ring: {}.", and(&nodes));
                self.add(cluster, kind, nodes, what);
            }
        }
        for past in topology.past().iter().filter(|past| Some(past.id) > before.ended) {
            let (kind, what) = if past.is_cancelled {
                ("ring-change-cancelled", "was cancelled")
            } else {
                ("ring-change-finished", "has finished")
            };
            self.add(
                cluster,
                kind,
                Vec::new(),
                format!("Change {} of the ring {what}.", past.id),
            );
        }
        if let Some(change) = topology.change().filter(|_| before.change != now.change) {
            let what = format!(
                "Change {} of the ring has begun. Copies to move: {}.",
                change.id, change.moves.copies
            );
            self.add(cluster, "ring-change-begun", Vec::new(), what);
        }
    }

    fn look_at_leaders(&mut self, control: &Control<'_>) {
        let cluster = &*control.cluster;
        let Some(groups) = cluster.topology().map(Topology::groups) else {
            return;
        };
        self.leaders.retain(|group, _| groups.contains_key(group));
        let mut elected = BTreeSet::new();
        for &group in groups.keys() {
            // A leader that this node hears of for the first time may have led for long.
            if let Some(leader) = control.data.requests.groups.leader_of(cluster, group)
                && self
                    .leaders
                    .insert(group, leader)
                    .is_some_and(|before| before != leader)
            {
                elected.insert(group);
            }
        }
        if elected.is_empty() {
            return;
        }
        let goes_on =
            |last: &ClusterEvent| last.kind == "election" && cluster.wall_millis() < last.time_ms + SAME_ELECTION_MS;
        if self.events.front().is_some_and(goes_on) {
            self.events.pop_front();
            elected.append(&mut self.elected);
        }
        let winners: BTreeSet<NodeId> = elected
            .iter()
            .filter_map(|group| self.leaders.get(group).copied())
            .gather();
        let mut nodes: Vec<String> = winners.into_iter().map(|node| cluster.name_of(node)).collect();
        nodes.order();
        let what = format!(
            "{} of strong buckets elected a new leader: {}.",
            counted(elected.len() as u64, "group"),
            and(&nodes)
        );
        self.add(cluster, "election", nodes, what);
        self.elected = elected;
    }
}
