//! What a restore brings back, and what it leaves alone.

use serde_json::Value;

use super::{KEYS, Place, fill, now, put, send, shown, value};
use crate::support::{Cluster, eventually};

#[test]
fn a_lost_cluster_comes_back_in_a_smaller_one() {
    let (lost, place) = (Cluster::start(3), Place::new());
    let backup = place.back_up(&lost, "");
    fill(&lost);
    place.next_point();
    backup.stop();
    let new = Cluster::start(1);
    assert_eq!(place.restore(&new, "--dry-run"), [9, 0, 0]);
    assert_eq!(new.get(0, "/v1/buckets").json()["buckets"], Value::Array(Vec::new()));
    assert_eq!(place.restore(&new, ""), [9, 0, 0]);
    for key in KEYS {
        assert_eq!(shown(&new, key), shown(&lost, key), "{key}");
    }
    assert_eq!(value(&new, "plain/gone"), None);
    let revision = |cluster: &Cluster| {
        cluster
            .get(0, "/v1/kv/strong/a")
            .header("annulus-revision")
            .unwrap()
            .parse::<u64>()
            .unwrap()
    };
    assert!(revision(&new) > revision(&lost), "fencing tokens must rise");
    place.fails(&format!("restore PLACE --url {}", new.urls()), 1, "--replace");
    assert_eq!(place.restore(&new, "--replace"), [0, 0, 9]);
}

#[test]
fn keys_of_every_kind_go_back_in_place_and_forward_again() {
    let (cluster, place) = (Cluster::start(1), Place::new());
    fill(&cluster);
    let _backup = place.back_up(&cluster, "");
    let (good, before) = (place.next_point(), KEYS.map(|key| shown(&cluster, key)));
    for key in [
        "plain/two",
        "plain/new",
        "latest/a",
        "strong/a",
        "strong/new",
        "later/a",
    ] {
        put(&cluster, key, "bad");
    }
    send(&cluster, "DELETE kv/plain/a", &[], "");
    // Only the content type and the metadata differ.
    put(&cluster, "plain/typed", "a,b");
    send(&cluster, "POST kv/counts/a?op=increment&by=100", &[], "");
    send(&cluster, "POST kv/counts/new?op=increment&by=1", &[], "");
    send(&cluster, "POST kv/sets/a?op=add", &[], "z");
    send(&cluster, "POST kv/maps/a?op=set&field=size", &[], "9");
    let bad = place.next_point();
    assert_eq!(
        place.restore(&cluster, &format!("--at {good} --replace --dry-run")),
        [8, 3, 1]
    );
    assert_eq!(place.restore(&cluster, &format!("--at {good} --replace")), [8, 3, 1]);
    assert_eq!(KEYS.map(|key| shown(&cluster, key)), before);
    assert_eq!(value(&cluster, "strong/new"), None);
    assert_eq!(
        value(&cluster, "later/a").as_deref(),
        Some("bad"),
        "the point lacks this bucket"
    );
    assert_eq!(place.restore(&cluster, &format!("--at {bad} --replace")), [10, 1, 2]);
    assert_eq!(value(&cluster, "counts/a").as_deref(), Some("107"));
}

