//! Keeps the `after` of each key's last record, which is the `before` of its next one.
//!
//! **The topic is the truth.** These files only save reading it. They say up to which offsets they have it, and the sink reads the rest
//! at the start of each run. So a crash may take their last changes, as long as fjall keeps the earlier ones. They may
//! be deleted while no connector runs.

use std::{collections::BTreeMap, path::Path};

use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::Offsets;
use crate::sink::SinkError;

const CACHE_BYTES: u64 = 32 << 20;
/// The key of the [`TopicPosition`], in a keyspace of its own.
const PLACE: &str = "place";

/// The new `after` of some keys. `None` for those without a value.
pub(super) type Afters = BTreeMap<Vec<u8>, Option<Box<RawValue>>>;

/// How much of which topic the files have.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct TopicPosition {
    pub(super) topic_id: Option<String>,
    pub(super) offsets: Offsets,
}

pub(super) struct Images {
    folder: String,
    database: Database,
    afters: Keyspace,
    meta: Keyspace,
    pub(super) place: TopicPosition,
}

impl Images {
    pub(super) fn open(path: &Path) -> Result<Images, SinkError> {
        let folder = path.display().to_string();
        let open = || -> Result<Images, Box<dyn std::error::Error>> {
            // They have the bucket's values.
            std::os::unix::fs::DirBuilderExt::mode(std::fs::DirBuilder::new().recursive(true), 0o700).create(path)?;
            let database = Database::builder(path)
                .cache_size(CACHE_BYTES)
                .worker_threads(1)
                .open()?;
            let meta = database.keyspace("meta", KeyspaceCreateOptions::default)?;
            let place = meta
                .get(PLACE)?
                .map(|stored| serde_json::from_slice(&stored))
                .transpose()?;
            Ok(Images {
                folder: folder.clone(),
                afters: database.keyspace("afters", KeyspaceCreateOptions::default)?,
                database,
                meta,
                place: place.unwrap_or_default(),
            })
        };
        open().map_err(|error| failed(&folder, &*error))
    }

    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Box<RawValue>>, SinkError> {
        let stored = self.afters.get(key).map_err(|error| failed(&self.folder, &error))?;
        let after = stored.map(|stored| serde_json::from_slice(&stored)).transpose();
        after.map_err(|error| failed(&self.folder, &error))
    }

    /// Stores what the records before these offsets have changed, in one step with the offsets.
    pub(super) fn advance(
        &mut self,
        afters: Afters,
        offsets: impl IntoIterator<Item = (usize, i64)>,
    ) -> Result<(), SinkError> {
        self.place.offsets.extend(offsets);
        let mut batch = self.database.batch();
        for (key, after) in afters {
            match after {
                Some(after) => batch.insert(&self.afters, key, after.get()),
                None => batch.remove(&self.afters, key),
            }
        }
        batch.insert(
            &self.meta,
            PLACE,
            serde_json::to_vec(&self.place).expect("numbers and text"),
        );
        batch.commit().map_err(|error| failed(&self.folder, &error))
    }

    /// Forgets all records, because they were those of another topic.
    pub(super) fn clear(&mut self) -> Result<(), SinkError> {
        self.place = TopicPosition::default();
        self.afters.clear().map_err(|error| failed(&self.folder, &error))?;
        self.advance(Afters::new(), [])
    }
}

fn failed(folder: &str, error: &dyn std::error::Error) -> SinkError {
    SinkError::Permanent(format!(
        "cannot use the before-images in {folder}: {error}. If they are damaged, delete that directory; they are then read from the topic again"
    ))
}
