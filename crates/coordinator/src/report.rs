//! What a node reports about itself: its state, its load, and the events that it has seen.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_api::{self as api, HintsFor, PeerLag, Storage};
use annulus_ring::PartitionId;

/// What a node says about itself. It has the histogram of its load, so that the loads of all nodes can be added up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// Why `/ready` fails.
    pub not_ready: Option<String>,
    /// For how long its process has run.
    pub uptime_seconds: u64,
    /// Its clients' requests in the last seconds.
    pub load: Load,
    /// What it stores.
    pub storage: Storage,
    /// The number of its partitions that are recovering.
    pub partitions_recovering: usize,
    /// The first of them.
    pub recovering: Vec<u32>,
    /// The other owners whose data differs.
    pub peers: Vec<PeerLag>,
    /// The members of the ring that it does not reach.
    pub unreached: Vec<String>,
    /// The hints that it keeps.
    pub hints: Vec<HintsFor>,
    /// What else its operator should know, and do.
    pub warnings: Vec<String>,
    /// What its copies can do.
    pub copies: CopiesReport,
}

/// What a node's copies can do for requests.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopiesReport {
    /// Whether the node takes part in requests at all.
    pub is_serving: bool,
    /// Its copies that cannot do all that an intact one can.
    pub impaired: Vec<ImpairedCopy>,
    /// Whether there are more of them than a report may have.
    pub has_more: bool,
}

/// A copy that is recovering, or has not caught up with all other owners since its node restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImpairedCopy {
    /// Its partition.
    pub partition: PartitionId,
    /// Then it answers no reads, and coordinates no writes.
    pub is_recovering: bool,
    /// It counts in strict reads that require at most so many of all owners.
    pub counts_up_to: u8,
    /// The same for reads that count the owners in its region.
    pub counts_in_region_up_to: u8,
    /// Whether it coordinates sloppy writes.
    pub coordinates_sloppy: bool,
}

/// The load of some nodes in the last hour.
#[derive(Clone, Debug, PartialEq)]
pub struct HistoryView {
    /// The time that each sample covers.
    pub step: Duration,
    /// The nodes that have not told theirs.
    pub missing: Vec<String>,
    /// The oldest first.
    pub samples: Vec<LoadSample>,
}

/// One step of a [`HistoryView`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LoadSample {
    /// Its end, in milliseconds since 1970.
    pub time_ms: u64,
    /// The number of nodes that remember it.
    pub nodes: usize,
    /// Their sum.
    pub load: api::Load,
}

/// What a node has seen happen in the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventsView {
    /// That node.
    pub node: String,
    /// The latest first.
    pub events: Vec<ClusterEvent>,
}

/// See [`api::ClusterEvent`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEvent {
    /// When the node noticed it, in milliseconds since 1970.
    pub time_ms: u64,
    /// A fixed name.
    pub kind: String,
    /// The nodes that it is about.
    pub nodes: Vec<String>,
    /// What has happened.
    pub what: String,
}

impl From<NodeReport> for api::NodeReport {
    fn from(report: NodeReport) -> api::NodeReport {
        api::NodeReport {
            not_ready: report.not_ready,
            uptime_seconds: report.uptime_seconds,
            load: Load::rates([&report.load]),
            storage: report.storage,
            partitions_recovering: report.partitions_recovering,
            recovering: report
                .recovering
                .into_iter()
                .map(|partition| partition as usize)
                .collect(),
            peers: report.peers,
            unreached: report.unreached,
            hints: report.hints,
            warnings: report.warnings,
        }
    }
}

/// The requests for data that a node has answered in some time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// That time.
    pub window: Duration,
    /// All requests.
    pub requests: u64,
    /// Those that failed through no fault of their client.
    pub errors: u64,
    /// A histogram: the upper bound of each bucket in microseconds, ascending, and the number of its requests.
    pub latencies: Vec<(u64, u64)>,
}

impl Load {
    /// The part of this load that came after an earlier reading of the same counters.
    pub fn since(&self, earlier: &Load) -> Load {
        let pairs = self.latencies.iter().zip(&earlier.latencies);
        Load {
            window: self.window.saturating_sub(earlier.window),
            requests: self.requests.saturating_sub(earlier.requests),
            errors: self.errors.saturating_sub(earlier.errors),
            latencies: pairs.map(|(now, then)| (now.0, now.1.saturating_sub(then.1))).collect(),
        }
    }

    /// The sum of these loads. Percentiles come from the sum of the histograms, because those of single nodes cannot be combined.
    pub fn rates<'a>(loads: impl IntoIterator<Item = &'a Load>) -> api::Load {
        let (mut requests, mut errors, mut histogram) = (0.0, 0.0, BTreeMap::new());
        for load in loads.into_iter().filter(|load| !load.window.is_zero()) {
            requests += load.requests as f64 / load.window.as_secs_f64();
            errors += load.errors as f64 / load.window.as_secs_f64();
            for &(bound, count) in &load.latencies {
                *histogram.entry(bound).or_default() += count as f64;
            }
        }
        api::Load {
            requests_per_second: (requests * 10.0).round() / 10.0,
            errors_per_second: (errors * 10.0).round() / 10.0,
            p50_ms: percentile_ms(&histogram, 0.5),
            p99_ms: percentile_ms(&histogram, 0.99),
        }
    }
}

/// Interpolates within a bucket, like Prometheus. For the last bucket, which has no bound, it returns the bound before.
fn percentile_ms(histogram: &BTreeMap<u64, f64>, share: f64) -> Option<f64> {
    let mut rank = share * histogram.values().sum::<f64>();
    let mut lower = 0;
    for (&upper, &count) in histogram {
        if count > 0.0 && rank <= count {
            let width = if upper == u64::MAX { 0 } else { upper - lower };
            return Some((lower as f64 + width as f64 * rank / count).round() / 1000.0);
        }
        (rank, lower) = (rank - count, upper);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(seconds: u64, counts: [u64; 3]) -> Load {
        Load {
            window: Duration::from_secs(seconds),
            requests: counts.iter().sum(),
            errors: counts[2],
            latencies: [1000, 3000, u64::MAX].into_iter().zip(counts).collect(),
        }
    }

    #[test]
    fn a_slow_node_with_few_requests_does_not_move_the_median() {
        let all = Load::rates([&load(5, [900, 0, 0]), &load(2, [0, 100, 0])]);
        assert_eq!(all.requests_per_second, 230.0);
        assert_eq!((all.p50_ms, all.p99_ms), (Some(0.556), Some(2.8)));
    }

    #[test]
    fn percentiles_end_at_the_last_bound_and_need_requests() {
        assert_eq!(Load::rates([&load(1, [0, 0, 4])]).p50_ms, Some(3.0));
        assert_eq!(Load::rates([&load(1, [0; 3]), &load(0, [1; 3])]), api::Load::default());
    }

    #[test]
    fn an_earlier_reading_is_subtracted() {
        assert_eq!(load(7, [5, 3, 1]).since(&load(2, [1, 3, 0])), load(5, [4, 0, 1]));
    }
}
