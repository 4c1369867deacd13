//! Draws a plan from a seed: the cluster, the requests of clients, and the faults.
//!
//! Each plan omits some kinds of faults and workloads at random, because this finds more bugs than always using all of them
//! (Groce et al., "Swarm Testing", ISSTA 2012). A plan is plain data, so it can be shrunk and saved to a file.

pub(crate) mod backup;
pub(crate) mod linked;
mod moves;
pub(crate) mod regions;
pub(crate) mod strong;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use serde::{Deserialize, Serialize};

use crate::faults::{self, Bursts, Weakens, forked_ring, late_return, missed_ballot};
use crate::queue::{MICROSECOND, MILLISECOND, Nanos, SECOND};
use crate::workloads::{self, Style};
use backup::PlannedBackup;
use linked::{PlannedLinks, Shape};
use regions::PlannedRegions;
use strong::PlannedStrong;

/// Most members outside the ring in one plan.
const MOST_JOINERS: usize = 2;
/// Most disks that one run may lose or damage.
const MOST_LOSSES: usize = 3;

/// How long clients pause in runs with quiet nodes.
const LULL: Nanos = 30 * SECOND;

/// Everything that determines a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    /// The seed it was drawn from. The run draws message delays and the like from it, too.
    pub seed: u64,
    /// Nodes that form the cluster and own its data.
    pub nodes: usize,
    /// Members outside the ring. They join after the cluster has formed, and own no data.
    #[serde(default)]
    pub joiners: usize,
    /// Number of zones.
    pub zones: usize,
    /// Whether two nodes of a zone share each machine.
    #[serde(default)]
    pub(crate) has_machines: bool,
    /// Whether each node watches only one peer, so that idle nodes are quiet like those of a large cluster.
    #[serde(default)]
    pub(crate) has_quiet_nodes: bool,
    /// Number of partitions of the ring.
    pub partitions: u32,
    /// The replication factor.
    pub replicas: u8,
    /// Limit of requests in progress per node.
    pub max_tasks: usize,
    /// Limit of stored hints per owner, in bytes.
    pub hint_bytes: u64,
    /// Delays and losses without any fault.
    pub(crate) network: Network,
    /// Shortest and longest duration of a sync.
    pub(crate) sync: (Nanos, Nanos),
    /// Whether many records are not in memory, so that other threads must fetch them.
    #[serde(default)]
    pub(crate) has_cold_reads: bool,
    /// How much faster than real time each node's monotonic clock runs, in parts per million.
    pub(crate) drift_ppm: Vec<i64>,
    /// Which consistency levels clients prefer.
    pub(crate) style: Style,
    /// How long clients send requests. Faults begin within this time.
    pub(crate) length: Nanos,
    /// The requests of clients, ordered by time.
    pub(crate) calls: Vec<PlannedCall>,
    pub(crate) faults: Vec<PlannedFault>,
    /// The node that is down or cut off while the run checks that a majority can still serve requests.
    pub(crate) lost_node: Option<LostNode>,
    /// Readers of change feeds.
    #[serde(default)]
    pub(crate) readers: usize,
    /// Limit of the log that is kept for them, in bytes.
    #[serde(default = "default_history")]
    pub(crate) history_bytes: u64,
    /// `None` if all nodes are in one region.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) regions: Option<PlannedRegions>,
    /// `None` if there is one cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) linked: Option<PlannedLinks>,
    /// `None` if all buckets are eventual.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) strong: Option<PlannedStrong>,
    /// `None` if the cluster is not backed up.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) backup: Option<PlannedBackup>,
    /// Whether `annulus init` forms the cluster, and not `--bootstrap-expect`.
    #[serde(default)]
    pub(crate) has_init: bool,
}

fn default_history() -> u64 {
    annulus_storage::DEFAULT_HISTORY_BYTES
}

/// How the network behaves without any fault.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Network {
    /// Shortest and longest delay of a message.
    pub(crate) delay: (Nanos, Nanos),
    /// Lost messages per million.
    pub(crate) lost_per_million: u32,
    /// Messages per million that arrive twice.
    pub(crate) twice_per_million: u32,
}

