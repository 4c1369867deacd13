//! Warns of settings that were accepted, but do less than they seem to. An account that may not look at the cluster gets no warning.

use std::collections::BTreeSet;

use annulus_client::{ALL_BUCKETS, Bucket as Declaration, Client, Member, RingChangeStatus};

use crate::absent::PATIENCE;

/// The settings that a link for all buckets does not copy.
const OWN_SETTINGS: [&str; 5] = ["n", "regions", "home", "r", "w"];

/// `changed` names the settings that the command has set or reset.
pub(super) async fn warn_of_settings(client: &Client, declared: &Declaration, changed: &[&str]) {
    let both = async {
        tokio::join!(
            machine_warnings(client, declared, changed),
            standby_warning(client, changed)
        )
    };
    let (machines, standby) = tokio::time::timeout(PATIENCE, both).await.unwrap_or_default();
    for warning in machines.into_iter().flatten().chain(standby) {
        eprintln!("warning: {warning}");
    }
}

pub(super) async fn warn_of_deletion(client: &Client, bucket: &str) {
    let both = async { tokio::join!(standby_link(client), running_change(client)) };
    let (link, change) = tokio::time::timeout(PATIENCE, both).await.unwrap_or_default();
    if let Some(link) = link {
        eprintln!(
            "warning: this cluster is a standby: link {link} declares {bucket} again if its source has declared it; delete it at the source"
        );
    }
    // A bucket that has moved returns to the default shape.
    if let Some(id) = change {
        eprintln!(
            "note: change {id} of the ring is running; before you declare {bucket} with another shape, run `annulus ring changes --wait`"
        );
    }
}

pub(super) async fn running_change(client: &Client) -> Option<String> {
    let mut changes = client.ring_changes().await.ok()?.into_iter();
    Some(changes.find(RingChangeStatus::is_in_progress)?.id)
}

/// The name of the link that makes the whole cluster a standby.
async fn standby_link(client: &Client) -> Option<String> {
    let mut links = client.links().await.ok()?.into_iter();
    Some(links.find(|link| link.standby && link.bucket == ALL_BUCKETS)?.name)
}

async fn machine_warnings(client: &Client, declared: &Declaration, changed: &[&str]) -> Option<Vec<String>> {
    changed.iter().find(|name| ["n", "regions"].contains(name))?;
    let (cluster, ring) = tokio::try_join!(client.cluster(), client.ring()).ok()?;
    let warning = |place: String, regions: &[String], copies: u8| {
        let is_there = |node: &&Member| ring.has(&node.name) && (regions.is_empty() || regions.contains(&node.region));
        let nodes = cluster.nodes.iter().filter(is_there);
        let machines: BTreeSet<&String> = nodes.map(|node| node.machine.as_ref().unwrap_or(&node.name)).collect();
        let machines = match machines.len() {
            count if count >= usize::from(copies) => return None,
            1 => "one machine".to_owned(),
            count => format!("{count} machines"),
        };
        Some(format!(
            "{place} has only {machines} for {copies} copies; add machines, so that each copy is on another one"
        ))
    };
    let in_region =
        |(region, copies): (&String, &u8)| warning(format!("region {region}"), std::slice::from_ref(region), *copies);
    let place = if ring.pin.is_empty() {
        "the cluster"
    } else {
        "the pinned ring"
    };
    Some(match declared.regions.as_ref().filter(|regions| !regions.is_empty()) {
        Some(regions) => regions.iter().filter_map(in_region).collect(),
        None => Vec::from_iter(warning(place.to_owned(), &ring.pin, declared.n?)),
    })
}

async fn standby_warning(client: &Client, changed: &[&str]) -> Option<String> {
    let copied: Vec<&str> = changed
        .iter()
        .copied()
        .filter(|name| !OWN_SETTINGS.contains(name))
        .collect();
    copied.first()?;
    let link = standby_link(client).await?;
    Some(format!(
        "this cluster is a standby: link {link} will undo a change of {}, or fail until its source has it too; make the change at the source",
        copied.join(", ")
    ))
}
