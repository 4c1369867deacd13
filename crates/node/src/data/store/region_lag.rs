//! How far other regions are behind this node's region.
//!
//! A node compares its clocks with those that it last heard from the owners in other regions. For each partition, one owner in this region
//! speaks for all of them, so that no write counts twice. The nodes of a region tell each other their figures with their heartbeats.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{CausalContext, Instant};
use annulus_coordinator::RegionView;
use annulus_protocol::{Message, RegionLag, RegionReport};
use annulus_ring::{NodeId, PartitionId, Topology};
use annulus_sorting::Gather as _;
use annulus_storage::Volume;

use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::data::store::heard::{HeardClocks, count_writes};
use crate::data::store::staleness::Gaps;
use crate::outbox::Outbox;
use crate::stored::Replica;

/// The figures are not computed again before this.
const PAUSE: Duration = Duration::from_millis(100);
/// Younger writes are probably on their way.
const ON_THE_WAY_MILLIS: u64 = 300;
/// The clocks of another region are not requested again before this.
const ASK_AGAIN: Duration = Duration::from_millis(900);

#[derive(Debug, Default)]
pub(crate) struct RegionLags {
    /// When this node's figures were computed. `None` if they never were.
    computed: Option<Instant>,
    own: RegionReport,
    /// The latest report from each peer, and when it arrived.
    of_peers: BTreeMap<NodeId, (Instant, RegionReport)>,
    /// The epoch of `partitions`.
    epoch: u64,
    /// The partitions with data that this node stores. Empty if there is only one region.
    partitions: BTreeMap<PartitionId, Shared>,
    /// The regions of which this node reaches no node, and since when, in milliseconds since the Unix epoch.
    away_since: BTreeMap<String, u64>,
}

/// A partition that this node stores, and its owners by region.
#[derive(Debug)]
struct Shared {
    here: Vec<NodeId>,
    elsewhere: Vec<Elsewhere>,
    /// What the partition had received when its figures were last computed.
    received: Volume,
}

#[derive(Debug)]
struct Elsewhere {
    region: String,
    owners: Vec<NodeId>,
    lacks: Backlog,
    /// When one of the owners was last asked for its clock.
    asked: Option<Instant>,
}

/// The writes that a region lacks of one partition.
#[derive(Clone, Copy, Debug, Default)]
struct Backlog {
    volume: Volume,
    /// When the oldest one was stored, in milliseconds since the Unix epoch. `None` if there is none.
    since_ms: Option<u64>,
}

impl Shared {
    pub(crate) fn new(cluster: &Cluster, topology: &Topology, partition: PartitionId) -> Shared {
        let mut shared = Shared {
            here: Vec::new(),
            elsewhere: Vec::new(),
            received: Volume::default(),
        };
        debug_assert!(cluster.ring.holds(partition), "a node speaks only for what it stores");
        let here = cluster.region_of(cluster.me());
        for owner in topology.holders(partition) {
            let region = cluster.region_of(owner);
            if region == here {
                shared.here.push(owner);
            } else if let Some(known) = shared.elsewhere.iter_mut().find(|known| known.region == region) {
                known.owners.push(owner);
            } else {
                shared.elsewhere.push(Elsewhere {
                    region: region.to_owned(),
                    owners: vec![owner],
                    lacks: Backlog::default(),
                    asked: None,
                });
            }
        }
        shared
    }

    /// The same partition in another epoch.
    fn moved(self, cluster: &Cluster, topology: &Topology, partition: PartitionId) -> Shared {
        let mut moved = Shared::new(cluster, topology, partition);
        moved.received = self.received;
        for before in self.elsewhere {
            let same = moved.elsewhere.iter_mut().find(|now| now.region == before.region);
            if let Some(now) = same {
                now.lacks = before.lacks;
            }
        }
        moved
    }
}

impl Elsewhere {
    /// Finds out what this region lacks. `new` arrived here since the last time.
    fn compare(
        &mut self,
        cluster: &Cluster,
        replica: &Replica,
        heard: &mut HeardClocks,
        partition: PartitionId,
        new: Volume,
    ) {
        let clock = replica.clock(partition);
        let lacking = match heard.lacking(&self.owners, partition, clock) {
            Some(lacking) => lacking,
            // Their clocks will arrive soon.
            None if cluster.startup_ends_at().is_some()
                || self.owners.iter().any(|owner| cluster.is_reachable(*owner)) =>
            {
                return;
            }
            None => {
                let logged = replica.log().index().dots(partition);
                let known = clock.difference(&logged);
                let lacking = clock.difference(&known);
                heard.assume(self.owners[0], partition, known);
                lacking
            }
        };
        self.lacks = self.lacks.followed_by(cluster, replica, partition, &lacking, new);
    }