/// A moment at which a client sends one or more requests.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PlannedCall {
    pub(crate) at: Nanos,
    pub(crate) client: u32,
    /// Index in [`workloads::ALL`].
    #[serde(with = "by_name::workload")]
    pub(crate) workload: usize,
    /// Seed for the details of the requests.
    pub(crate) dice: u64,
}

/// When a fault begins, how long it lasts, and which one it is.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PlannedFault {
    pub(crate) at: Nanos,
    pub(crate) lasts: Nanos,
    /// Index in [`faults::ALL`].
    #[serde(with = "by_name::fault")]
    pub(crate) fault: usize,
    pub(crate) dice: u64,
}

/// How a node is lost in the liveness check.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum LostNode {
    Down(usize),
    CutOff(usize),
}

/// Restricts what a plan may draw.
#[derive(Clone, Debug, Default)]
pub struct Scope {
    /// The names of the faults that every plan uses. If empty, each plan draws some.
    pub faults: Vec<String>,
    /// The names of the workloads that every plan uses. If empty, each plan draws some.
    pub workloads: Vec<String>,
    /// Number of nodes that form the cluster. `None` draws it.
    pub nodes: Option<usize>,
    /// Number of members outside the ring. `None` draws it.
    pub joiners: Option<usize>,
    /// Number of readers of change feeds. `None` draws it.
    pub readers: Option<usize>,
    /// Number of regions. `None` draws it.
    pub regions: Option<usize>,
    /// Several linked clusters, in this shape or in one that the seed draws.
    pub links: Option<Option<Shape>>,
    /// Whether each of their links covers all buckets. `None` draws it.
    pub all_buckets: Option<bool>,
    /// Whether every plan has strong buckets. Otherwise some have.
    pub strong: bool,
    /// Whether the cluster is backed up. `None` draws it.
    pub backup: Option<bool>,
    /// For measuring speed, without faults: nodes, requests per simulated second, and simulated seconds.
    pub measure: Option<(usize, u32, u32)>,
}

impl Plan {
    /// The numbers of requests and of faults.
    pub fn size(&self) -> (usize, usize) {
        (self.calls.len(), self.faults.len())
    }

    /// Reads a plan that [`Plan::write`] has written.
    ///
    /// # Errors
    /// If the text is not a valid plan.
    pub fn read(text: &str) -> Result<Plan, String> {
        let plan: Plan = serde_json::from_str(text).map_err(|error| format!("invalid plan: {error}"))?;
        let is_sound = (2..=9).contains(&plan.nodes)
            && plan.joiners <= MOST_JOINERS
            && (1..=plan.nodes).contains(&plan.zones)
            && (1..=plan.nodes).contains(&usize::from(plan.replicas))
            && plan.partitions.is_power_of_two()
            && plan.linked.as_ref().is_none_or(PlannedLinks::is_sound)
            && plan.strong.as_ref().is_none_or(PlannedStrong::is_sound)
            && plan.regions.as_ref().is_none_or(|regions| regions.is_sound(plan.nodes));
        if is_sound {
            Ok(plan)
        } else {
            Err(
                "invalid plan: nodes, joiners, zones, replicas, partitions, regions or groups are out of range"
                    .to_owned(),
            )
        }
    }

    /// The plan as JSON.
    pub fn write(&self) -> String {
        serde_json::to_string_pretty(self).expect("a plan is numbers and names") + "\n"
    }

