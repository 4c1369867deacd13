//! Renames a region: if a change gives all its nodes one new name, placements, homes and the pin get that name too, and no data moves.

use std::collections::{BTreeMap, BTreeSet};

use annulus_api as api;
use annulus_coordinator::Failure;
use annulus_ring::{Member, Moves, Ring, Topology};
use annulus_sorting::Gather as _;

use crate::control::Control;
use crate::control::ring_change::busy;
use crate::control::ring_change::plan::{apply, describe_plan, invalid, with_absent};

/// Plans a change that renames regions. `None` if it is another kind of change.
pub(super) fn plan_rename(
    control: &Control<'_>,
    topology: &Topology,
    spec: &api::RingChange,
) -> Result<Option<(Topology, api::RingPlan)>, Failure> {
    let ring = topology.ring();
    let mut members = ring.members().to_vec();
    for (name, settings) in &spec.set {
        // Otherwise the node is being added, or its name is wrong.
        if let Some(member) = members.iter_mut().find(|member| member.name.as_str() == name) {
            apply(settings, member)?;
        }
    }
    let names = new_names(ring, &members);
    // Nodes that get the name of another region move there.
    let Some(next) = ring.renamed(&names).filter(|_| !names.is_empty()) else {
        return Ok(None);
    };
    let only_set = api::RingChange {
        set: spec.set.clone(),
        if_epoch: spec.if_epoch,
        ..api::RingChange::default()
    };
    let is_member = |name: &String| members.iter().any(|member| member.name.as_str() == name);
    let does_more = *spec != only_set || next.members() != members || !spec.set.keys().all(is_member);
    let named = names.keys().find(|region| ring.names_region(region));
    let begun = match named {
        Some(region) if does_more => {
            let detail = format!(
                "this renames region {region}, which a bucket or the pin names; rename it first, without any other change"
            );
            return Err(invalid("set", detail));
        }
        None if does_more => return Ok(None),
        Some(_) => topology.rename(&names),
        None => topology.begin(next.clone(), BTreeSet::new(), Moves::default()),
    };
    let begun = begun.ok_or_else(|| busy("a change is in progress"))?;
    let (begun, mut view) = with_absent(
        control.cluster,
        control.catalog,
        begun,
        describe_plan(control.cluster, control.store, topology, &next, Vec::new()),
    );
    for (old, new) in names.iter().filter(|(old, _)| ring.names_region(old)) {
        view.warnings.push(format!(
            "region {old} is renamed to {new}, also in the declarations of buckets and in the pin; programs that declare buckets must use \
             the new name"
        ));
    }
    Ok(Some((begun, view)))
}

/// The regions whose nodes all get the same new name, each with that name. `members` are those of `ring`, in the same order.
fn new_names(ring: &Ring, members: &[Member]) -> BTreeMap<String, String> {
    let mut names = BTreeMap::<&String, BTreeSet<&String>>::new();
    for (old, new) in ring.members().iter().zip(members) {
        names.entry(&old.region).or_default().insert(&new.region);
    }
    let renamed = names.into_iter().filter_map(|(old, new)| {
        let new = new.first().filter(|name| new.len() == 1 && **name != old)?;
        Some((old.clone(), (*new).clone()))
    });
    renamed.gather()
}
