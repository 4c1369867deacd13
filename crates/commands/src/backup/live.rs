//! Reads from the cluster what the backup lacks, before and while a span is undone in place.

use std::time::{Duration, Instant};

use annulus_backup::{Keys, Present, SourceError, Span, Undo, Watch};
use annulus_client::Client;
use tokio::{sync::Mutex, time::sleep};

use super::source::Cluster;
use crate::failure::Failure;

/// The pause between reads of a log that is behind.
const RETRY: Duration = Duration::from_millis(50);

/// The changes since an undo began. All keys that are being written share it.
pub(crate) struct LiveChanges {
    cluster: Cluster,
    /// How long a log may stay behind.
    deadline: Duration,
    followed: Mutex<Followed>,
}

struct Followed {
    watch: Watch,
    /// The bucket of the last read that has succeeded, and when that began.
    last_read: Option<(String, Instant)>,
    /// Since when reads have failed.
    failing_since: Option<Instant>,
}

impl LiveChanges {
    /// Brings the keys up to the present. Fails unless the cluster can say what a majority has, in each region.
    pub(super) async fn begin(
        client: &Client,
        mut present: Present,
        span: Span,
        now_ms: u64,
        deadline: Duration,
    ) -> Result<(Keys, Undo, LiveChanges), Failure> {
        let cluster = Cluster::new(client.clone());
        let (mut behind, mut stuck_since) = (usize::MAX, Instant::now());
        while let Some(why) = present.catch_up(&cluster).await? {
            if present.behind() < behind {
                (behind, stuck_since) = (present.behind(), Instant::now());
            } else if stuck_since.elapsed() >= deadline {
                return Err(
                    Failure::new(format!("cannot find out which keys have changed after the span: {why}")).advise(
                        "Repeat this once the cause is gone. `annulus backup get` shows old values without a cluster.",
                    ),
                );
            }
            sleep(RETRY).await;
        }
        let (keys, undo, watch) = present.finish(span, now_ms)?;
        let followed = Mutex::new(Followed {
            watch,
            last_read: None,
            failing_since: None,
        });
        Ok((
            keys,
            undo,
            LiveChanges {
                cluster,
                deadline,
                followed,
            },
        ))
    }

    /// Whether a key has changed until now. Callers that wait at the same time share one read of the log.
    pub(crate) async fn has_changed(&self, bucket: &str, key: &[u8]) -> Result<bool, String> {
        let asked = Instant::now();
        let followed = &mut *self.followed.lock().await;
        while !matches!(&followed.last_read, Some((read, began)) if read == bucket && *began >= asked) {
            let began = Instant::now();
            let why = match followed.watch.read_on(&self.cluster, bucket).await {
                Ok(()) => {
                    (followed.last_read, followed.failing_since) = (Some((bucket.to_owned(), began)), None);
                    break;
                }
                Err(SourceError::Away(_)) if followed.failing_since.get_or_insert(began).elapsed() < self.deadline => {
                    sleep(RETRY).await;
                    continue;
                }
                Err(why) => why,
            };
            return Err(format!("cannot find out whether it has changed meanwhile: {why}"));
        }
        Ok(followed.watch.has_changed(bucket, key))
    }
}
