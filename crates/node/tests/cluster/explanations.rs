//! Explanations of keys, of requests and of the cluster say what has really happened.

use std::sync::Arc;
use std::time::Duration;

use annulus_api as api;
use annulus_coordinator::{
    Answer, ConsumerName, ConsumerSpec, CopyState, Explanation, Level, Operation, Options, Reply, Request, Timeline,
    VersionState,
};
use annulus_ring::{Key, NodeId};

use crate::testbed::{World, bucket, id, on_key, put, sloppy};

const SECOND: Duration = Duration::from_secs(1);

fn explain(world: &mut World, node: NodeId) -> Explanation {
    match world.ask(node, Request::ExplainKey(bucket(), Key::parse("k").unwrap())) {
        Ok(Answer::Explanation(explanation)) => *explanation,
        other => panic!("{other:?}"),
    }
}

fn states(explanation: &Explanation) -> Vec<(CopyState, usize)> {
    explanation
        .owners
        .iter()
        .map(|owner| (owner.state, owner.missing))
        .collect()
}

fn name(world: &mut World, node: NodeId) -> String {
    world.settings(node).name.to_string()
}

/// Three owners with the same value of "k". The next write reaches only its coordinator.
fn about_to_miss_a_write() -> (World, Vec<NodeId>) {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "old", None, Options::default()).unwrap();
    world.watch.lose.extend(["Write"; 2]);
    (world, owners)
}

fn alone() -> Options {
    Options {
        w: Some(Level::One),
        ..Options::default()
    }
}

#[test]
fn owners_that_missed_a_write_are_behind_and_stay_so() {
    let (mut world, owners) = about_to_miss_a_write();
    world.put(owners[0], "k", "newer", None, alone()).unwrap();
    for asked in [owners[1], owners[0]] {
        let explanation = explain(&mut world, asked);
        let behind = (CopyState::Behind, 1);
        assert_eq!(states(&explanation), [(CopyState::Current, 0), behind, behind]);
        let version = |owner: usize| &explanation.owners[owner].versions[0];
        assert_eq!((version(0).bytes, version(0).state), (5, VersionState::Live));
        assert_eq!((version(1).bytes, version(1).state), (3, VersionState::Replaced));
        assert_eq!(
            (explanation.siblings, &version(0).written_by),
            (1, &name(&mut world, owners[0]))
        );
        assert!(
            explanation.summary.contains("is behind: it lacks a write from"),
            "{}",
            explanation.summary
        );
    }
    world.advance(5 * SECOND);
    assert!(
        explain(&mut world, owners[2])
            .summary
            .ends_with("All 3 owners are current.")
    );
}

#[test]
fn owners_that_missed_a_delete_are_behind() {
    let (mut world, owners) = about_to_miss_a_write();
    world.delete(owners[0], "k", alone()).unwrap();
    let explanation = explain(&mut world, owners[1]);
    assert_eq!(
        (states(&explanation)[1], explanation.siblings),
        ((CopyState::Behind, 1), 0)
    );
    assert!(
        explanation.summary.starts_with("The key was deleted."),
        "{}",
        explanation.summary
    );
}

#[test]
fn siblings_name_their_writers() {
    let mut world = World::formed(3);
    let token = world.get(id("n1"), "k", Options::default()).unwrap().token;
    for node in ["n1", "n2"] {
        world
            .put(id(node), "k", node, Some(&token), Options::default())
            .unwrap();
    }
    let Explanation { siblings, summary, .. } = explain(&mut world, id("n3"));
    assert_eq!(siblings, 2);
    assert!(
        ["2 siblings", "through n1", "through n2"]
            .iter()
            .all(|said| summary.contains(said)),
        "{summary}"
    );
}

#[test]
fn a_value_does_not_expire_while_an_equal_one_stays() {
    let mut world = World::formed(3);
    let token = world.get(id("n1"), "k", Options::default()).unwrap().token;
    for (ttl, expires) in [(Some(60 * SECOND), true), (None, false)] {
        world
            .put(
                id("n1"),
                "k",
                "v",
                Some(&token),
                Options {
                    ttl,
                    ..Options::default()
                },
            )
            .unwrap();
        assert_eq!(explain(&mut world, id("n1")).summary.contains("It expires in"), expires);
    }
}

#[test]
fn hints_alone_do_not_tell_the_value() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    owners.iter().for_each(|owner| world.kill(*owner));
    world.advance(10 * SECOND);
    world.put(fallbacks[0], "k", "v", None, sloppy()).unwrap();
    let Explanation { hints, summary, .. } = explain(&mut world, fallbacks[0]);
    assert!(
        !hints.is_empty() && summary.contains("the value is not known"),
        "{summary}"
    );
}

