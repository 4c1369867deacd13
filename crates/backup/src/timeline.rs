//! Replays the records of a key, to find what it was at each point.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use annulus_causality::{CausalContext, ConflictPolicy, Object, Version};
use annulus_coordinator::HiddenChanges;
use bytes::Bytes;

use crate::batches::Trace;
use crate::header::{Header, Kind};

/// A key that differs from what it was at the point before.
#[derive(Debug)]
pub struct Change<'a> {
    /// The time of the point.
    pub time_ms: u64,
    /// The key at that point.
    pub object: &'a Object,
    /// Its bucket at that point.
    pub kind: Kind,
}

/// What a backup has of a key.
#[derive(Debug, Default)]
pub struct StoredKey {
    /// Its name.
    pub key: Bytes,
    /// What it was at the point that was asked for. It may have no value.
    pub object: Object,
    /// What it was at the last point that was read.
    pub newest: Object,
    /// When it was last written.
    pub(crate) written_ms: Option<u64>,
    /// The time of the last point that shows a removal. Expiry is none.
    pub(crate) removed_ms: Option<u64>,
    /// The time of the last point that lacks a version of the point before, be it removed or replaced. Expiry does not count.
    pub(crate) version_gone_ms: Option<u64>,
    /// The time of its last [hidden change](HiddenChanges) after the point that was asked for.
    pub(crate) hidden_ms: Option<u64>,
    /// The time of the latest version in any record after that point. No point shows a version that has expired before the next one.
    pub(crate) recorded_ms: Option<u64>,
    /// In a strong bucket: its changes after that point.
    pub(crate) traces: Vec<Trace>,
}

impl StoredKey {
    /// A key of which the backup has nothing.
    pub fn absent(key: Bytes) -> StoredKey {
        StoredKey {
            key,
            ..StoredKey::default()
        }
    }

    /// The time of its last change that a point shows.
    pub(crate) fn changed_ms(&self) -> Option<u64> {
        self.written_ms.max(self.removed_ms)
    }
}

/// From the point with this index on, a bucket has this generation. `None` if the points lack the bucket.
type Switch = (usize, Option<(u64, Kind)>);

/// Some consecutive points.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// The file and the time of each.
    points: Vec<(u64, u64)>,
    switches: BTreeMap<String, Vec<Switch>>,
}

impl Timeline {
    /// Adds a point. `is_wanted` selects the buckets.
    pub(crate) fn add(&mut self, header: &Header, time_ms: u64, is_wanted: impl Fn(&str) -> bool) {
        for (bucket, _) in header.current().filter(|(bucket, _)| is_wanted(bucket)) {
            if !self.switches.contains_key(bucket) {
                self.switches.insert(bucket.clone(), Vec::new());
            }
        }
        for (bucket, switches) in &mut self.switches {
            let current = header
                .buckets
                .get(bucket)
                .and_then(|generations| generations.current.as_ref());
            let current = current.map(|current| (current.id, current.facts.kind));
            if switches.last().is_none_or(|(_, before)| *before != current) {
                switches.push((self.points.len(), current));
            }
        }
        debug_assert!(
            self.points.last().is_none_or(|(file, _)| *file <= header.number),
            "points come in the order of their files"
        );
        self.points.push((header.number, time_ms));
    }

    pub(crate) fn replay<F: FnMut(Change<'_>)>(&self, bucket: &str, key: Bytes, on_change: F) -> Replay<'_, F> {
        Replay {
            points: &self.points,
            switches: self.switches.get(bucket).map_or(&[], Vec::as_slice),
            current: None,
            joined: BTreeMap::new(),
            hidden: BTreeMap::new(),
            known: CausalContext::new(),
            pending: None,
            revision: None,
            stored: StoredKey::absent(key),
            on_change,
        }
    }
}

/// Looks at a key only at those points at which it may have changed.
pub(crate) struct Replay<'a, F> {
    points: &'a [(u64, u64)],
    /// Those that are still to come.
    switches: &'a [Switch],
    current: Option<(u64, Kind)>,
    /// The join of the records so far, by generation.
    joined: BTreeMap<u64, Object>,
    /// The hidden changes that were not looked at yet, by generation.
    hidden: BTreeMap<u64, HiddenChanges>,
    /// The dots that earlier generations have known. A snapshot has no record of a deleted key.
    known: CausalContext,
    /// The first point that has the last record, unless it was looked at.
    pending: Option<usize>,
    /// The greatest revision in any record so far.
    revision: Option<NonZeroU64>,
    stored: StoredKey,
    on_change: F,
}

