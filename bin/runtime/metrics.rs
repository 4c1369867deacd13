//! The metrics of the process, which `/metrics` shows after those of the node. They are there in every state of the node.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use annulus_commands::kafka::Copying;
use annulus_metrics::Text;
use annulus_node::MetricsSnapshot;
use foldhash::HashMap;
use tokio::sync::mpsc;

use super::connections::Connections;
use super::cross_region::CrossRegionTraffic;
use super::service::{Clients, Scrape};
use super::syncer::SyncCounters;

/// Upper bounds of the histogram of rounds.
const ROUND_MICROS: [u64; 9] = [100, 250, 500, 1000, 2500, 5000, 10_000, 25_000, 100_000];

/// Counters of the process, kept outside of the node.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    /// Rounds of the driver, by the first of [`ROUND_MICROS`] within which they have ended. The last counter is for longer ones.
    rounds: [Cell<u64>; ROUND_MICROS.len() + 1],
    /// The time of all of them.
    busy: Cell<Duration>,
    /// Inputs processed in these rounds.
    pub(crate) inputs: Cell<u64>,
    /// How often the node was opened.
    pub(crate) opened: Cell<u64>,
    /// Free bytes on the data directory's file system, at the last check.
    pub(crate) free_bytes: Cell<u64>,
    /// With less free space, the node stores no new values.
    pub(crate) min_free_bytes: Cell<u64>,
    /// 1 while a damaged engine that was set aside is in the data directory.
    pub(crate) set_aside: Cell<u64>,
    /// Bytes queued for peers, by kind of message.
    sent: RefCell<HashMap<&'static str, u64>>,
    pub(crate) cross_region: Rc<CrossRegionTraffic>,
    pub(crate) syncs: Arc<SyncCounters>,
}

impl Counters {
    /// Counts a round that processed this many inputs.
    pub(crate) fn count_round(&self, inputs: usize, took: Duration) {
        let rounds = &self.rounds[ROUND_MICROS.partition_point(|&bound| u128::from(bound) < took.as_micros())];
        rounds.set(rounds.get() + 1);
        self.busy.set(self.busy.get() + took);
        self.inputs.set(self.inputs.get() + inputs as u64);
    }

    pub(crate) fn count_sent(&self, kind: &'static str, bytes: usize) {
        *self.sent.borrow_mut().entry(kind).or_default() += bytes as u64;
    }
}

/// The parts of an open node that metrics come from.
pub(crate) struct Observed {
    pub(crate) connections: Rc<Connections>,
    pub(crate) clients: Rc<Clients>,
}

/// The source of `/metrics`.
#[derive(Default)]
pub(crate) struct Gauges {
    /// Counted over all incarnations of the node in this process.
    pub(crate) counters: Counters,
    /// The node, while it is open.
    observed: RefCell<Option<Observed>>,
    /// The last figures of the nodes that were open before.
    closed: RefCell<MetricsSnapshot>,
    pub(crate) copying: Copying,
}

impl Gauges {
    pub(crate) fn new(copying: Copying) -> Gauges {
        Gauges {
            copying,
            ..Gauges::default()
        }
    }

    pub(crate) fn open(&self, node: Observed) {
        self.observed.replace(Some(node));
    }

    pub(crate) fn close(&self) {
        if let Some(observed) = self.observed.take() {
            let last = self.metrics_snapshot(Some(&observed)).of_closed();
            self.closed.replace(last);
        }
    }

    fn metrics_snapshot(&self, observed: Option<&Observed>) -> MetricsSnapshot {
        let closed = self.closed.borrow();
        match observed {
            Some(observed) => observed.connections.node.metrics_snapshot().after(&closed),
            None => closed.clone(),
        }
    }

    /// Answers requests for metrics, also while the node is closed.
    pub(crate) async fn answer(self: Rc<Self>, mut scrapes: mpsc::UnboundedReceiver<Scrape>) {
        while let Some(scrape) = scrapes.recv().await {
            let _ = scrape.send(self.render());
        }
    }

