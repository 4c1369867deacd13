//! `annulus-compare` measures annulus beside other stores: the same load, and figures only compared where durability is equal.
//!
//! `scripts/bench compare` builds and runs it.

mod connection;
mod counts;
mod error;
mod increments;
mod load;
mod program;
mod report;
mod servers;
mod systems;
mod usage;
mod workloads;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use annulus_harness::Interrupts;
use annulus_workload::Workload;
use clap::Parser;
use clap::builder::{PossibleValuesParser, RangedU64ValueParser, TypedValueParser as _};
use rustix::fs::statfs;

use error::{Error, Result};
use load::{Load, Operation, Target};
use program::{Found, Installed};
use report::{Forms, Report, Row};
use servers::Servers;
use systems::{Promise, System};

/// The exit status after an interrupt, as in shells.
const INTERRUPTED: u8 = 130;

/// Compare annulus with Redis, etcd and two lower bounds, with the same load and three nodes each
#[derive(Parser)]
#[command(bin_name = "scripts/bench compare", after_help = HELP)]
struct Arguments {
    /// Systems to measure [default: all]
    #[arg(value_name = "NAME", value_parser = system())]
    systems: Vec<&'static System>,
    /// How long to measure the writes, and then the reads, of each system
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3600))]
    seconds: u32,
    /// Number of clients, each with one request at a time
    #[arg(long, default_value = "64", value_parser = RangedU64ValueParser::<usize>::new().range(1..=10_000))]
    clients: usize,
    /// Number of keys, which are all written before the measurement
    #[arg(long, default_value = "100000", value_parser = RangedU64ValueParser::<usize>::new().range(1..=100_000_000))]
    keys: usize,
    /// Where to create the directories of the servers; must be on a disk
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Also write the results to this file as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Also write a chart to this file as SVG
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    /// Replace the figures in docs/benchmarks.md, or with --workload in docs/workloads.md; needs all systems
    #[arg(long, conflicts_with = "systems")]
    write_docs: bool,
    /// Instead, let all clients increment one key by compare-and-set, in etcd and in a strong bucket
    #[arg(long, conflicts_with_all = ["systems", "keys", "json", "plot", "write_docs"])]
    increments: bool,
    /// Instead, run these workloads of YCSB, such as a,b,c,d,e,f. Each runs with 1, 4, 16 and more clients, up to --clients
    #[arg(long, value_delimiter = ',', ignore_case = true, conflicts_with = "increments")]
    workload: Vec<Workload>,
    /// Instead, count what annulus does for a request, and compare that with a budget; needs valgrind
    #[arg(long, conflicts_with_all = ["systems", "seconds", "clients", "keys", "json", "plot", "write_docs", "increments", "workload"])]
    count: bool,
    /// The annulus binary
    #[arg(
        long,
        env = "ANNULUS_BIN",
        default_value = "target/release/annulus",
        value_name = "FILE"
    )]
    annulus: PathBuf,
}

const HELP: &str = "Prints a Markdown table. Systems whose program is not installed are skipped, and the output names them. If a server \
    does not start, does not answer or reports an error, the whole run fails.\n\nExit status: 0 if everything was measured, 1 if \
    something failed, 2 for invalid arguments, 130 if it was interrupted.";

