//! Clients read and write only what their accounts allow, and only until those end.

use std::time::{Duration, Instant};

use serde_json::json;

use super::{fail, succeed};
use crate::support::{Cluster, Connection, eventually};

/// A request for each path and method of the API, so that no route can be forgotten here.
fn every_request(cluster: &Cluster) -> Vec<String> {
    let description = cluster.get(0, "/openapi.json").json();
    let mut all = Vec::new();
    for (template, entry) in description["paths"].as_object().unwrap() {
        let path = template.replace("{bucket}", "secret").replace("{serial}", "ab");
        let path = path.replace("{key}", "k").replace(['{', '}'], "");
        let methods = entry.as_object().unwrap().keys().filter(|key| *key != "parameters");
        all.extend(methods.map(|method| match (method.as_str(), template.as_str()) {
            ("post", "/v1/kv/{bucket}/{key}") => format!("POST {path}?op=touch&ttl=1h"),
            ("post", "/v1/accounts/{account}") => format!("POST {path}?op=token"),
            ("post", "/v1/links/{link}") => format!("POST {path}?op=promote"),
            ("post", "/v1/cluster/init") => format!("POST {path}?nodes=1"),
            _ => format!("{} {path}", method.to_uppercase()),
        }));
    }
    all
}

#[test]
fn a_stranger_learns_only_whether_the_node_is_ready() {
    let cluster = Cluster::start_secure(1, &[]);
    let token = cluster.add_account("all --admin");
    for line in every_request(&cluster)
        .iter()
        .map(String::as_str)
        .chain(["GET /nothing"])
    {
        let (method, path) = line.split_once(' ').unwrap();
        let is_public = ["/", "/health", "/ready", "/openapi.json"].contains(&path);
        let expected = if is_public { 200 } else { 401 };
        let without = cluster.connect_as_stranger(0).request(method, path, &[], b"").unwrap();
        assert_eq!(without.status, expected, "{line}");
        assert_eq!(without.header("www-authenticate").is_some(), !is_public, "{line}");
        assert_eq!(
            cluster.with_token(0, "annulus_wrong", line, "").status,
            expected,
            "{line}"
        );
        let header = [("authorization", &*format!("Bearer {token}"))];
        let plain = Connection::open(cluster.http(0))
            .unwrap()
            .request(method, path, &header, b"");
        assert!(plain.unwrap().text().contains("tls-required"), "{line}");
    }
}

#[test]
fn a_token_counts_only_once_and_only_in_its_header() {
    let cluster = Cluster::start_secure(1, &[]);
    let token = cluster.add_account("all --admin");
    let (bearer, lower) = (format!("Bearer {token}"), format!("bearer {token}"));
    let in_url = format!("/v1/cluster?access_token={token}");
    for (path, values, status) in [
        ("/v1/cluster", &[&bearer][..], 200),
        ("/v1/cluster", &[&lower], 200),
        ("/v1/cluster", &[&token], 401),
        ("/v1/cluster", &[&bearer, &bearer], 400),
        ("/v1/cluster", &[&format!("{bearer}, {bearer}")], 401),
        (&in_url, &[], 401),
        (&in_url, &[&bearer], 400),
        (&format!("/{token}"), &[], 401),
    ] {
        let headers: Vec<_> = values.iter().map(|value| ("authorization", value.as_str())).collect();
        let response = cluster
            .connect_as_stranger(0)
            .request("GET", path, &headers, b"")
            .unwrap();
        assert_eq!(response.status, status, "{path} {values:?}");
        assert!(!response.text().contains(&token));
    }
    let mut kept = cluster.connect_as_stranger(0);
    for (headers, status) in [(&[("authorization", bearer.as_str())][..], 200), (&[], 401)] {
        assert_eq!(kept.request("GET", "/v1/cluster", headers, b"").unwrap().status, status);
    }
    for file in walkdir::WalkDir::new(cluster.path()).into_iter().flatten() {
        let bytes = std::fs::read(file.path()).unwrap_or_default();
        let has_token = bytes.windows(token.len()).any(|part| part == token.as_bytes());
        assert!(!has_token, "{} has the token", file.path().display());
    }
}