impl<F: FnMut(Change<'_>)> Replay<'_, F> {
    /// Records must come in the order of their files.
    pub(crate) fn add(&mut self, file: u64, generation: u64, object: Object, hidden: &HiddenChanges) {
        let point = self.points.partition_point(|(of_point, _)| *of_point < file);
        debug_assert!(
            self.pending.is_none_or(|pending| pending <= point),
            "records come in the order of their files"
        );
        self.look_before(point);
        if point > 0 {
            let written = object.versions().iter().map(|(_, version)| version.modified.millis);
            self.stored.recorded_ms = self.stored.recorded_ms.max(written.max());
        }
        if let Some(version) = object.latest().filter(|latest| latest.revision > self.revision) {
            self.revision = version.revision;
            let write = version.revision.map(|revision| (revision, version.modified.millis));
            self.stored.traces.extend((point > 0).then_some(Trace { point, write }));
        }
        let joined = match self.joined.remove(&generation) {
            Some(known) => known.join(object),
            None => object,
        };
        if !hidden.dots.is_empty() {
            self.hidden.entry(generation).or_default().union(hidden);
        }
        self.joined.insert(generation, joined);
        self.pending = Some(point);
    }

    pub(crate) fn finish(mut self) -> StoredKey {
        self.look_before(self.points.len());
        self.stored
    }

    fn look_before(&mut self, end: usize) {
        loop {
            let switch = self.switches.first().map(|(point, _)| *point);
            let Some(point) = switch
                .into_iter()
                .chain(self.pending)
                .min()
                .filter(|point| *point < end)
            else {
                return;
            };
            self.pending.take_if(|pending| *pending == point);
            if switch == Some(point) {
                self.known.union(self.stored.newest.context());
                self.current = self.switches.split_off_first().and_then(|(_, current)| *current);
            }
            // A new snapshot may follow a break in the feed, which hides any number of changes.
            let is_strong = self.current.is_some_and(|(_, kind)| kind.is_strong);
            let before = (switch == Some(point) && point > 0 && is_strong).then(|| self.stored.newest.digest());
            self.look_at(point);
            if before.is_some_and(|before| self.stored.newest.digest() != before) {
                self.stored.traces.push(Trace { point, write: None });
            }
        }
    }

    fn look_at(&mut self, point: usize) {
        let (time_ms, kind) = (
            self.points[point].1,
            self.current.map(|(_, kind)| kind).unwrap_or_default(),
        );
        let object = self.current.and_then(|(generation, _)| self.joined.get(&generation));
        let object = object.cloned().unwrap_or_default();
        let object = if kind.is_strong {
            object.with_latest_only()
        } else {
            object
        };
        if point == 0 {
            self.stored.object = object.clone();
        }
        let before = std::mem::replace(&mut self.stored.newest, object);
        let object = &self.stored.newest;
        let hidden = self.current.and_then(|(generation, _)| self.hidden.remove(&generation));
        let hidden = hidden.filter(|hidden| point > 0 && is_news(&hidden.dots, &before, &self.known));
        if let Some(hidden) = &hidden {
            // Early files store no time, so use that of the point.
            let hidden_ms = if hidden.logged_ms == u64::MAX {
                time_ms
            } else {
                hidden.logged_ms
            };
            self.stored.hidden_ms = self.stored.hidden_ms.max(Some(hidden_ms));
        }
        let is_deleted = !object.has_values() && before.unexpired(time_ms).next().is_some();
        if kind.is_strong && (hidden.is_some() || is_deleted) {
            self.stored.traces.push(Trace { point, write: None });
        }
        if !before.dots().eq(object.dots()) {
            let written_ms = only_in(object, &before).map(|version| version.modified.millis).max();
            let gone = || only_in(&before, object).filter(|version| !version.is_expired(time_ms));
            let is_any_gone = gone().next().is_some();
            // A write replaces a value or a total. But in a set or a map, it says nothing about when another entry was removed.
            let is_removed = match kind.conflicts {
                ConflictPolicy::Set => has_others(gone(), object, |version| &version.value),
                ConflictPolicy::Map => has_others(gone(), object, |version| &version.meta),
                _ => written_ms.is_none() && is_any_gone,
            };
            self.stored.written_ms = self.stored.written_ms.max(written_ms);
            self.stored.version_gone_ms = self.stored.version_gone_ms.max(is_any_gone.then_some(time_ms));
            self.stored.removed_ms = self.stored.removed_ms.max(is_removed.then_some(time_ms));
            if is_removed && hidden.is_none() {
                // No log has named it, as after a break in the feed. It may have happened at any time until this point.
                self.stored.hidden_ms = self.stored.hidden_ms.max(Some(time_ms));
            }
            (self.on_change)(Change { time_ms, object, kind });
        }
    }
}

/// After a failover, another node names changes again, with the time at which it has learned of them. A node that has lost a version by a
/// read repair names that version.
fn is_news(dots: &CausalContext, before: &Object, known: &CausalContext) -> bool {
    before.dots().any(|dot| dots.contains(dot)) || !dots.difference(known).is_subset(before.context())
}

fn only_in<'a>(one: &'a Object, other: &'a Object) -> impl Iterator<Item = &'a Version> {
    let lacks = |dot| other.versions().binary_search_by_key(dot, |(dot, _)| *dot).is_err();
    one.versions()
        .iter()
        .filter(move |(dot, _)| lacks(dot))
        .map(|(_, version)| version)
}

/// Whether one of `versions` has a name that no version of `object` has.
fn has_others<'a, T: Ord>(
    versions: impl Iterator<Item = &'a Version>,
    object: &'a Object,
    name: impl Fn(&'a Version) -> T,
) -> bool {
    let names = LazyCell::new(|| BTreeSet::from_iter(object.versions().iter().map(|(_, version)| name(version))));
    versions.map(&name).any(|other| !names.contains(&other))
}

#[cfg(test)]
mod tests {
    use annulus_causality::{Actor, Dot, Timestamp};

    use super::*;
    use crate::span::{Kept, Span, Verdict};

    #[test]
    fn a_write_that_expires_between_two_points_keeps_its_key_from_an_undo() {
        let timeline = Timeline {
            points: vec![(1, 100), (2, 200), (4, 400)],
            switches: [("b".to_owned(), vec![(0, Some((1, Kind::default())))])].into(),
        };
        let (node, incarnation) = (1, 1);
        let mut replay = timeline.replay("b", Bytes::new(), |_| {});
        let mut object = Object::default();
        for (file, written_ms) in [(1, Some(90)), (2, Some(190)), (3, Some(290)), (4, None)] {
            let version = written_ms.map(|millis| {
                Version::new(
                    Bytes::new(),
                    None,
                    Vec::new(),
                    Timestamp { millis, logical: 0 },
                    (file > 1).then_some(350),
                )
            });
            object = object.write(
                Dot::new(Actor { node, incarnation }, file),
                version,
                None,
                ConflictPolicy::Siblings,
            );
            replay.add(file, 1, object.clone(), &HiddenChanges::default());
        }
        let stored = replay.finish();
        let verdict = |until_ms| {
            let span = Span {
                from_ms: 150,
                until_ms,
                has_late_deletes: false,
                trusts_values: false,
            };
            span.judge(&stored)
        };
        assert_eq!(
            [250, 300].map(verdict),
            [Verdict::Kept(Kept::ChangedAgain(290)), Verdict::Undo]
        );
    }
}
