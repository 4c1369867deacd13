//! Change feeds: a reader that folds the events by key ends with the contents of the bucket, whichever nodes it asks and whatever happens to
//! them.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::ConflictPolicy;
use annulus_coordinator::{
    Answer, BucketSpec, ChangesPage, ChangesRequest, Event, Failure, KeyEvent, KeyState, Level, Options, Part, Removal,
    Request, Since, Values,
};
use annulus_node::{ClientId, Input};
use annulus_protocol::{Message, Refusal};
use annulus_ring::NodeId;

use crate::ring_changes::{KEYS, add, begin, change, join, latest, remove};
use crate::testbed::{self, MINUTE, SECOND, World, bucket, id, within};

/// What a client knows from the feed.
#[derive(Default)]
struct Reader {
    token: Option<String>,
    keys: BTreeMap<String, String>,
    events: Vec<String>,
}

pub(crate) fn request(since: Since) -> ChangesRequest {
    ChangesRequest {
        bucket: bucket(),
        since,
        prefix: Default::default(),
        part: Part::WHOLE,
        values: Values::Included,
        limit: 100,
        wait: Duration::ZERO,
    }
}

fn name(event: &KeyEvent) -> String {
    String::from_utf8(event.key.as_bytes().to_vec()).unwrap()
}

impl Reader {
    fn starting(world: &mut World, node: NodeId, since: Since) -> Reader {
        let mut reader = Reader::default();
        let page = ask(world, node, request(since)).unwrap();
        reader.take(&page);
        reader.read(world, node);
        reader
    }

    /// Reads until there is nothing more.
    fn read(&mut self, world: &mut World, node: NodeId) {
        self.try_read(world, node).unwrap();
    }

    fn try_read(&mut self, world: &mut World, node: NodeId) -> Result<(), Failure> {
        loop {
            let since = Since::Token(self.token.clone().unwrap());
            let short = ChangesRequest {
                limit: 7,
                ..request(since)
            };
            let page = ask(world, node, short)?;
            self.take(&page);
            if !page.has_more {
                return Ok(());
            }
        }
    }

    fn take(&mut self, page: &ChangesPage) {
        self.token = Some(page.token.clone());
        for event in &page.events {
            match event {
                Event::SnapshotBegin => self.events.push("begin".to_owned()),
                Event::SnapshotEnd => self.events.push("end".to_owned()),
                Event::Key(event) => {
                    let key = name(event);
                    let value = match &event.state {
                        KeyState::Exported(_) | KeyState::Digest(_) | KeyState::Object(_) => {
                            panic!("only links get exports")
                        }
                        KeyState::Present { versions, .. } => versions
                            .iter()
                            .map(|version| String::from_utf8_lossy(&version.value).into_owned())
                            .collect::<Vec<_>>()
                            .join("|"),
                        KeyState::Absent {
                            reason: Removal::Deleted,
                        } => "deleted".to_owned(),
                        KeyState::Absent {
                            reason: Removal::Expired,
                        } => "expired".to_owned(),
                    };
                    self.events.push(format!("{key}={value}"));
                    match &event.state {
                        KeyState::Present { .. } => self.keys.insert(key, value),
                        KeyState::Absent { .. } | KeyState::Exported(_) | KeyState::Digest(_) | KeyState::Object(_) => {
                            self.keys.remove(&key)
                        }
                    };
                }
            }
        }
    }

    fn new_events(&mut self, world: &mut World, node: NodeId) -> Vec<String> {
        self.events.clear();
        self.read(world, node);
        self.events.clone()
    }
}

pub(crate) fn ask(world: &mut World, node: NodeId, request: ChangesRequest) -> Result<ChangesPage, Failure> {
    match world.ask(node, Request::Changes(request))? {
        Answer::Changes(page) => Ok((*page).clone()),
        other => panic!("{other:?}"),
    }
}

fn put(world: &mut World, key: &str, value: &str) {
    world.put(id("n1"), key, value, None, Options::default()).unwrap();
}

