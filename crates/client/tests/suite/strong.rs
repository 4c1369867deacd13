//! Revisions, retries and atomic batches in strong buckets.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use annulus_client::{
    Answer, Client, Condition, Event, FeedOptions, Line, LineResult, Operation, Options, Outcome, Put, Read, Since,
};
use http::Method;
use serde_json::{Value, json};

use crate::fake::{Act, Ending, Fake, Seen, problem, response, strong::Strong};

pub(crate) async fn start(
    script: impl Fn(&Strong, &Seen) -> Act + Send + Sync + 'static,
) -> (Arc<Strong>, Fake, Client) {
    let strong = Arc::new(Strong::default());
    let shared = Arc::clone(&strong);
    let node = Fake::scripted(move |seen| script(&shared, seen)).await;
    let pause = Duration::from_millis(1);
    let client = Client::builder().pause(pause, pause).build([node.url()]).unwrap();
    (strong, node, client)
}

fn usual() -> Options {
    Options::default()
}

fn lines(seen: &Seen) -> Vec<Value> {
    let lines = serde_json::Deserializer::from_slice(&seen.body).into_iter();
    lines.map(Result::unwrap).collect()
}

#[tokio::test]
async fn a_context_is_sent_as_a_condition() {
    let (_, node, client) = start(Strong::serve).await;
    let missing = client.get("s", "k", &usual()).await.unwrap();
    assert!(matches!(missing, Read::None { .. }));
    let put = |context| Put::new("a").context(context);
    let written = client.put("s", "k", put(missing.context()), &usual()).await.unwrap();
    assert_eq!(written.revision, Some(1));
    let late = client
        .put("s", "k", put(missing.context()), &usual())
        .await
        .unwrap_err();
    assert_eq!((late.status(), late.outcome()), (Some(412), Some(Outcome::None)));

    let stale = Options { stale: true, ..usual() };
    let read = client.get("s", "k", &stale).await.unwrap();
    assert_eq!(node.seen()[3], "GET /v1/kv/s/k?stale=true");
    assert_eq!(read.values()[0].revision, Some(1));
    let deleted = client.delete("s", "k", Some(read.context()), &usual()).await.unwrap();
    assert_eq!(deleted.revision, Some(2));
    client.put("s", "k", put(&deleted.context), &usual()).await.unwrap();
    let late = client.put("s", "k", put(&written.context), &usual()).await.unwrap_err();
    assert_eq!(late.status(), Some(412));
}

#[tokio::test]
async fn a_write_with_an_unknown_outcome_takes_effect_once() {
    let (strong, node, client) = start(|strong, seen| match seen.nth {
        0 => strong.serve_and_cut(seen),
        _ => strong.serve(seen),
    })
    .await;
    let written = client.increment("s", "k", 1, None, &usual()).await.unwrap();
    assert_eq!((written.revision, strong.revision()), (Some(1), 1));
    let increment = "POST /v1/kv/s/k?op=increment&by=1";
    assert_eq!(node.seen(), [increment, "GET /v1/buckets/s", increment]);
}

