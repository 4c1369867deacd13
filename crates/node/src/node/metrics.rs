//! The gauges of a node, and the Prometheus text of all its metrics.
//!
//! **Every metric is always there**, because an alert on a missing one never fires. So they are not written from the node, which may be
//! closed, but from [`MetricsSnapshot`], which have a value for each.

use annulus_coordinator::{ConsumerView, LinkCounts, LinkState, LinkView, RegionView};
use annulus_membership::{Liveness, MemberState};
use annulus_metrics::Text;
use annulus_ring::{NodeId, PartitionId};
use annulus_sorting::Order as _;

use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::control::consumer::consumer_views;
use crate::control::links::view::link_views;
use crate::data::store::Store;
use crate::node::Node;
use crate::outbox::counters::Counters;

/// Defines the gauges and their metrics. The comment of each is its help text.
macro_rules! gauges {
    ($(#[doc = $help:literal] $field:ident: $type:ty = $name:literal,)*) => {
        /// The node's state when it was asked.
        #[derive(Clone, Copy, Debug, Default)]
        struct Gauges {
            $(#[doc = $help] $field: $type,)*
        }

        impl Gauges {
            fn write(&self, text: &mut Text) {
                $(text.gauge($name, $help.trim_start()).value(self.$field);)*
            }
        }
    };
}

/// Defines the gauges that have a value for each peer. The comment of each is its help text.
macro_rules! peer_gauges {
    ($(#[doc = $help:literal] $field:ident: $name:literal,)*) => {
        /// What this node knows about a peer that stores partitions together with it, or for which it keeps hints.
        #[derive(Clone, Debug, Default)]
        struct PeerGauges {
            peer: String,
            $(#[doc = $help] $field: u64,)*
        }

        impl PeerGauges {
            fn write(peers: &[PeerGauges], text: &mut Text) {
                $(
                    let mut samples = text.gauge($name, $help.trim_start());
                    for gauges in peers {
                        samples.labelled(&[("peer", gauges.peer.as_str())], gauges.$field);
                    }
                )*
            }
        }
    };
}

gauges! {
    /// 1 if the node serves requests.
    ready: u64 = "ready",
    /// 1 while the disk is too full for new values. Other owners store them.
    disk_full: u64 = "disk_full",
    /// Difference between this machine's clock and the majority's time that the node uses instead; 0 while it uses its own clock.
    clock_wrong_seconds: u64 = "clock_wrong_seconds",
    /// The ring's epoch; 0 before there is a ring.
    epoch: u64 = "epoch",
    /// Partitions and hints that this node must still copy before the ring change can go on; 0 if the ring is not changing.
    unfinished: u64 = "ring_change_unfinished",
    /// Requests in progress, including those that wait for late answers after their reply.
    requests: u64 = "requests_in_progress",
    /// Requests and messages that wait until their records are read from the disk.
    waiting_for_disk: u64 = "waiting_for_disk",
    /// Keys on this node's disk, including deleted and expired ones that are not removed yet. An estimate with fjall, and NaN with sled.
    stored_keys: f64 = "stored_keys",
    /// Bytes of these keys and their values on disk, without what was replaced.
    stored_bytes: u64 = "stored_bytes",
    /// Hints that this node keeps for owners.
    hints: u64 = "hints_waiting",
    /// Bytes of the hints that this node keeps.
    hint_bytes: u64 = "hints_waiting_bytes",
    /// Partitions of the ring that have fewer complete copies on live nodes than they should, as far as this node knows.
    under_replicated: u64 = "partitions_under_replicated",
    /// Partitions that are recovering and answer no reads.
    recovering: u64 = "partitions_recovering",
    /// Partitions for which this node has not caught up with all other owners since it restarted. Strict reads may not count it yet.
    unconfirmed: u64 = "partitions_unconfirmed",
    /// 1 while finished incarnations of this node may still be open somewhere.
    incarnations_open: u64 = "incarnations_open",
    /// Log entries that some owner may still lack.
    log_entries: u64 = "log_entries",
    /// Groups of strong buckets that this node leads.
    groups_led: u64 = "groups_led",
    /// Groups whose copy on this node is not complete, or does not vote yet.
    groups_catching_up: u64 = "groups_catching_up",
    /// Groups for which this node has reached no working leader for some seconds.
    groups_without_leader: u64 = "groups_without_leader",
    /// Groups that have lost most of their copies, and stay closed until the operator accepts the loss.
    groups_closed: u64 = "groups_closed",
    /// Members that this node hears.
    alive: u64 = "members_alive",
    /// Members that have been silent for unusually long.
    suspect: u64 = "members_suspect",
    /// Members that have been silent for so long that requests do not wait for them.
    down: u64 = "members_down",
    /// Peers with which this node exchanges no heartbeats, because neither has anything to tell.
    quiet: u64 = "peers_quiet",
    /// Running peers whose ring conflicts with that of this node. An operator must choose one of the rings.
    forked: u64 = "peers_forked",
}

peer_gauges! {
    /// Seconds since this node heard the peer, or since it started. 0 while the two are quiet.
    silent_seconds: "peer_silent_seconds",
    /// Writes that this node has and the peer did not have when it last sent its clocks. While the peer is away: log entries that it may lack.
    behind: "replication_behind_writes",
    /// Writes that the peer had when it last sent its clocks and this node does not have.
    ahead: "replication_ahead_writes",
    /// Partitions whose clocks differ from the peer's.
    apart: "replication_partitions_apart",
    /// Hints that this node keeps for the peer.
    hints: "peer_hints_waiting",
    /// Bytes of these hints.
    hint_bytes: "peer_hints_waiting_bytes",
}

/// Sizes that must stay bounded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// Whether the node serves requests for keys. A node that has just started does not yet.
    pub serves: bool,
    /// Requests in progress, including those that have replied and still wait for late answers from replicas.
    pub requests: usize,
    /// Requests that have not replied yet. [`crate::Settings::max_tasks`] is the limit.
    pub waited_for: usize,
    /// Requests and messages that wait until their records are read from the disk. They are not in progress yet.
    pub waiting_for_disk: usize,
    /// Requests whose steps are being collected. They have not replied yet.
    pub traced: usize,
    /// Bytes staged for the next batch.
    pub staged_bytes: usize,
    /// Hints for all owners.
    pub hints: u64,
    /// Bytes of hints for the owner with the most. [`crate::Settings::hint_bytes_per_peer`] is the limit.
    pub largest_hint_bytes: u64,
    /// Partitions that are recovering.
    pub partitions_recovering: usize,
    /// Partitions in which this node has yet to catch up with some owner.
    pub partitions_unconfirmed: usize,
    /// Log entries that some owner may still lack.
    pub log_entries: usize,
    /// Requests of change feeds that wait for a change.
    pub waiting_feeds: usize,
    /// The ID of the ring change in progress.
    pub ring_change: Option<u64>,
    /// Whether partitions that this node has handed over are still on its disk.
    pub has_leftovers: bool,
    /// Whether a majority of the members agrees on the time. Otherwise the time that the node uses may be wrong.
    pub knows_time: bool,
    /// Peers with which the node exchanges no heartbeats.
    pub quiet_peers: usize,
}

pub(super) fn usage(node: &Node) -> Usage {
    let waiting = node.store.replica().hints().summary();
    let load = node.data.requests.load();
    Usage {
        serves: node.store.readiness(&node.cluster).is_ok(),
        quiet_peers: node.cluster.membership().quiet_peers(),
        requests: load.tasks,
        waited_for: load.waited_for,
        waiting_for_disk: node.lanes.len(),
        traced: node.outbox.recorder.traced(),
        staged_bytes: node.store.replica().staged_bytes(),
        hints: waiting.values().map(|waiting| waiting.hints).sum(),
        largest_hint_bytes: waiting.values().map(|waiting| waiting.bytes).max().unwrap_or(0),
        partitions_recovering: node.store.recovering(&node.cluster).len(),
        partitions_unconfirmed: node.store.confirmation.count_unconfirmed(&node.cluster),
        log_entries: node.store.replica().log().index().entries(),
        waiting_feeds: node.data.feeds.waiting(),
        ring_change: node
            .cluster
            .topology()
            .and_then(|topology| topology.change())
            .map(|change| change.id),
        has_leftovers: node.store.has_leftovers(),
        knows_time: node.cluster.time.is_known(),
    }
}

/// The values of all metrics of a node. [`MetricsSnapshot::default`] has those of a node that was never open.
#[derive(Clone, Debug, Default)]
pub struct MetricsSnapshot {
    counters: Counters,
    gauges: Gauges,
    /// Sorted by name.
    peers: Vec<PeerGauges>,
    consumers: Vec<ConsumerView>,
    regions: Vec<RegionView>,
    /// Each with what this node has done for it.
    links: Vec<(LinkView, LinkCounts)>,
}

impl MetricsSnapshot {
    pub(crate) fn of(node: &Node) -> MetricsSnapshot {
        let with_counts = |view: LinkView| {
            let counts = node.plane.links.counts.get(&view.name).copied();
            (view, counts.unwrap_or_default())
        };
        MetricsSnapshot {
            links: link_views(&node.cluster, &node.catalog, &node.store)
                .into_iter()
                .map(with_counts)
                .collect(),
            counters: node.outbox.counters.clone(),
            gauges: gauges(node),
            peers: peers(node),
            consumers: consumer_views(&node.cluster, &node.catalog, &node.store),
            regions: node.store.region_lags.views(&node.cluster),
        }
    }

    /// The figures of the node after it was closed. It serves nothing and hears nobody, but what was on its disk still is.
    pub fn of_closed(mut self) -> MetricsSnapshot {
        let Gauges {
            alive, suspect, down, ..
        } = self.gauges;
        self.gauges = Gauges {
            ready: 0,
            requests: 0,
            waiting_for_disk: 0,
            alive: 0,
            suspect: 0,
            down: alive + suspect + down,
            ..self.gauges
        };
        self
    }

    /// Continues the counters of the node that was open before, so that they never fall.
    pub fn after(mut self, before: &MetricsSnapshot) -> MetricsSnapshot {
        self.counters.add(&before.counters);
        self
    }

    /// Prometheus text.
    pub fn render(&self) -> String {
        let mut text = Text::default();
        self.counters.write(&mut text);
        self.gauges.write(&mut text);
        PeerGauges::write(&self.peers, &mut text);
        consumers(&self.consumers, &mut text);
        regions(&self.regions, &mut text);
        links(&self.links, &mut text);
        text.finish()
    }
}

fn gauges(node: &Node) -> Gauges {
    let usage = usage(node);
    let waiting = node.store.replica().hints().summary();
    let stored = node.store.replica().engine().stored();
    // Nodes that were removed and are stopping, or have stopped, are no trouble.
    let has_left = |member: &MemberState<'_>| {
        let id = member.record.member.id();
        member.liveness != Liveness::Alive
            && node
                .cluster
                .topology()
                .is_some_and(|topology| topology.member(id).is_none())
    };
    let mut members = node.cluster.membership().members();
    members.retain(|member| !has_left(member));
    let count = |liveness| members.iter().filter(|member| member.liveness == liveness).count() as u64;
    let groups = node
        .data
        .requests
        .groups
        .view(&node.cluster, &node.store)
        .unwrap_or_default();
    Gauges {
        ready: node.store.check_contact(&node.cluster).is_ok().into(),
        disk_full: node.cluster.disks.is_full().into(),
        clock_wrong_seconds: node.cluster.time.correction().unsigned_abs() / 1000,
        epoch: node.cluster.epoch(),
        unfinished: node.store.unfinished(&node.cluster),
        requests: usage.requests as u64,
        waiting_for_disk: usage.waiting_for_disk as u64,
        stored_keys: stored.objects.map_or(f64::NAN, |objects| objects as f64),
        stored_bytes: stored.bytes,
        hints: usage.hints,
        hint_bytes: waiting.values().map(|waiting| waiting.bytes).sum(),
        under_replicated: count_under_replicated(&node.cluster, &node.store),
        recovering: usage.partitions_recovering as u64,
        unconfirmed: usage.partitions_unconfirmed as u64,
        incarnations_open: (!node.data.closing.is_over()).into(),
        log_entries: usage.log_entries as u64,
        groups_led: groups.led,
        groups_catching_up: groups.catching_up,
        groups_without_leader: groups.without_leader,
        groups_closed: groups.closed,
        alive: count(Liveness::Alive),
        suspect: count(Liveness::Suspect),
        down: count(Liveness::Down),
        quiet: usage.quiet_peers as u64,
        forked: node.cluster.warnings_of_strangers().count() as u64,
    }
}

/// Counts the partitions with an owner that is away or has a full disk, or whose copy here is recovering. The disks of other nodes may
/// be incomplete, too. They count them themselves.
fn count_under_replicated(cluster: &Cluster, store: &Store) -> u64 {
    let Some(topology) = cluster.topology() else { return 0 };
    let ring = topology.ring();
    let is_well = |node: NodeId| {
        let is_alive = node == cluster.me() || cluster.membership().liveness(node) == Liveness::Alive;
        is_alive && cluster.disks.has_room(node, Stores::Values)
    };
    let members = ring.members().iter().map(|member| member.id());
    let unwell: Vec<NodeId> = members.filter(|node| !is_well(*node)).collect();
    let is_any_recovering = store.replica().is_any_recovering();
    if unwell.is_empty() && !is_any_recovering {
        return 0;
    }
    let partitions = ring.partitions().ids(ring.usual_placement());
    let lacks_copies = |partition: &PartitionId| {
        let owners = ring.preference_list(*partition).owners;
        let is_recovering =
            is_any_recovering && owners.contains(&cluster.me()) && store.replica().is_recovering(*partition);
        is_recovering || owners.iter().any(|owner| unwell.contains(owner))
    };
    partitions.filter(lacks_copies).count() as u64
}

fn peers(node: &Node) -> Vec<PeerGauges> {
    let hints = node.store.replica().hints().summary();
    let mut peers = node.data.catch_up.lags(&node.cluster, &node.store);
    for owner in hints.keys() {
        peers.entry(*owner).or_default();
    }
    let gauges = peers.into_iter().map(|(peer, lag)| {
        let waiting = hints.get(&peer).copied().unwrap_or_default();
        PeerGauges {
            peer: node.cluster.name_of(peer),
            silent_seconds: node.cluster.membership().silence(peer, node.cluster.now()).as_secs(),
            behind: lag.behind,
            ahead: lag.ahead,
            apart: lag.partitions,
            hints: waiting.hints,
            hint_bytes: waiting.bytes,
        }
    });
    let mut gauges: Vec<PeerGauges> = gauges.collect();
    gauges.order_by(|one, other| one.peer.cmp(&other.peer));
    gauges
}

/// How far each consumer of a change feed is behind. There is no sample for a consumer that cannot continue on this node.
fn consumers(consumers: &[ConsumerView], text: &mut Text) {
    let mut samples = text.gauge(
        "consumer_behind_bytes",
        "Approximate size of this node's log after the position of a named consumer; none if the log does not reach back so far.",
    );
    for view in consumers {
        if let Some(bytes) = view.behind_bytes {
            samples.labelled(&[("consumer", view.name.as_str())], bytes);
        }
    }
    let mut samples = text.gauge(
        "consumer_updated_seconds",
        "When a named consumer stored its position last, in seconds since 1970.",
    );
    for view in consumers {
        samples.labelled(&[("consumer", view.name.as_str())], view.updated_ms / 1000);
    }
}

fn regions(regions: &[RegionView], text: &mut Text) {
    let mut write = |name, help, value: &dyn Fn(&RegionView) -> f64| {
        let mut samples = text.gauge(name, help);
        for region in regions {
            samples.labelled(&[("region", &region.name)], value(region));
        }
    };
    write(
        "region_away",
        "1 while this node reaches no node of the region.",
        &|region| f64::from(u8::from(region.away_since_ms.is_some())),
    );
    write(
        "region_behind_seconds",
        "Age of the oldest write that this node's region has and the other region lacks.",
        &|region| region.behind.as_secs_f64(),
    );
    write(
        "region_behind_bytes",
        "Approximate size of the writes that this node's region has and the other region lacks.",
        &|region| region.behind_bytes as f64,
    );
}

fn links(links: &[(LinkView, LinkCounts)], text: &mut Text) {
    fn labels(view: &LinkView) -> [(&str, &str); 2] {
        [("link", view.name.as_str()), ("bucket", view.covers.bucket())]
    }
    let mut samples = text.gauge(
        "link_behind_seconds",
        "Age of the oldest change that a link to another cluster may not have brought yet.",
    );
    links
        .iter()
        .for_each(|(view, _)| samples.labelled(&labels(view), view.behind.as_secs_f64()));
    let mut samples = text.gauge(
        "link_standby",
        "1 while the link makes its bucket refuse clients' writes.",
    );
    links
        .iter()
        .for_each(|(view, _)| samples.labelled(&labels(view), u8::from(view.is_standby)));
    let mut samples = text.gauge(
        "link_differs",
        "1 while the link has stopped because its bucket differs from the source.",
    );
    links
        .iter()
        .for_each(|(view, _)| samples.labelled(&labels(view), u8::from(view.differs)));
    let mut samples = text.gauge(
        "link_buckets_left_out",
        "Strong buckets of the source whose keys a link for all buckets does not copy.",
    );
    links
        .iter()
        .for_each(|(view, _)| samples.labelled(&labels(view), view.left_out.len() as u64));
    let mut samples = text.gauge(
        "link_state",
        "1 for the state that the link is in: copying, following or failing.",
    );
    for (view, _) in links {
        let [link, bucket] = labels(view);
        for state in LinkState::NAMES {
            samples.labelled(
                &[link, bucket, ("state", state)],
                u8::from(state == view.state.as_str()),
            );
        }
    }
    let mut count = |name, help, value: fn(&LinkCounts) -> u64| {
        let mut samples = text.counter(name, help);
        links
            .iter()
            .for_each(|(view, counts)| samples.labelled(&labels(view), value(counts)));
    };
    count(
        "link_keys_received_total",
        "Keys that this node has received from the source of a link.",
        |counts| counts.received,
    );
    count(
        "link_keys_applied_total",
        "Received keys that have changed something. The others were echoes or repetitions.",
        |counts| counts.applied,
    );
    count(
        "link_keys_concurrent_total",
        "Received keys that have brought a value beside one that was here.",
        |counts| counts.concurrent,
    );
}