    /// Draws the plan of a seed.
    pub fn draw(seed: u64, scope: &Scope) -> Plan {
        let mut rng = StdRng::seed_from_u64(seed);
        let drawn = *[3, 3, 4, 5, 5, 5, 6, 7, 8, 9].choose(&mut rng).unwrap_or(&5);
        let nodes = scope.measure.map(|(nodes, ..)| nodes).or(scope.nodes).unwrap_or(drawn);
        let slow = *[1, 1, 1, 5, 30].choose(&mut rng).unwrap_or(&1);
        let least = rng.random_range(20..500) * MICROSECOND;
        let network = Network {
            delay: (least, least + rng.random_range(0..2000) * MICROSECOND * slow),
            lost_per_million: *[0, 0, 0, 100, 2000, 20_000].choose(&mut rng).unwrap_or(&0),
            twice_per_million: *[0, 0, 0, 0, 2000].choose(&mut rng).unwrap_or(&0),
        };
        let slow_disk = *[1, 1, 1, 20, 100].choose(&mut rng).unwrap_or(&1);
        let sync_least = rng.random_range(50..2000) * MICROSECOND * slow_disk;
        let sync = (sync_least, sync_least + rng.random_range(0..4) * MILLISECOND * slow);
        let drifts = rng.random_bool(0.3);
        let drift_ppm = (0..nodes)
            .map(|_| if drifts { rng.random_range(-300..300) } else { 0 })
            .collect();
        let mut plan = Plan {
            seed,
            nodes,
            joiners: 0,
            zones: rng.random_range(1..=nodes.min(3)),
            has_machines: false,
            has_quiet_nodes: false,
            partitions: 1 << rng.random_range(3..8),
            replicas: (*[3, 3, 3, 3, 2, 4, 5].choose(&mut rng).unwrap_or(&3)).min(nodes as u8),
            max_tasks: *[20_000, 20_000, 20_000, 64, 8].choose(&mut rng).unwrap_or(&20_000),
            hint_bytes: *[256 << 20, 256 << 20, 64 << 10, 300, 300]
                .choose(&mut rng)
                .unwrap_or(&(256 << 20)),
            network,
            sync,
            has_cold_reads: seed.is_multiple_of(3),
            drift_ppm,
            style: match rng.random_range(0..10) {
                0..4 => Style::WriteOneReadAll,
                4 => Style::WriteAllReadOne,
                _ => Style::Mixed,
            },
            length: rng.random_range(10..60) * SECOND,
            calls: Vec::new(),
            faults: Vec::new(),
            lost_node: None,
            readers: 0,
            history_bytes: default_history(),
            regions: None,
            linked: None,
            strong: None,
            backup: None,
            has_init: false,
        };
        if rng.random_bool(0.5) {
            let node = rng.random_range(0..nodes);
            plan.lost_node = Some(if rng.random_bool(0.5) {
                LostNode::Down(node)
            } else {
                LostNode::CutOff(node)
            });
        }
        let drawn = *[0, 0, 0, 1, MOST_JOINERS].choose(&mut rng).unwrap_or(&0);
        plan.joiners = scope.joiners.unwrap_or(drawn);
        let mut rate = rng.random_range(5..80);
        if let Some((_, requests, seconds)) = scope.measure {
            rate = requests;
            plan.measured(seconds);
        }
        plan.draw_calls(&mut rng, scope, rate);
        if scope.measure.is_none() {
            plan.draw_faults(&mut rng, scope);
        }
        let changes_ring = |fault: &PlannedFault| faults::ALL[fault.fault].name() == "ring-change";
        if scope.joiners.is_none() && plan.faults.iter().any(changes_ring) {
            plan.joiners = rng.random_range(0..=MOST_JOINERS);
        }
        if scope.measure.is_none() {
            plan.readers = scope.readers.unwrap_or(*[0, 0, 1, 2, 3].choose(&mut rng).unwrap_or(&0));
            let history = [default_history(), default_history(), 20_000, 2_000];
            plan.history_bytes = *history.choose(&mut rng).unwrap_or(&default_history());
        }
        match Plan::shape_of(seed, scope) {
            Some(shape) => plan.link(shape, scope),
            None => {
                plan.draw_regions(scope);
                plan.draw_strong(scope);
                plan.draw_backup(scope);
                let is_free = scope.faults.is_empty() && scope.measure.is_none();
                plan.has_machines = is_free && plan.regions.is_none() && seed % 7 < 2;
                if is_free && plan.nodes > 3 && seed % 5 == 4 {
                    plan.add_lull();
                }
            }
        }
        plan.draw_moves(scope);
        plan.has_init = seed % 5 == 2 && scope.faults.is_empty() && plan.linked.is_none();
        if seed % 2 == 1 && scope.faults.is_empty() && plan.linked.is_none() && plan.backup.is_none() {
            plan.vary_loss("administrators", faults::redeclared::NAME);
        }
        match seed % 6 {
            _ if !scope.faults.is_empty() => {}
            1 | 4 => plan.vary_loss("declared-lost", late_return::NAME),
            2 if plan.can_fork() => plan.vary_loss("declared-lost", forked_ring::NAME),
            0 | 5 if plan.linked.is_none() => plan.vary_loss("yesterday", missed_ballot::NAME),
            3 if plan.linked.is_none() && plan.backup.is_none() => {
                plan.vary_loss("clock-years", faults::clock_leap::NAME)
            }
            _ => {}
        }
        plan
    }

