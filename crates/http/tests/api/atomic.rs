//! `POST /v1/batch?atomic=true`.

use std::time::Duration;

use annulus_coordinator::Request;
use serde_json::{Value, json};

use crate::{
    strong::{declare, lines},
    support::{Response, Server, test},
};

const ATOMIC: &str = "POST /v1/batch?atomic=true";

/// A line about a key with the tag `t` in the bucket `s`.
fn line(op: &str, key: &str, more: Value) -> String {
    let mut line = json!({"op": op, "bucket": "s", "key": format!("{{t}}{key}")});
    for (name, value) in more.as_object().expect("an object") {
        line[name] = value.clone();
    }
    line.to_string()
}

fn put(key: &str) -> String {
    line("put", key, json!({"text": "x"}))
}

async fn send(server: &Server, lines: &[String]) -> Response {
    server.ask(ATOMIC, lines.join("\n").as_bytes()).await
}

#[test]
fn each_line_has_a_result() {
    test(async |server| {
        declare(server).await;
        send(server, &[put("a"), put("b")]).await;
        let batch = [
            line("check", "a", json!({"if_match": "\"1\""})),
            line("get", "b", json!({"if_match": "*"})),
            line("get", "c", json!({})),
            line("delete", "d", json!({})),
            line("increment", "e", json!({"if_none_match": "*"})),
        ];
        let response = send(server, &batch).await;
        assert_eq!(response.header("annulus-revision"), Some("2"));
        let results = lines(&response);
        assert_eq!(results[0], json!({"status": 204}));
        assert_eq!(
            (&results[1]["value"], &results[1]["revision"]),
            (&json!("eA=="), &json!(1))
        );
        assert_eq!(
            (&results[2]["status"], &results[2]["etag"]),
            (&json!(404), &json!("\"0\""))
        );
        assert_eq!(results[3], json!({"status": 204, "revision": 2, "etag": "\"2\""}));
        assert_eq!(
            results[4],
            json!({"status": 204, "revision": 2, "etag": "\"2\"", "count": 7})
        );
        assert_eq!(send(server, &batch[..3]).await.header("annulus-revision"), None);
    });
}

#[test]
fn failed_condition_names_its_line() {
    test(async |server| {
        declare(server).await;
        send(server, &[put("a")]).await;
        let body = format!(
            "\u{feff}{}\r\n\r\n{}\r\n",
            put("b"),
            line("check", "a", json!({"if_none_match": "*"}))
        );
        let problem = server
            .ask(ATOMIC, body.as_bytes())
            .await
            .problem(412, "condition-failed");
        assert_eq!((&problem["line"], &problem["etag"]), (&json!(2), &json!("\"1\"")));
        assert_eq!((&problem["key"], &problem["outcome"]), (&json!("{t}a"), &json!("none")));
    });
}

#[test]
fn bad_line_never_reaches_the_node() {
    test(async |server| {
        let with = |name: &str, value: Value| line("put", "b", json!({"text": "x", name: value}));
        for bad in [
            "nonsense".to_owned(),
            put("a"),
            with("key", json!("{u}b")),
            with("bucket", json!("other")),
            with("w", json!(1)),
            with("sloppy", json!(false)),
            with("timeout", json!("1s")),
            with("context", json!("c")),
            with("if_match", json!("1")),
            with("content_type", json!("none")),
            with("expires", json!("2001-01-01T00:00:00Z")),
            line("add", "b", json!({"text": "x"})),
            line("check", "b", json!({})),
            line("check", "b", json!({"if_match": "*", "text": "x"})),
        ] {
            let response = send(server, &[put("a"), bad.clone(), put("c")]).await;
            assert_eq!((response.status, &response.json()["line"]), (400, &json!(2)), "{bad}");
        }
        for header in ["if-match: *", "annulus-context: c"] {
            let response = server.ask(&format!("{ATOMIC}\n{header}"), put("a").as_bytes()).await;
            assert_eq!(response.status, 400, "{header}");
        }
        assert!(server.node.requests.borrow().is_empty());
    });
}

#[test]
fn wrong_operation_names_its_line() {
    test(async |server| {
        let bucket = "fail-operation";
        let batch = [
            line("get", "a", json!({"bucket": bucket})),
            line("put", "b", json!({"bucket": bucket, "text": "x"})),
            line("increment", "c", json!({"bucket": bucket})),
        ];
        for (conflicts, wrong) in [("counter", 2), ("siblings", 3)] {
            let declaration = json!({"consistency": "strong", "conflicts": conflicts}).to_string();
            server
                .put(&format!("/v1/buckets/{bucket}"), declaration.as_bytes())
                .await;
            assert_eq!(
                send(server, &batch).await.problem(400, "wrong-operation")["line"],
                wrong
            );
        }
    });
}

#[test]
fn batch_has_1_to_100_lines_and_4_mib() {
    test(async |server| {
        declare(server).await;
        let many: Vec<_> = (0..101).map(|key| put(&key.to_string())).collect();
        assert_eq!(lines(&send(server, &many[..100]).await).len(), 100);
        for refused in [&many[..], &[]] {
            assert_eq!(
                send(server, refused).await.problem(400, "invalid-parameter")["limit"],
                100
            );
        }
        let head = format!("{ATOMIC}\ncontent-length: {}\nexpect: 100-continue", (4 << 20) + 1);
        assert_eq!(
            server.ask(&head, b"").await.problem(413, "value-too-large")["limit"],
            4 << 20
        );
    });
}

#[test]
fn only_an_atomic_batch_has_a_timeout() {
    test(async |server| {
        declare(server).await;
        server.ask(&format!("{ATOMIC}&timeout=2s"), put("a").as_bytes()).await;
        let last = server.node.requests.borrow().last().cloned();
        assert!(matches!(last, Some(Request::Transaction(sent)) if sent.timeout == Some(Duration::from_secs(2))));
        for query in ["timeout=2s", "atomic=false&timeout=2s", "atomic=yes"] {
            let response = server
                .ask(&format!("POST /v1/batch?{query}"), put("a").as_bytes())
                .await;
            response.problem(400, "invalid-parameter");
        }
    });
}
