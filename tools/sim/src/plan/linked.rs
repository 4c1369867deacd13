//! Plans with several clusters: how they are linked, and what happens between them.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};

use super::{Plan, Scope};
use crate::faults;
use crate::queue::{MILLISECOND, Nanos, SECOND};

/// The faults that strike single clusters of such a plan. None of them loses a write: see [`Mishap`] for those.
const FAULTS: [&str; 17] = [
    "blackout",
    "bridge",
    "clock-jump",
    "clock-years",
    "crash",
    "disk-full",
    "halving",
    "isolate",
    "lost-answer",
    "moved-bucket",
    "one-way",
    "partition",
    "pause",
    "power-loss",
    "reset",
    "ring-change",
    "slow-disk",
];

/// One seed in so many has several clusters, unless the scope says otherwise.
const ONE_IN: u64 = 16;

/// How clusters are linked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Shape {
    /// Two clusters follow each other.
    Pair,
    /// Each of three follows both others.
    Mesh,
    /// Each of three follows the one before it.
    Cycle,
    /// Three standbys, each of the one before it.
    Chain,
    /// One follows two others.
    Hub,
    /// Two follow the first, and the last follows both.
    Diamond,
    /// A standby is promoted, and later its source follows it too.
    Switch,
    /// One standby. Both clusters lose data, and an operator gives commands in any order.
    Standby,
}

impl Shape {
    /// A seed draws from these. Most can go wrong with a standby, so it comes more often.
    const ALL: [Shape; 10] = [
        Shape::Pair,
        Shape::Mesh,
        Shape::Cycle,
        Shape::Chain,
        Shape::Hub,
        Shape::Diamond,
        Shape::Switch,
        Shape::Standby,
        Shape::Standby,
        Shape::Standby,
    ];

    /// The links at the end of a run, each as source and follower.
    pub(crate) fn links(self) -> &'static [(usize, usize)] {
        match self {
            Shape::Standby => &[(0, 1)],
            Shape::Pair | Shape::Switch => &[(0, 1), (1, 0)],
            Shape::Mesh => &[(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)],
            Shape::Cycle => &[(0, 1), (1, 2), (2, 0)],
            Shape::Chain => &[(0, 1), (1, 2), (2, 3)],
            Shape::Hub => &[(0, 2), (1, 2)],
            Shape::Diamond => &[(0, 1), (0, 2), (1, 3), (2, 3)],
        }
    }

    pub(crate) fn clusters(self) -> usize {
        self.links()
            .iter()
            .map(|(source, follower)| source.max(follower) + 1)
            .max()
            .unwrap_or(0)
    }

    /// Whether the writes of one cluster get to another, or to the same.
    pub(crate) fn reaches(self, from: usize, to: usize) -> bool {
        let mut reached = vec![from];
        while let Some((_, next)) = self
            .links()
            .iter()
            .find(|(source, next)| reached.contains(source) && !reached.contains(next))
        {
            reached.push(*next);
        }
        reached.contains(&to)
    }
}

/// The part of a plan that is about several clusters. Each planned call and fault happens in one of them.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PlannedLinks {
    pub(crate) shape: Shape,
    /// The longest time that a request or an answer takes between clusters.
    pub(crate) distance: Nanos,
    pub(crate) outages: Vec<Outage>,
    /// With [`Shape::Switch`]: when the standby is promoted, and when its source begins to follow it.
    pub(crate) switch: (Nanos, Nanos),
    #[serde(default)]
    pub(crate) mishaps: Vec<PlannedMishap>,
    /// Whether each link covers all buckets. Otherwise each bucket has its own.
    #[serde(default)]
    pub(crate) for_all: bool,
}

/// A [`Mishap`] with its time.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PlannedMishap {
    pub(crate) at: Nanos,
    pub(crate) lasts: Nanos,
    pub(crate) what: Mishap,
    /// Chooses the cluster, the node or the link.
    pub(crate) dice: u64,
}

/// A loss of data, or something that an operator does. Except for [`Mishap::Verify`], they happen only with [`Shape::Standby`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Mishap {
    /// A link is told to compare all keys.
    Verify,
    /// A link is told to bring all writes.
    Drain,
    /// The links are removed, and added again.
    Relink,
    /// The standby is promoted, and becomes a standby again.
    Drill,
    KeepSource,
    KeepBoth,
    /// A node of the source is cut off from its peers, and then loses its disk.
    SourceLosesDisk,
    /// The same at the standby.
    StandbyLosesDisk,
    /// A node of the source loses its disk while the links are removed, and they stay away for so long that the source closes over that.
    LossWhileUnlinked,
    /// All nodes of the source go back to copies of their disks.
    SourceRestored,
    StandbyRestored,
    /// All clocks of one cluster are wrong by minutes.
    WrongTime,
}

impl Mishap {
    const ALL: [Mishap; 12] = [
        Mishap::Verify,
        Mishap::Drain,
        Mishap::Relink,
        Mishap::Drill,
        Mishap::KeepSource,
        Mishap::KeepBoth,
        Mishap::SourceLosesDisk,
        Mishap::StandbyLosesDisk,
        Mishap::LossWhileUnlinked,
        Mishap::SourceRestored,
        Mishap::StandbyRestored,
        Mishap::WrongTime,
    ];
}

/// A time in which a link is cut, or a whole cluster is down.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Outage {
    pub(crate) at: Nanos,
    pub(crate) lasts: Nanos,
    /// An index into [`Shape::links`].
    pub(crate) link: usize,
    /// Whether all nodes of the link's source lose power.
    pub(crate) is_source_down: bool,
}

