//! The command line. Errors in it are reported in one line.

use std::path::{Path, PathBuf};

use clap::builder::RangedU64ValueParser;
use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::cluster::netns;
use crate::run::nemesis::{self, Needs, Nemesis};
use crate::run::network::Means;

/// Inject faults into a cluster of real processes under load, and check the promises to clients
#[derive(Parser)]
#[command(name = "annulus-faults", arg_required_else_help = false)]
pub(crate) struct Program {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Run nodes, clients and faults, and check the replies that the clients received
    #[command(after_help = RUN_HELP, args_override_self = true)]
    Run(Box<Run>),
    /// Compare the modes of replication: the latency of a PUT, and the writes lost when nodes are killed
    #[command(after_help = MODES_HELP, args_override_self = true)]
    Modes(Modes),
    /// Measure what it costs to catch up and to add a node: network traffic, time and disk space
    #[command(after_help = FIGURES_HELP, args_override_self = true)]
    Figures(Figures),
    /// Restart all nodes one after the other behind a load balancer. No request may fail
    #[command(after_help = ROLLING_HELP, args_override_self = true)]
    Rolling(Rolling),
    /// Take a region of a running cluster away under load, bring it back, and say what that cost
    #[command(after_help = DRILL_HELP)]
    Drill(Drill),
    /// Take the regions of a strong bucket away under load, also its home, and say what that cost
    #[command(after_help = DRILL_STRONG_HELP, args_override_self = true)]
    DrillStrong(DrillStrong),
    /// List the kinds of faults, and whether each can run on this machine
    List,
}

const RUN_HELP: &str = "The same seed gives the same faults at the same times. The timing of requests still differs, so it may take \
    several runs to reproduce a violation. The history contains all requests and faults; annulus-check reads \
    it.\n\nExit status: 0 if every promise was kept, 1 if one was broken, 2 if the run could not be carried out, 130 if it \
    was interrupted.";

const MODES_HELP: &str = "Each mode runs on three new nodes, with free ports and a temporary directory. kill -9 loses only data that a \
    process has not yet written to the operating system. Losses by power failure are not measured.\n\nExit status: 0 if no \
    write that was acknowledged on disk is lost, 1 if one is, 2 if the measurement failed, 130 if it was interrupted.";

const FIGURES_HELP: &str = "All sizes are derived from --keys. Nodes use free ports and temporary directories. Figures that need no \
    nodes are measured on the storage engine alone.\n\nExit status: 0 if every figure is within its limit, 1 if one is not, \
    2 if the measurement failed, 130 if it was interrupted.";

const ROLLING_HELP: &str = "Three nodes run with free ports and a temporary directory. Clients read, write, delete and count through a load \
    balancer that checks the health of the nodes, and follow the changes.\n\nExit status: 0 if no request failed and every promise \
    was kept, 1 otherwise, 2 if the run could not be carried out, 130 if it was interrupted.";

const DRILL_HELP: &str = "Exit status: 0 if the other regions served all requests and no acknowledged write is lost, 1 otherwise, 2 if the drill \
    could not be carried out, 130 if it was interrupted. The region is always brought back.";

const DRILL_STRONG_HELP: &str = "Three nodes run with free ports and a temporary directory, in three regions with round trips of 80 ms \
    between them.\n\nExit status: 0 if the other regions served all writes and no acknowledged write is lost, 1 otherwise, 2 if the drill \
    could not be carried out, 130 if it was interrupted.";

/// The options of `drill-strong`.
#[derive(Args)]
pub(crate) struct DrillStrong {
    /// How long each region is dark, at least
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub(crate) seconds: u32,
    /// Take only the home region away
    #[arg(long)]
    pub(crate) home_only: bool,
    #[command(flatten)]
    pub(crate) tested: Tested,
}

/// The options of `drill`.
#[derive(Args)]
pub(crate) struct Drill {
    /// The region
    pub(crate) region: String,
    /// How long it is away
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub(crate) seconds: u32,
    /// A node of the cluster
    #[arg(long)]
    pub(crate) url: String,
    /// The script that runs the nodes; it has the commands `pause` and `resume`
    #[arg(long, default_value = "scripts/cluster", value_name = "FILE")]
    pub(crate) control: PathBuf,
}

