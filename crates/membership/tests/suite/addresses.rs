//! An address is not an identity: it can lead to another node, to another cluster, or nowhere.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_membership::{
    Action, Addressee, ClusterId, Contact, Gossip, Hello, HelloError, Known, Membership, Pace, Secret, Settings,
};
use annulus_ring::{NodeId, NodeName, Partitions};

use crate::world::{HEARTBEAT, World, record, start};

const SECOND: Duration = Duration::from_secs(1);

fn reaches(world: &World, from: usize, to: usize) -> bool {
    world.at(from).is_reachable(world.id(to))
}

/// Founders n0 and n1 have a cluster. n2 joined it, was stopped, and n3 and n4 found another cluster, n3 at the address of n2.
fn new_cluster_at_an_old_address(name: &str) -> World {
    let mut starts: Vec<_> = (0..2).map(|i| start(i, vec![0, 1], Some(2))).collect();
    starts.push(start(2, vec![0], None));
    starts.extend((3..5).map(|i| start(i, vec![3, 4], Some(2))));
    let mut world = World::new(11, starts);
    (0..3).for_each(|node| world.boot(node));
    world.run_until(5 * SECOND, World::is_settled);
    world.kill(2);
    let address = world.start_mut(2).address.clone();
    world.start_mut(3).address = address;
    world.start_mut(3).name = name.to_owned();
    // It is alone for a while, and must wait for its cofounder.
    world.boot(3);
    world.run(10 * SECOND);
    assert_eq!(world.at(3).cluster(), None);
    world.boot(4);
    world.run_until(10 * SECOND, |world| {
        reaches(world, 3, 4) && world.at(4).cluster().is_some()
    });
    world
}

#[test]
fn a_new_cluster_at_the_address_of_a_member_that_left_stays_separate() {
    // The new node may even have the name of the old one.
    for name in ["n3", "n2"] {
        let mut world = new_cluster_at_an_old_address(name);
        world.run(10 * SECOND);
        let (old, new) = (world.at(0).cluster().unwrap(), world.at(3).cluster().unwrap());
        assert_ne!(old, new);
        assert_eq!((world.at(1).cluster(), world.at(4).cluster()), (Some(old), Some(new)));
        assert_eq!(world.at(3).members().len(), 2);
        let said = world.problems.len();
        world.run(60 * SECOND);
        assert_eq!(
            world.problems.len(),
            said,
            "each refusal is reported once: {:?}",
            world.problems
        );
    }
}

#[test]
fn a_node_that_is_restored_at_another_address_is_reached_there() {
    let mut world = World::founders(12, 3);
    world.run_until(3 * SECOND, World::is_settled);
    let backup = world.disk(0);
    for _ in 0..3 {
        world.kill(0);
        world.boot(0);
        world.run_until(10 * SECOND, World::is_settled);
    }
    world.kill(0);
    world.run(20 * SECOND);
    *world.disk_mut(0) = backup;
    world.start_mut(0).address = "elsewhere:7".to_owned();
    world.boot(0);
    world.run_until(10 * SECOND, |world| reaches(world, 1, 0) && reaches(world, 0, 1));
}

/// n0 and n1 of an old cluster have lost their disks, and n2 still dials them. They expect three founders again.
fn founders_with_old_names(join: Vec<usize>) -> World {
    let mut world = World::founders(15, 3);
    world.run_until(3 * SECOND, World::is_settled);
    let web = world.add(start(3, join.clone(), Some(3)));
    for node in 0..2 {
        world.kill(node);
        world.wipe(node);
        world.start_mut(node).join = join.clone();
    }
    world.run(SECOND);
    [0, 1, web].into_iter().for_each(|node| world.boot(node));
    world.run(20 * SECOND);
    world
}

#[test]
fn founders_of_a_new_cluster_do_not_return_to_the_old_one() {
    let world = founders_with_old_names(vec![0, 1, 3]);
    let [old, new] = [2, 0].map(|node| world.at(node).cluster());
    assert!(old.is_some() && new.is_some() && old != new);
    assert_eq!((world.at(1).cluster(), world.at(3).cluster()), (new, new));
}

#[test]
fn founders_that_lost_their_disks_return_to_the_cluster_of_their_join_list() {
    let world = founders_with_old_names(vec![0, 1, 2]);
    assert!(world.is_settled());
}

#[test]
fn an_address_that_leads_to_the_wrong_node_for_a_while_harms_nobody() {
    let mut world = World::founders(12, 3);
    world.run_until(3 * SECOND, World::is_settled);
    let address = world.start_mut(2).address.clone();
    world.astray.insert(address, 1);
    world.kill(2);
    world.run(SECOND);
    world.boot(2);
    world.run(20 * SECOND);
    assert!(!reaches(&world, 0, 2) && reaches(&world, 0, 1));
    assert_eq!(
        world.at(0).problem(world.id(2)).as_deref(),
        Some(
            "n2 reaches n0, but n0 cannot connect to n2 at 127.0.0.1:7102, the address that n2 advertises: n1 answers there"
        )
    );
    assert_eq!(
        world.at(2).problem(world.id(0)).as_deref(),
        Some(
            "n0 accepts connections, but sends nothing: it hangs, or it cannot connect to n2 at 127.0.0.1:7102, the address that n2 \
             advertises"
        )
    );
    world.astray.clear();
    world.run_until(5 * SECOND, World::is_settled);
    assert_eq!(world.at(0).problem(world.id(2)), None);
}

