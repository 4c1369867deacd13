//! A peer with a stolen certificate sends numbers that no node can have reached. No other node panics, or runs out of numbers.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use annulus_causality::put_varint;
use annulus_coordinator::{BucketSpec, ChangesRequest, ListRequest, Operation, Options, Part, Request, Since, Values};
use annulus_membership::{Contact, HelloError};
use annulus_node::Effect;
use annulus_protocol::{BucketRecord, Message};
use annulus_ring::{Bucket, NodeId};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::testbed::{self, SECOND, bucket, id, on_key, put};
use crate::world::{Event, Flight, Watch, World};
use crate::{accounts, ring_changes};

/// Replaces a number in some messages of n3.
#[derive(Default)]
struct Forger(Option<StdRng>);

impl Watch for Forger {
    fn on_event(&mut self, _: Duration, _: NodeId, _: Event<'_>) {}

    fn on_effects(&mut self, _: NodeId, _: &[Effect]) {}

    fn loses(&mut self, _: &Flight) -> bool {
        false
    }

    fn forges(&mut self, flight: &mut Flight) {
        let Some(rng) = self.0.as_mut().filter(|_| flight.connection.0 == id("n3")) else {
            return;
        };
        let is_frequent = matches!(flight.message.kind(), "Gossip" | "ClockHashes");
        if !rng.random_ratio(1, if is_frequent { 40 } else { 6 }) {
            return;
        }
        let mut bytes = Vec::new();
        flight.message.encode(&mut bytes);
        let start = rng.random_range(1..bytes.len());
        let length = bytes[start..]
            .iter()
            .position(|byte| *byte < 0x80)
            .map_or(0, |last| last + 1);
        let mut number = Vec::new();
        let numbers = [
            u64::MAX,
            u64::MAX - 1,
            1 << 63,
            (1 << 63) - 1,
            1 << 62,
            u64::from(u32::MAX),
        ];
        put_varint(&mut number, numbers[rng.random_range(0..numbers.len())]);
        bytes.splice(start..start + length, number);
        if let Ok(forged) = Message::decode(bytes.into()) {
            flight.message = forged;
        }
    }
}

/// Makes the nodes send most kinds of messages.
fn story(seed: u64) {
    let mut world = World::<Forger>::default();
    world.add_founders(4, |settings| {
        settings.partitions = annulus_ring::Partitions::new(8).unwrap()
    });
    world.nodes().into_iter().for_each(|node| world.start(node));
    world.advance(2 * SECOND);
    world.watch.0 = Some(StdRng::seed_from_u64(seed));
    let requests = |world: &mut World<Forger>| {
        for (number, node) in world.nodes().into_iter().cycle().take(8).enumerate() {
            let (key, options) = (format!("k{}", number % 3), Options::default());
            let (prefix, limit) = (bytes::Bytes::new(), 10);
            let list = ListRequest {
                bucket: bucket(),
                prefix: prefix.clone(),
                start: prefix.clone(),
                limit,
                options,
            };
            let changes = ChangesRequest {
                bucket: bucket(),
                since: Since::Beginning,
                prefix,
                part: Part::WHOLE,
                values: Values::Included,
                limit,
                wait: Duration::ZERO,
            };
            let other = match number % 4 {
                0 => Request::List(list),
                1 => Request::Changes(changes),
                2 => crate::testbed::declaring(Bucket::parse("other").unwrap(), BucketSpec::default()),
                _ => accounts::put_request("a", number as u8, 1),
            };
            for request in [
                put("b", &key, "v", None, options),
                on_key("b", &key, Operation::Get, options),
                other,
            ] {
                world.send(node, request);
            }
        }
        world.advance(2 * SECOND);
    };
    requests(&mut world);
    for away in ["n1", "n3"] {
        world.kill(id(away));
        requests(&mut world);
        world.start(id(away));
        world.advance(2 * SECOND);
    }
    world.send(
        id(["n1", "n3"][seed as usize % 2]),
        Request::ChangeRing(ring_changes::remove(&["n4"])),
    );
    requests(&mut world);
    requests(&mut world);
}

/// `FORGED_SEEDS=5000` runs more of them.
#[test]
fn no_number_in_a_message_makes_a_node_panic() {
    let seeds = std::env::var("FORGED_SEEDS").map_or(150, |seeds| seeds.parse().unwrap());
    let fails = |seed: &u64| catch_unwind(AssertUnwindSafe(|| story(*seed))).is_err();
    assert_eq!((0..seeds).filter(fails).collect::<Vec<_>>(), [0; 0]);
}

#[test]
fn a_hello_cannot_use_up_the_incarnations_of_a_node() {
    let world = testbed::World::formed(3);
    let (n1, n2) = (id("n1"), id("n2"));
    let contact = Contact {
        address: "n2:7".to_owned(),
        node: None,
    };
    let call = world.node(n1).call(world.time(n1), &contact).unwrap();
    let mut answer = world.node(n2).answer(world.time(n2), &call);
    assert_eq!(world.node(n1).check_answer(&contact, &answer), Ok(()));
    answer.seen = Some(u64::MAX);
    let refused = world.node(n1).check_answer(&contact, &answer);
    assert!(matches!(refused, Err(HelloError::Implausible { .. })), "{refused:?}");
}

#[test]
fn after_the_highest_version_that_nodes_accept_there_is_a_next_one() {
    let mut world = testbed::World::formed(3);
    // It rises with the time, and each attempt takes less than two seconds.
    let ceiling = (1 << 62) + (world.time(id("n1")).wall_millis << 16);
    for (version, is_accepted) in [(ceiling + (2000 << 16), false), (u64::MAX, false), (ceiling, true)] {
        let record = BucketRecord {
            bucket: bucket(),
            version,
            by: id("n3"),
            config: None,
            eras: Vec::new(),
            placed: 0,
            authored: None,
            lacks_keys: false,
        };
        world.decide(vec![annulus_metadata::Update::Bucket(record)]);
        let known = world.node(id("n2")).metadata().buckets().get(&bucket());
        assert_eq!(known.is_some(), is_accepted);
    }
    let declare = crate::testbed::declaring(bucket(), BucketSpec::default());
    world.ask(id("n2"), declare).unwrap();
    world.ask(id("n1"), Request::GetBucket(bucket())).unwrap();
}