    /// An owner that should be asked for its clock, if it is time for that. They take turns.
    fn next_to_ask(&mut self, cluster: &Cluster) -> Option<NodeId> {
        let now = cluster.now();
        if self
            .asked
            .is_some_and(|at| now.saturating_duration_since(at) < ASK_AGAIN)
        {
            return None;
        }
        let can_answer = |owner: &&NodeId| cluster.is_reachable(**owner);
        let owner = *self.owners.iter().find(can_answer)?;
        self.owners.rotate_left(1);
        self.asked = Some(now);
        Some(owner)
    }
}

impl Backlog {
    fn followed_by(
        self,
        cluster: &Cluster,
        replica: &Replica,
        partition: PartitionId,
        lacking: &CausalContext,
        new: Volume,
    ) -> Backlog {
        let writes = count_writes(lacking);
        if writes == 0 {
            return Backlog::default();
        }
        // What is lacking now was lacking before, or is new. Usually it is all of that.
        let known = Volume {
            writes: self.volume.writes.saturating_add(new.writes),
            bytes: self.volume.bytes.saturating_add(new.bytes),
        };
        let bytes = if writes <= known.writes {
            (u128::from(known.bytes) * u128::from(writes) / u128::from(known.writes)) as u64
        } else {
            let older = (writes - known.writes).saturating_mul(mean_object_bytes(replica));
            known.bytes.saturating_add(older)
        };
        // The log may no longer name the oldest write.
        let since_ms = replica.log().stored_since(partition, lacking).or(self.since_ms);
        Backlog {
            volume: Volume { writes, bytes },
            since_ms: Some(since_ms.unwrap_or(cluster.wall_millis())),
        }
    }
}

impl RegionLags {
    /// A peer has said how far the regions are behind.
    pub(crate) fn on_report(&mut self, now: Instant, peer: NodeId, report: Option<RegionReport>) {
        match report {
            Some(report) => _ = self.of_peers.insert(peer, (now, report)),
            None => _ = self.of_peers.remove(&peer),
        }
    }

    /// Computes how far other regions are behind, unless that has just been done.
    fn compute(
        &mut self,
        cluster: &Cluster,
        replica: &mut Replica,
        heard: &mut HeardClocks,
        gaps: &mut Gaps,
        outbox: &mut Outbox,
    ) {
        if self
            .computed
            .is_some_and(|at| cluster.now().saturating_duration_since(at) < PAUSE)
        {
            return;
        }
        self.computed = Some(cluster.now());
        self.note_away(cluster, replica, gaps);
        let Some(topology) = cluster.topology() else { return };
        let here = cluster.region_of(cluster.me());
        let members = topology.members().into_iter();
        let others: Vec<NodeId> = members.filter(|member| cluster.region_of(*member) != here).collect();
        self.own = RegionReport::default();
        if others.is_empty() {
            self.partitions.clear();
            return;
        }
        if self.epoch != topology.epoch() {
            self.epoch = topology.epoch();
            let layout = replica.layout().partitions();
            let before = std::mem::take(&mut self.partitions).into_iter();
            let held = before.filter(|(partition, _)| partition.is_one_of(layout) && cluster.ring.holds(*partition));
            let moved = held.map(|(partition, shared)| (partition, shared.moved(cluster, topology, partition)));
            self.partitions = moved.gather();
            self.of_peers.retain(|peer, _| topology.member(*peer).is_some());
        }
        let new = replica
            .clocks()
            .partitions()
            .filter(|partition| !self.partitions.contains_key(partition));
        let new = new.filter(|partition| cluster.ring.holds(*partition));
        let new: Vec<_> = new
            .map(|partition| (partition, Shared::new(cluster, topology, partition)))
            .collect();
        self.partitions.extend(new);
        self.own.is_recovering = replica.is_any_recovering();
        self.own.unheard = others.into_iter().filter(|member| !heard.has_any_of(*member)).collect();
        let mut partitions = std::mem::take(&mut self.partitions);
        let mut questions = BTreeMap::<NodeId, Vec<PartitionId>>::new();
        for (partition, shared) in &mut partitions {
            let received = replica.clocks().received(*partition);
            let new = since(shared.received, received);
            shared.received = received;
            for elsewhere in &mut shared.elsewhere {
                elsewhere.compare(cluster, replica, heard, *partition, new);
                if let Some(since_ms) = elsewhere.lacks.since_ms
                    && self.is_speaker(cluster, &shared.here, &elsewhere.owners)
                {
                    let age_millis = cluster.wall_millis().saturating_sub(since_ms);
                    self.add(&elsewhere.region, age_millis, elsewhere.lacks.volume.bytes);
                    if age_millis >= ON_THE_WAY_MILLIS
                        && let Some(owner) = elsewhere.next_to_ask(cluster)
                    {
                        questions.entry(owner).or_default().push(*partition);
                    }
                }
            }
        }
        self.partitions = partitions;
        // Regions compare their clocks only every five seconds, and equal hashes inform only their receiver. So ask.
        for (owner, partitions) in questions {
            outbox.send(owner, Message::ClocksWanted(partitions));
        }
    }

