//! Builds and runs the simulator.

use std::process::{Command, ExitCode};

/// Whether the code for planted bugs is compiled in. It makes a run a little slower.
enum Build {
    Plain,
    WithMutants,
}

pub(crate) fn run(arguments: &[String]) -> ExitCode {
    let build = if arguments.iter().any(|argument| argument.starts_with("--mutant")) {
        Build::WithMutants
    } else {
        Build::Plain
    };
    match command(build, arguments.iter().map(String::as_str)).status() {
        Ok(status) => ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)),
        Err(error) => {
            eprintln!("xtask: cannot run cargo: {error}");
            ExitCode::from(2)
        }
    }
}

/// The simulator runs for CI: fixed seeds, a few of them twice, and all planted bugs. These must pass.
///
/// All of them use the same build, because another one would take longer than it saves.
pub(crate) fn smoke() -> Result<(), String> {
    let runs = [
        &["--first-seed", "0", "--seeds", "300"][..],
        &["--first-seed", "0", "--seeds", "10", "--twice"],
        &["--first-seed", "1000", "--seeds", "50", "--strong"],
        &["--mutants"],
    ];
    runs.into_iter()
        .try_for_each(|arguments| crate::run(&mut for_smoke(arguments)))
}

/// For so few runs, link-time optimisation costs more time than it saves.
pub(crate) fn for_smoke(arguments: &[&str]) -> Command {
    let mut command = command(Build::WithMutants, arguments.iter().copied());
    command.env("CARGO_PROFILE_SIM_LTO", "off");
    command
}

fn command<'a>(build: Build, arguments: impl Iterator<Item = &'a str>) -> Command {
    let mut command = Command::new("cargo");
    command.args([
        "run",
        "--quiet",
        "--profile",
        "sim",
        "-p",
        "annulus-sim",
        crate::programs::JUDGE,
        // The simulator is 5 to 10 % faster with version 2 of the allocator. A node is faster with version 3.
        "--features=mimalloc/v2",
    ]);
    if matches!(build, Build::WithMutants) {
        command.args(["--features", "mutants"]);
    }
    command.arg("--").args(arguments).current_dir(crate::root());
    command
}
