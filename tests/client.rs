//! The Rust client with real nodes, also while one of them is killed. The tests of its crate use fake nodes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use annulus_client::{
    Bucket, Change, Changes, Client, Condition, Conflicts, FeedOptions, KeyEvent, Options, Put, Quorum, Read, Since,
    Until, Value, Values,
};

use crate::support::Cluster;

fn client(cluster: &Cluster) -> Client {
    Client::new(cluster.urls().split(',')).unwrap()
}

fn usual() -> Options {
    Options::default()
}

/// Adds a line to those of all values.
fn with_line(values: &[Value], line: &str) -> Put {
    let lines = values.iter().flat_map(|value| value.bytes.split(|&byte| byte == b'\n'));
    let lines: BTreeSet<&[u8]> = lines.chain([line.as_bytes()]).collect();
    Put::new(lines.into_iter().collect::<Vec<_>>().join(&b'\n'))
}

async fn expires(client: &Client, key: &str) -> Option<String> {
    match client.get("b", key, &usual()).await.unwrap() {
        Read::One(value) => value.expires,
        other => panic!("one value, not {other:?}"),
    }
}

#[tokio::test]
async fn concurrent_updates_are_all_kept() {
    let cluster = Cluster::start(3);
    let client = client(&cluster);
    let calls = Arc::new(AtomicUsize::new(0));
    let mut tasks = tokio::task::JoinSet::new();
    for number in 10..50 {
        let (client, calls) = (client.clone(), Arc::clone(&calls));
        tasks.spawn(async move {
            let line = number.to_string();
            let add = |values: &[Value]| {
                calls.fetch_add(1, Ordering::Relaxed);
                with_line(values, &line)
            };
            client.update("b", "k", add, &usual()).await
        });
    }
    while let Some(updated) = tasks.join_next().await {
        updated.unwrap().unwrap();
    }
    assert_eq!(
        calls.load(Ordering::Relaxed),
        40,
        "the updates must not disturb each other"
    );
    let stored = client
        .update("b", "k", |values| with_line(values, "50"), &usual())
        .await;
    let expected: Vec<String> = (10..=50).map(|number| number.to_string()).collect();
    assert_eq!(stored.unwrap(), expected.join("\n"));
}

#[tokio::test]
async fn update_merges_siblings_and_keeps_the_expiry() {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    let bucket = Bucket {
        ttl: Some("1h".to_owned()),
        ..Bucket::default()
    };
    client.declare_bucket("b", &bucket).await.unwrap();

    let before = client.get("b", "k", &usual()).await.unwrap().context().clone();
    for (text, ttl) in [("bread", 7200), ("milk", 9000)] {
        let mut put = Put::new(text).context(&before);
        put.ttl = Some(Duration::from_secs(ttl));
        client.put("b", "k", put, &usual()).await.unwrap();
    }
    let siblings = client.get("b", "k", &usual()).await.unwrap();
    let last = siblings.values().iter().filter_map(|value| value.expires.clone()).max();
    let stored = client
        .update("b", "k", |values| with_line(values, "eggs"), &usual())
        .await;
    assert_eq!(stored.unwrap(), "bread\neggs\nmilk");
    // To within some milliseconds.
    let minute = |time: Option<String>| time.unwrap()[..16].to_owned();
    assert_eq!(minute(expires(&client, "k").await), minute(last));

    let touch = async |ttl| client.touch("b", "k", ttl, &Condition::Always, &usual()).await.unwrap();
    assert_eq!(touch(Duration::MAX).await.expires, None);
    client.update("b", "k", |_| Put::new("new"), &usual()).await.unwrap();
    assert_eq!(expires(&client, "k").await, None, "not the lifetime of the bucket");
    assert!(touch(Duration::from_secs(60)).await.expires.is_some());
}

#[tokio::test]
async fn bucket_is_listed_and_cleared() {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    let mut expected: Vec<Vec<u8>> = (1000..2100).map(|number| format!("k{number}").into_bytes()).collect();
    expected.push(b"other".to_vec());
    for keys in expected.chunks(100) {
        let puts = keys.iter().map(|key| annulus_client::Operation::Put {
            bucket: "b".to_owned(),
            key: key.clone(),
            value: "v".into(),
            content_type: None,
            meta: Default::default(),
            ttl: None,
            context: None,
        });
        client.batch(&puts.collect::<Vec<_>>(), &usual()).await.unwrap();
    }
    let mut keys = client.keys("b", "k");
    for key in &expected[..1100] {
        assert_eq!(keys.next().await.unwrap().as_ref(), Some(key));
    }
    assert_eq!(keys.next().await.unwrap(), None);
    assert_eq!(client.clear("b", &usual()).await.unwrap(), 1101);
    assert_eq!(client.keys("b", "").next().await.unwrap(), None);
}

