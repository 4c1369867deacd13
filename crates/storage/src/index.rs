//! The key index: keys with live versions, in key order, so that the cost of a listing depends only on the page size.
//!
//! A record's key is [`Address::scope`], and its value is the time at which the last version expires. It is written only when a key
//! appears, disappears, or that time changes. A deleted key stays in the index while it remembers versions of linked clusters.
//!
//! [`Address::scope`]: annulus_ring::Address::scope

use std::ops::ControlFlow;

use annulus_causality::{Object, Reader, put_varint};
use annulus_ring::{Bucket, Key, Placement, scope};
use bytes::Bytes;

use crate::disk::Disk;
use crate::engine::{Engine, EngineError, Space};
use crate::hints::HintIndex;
use crate::record;
use crate::replica::SCOPE_OFFSET;

/// A listing examines at most this many keys more than the page size. Then it returns what it has, even if all others were
/// expired.
const EXAMINED_BEYOND_PAGE: usize = 1024;

/// How long a key is listed. The variants are ordered by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Liveness {
    Absent,
    /// It has no versions, but remembers which ones of linked clusters it has replaced.
    Deleted,
    /// Its last version expires at this time, in milliseconds since the Unix epoch.
    Until(u64),
    /// Some version never expires.
    Forever,
}

impl Liveness {
    pub(crate) fn of(object: &Object) -> Liveness {
        let versions = object.versions().iter();
        let longest = versions.map(|(_, version)| version.expires.map_or(Liveness::Forever, Liveness::Until));
        let without_versions = object.replaced().map_or(Liveness::Absent, |_| Liveness::Deleted);
        longest.max().unwrap_or(without_versions)
    }

    /// Encodes the record, or returns `None` for an absent key. 0 means forever, any other number is the expiry time plus 1.
    fn seal(self, scope: &[u8]) -> Option<Bytes> {
        let expires = match self {
            Liveness::Absent => return None,
            Liveness::Deleted => return Some(Deletion::NEVER_FORGOTTEN.seal(scope)),
            Liveness::Until(expires) => expires.saturating_add(1),
            Liveness::Forever => 0,
        };
        Some(record::seal(Space::Index, scope, |out| put_varint(out, expires)))
    }

    fn open(scope: &[u8], frame: &[u8]) -> Result<Liveness, EngineError> {
        Ok(match open(scope, frame)? {
            (_, Some(_)) => Liveness::Deleted,
            (0, None) => Liveness::Forever,
            (after, None) => Liveness::Until(after - 1),
        })
    }
}

/// When the record of a deleted key was changed last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// The number of the batch.
    pub batch: u64,
    /// The time, in milliseconds since the Unix epoch.
    pub wall_ms: u64,
}

impl Deletion {
    const NEVER_FORGOTTEN: Deletion = Deletion {
        batch: u64::MAX,
        wall_ms: u64::MAX,
    };

    /// The record begins like that of a key that has expired at time 0.
    fn seal(self, scope: &[u8]) -> Bytes {
        let numbers = [1, self.batch, self.wall_ms];
        record::seal(Space::Index, scope, |out| {
            numbers.into_iter().for_each(|number| put_varint(out, number))
        })
    }
}

/// Decodes a record.
pub(crate) fn open(scope: &[u8], frame: &[u8]) -> Result<(u64, Option<Deletion>), EngineError> {
    let payload = record::open_slice(Space::Index, scope, frame)?;
    record::decode(
        Space::Index,
        scope,
        Bytes::copy_from_slice(payload),
        |reader: &mut Reader| {
            let expiry = reader.varint("expiry")?;
            if reader.is_empty() {
                return Ok((expiry, None));
            }
            let (batch, wall_ms) = (reader.varint("batch")?, reader.varint("time")?);
            Ok((expiry, Some(Deletion { batch, wall_ms })))
        },
    )
}

/// Which keys a listing has.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Lists {
    /// Those with a version that has not expired at this time.
    LiveAt(u64),
    /// Also those with only expired versions or deductions.
    WithVersions,
    /// Also the deleted ones.
    All,
}

impl Lists {
    pub(crate) fn includes(self, liveness: Liveness) -> bool {
        match self {
            Lists::LiveAt(wall_ms) => liveness > Liveness::Until(wall_ms),
            Lists::WithVersions => liveness > Liveness::Deleted,
            Lists::All => liveness > Liveness::Absent,
        }
    }
}

