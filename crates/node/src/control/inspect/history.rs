//! Remembers the load of this node's clients for an hour, and adds up what several nodes remember. Nothing is sent unless a client asks.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use annulus_coordinator::{HistoryView, Load, LoadSample};

/// Steps end at multiples of this on the cluster's clock, so those of all nodes can be added up.
const STEP_MS: u64 = 10_000;
const STEPS: u64 = 360;
/// A node measures about once a second. So all nodes have ended a step after this time.
const SETTLED_MS: u64 = 2500;

#[derive(Debug, Default)]
pub(super) struct History {
    /// The end of each step, and its load. The oldest first.
    steps: VecDeque<(u64, Load)>,
    /// The start of the step in progress, and the counters at that time.
    open: Option<(u64, Load)>,
}

impl History {
    /// `total` has all requests since the process started.
    pub(super) fn add(&mut self, now_ms: u64, total: &Load) {
        let start = now_ms - now_ms % STEP_MS;
        if self.open.as_ref().is_some_and(|(open, _)| *open == start) {
            return;
        }
        let Some((_, before)) = self.open.replace((start, total.clone())) else {
            return;
        };
        // The clock may have gone back.
        self.steps
            .retain(|(end, _)| *end < start && *end + STEPS * STEP_MS > start);
        self.steps.push_back((start, compact(total.since(&before))));
    }

    pub(super) fn steps(&self) -> Vec<(u64, Load)> {
        self.steps.iter().cloned().collect()
    }
}

/// Drops the empty buckets of the histogram, except those that are the lower bound of another.
fn compact(load: Load) -> Load {
    let is_used = |index: usize| load.latencies.get(index).is_some_and(|(_, count)| *count > 0);
    let needed = (0..load.latencies.len()).filter(|index| is_used(*index) || is_used(index + 1));
    let latencies = needed.map(|index| load.latencies[index]).collect();
    Load { latencies, ..load }
}

/// The sum of these nodes' histories.
pub(super) fn view(now_ms: u64, histories: &[Vec<(u64, Load)>], missing: Vec<String>) -> HistoryView {
    let mut steps: BTreeMap<u64, Vec<&Load>> = BTreeMap::new();
    let shown = now_ms.saturating_sub(STEPS * STEP_MS)..=now_ms.saturating_sub(SETTLED_MS);
    for (end, load) in histories.iter().flatten().filter(|(end, _)| shown.contains(end)) {
        steps.entry(*end).or_default().push(load);
    }
    let samples = steps.into_iter().map(|(time_ms, loads)| LoadSample {
        time_ms,
        nodes: loads.len(),
        load: Load::rates(loads),
    });
    HistoryView {
        step: Duration::from_millis(STEP_MS),
        missing,
        samples: samples.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two requests a second, which take from 2 to 4 ms.
    fn total(seconds: u64) -> Load {
        Load {
            window: Duration::from_secs(seconds),
            requests: 2 * seconds,
            errors: 0,
            latencies: vec![(1000, 0), (2000, 0), (4000, 2 * seconds), (u64::MAX, 0)],
        }
    }

    #[test]
    fn an_hour_is_kept_and_nodes_add_up() {
        let mut history = History::default();
        (0..=7205).for_each(|second| history.add(second * 1000, &total(second)));
        assert_eq!(history.steps.len(), 360);
        let samples = view(7_205_000, &[history.steps(), history.steps()], Vec::new()).samples;
        assert_eq!((samples.len(), samples[359].time_ms), (360, 7_200_000));
        for LoadSample { nodes, load, .. } in samples {
            assert_eq!((nodes, load.requests_per_second, load.p50_ms), (2, 4.0, Some(3.0)));
        }
    }

    #[test]
    fn no_step_counts_twice_after_the_clock_has_gone_back() {
        let mut history = History::default();
        (0..100).for_each(|second| history.add(second * 1000, &total(second)));
        (100..200).for_each(|second| history.add((second - 50) * 1000, &total(second)));
        let samples = view(200_000, &[history.steps()], Vec::new()).samples;
        assert!(samples.iter().all(|sample| sample.nodes == 1));
    }
}
