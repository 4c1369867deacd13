//! Connections: reuse, pipelining, timeouts, limits and draining.

use std::time::Duration;

use annulus_gateway::GateLimits;
use annulus_http::{Limits, Sites};

use crate::support::{Server, test, test_with, test_with_both, test_within};

/// Limits with timeouts that are short enough to wait for in a test.
fn short() -> Limits {
    let timeout = Duration::from_millis(100);
    Limits {
        request_timeout: timeout,
        idle_timeout: timeout,
        ..Limits::default()
    }
}

async fn has_metric(server: &Server, line: &str) -> bool {
    server.get("/metrics").await.text().lines().any(|known| known == line)
}

#[test]
fn connection_serves_many_requests() {
    test(async |server| {
        let mut client = server.connect().await;
        for _ in 0..50 {
            client.request("PUT /v1/kv/b/k", b"x").await;
            assert_eq!(client.response("PUT").await.status, 204);
            client.request("GET /v1/kv/b/k", b"").await;
            assert_eq!(client.response("GET").await.text(), "x");
        }
        client.request("GET /v1/kv/b/k\nconnection: close", b"").await;
        assert_eq!(client.response("GET").await.header("connection"), Some("close"));
        assert_eq!(client.closed().await, b"");
    });
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    test(async |server| {
        let mut client = server.connect().await;
        let mut requests = String::new();
        for at in 0..100 {
            requests.push_str(&format!(
                "PUT /v1/kv/b/{at} HTTP/1.1\r\nhost: t\r\ncontent-length: 3\r\n\r\n{at:03}"
            ));
            requests.push_str(&format!("GET /v1/kv/b/{at} HTTP/1.1\r\nhost: t\r\n\r\n"));
            let chunked = "transfer-encoding: chunked\r\n\r\n1\r\nx\r\n0\r\n\r\n";
            requests.push_str(&format!("PUT /v1/kv/c/{at} HTTP/1.1\r\nhost: t\r\n{chunked}"));
        }
        client.send(requests).await;
        for at in 0..100 {
            assert_eq!(client.response("PUT").await.status, 204);
            assert_eq!(client.response("GET").await.text(), format!("{at:03}"));
            assert_eq!(
                client.response("PUT").await.status,
                204,
                "lengths of different requests do not conflict"
            );
        }
    });
}

#[test]
fn request_may_arrive_byte_by_byte() {
    test(async |server| {
        let mut client = server.connect().await;
        for byte in b"PUT /v1/kv/b/k HTTP/1.1\r\nhost: t\r\ncontent-length: 2\r\n\r\nhi" {
            client.send([*byte]).await;
            tokio::task::yield_now().await;
        }
        assert_eq!(client.response("PUT").await.status, 204);
    });
}

#[test]
fn large_value_is_stored_and_returned() {
    test(async |server| {
        let value: Vec<u8> = (0..1u32 << 20).map(|at| (at % 251) as u8).collect();
        let mut client = server.connect().await;
        client.request("PUT /v1/kv/b/k", &value).await;
        assert_eq!(client.response("PUT").await.status, 204);
        client.request("GET /v1/kv/b/k", b"").await;
        assert!(client.response("GET").await.body == value);
    });
}

#[test]
fn idle_connection_is_closed() {
    test_with(short(), async |server| {
        let mut fresh = server.connect().await;
        let mut used = server.connect().await;
        used.request("GET /health", b"").await;
        assert_eq!(used.response("GET").await.status, 200);
        assert_eq!(fresh.closed().await, b"");
        assert_eq!(used.closed().await, b"");
        assert!(has_metric(server, "annulus_http_overdue_total{what=\"idle\"} 2").await);
    });
}

#[test]
fn incomplete_request_is_closed_and_frees_its_memory() {
    test_with(short(), async |server| {
        for half in [
            "GET /hea",
            "PUT /v1/kv/b/k HTTP/1.1\r\nhost: t\r\n",
            "PUT /v1/kv/b/k HTTP/1.1\r\nhost: t\r\ncontent-length: 10\r\n\r\nhalf",
            "PUT /v1/kv/b/k HTTP/1.1\r\nhost: t\r\ntransfer-encoding: chunked\r\n\r\n5\r\nhal",
            "POST /v1/batch HTTP/1.1\r\nhost: t\r\ncontent-length: 10\r\n\r\n{",
        ] {
            let mut client = server.connect().await;
            client.send(half).await;
            assert_eq!(client.closed().await, b"", "{half:?}");
        }
        assert!(server.node.requests.borrow().is_empty());
        assert!(has_metric(server, "annulus_http_overdue_total{what=\"request\"} 5").await);
        assert!(has_metric(server, "annulus_http_body_bytes 0").await);
    });
}

#[test]
fn slow_head_is_closed() {
    test_with(short(), async |server| {
        let mut client = server.connect().await;
        client.send("GET /health HTTP/1.1\r\n").await;
        while !has_metric(server, "annulus_http_overdue_total{what=\"request\"} 1").await {
            client.send("x").await;
        }
    });
}

