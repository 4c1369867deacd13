//! Refuses writes to a bucket while its placement changes.
//!
//! A key is stored by its bucket's placement, and can be found only with the same one. So a placement can change only while the bucket is
//! empty, and a write that arrives between the check and the declaration would be lost from view.
//!
//! **The rule.** Before the check, every node promises to store nothing more in the bucket under the present placement. It takes such
//! writes again if the declaration fails, or if a later declaration brings the placement back. Otherwise it refuses them until no write
//! from before the promise can still be on its way. Neither time nor a restart ends a promise: the node that has asked for it may have stored
//! the declaration just before it died, and would bring it when it returns.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::{DecodeError, Instant, Reader, put_bytes, put_varint};
use annulus_coordinator::Failure;
use annulus_ring::{Bucket, NodeId, Placement};

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::stored::{Lookup, OpenError, Records, encoded_all, read_all};

const HOLDS: &str = "holds";
/// How long a write from before the promise may still be on its way.
const IN_FLIGHT: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Holds {
    all: BTreeMap<Bucket, Hold>,
    /// The record of the pending holds, as it was stored last.
    stored: Vec<u8>,
}

#[derive(Debug)]
struct Hold {
    placement: Placement,
    /// The version of the bucket's declaration when the promise was given.
    declared: u64,
    /// When it was given. `None` if that was before this node started.
    since: Option<Instant>,
    /// The nodes that have asked for it.
    by: BTreeSet<NodeId>,
}

/// A promise whose declaration has neither arrived nor failed.
#[derive(Debug)]
pub(crate) struct Promise {
    pub(crate) bucket: Bucket,
    pub(crate) to: NodeId,
    pub(crate) age: Duration,
}

impl Holds {
    pub(super) fn load(get: Lookup<'_>) -> Result<Holds, OpenError> {
        Ok(Holds {
            all: read_all(get, HOLDS, decode)?.into_iter().collect(),
            stored: get(HOLDS)?.unwrap_or_default().into(),
        })
    }
}

impl Hold {
    fn age(&self, cluster: &Cluster) -> Duration {
        self.since
            .map_or(Duration::MAX, |since| cluster.now().saturating_duration_since(since))
    }
}

fn encode((bucket, hold): (&Bucket, &Hold), out: &mut Vec<u8>) {
    put_bytes(out, bucket.as_str().as_bytes());
    out.push(hold.placement.number());
    put_varint(out, hold.declared);
    put_varint(out, hold.by.len() as u64);
    hold.by.iter().for_each(|node| put_varint(out, node.0));
}

fn decode(reader: &mut Reader) -> Result<(Bucket, Hold), DecodeError> {
    let name = reader.bytes(HOLDS)?;
    let bucket = str::from_utf8(&name).ok().and_then(|name| Bucket::parse(name).ok());
    let bucket = bucket.ok_or_else(|| reader.malformed(HOLDS))?;
    let placement = Placement::numbered(reader.u8(HOLDS)?).ok_or_else(|| reader.malformed(HOLDS))?;
    let (declared, count) = (reader.varint(HOLDS)?, reader.varint(HOLDS)?);
    let by = (0..count).map(|_| reader.varint(HOLDS).map(NodeId));
    let hold = Hold {
        placement,
        declared,
        since: None,
        by: by.collect::<Result<_, _>>()?,
    };
    Ok((bucket, hold))
}

impl Catalog {
    /// Promises to store nothing more in this bucket until it is declared. The promise counts once the batch is durable.
    pub(crate) fn hold_writes(&mut self, cluster: &Cluster, records: &mut impl Records, bucket: Bucket, by: NodeId) {
        let hold = Hold {
            by: self.declarers(cluster, &bucket).chain([by]).collect(),
            placement: self.bucket_config(cluster, &bucket).placement,
            declared: self.declared_version(&bucket),
            since: Some(cluster.now()),
        };
        self.holds.all.insert(bucket, hold);
        self.store_holds(cluster, records);
    }

    /// The declaration has failed.
    pub(crate) fn release_writes(&mut self, bucket: &Bucket, by: NodeId) {
        if let Some(hold) = self.holds.all.get_mut(bucket)
            && hold.by.remove(&by)
            && hold.by.is_empty()
        {
            self.holds.all.remove(bucket);
        }
    }

    /// Stores the holds that are pending, and forgets those that have ended.
    pub(crate) fn store_holds(&mut self, cluster: &Cluster, records: &mut impl Records) {
        let pending: BTreeSet<Bucket> = self
            .promises(cluster)
            .into_iter()
            .map(|promise| promise.bucket)
            .collect();
        let holds = &mut self.holds;
        holds
            .all
            .retain(|bucket, hold| pending.contains(bucket) || hold.age(cluster) < IN_FLIGHT);
        let record = encoded_all(holds.all.iter().filter(|(bucket, _)| pending.contains(*bucket)), encode);
        if record != holds.stored {
            records.put(HOLDS, &record);
            holds.stored = record;
        }
    }

    pub(crate) fn promises(&self, cluster: &Cluster) -> Vec<Promise> {
        let promises = self.holds.all.iter().flat_map(|(bucket, hold)| {
            self.declarers(cluster, bucket).map(move |to| Promise {
                bucket: bucket.clone(),
                to,
                age: hold.age(cluster),
            })
        });
        promises.collect()
    }

    /// The nodes that may be about to give a bucket another placement, in order.
    pub(crate) fn declarers(&self, cluster: &Cluster, bucket: &Bucket) -> impl Iterator<Item = NodeId> + use<'_> {
        let hold = self.holds.all.get(bucket);
        let hold = hold.filter(|hold| hold.placement == self.bucket_config(cluster, bucket).placement);
        let latest = hold.and_then(|hold| {
            self.buckets()
                .get(bucket)
                .filter(|record| record.version != hold.declared)
        });
        let by = hold.into_iter().flat_map(|hold| &hold.by).copied();
        by.filter(move |node| latest.is_none_or(|record| record.by != *node))
    }

    /// Whether another node is about to give the bucket another placement, and goes first. A declaration that this node stored now could replace
    /// that one after writes were acknowledged under it.
    pub(crate) fn must_yield(&self, cluster: &Cluster, bucket: &Bucket) -> bool {
        let first = self.declarers(cluster, bucket).next();
        first.is_some_and(|first| first != cluster.me())
    }

    /// Whether a write under this placement would be lost from view.
    pub(crate) fn refuses_write(&self, cluster: &Cluster, bucket: &Bucket, placement: Placement) -> bool {
        let Some(hold) = self.holds.all.get(bucket).filter(|hold| hold.placement == placement) else {
            return false;
        };
        self.declarers(cluster, bucket).next().is_some()
            || (hold.age(cluster) < IN_FLIGHT && self.bucket_config(cluster, bucket).placement != placement)
    }

    /// # Errors
    /// [`Failure::NotReady`] if the bucket's placement changes at this moment.
    pub(crate) fn check_not_held(
        &self,
        cluster: &Cluster,
        bucket: &Bucket,
        placement: Placement,
    ) -> Result<(), Failure> {
        if !self.refuses_write(cluster, bucket, placement) {
            return Ok(());
        }
        let away = self
            .declarers(cluster, bucket)
            .find(|node| !cluster.is_reachable(*node));
        let reason = match away.map(|node| cluster.name_of(node)) {
            Some(name) => format!(
                "{name} was declaring or deleting bucket {bucket} when it went away; the bucket takes writes again when {name} is back, or was declared lost"
            ),
            None => format!("bucket {bucket} is just being declared or deleted; try again"),
        };
        Err(Failure::NotReady { reason })
    }
}
