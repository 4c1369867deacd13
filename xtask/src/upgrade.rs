//! Upgrades a running cluster from each released program to this one. These programs are not part of the repository.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{programs, run};

/// Where the released programs lie beside the repository, compressed.
const RELEASED: [&str; 2] = [
    "../shared/released/5e99e38/annulus.xz",
    "../shared/released/4bfe135/annulus.xz",
];

pub(crate) fn smoke(root: &Path) -> Result<(), String> {
    let released = released(root);
    if released.is_empty() {
        println!("upgrade-smoke: there is no earlier program, so the nodes only restart with the present one");
        return programs::run_with(root, &mut rolling());
    }
    for program in released {
        println!("upgrade-smoke: from {}", program.display());
        programs::run_with(root, rolling().arg("--from").arg(unpack(root, program)?))?;
    }
    Ok(())
}

fn rolling() -> Command {
    let mut command = Command::new("scripts/faults");
    command.args(["rolling", "--rounds", "1"]);
    command
}

/// The programs in `ANNULUS_RELEASED`, which are separated as in `PATH`. Otherwise those that this machine has.
fn released(root: &Path) -> Vec<PathBuf> {
    if let Some(given) = std::env::var_os("ANNULUS_RELEASED") {
        return std::env::split_paths(&given).collect();
    }
    let (present, missing): (Vec<_>, Vec<_>) = RELEASED
        .iter()
        .map(|path| root.join(path))
        .partition(|path| path.exists());
    for path in missing {
        println!(
            "upgrade-smoke: {} is missing. ANNULUS_RELEASED can name earlier programs",
            path.display()
        );
    }
    present
}

/// Returns the path of a program that can run.
fn unpack(root: &Path, program: PathBuf) -> Result<PathBuf, String> {
    if program.extension().is_none_or(|extension| extension != "xz") {
        return Ok(program);
    }
    let earlier = programs::build(root)?.join("annulus-released");
    // `install` makes it executable.
    run(Command::new("sh")
        .args(["-ec", r#"xz -dc "$0" >"$1.new"; install "$1.new" "$1"; rm "$1.new""#])
        .args([&program, &earlier]))?;
    Ok(earlier)
}