#[test]
fn members_can_swap_their_addresses() {
    let mut world = World::founders(13, 3);
    world.run_until(3 * SECOND, World::is_settled);
    let addresses = [0, 1].map(|node| world.start_mut(node).address.clone());
    (0..2).for_each(|node| world.kill(node));
    for (node, address) in [1, 0].into_iter().zip(addresses) {
        world.start_mut(node).address = address;
        world.boot(node);
    }
    world.run_until(10 * SECOND, World::is_settled);
}

/// Each address now belongs to another member, and no join list helps.
#[test]
fn members_find_each_other_after_all_addresses_have_moved_on() {
    let mut world = World::founders(14, 4);
    world.run_until(3 * SECOND, World::is_settled);
    // They store what they know.
    world.run(SECOND);
    let addresses: Vec<String> = (0..4).map(|node| world.start_mut(node).address.clone()).collect();
    (0..4).for_each(|node| world.kill(node));
    for node in 0..4 {
        world.start_mut(node).address = addresses[(node + 1) % 4].clone();
        world.start_mut(node).join.clear();
        world.boot(node);
    }
    world.run_until(15 * SECOND, World::is_settled);
}

fn settings(name: &str, join: &[&str], expect: Option<usize>) -> Settings {
    Settings {
        machine: None,
        watches: 4,
        me: record(name, &format!("{name}:1"), 1 << 20),
        join: join.iter().map(|&address| address.to_owned()).collect(),
        bootstrap_expect: expect,
        cluster: None,
        heartbeat: HEARTBEAT,
        replicas: 3,
        partitions: Partitions::default(),
    }
}

/// A member of a cluster with `others`, which all have a place in the ring.
fn member(others: &[&str]) -> Membership {
    let known = Known {
        cluster: ClusterId([1; 16]),
        key: Secret::new([2; 32]),
        members: others
            .iter()
            .map(|name| record(name, &format!("{name}:1"), 1))
            .collect(),
    };
    let mut member = Membership::new(settings("n1", &[], None), Some(known), Secret::new([1; 32]), None);
    member.set_ring(others.iter().map(|name| NodeId::of(&parse(name))).collect());
    member
}

fn parse(name: &str) -> NodeName {
    NodeName::parse(name).unwrap()
}

fn contact(name: &str) -> Contact {
    Contact {
        address: format!("{name}:1"),
        node: Some(parse(name)),
    }
}

fn call_of_member(to: Option<Addressee>) -> Hello {
    let call = member(&["n2"]).call(Instant::ZERO, &contact("n2")).unwrap();
    Hello { to, ..call }
}

#[test]
fn a_node_without_a_cluster_enters_one_only_if_it_looks_for_it_or_has_a_place_there() {
    let to = |is_in_ring| {
        Some(Addressee {
            name: parse("n2"),
            is_in_ring,
        })
    };
    let new = |join: &[&str], expect| Membership::new(settings("n2", join, expect), None, Secret::new([3; 32]), None);
    let not_sought = |result| matches!(result, Err(HelloError::NotSought { .. }));
    for (join, expect) in [(&["n3:1"][..], Some(2)), (&["n3:1"], None), (&[], Some(2))] {
        let node = new(join, expect);
        // A call to an address of `--join` names nobody.
        assert!(
            not_sought(node.check_call(&call_of_member(None))),
            "{join:?} {expect:?}"
        );
        assert!(not_sought(node.check_call(&call_of_member(to(false)))));
        let founds_another = expect.is_some() && !join.is_empty();
        assert_eq!(not_sought(node.check_call(&call_of_member(to(true)))), founds_another);
    }
    assert_eq!(
        new(&[], None).check_call(&call_of_member(None)),
        Ok(()),
        "it waits for anybody"
    );

    let mut node = new(&["n1:1"], None);
    let mut out = Vec::new();
    node.on_connection_up(Instant::ZERO, &call_of_member(None), &mut out);
    assert_eq!(
        node.check_call(&call_of_member(None)),
        Ok(()),
        "it has found the cluster itself"
    );
}

#[test]
fn a_call_for_another_node_is_not_judged_any_further() {
    let node = member(&["n2", "n3"]);
    let call = call_of_member(Some(Addressee {
        name: parse("n3"),
        is_in_ring: true,
    }));
    assert_eq!(
        node.check_call(&call),
        Err(HelloError::ForAnother { sought: parse("n3") })
    );
}

