//! Brings the keys of a backup up to the present, to undo a span in place.
//!
//! It reads from the cluster what `backup run` would store next, and adds that as one more point, which no file has. So the same rules apply
//! whether the backup runs or not.

use std::collections::BTreeMap;

use annulus_mutants::{Mutant, planted};

use crate::backup::{Backup, Moment, Point};
use crate::error::Error;
use crate::header::Kind;
use crate::keys::{Keys, Points, Selection, Unsorted, Wanted};
use crate::place::Place;
use crate::source::{Source, SourceError};
use crate::span::{Span, Verdict};
use crate::timeline::StoredKey;
use crate::watch::Watch;
use crate::writer::{Reached, Writer};

/// Keys that are being brought up to the present.
pub struct Present {
    unsorted: Unsorted,
    wanted: Wanted,
    writer: Writer,
    /// The buckets that have not reached the present yet.
    behind: Vec<String>,
    /// The cluster's time at its first answer.
    begun_ms: Option<u64>,
    waits_for_links: bool,
    /// The buckets that have what their links' sources had then.
    linked: BTreeMap<String, Linked>,
}

struct Linked {
    /// When the cluster first said that the links have caught up.
    known_ms: u64,
    /// [`LinkTimes::latest_ms`](annulus_coordinator::LinkTimes::latest_ms) at that time.
    latest_ms: u64,
}

impl<P: Place> Backup<P> {
    /// Reads and checks the files of a point, and of all later ones. `progress` gets the bytes that are done, and their total.
    pub async fn present(
        &self,
        point: &Point,
        selection: &Selection,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Present, Error> {
        let unsorted = self.unsorted(point, selection, Points::UntilNewest, progress).await?;
        // Only a sloppy state can be later than the newest point.
        let mut header = match self.newest() {
            Some(newest) if newest.file >= point.header.number => self.point(Moment::Point(None)).await?.header,
            _ => point.header.clone(),
        };
        header.buckets.values_mut().for_each(|both| both.next = None);
        let is_selected = |bucket: &&String| selection.bucket.as_ref().is_none_or(|selected| selected == *bucket);
        Ok(Present {
            unsorted,
            wanted: selection.keys.clone(),
            writer: Writer::on(header),
            behind: point.buckets.keys().filter(is_selected).cloned().collect(),
            begun_ms: None,
            waits_for_links: true,
            linked: BTreeMap::new(),
        })
    }
}

impl Present {
    /// Does not wait for the changes that linked clusters have not passed on yet.
    pub fn ignore_links(&mut self) {
        self.waits_for_links = false;
    }

    /// Reads until it has every write that a majority had when it first asked. Returns why it is not there yet; then call it again later.
    ///
    /// # Errors
    /// Only if a retry cannot succeed.
    pub async fn catch_up(&mut self, source: &impl Source) -> Result<Option<String>, Error> {
        while let Some(bucket) = self.behind.last().filter(|_| !planted(Mutant::UndoTrustsBackup)) {
            let (which, token) = self.writer.needed_for_point(bucket);
            let answer = match source.page(bucket, token.as_deref()).await {
                Ok(answer) => answer,
                Err(SourceError::Away(why)) => return Ok(Some(why)),
                Err(SourceError::Refused(why)) => return Err(Error::Refused(why)),
            };
            self.writer.check_cluster(&answer.cluster)?;
            // The cluster's clock may have been set back since.
            let begun_ms = *self
                .begun_ms
                .insert(answer.wall_ms.min(self.begun_ms.unwrap_or(u64::MAX)));
            if answer.links.earliest_ms < begun_ms && self.waits_for_links {
                return Ok(Some(format!(
                    "bucket {bucket} is behind a cluster that it follows, directly or through others; if that one is gone for good, add --ignore-links"
                )));
            }
            // What a link has brought may not be in this page yet.
            let mut needed_ms = begun_ms;
            if answer.links.latest_ms > 0 {
                let known = Linked {
                    known_ms: answer.wall_ms,
                    latest_ms: answer.links.latest_ms,
                };
                needed_ms = self.linked.entry(bucket.clone()).or_insert(known).known_ms;
            }
            let reached = self.writer.add_page(bucket, which, &answer);
            let (file, body) = (self.writer.header.number + 1, self.writer.take_body());
            self.unsorted.add(file, body, &self.wanted, |_, _| true)?;
            match reached {
                Reached::More if answer.page.is_ok() => {}
                Reached::More => {
                    return Ok(Some(format!(
                        "the nodes do not keep the changes of bucket {bucket} for long enough"
                    )));
                }
                Reached::End(until_ms) if until_ms >= Some(needed_ms) => drop(self.behind.pop()),
                _ => return Ok(Some(unconfirmed(bucket))),
            }
        }
        Ok(None)
    }

    /// The number of buckets that have not reached the present yet.
    pub fn behind(&self) -> usize {
        self.behind.len()
    }

    /// Call this after [`Present::catch_up`] has returned `None`. Removals that no file has count at `now_ms`, the time at which the undo began.
    pub fn finish(mut self, span: Span, now_ms: u64) -> Result<(Keys, Undo, Watch), Error> {
        let mut header = self.writer.header;
        header.number += 1;
        self.unsorted
            .timeline
            .add(&header, now_ms.max(header.time_ms), |_| true);
        let generations = header.current();
        let generations: BTreeMap<_, _> = generations
            .map(|(bucket, generation)| (bucket.clone(), generation.clone()))
            .collect();
        let after_ms = span.until_ms.min(now_ms).min(self.begun_ms.unwrap_or(now_ms));
        let mut doubts = BTreeMap::new();
        for (bucket, generation) in &generations {
            let why = if generation
                .followed_since_ms
                .is_none_or(|since_ms| since_ms > span.until_ms)
            {
                "the backup and the nodes no longer know all deletes after the span"
            } else if self
                .linked
                .get(bucket)
                .is_some_and(|linked| linked.latest_ms > span.until_ms)
            {
                "its links do not pass on the delete of a key that has no value"
            } else {
                continue;
            };
            doubts.insert(bucket.clone(), (why, generation.facts.kind));
        }
        let undo = Undo { doubts, span, now_ms };
        Ok((
            self.unsorted.sort()?,
            undo,
            Watch::new(generations, self.wanted, after_ms),
        ))
    }
}

pub(crate) fn unconfirmed(bucket: &str) -> String {
    format!("too few owners of bucket {bucket} answer; a majority is needed, in each of its regions")
}

/// Judges the keys that a [`Present`] has read.
pub struct Undo {
    doubts: BTreeMap<String, (&'static str, Kind)>,
    span: Span,
    now_ms: u64,
}

impl Undo {
    /// Why some hidden changes after the span may be missing in a bucket, if they may.
    pub fn doubt(&self, bucket: &str) -> Option<&'static str> {
        self.doubts.get(bucket).map(|(why, _)| *why)
    }

    /// What becomes of one of the keys.
    pub fn judge(&self, bucket: &str, stored: &StoredKey) -> Verdict {
        match self.doubts.get(bucket) {
            Some((_, kind)) => self.span.judge_in_doubt(stored, *kind, self.now_ms),
            None => self.span.judge(stored),
        }
    }
}
