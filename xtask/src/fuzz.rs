//! Builds the fuzz targets with libFuzzer, and runs each for a few seconds. Without a C++ compiler, runs the property tests on random
//! bytes instead.

use std::path::Path;
use std::process::Command;

/// How long CI runs each target.
pub(crate) const SECONDS: u32 = 6;

const TARGETS: [&str; 9] = [
    "message",
    "frame",
    "hello",
    "token",
    "ring",
    "http",
    "certificate",
    "records",
    "follow",
];
/// What libFuzzer needs to see which code an input reaches.
const FLAGS: &str = "--cfg fuzzing -C debug-assertions -C passes=sancov-module -C llvm-args=-sanitizer-coverage-level=4 \
    -C llvm-args=-sanitizer-coverage-inline-8bit-counters -C llvm-args=-sanitizer-coverage-pc-table \
    -C llvm-args=-sanitizer-coverage-trace-compares";
/// Named, so that cargo does not use the flags for build scripts.
const PLATFORM: &str = "x86_64-unknown-linux-gnu";
const BUILT: &str = "fuzz/target";

/// Whether this machine can build the targets.
pub(crate) fn can_build() -> bool {
    let compiler = Command::new("c++").arg("--version").output();
    compiler.is_ok_and(|output| output.status.success()) && cfg!(all(target_arch = "x86_64", target_os = "linux"))
}

/// The command that builds the targets.
pub(crate) fn build(root: &Path) -> Command {
    let mut build = Command::new("cargo");
    build.args([
        "build",
        "--quiet",
        "--release",
        "--manifest-path",
        "fuzz/Cargo.toml",
        "--target",
        PLATFORM,
    ]);
    build.env("RUSTFLAGS", FLAGS).env("CARGO_TARGET_DIR", root.join(BUILT));
    build
}

pub(crate) fn smoke(root: &Path, seconds: u32) -> Result<(), String> {
    if !can_build() {
        println!(
            "fuzz-smoke: libFuzzer needs a C++ compiler and Linux on x86-64; running the property tests on random bytes instead"
        );
        // The last argument selects these tests by their names.
        return crate::cargo(&[
            "test",
            "--quiet",
            "--package",
            "annulus-protocol",
            "--package",
            "annulus-causality",
            "--package",
            "annulus-ring",
            "bytes",
        ]);
    }
    crate::run(&mut build(root))?;
    let built = root.join(BUILT);
    for target in TARGETS {
        println!("fuzz-smoke: {target}");
        // libFuzzer writes new inputs to the first folder, which git ignores. It only reads the seeds.
        let corpus = root.join("fuzz/corpus").join(target);
        let artifacts = root.join("fuzz/artifacts").join(target);
        for folder in [&corpus, &artifacts] {
            std::fs::create_dir_all(folder).map_err(|error| format!("cannot create {}: {error}", folder.display()))?;
        }
        let status = Command::new(built.join(PLATFORM).join("release").join(target))
            .arg(&corpus)
            .arg(root.join("fuzz/seeds").join(target))
            .args([
                &format!("-max_total_time={seconds}"),
                "-rss_limit_mb=2048",
                "-verbosity=0",
            ])
            .arg(format!("-artifact_prefix={}/", artifacts.display()))
            .status()
            .map_err(|error| format!("cannot run the fuzz target {target}: {error}"))?;
        if !status.success() {
            return Err(format!(
                "fuzz target {target} failed: the input is in fuzz/artifacts/{target}; add a test with it before you fix the bug"
            ));
        }
    }
    Ok(())
}