#[test]
fn only_an_answer_tells_a_node_about_itself() {
    let mut node = member(&["n2"]);
    let mut hello = Membership::new(settings("n2", &[], None), None, Secret::new([3; 32]), None)
        .answer(Instant::ZERO, &call_of_member(None));
    hello.seen = Some(9 << 20);
    let outlived = |out: &[Action]| out.iter().any(|action| matches!(action, Action::Outlived { .. }));
    let mut out = Vec::new();
    node.on_accepted(Instant::ZERO, &hello, &mut out);
    assert!(!outlived(&out), "{out:?}");
    node.on_connection_up(Instant::ZERO, &hello, &mut out);
    assert!(outlived(&out));
    let call = node.call(Instant::ZERO, &contact("n2")).unwrap();
    assert_eq!((call.seen, call.witnessed), (None, None));
}

/// Where another process with the name of n1 may run.
fn duplicate() -> Contact {
    Contact {
        address: "new:1".to_owned(),
        node: Some(parse("n1")),
    }
}

#[test]
fn a_node_believes_only_the_process_that_has_replaced_it() {
    let answer = |incarnation| Hello {
        record: record("n1", "new:1", incarnation),
        ..call_of_member(None)
    };
    for (answer, is_replaced) in [(None, false), (Some(answer(1)), false), (Some(answer(9 << 20)), true)] {
        let (mut node, mut out) = (member(&["n2"]), Vec::new());
        node.on_duplicate_name(Instant::ZERO, "new:1", &mut out);
        assert!(out.contains(&Action::Connect { contact: duplicate() }));
        assert!(node.call(Instant::ZERO, &duplicate()).is_some() && node.doubt().is_some());
        node.on_unreached(Instant::ZERO, &duplicate(), "", answer.as_ref(), &mut out);
        assert_eq!(node.replaced_by().is_some(), is_replaced);
    }
}

/// The node had run at another address, with a clock that was ahead.
#[test]
fn a_later_incarnation_that_does_not_run_was_the_nodes_own() {
    let (mut node, mut out) = (member(&["n2"]), Vec::new());
    let gossip = Gossip {
        clock: Instant::ZERO,
        incarnation: 1,
        cluster: node.cluster(),
        hears_you: true,
        pace: Pace::Regular,
        advertised: Default::default(),
        members_fingerprint: 0,
        members: Some(vec![record("n1", "new:1", 9 << 20)]),
        formation: None,
    };
    let outlived = Action::Outlived { seen: 9 << 20 };
    node.on_gossip(Instant::ZERO, NodeId::of(&parse("n2")), gossip, &mut out);
    assert!(!out.contains(&outlived));
    node.on_unreached(Instant::ZERO, &duplicate(), "Connection refused", None, &mut out);
    assert!(out.contains(&outlived) && node.replaced_by().is_none());
}

/// The old process is frozen, so its connection stays up.
#[test]
fn a_peer_is_dialled_at_its_new_address_while_the_old_one_is_connected() {
    let (mut node, mut out) = (member(&["n2"]), Vec::new());
    let at = |address, incarnation| Hello {
        record: record("n2", address, incarnation),
        cluster: member(&[]).cluster(),
        ..call_of_member(None)
    };
    node.on_connection_up(Instant::ZERO, &at("n2:1", 2 << 20), &mut out);
    let mut now = Instant::ZERO;
    while now < Instant::ZERO + 20 * SECOND {
        node.on_deadline(now, &mut out);
        now = now + HEARTBEAT;
    }
    node.on_accepted(now, &at("new:1", 3 << 20), &mut out);
    let contact = Contact {
        address: "new:1".to_owned(),
        ..contact("n2")
    };
    assert!(out.contains(&Action::Connect { contact }), "{out:?}");
}

#[test]
fn members_that_left_are_not_dialled_for_ever() {
    let (mut node, mut out) = (member(&["n2", "n3"]), Vec::new());
    node.set_ring([parse("n1"), parse("n2")].iter().map(NodeId::of).collect());
    let mut now = Instant::ZERO;
    let wants = |node: &Membership, now, name| node.call(now, &contact(name)).is_some();
    while now < Instant::ZERO + 601 * SECOND {
        node.on_deadline(now, &mut out);
        now = now + HEARTBEAT;
    }
    assert!(wants(&node, now, "n2"), "it has a place in the ring");
    assert!(!wants(&node, now, "n3"));
    out.clear();
    let returned = Hello {
        record: record("n3", "n3:1", 2 << 20),
        ..call_of_member(None)
    };
    node.on_accepted(now, &returned, &mut out);
    let dials = Action::Connect { contact: contact("n3") };
    assert!(out.contains(&dials) && wants(&node, now, "n3"), "{out:?}");
    node.set_ring([parse("n3")].iter().map(NodeId::of).collect());
    assert!(wants(&node, now + 601 * SECOND, "n3"));
}
