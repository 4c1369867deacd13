//! How far a region says that the other one is behind.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use annulus_coordinator::{Answer, RegionView, Request};
use annulus_storage::Engine;
use annulus_storage::engine::Space;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::regions::{HERE, THERE, two_regions};
use crate::testbed::{MINUTE, SECOND, World, id, sloppy};

fn regions(world: &mut World, node: &str) -> Vec<RegionView> {
    match world.ask(id(node), Request::Regions) {
        Ok(Answer::Regions(regions)) => regions,
        other => panic!("{other:?}"),
    }
}

fn cut_regions(world: &mut World) {
    for here in HERE {
        THERE.into_iter().for_each(|there| world.cut(id(here), id(there)));
    }
}

#[test]
fn each_node_says_how_far_the_other_region_is_behind() {
    let mut world = two_regions();
    let write = |world: &mut World, number: usize| {
        let (node, key) = (HERE[number % 3], format!("key/{number}"));
        world.put(id(node), &key, &"x".repeat(1000), None, sloppy()).unwrap();
    };
    (0..50).for_each(|number| write(&mut world, number));
    world.advance(5 * SECOND);
    for node in HERE.iter().chain(&THERE) {
        let view = |name: &str, nodes: [&str; 3]| RegionView {
            name: name.to_owned(),
            nodes: nodes.map(str::to_owned).to_vec(),
            away_since_ms: None,
            behind: Duration::ZERO,
            behind_bytes: 0,
            round_trip: Some(Duration::ZERO),
        };
        assert_eq!(
            regions(&mut world, node),
            [view("here", HERE), view("there", THERE)],
            "{node}"
        );
    }

    cut_regions(&mut world);
    world.advance(10 * SECOND);
    let began = world.now();
    (50..150).for_each(|number| write(&mut world, number));
    for minutes in 0..3 {
        world.advance(MINUTE);
        for node in HERE {
            let views = regions(&mut world, node);
            let away = &views[1];
            assert!(away.away_since_ms.is_some(), "{views:?}");
            let age = world.now() - began;
            assert!(away.behind.abs_diff(age) < SECOND, "{views:?} after {age:?}");
            assert!(
                (100_000..105_000).contains(&away.behind_bytes),
                "{views:?} after {minutes} minutes"
            );
        }
        let views = regions(&mut world, "n2");
        assert!(
            views[0].away_since_ms.is_some() && views[0].behind_bytes == 0,
            "{views:?}"
        );
    }
    world.heal();
    world.advance(10 * SECOND);
    let views = regions(&mut world, "n1");
    assert_eq!(
        (views[1].behind, views[1].behind_bytes, views[1].away_since_ms),
        (Duration::ZERO, 0, None)
    );
}

/// The log on a node's disk says since when and how many writes are missing. Their size is then an estimate.
#[test]
fn restarted_nodes_know_how_far_a_region_is_behind() {
    let mut world = two_regions();
    let mut written = Written::default();
    cut_regions(&mut world);
    world.advance(10 * SECOND);
    let began = world.now();
    (0..100).for_each(|number| written.write(&mut world, HERE[number % 3], 1000));
    world.advance(MINUTE);
    for node in HERE {
        world.kill(id(node));
        world.advance(SECOND);
        world.start(id(node));
        world.advance(10 * SECOND);
    }
    for node in HERE {
        let there = regions(&mut world, node).remove(1);
        let age = world.now() - began;
        assert!(there.behind.abs_diff(age) < age / 20, "{there:?} after {age:?}");
        assert!((100_000..300_000).contains(&there.behind_bytes), "{there:?}");
    }
}

/// Keys that were written in one region, with the time and the size of each write.
#[derive(Default)]
struct Written(BTreeMap<String, (Duration, u64)>);

impl Written {
    fn write(&mut self, world: &mut World, node: &str, bytes: usize) {
        let key = format!("key/{}", self.0.len());
        world.put(id(node), &key, &"x".repeat(bytes), None, sloppy()).unwrap();
        // The bucket `b`, a zero byte, the key and the value.
        let size = (2 + key.len() + bytes) as u64;
        self.0.insert(key, (world.now(), size));
    }