#[test]
fn an_account_without_rights_may_only_find_the_nodes() {
    let cluster = Cluster::start_secure(1, &[]);
    let token = cluster.add_account("nobody");
    let consumer = r#"{"bucket":"secret"}"#;
    assert_eq!(cluster.put(0, "/v1/kv/secret/k", b"v").status, 204);
    assert_eq!(
        cluster.put(0, "/v1/consumers/consumer", consumer.as_bytes()).status,
        200
    );
    let link = json!({"from": [cluster.http(0)], "bucket": "secret"}).to_string();
    let mut allowed = Vec::new();
    for line in every_request(&cluster) {
        let body = match line.as_str() {
            "POST /v1/batch" => r#"{"op":"get","bucket":"secret","key":"k"}"#,
            "PUT /v1/consumers/consumer" => consumer,
            "PUT /v1/links/link" => &link,
            "POST /v1/follow/secret" => "annulus-link-12\n\0\0\0\0\0\0\0\0\0",
            "POST /v1/follow" => "annulus-link-12\n 0123456789abcdef0123456789abcdef\x02dr\x01",
            _ if line.starts_with('P') && !line.contains('?') => "{}",
            _ => "",
        };
        let response = cluster.with_token(0, &token, &line, body);
        if line == "POST /v1/batch" {
            assert_eq!(response.json()["status"], 403);
        } else if response.status != 403 {
            assert!(
                !response.text().contains("secret") || line.ends_with(".json"),
                "{line}: {}",
                response.text()
            );
            allowed.push(line);
        }
    }
    allowed.sort();
    let expected = [
        "/",
        "/health",
        "/openapi.json",
        "/ready",
        "/v1/buckets",
        "/v1/cluster",
        "/v1/consumers",
        "/v1/regions",
        "/v1/ring",
    ];
    assert_eq!(allowed, expected.map(|path| format!("GET {path}")));
}

