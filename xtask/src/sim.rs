//! Builds and runs the simulator.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use crate::programs;

/// The runs for CI: fixed seeds, a few of them twice, and all planted bugs.
const SMOKE: [&[&str]; 4] = [
    &["--first-seed", "0", "--seeds", "300"],
    &["--first-seed", "0", "--seeds", "10", "--twice"],
    &["--first-seed", "1000", "--seeds", "50", "--strong"],
    &["--mutants"],
];

/// How the simulator is compiled. Both builds have all assertions, and can plant bugs.
#[derive(Clone, Copy)]
pub(crate) enum Build {
    /// That of the tests. It is ready soon after a change.
    Dev,
    /// It runs faster, but takes minutes to build.
    Optimised,
}

/// Returns the exit status of the simulator, or 2 if it cannot run.
pub(crate) fn run(root: &Path, kind: Build, arguments: &[String]) -> ExitCode {
    let status = build(root, kind).and_then(|program| {
        let status = Command::new(&program).args(arguments).current_dir(root).status();
        status.map_err(|error| format!("cannot run {}: {error}", program.display()))
    });
    match status {
        Ok(status) => ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1)),
        Err(error) => {
            eprintln!("xtask: {error}");
            ExitCode::from(2)
        }
    }
}

pub(crate) fn smoke(root: &Path) -> Result<(), String> {
    let program = build(root, Build::Dev)?;
    let run = |arguments: &&[&str]| crate::run(Command::new(&program).args(*arguments));
    SMOKE.iter().try_for_each(run)
}

fn build(root: &Path, kind: Build) -> Result<PathBuf, String> {
    let (arguments, folder): (&[&str], _) = match kind {
        Build::Dev => (&["dev"], "debug"),
        Build::Optimised => (&["build", "--profile=sim", "--package=annulus-sim"], "sim"),
    };
    // Not `crate::cargo`, which would add a line to the simulator's output.
    let mut cargo = Command::new("cargo");
    cargo.args(arguments).args(["--quiet", "--bin=annulus-sim"]);
    match cargo.current_dir(root).status() {
        Ok(status) if status.success() => Ok(programs::target(root).join(folder).join("annulus-sim")),
        Ok(_) => Err("the simulator could not be built".to_owned()),
        Err(error) => Err(format!("cannot run cargo: {error}")),
    }
}