#[test]
fn the_present_state_comes_first_and_then_changes() {
    let mut world = World::formed(3);
    put(&mut world, "a", "1");
    put(&mut world, "b", "1");
    put(&mut world, "b", "2");
    let mut reader = Reader::starting(&mut world, id("n1"), Since::Beginning);
    assert_eq!(reader.events, ["begin", "a=1", "b=2", "end"]);
    put(&mut world, "c", "3");
    world.delete(id("n2"), "a", Options::default()).unwrap();
    assert_eq!(reader.new_events(&mut world, id("n1")), ["c=3", "a=deleted"]);
    assert_eq!(reader.new_events(&mut world, id("n1")), [""; 0]);
    let options = Options {
        ttl: Some(SECOND),
        ..Options::default()
    };
    world.put(id("n1"), "short", "x", None, options).unwrap();
    assert_eq!(reader.new_events(&mut world, id("n1")), ["short=x"]);
    // Nodes delete an expired value only once it has expired by every clock.
    world.advance(3 * MINUTE);
    assert_eq!(reader.new_events(&mut world, id("n1")), ["short=expired"]);
}

#[test]
fn every_node_continues_after_a_token_without_repeating_anything() {
    let mut world = World::formed(3);
    world.advance(5 * SECOND);
    let mut reader = Reader::starting(&mut world, id("n1"), Since::Now);
    for round in 0..9 {
        put(&mut world, &format!("k{round}"), "v");
        let node = world.nodes()[round % 3];
        assert_eq!(reader.new_events(&mut world, node), [format!("k{round}=v")]);
    }
}

#[test]
fn another_node_takes_over_when_the_source_is_gone() {
    let mut world = World::formed(3);
    let mut reader = Reader::starting(&mut world, id("n1"), Since::Beginning);
    for key in 0..20 {
        put(&mut world, &format!("k{key}"), "old");
    }
    world.advance(5 * SECOND);
    reader.read(&mut world, id("n1"));
    world.kill(id("n1"));
    world.advance(20 * SECOND);
    for key in 0..10 {
        let key = format!("k{key}");
        world.delete(id("n2"), &key, within(5 * SECOND)).unwrap();
    }
    reader.read(&mut world, id("n3"));
    assert_eq!(reader.keys.len(), 10);
    world.start(id("n1"));
    world.advance(20 * SECOND);
    put(&mut world, "last", "1");
    assert_eq!(reader.new_events(&mut world, id("n1")), ["last=1"]);
}

/// A node that has just started does not know yet where the others could continue.
#[test]
fn a_token_outlives_a_node_that_gave_it_right_after_its_start() {
    let mut world = World::formed(3);
    put(&mut world, "a", "1");
    world.advance(5 * SECOND);
    for node in world.nodes() {
        world.kill(node);
        world.start(node);
        while !world.ready(node) {
            world.advance(Duration::from_millis(5));
        }
        let page = ask(&mut world, node, request(Since::Now)).unwrap();
        world.kill(node);
        let other = world.any_running().unwrap();
        world
            .put(other, "a", &node.to_string(), None, Options::default())
            .unwrap();
        let next = ask(&mut world, other, request(Since::Token(page.token))).unwrap();
        assert_eq!(next.events.len(), 1);
        world.start(node);
        world.advance(5 * SECOND);
    }
}

/// A reader that was away while a value came and expired still has the value before it.
#[test]
fn a_reader_learns_that_a_value_has_expired_although_it_never_saw_it() {
    for node in ["n1", "n2", "n3"] {
        let mut world = World::formed(3);
        put(&mut world, "k", "old");
        let mut reader = Reader::starting(&mut world, id("n1"), Since::Beginning);
        let options = Options {
            ttl: Some(SECOND),
            ..Options::default()
        };
        world.put(id(node), "k", "short", None, options).unwrap();
        world.advance(2 * SECOND);
        assert_eq!(reader.new_events(&mut world, id("n1")), ["k=expired"]);
        world.advance(3 * MINUTE);
        assert_eq!(reader.new_events(&mut world, id("n1")), ["k=expired"], "it was deleted");
    }
}

/// Nodes copy partitions that they will own. Their logs do not name the copied keys, but a reader gets these keys from the present owners.
#[test]
fn a_reader_continues_while_the_ring_changes() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    let mut reader = Reader::starting(&mut world, id("n1"), Since::Now);
    for (spec, round) in [(add(&["n4"]), "added"), (remove(&["n1"]), "removed")] {
        begin(&mut world, &spec).unwrap();
        for key in 0.. {
            put(&mut world, &format!("k{key}"), round);
            reader.read(&mut world, id("n2"));
            assert_eq!(reader.keys[&format!("k{key}")], round);
            if latest(&mut world).state == "settled" {
                break;
            }
            world.advance(SECOND / 10);
        }
    }
}

