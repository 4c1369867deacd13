//! Tests what operators look at: the console in a browser, and the alert rules and the dashboard.

use std::path::Path;
use std::process::Command;

use crate::programs;

/// Needs Node.js and Chromium. Screenshots stay in `crates/http/console/screenshots`.
pub(crate) fn check(root: &Path) -> Result<(), String> {
    let annulus = programs::build(root)?.join("annulus");
    for arguments in [&["ci"][..], &["run", "check"], &["test"]] {
        let mut command = Command::new("npm");
        command.args(arguments).env("ANNULUS_BIN", &annulus);
        crate::run_in(&root.join("crates/http/console"), &mut command)?;
    }
    Ok(())
}

/// Needs `promtool`.
pub(crate) fn check_monitoring(root: &Path) -> Result<(), String> {
    programs::run_with(root, &mut Command::new("packaging/monitoring/test"))
}
