//! Checks the dependencies against RustSec's list of known vulnerabilities, and for versions that their authors have withdrawn.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use semver::{Version, VersionReq};
use toml::{Table, Value};

const LIST: &str = "https://github.com/rustsec/advisory-db";
const INDEX: &str = "https://index.crates.io";
/// Names a copy of the list, for machines that reach only the package registries.
const COPY: &str = "ANNULUS_ADVISORIES";

/// Vulnerabilities that cannot be reached, and why.
const UNREACHABLE: [(&str, &str); 1] = [(
    "RUSTSEC-2024-0437",
    "protobuf's parser gets only bytes that the same node has just encoded (ADR 40)",
)];

struct Package {
    name: String,
    version: Version,
}

pub(crate) fn check(root: &Path) -> Result<(), String> {
    let packages = packages(root)?;
    let mut problems = withdrawn(&packages)?;
    let list = list(root)?;
    if let Some(list) = &list {
        for package in &packages {
            problems.extend(vulnerabilities(list, package)?);
        }
    }
    if problems.is_empty() {
        match list {
            Some(_) => println!(
                "advisories: none of {} packages has a known vulnerability",
                packages.len()
            ),
            None => println!(
                "advisories: vulnerabilities were NOT CHECKED, because {LIST} cannot be reached; {COPY} can name a copy"
            ),
        }
        return Ok(());
    }
    Err(format!("advisories:\n  {}", problems.join("\n  ")))
}

fn packages(root: &Path) -> Result<Vec<Package>, String> {
    let lock = table(&root.join("Cargo.lock"), |text| text)?;
    let all = lock.get("package").and_then(Value::as_array).into_iter().flatten();
    // The packages of this repository have no source.
    let packages = all.filter(|package| package.get("source").is_some()).map(|package| {
        let name = package.get("name")?.as_str()?.to_owned();
        let version = package.get("version")?.as_str()?.parse().ok()?;
        Some(Package { name, version })
    });
    packages
        .collect::<Option<_>>()
        .ok_or_else(|| "Cargo.lock has a package without a name or version".to_owned())
}

/// The folder of the list. `None` if it cannot be fetched.
fn list(root: &Path) -> Result<Option<PathBuf>, String> {
    if let Some(copy) = std::env::var_os(COPY).map(PathBuf::from) {
        let is_list = copy.join("crates").is_dir();
        return is_list
            .then_some(Some(copy))
            .ok_or_else(|| format!("{COPY} names no copy of {LIST}"));
    }
    let folder = root.join("target/advisories");
    let _ = fs::remove_dir_all(&folder);
    let mut clone = Command::new("timeout");
    let cloned = clone
        .args(["60", "git", "clone", "--quiet", "--depth", "1", LIST])
        .arg(&folder)
        .output();
    Ok(cloned.is_ok_and(|output| output.status.success()).then_some(folder))
}

/// Notices that a crate is unmaintained or unsound are only printed.
fn vulnerabilities(list: &Path, Package { name, version }: &Package) -> Result<Vec<String>, String> {
    let mut found = Vec::new();
    for file in fs::read_dir(list.join("crates").join(name))
        .into_iter()
        .flatten()
        .flatten()
    {
        // Each file begins with a block of TOML.
        let file = table(&file.path(), |text| {
            text.split("```").nth(1).unwrap_or_default().trim_start_matches("toml")
        })?;
        let about = |name| file.get("advisory")?.get(name)?.as_str();
        let ranges = |name| file.get("versions").and_then(|versions| versions.get(name)?.as_array());
        let safe = ["patched", "unaffected"].into_iter().filter_map(ranges).flatten();
        let mut safe = safe.filter_map(|range| range.as_str()?.parse::<VersionReq>().ok());
        if safe.any(|range| range.matches(version)) || about("withdrawn").is_some() {
            continue;
        }
        let id = about("id").unwrap_or_default();
        let excuse = UNREACHABLE.iter().find(|(excused, _)| *excused == id);
        match (about("informational"), excuse) {
            (Some(kind), _) => println!("advisories: notice {id}: {name} {version} is {kind}"),
            (None, Some((_, why))) => println!("advisories: {id} of {name} {version} does not apply: {why}"),
            (None, None) => found.push(format!("{name} {version} has the vulnerability {id}")),
        }
    }
    Ok(found)
}

/// Authors yank versions with serious faults.
fn withdrawn(packages: &[Package]) -> Result<Vec<String>, String> {
    let url = |Package { name, .. }: &Package| match name.to_lowercase() {
        name if name.len() < 3 => format!("{INDEX}/{}/{name}", name.len()),
        name if name.len() == 3 => format!("{INDEX}/3/{}/{name}", &name[..1]),
        name => format!("{INDEX}/{}/{}/{name}", &name[..2], &name[2..4]),
    };
    let mut curl = Command::new("curl");
    curl.args([
        "--silent",
        "--show-error",
        "--fail",
        "--location",
        "--retry",
        "3",
        "--write-out",
        "\n",
    ]);
    let output = curl.args(packages.iter().map(url)).output();
    let output = output.map_err(|error| format!("cannot run curl: {error}"))?;
    let text = String::from_utf8_lossy(&output.stdout);
    let versions: Vec<serde_json::Value> = text
        .lines()
        .filter_map(|line| serde_json::from_str(line).ok())
        .collect();
    let mut found = Vec::new();
    for Package { name, version } in packages {
        let version = version.to_string();
        match versions
            .iter()
            .find(|entry| entry["name"] == **name && entry["vers"] == version)
        {
            Some(entry) if entry["yanked"] == true => found.push(format!("{name} {version} is yanked")),
            Some(_) => {}
            None => println!("advisories: NOT CHECKED whether {name} {version} is yanked: the index does not have it"),
        }
    }
    Ok(found)
}

fn table(path: &Path, part: impl Fn(&str) -> &str) -> Result<Table, String> {
    let failed = |error: &dyn std::fmt::Display| format!("cannot read {}: {error}", path.display());
    let text = fs::read_to_string(path).map_err(|error| failed(&error))?;
    part(&text).parse().map_err(|error| failed(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_affected_versions_are_reported() -> Result<(), Box<dyn std::error::Error>> {
        let list = tempfile::tempdir()?;
        fs::create_dir_all(list.path().join("crates/a"))?;
        let advisory = "```toml\n[advisory]\nid = \"X-1\"\n[versions]\npatched = [\"^1.3.2\", \">= 2.1\"]\nunaffected = [\"< 1\"]\n```\n# Title";
        fs::write(list.path().join("crates/a/X-1.md"), advisory)?;
        for (version, expected) in [("0.9.0", 0), ("1.3.1", 1), ("1.4.0", 0), ("2.0.5", 1), ("2.1.0", 0)] {
            let (name, version) = ("a".to_owned(), version.parse()?);
            assert_eq!(
                vulnerabilities(list.path(), &Package { name, version })?.len(),
                expected
            );
        }
        Ok(())
    }
}
