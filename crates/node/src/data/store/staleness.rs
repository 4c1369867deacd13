//! Says how old the writes of other regions may be that a local read misses: `Annulus-Behind`.
//!
//! **The rule.** While another region can be reached, it reports what this one lacks ([`crate::data::store::region_lag`]). Nothing is known of the time
//! in which it was away, or in which this node was down or suspended. So that whole time counts, until this node has caught up with the owners there.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::Quorum;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{NodeId, PartitionId, Placement, Topology};
use annulus_sorting::Gather as _;

use crate::cluster::Cluster;
use crate::data::store::region_lag::RegionLags;
use crate::data::store::{Store, records};
use crate::stored::Replica;

/// Reads say that their region is behind only if it is by this much. Healthy regions are behind by up to two seconds.
const MENTIONED: Duration = Duration::from_secs(3);

/// The regions whose writes this node may have missed.
#[derive(Debug, Default)]
pub(crate) struct Gaps {
    open: BTreeMap<String, Gap>,
    /// When [`Store::update_gaps`] last ran. If that is long ago, the process was suspended.
    updated: Option<Instant>,
}

#[derive(Debug)]
struct Gap {
    /// In milliseconds since the Unix epoch.
    since_ms: u64,
    /// With which owners there this node has caught up since the region was last away.
    caught: BTreeSet<(PartitionId, NodeId)>,
}

impl Gaps {
    /// This node has heard nothing `since` then. If that is unknown, its last write counts.
    pub(super) fn open_all(&mut self, cluster: &Cluster, replica: &mut Replica, since: Option<u64>) {
        let last_write = replica.log().last_stamp().map(|stamp| stamp.millis);
        let since = since.or(last_write).filter(|_| !planted(Mutant::RestartForgetsLag));
        let since_ms = since.unwrap_or(cluster.wall_millis());
        let members = cluster
            .topology()
            .into_iter()
            .flat_map(|topology| topology.ring().members());
        let mut regions: BTreeSet<String> = members.map(|member| member.region.clone()).gather();
        regions.remove(cluster.region_of(cluster.me()));
        regions.iter().for_each(|region| self.open(replica, region, since_ms));
    }

    /// This node reaches no node of a region.
    pub(super) fn open(&mut self, replica: &mut Replica, region: &str, since_ms: u64) {
        if let Some(gap) = self.open.get_mut(region) {
            return gap.caught.clear();
        }
        let caught = BTreeSet::new();
        self.open.insert(region.to_owned(), Gap { since_ms, caught });
        self.store(replica);
    }

    /// This node has everything that a peer had of a partition a moment ago.
    pub(super) fn narrow(&mut self, cluster: &Cluster, peer: NodeId, partition: PartitionId) {
        if self.open.is_empty() || !cluster.ring.is_regional(partition.placement) {
            return;
        }
        let member = cluster.formed().ok().and_then(|formed| formed.topology.member(peer));
        if let Some(gap) = member.and_then(|member| self.open.get_mut(&member.region)) {
            gap.caught.insert((partition, peer));
        }
    }

    fn since_updated(&self, cluster: &Cluster) -> Duration {
        let now = cluster.now();
        now.saturating_duration_since(self.updated.unwrap_or(now))
    }

    /// Forgets the gaps that no partition has any more.
    fn close(&mut self, cluster: &Cluster, replica: &mut Replica, lags: &RegionLags) {
        let Some(ring) = cluster.topology().map(|topology| topology.ring()) else {
            return;
        };
        let is_closed = |(region, gap): &(&String, &Gap)| {
            let regional = ring.placements().filter(|placement| ring.is_regional(*placement));
            let mut partitions = regional.flat_map(|placement| ring.partitions().ids(placement));
            !lags.is_away(region)
                && !partitions.any(|partition| cluster.ring.owns(partition) && has_gap(cluster, partition, region, gap))
        };
        let closed: Vec<String> = self
            .open
            .iter()
            .filter(is_closed)
            .map(|(region, _)| region.clone())
            .collect();
        if !closed.is_empty() {
            self.open.retain(|region, _| !closed.contains(region));
            self.store(replica);
        }
    }

