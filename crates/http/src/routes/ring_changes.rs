//! Plans and begins changes of the ring.

use std::rc::Rc;

use annulus_api as api;
use annulus_coordinator::Request;
use http::{StatusCode, request::Parts};
use serde_json::Value;

use super::{admin::respond, buckets::object};
use crate::{
    body::RequestBody,
    parameters,
    problem::{Handled, INVALID_JSON, Problem, UNKNOWN_PARAMETER},
    state::Connection,
};

/// The members of a change.
const MEMBERS: [&str; 12] = [
    "add",
    "remove",
    "lost",
    "replace",
    "set",
    "n",
    "regions",
    "pin",
    "partitions",
    "recover",
    "accept_loss",
    "if_epoch",
];

/// `POST /v1/cluster/plan`.
pub(crate) async fn plan(connection: &Rc<Connection>, head: Parts, body: RequestBody) -> Handled {
    let spec = read(connection, &head, body).await?;
    respond(StatusCode::OK, connection.ask(Request::PlanRing(spec)).await?)
}

/// `POST /v1/cluster/changes`.
pub(crate) async fn begin(connection: &Rc<Connection>, head: Parts, body: RequestBody) -> Handled {
    let spec = read(connection, &head, body).await?;
    respond(StatusCode::ACCEPTED, connection.ask(Request::ChangeRing(spec)).await?)
}

async fn read(connection: &Rc<Connection>, head: &Parts, body: RequestBody) -> Result<api::RingChange, Problem> {
    parameters::none(head.uri.query())?;
    let members = object(&body.document(connection, head).await?)?;
    if let Some(name) = members.keys().find(|name| !MEMBERS.contains(&name.as_str())) {
        let detail = format!(
            "a change has no member {name:?}; the members are {}",
            MEMBERS.join(", ")
        );
        return Err(UNKNOWN_PARAMETER.because(detail).fact("parameter", name.as_str()));
    }
    serde_json::from_value(Value::Object(members))
        .map_err(|error| INVALID_JSON.because(format!("this is no change of the ring: {error}; nothing was changed")))
}
