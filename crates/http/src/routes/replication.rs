//! Reports how far this node and the other owners of its partitions are behind each other.

use std::rc::Rc;

use annulus_coordinator::{Answer, Request};
use http::{StatusCode, request::Parts};

use super::unexpected;
use crate::{
    parameters,
    problem::Handled,
    response,
    state::{Connection, Service},
};

/// `GET /v1/replication`, and `POST /v1/repair`, which answers with the same.
pub(crate) async fn ask<S: Service>(connection: &Rc<Connection<S>>, request: Request, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    match connection.ask(request).await? {
        Answer::Replication(view) => Ok(response::json(StatusCode::OK, &view)),
        _ => Err(unexpected()),
    }
}