    /// A restart must not make the node forget how long it has been cut off.
    fn store(&self, replica: &mut Replica) {
        let oldest = self.open.values().map(|gap| gap.since_ms).min();
        records::put_gap_since(replica, oldest);
    }
}

impl Store {
    /// What this node has missed of a member is still missing if the member's region has another name now.
    pub(crate) fn rename_gap_regions(&mut self, cluster: &Cluster, before: &Topology) {
        for member in before.ring().members() {
            let region = cluster.region_of(member.id());
            let gap = self.gaps.open.get(&member.region);
            if let Some(gap) = gap.filter(|_| region != member.region && region != cluster.region_of(cluster.me())) {
                let (region, since_ms) = (region.to_owned(), gap.since_ms);
                self.gaps.open(&mut self.replica, &region, since_ms);
            }
        }
    }

    /// Runs once a second.
    pub(crate) fn update_gaps(&mut self, cluster: &Cluster) {
        let pause = self.gaps.since_updated(cluster);
        if pause >= MENTIONED {
            self.gaps.open_all(
                cluster,
                &mut self.replica,
                Some(cluster.wall_millis().saturating_sub(pause.as_millis() as u64)),
            );
        }
        self.gaps.updated = Some(cluster.now());
        self.note_away_regions(cluster);
        self.gaps.close(cluster, &mut self.replica, &self.region_lags);
    }

    /// How old the oldest write of another region may be that a read lacks. `None` if that is not worth mentioning, or if half of the
    /// owners in each other region have answered.
    pub(crate) fn behind(&self, cluster: &Cluster, partition: PartitionId, quorum: &Quorum) -> Option<Duration> {
        let regions = cluster.ring.regions_of(partition.placement)?;
        let here = cluster.region_of(cluster.me());
        let answers = |region: &str| {
            quorum
                .answerers()
                .filter(|node| cluster.region_of(*node) == region)
                .count()
        };
        regions
            .iter()
            .find(|(region, copies)| *region != here && 2 * answers(region) < usize::from(*copies))?;
        behind_where(self, cluster, |region, gap| has_gap(cluster, partition, region, gap))
    }

    /// The same for all keys that this node has of a placement.
    pub(crate) fn behind_in(&self, cluster: &Cluster, placement: Placement) -> Option<Duration> {
        let regions = cluster.ring.regions_of(placement).filter(|_| !placement.is_strong())?;
        let here = cluster.region_of(cluster.me());
        regions.iter().find(|(region, _)| *region != here)?;
        let partitions = cluster.topology()?.ring().partitions();
        behind_where(self, cluster, |region, gap| {
            let mut all = partitions.ids(placement);
            all.any(|partition| cluster.ring.owns(partition) && has_gap(cluster, partition, region, gap))
        })
    }
}

fn behind_where(store: &Store, cluster: &Cluster, matters: impl Fn(&str, &Gap) -> bool) -> Option<Duration> {
    let here = cluster.region_of(cluster.me());
    let is_open = |(region, gap): &(&String, &Gap)| matters(region, gap);
    let age = |(_, gap): (_, &Gap)| Duration::from_millis(cluster.wall_millis().saturating_sub(gap.since_ms));
    let missed = store.gaps.open.iter().filter(is_open).map(age);
    let (reported, _) = store.region_lags.lag_of(cluster, here);
    missed
        .chain([reported, store.gaps.since_updated(cluster)])
        .max()
        .filter(|behind| *behind >= MENTIONED)
}

/// This node must have caught up with all owners there that it reaches, and with at least half of them. These have every write that the region
/// has acknowledged with `local_quorum`.
fn has_gap(cluster: &Cluster, partition: PartitionId, region: &str, gap: &Gap) -> bool {
    let owners = cluster
        .topology()
        .into_iter()
        .flat_map(|topology| topology.preference_list(partition).owners);
    let there = owners.filter(|owner| cluster.region_of(**owner) == region);
    let (mut caught, mut others) = (0, 0);
    for &owner in there {
        if gap.caught.contains(&(partition, owner)) {
            caught += 1;
        } else if cluster.is_reachable(owner) {
            return true;
        } else {
            others += 1;
        }
    }
    caught < others
}
