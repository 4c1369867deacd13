//! Objects that are not in memory. The engine of these tests panics if a node reads one without a fetch.

use std::ops::ControlFlow;
use std::time::Duration;

use annulus_coordinator::{
    Answer, ConsumerName, ConsumerSpec, Failure, Level, Operation, Options, Outcome, Request, Since,
};
use annulus_ring::{Bucket, Key};
use annulus_storage::engine::{Batch, Space};
use annulus_storage::{Engine, index_check};

use crate::explanations::{kinds, overview};
use crate::testbed::{MINUTE, SECOND, World, address, bucket, id, keys_beside, on_key, put, values, within};
use crate::{feeds, ring_changes};

fn cluster(count: usize) -> World {
    World::on_slow_disks(count, |_| {})
}

fn all() -> Options {
    Options {
        r: Some(Level::All),
        w: Some(Level::All),
        ..Options::default()
    }
}

fn keys() -> impl Iterator<Item = String> {
    (0..20).map(|number| format!("k{number}"))
}

fn get(key: &str, options: Options) -> Request {
    on_key("b", key, Operation::Get, options)
}

impl World {
    fn fill(&mut self, value: &str, options: Options) {
        keys().for_each(|key| _ = self.put(id("n1"), &key, value, None, options).unwrap());
        // The first scrub would fetch all keys.
        self.advance(2 * SECOND);
    }

    pub(crate) fn evict_all(&mut self) {
        self.nodes().into_iter().for_each(|node| self.evict(node));
    }
}

#[test]
fn reads_overwrites_and_deletes_fetch_their_key_on_every_node() {
    let mut world = cluster(5);
    world.fill("old", all());
    world.evict_all();
    world.fill("new", all());
    for key in keys() {
        world.evict_all();
        assert_eq!(values(&world.get(id("n2"), &key, all()).unwrap()), ["new"]);
        world.evict_all();
        world.delete(id("n3"), &key, all()).unwrap();
        assert!(world.get(id("n4"), &key, all()).unwrap().versions.is_empty());
    }
}

#[test]
fn owners_confirm_a_digest_that_they_remember_without_their_disks() {
    let mut world = cluster(3);
    world.put(id("n1"), "k", "old", None, all()).unwrap();
    world.put(id("n1"), "k", "new", None, all()).unwrap();
    world.advance(2 * SECOND);
    world.evict_all();
    world.stuck_reads.extend([id("n2"), id("n3")]);
    assert_eq!(values(&world.get(id("n1"), "k", Options::default()).unwrap()), ["new"]);
    assert!(world.get(id("n1"), "k", all()).is_err(), "it must check all copies");
}

#[test]
fn an_explanation_fetches_its_key_on_every_node() {
    let mut world = cluster(3);
    world.fill("old", all());
    world.evict_all();
    let request = Request::ExplainKey(Bucket::parse("b").unwrap(), Key::parse("k0").unwrap());
    let client = world.send(id("n1"), request);
    world.advance(SECOND / 10);
    assert!(matches!(world.reply(client), Some(Ok(Answer::Explanation(_)))));
}

#[test]
fn other_keys_are_served_meanwhile_and_one_key_keeps_its_order() {
    let (mut world, node) = (cluster(1), id("n1"));
    world.fill("0", all());
    world.evict(node);
    world.get(node, "k1", all()).unwrap();
    world.stuck_reads.insert(node);
    let fetches = world.metric(node, "disk_fetches_total");
    let requests = [
        put("b", "k0", "1", None, all()),
        put("b", "k0", "2", None, all()),
        get("k0", all()),
    ];
    let clients = requests.map(|request| world.send(node, request));
    let other = world.send(node, get("k1", all()));
    assert_eq!(Vec::from_iter(world.replies.keys()), [&other]);
    assert_eq!(world.metric(node, "waiting_for_disk"), 3);
    assert_eq!(world.metric(node, "disk_fetches_total"), fetches + 1);
    world.stuck_reads.clear();
    world.advance(SECOND);
    let [first, second, read] = clients.map(|client| world.reply(client).unwrap().unwrap());
    assert!(matches!([first, second], [Answer::Written(_), Answer::Written(_)]));
    assert!(matches!(read, Answer::Found(found) if values(&found) == ["2"]));
}

#[test]
fn a_request_that_waits_until_its_deadline_is_refused_and_never_done() {
    let (mut world, node) = (cluster(1), id("n1"));
    world.fill("old", all());
    world.evict(node);
    world.stuck_reads.insert(node);
    let patient = world.send(node, get("k0", all()));
    let hasty = world.send(node, put("b", "k0", "new", None, within(SECOND)));
    world.advance(SECOND - Duration::from_millis(1));
    assert!(world.replies.is_empty());
    world.advance(Duration::from_millis(1));
    assert_eq!(world.reply(hasty).unwrap().unwrap_err().outcome(), Outcome::None);
    world.stuck_reads.clear();
    world.advance(SECOND);
    assert!(world.reply(patient).unwrap().is_ok());
    assert_eq!(values(&world.get(node, "k0", all()).unwrap()), ["old"]);
}

