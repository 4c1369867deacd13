//! Tests the Debian package and the files of the image on new machines.

use std::path::Path;
use std::process::Command;

use crate::programs;

pub(crate) fn smoke(root: &Path) -> Result<(), String> {
    for what in ["deb", "image"] {
        programs::run_with(root, Command::new("scripts/package").arg(what))?;
    }
    crate::run(&mut Command::new("packaging/test"))
}
