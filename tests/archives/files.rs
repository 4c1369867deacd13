//! Files with values are durable and private, and files of any size take little memory.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::{Command, Output};

use super::{path_in, succeeds};
use crate::support::{BINARY, Cluster};

/// Runs the program in the cluster's directory, at the end of a line of the shell.
fn after(cluster: &Cluster, before: &str, arguments: &str) -> Output {
    Command::new("sh")
        .args(["-c", &format!("{before} \"$0\" {arguments}"), BINARY])
        .env("ANNULUS_URL", cluster.urls())
        .current_dir(cluster.path())
        .output()
        .unwrap()
}

const WRITERS: [&str; 3] = [
    "export archive --archive",
    "export new/tree --bucket b",
    "get b folder/k --output value",
];

#[test]
fn only_the_owner_can_read_new_files_with_values() {
    let cluster = Cluster::start(1);
    cluster.put(0, "/v1/kv/b/folder/k", b"secret");
    for arguments in WRITERS {
        assert!(after(&cluster, "umask 0;", arguments).status.success(), "{arguments}");
    }
    let mode = |name: &str| fs::metadata(path_in(&cluster, name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["archive", "new/tree/folder/k", "value"].map(mode), [0o600; 3]);
    assert_eq!(["new", "new/tree", "new/tree/folder"].map(mode), [0o700; 3]);
    let archive = path_in(&cluster, "archive");
    for (earlier, next) in [(0o640, 0o640), (0o644, 0o600)] {
        fs::set_permissions(&archive, Permissions::from_mode(earlier)).unwrap();
        succeeds(&cluster, &["export", &archive, "--archive"]);
        assert_eq!(mode("archive"), next);
    }
}

#[test]
fn files_with_values_are_synced_with_their_folders() {
    let cluster = Cluster::start(1);
    if !after(&cluster, "strace -o /dev/null", "--version").status.success() {
        return eprintln!("skipped: this test needs strace");
    }
    cluster.put(0, "/v1/kv/b/folder/k", b"secret");
    let root = fs::canonicalize(cluster.path()).unwrap();
    let folders: [&[&str]; 3] = [&[""], &["/new/tree", "/new/tree/folder"], &[""]];
    for (arguments, folders) in WRITERS.into_iter().zip(folders) {
        let strace = "strace -f -y -o calls -e trace=fsync,rename,renameat,renameat2";
        assert!(after(&cluster, strace, arguments).status.success(), "{arguments}");
        let calls = fs::read_to_string(root.join("calls")).unwrap();
        let (before, later) = calls.rsplit_once("rename").unwrap_or((&calls, &calls));
        let is_file = |call: &str| call.contains("fsync(") && (call.contains("partial") || call.contains("value>"));
        assert!(before.lines().any(is_file), "{calls}");
        for folder in folders {
            assert!(
                later.contains(&format!("<{}{folder}>", root.display())),
                "{folder}: {calls}"
            );
        }
    }
}

#[test]
fn huge_files_are_refused_for_what_they_are() {
    let cluster = Cluster::start(1);
    cluster.put(0, "/v1/kv/b/image", b"v");
    fs::create_dir(path_in(&cluster, "tree")).unwrap();
    fs::write(
        path_in(&cluster, "begun"),
        "{\"annulus_archive\":2,\"declarations\":{}}\n",
    )
    .unwrap();
    for name in ["tree/image", "begun"] {
        let file = File::options().create(true).append(true).open(path_in(&cluster, name));
        file.unwrap().set_len(3 << 30).unwrap();
    }
    let limited = |arguments| after(&cluster, "ulimit -c 0; ulimit -v 1000000;", arguments);
    for (arguments, why) in [
        ("import tree/image", "no archive"),
        ("import - </dev/zero", "no archive"),
        ("import begun", "a line has more than"),
        ("import tree --bucket b", "limit"),
        ("put b k --file tree/image", "no node accepts"),
        ("put b k - </dev/zero", "no node accepts"),
        ("get b k --token-file tree/image", "too large"),
        ("serve --config tree/image", "more than"),
    ] {
        let done = limited(arguments);
        let said = String::from_utf8_lossy(&done.stderr);
        assert!(
            matches!(done.status.code(), Some(1 | 2)) && said.contains(why),
            "{arguments}: {said}"
        );
    }
    assert!(limited("export tree --bucket b").status.success());
    assert_eq!(fs::read(path_in(&cluster, "tree/image")).unwrap(), b"v");
}
