//! Where the server reports what happens to requests: metrics, the log of slow requests, and traces.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant, SystemTime};

use annulus_coordinator::{Load, Micros, Step};
use annulus_ring::Bucket;
use http::{Method, StatusCode};
use tokio::sync::{Semaphore, mpsc};

use crate::metrics::{Metrics, increment};
use crate::trace::{TraceParent, server_timing};

/// How many recordings are sent at a time. Each takes about three times the memory of the flight recorder.
const MAX_RECORDINGS: usize = 2;

/// Shared by all threads that serve clients. By default, no request counts as slow, and no trace is exported.
#[derive(Debug)]
pub struct Telemetry {
    pub(crate) node: String,
    pub(crate) slow: Option<Duration>,
    pub(crate) metrics: Arc<Metrics>,
    traces: Option<mpsc::Sender<Finished>>,
    started: Instant,
    /// Permits for recordings that are being sent.
    pub(crate) recordings: Arc<Semaphore>,
}

/// A request that has its response. It names neither its key nor its value.
#[derive(Clone, Debug)]
pub struct Finished {
    /// Its `X-Request-Id`.
    pub id: String,
    /// Its `traceparent`.
    pub parent: Option<TraceParent>,
    /// Its `tracestate`, if it has a parent.
    pub trace_state: Option<String>,
    /// Its method.
    pub method: Method,
    /// Its path as in the OpenAPI description, such as `/v1/kv/{bucket}/{key}`. Empty if there is no such path.
    pub route: &'static str,
    /// The bucket in its path.
    pub bucket: Option<Bucket>,
    /// The status of the response.
    pub status: StatusCode,
    /// When its head arrived.
    pub began: SystemTime,
    /// The time from then to the head of the response.
    pub took: Micros,
    /// What was done meanwhile.
    pub steps: Vec<Step>,
}

impl Default for Telemetry {
    fn default() -> Telemetry {
        Telemetry::new("", None, None)
    }
}

impl Telemetry {
    /// Requests that take as long as `slow` are logged. `traces` gets the requests to export; if it is full, they are dropped.
    pub fn new(node: &str, slow: Option<Duration>, traces: Option<mpsc::Sender<Finished>>) -> Telemetry {
        Telemetry {
            node: node.to_owned(),
            slow,
            metrics: Arc::default(),
            traces,
            started: Instant::now(),
            recordings: Arc::new(Semaphore::new(MAX_RECORDINGS)),
        }
    }

    /// The requests for data since the start.
    pub fn load(&self) -> Load {
        self.metrics.load(self.started.elapsed())
    }

    /// Counts traces that did not reach the collector.
    pub fn count_dropped(&self, traces: usize) {
        self.metrics.traces_dropped.fetch_add(traces as u64, Relaxed);
    }

    pub(crate) fn exports(&self) -> bool {
        self.traces.is_some()
    }

    pub(crate) fn export(&self, request: Finished) {
        if self
            .traces
            .as_ref()
            .is_some_and(|traces| traces.try_send(request).is_err())
        {
            self.count_dropped(1);
        }
    }

    pub(crate) fn log_slow(&self, request: &Finished) {
        increment(&self.metrics.slow);
        tracing::warn!(
            node = %self.node,
            request_id = %request.id,
            trace_id = request.parent.map(|parent| tracing::field::display(format!("{:032x}", parent.trace))),
            method = %request.method,
            route = %request.route,
            bucket = request.bucket.as_ref().map(|bucket| tracing::field::display(bucket.as_str())),
            status = request.status.as_u16(),
            ms = request.took.0 / 1000,
            steps = %server_timing::text(&self.node, request.took, &request.steps),
            "slow request"
        );
    }
}
