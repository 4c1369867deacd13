//! Reads, listings, batches and feeds say which region has answered, and how far it is behind.

use annulus_client::{Answer, Client, FeedOptions, Operation, Options, Page, Read, Served, Since};

use crate::fake::{Act, Fake, response};

/// A node that gives this answer to all requests, from a region that is 12 seconds behind.
async fn behind(status: u16, body: &'static str) -> (Fake, Client) {
    let headers = [
        ("annulus-context", "c"),
        ("annulus-region", "eu"),
        ("annulus-behind", "12"),
    ];
    let node = Fake::scripted(move |_| Act::Answer(response(status, &headers, body.into()))).await;
    let client = Client::new([node.url()]).unwrap();
    (node, client)
}

fn facts(served: &Served) -> (Option<&str>, Option<u64>) {
    (served.region.as_deref(), served.behind.map(|behind| behind.as_secs()))
}

#[tokio::test]
async fn read_has_region_and_lag_even_if_the_key_is_missing() {
    for (status, values) in [(200, 1), (404, 0)] {
        let (_node, client) = behind(status, "").await;
        let (read, served) = client.get_served("b", "k", &Options::default()).await.unwrap();
        assert_eq!(read.values().len(), values);
        assert_eq!(facts(&served), (Some("eu"), Some(12)));
    }
}

#[tokio::test]
async fn listing_has_region_and_lag() {
    let (_node, client) = behind(200, r#"{"keys":["a"],"next":null}"#).await;
    let (listing, served) = client.list_served("b", &Page::default()).await.unwrap();
    assert_eq!(listing.keys, [b"a".to_vec()]);
    assert_eq!(facts(&served), (Some("eu"), Some(12)));
}

#[tokio::test]
async fn each_line_of_a_batch_has_its_own_region_and_lag() {
    let lines = r#"{"status":200,"context":"c","value":"YQ==","region":"us","behind":7}
{"status":404,"context":"c","region":"asia"}
{"status":404,"context":"c"}
"#;
    let (_node, client) = behind(200, lines).await;
    let gets = ["a", "b", "c"].map(|key| Operation::Get {
        bucket: "b".to_owned(),
        key: key.into(),
    });
    let answers = client.batch_served(&gets, &Options::default()).await.unwrap();
    let found: Vec<_> = answers.iter().map(|(_, served)| facts(served)).collect();
    assert_eq!(found, [(Some("us"), Some(7)), (Some("asia"), None), (None, None)]);
    let Answer::Read(Read::One(value)) = &answers[0].0 else {
        panic!("one value")
    };
    assert_eq!(value.region.as_deref(), Some("us"));
}

const FEED: &str = r#"{"op":"delete","key":"x","id":"1","context":"c","reason":"deleted"}
{"token":"t1","region":"us","behind":13}
{"token":"t2"}
"#;

fn from_beginning() -> FeedOptions {
    FeedOptions {
        since: Since::Beginning,
        ..FeedOptions::default()
    }
}

#[tokio::test]
async fn feed_takes_region_and_lag_from_its_headers_and_then_from_each_token() {
    let (_node, client) = behind(200, FEED).await;
    let mut feed = client.changes("b", &from_beginning()).unwrap();
    assert_eq!(facts(feed.served()), (None, None));
    for expected in [(Some("eu"), Some(12)), (Some("us"), Some(13)), (Some("us"), None)] {
        feed.next().await.unwrap();
        assert_eq!(facts(feed.served()), expected);
    }
}

#[tokio::test]
async fn follower_has_the_region_and_lag_of_its_feed() {
    let (_node, client) = behind(200, FEED).await;
    let mut changes = client.follow("b", None, &from_beginning()).await.unwrap();
    changes.next().await.unwrap();
    assert_eq!(facts(changes.served()), (Some("eu"), Some(12)));
}
