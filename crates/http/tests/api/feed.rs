//! The change feed: pages, waiting for a change, and streams.

use std::time::Duration;

use annulus_coordinator::{ChangesRequest, Failure, MAX_CHANGES, Part, Request, Since, Values};
use annulus_gateway::GateLimits;
use annulus_http::Limits;
use serde_json::{Value, json};

use crate::support::{Client, Response, Server, test, test_with, test_within};

/// A stream of changes, read line by line.
struct Feed {
    client: Client,
    unread: String,
}

impl Feed {
    async fn open(server: &Server, head: &str) -> Feed {
        let mut client = server.connect().await;
        client.request(head, b"").await;
        let response = client.head(head).await;
        assert_eq!(response.status, 200);
        assert_eq!(response.header("content-length"), None);
        Feed {
            client,
            unread: String::new(),
        }
    }

    /// The next line, or `None` at the end of the stream.
    async fn line(&mut self) -> Option<String> {
        if self.unread.is_empty() {
            self.unread = String::from_utf8(self.client.chunk().await).expect("text");
        }
        let (line, rest) = self.unread.split_once('\n')?;
        let line = line.to_owned();
        self.unread = rest.to_owned();
        Some(line)
    }

    async fn next(&mut self) -> Value {
        parse(&self.line().await.expect("the stream goes on"))
    }

    /// The next event. A token may come before it if the test is slow.
    async fn event(&mut self) -> Value {
        loop {
            let next = self.next().await;
            if next.get("token").is_none() {
                return next;
            }
        }
    }
}

fn parse(line: &str) -> Value {
    serde_json::from_str(line).expect("JSON")
}

fn lines(response: &Response) -> Vec<Value> {
    assert_eq!(response.status, 200, "{}", response.body.escape_ascii());
    assert_eq!(response.header("content-type"), Some("application/x-ndjson"));
    response.text().lines().map(parse).collect()
}

fn last_request(server: &Server) -> ChangesRequest {
    match server.node.requests.borrow().last() {
        Some(Request::Changes(request)) => request.clone(),
        other => panic!("not about changes: {other:?}"),
    }
}

async fn has_metric(server: &Server, line: &str) -> bool {
    server.get("/metrics").await.text().lines().any(|known| known == line)
}

#[test]
fn page_has_the_changes_since_a_token() {
    test(async |server| {
        let start = lines(&server.get("/v1/changes/b").await);
        assert_eq!(start, [json!({"token": "b:0"})]);
        let put = "PUT /v1/kv/b/a/b\ncontent-type: text/plain\nannulus-meta-who: mia";
        server.ask(put, b"hello").await;
        let etag = server.get("/v1/kv/b/a/b").await.header("etag").map(str::to_owned);
        server.ask("DELETE /v1/kv/b/a/b", b"").await;
        server.put("/v1/kv/b/%ff", b"x").await;
        let id = |number: u32| format!("{number:032x}");
        let mut put = json!({"op": "put", "key": "a/b", "id": id(1), "etag": etag, "context": "token-1", "siblings": 1,
            "modified": "2023-11-14T22:13:20.001Z", "content_type": "text/plain", "meta": {"who": "mia"}});
        let page = lines(&server.get("/v1/changes/b?since=b:0").await);
        assert_eq!(page[0], put);
        let delete = json!({"op": "delete", "key": "a/b", "id": id(2), "context": "token-2", "reason": "deleted"});
        assert_eq!(page[1], delete);
        assert_eq!(page[2]["key"], json!({"base64": "/w=="}));
        assert_eq!(page[2]["content_type"], "application/octet-stream");
        assert_eq!(page[3..], [json!({"token": "b:3"})]);
        let page = lines(&server.get("/v1/changes/b?since=b:0&limit=1&include=value").await);
        put["value"] = "aGVsbG8=".into();
        assert_eq!(page, [put, json!({"token": "b:1"})]);
        assert!(has_metric(server, "annulus_http_feed_events_total 4").await);
    });
}

#[test]
fn snapshot_has_the_present_state() {
    test(async |server| {
        for key in ["gone", "k"] {
            server.put(&format!("/v1/kv/b/{key}"), b"x").await;
        }
        server.ask("DELETE /v1/kv/b/gone", b"").await;
        let page = lines(&server.get("/v1/changes/b?since=0").await);
        assert_eq!(page[0], json!({"op": "snapshot", "state": "begin"}));
        assert_eq!(page[1]["key"], "k");
        let end = [json!({"op": "snapshot", "state": "end"}), json!({"token": "b:3"})];
        assert_eq!(page[2..], end);
    });
}

