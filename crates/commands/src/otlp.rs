//! Sends traces to an OpenTelemetry collector, by OTLP over HTTP. This has a thread and a bounded queue of its own, so a collector that
//! hangs delays no request.

mod endpoint;
mod spans;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use annulus_http::{Finished, Telemetry};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};

use serde_json::Value;
use tokio::sync::mpsc;

pub use self::endpoint::{OtlpEndpoint, headers_from_environment};
pub use self::spans::Resource;
use crate::outgoing::{self, Connections};

/// Traces that wait to be sent. More are dropped.
pub const QUEUE: usize = 8192;
/// Traces in one request. With their steps, they have about a megabyte.
const BATCH: usize = 512;
/// How long to collect traces before a batch is sent.
const GATHER: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(10);
/// The pauses before the retries, unless the collector names a longer one.
const PAUSES: [Duration; 3] = [Duration::from_secs(1), Duration::from_secs(2), Duration::from_secs(4)];
const LONGEST_PAUSE: Duration = Duration::from_secs(60);
const MAX_ANSWER_BYTES: usize = 64 << 10;

/// Sends the traces of a node to a collector.
pub struct Exporter {
    /// The collector.
    pub endpoint: OtlpEndpoint,
    /// The headers of each request to it.
    pub headers: HeaderMap,
    /// The node, as its spans describe it.
    pub resource: Resource,
    /// Counts the traces that are dropped.
    pub telemetry: Arc<Telemetry>,
}

/// Why a batch was not taken.
enum Refusal {
    /// A retry may help, after the pause that the collector has named.
    ForNow(String, Option<Duration>),
    ForGood(String),
}

impl Exporter {
    /// Exports until the process ends. Traces that still wait then are lost.
    pub fn start(self, queue: mpsc::Receiver<Finished>) -> Result<(), String> {
        let failed = |error| format!("cannot start the thread that exports traces: {error}");
        let connections = self.connections()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(failed)?;
        let thread = std::thread::Builder::new().name("annulus-otlp".to_owned());
        thread
            .spawn(move || runtime.block_on(self.run(&connections, queue)))
            .map(drop)
            .map_err(failed)
    }

    async fn run(self, connections: &Connections, mut queue: mpsc::Receiver<Finished>) {
        let (mut batch, mut is_failing) = (Vec::new(), false);
        while let Some(first) = queue.recv().await {
            if queue.len() < BATCH {
                tokio::time::sleep(GATHER).await;
            }
            batch.push(first);
            batch.extend(std::iter::from_fn(|| queue.try_recv().ok()).take(BATCH - 1));
            let sent = self
                .send(connections, spans::document(&self.resource, &batch).into())
                .await;
            match &sent {
                Ok(()) if is_failing => tracing::info!("traces reach {} again", self.endpoint),
                Err(why) if !is_failing => tracing::warn!("traces are dropped, because {} {why}", self.endpoint),
                _ => {}
            }
            is_failing = sent.is_err();
            if is_failing {
                self.telemetry.count_dropped(batch.len());
            }
            batch.clear();
        }
    }

    async fn send(&self, connections: &Connections, body: Bytes) -> Result<(), String> {
        let mut pauses = PAUSES.into_iter();
        loop {
            let attempt = tokio::time::timeout(TIMEOUT, self.attempt(connections, body.clone())).await;
            let late = |_| Err(Refusal::ForNow("does not answer in time".to_owned(), None));
            match (attempt.unwrap_or_else(late), pauses.next()) {
                (Ok(()), _) => return Ok(()),
                (Err(Refusal::ForNow(_, named)), Some(pause)) => {
                    let pause = named.unwrap_or_default().clamp(pause, LONGEST_PAUSE);
                    tokio::time::sleep(pause.mul_f64(rand::random_range(1.0..1.5))).await;
                }
                (Err(Refusal::ForNow(why, _) | Refusal::ForGood(why)), _) => return Err(why),
            }
        }
    }