#[derive(Args)]
pub(crate) struct Run {
    /// Kinds of faults, separated by commas [default: all that can run on this machine]
    #[arg(long, value_delimiter = ',', value_parser = parse_nemesis, value_name = "KIND,…")]
    pub(crate) nemesis: Vec<&'static Nemesis>,
    /// How long clients send requests and faults occur
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub(crate) seconds: u32,
    /// Seed for the schedule of faults [default: random]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Number of nodes
    #[arg(long, default_value = "5", value_parser = RangedU64ValueParser::<usize>::new().range(3..=25))]
    pub(crate) nodes: usize,
    /// Number of clients, each with one request at a time
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) clients: u32,
    /// Number of further clients, which use strong buckets. With 0, the cluster has none
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(0..=16))]
    pub(crate) strong_clients: u32,
    /// Number of keys, shared by all clients
    #[arg(long, default_value = "20", value_parser = RangedU64ValueParser::<usize>::new().range(1..=100_000))]
    pub(crate) keys: usize,
    /// Requests per second, of all clients together
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) rate: u32,
    /// Which nodes clients send their requests to
    #[arg(long, value_enum, default_value_t = Ask::Any)]
    pub(crate) ask: Ask,
    /// How network faults are produced
    #[arg(long, value_enum, default_value_t = Means::Proxy)]
    pub(crate) network: Means,
    /// File for the history [default: a file in the directory for temporary files]
    #[arg(long, value_name = "FILE")]
    pub(crate) history: Option<PathBuf>,
    /// Empty directory for data and logs, which is kept [default: a temporary directory]
    #[arg(long)]
    pub(crate) dir: Option<PathBuf>,
    /// Keep data and logs even if no promise was broken
    #[arg(long)]
    pub(crate) keep: bool,
    #[command(flatten)]
    pub(crate) tested: Tested,
}

/// The program under test.
#[derive(Args)]
pub(crate) struct Tested {
    /// The annulus binary
    #[arg(
        long,
        env = "ANNULUS_BIN",
        default_value = "target/release/annulus",
        value_name = "FILE"
    )]
    pub(crate) annulus: PathBuf,
}

/// The options of `modes`.
#[derive(Args)]
pub(crate) struct Modes {
    /// How long to measure the PUTs of each mode
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=3600))]
    pub(crate) seconds: u32,
    /// How many times to kill nodes, for each mode and fault
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,
    /// Number of connections, each with one request at a time
    #[arg(long, default_value = "8", value_parser = RangedU64ValueParser::<usize>::new().range(1..=1000))]
    pub(crate) connections: usize,
    /// Print the result as JSON
    #[arg(long, conflicts_with = "markdown")]
    json: bool,
    /// Print the result as a Markdown table
    #[arg(long)]
    markdown: bool,
    #[command(flatten)]
    pub(crate) tested: Tested,
}

/// The options of `figures`.
#[derive(Args)]
pub(crate) struct Figures {
    /// Number of keys to store for `few` and `ring`; for `few`, ten of them differ. The other figures scale with it: `away` misses a
    /// tenth as many writes, `refill` recovers a fifth as many keys, and `deletes` deletes up to ten times as many
    #[arg(long, default_value_t = 1_000_000, value_parser = clap::value_parser!(u64).range(1000..=100_000_000))]
    pub(crate) keys: u64,
    /// What to measure, separated by commas [default: all]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FIGURE,…")]
    pub(crate) only: Vec<Figure>,
    /// Requests per second that clients send while a node recovers or is added
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) rate: u32,
    /// Check the limits of counts and sizes, but not of times
    #[arg(long)]
    pub(crate) counts_only: bool,
    /// Where to create the directories of the nodes
    #[arg(long, default_value_os_t = std::env::temp_dir())]
    pub(crate) dir: PathBuf,
    /// The program that measures the storage engine alone: the example `replication` of annulus-storage
    #[arg(
        long,
        env = "ANNULUS_REPLICATION_BIN",
        default_value = "target/release/examples/replication",
        value_name = "FILE"
    )]
    pub(crate) replication: PathBuf,
    #[command(flatten)]
    pub(crate) tested: Tested,
}

