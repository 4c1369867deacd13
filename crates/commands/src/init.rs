//! `annulus init`: forms a cluster of nodes with empty directories.

use std::time::{Duration, Instant};

use super::{failure::Failure, output, target::Target};

const INTERVAL: Duration = Duration::from_millis(250);

#[derive(clap::Args)]
pub(crate) struct Init {
    /// How many nodes form the cluster
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=annulus_membership::MAX_FOUNDERS as i64))]
    nodes: u16,
    /// How long to wait until they run and know each other
    #[arg(long, default_value = "1m", value_name = "TIME", value_parser = humantime::parse_duration)]
    deadline: Duration,
    #[command(flatten)]
    target: Target,
}

impl Init {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let (client, began) = (self.target.client()?, Instant::now());
        let cluster = loop {
            match client.init(self.nodes.into()).await {
                Err(error) if error.is_transient() && began.elapsed() < self.deadline => {
                    tokio::time::sleep(INTERVAL).await
                }
                answer => break answer?,
            }
        };
        if self.target.json {
            return output::json(&cluster);
        }
        let names: Vec<_> = cluster.nodes.iter().map(|node| node.name.as_str()).collect();
        output::line(format!("The cluster is formed. Its nodes: {}", names.join(", ")))
    }
}
