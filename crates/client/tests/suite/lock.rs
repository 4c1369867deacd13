//! Locks, while nodes fail and answers are late or lost.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use annulus_client::{Cause, Client};
use http::Method;
use tokio::time::sleep;

use crate::{
    fake::{Act, Fake, problem, strong::Strong},
    strong::start,
};

const TTL: Duration = Duration::from_millis(1500);
const LONG: Duration = Duration::from_secs(600);
const ELECTION: &str = r#"{"type":"quorum-unreachable","status":503,"outcome":"none"}"#;

#[tokio::test]
async fn an_eventual_bucket_is_refused() {
    let node = Fake::good().await;
    let client = Client::new([node.url()]).unwrap();
    let error = client.lock("b", "k", TTL, None).await.unwrap_err();
    assert!(matches!(error.cause(), Cause::Invalid(_)), "{error}");
    assert_eq!(node.seen(), ["GET /v1/buckets/b"]);
}

#[tokio::test]
async fn a_waiter_gets_a_greater_token_and_the_whole_ttl() {
    let (strong, _node, client) = start(Strong::serve).await;
    let first = client.lock("s", "k", LONG, None).await.unwrap();
    let error = client.lock("s", "k", LONG, Some(Duration::ZERO)).await.unwrap_err();
    assert!(matches!(error.cause(), Cause::Locked), "{error}");
    let token = first.token();
    let (second, released) = tokio::join!(client.lock("s", "k", LONG, None), async {
        sleep(Duration::from_millis(50)).await;
        let released = Instant::now();
        first.release().await.unwrap();
        released
    });
    let second = second.unwrap();
    assert!(second.token() > token && second.held_until().unwrap() >= released + LONG);
    drop(second);
    while strong.value().is_some() {
        sleep(Duration::from_millis(1)).await;
    }
}

#[tokio::test]
async fn renewals_go_on_through_an_election() {
    let (_, _node, client) = start(|strong, seen| match seen.nth {
        2..20 => problem(503, ELECTION),
        _ => strong.serve(seen),
    })
    .await;
    let mut lock = client.lock("s", "k", 2 * TTL, None).await.unwrap();
    let (token, first) = (lock.token(), lock.held_until());
    assert!(lock.renewed().await > first);
    assert_eq!(lock.token(), token);
    lock.release().await.unwrap();
}

#[tokio::test]
async fn writes_whose_answers_are_all_lost_keep_the_lock() {
    // Each call has 8 attempts. The first one to acquire fails, and so does the first one to renew.
    let (strong, _node, client) = start(|strong, seen| match seen.nth {
        1..9 | 11..19 if seen.method == Method::PUT => strong.serve_and_cut(seen),
        _ => strong.serve(seen),
    })
    .await;
    let mut lock = client.lock("s", "k", TTL, None).await.unwrap();
    assert_eq!(lock.token(), 1);
    assert!(lock.renewed().await.is_some());
    lock.release().await.unwrap();
    assert_eq!(strong.value(), None);
}

#[tokio::test]
async fn a_lock_is_lost_when_its_ttl_is_over() {
    let (_, _node, client) = start(|strong, seen| if seen.nth < 2 { strong.serve(seen) } else { Act::Hang }).await;
    let lock = client.lock("s", "k", TTL, None).await.unwrap();
    let until = lock.held_until().unwrap();
    lock.lost().await;
    assert!(Instant::now() >= until && lock.held_until().is_none());
    assert!(matches!(lock.release().await.unwrap_err().cause(), Cause::LockLost));
}

#[tokio::test]
async fn the_lock_of_another_holder_is_neither_renewed_nor_released() {
    let (strong, _node, client) = start(Strong::serve).await;
    for ttl in [TTL, LONG] {
        strong.set(None);
        let mut lock = client.lock("s", "k", ttl, None).await.unwrap();
        strong.set(Some("other"));
        if ttl == TTL {
            assert_eq!(lock.renewed().await, None);
        }
        assert!(matches!(lock.release().await.unwrap_err().cause(), Cause::LockLost));
        assert_eq!(strong.value().unwrap(), "other");
    }
}

#[tokio::test]
async fn a_lock_that_has_ended_before_its_answer_came_is_not_returned() {
    let is_late = Arc::new(AtomicBool::new(true));
    let (_, _node, client) = start(move |strong, seen| {
        let answer = strong.serve(seen);
        if seen.method == Method::PUT && is_late.swap(false, Ordering::Relaxed) {
            std::thread::sleep(Duration::from_millis(100));
            strong.set(Some("other"));
        }
        answer
    })
    .await;
    let locked = client
        .lock("s", "k", Duration::from_millis(90), Some(Duration::ZERO))
        .await;
    assert!(matches!(locked.unwrap_err().cause(), Cause::Locked));
}