/// The options of `rolling`.
#[derive(Args)]
pub(crate) struct Rolling {
    /// How many times to restart every node
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(crate) rounds: u32,
    #[command(flatten)]
    pub(crate) tested: Tested,
}

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Figure {
    /// Catching up when only ten keys differ
    Few,
    /// Catching up after a node was down during many writes
    Away,
    /// Recovering an owner that has lost its data directory
    Refill,
    /// Disk space of the log and the clocks
    Log,
    /// Disk space after many deletes
    Deletes,
    /// Adding a node to the ring while clients send requests
    Ring,
    /// Giving a bucket a third copy while clients send requests
    Move,
    /// Latency, bytes on a link and throughput with three regions
    Regions,
    /// Catching up after a whole region has missed as many writes as there are keys
    Dark,
    /// Links between two clusters: lag under load, a planned switch and a disaster
    Links,
    /// An idle standby of a thousand buckets
    Standby,
}

/// The output format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// Aligned columns.
    People,
    /// A Markdown table.
    Markdown,
    /// One line of JSON.
    Json,
}

/// Which nodes clients send their requests to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Ask {
    /// Any node
    Any,
    /// The first owner of the key, so that no request is forwarded
    First,
}

fn parse_nemesis(name: &str) -> Result<&'static Nemesis, String> {
    nemesis::find(name).ok_or_else(|| {
        let names: Vec<&str> = nemesis::ALL.iter().map(|nemesis| nemesis.name).collect();
        format!("unknown kind of fault; the known ones are {}", names.join(", "))
    })
}

impl Modes {
    /// Resolves the paths of the programs. Reports errors before any process is started.
    pub(crate) fn complete(&mut self) -> Result<(), String> {
        self.tested.annulus = program("annulus", &self.tested.annulus)?;
        Ok(())
    }

    pub(crate) fn form(&self) -> Form {
        match (self.json, self.markdown) {
            (true, _) => Form::Json,
            (_, true) => Form::Markdown,
            _ => Form::People,
        }
    }
}

impl Rolling {
    /// Resolves the path of the program. Reports errors before any process is started.
    pub(crate) fn complete(&mut self) -> Result<(), String> {
        self.tested.annulus = program("annulus", &self.tested.annulus)?;
        Ok(())
    }
}

impl DrillStrong {
    /// Resolves the path of the program. Reports errors before any process is started.
    pub(crate) fn complete(&mut self) -> Result<(), String> {
        self.tested.annulus = program("annulus", &self.tested.annulus)?;
        Ok(())
    }
}

impl Figures {
    /// Resolves the paths of the programs. Reports errors before any process is started.
    pub(crate) fn complete(&mut self) -> Result<(), String> {
        self.tested.annulus = program("annulus", &self.tested.annulus)?;
        self.replication = program("replication", &self.replication)?;
        Ok(())
    }
}

fn program(option: &str, named: &Path) -> Result<PathBuf, String> {
    let file = named.display();
    match named.canonicalize() {
        Ok(path) if path.is_file() => Ok(path),
        Ok(_) => Err(format!("--{option} {file}: not a file")),
        Err(error) => Err(format!("--{option} {file}: {error}; cargo build --release builds it")),
    }
}

impl Run {
    /// Resolves the path of the program, and selects the kinds of faults if none are given. Reports errors before any process is started.
    pub(crate) fn complete(&mut self) -> Result<(), String> {
        self.tested.annulus = program("annulus", &self.tested.annulus)?;
        if self.nemesis.is_empty() {
            self.nemesis = nemesis::ALL
                .into_iter()
                .filter(|nemesis| nemesis.needs.check().is_ok())
                .collect();
        }
        self.nemesis.sort_by_key(|nemesis| nemesis.name);
        self.nemesis.dedup_by_key(|nemesis| nemesis.name);
        for nemesis in &self.nemesis {
            self.check(nemesis)
                .map_err(|why| format!("{} cannot run here: {why}", nemesis.name))?;
        }
        Ok(())
    }

    /// Checks that a kind of fault can run on this machine with the chosen network.
    fn check(&self, nemesis: &Nemesis) -> Result<(), String> {
        match (self.network, nemesis.needs) {
            (Means::Namespaces, Needs::Proxy) => Err("it needs --network proxy".to_owned()),
            (Means::Namespaces, Needs::Cuts) => netns::check(),
            (_, needs) => needs.check(),
        }
    }
}