fn system() -> impl clap::builder::TypedValueParser<Value = &'static System> {
    PossibleValuesParser::new(systems::ALL.iter().map(|system| system.name))
        .map(|name| systems::find(&name).expect("only names of systems are accepted"))
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = runtime.map_err(Error::from).and_then(|runtime| {
        runtime.block_on(async {
            let mut interrupts = Interrupts::new()?;
            // Dropping the comparison ends all servers and deletes their files.
            tokio::select! {
                done = run(&arguments) => done.map(Some),
                () = interrupts.wait() => Ok(None),
            }
        })
    });
    match done {
        Ok(Some(())) => ExitCode::SUCCESS,
        Ok(None) => ExitCode::from(INTERRUPTED),
        Err(error) => {
            eprintln!("scripts/bench compare: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: &Arguments) -> Result<()> {
    check_is_disk(&arguments.dir)?;
    let load = Load::new(arguments.clients, arguments.keys, arguments.seconds);
    if arguments.count {
        let system = systems::find("annulus").expect("annulus is one of the systems");
        let program = arguments
            .annulus
            .canonicalize()
            .map_err(|error| Error::file(&arguments.annulus, error))?;
        counts::check(system, &program, &arguments.dir).await
    } else if arguments.increments {
        compare_increments(arguments, &load).await
    } else if arguments.workload.is_empty() {
        let report = compare(arguments, &load).await?;
        let (markdown, json, plot) = (report.markdown(), report::json(&report), report.plot());
        publish(
            &Forms { markdown, json, plot },
            "benchmarks",
            "CPU seconds per 10,000 requests",
            arguments,
        )
    } else {
        let report = compare_workloads(arguments, &load).await?;
        let (markdown, json, plot) = (report.markdown(), report::json(&report), report.plot());
        publish(
            &Forms { markdown, json, plot },
            "workloads",
            "p99 latency over throughput",
            arguments,
        )
    }
}

async fn compare_workloads(arguments: &Arguments, load: &Load) -> Result<workloads::Report> {
    let mut chosen = arguments.systems.clone();
    if chosen.is_empty() {
        chosen.extend(
            systems::ALL
                .iter()
                .filter(|system| system.is_store() && system.write == Promise::OnDisk),
        );
    }
    if let Some(system) = chosen.iter().find(|system| !system.is_store()) {
        return Err(Error::Failed(format!(
            "{} stores nothing, so it cannot run a workload",
            system.name
        )));
    }
    let has_all_workloads = workloads::ORDER
        .iter()
        .all(|workload| arguments.workload.contains(workload));
    if arguments.write_docs && !has_all_workloads {
        return Err(Error::Failed("--write-docs needs all six workloads".to_owned()));
    }
    let mut curves = Vec::new();
    for system in chosen {
        let Some((mut servers, title)) = start(system, arguments).await? else {
            continue;
        };
        eprintln!("measuring {}", system.name);
        let measured = workloads::measure(load, &servers.target(), &title, &arguments.workload).await;
        servers.check()?;
        curves.extend(measured.map_err(|error| Error::Failed(format!("{}: {error}", system.name)))?);
    }
    if curves.is_empty() {
        return Err(Error::Failed("nothing was measured".to_owned()));
    }
    Ok(workloads::Report::new(load, curves))
}

/// The servers of a system, and its title. `None` if it is not installed.
async fn start(system: &'static System, arguments: &Arguments) -> Result<Option<(Servers, String)>> {
    let installed = match system.program.find(&arguments.annulus)? {
        Found::Installed(installed) => installed,
        Found::Missing { package } if arguments.write_docs => {
            return Err(Error::Failed(format!(
                "--write-docs needs all systems; install {package}"
            )));
        }
        Found::Missing { package } => {
            println!("{}: skipped; install {package}", system.name);
            return Ok(None);
        }
    };
    let mut servers = Servers::start(system, &installed.path, &arguments.dir)?;
    servers.ready().await?;
    Ok(Some((servers, format!("{}{}", installed.title, system.setup))))
}

async fn compare_increments(arguments: &Arguments, load: &Load) -> Result<()> {
    for system in systems::ALL.iter().filter(|system| system.is_linearizable()) {
        let Some((mut servers, title)) = start(system, arguments).await? else {
            continue;
        };
        let rate = increments::measure(load, &servers.target()).await;
        servers.check()?;
        println!("{title}: {:.0} increments per second, each counted once", rate?);
    }
    Ok(())
}

async fn compare(arguments: &Arguments, load: &Load) -> Result<Report> {
    let mut chosen = arguments.systems.clone();
    if chosen.is_empty() {
        chosen.extend(&systems::ALL);
    }
    let mut report = Report::new(load);
    for system in chosen {
        let installed = match system.program.find(&arguments.annulus)? {
            Found::Installed(installed) => installed,
            Found::Missing { package } => {
                report.skip(system, package);
                continue;
            }
        };
        eprintln!("measuring {}", system.name);
        let rows = measure(system, &installed, load, &arguments.dir).await;
        report.add(rows.map_err(|error| Error::Failed(format!("{}: {error}", system.name)))?);
    }
    if !report.is_empty() {
        Ok(report)
    } else {
        Err(Error::Failed(format!("nothing was measured\n{}", report.markdown())))
    }
}

async fn measure(system: &'static System, installed: &Installed, load: &Load, directory: &Path) -> Result<Vec<Row>> {
    let mut servers = Servers::start(system, &installed.path, directory)?;
    servers.ready().await?;
    let rows = rows(system, &installed.title, load, &servers.target()).await;
    // A server that has ended explains an error. Without an error, the others did its work, and the figures are wrong.
    servers.check()?;
    rows
}

async fn rows(system: &System, title: &str, load: &Load, target: &Target) -> Result<Vec<Row>> {
    load.fill(target).await?;
    let written = load.measure(Operation::Write, target).await?;
    let mut rows = vec![Row::new(system, title, Operation::Write, system.write, &written)];
    if let Some(promise) = system.read {
        let read = load.measure(Operation::Read, target).await?;
        rows.push(Row::new(system, title, Operation::Read, promise, &read));
    }
    Ok(rows)
}

/// Fails if the directory is in memory, where a sync does nothing.
fn check_is_disk(directory: &Path) -> Result<()> {
    const TMPFS_MAGIC: u64 = 0x0102_1994;
    let system = statfs(directory).map_err(|error| Error::file(directory, error.into()))?;
    if system.f_type as u64 != TMPFS_MAGIC {
        Ok(())
    } else {
        Err(Error::Failed(format!(
            "{} is in memory, so syncs would cost nothing; choose a directory on a disk with --dir",
            directory.display()
        )))
    }
}

/// `page` is the name of its page in the documentation, and `caption` describes the plot there.
fn publish(forms: &Forms, page: &str, caption: &str, arguments: &Arguments) -> Result<()> {
    print!("{}", forms.markdown);
    if let Some(path) = &arguments.json {
        report::write(path, &forms.json)?;
    }
    if let Some(path) = &arguments.plot {
        report::write(path, &forms.plot)?;
    }
    if arguments.write_docs {
        report::write_docs(page, caption, forms)?;
    }
    Ok(())
}