#[tokio::test]
async fn an_increment_is_not_repeated_if_the_bucket_has_become_eventual() {
    let (_, node, client) = start(|strong, seen| match seen.nth {
        0 => strong.serve(seen),
        1 => Act::Cut,
        _ => Act::Answer(response(200, &[], r#"{"conflicts":"counter"}"#.into())),
    })
    .await;
    client.increment("s", "k", 1, None, &usual()).await.unwrap();
    let error = client.increment("s", "k", 1, None, &usual()).await.unwrap_err();
    assert_eq!((error.outcome(), error.attempts()), (Some(Outcome::Unknown), 1));
    assert_eq!(node.seen().len(), 3);
}

#[tokio::test]
async fn a_refusal_after_a_lost_answer_is_certain() {
    let (strong, _node, client) = start(|strong, seen| match seen.nth {
        0 => strong.serve_and_cut(seen),
        _ => strong.serve(seen),
    })
    .await;
    strong.set(Some("taken"));
    let put = Put::new("a").only_if(Condition::Absent);
    let error = client.put("s", "k", put, &usual()).await.unwrap_err();
    assert_eq!((error.status(), error.outcome()), (Some(412), Some(Outcome::None)));
}

#[tokio::test]
async fn own_keys_are_short_lived_and_left_out_for_eventual_buckets() {
    let sent = Arc::new(Mutex::new(Vec::new()));
    let shared = Arc::clone(&sent);
    let (_, _node, client) = start(move |_, seen| {
        let header = |name| seen.header(name).unwrap_or_default().to_owned();
        shared
            .lock()
            .unwrap()
            .push((header("idempotency-key").len(), header("idempotency-ttl")));
        Act::Serve
    })
    .await;
    let named = Options {
        idempotency_key: Some("order-7".to_owned()),
        ..usual()
    };
    for options in [usual(), usual(), named] {
        client.put("b", "k", Put::new("a"), &options).await.unwrap();
    }
    assert_eq!(
        *sent.lock().unwrap(),
        [(32, "60s".into()), (0, String::new()), (7, String::new())]
    );
}

#[tokio::test]
async fn update_is_exact_although_others_write_and_answers_are_lost() {
    let (strong, _node, client) = start(|strong, seen| match seen.nth {
        1 => {
            strong.set(Some("other"));
            strong.serve(seen)
        }
        3 => strong.serve_and_cut(seen),
        _ => strong.serve(seen),
    })
    .await;
    let append = |values: &[annulus_client::Value]| {
        Put::new([values.first().map_or(&[][..], |value| &value.bytes), b"!"].concat())
    };
    client.update("s", "k", append, &usual()).await.unwrap();
    assert_eq!(strong.value().unwrap(), "other!");
}

#[tokio::test]
async fn a_declaration_that_was_read_can_be_sent_back() {
    let (_, _node, client) = start(|strong, seen| {
        if seen.method == Method::GET {
            return strong.serve(seen);
        }
        assert_eq!(lines(seen), [json!({"consistency": "strong", "n": 3})]);
        Act::Answer(response(200, &[], "{}".into()))
    })
    .await;
    client
        .declare_bucket("t", &client.bucket("s").await.unwrap())
        .await
        .unwrap();
}

#[tokio::test]
async fn an_atomic_batch_has_a_result_for_each_line() {
    let (_, node, client) = start(|_, seen| {
        let expected = [
            json!({"bucket": "s", "op": "put", "key_base64": "YQ==", "value": "eA==", "if_match": "\"3\""}),
            json!({"bucket": "s", "op": "check", "key_base64": "Yg==", "if_none_match": "*"}),
            json!({"bucket": "s", "op": "get", "key_base64": "Yw=="}),
            json!({"bucket": "s", "op": "increment", "key_base64": "ZA==", "by": -2}),
        ];
        assert_eq!(lines(seen), expected);
        assert!(seen.header("idempotency-key").is_some());
        if seen.nth > 0 {
            return problem(412, r#"{"type":"condition-failed","line":2}"#);
        }
        let results = r#"{"status":204,"revision":9,"etag":"\"9\""}
{"status":204}
{"status":200,"value":"eA==","revision":4,"etag":"\"4\""}
{"status":204,"count":5,"revision":9,"etag":"\"9\""}
"#;
        Act::Answer(response(200, &[("annulus-revision", "9")], results.into()))
    })
    .await;
    let lines = [
        Line::put("a", Put::new("x").only_if(Condition::revision(3))),
        Line::check("b", Condition::Absent),
        Line::get("c"),
        Line::increment("d", -2, None),
    ];
    let committed = client.atomic("s", &lines, &usual()).await.unwrap();
    assert_eq!(node.seen(), ["POST /v1/batch?atomic=true"]);
    let [
        LineResult::Done,
        LineResult::Done,
        LineResult::Read(Read::One(value)),
        LineResult::Counted(5),
    ] = &committed.results[..]
    else {
        panic!("{committed:?}");
    };
    assert_eq!(
        (committed.revision, value.revision, value.etag.as_deref()),
        (Some(9), Some(4), Some("\"4\""))
    );
    assert_eq!(client.atomic("s", &lines, &usual()).await.unwrap_err().line(), Some(2));
}

#[tokio::test]
async fn batches_and_feeds_have_revisions() {
    let (_, _node, client) = start(|_, seen| {
        if seen.method == Method::GET {
            return Act::Stream(
                "{\"op\":\"delete\",\"key\":\"k\",\"id\":\"1\",\"revision\":7}\n",
                Ending::Silence,
            );
        }
        let put = &lines(seen)[0];
        assert_eq!((&put["context"], &put["if_none_match"]), (&Value::Null, &json!("*")));
        Act::Answer(response(
            200,
            &[],
            r#"{"status":204,"revision":8,"etag":"\"8\""}"#.into(),
        ))
    })
    .await;
    let options = FeedOptions {
        since: Since::Beginning,
        ..FeedOptions::default()
    };
    let Some(Event::Key(event)) = client.changes("s", &options).unwrap().next().await.unwrap() else {
        panic!("a change was expected");
    };
    assert_eq!(event.revision(), Some(7));
    let delete = Operation::Delete {
        bucket: "s".to_owned(),
        key: event.key,
        context: Some(event.context),
    };
    let answers = client.batch(&[delete], &usual()).await.unwrap();
    assert!(matches!(&answers[..], [Answer::Written { context }] if context.revision() == Some(8)));
}
