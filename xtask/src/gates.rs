//! The table of gates: when each one runs, and what it needs.

use std::path::Path;
use std::process::Command;

use crate::{fuzz, instructions};

/// How many slots the gates that wait for nodes share. With more, nodes on two processors would miss their deadlines.
pub(crate) const SLOTS: usize = 3;

/// When a gate runs.
#[derive(Clone, Copy)]
pub(crate) enum Turn {
    /// First and alone, because it may compile. It then holds cargo's lock.
    First,
    /// Side by side with others, because it mostly waits for nodes. Two such gates must not share ports or folders.
    Beside { slots: usize },
    /// With the processor time that those leave unused.
    Background,
    /// Last and alone, because other load changes its result. Its build runs in the background before that.
    Last { build: fn(&Path) -> Command },
}

/// Without this, a gate succeeds but checks only a part.
#[derive(Clone, Copy)]
pub(crate) enum Need {
    Root,
    Valgrind,
    LibFuzzer,
}

impl Need {
    /// Its name, if this machine lacks it.
    pub(crate) fn lacking(self) -> Option<&'static str> {
        let (is_met, name) = match self {
            Need::Root => (is_root(), "root"),
            Need::Valgrind => (instructions::has_valgrind(), "valgrind"),
            Need::LibFuzzer => (fuzz::can_build(), "a C++ compiler and Linux on x86-64"),
        };
        (!is_met).then_some(name)
    }
}

fn is_root() -> bool {
    let user = Command::new("id").arg("-u").output();
    user.is_ok_and(|output| output.stdout == b"0\n")
}

/// A check that `cargo xtask NAME` runs.
pub(crate) struct Gate {
    pub(crate) name: &'static str,
    pub(crate) turn: Turn,
    /// The Debian packages that it uses.
    pub(crate) packages: &'static [&'static str],
    pub(crate) need: Option<Need>,
    /// A slow gate runs only when these files change. They are pathspecs of git. Without any, the gate always runs.
    pub(crate) files: &'static [&'static str],
}

impl Gate {
    const fn new(name: &'static str, turn: Turn) -> Gate {
        Gate {
            name,
            turn,
            packages: &[],
            need: None,
            files: &[],
        }
    }

    const fn uses(self, packages: &'static [&'static str]) -> Gate {
        Gate { packages, ..self }
    }

    const fn needs(self, need: Need) -> Gate {
        let need = Some(need);
        Gate { need, ..self }
    }

    const fn guards(self, files: &'static [&'static str]) -> Gate {
        Gate { files, ..self }
    }
}

const fn beside(name: &'static str, slots: usize) -> Gate {
    Gate::new(name, Turn::Beside { slots })
}

/// Gates start in this order, so the long ones come first.
pub(crate) const ALL: &[Gate] = &[
    Gate::new("fmt", Turn::First),
    Gate::new("tidy", Turn::First),
    Gate::new("licences", Turn::First),
    Gate::new("clippy", Turn::First),
    Gate::new("doc", Turn::First),
    Gate::new("openapi-check", Turn::First),
    Gate::new("instructions", Turn::First)
        .uses(&["valgrind"])
        .needs(Need::Valgrind),
    Gate::new("sim-smoke", Turn::Background),
    // It runs five clusters and a control plane.
    beside("kubernetes-smoke", SLOTS)
        .uses(&["iproute2", "openssl"])
        .needs(Need::Root)
        .guards(KUBERNETES),
    // It tests both libraries at once, with several clusters each.
    beside("clients", SLOTS),
    // It installs whole systems. The nodes of other gates would wait for the disk, and suspect each other.
    beside("package-smoke", SLOTS)
        .uses(&["debootstrap", "iproute2"])
        .needs(Need::Root)
        .guards(PACKAGE),
    beside("console", 2).uses(&["chromium", "fonts-dejavu-core"]),
    beside("soak", 2),
    beside("kafka-smoke", 1).guards(KAFKA),
    beside("generated", 1).uses(GENERATOR).guards(GENERATED),
    beside("api", 1),
    beside("replication-smoke", 1),
    beside("compare-smoke", 1).uses(&["etcd-server", "redis-server"]),
    beside("drill-smoke", 1),
    beside("backup-smoke", 1).guards(S3),
    // The package brings promtool.
    beside("monitoring", 1).uses(&["prometheus"]),
    beside("modes-smoke", 1),
    beside("faults-smoke", 1),
    beside("restart-smoke", 1),
    beside("bench-smoke", 1),
    beside("advisories", 1),
    Gate::new("fuzz-smoke", Turn::Last { build: fuzz::build })
        .uses(&["g++"])
        .needs(Need::LibFuzzer)
        .guards(FUZZED),
    Gate::new("release-counts", Turn::Last { build: RELEASE_BUILD })
        .uses(&["valgrind"])
        .needs(Need::Valgrind)
        .guards(RELEASE),
];

