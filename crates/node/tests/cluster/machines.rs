//! Several nodes share a machine, and the loss of one machine loses nothing.

use annulus_api as api;
use annulus_coordinator::{Failure, Options};
use annulus_node::Settings;
use annulus_ring::{MachineName, NodeId, Ring};

use crate::explanations::{kinds, overview};
use crate::lost_nodes::lose;
use crate::ring_changes::{add, begin, change, latest, read_all, remove, write_all};
use crate::testbed::{SECOND, World, id, sloppy};

/// n1 and n2 are on m1, n3 and n4 on m2, and so on.
fn in_pairs(settings: &mut Settings) {
    let number: usize = settings.name.as_str()[1..].parse().unwrap();
    settings.machine = MachineName::parse(&format!("m{}", number.div_ceil(2))).ok();
}

fn join(world: &mut World, name: &str, machine: &str, adjust: impl FnOnce(&mut Settings)) {
    let node = world.add(name, |settings| {
        settings.join = vec!["n1:7".to_owned()];
        settings.machine = MachineName::parse(machine).ok();
        adjust(settings);
    });
    world.start(node);
    world.advance(2 * SECOND);
}

fn ring(world: &World) -> &Ring {
    world.node(world.any_running().unwrap()).topology().unwrap().ring()
}

fn assert_apart(world: &World) {
    let ring = ring(world);
    assert!(ring.has_machines());
    assert!((0..ring.partitions().count()).all(|partition| !ring.share_a_machine(ring.owners(partition))));
}

fn set_machine(node: &str, machine: &str) -> (String, api::MemberSettings) {
    let settings = api::MemberSettings {
        machine: Some(machine.to_owned()),
        ..api::MemberSettings::default()
    };
    (node.to_owned(), settings)
}

