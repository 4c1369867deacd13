//! Real nodes explain keys and requests, log the slow ones, and send traces to a collector.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

use serde_json::Value;

use crate::support::{Cluster, eventually, run};

/// The index of an owner of `b/k`, in the order of its preference list.
fn owner(cluster: &Cluster, place: usize) -> usize {
    let name = cluster.get(0, "/v1/ring/b/k").json()["owners"][place].clone();
    name.as_str().unwrap()[1..].parse::<usize>().unwrap() - 1
}

fn command(cluster: &Cluster, node: usize, arguments: &[&str]) -> (String, String) {
    let output = run(&[arguments, &["--url", cluster.http(node)]].concat());
    let (out, error) = (
        String::from_utf8(output.stdout).unwrap(),
        String::from_utf8(output.stderr).unwrap(),
    );
    assert!(output.status.success(), "{error}");
    (out, error)
}

#[test]
fn a_key_and_the_cluster_are_explained_while_an_owner_is_down() {
    let mut cluster = Cluster::start(4);
    let (first, dead) = (owner(&cluster, 0), owner(&cluster, 2));
    let name = format!("n{}", dead + 1);
    cluster.kill(dead);
    eventually("the overview to name the node", || {
        let attention = cluster.get(first, "/v1/overview").json()["attention"][0].clone();
        attention["kind"] == "node-down" && attention["nodes"][0] == name.as_str()
    });
    assert_eq!(cluster.put(first, "/v1/kv/b/k?w=3&sloppy=true", b"hello").status, 204);
    let explanation = cluster.get(first, "/v1/explain/b/k").json();
    let states = explanation["owners"]
        .as_array()
        .unwrap()
        .iter()
        .map(|owner| &owner["state"]);
    assert!(states.eq(["current", "current", "unreachable"]), "{explanation}");
    assert_eq!(explanation["owners"][1]["versions"][0]["bytes"], 5);
    assert_eq!(explanation["hints"][0]["for"], name.as_str());
    let (shown, _) = command(&cluster, first, &["explain", "b", "k"]);
    assert!(shown.contains(&format!("A hint for {name} waits at")), "{shown}");
    let (shown, _) = command(&cluster, first, &["overview"]);
    let (availability, attention) = shown.split_once("\n\n").unwrap();
    assert!(availability.starts_with("All data can be read and written."), "{shown}");
    assert!(attention.starts_with(&format!("critical: {name} is down")), "{shown}");
    for (arguments, expected) in [
        (
            &["status"][..],
            "Undeclared buckets: each key has at least 2 copies left.",
        ),
        (&["events"], &format!("{name} is down.")),
        (&["history"], "REQUESTS/S"),
        (&["bucket", "sizes"], "all keys"),
    ] {
        let (shown, _) = command(&cluster, first, arguments);
        assert!(shown.contains(expected), "{shown}");
    }
    eventually("the load to be measured", || {
        cluster.get(first, "/v1/kv/b/k");
        cluster.get(first, "/v1/overview").json()["load"]["requests_per_second"].as_f64() > Some(0.0)
    });
}

#[test]
fn a_request_shows_its_steps_at_both_nodes() {
    let cluster = Cluster::start(3);
    let (coordinator, other) = (owner(&cluster, 0), owner(&cluster, 1));
    let written = cluster.put(other, "/v1/kv/b/k?explain=true&w=all", b"v");
    let steps = written.header("server-timing").unwrap();
    for expected in [
        "total;dur=".to_owned(),
        ", forward;dur=".to_owned(),
        format!("desc=\"n{}\"", coordinator + 1),
        ", write;dur=".to_owned(),
        format!(", n{};dur=", other + 1),
        ", sync;dur=".to_owned(),
    ] {
        assert!(steps.contains(&expected), "{expected} is not in {steps}");
    }
    assert_eq!(cluster.get(other, "/v1/kv/b/k").header("server-timing"), None);
    let (value, steps) = command(&cluster, other, &["get", "b", "k", "--explain"]);
    assert!(value == "v" && steps.contains("has the same"), "{steps}");
    let (lines, _) = command(&cluster, other, &["recording"]);
    let events: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert!(
        events
            .iter()
            .any(|event| event["what"] == "Forward" && event["event"] == "sent")
    );
}

