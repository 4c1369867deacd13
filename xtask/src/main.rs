//! Project checks and tools. `cargo xtask ci` runs all checks, and each can also run alone.

mod advisories;
mod ahead;
mod clients;
mod console;
mod fuzz;
mod generated;
mod instructions;
mod kubernetes;
mod layers;
mod licences;
mod openapi;
mod programs;
mod released;
mod s3;
mod sim;
mod tidy;
mod upgrade;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Instant;

use clap::{Parser, Subcommand};

use crate::ahead::Ahead;

/// Writes of `kafka-smoke` in CI. It then takes about a minute.
const KAFKA_WRITES: u32 = 3000;

/// How long CI runs each fuzz target.
const FUZZ_SECONDS: u32 = 6;

/// Project checks and tools.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run all checks except the tests, which `cargo test --workspace` runs.
    Ci,
    /// Check the formatting.
    Fmt,
    /// Run Clippy on all targets. Warnings are errors.
    Clippy,
    /// Build the documentation. Warnings are errors.
    Doc,
    /// Check the dependencies between crates and between the parts of a node, the lint rules of deterministic crates, and the size and first line of each file.
    Tidy,
    /// Check the licences and sources of all dependencies.
    Licences,
    /// Test the judge of strong buckets, which `cargo test --workspace` does not build.
    Judge,
    /// Check the dependencies for known vulnerabilities and yanked versions.
    Advisories,
    /// Run each fuzz target for a few seconds. Without a C++ compiler, run the property tests on random bytes instead.
    FuzzSmoke {
        /// For each target.
        #[arg(long, default_value_t = FUZZ_SECONDS)]
        seconds: u32,
    },
    /// Check and test the client libraries for Python and TypeScript.
    Clients,
    /// Run the tests and examples of the released versions with today's client libraries and today's node.
    Released {
        /// Words that select suites, such as `5e99e38` or `python`. `--changed` skips files that today's own tests have unchanged.
        #[arg(allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Check the console's source, and click through it in Chromium.
    Console,
    /// Check the alert rules and the dashboard against the metrics of real nodes. Needs promtool.
    Monitoring,
    /// Write `crates/api/openapi.json` from the documents and routes of that crate.
    Openapi,
    /// Check that the OpenAPI description is current. Send random requests to a node, and compare the answers with it.
    Api,
    /// Generate clients for Go and PHP from the OpenAPI description, and use them with a node. Needs Java, PHP, and Go or micromamba.
    Generated,
    /// Copy a changing bucket to a Kafka topic, while nodes, the broker and the connector are killed and the ring changes.
    KafkaSmoke {
        /// Writes and deletes, at least.
        #[arg(long, default_value_t = KAFKA_WRITES)]
        writes: u32,
    },
    /// Back up to a real S3 server, and restore from it. Needs `minio`, or micromamba to install it.
    BackupSmoke,
    /// Install the package on three new machines, and use it. Only root can do this.
    PackageSmoke,
    /// Install, scale and upgrade the Helm chart with a real API server and real nodes. Needs root, Python and micromamba.
    KubernetesSmoke,
    /// Count the instructions that a request costs, and compare them with a budget. Needs valgrind.
    Instructions,
    /// Run the long tests that `cargo test` leaves out.
    Soak,
    /// Run a short benchmark on a real cluster. It checks counts, not times.
    BenchSmoke,
    /// Measure annulus beside other stores for a moment. It checks that all of them answer, not how fast.
    CompareSmoke,
    /// Kill nodes in each replication mode. Writes that were acknowledged on disk must survive.
    ModesSmoke,
    /// Let the nodes of a real cluster catch up. It checks counts and bytes, not times.
    ReplicationSmoke,
    /// Kill, freeze, isolate and wipe the nodes of a real cluster for a few seconds.
    FaultsSmoke,
    /// Take a region of a real cluster away for a few seconds. The other one must serve all requests.
    DrillSmoke,
    /// Upgrade a real cluster from each released program, and restart its nodes, behind a load balancer. No request may fail.
    UpgradeSmoke,
    /// Run the simulator with the seeds for CI, and check that it finds all planted bugs.
    SimSmoke,
    /// Run the simulator. See `cargo xtask sim --help`.
    #[command(disable_help_flag = true)]
    Sim {
        /// Arguments for the simulator.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    let result = match Arguments::parse().command {
        Task::Sim { arguments } => return sim::run(&arguments),
        Task::SimSmoke => sim::smoke(&root()),
        Task::FaultsSmoke => real_processes("scripts/faults"),
        Task::DrillSmoke => real_processes("scripts/drill"),
        Task::ModesSmoke => real_processes("scripts/modes"),
        Task::ReplicationSmoke => real_processes("scripts/replication"),
        Task::UpgradeSmoke => upgrade::smoke(&root()),
        Task::Ci => ci(),
        Task::Fmt => fmt(),
        Task::Clippy => clippy(),
        Task::Doc => doc(),
        Task::Tidy => tidy::check(&root()),
        Task::Licences => licences::check(&root()),
        Task::Judge => judge(),
        Task::Advisories => advisories::check(&root()),
        Task::FuzzSmoke { seconds } => fuzz::smoke(&root(), seconds),
        Task::Clients => clients::check(&root()),
        Task::Released { arguments } => released::check(&root(), &arguments),
        Task::Console => console::check(&root()),
        Task::Monitoring => console::check_monitoring(&root()),
        Task::Openapi => openapi::write(&root()),
        Task::Api => api(),
        Task::Generated => generated::check(&root()),
        Task::BackupSmoke => s3::smoke(&root()),
        Task::KafkaSmoke { writes } => clients::check_kafka(&root(), writes),
        Task::PackageSmoke => package(),
        Task::KubernetesSmoke => kubernetes::smoke(&root()),
        Task::Instructions => instructions::check(&root()),
        Task::Soak => soak(),
        Task::BenchSmoke => real_processes("scripts/bench"),
        Task::CompareSmoke => compare(),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::FAILURE
        }
    }
}

