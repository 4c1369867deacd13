//! Plans the topologies that found groups: for the first strong bucket of a placement, and again after the operator has accepted a loss.

use std::collections::BTreeMap;

use annulus_api as api;
use annulus_coordinator::Failure;
use annulus_ring::{Founder, Founding, Group, NodeId, Placement, Topology};

use super::plan::{describe_plan, plan_change};
use crate::cluster::Cluster;
use crate::control::Control;

/// The topology in which a strong placement has its groups. `None` while a change of the ring is in progress.
pub(super) fn plan_founding(cluster: &Cluster, placement: Placement) -> Result<Option<Topology>, Failure> {
    let topology = &cluster.formed()?.topology;
    if cluster.members_if_all_reachable().is_none() {
        let reason = "the first strong bucket with these copies needs all nodes, and some cannot be reached".to_owned();
        return Err(Failure::NotReady { reason });
    }
    if topology.change().is_some() && !topology.has_taken_effect() {
        return Ok(None);
    }
    let step = 256 / usize::from(cluster.settings().strong_groups.clamp(1, 256));
    let groups = (0..=u8::MAX).step_by(step).map(|index| Group { placement, index });
    let founded = |group| {
        let founders = cluster
            .owners_of_group(group)
            .iter()
            .map(|owner| founder(cluster, *owner))
            .collect();
        (
            group,
            Founding {
                generation: cluster.wall_millis(),
                is_repeated: false,
                founders,
            },
        )
    };
    let groups: BTreeMap<Group, Founding> = groups.map(founded).collect();
    if groups.values().any(|founding| founding.founders.is_empty()) {
        return Err(cluster.no_owners(placement));
    }
    Ok(Some(topology.founding(groups)))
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
        (topology.founding(BTreeMap::new()), view)
    } else {
        plan_change(control, &rest)?
    };
    let closed = control.data.requests.groups.closed_in(cluster, control.store, &next);
    if closed.is_empty() && is_alone {
        let detail = "no keys of strong buckets are known to be closed; if some have no leader, start the nodes that are down, or declare them lost \
                      first, and try again after five seconds";
        return Err(Failure::RingConflict {
            detail: detail.to_owned(),
        });
    }
    if !closed.is_empty() {
        view.warnings.push(format!(
            "{} of the {} groups of strong buckets have lost most of their copies; they go on with what the remaining ones have, so acknowledged writes \
             may be missing, deleted keys may return, and locks may be held twice",
            closed.len(),
            next.groups().len()
        ));
    }
    let again = |(group, node): (Group, NodeId)| {
        let before = next.groups().get(&group).map_or(0, |founding| founding.generation);
        let generation = cluster.wall_millis().max(before + 1);
        (
            group,
            Founding {
                generation,
                is_repeated: true,
                founders: vec![founder(cluster, node)],
            },
        )
    };
    let groups = closed.into_iter().map(again).collect();
    Ok((next.with_groups(groups), view))
}

fn founder(cluster: &Cluster, node: NodeId) -> Founder {
    Founder {
        node,
        incarnation: cluster.latest_incarnation(node),
    }
}
