//! Reads the changes of a bucket and writes them to a sink. The position is stored only after the sink has stored all changes before it.

use std::{
    fmt::Display,
    fs::File,
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use annulus_client::{
    Cause, Client, Consistency, Context, Error, Event, Feed, FeedOptions, KeyEvent, KeyState, Options, Quorum, Removal,
    Since, Values,
};
use futures_util::{StreamExt as _, TryStreamExt as _, future, stream};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{info, warn};

use crate::{
    position::{self, Position, PositionError},
    progress::Progress,
    sink::{Change, Origin, Sink, SinkError},
};

/// Limits of one write: the number of changes, and the bytes of their values. The last change may exceed the limit of bytes.
const MAX_CHANGES: usize = 2000;
const MAX_BYTES: usize = 8 << 20;
/// How long the first change of a batch waits for further ones.
const LINGER: Duration = Duration::from_millis(5);
/// The first and the longest pause before the connector tries a failed write again.
const PAUSE: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(30));
/// How long a write may take after the connector was told to stop.
const GRACE: Duration = Duration::from_secs(5);
/// Keys that are read at the same time, to find those that the bucket no longer has.
const CONCURRENT_READS: usize = 32;
/// How long the connector looks for such keys before it copies further changes.
const CLEAN_FOR: Duration = Duration::from_secs(1);

const OTHER_TARGET: &str = "the target was deleted and created again";

