//! Sends the judge's requests as plain HTTP. The Rust client would add an `Idempotency-Key` to every write, and hide its retries.

use std::time::Duration;

use annulus_checker::strong::{Action, Condition, Line, Outcome, Request, Seen};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use http::{Method, Response};
use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::{Client, connect::HttpConnector};
use hyper_util::rt::TokioExecutor;
use serde_json::{Value, json};

use crate::run::record::Class;

/// A client waits so much longer for an answer than the timeout that it gives the node.
const GRACE: Duration = Duration::from_secs(1);

/// A request with all that HTTP needs.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    pub(super) bucket: &'a str,
    /// With its braces.
    pub(super) tag: &'a str,
    pub(super) request: &'a Request,
    pub(super) idempotency: Option<u64>,
}

/// Why a request has no result.
#[derive(Debug)]
pub(super) struct Failure {
    pub(super) class: Class,
    /// Whether no fault excuses it.
    pub(super) is_odd: bool,
    pub(super) why: String,
}

/// Connections to any nodes.
pub(super) struct Wire {
    client: Client<HttpConnector, Full<Bytes>>,
    timeout: Duration,
}

impl Wire {
    pub(super) fn new(timeout: Duration) -> Wire {
        let mut connector = HttpConnector::new();
        connector.set_nodelay(true);
        Wire {
            client: Client::builder(TokioExecutor::new()).build(connector),
            timeout,
        }
    }

    /// Sends the request once.
    pub(super) async fn send(&self, url: &str, call: Call<'_>) -> Result<Outcome, Failure> {
        let failure = |class, why| Failure {
            class,
            is_odd: false,
            why,
        };
        let request = encode(url, call, self.timeout).map_err(|error| failure(Class::Refused, error.to_string()))?;
        let exchange = async {
            let response = self.client.request(request).await.map_err(|error| {
                let class = if error.is_connect() {
                    Class::Refused
                } else {
                    Class::Unknown
                };
                failure(class, format!("{error:?}"))
            })?;
            let (head, body) = response.into_parts();
            let body = body.collect().await;
            let body = body.map_err(|error| failure(Class::Unknown, error.to_string()))?;
            decode(call.request, &Response::from_parts(head, body.to_bytes()))
        };
        let answer = tokio::time::timeout(self.timeout + GRACE, exchange).await;
        answer.unwrap_or_else(|_| Err(failure(Class::Unknown, "no answer in time".to_owned())))
    }
}

/// A request of one line goes to the route of its key, and a longer one is an atomic batch.
fn encode(url: &str, call: Call<'_>, timeout: Duration) -> http::Result<http::Request<Full<Bytes>>> {
    let Call { bucket, tag, .. } = call;
    let escaped = |key: &str| key.replace('{', "%7B").replace('}', "%7D");
    let at = |key: &str| format!("kv/{bucket}/{}?", escaped(key));
    let mut builder = http::Request::builder();
    let (method, path, body) = match (call.request, call.request.lines()) {
        (Request::List, _) => (
            Method::GET,
            format!("kv/{bucket}?prefix={}&", escaped(tag)),
            String::new(),
        ),
        (Request::Stale { key }, _) => (Method::GET, at(key) + "stale=true&", String::new()),
        (_, [line]) => {
            if let Some((name, value)) = line.condition.map(condition) {
                builder = builder.header(name.replace('_', "-"), value);
            }
            let path = at(&line.key);
            match line.action {
                Action::Get | Action::Check => (Method::GET, path, String::new()),
                Action::Put(value) => (Method::PUT, path, value.to_string()),
                Action::Delete => (Method::DELETE, path, String::new()),
                Action::Touch => (Method::POST, path + "op=touch&", String::new()),
                Action::Increment(by) => (Method::POST, format!("{path}op=increment&by={by}&"), String::new()),
            }
        }
        (_, lines) => {
            let body = lines.iter().map(|line| format!("{}\n", batch_line(bucket, line)));
            (Method::POST, "batch?atomic=true&".to_owned(), body.collect())
        }
    };
    if let Some(key) = call.idempotency {
        builder = builder.header("idempotency-key", key);
    }
    let uri = format!("{url}/v1/{path}timeout={}ms", timeout.as_millis());
    builder.method(method).uri(uri).body(body.into())
}

fn condition(condition: Condition) -> (&'static str, String) {
    match condition {
        Condition::Match(revision) => ("if_match", format!("\"{revision}\"")),
        Condition::Exists => ("if_match", "*".to_owned()),
        Condition::Absent => ("if_none_match", "*".to_owned()),
    }
}

