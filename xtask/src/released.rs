//! Runs the tests and examples of released versions with today's libraries and today's node. Needs Python and Node.js.

use std::fs::File;
use std::path::Path;
use std::process::Command;

use crate::{clients, programs};

/// The old tests are in `tests/released`, so this needs no history of the repository. `arguments` are for `run.py` there.
pub(crate) fn check(root: &Path, arguments: &[String]) -> Result<(), String> {
    let folder = programs::build(root)?;
    // The old Rust tests are linked with the libraries of this build. Its messages say where they are.
    let artifacts = folder.join("artifacts.jsonl");
    let messages = File::create(&artifacts).map_err(|error| format!("{}: {error}", artifacts.display()))?;
    let mut build = Command::new("cargo");
    crate::run(
        build
            .args(programs::BUILD)
            .arg("--message-format=json")
            .stdout(messages),
    )?;
    // The Python library and tests of 5e99e38 use httpx.
    let tools = clients::install(root, &["--editable", "clients/python[dev]", "httpx==0.29.0"])?;
    crate::run_in(&root.join("clients/typescript"), Command::new("npm").arg("ci"))?;
    let mut run = Command::new(tools.join("python"));
    run.arg("tests/released/run.py").args(arguments);
    crate::run(
        run.env("ANNULUS_BIN", folder.join("annulus"))
            .env("ANNULUS_ARTIFACTS", artifacts),
    )
}
