//! Tests the Helm chart with a real control plane of Kubernetes, and real nodes.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::programs;

pub(crate) const TESTS: &str = "packaging/helm/test";

/// The test sets a feature gate of this version of Kubernetes.
const PACKAGES: [&str; 4] = [
    "kubernetes-server=1.34",
    "kubernetes-client=1.34",
    "kubernetes-helm=4",
    "etcd",
];

pub(crate) fn smoke(root: &Path) -> Result<(), String> {
    programs::run_with(root, Command::new("scripts/package").arg("image"))?;
    let mut path = tools(root)?.into_os_string();
    path.push(":");
    path.push(std::env::var_os("PATH").unwrap_or_default());
    let mut test = Command::new("python3");
    crate::run(test.arg(root.join(TESTS).join("run.py")).env("PATH", path))
}

/// Installs conda-forge's packages into `target/kubernetes`, and returns the folder of their programs.
fn tools(root: &Path) -> Result<PathBuf, String> {
    let prefix = root.join("target/kubernetes");
    let programs = prefix.join("bin");
    if !["helm", "kubectl", "kube-apiserver", "etcd"]
        .iter()
        .all(|name| programs.join(name).exists())
    {
        let mut install = Command::new("micromamba");
        install.args(["create", "--quiet", "--yes", "--channel", "conda-forge"]);
        crate::run(install.args(PACKAGES).arg("--prefix").arg(prefix))
            .map_err(|why| format!("this check needs micromamba to install Kubernetes and Helm: {why}"))?;
    }
    Ok(programs)
}
