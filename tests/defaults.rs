//! A user who sets no option gets no wrong answer, and leaves no door open.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;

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
    let cluster = Cluster::start_with(1, &["--max-inflight-bytes", "8MiB"]);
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