type Check = (&'static str, fn() -> Result<(), String>);

/// These keep the processors busy.
const COMPUTING: [Check; 7] = [
    ("fmt", fmt),
    ("tidy", || tidy::check(&root())),
    ("clippy", clippy),
    ("doc", doc),
    ("licences", || licences::check(&root())),
    ("advisories", || advisories::check(&root())),
    ("judge", judge),
];

/// These mostly wait for nodes.
const WAITING: [Check; 18] = [
    ("api", api),
    ("generated", || generated::check(&root())),
    ("clients", || clients::check(&root())),
    // The other files have just run.
    ("released", || released::check(&root(), &["--changed".to_owned()])),
    ("console", || console::check(&root())),
    ("monitoring", || console::check_monitoring(&root())),
    ("kafka-smoke", || clients::check_kafka(&root(), KAFKA_WRITES)),
    ("backup-smoke", || s3::smoke(&root())),
    ("package-smoke", package),
    ("kubernetes-smoke", || kubernetes::smoke(&root())),
    ("soak", soak),
    ("bench-smoke", || real_processes("scripts/bench")),
    ("compare-smoke", compare),
    ("modes-smoke", || real_processes("scripts/modes")),
    ("replication-smoke", || real_processes("scripts/replication")),
    ("faults-smoke", || real_processes("scripts/faults")),
    ("drill-smoke", || real_processes("scripts/drill")),
    ("upgrade-smoke", || upgrade::smoke(&root())),
];

/// Runs all checks, and prints how long each has taken.
fn ci() -> Result<(), String> {
    let root = root();
    let mut times = Times::default();
    let builds = fuzz::build(&root).into_iter().chain([instructions::release_build()]);
    let builds = builds
        .map(|build| Ahead::start(&root, &build))
        .collect::<Result<Vec<_>, _>>()?;
    times.of_all(&COMPUTING)?;
    times.of("building the simulator", || sim::build_for_smoke(&root))?;
    // The simulator has its own clock, so other load does not change its runs.
    let simulator = Ahead::start(&root, Command::new("cargo").args(["xtask", "sim-smoke"]))?;
    times.of_all(&WAITING)?;
    times.of("rest of sim-smoke", || simulator.finish())?;
    times.of("rest of the builds", || builds.into_iter().try_for_each(Ahead::finish))?;
    times.of("fuzz-smoke", || fuzz::smoke(&root, FUZZ_SECONDS))?;
    // Last, because it needs a quiet machine.
    times.of("instructions", || instructions::check(&root))?;
    print!("All checks have passed:\n{}", times.0);
    Ok(())
}

/// A line for each step that has passed.
#[derive(Default)]
struct Times(String);

impl Times {
    fn of<T>(&mut self, name: &str, step: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
        let started = Instant::now();
        let result = step()?;
        self.0 += &format!("{:>6} s  {name}\n", started.elapsed().as_secs());
        Ok(result)
    }

    fn of_all(&mut self, checks: &[Check]) -> Result<(), String> {
        checks.iter().try_for_each(|(name, check)| self.of(name, check))
    }
}

fn fmt() -> Result<(), String> {
    cargo(&["fmt", "--all", "--check"])
}

fn clippy() -> Result<(), String> {
    cargo(&["clippy", "--workspace", "--all-targets", "--", "-D", "warnings"])?;
    cargo(&[
        "clippy",
        "-p",
        "annulus-checker",
        "--all-targets",
        programs::JUDGE,
        "--",
        "-D",
        "warnings",
    ])?;
    cargo(&[
        "clippy",
        "-p",
        "annulus-api",
        "--all-features",
        "--all-targets",
        "--",
        "-D",
        "warnings",
    ])
}

fn judge() -> Result<(), String> {
    cargo(&["test", "--workspace", "--test=strong", programs::JUDGE])
}

fn api() -> Result<(), String> {
    openapi::check(&root())?;
    clients::check_description(&root())
}

/// Runs the ignored tests, and restores a node with many keys.
fn soak() -> Result<(), String> {
    let tests = || {
        let mut command = Command::new("cargo");
        command.args([
            "test",
            "--workspace",
            "--test=cluster",
            "--test=power_loss",
            "--test=regressions",
            "--",
        ]);
        command
    };
    run(tests().args(["--ignored", "--skip", s3::TESTS]))?;
    run(tests().arg("restoring_an_old_directory").env("ANNULUS_KEYS", "100000"))
}

/// Runs the smoke test of a script that starts nodes.
fn real_processes(path: &str) -> Result<(), String> {
    programs::run_with(&root(), Command::new(path).arg("smoke"))
}

fn compare() -> Result<(), String> {
    let arguments = [
        "compare",
        "redis",
        "etcd",
        "annulus",
        "annulus-strong",
        "--seconds",
        "1",
        "--keys",
        "1000",
    ];
    programs::run_with(&root(), Command::new("scripts/bench").args(arguments))?;
    let arguments = [
        "compare",
        "--workload=d,e,f",
        "--seconds=1",
        "--keys=300",
        "--clients=1",
    ];
    programs::run_with(&root(), Command::new("scripts/bench").args(arguments))?;
    let arguments = ["compare", "--increments", "--seconds", "1", "--clients", "8"];
    programs::run_with(&root(), Command::new("scripts/bench").args(arguments))
}

fn package() -> Result<(), String> {
    for what in ["deb", "image"] {
        programs::run_with(&root(), Command::new("scripts/package").arg(what))?;
    }
    run(&mut Command::new("packaging/test"))
}

fn doc() -> Result<(), String> {
    let mut command = Command::new("cargo");
    run(command
        .args(["doc", "--workspace", "--no-deps", "--quiet"])
        .env("RUSTDOCFLAGS", "-D warnings"))
}

fn cargo(arguments: &[&str]) -> Result<(), String> {
    run(Command::new("cargo").args(arguments))
}

fn run(command: &mut Command) -> Result<(), String> {
    run_in(&root(), command)
}

fn run_in(folder: &Path, command: &mut Command) -> Result<(), String> {
    println!("+ {command:?}");
    let status = command
        .current_dir(folder)
        .status()
        .map_err(|error| format!("cannot run {command:?}: {error}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("{command:?} failed: {status}"))
    }
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .map(Path::to_path_buf)
        .unwrap_or_default()
}
