//! Refuses writes to a bucket while its placement changes.
//!
//! A key is stored by its bucket's placement, and can be found only with the same one. So a placement can change only while the bucket is
//! empty, and a write that arrives between the check and the declaration would be lost from view.
//!
//! **The rule.** Before the check, every node is told the [`Rank`] of the declaration that is to come. It stores nothing in the bucket while that
//! declaration could still win: until it has that record or a greater one, or the declarer has given up. Neither time nor a restart ends this,
//! because the declarer may have stored the record just before it died. Afterwards, the node refuses writes under the former placement for as long
//! as some may be on their way.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use annulus_causality::{DecodeError, Instant, Reader, put_bytes, put_varint};
use annulus_coordinator::Failure;
use annulus_protocol::{BucketRecord, Rank};
use annulus_ring::{Bucket, NodeId, Placement, Topology};

use crate::catalog::Catalog;
use crate::catalog::buckets::decode_bucket;
use crate::cluster::Cluster;
use crate::stored::{Lookup, OpenError, Records, encoded_all, read_all};

const HOLDS: &str = "holds";
const RELEASED: &str = "released-holds";
/// How long a write from before the promise may still be on its way.
const IN_FLIGHT: Duration = Duration::from_secs(60);

/// So many releases are remembered for peers that have missed them.
const RELEASES: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct Holds {
    all: BTreeMap<Bucket, Vec<Hold>>,
    released: VecDeque<Rank>,
    /// The record of the pending holds, as it was stored last.
    stored: Vec<u8>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) rank: Rank,
    /// The bucket's placement when the hold began.
    placement: Placement,
    /// `None` if it began before this node started.
    since: Option<Instant>,
}

impl Holds {
    pub(super) fn load(get: Lookup<'_>) -> Result<Holds, OpenError> {
        let mut holds = Holds {
            stored: get(HOLDS)?.unwrap_or_default().into(),
            released: read_all(get, RELEASED, decode_rank)?.into(),
            ..Holds::default()
        };
        for (bucket, hold) in read_all(get, HOLDS, decode)? {
            holds.all.entry(bucket).or_default().push(hold);
        }
        Ok(holds)
    }
}

impl Hold {
    pub(crate) fn age(&self, cluster: &Cluster) -> Duration {
        self.since
            .map_or(Duration::MAX, |since| cluster.now().saturating_duration_since(since))
    }

    fn is_pending(&self, known: Option<&BucketRecord>) -> bool {
        known.is_none_or(|known| known.rank() < self.rank)
    }
}

fn encode((bucket, hold): (&Bucket, &Hold), out: &mut Vec<u8>) {
    put_bytes(out, bucket.as_str().as_bytes());
    out.push(hold.placement.number());
    encode_rank(&hold.rank, out);
}

fn encode_rank(rank: &Rank, out: &mut Vec<u8>) {
    for number in [rank.placed, rank.version, rank.by.0] {
        put_varint(out, number);
    }
}

fn decode_rank(reader: &mut Reader) -> Result<Rank, DecodeError> {
    Ok(Rank {
        placed: reader.varint(HOLDS)?,
        version: reader.varint(HOLDS)?,
        by: NodeId(reader.varint(HOLDS)?),
    })
}

fn decode(reader: &mut Reader) -> Result<(Bucket, Hold), DecodeError> {
    let bucket = decode_bucket(reader)?;
    let placement = Placement::numbered(reader.u8(HOLDS)?).ok_or_else(|| reader.malformed(HOLDS))?;
    let rank = decode_rank(reader)?;
    Ok((
        bucket,
        Hold {
            rank,
            placement,
            since: None,
        },
    ))
}

impl Catalog {
    /// Promises to store nothing more in this bucket until it is declared. The promise counts once the batch is durable.
    pub(crate) fn hold_writes(&mut self, cluster: &Cluster, records: &mut impl Records, bucket: Bucket, rank: Rank) {
        let hold = Hold {
            rank,
            placement: self.bucket_config(cluster, &bucket).placement.declared(),
            since: Some(cluster.now()),
        };
        let holds = self.holds.all.entry(bucket).or_default();
        if !holds.iter().any(|known| known.rank == rank) {
            holds.push(hold);
            self.store_holds(cluster, records);
        }
    }

