//! Links whose source is played by the test: one behind a bad line, and one with another time.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant, SystemTime};

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Origin, Reach, Timestamp, Version};
use annulus_coordinator::{
    Asked, Barrier, FOLLOW_MEDIA_TYPE, FollowRequest, Followed, FollowedPage, Losses, SourceFacts,
};
use annulus_ring::{Bucket, Key};
use serde_json::json;

use crate::support::{Cluster, eventually};

const MINUTE_MS: u64 = 60_000;
const PATIENCE: Duration = Duration::from_secs(30);

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64
}

/// Lets bucket `b` follow a source by link `l`. If `answer` returns nothing, the connection breaks.
fn follow_played(cluster: &Cluster, answer: impl Fn(&FollowRequest) -> Option<Followed> + Send + 'static) {
    follow_server(cluster, move |request, stream| {
        if let Some(body) = answer(request).map(|followed| followed.encode()) {
            std::thread::sleep(Duration::from_millis(100));
            let _ = stream.write_all(&[head(body.len()).as_bytes(), &body].concat());
        }
    });
}

/// The same, but `serve` writes the whole answer.
fn follow_server(cluster: &Cluster, serve: impl Fn(&FollowRequest, &mut TcpStream) + Send + 'static) {
    let listener = TcpListener::bind((cluster.host(), 0)).unwrap();
    cluster.follow(
        "l",
        "b",
        cluster,
        json!({"from": [listener.local_addr().unwrap().to_string()]}),
    );
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            if let Some(request) = read_request(&stream) {
                serve(&request, &mut stream);
            }
        }
    });
}

fn head(length: usize) -> String {
    format!(
        "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-type: {FOLLOW_MEDIA_TYPE}\r\ncontent-length: {length}\r\n\r\n"
    )
}

fn read_request(stream: &TcpStream) -> Option<FollowRequest> {
    let mut reader = BufReader::new(stream);
    let head: Vec<String> = reader
        .by_ref()
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: "))?;
    let mut body = vec![0; length.parse().ok()?];
    reader.read_exact(&mut body).ok()?;
    FollowRequest::decode(Bucket::parse("b").unwrap(), body.into()).ok()
}

/// The answer of a source whose only key is `k`.
fn one_key(request: &FollowRequest, wall_ms: u64, expires: Option<u64>) -> Followed {
    let dot = Dot::new(
        Actor {
            node: 7,
            incarnation: 1,
        },
        1,
    );
    let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), expires);
    let export = Object::new(vec![(dot, version)], CausalContext::from_iter([dot])).export(
        ConflictPolicy::Siblings,
        Origin(1),
        request.receiver,
    );
    let page = FollowedPage {
        keys: Vec::from_iter(request.since.is_none().then(|| (Key::parse("k").unwrap(), export))),
        token: "next".to_owned(),
        next_key: None,
        has_more: false,
        waited: Duration::ZERO,
    };
    Followed {
        cluster: "ab".repeat(16),
        wall_ms,
        conflicts: ConflictPolicy::Siblings,
        is_promoted: false,
        is_behind: false,
        witnessed: None,
        page: Ok(page),
        facts: SourceFacts {
            origin: Origin(1),
            losses: Losses::default(),
            is_declared: true,
            links: Vec::new(),
            may_lack_links: false,
            reach: Reach::default(),
            knows_token: true,
            is_unanimous: true,
            barrier: Barrier::Passed,
        },
    }
}

#[test]
fn pages_shrink_until_they_get_through() {
    let follower = Cluster::start(1);
    (0..20).for_each(|key| follower.write(&format!("b/{key}"), "own"));
    follow_played(&follower, |request| {
        (request.limit <= 4 && request.held.keys.len() <= 4).then(|| one_key(request, now_ms(), None))
    });
    follower.await_value("b/k", Some("v"));
}

#[test]
fn a_value_is_not_deleted_before_it_has_expired_at_the_source() {
    let follower = Cluster::start(1);
    let (behind_ms, expires) = (Arc::new(AtomicU64::new(60 * MINUTE_MS)), now_ms() - 30 * MINUTE_MS);
    let behind = Arc::clone(&behind_ms);
    follow_played(&follower, move |request| {
        Some(one_key(
            request,
            now_ms() - behind.load(Ordering::Relaxed),
            Some(expires),
        ))
    });
    eventually("the warning", || {
        follower.link("l")["warning"]
            .to_string()
            .contains("clocks of this cluster and its source differ")
    });
    let dropped = || follower.metric(0, "annulus_expired_versions_dropped_total");
    // A pass over the expired versions begins every ten seconds.
    std::thread::sleep(Duration::from_secs(11));
    assert!(dropped() < 1.0);
    behind_ms.store(0, Ordering::Relaxed);
    eventually("the value to be deleted", || dropped() >= 1.0);
}

#[test]
fn a_promoted_bucket_deletes_expired_values_without_its_source() {
    let follower = Cluster::start(1);
    let expires = now_ms() - 30 * MINUTE_MS;
    follow_played(&follower, move |request| {
        Some(one_key(request, now_ms() - 60 * MINUTE_MS, Some(expires)))
    });
    follower.await_following("l");
    let from = follower.link("l")["from"].clone();
    follower.follow("l", "b", &follower, json!({"from": from, "standby": true}));
    follower.command("link promote l --force");
    eventually("the value to be deleted", || {
        follower.metric(0, "annulus_expired_versions_dropped_total") >= 1.0
    });
}

