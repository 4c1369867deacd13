//! Follows what clients change while a span is undone in place.
//!
//! A read does not show that a key was deleted again, or that a write has expired. The nodes' logs do.

use std::collections::{BTreeMap, BTreeSet};

use annulus_coordinator::BackedUpKey;

use crate::header::{Facts, Generation};
use crate::keys::Wanted;
use crate::present::unconfirmed;
use crate::source::{Source, SourceError};
use crate::writer::LATE_MS;

/// The keys that have changed since an undo began. It continues where [`Present`](crate::Present) has ended.
#[derive(Debug)]
pub struct Watch {
    generations: BTreeMap<String, Generation>,
    wanted: Wanted,
    /// Pages may repeat changes. Those until this time do not count.
    after_ms: u64,
    /// By bucket.
    changed: BTreeMap<String, BTreeSet<Box<[u8]>>>,
}

impl Watch {
    pub(crate) fn new(generations: BTreeMap<String, Generation>, wanted: Wanted, after_ms: u64) -> Watch {
        Watch {
            generations,
            wanted,
            after_ms,
            changed: BTreeMap::new(),
        }
    }

    /// Reads the log of a bucket to its end.
    ///
    /// # Errors
    /// [`SourceError::Away`] also if the log is further behind a majority than a point may be.
    pub async fn read_on(&mut self, source: &impl Source, bucket: &str) -> Result<(), SourceError> {
        let broken = || SourceError::Refused("the nodes no longer know all changes since the restore began".to_owned());
        let generation = self.generations.get_mut(bucket).ok_or_else(broken)?;
        let changed = self.changed.entry(bucket.to_owned()).or_default();
        loop {
            let token = generation.token.as_deref().ok_or_else(broken)?;
            let answer = source.page(bucket, Some(token)).await?;
            let (facts, page) = (generation.facts.continued(Facts::of(&answer)), answer.page);
            let (Ok(facts), Ok(page)) = (facts, page) else {
                generation.token = None;
                return Err(broken());
            };
            for BackedUpKey { key, object, hidden } in &page.keys {
                let written = object.versions().iter().map(|(_, version)| version.modified.millis);
                if written.fold(hidden.logged_ms, u64::max) > self.after_ms && self.wanted.has(key.as_bytes()) {
                    changed.insert(key.as_bytes().into());
                }
            }
            (generation.facts, generation.token) = (facts, Some(page.token));
            match page.complete_until_ms {
                _ if page.has_more => {}
                Some(until_ms) if until_ms + LATE_MS >= answer.wall_ms => return Ok(()),
                _ => return Err(SourceError::Away(unconfirmed(bucket))),
            }
        }
    }

    /// Whether a key has changed, as far as the log was read.
    pub fn has_changed(&self, bucket: &str, key: &[u8]) -> bool {
        self.changed.get(bucket).is_some_and(|keys| keys.contains(key))
    }
}
