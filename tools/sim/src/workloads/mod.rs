//! The workloads, one per file. A workload chooses a client's next requests from what that client and others have read and written.

mod batches;
mod carts;
mod churn;
mod counters;
mod cycles;
mod hot;
mod large;
mod listings;
mod lww;
mod own_keys;
mod registers;
mod sessions;
mod sets;
mod tallies;
mod ttl;

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{Change, ConflictPolicy, Contents, Replacement};
use annulus_coordinator::{BucketSpec, Condition, Counted, Durability, Level, Mode, Options};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde::{Deserialize, Serialize};

use crate::plan::Scope;

/// A pattern of requests.
pub(crate) trait Workload: Sync {
    /// The name of the workload and of its bucket.
    fn name(&self) -> &'static str;
    /// The declaration of the bucket, if it needs one.
    fn bucket(&self) -> Option<BucketSpec> {
        None
    }
    /// Whether the clients use sessions.
    fn manner(&self) -> Manner {
        Manner::Plain
    }
    fn calls(&self, rng: &mut StdRng, seen: &Seen<'_>) -> Vec<Call>;
}

pub(crate) const ALL: [&dyn Workload; 15] = [
    &registers::Registers,
    &sessions::Sessions,
    &sets::Sets,
    &counters::Counters,
    &churn::Churn,
    &cycles::Cycles,
    &listings::Listings,
    &hot::Hot,
    &large::Large,
    &batches::Batches,
    &ttl::Ttl,
    &lww::Lww,
    &tallies::Tallies,
    &carts::Carts,
    &own_keys::OwnKeys,
];

/// Whether clients use sessions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Manner {
    /// Requests are independent.
    Plain,
    /// Each client has a session.
    InSession,
}

/// The workload to use when none is drawn: the first allowed one, which is `registers` by default.
pub(crate) fn plain(scope: &Scope) -> usize {
    ALL.iter()
        .position(|workload| scope.allows_workload(workload.name()))
        .unwrap_or(0)
}

/// A request that a workload has chosen.
#[derive(Clone, Debug)]
pub(crate) struct Call {
    pub(crate) key: String,
    pub(crate) ask: Ask,
    pub(crate) options: Options,
}

#[derive(Clone, Debug)]
pub(crate) enum Ask {
    Get,
    /// Writes a value of at least `bytes` bytes.
    Put {
        bytes: usize,
        with: With,
    },
    Delete {
        with: With,
    },
    List {
        limit: usize,
    },
    Change {
        change: Change,
        token: Option<String>,
    },
    /// A write with the context of another key. The node must refuse it.
    Foreign {
        token: String,
    },
}

impl Ask {
    /// Gives a key new contents, if it is as the client has last read it. If the client has not, the key must be missing.
    fn replace(sight: Option<&Sight>, contents: Contents) -> Ask {
        let read = sight.filter(|sight| !sight.values.is_empty() && sight.etag.is_some());
        let etag = read.and_then(|sight| sight.etag);
        Ask::Change {
            change: Change::Replace(Box::new(Replacement { etag, contents })),
            token: read.map(|sight| sight.token.clone()),
        }
    }
}

/// What a write tells the node about the values that its client has seen.
#[derive(Clone, Debug)]
pub(crate) enum With {
    Nothing,
    /// The context of an earlier reply.
    Context(Sight),
    /// A condition, and the values that it refers to.
    Guard(Condition, Vec<u64>),
}

/// What a client learned about a key from a reply: the values, their context and their entity tag.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sight {
    pub(crate) token: String,
    /// `None` after a write, because its reply has no entity tag.
    pub(crate) etag: Option<u128>,
    pub(crate) values: Vec<u64>,
}

/// What clients know when a workload chooses the next request.
pub(crate) struct Seen<'a> {
    pub(crate) client: u32,
    /// By bucket and key: the client and what it saw, latest last.
    pub(crate) sights: &'a BTreeMap<(&'static str, String), Vec<(u32, Sight)>>,
    pub(crate) bucket: &'static str,
    pub(crate) style: Style,
    /// Whether the bucket says in which regions its copies live.
    pub(crate) is_regional: bool,
}