    fn add(&mut self, region: &str, age_millis: u64, bytes: u64) {
        match self.own.behind.iter_mut().find(|lag| lag.region == region) {
            Some(lag) => {
                lag.age_millis = lag.age_millis.max(age_millis);
                lag.bytes = lag.bytes.saturating_add(bytes);
            }
            None => self.own.behind.push(RegionLag {
                region: region.to_owned(),
                age_millis,
                bytes,
            }),
        }
    }

    /// Whether this node speaks for the owners `here`. It should have all writes, and know the clock of an owner in the other region. All
    /// nodes decide this in the same way.
    fn is_speaker(&self, cluster: &Cluster, here: &[NodeId], elsewhere: &[NodeId]) -> bool {
        let candidates = here.iter().filter_map(|&node| {
            let report = if node == cluster.me() {
                &self.own
            } else {
                &self.of_peers.get(&node).filter(|_| cluster.is_reachable(node))?.1
            };
            let hears_none = elsewhere.iter().all(|owner| report.unheard.contains(owner));
            Some((node, (report.is_recovering, hears_none)))
        });
        let speaker = candidates.min_by_key(|(_, weakness)| *weakness);
        speaker.is_some_and(|(node, _)| node == cluster.me())
    }

    pub(super) fn is_away(&self, region: &str) -> bool {
        self.away_since.contains_key(region)
    }

    fn note_away(&mut self, cluster: &Cluster, replica: &mut Replica, gaps: &mut Gaps) {
        let away = members_by_region(cluster)
            .into_iter()
            .filter(|(_, members)| !reaches_any(cluster, members));
        let away = away.map(|(region, members)| {
            let since = self.away_since.get(region).copied();
            (
                region.to_owned(),
                since.unwrap_or_else(|| last_heard_ms(cluster, &members)),
            )
        });
        self.away_since = away.gather();
        for (region, since_ms) in &self.away_since {
            // What it had reported as missing here is still missing.
            let there = self
                .of_peers
                .iter()
                .filter(|(peer, _)| cluster.region_of(**peer) == region);
            let reports = there.map(|(_, (at, report))| (*at, report));
            let (age, _) = reported_lag(cluster, reports, cluster.region_of(cluster.me()));
            let oldest_ms = cluster.wall_millis().saturating_sub(age.as_millis() as u64);
            gaps.open(replica, region, oldest_ms.min(*since_ms));
        }
    }

    /// The age of the oldest write that a region lacks, and the size of all of them.
    pub(super) fn lag_of(&self, cluster: &Cluster, region: &str) -> (Duration, u64) {
        let own = self.computed.map(|at| (at, &self.own));
        let peers = self.of_peers.iter().filter(|(peer, _)| cluster.is_reachable(**peer));
        let reports = own.into_iter().chain(peers.map(|(_, (at, report))| (*at, report)));
        reported_lag(cluster, reports, region)
    }

    /// Whether the peer is in this region, and has said last that none of its partitions is recovering.
    pub(super) fn is_intact_neighbour(&self, cluster: &Cluster, peer: NodeId) -> bool {
        let report = self.of_peers.get(&peer);
        cluster.region_of(peer) == cluster.region_of(cluster.me())
            && report.is_some_and(|(_, report)| !report.is_recovering)
    }

