//! Checks that a page of changes which has reached the present has every write that its sources had on disk when it was asked for.

use annulus_causality::TokenKey;
use annulus_coordinator::{ChangesPage, ChangesRequest, Event, FeedPosition, Since};
use annulus_ring::{Bucket, NodeId, PartitionId};
use annulus_storage::LogPosition;

use crate::world::World;

/// The name of the promise.
pub(crate) const PROMISE: &str = "pages reach the present";

/// A request for the changes up to now.
#[derive(Debug)]
pub(crate) struct Asked {
    bucket: Bucket,
    token: String,
    /// For each node at that moment: how often it had started, and its last batch on disk.
    disks: Vec<(u32, u64)>,
}

impl Asked {
    /// `None` for the first page, and for a request that waits for the next change.
    pub(crate) fn now(request: &ChangesRequest, world: &World) -> Option<Asked> {
        let disks = world.processes.iter().map(|process| (process.starts, process.synced));
        match &request.since {
            Since::Token(token) if request.wait.is_zero() => Some(Asked {
                bucket: request.bucket.clone(),
                token: token.clone(),
                disks: disks.collect(),
            }),
            _ => None,
        }
    }

    /// Describes a write that the page lacks. Pages whose sources have changed are not checked, because their tokens do not say where they began.
    pub(crate) fn missing_from(&self, page: &ChangesPage, key: &TokenKey, world: &World) -> Option<String> {
        if page.has_more {
            return None;
        }
        let open = |token| FeedPosition::open(key, &self.bucket, token).ok();
        let (before, after) = (open(&self.token)?, open(&page.token)?);
        let is_continued = before.ring == after.ring
            && before.sources.keys().eq(after.sources.keys())
            && before.gaps_end.is_empty()
            && after.gaps_end.is_empty();
        let mut sources = before.sources.keys().filter(|_| is_continued);
        sources.find_map(|source| self.missing_of(*source, &before, page, world))
    }

    fn missing_of(&self, source: NodeId, from: &FeedPosition, page: &ChangesPage, world: &World) -> Option<String> {
        let index = world.index(source)?;
        let (process, (starts, synced)) = (&world.processes[index], *self.disks.get(index)?);
        let node = process.node.as_ref().filter(|_| process.starts == starts)?;
        let topology = node.topology()?;
        let place = from.sources[&source];
        if topology.ring().fingerprint() != from.ring || place.incarnation != node.incarnation() {
            return None;
        }
        // The first source that owns a partition serves it.
        let serves = |partition: PartitionId| {
            let list = topology.preference_list(partition);
            from.sources.keys().find(|source| list.is_owner(**source)) == Some(&source)
        };
        let start = LogPosition {
            batch: place.batch,
            entry: place.entry,
        };
        let logged = node
            .replica()
            .changes()
            .read(&self.bucket, from.placement, b"", start, usize::MAX, &serves);
        let mut on_disk = logged
            .ok()??
            .changes
            .into_iter()
            .filter(|change| change.until.batch <= synced);
        let missing = on_disk.find(|change| {
            let mut events = page.events.iter();
            !events.any(|event| matches!(event, Event::Key(event) if event.key == change.address.key))
        })?;
        Some(format!(
            "{}/{}: n{} had a write on disk, in batch {}, when a page was asked for, and the page lacks it",
            self.bucket,
            missing.address.key.as_bytes().escape_ascii(),
            index + 1,
            missing.until.batch
        ))
    }
}
