//! Changes of the ring: plan, begin, follow and cancel them.

use std::rc::Rc;

use annulus_coordinator::{Answer, Request, RingChangeSpec, RingChangeView};
use http::{StatusCode, request::Parts};
use serde::Serialize;
use serde_json::{Map, Value};

use super::{buckets::accept_json, unexpected};
use crate::{
    body::RequestBody,
    parameters,
    problem::{Handled, INVALID_JSON, Problem, UNKNOWN_PARAMETER},
    response,
    state::{Connection, Service},
    target::Verb,
};

/// The members of a change.
const MEMBERS: [&str; 10] = [
    "add",
    "remove",
    "lost",
    "replace",
    "set",
    "regions",
    "pin",
    "partitions",
    "recover",
    "if_epoch",
];

/// `POST /v1/cluster/plan`.
pub(crate) async fn plan<S: Service>(connection: &Rc<Connection<S>>, head: Parts, body: RequestBody) -> Handled {
    let spec = read(connection, &head, body).await?;
    answer(connection, Request::PlanRing(spec), StatusCode::OK).await
}

/// `GET` and `POST /v1/cluster/changes`.
pub(crate) async fn all<S: Service>(
    connection: &Rc<Connection<S>>,
    verb: Verb,
    head: Parts,
    body: RequestBody,
) -> Handled {
    if verb == Verb::Post {
        let spec = read(connection, &head, body).await?;
        return answer(connection, Request::ChangeRing(spec), StatusCode::ACCEPTED).await;
    }
    parameters::none(head.uri.query())?;
    answer(connection, Request::RingChanges, StatusCode::OK).await
}

/// `GET` and `DELETE /v1/cluster/changes/{id}`.
pub(crate) async fn one<S: Service>(connection: &Rc<Connection<S>>, id: String, verb: Verb, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    let request = match verb {
        Verb::Delete => Request::CancelRingChange(id),
        _ => Request::RingChange(id),
    };
    answer(connection, request, StatusCode::OK).await
}

async fn answer<S: Service>(connection: &Rc<Connection<S>>, request: Request, status: StatusCode) -> Handled {
    #[derive(Serialize)]
    struct Changes {
        changes: Vec<RingChangeView>,
    }
    match connection.ask(request).await? {
        Answer::RingPlan(view) => Ok(response::json(status, &view)),
        Answer::RingChange(view) => Ok(response::json(status, &view)),
        Answer::RingChanges(changes) => Ok(response::json(status, &Changes { changes })),
        _ => Err(unexpected()),
    }
}

async fn read<S: Service>(
    connection: &Rc<Connection<S>>,
    head: &Parts,
    body: RequestBody,
) -> Result<RingChangeSpec, Problem> {
    parameters::none(head.uri.query())?;
    accept_json(&head.headers)?;
    let members: Map<String, Value> = serde_json::from_slice(&connection.read_document(body).await?)
        .map_err(|error| INVALID_JSON.because(format!("the body must be a JSON object: {error}")))?;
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
