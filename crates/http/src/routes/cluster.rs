//! Reports the members of the cluster, the ring, and the owners of a key.

use std::rc::Rc;

use annulus_coordinator::{Answer, Request};
use http::{StatusCode, request::Parts};

use super::unexpected;
use crate::{
    parameters,
    problem::Handled,
    response,
    state::{Connection, Service},
    target,
};

/// `GET /v1/cluster`.
pub(crate) async fn members<S: Service>(connection: &Rc<Connection<S>>, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    match connection.ask(Request::Cluster).await? {
        Answer::Cluster(view) => Ok(response::json(StatusCode::OK, &view)),
        _ => Err(unexpected()),
    }
}

/// `GET /v1/ring`.
pub(crate) async fn ring<S: Service>(connection: &Rc<Connection<S>>, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    match connection.ask(Request::Ring).await? {
        Answer::Ring(view) => Ok(response::json(StatusCode::OK, &view)),
        _ => Err(unexpected()),
    }
}

/// `GET /v1/ring/{bucket}/{key}`.
pub(crate) async fn locate<S: Service>(connection: &Rc<Connection<S>>, path: String, head: Parts) -> Handled {
    let (bucket, key) = path.split_once('/').ok_or_else(target::no_such_route)?;
    let (bucket, key) = (target::bucket(bucket)?, target::key(key)?);
    parameters::none(head.uri.query())?;
    match connection.ask(Request::Locate(bucket, key)).await? {
        Answer::Located(view) => Ok(response::json(StatusCode::OK, &view)),
        _ => Err(unexpected()),
    }
}
