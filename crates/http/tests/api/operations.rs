//! Health, readiness, metrics, the cluster, the ring, and unknown paths.

use annulus_api as api;
use annulus_coordinator::Request;

use crate::support::test;

#[test]
fn health_does_not_depend_on_readiness() {
    test(async |server| {
        assert_eq!(server.get("/health").await.status, 200);
        let ready = server.get("/ready").await;
        assert_eq!(ready.status, 200);
        assert_eq!(ready.json()["warning"], "The disk is full.");
        server.node.unready.set(true);
        assert_eq!(server.get("/health").await.status, 200);
        let unready = server.get("/ready").await;
        assert_eq!(
            unready.problem(503, "not-ready")["reason"],
            "two of three nodes are missing"
        );
        assert!(unready.header("retry-after").is_some());
    });
}

#[test]
fn metrics_include_the_node_and_the_http_server() {
    test(async |server| {
        server.put("/v1/kv/b/k", b"x").await;
        let metrics = server.get("/metrics").await;
        assert_eq!(metrics.header("content-type"), Some("text/plain; version=0.0.4"));
        for line in [
            "fake_up 1",
            "annulus_http_requests_total{route=\"write_key\",status=\"204\"} 1",
            "annulus_http_request_duration_seconds_count{route=\"write_key\"} 1",
            "annulus_http_requests_total{route=\"write_key\",status=\"503\"} 0",
            "annulus_http_requests_total{route=\"none\",status=\"429\"} 0",
            "annulus_http_request_duration_seconds_count{route=\"read_key\"} 0",
            "annulus_http_accepted_total 2",
            "annulus_http_overdue_total{what=\"idle\"} 0",
        ] {
            assert!(
                metrics.text().lines().any(|known| known == line),
                "{line} in\n{}",
                metrics.text()
            );
        }
        for line in metrics.text().lines() {
            assert!(line.starts_with("# ") || line.split(' ').count() == 2, "{line}");
        }
    });
}

#[test]
fn reports_have_the_documented_json() {
    let located = r#"{"epoch":1,"partition":17,"position":"00000000000000ab","owners":["n2"],"fallbacks":["n5"]}"#;
    let replication = concat!(
        r#"{"node":"n1","log_entries":7,"partitions_recovering":0,"#,
        r#""peers":[{"name":"n2","behind":7,"ahead":0,"partitions":1}],"#,
        r#""partitions":[{"n":3,"partition":17,"log_entries":7,"log_age_seconds":2,"recovering":false,"behind":7,"ahead":0}],"#,
        r#""storage":{"keys":null,"bytes":0,"free_bytes":0,"min_free_bytes":0,"is_full":false}}"#,
    );
    let reports = [
        (
            "GET /v1/cluster",
            concat!(
                r#"{"cluster":"c1","epoch":1,"node":"n1","nodes":[{"name":"n1","state":"alive","http":"127.0.0.1:8101","#,
                r#""peer":"127.0.0.1:7101","region":"eu","zone":"a","capacity":1.0,"votes":true,"version":"0.1.0"}]}"#,
            ),
        ),
        (
            "GET /v1/ring",
            r#"{"epoch":1,"partitions":2,"n":2,"members":["n1","n2","n3"],"pin":["eu"],"owners":[["n1","n2"],["n1","n2"]]}"#,
        ),
        ("GET /v1/ring/b/dir/k", located),
        (
            "GET /v1/regions",
            concat!(
                r#"{"regions":[{"region":"eu","nodes":["n1"],"state":"reachable","away_since":null,"#,
                r#""behind_seconds":0.0,"behind_bytes":0,"round_trip_ms":0.0},"#,
                r#"{"region":"us","nodes":["n2"],"state":"away","away_since":"2027-01-15T08:00:00.000Z","#,
                r#""behind_seconds":2.5,"behind_bytes":1234,"round_trip_ms":null}]}"#,
            ),
        ),
        (
            "GET /v1/traffic",
            concat!(
                r#"{"node":"n1","region":"eu","since":"2027-01-15T08:00:00.000Z","counted_seconds":2.5,"#,
                r#""buckets":[{"bucket":"b","reads":0,"writes":0,"read_bytes":0,"written_bytes":0}]}"#,
            ),
        ),
        ("GET /v1/replication", replication),
        ("POST /v1/repair", replication),
    ];
    test(async |server| {
        for (request, expected) in reports {
            assert_eq!(server.ask(request, b"").await.text(), expected, "{request}");
        }
        server.get("/v1/ring/b/").await.problem(400, "invalid-key");
        server.get("/v1/ring/b").await.problem(404, "no-such-route");
    });
}

