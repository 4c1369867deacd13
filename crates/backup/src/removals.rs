//! Finds the removals that the states of a key do not show. A key may be written and deleted again between two points.

use std::collections::BTreeMap;

use annulus_causality::{CausalContext, Object};
use annulus_coordinator::BackedUpKey;
use bytes::Bytes;

use crate::header::{Generation, Kind};
use crate::source::Source;
use crate::timeline::StoredKey;

/// What some consecutive records of a key say about its removals.
#[derive(Debug, Default)]
pub(crate) struct Removals {
    dots: CausalContext,
    /// The dots of the versions that are left.
    left: CausalContext,
    /// Whether the key was written after the last removal.
    is_rewritten: bool,
}

impl Removals {
    pub(crate) fn add(&mut self, dots: &CausalContext, after: &Object) {
        let is_written = after.dots().any(|dot| !self.left.contains(dot));
        self.is_rewritten = dots.is_empty() && (self.is_rewritten || is_written);
        self.dots.union(dots);
        self.left = after.dots().collect();
    }

    /// Whether one of them is a later change than `before` has. Expiry is none, nor is a removal that is among the `known` dots.
    pub(crate) fn are_new(&self, (before, known): (&Object, &CausalContext), kind: Kind, now_ms: u64) -> bool {
        let mut gone = before
            .versions()
            .iter()
            .filter(|(dot, _)| !self.left.contains(*dot))
            .peekable();
        let is_expiry = gone.peek().is_some() && gone.all(|(_, version)| version.is_expired(now_ms));
        let is_outdated = self.is_rewritten && !kind.conflicts.has_entries();
        !is_expiry && !is_outdated && !self.dots.difference(known).is_subset(before.context())
    }
}

/// The removals in a bucket that the cluster has logged since a point.
#[derive(Debug)]
pub struct RemovalLog {
    bucket: String,
    kind: Kind,
    token: Option<String>,
    keys: BTreeMap<Bytes, Removals>,
}

impl RemovalLog {
    /// It has none yet. `generation` is that of the bucket at the point.
    pub fn after(bucket: &str, generation: &Generation) -> RemovalLog {
        RemovalLog {
            bucket: bucket.to_owned(),
            kind: generation.facts.kind,
            token: generation.token.clone(),
            keys: BTreeMap::new(),
        }
    }

    /// Reads up to the present. Returns the time until which it has all that a majority had, if that is known. Fails with the reason.
    pub async fn read(&mut self, source: &impl Source) -> Result<Option<u64>, String> {
        while let Some(token) = &self.token {
            let answer = source.page(&self.bucket, Some(token)).await;
            let Ok(page) = answer.map_err(|error| error.to_string())?.page else {
                break;
            };
            for BackedUpKey {
                key,
                object,
                mut removals,
            } in page.keys
            {
                // The delete of a counter may leave deductions. Then the log calls it a write.
                if !object.has_values() {
                    removals.extend(object.dots());
                }
                if !removals.is_empty() || self.keys.contains_key(key.as_bytes()) {
                    let known = self.keys.entry(Bytes::copy_from_slice(key.as_bytes()));
                    known.or_default().add(&removals, &object);
                }
            }
            self.token = Some(page.token);
            if !page.has_more {
                return Ok(page.complete_until_ms);
            }
        }
        Err("the nodes no longer have all changes since the newest point".to_owned())
    }

    /// Whether the key has had a removal that the point lacks.
    pub fn has(&self, stored: &StoredKey, now_ms: u64) -> bool {
        let removals = self.keys.get(&stored.key);
        removals.is_some_and(|removals| removals.are_new((&stored.newest, &stored.known), self.kind, now_ms))
    }
}
