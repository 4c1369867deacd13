//! Request IDs, `?explain=true`, and the console's files.

use annulus_coordinator::Request;

use crate::support::test;

#[test]
fn each_response_has_an_id_of_its_own() {
    test(async |server| {
        let mut client = server.connect().await;
        let mut ids = Vec::new();
        for request in ["GET /v1/kv/b/k", "GET /v1/kv/b/k", "GET /nowhere"] {
            client.request(request, b"").await;
            ids.push(
                client
                    .response(request)
                    .await
                    .header("x-request-id")
                    .expect("an ID")
                    .to_owned(),
            );
        }
        ids.push(
            server
                .get("/health")
                .await
                .header("x-request-id")
                .expect("an ID")
                .to_owned(),
        );
        ids.sort();
        ids.dedup();
        assert_eq!(ids.len(), 4);
    });
}

#[test]
fn the_id_of_a_client_is_kept_if_it_is_plain() {
    test(async |server| {
        let long = "a".repeat(129);
        for (id, is_kept) in [
            ("Root=1-5f/a+b", true),
            ("a b", false),
            ("\"<b>", false),
            ("ü", false),
            (&long, false),
        ] {
            let response = server.ask(&format!("GET /health\nx-request-id: {id}"), b"").await;
            assert_eq!(response.header("x-request-id") == Some(id), is_kept, "{id}");
        }
    });
}

#[test]
fn every_route_takes_explain() {
    test(async |server| {
        for path in [
            "/v1/kv/b/k",
            "/v1/kv/b",
            "/v1/kv/unreachable/k",
            "/v1/buckets",
            "/v1/cluster",
            "/health",
            "/",
        ] {
            let (plain, explained) = (
                server.get(path).await,
                server.get(&format!("{path}?explain=true")).await,
            );
            assert_eq!(
                (plain.status, plain.header("server-timing")),
                (explained.status, None),
                "{path}"
            );
            let steps = explained.header("server-timing").expect(path);
            assert!(steps.starts_with("total;dur="), "{steps}");
        }
    });
}

#[test]
fn explain_applies_to_one_request_of_a_connection() {
    test(async |server| {
        let mut client = server.connect().await;
        for (query, is_explained) in [("?r=1&explain=true", true), ("", false), ("?explain=false", false)] {
            let request = format!("GET /v1/kv/b/k{query}");
            client.request(&request, b"").await;
            assert_eq!(
                client.response(&request).await.header("server-timing").is_some(),
                is_explained
            );
            let last = server.node.requests.borrow_mut().pop();
            assert_eq!(matches!(last, Some(Request::Explained(_))), is_explained);
        }
    });
}

#[test]
fn other_values_of_explain_are_refused_before_anything_is_written() {
    test(async |server| {
        for query in ["explain", "explain=1", "explain=true&%65xplain=true"] {
            let refused = server.put(&format!("/v1/kv/b/k?{query}"), b"v").await;
            assert_eq!(refused.problem(400, "invalid-parameter")["parameter"], "explain");
        }
        assert!(server.node.requests.borrow().is_empty());
    });
}

#[test]
fn the_console_has_a_strict_policy_and_is_not_sent_twice() {
    test(async |server| {
        let page = server.get("/?utm_source=chat").await;
        assert_eq!(
            (page.status, page.header("content-type")),
            (200, Some("text/html; charset=utf-8"))
        );
        let policy = page.header("content-security-policy").expect("a policy");
        assert!(
            policy.starts_with("default-src 'none'") && !policy.contains("unsafe"),
            "{policy}"
        );
        let files = page
            .text()
            .split('"')
            .filter_map(|word| word.trim_start_matches("./").strip_prefix("console/"));
        let files: Vec<&str> = files.collect();
        assert!(!files.is_empty());
        for file in files {
            assert_eq!(server.get(&format!("/console/{file}")).await.status, 200, "{file}");
        }
        let again = format!("GET /\nif-none-match: W/{}", page.header("etag").expect("a tag"));
        assert_eq!(server.ask(&again, b"").await.status, 304);
        server.get("/console/../Cargo.toml").await.problem(404, "no-such-route");
        assert!(server.node.requests.borrow().is_empty());
    });
}
