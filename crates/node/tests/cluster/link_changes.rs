//! Changes of a link do not undo each other. No source answers here; the simulator tests what links bring.

use std::time::Duration;

use annulus_causality::Origin;
use annulus_coordinator::{
    Answer, Covers, Failure, LinkName, LinkRequest, LinkSpec, LinkTask, LinkView, Outcome, Request, SourceCredentials,
};
use annulus_coordinator::{FollowRequest, Follower, HeldKeys, Reply};

use crate::regions::{HERE, THERE, two_regions};
use crate::ring_changes::join;
use crate::testbed::DECISIONS;
use crate::testbed::{SECOND, World, bucket, id};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

fn ask(request: impl FnOnce(LinkName) -> LinkRequest) -> Request {
    Request::Links(Box::new(request(LinkName::parse("east").unwrap())))
}

fn put(covers: Covers, from: &str, is_standby: Option<bool>) -> Request {
    let spec = LinkSpec {
        from: vec![from.to_owned()],
        covers,
        accounts: None,
        trusts_imports: None,
        is_standby,
        credentials: SourceCredentials::default(),
    };
    ask(|name| LinkRequest::Put(name, spec))
}

fn verify() -> Request {
    ask(|name| LinkRequest::Order(name, LinkTask::Verify))
}

fn standby() -> World {
    let mut world = World::formed(3);
    world
        .ask(id("n1"), put(Covers::Cluster, "http://a", Some(true)))
        .unwrap();
    world
}

/// A node misses the `first` requests, and then gets the `last` one. Returns the reply to that.
fn ask_a_node_that_is_behind<const N: usize>(world: &mut World, first: [Request; N], last: Request) -> Reply {
    let (leader, behind) = (world.leader(), world.follower());
    world.watch.deaf.push((behind, DECISIONS));
    first
        .into_iter()
        .for_each(|request| _ = world.ask(leader, request).unwrap());
    let client = world.send(behind, last);
    world.advance(SECOND / 2);
    world.watch.deaf.clear();
    world.advance(5 * SECOND);
    world.reply(client).unwrap()
}

/// The nodes of `one` and `other` cannot reach each other, and know that.
fn cut_off(world: &mut World, one: &[&str], other: &[&str]) {
    for (one, other) in one.iter().flat_map(|one| other.iter().map(move |other| (one, other))) {
        world.cut(id(one), id(other));
    }
    world.advance(5 * SECOND);
}

/// The link as each node shows it.
fn views(world: &mut World) -> [Option<LinkView>; 3] {
    NODES.map(|node| match world.ask(id(node), ask(LinkRequest::Get)) {
        Ok(Answer::Link(view)) => Some(*view),
        Err(Failure::NoSuchLink { .. }) => None,
        other => panic!("{other:?}"),
    })
}

/// Sends each request to another node of a standby, and checks the link afterwards. They begin up to a few syncs apart, so that they meet in
/// each of their steps, and each one gets the node that wins a tie. Only the first one must find the link.
fn race(requests: &[Request], check: impl Fn(Option<LinkView>) -> bool) {
    for (step, first_node) in (0..8).flat_map(|step| [(step, 0), (step, 1), (step, 2)]) {
        let pause = Duration::from_micros(500) * step;
        let mut world = standby();
        world.sync_time = Duration::from_millis(1);
        world.is_stepwise = true;
        let mut clients = Vec::new();
        for (request, node) in requests.iter().zip(NODES.iter().cycle().skip(first_node)) {
            clients.push(world.send(id(node), request.clone()));
            if !pause.is_zero() {
                world.advance(pause);
            }
        }
        world.is_stepwise = false;
        world.advance(SECOND);
        for (place, client) in clients.into_iter().enumerate() {
            let reply = world.reply(client).unwrap();
            let is_too_late = place > 0 && matches!(reply, Err(Failure::NoSuchLink { .. }));
            assert!(reply.is_ok() || is_too_late, "{pause:?}, {first_node}: {reply:?}");
        }
        for view in views(&mut world) {
            assert!(check(view.clone()), "{pause:?}, {first_node}: {view:?}");
        }
    }
}

/// The link would bring the deletes with which an operator then empties the old primary.
#[test]
fn an_order_at_the_same_time_does_not_bring_back_a_removed_link() {
    race(&[ask(LinkRequest::Remove), verify(), verify()], |link| link.is_none());
}

#[test]
fn a_removal_names_the_nodes_that_may_still_run_the_link() {
    let remove = |world: &mut World| match world.ask(id(HERE[0]), ask(LinkRequest::Remove)) {
        Ok(Answer::Unlinked { was_gone, unreached }) => (was_gone, unreached.join(" ")),
        other => panic!("{other:?}"),
    };
    let add = || put(Covers::Cluster, "http://a", Some(true));
    let mut world = two_regions();
    world.ask(id(HERE[0]), add()).unwrap();
    assert_eq!(remove(&mut world), (false, String::new()));
    assert_eq!(remove(&mut world), (true, String::new()));
    world.ask(id(HERE[0]), add()).unwrap();
    cut_off(&mut world, &[&HERE[..], &THERE[2..]].concat(), &THERE[..2]);
    assert_eq!(remove(&mut world), (false, THERE[..2].join(" ")));
    assert_eq!(remove(&mut world), (true, THERE[..2].join(" ")));
}