/// After this change, no node has owned all partitions all the time. So none of them could serve the reader alone.
#[test]
fn a_reader_that_was_away_continues_after_a_node_was_removed() {
    let mut world = World::formed(4);
    for key in 0..KEYS {
        put(&mut world, &format!("k{key}"), "old");
    }
    world.advance(5 * SECOND);
    let mut reader = Reader::starting(&mut world, id("n1"), Since::Beginning);
    let delete = |world: &mut World, keys: std::ops::Range<usize>| {
        for key in keys {
            world.delete(id("n1"), &format!("k{key}"), Options::default()).unwrap();
        }
    };
    delete(&mut world, 0..20);
    change(&mut world, &remove(&["n4"]));
    delete(&mut world, 20..40);
    put(&mut world, "k59", "new");
    reader.read(&mut world, id("n2"));
    assert!(
        !reader.events[2..].contains(&"begin".to_owned()),
        "it did not begin again"
    );
    assert_eq!(reader.keys.len(), 20);
    assert_eq!(reader.keys["k59"], "new");
    world.advance(5 * SECOND);
    reader.read(&mut world, id("n2"));
    put(&mut world, "last", "1");
    assert_eq!(reader.new_events(&mut world, id("n3")), ["last=1"]);
}

#[test]
fn a_waiting_reader_gets_the_first_change_at_once() {
    let mut world = World::formed(3);
    let reader = Reader::starting(&mut world, id("n1"), Since::Now);
    let waiting = |prefix: &'static str| {
        Request::Changes(ChangesRequest {
            wait: 10 * SECOND,
            prefix: prefix.as_bytes().into(),
            ..request(Since::Token(reader.token.clone().unwrap()))
        })
    };
    let all = world.send(id("n1"), waiting(""));
    let also = world.send(id("n1"), waiting(""));
    let some = world.send(id("n2"), waiting("k"));
    world.advance(SECOND);
    assert!(world.reply(all).is_none());
    put(&mut world, "other", "1");
    world.advance(SECOND / 50);
    let first = world.reply(all).unwrap().unwrap();
    assert_eq!(world.reply(also).unwrap().unwrap(), first, "both get the same page");
    assert!(world.reply(some).is_none(), "this reader wants other keys");
    put(&mut world, "k", "1");
    world.advance(SECOND / 50);
    assert!(world.reply(some).is_some());
    let nothing = world.send(id("n3"), waiting("x"));
    world.advance(9 * SECOND);
    assert!(world.reply(nothing).is_none());
    world.advance(2 * SECOND);
    let Ok(Answer::Changes(page)) = world.reply(nothing).unwrap() else {
        panic!("an empty page")
    };
    assert!(page.events.is_empty());
}

#[test]
fn a_request_stops_waiting_at_its_sources_when_its_last_client_has_left() {
    let (mut world, n1) = (World::formed(5), id("n1"));
    let reader = Reader::starting(&mut world, n1, Since::Now);
    let waiting = Request::Changes(ChangesRequest {
        wait: MINUTE,
        ..request(Since::Token(reader.token.unwrap()))
    });
    let clients = [(); 2].map(|()| world.send(n1, waiting.clone()));
    let mut waiting_after = |left: &[u64]| {
        world.input(n1, Input::ClientsLeft(left.iter().copied().map(ClientId).collect()));
        world.advance(SECOND);
        let nodes = (1..=5).map(|number| world.node(id(&format!("n{number}"))).usage().waiting_feeds);
        nodes.sum::<usize>()
    };
    let sources = waiting_after(&[]);
    assert!(sources > 1);
    assert_eq!(
        waiting_after(&clients[..1]),
        sources,
        "the other client shares the page"
    );
    assert_eq!(waiting_after(&clients), 0);
    assert!(clients.iter().all(|client| world.reply(*client).is_some()));
}