#[test]
fn a_hint_is_found_wherever_it_waits() {
    let mut world = World::formed(5);
    let (owners, fallbacks) = world.preference("k");
    world.kill(owners[2]);
    world.advance(10 * SECOND);
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    let explanation = explain(&mut world, fallbacks[1]);
    assert_eq!(states(&explanation)[2], (CopyState::Unreachable, 0));
    let hints: Vec<_> = explanation
        .hints
        .iter()
        .map(|hint| (id(&hint.at), id(&hint.owner)))
        .collect();
    assert_eq!(hints, [(fallbacks[0], owners[2])]);
}

#[test]
fn an_owner_that_hangs_or_recovers_does_not_fail_the_explanation() {
    let mut world = World::formed(3);
    let (owners, _) = world.preference("k");
    world.put(owners[0], "k", "v", None, Options::default()).unwrap();
    world.damage(owners[1], "k");
    world.pause(owners[2]);
    let began = world.now();
    let found = states(&explain(&mut world, owners[0]));
    assert_eq!(
        found,
        [CopyState::Current, CopyState::Recovering, CopyState::Unreachable].map(|state| (state, 0))
    );
    assert!(world.now() - began < 2 * SECOND);
}

fn explained(reply: Reply) -> (Timeline, Reply) {
    match reply {
        Ok(Answer::Explained(both)) => *both,
        other => panic!("{other:?}"),
    }
}

/// The steps, in which the owners of "k" are called A, B and C.
fn steps(world: &mut World, owners: &[NodeId], timeline: &Timeline) -> Vec<String> {
    let shown = timeline
        .steps
        .iter()
        .map(|step| format!("{}{}: {}", " ".repeat(step.depth.into()), step.name, step.detail));
    let names: Vec<String> = owners.iter().map(|owner| name(world, *owner)).collect();
    let renamed = |line| {
        names
            .iter()
            .zip(["A", "B", "C"])
            .fold(line, |line: String, (name, letter)| line.replace(name, letter))
    };
    shown.map(renamed).collect()
}

#[test]
fn a_forwarded_write_has_the_steps_of_its_coordinator() {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    world.pause(owners[2]);
    let request = Request::Explained(Box::new(put("b", "k", "v", None, Options::default())));
    let (timeline, reply) = explained(world.ask(fallbacks[0], request));
    reply.unwrap();
    let expected = [
        "forward: A",
        " write: ",
        "  sync: done",
        "  B: stored",
        "  C: no answer yet",
    ];
    assert_eq!(steps(&mut world, &owners, &timeline), expected);
    assert!(world.nodes().iter().all(|node| world.node(*node).usage().traced == 0));
}

#[test]
fn a_failover_shows_who_did_not_answer() {
    let mut world = World::formed(4);
    let (owners, fallbacks) = world.preference("k");
    world.pause(owners[0]);
    let request = Request::Explained(Box::new(put("b", "k", "v", None, Options::default())));
    let (timeline, _) = explained(world.ask(fallbacks[0], request));
    let expected = ["forward: A: no result yet", "forward: B", " write: "];
    assert_eq!(steps(&mut world, &owners, &timeline)[..3], expected);
    assert!(timeline.steps[1].start > timeline.steps[0].start);
}

#[test]
fn a_slow_request_is_explained_without_asking_and_a_fast_one_is_not() {
    let mut world = World::with(4, |settings| settings.slow_request = Some(SECOND / 10));
    let (owners, fallbacks) = world.preference("k");
    world.put(fallbacks[0], "k", "v", None, Options::default()).unwrap();
    world.pause(owners[2]);
    let all = Options {
        w: Some(Level::All),
        timeout: Some(SECOND),
        ..Options::default()
    };
    let client = world.send(owners[0], put("b", "k", "w", None, all));
    world.advance(SECOND / 5);
    world.resume(owners[2]);
    world.settle();
    let (timeline, reply) = explained(world.reply(client).unwrap());
    reply.unwrap();
    let expected = ["write: ", " sync: done", " B: stored", " C: stored"];
    assert_eq!(steps(&mut world, &owners, &timeline), expected);
    let millis: Vec<u32> = timeline.steps.iter().map(|step| step.took.0 / 1000).collect();
    assert!(millis[2] < 100 && millis[3] >= 200, "{millis:?}");
}

