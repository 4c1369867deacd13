//! Project checks and tools. `cargo xtask ci` runs the gates, and each can also run alone.

mod advisories;
mod ci;
mod clients;
mod console;
mod fuzz;
mod gates;
mod generated;
mod instructions;
mod jobs;
mod kafka;
mod kubernetes;
mod layers;
mod licences;
mod openapi;
mod package;
mod passed;
mod programs;
mod python;
mod s3;
mod sim;
mod tidy;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use clap::builder::PossibleValuesParser;
use clap::{Parser, Subcommand};

use crate::ci::Choice;

/// Project checks and tools.
#[derive(Parser)]
struct Arguments {
    #[command(subcommand)]
    command: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run the gates side by side. A slow gate is skipped if it has passed with its present files. `cargo test --workspace` runs the tests.
    Ci {
        /// Run only these gates, whether their files have changed or not.
        #[arg(value_parser = PossibleValuesParser::new(gates::ALL.iter().map(|gate| gate.name)))]
        gates: Vec<String>,
        /// Run nothing, and print the Debian packages that these gates use.
        #[arg(long)]
        packages: bool,
    },
    /// Run the tests, and all gates. None may be skipped, or check only a part.
    ReleaseCheck,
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
    /// Check the dependencies for known vulnerabilities and yanked versions.
    Advisories,
    /// Run each fuzz target for a few seconds. Without a C++ compiler, run the property tests on random bytes instead.
    FuzzSmoke {
        /// For each target.
        #[arg(long, default_value_t = fuzz::SECONDS)]
        seconds: u32,
    },
    /// Check and test the client libraries for Python and TypeScript.
    Clients,
    /// Check the console's source, and click through it in Chromium.
    Console,
    /// Check the alert rules and the dashboard against the metrics of real nodes. Needs promtool.
    Monitoring,
    /// Write `crates/api/openapi.json` from the documents and routes of that crate.
    Openapi,
    /// Check that `crates/api/openapi.json` is current.
    OpenapiCheck,
    /// Send random requests to a node, and compare the answers with the OpenAPI description.
    Api,
    /// Generate clients for Go and PHP from the OpenAPI description, and use them with a node. Needs Java, PHP, and Go or micromamba.
    Generated,
    /// Copy a changing bucket to a Kafka topic, while nodes, the broker and the connector are killed and the ring changes.
    KafkaSmoke {
        /// Writes and deletes, at least.
        #[arg(long, default_value_t = kafka::WRITES)]
        writes: u32,
    },
    /// Back up to a real S3 server, and restore from it. Needs `minio`, or micromamba to install it.
    BackupSmoke,
    /// Install the package on three new machines, and use it. Only root can do this.
    PackageSmoke,
    /// Install, scale and upgrade the Helm chart with a real API server and real nodes. Needs root, Python and micromamba.
    KubernetesSmoke,
    /// Count the instructions that a request costs in the nodes' logic, and compare them with a budget. Needs valgrind.
    Instructions,
    /// Count what a request costs in whole processes of the release build, and compare that with a budget. Needs valgrind.
    ReleaseCounts,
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
    /// Restart the nodes of a real cluster one after the other, behind a load balancer. No request may fail.
    RestartSmoke,
    /// Run the simulator with the seeds for CI, and check that it finds all planted bugs.
    SimSmoke,
    /// Run the simulator. See `cargo xtask sim --help`. For long searches, begin with `--optimised`.
    #[command(disable_help_flag = true)]
    Sim {
        /// Use the optimised build, for long searches. This must be the first argument.
        #[arg(long)]
        optimised: bool,
        /// Arguments for the simulator.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
}

fn main() -> ExitCode {
    let result = match Arguments::parse().command {
        Task::Sim { optimised, arguments } => {
            let build = if optimised {
                sim::Build::Optimised
            } else {
                sim::Build::Dev
            };
            return sim::run(&root(), build, &arguments);
        }
        Task::SimSmoke => sim::smoke(&root()),
        Task::FaultsSmoke => real_processes("scripts/faults"),
        Task::DrillSmoke => drill(),
        Task::ModesSmoke => real_processes("scripts/modes"),
        Task::ReplicationSmoke => real_processes("scripts/replication"),
        Task::RestartSmoke => restart(),
        Task::Ci { gates, packages } => {
            let choice = if gates.is_empty() {
                Choice::Due
            } else {
                Choice::Named(&gates)
            };
            let action = if packages { ci::print_packages } else { ci::run };
            action(&root(), choice)
        }
        Task::ReleaseCheck => release_check(),
        Task::Fmt => fmt(),
        Task::Clippy => clippy(),
        Task::Doc => doc(),
        Task::Tidy => tidy::check(&root()),
        Task::Licences => licences::check(&root()),
        Task::Advisories => advisories::check(&root()),
        Task::FuzzSmoke { seconds } => fuzz::smoke(&root(), seconds),
        Task::Clients => clients::check(&root()),
        Task::Console => console::check(&root()),
        Task::Monitoring => console::check_monitoring(&root()),
        Task::Openapi => openapi::write(&root()),
        Task::OpenapiCheck => openapi::check(&root()),
        Task::Api => clients::check_description(&root()),
        Task::Generated => generated::check(&root()),
        Task::BackupSmoke => s3::smoke(&root()),
        Task::KafkaSmoke { writes } => kafka::smoke(&root(), writes),
        Task::PackageSmoke => package::smoke(&root()),
        Task::KubernetesSmoke => kubernetes::smoke(&root()),
        Task::Instructions => instructions::check(&root()),
        Task::ReleaseCounts => instructions::check_release(&root()),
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

fn release_check() -> Result<(), String> {
    cargo(&["test", "--workspace"])?;
    ci::run(&root(), Choice::Release)
}

fn fmt() -> Result<(), String> {
    cargo(&["fmt", "--all", "--check"])
}

fn clippy() -> Result<(), String> {
    cargo(&[
        "clippy",
        "--workspace",
        "--all-targets",
        "--all-features",
        "--",
        "-D",
        "warnings",
    ])
}

/// Runs the ignored tests, and restores a node with many keys.
fn soak() -> Result<(), String> {
    cargo(&["test", "--workspace", "--tests", "--", "--ignored", "--skip", s3::TESTS])?;
    cluster_tests(&["restoring_an_old_directory"], ("ANNULUS_KEYS", "100000".as_ref()))
}

/// Runs the tests of clusters that these arguments select. Fails if there are none, which cargo would call a success.
fn cluster_tests(arguments: &[&str], (variable, value): (&str, &OsStr)) -> Result<(), String> {
    let tests = || {
        let mut command = Command::new("cargo");
        command
            .args(["test", "--workspace", "--test=cluster", "--"])
            .args(arguments);
        command
    };
    run(tests().env(variable, value))?;
    let listed = tests().arg("--list").current_dir(root()).output();
    let listed = listed.map_err(|error| format!("cannot run cargo: {error}"))?;
    if String::from_utf8_lossy(&listed.stdout).contains(": test\n") {
        Ok(())
    } else {
        Err(format!("{arguments:?} selects no test; it may have been renamed"))
    }
}

/// Runs the smoke test of a script that starts nodes.
fn real_processes(path: &str) -> Result<(), String> {
    programs::run_with(&root(), Command::new(path).arg("smoke"))
}

fn drill() -> Result<(), String> {
    // On the default ports, the script would take a region of the developer's own cluster away.
    let ports = [("ANNULUS_HTTP_BASE", "18500"), ("ANNULUS_PEER_BASE", "17500")];
    programs::run_with(&root(), Command::new("scripts/drill").arg("smoke").envs(ports))
}

fn restart() -> Result<(), String> {
    programs::run_with(&root(), Command::new("scripts/faults").args(["rolling", "--rounds=1"]))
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