/// A connector has stopped because a person must do something.
#[derive(Debug, thiserror::Error)]
pub enum ConnectorError {
    /// The changes cannot be read.
    #[error("{0}")]
    Read(#[from] Error),
    /// The changes cannot be written.
    #[error("{0}")]
    Write(#[from] SinkError),
    /// The position cannot be loaded or stored.
    #[error("{0}")]
    Position(#[from] PositionError),
}

/// Copies the changes of a bucket to a sink.
pub struct Connector<S> {
    client: Client,
    bucket: String,
    sink: S,
    file: PathBuf,
    /// Held as long as the connector uses the file.
    _lock: File,
    position: Position,
    progress: Arc<Progress>,
    /// Whether the feed is in the middle of a snapshot.
    in_snapshot: bool,
    reading: Health,
    writing: Health,
    cleaning: Health,
    /// Keys that the target has and the bucket may lack.
    unchecked: Vec<Vec<u8>>,
    /// When to look for such keys again.
    clean_at: Instant,
}

#[derive(Default)]
struct Batch {
    changes: Vec<Change>,
    bytes: usize,
    /// The last token, and whether it is in the middle of a snapshot.
    token: Option<(String, bool)>,
    /// The feed cannot continue, because its token is too old.
    must_restart: bool,
}

impl<S: Sink> Connector<S> {
    /// Continues at the position in the file. If there is none, begins with the present state of the bucket. `target` is the name of
    /// the target. It is stored in the file, so that the file is not used for another target by mistake.
    ///
    /// # Errors
    /// If the file cannot be read, if another connector uses it, or if it belongs to another bucket or target.
    pub fn new(
        client: Client,
        bucket: &str,
        sink: S,
        target: &str,
        file: PathBuf,
        progress: Arc<Progress>,
    ) -> Result<Self, ConnectorError> {
        let lock = position::lock(&file)?;
        let position = Position::load(&file, &format!("bucket {bucket} and {target}"))?;
        Ok(Self {
            client,
            bucket: bucket.to_owned(),
            sink,
            file,
            _lock: lock,
            in_snapshot: position.in_snapshot,
            position,
            reading: Health::new(format!("read the changes of bucket {bucket}"), &progress),
            writing: Health::new(format!("write the changes of bucket {bucket} to {target}"), &progress),
            cleaning: Health::new(
                format!("find the keys that were deleted from bucket {bucket}"),
                &progress,
            ),
            progress,
            unchecked: Vec::new(),
            clean_at: Instant::now(),
        })
    }

    /// Copies changes until the sender of `stop` is dropped. If nodes or the target are away, it tries again and again.
    ///
    /// # Errors
    /// If a person must do something before the connector can go on. It can then be started again.
    pub async fn run(mut self, mut stop: watch::Receiver<()>) -> Result<(), ConnectorError> {
        loop {
            match self.copy(&mut stop).await {
                Err(ConnectorError::Write(SinkError::Lost(why))) => warn!("{why}"),
                ended => return ended,
            }
            self.position.token = None;
            sleep(PAUSE.0).await;
        }
    }

    async fn copy(&mut self, stop: &mut watch::Receiver<()>) -> Result<(), ConnectorError> {
        loop {
            let mut feed = tokio::select! {
                feed = self.begin() => feed?,
                _ = stop.changed() => return Ok(()),
            };
            let mut must_restart = false;
            while !must_restart {
                let batch = tokio::select! {
                    batch = self.collect(&mut feed) => batch?,
                    _ = stop.changed() => return Ok(()),
                };
                must_restart = batch.must_restart;
                let overdue = async {
                    // An error says that the sender was dropped.
                    let _ = stop.changed().await;
                    sleep(GRACE).await;
                };
                tokio::select! {
                    written = self.write(batch) => written?,
                    () = overdue => return Ok(()),
                }
            }
            self.position.token = None;
        }
    }

    async fn begin(&mut self) -> Result<Feed, ConnectorError> {
        // This also finds a wrong configuration at once.
        let id = self.target_id().await?;
        if self.is_other_target(id.as_ref()) {
            if self.position.token.take().is_some() {
                warn!("{OTHER_TARGET}");
            }
            self.position.claim = None;
        }
        self.position.target_id = id.or(self.position.target_id.take());
        let claim = loop {
            let claim = self.sink.claim(self.position.claim.as_deref()).await;
            if let Some(claim) = self.writing.unless_transient(claim).await {
                break claim?;
            }
        };
        self.position.claim = claim.mark;
        if !claim.follows_last && self.position.token.take().is_some() {
            warn!("another connector may have written to the target since this position was stored");
        }
        // Soon, because a claim that is not stored looks like that of another connector.
        self.position.store(&self.file)?;
        let since = match &self.position.token {
            Some(token) => Since::Token(token.clone()),
            None => {
                info!("copying the present state of bucket {}", self.bucket);
                self.in_snapshot = true;
                self.position.in_snapshot = true;
                // After the claim, so that no write of an earlier connector comes later.
                self.position.clean_before = loop {
                    let end = self.sink.end().await;
                    if let Some(end) = self.writing.unless_transient(end).await {
                        break end?;
                    }
                };
                self.unchecked.clear();
                Since::Beginning
            }
        };
        self.position.store(&self.file)?;
        let options = FeedOptions {
            since,
            values: Values::Included,
            ..FeedOptions::default()
        };
        Ok(self.client.changes(&self.bucket, &options)?)
    }

    async fn target_id(&mut self) -> Result<Option<String>, ConnectorError> {
        loop {
            let id = self.sink.id().await;
            if let Some(id) = self.writing.unless_transient(id).await {
                return Ok(id?);
            }
        }
    }

    /// Whether this is not the ID of the target that has the changes so far.
    fn is_other_target(&self, id: Option<&String>) -> bool {
        let known = self.position.target_id.as_ref();
        known.is_some() && id.is_some() && known != id
    }

    /// Waits for the first change, and takes those that follow at once.
    async fn collect(&mut self, feed: &mut Feed) -> Result<Batch, ConnectorError> {
        let mut batch = Batch::default();
        // If there are no changes, the feed still sends a token every few seconds.
        let mut end: Option<Instant> = None;
        while batch.changes.len() < MAX_CHANGES && batch.bytes < MAX_BYTES {
            let patience = end.map_or(Duration::MAX, |end| end.saturating_duration_since(Instant::now()));
            let Ok(event) = timeout(patience, feed.next()).await else {
                break;
            };
            let event = match event {
                Err(error) if error.is_transient() => {
                    self.reading.failed(&error);
                    continue;
                }
                Err(error) if matches!(error.cause(), Cause::TokenTooOld(_)) => {
                    warn!("the cluster no longer knows all changes since the last position");
                    batch.must_restart = true;
                    break;
                }
                event => event?,
            };
            self.reading.works();
            // Changes that keep coming must not delay the first one.
            end.get_or_insert_with(|| Instant::now() + LINGER);
            match event {
                Some(Event::SnapshotBegin) => self.in_snapshot = true,
                Some(Event::SnapshotEnd) => self.in_snapshot = false,
                Some(Event::Token(token)) => batch.token = Some((token, self.in_snapshot)),
                Some(Event::Key(event)) => {
                    batch.bytes += size(&event);
                    let origin = if self.in_snapshot {
                        Origin::Snapshot
                    } else {
                        Origin::Feed
                    };
                    batch.changes.push(Change { event, origin });
                }
                None => break,
            }
        }
        Ok(batch)
    }

    async fn write(&mut self, batch: Batch) -> Result<(), ConnectorError> {
        self.write_changes(&batch.changes).await?;
        if let Some((token, in_snapshot)) = batch.token {
            // Also if nothing has changed, so that a new target gets the present state soon.
            let id = self.target_id().await?;
            if self.is_other_target(id.as_ref()) {
                return Err(SinkError::Lost(OTHER_TARGET.to_owned()).into());
            }
            if self.position.token.as_ref() != Some(&token) {
                if self.position.in_snapshot && !in_snapshot {
                    info!("the present state is complete; copying changes");
                }
                self.position.token = Some(token);
                self.position.in_snapshot = in_snapshot;
                self.position.store(&self.file)?;
            }
        }
        let begun = Instant::now();
        while self.is_cleaning_due() && begun.elapsed() < CLEAN_FOR {
            self.clean().await?;
        }
        Ok(())
    }

    async fn write_changes(&mut self, changes: &[Change]) -> Result<(), ConnectorError> {
        if changes.is_empty() {
            return Ok(());
        }
        loop {
            let written = self.sink.write(changes).await;
            if let Some(written) = self.writing.unless_transient(written).await {
                written?;
                self.progress.count_changes(changes.len());
                return Ok(());
            }
        }
    }

    /// Whether the target may have keys that the bucket no longer has, and it is time to delete them.
    fn is_cleaning_due(&self) -> bool {
        self.position.clean_before.is_some() && !self.position.in_snapshot && Instant::now() >= self.clean_at
    }

    /// Deletes some keys from the target that the bucket no longer has. This happens between two writes of changes. So if such a key is
    /// created again at the same time, that change is written after the delete.
    async fn clean(&mut self) -> Result<(), ConnectorError> {
        let Some(before) = self.position.clean_before.clone() else {
            return Ok(());
        };
        if self.unchecked.is_empty() {
            match self.sink.next_keys(&before).await {
                Err(SinkError::Transient(why)) => {
                    self.clean_later(&why);
                    return Ok(());
                }
                keys => self.unchecked = keys?,
            }
        }
        if self.unchecked.is_empty() {
            info!("the target has no more keys that the bucket lacks");
            self.position.clean_before = None;
            return Ok(self.position.store(&self.file)?);
        }
        match missing(&self.client, &self.bucket, &self.unchecked).await {
            Ok(keys) => {
                self.cleaning.works();
                let deletes: Vec<_> = keys.into_iter().map(delete).collect();
                self.write_changes(&deletes).await?;
                self.unchecked.clear();
            }
            Err(error) if error.is_transient() => self.clean_later(&error),
            Err(error) => return Err(error.into()),
        }
        Ok(())
    }

    /// Changes are copied in the meantime.
    fn clean_later(&mut self, why: &dyn Display) {
        self.cleaning.failed(why);
        self.clean_at = Instant::now() + PAUSE.1;
    }
}

/// The keys without a value. In an eventual bucket, this asks all replicas: if it missed a write, the key would be deleted in the target, and stay deleted.
async fn missing(client: &Client, bucket: &str, keys: &[Vec<u8>]) -> Result<Vec<Vec<u8>>, Error> {
    let is_strong = match client.bucket(bucket).await {
        Err(error) if error.status() == Some(404) => false,
        declaration => declaration?.consistency == Some(Consistency::Strong),
    };
    let options = Options {
        r: (!is_strong).then_some(Quorum::All),
        sloppy: (!is_strong).then_some(false),
        ..Options::default()
    };
    let options = &options;
    let read = |key: Vec<u8>| async move {
        let head = client.head(bucket, &key, options).await?;
        Ok((head.siblings == 0).then_some(key))
    };
    let reads = stream::iter(keys.to_vec()).map(read).buffer_unordered(CONCURRENT_READS);
    reads.try_filter_map(future::ok).try_collect().await
}

fn delete(key: Vec<u8>) -> Change {
    Change {
        event: KeyEvent {
            key,
            id: String::new(),
            context: Context::new(""),
            state: KeyState::Absent { reason: Removal::Other },
        },
        origin: Origin::Snapshot,
    }
}

fn size(event: &KeyEvent) -> usize {
    match &event.state {
        KeyState::Present { versions, .. } => versions
            .iter()
            .flat_map(|version| &version.bytes)
            .map(|bytes| bytes.len())
            .sum(),
        KeyState::Absent { .. } => 0,
    }
}

/// Logs when something begins to fail, and when it works again.
struct Health {
    what: String,
    progress: Arc<Progress>,
    is_failing: bool,
    pause: Duration,
}

impl Health {
    fn new(what: String, progress: &Arc<Progress>) -> Self {
        Self {
            what,
            progress: Arc::clone(progress),
            is_failing: false,
            pause: PAUSE.0,
        }
    }

    fn failed(&mut self, why: &dyn Display) {
        self.progress.count_failure();
        if !self.is_failing {
            warn!("cannot {}, retrying: {why}", self.what);
        }
        self.is_failing = true;
    }

    fn works(&mut self) {
        if self.is_failing {
            info!("can {} again", self.what);
        }
        self.is_failing = false;
        self.pause = PAUSE.0;
    }

    /// The result, unless it is worth another try. Then this pauses first, for longer each time.
    async fn unless_transient<T>(&mut self, result: Result<T, SinkError>) -> Option<Result<T, SinkError>> {
        if let Err(SinkError::Transient(why)) = &result {
            self.failed(why);
            sleep(self.pause).await;
            self.pause = (2 * self.pause).min(PAUSE.1);
            return None;
        }
        self.works();
        Some(result)
    }
}