#[test]
fn only_the_changes_of_a_span_are_undone() {
    let (cluster, place) = (Cluster::start(1), Place::new());
    send(&cluster, "PUT buckets/latest", &[], r#"{"conflicts":"lww"}"#);
    send(&cluster, "PUT buckets/strong", &[], r#"{"consistency":"strong"}"#);
    eventually("a leader", || cluster.get(0, "/v1/kv/strong/a").status == 404);
    let buckets = ["plain", "latest", "strong"];
    let write = |keys: &[&str], value: Option<&str>| {
        for (bucket, key) in buckets
            .iter()
            .flat_map(|bucket| keys.iter().map(move |key| (bucket, key)))
        {
            send(
                &cluster,
                &format!("{} kv/{bucket}/{key}", value.map_or("DELETE", |_| "PUT")),
                &[],
                value.unwrap_or_default(),
            );
        }
    };
    write(
        &["early", "spoilt", "removed", "mended", "dropped", "unsaved"],
        Some("old"),
    );
    let backup = place.back_up(&cluster, "");
    let good = place.next_point();
    write(&["early"], Some("good"));
    place.next_point();
    let from = now();
    write(&["spoilt", "added", "mended", "dropped", "unsaved"], Some("bad"));
    write(&["removed"], None);
    let until = place.next_point();
    write(&["mended"], Some("good"));
    write(&["dropped"], None);
    place.next_point();
    backup.stop();
    write(&["unsaved"], None);
    let span = format!("--at {good} --changed-from {from} --changed-until {until}");
    assert_eq!(
        place.restore(&cluster, &format!("{span} --bucket plain --into copy")),
        [3, 0, 0]
    );
    place.fails(
        &format!("restore PLACE {span} --url {}", cluster.urls()),
        1,
        "--replace",
    );
    assert_eq!(
        place.restore(&cluster, &format!("{span} --bucket plain --key removed")),
        [1, 0, 0]
    );
    assert_eq!(place.restore(&cluster, &format!("{span} --replace")), [5, 3, 0]);
    for bucket in buckets {
        let values = ["early", "spoilt", "removed", "added", "mended", "dropped", "unsaved"];
        let values = values.map(|key| value(&cluster, &format!("{bucket}/{key}")).unwrap_or_default());
        assert_eq!(values, ["good", "old", "old", "", "good", "", ""], "{bucket}");
    }
    // Without an end, the span also has what the backup has not seen.
    assert_eq!(
        place.restore(
            &cluster,
            &format!("--at {good} --changed-from {from} --bucket plain --replace")
        ),
        [3, 0, 2]
    );
}

#[test]
fn a_span_of_counters_sets_and_maps_is_undone_with_one_write_each() {
    let (cluster, place) = (Cluster::start(1), Place::new());
    fill(&cluster);
    let post = |path: &str, body: &str| send(&cluster, &format!("POST kv/{path}"), &[], body);
    send(
        &cluster,
        "PUT buckets/stock",
        &[],
        r#"{"consistency":"strong","conflicts":"counter"}"#,
    );
    eventually("a leader", || cluster.get(0, "/v1/kv/stock/a").status == 404);
    post("stock/a?op=increment&ttl=80000h", "");
    post("counts/a?op=increment&ttl=80000h", "");
    post("sets/later?op=add", "kept");
    let keys = ["counts/a", "sets/a", "maps/a", "stock/a"];
    let state = || {
        keys.map(|key| {
            let response = cluster.get(0, &format!("/v1/kv/{key}?siblings=exact")).json();
            let parts = response["parts"].as_array().unwrap().iter();
            let all = parts.chain(response["siblings"].as_array().unwrap());
            all.map(|part| format!("{} {}", part["value"], part["expires"]))
                .collect::<Vec<_>>()
        })
    };
    let (backup, before) = (place.back_up(&cluster, ""), state());
    let good = place.next_point();
    for counter in ["counts/a", "stock/a"] {
        send(&cluster, &format!("DELETE kv/{counter}"), &[], "");
        post(&format!("{counter}?op=increment&by=50&ttl=1h"), "");
    }
    post("sets/a?op=remove", "x");
    [
        "sets/a?op=add",
        "sets/later?op=add",
        "maps/a?op=set&field=colour",
        "maps/a?op=set&field=size",
    ]
    .iter()
    .for_each(|path| post(path, "bad"));
    let until = place.next_point();
    post("sets/later?op=remove", "kept");
    place.next_point();
    let undo = format!("--at {good} --changed-from {good} --changed-until {until} --replace");
    assert_eq!(place.restore(&cluster, &undo), [4, 0, 0]);
    assert_eq!(state(), before);
    assert_eq!(value(&cluster, "sets/later").unwrap(), r#"["bad"]"#);
    // The backup has neither the write in the span, nor the removal after it.
    let good = place.next_point();
    backup.stop();
    post("sets/a?op=add", "bad");
    let until = now();
    post("sets/a?op=remove", "x");
    let undo = format!("--at {good} --changed-from {good} --changed-until {until} --replace");
    assert_eq!(place.restore(&cluster, &undo), [0, 0, 0]);
}

#[test]
fn contents_are_replaced_only_if_the_key_is_unchanged() {
    let cluster = Cluster::start(1);
    fill(&cluster);
    send(
        &cluster,
        "PUT buckets/stock",
        &[],
        r#"{"consistency":"strong","conflicts":"counter"}"#,
    );
    eventually("a leader", || cluster.get(0, "/v1/kv/stock/a").status == 404);
    let replace = |key: &str, headers: &[(&str, &str)], body: &str| {
        let path = format!("/v1/kv/{key}?op=replace");
        cluster.request(0, "POST", &path, headers, body.as_bytes()).status
    };
    let cases = [
        ("counts/b", r#"{"never":5}"#, "op=increment", "", "6"),
        ("stock/b", r#"{"never":5}"#, "op=increment", "", "6"),
        (
            "sets/b",
            r#"["a",{"base64":"/w=="}]"#,
            "op=add",
            "z",
            r#"["a","z",{"base64":"/w=="}]"#,
        ),
        ("maps/b", r#"{"a":"1"}"#, "op=set&field=a", "2", r#"{"a":"2"}"#),
    ];
    for (key, contents, change, body, changed) in cases {
        let absent = [("if-none-match", "*")];
        assert_eq!([replace(key, &[], contents), replace(key, &absent, "7")], [400; 2]);
        assert_eq!([0, 1].map(|_| replace(key, &absent, contents)), [204, 412], "{key}");
        let etag = || {
            cluster
                .get(0, &format!("/v1/kv/{key}"))
                .header("etag")
                .unwrap()
                .to_owned()
        };
        let (first, read) = (value(&cluster, key), etag());
        let context = (key != "stock/b").then(|| cluster.get(0, &format!("/v1/kv/{key}")).token());
        send(&cluster, &format!("POST kv/{key}?{change}"), &[], body);
        assert_eq!(replace(key, &[("if-match", &read)], contents), 412, "{key}");
        assert_eq!(value(&cluster, key).unwrap(), changed);
        assert_eq!(replace(key, &[("if-match", &etag())], contents), 204, "{key}");
        assert_eq!(value(&cluster, key), first);
        if key == "sets/b" {
            // The replacement has left this element alone, so nothing is new yet.
            send(&cluster, "POST kv/sets/b?op=add", &[], "a");
        }
        if let Some(context) = context {
            assert_eq!(etag(), read, "{key}");
            let stale = [("if-match", &read[..]), ("annulus-context", &context[..])];
            assert_eq!(replace(key, &stale, contents), 412, "{key}");
        }
    }
    assert_eq!(replace("plain/b", &[("if-none-match", "*")], "[]"), 400);
}

#[test]
fn a_key_is_read_as_it_was() {
    let (cluster, place) = (Cluster::start(1), Place::new());
    let backup = place.back_up(&cluster, "--snapshot-every 300ms");
    let mut points = vec![place.next_point()];
    for line in ["PUT", "PUT", "DELETE", "PUT"] {
        send(
            &cluster,
            &format!("{line} kv/b/k"),
            &[],
            &points.len().to_string()[..usize::from(line == "PUT")],
        );
        put(&cluster, "b/other", "stays");
        points.push(place.next_point());
    }
    backup.stop();
    let read = |at: &String| {
        let (status, out, _) = place.run(&format!("backup get PLACE b k --at {at}"));
        format!("{status} {out}")
    };
    assert_eq!(
        points.iter().map(read).collect::<Vec<_>>(),
        ["4 ", "0 1", "0 2", "4 ", "0 4"]
    );
    let history = place.succeeds("backup history PLACE b k --json");
    let lines: Vec<Value> = history
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    let changes: Vec<String> = lines
        .iter()
        .map(|line| format!("{} {}", line["op"], line["values"][0]["value"]))
        .collect();
    assert_eq!(
        changes,
        [
            r#""put" "MQ==""#,
            r#""put" "Mg==""#,
            r#""delete" null"#,
            r#""put" "NA==""#
        ]
    );
    assert_eq!(read(&lines[1]["time"].as_str().unwrap().to_owned()), "0 2");
    place.fails(
        "backup get PLACE b k --at 2999-01-01T01:00:00+01:00",
        1,
        "restorable from",
    );
    place.fails("backup get PLACE b k --at 2027-01-01T00:00:00", 2, "time zone");
    assert_eq!(
        place.succeeds("backup get PLACE b k --at 2999-01-01T00:00:00Z --sloppy true"),
        "4"
    );
}

#[test]
fn a_restore_that_does_not_fit_writes_nothing() {
    let (cluster, place) = (Cluster::start(1), Place::new());
    ["a/k", "z/k"].iter().for_each(|key| put(&cluster, key, "v"));
    let _backup = place.back_up(&cluster, "");
    place.next_point();
    let other = Cluster::start(1);
    send(&other, "PUT buckets/z", &[], r#"{"conflicts":"lww"}"#);
    let restore = format!("restore PLACE --url {}", other.urls());
    place.fails(&restore, 1, "other `conflicts`");
    place.fails(&format!("{restore} --bucket c"), 1, "no bucket c");
    place.fails(&format!("{restore} --prefix k"), 2, "--bucket");
    place.fails(
        &format!("backup run PLACE --url {}", other.urls()),
        1,
        "use another place",
    );
    assert_eq!(value(&other, "a/k"), None);
}

#[test]
fn accounts_come_back_with_their_tokens() {
    let (lost, mut place) = (Cluster::start_secure(1, &[]), Place::new());
    let [reader, backer] = ["reader --read *", "backer --read * --monitor"].map(|account| lost.add_account(account));
    assert_eq!(lost.put(0, "/v1/kv/b/k", b"v").status, 204);
    send(&lost, "PUT revocations/abcd", &[], "");
    let certificate = |cluster: &Cluster, name: &str| cluster.certificate(name).to_str().unwrap().to_owned();
    place.variables = vec![
        ("ANNULUS_AUTHORITY", certificate(&lost, "ca.pem")),
        ("ANNULUS_TOKEN", reader.clone()),
    ];
    place.fails(&format!("backup run PLACE --url {}", lost.http(0)), 1, "--monitor");
    place.variables[1].1 = backer;
    let _backup = place.back_up(&lost, "");
    place.next_point();
    let new = Cluster::start_secure(1, &[]);
    place.variables = vec![("ANNULUS_CERTIFICATE", certificate(&new, "admin.pem"))];
    place.restore(&new, "");
    assert_eq!(new.with_token(0, &reader, "GET /v1/kv/b/k", "").status, 401);
    place.restore(&new, "--replace --accounts");
    assert_eq!(new.with_token(0, &reader, "GET /v1/kv/b/k", "").text(), "v");
    assert_eq!(new.get(0, "/v1/revocations").json()["revocations"][0]["serial"], "abcd");
}

#[test]
fn an_import_has_the_same_selection() {
    let (cluster, place) = (Cluster::start(1), Place::new());
    ["b/x1", "b/x2", "b/y", "c/x"]
        .iter()
        .for_each(|key| put(&cluster, key, "old"));
    let url = cluster.urls();
    place.succeeds(&format!("export PLACE --archive --url {url}"));
    assert_eq!(place.succeeds("backup verify PLACE"), "the archive is intact: 4 keys\n");
    let import = |options: &str| place.succeeds(&format!("import PLACE --url {url} {options}"));
    assert_eq!(
        import("--bucket b --prefix x --into d --dry-run"),
        "would store 2 (6 B)\n"
    );
    assert_eq!(value(&cluster, "d/x1"), None);
    assert_eq!(import("--bucket b --key x1 --into d"), "stored 1 (3 B)\n");
    assert_eq!(value(&cluster, "d/x1").as_deref(), Some("old"));
    put(&cluster, "b/x1", "good");
    std::thread::sleep(std::time::Duration::from_millis(5));
    let from = now();
    put(&cluster, "b/y", "bad");
    assert_eq!(import(&format!("--changed-from {from}")), "stored 1 (3 B)\n");
    assert_eq!(
        ["b/x1", "b/y"].map(|key| value(&cluster, key).unwrap()),
        ["good", "old"]
    );
}

#[test]
fn removals_after_a_span_stay_although_no_point_shows_them() {
    for is_stored in [true, false] {
        let (cluster, place) = (Cluster::start(1), Place::new());
        fill(&cluster);
        let ask = |line: &str, body: &str| send(&cluster, line, &[], body);
        let keys = ["b/undone", "b/again", "b/twice", "b/rewritten"];
        keys.iter().for_each(|key| put(&cluster, key, "good"));
        ask("POST kv/sets/again?op=add", "a");
        let backup = place.back_up(&cluster, "");
        let good = place.next_point();
        keys.iter().for_each(|key| ask(&format!("DELETE kv/{key}"), ""));
        ask("POST kv/sets/again?op=remove", "a");
        place.next_point();
        backup.stop();
        ask("DELETE kv/b/rewritten", "");
        put(&cluster, "b/rewritten", "bad");
        std::thread::sleep(std::time::Duration::from_millis(5));
        let until = super::now();
        std::thread::sleep(std::time::Duration::from_millis(5));
        put(&cluster, "b/again", "new");
        ask("DELETE kv/b/again", "");
        ask("DELETE kv/b/twice", "");
        ask("POST kv/sets/again?op=add", "a");
        ask("POST kv/sets/again?op=remove", "a");
        if is_stored {
            let _backup = place.back_up(&cluster, "");
            place.next_point();
        }
        let undo = format!("--at {good} --changed-from {good} --changed-until {until} --replace");
        assert_eq!(place.restore(&cluster, &undo), [2, 0, 0], "stored: {is_stored}");
        assert_eq!(
            ["b/undone", "b/rewritten"].map(|key| value(&cluster, key).unwrap()),
            ["good"; 2]
        );
    }
}