/// Which consistency levels the clients of a run prefer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Style {
    Mixed,
    /// Mostly write to one replica and read from all.
    WriteOneReadAll,
    /// Mostly write to all replicas and read from one.
    WriteAllReadOne,
}

/// The number of recent sights kept per key.
pub(crate) const SIGHTS_KEPT: usize = 8;

impl Seen<'_> {
    /// Random request options.
    pub(crate) fn options(&self, rng: &mut StdRng) -> Options {
        let one_of = |rng: &mut StdRng, levels: &[Option<Level>]| levels.choose(rng).copied().flatten();
        let (one, all) = (Some(Level::One), Some(Level::All));
        // Half of the requests have no level of their own.
        let named = Level::NAMED.into_iter().map(|(_, level)| level);
        let mut levels: Vec<Level> = named
            .filter(|level| self.is_regional || level.counted() == Counted::All)
            .collect();
        if self.is_regional {
            levels.extend([Level::LocalQuorum, Level::EachQuorum, Level::Count(2)]);
        }
        let mut mixed = vec![None; levels.len()];
        mixed.extend(levels.into_iter().map(Some));
        let (r, w) = match self.style {
            Style::Mixed => (one_of(rng, &mixed), one_of(rng, &mixed)),
            Style::WriteAllReadOne => (one_of(rng, &[None, one, one, one]), one_of(rng, &[None, all, all, all])),
            Style::WriteOneReadAll => (one_of(rng, &[None, all, all, all]), one_of(rng, &[None, one, one, one])),
        };
        Options {
            is_stale: false,
            r,
            w,
            mode: *[None, None, Some(Mode::Sloppy), Some(Mode::Sloppy)]
                .choose(rng)
                .unwrap_or(&None),
            durability: rng.random_bool(0.05).then_some(Durability::Memory),
            timeout: rng
                .random_bool(0.7)
                .then(|| Duration::from_millis(rng.random_range(200..6000))),
            ttl: None,
            expires: None,
        }
    }

    fn of(&self, key: &str) -> &[(u32, Sight)] {
        self.sights
            .get(&(self.bucket, key.to_owned()))
            .map_or(&[], Vec::as_slice)
    }

    pub(crate) fn mine(&self, key: &str) -> Option<&Sight> {
        let mine = self.of(key).iter().rev().find(|(client, _)| *client == self.client);
        mine.map(|(_, sight)| sight)
    }

    /// A context for a write: the client's latest one, an old one, that of another client, or none.
    pub(crate) fn any(&self, rng: &mut StdRng, key: &str) -> With {
        let sights = self.of(key);
        let sight = match rng.random_range(0..10) {
            0..5 => self.mine(key),
            5 => sights.first().map(|(_, sight)| sight),
            6 => sights.choose(rng).map(|(_, sight)| sight),
            7 => sights.last().map(|(_, sight)| sight),
            _ => None,
        };
        sight.map_or(With::Nothing, |sight| With::Context(sight.clone()))
    }

    pub(crate) fn foreign(&self, rng: &mut StdRng, key: &str) -> Option<String> {
        let others: Vec<&Sight> = self
            .sights
            .iter()
            .filter(|((bucket, other), _)| *bucket != self.bucket || other != key)
            .flat_map(|(_, sights)| sights.iter().map(|(_, sight)| sight))
            .take(16)
            .collect();
        others.choose(rng).map(|sight| sight.token.clone())
    }
}

fn key(rng: &mut StdRng, count: u32) -> String {
    format!("k{}", rng.random_range(0..count))
}

fn last_write_wins() -> BucketSpec {
    BucketSpec {
        conflicts: Some(ConflictPolicy::LastWriteWins),
        ..BucketSpec::default()
    }
}
