//! What a request costs: messages, syncs and allocations. These counts are the same in each run, so any change is a decision.
//!
//! `cargo xtask instructions` also counts the processor's instructions.

use std::collections::BTreeMap;

use allocation_counter::measure;
use annulus_causality::Instant;
use annulus_coordinator::{Operation, Options, Request};
use annulus_node::Input;
use annulus_protocol::Message;
use annulus_ring::NodeId;

use crate::testbed::{World, on_key, put};

const REQUESTS: usize = 500;

/// Runs the requests one by one, and returns the number of messages of each kind. Each request must send the same ones.
#[inline(never)]
fn measured(world: &mut World, node: NodeId, request: &Request) -> BTreeMap<&'static str, usize> {
    world.watch.sent.clear();
    for _ in 0..REQUESTS {
        let client = world.send(node, request.clone());
        world.settle();
        assert!(world.reply(client).unwrap().is_ok());
    }
    let sent = std::mem::take(&mut world.watch.sent);
    assert!(sent.values().all(|count| count.is_multiple_of(REQUESTS)), "{sent:?}");
    sent.into_iter().map(|(kind, count)| (kind, count / REQUESTS)).collect()
}

/// Checks the cost of a request to the owner with this index: its messages, and its syncs and allocations on all nodes together.
fn costs(owner: usize, request: &Request, messages: &[(&'static str, usize)], syncs: u64, allocations: u64) {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world
        .put(owners[0], "k", &"v".repeat(1024), None, Options::default())
        .unwrap();
    let all_syncs = |world: &World| -> u64 { owners.iter().map(|&owner| world.metric(owner, "syncs_total")).sum() };
    let before = all_syncs(&world);
    let mut sent = BTreeMap::new();
    let counted = measure(|| sent = measured(&mut world, owners[owner], request));
    assert_eq!(sent, BTreeMap::from_iter(messages.iter().copied()));
    assert_eq!((all_syncs(&world) - before) / REQUESTS as u64, syncs, "syncs");
    let found = counted.count_total / REQUESTS as u64;
    println!("{found} allocations");
    // A budget that is too large would hide the next change.
    assert!(
        (allocations * 9 / 10..=allocations).contains(&found),
        "{found} allocations for each request, but the budget is {allocations}"
    );
}

fn value() -> Request {
    put("b", "k", &"v".repeat(1024), None, Options::default())
}

#[test]
fn a_write_at_its_coordinator() {
    costs(0, &value(), &[("Write", 2), ("WriteDone", 2)], 3, 64);
}

#[test]
fn a_write_that_is_forwarded() {
    let messages = [("Forward", 1), ("Forwarded", 1), ("Write", 2), ("WriteDone", 2)];
    costs(1, &value(), &messages, 3, 74);
}

#[test]
fn a_read() {
    let get = on_key("b", "k", Operation::Get, Options::default());
    costs(1, &get, &[("Read", 1), ("ReadDone", 1)], 0, 12);
}

#[test]
fn an_explained_write_that_is_forwarded() {
    let messages = [("Forward", 1), ("Forwarded", 1), ("Write", 2), ("WriteDone", 2)];
    costs(1, &Request::Explained(Box::new(value())), &messages, 3, 82);
}

#[test]
fn an_explained_read() {
    let get = Request::Explained(Box::new(on_key("b", "k", Operation::Get, Options::default())));
    costs(1, &get, &[("Read", 1), ("ReadDone", 1)], 0, 16);
}

#[test]
fn a_read_asks_the_owner_that_gets_a_message_anyway() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    for (receiver, other) in [(1, 2), (2, 1)] {
        world.pause(owners[other]);
        let echo = Input::Message {
            from: owners[receiver],
            message: Message::Echo { sent: Instant::ZERO },
        };
        let client = world.send_after(owners[0], echo, on_key("b", "k", Operation::Get, Options::default()));
        world.settle();
        assert!(world.reply(client).unwrap().is_ok());
        world.resume(owners[other]);
    }
}

#[test]
fn a_request_takes_as_many_messages_in_a_large_cluster() {
    for nodes in [4, 40] {
        let mut world = World::formed(nodes);
        let (owners, _) = world.preference("k");
        let other = world.nodes().into_iter().find(|node| !owners.contains(node)).unwrap();
        // The first write through a node may have to be repeated, because its clock is behind.
        world.ask(other, value()).unwrap();
        let write = [("Forward", 1), ("Forwarded", 1), ("Write", 2), ("WriteDone", 2)];
        assert_eq!(measured(&mut world, other, &value()), BTreeMap::from(write));
        let get = on_key("b", "k", Operation::Get, Options::default());
        let read = [("Forward", 1), ("Forwarded", 1), ("Read", 1), ("ReadDone", 1)];
        assert_eq!(measured(&mut world, other, &get), BTreeMap::from(read));
    }
}
