//! The options that apply to one request. Its own options override those of its bucket, which override the cluster's defaults.

use std::time::Duration;

use annulus_causality::{ConflictPolicy, Instant};
use annulus_coordinator::{BucketConfig, Counted, Durability, Failure, Level, Mode, Options, Spread};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{NodeId, PartitionId, Placement};

use crate::cluster::Cluster;
use crate::cluster::regions::{counted_owners, serving};

/// When a new value expires.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Expiry {
    /// So long after the write.
    After(Duration),
    /// At this time, in milliseconds since 1970.
    At(u64),
}

/// Whether a bucket has regions. While it moves, the two rings of the change may differ in that.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Regional {
    pub(crate) ring: bool,
    other_ring: bool,
    /// The epoch of these rings.
    epoch: u64,
}

impl Regional {
    pub(crate) fn of(cluster: &Cluster, placement: Placement) -> Regional {
        Regional {
            ring: cluster.ring.is_regional(placement),
            other_ring: cluster.ring.is_regional_in_other_ring(placement),
            epoch: cluster.epoch(),
        }
    }

    /// What the level of a write means in the ring, and in the other ring.
    fn levels(self, w: Level) -> (Level, Level) {
        let other_ring = if planted(Mutant::OneLevelForBothRings) {
            self.ring
        } else {
            self.other_ring
        };
        (in_ring(self.ring, w), in_ring(other_ring, w))
    }
}