#[test]
fn ring_changes_have_the_documented_json() {
    const CHANGE: &str = concat!(
        r#"{"id":"8","state":"copying","copies_moved":307,"copies":614,"bytes_moved":500,"bytes":1000,"#,
        r#""waiting_for":[{"node":"n2","reachable":false,"why":"it cannot be reached"}]}"#,
    );
    const PLAN: &str = concat!(
        r#""epoch":7,"moves":{"copies":614,"bytes":1000,"share":0.2},"#,
        r#""nodes":[{"name":"n4","copies_before":0,"copies_after":614,"bytes_in":1000}],"#,
        r#""estimated_seconds":5,"warnings":[]}"#,
    );
    const ADD: &[u8] = br#"{"add":["n4"]}"#;
    test(async |server| {
        let plan = server.ask("POST /v1/cluster/plan", ADD).await;
        assert_eq!((plan.status, plan.text()), (200, format!("{{{PLAN}").as_str()));
        let begun = server.ask("POST /v1/cluster/changes", ADD).await;
        assert_eq!(
            (begun.status, begun.text()),
            (202, format!(r#"{{"id":"8",{PLAN}"#).as_str())
        );
        let all = server.get("/v1/cluster/changes").await;
        assert_eq!(all.text(), format!(r#"{{"changes":[{CHANGE}]}}"#));
        assert_eq!(server.get("/v1/cluster/changes/8").await.text(), CHANGE);
        assert_eq!(server.ask("DELETE /v1/cluster/changes/8", b"").await.text(), CHANGE);
        let unknown = server.get("/v1/cluster/changes/9").await;
        assert_eq!(unknown.problem(404, "no-such-ring-change")["id"], "9");
        let busy = server.ask("POST /v1/cluster/changes", b"{}").await;
        busy.problem(409, "ring-conflict");
        let moved = br#"{"regions":{"carts":{"eu":3}}}"#;
        server.ask("POST /v1/cluster/plan", moved).await;
        let regions = [("carts".to_owned(), [("eu".to_owned(), 3)].into())].into();
        let expected = Request::PlanRing(api::RingChange {
            regions,
            ..api::RingChange::default()
        });
        assert_eq!(server.node.requests.borrow().last(), Some(&expected));
    });
}

#[test]
fn malformed_ring_change_is_refused() {
    test(async |server| {
        let unknown = server.ask("POST /v1/cluster/plan", br#"{"ad":["n4"]}"#).await;
        assert_eq!(unknown.problem(400, "unknown-parameter")["parameter"], "ad");
        for body in [
            "",
            "[]",
            "null",
            r#"{"add":"n4"}"#,
            r#"{"set":{"n1":{"weight":2}}}"#,
            r#"{"partitions":-1}"#,
        ] {
            let refused = server.ask("POST /v1/cluster/changes", body.as_bytes()).await;
            refused.problem(400, "invalid-json");
        }
        assert!(server.node.requests.borrow().is_empty());
    });
}

#[test]
fn wrong_method_gets_the_allowed_ones() {
    const READ: &str = "GET, HEAD";
    const ALL: &str = "GET, HEAD, PUT, PATCH, DELETE";
    const KEY: &str = "GET, HEAD, PUT, POST, DELETE";
    let paths = [
        ("/v1/kv/b/k", KEY),
        ("/v1/kv/b", READ),
        ("/v1/batch", "POST"),
        ("/v1/buckets", READ),
        ("/v1/buckets/b", ALL),
        ("/v1/cluster", READ),
        ("/v1/ring", READ),
        ("/v1/ring/b/k", READ),
        ("/v1/regions", READ),
        ("/v1/traffic", READ),
        ("/v1/cluster/plan", "POST"),
        ("/v1/cluster/changes", "GET, HEAD, POST"),
        ("/v1/cluster/changes/8", "GET, HEAD, DELETE"),
        ("/health", READ),
        ("/ready", READ),
        ("/metrics", READ),
        ("/", READ),
    ];
    test(async |server| {
        for (path, allowed) in paths {
            for method in ["PATCH", "OPTIONS", "BREW"] {
                if allowed.contains(method) {
                    continue;
                }
                let response = server.ask(&format!("{method} {path}"), b"").await;
                response.problem(405, "method-not-allowed");
                assert_eq!(response.header("allow"), Some(allowed), "{path}");
            }
        }
    });
}

#[test]
fn unknown_path_has_its_own_problem_type() {
    test(async |server| {
        for path in [
            "/v1",
            "/v1/",
            "/v1/kv",
            "/v2/kv/b/k",
            "/health/",
            "/v1/batch/",
            "/favicon.ico",
            "/v1/cluster/n1",
        ] {
            server.get(path).await.problem(404, "no-such-route");
        }
        for path in ["/v1/kv/", "/v1/kv//k", "/v1/buckets/"] {
            server.get(path).await.problem(400, "invalid-bucket");
        }
        for path in [
            "/health?x",
            "/metrics?x",
            "/v1/cluster?x",
            "/v1/ring?x",
            "/v1/ring/b/k?r=1",
            "/v1/regions?x",
            "/v1/traffic?x",
            "/v1/buckets?x",
        ] {
            server.get(path).await.problem(400, "unknown-parameter");
        }
    });
}

#[test]
fn head_works_on_every_get_route() {
    test(async |server| {
        for path in [
            "/health",
            "/ready",
            "/metrics",
            "/v1/cluster",
            "/v1/ring",
            "/v1/buckets",
            "/v1/kv/b",
        ] {
            let head = server.ask(&format!("HEAD {path}"), b"").await;
            assert_eq!(head.status, 200, "{path}");
            assert!(
                head.header("content-length").is_some_and(|length| length != "0"),
                "{path}"
            );
        }
    });
}
