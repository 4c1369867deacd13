//! `annulus repair`: makes all nodes compare and repair their replicas now, and shows the progress.

use std::time::{Duration, Instant};

use annulus_client::{Client, Member, Replication};
use serde::Serialize;

use super::{failure::Failure, output, reach::Reach, table::Table, target::Target};

const INTERVAL: Duration = Duration::from_secs(1);
/// A node that does not answer within this is shown as not answering.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(clap::Args)]
pub(crate) struct Repair {
    /// How long to wait; after that, the nodes continue the repair
    #[arg(long, default_value = "1h", value_name = "TIME", value_parser = humantime::parse_duration)]
    deadline: Duration,
    #[command(flatten)]
    target: Target,
}

#[derive(Serialize)]
struct Line {
    node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    replication: Option<Replication>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl Line {
    /// Whether this node has nothing left to repair.
    fn is_done(&self) -> bool {
        let is_equal = |said: &Replication| said.partitions.iter().all(|lag| lag.ahead == 0 && lag.behind == 0);
        let is_done = |said: &Replication| is_equal(said) && said.partitions_recovering == 0;
        self.replication.as_ref().is_some_and(is_done)
    }
}

impl Repair {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let client = self.target.client()?;
        let seen = client.cluster().await?;
        let (reach, nodes) = (Reach::find(&client, &seen).await, seen.nodes);
        let mut lines = ask_all(&reach, &nodes, true).await;
        let mut shown = String::new();
        let began = Instant::now();
        while began.elapsed() < self.deadline {
            let summary = summary(&lines);
            if !self.target.json && summary != shown {
                output::line(&summary)?;
                shown = summary;
            }
            tokio::time::sleep(INTERVAL).await;
            lines = ask_all(&reach, &nodes, false).await;
            if lines.iter().all(Line::is_done) {
                break;
            }
        }
        if self.target.json {
            output::json(&lines)?
        } else {
            print(&lines)?
        }
        if lines.iter().all(Line::is_done) {
            Ok(())
        } else {
            Err(Failure::new(
                "the repair is not finished, and the nodes continue it. A node that is down delays all nodes that share \
                 partitions with it.",
            ))
        }
    }
}

async fn ask_all(reach: &Reach, nodes: &[Member], repair: bool) -> Vec<Line> {
    let ask = async |node: &Client| {
        if repair {
            node.repair().await
        } else {
            node.replication().await
        }
    };
    let answers = reach
        .ask_each(nodes, PATIENCE, ask, |said: &Replication| &said.node)
        .await;
    let line = |(member, said): (&Member, Result<Replication, String>)| Line {
        node: member.name.clone(),
        error: said.as_ref().err().cloned(),
        replication: said.ok(),
    };
    nodes.iter().zip(answers).map(line).collect()
}

fn summary(lines: &[Line]) -> String {
    let said = || lines.iter().filter_map(|line| line.replication.as_ref());
    let ahead: u64 = said().map(Replication::missing).sum();
    let recovering: u64 = said().map(|said| said.partitions_recovering).sum();
    let silent = lines.iter().filter(|line| line.replication.is_none()).count();
    format!("{ahead} writes missing on some owner, {recovering} partitions recovering, {silent} nodes not answering")
}

fn print(lines: &[Line]) -> Result<(), Failure> {
    let mut table = Table::new(["NODE", "MISSING", "RECOVERING", "LOG ENTRIES", "OLDEST"]);
    for line in lines {
        let row = match &line.replication {
            Some(said) => [
                said.missing().to_string(),
                said.partitions_recovering.to_string(),
                said.log_entries.to_string(),
                oldest(said),
            ],
            None => ["?".to_owned(), "?".to_owned(), "?".to_owned(), "?".to_owned()],
        };
        let [missing, recovering, entries, oldest] = row;
        table.row([line.node.clone(), missing, recovering, entries, oldest]);
    }
    table.print()?;
    for line in lines {
        if let Some(error) = &line.error {
            output::line(format!("\n{} does not answer: {error}", line.node))?;
        }
    }
    Ok(())
}

/// The age of the oldest log entry that some owner still needs.
fn oldest(said: &Replication) -> String {
    let oldest = said.partitions.iter().map(|lag| lag.log_age_seconds).max();
    oldest.map_or("-".to_owned(), |seconds| format!("{seconds} s"))
}