#[test]
fn parts_together_are_the_whole_feed_and_can_be_divided() {
    let mut world = World::formed(3);
    for key in 0..40 {
        put(&mut world, &format!("k{key}"), "v");
    }
    let mut keys = Vec::new();
    for number in 1..=2 {
        let half = ChangesRequest {
            part: Part::new(number, 2).unwrap(),
            ..request(Since::Beginning)
        };
        let page = ask(&mut world, id("n1"), half).unwrap();
        keys.extend(page.events.into_iter().filter_map(|event| match event {
            Event::Key(event) => Some(name(&event)),
            _ => None,
        }));
        put(&mut world, "later", "v");
        let mut found = 0;
        for quarter in [2 * number - 1, 2 * number] {
            let quarter = ChangesRequest {
                part: Part::new(quarter, 4).unwrap(),
                ..request(Since::Token(page.token.clone()))
            };
            found += ask(&mut world, id("n2"), quarter).unwrap().events.len();
        }
        let is_mine = Part::new(number, 2)
            .unwrap()
            .positions()
            .contains(&crate::testbed::address("later").position);
        assert_eq!(found, usize::from(is_mine));
        let whole = request(Since::Token(page.token));
        assert!(matches!(
            ask(&mut world, id("n1"), whole),
            Err(Failure::InvalidFeedToken { .. })
        ));
    }
    keys.sort();
    keys.dedup();
    assert_eq!(keys.len(), 40 + usize::from(keys.contains(&"later".to_owned())));
}

/// The log entries of the deleted key belong to partitions that the bucket no longer uses.
#[test]
fn a_reader_learns_of_a_delete_before_the_number_of_copies_changed() {
    let mut world = World::formed(3);
    put(&mut world, "k", "v");
    let mut reader = Reader::starting(&mut world, id("n1"), Since::Beginning);
    world.advance(SECOND);
    let waiting = world.send(
        id("n1"),
        Request::Changes(ChangesRequest {
            wait: 10 * SECOND,
            prefix: b"k".as_slice().into(),
            ..request(Since::Token(reader.token.clone().unwrap()))
        }),
    );
    // The node looks for changes now, and then not for a moment.
    put(&mut world, "other", "v");
    for key in ["other", "k"] {
        world.delete(id("n1"), key, Options::default()).unwrap();
    }
    let spec = BucketSpec {
        n: Some(2),
        ..BucketSpec::default()
    };
    world.ask(id("n1"), crate::testbed::declaring(bucket(), spec)).unwrap();
    world.advance(20 * SECOND);
    match world.reply(waiting).unwrap() {
        Ok(Answer::Changes(page)) => reader.take(&page),
        other => assert!(matches!(other, Err(Failure::FeedTokenTooOld { .. })), "{other:?}"),
    }
    let end = reader.try_read(&mut world, id("n1"));
    assert!(matches!(end, Err(Failure::FeedTokenTooOld { .. })), "{end:?}");
}

/// No log entry says that such a key shows other values now.
#[test]
fn only_readers_of_siblings_begin_again_when_conflicts_change() {
    let mut world = World::formed(3);
    let set_conflicts = |world: &mut World, conflicts| {
        let spec = BucketSpec {
            conflicts: Some(conflicts),
            ..BucketSpec::default()
        };
        world.ask(id("n2"), crate::testbed::declaring(bucket(), spec)).unwrap();
    };
    let first = world
        .put(id("n1"), "k", "first", None, Options::default())
        .unwrap()
        .token;
    let mut reader = Reader::starting(&mut world, id("n1"), Since::Beginning);
    for conflicts in [ConflictPolicy::LastWriteWins, ConflictPolicy::Siblings] {
        set_conflicts(&mut world, conflicts);
        reader.read(&mut world, id("n3"));
    }
    for value in ["apple", "pear"] {
        world.advance(SECOND);
        world
            .put(id("n1"), "k", value, Some(&first), Options::default())
            .unwrap();
    }
    reader.read(&mut world, id("n1"));
    assert!(reader.keys["k"].contains('|'), "{:?}", reader.keys);
    for (conflicts, values) in [(ConflictPolicy::LastWriteWins, 1), (ConflictPolicy::Siblings, 2)] {
        set_conflicts(&mut world, conflicts);
        let end = reader.try_read(&mut world, id("n3"));
        assert!(matches!(end, Err(Failure::FeedTokenTooOld { .. })), "{end:?}");
        reader = Reader::starting(&mut world, id("n3"), Since::Beginning);
        assert_eq!(reader.keys["k"].split('|').count(), values);
    }
}

/// A change is shown only once it is on disk.
#[test]
fn a_power_loss_takes_back_nothing_that_a_reader_has_seen() {
    let mut world = World::formed(1);
    let mut reader = Reader::starting(&mut world, id("n1"), Since::Now);
    world.sync_time = SECOND;
    let options = Options {
        w: Some(Level::One),
        durability: Some(annulus_coordinator::Durability::Memory),
        ..Options::default()
    };
    world.put(id("n1"), "k", "v", None, options).unwrap();
    let page = Request::Changes(request(Since::Token(reader.token.clone().unwrap())));
    let early = world.send(id("n1"), page);
    world.advance(SECOND / 2);
    assert!(world.reply(early).is_none());
    world.advance(2 * SECOND);
    assert!(world.reply(early).is_some());
    assert_eq!(reader.new_events(&mut world, id("n1")), ["k=v"]);
}

