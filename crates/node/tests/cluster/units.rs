//! Compiles the modules of the node that have unit tests into this program, so that the library is not built a second time.
//!
//! Such a module must not use the rest of the node. Put what needs `Cluster` or `Store` into its parent. `cargo xtask tidy` finds a module that is
//! missing here.
#![allow(dead_code, unreachable_pub, reason = "the rest of the node uses these items")]

#[path = "../../src/data/replication/catch_up/slices.rs"]
mod catch_up_slices;
#[path = "../../src/data/replication/catch_up/wants.rs"]
mod catch_up_wants;
#[path = "../../src/cluster/time/clocks.rs"]
mod clocks;
#[path = "../../src/data/strong/closed/remains.rs"]
mod closed_remains;
#[path = "../../src/control/inspect/copies/joined.rs"]
mod copies_joined;
#[path = "../../src/data/replication/catch_up/cross_region/window.rs"]
mod cross_region_window;
#[path = "../../src/data/store/durable/batches.rs"]
mod durable_batches;
#[path = "../../src/data/store/heard/count.rs"]
mod heard_count;
#[path = "../../src/control/inspect/history.rs"]
mod inspect_history;
#[path = "../../src/cluster/time/jumps.rs"]
mod jumps;
#[path = "../../src/catalog/origins/names.rs"]
mod origins_names;
#[path = "../../src/outbox/recorder/ring.rs"]
mod recorder_ring;
#[path = "../../src/data/replication/pace.rs"]
mod replication_pace;
#[path = "../../src/data/request/recent.rs"]
mod request_recent;
#[path = "../../src/requester.rs"]
pub(crate) mod requester;
#[path = "../../src/control/links/runner/check.rs"]
mod runner_check;
#[path = "../../src/data/replication/scrub/rate.rs"]
mod scrub_rate;
#[path = "../../src/data/strong/lifetime.rs"]
mod strong_lifetime;
#[path = "../../src/data/request/traffic/counts.rs"]
mod traffic_counts;
#[path = "../../src/data/store/witness/reports.rs"]
mod witness_reports;
#[path = "../../src/wording.rs"]
mod wording;

pub(crate) mod io {
    pub(crate) use annulus_node::ClientId;
}

pub(crate) mod settings {
    pub(crate) use annulus_node::Now;
}
