//! Lists what has happened in the cluster. The metadata has the last decisions. This node adds what only it has seen since its start: nodes that come and
//! go, full disks, and elections.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_coordinator::{ClusterEvent, EventsView};
use annulus_membership::Liveness;
use annulus_ring::{Group, NodeId, Topology};
use annulus_sorting::{Gather as _, Order as _};

use crate::catalog::Catalog;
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
    /// The members whose disks were full at the last look. `None` before the first one.
    full: Option<BTreeSet<NodeId>>,
    /// The last known leader of each group.
    leaders: BTreeMap<Group, NodeId>,
    /// The groups of the last election that was listed.
    elected: BTreeSet<Group>,
}

impl Events {
    pub(crate) fn view(&self, cluster: &Cluster, catalog: &Catalog) -> EventsView {
        let decided = catalog.metadata().events().map(|(time_ms, event)| ClusterEvent {
            time_ms,
            kind: event.kind.clone(),
            nodes: event.nodes.clone(),
            what: event.what.clone(),
        });
        // Each list keeps its own order, whatever the clocks have said.
        let (mut decided, mut seen) = (decided.peekable(), self.events.iter().cloned().peekable());
        let latest = || {
            let seen_ms = seen.peek().map(|event| event.time_ms);
            decided
                .next_if(|event| Some(event.time_ms) >= seen_ms)
                .or_else(|| seen.next())
        };
        EventsView {
            node: cluster.settings().name.to_string(),
            events: std::iter::from_fn(latest).take(MAX_EVENTS).collect(),
        }
    }

    fn add(&mut self, cluster: &Cluster, kind: &'static str, nodes: Vec<String>, what: String) {
        self.events.truncate(MAX_EVENTS - 1);
        self.events.push_front(ClusterEvent {
            time_ms: cluster.wall_millis(),
            kind: kind.to_owned(),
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
        let members = cluster.ring.members();
        let full: BTreeSet<NodeId> = members
            .iter()
            .copied()
            .filter(|node| !cluster.disks.has_room(*node, Stores::Values))
            .gather();
        if let Some(before) = self.full.replace(full.clone()) {
            for node in full.symmetric_difference(&before).filter(|node| members.contains(node)) {
                let (kind, what) = if full.contains(node) {
                    ("disk-full", "is full")
                } else {
                    ("disk-free", "has free space again")
                };
                let name = cluster.name_of(*node);
                self.add(cluster, kind, vec![name.clone()], format!("The disk of {name} {what}."));
            }
        } else {
            let name = cluster.settings().name.to_string();
            let what = format!("{name} has started. Of earlier events, it knows only what the cluster has decided.");
            self.add(cluster, "node-started", vec![name], what);
        }
        self.liveness
            .retain(|node, _| cluster.membership().record(*node).is_some());
        self.look_at_leaders(control);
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
