//! Bucket declarations.

use serde_json::json;

use crate::support::test;

#[test]
fn declaration_from_get_can_be_put_again() {
    let declaration = json!({"n": 2, "r": 1, "w": "all", "sloppy": false, "durability": "memory", "conflicts": "lww",
        "ttl": "24h", "max_siblings": 5});
    let mut expected = declaration.clone();
    expected["bucket"] = "b".into();
    expected["survives"] = "node".into();
    test(async |server| {
        let head = "PUT /v1/buckets/b\ncontent-type: application/json";
        let put = server.ask(head, declaration.to_string().as_bytes()).await;
        assert_eq!((put.status, put.json()), (200, expected.clone()));
        let get = server.get("/v1/buckets/b").await;
        assert_eq!(get.json(), expected);
        assert_eq!(server.put("/v1/buckets/b", &get.body).await.json(), expected);
        assert_eq!(
            server.get("/v1/buckets").await.json(),
            json!({"buckets": [expected], "complete": true})
        );
        assert_eq!(server.ask("DELETE /v1/buckets/b", b"").await.status, 204);
        server.get("/v1/buckets/b").await.problem(404, "no-such-bucket");
    });
}

#[test]
fn absent_members_take_the_defaults() {
    let expected = json!({"bucket": "b", "n": 3, "r": "quorum", "w": "quorum", "sloppy": false, "durability": "disk",
        "conflicts": "siblings", "ttl": null, "max_siblings": 64, "survives": "node"});
    test(async |server| {
        for body in ["{}", r#"{"ttl":null,"n":null,"r":"quorum"}"#] {
            assert_eq!(server.put("/v1/buckets/b", body.as_bytes()).await.json(), expected);
        }
    });
}

#[test]
fn invalid_declaration_is_refused_by_name() {
    let bad = [
        (r#"{"n":0}"#, "n"),
        (r#"{"n":"3"}"#, "n"),
        (r#"{"n":9}"#, "n"),
        (r#"{"n":1.5}"#, "n"),
        (r#"{"r":0}"#, "r"),
        (r#"{"r":true}"#, "r"),
        (r#"{"w":"most"}"#, "w"),
        (r#"{"w":300}"#, "w"),
        (r#"{"sloppy":"true"}"#, "sloppy"),
        (r#"{"durability":"ssd"}"#, "durability"),
        (r#"{"conflicts":"merge"}"#, "conflicts"),
        (r#"{"ttl":"0s"}"#, "ttl"),
        (r#"{"ttl":60}"#, "ttl"),
        (r#"{"ttl":"soon"}"#, "ttl"),
        (r#"{"max_siblings":0}"#, "max_siblings"),
        (r#"{"max_siblings":1025}"#, "max_siblings"),
        (r#"{"bucket":"other"}"#, "bucket"),
    ];
    test(async |server| {
        for (body, name) in bad {
            let problem = server
                .put("/v1/buckets/b", body.as_bytes())
                .await
                .problem(400, "invalid-parameter");
            assert_eq!(problem["parameter"], name, "{body}");
        }
        for body in [r#"{"replicas":3}"#, r#"{"N":null}"#] {
            server
                .put("/v1/buckets/b", body.as_bytes())
                .await
                .problem(400, "unknown-parameter");
        }
        for body in ["", "[]", "{", "3", "{}x", "\u{0}"] {
            server
                .put("/v1/buckets/b", body.as_bytes())
                .await
                .problem(400, "invalid-json");
        }
        server
            .put("/v1/buckets/b", &[b' '; 17_000])
            .await
            .problem(413, "value-too-large");
        let xml = server.ask("PUT /v1/buckets/b\ncontent-type: text/xml", b"{}").await;
        xml.problem(415, "unsupported-content-type");
        server
            .put("/v1/buckets/b%20b", b"{}")
            .await
            .problem(400, "invalid-bucket");
        server
            .put("/v1/buckets/b?n=3", b"{}")
            .await
            .problem(400, "unknown-parameter");
        server
            .ask("DELETE /v1/buckets/full", b"")
            .await
            .problem(409, "bucket-holds-keys");
    });
}

#[test]
fn undeclared_buckets_are_marked() {
    test(async |server| {
        for name in ["a", "undeclared"] {
            assert_eq!(server.put(&format!("/v1/buckets/{name}"), b"{}").await.status, 200);
        }
        let listed = server.get("/v1/buckets").await.json();
        assert_eq!(listed["complete"], false);
        assert_eq!(listed["buckets"][0].get("declared"), None);
        assert_eq!(listed["buckets"][1]["declared"], false);
        // What was read can be written, and declares the bucket.
        let again = listed["buckets"][1].to_string();
        let declared = server.put("/v1/buckets/undeclared", again.as_bytes()).await;
        assert_eq!(declared.status, 200, "{}", declared.text());
    });
}

#[test]
fn a_merge_patch_drops_no_region() {
    test(async |server| {
        let head = "PATCH /v1/buckets/b\ncontent-type: Application/Merge-Patch+JSON; charset=utf-8";
        let patched = server.ask(head, br#"{"w":"all","regions":null}"#).await;
        assert_eq!((patched.status, &patched.json()["w"]), (200, &json!("all")));
        for body in [r#"{"regions":{"us":3}}"#, r#"{"regions":{}}"#] {
            let refused = server.ask(head, body.as_bytes()).await;
            refused.problem(415, "unsupported-content-type");
        }
    });
}

#[test]
fn a_patch_changes_only_what_it_names() {
    test(async |server| {
        let declared = server
            .put("/v1/buckets/b", br#"{"n":2,"conflicts":"lww","ttl":"24h"}"#)
            .await;
        let mut expected = declared.json();
        for (member, value) in [("w", json!("all")), ("ttl", json!(null)), ("sloppy", json!(false))] {
            let body = json!({member: value}).to_string();
            let patched = server.ask("PATCH /v1/buckets/b", body.as_bytes()).await;
            expected[member] = value;
            assert_eq!((patched.status, patched.json()), (200, expected.clone()));
        }
        for (body, problem) in [
            (r#"{"w":"most"}"#, "invalid-parameter"),
            (r#"{"home":"eu"}"#, "invalid-parameter"),
            (r#"{"regions":{"eu":0}}"#, "invalid-parameter"),
            (r#"{"tll":null}"#, "unknown-parameter"),
            ("[]", "invalid-json"),
        ] {
            let refused = server.ask("PATCH /v1/buckets/b", body.as_bytes()).await;
            refused.problem(400, problem);
        }
        assert_eq!(server.get("/v1/buckets/b").await.json(), expected);
    });
}
