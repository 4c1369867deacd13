//! Tests the client against fake nodes that fail, hang and close connections.

use std::time::Duration;

use annulus_client::{
    Builder, Cause, Change, Client, Condition, Context, OnUnknown, Options, Outcome, Page, Put, Quorum, Read,
    Readiness, RingChange,
};

use crate::fake::{Act, Fake, nobody, problem, response};

/// A client with many attempts and very short pauses.
fn quick() -> Builder {
    Client::builder()
        .pause(Duration::from_millis(1), Duration::from_millis(2))
        .attempts(6)
}

fn client(nodes: &[&Fake]) -> Client {
    quick().build(nodes.iter().map(|node| node.url())).unwrap()
}

fn usual() -> Options {
    Options::default()
}

/// Also retries writes that may have taken effect.
fn insistent() -> Options {
    Options {
        on_unknown: OnUnknown::Retry,
        ..usual()
    }
}

const UNAVAILABLE: &str = r#"{"type":"quorum","title":"Quorum unreachable","status":503,"outcome":"none"}"#;
const UNAVAILABLE_UNKNOWN: &str = r#"{"type":"quorum","title":"Quorum unreachable","status":503,"outcome":"unknown"}"#;
const DEADLINE: &str = r#"{"type":"deadline","title":"Deadline passed","status":504,"outcome":"unknown"}"#;

#[tokio::test]
async fn get_returns_the_value_with_its_metadata() {
    let node = Fake::good().await;
    let client = client(&[&node]);
    let put = Put::new("{}").content_type("application/json").meta("owner", "mia");
    let written = client.put("b", "a key/ü", put, &usual()).await.unwrap();
    assert_eq!(written.replicas.unwrap().to_string(), "2/3");
    assert_eq!(written.region.as_deref(), Some("eu"));

    let Read::One(value) = client.get("b", "a key/ü", &usual()).await.unwrap() else {
        panic!("one value")
    };
    assert_eq!(value.bytes, "{}");
    assert_eq!(value.content_type.as_deref(), Some("application/json"));
    assert_eq!(value.meta["owner"], "mia");
    assert_eq!(value.context, written.context);
    assert_eq!(value.region.as_deref(), Some("eu"));

    let head = client.head("b", "a key/ü", &usual()).await.unwrap();
    assert_eq!((head.siblings, head.length), (1, Some(2)));
    assert_eq!(node.seen()[0], "PUT /v1/kv/b/a%20key/%C3%BC");
}

#[tokio::test]
async fn missing_key_is_not_an_error_and_has_a_context() {
    let node = Fake::good().await;
    let client = client(&[&node]);
    let Read::None { context } = client.get("b", "k", &usual()).await.unwrap() else {
        panic!("nothing")
    };
    client
        .put("b", "k", Put::new("v").context(&context), &usual())
        .await
        .unwrap();
    client.delete("b", "k", None, &usual()).await.unwrap();
    assert!(matches!(client.get("b", "k", &usual()).await, Ok(Read::None { .. })));
    assert_eq!(client.head("b", "k", &usual()).await.unwrap().siblings, 0);
}