    /// The size of all writes since then.
    fn since(&self, then: Duration) -> u64 {
        let new = self.0.values().filter(|(at, _)| *at >= then);
        new.map(|(_, bytes)| bytes).sum()
    }

    /// The age of the oldest write that no node of the other region has on its disk, and the size of all of them.
    fn missing(&self, world: &World) -> (Duration, u64) {
        let mut missing = self.0.clone();
        for node in THERE.map(id) {
            let visit = &mut |key: &[u8], _: &[u8]| {
                // Before the bucket, there are the placement and the position.
                let key = std::str::from_utf8(&key[11..]).unwrap();
                missing.remove(key);
                ControlFlow::Continue(())
            };
            world.engine(node).scan(Space::Object, &[], None, visit).unwrap();
        }
        let oldest = missing.values().map(|(at, _)| *at).min();
        let age = oldest.map_or(Duration::ZERO, |at| world.now() - at);
        (age, missing.values().map(|(_, bytes)| bytes).sum())
    }
}

/// Connections between the regions break and come back at random, while clients write. What each node reports is compared with what is really
/// missing on the disks of the other region, now or in the last seconds. While the region catches up, the size is an estimate. New writes may
/// count as missing until the nodes compare their clocks.
#[test]
fn figures_agree_with_what_is_missing() {
    const DELAY: Duration = Duration::from_millis(2500);
    const STEP: Duration = Duration::from_millis(100);
    for seed in 0..4 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut world = two_regions();
        let (mut written, mut past) = (Written::default(), Vec::new());
        let mut largest = 0;
        for step in 0..1200 {
            match rng.random_range(0..300) {
                0 => {
                    // Every owner here must learn what has arrived there. Otherwise some writes count as missing until the region is back.
                    world.heal();
                    world.advance(6 * SECOND);
                    cut_regions(&mut world);
                }
                // One connection at a time: some owner here must reach one there. Otherwise nobody here knows what arrives there through others.
                1..4 => {
                    world.heal();
                    world.advance(6 * SECOND);
                    world.cut(id(HERE[rng.random_range(0..3)]), id(THERE[rng.random_range(0..3)]));
                }
                4..7 => world.heal(),
                _ => {}
            }
            if rng.random_range(0..3) == 0 && step / 200 % 2 == 0 {
                written.write(&mut world, HERE[rng.random_range(0..3)], rng.random_range(0..2000));
            }
            past.push(written.missing(&world));
            world.advance(STEP);
            let recent = &past[past.len().saturating_sub(DELAY.div_duration_f64(STEP) as usize)..];
            let bytes = recent.iter().map(|(_, bytes)| *bytes);
            let (least, most) = (bytes.clone().min().unwrap(), bytes.max().unwrap());
            let most = most + written.since(world.now().saturating_sub(DELAY));
            let youngest = recent.iter().map(|(age, _)| *age).min().unwrap();
            let oldest = recent.iter().map(|(age, _)| *age).max().unwrap();
            for node in HERE {
                let there = regions(&mut world, node).remove(1);
                let context = format!(
                    "seed {seed}, step {step}: {node} says {there:?}; really {:?}",
                    past.last()
                );
                let (behind, bytes) = (there.behind, there.behind_bytes);
                assert!(
                    least <= bytes + least / 5 && bytes <= most + most / 5,
                    "{context}, {least} to {most} bytes"
                );
                assert!(
                    youngest <= behind + STEP && behind <= oldest + oldest / 20 + DELAY,
                    "{context}"
                );
                largest = largest.max(bytes);
            }
        }
        world.heal();
        world.advance(10 * SECOND);
        assert_eq!(written.missing(&world), (Duration::ZERO, 0));
        for node in HERE {
            let there = regions(&mut world, node).remove(1);
            assert_eq!(
                (there.behind, there.behind_bytes),
                (Duration::ZERO, 0),
                "seed {seed}: {node}"
            );
        }
        assert!(largest > 0, "seed {seed} never had a region that was behind");
    }
}
