//! The metrics of the HTTP server, as Prometheus text.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use annulus_metrics::Text;

use crate::{activity::Overdue, gate::Gate};

/// The `route` label of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    ReadKey,
    WriteKey,
    DeleteKey,
    List,
    Changes,
    Batch,
    Buckets,
    Consumers,
    Accounts,
    Cluster,
    Operations,
    None,
}

const ROUTES: [&str; 12] = [
    "read_key",
    "write_key",
    "delete_key",
    "list",
    "changes",
    "batch",
    "buckets",
    "consumers",
    "accounts",
    "cluster",
    "operations",
    "none",
];

/// The statuses with their own counters. All others are counted together as `other`.
const STATUSES: [u16; 22] = [
    200, 204, 300, 304, 400, 401, 403, 404, 405, 409, 410, 412, 413, 414, 415, 417, 429, 431, 500, 501, 503, 504,
];

/// Upper bounds of the histogram buckets, in microseconds.
const BOUNDS: [u64; 13] = [
    250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 5_000_000,
];

const OVERDUE: [&str; 4] = ["idle", "request", "response", "stranger"];

#[derive(Debug, Default)]
struct Histogram {
    counts: [AtomicU64; BOUNDS.len() + 1],
    sum_micros: AtomicU64,
}

#[derive(Debug, Default)]
pub(crate) struct Metrics {
    requests: [[AtomicU64; STATUSES.len() + 1]; ROUTES.len()],
    durations: [Histogram; ROUTES.len()],
    feed_events: AtomicU64,
    pub(crate) accepted: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) accept_errors: AtomicU64,
    overdue: [AtomicU64; OVERDUE.len()],
}

/// Counts one more event, and returns its number.
pub(crate) fn increment(counter: &AtomicU64) -> u64 {
    counter.fetch_add(1, Relaxed) + 1
}

impl Metrics {
    pub(crate) fn request(&self, route: Route, status: u16, took: Duration) {
        let status_at = STATUSES
            .iter()
            .position(|&known| known == status)
            .unwrap_or(STATUSES.len());
        increment(&self.requests[route as usize][status_at]);
        let micros = took.as_micros() as u64;
        let histogram = &self.durations[route as usize];
        increment(&histogram.counts[BOUNDS.partition_point(|&bound| bound < micros)]);
        histogram.sum_micros.fetch_add(micros, Relaxed);
    }

    pub(crate) fn feed_events(&self, sent: usize) {
        self.feed_events.fetch_add(sent as u64, Relaxed);
    }

    pub(crate) fn closed_overdue(&self, overdue: Overdue) {
        increment(&self.overdue[overdue as usize]);
    }

    /// All metrics as Prometheus text.
    pub(crate) fn render(&self, gate: &Gate) -> String {
        let mut text = Text::default();
        self.render_requests(&mut text);
        self.render_durations(&mut text);
        text.gauge("http_connections", "Open connections.")
            .value(gate.connections());
        text.gauge("http_requests_in_progress", "Requests in progress.")
            .value(gate.requests());
        text.gauge("http_feeds", "Requests that wait for changes, and streams of changes.")
            .value(gate.feeds());
        text.gauge("http_feed_bytes", "Bytes of changes that readers have not taken yet.")
            .value(gate.page_bytes());
        text.counter("http_feed_events_total", "Events sent to readers of change feeds.")
            .value(self.feed_events.load(Relaxed));
        text.counter(
            "shed_total",
            "Requests refused with 429 because the node was overloaded.",
        )
        .value(self.refused_requests());
        text.gauge("http_body_bytes", "Bytes of request bodies in memory.")
            .value(gate.bytes());
        text.counter("http_accepted_total", "Connections accepted.")
            .value(self.accepted.load(Relaxed));
        text.counter("http_refused_total", "Connections refused because too many were open.")
            .value(self.refused.load(Relaxed));
        text.counter("http_accept_errors_total", "Failed attempts to accept a connection.")
            .value(self.accept_errors.load(Relaxed));
        let mut overdue = text.counter("http_overdue_total", "Connections closed by a timeout.");
        for (what, count) in OVERDUE.iter().zip(&self.overdue) {
            overdue.labelled(&[("what", what)], count.load(Relaxed));
        }
        text.finish()
    }

    fn refused_requests(&self) -> u64 {
        let by_status = self.requests.iter().flat_map(|counts| STATUSES.iter().zip(counts));
        let refused = by_status.filter(|(status, _)| **status == 429);
        refused.map(|(_, count)| count.load(Relaxed)).sum()
    }

    fn render_requests(&self, text: &mut Text) {
        let mut requests = text.counter("http_requests_total", "Requests answered.");
        let statuses = || STATUSES.iter().map(u16::to_string).chain(["other".to_owned()]);
        for (route, counts) in ROUTES.iter().zip(&self.requests) {
            for (status, count) in statuses().zip(counts).filter(|(_, count)| count.load(Relaxed) > 0) {
                requests.labelled(&[("route", route), ("status", &status)], count.load(Relaxed));
            }
        }
    }

    fn render_durations(&self, text: &mut Text) {
        let help = "Time from the head of a request to its response.";
        let mut durations = text.histogram("http_request_duration_seconds", help);
        let seconds = |micros: u64| micros as f64 / 1e6;
        for (route, histogram) in ROUTES.iter().zip(&self.durations) {
            if histogram.counts.iter().any(|count| count.load(Relaxed) > 0) {
                let bounds = BOUNDS.map(seconds).into_iter().chain([f64::INFINITY]);
                let buckets = bounds.zip(histogram.counts.iter().map(|count| count.load(Relaxed)));
                durations.buckets(
                    &[("route", route)],
                    buckets,
                    seconds(histogram.sum_micros.load(Relaxed)),
                );
            }
        }
    }
}
