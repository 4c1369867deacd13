//! Batches: one result per line, in the same order.

use std::time::Duration;

use annulus_coordinator::{Level, Operation};
use annulus_gateway::GateLimits;
use serde_json::{Value, json};

use crate::support::{Response, test, test_within};

fn lines(response: &Response) -> Vec<Value> {
    assert_eq!(response.header("content-type"), Some("application/x-ndjson"));
    response
        .text()
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect()
}

fn statuses(results: &[Value]) -> Vec<u64> {
    results
        .iter()
        .map(|result| result["status"].as_u64().expect("a status"))
        .collect()
}

#[test]
fn batch_results_are_in_the_order_of_the_lines() {
    let batch = [
        r#"{"op":"put","bucket":"b","key":"k","value":"aGVsbG8=","content_type":"text/x-a","meta":{"Who":"mia"}}"#,
        "{\"op\":\"get\",\"bucket\":\"b\",\"key\":\"k\"}\r\n",
        r#"{"op":"put","bucket":"b","key":"k","text":"é","context":"stale"}"#,
        r#"{"op":"get","bucket":"b","key_base64":"aw"}"#,
        r#"{"op":"delete","bucket":"b","key":"k"}"#,
        r#"{"op":"get","bucket":"b","key":"k"}"#,
        r#"{"op":"put","bucket":"fail-quorum","key":"k","json":null}"#,
    ];
    test(async |server| {
        let head = "POST /v1/batch\ncontent-type: application/x-ndjson";
        let response = server.ask(head, batch.join("\n").as_bytes()).await;
        assert_eq!(response.status, 200);
        let results = lines(&response);
        assert_eq!(statuses(&results), [204, 200, 204, 300, 204, 404, 503]);
        let metrics = server.get("/metrics").await;
        for line in [
            "annulus_http_batch_lines_total 7\n",
            "annulus_http_batch_lines_failed_total 1\n",
        ] {
            assert!(metrics.text().contains(line), "{line}");
        }
        assert_eq!(results[0], json!({"status": 204, "context": "token-1"}));
        let value = json!({"status": 200, "content_type": "text/x-a", "value": "aGVsbG8=", "meta": {"who": "mia"},
            "modified": "2023-11-14T22:13:20.001Z", "context": "token-1"});
        assert_eq!(results[1], value);
        assert_eq!(results[3]["siblings"][1]["content_type"], "text/plain; charset=utf-8");
        assert_eq!(results[3]["siblings"][1]["value"], "w6k=");
        assert_eq!(results[5]["problem"]["type"], "urn:annulus:problem:no-such-key");
        assert_eq!(results[5]["context"], "token-3");
        assert_eq!(results[6]["problem"]["outcome"], "unknown");
    });
}