#[tokio::test]
async fn increment_returns_the_total() {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    let counters = Bucket {
        conflicts: Some(Conflicts::Counter),
        ..Bucket::default()
    };
    client.declare_bucket("b", &counters).await.unwrap();
    for (by, total) in [(5, 5), (-2, 3), (1, 4)] {
        let written = client.change("b", "k", &Change::Increment(by), None, &usual()).await;
        assert_eq!(written.unwrap().count, Some(total));
    }
}

#[tokio::test]
async fn session_continues_with_its_token() {
    let cluster = Cluster::start(3);
    let one = Options {
        r: Some(Quorum::One),
        w: Some(Quorum::One),
        ..usual()
    };
    let mut session = client(&cluster).in_new_session();
    for number in 0..20 {
        let text = number.to_string();
        session.put("b", "k", Put::new(text.clone()), &one).await.unwrap();
        session = client(&cluster).in_session(&session.session().await.unwrap()).unwrap();
        assert_eq!(session.get("b", "k", &one).await.unwrap().values()[0].bytes, text);
    }
}

/// The values of the next changes, until this one.
async fn until(changes: &mut Changes, last: &str) -> BTreeSet<String> {
    let mut seen = BTreeSet::new();
    while !seen.contains(last) {
        let next = tokio::time::timeout(Duration::from_secs(60), changes.next()).await;
        let change = next.expect("a change comes").unwrap().expect("the feed goes on");
        seen.insert(text(&change));
    }
    seen
}

fn text(change: &KeyEvent) -> String {
    String::from_utf8(change.versions()[0].bytes.clone().unwrap().to_vec()).unwrap()
}

#[tokio::test]
async fn consumer_misses_nothing_while_nodes_restart() {
    let mut cluster = Cluster::start(3);
    let client = client(&cluster);
    let options = FeedOptions {
        values: Values::Included,
        ..FeedOptions::default()
    };
    let follow = async || client.follow("b", Some("reader"), &options).await.unwrap();
    let idempotent = usual().idempotent();
    let put = async |text: &str| {
        client
            .put("b", text, Put::new(text.to_owned()), &idempotent)
            .await
            .unwrap()
    };

    put("present").await;
    let mut changes = follow().await;
    until(&mut changes, "present").await;
    for node in 0..3 {
        cluster.kill(node);
        put(&format!("while {node} is down")).await;
        until(&mut changes, &format!("while {node} is down")).await;
        cluster.restart(node);
    }
    changes.close().await.unwrap();

    put("later").await;
    let mut changes = follow().await;
    let seen = until(&mut changes, "later").await;
    assert!(!seen.contains("present"), "the consumer begins again: {seen:?}");
    let refused = client.follow("other", Some("reader"), &options).await.unwrap_err();
    assert!(refused.to_string().contains("other keys, of bucket b"), "{refused}");
}

#[tokio::test]
async fn changes_after_the_call_are_followed_until_the_present_state() {
    let cluster = Cluster::start(1);
    let client = client(&cluster);
    let mut options = FeedOptions {
        values: Values::Included,
        ..FeedOptions::default()
    };
    client.put("b", "k", Put::new("old"), &usual()).await.unwrap();
    let mut changes = client.follow("b", None, &options).await.unwrap();
    let token = changes.token().unwrap().to_owned();
    client.put("b", "k", Put::new("new"), &usual()).await.unwrap();
    assert_eq!(text(&changes.next().await.unwrap().unwrap()), "new");

    options.until = Until::CaughtUp;
    for since in [Since::Token(token), Since::Beginning] {
        options.since = since.clone();
        let mut changes = client.follow("b", None, &options).await.unwrap();
        assert_eq!(
            changes
                .token()
                .map_or(Since::Beginning, |token| Since::Token(token.to_owned())),
            since
        );
        assert_eq!(text(&changes.next().await.unwrap().unwrap()), "new");
        assert_eq!(changes.next().await.unwrap(), None);
    }
}