    /// Whether the decider of a fork stays the only node with that ring. Linked clusters have no operator who empties it.
    fn can_fork(&self) -> bool {
        let moves_disks = ["restored", "swapped-disks"]
            .into_iter()
            .any(|name| self.has_fault(name));
        self.linked.is_none() && !moves_disks
    }

    /// Turns the first fault of the `usual` kind into a rarer one.
    fn vary_loss(&mut self, usual: &str, fault: &str) {
        if let Some(first) = self.faults.iter().position(|fault| fault.fault == fault_named(usual)) {
            let planned = &mut self.faults[first];
            planned.fault = fault_named(fault);
            planned.lasts = faults::ALL[planned.fault].least();
            // Clients should still write when the node is cut off.
            planned.at = planned.at.min(self.length.saturating_sub(planned.lasts / 2));
        }
    }

    /// Lets clients pause after a quarter of their time, so that nodes become quiet. All faults come later, the first ones near the end of the pause.
    fn add_lull(&mut self) {
        let begin = self.length / 4;
        for call in self.calls.iter_mut().filter(|call| call.at >= begin) {
            call.at += LULL;
        }
        self.faults.iter_mut().for_each(|fault| fault.at += LULL);
        self.length += LULL;
        self.has_quiet_nodes = true;
    }

    /// Sets typical values instead of drawn ones, so that measurements can be compared.
    fn measured(&mut self, seconds: u32) {
        self.joiners = 0;
        self.zones = 1;
        self.partitions = 64;
        self.replicas = 3;
        self.max_tasks = 20_000;
        self.hint_bytes = 256 << 20;
        self.network.delay = (100 * MICROSECOND, 500 * MICROSECOND);
        self.network.lost_per_million = 0;
        self.network.twice_per_million = 0;
        self.has_cold_reads = false;
        self.sync = (200 * MICROSECOND, MILLISECOND);
        self.length = Nanos::from(seconds) * SECOND;
        self.lost_node = None;
    }

    fn draw_calls(&mut self, rng: &mut StdRng, scope: &Scope, per_second: u32) {
        let mut mix: Vec<usize> = (0..workloads::ALL.len())
            .filter(|&workload| scope.allows_workload(workloads::ALL[workload].name()))
            .filter(|_| !scope.workloads.is_empty() || rng.random_bool(0.35))
            .collect();
        if mix.is_empty() || scope.measure.is_some() {
            mix = vec![workloads::plain(scope)];
        }
        let clients = rng.random_range(1..10);
        let pause = SECOND / Nanos::from(per_second.max(1));
        let mut at = 0;
        while at < self.length {
            self.calls.push(PlannedCall {
                at,
                client: rng.random_range(0..clients),
                workload: *mix.choose(rng).unwrap_or(&0),
                dice: rng.random(),
            });
            at += rng.random_range(0..=2 * pause);
        }
    }

