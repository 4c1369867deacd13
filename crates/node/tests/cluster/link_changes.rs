//! Changes of a link do not undo each other. No source answers here; the simulator tests what links bring.

use std::time::Duration;

use annulus_causality::Keep;
use annulus_coordinator::{
    Answer, Covers, Failure, LinkName, LinkRequest, LinkSpec, LinkTask, LinkView, Outcome, Request, SourceCredentials,
};

use crate::regions::{HERE, THERE, two_regions};
use crate::ring_changes::join;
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

fn repair(keep: Keep) -> Request {
    ask(|name| LinkRequest::Order(name, LinkTask::Repair(keep)))
}

fn standby() -> World {
    let mut world = World::formed(3);
    world
        .ask(id("n1"), put(Covers::Cluster, "http://a", Some(true)))
        .unwrap();
    world
}

/// `deaf` does not learn how `other` changes a link, not even from the third node.
fn keep_apart(world: &mut World, deaf: &str, other: &str) {
    world.cut(id(deaf), id(other));
    world.watch.deaf.push((id(deaf), "Links"));
    world.advance(Duration::from_millis(2345));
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
    cut_off(&mut world, &HERE, &THERE);
    assert_eq!(remove(&mut world), (false, THERE.join(" ")));
    assert_eq!(remove(&mut world), (true, THERE.join(" ")));

    let mut world = two_regions();
    cut_off(&mut world, &HERE, &THERE);
    world.ask(id(THERE[0]), add()).unwrap();
    assert_eq!(remove(&mut world), (true, THERE.join(" ")));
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
fn a_removal_beats_a_later_order_whose_node_has_not_heard_of_it() {
    let mut world = standby();
    keep_apart(&mut world, "n3", "n1");
    world.ask(id("n1"), ask(LinkRequest::Remove)).unwrap();
    world.advance(SECOND);
    world.ask(id("n3"), verify()).unwrap();
    world.watch.deaf.clear();
    world.advance(5 * SECOND);
    assert_eq!(views(&mut world), [None, None, None]);
    world.ask(id("n3"), put(Covers::Cluster, "http://a", None)).unwrap();
    world.advance(5 * SECOND);
    assert!(views(&mut world).iter().all(Option::is_some));
}

#[test]
fn a_link_that_was_added_again_beats_a_later_order_for_the_former_one() {
    let mut world = standby();
    keep_apart(&mut world, "n3", "n1");
    world.ask(id("n1"), ask(LinkRequest::Remove)).unwrap();
    world.ask(id("n1"), put(Covers::Cluster, "http://b", None)).unwrap();
    world.advance(SECOND);
    world.ask(id("n3"), verify()).unwrap();
    world.watch.deaf.clear();
    world.advance(5 * SECOND);
    assert_eq!(views(&mut world).map(|view| view.unwrap().from), [["http://b"]; 3]);
}

#[test]
fn a_node_that_has_missed_a_new_standby_does_not_replace_it() {
    let mut world = World::formed(3);
    keep_apart(&mut world, "n3", "n1");
    world
        .ask(id("n1"), put(Covers::Cluster, "http://a", Some(true)))
        .unwrap();
    world.watch.deaf.clear();
    world.ask(id("n3"), put(Covers::Cluster, "http://b", None)).unwrap();
    world.advance(5 * SECOND);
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

/// The repair would drop all writes since the promotion.
#[test]
fn a_promotion_beats_a_later_repair_whose_node_has_not_heard_of_it() {
    let mut world = standby();
    keep_apart(&mut world, "n3", "n1");
    world.ask(id("n1"), ask(LinkRequest::Promote)).unwrap();
    world.advance(SECOND);
    for request in [put(Covers::Cluster, "http://a", Some(true)), repair(Keep::Source)] {
        world.ask(id("n3"), request).unwrap();
    }
    world.watch.deaf.clear();
    world.advance(5 * SECOND);
    let links = views(&mut world).map(Option::unwrap);
    assert_eq!(links.map(|link| (link.is_standby, link.task)), [(false, None); 3]);
}

#[test]
fn a_change_that_has_waited_for_a_silent_node_does_not_undo_a_later_one() {
    let mut world = World::formed(5);
    world
        .ask(id("n1"), put(Covers::Cluster, "http://a", Some(true)))
        .unwrap();
    world.watch.deaf.push((id("n2"), "DeclareLink"));
    keep_apart(&mut world, "n3", "n1");
    world.send(id("n3"), put(Covers::Cluster, "http://b", None));
    world.advance(SECOND);
    world.watch.deaf.retain(|(node, _)| *node != id("n2"));
    world.ask(id("n1"), put(Covers::Cluster, "http://c", None)).unwrap();
    world.advance(15 * SECOND);
    world.watch.deaf.clear();
    world.advance(5 * SECOND);
    assert_eq!(views(&mut world).map(|view| view.unwrap().from), [["http://c"]; 3]);
}

/// `link switch` would take the missing drain for a finished one.
#[test]
fn an_order_beats_earlier_addresses_that_its_node_has_not_heard_of() {
    let mut world = standby();
    keep_apart(&mut world, "n3", "n1");
    world.ask(id("n1"), put(Covers::Cluster, "http://a", None)).unwrap();
    world.advance(SECOND);
    world.ask(id("n3"), verify()).unwrap();
    world.watch.deaf.clear();
    world.advance(5 * SECOND);
    assert_eq!(
        views(&mut world).map(|view| view.unwrap().task),
        [Some(LinkTask::Verify); 3]
    );
}

#[test]
fn an_order_whose_node_has_missed_the_end_of_a_drill_does_not_promote_the_standby_again() {
    let mut world = standby();
    world.ask(id("n1"), ask(LinkRequest::Promote)).unwrap();
    keep_apart(&mut world, "n3", "n1");
    world
        .ask(id("n1"), put(Covers::Cluster, "http://a", Some(true)))
        .unwrap();
    world.advance(SECOND);
    world.ask(id("n3"), verify()).unwrap();
    world.watch.deaf.clear();
    world.advance(5 * SECOND);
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

/// Records of the same millisecond have the same version.
#[test]
fn a_link_runs_as_the_record_that_has_won_says() {
    let (bucket, source_bucket) = (bucket(), bucket());
    for covers in [Covers::Cluster, Covers::Bucket { bucket, source_bucket }] {
        let mut world = World::formed(3);
        world.ask(id("n2"), put(covers.clone(), "http://a", None)).unwrap();
        keep_apart(&mut world, "n1", "n3");
        world.is_stepwise = true;
        world.send(id("n1"), put(covers.clone(), "http://loses", None));
        world.send(id("n3"), put(covers.clone(), "http://wins", None));
        world.is_stepwise = false;
        world.advance(3 * SECOND);
        // n1 runs the link.
        assert_eq!(world.watch.last_called[&id("n1")], "http://loses");
        world.watch.deaf.clear();
        world.advance(5 * SECOND);
        assert_eq!(views(&mut world).map(|view| view.unwrap().from), [["http://wins"]; 3]);
        assert_eq!(world.watch.last_called[&id("n1")], "http://wins", "{covers:?}");
    }
}

#[test]
fn a_node_that_has_missed_a_promotion_does_not_undo_it() {
    let mut world = standby();
    world.cut(id("n3"), id("n1"));
    world.cut(id("n3"), id("n2"));
    world.ask(id("n1"), ask(LinkRequest::Promote)).unwrap();
    let refused = world.ask(id("n3"), verify());
    let Err(Failure::QuorumUnreachable { outcome, .. }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!(outcome, Outcome::None);
    world.watch.lose.push("Links");
    world.heal();
    world.advance(3 * SECOND);
    world.watch.lose.clear();
    world.ask(id("n3"), verify()).unwrap();
    assert_eq!(views(&mut world).map(|view| view.unwrap().is_standby), [false; 3]);
}

#[test]
fn a_removal_beats_a_link_that_another_region_has_added_before_it() {
    let mut world = two_regions();
    cut_off(&mut world, &HERE, &THERE);
    let add = || put(Covers::Cluster, "http://a", None);
    for (node, request) in [("n1", add()), ("n2", add()), ("n1", ask(LinkRequest::Remove))] {
        world.ask(id(node), request).unwrap();
        world.advance(SECOND);
    }
    world.heal();
    world.advance(10 * SECOND);
    assert_eq!(views(&mut world), [None, None, None]);
}

/// The other region may have promoted the link, and taken writes.
#[test]
fn a_repair_that_drops_writes_is_refused_while_most_of_a_region_is_away() {
    for away in [&THERE[..], &THERE[..2]] {
        let mut world = two_regions();
        cut_off(&mut world, &[&HERE[..], &THERE[away.len()..]].concat(), away);
        world
            .ask(id("n1"), put(Covers::Cluster, "http://a", Some(true)))
            .unwrap();
        let refused = world.ask(id("n1"), repair(Keep::Source));
        assert!(
            matches!(&refused, Err(Failure::NotReady { reason }) if reason.contains("region there")),
            "{refused:?}"
        );
        assert_eq!(views(&mut world)[0].as_ref().unwrap().task, None);
        world.ask(id("n1"), verify()).unwrap();
        world.heal();
        world.advance(10 * SECOND);
        world.ask(id("n1"), repair(Keep::Source)).unwrap();
    }
}
