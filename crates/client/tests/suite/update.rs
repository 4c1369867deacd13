//! Tests `Client::update` against fake nodes that lose answers, or change the key in between.

use std::time::Duration;

use annulus_client::{Cause, Client, Options, Outcome, Put, Read, Value};
use http::Method;

use crate::fake::{Act, Fake, Seen, problem, response};

/// Adds a letter for each call of the function.
fn longer(values: &[Value]) -> Put {
    let text: Vec<u8> = values.iter().flat_map(|value| value.bytes.to_vec()).collect();
    Put::new([&text[..], b"x"].concat())
}

async fn update(node: &Fake, options: &Options) -> Result<bytes::Bytes, annulus_client::Error> {
    let client = Client::new([node.url()]).unwrap();
    client.update("b", "k", longer, options).await
}

fn within(deadline: Duration) -> Options {
    Options {
        deadline: Some(deadline),
        ..Options::default()
    }
}

/// Loses the answer to the first write, which takes effect.
fn lossy(seen: &Seen) -> Act {
    match seen.nth {
        1 => Act::ServeAndCut,
        _ => Act::Serve,
    }
}

#[tokio::test]
async fn update_is_repeated_if_the_key_has_changed() {
    let node = Fake::scripted(|seen| match seen.nth {
        1 => problem(412, r#"{"title":"Condition failed","status":412}"#),
        _ => {
            let is_guarded = seen.headers.contains_key("if-none-match") && seen.headers.contains_key("annulus-context");
            assert!(seen.method == Method::GET || is_guarded);
            Act::Serve
        }
    })
    .await;
    assert_eq!(update(&node, &Options::default()).await.unwrap(), "x");
    assert_eq!(node.seen().len(), 4);
}

#[tokio::test]
async fn error_says_that_others_have_changed_the_key_all_the_time() {
    let node = Fake::scripted(|seen| match seen.method {
        Method::PUT => problem(412, r#"{"title":"Condition failed","status":412}"#),
        _ => Act::Serve,
    })
    .await;
    let options = within(Duration::from_millis(200));
    let error = update(&node, &options).await.unwrap_err();
    assert_eq!((error.status(), error.outcome()), (Some(412), Some(Outcome::None)));
    let message = error.to_string();
    assert!(
        message.starts_with("update b/k: others changed the key again and again"),
        "{message}"
    );
}

#[tokio::test]
async fn updates_of_a_key_run_in_the_order_of_their_calls() {
    let node = Fake::good().await;
    let client = Client::new([node.url()]).unwrap();
    let mut tasks = Vec::new();
    for number in 0..20_u8 {
        let client = client.clone();
        tasks.push(tokio::spawn(async move {
            let add = |values: &[Value]| {
                Put::new(
                    [
                        &values.first().map_or(vec![], |value| value.bytes.to_vec())[..],
                        &[number],
                    ]
                    .concat(),
                )
            };
            client.update("b", "k", add, &Options::default()).await
        }));
    }
    for (count, task) in (1..).zip(tasks) {
        assert_eq!(task.await.unwrap().unwrap(), (0..count).collect::<Vec<u8>>());
    }
    assert_eq!(node.seen().len(), 40, "no update was repeated");
}

#[tokio::test]
async fn update_of_a_busy_key_fails_in_time_and_the_next_one_succeeds() {
    let node = Fake::scripted(|seen| if seen.nth == 0 { Act::Hang } else { Act::Serve }).await;
    let client = Client::new([node.url()]).unwrap();
    let other = client.clone();
    let running = tokio::spawn(async move { other.update("b", "k", longer, &Options::default()).await });
    while node.seen().is_empty() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let brief = within(Duration::from_millis(50));
    let error = client.update("b", "k", longer, &brief).await.unwrap_err();
    assert!(matches!(error.cause(), Cause::Busy) && error.outcome() == Some(Outcome::None));
    assert!(
        error.to_string().starts_with("update b/k: other updates of this key"),
        "{error}"
    );
    running.abort();
    assert_eq!(client.update("b", "k", longer, &Options::default()).await.unwrap(), "x");
}

#[tokio::test]
async fn only_an_idempotent_update_is_repeated_after_a_lost_answer() {
    let node = Fake::scripted(lossy).await;
    let error = update(&node, &Options::default()).await.unwrap_err();
    assert_eq!(error.outcome(), Some(Outcome::Unknown));

    let node = Fake::scripted(lossy).await;
    assert_eq!(update(&node, &Options::default().idempotent()).await.unwrap(), "xx");
    let client = Client::new([node.url()]).unwrap();
    let read = client.get("b", "k", &Options::default()).await.unwrap();
    assert!(matches!(read, Read::One(value) if value.bytes == "xx"));
}

#[tokio::test]
async fn update_keeps_the_expiry() {
    let node = Fake::scripted(|seen| match seen.nth {
        0 => {
            let headers = [
                ("annulus-context", "seen-0"),
                ("annulus-expires", "2999-01-31T18:00:00.000Z"),
            ];
            Act::Answer(response(200, &headers, "".into()))
        }
        _ => Act::Serve,
    })
    .await;
    assert_eq!(update(&node, &Options::default()).await.unwrap(), "x");
    assert_eq!(node.seen()[1], "PUT /v1/kv/b/k?expires=2999-01-31T18%3A00%3A00.000Z");
}