fn in_ring(is_regional: bool, level: Level) -> Level {
    if is_regional { level } else { level.without_regions() }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct ResolvedOptions {
    pub(crate) r: u8,
    /// So many owners must answer a read even if it is sloppy, and a restarted owner does not count. The session has forgotten what it had
    /// seen, and one of them has it ([`annulus_coordinator::Spread`]). 0 if it has forgotten nothing.
    pub(crate) least: u8,
    /// Whether a read also asks [the owners of other rings](crate::cluster::ring::OwnRing::owners_of_other_rings).
    /// Then `r` and `least` include them.
    pub(crate) reads_both_rings: bool,
    pub(crate) w: u8,
    /// The level from which `w` was computed.
    pub(crate) w_level: Level,
    /// The level of a write in the other ring of a change.
    pub(crate) other_w_level: Level,
    /// The level as the client or the bucket names it.
    pub(super) named_w: Level,
    /// The epoch whose rings the numbers and levels are for.
    pub(super) epoch: u64,
    /// Whose answers count towards `r`.
    pub(crate) reads: Counted,
    /// An owner in the region that serves the request, if the bucket has regions. Otherwise the node that the client reached.
    pub(crate) near: NodeId,
    pub(crate) mode: Mode,
    pub(crate) durability: Durability,
    pub(crate) policy: ConflictPolicy,
    pub(crate) expiry: Option<Expiry>,
    pub(crate) max_siblings: u16,
    pub(crate) deadline: Instant,
}

impl ResolvedOptions {
    /// `owners` is the number of owners whose answers a level counts.
    pub(crate) fn new(
        config: &BucketConfig,
        options: &Options,
        regional: Regional,
        near: NodeId,
        owners: impl Fn(Counted) -> u8,
        deadline: Instant,
    ) -> Result<ResolvedOptions, Failure> {
        let reads = in_ring(regional.ring, options.r.unwrap_or(config.r)).counted();
        let w = options.w.unwrap_or(config.w);
        let (w_level, other_w_level) = regional.levels(w);
        Ok(ResolvedOptions {
            r: required("r", options.r, config.r, owners(reads))?,
            least: 0,
            reads_both_rings: false,
            w: required("w", options.w, config.w, owners(w_level.counted()))?,
            w_level,
            other_w_level,
            named_w: w,
            epoch: regional.epoch,
            reads,
            near,
            mode: options.mode.unwrap_or(config.mode),
            durability: options.durability.unwrap_or(config.durability),
            policy: config.conflicts,
            expiry: match options.expires {
                Some(time) => Some(Expiry::At(time)),
                None => options.ttl.or(config.ttl).map(Expiry::After),
            },
            max_siblings: config.max_siblings,
            deadline,
        })
    }

    /// Whether the owners that acknowledge a write are a majority of those that its level counts.
    pub(super) fn has_majority_in_scope(&self, cluster: &Cluster, partition: PartitionId) -> bool {
        let is_majority = match self.w_level {
            Level::One | Level::Count(_) => 2 * usize::from(self.w) > cluster.ring.owner_count(partition),
            Level::Quorum | Level::All | Level::LocalQuorum | Level::EachQuorum => true,
        };
        is_majority && self.mode == Mode::Strict
    }

    /// Whether any two writes with these options share an owner, wherever their clients are.
    pub(super) fn has_majority(&self, cluster: &Cluster, partition: PartitionId) -> bool {
        let is_only_region = || {
            usize::from(counted_owners(cluster, partition, self.near, Counted::Region))
                == cluster.ring.owner_count(partition)
        };
        self.has_majority_in_scope(cluster, partition) && (self.w_level != Level::LocalQuorum || is_only_region())
    }

    /// Whether another region may answer a read if the nearest one cannot.
    pub(super) fn may_read_elsewhere(&self) -> bool {
        self.reads == Counted::Region && self.mode == Mode::Sloppy
    }

    /// The options of a write that begins now. If it has read its key first, the ring may have changed meanwhile.
    pub(super) fn for_present_rings(self, cluster: &Cluster, partition: PartitionId) -> ResolvedOptions {
        if self.epoch == cluster.epoch() {
            return self;
        }
        let regional = Regional::of(cluster, partition.placement);
        let (w_level, other_w_level) = regional.levels(self.named_w);
        let (near, owners) = match regional
            .ring
            .then(|| serving(cluster, partition, self.near, self.mode))
            .flatten()
        {
            Some(near) => (near, counted_owners(cluster, partition, near, w_level.counted())),
            None => (
                self.near,
                u8::try_from(cluster.ring.owner_count(partition)).unwrap_or(u8::MAX),
            ),
        };
        ResolvedOptions {
            w: w_level.required(owners).unwrap_or(owners).max(1),
            w_level,
            other_w_level,
            epoch: regional.epoch,
            near,
            ..self
        }
    }

    /// The options of a request whose session has forgotten what is known to have spread so far.
    pub(super) fn after_forgetting(
        self,
        forgotten: Option<Spread>,
        cluster: &Cluster,
        partition: PartitionId,
    ) -> ResolvedOptions {
        // A read can see a write that has reached only the owners of one ring, and the next read may use the other ring.
        let reads_both_rings = forgotten == Some(Spread::Somewhere);
        let others = if reads_both_rings {
            cluster.ring.owners_of_other_rings(partition).len()
        } else {
            0
        };
        let owners = u8::try_from(cluster.ring.owner_count(partition) + others).unwrap_or(u8::MAX);
        let least = forgotten.map_or(0, |spread| spread.required(owners));
        if least == 0 {
            return self;
        }
        // Any of the owners may have it.
        let reads = Counted::All;
        let r = self.r.max(least);
        ResolvedOptions {
            r,
            least,
            reads_both_rings,
            reads,
            ..self
        }
    }

    /// The options of a read that must meet each write with this one's level.
    pub(super) fn reading_as_written(self, r: u8) -> ResolvedOptions {
        let reads = if self.least == 0 {
            self.w_level.counted()
        } else {
            Counted::All
        };
        ResolvedOptions { r, reads, ..self }
    }

    /// How many of the key's `owners` in the other ring of a change must confirm a write.
    pub(crate) fn required_of_others(&self, owners: usize) -> u8 {
        let owners = u8::try_from(owners).unwrap_or(u8::MAX);
        self.other_w_level.required(owners).unwrap_or(owners)
    }
}

/// How many owners must answer. A request that asks for more owners than there are fails. A bucket's default is reduced instead.
fn required(parameter: &'static str, asked: Option<Level>, default: Level, owners: u8) -> Result<u8, Failure> {
    match asked {
        Some(level) => level.required(owners).ok_or_else(|| Failure::Invalid {
            parameter,
            detail: format!(
                "{level} cannot be met: a key of this bucket has {owners} owners, so the value must be from 1 to {owners}"
            ),
        }),
        None => Ok(default.required(owners).unwrap_or(owners)),
    }
}
