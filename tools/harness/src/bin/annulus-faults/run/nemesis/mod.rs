//! The kinds of faults.
//!
//! A [`Nemesis`] is a kind of fault, and draws single faults from a seed. Striking and healing a fault can be repeated, and faults can overlap
//! in any order.

mod clock;
mod disk_full;
mod garble;
mod moves;
mod partition;
mod reset;
mod ring;
mod signals;
mod slow;
mod wipe;

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use crate::cluster::{netns, shim, space};
use crate::error::Error;
use crate::run::network::dialler;
use crate::run::world::World;

/// The ring keeps at least this many members, because each key has this many copies.
pub(crate) const LEAST_MEMBERS: usize = 3;

/// A kind of fault.
pub(crate) struct Nemesis {
    /// The name on the command line and in reports.
    pub(crate) name: &'static str,
    /// A description in one line.
    pub(crate) about: &'static str,
    /// What must be set up for it.
    pub(crate) needs: Needs,
    /// Draws one fault for a cluster with this many nodes. The result depends only on the random numbers.
    pub(crate) draw: fn(&mut StdRng, usize) -> Box<dyn Fault>,
}

/// A single fault.
pub(crate) trait Fault: Send {
    /// The affected nodes and other details, for the log.
    fn detail(&self) -> String;
    fn strike(&mut self, world: &mut World) -> Result<(), Error>;
    fn heal(&mut self, world: &mut World) -> Result<(), Error>;
    /// How long the fault lasts, given the duration drawn by the schedule.
    fn lasts(&self, drawn: Duration) -> Duration {
        drawn
    }
}

/// What has to be set up before the nodes start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Nothing. Signals are enough.
    Signals,
    /// A proxy between the nodes, or network namespaces.
    Cuts,
    /// A proxy between the nodes.
    Proxy,
    /// A separate file system for each node.
    SmallDisks,
    /// A library that the nodes preload.
    ClockShim,
}

impl Needs {
    /// A description for `list`.
    pub(crate) fn text(self) -> &'static str {
        match self {
            Needs::Signals => "nothing",
            Needs::Cuts => "/proc, to identify connections to the proxy; or root or user namespaces",
            Needs::Proxy => "/proc, to identify connections to the proxy",
            Needs::SmallDisks => "root or user namespaces, to mount a tmpfs for each node",
            Needs::ClockShim => "a C compiler (cc), and a dynamically linked annulus binary",
        }
    }

    /// Checks that this machine provides it.
    pub(crate) fn check(self) -> Result<(), String> {
        match self {
            Needs::Signals => Ok(()),
            Needs::Cuts => dialler::check().or_else(|_| netns::check()),
            Needs::Proxy => dialler::check(),
            Needs::SmallDisks => space::enter(false).map(drop),
            Needs::ClockShim => shim::check(),
        }
    }
}

pub(crate) static ALL: [&Nemesis; 12] = [
    &signals::KILL,
    &signals::RESTART,
    &signals::PAUSE,
    &partition::NEMESIS,
    &slow::NEMESIS,
    &reset::NEMESIS,
    &garble::NEMESIS,
    &disk_full::NEMESIS,
    &clock::NEMESIS,
    &wipe::NEMESIS,
    &ring::NEMESIS,
    &moves::NEMESIS,
];

pub(crate) fn find(name: &str) -> Option<&'static Nemesis> {
    ALL.into_iter().find(|nemesis| nemesis.name == name)
}

/// Chooses the nodes that a fault affects: usually one, so that every key keeps a majority of its owners. Sometimes half of the
/// nodes, a majority or all of them.
fn targets(rng: &mut StdRng, nodes: usize) -> Vec<usize> {
    let count = match rng.random_range(0..10) {
        0..7 => 1,
        7 => nodes / 2,
        8 => nodes / 2 + 1,
        _ => nodes,
    };
    some(rng, nodes, count)
}

/// Chooses `count` different nodes, sorted by index.
fn some(rng: &mut StdRng, nodes: usize, count: usize) -> Vec<usize> {
    let mut all: Vec<usize> = (0..nodes).collect();
    all.shuffle(rng);
    all.truncate(count.clamp(1, nodes));
    all.sort_unstable();
    all
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    #[test]
    fn every_kind_is_found_by_its_name() {
        for nemesis in ALL {
            assert!(find(nemesis.name).is_some_and(|found| std::ptr::eq(found, nemesis)));
        }
        assert!(find("flood").is_none());
    }

    #[test]
    fn targets_are_distinct_and_never_empty() {
        let mut rng = StdRng::seed_from_u64(1);
        for nodes in 1..=9 {
            for _ in 0..100 {
                let targets = targets(&mut rng, nodes);
                assert!(!targets.is_empty() && targets.iter().all(|&target| target < nodes));
                assert!(targets.is_sorted_by(|one, next| one < next));
            }
        }
    }
}
