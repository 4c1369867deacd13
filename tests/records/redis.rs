//! Imports from a Redis. A scripted server plays the faults. The test with a real one is skipped if `redis-server` is not installed.

use std::{
    io::{BufRead as _, BufReader, Write as _},
    net::{TcpListener, TcpStream},
    process::{Child, Command, Stdio},
    thread,
};

use serde_json::json;

use super::{fails, succeeds};
use crate::support::{Cluster, eventually, free_ports};

/// Expects these commands on one connection, answers them, and then closes it. Returns its URL.
fn scripted(script: &'static [(&str, &str)]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        let (socket, _) = listener.accept().unwrap();
        let mut lines = BufReader::new(&socket).lines().map(Result::unwrap);
        for (command, reply) in script {
            let count: usize = lines.next().unwrap()[1..].parse().unwrap();
            let words: Vec<String> = lines.by_ref().take(2 * count).skip(1).step_by(2).collect();
            assert!(words.join(" ").starts_with(command), "{words:?} instead of {command}");
            (&socket).write_all(reply.replace('|', "\r\n").as_bytes()).unwrap();
        }
    });
    url
}

#[test]
fn repeated_keys_count_once_and_a_lost_server_is_named() {
    let cluster = Cluster::start(1);
    let url = scripted(&[
        ("PING", "+PONG|"),
        ("INFO", "-NOPERM|"),
        ("DBSIZE", ":9|"),
        ("SCAN 0", "*2|$1|5|*3|$1|a|$1|z|$1|g|"),
        ("TYPE a", "+string|"),
        ("TYPE z", "+zset|"),
        ("TYPE g", "+none|"),
        ("STRLEN a", ":1|"),
        ("GET a", "$1|v|"),
        ("PTTL a", ":60000|"),
        ("SCAN 5", "*2|$1|6|*2|$1|z|$1|a|"),
        ("SCAN 6", "*2|$1|0|*1|$9|cut"),
    ]);
    let said = fails(
        &cluster,
        &format!("import {url} -b b"),
        "",
        "has closed the connection; the import is incomplete",
    );
    assert!(
        said.starts_with("stored 1 (1 B), 1 deleted meanwhile, 1 of type zset skipped\n"),
        "{said}"
    );
    assert!(cluster.get(0, "/v1/kv/b/a").header("annulus-expires").is_some());

    let url = scripted(&[("PING", "-NOAUTH Authentication required.|")]);
    fails(&cluster, &format!("import {url} -b b"), "", "needs a password");
    let url = scripted(&[("PING", "HTTP/1.1 400 Bad Request|")]);
    fails(&cluster, &format!("import {url} -b b"), "", "not that of a Redis");
}

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn a_real_redis_is_copied() {
    let cluster = Cluster::start(1);
    let (host, port) = (cluster.host(), free_ports(cluster.host(), 1)[0]);
    let mut server = Command::new("redis-server");
    server.args([
        "--bind",
        host,
        "--port",
        &port.to_string(),
        "--requirepass",
        "s@cret",
        "--save",
        "",
    ]);
    let Ok(_server) = server
        .current_dir(cluster.path())
        .stdout(Stdio::null())
        .spawn()
        .map(Server)
    else {
        return eprintln!("skipped: redis-server is not installed");
    };
    eventually("Redis listens", || TcpStream::connect((host, port)).is_ok());
    let many = |each: &str| format!("EVAL \"for i = 1, 2500 do redis.call({each}) end\" 0");
    let commands = [
        "AUTH s@cret",
        "SELECT 2",
        r#"SET "a*\xff" "\x00\xfe" EX 3600"#,
        "HSET a*hash name Mia age 30",
        "RPUSH a*list b a b",
        "SADD a*set b a",
        "ZADD a*scores 1 a",
        "XADD a*events * a b",
        &many("'HSET', 'a*wide', i, i"),
        &many("'RPUSH', 'a*long', i"),
        &many("'SADD', 'huge', string.rep('x', 4000) .. i"),
        r#"HSET binary a "\xff""#,
        "SELECT 3",
        "SETRANGE large 2000000 x",
        "SET small x",
        "EVAL \"for i = 1, 600 do redis.call('SET', string.rep('k', 20000) .. i, i) end\" 0",
        "QUIT\r\n",
    ];
    let mut socket = TcpStream::connect((host, port)).unwrap();
    socket.write_all(commands.join("\r\n").as_bytes()).unwrap();
    let replies = std::io::read_to_string(socket).unwrap();
    assert!(!replies.contains("\n-"), "{replies}");

    let import = |password: &str| format!("import redis://:{password}@{host}:{port}/2 -b b");
    assert!(!fails(&cluster, &import("mistyped"), "", "password").contains("mistyped"));
    succeeds(&cluster, "bucket declare b --ttl 1000h", "");
    let said = succeeds(&cluster, &(import("s%40cret") + " --prefix a*"), "");
    for part in ["stored 6 ", "1 of type zset skipped", "1 of type stream skipped"] {
        assert!(said.contains(part), "{said}");
    }
    let get = |key: &str| cluster.get(0, &format!("/v1/kv/b/a*{key}"));
    assert_eq!(get("%FF").body, b"\0\xfe");
    let expires = humantime::parse_rfc3339(get("%FF").header("annulus-expires").unwrap()).unwrap();
    let lifetime = expires.duration_since(std::time::SystemTime::now()).unwrap();
    assert!((3500..3660).contains(&lifetime.as_secs()), "{lifetime:?}");
    assert_eq!(get("hash").json(), json!({"name": "Mia", "age": "30"}));
    assert_eq!(get("hash").header("annulus-expires"), None);
    assert_eq!(get("list").json(), json!(["b", "a", "b"]));
    assert_eq!(get("set").json(), json!(["a", "b"]));
    assert_eq!(get("wide").json().as_object().unwrap().len(), 2500);
    assert_eq!(get("long").json()[2499], "2500");

    let said = fails(&cluster, &import("s%40cret"), "", "2 failed");
    assert!(
        said.contains("b/huge: it has more than 8 MiB") && said.contains("not UTF-8"),
        "{said}"
    );

    let dry = format!("import redis://:s%40cret@{host}:{port}/3 -b other --dry-run");
    assert!(fails(&cluster, &dry, "", "601 failed").contains("would store 1 "));
    fails(&cluster, &(dry + " --prefix large"), "", "other/large");
    assert_eq!(cluster.get(0, "/v1/kv/other/small").status, 404);
}
