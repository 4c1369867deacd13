//! Checks the licences and sources of all dependencies.

use std::path::Path;
use std::process::Command;

use serde_json::Value;
use spdx::{Expression, ParseMode};

/// What may be linked into annulus.
const ALLOWED: [&str; 12] = [
    "0BSD",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "BSL-1.0",
    "CC0-1.0",
    "ISC",
    "MIT",
    "MIT-0",
    "Unicode-3.0",
    "Zlib",
];
const SOURCE: &str = "registry+https://github.com/rust-lang/crates.io-index";

pub(crate) fn check(root: &Path) -> Result<(), String> {
    let output = Command::new("cargo")
        .args(["metadata", "--format-version", "1", "--locked", "--all-features"])
        .current_dir(root)
        .output()
        .map_err(|error| format!("cannot run cargo metadata: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    let metadata: Value = serde_json::from_slice(&output.stdout).map_err(|error| error.to_string())?;
    let packages = metadata["packages"].as_array().map_or(&[][..], Vec::as_slice);
    let problems: Vec<String> = packages.iter().filter_map(problem).collect();
    if problems.is_empty() {
        println!("licences: no problems in {} packages", packages.len());
        return Ok(());
    }
    Err(format!("licences:\n  {}", problems.join("\n  ")))
}

fn problem(package: &Value) -> Option<String> {
    // The packages of this repository have no source.
    let source = package["source"].as_str()?;
    let name = package["name"].as_str().unwrap_or_default();
    if source != SOURCE {
        return Some(format!("{name} comes from {source}, not from crates.io"));
    }
    let licence = package["license"].as_str().unwrap_or_default();
    let is_allowed = Expression::parse_mode(licence, ParseMode::LAX)
        .is_ok_and(|expression| expression.evaluate(|required| ALLOWED.contains(&required.to_string().as_str())));
    (!is_allowed).then(|| format!("{name} has the licence {licence:?}, which xtask/src/licences.rs does not allow"))
}
