//! Warns of settings that were accepted, but do less than they seem to. An account that may not look at the cluster gets no warning.

use std::collections::BTreeSet;

use annulus_client::{ALL_BUCKETS, Bucket as Declaration, Client, Error, Member};

/// `given` has only the settings that the command has named.
pub(super) async fn warn_of_settings(client: &Client, given: &Declaration) {
    let copies = missing_machines(client, given).await.unwrap_or_default();
    let copied = copied_settings(client, given).await.unwrap_or_default();
    for warning in copies.into_iter().chain(copied) {
        eprintln!("warning: {warning}");
    }
}

async fn missing_machines(client: &Client, given: &Declaration) -> Result<Vec<String>, Error> {
    let wanted: Vec<(Option<&String>, u8)> = match (&given.regions, given.n) {
        (Some(regions), _) => regions.iter().map(|(region, copies)| (Some(region), *copies)).collect(),
        (None, Some(n)) => vec![(None, n)],
        (None, None) => return Ok(Vec::new()),
    };
    let (nodes, ring) = (client.cluster().await?.nodes, client.ring().await?);
    let warning = |(region, copies): (Option<&String>, u8)| {
        let is_there = |node: &&Member| ring.has(&node.name) && region.is_none_or(|region| node.region == *region);
        let machines = nodes.iter().filter(is_there);
        let machines: BTreeSet<&String> = machines
            .map(|node| node.machine.as_ref().unwrap_or(&node.name))
            .collect();
        let place = region.map_or("the cluster".to_owned(), |region| format!("region {region}"));
        let have = match machines.len() {
            count if count >= usize::from(copies) => return None,
            1 => "one machine".to_owned(),
            count => format!("{count} machines"),
        };
        Some(format!(
            "{place} has only {have} for {copies} copies; each copy needs its own machine to protect the data"
        ))
    };
    Ok(wanted.into_iter().filter_map(warning).collect())
}

async fn copied_settings(client: &Client, given: &Declaration) -> Result<Option<String>, Error> {
    let copied = [
        ("consistency", given.consistency.is_some()),
        ("sloppy", given.sloppy.is_some()),
        ("durability", given.durability.is_some()),
        ("conflicts", given.conflicts.is_some()),
        ("ttl", given.ttl.is_some()),
        ("max-siblings", given.max_siblings.is_some()),
    ];
    let named: Vec<&str> = copied.into_iter().filter_map(|(name, is)| is.then_some(name)).collect();
    if named.is_empty() {
        return Ok(None);
    }
    let mut links = client.links().await?.into_iter();
    let link = links.find(|link| link.standby && link.bucket == ALL_BUCKETS);
    Ok(link.map(|link| {
        let (link, named) = (link.name, named.join(", "));
        format!("this cluster is a standby, and link {link} copies {named} from its source; make the change there")
    }))
}
