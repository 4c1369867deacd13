//! `annulus regions`: shows how far each region is behind.

use std::time::Duration;

use annulus_client::{Client, Cluster, Error, Region};
use serde::Serialize;

use super::{absent, failure::Failure, output, table::Table, target::Target};

/// The same document as that of `GET /v1/regions`.
#[derive(Serialize)]
struct Document {
    regions: Vec<Region>,
}

pub(crate) async fn show(target: &Target) -> Result<(), Failure> {
    let client = target.client()?;
    let cluster = client.cluster().await?;
    let regions = seen_by(&cluster, &client).await?;
    if target.json {
        return output::json(&Document { regions });
    }
    let mut table = Table::new(["REGION", "NODES", "STATE", "BEHIND", "MISSING"]);
    for region in &regions {
        let (behind, missing) = lag(region).unwrap_or(("0 s".to_owned(), "0 B".to_owned()));
        table.row([
            region.name.clone(),
            region.nodes.join(", "),
            state(region),
            behind,
            missing,
        ]);
    }
    output::line(format!("{}\n", viewpoint(&cluster, &regions)))?;
    table.print()
}

/// Asks the node that has described the cluster. If its address cannot be used from here, asks any node.
pub(super) async fn seen_by(cluster: &Cluster, client: &Client) -> Result<Vec<Region>, Error> {
    let member = cluster.nodes.iter().find(|member| member.name == cluster.node);
    if let Some(Ok(same)) = member.map(|member| absent::one_attempt(client, &member.http))
        && let Ok(regions) = same.regions().await
    {
        return Ok(regions);
    }
    client.regions().await
}

/// Whose writes the others are compared with.
fn viewpoint(cluster: &Cluster, regions: &[Region]) -> String {
    let own = regions.iter().find(|region| region.nodes.contains(&cluster.node));
    match own.map(|region| region.name.as_str()) {
        None | Some("") => format!("as {} sees it", cluster.node),
        Some(own) => format!("compared with {own}, as {} sees it", cluster.node),
    }
}

pub(super) fn state(region: &Region) -> String {
    match &region.away_since {
        Some(since) => format!("away since {since}"),
        None => "reachable".to_owned(),
    }
}

/// For how long a region lacks writes, and their size. `None` if it lacks none.
pub(super) fn lag(region: &Region) -> Option<(String, String)> {
    let is_behind = region.behind_seconds > 0.0 || region.behind_bytes > 0;
    is_behind.then(|| (age(region.behind_seconds), output::bytes(region.behind_bytes)))
}

/// With one decimal below ten seconds, where it matters.
fn age(seconds: f64) -> String {
    if seconds < 10.0 {
        format!("{seconds:.1} s")
    } else {
        humantime::format_duration(Duration::from_secs(seconds as u64)).to_string()
    }
}

#[cfg(test)]
mod tests {
    use annulus_client::RegionState;

    use super::*;

    #[test]
    fn ages_are_readable() {
        let region = |behind_seconds, behind_bytes| Region {
            name: "us".into(),
            nodes: Vec::new(),
            state: RegionState::Reachable,
            away_since: None,
            behind_seconds,
            behind_bytes,
            round_trip_ms: None,
        };
        let shown = |seconds, bytes| lag(&region(seconds, bytes)).map(|(age, size)| format!("{age}, {size}"));
        assert_eq!(shown(0.0, 0), None);
        assert_eq!(shown(0.25, 1234).as_deref(), Some("0.2 s, 1.21 KiB"));
        assert_eq!(shown(3725.9, 10).as_deref(), Some("1h 2m 5s, 10 B"));
    }
}
