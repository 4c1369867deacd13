//! Measures planning and look-ups: `cargo run --release -p annulus-ring --example planner`.
#![allow(
    clippy::disallowed_methods,
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a measurement for developers"
)]

use std::hint::black_box;
use std::time::Instant;

use annulus_ring::{Capacity, Member, NodeName, Partitions, Placement, Position, Ring, movement, plan};

const LOOK_UPS: u64 = 20_000_000;

fn members(count: usize) -> Vec<Member> {
    let member = |index: usize| Member {
        name: NodeName::parse(&format!("n{index:04}")).expect("a short name"),
        region: "r".to_owned(),
        zone: "z".to_owned(),
        machine: None,
        capacity: Capacity::default(),
    };
    (0..count).map(member).collect()
}

/// The largest number of copies at one node, divided by the average.
fn imbalance(ring: &Ring) -> f64 {
    let loads: Vec<usize> = ring.members().iter().map(|member| ring.load(member.id())).collect();
    let most = loads.iter().max().copied().unwrap_or(0);
    most as f64 * loads.len() as f64 / loads.iter().sum::<usize>() as f64
}

fn main() {
    println!("nodes  partitions  first plan  one node more  copies moved  least possible  max/mean");
    for (nodes, partitions) in [(4, 1024), (100, 1024), (100, 16384), (1000, 65536)] {
        let partitions = Partitions::new(partitions).expect("a power of two");
        let start = Instant::now();
        let first = plan(None, members(nodes), partitions, 3).expect("a valid ring");
        let planned = start.elapsed();
        let start = Instant::now();
        let next = plan(Some(&first), members(nodes + 1), partitions, 3).expect("a valid ring");
        let replanned = start.elapsed();
        println!(
            "{nodes:>5}  {:>10}  {planned:>10.1?}  {replanned:>13.1?}  {:>12}  {:>14}  {:>8.4}",
            partitions.count(),
            movement(&first, &next),
            next.partitions().count() as usize * 3 / (nodes + 1),
            imbalance(&next),
        );
        let start = Instant::now();
        let mut position = 1_u64;
        for _ in 0..LOOK_UPS {
            position = position.wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(1);
            black_box(next.preference_list(next.partitions().at(Placement::anywhere(3), Position(position))));
        }
        let each = start.elapsed().as_secs_f64() * 1e9 / LOOK_UPS as f64;
        println!("       look-up: {each:.1} ns");
    }
}