#[test]
fn a_removal_without_a_record_does_not_name_running_nodes_outside_the_ring() {
    let mut world = World::formed(3);
    join(&mut world, &["n4"]);
    match world.ask(id("n1"), ask(LinkRequest::Remove)) {
        Ok(Answer::Unlinked { was_gone, unreached }) => assert!(was_gone && unreached.is_empty(), "{unreached:?}"),
        other => panic!("{other:?}"),
    }
}

#[test]
fn an_order_does_not_revive_a_removed_link() {
    let mut world = standby();
    ask_a_node_that_is_behind(&mut world, [ask(LinkRequest::Remove)], verify()).unwrap_err();
    assert_eq!(views(&mut world), [None, None, None]);
    world.ask(id("n3"), put(Covers::Cluster, "http://a", None)).unwrap();
    assert!(views(&mut world).iter().all(Option::is_some));
}

#[test]
fn an_order_keeps_the_addresses_that_its_node_had_missed() {
    let mut world = standby();
    let again = [ask(LinkRequest::Remove), put(Covers::Cluster, "http://b", Some(true))];
    ask_a_node_that_is_behind(&mut world, again, verify()).unwrap();
    let links = views(&mut world).map(Option::unwrap);
    assert!(
        links
            .iter()
            .all(|link| link.from == ["http://b"] && link.task == Some(LinkTask::Verify))
    );
}

#[test]
fn a_node_that_has_missed_a_new_standby_does_not_replace_it() {
    let mut world = World::formed(3);
    let standby = put(Covers::Cluster, "http://a", Some(true));
    ask_a_node_that_is_behind(&mut world, [standby], put(Covers::Cluster, "http://b", None)).unwrap();
    assert_eq!(views(&mut world).map(|view| view.unwrap().is_standby), [true; 3]);
}

#[test]
fn of_two_that_add_a_link_at_the_same_time_one_makes_it_a_standby() {
    for nodes in [["n1", "n2"], ["n2", "n1"]] {
        let mut world = World::formed(3);
        world.is_stepwise = true;
        for (node, is_standby) in nodes.into_iter().zip([Some(true), None]) {
            world.send(id(node), put(Covers::Cluster, "http://a", is_standby));
        }
        world.is_stepwise = false;
        world.advance(SECOND);
        assert_eq!(views(&mut world).map(|view| view.unwrap().is_standby), [true; 3]);
    }
}

#[test]
fn an_order_whose_node_has_missed_the_end_of_a_drill_does_not_promote_the_standby_again() {
    let mut world = standby();
    world.ask(id("n1"), ask(LinkRequest::Promote)).unwrap();
    ask_a_node_that_is_behind(&mut world, [put(Covers::Cluster, "http://a", Some(true))], verify()).unwrap();
    assert_eq!(views(&mut world).map(|view| view.unwrap().is_standby), [true; 3]);
}

#[test]
fn changes_at_the_same_time_all_take_effect() {
    let requests = [
        ask(LinkRequest::Promote),
        verify(),
        put(Covers::Cluster, "http://b", None),
    ];
    race(&requests, |link| {
        link.is_some_and(|link| !link.is_standby && link.from == ["http://b"])
    });
}

/// Its command would take the missing task for a finished one.
#[test]
fn an_order_outlasts_new_addresses_at_the_same_time() {
    let requests = [verify(), put(Covers::Cluster, "http://b", None)];
    race(&requests, |link| {
        link.is_some_and(|link| link.task == Some(LinkTask::Verify))
    });
}

#[test]
fn a_node_that_has_missed_a_promotion_does_not_undo_it() {
    let mut world = standby();
    world.cut(id("n3"), id("n1"));
    world.cut(id("n3"), id("n2"));
    world.ask(id("n1"), ask(LinkRequest::Promote)).unwrap();
    let refused = world.ask(id("n3"), verify());
    let Err(Failure::NoLeader { outcome, .. }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(outcome, Outcome::None);
    world.watch.deaf.push((id("n3"), DECISIONS));
    world.heal();
    world.advance(3 * SECOND);
    world.watch.deaf.clear();
    world.ask(id("n3"), verify()).unwrap();
    assert_eq!(views(&mut world).map(|view| view.unwrap().is_standby), [false; 3]);
}

/// A new link waits while its source says that.
#[test]
fn a_dark_region_does_not_make_a_source_unsure_of_its_links() {
    for dark in NODES {
        let mut world = World::with(3, |settings| settings.region = settings.name.as_str().to_owned());
        world.kill(id(dark));
        world.advance(10 * SECOND);
        let request = FollowRequest {
            bucket: bucket(),
            receiver: Origin(1),
            since: None,
            held: HeldKeys::default(),
            limit: 1,
            wait: Duration::ZERO,
            follower: Follower::default(),
        };
        for node in NODES.into_iter().filter(|node| *node != dark) {
            match world.ask(id(node), Request::Follow(Box::new(request.clone()))) {
                Ok(Answer::Followed(followed)) => assert!(!followed.facts.may_lack_links),
                other => panic!("{other:?}"),
            }
        }
    }
}
