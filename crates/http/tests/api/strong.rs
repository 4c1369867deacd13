//! Single keys, declarations and feeds of strong buckets.

use serde_json::{Value, json};

use crate::support::{Response, Server, test};

pub(crate) const KEY: &str = "/v1/kv/s/k";

/// Declares the strong bucket `s`.
pub(crate) async fn declare(server: &Server) -> Response {
    server.put("/v1/buckets/s", br#"{"consistency":"strong"}"#).await
}

pub(crate) fn lines(response: &Response) -> Vec<Value> {
    assert_eq!(response.status, 200, "{}", response.text());
    assert_eq!(response.header("content-type"), Some("application/x-ndjson"));
    let parse = |line| serde_json::from_str(line).expect("JSON");
    response.text().lines().map(parse).collect()
}

#[track_caller]
pub(crate) fn assert_revision(response: &Response, status: u16, revision: u64) {
    assert_eq!(response.status, status, "{}", response.text());
    assert_eq!(response.header("etag"), Some(&*format!("\"{revision}\"")));
    let number = (revision > 0).then(|| revision.to_string());
    assert_eq!(response.header("annulus-revision"), number.as_deref());
    assert_eq!(response.header("annulus-context"), None);
}

#[test]
fn responses_have_a_revision_instead_of_a_context() {
    test(async |server| {
        declare(server).await;
        assert_revision(&server.get(KEY).await, 404, 0);
        assert_revision(&server.put(KEY, b"x").await, 204, 1);
        assert_revision(&server.get(KEY).await, 200, 1);
        assert_revision(
            &server.ask(&format!("GET {KEY}\nif-none-match: W/\"1\""), b"").await,
            304,
            1,
        );
        assert_revision(&server.ask(&format!("DELETE {KEY}"), b"").await, 204, 2);
        let eventual = server.put("/v1/kv/b/k", b"x").await;
        assert_eq!(
            (eventual.header("annulus-revision"), eventual.header("etag")),
            (None, None)
        );
    });
}

#[test]
fn only_strong_buckets_refuse_a_context_in_a_read() {
    test(async |server| {
        declare(server).await;
        let get = async |bucket| {
            server
                .ask(&format!("GET /v1/kv/{bucket}/k\nannulus-context: c"), b"")
                .await
        };
        get("s").await.problem(400, "invalid-context");
        get("b").await.problem(404, "no-such-key");
    });
}

#[test]
fn if_match_needs_the_exact_revision() {
    test(async |server| {
        declare(server).await;
        let put = async |tag: &str| server.ask(&format!("PUT {KEY}\nif-match: {tag}"), b"y").await;
        assert_eq!(put("\"0\"").await.problem(412, "condition-failed")["etag"], Value::Null);
        server.put(KEY, b"x").await;
        for tag in [
            "\"2\"",
            "\"01\"",
            "\"+1\"",
            "W/\"1\"",
            "\"1-multipart\"",
            "\"18446744073709551617\"",
        ] {
            let refused = put(tag).await;
            assert_eq!(refused.problem(412, "condition-failed")["etag"], "\"1\"", "{tag}");
            assert_eq!(refused.header("etag"), Some("\"1\""));
        }
        put("1").await.problem(400, "invalid-header");
        assert_revision(&put("\"7\", \"1\"").await, 204, 2);
    });
}

#[test]
fn revision_0_waits_for_a_value() {
    test(async |server| {
        declare(server).await;
        let mut client = server.connect().await;
        client
            .request(&format!("GET {KEY}?wait=30s\nif-none-match: \"0\""), b"")
            .await;
        server.node.changes.is_awaited().await;
        server.put(KEY, b"x").await;
        assert_revision(&client.response("GET").await, 200, 1);
    });
}

#[test]
fn only_strong_buckets_mark_stale_reads() {
    test(async |server| {
        declare(server).await;
        for (path, is_stale, header) in [
            ("s/k?stale=true", true, Some("true")),
            ("s/k?stale=false", false, None),
            ("b/k?stale=true", true, None),
        ] {
            let response = server.get(&format!("/v1/kv/{path}")).await;
            assert_eq!(response.header("annulus-stale"), header, "{path}");
            assert_eq!(server.node.last().options.is_stale, is_stale, "{path}");
        }
        server.get("/v1/kv/s/k?stale=1").await.problem(400, "invalid-parameter");
        server
            .put("/v1/kv/s/k?stale=true", b"x")
            .await
            .problem(400, "unknown-parameter");
    });
}

#[test]
fn touch_is_one_transaction() {
    test(async |server| {
        declare(server).await;
        let touch = async |rest: &str| server.ask(&format!("POST {KEY}?op=touch&ttl=1h{rest}"), b"").await;
        assert_revision(&touch("").await, 404, 0);
        server.put(KEY, b"x").await;
        let touched = touch("\nif-match: \"1\"\nannulus-session: mine").await;
        assert_revision(&touched, 204, 2);
        assert_eq!(touched.header("annulus-expires"), Some("2023-11-14T23:13:20.000Z"));
        assert_eq!(touched.header("annulus-session"), Some("mine"));
        let problem = touch("\nif-match: \"1\"").await.problem(412, "condition-failed");
        assert_eq!((&problem["etag"], problem.get("line")), (&json!("\"2\""), None));
        assert_eq!(
            touch("&w=all").await.problem(400, "invalid-parameter")["parameter"],
            "w"
        );
    });
}

#[test]
fn lines_of_ordinary_batches_have_revisions() {
    test(async |server| {
        declare(server).await;
        let batch = async |line: &str| lines(&server.ask("POST /v1/batch", line.as_bytes()).await).remove(0);
        let absent = batch(r#"{"op":"get","bucket":"s","key":"k"}"#).await;
        assert_eq!((&absent["etag"], absent.get("revision")), (&json!("\"0\""), None));
        let put = batch(r#"{"op":"put","bucket":"s","key":"k","text":"x"}"#).await;
        assert_eq!(put, json!({"status": 204, "revision": 1, "etag": "\"1\""}));
        let found = batch(r#"{"op":"get","bucket":"s","key":"k"}"#).await;
        assert_eq!((&found["revision"], found.get("context")), (&json!(1), None));
        assert_eq!(
            batch(r#"{"op":"check","bucket":"s","key":"k","if_match":"*"}"#).await["status"],
            400
        );
    });
}

#[test]
fn declaration_can_be_sent_back() {
    test(async |server| {
        let mut shown = declare(server).await.json();
        let expected = json!({
            "bucket": "s", "consistency": "strong", "survives": "node", "n": 3, "r": "quorum", "w": "quorum", "sloppy": false,
            "durability": "disk", "conflicts": "siblings", "ttl": null, "max_siblings": 1,
        });
        assert_eq!(shown, expected);
        let send = async |method, body: &Value| {
            server
                .ask(&format!("{method} /v1/buckets/s"), body.to_string().as_bytes())
                .await
        };
        assert_eq!(send("PUT", &shown).await.json(), expected);
        assert_eq!(send("PATCH", &shown).await.json(), expected);
        assert_eq!(
            send("PATCH", &json!({"ttl": "1h"})).await.json()["consistency"],
            "strong"
        );
        shown["w"] = "all".into();
        for refused in [
            shown,
            json!({"consistency": "strong", "w": "quorum"}),
            json!({"consistency": "linear"}),
        ] {
            send("PUT", &refused).await.problem(400, "invalid-parameter");
        }
        let eventual = send("PATCH", &json!({"consistency": null})).await.json();
        assert_eq!(eventual.get("consistency"), None);
    });
}

#[test]
fn failures_have_their_problems() {
    test(async |server| {
        for (bucket, status, slug, outcome) in [
            ("fail-leader", 503, "quorum-unreachable", json!("none")),
            ("fail-commit", 504, "deadline-passed", json!("unknown")),
            ("fail-follower", 409, "strong-follower", Value::Null),
        ] {
            let response = server.put(&format!("/v1/kv/{bucket}/k"), b"x").await;
            assert_eq!(response.problem(status, slug)["outcome"], outcome);
        }
    });
}

#[test]
fn feed_has_revisions_and_whole_tokens() {
    test(async |server| {
        declare(server).await;
        server.put(KEY, b"x").await;
        server.ask(&format!("DELETE {KEY}"), b"").await;
        let page = lines(&server.get("/v1/changes/s?since=s:0").await);
        assert_eq!((&page[0]["revision"], &page[0]["etag"]), (&json!(1), &json!("\"1\"")));
        assert_eq!((&page[1]["op"], &page[1]["revision"]), (&json!("delete"), &json!(2)));
        assert!(page.iter().all(|line| line.get("context").is_none()));
        assert_eq!(page[2], json!({"token": "s:2", "whole": true}));
        let part = lines(&server.get("/v1/changes/s?since=s:0&limit=1").await);
        assert_eq!(part[1], json!({"token": "s:1"}));
    });
}