    /// All regions, and how far they are behind, sorted by name.
    pub(crate) fn views(&self, cluster: &Cluster) -> Vec<RegionView> {
        let here = cluster.region_of(cluster.me());
        let views = members_by_region(cluster).into_iter().map(|(region, members)| {
            let (behind, behind_bytes) = if region == here {
                Default::default()
            } else {
                self.lag_of(cluster, region)
            };
            let away_since = || {
                let since = self.away_since.get(region).copied();
                since.unwrap_or_else(|| last_heard_ms(cluster, &members))
            };
            RegionView {
                name: region.to_owned(),
                nodes: members.iter().map(|member| cluster.name_of(*member)).collect(),
                away_since_ms: (!reaches_any(cluster, &members)).then(away_since),
                behind,
                behind_bytes,
                round_trip: cluster.measured_round_trip_to(region),
            }
        });
        views.collect()
    }
}

/// What these reports say of a region. Each comes with the time when it was made.
fn reported_lag<'a>(
    cluster: &Cluster,
    reports: impl Iterator<Item = (Instant, &'a RegionReport)>,
    region: &str,
) -> (Duration, u64) {
    let mut lag = (Duration::ZERO, 0_u64);
    for (at, report) in reports {
        for behind in report.behind.iter().filter(|behind| behind.region == region) {
            let passed = cluster.now().saturating_duration_since(at);
            let age = Duration::from_millis(behind.age_millis).saturating_add(passed);
            lag = (lag.0.max(age), lag.1.saturating_add(behind.bytes));
        }
    }
    lag
}

impl Store {
    /// Computes how far other regions are behind, unless that has just been done.
    pub(crate) fn compare_regions(&mut self, cluster: &Cluster, outbox: &mut Outbox) {
        self.region_lags
            .compute(cluster, &mut self.replica, &mut self.heard, &mut self.gaps, outbox);
    }

    /// Notes which regions are away. Heartbeats do that too, but a node that reaches nobody sends none.
    pub(crate) fn note_away_regions(&mut self, cluster: &Cluster) {
        self.region_lags.note_away(cluster, &mut self.replica, &mut self.gaps);
    }

    /// What to tell a peer about other regions. If it is in another region itself, it only hears how far that is behind. `None` if there is only
    /// one region.
    pub(crate) fn region_report_for(
        &mut self,
        cluster: &Cluster,
        outbox: &mut Outbox,
        peer: NodeId,
    ) -> Option<RegionReport> {
        self.compare_regions(cluster, outbox);
        if self.region_lags.partitions.is_empty() {
            return None;
        }
        let (there, own) = (cluster.region_of(peer), &self.region_lags.own);
        if there == cluster.region_of(cluster.me()) {
            // A restored node begins to recover only once a peer has contradicted its disk.
            let is_recovering = self.replica.is_any_recovering() || cluster.vouches.waits_after_restore();
            return Some(RegionReport {
                is_recovering,
                ..own.clone()
            });
        }
        let behind = own.behind.iter().filter(|lag| lag.region == there);
        Some(RegionReport {
            behind: behind.cloned().collect(),
            ..RegionReport::default()
        })
    }
}

fn members_by_region(cluster: &Cluster) -> BTreeMap<&str, Vec<NodeId>> {
    let mut regions = BTreeMap::<&str, Vec<NodeId>>::new();
    for (state, member) in cluster.shown_members() {
        regions.entry(&member.region).or_default().push(state.record.id());
    }
    regions
}

fn reaches_any(cluster: &Cluster, nodes: &[NodeId]) -> bool {
    nodes.iter().any(|node| cluster.is_reachable(*node))
}

/// When one of these nodes was last heard, in milliseconds since the Unix epoch. If none ever was, the time when this node started.
fn last_heard_ms(cluster: &Cluster, nodes: &[NodeId]) -> u64 {
    let silences = nodes
        .iter()
        .map(|node| cluster.membership().silence(*node, cluster.now()));
    let shortest = silences.min().unwrap_or_default();
    cluster.wall_millis().saturating_sub(shortest.as_millis() as u64)
}

/// What a partition has received between two times. Its figures begin again when it is halved.
fn since(before: Volume, now: Volume) -> Volume {
    match (
        now.writes.checked_sub(before.writes),
        now.bytes.checked_sub(before.bytes),
    ) {
        (Some(writes), Some(bytes)) => Volume { writes, bytes },
        _ => now,
    }
}

fn mean_object_bytes(replica: &Replica) -> u64 {
    let stored = replica.engine().stored();
    stored
        .bytes
        .checked_div(stored.objects.unwrap_or_default())
        .unwrap_or_default()
}
