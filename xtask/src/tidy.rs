//! Checks rules that the compiler does not: dependencies between crates, lint rules of deterministic crates, file heads, and the chart's versions.

use std::fs;
use std::path::Path;

use walkdir::WalkDir;

/// The allowed dependencies of each crate within this workspace.
const MAY_USE: [(&str, &[&str]); 27] = [
    ("api", &[]),
    ("consensus", &["causality", "mutants"]),
    ("mutants", &[]),
    ("metrics", &[]),
    ("pem", &[]),
    ("sorting", &[]),
    ("time", &[]),
    ("checker", &[]),
    ("causality", &["mutants", "sorting"]),
    ("ring", &["sorting"]),
    ("coordinator", &["api", "causality", "ring", "mutants"]),
    ("membership", &["causality", "ring"]),
    ("storage", &["causality", "ring", "mutants"]),
    (
        "protocol",
        &["api", "causality", "ring", "consensus", "coordinator", "membership"],
    ),
    (
        "metadata",
        &[
            "causality",
            "ring",
            "consensus",
            "coordinator",
            "membership",
            "protocol",
            "mutants",
        ],
    ),
    (
        "node",
        &[
            "metadata",
            "api",
            "causality",
            "ring",
            "consensus",
            "coordinator",
            "membership",
            "storage",
            "protocol",
            "metrics",
            "mutants",
            "sorting",
        ],
    ),
    ("security", &["api", "ring", "coordinator", "metrics", "pem"]),
    (
        "gateway",
        &["api", "causality", "ring", "coordinator", "metrics", "security"],
    ),
    (
        "http",
        &[
            "api",
            "causality",
            "ring",
            "coordinator",
            "gateway",
            "metrics",
            "security",
            "time",
        ],
    ),
    ("backup", &["causality", "ring", "coordinator", "mutants"]),
    ("client", &["api", "pem"]),
    ("config", &["commands", "gateway", "http", "node", "ring", "security"]),
    ("connect", &["client", "pem", "time"]),
    (
        "commands",
        &[
            "backup",
            "causality",
            "client",
            "connect",
            "coordinator",
            "http",
            "membership",
            "metrics",
            "pem",
            "protocol",
            "ring",
            "security",
            "storage",
            "time",
            "workload",
        ],
    ),
    (
        "sim",
        &[
            "consensus",
            "metadata",
            "api",
            "backup",
            "causality",
            "ring",
            "coordinator",
            "membership",
            "storage",
            "protocol",
            "node",
            "checker",
            "mutants",
            "sorting",
        ],
    ),
    ("workload", &[]),
    ("harness", &["client", "checker", "workload"]),
];
/// Deterministic crates. Their `clippy.toml` forbids clocks, sockets, files, threads and random iteration order.
const PURE: [&str; 8] = [
    "causality",
    "ring",
    "consensus",
    "coordinator",
    "membership",
    "protocol",
    "metadata",
    "node",
];
/// Maximum length of a source file. Longer ones usually mix two topics.
const MAX_LINES: usize = 700;

pub(crate) fn check(root: &Path) -> Result<(), String> {
    let mut problems = Vec::new();
    dependencies(root, &mut problems);
    crate::layers::check(root, &mut problems);
    purity(root, &mut problems);
    files(root, &mut problems);
    chart(root, &mut problems);
    if problems.is_empty() {
        println!("tidy: no problems");
        return Ok(());
    }
    Err(format!("tidy found:\n  {}", problems.join("\n  ")))
}

