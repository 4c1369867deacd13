//! Named consumers of change feeds as JSON. The answer to a GET is also a valid PUT.

use std::rc::Rc;

use annulus_api::{self as api, routes::Verb};
use annulus_coordinator::{ConsumerName, ConsumerSpec, ConsumerView, Request};
use bytes::Bytes;
use http::{StatusCode, request::Parts};

use super::{admin::respond, feed};
use crate::{
    body::RequestBody,
    parameters::{self, invalid},
    problem::{Handled, INVALID_JSON, Problem},
    response,
    state::Connection,
    target::bucket_named,
};

/// `PUT`, `GET` and `DELETE /v1/consumers/{name}`.
pub(crate) async fn one(
    connection: &Rc<Connection>,
    name: ConsumerName,
    verb: Verb,
    head: Parts,
    body: RequestBody,
) -> Handled {
    parameters::none(head.uri.query())?;
    let request = match verb {
        Verb::Put => {
            let spec = parse(&name, &body.document(connection, &head).await?)?;
            Request::PutConsumer(name, spec)
        }
        Verb::Delete => Request::DeleteConsumer(name),
        _ => Request::GetConsumer(name),
    };
    respond(StatusCode::OK, connection.ask(request).await?)
}

fn parse(name: &ConsumerName, body: &[u8]) -> Result<ConsumerSpec, Problem> {
    let given: api::ConsumerSpec = serde_json::from_slice(body)
        .map_err(|error| INVALID_JSON.because(format!("the body must describe a consumer: {error}")))?;
    if given.consumer.is_some_and(|given| given != name.as_str()) {
        return Err(invalid("consumer", "it must be the consumer in the path"));
    }
    Ok(ConsumerSpec {
        bucket: bucket_named(&given.bucket)?,
        prefix: given.prefix.map(prefix).transpose()?,
        part: given.part.map(|part| feed::parse_part(&part)).transpose()?,
        token: given.token,
    })
}

pub(super) fn prefix(given: api::EncodedKey) -> Result<Bytes, Problem> {
    let bytes = given.decode().map(Bytes::from);
    bytes.map_err(|error| invalid("prefix", &format!("it is not valid base64: {error}")))
}

pub(super) fn document(view: ConsumerView) -> api::StoredConsumer {
    let consumer = view.consumer;
    api::StoredConsumer {
        consumer: view.name.as_str().to_owned(),
        bucket: consumer.bucket.as_str().to_owned(),
        prefix: api::JsonKey(consumer.prefix.to_vec()),
        part: format!("{}/{}", consumer.part.number(), consumer.part.of()),
        token: consumer.token,
        updated: response::time(view.updated_ms),
        behind_bytes: view.behind_bytes,
    }
}