fn batch_line(bucket: &str, line: &Line) -> Value {
    let mut json = match line.action {
        Action::Get => json!({"op": "get"}),
        Action::Check => json!({"op": "check"}),
        Action::Put(value) => json!({"op": "put", "text": value.to_string()}),
        Action::Delete => json!({"op": "delete"}),
        Action::Touch => json!({"op": "touch"}),
        Action::Increment(by) => json!({"op": "increment", "by": by}),
    };
    json["bucket"] = bucket.into();
    json["key"] = line.key.as_str().into();
    if let Some((name, value)) = line.condition.map(condition) {
        json[name] = value.into();
    }
    json
}

fn decode(request: &Request, response: &Response<Bytes>) -> Result<Outcome, Failure> {
    let json = serde_json::from_slice(response.body()).unwrap_or(Value::Null);
    outcome(request, response, &json).ok_or_else(|| {
        let status = response.status();
        Failure {
            class: if json["outcome"] == "none" {
                Class::Failed
            } else {
                Class::Unknown
            },
            is_odd: ![429, 503, 504, 507].contains(&status.as_u16()),
            why: format!("{status}: {}", String::from_utf8_lossy(response.body()).trim()),
        }
    })
}

/// `None` if the request has failed, or the response lacks something.
fn outcome(request: &Request, response: &Response<Bytes>, json: &Value) -> Option<Outcome> {
    let header = |name: &str| response.headers().get(name)?.to_str().ok();
    let revision = header("annulus-revision").and_then(|text| text.parse().ok());
    let only = |seen| {
        Some(Outcome::Done {
            revision: revision.filter(|_| request.writes()),
            results: vec![seen],
        })
    };
    match (response.status().as_u16(), request.lines()) {
        (412, _) => Some(Outcome::Failed {
            line: json["line"].as_u64().map_or(Some(1), |line| line.try_into().ok())?,
            // A key without a value has no entity tag.
            revision: json
                .get("etag")?
                .as_str()
                .map_or(Some(0), |etag| etag.trim_matches('"').parse().ok())?,
        }),
        (200, _) if *request == Request::List => serde_json::from_value(json["keys"].clone()).ok().map(Outcome::Listed),
        (200, [] | [_]) => only(value(response.body(), revision)?),
        (404, [] | [_]) if header("etag") == Some("\"0\"") => only(Seen::Absent),
        (204, [_]) => match header("annulus-count") {
            Some(count) => only(Seen::Count(count.parse().ok()?)),
            None => only(Seen::Nothing),
        },
        (200, _) => {
            let lines = str::from_utf8(response.body()).ok()?.lines();
            let results = lines.map(batch_result).collect::<Option<_>>()?;
            Some(Outcome::Done { revision, results })
        }
        _ => None,
    }
}

fn value(bytes: &[u8], revision: Option<u64>) -> Option<Seen> {
    Some(Seen::Value {
        value: str::from_utf8(bytes).ok()?.trim().parse().ok()?,
        revision: revision?,
    })
}

fn batch_result(line: &str) -> Option<Seen> {
    let json: Value = serde_json::from_str(line).ok()?;
    match json["status"].as_u64()? {
        200 => value(
            &BASE64_STANDARD.decode(json["value"].as_str()?).ok()?,
            json["revision"].as_u64(),
        ),
        204 => Some(json["count"].as_i64().map_or(Seen::Nothing, Seen::Count)),
        404 => Some(Seen::Absent),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(status: u16, body: &'static str) -> Result<Outcome, (Class, bool)> {
        let request = Request::Lines(vec![
            Line::new("{a}/0", Action::Put(1)),
            Line::new("{a}/1", Action::Get),
        ]);
        let response = Response::builder().status(status).body(body.into());
        let response = response.expect("the status is valid");
        decode(&request, &response).map_err(|failure| (failure.class, failure.is_odd))
    }

    #[test]
    fn a_write_has_no_effect_only_if_the_node_says_so() {
        assert_eq!(answer(503, r#"{"outcome":"none"}"#), Err((Class::Failed, false)));
        assert_eq!(answer(504, r#"{"outcome":"unknown"}"#), Err((Class::Unknown, false)));
        assert_eq!(answer(503, ""), Err((Class::Unknown, false)));
        assert_eq!(answer(200, "nonsense"), Err((Class::Unknown, true)));
        let failed = Outcome::Failed { line: 2, revision: 7 };
        assert_eq!(answer(412, r#"{"line":2,"etag":"\"7\""}"#), Ok(failed));
        let absent = Outcome::Failed { line: 1, revision: 0 };
        assert_eq!(answer(412, r#"{"etag":null}"#), Ok(absent));
    }
}
