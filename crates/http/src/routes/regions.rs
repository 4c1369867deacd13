//! The documents about regions and their traffic.

use annulus_api as api;
use annulus_coordinator::{RegionView, TrafficView};

use crate::response::{self, seconds};

pub(super) fn document(view: RegionView) -> api::Region {
    api::Region {
        name: view.name,
        nodes: view.nodes,
        state: view
            .away_since_ms
            .map_or(api::RegionState::Reachable, |_| api::RegionState::Away),
        away_since: view.away_since_ms.map(response::time),
        behind_seconds: seconds(view.behind),
        behind_bytes: view.behind_bytes,
        round_trip_ms: view.round_trip.map(|time| time.as_micros() as f64 / 1000.0),
    }
}

pub(super) fn traffic(view: TrafficView) -> api::Traffic {
    let buckets = view.buckets.into_iter().map(|(bucket, traffic)| api::BucketTraffic {
        bucket: bucket.as_str().to_owned(),
        reads: traffic.reads,
        writes: traffic.writes,
        read_bytes: traffic.read_bytes,
        written_bytes: traffic.written_bytes,
    });
    api::Traffic {
        node: view.node,
        region: view.region,
        since: view.since.map(|(time, _)| response::time(time)),
        counted_seconds: view.since.map_or(0.0, |(_, passed)| seconds(passed)),
        buckets: buckets.collect(),
    }
}