#[test]
fn a_forged_or_foreign_token_is_refused() {
    let mut world = World::formed(1);
    let reader = Reader::starting(&mut world, id("n1"), Since::Now);
    let token = reader.token.unwrap();
    let other = ChangesRequest {
        bucket: annulus_ring::Bucket::parse("other").unwrap(),
        ..request(Since::Token(token.clone()))
    };
    for request in [
        other,
        request(Since::Token(format!("{token}x"))),
        request(Since::Token("hello".to_owned())),
    ] {
        let failure = ask(&mut world, id("n1"), request).unwrap_err();
        assert!(matches!(failure, Failure::InvalidFeedToken { .. }), "{failure:?}");
    }
}

#[test]
fn a_page_has_a_key_whose_next_write_is_not_in_the_log_yet() {
    for (next, event) in [(Some("2"), "hot=2"), (None, "hot=deleted")] {
        let (mut world, node) = (World::formed(1), id("n1"));
        let mut reader = Reader::starting(&mut world, node, Since::Now);
        let acknowledged = world.put(node, "hot", "1", None, Options::default()).unwrap();
        // While the first of these writes is synced, the second one waits for its batch.
        world.sync_time = SECOND / 10;
        world.send(node, testbed::put("other", "k", "v", None, Options::default()));
        world.advance(SECOND / 100);
        let write = testbed::write(next, Some(&acknowledged.token), None);
        world.send(
            node,
            testbed::on_key(bucket().as_str(), "hot", write, Options::default()),
        );
        let mut pages = Vec::new();
        for _ in 0..2 {
            let page = ask(&mut world, node, request(Since::Token(reader.token.clone().unwrap()))).unwrap();
            reader.take(&page);
            pages.push(page.events);
        }
        assert_eq!(reader.events, [event, event]);
        assert_eq!(pages[0], pages[1], "a repeated event has the same ID");
    }
}

#[test]
fn a_request_for_the_present_shares_no_page_that_was_read_before_it() {
    let mut world = World::formed(3);
    world.advance(3 * SECOND);
    let (source, asked) = (id("n1"), id("n2"));
    let mut keys = (0..).map(|number| format!("k{number}"));
    let key = keys.find(|key| world.preference(key).0[0] == source).unwrap();
    let mut reader = Reader::starting(&mut world, source, Since::Now);
    let page = Request::Changes(request(Since::Token(reader.token.clone().unwrap())));
    // The source's answer to the first request stays on its way.
    world.is_stepwise = true;
    world.send(asked, page.clone());
    while world.deliver(Some((asked, source))) || world.end_sync(source) {}
    let one = Options {
        w: Some(Level::One),
        ..Options::default()
    };
    let writer = world.send(source, testbed::put(bucket().as_str(), &key, "v", None, one));
    while world.end_sync(source) {}
    world.reply(writer).unwrap().unwrap();
    let second = world.send(asked, page);
    world.is_stepwise = false;
    world.advance(SECOND);
    let Some(Ok(Answer::Changes(page))) = world.reply(second) else {
        panic!("a page was expected")
    };
    reader.take(&page);
    assert_eq!(reader.events, [format!("{key}=v")]);
}

/// One node's backup may be younger than the reader's place, and another one's older.
#[test]
fn a_source_that_was_restored_is_heard_after_another_one_has_refused() {
    let mut world = World::with(3, |settings| settings.replicas = 1);
    let token = ask(&mut world, id("n1"), request(Since::Now)).unwrap().token;
    world.watch.lose.push("Changes");
    let client = world.send(id("n1"), Request::Changes(request(Since::Token(token))));
    world.advance(SECOND / 10);
    let (_, request) = *world.watch.requests.last().unwrap();
    for (from, refusal) in [("n2", Refusal::Trimmed), ("n3", Refusal::Restored)] {
        let message = Message::Changed {
            request,
            result: Err(refusal),
        };
        world.input(
            id("n1"),
            Input::Message {
                from: id(from),
                message,
            },
        );
    }
    world.advance(SECOND / 10);
    assert!(matches!(world.reply(client), Some(Err(Failure::FeedRestored))));
}