#[test]
fn siblings_are_listed_and_the_latest_describes_the_event() {
    test(async |server| {
        server.ask("PUT /v1/kv/b/k\ncontent-type: text/plain", b"one").await;
        server.ask("PUT /v1/kv/b/k\nannulus-context: stale", b"two").await;
        let page = lines(&server.get("/v1/changes/b?since=b:1&include=value").await);
        let event = &page[0];
        assert_eq!((&event["siblings"], &event["value"]), (&json!(2), &json!("dHdv")));
        assert_eq!(event["versions"][0]["value"], "b25l");
        assert_eq!(event["versions"][0]["content_type"], "text/plain");
        for member in ["value", "modified", "content_type"] {
            assert_eq!(event["versions"][1][member], event[member], "{member}");
        }
        let page = lines(&server.get("/v1/changes/b?since=b:1").await);
        assert_eq!(
            (page[0].get("value"), page[0]["versions"][0].get("value")),
            (None, None)
        );
    });
}

#[test]
fn parameters_reach_the_node() {
    test(async |server| {
        let bucket = annulus_ring::Bucket::parse("b").expect("a name");
        let mut expected = ChangesRequest {
            bucket,
            since: Since::Now,
            prefix: bytes::Bytes::new(),
            part: Part::WHOLE,
            values: Values::LeftOut,
            limit: MAX_CHANGES,
            wait: Duration::ZERO,
        };
        for query in ["", "?since=now&mode=page"] {
            server.get(&format!("/v1/changes/b{query}")).await;
            assert_eq!(last_request(server), expected);
        }
        expected = ChangesRequest {
            since: Since::Token("b:0".to_owned()),
            prefix: b"\xff/"[..].into(),
            part: Part::new(2, 8).expect("a part"),
            values: Values::Included,
            limit: 7,
            ..expected
        };
        server
            .get("/v1/changes/b?since=b:0&prefix=%ff/&part=2/8&include=value&limit=7")
            .await;
        assert_eq!(last_request(server), expected);
    });
}

#[test]
fn invalid_parameter_is_refused_by_name() {
    let bad = [
        ("since=", "since"),
        ("since=%ff", "since"),
        ("since=0&since=0", "since"),
        ("mode=tail", "mode"),
        ("limit=0", "limit"),
        ("limit=1001", "limit"),
        ("limit=5&mode=stream", "limit"),
        ("prefix=%zz", "prefix"),
        ("include=values", "include"),
        ("heartbeat=10s", "heartbeat"),
        ("heartbeat=0s&mode=stream", "heartbeat"),
        ("heartbeat=61s&mode=stream", "heartbeat"),
        ("heartbeat=10&mode=stream", "heartbeat"),
        ("timeout=10s", "timeout"),
        ("timeout=6m&mode=poll", "timeout"),
        ("part=0/8", "part"),
        ("part=9/8", "part"),
        ("part=1/1025", "part"),
        ("part=%2B1/8", "part"),
        ("part=2", "part"),
    ];
    test(async |server| {
        for (query, name) in bad {
            let response = server.get(&format!("/v1/changes/b?{query}")).await;
            assert_eq!(response.problem(400, "invalid-parameter")["parameter"], name, "{query}");
        }
        let unknown = server.get("/v1/changes/b?r=1").await;
        unknown.problem(400, "unknown-parameter");
        let session = server.ask("GET /v1/changes/b\nannulus-session: new", b"").await;
        session.problem(400, "invalid-session");
        server.get("/v1/changes/b%20").await.problem(400, "invalid-bucket");
        server
            .put("/v1/changes/b", b"")
            .await
            .problem(405, "method-not-allowed");
        assert!(server.node.requests.borrow().is_empty());
    });
}

#[test]
fn failure_of_the_first_page_has_its_own_status() {
    test(async |server| {
        for mode in ["page", "poll", "stream"] {
            let old = server.get(&format!("/v1/changes/b?mode={mode}&since=old")).await;
            old.problem(410, "feed-token-too-old");
            let foreign = server.get(&format!("/v1/changes/b?mode={mode}&since=c:1")).await;
            foreign.problem(400, "invalid-feed-token");
            let unready = server.get(&format!("/v1/changes/fail-unready?mode={mode}")).await;
            unready.problem(503, "not-ready");
        }
        assert!(has_metric(server, "annulus_http_feeds 0").await);
    });
}

