//! Builds the programs that the checks run.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The environment variables by which scripts and tests find the programs.
const VARIABLES: [(&str, &str); 4] = [
    ("ANNULUS_BIN", "annulus"),
    ("ANNULUS_FAULTS_BIN", "annulus-faults"),
    ("ANNULUS_COMPARE_BIN", "annulus-compare"),
    ("ANNULUS_REPLICATION_BIN", "examples/replication"),
];

/// `cargo dev` shares its files with `cargo test --workspace`. See `.cargo/config.toml`.
const BUILD: [&str; 8] = [
    "dev",
    "--quiet",
    "--bin=annulus",
    "--bin=annulus-compare",
    "--bin=annulus-faults",
    "--bin=annulus-lower-bound",
    "--bin=annulus-sim",
    "--example=replication",
];

/// Builds the programs, unless the tests have done that, and returns their folder.
pub(crate) fn build(root: &Path) -> Result<PathBuf, String> {
    crate::cargo(&BUILD)?;
    Ok(folder(root))
}

/// Where cargo builds.
pub(crate) fn target(root: &Path) -> PathBuf {
    root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// Where the programs are.
pub(crate) fn folder(root: &Path) -> PathBuf {
    target(root).join("debug")
}

/// The environment in which a command finds the programs.
pub(crate) fn environment(root: &Path) -> [(&'static str, PathBuf); 4] {
    VARIABLES.map(|(variable, program)| (variable, folder(root).join(program)))
}

/// Runs a command that needs the programs.
pub(crate) fn run_with(root: &Path, command: &mut Command) -> Result<(), String> {
    build(root)?;
    crate::run(command.envs(environment(root)))
}