#[test]
fn json_value_is_stored_unchanged() {
    test(async |server| {
        for json in ["null", "{\"b\": 1.50,\"a\":[ ]}", "\"x\""] {
            let line = format!(r#"{{"op":"put","bucket":"b","key":"k","json":{json},"w":2,"r":"all"}}"#);
            assert_eq!(
                statuses(&lines(&server.ask("POST /v1/batch", line.as_bytes()).await)),
                [204]
            );
            let request = server.node.last();
            assert_eq!(
                (request.options.w, request.options.r),
                (Some(Level::Count(2)), Some(Level::All))
            );
            let Operation::Write { value: Some(value), .. } = request.operation else {
                panic!("a put")
            };
            assert_eq!(&value.value[..], json.as_bytes());
            assert_eq!(value.content_type.as_deref(), Some("application/json"));
        }
    });
}

#[test]
fn invalid_line_does_not_affect_other_lines() {
    let good = r#"{"op":"get","bucket":"b","key":"k"}"#;
    let bad = [
        ("{", "invalid-json"),
        ("[]", "invalid-json"),
        ("\u{1}", "invalid-json"),
        (r#"{"op":"swap","bucket":"b","key":"k"}"#, "invalid-json"),
        (r#"{"op":"get","bucket":"b","key":"k","extra":1}"#, "invalid-json"),
        (r#"{"op":"get","bucket":"b","key":"k","key":"k"}"#, "invalid-json"),
        (r#"{"op":"get","bucket":"b b","key":"k"}"#, "invalid-bucket"),
        (r#"{"op":"get","bucket":"b","key":""}"#, "invalid-key"),
        (r#"{"op":"get","bucket":"b"}"#, "invalid-key"),
        (
            r#"{"op":"get","bucket":"b","key":"k","key_base64":"aw=="}"#,
            "invalid-key",
        ),
        (r#"{"op":"get","bucket":"b","key_base64":"!"}"#, "invalid-parameter"),
        (r#"{"op":"get","bucket":"b","key":"k","text":"x"}"#, "invalid-parameter"),
        (r#"{"op":"put","bucket":"b","key":"k"}"#, "invalid-parameter"),
        (
            r#"{"op":"put","bucket":"b","key":"k","text":"a","value":""}"#,
            "invalid-parameter",
        ),
        (
            r#"{"op":"put","bucket":"b","key":"k","value":"*"}"#,
            "invalid-parameter",
        ),
        (
            r#"{"op":"put","bucket":"b","key":"k","text":"a","w":0}"#,
            "invalid-parameter",
        ),
        (
            r#"{"op":"put","bucket":"b","key":"k","text":"a","content_type":"a\nb"}"#,
            "unsupported-content-type",
        ),
        (
            r#"{"op":"put","bucket":"b","key":"k","text":"a","meta":{"a b":"c"}}"#,
            "invalid-header",
        ),
        (
            r#"{"op":"put","bucket":"b","key":"k","text":"a","context":"forged"}"#,
            "invalid-context",
        ),
    ];
    test(async |server| {
        let batch: String = bad.iter().map(|(line, _)| format!("{line}\n{good}\n")).collect();
        let results = lines(&server.ask("POST /v1/batch", batch.as_bytes()).await);
        assert_eq!(results.len(), 2 * bad.len());
        for ((line, slug), results) in bad.iter().zip(results.chunks(2)) {
            assert_eq!(
                results[0]["problem"]["type"],
                format!("urn:annulus:problem:{slug}"),
                "{line}: {}",
                results[0]
            );
            assert_eq!(results[0]["problem"]["status"], results[0]["status"]);
            assert_eq!(results[1]["status"], 404);
        }
    });
}

#[test]
fn too_long_line_does_not_affect_the_next() {
    test_within(
        GateLimits {
            max_value_bytes: 1000,
            ..GateLimits::default()
        },
        async |server| {
            let put = |text: String| format!(r#"{{"op":"put","bucket":"b","key":"k","text":"{text}"}}"#);
            let batch = [put("x".repeat(500_000)), put("x".repeat(1001)), put("x".repeat(1000))].join("\n");
            let results = lines(&server.ask("POST /v1/batch", batch.as_bytes()).await);
            assert_eq!(statuses(&results), [413, 413, 204]);
        },
    );
}

#[test]
fn results_arrive_while_the_batch_is_being_sent() {
    test(async |server| {
        let mut client = server.connect().await;
        let head =
            "POST /v1/batch HTTP/1.1\r\nhost: test\r\nexpect: 100-continue\r\ntransfer-encoding: chunked\r\n\r\n";
        client.send(head).await;
        assert_eq!(client.response("POST").await.status, 100);
        let line = "{\"op\":\"get\",\"bucket\":\"b\",\"key\":\"k\"}\n";
        let chunk = format!("{:x}\r\n{line}\r\n", line.len());
        client.send(&chunk).await;
        while client.line().await != "\r\n" {}
        for _ in 0..40 {
            // Each result is one chunk: a line with its size, the result, and an empty line.
            client.line().await;
            let result: Value = serde_json::from_str(&client.line().await).expect("a result");
            assert_eq!(result["status"], 404);
            client.line().await;
            client.send(&chunk).await;
        }
        client.send("0\r\n\r\n").await;
        while client.line().await != "0\r\n" {}
        assert_eq!(client.line().await, "\r\n");
        client.request("GET /health", b"").await;
        assert_eq!(client.response("GET").await.status, 200, "the connection is kept");
    });
}

#[test]
fn slow_operations_respect_the_order_and_the_window() {
    let slow = r#"{"op":"get","bucket":"slow","key":"k"}"#;
    let fast = r#"{"op":"delete","bucket":"b","key":"k"}"#;
    test(async |server| {
        let batch = format!("{slow}\n{fast}\n").repeat(40);
        let mut client = server.connect().await;
        client.request("POST /v1/batch", batch.as_bytes()).await;
        server.node.permits.arrival().await;
        while client.line().await != "\r\n" {}
        assert!(
            server.node.requests.borrow().len() <= 16,
            "operations beyond the window must not start"
        );
        server.node.permits.release(40);
        let mut statuses = Vec::new();
        while statuses.len() < 80 {
            let line = client.line().await;
            statuses.extend(
                serde_json::from_str::<Value>(&line)
                    .ok()
                    .and_then(|result| result["status"].as_u64()),
            );
        }
        assert_eq!(statuses, [404, 204].repeat(40));
    });
}

#[test]
fn while_the_node_is_overloaded_a_batch_has_one_operation_in_progress() {
    test(async |server| {
        let line = "{\"op\":\"get\",\"bucket\":\"slow\",\"key\":\"k\"}\n";
        let chunk = format!("{:x}\r\n{line}\r\n", line.len());
        let mut client = server.connect().await;
        client
            .send("POST /v1/batch HTTP/1.1\r\nhost: test\r\ntransfer-encoding: chunked\r\n\r\n")
            .await;
        client.send(&chunk).await;
        server.node.permits.arrival().await;
        server.node.pause.set(Some(Duration::from_secs(1)));
        client.send(chunk.repeat(3) + "0\r\n\r\n").await;
        for started in 2..=4 {
            server.node.permits.release(1);
            server.node.permits.arrival().await;
            assert_eq!(server.node.requests.borrow().len(), started);
        }
        server.node.permits.release(1);
        while client.line().await != "0\r\n" {}
    });
}

#[test]
fn empty_batch_has_no_results() {
    test(async |server| {
        for body in ["", "\n \n"] {
            let response = server.ask("POST /v1/batch", body.as_bytes()).await;
            assert_eq!((response.status, response.text()), (200, ""));
        }
        server
            .ask("POST /v1/batch\ncontent-type: text/html", b"x")
            .await
            .problem(415, "unsupported-content-type");
        server
            .ask("POST /v1/batch?r=1", b"x")
            .await
            .problem(400, "unknown-parameter");
        let wrong = server.get("/v1/batch").await;
        wrong.problem(405, "method-not-allowed");
        assert_eq!(wrong.header("allow"), Some("POST"));
    });
}

#[test]
fn byte_order_marks_are_accepted_and_other_encodings_named() {
    let line = "{\"op\":\"get\",\"bucket\":\"b\",\"key\":\"k\"}\r\n";
    test(async |server| {
        let marked = format!("\u{feff}{line}\u{feff}{line}\u{feff}\r\n");
        assert_eq!(
            statuses(&lines(&server.ask("POST /v1/batch", marked.as_bytes()).await)),
            [404, 404]
        );
        let utf16: Vec<u8> = line.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for body in [&utf16[..], &[&b"\xff\xfe"[..], &utf16].concat()] {
            let refused = server.ask("POST /v1/batch", body).await;
            refused.problem(400, "invalid-json");
            assert!(refused.text().contains("UTF-16"), "{}", refused.text());
        }
        let gzip = server.ask("POST /v1/batch", b"\x1f\x8b\x08\0\0\0").await;
        gzip.problem(415, "unsupported-content-encoding");
        assert!(gzip.text().contains("gzip"), "{}", gzip.text());
        let head = "POST /v1/batch\ncontent-encoding: br";
        let encoded = server.ask(head, b"x").await;
        encoded.problem(415, "unsupported-content-encoding");
        let declared = server.put("/v1/buckets/b", "\u{feff}{}".as_bytes()).await;
        assert_eq!(declared.status, 200, "{}", declared.text());
    });
}
