//! `/v1/follow`: what the links of other clusters read. Only nodes use these routes.

use std::rc::Rc;

use annulus_causality::DecodeError;
use annulus_coordinator::{
    Answer, FOLLOW_MEDIA_TYPE, FollowRequest, InventoryRequest, PROTOCOL, Request, UPGRADE_STEP, pack,
};
use annulus_gateway::{Entered, Transport as _};
use annulus_ring::Bucket;
use bytes::Bytes;
use http::{StatusCode, request::Parts};

use super::unexpected;
use crate::{
    body::RequestBody,
    parameters::{self, invalid},
    problem::{Handled, NOT_READY, Problem},
    response::{self, Body, Response},
    state::Connection,
};

/// Room for the most keys that a request may name, each as long as a key can be.
const MAX_REQUEST_BYTES: usize = 1100 << 10;

/// `POST /v1/follow`.
pub(crate) async fn inventory(connection: &Rc<Connection>, head: Parts, body: RequestBody) -> Handled {
    parameters::none(head.uri.query())?;
    let (body, _held) = body.read(MAX_REQUEST_BYTES, connection.gate()).await?;
    let request = InventoryRequest::decode(body).map_err(unknown_request)?;
    match connection.ask(Request::Inventory(Box::new(request))).await? {
        Answer::Inventory(inventory) => Ok(respond(pack(inventory.encode()).into())),
        Answer::Dropped => Ok(response::new(StatusCode::NO_CONTENT, Body::empty())),
        _ => Err(unexpected()),
    }
}

/// `POST /v1/follow/{bucket}`.
pub(crate) async fn page(
    connection: &Rc<Connection>,
    bucket: Bucket,
    head: Parts,
    body: RequestBody,
    entered: Entered,
) -> Handled {
    parameters::none(head.uri.query())?;
    let server = &connection.server;
    let (body, _held) = body.read(MAX_REQUEST_BYTES, connection.gate()).await?;
    let request = FollowRequest::decode(bucket, body).map_err(unknown_request)?;
    let _feeding = connection.enter_feed()?;
    let memory = connection.gate().page()?;
    drop(entered);
    let reply = connection
        .wait_for(connection.ask(Request::Follow(Box::new(request))))
        .await;
    let reply = reply.ok_or_else(|| NOT_READY.because("the node is stopping").fact("outcome", "none"))?;
    let Answer::Followed(followed) = reply? else {
        return Err(unexpected());
    };
    server
        .metrics
        .feed_events(followed.page.as_ref().map_or(0, |page| page.keys.len()));
    Ok(respond(memory.hold(pack(followed.encode()).into())))
}

fn unknown_request(error: DecodeError) -> Problem {
    let detail = format!(
        "it is no request of a link of protocol {PROTOCOL} ({error}); linked clusters must run the same version; {UPGRADE_STEP}; programs read /v1/changes/{{bucket}} instead"
    );
    invalid("body", &detail)
}

fn respond(body: Bytes) -> Response {
    response::typed(StatusCode::OK, FOLLOW_MEDIA_TYPE, Body::full(body))
}
