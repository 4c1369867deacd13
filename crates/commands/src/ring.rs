//! `annulus ring`: shows how many partitions each node owns, or the owners of one key, and changes the ring.

use std::{collections::BTreeMap, ffi::OsString, os::unix::ffi::OsStringExt as _};

use annulus_client as api;

use super::{advise::Advise, failure::Failure, output, ring_change, table::Table, target::Target};

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Ring {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    target: Target,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show the owners of a key
    Locate(Locate),
    #[command(flatten)]
    Change(ring_change::Change),
    /// Say in which regions the copies of each bucket should live, from what clients read and write
    Advise(Advise),
    /// Show the change in progress and earlier ones, latest first
    Changes {
        /// Wait until the change in progress has settled, and show its progress
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Cancel the change in progress; the old owners keep the data
    Cancel {
        /// The change's ID [default: the change in progress]
        id: Option<String>,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(clap::Args)]
struct Locate {
    /// The bucket
    bucket: String,
    /// The key
    key: OsString,
    #[command(flatten)]
    target: Target,
}

impl Ring {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self.command {
            None => show(&self.target).await,
            Some(Command::Locate(locate)) => locate.run().await,
            Some(Command::Change(change)) => change.run().await,
            Some(Command::Advise(advise)) => advise.run().await,
            Some(Command::Changes { wait: true, target }) => ring_change::wait(&target).await,
            Some(Command::Changes { target, .. }) => ring_change::list(&target).await,
            Some(Command::Cancel { id, target }) => ring_change::cancel(id, &target).await,
        }
    }
}

impl Locate {
    async fn run(self) -> Result<(), Failure> {
        let client = self.target.client()?;
        let location = client.locate(&self.bucket, self.key.into_vec()).await?;
        if self.target.json {
            return output::json(&location);
        }
        output::line(format!(
            "epoch      {}\npartition  {}\nposition   {}\nowners     {}\nfallbacks  {}",
            location.epoch,
            location.partition,
            location.position,
            names(&location.owners),
            names(&location.fallbacks),
        ))?;
        location.group.map_or(Ok(()), |group| {
            output::line(format!(
                "group      {}\nleader     {}\nvoters     {}",
                group.number,
                names(group.leader.as_slice()),
                names(&group.voters)
            ))
        })
    }
}

async fn show(target: &Target) -> Result<(), Failure> {
    let ring = target.client()?.ring().await?;
    if target.json { output::json(&ring) } else { print(&ring) }
}

fn names(nodes: &[String]) -> String {
    if nodes.is_empty() {
        "-".to_owned()
    } else {
        nodes.join(" ")
    }
}

fn print(ring: &api::Ring) -> Result<(), Failure> {
    let pin = if ring.pin.is_empty() {
        String::new()
    } else {
        format!("; buckets without regions are pinned to {}", ring.pin.join(", "))
    };
    output::line(format!(
        "epoch {}, {} partitions, {} owners each{pin}\n",
        ring.epoch,
        ring.partitions,
        ring.owners.first().map_or(0, Vec::len)
    ))?;
    // For each node: how many partitions it owns, and how many of them it coordinates, because it is their first owner.
    let mut nodes: BTreeMap<&str, (usize, usize)> = ring.members.iter().map(|name| (name.as_str(), (0, 0))).collect();
    for owners in &ring.owners {
        for (place, owner) in owners.iter().enumerate() {
            let (owned, coordinated) = nodes.entry(owner).or_default();
            *owned += 1;
            *coordinated += usize::from(place == 0);
        }
    }
    let total: usize = ring.owners.iter().map(Vec::len).sum();
    let mut table = Table::new(["NODE", "PARTITIONS", "COORDINATES", "SHARE"]);
    for (node, (owned, coordinated)) in nodes {
        let share = format!("{:.2} %", 100.0 * owned as f64 / total as f64);
        table.row([node.to_owned(), owned.to_string(), coordinated.to_string(), share]);
    }
    table.print()
}
