//! The metrics of the HTTP server, as Prometheus text.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use annulus_coordinator::Load;
use annulus_metrics::Text;

use crate::{activity::Overdue, problem::Problem};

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

/// The routes that read and write keys.
const FOR_DATA: [Route; 5] = [
    Route::ReadKey,
    Route::WriteKey,
    Route::DeleteKey,
    Route::List,
    Route::Batch,
];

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
const BOUNDS: [u64; 15] = [
    100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000,
    5_000_000,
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
    /// Requests for data that failed through no fault of their client.
    failed: AtomicU64,
    /// The lines of batches, and those that have failed in this way. A batch has status 200 whatever becomes of them.
    lines: AtomicU64,
    failed_lines: AtomicU64,
    /// Requests, lines and connections that were refused because the node had too much to do.
    pub(crate) overloaded: AtomicU64,
    pub(crate) slow: AtomicU64,
    pub(crate) traces_dropped: AtomicU64,
    feed_events: AtomicU64,
    pub(crate) accepted: AtomicU64,
    pub(crate) refused: AtomicU64,
    pub(crate) accept_errors: AtomicU64,
    overdue: [AtomicU64; OVERDUE.len()],
}

/// Whether a request has failed through no fault of its client.
fn is_failure(status: u16) -> bool {
    status >= 500 || status == 429
}

fn is_for_data(route: usize) -> bool {
    FOR_DATA.iter().any(|data| *data as usize == route)
}

/// Whether an alert or the dashboard shows these responses. Their series begin at 0, because `rate` in Prometheus misses the first value.
fn is_watched(route: usize, status: u16) -> bool {
    match status {
        500 | 503 | 504 => is_for_data(route),
        401 | 403 | 429 => is_for_data(route) || route == Route::None as usize,
        _ => false,
    }
}

/// Counts one more event, and returns its number.
pub(crate) fn increment(counter: &AtomicU64) -> u64 {
    counter.fetch_add(1, Relaxed) + 1
}

impl Metrics {
    pub(crate) fn request(&self, route: Route, status: u16) {
        let status_at = STATUSES
            .iter()
            .position(|&known| known == status)
            .unwrap_or(STATUSES.len());
        increment(&self.requests[route as usize][status_at]);
        if is_failure(status) && (FOR_DATA.contains(&route) || route == Route::None) {
            increment(&self.failed);
        }
    }

    /// Counts a line of a batch, which may have met a problem.
    pub(crate) fn line(&self, problem: Option<&Problem>) {
        increment(&self.lines);
        match problem {
            Some(problem) if problem.is_overload() => _ = increment(&self.overloaded),
            Some(problem) if problem.status().is_server_error() => _ = increment(&self.failed_lines),
            _ => {}
        }
    }

    /// All requests for data so far. A failed line of a batch counts as one more.
    /// `window` is the time since the start. A request refused for overload has no route and no latency.
    pub(crate) fn load(&self, window: Duration) -> Load {
        let count = |counter: &AtomicU64| counter.load(Relaxed);
        let answered = FOR_DATA.iter().flat_map(|route| &self.requests[*route as usize]);
        let unrouted = STATUSES.iter().zip(&self.requests[Route::None as usize]);
        let refused = unrouted.filter(|(status, _)| is_failure(**status));
        let in_bucket = |at: usize| {
            FOR_DATA
                .iter()
                .map(|route| count(&self.durations[*route as usize].counts[at]))
                .sum()
        };
        let bounds = BOUNDS.into_iter().chain([u64::MAX]).enumerate();
        Load {
            window,
            errors: count(&self.failed) + count(&self.failed_lines),
            requests: answered
                .chain(refused.map(|(_, counter)| counter))
                .chain([&self.failed_lines])
                .map(count)
                .sum(),
            latencies: bounds.map(|(at, bound)| (bound, in_bucket(at))).collect(),
        }
    }

    pub(crate) fn duration(&self, route: Route, took: Duration) {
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
    pub(crate) fn render(&self) -> String {
        let mut text = Text::default();
        self.render_requests(&mut text);
        self.render_durations(&mut text);
        text.counter("http_feed_events_total", "Events sent to readers of change feeds.")
            .value(self.feed_events.load(Relaxed));
        text.counter(
            "shed_total",
            "Requests refused with 429, because the node was overloaded or an account had reached its limit.",
        )
        .value(self.refused_requests());
        text.counter(
            "overloaded_total",
            "Requests, lines of batches and connections refused because the node was overloaded.",
        )
        .value(self.overloaded.load(Relaxed));
        text.counter("http_batch_lines_total", "Lines of batches answered.")
            .value(self.lines.load(Relaxed));
        text.counter(
            "http_batch_lines_failed_total",
            "Lines of batches answered with 500, 503 or 504.",
        )
        .value(self.failed_lines.load(Relaxed));
        text.counter(
            "http_slow_requests_total",
            "Requests for data that took longer than --slow-request.",
        )
        .value(self.slow.load(Relaxed));
        text.counter("traces_dropped_total", "Traces that did not reach --otlp-endpoint.")
            .value(self.traces_dropped.load(Relaxed));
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
        for (at, (route, counts)) in ROUTES.iter().zip(&self.requests).enumerate() {
            let statuses = STATUSES.into_iter().map(Some).chain([None]);
            for (status, count) in statuses.zip(counts.iter().map(|count| count.load(Relaxed))) {
                if count > 0 || status.is_some_and(|status| is_watched(at, status)) {
                    let status = status.map_or("other".to_owned(), |status| status.to_string());
                    requests.labelled(&[("route", route), ("status", &status)], count);
                }
            }
        }
    }

    fn render_durations(&self, text: &mut Text) {
        let help = "Time from the head of a request to its response.";
        let mut durations = text.histogram("http_request_duration_seconds", help);
        let seconds = |micros: u64| micros as f64 / 1e6;
        for (at, (route, histogram)) in ROUTES.iter().zip(&self.durations).enumerate() {
            if is_for_data(at) || histogram.counts.iter().any(|count| count.load(Relaxed) > 0) {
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
