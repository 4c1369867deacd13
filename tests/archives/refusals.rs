//! An import or a copy that cannot be exact is refused before anything is written or declared.

use serde_json::{Value, json};

use super::{archive, command, declare, entry, succeeds};
use crate::support::{Cluster, free_ports};

#[test]
fn an_archive_that_cannot_come_back_changes_nothing() {
    let cluster = Cluster::start_with(1, &["--max-value-bytes", "1KiB"]);
    declare(&cluster, "latest", &json!({"conflicts": "lww"}));
    declare(&cluster, "few", &json!({"max_siblings": 2}));
    assert_eq!(cluster.put(0, "/v1/kv/used/old", b"v").status, 204);
    let nobody = format!("{}:{}", cluster.host(), free_ports(cluster.host(), 1)[0]);
    succeeds(
        &cluster,
        &[
            "link",
            "add",
            "dr",
            "--bucket",
            "standby",
            "--from",
            &nobody,
            "--standby",
        ],
    );
    let (large, many) = (
        "x".repeat(1025),
        Value::from_iter((0..10_001).map(|number| number.to_string())),
    );
    let cases = [
        ("latest", json!(null), vec!["1", "2"], "lww"),
        ("few", json!(null), vec!["1", "2", "3"], "allows 2"),
        ("new", json!({"max_siblings": 1}), vec!["1", "2"], "allows 1"),
        ("latest", json!({"conflicts": "counter"}), vec!["1"], "another type"),
        ("new", json!({"regions": {"eu": 1}}), vec!["1"], "region eu"),
        ("new", json!({"regions": {"default": 2}}), vec!["1"], "region default"),
        ("used", json!({"regions": {"default": 1}}), vec!["1"], "it has keys"),
        ("used", json!({"conflicts": "lww"}), vec!["1"], "it has keys"),
        ("new", json!(null), vec![&large], "max-value-bytes"),
        ("new", json!({"conflicts": "counter"}), vec!["x"], "cannot read"),
        ("standby", json!(null), vec!["1"], "standby"),
    ];
    let (many, large_element) = (many.to_string(), json!([large]).to_string());
    let sets = [(&many, "10001 entries"), (&large_element, "max-value-bytes")];
    let sets = sets.map(|(set, why)| ("new", json!({"conflicts": "set"}), vec![set.as_str()], why));
    let before = cluster.get(0, "/v1/buckets").json();
    for (bucket, declaration, values, why) in cases.into_iter().chain(sets) {
        let mut declarations = json!({"first": {"conflicts": "lww"}});
        if !declaration.is_null() {
            declarations[bucket] = declaration;
        }
        let entries = [entry("first", "k", &["v"]), entry(bucket, "k", &values)];
        let (status, said) = command(&cluster, &["import", &archive(&cluster, &declarations, &entries)]);
        assert!(
            status == Some(1) && said.contains(why) && said.contains("nothing was restored"),
            "{why}: {said}"
        );
        assert_eq!(cluster.get(0, "/v1/buckets").json(), before, "{why}");
        assert_eq!(cluster.get(0, &format!("/v1/kv/{bucket}/k")).status, 404, "{why}");
    }
}

#[test]
fn a_declared_bucket_keeps_its_shape() {
    let cluster = Cluster::start(1);
    for bucket in ["imported", "copied"] {
        declare(&cluster, bucket, &json!({"regions": {"default": 1}}));
    }
    let declarations = json!({"imported": {"regions": {"eu": 3}}, "plain": {"ttl": "1000h"}});
    let entries = [entry("imported", "k", &["v"]), entry("plain", "k", &["v"])];
    succeeds(&cluster, &["import", &archive(&cluster, &declarations, &entries)]);
    let said = succeeds(&cluster, &["bucket", "copy", "plain", "copied"]);
    assert!(said.contains("keeps its declaration"), "{said}");
    for bucket in ["imported", "copied"] {
        assert_eq!(
            cluster.get(0, &format!("/v1/buckets/{bucket}")).json()["regions"],
            json!({"default": 1})
        );
        assert_eq!(cluster.get(0, &format!("/v1/kv/{bucket}/k")).text(), "v");
    }
}

#[test]
fn an_import_does_not_move_a_bucket_that_has_moved_without_a_declaration() {
    let cluster = Cluster::start(1);
    assert_eq!(cluster.put(0, "/v1/kv/logs/old", b"v").status, 204);
    let moved = cluster.request(
        0,
        "POST",
        "/v1/cluster/changes",
        &[],
        br#"{"regions":{"logs":{"default":1}}}"#,
    );
    assert_eq!(moved.status, 202, "{}", moved.text());
    let path = archive(&cluster, &json!({"logs": {"n": 3}}), &[entry("logs", "k", &["v"])]);
    let (status, said) = command(&cluster, &["import", &path]);
    assert!(
        status == Some(1) && said.contains("it has keys, and would get another"),
        "{said}"
    );
}

#[test]
fn a_copy_needs_a_source_and_an_empty_target() {
    let cluster = Cluster::start(1);
    declare(&cluster, "from", &json!({"conflicts": "lww"}));
    succeeds(&cluster, &["bucket", "copy", "from", "declared"]);
    assert_eq!(cluster.get(0, "/v1/buckets/declared").json()["conflicts"], "lww");
    for path in ["from/new", "used/old"] {
        assert_eq!(cluster.put(0, &format!("/v1/kv/{path}"), b"v").status, 204);
    }
    let before = cluster.get(0, "/v1/buckets").json();
    for (from, to) in [("from", "used"), ("from", "from"), ("mistyped", "to")] {
        let (status, said) = command(&cluster, &["bucket", "copy", from, to]);
        assert!(status == Some(1) && said.contains("nothing was copied"), "{said}");
    }
    assert_eq!(cluster.get(0, "/v1/buckets").json(), before);
    assert_eq!(cluster.get(0, "/v1/kv/used/new").status, 404);
}