    /// The Prometheus text (exposition format 0.0.4) of the node and of the process.
    pub(crate) fn render(&self) -> String {
        let observed = self.observed.borrow();
        let node = self.metrics_snapshot(observed.as_ref()).render();
        let ((connections, queued_bytes), waiting) = match &*observed {
            Some(observed) => (
                observed.connections.gauges(),
                observed.connections.inbox.len() + observed.clients.queued(),
            ),
            None => Default::default(),
        };
        let Counters {
            rounds,
            busy,
            inputs,
            opened,
            free_bytes,
            min_free_bytes,
            set_aside,
            sent,
            cross_region,
            syncs,
        } = &self.counters;
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let mut text = Text::default();
        text.counter("fdatasync_total", "Successful syncs of the storage engine.")
            .value(load(&syncs.syncs));
        text.counter("fdatasync_batches_total", "Engine batches made durable by these syncs.")
            .value(load(&syncs.batches));
        let seconds = load(&syncs.micros) as f64 / 1e6;
        text.counter("fdatasync_seconds_total", "Time spent in these syncs.")
            .value(seconds);
        text.counter("rounds_total", "Rounds of the node's main loop.")
            .value(rounds.iter().map(Cell::get).sum::<u64>());
        let bounds = ROUND_MICROS
            .iter()
            .map(|micros| *micros as f64 / 1e6)
            .chain([f64::INFINITY]);
        text.histogram(
            "round_duration_seconds",
            "How long these rounds took. All other requests wait meanwhile.",
        )
        .buckets(&[], bounds.zip(rounds.iter().map(Cell::get)), busy.get().as_secs_f64());
        text.counter("round_inputs_total", "Inputs processed in these rounds.")
            .value(inputs.get());
        text.gauge("inbox_length", "Inputs waiting for the next round.")
            .value(waiting);
        text.counter(
            "data_directory_opened_total",
            "Times that the node opened its data directory.",
        )
        .value(opened.get());
        text.gauge("disk_free_bytes", "Free space on the data directory's file system.")
            .value(free_bytes.get());
        text.gauge(
            "disk_min_free_bytes",
            "With less free space than this, the node stores no new values.",
        )
        .value(min_free_bytes.get());
        text.gauge(
            "engine_set_aside",
            "1 while the data directory contains a damaged engine that was set aside.",
        )
        .value(set_aside.get());
        text.gauge("links_up", "Peers that this node can send to.")
            .value(connections);
        text.gauge("links_waiting_bytes", "Bytes waiting to be sent to peers.")
            .value(queued_bytes);
        text.gauge("process_resident_bytes", "Resident memory.")
            .value(resident_bytes());
        text.gauge("process_open_files", "Open file descriptors.")
            .value(std::fs::read_dir("/proc/self/fd").map_or(0, Iterator::count));
        let mut bytes_sent = text.counter("link_bytes_sent_total", "Bytes queued for peers, by kind of message.");
        for (kind, bytes) in BTreeMap::from_iter(&*sent.borrow()) {
            bytes_sent.labelled(&[("kind", kind)], bytes);
        }
        render_cross_region(cross_region, &mut text);
        self.render_copying(&mut text);
        node + &text.finish()
    }

    fn render_copying(&self, text: &mut Text) {
        let routes = || {
            let routes = self.copying.routes.iter();
            routes.map(|route| {
                (
                    [("bucket", &route.bucket[..]), ("topic", &route.topic)],
                    &route.progress,
                )
            })
        };
        let mut changes = text.counter("kafka_changes_total", "Changes that were copied to Kafka.");
        for (labels, progress) in routes() {
            changes.labelled(&labels, progress.changes());
        }
        let mut failures = text.counter("kafka_failures_total", "Failed attempts to copy changes to Kafka.");
        for (labels, progress) in routes() {
            failures.labelled(&labels, progress.failures());
        }
    }
}

fn render_cross_region(cross_region: &CrossRegionTraffic, text: &mut Text) {
    let regions = cross_region.all();
    let mut queued = text.counter("region_bytes_queued_total", "Bytes queued for nodes in other regions.");
    for (region, traffic) in &regions {
        queued.labelled(&[("region", region)], traffic.queued.get());
    }
    let mut sent = text.counter(
        "region_bytes_sent_total",
        "Bytes sent to nodes in other regions, after compression.",
    );
    for (region, traffic) in &regions {
        sent.labelled(&[("region", region)], traffic.sent.get());
    }
    let mut left_out = text.counter(
        "region_messages_left_out_total",
        "Copies of writes not sent to another region because too much was waiting. Its owners get them by catching up.",
    );
    for (region, traffic) in &regions {
        left_out.labelled(&[("region", region)], traffic.left_out.get());
    }
    let mut waited = text.gauge(
        "region_wait_seconds",
        "How long the last messages to another region waited until the system took them.",
    );
    for (region, traffic) in &regions {
        waited.labelled(&[("region", region)], traffic.waited.get().as_secs_f64());
    }
}

/// From `/proc`; 0 where that is not available.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mut lines = status.lines();
    let resident = lines.find_map(|line| line.strip_prefix("VmRSS:")?.trim().strip_suffix(" kB")?.parse().ok());
    resident.map_or(0, |kib: u64| kib << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_without_a_node_still_shows_its_own_metrics() {
        let gauges = Gauges::default();
        gauges.counters.count_round(3, Duration::from_millis(2));
        let text = gauges.render();
        assert!(
            text.contains("\nannulus_round_inputs_total 3\n") && text.contains("\nannulus_links_up 0\n"),
            "{text}"
        );
        let lines = text.lines().filter(|line| !line.starts_with('#'));
        assert!(lines.clone().all(|line| line.split(' ').count() == 2), "{text}");
    }
}