#[test]
fn a_slow_request_is_logged_with_the_node_that_it_waited_for() {
    let cluster = Cluster::start_with(3, &["--slow-request", "200ms", "--heartbeat", "5s"]);
    let (first, hung) = (owner(&cluster, 0), owner(&cluster, 2));
    cluster.signal(hung, "STOP");
    let path = "/v1/kv/b/k?w=all&timeout=400ms";
    let response = cluster.request(first, "PUT", path, &[("x-request-id", "order-17")], b"secret");
    cluster.signal(hung, "CONT");
    assert_eq!(
        (response.status, response.header("x-request-id")),
        (504, Some("order-17"))
    );
    let log = cluster.log(first);
    let line = log.lines().find(|line| line.contains("order-17")).expect(&log);
    let waited = line
        .split(", ")
        .find(|step| step.starts_with(&format!("n{};dur=", hung + 1)));
    assert!(
        line.contains("slow request") && waited.is_some_and(|step| step.contains("no answer")),
        "{line}"
    );
    assert!(!log.contains("secret"));
}

#[test]
fn recordings_that_nobody_reads_do_not_pile_up() {
    let cluster = Cluster::start_with(1, &["--engine", "memory"]);
    // The recording must be larger than the buffers of a socket.
    let line = "{\"op\":\"get\",\"bucket\":\"b\",\"key\":\"k\"}\n".repeat(1000);
    let mut connection = cluster.connect(0);
    for _ in 0..50 {
        assert_eq!(
            connection
                .request("POST", "/v1/batch", &[], line.as_bytes())
                .unwrap()
                .status,
            200
        );
    }
    let mut lazy = [cluster.connect(0), cluster.connect(0)];
    for connection in &mut lazy {
        connection
            .send(b"GET /v1/recording HTTP/1.1\r\nhost: n1\r\n\r\n")
            .unwrap();
        assert!(connection.receive().unwrap().starts_with(b"HTTP/1.1 200"));
    }
    assert_eq!(cluster.get(0, "/v1/recording").status, 429);
    drop(lazy);
    eventually("room for a recording", || cluster.get(0, "/v1/recording").status == 200);
}

/// A collector that answers its first request with `503`, and passes on the bodies of the others.
fn collector() -> (String, mpsc::Receiver<Value>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (bodies, received) = mpsc::channel();
    std::thread::spawn(move || {
        for (number, stream) in listener.incoming().enumerate() {
            let mut stream = BufReader::new(stream.unwrap());
            let head: Vec<String> = (&mut stream)
                .lines()
                .map(Result::unwrap)
                .take_while(|line| !line.is_empty())
                .collect();
            assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
            let length = head
                .iter()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            let mut body = vec![0; length.unwrap()];
            stream.read_exact(&mut body).unwrap();
            let status = if number == 0 { "503 Busy" } else { "200 OK" };
            write!(
                stream.get_mut(),
                "HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
            )
            .unwrap();
            if number > 0 && bodies.send(serde_json::from_slice(&body).unwrap()).is_err() {
                return;
            }
        }
    });
    (url, received)
}

#[test]
fn only_sampled_requests_reach_the_collector_as_children_of_their_callers() {
    const TRACE: &str = "000000000000000000000000000000a1";
    const CALLER: &str = "00000000000000b2";
    let (url, received) = collector();
    let cluster = Cluster::start_with(1, &["--otlp-endpoint", &url, "--slow-request", "0s"]);
    cluster.get(0, "/v1/kv/b/secret");
    for flags in ["00", "01"] {
        let parent = format!("00-{TRACE}-{CALLER}-{flags}");
        let response = cluster.request(0, "PUT", "/v1/kv/b/secret", &[("traceparent", &parent)], b"v");
        assert_eq!((response.status, response.header("server-timing")), (204, None));
    }
    let document = received.recv_timeout(Duration::from_secs(60)).unwrap();
    assert!(!document.to_string().contains("secret"));
    let spans = document["resourceSpans"][0]["scopeSpans"][0]["spans"]
        .as_array()
        .unwrap();
    let named = |name: &str| {
        let found: Vec<_> = spans.iter().filter(|span| span["name"] == name).collect();
        assert_eq!(found.len(), 1, "{name} in {document}");
        found[0]
    };
    let (request, write, sync) = (named("PUT /v1/kv/{bucket}/{key}"), named("write"), named("sync"));
    assert!(spans.iter().all(|span| span["traceId"] == TRACE));
    assert_eq!(request["parentSpanId"], CALLER);
    assert_eq!(
        (&write["parentSpanId"], &sync["parentSpanId"]),
        (&request["spanId"], &write["spanId"])
    );
}