    /// A declaration will never be stored.
    pub(crate) fn release_writes(&mut self, records: &mut impl Records, bucket: &Bucket, rank: Rank) {
        let (known, holds) = (self.buckets.get(bucket), &mut self.holds);
        if let Some(all) = holds.all.get_mut(bucket) {
            all.retain(|hold| !(hold.rank == rank && hold.is_pending(known)));
        }
        holds.released.push_back(rank);
        holds.released.drain(..holds.released.len().saturating_sub(RELEASES));
        records.put(RELEASED, &encoded_all(holds.released.iter(), encode_rank));
    }

    pub(crate) fn was_released(&self, rank: Rank) -> bool {
        self.holds.released.contains(&rank)
    }

    /// Stores the holds that are pending, and forgets those that have ended.
    pub(crate) fn store_holds(&mut self, cluster: &Cluster, records: &mut impl Records) {
        self.holds.all.retain(|bucket, holds| {
            holds.retain(|hold| hold.is_pending(self.buckets.get(bucket)) || hold.age(cluster) < IN_FLIGHT);
            !holds.is_empty()
        });
        let pending = self
            .held_buckets()
            .flat_map(|bucket| self.pending_holds(bucket).map(move |hold| (bucket, hold)));
        let record = encoded_all(pending, encode);
        if record != self.holds.stored {
            records.put(HOLDS, &record);
            self.holds.stored = record;
        }
    }

    /// The buckets that may have pending holds.
    pub(crate) fn held_buckets(&self) -> impl Iterator<Item = &Bucket> {
        self.holds.all.keys()
    }

    /// The holds whose declarations could still win.
    pub(crate) fn pending_holds(&self, bucket: &Bucket) -> impl Iterator<Item = &Hold> {
        let holds = self.holds.all.get(bucket).into_iter().flatten();
        holds.filter(move |hold| hold.is_pending(self.buckets().get(bucket)))
    }

    /// Whether a write under this placement would be lost from view.
    pub(crate) fn refuses_write(&self, cluster: &Cluster, bucket: &Bucket, placement: Placement) -> bool {
        let Some(holds) = self.holds.all.get(bucket) else {
            return false;
        };
        let (placement, present) = (
            placement.declared(),
            self.bucket_config(cluster, bucket).placement.declared(),
        );
        let is_late = |hold: &Hold| hold.placement == placement && hold.age(cluster) < IN_FLIGHT;
        self.is_held(bucket) || (present != placement && holds.iter().any(is_late))
    }

    /// # Errors
    /// [`Failure::NotReady`] if the bucket's placement changes at this moment.
    pub(crate) fn check_not_held(
        &self,
        cluster: &Cluster,
        bucket: &Bucket,
        placement: Placement,
    ) -> Result<(), Failure> {
        if self.refuses_write(cluster, bucket, placement) {
            Err(self.why_held(cluster, bucket))
        } else {
            Ok(())
        }
    }

    /// Whether an answer from the eventual copies of a bucket could lack writes of a strong one: it is strong, or may have become so.
    pub(crate) fn may_be_strong(&self, cluster: &Cluster, bucket: &Bucket) -> bool {
        cluster.has_groups() && (self.bucket_config(cluster, bucket).placement.is_strong() || self.is_held(bucket))
    }

    pub(crate) fn is_held(&self, bucket: &Bucket) -> bool {
        self.pending_holds(bucket).next().is_some()
    }

    /// # Errors
    /// [`Failure::NotReady`] if a read could miss the writes of a strong placement that this node does not know yet.
    pub(crate) fn check_may_read(&self, cluster: &Cluster, bucket: &Bucket) -> Result<(), Failure> {
        if self.is_held(bucket) && cluster.has_groups() {
            Err(self.why_held(cluster, bucket))
        } else {
            Ok(())
        }
    }

    pub(crate) fn why_held(&self, cluster: &Cluster, bucket: &Bucket) -> Failure {
        let members = cluster.topology().map(Topology::members).unwrap_or_default();
        let away: Vec<&NodeId> = members.iter().filter(|node| !cluster.is_reachable(**node)).collect();
        let reason = if away.is_empty() || !self.is_held(bucket) {
            format!("bucket {bucket} is just being declared or deleted; try again")
        } else {
            format!(
                "a declaration or deletion of bucket {bucket} was interrupted, and {} may have stored it; the bucket takes writes again when all nodes are \
                 back, or were declared lost",
                cluster.names_of(away)
            )
        };
        Failure::NotReady { reason }
    }
}
