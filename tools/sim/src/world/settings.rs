//! The settings of a simulated node.

use std::time::Duration;

use annulus_node::Settings;
use annulus_ring::{MachineName, NodeName, Partitions};

use super::{EXPIRY_MARGIN, HINT_LIFETIME, SCRUB_INTERVAL, SHORT_SESSION_BYTES};
use crate::plan::{Plan, regions};

pub(super) fn of_node(plan: &Plan, index: usize, partitions: Partitions) -> Settings {
    let join: Vec<String> = (1..=plan.nodes).map(|number| format!("n{number}:7")).collect();
    let number = index + 1;
    let name = NodeName::parse(&format!("n{number}")).expect("a valid name");
    let mut settings = Settings::new(name, format!("n{number}:8"), format!("n{number}:7"));
    settings.join.clone_from(&join);
    settings.bootstrap_expect = (index < plan.nodes && !plan.has_init).then_some(plan.nodes);
    settings.partitions = partitions;
    settings.replicas = plan.replicas;
    if let Some(regions) = &plan.regions {
        settings.region = regions::name(regions.region_of(index));
    }
    settings.zone = format!("z{}", index % plan.zones);
    let machine = format!("m{}-{}", index % plan.zones, index / plan.zones / 2);
    settings.machine = MachineName::parse(&machine).ok().filter(|_| plan.has_machines);
    if plan.has_quiet_nodes {
        settings.watches = 1;
    }
    settings.max_tasks = plan.max_tasks;
    settings.hint_bytes_per_peer = plan.hint_bytes;
    settings.history_bytes = plan.history_bytes;
    settings.expiry_margin = EXPIRY_MARGIN;
    // In half of the runs, sessions remember only a few partitions.
    if plan.seed.is_multiple_of(2) {
        settings.session_bytes = SHORT_SESSION_BYTES;
    }
    settings.hint_lifetime = HINT_LIFETIME;
    settings.slow_request = Some(Duration::from_millis(500));
    settings.scrub_interval = SCRUB_INTERVAL;
    // Partitions should come back while their former records are still being deleted.
    settings.discard_bytes = 1;
    (settings.split_bytes, settings.always_moves) = (1, !plan.movable().is_empty());
    settings.own_groups = if plan.gives_own_groups() {
        settings.own_groups
    } else {
        0
    };
    settings.discard_pause = discard_pause(plan);
    if let Some(strong) = &plan.strong {
        settings.strong_groups = strong.groups;
    }
    settings
}

/// The pause after each deleted record. Each call to a strong bucket can leave one, and all pauses must fit into the time for convergence.
fn discard_pause(plan: &Plan) -> Duration {
    let records = plan.strong.as_ref().map_or(0, |strong| strong.calls.len());
    Duration::from_millis((120_000 / records.max(1) as u64).min(200))
}