#[test]
fn the_wait_for_the_disk_counts_towards_the_timeout() {
    let mut world = cluster(3);
    world.fill("old", all());
    world.evict_all();
    world.stuck_reads.extend(world.nodes());
    let client = world.send(id("n1"), get("k0", within(SECOND)));
    world.advance(SECOND / 2);
    world.stuck_reads.remove(&id("n1"));
    world.advance(SECOND / 2);
    assert!(matches!(world.reply(client), Some(Err(Failure::TimedOut { .. }))));
}

#[test]
fn only_so_many_requests_wait() {
    let (mut world, node) = (World::on_slow_disks(1, |settings| settings.max_tasks = 8), id("n1"));
    world.fill("old", all());
    world.evict(node);
    world.stuck_reads.insert(node);
    keys().for_each(|key| _ = world.send(node, get(&key, all())));
    assert!(
        world
            .replies
            .values()
            .all(|reply| matches!(reply, Err(Failure::Overloaded { .. })))
    );
    assert_eq!(
        (world.replies.len(), world.metric(node, "disk_refusals_total")),
        (12, 12)
    );
}

#[test]
fn an_owner_whose_reads_hang_delays_nobody_and_catches_up_later() {
    let (mut world, slow) = (cluster(3), id("n3"));
    world.fill("old", all());
    world.evict(slow);
    world.stuck_reads.insert(slow);
    world.fill("new", Options::default());
    world.advance(6 * SECOND);
    assert_eq!(
        world.metric(slow, "members_alive"),
        world.metric(id("n1"), "members_alive")
    );
    assert!(world.metric(slow, "peer_requests_expired_total") > 0);
    assert_eq!(kinds(&overview(&mut world, "n1")), ["node-warning n3"]);
    world.stuck_reads.clear();
    world.advance(MINUTE);
    assert_eq!(overview(&mut world, "n1").attention, []);
    world.kill(id("n1"));
    world.kill(id("n2"));
    let alone = Options {
        r: Some(Level::One),
        ..Options::default()
    };
    keys().for_each(|key| assert_eq!(values(&world.get(slow, &key, alone).unwrap()), ["new"]));
}

#[test]
fn owners_fetch_what_they_send_to_one_that_catches_up() {
    for is_streamed in [false, true] {
        let (mut world, behind) = (cluster(3), id("n3"));
        world.fill("old", all());
        world.kill(behind);
        world.fill("new", Options::default());
        if is_streamed {
            world.wipe(behind);
        }
        world.evict_all();
        world.start(behind);
        world.advance(MINUTE);
        assert!(world.metric(behind, "catch_up_objects_taken_total") >= 20);
    }
}

#[test]
fn hints_wait_for_the_records_that_they_replace() {
    let (mut world, away) = (cluster(4), id("n4"));
    world.fill("old", all());
    world.kill(away);
    world.fill("new", Options::default());
    world.watch.lose.push("CatchUp");
    world.evict_all();
    world.start(away);
    world.advance(MINUTE);
    assert!(world.metric(away, "hints_taken_total") > 0);
}

#[test]
fn feeds_fetch_the_keys_of_a_page() {
    let mut world = cluster(3);
    let before = feeds::ask(&mut world, id("n1"), feeds::request(Since::Now)).unwrap();
    world.fill("v", all());
    for since in [Since::Token(before.token.clone()), Since::Beginning] {
        world.evict_all();
        let page = feeds::ask(&mut world, id("n2"), feeds::request(since)).unwrap();
        assert!(page.events.len() >= 20, "{page:?}");
    }
}

#[test]
fn the_scrub_and_expiry_fetch_what_they_read() {
    let (mut world, node) = (cluster(1), id("n1"));
    world.fill(
        "v",
        Options {
            ttl: Some(MINUTE),
            ..all()
        },
    );
    world.advance(10 * SECOND);
    world.evict(node);
    let scrubs = world.metric(node, "scrubs_total");
    world.ask(node, Request::Repair).unwrap();
    world.advance(10 * SECOND);
    assert_eq!(world.metric(node, "scrubs_total"), scrubs + 1);
    world.evict(node);
    world.advance(3 * MINUTE);
    assert_eq!(world.metric(node, "expired_versions_dropped_total"), 20);
}

/// Otherwise they would count as clocks of the new epoch, and a new owner would seem to have caught up.
#[test]
fn clocks_that_wait_behind_a_page_are_dropped_when_the_ring_changes() {
    let (mut world, slow) = (cluster(3), id("n3"));
    world.join("n4");
    world.fill("old", all());
    world.kill(slow);
    world.watch.lose.push("HintsWait");
    world.put(id("n1"), "k0", "new", None, Options::default()).unwrap();
    world.evict(slow);
    world.stuck_reads.insert(slow);
    world.start(slow);
    world.advance(5 * SECOND);
    assert!(world.metric(slow, "waiting_for_disk") > 2);
    ring_changes::begin(&mut world, &ring_changes::add(&["n4"])).unwrap();
    world.advance(SECOND);
    assert_eq!(world.metric(slow, "waiting_for_disk"), 0);
}