    fn draw_faults(&mut self, rng: &mut StdRng, scope: &Scope) {
        // Half of the plans draw from only one group: faults that spare all processes (no restart repairs anything), or the others.
        let drawn = *[None, None, Some(true), Some(false)].choose(rng).unwrap_or(&None);
        let only = drawn.filter(|_| scope.faults.is_empty());
        let allowed: Vec<usize> = (0..faults::ALL.len())
            .filter(|&fault| scope.allows_fault(fault))
            .filter(|&fault| only.is_none_or(|spares| faults::ALL[fault].spares_processes() == spares))
            .collect();
        if only == Some(true) {
            self.hint_bytes = 256 << 20;
            self.max_tasks = 20_000;
        }
        let mut kinds: Vec<usize> = allowed
            .iter()
            .copied()
            .filter(|_| !scope.faults.is_empty() || rng.random_bool(0.3))
            .collect();
        if kinds.is_empty() {
            kinds.extend(allowed.choose(rng));
        }
        let pause = SECOND / 10 * rng.random_range(5..60);
        let longest = SECOND / 10 * rng.random_range(1..100);
        kinds.retain(|&fault| {
            let is_throughout = faults::ALL[fault].bursts() == Bursts::Throughout;
            if is_throughout {
                self.draw_burst(rng, 0, longest, fault);
            }
            !is_throughout
        });
        // Half of the runs may lose several disks in short order. At least one disk is spared, so that some node still knows the cluster.
        let most_losses = if rng.random_bool(0.5) {
            MOST_LOSSES.min(self.nodes - 1)
        } else {
            1
        };
        let losing: Vec<usize> = allowed.iter().copied().filter(|&fault| loses(fault)).collect();
        let mut losses = 0;
        let mut at = rng.random_range(0..pause);
        while at < self.length && !kinds.is_empty() {
            let fault = *kinds.choose(rng).unwrap_or(&0);
            if !loses(fault) {
                self.draw_burst(rng, at, longest, fault);
            } else if losses < most_losses {
                losses += 1;
                self.draw_burst(rng, at, longest, fault);
                // The next loss often begins before this one ends, or before its node has recovered.
                if losses < most_losses && rng.random_bool(0.7) {
                    losses += 1;
                    let soon = at + rng.random_range(0..=longest);
                    let next = *losing.choose(rng).unwrap_or(&fault);
                    self.draw_burst(rng, soon, longest, next);
                }
            }
            // The next fault usually begins after a fault with steps has ended.
            if faults::ALL[fault].steps() > 0 && rng.random_bool(0.7) {
                at = self.faults.last().map_or(at, |last| at.max(last.at + last.lasts));
            }
            at += rng.random_range(0..=2 * pause);
        }
    }

    /// Plans one fault, or a burst of several of the same kind.
    fn draw_burst(&mut self, rng: &mut StdRng, at: Nanos, longest: Nanos, fault: usize) {
        let (times, step) = match faults::ALL[fault].bursts() {
            Bursts::Never | Bursts::Throughout => (1, 0),
            Bursts::InARow => (rng.random_range(1..30), SECOND / 10),
            Bursts::EndTogether => (rng.random_range(1..4), longest / 4),
        };
        for time in 0..times {
            let lasts = match faults::ALL[fault].bursts() {
                Bursts::EndTogether => longest - time * step,
                Bursts::Throughout => self.length + 2 * longest,
                _ => {
                    let least = faults::ALL[fault].least();
                    rng.random_range(least..=longest.max(2 * least))
                }
            };
            self.faults.push(PlannedFault {
                at: at + time * step,
                lasts,
                fault,
                dice: rng.random(),
            });
        }
    }

    /// The strongest weakening among the planned faults.
    pub(crate) fn weakens(&self) -> Weakens {
        let weakens = self.faults.iter().map(|fault| faults::ALL[fault.fault].weakens());
        weakens.max().unwrap_or(Weakens::Nothing)
    }

    /// The largest difference between two wall clocks that nodes accept, given the planned faults.
    pub(crate) fn skew_us(&self) -> u64 {
        let mut names = self.faults.iter().map(|fault| faults::ALL[fault.fault].name());
        if names.any(|name| name == "clock-jump") {
            60_000_000
        } else {
            2_000_000
        }
    }

    /// A readable summary, line by line.
    pub fn describe(&self) -> Vec<String> {
        let micros = |(least, most): (Nanos, Nanos)| format!("{}-{} µs", least / MICROSECOND, most / MICROSECOND);
        let mut lines = vec![
            format!(
                "seed {}: {} nodes in {} zones{} and {} outside the ring, {} partitions, n={}; limits: {} requests per node, \
                 {} bytes of hints per owner",
                self.seed,
                self.nodes,
                self.zones,
                if self.has_machines {
                    ", two on each machine,"
                } else {
                    ""
                },
                self.joiners,
                self.partitions,
                self.replicas,
                self.max_tasks,
                self.hint_bytes,
            ),
            format!(
                "messages take {}; per million, {} are lost and {} arrive twice; syncs take {}; clocks drift by {:?} ppm",
                micros(self.network.delay),
                self.network.lost_per_million,
                self.network.twice_per_million,
                micros(self.sync),
                self.drift_ppm,
            ),
            format!(
                "{} calls in {} s, levels {:?}; lost during the liveness check: {:?}",
                self.calls.len(),
                self.length / SECOND,
                self.style,
                self.lost_node,
            ),
        ];
        lines.extend(self.has_cold_reads.then(|| "many reads wait for the disk".to_owned()));
        if let Some(regions) = &self.regions {
            let distance = regions.distance / MILLISECOND;
            lines.push(format!("{} regions, {distance} ms apart", regions.count));
            lines.extend(regions.buckets.iter().map(|bucket| {
                let name = workloads::ALL[bucket.workload].name();
                format!(
                    "copies of {name} by region: {:?}, home: {:?}",
                    bucket.copies, bucket.home
                )
            }));
        }
        lines.extend(self.linked.iter().flat_map(PlannedLinks::describe));
        lines.extend(self.strong.iter().map(PlannedStrong::describe));
        for fault in &self.faults {
            let seconds = |nanos: Nanos| nanos as f64 / SECOND as f64;
            lines.push(format!(
                "fault at {:.3} s for {:.3} s: {} (dice {})",
                seconds(fault.at),
                seconds(fault.lasts),
                faults::ALL[fault.fault].name(),
                fault.dice
            ));
        }
        lines
    }
}

