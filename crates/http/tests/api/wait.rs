//! Waiting until the value of a key changes.

use std::time::Duration;

use annulus_coordinator::{Failure, Request};
use annulus_gateway::GateLimits;

use crate::support::{Client, Server, test, test_within};

const HEAD: &str = "GET /v1/kv/b/k?wait=9s";

/// Stores a value, and waits on a new connection until it changes.
async fn wait_for_change(server: &Server) -> (Client, String) {
    server.put("/v1/kv/b/k", b"one").await;
    let etag = server.get("/v1/kv/b/k").await.header("etag").map(str::to_owned);
    let etag = etag.expect("an entity tag");
    let mut client = server.connect().await;
    client.request(&format!("{HEAD}\nif-none-match: {etag}"), b"").await;
    server.node.changes.is_awaited().await;
    (client, etag)
}

fn reads(server: &Server) -> usize {
    let requests = server.node.requests.borrow();
    requests
        .iter()
        .filter(|request| matches!(request, Request::Key(request) if !request.operation.writes()))
        .count()
}

fn last_wait(server: &Server) -> Duration {
    match server.node.requests.borrow().last() {
        Some(Request::Changes(request)) => request.wait,
        other => panic!("not about changes: {other:?}"),
    }
}

#[test]
fn read_waits_until_the_value_changes() {
    let gate = GateLimits {
        max_inflight_requests: 1,
        ..GateLimits::default()
    };
    test_within(gate, async |server| {
        let (mut client, _) = wait_for_change(server).await;
        let reads_before = reads(server);
        server.put("/v1/kv/b/k2", b"x").await;
        server.node.changes.is_awaited().await;
        assert_eq!(reads(server), reads_before, "another key has changed");
        server.put("/v1/kv/b/k", b"two").await;
        let response = client.response(HEAD).await;
        assert_eq!((response.status, response.text()), (200, "two"));
        let (mut client, _) = wait_for_change(server).await;
        server.ask("DELETE /v1/kv/b/k", b"").await;
        client.response(HEAD).await.problem(404, "no-such-key");
    });
}

#[test]
fn read_goes_on_waiting_if_its_place_in_the_feed_is_lost() {
    test(async |server| {
        let (mut client, _) = wait_for_change(server).await;
        let detail = "all owners were replaced".to_owned();
        server.node.changes.fail(Failure::FeedTokenTooOld { detail });
        server.node.changes.is_awaited().await;
        server.put("/v1/kv/b/k", b"two").await;
        assert_eq!(client.response(HEAD).await.text(), "two");
    });
}

#[test]
fn unchanged_value_is_not_sent_after_the_wait() {
    test(async |server| {
        let (mut client, etag) = wait_for_change(server).await;
        server.node.changes.end_waiting();
        let response = client.response("HEAD").await;
        assert_eq!((response.status, response.header("etag")), (304, Some(&etag[..])));
        let (mut client, _) = wait_for_change(server).await;
        server.shut_down();
        assert_eq!(client.response("HEAD").await.status, 304, "the node stops");
    });
}

#[test]
fn value_that_has_changed_already_is_sent_at_once() {
    test(async |server| {
        server.put("/v1/kv/b/k", b"one").await;
        let known = format!("{HEAD}\nif-none-match: \"{:032x}\"", 7);
        assert_eq!(server.ask(&known, b"").await.text(), "one");
        assert_eq!(server.node.requests.borrow().len(), 2);
    });
}

#[test]
fn change_that_the_read_does_not_find_yet_is_read_again() {
    test(async |server| {
        let (mut client, _) = wait_for_change(server).await;
        assert!(last_wait(server) > Duration::from_secs(1));
        // The feed knows that the key was deleted, but the replicas that are asked do not.
        server.node.changes.record(&("b".to_owned(), b"k".to_vec()), &[], None);
        for _ in 0..3 {
            server.node.changes.is_awaited().await;
            assert!(last_wait(server) <= Duration::from_millis(100));
            let reads_before = reads(server);
            server.node.changes.end_waiting();
            while reads(server) == reads_before {
                tokio::task::yield_now().await;
            }
        }
        server.put("/v1/kv/b/k", b"two").await;
        assert_eq!(client.response(HEAD).await.text(), "two");
    });
}

#[test]
fn wait_needs_a_known_value() {
    test(async |server| {
        for request in [
            "GET /v1/kv/b/k?wait=1s",
            "GET /v1/kv/b/k?wait=0s\nif-none-match: *",
            "GET /v1/kv/b/k?wait=6m\nif-none-match: *",
            "GET /v1/kv/b/k?wait=5\nif-none-match: *",
        ] {
            let problem = server.ask(request, b"").await.problem(400, "invalid-parameter");
            assert_eq!(problem["parameter"], "wait", "{request}");
        }
        let unknown = server.put("/v1/kv/b/k?wait=1s", b"x").await;
        unknown.problem(400, "unknown-parameter");
        assert!(server.node.requests.borrow().is_empty());
    });
}
