//! POST of a key with `op=touch`, which changes only when the value expires.

use std::time::Duration;

use annulus_coordinator::{Condition, FOREVER, Level, NewValue, Operation};

use crate::support::{Server, test};

const KEY: &str = "/v1/kv/b/k";

async fn touch(server: &Server, query: &str) -> crate::support::Response {
    server.ask(&format!("POST {KEY}?op=touch&{query}"), b"").await
}

#[test]
fn touch_keeps_the_value_its_type_and_its_metadata() {
    test(async |server| {
        let put = format!("PUT {KEY}?ttl=1m\ncontent-type: text/css\nannulus-meta-who: mia");
        server.ask(&put, b"x").await;
        let before = server.get(KEY).await;
        let touched = touch(server, "ttl=1h&w=all&timeout=2s").await;
        assert_eq!(touched.status, 204);
        assert_eq!(touched.header("annulus-context"), Some("token-2"));
        assert!(touched.header("annulus-expires").is_some());
        let options = server.node.last().options;
        assert_eq!(
            (options.ttl, options.w),
            (Some(Duration::from_secs(3600)), Some(Level::All))
        );
        assert!(options.timeout.is_some_and(|timeout| timeout <= Duration::from_secs(2)));
        let after = server.get(KEY).await;
        assert_eq!((after.text(), after.header("etag")), ("x", before.header("etag")));
        assert_eq!(after.header("content-type"), Some("text/css"));
        assert_eq!(after.header("annulus-meta-who"), Some("mia"));
        assert_ne!(after.header("annulus-expires"), before.header("annulus-expires"));
    });
}

#[test]
fn never_removes_the_expiry() {
    test(async |server| {
        server.put(&format!("{KEY}?ttl=1m"), b"x").await;
        assert!(server.get(KEY).await.header("annulus-expires").is_some());
        let touched = touch(server, "ttl=never").await;
        assert_eq!((touched.status, touched.header("annulus-expires")), (204, None));
        assert_eq!(server.node.last().options.ttl, Some(FOREVER));
        assert_eq!(server.get(KEY).await.header("annulus-expires"), None);
        server.put(&format!("{KEY}?ttl=never"), b"y").await;
        assert_eq!(server.node.last().options.ttl, Some(FOREVER));
        assert_eq!(server.get(KEY).await.header("annulus-expires"), None);
    });
}

#[test]
fn touch_does_not_undo_a_write_that_came_in_between() {
    test(async |server| {
        server.put(KEY, b"old").await;
        let rival = || NewValue {
            value: b"new".to_vec().into(),
            content_type: None,
            meta: Vec::new(),
        };
        server.node.rival.set(Some(rival()));
        assert_eq!(touch(server, "ttl=1h").await.status, 204);
        let after = server.get(KEY).await;
        assert_eq!((after.status, after.text()), (200, "new"));
        assert!(after.header("annulus-expires").is_some());
        // The client's own condition does not hold for the new value.
        server.put(KEY, b"old").await;
        let etag = server.get(KEY).await.header("etag").expect("a tag").to_owned();
        server.node.rival.set(Some(rival()));
        let refused = server
            .ask(&format!("POST {KEY}?op=touch&ttl=1h\nif-match: {etag}"), b"")
            .await;
        refused.problem(412, "condition-failed");
        assert_eq!(server.get(KEY).await.text(), "new");
    });
}

#[test]
fn touch_needs_exactly_one_value() {
    test(async |server| {
        let missing = touch(server, "ttl=1h").await;
        missing.problem(404, "no-such-key");
        assert_eq!(missing.header("annulus-context"), Some("token-0"));
        server.put(KEY, b"one").await;
        server.ask(&format!("PUT {KEY}\nannulus-context: stale"), b"two").await;
        let siblings = touch(server, "ttl=1h").await.problem(409, "unresolved-siblings");
        assert_eq!(siblings["siblings"], 2);
    });
}

#[test]
fn touch_honours_if_match() {
    test(async |server| {
        server.put(KEY, b"x").await;
        let etag = server.get(KEY).await.header("etag").expect("a tag").to_owned();
        let ask = |condition: String| {
            let head = format!("POST {KEY}?op=touch&ttl=1h\n{condition}");
            async move |server: &Server| server.ask(&head, b"").await
        };
        for holds in [format!("if-match: {etag}"), "if-match: *".to_owned()] {
            assert_eq!(ask(holds)(server).await.status, 204);
            let Operation::Write { condition, .. } = server.node.last().operation else {
                panic!("no write");
            };
            assert!(matches!(condition, Some(Condition::Touched(_))));
        }
        let other = format!("if-match: \"{}\"", "0".repeat(32));
        for fails in [
            other,
            format!("if-match: W/{etag}"),
            "if-unmodified-since: Sat, 01 Jan 2000 00:00:00 GMT".to_owned(),
        ] {
            ask(fails)(server).await.problem(412, "condition-failed");
        }
        for refused in ["if-none-match: *", "annulus-context: token-1"] {
            ask(refused.to_owned())(server).await.problem(400, "invalid-header");
        }
    });
}

#[test]
fn touch_refuses_what_it_does_not_support() {
    test(async |server| {
        server.put(KEY, b"x").await;
        for (query, parameter) in [
            ("", "ttl"),
            ("ttl=0s", "ttl"),
            ("ttl=x", "ttl"),
            ("ttl=1h&ttl=1h", "ttl"),
        ] {
            let problem = touch(server, query).await.problem(400, "invalid-parameter");
            assert_eq!(problem["parameter"], parameter, "{query}");
        }
        touch(server, "ttl=1h&by=1").await.problem(400, "unknown-parameter");
        let with_value = server.ask(&format!("POST {KEY}?op=touch&ttl=1h"), b"new").await;
        assert_eq!(with_value.problem(400, "invalid-parameter")["parameter"], "op");
        let counter = br#"{"conflicts":"counter"}"#;
        assert_eq!(server.put("/v1/buckets/visits", counter).await.status, 200);
        let visits = server.ask("POST /v1/kv/visits/home?op=touch&ttl=1h", b"").await;
        visits.problem(400, "wrong-operation");
    });
}
