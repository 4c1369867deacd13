//! A user who sets no option gets no wrong answer, and leaves no door open.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::support::{Cluster, eventually, run};

#[test]
fn empty_nodes_wait_for_init_also_when_they_have_lost_their_disks() {
    let mut cluster = Cluster::prepare_in(tempfile::tempdir().unwrap(), 3, &[]);
    let init = |cluster: &Cluster, nodes: &str, deadline: &str| {
        let output = run(&[
            "init",
            "--nodes",
            nodes,
            "--deadline",
            deadline,
            "--url",
            cluster.http(0),
        ]);
        (
            output.status.success(),
            String::from_utf8([output.stdout, output.stderr].concat()).unwrap(),
        )
    };
    let await_waiting = |cluster: &Cluster| {
        eventually("three nodes that wait", || {
            init(cluster, "4", "0s").1.contains("only 3 of 4 nodes (n1, n2, n3)")
        });
    };
    for node in 0..3 {
        cluster.remove_flag(node, "--bootstrap-expect");
        cluster.launch(node);
    }
    await_waiting(&cluster);
    assert!(init(&cluster, "2", "1m").1.contains("3 nodes know each other"));
    let formed = (true, "The cluster is formed. Its nodes: n1, n2, n3\n".to_owned());
    assert_eq!(init(&cluster, "3", "1m"), formed);
    (0..3).for_each(|node| cluster.await_ready(node));
    assert_eq!(cluster.put(1, "/v1/kv/carts/eve", b"bread").status, 204);
    assert_eq!(init(&cluster, "5", "1m"), formed);
    assert_eq!(cluster.get(2, "/v1/kv/carts/eve").body, b"bread");

    (0..3).for_each(|node| cluster.kill(node));
    for node in 0..3 {
        fs::remove_dir_all(cluster.flag(node, "--data-dir")).unwrap();
        cluster.launch(node);
    }
    await_waiting(&cluster);
    assert_eq!(cluster.get(0, "/v1/kv/carts/eve").status, 503);
}

#[test]
fn only_the_owner_can_enter_a_data_directory_also_one_that_existed() {
    let mut cluster = Cluster::start(1);
    let directory = cluster.flag(0, "--data-dir");
    let mode = || fs::metadata(&directory).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(), 0o700);
    cluster.kill(0);
    fs::set_permissions(&directory, fs::Permissions::from_mode(0o755)).unwrap();
    cluster.restart(0);
    assert_eq!(mode(), 0o700);
}

#[test]
fn an_eventual_bucket_refuses_a_client_that_relies_on_an_idempotency_key() {
    let cluster = Cluster::start(1);
    let (key, ttl) = (("Idempotency-Key", "order-1"), ("Idempotency-TTL", "90s"));
    for (method, path) in [
        ("PUT", "/v1/kv/b/k"),
        ("POST", "/v1/kv/b/k?op=touch&ttl=1h"),
        ("DELETE", "/v1/kv/b/k"),
    ] {
        let refused = cluster.request(0, method, path, &[key], b"");
        assert!(
            refused.json()["detail"].to_string().contains("b is eventual"),
            "{method}"
        );
        assert_eq!(
            cluster.request(0, method, path, &[key, ttl], b"").status,
            204,
            "{method}"
        );
    }
}

