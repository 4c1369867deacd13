//! Named consumers of change feeds as JSON. The answer to a GET is also a valid PUT.

use std::rc::Rc;

use annulus_coordinator::{Answer, ConsumerName, ConsumerSpec, ConsumerView, Request};
use annulus_ring::Bucket;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use http::{StatusCode, request::Parts};
use serde::{Deserialize, Serialize, de::IgnoredAny};
use serde_json::Value;

use super::{buckets::accept_json, feed, unexpected};
use crate::{
    body::RequestBody,
    parameters::{self, invalid},
    problem::{Handled, INVALID_BUCKET, INVALID_JSON, Problem, json_bytes},
    response::{self, Body},
    state::{Connection, Service},
    target::Verb,
};

/// `GET /v1/consumers`.
pub(crate) async fn all<S: Service>(connection: &Rc<Connection<S>>, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    match connection.ask(Request::ListConsumers).await? {
        Answer::Consumers(views) => {
            #[derive(Serialize)]
            struct Consumers<'v> {
                consumers: Vec<ConsumerJson<'v>>,
            }
            let consumers = views.iter().map(ConsumerJson::new).collect();
            Ok(response::json(StatusCode::OK, &Consumers { consumers }))
        }
        _ => Err(unexpected()),
    }
}

/// `PUT`, `GET` and `DELETE /v1/consumers/{name}`.
pub(crate) async fn one<S: Service>(
    connection: &Rc<Connection<S>>,
    name: ConsumerName,
    verb: Verb,
    head: Parts,
    body: RequestBody,
) -> Handled {
    parameters::none(head.uri.query())?;
    let request = match verb {
        Verb::Put => {
            accept_json(&head.headers)?;
            let spec = parse(&name, &connection.read_document(body).await?)?;
            Request::PutConsumer(name, spec)
        }
        Verb::Delete => Request::DeleteConsumer(name),
        _ => Request::GetConsumer(name),
    };
    match connection.ask(request).await? {
        Answer::Consumer(view) => Ok(response::json(StatusCode::OK, &ConsumerJson::new(&view))),
        Answer::Dropped => Ok(response::new(StatusCode::NO_CONTENT, Body::empty())),
        _ => Err(unexpected()),
    }
}

/// The body of a PUT.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Given {
    consumer: Option<String>,
    bucket: String,
    prefix: Option<Prefix>,
    part: Option<String>,
    token: Option<String>,
    // GET returns these, so PUT must accept them.
    #[serde(rename = "updated")]
    _updated: Option<IgnoredAny>,
    #[serde(rename = "behind_bytes")]
    _behind_bytes: Option<IgnoredAny>,
}

/// See [`json_bytes`].
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Prefix {
    Text(String),
    Bytes { base64: String },
}

impl Default for Prefix {
    fn default() -> Prefix {
        Prefix::Text(String::new())
    }
}

impl Prefix {
    pub(super) fn into_bytes(self) -> Result<Bytes, Problem> {
        match self {
            Prefix::Text(text) => Ok(text.into()),
            Prefix::Bytes { base64 } => STANDARD
                .decode(base64)
                .map(Bytes::from)
                .map_err(|error| invalid("prefix", &format!("it is not valid base64: {error}"))),
        }
    }
}

fn parse(name: &ConsumerName, body: &[u8]) -> Result<ConsumerSpec, Problem> {
    let given: Given = serde_json::from_slice(body)
        .map_err(|error| INVALID_JSON.because(format!("the body must describe a consumer: {error}")))?;
    if given.consumer.is_some_and(|given| given != name.as_str()) {
        return Err(invalid("consumer", "it must be the consumer in the path"));
    }
    let bucket = Bucket::parse(&given.bucket)
        .map_err(|error| INVALID_BUCKET.because(error.to_string()).fact("bucket", given.bucket))?;
    Ok(ConsumerSpec {
        bucket,
        prefix: given.prefix.map(Prefix::into_bytes).transpose()?,
        part: given.part.map(|part| feed::parse_part(&part)).transpose()?,
        token: given.token,
    })
}

/// A consumer as JSON.
#[derive(Serialize)]
struct ConsumerJson<'v> {
    consumer: &'v str,
    bucket: &'v str,
    prefix: Value,
    part: String,
    token: Option<&'v str>,
    updated: String,
    behind_bytes: Option<u64>,
}

impl<'v> ConsumerJson<'v> {
    fn new(view: &'v ConsumerView) -> Self {
        let (consumer, part) = (&view.consumer, view.consumer.part);
        Self {
            consumer: view.name.as_str(),
            bucket: consumer.bucket.as_str(),
            prefix: json_bytes(&consumer.prefix),
            part: format!("{}/{}", part.number(), part.of()),
            token: consumer.token.as_deref(),
            updated: response::time(view.updated_ms),
            behind_bytes: view.behind_bytes,
        }
    }
}