fn refusal(world: &mut World, spec: &api::RingChange) -> String {
    match begin(world, spec) {
        Err(Failure::Invalid { detail, .. } | Failure::NotReady { reason: detail }) => detail,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_lost_machine_loses_no_write() {
    let mut world = World::with(8, in_pairs);
    assert_apart(&world);
    write_all(&mut world, id("n1"), "v");
    for node in ["n7", "n8"] {
        world.kill(id(node));
    }
    world.advance(15 * SECOND);
    change(&mut world, &lose(&["machine:m4"]));
    assert_eq!(ring(&world).members().len(), 6);
    assert_apart(&world);
    read_all(&mut world, "v");
}

#[test]
fn the_overview_names_a_machine_whose_nodes_are_all_down() {
    let mut world = World::with(8, in_pairs);
    for (node, expected) in [("n7", "node-down n7"), ("n8", "machine-down n7,n8")] {
        world.kill(id(node));
        world.advance(60 * SECOND);
        assert_eq!(kinds(&overview(&mut world, "n1")), [expected]);
    }
}

#[test]
fn advice_names_a_machine_as_commands_take_it() {
    let mut world = World::with(8, in_pairs);
    assert!(refusal(&mut world, &remove(&["m4"])).contains("machine:m4"));
    world.kill(id("n7"));
    world.kill(id("n8"));
    world.advance(15 * SECOND);
    begin(&mut world, &remove(&["machine:m4"])).unwrap();
    world.advance(15 * SECOND);
    let waiting = latest(&mut world).waiting_for;
    let why = &waiting.iter().find(|waiting| waiting.node == "n7").unwrap().why;
    assert!(why.contains("--lost machine:m4"), "{why}");
}

#[test]
fn two_nodes_of_one_machine_are_no_quorum() {
    let mut world = World::with(6, in_pairs);
    let others: Vec<NodeId> = world.nodes().split_off(2);
    others.into_iter().for_each(|node| world.kill(node));
    for node in ["n1", "n2"] {
        let failure = world.put(id(node), "k", "v", None, Options::default()).unwrap_err();
        assert!(matches!(failure, Failure::QuorumUnreachable { .. }), "{failure:?}");
    }
}

#[test]
fn a_coordinator_beside_an_owner_is_no_second_copy() {
    let mut world = World::with(6, in_pairs);
    world.join("entry");
    world.advance(2 * SECOND);
    let owner = world
        .preference("k")
        .0
        .into_iter()
        .find(|owner| [id("n1"), id("n2")].contains(owner));
    ["n3", "n4", "n5", "n6"]
        .into_iter()
        .for_each(|node| world.kill(id(node)));
    world.cut(id("entry"), owner.unwrap());
    let failure = world.put(id("entry"), "k", "v", None, Options::default()).unwrap_err();
    assert!(matches!(failure, Failure::QuorumUnreachable { .. }), "{failure:?}");
}

#[test]
fn a_plan_warns_of_a_machine_with_most_nodes_and_of_wrong_names() {
    let mut world = World::with(4, |settings| {
        let is_large = ["n1", "n2"].contains(&settings.name.as_str());
        settings.machine = MachineName::parse("large").ok().filter(|_| is_large);
    });
    world.kill(id("n2"));
    world.settings(id("n2")).machine = MachineName::parse("big").ok();
    world.start(id("n2"));
    join(&mut world, "x", "large", |_| {});
    join(&mut world, "y", "Large", |_| {});
    let warnings = begin(&mut world, &add(&["x", "y"])).unwrap().warnings;
    assert!(
        warnings[0].starts_with("machine large has half of the nodes"),
        "{warnings:?}"
    );
    assert!(warnings[1].starts_with("machines Large and large"), "{warnings:?}");
    assert!(warnings[2].starts_with("node n2 runs on machine big"), "{warnings:?}");
}

#[test]
fn a_node_stands_in_for_an_owner_on_its_own_machine() {
    let mut world = World::with(6, in_pairs);
    let (owners, _) = world.preference("k");
    owners[1..].iter().for_each(|&owner| world.kill(owner));
    let written = world.put(owners[0], "k", "v", None, sloppy()).unwrap();
    assert!(written.fallbacks > 0, "{written:?}");
}

#[test]
fn machines_are_added_replaced_and_removed_by_name() {
    let mut world = World::with(6, in_pairs);
    write_all(&mut world, id("n1"), "v");
    for (name, machine) in [("a1", "a"), ("a2", "a"), ("b1", "b"), ("b2", "b"), ("c1", "c")] {
        join(&mut world, name, machine, |_| {});
    }
    change(&mut world, &add(&["machine:a"]));
    assert_eq!(ring(&world).members().len(), 8);

    let replace = |old: &str, new: &str| api::RingChange {
        replace: [(format!("machine:{old}"), format!("machine:{new}"))].into(),
        ..api::RingChange::default()
    };
    assert!(refusal(&mut world, &replace("m3", "c")).contains("different numbers of nodes, 2 and 1"));
    assert!(refusal(&mut world, &add(&["machine:a"])).contains("every node of machine a is in the ring"));
    assert!(refusal(&mut world, &remove(&["machine:b"])).contains("no node of machine b is in the ring"));
    assert!(refusal(&mut world, &remove(&["machine:x"])).contains("no node of this cluster is on machine x"));
    assert_eq!(change(&mut world, &replace("m3", "b")).moves.copies, 64 * 3 / 4);

    assert_eq!(change(&mut world, &remove(&["machine:m2"])).warnings, [""; 0]);
    assert_apart(&world);
    let plan = change(&mut world, &remove(&["machine:a"]));
    assert!(plan.warnings[0].contains("fewer machines than copies"), "{plan:?}");
    read_all(&mut world, "v");
}

#[test]
fn a_cluster_with_data_gets_machines_and_gives_them_up() {
    let mut world = World::formed(6);
    write_all(&mut world, id("n1"), "v");
    let name_all = |machine: fn(usize) -> String| api::RingChange {
        set: (1..=6).map(|at| set_machine(&format!("n{at}"), &machine(at))).collect(),
        ..api::RingChange::default()
    };
    change(&mut world, &name_all(|at| format!("m{}", at % 3)));
    assert_apart(&world);
    assert_eq!(change(&mut world, &name_all(|_| String::new())).moves.copies, 0);
    assert!(!ring(&world).has_machines());
    read_all(&mut world, "v");
}

#[test]
fn a_node_that_was_alone_on_its_machine_is_kept_apart_from_a_new_one() {
    for is_restarted in [true, false] {
        let mut world = World::formed(3);
        if is_restarted {
            world.kill(id("n3"));
            world.settings(id("n3")).machine = MachineName::parse("m").ok();
            world.start(id("n3"));
        }
        let further = if is_restarted { "x" } else { "n3-2" };
        join(&mut world, further, "m", |settings| settings.peer = "n3:9".to_owned());
        assert_eq!(
            refusal(&mut world, &add(&["m"])),
            "m is a machine, not a node; write machine:m"
        );
        let plan = change(&mut world, &add(&["machine:m"]));
        assert!(plan.warnings[0].starts_with("n3 runs on machine m"), "{plan:?}");
        assert_eq!([id("n3"), id(further)].map(|node| ring(&world).load(node)), [32, 32]);

        change(&mut world, &remove(&["n3"]));
        change(&mut world, &add(&["n3"]));
        assert_eq!(ring(&world).load(id("n3")), 32);
        assert_apart(&world);
    }
}

#[test]
fn a_machine_that_is_lost_while_it_gets_a_second_node_is_lost_with_both() {
    let mut world = World::formed(4);
    join(&mut world, "n4-2", "m", |settings| settings.peer = "n4:9".to_owned());
    world.kill(id("n3"));
    world.advance(15 * SECOND);
    let warnings = begin(&mut world, &add(&["machine:m"])).unwrap().warnings;
    assert!(
        warnings.last().unwrap().contains("until n3 can be reached"),
        "{warnings:?}"
    );
    for node in ["n4", "n4-2"] {
        world.kill(id(node));
    }
    world.start(id("n3"));
    world.advance(20 * SECOND);
    change(&mut world, &lose(&["machine:m"]));
    assert_eq!(ring(&world).members().len(), 3);
}

#[test]
fn a_node_gives_up_its_machine_once_its_further_node_has_stopped() {
    let mut world = World::formed(4);
    join(&mut world, "n4-2", "m", |settings| settings.peer = "n4:9".to_owned());
    change(&mut world, &add(&["machine:m"]));
    change(&mut world, &remove(&["n4-2"]));
    let spec = api::RingChange {
        set: [set_machine("n4", "")].into(),
        ..api::RingChange::default()
    };
    let warnings = change(&mut world, &spec).warnings;
    assert!(warnings[0].starts_with("node n4 runs on machine m"), "{warnings:?}");
    world.kill(id("n4-2"));
    world.advance(60 * SECOND);
    assert_eq!(kinds(&overview(&mut world, "n1")), [""; 0]);
}

#[test]
fn a_move_to_a_region_with_one_machine_warns() {
    let mut world = World::with(6, |settings| {
        in_pairs(settings);
        let is_far = ["n5", "n6"].contains(&settings.name.as_str());
        settings.region = if is_far { "us" } else { "eu" }.to_owned();
    });
    let spec = api::RingChange {
        regions: [("b".to_owned(), [("us".to_owned(), 2)].into())].into(),
        ..api::RingChange::default()
    };
    let warnings = begin(&mut world, &spec).unwrap().warnings;
    assert!(warnings[0].contains("fewer machines than copies"), "{warnings:?}");
    assert!(kinds(&overview(&mut world, "n1")).contains(&"machine-risk".to_owned()));
}

#[test]
fn a_machine_cannot_be_in_two_zones() {
    let mut world = World::with(6, in_pairs);
    join(&mut world, "x", "m1", |settings| settings.zone = "other".to_owned());
    assert!(refusal(&mut world, &add(&["x"])).starts_with("n1 and x are both on machine m1"));
}