/// After any other status than `200`, an `EventSource` never connects again.
#[test]
fn browser_is_told_when_to_connect_again() {
    test(async |server| {
        let ask = async |rest: &str| {
            let head = format!("GET /v1/changes/{rest}\naccept: text/event-stream");
            server.ask(&head, b"").await
        };
        let unready = ask("fail-unready?mode=stream").await;
        assert_eq!(
            (unready.status, unready.header("content-type")),
            (200, Some("text/event-stream"))
        );
        let (retry, event) = unready.text().split_once('\n').expect("two lines");
        let event = event
            .strip_prefix("data: ")
            .and_then(|event| event.strip_suffix("\n\n"));
        let event: Value = serde_json::from_str(event.expect("an event")).expect("JSON");
        assert_eq!((retry, &event["error"]["status"]), ("retry: 1000", &json!(503)));
        server.node.pause.set(Some(Duration::from_secs(7)));
        let overloaded = ask("b?mode=stream").await;
        assert!(overloaded.text().starts_with("retry: 7000\n"), "{}", overloaded.text());
        server.node.pause.set(None);
        ask("b?mode=stream&since=old").await.problem(410, "feed-token-too-old");
        ask("b?mode=strem").await.problem(400, "invalid-parameter");
        assert!(
            has_metric(
                server,
                "annulus_http_requests_total{route=\"changes\",status=\"503\"} 1"
            )
            .await
        );
    });
}

#[test]
fn poll_answers_with_the_first_change() {
    test(async |server| {
        let head = "GET /v1/changes/b?mode=poll&timeout=5m&prefix=k";
        let mut client = server.connect().await;
        client.request(head, b"").await;
        server.node.changes.is_awaited().await;
        assert_eq!(last_request(server).since, Since::Token("b:0".to_owned()));
        server.put("/v1/kv/b/other", b"x").await;
        server.put("/v1/kv/b/key", b"x").await;
        let page = lines(&client.response(head).await);
        assert_eq!((&page[0]["key"], &page[1]), (&json!("key"), &json!({"token": "b:2"})));
        // There is a change already.
        let page = lines(&server.get("/v1/changes/b?mode=poll&since=b:1").await);
        assert_eq!(page.len(), 2);
    });
}

#[test]
fn poll_without_a_change_ends_with_a_token() {
    test(async |server| {
        let head = "GET /v1/changes/b?mode=poll&timeout=9s";
        let mut client = server.connect().await;
        client.request(head, b"").await;
        server.node.changes.is_awaited().await;
        server.node.changes.end_waiting();
        assert_eq!(lines(&client.response(head).await), [json!({"token": "b:0"})]);
        client.request(head, b"").await;
        server.node.changes.is_awaited().await;
        server.shut_down();
        assert_eq!(lines(&client.response(head).await), [json!({"token": "b:0"})]);
    });
}

#[test]
fn stream_has_changes_and_heartbeats() {
    test(async |server| {
        let mut feed = Feed::open(server, "GET /v1/changes/b?mode=stream&heartbeat=7s").await;
        assert_eq!(feed.next().await, json!({"token": "b:0"}), "a token to begin with");
        for number in 1..=3 {
            server.node.changes.is_awaited().await;
            server.put("/v1/kv/b/k", b"x").await;
            assert_eq!(feed.event().await["id"], format!("{number:032x}"));
        }
        // The token of the last event does not wait for the heartbeat.
        server.node.changes.is_awaited().await;
        server.node.changes.end_waiting();
        while feed.next().await != json!({"token": "b:3"}) {}
        server.node.changes.is_awaited().await;
        assert_eq!(last_request(server).wait, Duration::from_secs(7));
        server.put("/v1/kv/b/k", b"x").await;
        assert_eq!(feed.event().await["op"], "put");
    });
}

#[test]
fn stream_ends_with_a_token_when_the_node_stops() {
    test(async |server| {
        let mut feed = Feed::open(server, "GET /v1/changes/b?mode=stream").await;
        server.put("/v1/kv/b/k", b"x").await;
        feed.event().await;
        server.shut_down();
        let mut last = None;
        while let Some(line) = feed.line().await {
            last = Some(parse(&line));
        }
        assert_eq!(last, Some(json!({"token": "b:1"})));
        assert_eq!(feed.client.closed().await, b"");
    });
}

