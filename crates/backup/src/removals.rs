//! Finds the removals that the states of a key do not show. A key may be written and deleted again between two points.

use std::collections::BTreeMap;

use annulus_causality::{CausalContext, Object};
use annulus_coordinator::BackedUpKey;
use bytes::Bytes;

use crate::header::Generation;
use crate::source::{Source, SourceError};

/// What the log says was removed from a key.
#[derive(Debug)]
pub struct Removals {
    dots: CausalContext,
    /// The dots of the versions that were left.
    left: CausalContext,
}

impl Removals {
    pub(crate) fn new(dots: CausalContext, after: &Object) -> Removals {
        let left = after.dots().collect();
        Removals { dots, left }
    }

    /// Whether a client has removed something since the key was `before`. The nodes themselves remove what has expired.
    pub fn have_changed(&self, before: &Object, now_ms: u64) -> bool {
        let mut gone = before
            .versions()
            .iter()
            .filter(|(dot, _)| !self.left.contains(*dot))
            .peekable();
        let is_expiry = gone.peek().is_some() && gone.all(|(_, version)| version.is_expired(now_ms));
        !is_expiry && !self.dots.is_subset(before.context())
    }
}

/// The removals in a bucket that the cluster has logged since a point. `None` if its log no longer reaches back so far.
pub async fn removals_since(
    source: &impl Source,
    bucket: &str,
    generation: &Generation,
) -> Result<Option<BTreeMap<Bytes, Removals>>, SourceError> {
    let (mut all, mut next) = (BTreeMap::<Bytes, Removals>::new(), generation.token.clone());
    while let Some(token) = next {
        let Ok(page) = source.page(bucket, Some(&token)).await?.page else {
            break;
        };
        for BackedUpKey {
            key,
            object,
            mut removals,
        } in page.keys
        {
            if !removals.is_empty() {
                let key = Bytes::copy_from_slice(key.as_bytes());
                removals.union(&all.remove(&key).map(|known| known.dots).unwrap_or_default());
                all.insert(key, Removals::new(removals, &object));
            }
        }
        if !page.has_more {
            return Ok(Some(all));
        }
        next = Some(page.token);
    }
    Ok(None)
}
