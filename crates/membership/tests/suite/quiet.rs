//! Most pairs of nodes in a large cluster are quiet, and failures are still noticed in time.

use std::time::Duration;

use annulus_membership::Liveness;
use proptest::prelude::*;

use crate::world::{World, start};

const SECOND: Duration = Duration::from_secs(1);
const NODES: usize = 12;
/// The latest that a peer with regular heartbeats is suspected, with the delay of its last one and the steps of the simulation.
const IN_TIME: Duration = Duration::from_millis(1530);

fn idle(seed: u64, adjust: impl Fn(usize, &mut crate::world::Start)) -> World {
    let mut world = World::new(seed, (0..NODES).map(|i| start(i, vec![0], Some(NODES))).collect());
    for node in 0..NODES {
        world.start_mut(node).watches = 1;
        adjust(node, world.start_mut(node));
        world.boot(node);
    }
    world.run_until(10 * SECOND, World::is_settled);
    world.run(12 * SECOND + Duration::from_millis(seed % 2000));
    world.changes.clear();
    world
}

fn quiet_pair(world: &World) -> (usize, usize) {
    let mut pairs = (0..NODES).flat_map(|a| (0..a).map(move |b| (a, b)));
    pairs.find(|&(a, b)| world.at(a).is_quiet(world.id(b))).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(20) })]

    #[test]
    fn prop_any_split_is_noticed_by_all_in_time(seed: u64, sides in 1..(1u32 << NODES) - 1, is_one_way: bool) {
        let mut world = idle(seed, |_, _| {});
        prop_assert!((0..NODES).all(|node| world.at(node).quiet_peers() >= 3));
        let pairs = (0..NODES).flat_map(|from| (0..NODES).map(move |to| (from, to)));
        let side = |node: usize| sides >> node & 1;
        world.cut = pairs.filter(|&(from, to)| side(from) > side(to) || (!is_one_way && side(from) < side(to))).collect();
        let cut = world.cut.clone();
        let is_noticed = |world: &World| cut.iter().all(|&(from, to)| world.at(to).liveness(world.id(from)) != Liveness::Alive);
        world.run_until(IN_TIME, is_noticed);
        let is_cut = |by: usize, node| cut.iter().any(|&(from, to)| to == by && world.id(from) == node);
        prop_assert!(world.changes.iter().all(|&(by, node, to)| to == Liveness::Alive || is_cut(by, node)));
        world.cut.clear();
        world.run_until(2 * SECOND, World::is_settled);
    }

    #[test]
    fn prop_lost_and_reordered_messages_leave_nobody_waiting(seed: u64) {
        let mut world = idle(seed, |_, _| {});
        (world.loss, world.longest_delay) = (200, Duration::from_millis(700));
        world.run(15 * SECOND);
        (world.loss, world.longest_delay) = (0, Duration::from_millis(5));
        world.run(15 * SECOND);
        prop_assert!(world.is_settled() && (0..NODES).all(|node| world.at(node).quiet_peers() >= 3));
    }
}

#[test]
fn idle_nodes_suspect_nobody() {
    let mut world = idle(1, |_, _| {});
    world.run(60 * SECOND);
    assert_eq!(world.changes, []);
    let (a, b) = quiet_pair(&world);
    assert_eq!(world.at(a).silence(world.id(b), world.now), Duration::ZERO);
}

#[test]
fn the_others_become_quiet_again_while_a_node_hangs() {
    let mut world = idle(2, |_, _| {});
    world.pause(0, 60 * SECOND);
    let all_say = |world: &World, liveness| (1..NODES).all(|node| world.at(node).liveness(world.id(0)) == liveness);
    world.run_until(IN_TIME, |world| all_say(world, Liveness::Suspect));
    world.run_until(9 * SECOND, |world| all_say(world, Liveness::Down));
    world.run(10 * SECOND);
    assert!((1..NODES).all(|node| world.at(node).quiet_peers() >= 3));
    world.run_until(45 * SECOND, World::is_settled);
}

#[test]
fn a_broken_link_between_quiet_nodes_is_noticed_by_both_when_it_is_used_or_visited() {
    for (is_used, within) in [(true, IN_TIME), (false, 2 * SECOND * NODES as u32)] {
        let mut world = idle(3, |_, _| {});
        let (a, b) = quiet_pair(&world);
        world.cut.extend([(a, b), (b, a)]);
        if is_used {
            world.wake(a, b);
        }
        world.run_until(within, |world| {
            !world.at(a).is_reachable(world.id(b)) && !world.at(b).is_reachable(world.id(a))
        });
    }
}