#[test]
fn the_last_token_of_a_stream_says_that_its_region_is_behind() {
    test(async |server| {
        let mut feed = Feed::open(server, "GET /v1/changes/lagging?mode=stream").await;
        server.put("/v1/kv/lagging/k", b"x").await;
        feed.event().await;
        server.shut_down();
        let mut last = None;
        while let Some(line) = feed.line().await {
            last = Some(parse(&line));
        }
        assert_eq!(last, Some(json!({"token": "lagging:1", "region": "eu", "behind": 12})));
    });
}

#[test]
fn stream_ends_with_the_reason_of_a_failure() {
    test(async |server| {
        let mut feed = Feed::open(server, "GET /v1/changes/b?mode=stream").await;
        server.node.changes.is_awaited().await;
        server.node.changes.fail(Failure::NotReady {
            reason: "the disk has failed".to_owned(),
        });
        let error = feed.event().await["error"].clone();
        assert_eq!(error["type"], "urn:annulus:problem:not-ready");
        let advice = "continue after the last token, through any node";
        assert!(
            error["detail"].as_str().is_some_and(|detail| detail.ends_with(advice)),
            "{error}"
        );
        assert_eq!(feed.line().await, None);
        feed.client.request("GET /health", b"").await;
        assert_eq!(
            feed.client.response("GET").await.status,
            200,
            "the connection can be used again"
        );
    });
}

#[test]
fn overload_delays_a_stream_and_refuses_new_ones() {
    test(async |server| {
        let mut feed = Feed::open(server, "GET /v1/changes/b?mode=stream").await;
        server.node.pause.set(Some(Duration::from_millis(5)));
        let refused = server.get("/v1/changes/b?mode=stream").await;
        refused.problem(429, "overloaded");
        for number in 1..=3 {
            server.node.changes.is_awaited().await;
            server.node.changes.record(&("b".to_owned(), b"k".to_vec()), &[], None);
            assert_eq!(feed.event().await["id"], format!("{number:032x}"));
        }
    });
}

#[test]
fn browser_continues_after_its_last_event() {
    test(async |server| {
        server.put("/v1/kv/b/k", b"x").await;
        let head = "GET /v1/changes/b?mode=stream&since=now\naccept: text/event-stream\nlast-event-id: b:0";
        let mut feed = Feed::open(server, head).await;
        assert_eq!(feed.line().await.as_deref(), Some("id: b:0"));
        let event = feed.line().await.expect("an event");
        let event = parse(event.strip_prefix("data: ").expect("data"));
        assert_eq!(event["key"], "k");
        let expected = ["", "id: b:1", "data: {\"token\":\"b:1\"}", ""];
        for expected in expected {
            assert_eq!(feed.line().await.as_deref(), Some(expected));
        }
        server.node.changes.is_awaited().await;
        server.node.changes.fail(Failure::Overloaded {
            detail: "the queue is full".to_owned(),
        });
        let error = feed.line().await.expect("an error");
        assert!(error.starts_with("data: {\"error\":{"), "{error}");
        let page = server.ask("GET /v1/changes/b\naccept: text/event-stream", b"").await;
        assert_eq!(page.header("content-type"), Some("text/event-stream"));
        assert_eq!(page.text(), "id: b:1\ndata: {\"token\":\"b:1\"}\n\n");
    });
}

/// A browser forgets its last event ID at the first event of a response, unless that has one (WHATWG HTML §9.2.6).
#[test]
fn browser_keeps_its_last_event_id() {
    test(async |server| {
        server.put("/v1/kv/b/k", b"x").await;
        let ask = async |path: &str, id: &str| {
            let head = format!("GET /v1/changes/{path}\naccept: text/event-stream\nlast-event-id: {id}");
            server.ask(&head, b"").await.text().to_owned()
        };
        let unready = ask("fail-unready?mode=stream", "b:0").await;
        assert!(
            unready.starts_with("id: b:0\nretry: 1000\ndata: {\"error\""),
            "{unready}"
        );
        for mode in ["page", "poll"] {
            let page = ask(&format!("b?mode={mode}"), "b:0").await;
            assert!(page.starts_with("id: b:0\ndata: {\"op\":\"put\""), "{page}");
        }
        let first = ask("b?since=0", "").await;
        assert!(first.starts_with("data: {\"op\":\"snapshot\""), "{first}");
    });
}