impl Plan {
    /// The shape of the seed's plan. `None` if it has one cluster.
    pub(super) fn shape_of(seed: u64, scope: &Scope) -> Option<Shape> {
        let is_drawn = scope.is_open() && seed % ONE_IN == ONE_IN - 1;
        let drawn = || Shape::ALL[StdRng::seed_from_u64(!seed).random_range(0..Shape::ALL.len())];
        match scope.links {
            Some(shape) => Some(shape.unwrap_or_else(drawn)),
            None => is_drawn.then(drawn),
        }
    }

    /// Turns a plan for one cluster into one for several.
    pub(super) fn link(&mut self, shape: Shape, scope: &Scope) {
        let rng = &mut StdRng::seed_from_u64(self.seed ^ 0x11e4);
        self.nodes = scope.nodes.unwrap_or(*[3, 3, 4].choose(rng).unwrap_or(&3));
        (self.joiners, self.zones, self.replicas, self.readers) = (0, 1, 3, 0);
        (self.regions, self.lost_node, self.max_tasks) = (None, None, self.max_tasks.max(64));
        self.history_bytes = *[self.history_bytes, 2_000].choose(rng).unwrap_or(&2_000);
        self.faults
            .retain(|fault| FAULTS.contains(&faults::ALL[fault.fault].name()));
        let longest = *[SECOND, 8 * SECOND, 40 * SECOND].choose(rng).unwrap_or(&SECOND);
        let outages = (0..rng.random_range(0..10)).map(|_| Outage {
            at: rng.random_range(0..self.length),
            lasts: rng.random_range(1..longest),
            link: rng.random_range(0..shape.links().len()),
            is_source_down: rng.random_bool(0.2),
        });
        let outages = outages.collect();
        let promoted = rng.random_range(0..self.length);
        self.linked = Some(PlannedLinks {
            shape,
            distance: *[1, 1, 40, 300].choose(rng).unwrap_or(&1) * MILLISECOND,
            outages,
            switch: (promoted, rng.random_range(promoted..self.length)),
            mishaps: self.draw_mishaps(shape, rng),
            for_all: scope.all_buckets.unwrap_or_else(|| rng.random_ratio(1, 3)),
        });
        if shape == Shape::Standby {
            // With one copy, a lost disk takes all copies of its keys along.
            self.replicas = *[1, 3].choose(rng).unwrap_or(&3);
            // An old disk would take the ring back, and the oracle reads the disks of all nodes.
            let changes_ring = |name| matches!(name, "halving" | "ring-change");
            self.faults
                .retain(|fault| !changes_ring(faults::ALL[fault.fault].name()));
        }
    }

    /// A run has only a few kinds, so that one does not always hide the other.
    fn draw_mishaps(&self, shape: Shape, rng: &mut StdRng) -> Vec<PlannedMishap> {
        let kinds: Vec<Mishap> = match shape {
            Shape::Standby => (0..rng.random_range(1..5))
                .filter_map(|_| Mishap::ALL.choose(rng).copied())
                .collect(),
            _ => vec![Mishap::Verify],
        };
        let mishaps = (0..rng.random_range(0..2 * kinds.len() + 2)).filter_map(|_| {
            let what = *kinds.choose(rng)?;
            let least = if what == Mishap::LossWhileUnlinked {
                25 * SECOND
            } else {
                SECOND
            };
            Some(PlannedMishap {
                at: rng.random_range(0..self.length),
                lasts: rng.random_range(least..least + 9 * SECOND),
                what,
                dice: rng.random(),
            })
        });
        mishaps.collect()
    }
}

impl PlannedLinks {
    /// Whether the source loses a disk, and knows its standby all the time. The standby then has only writes of the source.
    pub(crate) fn stays_linked_after_loss(&self) -> bool {
        use Mishap::{Drill, LossWhileUnlinked, Relink, SourceRestored, StandbyRestored, WrongTime};
        let others = [
            Drill,
            LossWhileUnlinked,
            Relink,
            SourceRestored,
            StandbyRestored,
            WrongTime,
        ];
        self.has(Mishap::SourceLosesDisk) && !others.into_iter().any(|what| self.has(what))
    }

    pub(crate) fn has(&self, what: Mishap) -> bool {
        self.mishaps.iter().any(|mishap| mishap.what == what)
    }

    pub(super) fn is_sound(&self) -> bool {
        self.distance > 0 && self.outages.iter().all(|outage| outage.link < self.shape.links().len())
    }

    pub(super) fn describe(&self) -> impl Iterator<Item = String> {
        let seconds = |nanos: Nanos| nanos as f64 / SECOND as f64;
        let outages = self.outages.iter().map(move |outage| {
            let (source, follower) = self.shape.links()[outage.link];
            let what = if outage.is_source_down {
                "the source is down"
            } else {
                "the link is cut"
            };
            format!(
                "c{follower} follows c{source}: at {:.3} s for {:.3} s {what}",
                seconds(outage.at),
                seconds(outage.lasts)
            )
        });
        let first = format!(
            "{} clusters as a {:?}, up to {} ms apart{}",
            self.shape.clusters(),
            self.shape,
            self.distance / MILLISECOND,
            if self.for_all {
                ", with links for all buckets"
            } else {
                ""
            }
        );
        let mishaps = self.mishaps.iter().map(move |mishap| {
            let (at, lasts) = (seconds(mishap.at), seconds(mishap.lasts));
            format!(
                "at {at:.3} s for {lasts:.3} s {:?} (dice {})",
                mishap.what,
                mishap.dice % 1000
            )
        });
        std::iter::once(first).chain(outages).chain(mishaps)
    }
}
