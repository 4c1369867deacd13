//! Clients with sessions see what they have seen before, however many keys that are, and their tokens stay short.

use annulus_coordinator::{Answer, Failure, Level, Mode, Operation, Options, Reply, Request};
use annulus_ring::NodeId;

use crate::recovery::{copy, put_back};
use crate::restored::start_restored;
use crate::ring_changes::change;
use crate::testbed::{DECISIONS, SECOND, World, id, keys_beside, on_key, put, values, within};

/// Headers of a response besides the session and the context have a few hundred bytes.
const MAX_HEADERS_BYTES: usize = 3500;

fn one() -> Options {
    Options {
        r: Some(Level::One),
        w: Some(Level::One),
        ..Options::default()
    }
}

/// A client that sends its latest token with each request.
#[derive(Default)]
pub(crate) struct Client {
    token: Option<String>,
}

impl Client {
    pub(crate) fn ask(&mut self, world: &mut World, node: NodeId, request: Request) -> Reply {
        let Request::Key(request) = request else { unreachable!() };
        let token = self.token.clone();
        let Answer::InSession { token, answer } = world.ask(node, Request::InSession { token, request })? else {
            panic!("no session")
        };
        self.token = Some(token);
        Ok(*answer)
    }

    pub(crate) fn get(
        &mut self,
        world: &mut World,
        node: NodeId,
        key: &str,
        options: Options,
    ) -> Result<Vec<String>, Failure> {
        match self.ask(world, node, on_key("b", key, Operation::Get, options))? {
            Answer::Found(found) => Ok(values(&found)),
            other => panic!("{other:?}"),
        }
    }
}

/// `w=1` and `r=1`, and no owner hears of a write before it catches up.
#[test]
fn a_session_sees_all_its_writes_through_any_node() {
    for (count, least_forgotten) in [(3, 100), (5, 100)] {
        let mut world = World::with(count, |settings| settings.session_bytes = 300);
        let nodes = world.nodes();
        world.watch.lose.push("Write");
        let mut client = Client::default();
        for number in 0..100 {
            let key = format!("k{number}");
            let node = nodes[number % nodes.len()];
            client.ask(&mut world, node, put("b", &key, &key, None, one())).unwrap();
            assert!(client.token.as_ref().unwrap().len() <= 300);
        }
        world.watch.lose.clear();
        for number in 0..100 {
            let key = format!("k{number}");
            let node = nodes[(number + 1) % nodes.len()];
            assert_eq!(client.get(&mut world, node, &key, one()).unwrap(), [key]);
        }
        let forgotten: u64 = nodes
            .iter()
            .map(|node| world.metric(*node, "session_partitions_dropped_total"))
            .sum();
        assert!(forgotten >= least_forgotten / 2, "{forgotten}");
    }
}

/// What all owners have costs nothing to forget: any of them may answer alone.
#[test]
fn what_all_owners_have_needs_no_other_answers() {
    let mut world = World::with(3, |settings| settings.session_bytes = 300);
    let mut client = Client::default();
    for number in 0..40 {
        let key = format!("k{number}");
        client
            .ask(&mut world, id("n1"), put("b", &key, "v", None, Options::default()))
            .unwrap();
        world.advance(3 * SECOND);
    }
    world.kill(id("n2"));
    world.kill(id("n3"));
    assert_eq!(client.get(&mut world, id("n1"), "k0", one()).unwrap(), ["v"]);
}

/// Just after a write, a node has not heard yet that a majority has it. By the time that the token is full, it has.
#[test]
fn a_long_session_with_quorums_needs_no_owner_that_is_down() {
    let mut world = World::with(3, |settings| settings.session_bytes = 150);
    world.kill(id("n3"));
    world.advance(5 * SECOND);
    let mut client = Client::default();
    for number in 0..60 {
        let key = format!("k{number}");
        let request = put("b", &key, "v", None, Options::default());
        client.ask(&mut world, id("n1"), request).unwrap();
        assert_eq!(
            client.get(&mut world, id("n1"), &key, Options::default()).unwrap(),
            ["v"]
        );
        world.advance(SECOND / 2);
    }
    assert!(world.metric(id("n1"), "session_partitions_dropped_total") > 0);
    assert_eq!(client.get(&mut world, id("n2"), "k0", one()).unwrap(), ["v"]);
}