#[tokio::test]
async fn missing_route_is_not_a_missing_key() {
    let node = Fake::scripted(|_| problem(404, r#"{"type":"no-such-route","title":"No such route"}"#)).await;
    let error = client(&[&node]).get("b", "k", &usual()).await.unwrap_err();
    assert_eq!(error.problem().unwrap().kind, "no-such-route");
}

#[tokio::test]
async fn context_of_siblings_replaces_all_of_them() {
    let node = Fake::good().await;
    let client = client(&[&node]);
    let before = client.get("b", "k", &usual()).await.unwrap().context().clone();
    client
        .put("b", "k", Put::new("one").context(&before).meta("who", "a"), &usual())
        .await
        .unwrap();
    client
        .put("b", "k", Put::new("two").context(&before), &usual())
        .await
        .unwrap();

    let read = client.get("b", "k", &usual()).await.unwrap();
    let texts: Vec<_> = read.values().iter().map(|value| &value.bytes[..]).collect();
    assert_eq!(texts, [&b"one"[..], b"two"]);
    assert_eq!(read.values()[0].meta["who"], "a");
    assert_eq!(client.head("b", "k", &usual()).await.unwrap().siblings, 2);

    client
        .put("b", "k", Put::new("both").context(read.context()), &usual())
        .await
        .unwrap();
    assert!(matches!(client.get("b", "k", &usual()).await, Ok(Read::One(value)) if value.bytes == "both"));
}

#[tokio::test]
async fn list_returns_pages_and_binary_keys() {
    let node = Fake::good().await;
    let client = client(&[&node]);
    let keys: [&[u8]; 4] = [b"a", b"a/b", b"b", b"\xff\0"];
    for key in keys {
        client.put("b", key, Put::new(""), &usual()).await.unwrap();
    }
    let mut page = Page {
        limit: Some(3),
        ..Page::default()
    };
    let first = client.list("b", &page).await.unwrap();
    page.start = first.next.clone();
    let second = client.list("b", &page).await.unwrap();
    assert_eq!([first.keys, second.keys].concat(), keys);
    assert_eq!(second.next, None);
    let prefixed = client
        .list(
            "b",
            &Page {
                prefix: b"a/".to_vec(),
                ..Page::default()
            },
        )
        .await
        .unwrap();
    assert_eq!(prefixed.keys, [b"a/b"]);
}

#[tokio::test]
async fn unreachable_node_is_skipped() {
    let good = Fake::good().await;
    let client = Client::builder()
        .attempts(2)
        .build([nobody().await, good.url()])
        .unwrap();
    for key in ["a", "b", "c"] {
        client.put("b", key, Put::new("v"), &usual()).await.unwrap();
    }
    assert_eq!(good.seen().len(), 3);
}

#[tokio::test]
async fn write_that_reached_no_node_has_outcome_none() {
    let client = quick().attempts(3).build([nobody().await]).unwrap();
    let error = client.put("b", "k", Put::new("v"), &usual()).await.unwrap_err();
    assert!(matches!(error.cause(), Cause::Unreachable(_)), "{error}");
    assert_eq!((error.attempts(), error.outcome()), (3, Some(Outcome::None)));
    assert!(
        error.to_string().ends_with("(after 3 attempts); nothing was written"),
        "{error}"
    );
}

#[tokio::test]
async fn unavailable_node_is_retried() {
    let node = Fake::scripted(|seen| {
        if seen.nth < 2 {
            problem(503, UNAVAILABLE)
        } else {
            Act::Serve
        }
    })
    .await;
    client(&[&node]).put("b", "k", Put::new("v"), &usual()).await.unwrap();
    assert_eq!(node.seen().len(), 3);
}

#[tokio::test]
async fn client_gives_up_if_retry_after_exceeds_the_deadline() {
    let node = Fake::scripted(|_| Act::Answer(response(429, &[("retry-after", "3600")], UNAVAILABLE.into()))).await;
    let error = client(&[&node]).get("b", "k", &usual()).await.unwrap_err();
    assert_eq!((error.attempts(), error.status()), (1, Some(429)));
}

#[tokio::test]
async fn refused_request_is_not_retried() {
    let node = Fake::scripted(|_| problem(413, r#"{"title":"Value too large","limit":1048576}"#)).await;
    let error = client(&[&node])
        .put("b", "k", Put::new("v"), &usual())
        .await
        .unwrap_err();
    assert_eq!((error.attempts(), error.outcome()), (1, Some(Outcome::None)));
    assert_eq!(error.problem().unwrap().number("limit"), Some(1 << 20));
}

#[tokio::test]
async fn unknown_outcome_stays_unknown_after_retries() {
    let node = Fake::scripted(|seen| {
        if seen.nth == 0 {
            problem(504, DEADLINE)
        } else {
            problem(503, UNAVAILABLE)
        }
    })
    .await;
    let error = client(&[&node])
        .put("b", "k", Put::new("v"), &insistent())
        .await
        .unwrap_err();
    assert_eq!((error.status(), error.outcome()), (Some(503), Some(Outcome::Unknown)));
    assert!(error.attempts() > 1);
}

#[tokio::test]
async fn write_is_retried_after_a_lost_answer() {
    let node = Fake::scripted(|seen| if seen.nth == 0 { Act::ServeAndCut } else { Act::Serve }).await;
    let client = client(&[&node]);
    client.put("b", "k", Put::new("v"), &insistent()).await.unwrap();
    assert!(matches!(client.get("b", "k", &usual()).await, Ok(Read::One(value)) if value.bytes == "v"));
    assert_eq!(node.seen().len(), 3);
}

#[tokio::test]
async fn write_that_may_have_taken_effect_is_not_retried() {
    for act in [
        || Act::Cut,
        || problem(503, UNAVAILABLE_UNKNOWN),
        || problem(504, DEADLINE),
    ] {
        let node = Fake::scripted(move |_| act()).await;
        let error = client(&[&node])
            .put("b", "k", Put::new("v"), &usual())
            .await
            .unwrap_err();
        assert_eq!(
            (error.attempts(), error.outcome()),
            (1, Some(Outcome::Unknown)),
            "{error}"
        );
    }
}

#[tokio::test]
async fn conditional_write_is_retried_only_if_nothing_was_written() {
    let put = || Put::new("v").only_if(Condition::Absent);
    let refuses = Fake::scripted(|seen| {
        if seen.nth == 0 {
            problem(503, UNAVAILABLE)
        } else {
            Act::Serve
        }
    })
    .await;
    client(&[&refuses]).put("b", "k", put(), &usual()).await.unwrap();
    assert_eq!(refuses.seen().len(), 2);

    let cuts = Fake::scripted(|_| Act::ServeAndCut).await;
    let error = client(&[&cuts]).put("b", "k", put(), &usual()).await.unwrap_err();
    assert_eq!((error.attempts(), error.outcome()), (1, Some(Outcome::Unknown)));
}

#[tokio::test]
async fn increments_are_not_retried_if_they_may_have_been_counted() {
    let done = || Act::Answer(response(204, &[("annulus-context", "c")], "".into()));
    let fails_once = move |seen: &crate::fake::Seen| match seen.nth {
        0 => problem(503, UNAVAILABLE_UNKNOWN),
        _ => done(),
    };
    let node = Fake::scripted(fails_once).await;
    let one = Change::Increment(1);
    let error = client(&[&node])
        .change("b", "k", &one, None, &insistent())
        .await
        .unwrap_err();
    assert_eq!((error.attempts(), error.outcome()), (1, Some(Outcome::Unknown)));

    let node = Fake::scripted(fails_once).await;
    let add = Change::Add("e".into());
    client(&[&node])
        .change("b", "k", &add, None, &insistent())
        .await
        .unwrap();
    assert_eq!(node.seen().len(), 2);
}

#[tokio::test]
async fn changes_are_sent_as_operations() {
    let node = Fake::scripted(|_| Act::Answer(response(204, &[("annulus-context", "c")], "".into()))).await;
    let client = client(&[&node]);
    let set = Change::Set {
        field: "a&b".to_owned(),
        value: "v".into(),
        content_type: None,
    };
    for change in [Change::Increment(-2), set] {
        client.change("b", "k", &change, None, &usual()).await.unwrap();
    }
    assert_eq!(
        node.seen(),
        [
            "POST /v1/kv/b/k?op=increment&by=-2",
            "POST /v1/kv/b/k?op=set&field=a%26b"
        ]
    );
}

#[tokio::test]
async fn an_increment_returns_the_count() {
    let counts = [("annulus-context", "c"), ("annulus-count", "-36893488147419103232")];
    let node = Fake::scripted(move |_| Act::Answer(response(204, &counts, "".into()))).await;
    let one = Change::Increment(1);
    let written = client(&[&node]).change("b", "k", &one, None, &usual()).await.unwrap();
    assert_eq!(written.count, Some(-(1 << 65)));
    let (minute, client) = (Duration::from_secs(60), client(&[&node]));
    client.increment("b", "k", 2, Some(minute), &usual()).await.unwrap();
    assert_eq!(node.seen()[1], "POST /v1/kv/b/k?op=increment&ttl=60000ms&by=2");
}

#[tokio::test]
async fn hanging_node_uses_up_only_one_attempt() {
    let (hangs, good) = (Fake::scripted(|_| Act::Hang).await, Fake::good().await);
    let client = quick()
        .attempt_limit(Duration::from_millis(50))
        .build([hangs.url(), good.url()])
        .unwrap();
    assert!(client.get("b", "k", &usual()).await.is_ok());
    assert_eq!((hangs.seen().len(), good.seen().len()), (1, 1));
}

#[tokio::test]
async fn deadline_limits_all_attempts_together() {
    let node = Fake::scripted(|_| Act::Hang).await;
    let options = Options {
        deadline: Some(Duration::from_millis(30)),
        ..usual()
    };
    let error = client(&[&node]).delete("b", "k", None, &options).await.unwrap_err();
    assert!(matches!(error.cause(), Cause::TimedOut(_)), "{error}");
    assert_eq!(error.outcome(), Some(Outcome::Unknown));
}

#[tokio::test]
async fn options_are_sent_as_query_parameters() {
    let node = Fake::good().await;
    let client = client(&[&node]);
    let options = Options {
        r: Some(Quorum::One),
        w: Some("3".parse().unwrap()),
        timeout: Some(Duration::from_millis(750)),
        ..usual()
    };
    client.put("b", "k", Put::new("v"), &options).await.unwrap();
    client.get("b", "k", &options).await.unwrap();
    assert_eq!(
        node.seen(),
        ["PUT /v1/kv/b/k?w=3&timeout=750ms", "GET /v1/kv/b/k?r=one&timeout=750ms"]
    );
}

#[tokio::test]
async fn invalid_requests_are_not_sent() {
    let node = Fake::good().await;
    let client = client(&[&node]);
    let invalid = |error: annulus_client::Error| matches!(error.cause(), Cause::Invalid(_));
    assert!(invalid(client.get("b", "", &usual()).await.unwrap_err()));
    assert!(invalid(client.get("a/b", "k", &usual()).await.unwrap_err()));
    let context = Context::new("line\nbreak");
    assert!(invalid(
        client
            .put("b", "k", Put::new("v").context(&context), &usual())
            .await
            .unwrap_err()
    ));
    assert!(invalid(
        client
            .put("b", "k", Put::new("v").meta("a b", "c"), &usual())
            .await
            .unwrap_err()
    ));
    assert!(node.seen().is_empty());
}

#[tokio::test]
async fn ready_returns_the_reason_of_a_node_that_is_not_ready() {
    let node = Fake::scripted(|_| problem(503, r#"{"title":"Not ready","detail":"waiting for 2 more nodes"}"#)).await;
    let Readiness::NotReady(problem) = client(&[&node]).ready().await.unwrap() else {
        panic!("not ready")
    };
    assert_eq!(problem.detail.as_deref(), Some("waiting for 2 more nodes"));
    assert_eq!(node.seen().len(), 1);
}

#[tokio::test]
async fn answer_without_a_context_is_an_error() {
    let node = Fake::scripted(|_| Act::Answer(response(200, &[], "<html>".into()))).await;
    let error = client(&[&node]).get("b", "k", &usual()).await.unwrap_err();
    assert!(error.to_string().contains("is this an annulus node?"), "{error}");
}

#[tokio::test]
async fn session_sends_the_latest_token_to_any_node() {
    let node = || {
        Fake::scripted(|seen| {
            let sent = seen
                .headers
                .get("annulus-session")
                .map(|sent| sent.to_str().unwrap().to_owned());
            let mut answer = http::Response::builder().status(204).header("annulus-context", "c");
            if let Some(sent) = sent {
                answer = answer.header("annulus-session", format!("{sent}+"));
            }
            match seen.uri.path() {
                "/v1/kv/b/none" => Act::Cut,
                _ => Act::Answer(answer.body(Default::default()).unwrap()),
            }
        })
    };
    let (one, two) = (node().await, node().await);
    let outside = client(&[&one, &two]);
    let session = outside.in_new_session();
    for round in 0..6 {
        let clone = session.clone();
        clone.put("b", "k", Put::new("v"), &usual()).await.unwrap();
        outside.put("b", "k", Put::new("v"), &usual()).await.unwrap();
        assert_eq!(session.session().await, Some(format!("new{}", "+".repeat(round + 1))));
    }
    assert!(session.put("b", "none", Put::new("v"), &usual()).await.is_err());
    assert_eq!(
        session.session().await,
        Some(format!("new{}", "+".repeat(6))),
        "a failed request does not change the session"
    );
    assert_eq!(outside.session().await, None);
}

#[tokio::test]
async fn touch_sends_only_the_lifetime() {
    const EXPIRES: &str = "2027-01-31T18:00:00.000Z";
    let node = Fake::scripted(|seen| {
        assert!(seen.body.is_empty());
        let headers = [("annulus-context", "t"), ("annulus-expires", EXPIRES)];
        Act::Answer(response(204, &headers, "".into()))
    })
    .await;
    let client = client(&[&node]);
    for ttl in [Duration::from_secs(60), Duration::MAX] {
        let touched = client.touch("b", "k", ttl, &Condition::Always, &usual()).await.unwrap();
        assert_eq!(touched.expires.as_deref(), Some(EXPIRES));
    }
    let error = client
        .touch("..", "k", Duration::MAX, &Condition::Always, &usual())
        .await;
    assert!(error.unwrap_err().to_string().contains("bucket name"));
    let path = "POST /v1/kv/b/k?op=touch&ttl=";
    assert_eq!(node.seen(), [format!("{path}60000ms"), format!("{path}never")]);
}

#[tokio::test]
async fn replacing_a_value_keeps_its_expiry() {
    let node = Fake::scripted(|seen| match seen.nth {
        0 => {
            let headers = [
                ("annulus-context", "t"),
                ("annulus-expires", "2027-01-31T18:00:00.000Z"),
            ];
            Act::Answer(response(200, &headers, "x".into()))
        }
        _ => Act::Serve,
    })
    .await;
    let client = client(&[&node]);
    let Read::One(value) = client.get("b", "k", &usual()).await.unwrap() else {
        panic!("one value")
    };
    let put = Put::new("y").replacing(&value);
    assert_eq!(put.context.as_ref(), Some(&value.context));
    assert_eq!((put.ttl, put.expires.as_ref()), (None, value.expires.as_ref()));
}

#[tokio::test]
async fn capacity_that_json_would_change_is_refused() {
    let node = Fake::good().await;
    for capacity in [f64::NAN, f64::INFINITY] {
        let mut change = RingChange::default();
        change.set.entry("n1".to_owned()).or_default().capacity = Some(capacity);
        let error = client(&[&node]).change_ring(&change).await.unwrap_err();
        assert!(matches!(error.cause(), Cause::Invalid(_)), "{error}");
        assert!(error.to_string().contains("the capacity of n1"), "{error}");
    }
    assert!(node.seen().is_empty());
}