/// Updates the index if a key's liveness has changed.
pub(crate) fn stage(disk: &mut Disk<impl Engine>, object_key: &[u8], before: Liveness, after: Liveness) {
    if before == after {
        return;
    }
    let scope = scope_of(object_key);
    match after.seal(&scope) {
        Some(frame) => disk.put(Space::Index, scope, frame),
        None => disk.delete(Space::Index, scope),
    }
}

/// Notes that the record of a deleted key changes with the next batch.
pub(crate) fn stage_deleted(disk: &mut Disk<impl Engine>, object_key: &[u8], deletion: Deletion) {
    let scope = scope_of(object_key);
    let frame = deletion.seal(&scope);
    disk.put(Space::Index, scope, frame);
}

/// The key of an object's index record.
pub(crate) fn scope_of(object_key: &[u8]) -> Bytes {
    [&object_key[..1], &object_key[SCOPE_OFFSET..]].concat().into()
}

/// A page of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The keys, in order.
    pub keys: Vec<Key>,
    /// The `start` of the next page, or `None` if the listing is complete. A page may have fewer keys than requested, or none,
    /// although more follow.
    pub resume: Option<Key>,
}

impl Page {
    /// Whether more keys may follow.
    pub fn more(&self) -> bool {
        self.resume.is_some()
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Query<'a> {
    pub(crate) bucket: &'a Bucket,
    pub(crate) placement: Placement,
    pub(crate) prefix: &'a [u8],
    pub(crate) start: &'a [u8],
    pub(crate) limit: usize,
    pub(crate) lists: Lists,
}

/// Lists one page of the stored index, merged with staged changes and the keys of hints.
pub(crate) fn list(disk: &Disk<impl Engine>, hints: &HintIndex, query: Query<'_>) -> Result<Page, EngineError> {
    let from = scope(query.placement, query.bucket, query.start.max(query.prefix));
    // A scope contains a zero byte, so it always has a successor.
    let until = successor(scope(query.placement, query.bucket, query.prefix)).expect("a scope holds a byte below 0xff");
    if from >= until {
        return Ok(Page::default());
    }
    let mut overlay = Overlay {
        staged: disk.staged_range(Space::Index, &from, &until).peekable(),
        hinted: hints.scopes(&from, &until).peekable(),
    };
    let mut listing = Listing {
        query,
        scope_prefix: scope(query.placement, query.bucket, b"").len(),
        examined: 0,
        page: Page::default(),
    };
    let mut result = Ok(());
    disk.engine()
        .scan(Space::Index, &from, Some(&until), &mut |scope, frame| {
            let flow = listing.offer_stored(&mut overlay, scope, frame);
            flow.unwrap_or_else(|error| {
                result = Err(error);
                ControlFlow::Break(())
            })
        })?;
    result?;
    while listing.page.resume.is_none()
        && let Some((scope, liveness)) = overlay.next_before(None)?
    {
        let _ = listing.offer(&scope, liveness);
    }
    Ok(listing.page)
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct BucketQuery<'a> {
    pub(crate) placement: Placement,
    pub(crate) after: Option<&'a Bucket>,
    pub(crate) limit: usize,
    pub(crate) wall_ms: u64,
}

/// Lists the `wanted` buckets that have a live key, in order. Returns, too, whether there may be more than the limit.
///
/// The index is sorted by bucket, so the cost does not depend on the number of keys.
pub(crate) fn list_buckets(
    disk: &Disk<impl Engine>,
    hints: &HintIndex,
    query: BucketQuery<'_>,
    wanted: &dyn Fn(&Bucket) -> bool,
) -> Result<(Vec<Bucket>, bool), EngineError> {
    let BucketQuery {
        placement,
        after,
        limit,
        wall_ms,
    } = query;
    // No name contains a zero byte, so this is above all keys of the bucket and below all others.
    let n = placement.number();
    let end_of = |name: &[u8]| [&[n], name, &[1]].concat();
    let mut from = after.map_or_else(|| vec![n], |bucket| end_of(bucket.as_str().as_bytes()));
    let (mut buckets, until) = (Vec::new(), successor(vec![n]));
    let end = until.as_deref().unwrap_or(&[u8::MAX; 2]);
    loop {
        let mut first = None;
        disk.engine()
            .scan(Space::Index, &from, until.as_deref(), &mut |scope, _| {
                first = Some(Bytes::copy_from_slice(scope));
                ControlFlow::Break(())
            })?;
        let staged_first = disk.staged_range(Space::Index, &from, end).next();
        let hinted_first = hints.scopes(&from, end).next();
        let others = staged_first.map(|(scope, _)| scope.clone());
        let others = others.into_iter().chain(hinted_first.map(|(scope, _)| scope.clone()));
        let Some(scope) = others.chain(first).min() else {
            return Ok((buckets, false));
        };
        if buckets.len() >= limit {
            return Ok((buckets, true));
        }
        let name = scope[1..].split(|byte| *byte == 0).next().unwrap_or_default();
        if let Some(Ok(bucket)) = std::str::from_utf8(name).ok().map(Bucket::parse)
            && wanted(&bucket)
        {
            let query = Query {
                bucket: &bucket,
                placement,
                prefix: b"",
                start: b"",
                limit: 1,
                lists: Lists::LiveAt(wall_ms),
            };
            let page = list(disk, hints, query)?;
            // If there are only expired keys so far, others may follow.
            if !page.keys.is_empty() || page.more() {
                buckets.push(bucket);
            }
        }
        debug_assert!(end_of(name) > from, "each step passes a bucket");
        from = end_of(name);
    }
}

/// Staged changes and the keys of hints, both in key order, to be merged with the engine's records.
struct Overlay<S: Iterator, H: Iterator> {
    staged: std::iter::Peekable<S>,
    hinted: std::iter::Peekable<H>,
}

impl<'a, S, H> Overlay<S, H>
where
    S: Iterator<Item = (&'a Bytes, &'a Option<Bytes>)>,
    H: Iterator<Item = (&'a Bytes, Liveness)>,
{
    /// Takes the next key that is below `bound` and therefore not in the engine.
    fn next_before(&mut self, bound: Option<&[u8]>) -> Result<Option<(Bytes, Liveness)>, EngineError> {
        let staged = self.staged.peek().map(|(scope, _)| *scope);
        let hinted = self.hinted.peek().map(|(scope, _)| *scope);
        let next = match (staged, hinted) {
            (Some(staged), Some(hinted)) => staged.min(hinted),
            (Some(one), None) | (None, Some(one)) => one,
            (None, None) => return Ok(None),
        };
        if bound.is_some_and(|bound| &next[..] >= bound) {
            return Ok(None);
        }
        let liveness = self.liveness_of(next, Liveness::Absent)?;
        Ok(Some((next.clone(), liveness)))
    }

    /// The liveness of a key after merging. `stored` is what the engine says.
    fn liveness_of(&mut self, scope: &[u8], stored: Liveness) -> Result<Liveness, EngineError> {
        let staged = match self.staged.next_if(|(staged, _)| &staged[..] == scope) {
            None => stored,
            Some((_, None)) => Liveness::Absent,
            Some((_, Some(frame))) => Liveness::open(scope, frame)?,
        };
        let hinted = self.hinted.next_if(|(hinted, _)| &hinted[..] == scope);
        Ok(hinted.map_or(staged, |(_, liveness)| staged.max(liveness)))
    }
}

struct Listing<'a> {
    query: Query<'a>,
    scope_prefix: usize,
    examined: usize,
    page: Page,
}

impl Listing<'_> {
    /// Adds a record of the engine, after all overlay keys that come before it.
    fn offer_stored<'a, S, H>(
        &mut self,
        overlay: &mut Overlay<S, H>,
        scope: &[u8],
        frame: &[u8],
    ) -> Result<ControlFlow<()>, EngineError>
    where
        S: Iterator<Item = (&'a Bytes, &'a Option<Bytes>)>,
        H: Iterator<Item = (&'a Bytes, Liveness)>,
    {
        while let Some((before, liveness)) = overlay.next_before(Some(scope))? {
            if self.offer(&before, liveness).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        let liveness = overlay.liveness_of(scope, Liveness::open(scope, frame)?)?;
        Ok(self.offer(scope, liveness))
    }

    fn offer(&mut self, scope: &[u8], liveness: Liveness) -> ControlFlow<()> {
        let Ok(key) = Key::parse(Bytes::copy_from_slice(&scope[self.scope_prefix..])) else {
            return ControlFlow::Continue(());
        };
        let full = self.page.keys.len() >= self.query.limit;
        if full || self.examined >= self.query.limit.saturating_add(EXAMINED_BEYOND_PAGE) {
            self.page.resume = Some(key);
            return ControlFlow::Break(());
        }
        self.examined += 1;
        if self.query.lists.includes(liveness) {
            debug_assert!(self.page.keys.last() < Some(&key), "keys come once, and in order");
            self.page.keys.push(key);
        }
        ControlFlow::Continue(())
    }
}

/// The smallest byte string above all that begin with `prefix`.
fn successor(mut prefix: Vec<u8>) -> Option<Vec<u8>> {
    while let Some(last) = prefix.pop() {
        if last < 0xff {
            prefix.push(last + 1);
            return Some(prefix);
        }
    }
    None
}
