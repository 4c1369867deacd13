//! Says in words what a decision changes, for `annulus events`.

use std::collections::BTreeSet;

use annulus_coordinator::{BucketConfig, LinkRole};
use annulus_protocol::{LinkRecord, wire_struct};
use annulus_ring::{Bucket, Member, Placement, Ring, RingChange, Topology};

use crate::{Metadata, Record, Table, Update};

/// Something that a decision has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// A fixed name, such as `node-added`.
    pub kind: String,
    /// The nodes that it is about.
    pub nodes: Vec<String>,
    /// What has happened.
    pub what: String,
}

wire_struct!(Event { kind, nodes, what });

fn event(kind: &str, nodes: Vec<String>, what: String) -> Event {
    let kind = kind.to_owned();
    Event { kind, nodes, what }
}

pub(crate) fn of(before: &Metadata, updates: &[Update]) -> Vec<Event> {
    let mut events = Vec::new();
    for update in updates {
        match update {
            Update::Ring(next) => events.extend(before.ring().into_iter().flat_map(|ring| of_ring(before, ring, next))),
            Update::Bucket(record) => {
                let verb = verb(before.buckets(), record, ["declared", "changed", "deleted"]);
                let is_strong = |config: &BucketConfig| config.placement.is_strong();
                let was_strong = before.buckets().config(&record.bucket).map(is_strong);
                let kind = match was_strong.zip(record.config.as_ref().map(is_strong)) {
                    Some((false, true)) => ", and is strong now",
                    Some((true, false)) => ", and is eventual now",
                    _ => "",
                };
                let what = format!("Bucket {} was {verb}{kind}.", record.bucket);
                events.push(event(&format!("bucket-{verb}"), Vec::new(), what));
            }
            Update::Account(record) => {
                let verb = verb(before.accounts(), record, ["added", "changed", "removed"]);
                let what = format!("Account {} was {verb}.", record.name);
                events.push(event(&format!("account-{verb}"), Vec::new(), what));
            }
            Update::Link(record) => events.push(of_link(before, record)),
            Update::Refill(nodes) => {
                let members = nodes.iter().filter_map(|node| before.ring()?.member(*node));
                let names: Vec<String> = members.map(|member| member.name.to_string()).collect();
                let what = format!(
                    "A loss was accepted. Writes and decisions that only the earlier directories of {} had are missing.",
                    some_of(&names)
                );
                events.push(event("loss-accepted", names, what));
            }
            Update::Seal(_) | Update::Unseal(_) => {}
        }
    }
    events
}

pub(crate) fn of_formation(first: &Topology) -> Event {
    let names: Vec<String> = first
        .ring()
        .members()
        .iter()
        .map(|member| member.name.to_string())
        .collect();
    event(
        "ring-known",
        Vec::new(),
        format!("The cluster was formed of {}.", some_of(&names)),
    )
}

pub(crate) fn of_generation(before: &Metadata) -> Event {
    let why = if before.lineage().is_imported() {
        "it was upgraded"
    } else {
        "most of its voters were lost or restored"
    };
    let what = format!("The cluster has begun a new generation, because {why}.");
    event("generation-begun", Vec::new(), what)
}

