//! Installs Python packages. Each gate has its own environment, so gates can install at the same time.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Installs packages into `target/python/NAME`, and returns the folder of their programs.
pub(crate) fn install(root: &Path, name: &str, packages: &[&str]) -> Result<PathBuf, String> {
    let environment = root.join("target/python").join(name);
    let programs = environment.join("bin");
    if !programs.join("pip").exists() {
        crate::run(Command::new("python3").args(["-m", "venv"]).arg(&environment))?;
    }
    let mut pip = Command::new(programs.join("pip"));
    // Most modules are never imported, so compiling all of them would waste time.
    crate::run(pip.args(["install", "--quiet", "--no-compile"]).args(packages))?;
    Ok(programs)
}
