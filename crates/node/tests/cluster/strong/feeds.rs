//! Change feeds of strong buckets.

use std::sync::Arc;

use annulus_coordinator::{ChangesPage, ChangesRequest, Event, Since};

use super::*;

fn page(world: &mut World, node: NodeId, since: Since, limit: usize) -> Result<Arc<ChangesPage>, Failure> {
    match world.ask(
        node,
        Request::Changes(ChangesRequest {
            limit,
            prefix: key("").into(),
            ..crate::feeds::request(since)
        }),
    )? {
        Answer::Changes(page) => Ok(page),
        other => panic!("{other:?}"),
    }
}

fn revisions(page: &ChangesPage) -> Vec<u64> {
    let revision = |event: &Event| match event {
        Event::Key(event) => event.revision,
        _ => None,
    };
    page.events.iter().filter_map(revision).collect()
}

#[test]
fn token_inside_a_batch_is_not_whole() {
    let (mut world, node) = (World::strong(3), id("n1"));
    let start = page(&mut world, node, Since::Now, 2).unwrap();
    let lines = vec![
        put(&key("a"), "1"),
        put(&key("b"), "1"),
        line(&key("c"), Action::Delete),
    ];
    let revision = world.run_request(id("n2"), request(lines)).unwrap().revision.unwrap();
    let first = page(&mut world, node, Since::Token(start.token.clone()), 2).unwrap();
    assert_eq!((revisions(&first), first.is_whole), (vec![revision; 2], false));
    let second = page(&mut world, node, Since::Token(first.token.clone()), 2).unwrap();
    assert_eq!((revisions(&second), second.is_whole), (vec![revision], true));
}

#[test]
fn revisions_do_not_fall_when_another_source_takes_over() {
    let mut world = World::strong(3);
    let (leader, others) = world.roles();
    let start = page(&mut world, leader, Since::Now, 10).unwrap();
    world.write(leader, put(&key("a"), "1")).unwrap();
    world.advance(SECOND / 10);
    world.watch.deaf = vec![(others[0], "Groups")];
    let latest = world.write(leader, put(&key("a"), "2")).unwrap();
    let seen = page(&mut world, leader, Since::Token(start.token.clone()), 10).unwrap();
    assert_eq!(revisions(&seen), [latest]);
    world.kill(leader);
    world.watch.deaf.clear();
    let again = page(&mut world, others[0], Since::Token(seen.token.clone()), 10).unwrap();
    assert!(
        revisions(&again).iter().all(|revision| *revision == latest),
        "{again:?}"
    );
}

/// etcd-io/etcd #3866.
#[test]
fn node_without_a_majority_does_not_say_that_nothing_has_happened() {
    let (mut world, node) = (World::strong(3), id("n1"));
    let start = page(&mut world, node, Since::Now, 10).unwrap();
    let request = ChangesRequest {
        wait: 10 * SECOND,
        prefix: key("").into(),
        ..crate::feeds::request(Since::Token(start.token.clone()))
    };
    let client = world.send(node, Request::Changes(request));
    world.advance(SECOND);
    world.isolate(node);
    world.advance(10 * SECOND);
    assert!(matches!(
        world.reply(client),
        Some(Err(Failure::FeedUnavailable { .. }))
    ));
}