/// Only the node that is away may have what the session has forgotten, so the read fails and does not go back.
#[test]
fn a_session_that_forgot_does_not_go_back() {
    let mut world = World::with(3, |settings| settings.session_bytes = 250);
    let (owners, _) = world.preference("k");
    let mut client = Client::default();
    world
        .put(
            owners[0],
            "k",
            "old",
            None,
            Options {
                w: Some(Level::All),
                ..Options::default()
            },
        )
        .unwrap();
    for owner in &owners[1..] {
        world.watch.deaf.push((*owner, "Write"));
        world.watch.deaf.push((*owner, "Clocks"));
        world.watch.deaf.push((*owner, "ClockHashes"));
    }
    client
        .ask(&mut world, owners[0], put("b", "k", "new", None, one()))
        .unwrap();
    for number in 0..20 {
        client
            .ask(&mut world, owners[0], put("b", &format!("x{number}"), "v", None, one()))
            .unwrap();
    }
    world.kill(owners[0]);
    world.watch.deaf.clear();
    let options = Options {
        timeout: Some(SECOND),
        ..one()
    };
    let refused = client.get(&mut world, owners[1], "k", options);
    assert!(refused.is_err(), "{refused:?}");
    world.start(owners[0]);
    world.advance(5 * SECOND);
    assert_eq!(client.get(&mut world, owners[1], "k", one()).unwrap(), ["new"]);
}

/// The restored node still has the whole partition, but the owners store the write in one half. The other half never gets its dot.
#[test]
fn a_write_through_a_node_restored_from_before_a_halving_blocks_no_other_key() {
    for (is_announced, mode) in [true, false]
        .into_iter()
        .flat_map(|flag| [(flag, Mode::Strict), (flag, Mode::Sloppy)])
    {
        let (mut world, restored) = (World::formed(3), id("n1"));
        world.advance(2 * SECOND);
        let backup = copy(&world, restored);
        let halving = annulus_api::RingChange {
            partitions: Some(128),
            ..Default::default()
        };
        change(&mut world, &halving);
        world.kill(restored);
        put_back(&world, restored, backup);
        world.watch.deaf.push((restored, DECISIONS));
        if is_announced {
            start_restored(&mut world, &[restored]);
        } else {
            world.start(restored);
        }

        // The session writes before the node has heard of the halving, and after.
        let (mut client, mut written) = (Client::default(), 0);
        let options = Options {
            mode: Some(mode),
            ..one()
        };
        for round in 0..10 {
            if round == 5 {
                world.watch.deaf.clear();
            }
            written += usize::from(
                client
                    .ask(&mut world, restored, put("b", "k", "v", None, options))
                    .is_ok(),
            );
            world.advance(SECOND);
        }
        assert!(written > 5, "some writes must come before the node has heard");
        assert_eq!(client.get(&mut world, id("n2"), "k", one()).unwrap(), ["v"]);
        for (key, node) in keys_beside("k").take(12).zip(world.nodes().into_iter().cycle()) {
            let found = client.get(&mut world, node, &key, Options::default());
            assert_eq!(
                found,
                Ok(Vec::new()),
                "{key}, {mode:?}, with --restored: {is_announced}"
            );
        }
    }
}

/// While a node is away, the finished incarnations of the others stay open, and each of them adds to every context.
#[test]
fn headers_stay_short_however_often_nodes_restart() {
    let mut world = World::with(3, |settings| settings.is_original = true);
    world.kill(id("n3"));
    for round in 0..200 {
        let node = id(["n1", "n2"][round % 2]);
        world.kill(node);
        world.start(node);
        world.advance(3 * SECOND);
        let mut client = Client::default();
        let request = put("b", "k", &round.to_string(), None, within(5 * SECOND));
        let written = match client.ask(&mut world, node, request) {
            Ok(Answer::Written(written)) => written,
            other => panic!("round {round}: {other:?}"),
        };
        let length = written.token.len() + client.token.unwrap().len();
        assert!(length <= MAX_HEADERS_BYTES, "{length} after {round} restarts");
        // However little the token names, it names the value that the client has written.
        let token = Some(written.token.as_str());
        world.put(node, "k", "next", token, Options::default()).unwrap();
        assert_eq!(values(&world.get(node, "k", Options::default()).unwrap()), ["next"]);
    }
}
