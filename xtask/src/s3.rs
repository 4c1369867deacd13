//! Tests backups with a real S3 server.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The tests that need it.
pub(crate) const TESTS: &str = "backup::s3::";

pub(crate) fn smoke(root: &Path) -> Result<(), String> {
    crate::cluster_tests(&["--ignored", TESTS], ("ANNULUS_MINIO", minio(root)?.as_os_str()))
}

/// The MinIO of this machine. If it has none, conda-forge's is installed into `target/minio`.
fn minio(root: &Path) -> Result<PathBuf, String> {
    let installed = root.join("target/minio/bin/minio");
    let runs = |program: &PathBuf| Command::new(program).arg("--version").output().is_ok();
    if let Some(found) = ["minio".into(), installed.clone()].into_iter().find(runs) {
        return Ok(found);
    }
    let mut install = Command::new("micromamba");
    install.args([
        "create",
        "--quiet",
        "--yes",
        "--channel",
        "conda-forge",
        "minio-server",
        "--prefix",
    ]);
    crate::run(install.arg(root.join("target/minio")))
        .map_err(|why| format!("this check needs minio, or micromamba to install it: {why}"))?;
    Ok(installed)
}
