//! `Idempotency-Key` and `Idempotency-TTL`.

use std::time::{Duration, SystemTime};

use annulus_coordinator::{IDEMPOTENCY_LIFETIME, Idempotency};

use crate::{
    strong::{KEY, assert_revision, declare},
    support::{Response, Server, test},
};

async fn sent(server: &Server, head: &str, body: &[u8]) -> Idempotency {
    server.ask(head, body).await;
    *server.node.last().idempotency.expect("it has the header")
}

/// Of each line of a batch.
fn statuses_and_revisions(response: &Response) -> Vec<String> {
    let show = |line: &str| {
        let result: serde_json::Value = serde_json::from_str(line).expect("a result is JSON");
        format!("{} {}", result["status"], result["revision"])
    };
    response.text().lines().map(show).collect()
}

#[test]
fn retry_gets_the_first_answer() {
    test(async |server| {
        declare(server).await;
        let batch = r#"{"op":"put","bucket":"s","key":"k","text":"x"}"#;
        let requests = [
            ("PUT /v1/kv/s/k", "x"),
            ("POST /v1/kv/s/k?op=touch&ttl=1h", ""),
            ("POST /v1/kv/s/n?op=increment", ""),
            ("DELETE /v1/kv/s/k", ""),
            ("POST /v1/batch?atomic=true", batch),
        ];
        for (revision, (head, body)) in (1..).zip(requests) {
            let head = format!("{head}\nidempotency-key: {revision}");
            for _ in 0..2 {
                let response = server.ask(&head, body.as_bytes()).await;
                assert_eq!(
                    response.header("annulus-revision"),
                    Some(&*revision.to_string()),
                    "{head}"
                );
            }
            let tag = if head.contains("/s/n") { "n" } else { "k" };
            let other = format!("PUT /v1/kv/s/{tag}\nidempotency-key: {revision}");
            server.ask(&other, b"y").await.problem(422, "idempotency-key-reused");
        }
    });
}

#[test]
fn each_line_of_an_ordinary_batch_is_done_once() {
    test(async |server| {
        declare(server).await;
        let line = |by| format!("{{\"op\":\"increment\",\"bucket\":\"s\",\"key\":\"n\",\"by\":{by}}}\n");
        let send = async |key: &str, steps: &[u8]| {
            let head = format!("POST /v1/batch\nidempotency-key: {key}");
            let body: String = steps.iter().copied().map(line).collect();
            statuses_and_revisions(&server.ask(&head, body.as_bytes()).await)
        };
        // The first attempt was cut off after two lines.
        assert_eq!(send("a", &[1, 1]).await, ["204 1", "204 2"]);
        assert_eq!(send("a", &[1, 1, 1]).await, ["204 1", "204 2", "204 3"]);
        assert_eq!(send("a", &[1, 2]).await, ["204 1", "422 null"]);
        assert_eq!(send("a 1", &[1]).await, ["400 null"]);
        assert_eq!(send("b", &[1]).await, ["204 4"]);
    });
}

/// Sends increments of strong counters with one `Idempotency-Key`. Each is a key and a step.
async fn increments(server: &Server, lines: &[(&str, i64)]) -> Vec<String> {
    let line =
        |(key, by): &(&str, i64)| format!("{{\"op\":\"increment\",\"bucket\":\"s\",\"key\":\"{key}\",\"by\":{by}}}\n");
    let body: String = lines.iter().map(line).collect();
    statuses_and_revisions(&server.ask("POST /v1/batch\nidempotency-key: a", body.as_bytes()).await)
}

#[test]
fn lines_that_have_moved_are_not_done_again() {
    test(async |server| {
        declare(server).await;
        let (a, b, c, new) = (("{t}a", 1), ("{t}b", 2), ("c", 3), ("{t}new", 4));
        assert_eq!(increments(server, &[a, b, c]).await, ["204 1", "204 2", "204 3"]);
        assert_eq!(
            increments(server, &[c, a, b]).await,
            ["422 null", "422 null", "424 null"]
        );
        assert_eq!(increments(server, &[b]).await, ["422 null"]);
        assert_eq!(
            increments(server, &[new, a, b]).await,
            ["422 null", "424 null", "424 null"]
        );
        assert_eq!(
            increments(server, &[a, new, b]).await,
            ["204 1", "422 null", "424 null"]
        );
        let alone = "POST /v1/kv/s/c?op=increment&by=3\nidempotency-key: a";
        server.ask(alone, b"").await.problem(422, "idempotency-key-reused");
        assert_eq!(
            increments(server, &[a, b, c, new]).await,
            ["204 1", "204 2", "204 3", "204 4"]
        );
    });
}

#[test]
fn failed_condition_stops_no_later_line() {
    test(async |server| {
        declare(server).await;
        let body = r#"{"op":"put","bucket":"s","key":"k","text":"x","if_match":"*"}
{"op":"put","bucket":"s","key":"k","text":"y"}"#;
        for _ in 0..2 {
            let response = server.ask("POST /v1/batch\nidempotency-key: a", body.as_bytes()).await;
            assert_eq!(statuses_and_revisions(&response), ["412 null", "204 1"]);
        }
    });
}

#[test]
fn only_strong_buckets_limit_the_tags_of_a_batch() {
    test(async |server| {
        declare(server).await;
        let line =
            |bucket: &str, key: u32| format!("{{\"op\":\"delete\",\"bucket\":\"{bucket}\",\"key\":\"{key}\"}}\n");
        let mut body: String = (0..10_000).map(|key| line("s", key)).collect();
        body.extend([line("s", 10_000), line("b", 0), line("s", 0)]);
        let head = "POST /v1/batch\nidempotency-key: a\nidempotency-ttl: 1h";
        let response = server.ask(head, body.as_bytes()).await;
        let results = statuses_and_revisions(&response);
        assert_eq!(results[9_999..], ["204 10000", "409 null", "204 null", "204 10001"]);
    });
}

