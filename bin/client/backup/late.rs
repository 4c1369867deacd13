//! Follows what clients remove while a span is undone in place. Such a key may look as the span has left it, but must not come back.

use std::{collections::BTreeMap, time::Duration};

use annulus_backup::{Generation, Point, RemovalLog, StoredKey};
use annulus_client::Client;

use super::source::Cluster;

/// How often, and at which interval, the first read looks whether the log has all that a majority has.
const LOOKS: usize = 200;
const INTERVAL: Duration = Duration::from_millis(50);

/// The removals since the newest point of a backup.
pub(crate) struct LateRemovals {
    cluster: Cluster,
    /// By bucket. An error says why some removals after the span may be unknown.
    logs: BTreeMap<String, Result<RemovalLog, String>>,
    now_ms: u64,
}

impl LateRemovals {
    /// Reads those until `now_ms`, for a span that ends at `end_ms`.
    pub(super) async fn read(
        client: Client,
        newest: &Point,
        buckets: impl Iterator<Item = &String>,
        (end_ms, now_ms): (u64, u64),
    ) -> LateRemovals {
        let (cluster, mut logs) = (Cluster::new(client), BTreeMap::new());
        for bucket in buckets {
            let is_unbroken = |generation: &&Generation| generation.followed_since_ms <= Some(end_ms);
            let log = match newest.generation(bucket).filter(is_unbroken) {
                Some(generation) => read_until(&cluster, RemovalLog::after(bucket, generation), now_ms).await,
                None => Err("the backup has not followed its bucket ever since".to_owned()),
            };
            logs.insert(bucket.clone(), log);
        }
        LateRemovals { cluster, logs, now_ms }
    }

    /// Reads the removals that have happened in a bucket meanwhile. Fails with the reason why some may be unknown.
    pub(crate) async fn read_on(&mut self, bucket: &str) -> Result<(), String> {
        match self.logs.get_mut(bucket) {
            Some(Ok(log)) => log.read(&self.cluster).await.map(drop),
            Some(Err(why)) => Err(why.clone()),
            None => Ok(()),
        }
    }

    pub(crate) fn has(&self, bucket: &str, stored: &StoredKey) -> bool {
        matches!(self.logs.get(bucket), Some(Ok(log)) if log.has(stored, self.now_ms))
    }
}

async fn read_until(cluster: &Cluster, mut log: RemovalLog, time_ms: u64) -> Result<RemovalLog, String> {
    for _ in 0..LOOKS {
        if log.read(cluster).await? >= Some(time_ms) {
            return Ok(log);
        }
        tokio::time::sleep(INTERVAL).await;
    }
    Err("too few of its owners answer".to_owned())
}