#[test]
fn a_client_with_rights_to_one_prefix_stays_within_it() {
    let cluster = Cluster::start_secure(3, &[]);
    let token = cluster.add_account("shop --write carts/eu/ --read items");
    for key in [
        "carts/eu/1",
        "carts/eu/2",
        "carts/eu0-secret",
        "carts/us/secret",
        "items/1",
        "other/secret",
    ] {
        assert_eq!(cluster.put(0, &format!("/v1/kv/{key}?w=all"), b"v").status, 204);
    }
    let of_all = cluster.get(0, "/v1/changes/carts?since=0&limit=1").text();
    let of_all: serde_json::Value = serde_json::from_str(of_all.lines().last().unwrap()).unwrap();
    let of_all = of_all["token"].as_str().unwrap();
    let as_shop = |line: &str, body: &str| cluster.with_token(2, &token, line, body);
    for (line, status) in [
        ("PUT /v1/kv/carts/eu/3", 204),
        ("GET /v1/kv/carts/eu%2F1", 200),
        ("DELETE /v1/kv/carts/eu/3", 204),
        ("GET /v1/kv/items/1", 200),
        ("GET /v1/kv/carts/eu/../us/secret", 404),
        ("GET /v1/kv/carts?prefix=eu/", 200),
        ("GET /v1/kv/carts?prefix=eu/&start=eu0", 200),
        ("GET /v1/kv/carts?prefix=eu/&limit=2", 200),
        ("GET /v1/changes/carts?prefix=eu/&since=0&include=value", 200),
        (&format!("GET /v1/changes/carts?prefix=eu/&since={of_all}"), 200),
        ("GET /v1/buckets", 200),
        ("PUT /v1/kv/items/1", 403),
        ("DELETE /v1/kv/items/1", 403),
        ("POST /v1/kv/items/1?op=touch&ttl=1s", 403),
        ("POST /v1/kv/items/1?op=increment", 403),
        ("GET /v1/kv/carts/eu", 403),
        ("GET /v1/kv/carts", 403),
        ("GET /v1/kv/carts?prefix=eu", 403),
        ("GET /v1/changes/carts?since=0", 403),
        (&format!("GET /v1/changes/carts?since={of_all}"), 403),
        ("GET /v1/buckets/other", 403),
        ("DELETE /v1/buckets/carts", 403),
        ("GET /metrics", 403),
    ] {
        let response = as_shop(line, "");
        assert_eq!(response.status, status, "{line}: {}", response.text());
        assert!(
            status != 200 || !response.text().contains("secret") && !response.text().contains("other"),
            "{line}"
        );
    }
    let refusal = |key| {
        let response = as_shop(&format!("GET /v1/kv/carts/us/{key}"), "");
        (
            response.status,
            response.text().replace(key, ""),
            response.headers().count(),
        )
    };
    assert_eq!(refusal("secret"), refusal("absent"));
    let lines =
        ["eu/1", "us/secret", "eu/2"].map(|key| json!({"op": "delete", "bucket": "carts", "key": key}).to_string());
    let results = as_shop("POST /v1/batch", &lines.join("\n")).text();
    let statuses: Vec<&str> = results.lines().map(|line| &line[10..13]).collect();
    assert_eq!(statuses, ["204", "403", "204"]);
    assert_eq!(cluster.get(1, "/v1/kv/carts/us/secret").status, 200);
    assert_eq!(
        cluster.put(0, "/v1/consumers/all", br#"{"bucket":"carts"}"#).status,
        200
    );
    assert_eq!(as_shop("GET /v1/changes/carts?consumer=all", "").status, 403);
    let stolen = json!({"bucket": "carts", "token": of_all}).to_string();
    assert_eq!(as_shop("PUT /v1/consumers/mine", &stolen).status, 403);
    assert_eq!(
        as_shop("PUT /v1/consumers/mine", r#"{"bucket":"carts","prefix":"eu/"}"#).status,
        200
    );
    assert_eq!(as_shop("GET /v1/changes/carts?consumer=mine", "").status, 200);
}

#[test]
fn open_streams_end_at_all_nodes_when_their_right_does() {
    let cluster = Cluster::start_secure(3, &[]);
    for (change, flags, status) in [("token", "", 401), ("set", " --read other", 403), ("remove", "", 401)] {
        let token = cluster.add_account(&format!("{change} --read items"));
        let feeds = |node| cluster.metric(node, "annulus_http_feeds");
        let streams = [0, 1, 2].map(|node| {
            eventually("the last stream has ended", || feeds(node) == 0.0);
            let mut stream = cluster.connect_as_stranger(node);
            let head = "GET /v1/changes/items?mode=stream&heartbeat=60s HTTP/1.1\r\nhost: test";
            stream
                .send(format!("{head}\r\nauthorization: Bearer {token}\r\n\r\n").as_bytes())
                .unwrap();
            eventually("the stream is open", || feeds(node) == 1.0);
            stream
        });
        cluster.administer(1, &format!("account {change} {change}{flags}"));
        assert_eq!(cluster.put(0, "/v1/kv/items/later", b"v").status, 204);
        for (node, mut stream) in streams.into_iter().enumerate() {
            let text = stream.response("GET").unwrap().text();
            assert!(
                text.contains(&format!("\"status\":{status}")) && !text.contains("later"),
                "{text}"
            );
            assert_eq!(
                cluster.with_token(node, &token, "GET /v1/kv/items/later", "").status,
                status
            );
        }
    }
}

#[test]
fn a_reader_that_leaves_frees_its_stream() {
    let cluster = Cluster::start_secure(1, &[]);
    let mut stream = cluster.connect(0);
    stream
        .send(b"GET /v1/changes/items?mode=poll&timeout=45s HTTP/1.1\r\nhost: test\r\n\r\n")
        .unwrap();
    eventually("the request waits", || cluster.metric(0, "annulus_http_feeds") == 1.0);
    let left = Instant::now();
    stream.say_goodbye();
    eventually("the request has ended", || {
        cluster.metric(0, "annulus_http_feeds") == 0.0
    });
    assert!(
        left.elapsed() < Duration::from_secs(30),
        "the request has waited until its timeout"
    );
}

#[test]
fn a_node_that_missed_a_removal_never_accepts_the_token() {
    let mut cluster = Cluster::start_secure(3, &[]);
    let token = cluster.add_account("shop --read items");
    cluster.kill(2);
    let removed = cluster.request(0, "DELETE", "/v1/accounts/shop", &[], b"");
    assert_eq!((removed.status, removed.header("annulus-unreached")), (204, Some("n3")));
    cluster.restart(2);
    assert_eq!(cluster.with_token(2, &token, "GET /v1/kv/items/1", "").status, 401);
}

#[test]
fn accounts_are_changed_only_as_they_were_read() {
    let cluster = Cluster::start_secure(1, &[]);
    let put =
        |headers: &[(&str, &str)], body: &str| cluster.request(0, "PUT", "/v1/accounts/a", headers, body.as_bytes());
    let created = put(
        &[],
        r#"{"rights":[{"bucket":"b","prefix":"","may":"read"}],"admin":false}"#,
    );
    assert!(created.json()["token"].is_string());
    assert_eq!(created.header("cache-control"), Some("no-store"));
    let read = cluster.get(0, "/v1/accounts/a");
    let etag = [("if-match", read.header("etag").unwrap())];
    assert_eq!(put(&etag, &read.text()).json(), read.json(), "it has no token");
    assert_eq!(put(&etag, "{}").status, 412);
    assert_eq!(put(&[("if-none-match", "*")], "{}").status, 412);
    for bad in [
        "",
        "[]",
        r#"{"right":[]}"#,
        r#"{"rights":[{"bucket":"b"}]}"#,
        r#"{"limits":{"bytes":0}}"#,
        r#"{"expires":"soon"}"#,
    ] {
        assert_eq!(put(&[], bad).status, 400, "{bad}");
    }
    let token = created.json()["token"].as_str().unwrap().to_owned();
    assert_eq!(
        put(&[], r#"{"admin":true,"expires":"2020-01-01T00:00:00Z"}"#).json()["expired"],
        true
    );
    assert!(
        cluster
            .with_token(0, &token, "GET /v1/cluster", "")
            .text()
            .contains("has expired")
    );
}

#[test]
fn limits_stop_one_account_and_not_the_others() {
    let cluster = Cluster::start_secure(1, &[]);
    let other = cluster.add_account("other --write b");
    let [requests, bytes, connections] = ["requests 1", "bytes 1KiB", "connections 1"]
        .map(|limit| cluster.add_account(&format!("{} --write b --max-{limit}", &limit[..5])));
    let read = |token: &str| cluster.with_token(0, token, "GET /v1/kv/b/k", "");
    assert_eq!(
        cluster
            .with_token(0, &bytes, "PUT /v1/kv/b/k", &"v".repeat(500_000))
            .status,
        204
    );
    let mut held = cluster.connect_as_stranger(0);
    let header = [("authorization", &*format!("Bearer {connections}"))];
    assert_eq!(held.request("GET", "/v1/kv/b/k", &header, b"").unwrap().status, 200);
    for (token, what) in [
        (&requests, "requests"),
        (&bytes, "bytes"),
        (&connections, "connections"),
    ] {
        eventually(what, || {
            let response = read(token);
            response.status == 429 && response.header("retry-after").is_some() && response.text().contains(what)
        });
        assert_eq!(read(&other).status, 200);
    }
    let hasty = cluster.add_account("hasty --read b --max-requests 100");
    let hasty = [("authorization", &*format!("Bearer {hasty}"))];
    let (mut connection, began) = (cluster.connect_as_stranger(0), Instant::now());
    let statuses = std::iter::repeat_with(|| connection.request("GET", "/v1/kv/b/none", &hasty, b"").unwrap().status);
    let statuses = statuses.take_while(|_| began.elapsed().as_secs() < 2);
    let refusals = statuses.filter(|status| *status == 429).count();
    assert!(refusals <= 21, "refusing has kept the node busy {refusals} times");
    drop(held);
    eventually("the connection is free again", || read(&connections).status == 200);
    let slow = cluster.add_account("slow --read b --max-requests 10");
    let began = Instant::now();
    let results = cluster.with_token(
        0,
        &slow,
        "POST /v1/batch",
        &"{\"op\":\"get\",\"bucket\":\"b\",\"key\":\"x\"}\n".repeat(20),
    );
    assert_eq!(
        results
            .text()
            .lines()
            .filter(|line| line.starts_with("{\"status\":404"))
            .count(),
        20
    );
    assert!(began.elapsed() > Duration::from_millis(900), "a batch avoids the limit");
}

#[test]
fn the_audit_log_says_who_has_changed_what_and_who_was_refused() {
    let cluster = Cluster::start_secure(1, &[]);
    let token = cluster.add_account("ops --admin");
    let reader = cluster.add_account("reader --read items");
    assert_eq!(
        cluster
            .with_token(0, &token, "PUT /v1/buckets/b", r#"{"conflicts":"lww"}"#)
            .status,
        200
    );
    cluster.with_token(0, &token, "POST /v1/cluster/changes", r#"{"remove":["n9"]}"#);
    cluster.with_token(0, &token, "POST /v1/links/dr?op=repair&keep=source", "");
    let refused = cluster.with_token(0, &reader, "PUT /v1/kv/items/private-key", "private-value");
    cluster.with_token(0, &reader, "DELETE /v1/accounts/ops", "");
    for _ in 0..100 {
        cluster.with_token(0, "annulus_wrong", "GET /v1/kv/items/private-key", "");
    }
    let has = |wanted: serde_json::Value| {
        let has_all = |line: &serde_json::Value| {
            wanted
                .as_object()
                .unwrap()
                .iter()
                .all(|(name, value)| line[name] == *value)
        };
        assert!(cluster.audit(0).iter().any(has_all), "{wanted}");
    };
    has(
        json!({"audit": "change", "holder": "administrator admin", "request": "PUT /v1/accounts/ops", "outcome": "done"}),
    );
    has(json!({"account": "ops", "request": "PUT /v1/buckets/b", "body": {"conflicts": "lww"}, "outcome": "done"}));
    has(json!({"account": "ops", "request": "POST /v1/cluster/changes", "outcome": "none"}));
    has(
        json!({"audit": "refused", "account": "reader", "reason": "this needs the right to write this key of bucket items"}),
    );
    has(json!({"audit": "refused", "request_id": refused.header("x-request-id").unwrap()}));
    has(json!({"request": "POST /v1/links/dr", "body": {"op": "repair", "keep": "source"}}));
    has(json!({"audit": "refused", "account": "reader", "request": "DELETE /v1/accounts/ops"}));
    eventually("each refusal is logged or counted", || {
        let count = |line: &serde_json::Value| {
            line["refusals"]
                .as_u64()
                .unwrap_or((line["request"] == "GET /v1/kv/items").into())
        };
        cluster.audit(0).iter().map(count).sum::<u64>() == 100
    });
    assert!(
        ["annulus_wrong", "private", &token, &reader]
            .iter()
            .all(|secret| !cluster.log(0).contains(secret))
    );
}

#[test]
fn commands_take_a_token_from_a_file_as_editors_save_it() {
    let cluster = Cluster::start_secure(1, &[]);
    let (token, file) = (cluster.add_account("shop --write b"), cluster.path().join("token"));
    let (url, authority) = (cluster.http(0), cluster.certificate("ca.pem"));
    let put = format!(
        "put b k v --url {url} --authority {} --token-file {}",
        authority.display(),
        file.display()
    );
    std::fs::write(&file, format!("\u{feff}{token}\r\n")).unwrap();
    succeed(&put);
    std::fs::write(&file, b"\xff\xfea\0").unwrap();
    assert!(fail(&put).contains("UTF-16"));
    std::fs::write(&file, format!("{token} {token}")).unwrap();
    assert!(!fail(&put).contains(&token));
    assert!(fail(&format!("get b k --url https://{url}")).contains("unknown authority"));
    assert!(fail(&format!("get b k --url http://{url}")).contains("use https://"));
}

#[test]
fn a_node_without_a_certificate_ignores_tokens_and_needs_insecure_beyond_loopback() {
    let mut cluster = Cluster::start(1);
    let wrong = [("authorization", "Bearer wrong")];
    assert_eq!(cluster.request(0, "PUT", "/v1/kv/b/k", &wrong, b"v").status, 204);
    let status = |cluster: &Cluster| succeed(&format!("status --check --url {}", cluster.http(0)));
    assert!(!status(&cluster).contains("anybody") && !cluster.log(0).contains("anybody"));
    assert!(fail(&format!("get b k --url https://{}", cluster.http(0))).contains("does not speak TLS"));
    cluster.kill(0);
    let peer = cluster.flag(0, "--peer");
    cluster.add_flag(0, "--advertise-peer", &peer);
    cluster.set_flag(0, "--peer", "0.0.0.0:0");
    for port in ["http", "peer"] {
        let check = format!("config check --name n1 --data-dir d --{port} 0.0.0.0:1 --advertise-{port} 127.0.0.1:1");
        assert!(fail(&check).contains("--insecure"));
    }
    cluster.add_switch(0, "--insecure");
    cluster.restart(0);
    for text in [status(&cluster), cluster.log(0)] {
        assert!(
            text.contains("can read and change everything") && text.contains("annulus cert cluster"),
            "{text}"
        );
    }
}