#[test]
fn a_link_waits_for_as_long_as_its_source_says() {
    let (follower, (asked, times)) = (Cluster::start(1), mpsc::channel());
    follow_server(&follower, move |_, stream| {
        let _ = asked.send(Instant::now());
        let _ = stream.write_all(
            b"HTTP/1.1 429 Too Many Requests\r\nconnection: close\r\nretry-after: 3\r\ncontent-length: 0\r\n\r\n",
        );
    });
    let [first, second] = [(); 2].map(|()| times.recv_timeout(PATIENCE).unwrap());
    assert!(second - first >= Duration::from_secs(3), "{:?}", second - first);
}

#[test]
fn a_pause_at_one_address_does_not_keep_a_link_from_another() {
    let (mut source, follower) = (Cluster::start(1), Cluster::start(1));
    let (proxy, (asked, times)) = (TcpListener::bind((follower.host(), 0)).unwrap(), mpsc::channel());
    let from = json!({"from": [proxy.local_addr().unwrap().to_string(), source.http(0)]});
    std::thread::spawn(move || {
        for mut stream in proxy.incoming().flatten() {
            read_request(&stream);
            let _ = stream
                .write_all(b"HTTP/1.1 503 Busy\r\nconnection: close\r\nretry-after: 60\r\ncontent-length: 0\r\n\r\n");
            let _ = asked.send(Instant::now());
        }
    });
    follower.follow("l", "b", &source, from);
    let paused = times.recv_timeout(PATIENCE).unwrap();
    follower.await_following("l");
    source.kill(0);
    source.launch(0);
    eventually("the source is back", || {
        let ready = source.try_request(0, "GET", "/ready", &[], b"");
        ready.is_ok_and(|ready| ready.status == 200)
    });
    source.write("b/k", "v");
    follower.await_value("b/k", Some("v"));
    assert!(paused.elapsed() < Duration::from_secs(55));
}

#[test]
fn an_answer_that_arrives_byte_by_byte_fails() {
    let follower = Cluster::start(1);
    follow_server(&follower, |_, stream| {
        let _ = stream.write_all(head(100_000).as_bytes());
        while stream.write_all(b"x").is_ok() {
            std::thread::sleep(Duration::from_millis(100));
        }
    });
    follower.await_error("l", "has sent nothing");
}

#[test]
fn a_node_that_cannot_reach_the_source_leaves_the_link_to_another() {
    let (follower, is_open) = (Cluster::start(2), Arc::new(AtomicBool::new(false)));
    let open = Arc::clone(&is_open);
    follow_played(&follower, move |request| {
        open.load(Ordering::Relaxed).then(|| one_key(request, now_ms(), None))
    });
    let first = follower.link("l")["node"].clone();
    eventually("another node", || follower.link("l")["node"] != first);
    is_open.store(true, Ordering::Relaxed);
    follower.await_value("b/k", Some("v"));
    assert_ne!(follower.link("l")["node"], first);
}

/// Begins to verify a source whose keys never end. Returns when it is asked to compare each page, and the number of that page.
fn verify_endlessly(follower: &Cluster, time_for_page: Duration) -> mpsc::Receiver<(Instant, u64)> {
    let (asked, pages) = mpsc::channel();
    follow_played(follower, move |request| {
        let mut followed = one_key(request, now_ms(), None);
        if let (Asked::Differing(_), Ok(page)) = (&request.held.asked, &mut followed.page) {
            let number = request.since.as_ref().map_or(0, |token| token.parse().unwrap());
            let _ = asked.send((Instant::now(), number));
            std::thread::sleep(time_for_page);
            (page.token, page.next_key) = ((number + 1).to_string(), Some(format!("z{number:06}").into()));
        }
        Some(followed)
    });
    follower.await_following("l");
    assert_eq!(
        follower.request(0, "POST", "/v1/links/l?op=verify", &[], b"").status,
        202
    );
    pages
}

#[test]
fn a_comparison_rests_for_as_long_as_each_page_takes() {
    let (follower, time_for_page) = (Cluster::start(1), Duration::from_secs(1));
    let pages = verify_endlessly(&follower, time_for_page);
    let [first, second] = [(); 2].map(|()| pages.recv_timeout(PATIENCE).unwrap().0);
    assert!(second - first >= 2 * time_for_page, "{:?}", second - first);
}

#[test]
fn an_interrupted_comparison_goes_on() {
    let mut follower = Cluster::start(1);
    let pages = verify_endlessly(&follower, Duration::ZERO);
    while pages.recv_timeout(PATIENCE).unwrap().1 < 12 {}
    // This sync also covers the link's report.
    follower.write("other/k", "v");
    follower.kill(0);
    std::thread::sleep(Duration::from_millis(500));
    pages.try_iter().for_each(drop);
    follower.restart(0);
    assert!(pages.recv_timeout(PATIENCE).unwrap().1 > 0);
}