#[test]
fn slow_node_does_not_close_the_connection() {
    test_with(short(), async |server| {
        let mut slow = server.connect().await;
        slow.request("GET /v1/kv/slow/k", b"").await;
        server.node.permits.arrival().await;
        server.connect().await.closed().await;
        server.node.permits.release(1);
        assert_eq!(slow.response("GET").await.status, 404);
    });
}

#[test]
fn client_that_does_not_read_is_closed() {
    test_with(short(), async |server| {
        server.put("/v1/kv/b/k", &vec![0; 1 << 20]).await;
        let mut client = server.connect().await;
        client
            .send("GET /v1/kv/b/k HTTP/1.1\r\nhost: t\r\n\r\n".repeat(64))
            .await;
        while !has_metric(server, "annulus_http_overdue_total{what=\"response\"} 1").await {}
        assert!(client.closed().await.len() < 64 << 20);
    });
}

#[test]
fn drain_closes_idle_connections_and_finishes_requests() {
    test(async |server| {
        let (mut fresh, mut used, mut busy) = (server.connect().await, server.connect().await, server.connect().await);
        let mut late = server.connect().await;
        for connection in [&mut used, &mut late] {
            connection.request("GET /health", b"").await;
            assert_eq!(connection.response("GET").await.status, 200);
        }
        busy.request("GET /v1/kv/slow/k", b"").await;
        server.node.permits.arrival().await;
        server.shut_down();
        // This request was on its way when the server began to drain.
        late.request("GET /v1/kv/b/k", b"").await;
        let response = late.response("GET").await;
        assert_eq!((response.status, response.header("connection")), (404, Some("close")));
        assert_eq!(fresh.closed().await, b"");
        assert_eq!(used.closed().await, b"");
        server.node.permits.release(1);
        let response = busy.response("GET").await;
        assert_eq!((response.status, response.header("connection")), (404, Some("close")));
        assert_eq!(busy.closed().await, b"");
        server.stop().await;
        assert!(tokio::net::TcpStream::connect(server.address).await.is_err());
    });
}

#[test]
fn requests_above_the_limit_are_refused() {
    test_within(
        GateLimits {
            max_inflight_requests: 1,
            ..GateLimits::default()
        },
        async |server| {
            let mut busy = server.connect().await;
            busy.request("GET /v1/kv/slow/k", b"").await;
            server.node.permits.arrival().await;
            let shed = server.put("/v1/kv/b/k", b"x").await;
            assert_eq!(shed.problem(429, "overloaded")["outcome"], "none");
            assert_eq!(shed.header("retry-after"), Some("1"));
            assert_eq!(server.get("/health").await.status, 200, "health checks have no limit");
            assert_eq!(server.node.requests.borrow().len(), 1);
            server.node.permits.release(1);
            busy.response("GET").await;
            assert_eq!(server.put("/v1/kv/b/k", b"x").await.status, 204);
        },
    );
}

#[test]
fn an_overloaded_node_refuses_requests_and_keeps_their_connections() {
    test(async |server| {
        let mut client = server.connect().await;
        server.node.pause.set(Some(Duration::from_millis(20)));
        client.request("PUT /v1/kv/b/k", b"x").await;
        let refused = client.response("PUT").await;
        assert_eq!(refused.problem(429, "overloaded")["outcome"], "none");
        assert_eq!(
            (refused.header("retry-after"), refused.header("connection")),
            (Some("1"), None)
        );
        server.node.pause.set(Some(Duration::from_millis(2500)));
        let refused = server.get("/v1/kv/b/k").await;
        assert_eq!((refused.status, refused.header("retry-after")), (429, Some("3")));
        for path in ["/ready", "/v1/cluster"] {
            assert_eq!(server.get(path).await.status, 200, "operators get an answer");
        }
        assert!(has_metric(server, "annulus_shed_total 2").await);
        assert!(has_metric(server, "annulus_overloaded_total 2").await);
        server.node.pause.set(None);
        client.request("PUT /v1/kv/b/k", b"x").await;
        assert_eq!(client.response("PUT").await.status, 204);
    });
}

#[test]
fn a_refused_client_that_has_left_takes_up_no_connection() {
    test(async |server| {
        server.node.pause.set(Some(Duration::from_secs(60)));
        for _ in 0..3 {
            assert_eq!(server.get("/v1/kv/b/k").await.status, 429);
        }
        while !has_metric(server, "annulus_http_connections 1").await {}
    });
}

#[test]
fn bodies_above_the_memory_limit_are_refused() {
    test_within(
        GateLimits {
            max_inflight_bytes: 1000,
            ..GateLimits::default()
        },
        async |server| {
            let mut half = server.connect().await;
            half.send("PUT /v1/kv/b/k HTTP/1.1\r\nhost: t\r\ncontent-length: 900\r\nexpect: 100-continue\r\n\r\n")
                .await;
            assert_eq!(half.response("PUT").await.status, 100);
            let silent = server.put("/v1/kv/b/k", &[0; 1000]).await;
            assert_eq!(silent.status, 204, "a body that has not arrived takes no memory");
            half.send([0; 899]).await;
            while !has_metric(server, "annulus_http_body_bytes 899").await {}
            server.put("/v1/kv/b/k", &[0; 102]).await.problem(429, "overloaded");
            assert_eq!(server.put("/v1/kv/b/k", &[0; 101]).await.status, 204);
            half.send([0; 1]).await;
            assert_eq!(half.response("PUT").await.status, 204);
            assert_eq!(server.put("/v1/kv/b/k", &[0; 1000]).await.status, 204);
        },
    );
}