fn verb<R: Record>(table: &Table<R>, record: &R, [added, changed, removed]: [&'static str; 3]) -> &'static str {
    if record.is_removed() {
        removed
    } else if table.get(record.name()).is_none_or(R::is_removed) {
        added
    } else {
        changed
    }
}

fn of_link(before: &Metadata, record: &LinkRecord) -> Event {
    let role = |record: &LinkRecord| record.link.as_ref().map(|link| link.role);
    let (kind, what) = match role(record) {
        None => ("link-removed", "was removed"),
        now if now == before.links().get(&record.name).and_then(role) => ("link-changed", "was changed"),
        Some(LinkRole::Promoted) => ("link-promoted", "was promoted, so its buckets take writes"),
        Some(LinkRole::Standby) => ("link-standby", "has made its buckets a standby, so they take no writes"),
        Some(LinkRole::Active) => ("link-active", "follows its source, and its buckets take writes"),
    };
    event(kind, Vec::new(), format!("Link {} {what}.", record.name))
}

fn of_ring(metadata: &Metadata, before: &Topology, next: &Topology) -> Vec<Event> {
    let (was, is) = (before.change(), next.change());
    let mut events = Vec::new();
    let goes_on = was.zip(is).filter(|(was, is)| was.id == is.id);
    let mut lost = is.map(|change| change.lost.clone()).unwrap_or_default();
    lost.retain(|node| !before.is_lost(*node));
    for member in lost.into_iter().filter_map(|node| before.member(node)) {
        let name = member.name.to_string();
        events.push(event(
            "node-lost",
            vec![name.clone()],
            format!("{name} was declared lost."),
        ));
    }
    events.extend(of_accepted_loss(metadata, before, next));
    if goes_on.is_some() {
        return events;
    }
    if let Some(change) = was.filter(|_| !before.has_taken_effect()) {
        let summary = summary(metadata, before, change);
        let is_cancelled = next.past().last().is_some_and(|past| past.is_cancelled);
        let (kind, end) = if is_cancelled {
            ("ring-change-cancelled", "was cancelled")
        } else {
            for (kind, verb, names) in [
                ("node-added", "added", only_in(&change.next, before.old_ring())),
                ("node-removed", "removed", only_in(before.old_ring(), &change.next)),
            ] {
                let each = names.into_iter();
                events.extend(each.map(|name| event(kind, vec![name.clone()], format!("{name} was {verb}."))));
            }
            ("ring-change-finished", "has finished")
        };
        events.insert(0, event(kind, Vec::new(), format!("{summary} {end}.")));
    }
    if let Some(change) = is.filter(|_| !next.has_taken_effect()) {
        let what = format!(
            "{} has begun. Copies to move: {}.",
            summary(metadata, next, change),
            change.moves.copies
        );
        events.push(event("ring-change-begun", Vec::new(), what));
    } else {
        for (old, new) in renamed_regions(before, next) {
            let what = format!("Region {old} was renamed to {new}.");
            events.push(event("region-renamed", Vec::new(), what));
        }
    }
    events
}

fn of_accepted_loss(metadata: &Metadata, before: &Topology, next: &Topology) -> Option<Event> {
    let groups = next.groups().iter();
    let again = groups.filter(|(group, founding)| founding.is_repeated && before.groups().get(group) != Some(founding));
    let placements: BTreeSet<Placement> = again.map(|(group, _)| group.placement).collect();
    let buckets = metadata
        .buckets()
        .declared()
        .filter(|(_, config)| placements.contains(&config.placement));
    let names: Vec<String> = buckets.map(|(bucket, _)| bucket.to_string()).collect();
    let what = format!(
        "A loss was accepted. These strong buckets may lack acknowledged writes: {}.",
        some_of(&names)
    );
    (!names.is_empty()).then(|| event("loss-accepted", Vec::new(), what))
}

fn renamed_regions<'a>(before: &'a Topology, next: &'a Topology) -> BTreeSet<(&'a str, &'a str)> {
    let members = before.ring().members().iter().filter(|_| next.has_taken_effect());
    let regions = members.filter_map(|member| Some((member.region.as_str(), next.region_of(member.id())?)));
    regions.filter(|(old, new)| old != new).collect()
}

/// Such as "Change 5 (add n4; remove n1)".
fn summary(metadata: &Metadata, topology: &Topology, change: &RingChange) -> String {
    let (old, new) = (topology.old_ring(), &change.next);
    let is_set = |member: &&Member| old.member(member.id()).is_some_and(|before| before != *member);
    let set = new
        .members()
        .iter()
        .filter(is_set)
        .map(|member| member.name.to_string());
    let split_off = new
        .layout()
        .branches()
        .flat_map(|branch| new.layout().buckets_in(branch));
    let declared = metadata.buckets().declared().map(|(bucket, _)| bucket);
    let moves = |bucket: &&Bucket| {
        let declared = metadata.buckets().config(bucket).map(|config| config.placement);
        let [old, new] =
            [old, new].map(|ring| ring.shape_of_bucket(bucket, declared.unwrap_or(ring.usual_placement())));
        old != new
    };
    let moved: BTreeSet<String> = declared.chain(split_off).filter(moves).map(Bucket::to_string).collect();
    let count = new.partitions().count();
    let pin = new
        .pin()
        .regions()
        .filter(|_| old.pin() != new.pin())
        .map(str::to_owned);
    let lists: [(&str, Vec<String>); 6] = [
        ("add", only_in(new, old)),
        ("remove", only_in(old, new)),
        ("set", set.collect()),
        ("move bucket", moved.into_iter().collect()),
        ("pin to", pin.collect()),
        (
            "grow to",
            Vec::from_iter((count != change.partitions_before.count()).then(|| format!("{count} partitions"))),
        ),
    ];
    let named = lists.into_iter().filter(|(_, names)| !names.is_empty());
    let mut steps: Vec<String> = named
        .map(|(verb, names)| format!("{verb} {}", some_of(&names)))
        .collect();
    steps.extend((new.pin().is_empty() && !old.pin().is_empty()).then(|| "unpin".to_owned()));
    if steps.is_empty() {
        steps.push("prepare a placement".to_owned());
    }
    format!("Change {} ({})", change.id, steps.join("; "))
}

/// Events are stored, so a long list is cut short.
fn some_of(names: &[String]) -> String {
    match names.split_at_checked(8) {
        Some((first, rest @ [_, ..])) => format!("{} and {} more", first.join(", "), rest.len()),
        _ => names.join(", "),
    }
}

fn only_in(ring: &Ring, other: &Ring) -> Vec<String> {
    let members = ring
        .members()
        .iter()
        .filter(|member| other.member(member.id()).is_none());
    members.map(|member| member.name.to_string()).collect()
}