#[test]
fn hash_covers_what_the_request_does() {
    test(async |server| {
        let head =
            "PUT /v1/kv/b/k?ttl=1h&w=1\nidempotency-key: a\nidempotency-ttl: 24h\nannulus-meta-a: 1\ncontent-type: a/b";
        let first = sent(server, head, b"x").await;
        assert_eq!(first.lifetime, IDEMPOTENCY_LIFETIME);
        let same = "PUT /v1/kv/b/%6b?w=%31&timeout=1s&explain=true&ttl=1h\ncontent-type: a/b\nannulus-meta-a: 1\n\
                    idempotency-key: \"a\"\nidempotency-ttl: 90s\nx-request-id: 2";
        let lifetime = Duration::from_secs(90);
        assert_eq!(sent(server, same, b"x").await, Idempotency { lifetime, ..first });
        assert_ne!(sent(server, head, b"y").await.request, first.request);
        for (from, to) in [
            ("/k?", "/l?"),
            ("/b/", "/c/"),
            ("1h", "2h"),
            ("a: 1", "a: 2"),
            ("a/b", "a/c"),
            ("a/b", "a/b\nif-match: *"),
        ] {
            let other = sent(server, &head.replace(from, to), b"x").await;
            assert!(other.key == first.key && other.request != first.request, "{to}");
        }
        assert_ne!(
            sent(server, &head.replace("key: a", "key: b"), b"x").await.key,
            first.key
        );
    });
}

#[test]
fn invalid_headers_are_refused_unless_they_are_ignored() {
    test(async |server| {
        declare(server).await;
        let longest = "k".repeat(255);
        for (value, header) in [
            ("", "idempotency-key"),
            ("\"\"", "idempotency-key"),
            ("a b", "idempotency-key"),
            ("ä", "idempotency-key"),
            (&format!("{longest}k"), "idempotency-key"),
            ("a\nidempotency-key: b", "idempotency-key"),
            ("a\nidempotency-ttl: 999ms", "idempotency-ttl"),
            ("a\nidempotency-ttl: 25h", "idempotency-ttl"),
            ("a\nidempotency-ttl: 90", "idempotency-ttl"),
        ] {
            let put = async |bucket| {
                server
                    .ask(&format!("PUT /v1/kv/{bucket}/k\nidempotency-key: {value}"), b"x")
                    .await
            };
            assert_eq!(
                put("s").await.problem(400, "invalid-header")["header"],
                header,
                "{value}"
            );
            if header == "idempotency-ttl" {
                assert_eq!((put("b").await.status, server.node.last().idempotency), (204, None));
            } else {
                put("b").await.problem(400, "invalid-header");
            }
        }
        let head = format!("PUT {KEY}\nidempotency-key: \"{longest}\"");
        assert_revision(&server.ask(&head, b"x").await, 204, 1);
        assert_eq!(
            server.node.last().idempotency.expect("it has the header").lifetime,
            IDEMPOTENCY_LIFETIME
        );
    });
}

#[test]
fn retry_is_answered_although_its_date_no_longer_holds() {
    test(async |server| {
        declare(server).await;
        let head =
            |key| format!("PUT {KEY}\nif-unmodified-since: Sun, 06 Nov 1994 08:49:37 GMT\nidempotency-key: {key}");
        for _ in 0..2 {
            assert_revision(&server.ask(&head("a"), b"x").await, 204, 1);
        }
        let problem = server.ask(&head("b"), b"x").await.problem(412, "condition-failed");
        assert_eq!(problem["detail"], "the key's current entity tag is \"1\"");
    });
}

#[test]
fn retry_is_answered_although_its_expiry_has_passed() {
    test(async |server| {
        declare(server).await;
        let expires = SystemTime::now() + Duration::from_secs(2);
        let time = humantime::format_rfc3339_millis(expires);
        let requests = [
            (format!("PUT {KEY}?expires={time}"), "x".to_owned()),
            (format!("POST {KEY}?op=touch&expires={time}"), String::new()),
            (format!("POST /v1/kv/s/n?op=increment&expires={time}"), String::new()),
            (
                "POST /v1/batch?atomic=true".to_owned(),
                format!(r#"{{"op":"put","bucket":"s","key":"k","text":"x","expires":"{time}"}}"#),
            ),
        ];
        let send = async |(head, body): &(String, String), key: u64| {
            server
                .ask(&format!("{head}\nidempotency-key: {key}"), body.as_bytes())
                .await
        };
        for (key, request) in (1..).zip(&requests) {
            send(request, key).await;
        }
        let ordinary = ("POST /v1/batch".to_owned(), requests[3].1.clone());
        send(&ordinary, 5).await;
        tokio::time::sleep(expires.duration_since(SystemTime::now()).unwrap_or_default()).await;
        assert_eq!(statuses_and_revisions(&send(&ordinary, 5).await), ["204 5"]);
        assert_eq!(statuses_and_revisions(&send(&ordinary, 6).await), ["400 null"]);
        for (key, request) in (1..).zip(&requests) {
            assert_eq!(
                send(request, key).await.header("annulus-revision"),
                Some(&*key.to_string())
            );
            let problem = send(request, key + 10).await.problem(400, "invalid-parameter");
            assert_eq!(problem["parameter"], "expires");
        }
        let eventual = (
            format!("PUT /v1/kv/b/k?expires={time}\nidempotency-ttl: 1h"),
            "x".to_owned(),
        );
        assert_eq!(
            send(&eventual, 20).await.problem(400, "invalid-parameter")["parameter"],
            "expires"
        );
    });
}
