//! Writes `openapi.json` from the documents and routes in `crates/api`.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::programs;

pub(crate) const FILE: &str = "crates/api/openapi.json";

pub(crate) fn write(root: &Path) -> Result<(), String> {
    fs::write(root.join(FILE), generate(root)?).map_err(|error| format!("cannot write {FILE}: {error}"))
}

pub(crate) fn check(root: &Path) -> Result<(), String> {
    let saved = fs::read(root.join(FILE)).map_err(|error| format!("cannot read {FILE}: {error}"))?;
    if saved == generate(root)? {
        Ok(())
    } else {
        Err(format!("{FILE} is outdated; run `cargo xtask openapi`"))
    }
}

fn generate(root: &Path) -> Result<Vec<u8>, String> {
    // Only the crate `api` and the generator of schemas are compiled for this. All else has the features of the tests.
    crate::cargo(&["dev", "--quiet", "--features=annulus-api/openapi", "--example=openapi"])?;
    let mut command = Command::new(programs::folder(root).join("examples/openapi"));
    let output = command.current_dir(root).stderr(Stdio::inherit()).output();
    match output.map_err(|error| format!("cannot run {command:?}: {error}"))? {
        output if output.status.success() => Ok(output.stdout),
        _ => Err("the description could not be generated".to_owned()),
    }
}