/// The index of a fault in [`faults::ALL`].
fn fault_named(name: &str) -> usize {
    let fault = faults::ALL.iter().position(|fault| fault.name() == name);
    fault.expect("it is one of all")
}

/// Whether a fault loses a disk or some of its records.
fn loses(fault: usize) -> bool {
    matches!(faults::ALL[fault].weakens(), Weakens::OneRecord | Weakens::OneDisk)
}

impl Scope {
    /// Whether the seed decides everything.
    fn is_open(&self) -> bool {
        let numbers = [self.nodes, self.joiners, self.readers, self.regions];
        self.faults.is_empty()
            && self.workloads.is_empty()
            && numbers == [None; 4]
            && self.measure.is_none()
            && !self.strong
    }

    fn allows_fault(&self, fault: usize) -> bool {
        let fault = faults::ALL[fault];
        if self.faults.is_empty() {
            // [`Plan::draw_regions`], [`Plan::draw_strong`], [`Plan::draw_moves`] and [`Plan::vary_loss`] draw the others.
            !fault.needs_regions() && !fault.needs_strong() && !fault.is_drawn_apart()
        } else {
            self.faults.iter().any(|name| name == fault.name())
        }
    }

    pub(crate) fn allows_workload(&self, workload: &str) -> bool {
        self.workloads.is_empty() || self.workloads.iter().any(|name| name == workload)
    }

    /// Checks the names of faults and workloads.
    ///
    /// # Errors
    /// If a name is unknown.
    pub fn check(&self) -> Result<(), String> {
        for name in &self.faults {
            if !faults::ALL.iter().any(|fault| fault.name() == name) {
                let known: Vec<&str> = faults::ALL.iter().map(|fault| fault.name()).collect();
                return Err(format!(
                    "unknown fault `{name}`; the known ones are {}",
                    known.join(", ")
                ));
            }
        }
        for name in &self.workloads {
            let known = crate::workloads();
            if !known.contains(&name.as_str()) {
                return Err(format!(
                    "unknown workload `{name}`; the known ones are {}",
                    known.join(", ")
                ));
            }
        }
        Ok(())
    }
}

/// Serialises faults and workloads by name, because their indexes change between versions.
mod by_name {
    macro_rules! by_name {
        ($what:ident, $all:path) => {
            pub(in super::super) mod $what {
                use serde::de::Error as _;
                use serde::{Deserialize as _, Deserializer, Serializer};

                pub(in super::super::super) fn serialize<S: Serializer>(
                    place: &usize,
                    serializer: S,
                ) -> Result<S::Ok, S::Error> {
                    serializer.serialize_str($all[*place].name())
                }

                pub(in super::super::super) fn deserialize<'de, D: Deserializer<'de>>(
                    deserializer: D,
                ) -> Result<usize, D::Error> {
                    let name = String::deserialize(deserializer)?;
                    let place = $all.iter().position(|known| known.name() == name);
                    place.ok_or_else(|| D::Error::custom(format!("unknown {} `{name}`", stringify!($what))))
                }
            }
        };
    }
    by_name!(fault, crate::faults::ALL);
    by_name!(workload, crate::workloads::ALL);
}
