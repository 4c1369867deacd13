//! Reports how far other regions are behind the region of this node.

use std::rc::Rc;

use annulus_coordinator::{Answer, RegionView, Request};
use http::{StatusCode, request::Parts};
use serde::Serialize;

use super::unexpected;
use crate::{
    parameters,
    problem::Handled,
    response,
    state::{Connection, Service},
};

/// The answer to `GET /v1/regions`.
#[derive(Serialize)]
struct Regions {
    regions: Vec<Region>,
}

#[derive(Serialize)]
struct Region {
    region: String,
    nodes: Vec<String>,
    state: &'static str,
    away_since: Option<String>,
    behind_seconds: f64,
    behind_bytes: u64,
    round_trip_ms: Option<f64>,
}

impl From<RegionView> for Region {
    fn from(view: RegionView) -> Region {
        Region {
            region: view.name,
            nodes: view.nodes,
            state: if view.away_since_ms.is_some() {
                "away"
            } else {
                "reachable"
            },
            away_since: view.away_since_ms.map(response::time),
            behind_seconds: view.behind.as_millis() as f64 / 1000.0,
            behind_bytes: view.behind_bytes,
            round_trip_ms: view.round_trip.map(|time| time.as_micros() as f64 / 1000.0),
        }
    }
}

pub(crate) async fn all<S: Service>(connection: &Rc<Connection<S>>, head: Parts) -> Handled {
    parameters::none(head.uri.query())?;
    match connection.ask(Request::Regions).await? {
        Answer::Regions(views) => {
            let regions = views.into_iter().map(Region::from).collect();
            Ok(response::json(StatusCode::OK, &Regions { regions }))
        }
        _ => Err(unexpected()),
    }
}