#[test]
fn connections_above_the_limit_are_refused() {
    test_within(
        GateLimits {
            max_connections: 1,
            ..GateLimits::default()
        },
        async |server| {
            let mut first = server.connect().await;
            first.request("GET /health", b"").await;
            first.response("GET").await;
            let mut second = server.connect().await;
            second.response("GET").await.problem(503, "too-many-connections");
            first.request("GET /health", b"").await;
            assert_eq!(first.response("GET").await.status, 200);
        },
    );
}

#[test]
fn a_browser_above_the_limit_of_connections_is_told_to_come_back() {
    let limits = Limits {
        sites: Sites::new([], ["https://shop.example"]).expect("a valid origin"),
        ..Limits::default()
    };
    let gate = GateLimits {
        max_connections: 1,
        ..GateLimits::default()
    };
    test_with_both(limits, gate, async |server| {
        let mut first = server.connect().await;
        first.request("GET /health", b"").await;
        first.response("GET").await;
        let head = "GET /v1/changes/b?mode=stream\naccept: text/event-stream\norigin: https://shop.example";
        let events = server.ask(head, b"").await;
        assert_eq!(
            (events.status, events.header("content-type")),
            (200, Some("text/event-stream"))
        );
        assert_eq!(
            events.header("access-control-allow-origin"),
            Some("https://shop.example")
        );
        assert_eq!(events.header("connection"), Some("close"));
        assert!(events.text().contains("retry: 1000") && events.text().contains("too-many-connections"));
        server.get("/v1/changes/b").await.problem(503, "too-many-connections");
        assert!(server.node.requests.borrow().is_empty());
    });
}

#[test]
fn last_file_descriptors_are_not_for_clients() {
    let limits = Limits {
        files: 0,
        ..Limits::default()
    };
    test_with(limits, async |server| {
        let mut client = server.connect().await;
        client.response("GET").await.problem(503, "too-many-connections");
    });
}

#[test]
fn half_closed_connection_still_gets_its_response() {
    test(async |server| {
        let mut client = server.connect().await;
        client.request("GET /v1/kv/slow/k", b"").await;
        client.end().await;
        server.node.permits.arrival().await;
        server.node.permits.release(1);
        assert_eq!(client.response("GET").await.status, 404);
        assert_eq!(client.closed().await, b"");
    });
}

#[test]
fn disconnected_client_leaves_nothing_behind() {
    test(async |server| {
        for request in ["GET /v1/kv/slow/k", "POST /v1/batch"] {
            let mut gone = server.connect().await;
            gone.request(request, br#"{"op":"get","bucket":"slow","key":"k"}"#)
                .await;
            server.node.permits.arrival().await;
            drop(gone);
            server.node.permits.release(1);
            while !has_metric(server, "annulus_http_connections 1").await {}
            assert!(has_metric(server, "annulus_http_requests_in_progress 0").await);
            assert!(has_metric(server, "annulus_http_body_bytes 0").await);
        }
    });
}

#[test]
fn a_client_that_does_not_read_a_large_value_delays_other_reads_only_for_a_moment() {
    const BYTES: usize = 16 << 20;
    let gate = GateLimits {
        max_value_bytes: BYTES,
        max_inflight_bytes: BYTES,
        ..GateLimits::default()
    };
    test_within(gate, async |server| {
        assert_eq!(server.ask("PUT /v1/kv/b/k", &vec![0; BYTES]).await.status, 204);
        let mut slow = server.connect().await;
        slow.request("GET /v1/kv/b/k", b"").await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        server
            .get("/v1/kv/b/other?timeout=10ms")
            .await
            .problem(429, "overloaded");
        assert_eq!(server.get("/v1/kv/b/other").await.status, 404);
    });
}

#[test]
fn clients_that_do_not_read_lose_their_connections_once_others_need_the_memory() {
    const BYTES: usize = 16 << 20;
    let gate = GateLimits {
        max_value_bytes: BYTES,
        max_inflight_bytes: BYTES,
        ..GateLimits::default()
    };
    test_within(gate, async |server| {
        assert_eq!(server.put("/v1/kv/b/huge", &vec![0; BYTES]).await.status, 204);
        assert_eq!(server.put("/v1/kv/b/large", &[0; 20_000]).await.status, 204);
        let mut stalled = [server.connect().await, server.connect().await];
        for client in &mut stalled {
            client.request("GET /v1/kv/b/huge", b"").await;
            assert_eq!(client.head("GET").await.status, 200);
        }
        let read = async {
            while server.get("/v1/kv/b/large").await.status != 200 {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        let before_their_timeout = Limits::default().request_timeout / 3;
        assert!(tokio::time::timeout(before_their_timeout, read).await.is_ok());
    });
}
