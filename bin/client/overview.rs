//! `annulus overview` and `annulus recording`: what needs attention, and what a node has done last.

use std::io::{self, Write as _};

use annulus_client::{Client, Load};

use super::{
    failure::Failure,
    output,
    table::Table,
    target::{Nodes, Target},
};

#[derive(clap::Args)]
pub(crate) struct Overview {
    #[command(flatten)]
    target: Target,
}

impl Overview {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let overview = self.target.client()?.overview().await?;
        if self.target.json {
            return output::json(&overview);
        }
        for item in &overview.attention {
            output::line(format!("{}: {}\n  {}\n", item.severity, item.what, item.advice))?;
        }
        if overview.attention.is_empty() {
            output::line("Nothing needs attention.\n")?;
        }
        let mut table = Table::new(["NAME", "STATE", "REQUESTS/S", "ERRORS/S", "P50", "P99"]);
        for node in &overview.nodes {
            let load = node.report.as_ref().map(|report| report.load);
            table.row(row(&node.member.name, node.member.state.to_string(), load));
        }
        table.row(row("(all)", String::new(), Some(overview.load)));
        table.print()
    }
}

fn row(name: &str, state: String, load: Option<Load>) -> [String; 6] {
    let millis = |millis: Option<f64>| millis.map(|millis| format!("≈ {millis:.1} ms")).unwrap_or_default();
    let [requests, errors, p50, p99] = match load {
        Some(load) => [
            load.requests_per_second.to_string(),
            load.errors_per_second.to_string(),
            millis(load.p50_ms),
            millis(load.p99_ms),
        ],
        None => ["?"; 4].map(str::to_owned),
    };
    [name.to_owned(), state, requests, errors, p50, p99]
}

#[derive(clap::Args)]
pub(crate) struct Recording {
    #[command(flatten)]
    nodes: Nodes,
}

impl Recording {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let client = self.nodes.client()?;
        let mut result = Ok(());
        for url in client.urls() {
            let address = url.split_once("://").map_or(url, |(_, address)| address);
            let one = Client::builder().attempts(1).build_beside(&client, address)?;
            match one.recording().await {
                Ok(lines) => io::stdout().lock().write_all(&lines)?,
                // The other nodes may know why.
                Err(error) => {
                    eprintln!("annulus: {error}");
                    result = Err(Failure::Reported);
                }
            }
        }
        result
    }
}
