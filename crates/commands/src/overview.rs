//! `annulus overview`, `history`, `events` and `recording`: what needs attention, and what has happened lately.

use std::io::{self, Write as _};

use annulus_client::{Availability, Client, Load};

use super::{
    failure::Failure,
    output,
    table::Table,
    target::{Nodes, Target},
};

pub(crate) async fn show(target: &Target) -> Result<(), Failure> {
    let overview = target.client()?.overview().await?;
    if target.json {
        return output::json(&overview);
    }
    if let Some(availability) = &overview.availability {
        print_availability(availability)?;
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

/// Says whether all data can be read and written, and ends with an empty line.
pub(super) fn print_availability(availability: &Availability) -> Result<(), Failure> {
    output::line(&availability.summary)?;
    let affected = availability.affected.iter().map(|affected| &affected.what);
    for sentence in availability.caveats.iter().chain(affected) {
        output::line(format!("  {sentence}"))?;
    }
    output::line("")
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
pub(crate) struct History {
    /// Show only the requests of this node's clients
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    #[command(flatten)]
    target: Target,
}

impl History {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let history = self.target.client()?.history(self.node.as_deref()).await?;
        if self.target.json {
            return output::json(&history);
        }
        if !history.missing.is_empty() {
            let nodes = history.missing.join(", ");
            eprintln!("warning: the requests of these nodes are left out, because they have not reported: {nodes}");
        }
        let mut table = Table::new(["TIME", "NODES", "REQUESTS/S", "ERRORS/S", "P50", "P99"]);
        for sample in &history.samples {
            let load = Load {
                requests_per_second: sample.requests_per_second,
                errors_per_second: sample.errors_per_second,
                p50_ms: sample.p50_ms,
                p99_ms: sample.p99_ms,
            };
            table.row(row(&sample.time, sample.nodes.to_string(), Some(load)));
        }
        table.print()
    }
}

pub(crate) async fn events(target: &Target) -> Result<(), Failure> {
    let seen = target.client()?.events().await?;
    if target.json {
        return output::json(&seen);
    }
    output::line(format!("as {} has seen them\n", seen.node))?;
    let mut table = Table::new(["TIME", "KIND", "WHAT"]);
    for event in seen.events.into_iter().rev() {
        table.row([event.time, event.kind, event.what]);
    }
    table.print()
}

pub(crate) async fn recording(nodes: &Nodes) -> Result<(), Failure> {
    let client = nodes.client()?;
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
