//! Plans the topologies that found groups: for the first strong bucket of a placement, and again after the operator has accepted a loss.

use std::collections::{BTreeMap, BTreeSet};

use annulus_api as api;
use annulus_coordinator::Failure;
use annulus_ring::{Founder, Founding, Group, NodeId, Placement, Topology};
use annulus_sorting::Gather as _;

use super::plan::{describe_plan, plan_with_any_members};
use crate::cluster::Cluster;
use crate::cluster::empty::why_not_refilled;
use crate::control::Control;

/// `next` with the groups of a strong placement.
pub(super) fn with_new_groups(cluster: &Cluster, next: Topology, placement: Placement) -> Result<Topology, Failure> {
    debug_assert!(
        !next.is_founded(placement) && placement.is_strong(),
        "a group has one history"
    );
    let step = 256 / usize::from(cluster.settings().strong_groups.clamp(1, 256));
    let groups = (0..=u8::MAX).step_by(step).map(|index| Group { placement, index });
    let founded = |group: Group| {
        let owners = next.preference_list(group.partition(next.ring().partitions())).owners;
        let founding = Founding {
            generation: cluster.wall_millis(),
            is_repeated: false,
            founders: owners.iter().map(|owner| founder(cluster, *owner)).collect(),
        };
        (group, founding)
    };
    let groups: BTreeMap<Group, Founding> = groups.map(founded).gather();
    if groups.values().any(|founding| founding.founders.is_empty()) {
        return Err(cluster.ring.no_owners(placement));
    }
    Ok(next.with_groups(groups))
}

/// Plans a request with `accept_loss`: the recovery that it asks for, if any, in which all closed groups are founded again.
pub(super) fn plan_accepting_loss(
    control: &Control<'_>,
    spec: &api::RingChange,
) -> Result<(Topology, api::RingPlan), Failure> {
    let cluster = &*control.cluster;
    let topology = &cluster.formed()?.topology;
    let rest = api::RingChange {
        accept_loss: false,
        ..spec.clone()
    };
    let is_alone = rest
        == api::RingChange {
            recover: spec.recover,
            if_epoch: spec.if_epoch,
            ..api::RingChange::default()
        };
    let (next, mut view) = if is_alone {
        let view = describe_plan(cluster, control.store, topology, topology.ring(), Vec::new());
        (topology.next_epoch(), view)
    } else {
        plan_with_any_members(control, &rest)?
    };
    let closed = control.data.requests.groups.closed_in(cluster, control.store, &next);
    let not_refilled = why_not_refilled(cluster);
    if closed.is_empty() && not_refilled.is_none() && is_alone {
        let detail = "no keys are known to have lost most of their copies; if some have no leader, start the nodes that are down, or name those that are \
                      lost for good, and try again after five seconds";
        return Err(Failure::RingConflict {
            detail: detail.to_owned(),
        });
    }
    view.warnings.extend(not_refilled.map(|why| {
        format!("{why}; they are refilled from the other owners, so acknowledged writes may be missing, and deleted keys may return; \
             the last changes of buckets, accounts and links may be undone, also the removal of an account")
    }));
    if !closed.is_empty() {
        view.warnings.push(format!(
            "{} of the {} groups of strong buckets are closed; they go on with what their remaining copies have, so acknowledged writes \
             may be missing, deleted keys may return, and locks may be held twice",
            closed.len(),
            next.groups().len()
        ));
    }
    Ok((founded_again(cluster, next, closed), view))
}

/// The topology in which the closed groups of a placement begin again, if it has any, and no bucket could lose keys by that.
pub(super) fn plan_reuse(control: &Control<'_>, placement: Placement) -> Option<Topology> {
    let cluster = &*control.cluster;
    let topology = cluster.topology().filter(|_| is_unused(control, placement))?;
    let mut closed = control.data.requests.groups.closed_in(cluster, control.store, topology);
    closed.retain(|group, _| group.placement == placement);
    (!closed.is_empty()).then(|| founded_again(cluster, topology.next_epoch(), closed))
}

/// Ends the groups that have neither a bucket nor an owner. If they got owners again, they would count as closed.
pub(super) fn without_abandoned_groups(control: &Control<'_>, next: Topology) -> Topology {
    let cluster = &*control.cluster;
    let Some(topology) = cluster.topology() else {
        return next;
    };
    let is_held = |group: Group| {
        !topology
            .holders(group.partition(topology.ring().partitions()))
            .is_empty()
    };
    let placements: BTreeSet<Placement> = topology.groups().keys().map(|group| group.placement).gather();
    let is_abandoned =
        |placement: &Placement| !topology.groups_of(*placement).any(is_held) && is_unused(control, *placement);
    let abandoned: Vec<Placement> = placements.into_iter().filter(is_abandoned).collect();
    next.without_groups(|placement| abandoned.contains(&placement))
}

fn is_unused(control: &Control<'_>, placement: Placement) -> bool {
    let mut declared = control.catalog.buckets().declared();
    declared.all(|(_, config)| config.placement != placement)
}

/// Each of these groups goes on from its copy at the given node.
fn founded_again(cluster: &Cluster, next: Topology, closed: BTreeMap<Group, NodeId>) -> Topology {
    let again = |(group, node): (Group, NodeId)| {
        debug_assert!(!next.is_lost(node), "a group goes on from a copy that remains");
        let before = next.groups().get(&group).map_or(0, |founding| founding.generation);
        let founding = Founding {
            generation: cluster.wall_millis().max(before + 1),
            is_repeated: true,
            founders: vec![founder(cluster, node)],
        };
        (group, founding)
    };
    let groups = closed.into_iter().map(again).gather();
    next.with_groups(groups)
}

fn founder(cluster: &Cluster, node: NodeId) -> Founder {
    Founder {
        node,
        incarnation: cluster.latest_incarnation(node),
    }
}
