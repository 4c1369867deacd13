//! Remembers with which files each slow gate has passed, as a hash in `.ci/passed/GATE`.
//!
//! The hash covers contents, not commits. So it needs no base branch, and no order of commits or merges can hide a change.

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

pub(crate) const FOLDER: &str = ".ci/passed";

/// The hash with which a gate has passed last.
pub(crate) fn read(root: &Path, gate: &str) -> Option<String> {
    fs::read_to_string(root.join(FOLDER).join(gate)).ok()
}

pub(crate) fn write(root: &Path, gate: &str, hash: &str) -> Result<(), String> {
    let folder = root.join(FOLDER);
    fs::create_dir_all(&folder)
        .and_then(|()| fs::write(folder.join(gate), hash))
        .map_err(|error| format!("cannot write {FOLDER}/{gate}: {error}"))
}

/// Hashes the names, contents and permission to execute of these files, committed or not. `None` outside a repository.
///
/// Fails if a pathspec matches nothing, because its files may have moved.
pub(crate) fn hash(root: &Path, pathspecs: &[&str]) -> Result<Option<String>, String> {
    if !root.join(".git").exists() {
        return Ok(None);
    }
    let mut list = Command::new("git");
    list.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
    let listed = git(root, list.args(["--error-unmatch", "--"]).args(pathspecs), &[])?;
    let mut names: Vec<&str> = listed.split_terminator('\0').collect();
    names.sort_unstable();
    names.dedup();
    let mut all = Vec::new();
    for name in names {
        let path = root.join(name);
        let (metadata, content) = match fs::metadata(&path).and_then(|metadata| Ok((metadata, fs::read(&path)?))) {
            Ok(file) => file,
            // It is deleted, and git does not know that yet.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => return Err(format!("cannot read {name}: {error}")),
        };
        let is_executable = metadata.permissions().mode() & 0o100 != 0;
        all.extend(format!("{name}\0{is_executable} {}\n", content.len()).bytes());
        all.extend(content);
    }
    git(root, Command::new("git").args(["hash-object", "--stdin"]), &all).map(Some)
}

fn git(root: &Path, command: &mut Command, input: &[u8]) -> Result<String, String> {
    command.current_dir(root).stdin(Stdio::piped());
    let started = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let output = started.and_then(|mut process| {
        process.stdin.take().expect("it is piped").write_all(input)?;
        process.wait_with_output()
    });
    let output = output.map_err(|error| format!("cannot run git: {error}"))?;
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    String::from_utf8(output.stdout).map_err(|_| "the name of a file is not UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::collections::BTreeSet;

    use tempfile::TempDir;

    use super::*;

    fn repository() -> TempDir {
        let folder = TempDir::new().unwrap();
        fs::create_dir(folder.path().join("gate")).unwrap();
        fs::write(folder.path().join("gate/a"), "one").unwrap();
        fs::write(folder.path().join(".gitignore"), "built").unwrap();
        run(folder.path(), &["init"]);
        run(folder.path(), &["add", "."]);
        folder
    }

    fn run(root: &Path, arguments: &[&str]) {
        git(root, Command::new("git").args(arguments), &[]).unwrap();
    }

    fn of_gate(root: &Path) -> String {
        hash(root, &["gate"]).unwrap().unwrap()
    }

    #[test]
    fn each_kind_of_change_gives_a_new_hash_before_and_after_git_knows_it() {
        let folder = repository();
        let root = folder.path();
        let [a, b, c] = ["gate/a", "gate/b", "gate/c"].map(|name| root.join(name));
        let changes: [&dyn Fn() -> io::Result<()>; 5] = [
            &|| fs::write(&a, "two"),
            &|| fs::write(&b, ""),
            &|| fs::rename(&b, &c),
            &|| fs::set_permissions(&c, fs::Permissions::from_mode(0o755)),
            &|| fs::remove_file(&a),
        ];
        let mut seen = BTreeSet::from([of_gate(root)]);
        for change in changes {
            change().unwrap();
            let hash = of_gate(root);
            run(root, &["add", "."]);
            assert_eq!(of_gate(root), hash);
            assert!(seen.insert(hash));
        }
    }

    #[test]
    fn other_files_and_ignored_files_do_not_count() {
        let folder = repository();
        let before = of_gate(folder.path());
        for name in ["other", "gate/built"] {
            fs::write(folder.path().join(name), "text").unwrap();
        }
        assert_eq!(of_gate(folder.path()), before);
    }

    #[test]
    fn a_path_without_files_is_an_error() {
        let error = hash(repository().path(), &["gate", "moved"]).unwrap_err();
        assert!(error.contains("moved"), "{error}");
    }

    #[test]
    fn sources_without_a_repository_have_no_hash() {
        assert_eq!(hash(TempDir::new().unwrap().path(), &["gate"]), Ok(None));
    }
}
