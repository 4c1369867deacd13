//! Gives each build of the program its own version: the package's version, and the time and the hash of the commit, as in
//! `0.2.0+20261222.0533.a1b2c3d`. So a package replaces an earlier one, and operators see which nodes have been upgraded.
//!
//! Sources without git have only the package's version. A build that is not for a release is `0.2.0+debug`, which `annulus bench` looks
//! for. It names no commit, because developers would have to compile the program again after each one.

use std::{env, path::Path, process::Command};

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    let version = env::var("CARGO_PKG_VERSION").unwrap_or_default();
    let is_release = env::var("PROFILE").is_ok_and(|profile| profile == "release");
    // The sources may be in a folder of another repository.
    let commit = (is_release && Path::new("../.git").exists()).then(commit).flatten();
    let build = if is_release { commit } else { Some("debug".to_owned()) };
    let build = build.map(|build| format!("+{build}")).unwrap_or_default();
    println!("cargo::rustc-env=BUILD_VERSION={version}{build}");
}

/// The time and the hash of the commit. Cargo runs this again when the commit changes.
fn commit() -> Option<String> {
    for state in ["HEAD", "refs/heads", "packed-refs"] {
        let path = git(&["rev-parse", "--git-path", state])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    // In UTC, so that later commits have later versions.
    let format = ["--date=format-local:%Y%m%d.%H%M", "--format=%cd.%h"];
    let commit = git(&[
        "show",
        "--no-patch",
        "--no-show-signature",
        "--abbrev=7",
        format[0],
        format[1],
    ])?;
    let is_version = |byte: u8| byte.is_ascii_hexdigit() || byte == b'.';
    commit.bytes().all(is_version).then_some(commit)
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).env("TZ", "UTC0").output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