#[test]
fn answers_that_nobody_reads_count_towards_the_limit_until_their_clients_leave() {
    // With the usual timeout, the node would close their connections within seconds.
    let cluster = Cluster::start_with(1, &["--max-inflight-bytes", "8MiB", "--request-timeout", "1h"]);
    let missing = cluster.get(0, "/v1/kv/b/k");
    let context = [("Annulus-Context", missing.header("annulus-context").unwrap())];
    for sibling in 0..8 {
        assert_eq!(
            cluster
                .request(0, "PUT", "/v1/kv/b/k", &context, &vec![sibling; 1 << 20])
                .status,
            204
        );
    }
    assert_eq!(cluster.put(0, "/v1/kv/b/small", b"v").status, 204);
    let mut idle = Vec::new();
    eventually("a refusal", || {
        let mut client = TcpStream::connect(cluster.http(0)).unwrap();
        write!(client, "GET /v1/kv/b/k HTTP/1.1\r\nHost: {}\r\n\r\n", cluster.http(0)).unwrap();
        client.peek(&mut [0]).unwrap();
        idle.push(client);
        cluster.get(0, "/v1/kv/b/k").status == 429
    });
    assert!(idle.len() <= 2, "{} answers of 8 MiB wait in memory", idle.len());
    let line = cluster.request(0, "POST", "/v1/batch", &[], br#"{"op":"get","bucket":"b","key":"k"}"#);
    assert_eq!(line.json()["status"], 429);
    assert_eq!(cluster.get(0, "/v1/kv/b/small").status, 200);
    drop(idle);
    eventually("the memory to be free", || cluster.get(0, "/v1/kv/b/k").status == 300);
}

/// Lets a node abort if it asks the system for more than so many further bytes.
#[cfg(target_os = "linux")]
fn cap_memory(cluster: &Cluster, node: usize, more: u64) {
    let pid = cluster.pid(node);
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let data = status.lines().find_map(|line| line.strip_prefix("VmData:")).unwrap();
    let bytes = (data.trim_end_matches("kB").trim().parse::<u64>().unwrap() << 10) + more;
    let limits = [format!("--pid={pid}"), format!("--data={bytes}"), "--core=0".to_owned()];
    assert!(Command::new("prlimit").args(limits).status().unwrap().success());
}

#[test]
#[cfg(target_os = "linux")]
fn nodes_stay_below_a_cap_whatever_their_clients_ask_for_and_do_not_read() {
    const KEYS: usize = 48;
    let cluster = Cluster::start_with(3, &["--max-inflight-bytes", "8MiB", "--cache-bytes", "16MiB"]);
    let strong = cluster.put(0, "/v1/buckets/strong", br#"{"consistency":"strong"}"#);
    assert_eq!(strong.status, 200);
    for (bucket, key) in ["b", "strong"]
        .into_iter()
        .flat_map(|bucket| (0..KEYS).map(move |key| (bucket, key)))
    {
        let path = format!("/v1/kv/{bucket}/{key}");
        eventually("a write", || {
            cluster.put(0, &path, &vec![key as u8; 1 << 20]).status == 204
        });
    }
    for key in 0..4 {
        assert_eq!(
            cluster
                .put(0, &format!("/v1/kv/strong/%7Bt%7D{key}"), &vec![0; 1 << 20])
                .status,
            204
        );
    }
    (0..3).for_each(|node| cap_memory(&cluster, node, 256 << 20));
    let get = |path: String| format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let batch = |bucket: &str| {
        let lines = (0..KEYS).map(|key| format!("{{\"op\":\"get\",\"bucket\":\"{bucket}\",\"key\":\"{key}\"}}\n"));
        let body: String = lines.collect();
        format!(
            "POST /v1/batch HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    let atomic = |last: &str| {
        let lines = (0..4).map(|key| format!("{{\"op\":\"get\",\"bucket\":\"strong\",\"key\":\"{{t}}{key}\"}}\n"));
        let body = lines.collect::<String>() + last;
        format!(
            "POST /v1/batch?atomic=true HTTP/1.1\r\nHost: localhost\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
    };
    let kinds: [(&str, &dyn Fn(usize) -> String); 7] = [
        ("atomic reads", &|_| atomic("")),
        ("atomic writes", &|_| {
            atomic(r#"{"op":"delete","bucket":"strong","key":"{t}other"}"#)
        }),
        ("values", &|client| get(format!("/v1/kv/b/{}", client % KEYS))),
        ("strong values", &|client| {
            get(format!("/v1/kv/strong/{}", client % KEYS))
        }),
        ("batches", &|_| batch("b")),
        ("strong batches", &|_| batch("strong")),
        ("feeds", &|_| get("/v1/changes/b?since=0&include=value".to_owned())),
    ];
    for (kind, request) in kinds {
        // After small answers, the node expects no large ones.
        (0..60).for_each(|_| drop(cluster.get(0, "/v1/kv/b/none")));
        let mut clients = Vec::from_iter((0..400).map(|_| TcpStream::connect(cluster.http(0)).unwrap()));
        cluster.signal(0, "STOP");
        for (number, client) in clients.iter_mut().enumerate() {
            client.write_all(request(number).as_bytes()).unwrap();
        }
        cluster.signal(0, "CONT");
        let mut served = 0;
        for client in &clients {
            let mut status = [0; 12];
            assert_eq!(client.peek(&mut status).ok(), Some(12), "{kind}: {}", cluster.log(0));
            served += usize::from(status.ends_with(b"200"));
        }
        assert!(served > 0, "{kind}");
        drop(clients);
        for node in 0..3 {
            eventually(kind, || cluster.get(node, "/v1/kv/b/0").status == 200);
        }
    }
}

#[test]
fn a_lost_node_ends_and_leaves_its_data_for_an_export() {
    let mut cluster = Cluster::start(4);
    for key in 0..10 {
        assert_eq!(cluster.put(0, &format!("/v1/kv/b/{key}?w=all"), b"v").status, 204);
    }
    cluster.kill(3);
    eventually("the removal", || {
        let removal = run(&[
            "ring",
            "remove",
            "n4",
            "--lost",
            "--yes",
            "--wait",
            "--url",
            cluster.http(0),
        ]);
        removal.status.success()
    });
    for _ in 0..2 {
        cluster.launch(3);
        assert_eq!(cluster.await_exit(3), Some(1));
    }
    let (directory, archive) = (cluster.flag(3, "--data-dir"), cluster.path().join("old.archive"));
    assert!(cluster.log(3).contains(&format!("--archive --data-dir {directory}")));
    let export = run(&[
        "export",
        archive.to_str().unwrap(),
        "--archive",
        "--data-dir",
        &directory,
    ]);
    assert!(export.status.success(), "{export:?}");
    assert!(fs::read_to_string(archive).unwrap().contains(r#""key""#));
}

#[test]
fn a_directory_that_was_copied_back_has_no_vote_in_a_strong_bucket() {
    let mut cluster = Cluster::start(3);
    let (key, directory) = ("/v1/kv/accounts/eve", cluster.flag(1, "--data-dir"));
    let copy = cluster.path().join("copy");
    assert_eq!(
        cluster
            .put(0, "/v1/buckets/accounts", br#"{"consistency":"strong"}"#)
            .status,
        200
    );
    eventually("the first write", || cluster.put(0, key, b"100").status == 204);
    for node in [1, 2] {
        eventually("a copy", || {
            cluster.get(node, &format!("{key}?stale=true")).body == b"100"
        });
    }
    [2, 1].into_iter().for_each(|node| cluster.kill(node));
    assert!(
        Command::new("cp")
            .args(["-a", &directory])
            .arg(&copy)
            .status()
            .unwrap()
            .success()
    );
    cluster.restart(1);
    eventually("the second write", || cluster.put(0, key, b"0").status == 204);
    [0, 1].into_iter().for_each(|node| cluster.kill(node));
    fs::remove_dir_all(&directory).unwrap();
    fs::rename(copy, directory).unwrap();
    cluster.launch(1);
    cluster.restart(2);
    assert_eq!(cluster.get(2, key).status, 503);
    cluster.restart(0);
    eventually("the acknowledged value", || cluster.get(2, key).body == b"0");
}
