//! Turns requests into spans, in the JSON encoding of OTLP. It differs from that of Protobuf: IDs are hexadecimal, and enums are numbers.

use std::collections::BTreeMap;
use std::time::UNIX_EPOCH;

use annulus_coordinator::Micros;
use annulus_http::Finished;
use annulus_ring::NodeName;
use serde_json::{Value, json};

use super::endpoint::{pairs, variable};

const KIND_INTERNAL: u8 = 1;
const KIND_SERVER: u8 = 2;
const STATUS_ERROR: u8 = 2;

/// Where the spans come from.
pub struct Resource {
    attributes: BTreeMap<String, String>,
    /// `http` or `https`.
    scheme: &'static str,
}

impl Resource {
    /// The environment can add attributes, and replace those that are made here.
    pub fn new(node: &NodeName, version: &str, scheme: &'static str) -> Result<Resource, String> {
        const ATTRIBUTES: &str = "OTEL_RESOURCE_ATTRIBUTES";
        let own = [
            ("service.name", "annulus"),
            ("service.instance.id", node.as_str()),
            ("service.version", version),
        ];
        let own = own.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let added = pairs(&variable(ATTRIBUTES).unwrap_or_default());
        let added = added
            .ok_or_else(|| format!("{ATTRIBUTES} must be a list such as `deployment.environment.name=staging`"))?;
        let name = variable("OTEL_SERVICE_NAME").map(|name| ("service.name".to_owned(), name));
        let attributes = own.into_iter().chain(added).chain(name).collect();
        Ok(Resource { attributes, scheme })
    }
}

/// An `ExportTraceServiceRequest`.
pub(super) fn document(resource: &Resource, requests: &[Finished]) -> String {
    let attributes: Value = resource
        .attributes
        .iter()
        .map(|(name, value)| text(name, value))
        .collect();
    let spans: Value = requests.iter().flat_map(|request| spans(resource, request)).collect();
    let scope_spans = json!([{ "scope": { "name": "annulus" }, "spans": spans }]);
    json!({ "resourceSpans": [{ "resource": { "attributes": attributes }, "scopeSpans": scope_spans }] }).to_string()
}

/// One span for the request, and one for each of its steps.
fn spans(resource: &Resource, request: &Finished) -> Vec<Value> {
    let trace = request
        .parent
        .map_or_else(|| rand::random_range(1..=u128::MAX), |parent| parent.trace);
    let began = request.began.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
    let nanos = |offset: Micros| (began + u128::from(offset.0) * 1000).to_string();
    let span = |name: &str, parent: Option<u64>, start: Micros, took: Micros| {
        let id = rand::random_range(1..=u64::MAX);
        let span = json!({
            "traceId": format!("{trace:032x}"),
            "spanId": format!("{id:016x}"),
            "parentSpanId": parent.map(|parent| format!("{parent:016x}")).unwrap_or_default(),
            "name": name,
            "kind": KIND_INTERNAL,
            "startTimeUnixNano": nanos(start),
            "endTimeUnixNano": nanos(start + took),
        });
        (id, span)
    };
    let name = format!("{} {}", method(request).unwrap_or("HTTP"), request.route);
    let (root, mut first) = span(&name, request.parent.map(|parent| parent.span), Micros(0), request.took);
    first["kind"] = KIND_SERVER.into();
    first["attributes"] = attributes(resource, request).into();
    if let Some(state) = &request.trace_state {
        first["traceState"] = state.as_str().into();
    }
    if request.status.is_server_error() {
        first["status"] = json!({ "code": STATUS_ERROR });
    }
    let (mut spans, mut parents) = (vec![first], vec![root]);
    for step in &request.steps {
        parents.truncate(usize::from(step.depth) + 1);
        let (id, mut span) = span(&step.name, parents.last().copied(), step.start, step.took);
        if !step.detail.is_empty() {
            span["attributes"] = json!([text("annulus.detail", &step.detail)]);
        }
        parents.push(id);
        spans.push(span);
    }
    spans
}

/// By the semantic conventions for HTTP servers, but without `url.path`: it has the key.
fn attributes(resource: &Resource, request: &Finished) -> Vec<Value> {
    let status = request.status.as_str();
    let mut attributes = vec![
        text("http.request.method", method(request).unwrap_or("_OTHER")),
        text("http.route", request.route),
        text("url.scheme", resource.scheme),
        json!({ "key": "http.response.status_code", "value": { "intValue": status } }),
        text("annulus.request_id", &request.id),
    ];
    attributes.extend(
        request
            .bucket
            .iter()
            .map(|bucket| text("annulus.bucket", bucket.as_str())),
    );
    attributes.extend(request.status.is_server_error().then(|| text("error.type", status)));
    attributes
}

/// `None` if a client has made it up.
fn method(request: &Finished) -> Option<&str> {
    const KNOWN: [&str; 9] = [
        "GET", "HEAD", "PUT", "POST", "DELETE", "PATCH", "OPTIONS", "CONNECT", "TRACE",
    ];
    Some(request.method.as_str()).filter(|method| KNOWN.contains(method))
}

fn text(key: &str, value: &str) -> Value {
    json!({ "key": key, "value": { "stringValue": value } })
}
