//! Turns each request that shows or changes the cluster into one for the node, and the node's answer into a response.

use std::rc::Rc;

use annulus_api::{
    self as api,
    routes::{Resource, Verb},
};
use annulus_coordinator::{Answer, LinkRequest, Request};
use annulus_ring::Bucket;
use http::{StatusCode, request::Parts};

use super::{accounts, backup, buckets, certificates, consumers, inspect, links, regions, ring_changes, unexpected};
use crate::{
    body::RequestBody,
    parameters,
    problem::Handled,
    response::{self, Body, json},
    state::Connection,
    target::{Named, Target},
};

/// The caller has checked that the resource supports `verb`.
pub(crate) async fn handle(
    connection: &Rc<Connection>,
    target: Target,
    verb: Verb,
    head: Parts,
    body: RequestBody,
) -> Handled {
    let request = match (target.resource, target.named) {
        // These have no parameters and no body.
        (Resource::Buckets, _) => Request::ListBuckets,
        (Resource::Consumers, _) => Request::ListConsumers,
        (Resource::Links, _) => Request::Links(Box::new(LinkRequest::List)),
        (Resource::Cluster, _) => Request::Cluster,
        (Resource::Location, Named::Key(bucket, key)) => Request::Locate(bucket, key),
        (Resource::RingChanges, _) if verb == Verb::Get => Request::RingChanges,
        (Resource::RingChange, Named::Id(id)) if verb == Verb::Get => Request::RingChange(id),
        (Resource::RingChange, Named::Id(id)) => Request::CancelRingChange(id),
        (Resource::Regions, _) => Request::Regions,
        (Resource::Traffic, _) => Request::Traffic,
        (Resource::Replication, _) => Request::Replication,
        (Resource::Repair, _) => Request::Repair,
        (Resource::Overview, _) => Request::Overview,
        (Resource::Events, _) => Request::Events,
        (Resource::Sizes, _) => Request::Sizes,

        (Resource::Bucket, Named::Bucket(bucket)) => return buckets::one(connection, bucket, verb, head, body).await,
        (Resource::Consumer, Named::Consumer(name)) => return consumers::one(connection, name, verb, head, body).await,
        (Resource::Link, Named::Link(name)) => return links::one(connection, name, verb, head, body).await,
        (Resource::Ring, _) => return ring(connection, head).await,
        (Resource::Backup, _) => return backup::whole(connection, verb, head, body).await,
        (Resource::Accounts, _) => return accounts::all(connection, head).await,
        (Resource::Account, Named::Account(name)) => return accounts::one(connection, name, verb, head, body).await,
        (Resource::Revocations, _) => return certificates::revoked(connection, head).await,
        (Resource::Revocation, Named::Serial(serial)) => return certificates::revoke(connection, serial, head).await,
        (Resource::Security, _) => return certificates::own(connection, &head),
        (Resource::Init, _) => return init(connection, head).await,
        (Resource::RingPlan, _) => return ring_changes::plan(connection, head, body).await,
        (Resource::RingChanges, _) => return ring_changes::begin(connection, head, body).await,
        (Resource::Explanation, Named::Key(bucket, key)) => return inspect::key(connection, bucket, key, head).await,
        (Resource::History, _) => return history(connection, head).await,
        (Resource::Recording, _) => return inspect::recording(connection, head).await,
        _ => return Err(unexpected()),
    };
    parameters::none(head.uri.query())?;
    respond(StatusCode::OK, connection.ask(request).await?)
}

/// `GET /v1/ring`.
async fn ring(connection: &Rc<Connection>, head: Parts) -> Handled {
    let [bucket] = parameters::parse(head.uri.query(), ["bucket"])?;
    let parse = |name: &str| Bucket::parse(name).map_err(|error| parameters::invalid("bucket", &error.to_string()));
    let request = parameters::given("bucket", &bucket, parse)?.map_or(Request::Ring, Request::RingOf);
    respond(StatusCode::OK, connection.ask(request).await?)
}

/// `POST /v1/cluster/init`.
async fn init(connection: &Rc<Connection>, head: Parts) -> Handled {
    let [nodes] = parameters::parse(head.uri.query(), ["nodes"])?;
    let nodes = nodes.and_then(|nodes| str::from_utf8(&nodes).ok()?.parse().ok());
    let nodes = nodes.filter(|nodes| (1..=256).contains(nodes));
    let nodes = nodes.ok_or_else(|| parameters::invalid("nodes", "it must be the number of nodes, from 1 to 256"))?;
    respond(StatusCode::OK, connection.ask(Request::Init(nodes)).await?)
}

/// `GET /v1/history`.
async fn history(connection: &Rc<Connection>, head: Parts) -> Handled {
    let [node] = parameters::parse(head.uri.query(), ["node"])?;
    let node = parameters::text("node", &node)?.map(str::to_owned);
    respond(StatusCode::OK, connection.ask(Request::History(node)).await?)
}

/// Sends the answer's document with `status`, or `204` if it has none.
pub(super) fn respond(status: StatusCode, answer: Answer) -> Handled {
    Ok(match answer {
        Answer::Dropped => response::new(StatusCode::NO_CONTENT, Body::empty()),
        Answer::Unconfirmed { answer, unreached } => {
            let mut response = respond(status, *answer)?;
            response.headers_mut().extend(response::unreached(&unreached));
            response
        }
        Answer::Cluster(document) => json(status, &document),
        Answer::Ring(document) => json(status, &document),
        Answer::Located(document) => json(status, &document),
        Answer::Replication(document) => json(status, &document),
        Answer::Overview(document) => json(status, &document),
        Answer::History(view) => json(status, &inspect::history(view)),
        Answer::Events(view) => json(status, &inspect::events(view)),
        Answer::Sizes(document) => json(status, &document),
        Answer::RingPlan(document) => json(status, &document),
        Answer::RingChange(document) => json(status, &document),
        Answer::RingChanges(changes) => json(status, &api::RingChanges { changes }),
        Answer::Bucket(view) => json(status, &buckets::document(&view)),
        Answer::Buckets(view) => json(status, &buckets::list(&view)),
        Answer::Consumer(view) => json(status, &consumers::document(view)),
        Answer::Consumers(views) => {
            let consumers = views.into_iter().map(consumers::document).collect();
            json(status, &api::StoredConsumers { consumers })
        }
        Answer::Link(view) => json(status, &links::document(*view)),
        Answer::Links(views) => {
            let links = views.into_iter().map(links::document).collect();
            json(status, &api::Links { links })
        }
        Answer::Regions(views) => {
            let regions = views.into_iter().map(regions::document).collect();
            json(status, &api::Regions { regions })
        }
        Answer::Traffic(view) => json(status, &regions::traffic(view)),
        _ => return Err(unexpected()),
    })
}
