//! Nodes remember their load and what they have seen, and send nothing for it until a client asks.

use annulus_api as api;
use annulus_coordinator::{Answer, BucketSpec, Consistency, Failure, HistoryView, Load, Request};
use annulus_node::{Input, Measures};

use crate::testbed::{SECOND, World, bucket, id};

/// Lets time pass, and measures each second like the runtime. Each node has ten requests a second.
fn run(world: &mut World, seconds: u32) {
    for _ in 0..seconds {
        world.advance(SECOND);
        let total = Load {
            window: world.now(),
            requests: world.now().as_millis() as u64 / 100,
            ..Load::default()
        };
        for node in world.nodes() {
            let measures = Measures {
                total: total.clone(),
                ..Measures::default()
            };
            if world.is_running(node) {
                world.input(node, Input::Measured(Box::new(measures)));
            }
        }
    }
}

fn history(world: &mut World, node: Option<&str>) -> Result<HistoryView, Failure> {
    match world.ask(id("n1"), Request::History(node.map(str::to_owned)))? {
        Answer::History(view) => Ok(view),
        other => panic!("{other:?}"),
    }
}

/// The oldest first.
fn events(world: &mut World) -> Vec<String> {
    let Ok(Answer::Events(view)) = world.ask(id("n1"), Request::Events) else {
        panic!("no events")
    };
    let events = view.events.iter().rev();
    let lines = events.map(|event| format!("{} {}", event.kind, event.nodes.join(",")));
    lines.map(|line| line.trim().to_owned()).collect()
}

#[test]
fn the_history_adds_up_the_nodes_and_names_those_that_are_missing() {
    let mut world = World::formed(4);
    world.kill(id("n4"));
    run(&mut world, 60);
    assert_eq!(world.watch.sent.get("Inspect"), None);
    let last_rate = |view: &HistoryView| view.samples.last().unwrap().load.requests_per_second;
    let all = history(&mut world, None).unwrap();
    assert_eq!((last_rate(&all), all.missing), (30.0, vec!["n4".to_owned()]));
    assert_eq!(last_rate(&history(&mut world, Some("n2")).unwrap()), 10.0);
    world.pause(id("n2"));
    assert_eq!(history(&mut world, None).unwrap().missing, ["n2", "n4"]);
    assert!(matches!(history(&mut world, Some("n9")), Err(Failure::Invalid { .. })));
}

#[test]
fn failures_elections_and_changes_become_events() {
    let mut world = World::with(3, |settings| settings.strong_groups = 8);
    let strong = BucketSpec {
        consistency: Some(Consistency::Strong),
        ..BucketSpec::default()
    };
    world
        .ask(id("n1"), crate::testbed::declaring(bucket(), strong))
        .unwrap();
    run(&mut world, 15);
    let mut known = events(&mut world).len();
    let mut news = |world: &mut World| {
        run(world, 30);
        let all = events(world);
        all[std::mem::replace(&mut known, all.len())..].to_vec()
    };
    let has = |news: &[String], start: &str| news.iter().any(|line| line.starts_with(start));
    assert_eq!(news(&mut world), [""; 0]);

    world.kill(id("n3"));
    let seen = news(&mut world);
    assert!(has(&seen, "node-down n3") && has(&seen, "election"), "{seen:?}");
    world.start(id("n3"));
    assert_eq!(news(&mut world)[0], "node-up n3");

    world.join("n4");
    assert_eq!(news(&mut world), ["node-up n4"]);
    let change = api::RingChange {
        add: vec!["n4".to_owned()],
        ..api::RingChange::default()
    };
    world.ask(id("n1"), Request::ChangeRing(change)).unwrap();
    let seen = [news(&mut world), news(&mut world)].concat();
    let expected = ["ring-change-begun", "node-added n4", "ring-change-finished"];
    assert!(expected.iter().all(|start| has(&seen, start)), "{seen:?}");

    world.free_space(id("n2"), 0);
    assert!(has(&news(&mut world), "disk-full n2"));
}

#[test]
fn the_list_of_events_is_bounded() {
    let mut world = World::formed(1);
    for round in 0..600 {
        world.free_space(id("n1"), (round % 2) << 40);
        run(&mut world, 1);
    }
    assert_eq!(events(&mut world).len(), 500);
}