const RELEASE_BUILD: fn(&Path) -> Command = |_| instructions::release_build();

/// Java runs openapi-generator, and its PHP client needs Guzzle.
const GENERATOR: &[&str] = &[
    "default-jre-headless",
    "php-cli",
    "php-curl",
    "php-mbstring",
    "php-guzzlehttp-guzzle",
];

const KUBERNETES: &[&str] = &[
    "packaging/helm",
    "packaging/Dockerfile",
    "packaging/monitoring/alerts.yml",
    "packaging/monitoring/dashboard.json",
    "scripts/package",
    "crates/config",
    "xtask/src/kubernetes.rs",
];

const PACKAGE: &[&str] = &[
    "packaging",
    ":!packaging/helm",
    "scripts/package",
    "docs/install.md",
    "docs/machines.md",
    "clients/python/README.md",
    "clients/python/pyproject.toml",
    "clients/python/examples/cart.py",
    "crates/config",
    "crates/commands/src/cert",
    "xtask/src/package.rs",
];

const KAFKA: &[&str] = &[
    "crates/connect",
    "crates/commands/src/connect.rs",
    "crates/commands/src/kafka*",
    "Cargo.lock",
    "xtask/src/kafka.rs",
];

const S3: &[&str] = &[
    "crates/backup",
    "crates/commands/src/backup",
    "tests/backup.rs",
    "tests/backup/s3.rs",
    "Cargo.lock",
    "xtask/src/s3.rs",
];

const GENERATED: &[&str] = &[
    "crates/api/openapi.json",
    "clients/generated",
    "docs/other-languages.md",
    "xtask/src/generated.rs",
];

const TESTS_OF_CRATES: &str = ":(exclude,glob)crates/**/tests/**";

/// All that the fuzz targets are built from. A new crate counts until it is excluded here.
const FUZZED: &[&str] = &[
    "fuzz",
    "Cargo.toml",
    "crates",
    TESTS_OF_CRATES,
    ":!crates/backup",
    ":!crates/client",
    ":!crates/commands",
    ":!crates/config",
    ":!crates/connect",
    ":!crates/node",
    ":!crates/workload",
    "xtask/src/fuzz.rs",
];

/// All that the release build is built from, and what counts it.
const RELEASE: &[&str] = &[
    ".cargo",
    "Cargo.toml",
    "Cargo.lock",
    "bin",
    "crates",
    TESTS_OF_CRATES,
    "scripts/bench",
    "tools/harness/src",
    ":!tools/harness/src/bin/annulus-faults",
    "xtask/src/instructions.rs",
];

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn each_command_that_checks_something_is_a_gate() {
        let program = crate::Arguments::command();
        let mut commands: Vec<&str> = program.get_subcommands().map(clap::Command::get_name).collect();
        let mut known: Vec<&str> = ALL.iter().map(|gate| gate.name).collect();
        known.extend(["ci", "release-check", "openapi", "sim"]);
        commands.sort_unstable();
        known.sort_unstable();
        assert_eq!(commands, known);
    }

    #[test]
    fn no_crate_of_the_fuzz_targets_is_excluded_from_their_files() {
        let lock = std::fs::read_to_string(crate::root().join("fuzz/Cargo.lock")).unwrap();
        for name in FUZZED.iter().filter_map(|path| path.strip_prefix(":!crates/")) {
            assert!(!lock.contains(&format!("\"annulus-{name}\"")), "{name} is fuzzed");
        }
    }
}