    async fn attempt(&self, connections: &Connections, body: Bytes) -> Result<(), Refusal> {
        let mut request = Request::new(Full::new(body));
        *request.method_mut() = http::Method::POST;
        *request.uri_mut() = self.endpoint.traces();
        *request.headers_mut() = self.headers.clone();
        let json = HeaderValue::from_static("application/json");
        request.headers_mut().insert(header::CONTENT_TYPE, json);
        let agent = HeaderValue::from_static(concat!("annulus/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().entry(header::USER_AGENT).or_insert(agent);
        let response = connections.request(request).await.map_err(|error| {
            let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
            let cause = causes.last().map(ToString::to_string).unwrap_or_default();
            let advice = if cause.contains("certificate") {
                "SSL_CERT_FILE can name its authority"
            } else {
                "it must be the collector's port for HTTP, usually 4318"
            };
            Refusal::ForNow(format!("cannot be reached: {cause}; {advice}"), None)
        })?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, MAX_ANSWER_BYTES).collect().await;
        let body = body.ok().map(http_body_util::Collected::to_bytes);
        let answer = body.as_ref().and_then(|body| serde_json::from_slice(body).ok());
        let answer: Value = answer.unwrap_or_default();
        let why = format!("answers {}{}", head.status, reason(&answer["message"]));
        match head.status {
            status if status.is_success() && !is_from_collector(&head.headers, body.as_deref(), &answer) => {
                Err(Refusal::ForGood(format!(
                    "{why}, but not as a collector does; it must be the collector's port for HTTP, usually 4318"
                )))
            }
            status if status.is_success() => check_partial_success(&answer["partialSuccess"]),
            StatusCode::TOO_MANY_REQUESTS
            | StatusCode::BAD_GATEWAY
            | StatusCode::SERVICE_UNAVAILABLE
            | StatusCode::GATEWAY_TIMEOUT => Err(Refusal::ForNow(why, retry_after(&head.headers))),
            _ => Err(Refusal::ForGood(why)),
        }
    }

    /// Trusts the system's authorities, or those in `SSL_CERT_FILE`.
    fn connections(&self) -> Result<Connections, String> {
        let authorities = if self.endpoint.has_tls() {
            outgoing::system_authorities().map_err(|why| format!("--otlp-endpoint has https, but {why}"))?
        } else {
            rustls::RootCertStore::empty()
        };
        Ok(outgoing::connections(authorities))
    }
}

/// Whether a success is the answer of a collector, and not of a web server that answers every path. OTLP asks for a JSON object. Some
/// collectors send nothing, or Protobuf.
fn is_from_collector(headers: &HeaderMap, body: Option<&[u8]>, answer: &Value) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    let kind = kind.unwrap_or_default().to_ascii_lowercase();
    let is_empty = body.is_some_and(<[u8]>::is_empty) && !kind.starts_with("text/");
    let is_answer =
        |members: &serde_json::Map<String, Value>| members.is_empty() || members.contains_key("partialSuccess");
    answer.as_object().is_some_and(is_answer) || is_empty || kind.starts_with("application/x-protobuf")
}

/// The pause that a collector asks for, in seconds or as a date. A date is compared with the collector's own clock, if it says its time.
fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name| headers.get(name)?.to_str().ok();
    let date = |name| httpdate::parse_http_date(text(name)?).ok();
    let seconds = text(header::RETRY_AFTER)?.parse().ok().map(Duration::from_secs);
    let now = date(header::DATE).unwrap_or_else(SystemTime::now);
    seconds.or_else(|| date(header::RETRY_AFTER)?.duration_since(now).ok())
}

/// A collector can answer `200` although it has rejected spans. It does not say which, so the whole batch counts as dropped.
fn check_partial_success(partial: &Value) -> Result<(), Refusal> {
    let rejected = &partial["rejectedSpans"];
    match rejected.as_u64().or_else(|| rejected.as_str()?.parse().ok()) {
        None | Some(0) => Ok(()),
        Some(count) => Err(Refusal::ForGood(format!(
            "has rejected {count} spans{}",
            reason(&partial["errorMessage"])
        ))),
    }
}

/// The beginning of a collector's message, quoted for the log.
fn reason(message: &Value) -> String {
    let shown = message.as_str().map(|text| text.chars().take(200).collect::<String>());
    shown.map(|text| format!(": {text:?}")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn headers(all: &[(&'static str, &'static str)]) -> HeaderMap {
        let parse = |(name, value): &(&str, &str)| (name.parse().expect("a name"), value.parse().expect("a value"));
        all.iter().map(parse).collect()
    }

    #[test]
    fn a_web_page_has_taken_no_traces() {
        for (kind, body, is_collector) in [
            ("application/json", "{}", true),
            ("application/json", "", true),
            ("application/x-protobuf", "\n\0", true),
            ("text/html; charset=utf-8", "<!doctype html>", false),
            ("text/html", "", false),
            ("text/plain", "OK", false),
            ("text/plain", "", false),
            ("application/json", r#"{"partialSuccess":{}}"#, true),
            ("application/json", r#"{"error":"no such route"}"#, false),
        ] {
            let answer = serde_json::from_str(body).unwrap_or_default();
            let found = is_from_collector(&headers(&[("content-type", kind)]), Some(body.as_bytes()), &answer);
            assert_eq!(found, is_collector, "{kind} {body}");
        }
    }

    #[test]
    fn a_pause_is_seconds_or_a_date() {
        let now = ("date", "Wed, 21 Oct 2015 07:28:00 GMT");
        for (text, seconds) in [
            ("7", Some(7)),
            ("Wed, 21 Oct 2015 07:28:15 GMT", Some(15)),
            ("Wed, 21 Oct 2015 07:27:00 GMT", None),
            ("soon", None),
        ] {
            let pause = retry_after(&headers(&[now, ("retry-after", text)]));
            assert_eq!(pause, seconds.map(Duration::from_secs), "{text}");
        }
    }

    #[test]
    fn rejected_spans_are_a_failure_that_is_not_retried() {
        let refusal = check_partial_success(&json!({ "rejectedSpans": "4", "errorMessage": "over\nquota" }));
        assert!(matches!(refusal, Err(Refusal::ForGood(why)) if why == r#"has rejected 4 spans: "over\nquota""#));
        assert!(check_partial_success(&json!({ "errorMessage": "only a warning" })).is_ok());
    }
}