#[test]
fn browser_connects_again_soon_after_the_node_stops() {
    test(async |server| {
        let mut feed = Feed::open(server, "GET /v1/changes/b?mode=stream\naccept: text/event-stream").await;
        let token = ["id: b:0", "data: {\"token\":\"b:0\"}", ""];
        for expected in token {
            assert_eq!(feed.line().await.as_deref(), Some(expected));
        }
        server.node.changes.is_awaited().await;
        server.shut_down();
        for expected in ["retry: 1000"].into_iter().chain(token) {
            assert_eq!(feed.line().await.as_deref(), Some(expected));
        }
        assert_eq!(feed.line().await, None);
    });
}

#[test]
fn preferred_format_is_sent() {
    test(async |server| {
        for (accept, format) in [
            ("text/event-stream", "text/event-stream"),
            ("text/event-stream, */*;q=0.1", "text/event-stream"),
            ("application/x-ndjson;q=0.9, text/event-stream", "text/event-stream"),
            ("application/x-ndjson, text/event-stream;q=0.1", "application/x-ndjson"),
            ("text/event-stream;q=0, */*", "application/x-ndjson"),
        ] {
            let page = server.ask(&format!("GET /v1/changes/b\naccept: {accept}"), b"").await;
            assert_eq!(page.header("content-type"), Some(format), "{accept}");
        }
    });
}

#[test]
fn head_of_a_stream_has_no_body() {
    test(async |server| {
        let mut client = server.connect().await;
        for _ in 0..2 {
            client.request("HEAD /v1/changes/b?mode=stream", b"").await;
            assert_eq!(client.response("HEAD").await.status, 200);
        }
        assert!(has_metric(server, "annulus_http_feeds 0").await);
    });
}

#[test]
fn waiting_feeds_leave_room_for_other_requests() {
    let gate = GateLimits {
        max_inflight_requests: 1,
        max_connections: 6,
        ..GateLimits::default()
    };
    test_within(gate, async |server| {
        let stream = Feed::open(server, "GET /v1/changes/b?mode=stream").await;
        let mut polls = Vec::new();
        for _ in 0..2 {
            server.node.changes.is_awaited().await;
            let mut client = server.connect().await;
            client.request("GET /v1/changes/b?mode=poll", b"").await;
            polls.push(client);
        }
        server.node.changes.is_awaited().await;
        assert!(has_metric(server, "annulus_http_feeds 3").await);
        assert!(has_metric(server, "annulus_http_requests_in_progress 0").await);
        let refused = server.get("/v1/changes/b?mode=poll").await;
        assert_eq!(refused.problem(429, "overloaded")["limit"], 3);
        assert_eq!(server.get("/v1/changes/b").await.status, 200, "a page does not wait");
        assert_eq!(server.put("/v1/kv/b/k", b"x").await.status, 204);
        for client in &mut polls {
            assert_eq!(client.response("GET").await.status, 200);
        }
        drop(stream);
    });
}

#[test]
fn client_that_leaves_ends_its_wait() {
    test(async |server| {
        server.put("/v1/kv/b/k", b"x").await;
        let etag = server.get("/v1/kv/b/k").await.header("etag").map(str::to_owned);
        let read = format!(
            "GET /v1/kv/b/k?wait=5m\nif-none-match: {}",
            etag.expect("an entity tag")
        );
        for request in [
            "GET /v1/changes/b?mode=stream",
            "GET /v1/changes/b?mode=poll&timeout=5m",
            &read,
        ] {
            let mut client = server.connect().await;
            client.request(request, b"").await;
            server.node.changes.is_awaited().await;
            assert!(has_metric(server, "annulus_http_feeds 1").await);
            drop(client);
            while !has_metric(server, "annulus_http_feeds 0").await {}
            assert!(has_metric(server, "annulus_http_connections 1").await);
        }
    });
}

#[test]
fn reader_that_does_not_read_is_closed() {
    let limits = Limits {
        request_timeout: Duration::from_millis(100),
        ..Limits::default()
    };
    test_with(limits, async |server| {
        let feed = Feed::open(server, "GET /v1/changes/b?mode=stream&include=value").await;
        let value = vec![0; 1 << 20];
        while !has_metric(server, "annulus_http_overdue_total{what=\"response\"} 1").await {
            server.put("/v1/kv/b/k", &value).await;
        }
        assert!(has_metric(server, "annulus_http_feeds 0").await);
        drop(feed);
    });
}
