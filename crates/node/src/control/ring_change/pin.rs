//! Decides which regions store the buckets without `regions` after a change, and checks that these regions have enough nodes.

use std::collections::BTreeSet;

use annulus_coordinator::Failure;
use annulus_ring::{Member, NodeId, Pin, Ring};
use annulus_sorting::Gather as _;

use crate::control::ring_change::plan::invalid;

/// The pin of the next ring, which has these members. `asked` is the pin that the client wants.
///
/// # Errors
/// If keys would have fewer copies than the nodes that are not lost have now.
pub(super) fn next_pin(
    ring: &Ring,
    asked: Option<&[String]>,
    members: &[Member],
    lost: &BTreeSet<NodeId>,
) -> Result<Pin, Failure> {
    let wanted = asked.map_or_else(
        || ring.pin().clone(),
        |asked| Pin::new(asked.iter().map(String::as_str)),
    );
    let is_missing = |region: &&str| members.iter().all(|member| member.region != *region);
    if let Some(region) = wanted.regions().find(is_missing).filter(|_| asked.is_some()) {
        let known = listed(regions_of(members));
        let detail = format!("no node of the ring would be in region {region:?}; the regions are {known}");
        return Err(invalid("pin", detail));
    }
    // Lost nodes have no copies any more, so removing them makes nothing worse.
    let has_copies = |member: &&Member| ring.pin().allows(member) && !lost.contains(&member.id());
    let required = ring.members().iter().filter(has_copies).count();
    let required = required.min(usize::from(ring.replicas()));
    let nodes = members.iter().filter(|member| wanted.allows(member)).count();
    if nodes >= required && !members.is_empty() {
        return Ok(wanted.among(members));
    }
    let pinned = listed(wanted.regions());
    let (parameter, detail) = if wanted.is_empty() {
        let advice = "add other nodes first, or replace a node instead";
        (
            "remove",
            format!("{nodes} nodes would remain, but each key has {required} copies; {advice}"),
        )
    } else if asked.is_some() {
        let advice = "add nodes there first, or name more regions";
        (
            "pin",
            format!("each key has {required} copies, but {pinned} would have room for only {nodes}; {advice}"),
        )
    } else {
        let advice = "add other nodes there first, or change the pin";
        (
            "remove",
            format!(
                "the ring is pinned to {pinned}, where {nodes} nodes would remain, but each key has {required} copies; {advice}"
            ),
        )
    };
    Err(invalid(parameter, detail))
}

/// What an operator should know about the buckets without `regions`. `asked` is the pin that the client wants.
pub(super) fn warnings(ring: &Ring, next: &Ring, asked: Option<&[String]>) -> Vec<String> {
    let mut warnings = Vec::new();
    if next.copies() < ring.copies() {
        let (copies, replicas) = (next.copies(), ring.replicas());
        let place = if next.pin().is_empty() {
            String::new()
        } else {
            format!(" in {}", listed(next.pin().regions()))
        };
        warnings.push(format!(
            "each key will have only {copies} of {replicas} copies until you add nodes{place}"
        ));
    }
    if asked.is_none() && next.pin() != ring.pin() {
        let dropped = ring
            .pin()
            .regions()
            .filter(|region| next.pin().regions().all(|kept| kept != *region));
        warnings.push(format!(
            "the ring is no longer pinned to {}, because no node remains there",
            listed(dropped)
        ));
    }
    let (before, after) = (regions_of(ring.members()), regions_of(next.members()));
    let (old, new): (Vec<&str>, Vec<&str>) = after.iter().partition(|region| before.contains(*region));
    if next.pin().is_empty() && !old.is_empty() && !new.is_empty() {
        warnings.push(format!(
            "buckets without `regions` get copies in {}, so their requests may wait for nodes there, and fail while these are away; to keep \
             them where they are, add the nodes with `--pin {}`, or run `annulus ring pin {}` first",
            listed(new),
            old.join(","),
            old.join(" "),
        ));
    }
    warnings
}

fn regions_of(members: &[Member]) -> BTreeSet<&str> {
    members.iter().map(|member| member.region.as_str()).gather()
}

fn listed<'a>(regions: impl IntoIterator<Item = &'a str>) -> String {
    regions.into_iter().collect::<Vec<_>>().join(", ")
}
