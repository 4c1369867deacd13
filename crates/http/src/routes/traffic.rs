//! Reports what the clients of this node have read and written.

use std::rc::Rc;

use annulus_coordinator::{Answer, Request, Traffic, TrafficView};
use http::{StatusCode, request::Parts};
use serde::Serialize;

use super::unexpected;
use crate::{
    parameters,
    problem::Handled,
    response,
    state::{Connection, Service},
};

/// The answer to `GET /v1/traffic`.
#[derive(Serialize)]
struct Report {
    node: String,
    region: String,
    /// `None` if the node does not count.
    since: Option<String>,
    counted_seconds: f64,
    buckets: Vec<Line>,
}

#[derive(Serialize)]
struct Line {
    bucket: String,
    #[serde(flatten)]
    traffic: Traffic,
}

impl From<TrafficView> for Report {
    fn from(view: TrafficView) -> Report {
        let buckets = view.buckets.into_iter().map(|(bucket, traffic)| Line {
            bucket: bucket.as_str().to_owned(),
            traffic,
        });
        Report {
            node: view.node,
            region: view.region,
            since: view.since.map(|(time, _)| response::time(time)),
            counted_seconds: view.since.map_or(0.0, |(_, passed)| passed.as_millis() as f64 / 1000.0),
            buckets: buckets.collect(),
        }
    }
}

pub(crate) async fn all<S: Service>(connection: &Rc<Connection<S>>, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    match connection.ask(Request::Traffic).await? {
        Answer::Traffic(view) => Ok(response::json(StatusCode::OK, &Report::from(view))),
        _ => Err(unexpected()),
    }
}