#[test]
fn ten_slow_requests_are_explained_each_second() {
    let mut world = World::with(3, |settings| settings.slow_request = Some(SECOND / 10));
    let (owners, _) = world.preference("k");
    world.pause(owners[2]);
    let all = Options {
        w: Some(Level::All),
        timeout: Some(SECOND / 5),
        ..Options::default()
    };
    let clients: Vec<u64> = (0..30)
        .map(|_| world.send(owners[0], put("b", "k", "w", None, all)))
        .collect();
    world.advance(SECOND / 2);
    let replies = clients.into_iter().map(|client| world.reply(client).unwrap());
    assert_eq!(
        replies
            .filter(|reply| matches!(reply, Ok(Answer::Explained(_))))
            .count(),
        10
    );
}

#[test]
fn a_recording_has_neither_keys_nor_values() {
    let mut world = World::formed(3);
    world
        .put(id("n1"), "secret-key", "secret-value", None, Options::default())
        .unwrap();
    world
        .ask(id("n1"), on_key("b", "secret-key", Operation::Get, Options::default()))
        .unwrap();
    let text = format!("{:?}", world.node(id("n1")).recording());
    assert!(
        text.contains("\"put\"") && text.contains("\"get\"") && !text.contains("secret"),
        "{text}"
    );
}

pub(crate) fn overview(world: &mut World, node: &str) -> Arc<api::Overview> {
    match world.ask(id(node), Request::Overview) {
        Ok(Answer::Overview(overview)) => overview,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn kinds(overview: &api::Overview) -> Vec<String> {
    let kinds = overview
        .attention
        .iter()
        .map(|item| format!("{} {}", item.kind, item.nodes.join(",")));
    kinds.map(|kind| kind.trim().to_owned()).collect()
}

#[test]
fn nothing_is_sent_until_somebody_asks_and_those_who_ask_together_share_one_survey() {
    let mut world = World::formed(3);
    world.advance(10 * SECOND);
    assert_eq!(world.watch.sent.get("Inspect"), None);
    let clients: Vec<u64> = (0..50).map(|_| world.send(id("n1"), Request::Overview)).collect();
    world.settle();
    assert!(clients.into_iter().all(|client| world.reply(client).unwrap().is_ok()));
    let overview = overview(&mut world, "n1");
    assert_eq!((world.watch.sent["Inspect"], kinds(&overview)), (2, Vec::new()));
    assert!(overview.nodes.iter().all(|node| node.report.is_some()));
}

#[test]
fn the_overview_names_a_node_that_hangs_and_then_is_down() {
    let mut world = World::formed(3);
    world.pause(id("n2"));
    assert_eq!(kinds(&overview(&mut world, "n1")), ["node-slow n2"]);
    world.advance(30 * SECOND);
    assert_eq!(kinds(&overview(&mut world, "n1")), ["node-down n2"]);
}

#[test]
fn the_overview_names_full_disks_and_nodes_that_do_not_reach_each_other() {
    let mut world = World::formed(4);
    world.cut(id("n2"), id("n3"));
    world.free_space(id("n4"), 0);
    world.advance(30 * SECOND);
    assert_eq!(
        kinds(&overview(&mut world, "n1")),
        ["disk-full n4", "nodes-apart n2", "nodes-apart n3"]
    );
}

#[test]
fn many_nodes_that_are_down_take_few_lines() {
    let mut world = World::formed(9);
    (4..=9).for_each(|number| world.kill(id(&format!("n{number}"))));
    world.advance(30 * SECOND);
    let found = kinds(&overview(&mut world, "n1"));
    assert_eq!(
        found[..5],
        [
            "node-down n4",
            "node-down n5",
            "node-down n6",
            "node-down n7,n8,n9",
            "no-quorum"
        ]
    );
}

#[test]
fn a_backup_needs_attention_while_it_makes_no_points() {
    let mut world = World::formed(3);
    let renew = |world: &mut World| {
        let name = ConsumerName::parse("annulus-backup-1").unwrap();
        let spec = ConsumerSpec {
            bucket: bucket(),
            prefix: None,
            part: None,
            token: None,
        };
        world.ask(id("n1"), Request::PutConsumer(name, spec)).unwrap();
    };
    let is_stopped_after = |world: &mut World, seconds: u32| {
        world.advance(seconds * SECOND);
        kinds(&overview(world, "n2")).contains(&"backup-stopped".to_owned())
    };
    renew(&mut world);
    assert!(!is_stopped_after(&mut world, 30));
    assert!(is_stopped_after(&mut world, 40));
    renew(&mut world);
    assert!(!is_stopped_after(&mut world, 10));
}

#[test]
fn the_overview_says_that_versions_differ() {
    let mut world = World::with(3, |settings| {
        if settings.name.as_str() == "n3" {
            settings.version = "other".to_owned();
        }
    });
    let kinds = kinds(&overview(&mut world, "n1"));
    assert!(
        matches!(&kinds[..], [kind] if kind.starts_with("versions-differ")),
        "{kinds:?}"
    );
}