#[test]
fn a_coordinator_whose_disk_is_behind_says_so_at_once() {
    let mut world = World::on_slow_disks(3, |settings| settings.max_tasks = 2);
    world.fill("old", all());
    let slow = world.preference("k0").0[0];
    let other = world.nodes().into_iter().find(|node| *node != slow).unwrap();
    world.evict(slow);
    world.stuck_reads.insert(slow);
    for key in keys().skip(1) {
        world.put(other, &key, "new", None, Options::default()).unwrap();
        if world.metric(slow, "disk_refusals_total") > 0 {
            break;
        }
    }
    assert_eq!(world.metric(slow, "waiting_for_disk"), 8);
    let client = world.send(other, put("b", "k0", "new", None, Options::default()));
    assert!(matches!(world.reply(client), Some(Ok(_))));
}

#[test]
fn sizes_of_buckets_fetch_their_samples_on_every_node() {
    let mut world = cluster(3);
    world.fill("v", all());
    world.evict_all();
    let answer = world.ask(id("n1"), Request::Sizes);
    assert!(
        matches!(&answer, Ok(Answer::Sizes(sizes)) if sizes.buckets[0].keys == 20),
        "{answer:?}"
    );
}

#[test]
fn partitions_that_return_before_they_are_deleted_are_not_read_at_once() {
    let mut world = World::on_slow_disks(3, |settings| settings.discard_pause = 60 * MINUTE);
    world.join("n4");
    world.fill("old", all());
    ring_changes::change(&mut world, &ring_changes::add(&["n4"]));
    world.advance(2 * SECOND);
    world.fill("new", all());
    keys()
        .step_by(2)
        .for_each(|key| _ = world.delete(id("n1"), &key, all()).unwrap());
    world.advance(5 * SECOND);
    world.evict_all();
    ring_changes::change(&mut world, &ring_changes::remove(&["n4"]));
    for (number, key) in keys().enumerate() {
        let expected = &["new"][..number % 2];
        assert_eq!(values(&world.get(id("n1"), &key, all()).unwrap()), expected);
    }
}

#[test]
fn deleted_keys_are_fetched_before_they_are_forgotten() {
    let mut world = World::on_slow_disks(3, |settings| {
        settings.scrub_bytes_per_second = 0;
        settings.link_delete_lifetime = MINUTE;
    });
    let (node, link) = (id("n1"), ConsumerName::parse("link-dr").unwrap());
    let spec = ConsumerSpec {
        bucket: bucket(),
        prefix: None,
        part: None,
        token: None,
    };
    world.ask(node, Request::PutConsumer(link.clone(), spec)).unwrap();
    world.fill("v", all());
    // Deletes leave records while a follower has not checked a loss.
    world.replace(id("n3"), |_| {});
    world.advance(10 * SECOND);
    keys().for_each(|key| _ = world.delete(node, &key, all()).unwrap());
    world.advance(5 * SECOND);
    world.evict(node);
    world.ask(node, Request::DeleteConsumer(link)).unwrap();
    world.advance(3 * MINUTE);
    assert_eq!(world.metric(node, "linked_deletes_forgotten_total"), 20);
    assert_eq!(world.metric(node, "disk_fetches_total"), 20);
}

#[test]
fn the_index_check_after_a_lost_record_fetches_what_it_reads() {
    let mut world = World::on_slow_disks(1, |settings| settings.scrub_bytes_per_second = 0);
    let (node, mut beside) = (id("n1"), keys_beside("k"));
    let (unread, kept) = (beside.next().unwrap(), beside.next().unwrap());
    for key in ["k", unread.as_str(), kept.as_str()] {
        world.put(node, key, "v", None, all()).unwrap();
    }
    world.advance(SECOND);
    let (mut engine, mut lost) = (world.engine(node), Batch::new());
    let visit = &mut |key: &[u8], _: &[u8]| {
        if !key.ends_with(kept.as_bytes()) {
            lost.delete(Space::Object, key.to_vec());
        }
        ControlFlow::Continue(())
    };
    engine.scan(Space::Object, &[], None, visit).unwrap();
    engine.apply(lost).unwrap();
    // Recovery reads the partition without fetches, so evict after it. The check begins only when time passes.
    world.send(node, get("k", all()));
    world.evict(node);
    let is_indexed = |key: &str| engine.get(Space::Index, &address(key).scope()).unwrap().is_some();
    assert!(is_indexed(&unread) && !index_check::is_done(world.node(node).replica()));
    world.advance(SECOND);
    assert!(is_indexed(&kept) && !is_indexed(&unread));
    assert_eq!(world.metric(node, "disk_fetches_total"), 1);
}