fn dependencies(root: &Path, problems: &mut Vec<String>) {
    let folders = ["crates", "tools"]
        .into_iter()
        .flat_map(|folder| fs::read_dir(root.join(folder)));
    for entry in folders.flatten().flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some((_, allowed)) = MAY_USE.iter().find(|(known, _)| *known == name) else {
            problems.push(format!(
                "the crate {name} is missing in MAY_USE in xtask/src/tidy.rs: add it with its allowed dependencies"
            ));
            continue;
        };
        let manifest = fs::read_to_string(entry.path().join("Cargo.toml")).unwrap_or_default();
        let manifest: toml::Table = manifest.parse().unwrap_or_default();
        unit_tests(&entry.path(), &manifest, problems);
        let used = manifest
            .get("dependencies")
            .and_then(toml::Value::as_table)
            .cloned()
            .unwrap_or_default();
        for used in used.keys().filter_map(|used| used.strip_prefix("annulus-")) {
            if !allowed.contains(&used) {
                problems.push(format!(
                    "the crate {name} must not depend on {used}: see MAY_USE in xtask/src/tidy.rs"
                ));
            }
        }
    }
}

/// Cargo runs no unit tests of a library with `test = false`, unless a test program includes their module.
fn unit_tests(folder: &Path, manifest: &toml::Table, problems: &mut Vec<String>) {
    if manifest.get("lib").and_then(|lib| lib.get("test")?.as_bool()) != Some(false) {
        return;
    }
    let texts = |part: &str| {
        let entries = WalkDir::new(folder.join(part)).into_iter().flatten();
        entries.filter_map(|entry| Some((fs::read_to_string(entry.path()).ok()?, entry.into_path())))
    };
    let tests: String = texts("tests").map(|(text, _)| text).collect();
    for (text, path) in texts("src") {
        let ending = format!("../{}\"]", path.strip_prefix(folder).unwrap_or(&path).display());
        if (text.contains("#[test]") || text.contains("#[cfg(test)]")) && !tests.contains(&ending) {
            problems.push(format!(
                "the tests in {} never run: include the file in a test program with `#[path]`",
                path.display()
            ));
        }
    }
}

fn purity(root: &Path, problems: &mut Vec<String>) {
    for name in PURE {
        let path = root.join("crates").join(name).join("clippy.toml");
        let rules = fs::read_to_string(&path).unwrap_or_default();
        if !rules.contains("disallowed-methods") || !rules.contains("disallowed-types") {
            problems.push(format!(
                "{} must name disallowed-methods and disallowed-types",
                path.display()
            ));
        }
    }
}

/// The Helm chart must name this version and this protocol. Otherwise it would not refuse a rolling upgrade that cannot work.
fn chart(root: &Path, problems: &mut Vec<String>) {
    const CHART: &str = "packaging/helm/annulus/Chart.yaml";
    const PROTOCOL: &str = "crates/coordinator/src/protocol.rs";
    let source = fs::read_to_string(root.join(PROTOCOL)).unwrap_or_default();
    let mut lines = source.lines();
    let Some(protocol) = lines.find_map(|line| line.strip_prefix("pub const PROTOCOL: u64 = ")?.strip_suffix(';'))
    else {
        problems.push(format!("{PROTOCOL} has no constant PROTOCOL: update xtask/src/tidy.rs"));
        return;
    };
    let version = env!("CARGO_PKG_VERSION");
    let chart = fs::read_to_string(root.join(CHART)).unwrap_or_default();
    for expected in [
        format!("version: {version}"),
        format!("appVersion: {version}"),
        format!("annulus/protocol: \"{protocol}\""),
    ] {
        if !chart.lines().any(|line| line.trim() == expected) {
            problems.push(format!("{CHART} must have the line `{expected}`"));
        }
    }
}

fn files(root: &Path, problems: &mut Vec<String>) {
    for folder in ["crates", "bin", "tools", "xtask", "tests"] {
        for entry in WalkDir::new(root.join(folder)).into_iter().flatten() {
            let path = entry.path();
            if path.extension().is_none_or(|extension| extension != "rs") {
                continue;
            }
            let text = fs::read_to_string(path).unwrap_or_default();
            if !text.starts_with("//!") {
                problems.push(format!(
                    "{} must start with a `//!` comment that says what the module does",
                    path.display()
                ));
            }
            let lines = text.lines().count();
            if lines > MAX_LINES {
                problems.push(format!(
                    "{} has {lines} lines, more than the limit of {MAX_LINES}: split it",
                    path.display()
                ));
            }
        }
    }
}
