//! An object holds the live versions of a key and their causal context. Replicas converge by joining objects.
//!
//! Last-write-wins is applied when a key is read, not when objects are joined. A join that dropped the losers would not be
//! associative. Take two concurrent writes `a` and `b`, where `b` is later, and a delete by a client that has seen only `b`. A
//! replica that receives `a`, `b` and then the delete would drop `a` as the loser, then delete `b`, and hold nothing. A replica
//! that receives `a`, the delete and then `b` would hold `a`. Both would have seen the same dots, so catching up would never
//! repair the difference. Objects therefore keep the losers until a write or a delete replaces them.

use crate::version::MAX_REVISION;
use annulus_mutants::{Mutant, planted};
use annulus_sorting::Order as _;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::birth::Replaced;
use crate::codec::{DecodeError, Reader, put_varint};
use crate::context::CausalContext;
use crate::dot::Dot;
use crate::version::Version;

/// How concurrent versions are presented to readers. Replicas store and join them in the same way under every policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum ConflictPolicy {
    /// Readers get all versions. A write replaces those that its client's context covers.
    #[default]
    #[serde(rename = "siblings")]
    Siblings,
    /// Readers get the version with the greatest (modified, dot). A write replaces all versions that its coordinator knows.
    ///
    /// Replicas that have incorporated the same writes show the same version, in whatever order the writes arrived.
    ///
    /// A hidden version can become visible again. This happens if the winner is deleted by a coordinator that does not know the
    /// hidden version, because that delete is concurrent with it.
    #[serde(rename = "lww")]
    LastWriteWins,
    /// Each version is one actor's total. Readers get the sum. See [`crate::Change`].
    #[serde(rename = "counter")]
    Counter,
    /// Each version is an element. Readers get all elements in one array. Adding wins over a concurrent removal.
    #[serde(rename = "set")]
    Set,
    /// Each version is a field's value. Readers get one object with the last value of each field.
    #[serde(rename = "map")]
    Map,
}

impl ConflictPolicy {
    /// Its name in a bucket's declaration.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Siblings => "siblings",
            Self::LastWriteWins => "lww",
            Self::Counter => "counter",
            Self::Set => "set",
            Self::Map => "map",
        }
    }

    /// Whether keys are counters, sets or maps, which clients change by operations instead of writing values.
    pub const fn is_typed(self) -> bool {
        matches!(self, Self::Counter | Self::Set | Self::Map)
    }

    /// Whether keys are sets or maps. There, a write says nothing about the other entries.
    pub const fn has_entries(self) -> bool {
        matches!(self, Self::Set | Self::Map)
    }
}

/// The live versions of a key, each with its dot, and a causal context. A dot in the context without a live version was
/// replaced or deleted.
///
/// A stored object is *stripped*: its context omits what the partition's clock already contains. An object that is sent
/// to a client or another node is *filled*: its context includes the clock and the dots of its versions.
///
/// ```
/// use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
///
/// let dot = Dot::new(Actor { node: 7, incarnation: 1 }, 1);
/// let version = Version::new("value".into(), None, Vec::new(), Timestamp::default(), None);
/// let mut clock = CausalContext::new();
///
/// let delta = Object::default().filled(&clock).write(dot, Some(version), None, ConflictPolicy::Siblings);
/// clock.insert(dot);
/// let stored = delta.clone().strip(&clock);
/// assert!(stored.context().is_empty());
/// assert_eq!(stored.filled(&clock), delta);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Object {
    /// Ascending by dot, each dot once.
    pub(crate) versions: Vec<(Dot, Version)>,
    pub(crate) context: CausalContext,
    /// `None` unless the key has come from a linked cluster.
    pub(crate) replaced: Option<Box<Replaced>>,
}

impl Object {
    /// An object with these versions, in any order, and this context. If two versions have the same dot, the first is kept.
    pub fn new(mut versions: Vec<(Dot, Version)>, context: CausalContext) -> Self {
        versions.order_by_key(|(dot, _)| *dot);
        versions.dedup_by_key(|(dot, _)| *dot);
        Self {
            versions,
            context,
            replaced: None,
        }
    }

    /// The live versions in ascending order of their dots, including expired ones.
    pub fn versions(&self) -> &[(Dot, Version)] {
        &self.versions
    }

    /// Whether it has any version that is no [deduction](Version::is_deduction).
    pub fn has_values(&self) -> bool {
        self.versions.iter().any(|(_, version)| !version.is_deduction())
    }

    /// The size of its values.
    pub fn value_bytes(&self) -> usize {
        self.versions.iter().map(|(_, version)| version.value.len()).sum()
    }

    /// The causal context. It is incomplete if the object is stripped.
    pub fn context(&self) -> &CausalContext {
        &self.context
    }

    /// The object with these dots added to its context.
    pub fn covering(mut self, dots: &CausalContext) -> Self {
        self.context.union(dots);
        self
    }

    /// The object without its versions, for a replica that has the same ones.
    pub fn without_versions(self) -> Self {
        let versions = Vec::new();
        Self { versions, ..self }
    }

    /// Undoes [`Object::without_versions`]. `same` must have the [digest](Object::digest) that the object had.
    pub fn with_versions_of(self, same: &Self) -> Self {
        let versions = same.versions.clone();
        Self { versions, ..self }
    }

    /// The object as a replica with this clock sends it: its context includes everything that the replica has incorporated.
    ///
    /// Without the clock, another node could not distinguish a version that was deleted here from one that never arrived.
    pub fn filled(&self, clock: &CausalContext) -> Self {
        self.clone().fill(clock)
    }

    /// Like [`Object::filled`], without a copy.
    pub fn fill(mut self, clock: &CausalContext) -> Self {
        self.context.union(clock);
        self.context.extend(self.versions.iter().map(|(dot, _)| *dot));
        self
    }

    /// The object as a replica with this clock stores it, without the part of the context that the clock contains.
    /// [`Object::filled`] with the same or a later clock restores it.
    ///
    /// The clock must contain the dots of the versions.
    pub fn strip(self, clock: &CausalContext) -> Self {
        debug_assert!(
            self.dots().all(|dot| clock.contains(dot)),
            "a stored version's dot is in the clock"
        );
        Self {
            context: self.context.difference(clock),
            ..self
        }
    }

    /// Whether there are neither versions nor context, so that no record needs to be stored. The record of a deleted
    /// key stays until the clock covers its context, and until linked clusters no longer need it.
    pub fn is_absent(&self) -> bool {
        self.versions.is_empty() && self.context.is_empty() && self.replaced.is_none()
    }

    /// Merges two filled objects. Writes, hints, catch-up, partition streams and reads all use this function.
    ///
    /// A version survives if the other object has it too, or if the other context does not contain its dot. The
    /// contexts are united. The result does not depend on order, grouping or repetition: a version survives exactly if
    /// one object holds it and no other object covers it without holding it.
    pub fn join(self, other: Self) -> Self {
        let nothing = CausalContext::new();
        self.join_stripped(&nothing, other, &nothing)
    }

    /// Like [`Object::join`], for two stripped objects, each with the clock of its replica. It does not fill them first. The
    /// resulting context omits the dots that both clocks contain, because a replica with both clocks would strip them anyway.
    pub fn join_stripped(self, my_clock: &CausalContext, other: Self, their_clock: &CausalContext) -> Self {
        let Self {
            versions: mine,
            context: my_context,
            mut replaced,
        } = self;
        let Self {
            versions: theirs,
            context: their_context,
            replaced: their_replaced,
        } = other;
        let i_know = |dot: Dot| my_context.contains(dot) || my_clock.contains(dot);
        let they_know = |dot: Dot| their_context.contains(dot) || their_clock.contains(dot);
        let mut versions = Vec::with_capacity(mine.len() + theirs.len());
        let mut removed = Vec::new();
        let mut keep_if = |survives: bool, (dot, version): (Dot, Version)| match version.birth() {
            _ if survives => versions.push((dot, version)),
            Some(birth) => removed.push((dot, birth)),
            None => {}
        };
        let mut theirs = theirs.into_iter().peekable();
        for (dot, version) in mine {
            while let Some(their) = theirs.next_if(|their| their.0 < dot) {
                keep_if(!i_know(their.0), their);
            }
            keep_if(
                theirs.next_if(|their| their.0 == dot).is_some() || !they_know(dot),
                (dot, version),
            );
        }
        theirs.for_each(|their| keep_if(!i_know(their.0), their));
        debug_assert!(
            versions.is_sorted_by(|one, next| one.0 < next.0),
            "a join has each dot once, in order"
        );
        if planted(Mutant::JoinDropsSibling) {
            versions.truncate(1);
        }
        let mut context = my_context;
        context.union(&their_context);
        if let Some(theirs) = their_replaced {
            replaced.get_or_insert_default().union(&theirs);
        }
        let mut joined = Self {
            versions,
            context,
            replaced,
        };
        if joined.replaced.is_some() || !removed.is_empty() {
            let context = joined.context.clone();
            let known = [&context, my_clock, their_clock];
            joined.reconcile_births(removed, |dot| known.iter().any(|known| known.is_closed(dot.actor)));
        }
        joined
    }

    /// [`Object::join_stripped`] with a filled delta, for a caller that keeps this object. The usual delta replaces all versions, and then
    /// nothing is copied.
    pub fn joined_with(&self, my_clock: &CausalContext, delta: Self) -> Self {
        let is_replaced = |(dot, version): &(Dot, Version)| delta.context.contains(*dot) && version.birth.is_none();
        let is_new = |dot| !self.context.contains(dot) && !my_clock.contains(dot) && self.dots().all(|own| own != dot);
        let is_linked = self.replaced.is_some() || delta.replaced.is_some();
        if !is_linked && delta.versions.len() <= 1 && self.versions.iter().all(is_replaced) && delta.dots().all(is_new)
        {
            delta.covering(&self.context)
        } else {
            self.clone().join_stripped(my_clock, delta, &CausalContext::new())
        }
    }

    /// The delta of one write, to be stored here and sent to the other owners. A `version` of `None` deletes. `self` is
    /// all that the coordinator knows of the key, filled.
    ///
    /// The write replaces the versions that `context` covers, which are those the client has seen. Without a context,
    /// and always under [`ConflictPolicy::LastWriteWins`], it replaces all versions known here.
    ///
    /// `dot` must never have been used and must be in neither context. For the latest write to win, the coordinator's
    /// clock must have observed the timestamps of the versions it knows.
    pub fn write(
        &self,
        dot: Dot,
        version: Option<Version>,
        context: Option<&CausalContext>,
        policy: ConflictPolicy,
    ) -> Self {
        debug_assert!(dot.counter > 0, "0 is not a dot");
        let mut versions = match (policy, context) {
            (ConflictPolicy::LastWriteWins, _) | (_, None) => Vec::with_capacity(version.iter().len()),
            (_, Some(seen)) => self
                .versions
                .iter()
                .filter(|(dot, _)| !seen.contains(*dot))
                .cloned()
                .collect(),
        };
        if let Some(version) = version {
            let index = versions.partition_point(|(other, _)| *other < dot);
            versions.insert(index, (dot, version));
        }
        let mut known = self.context.clone();
        known.extend(self.dots());
        if let Some(seen) = context {
            known.union(seen);
        }
        known.insert(dot);
        let mut delta = Self {
            versions,
            context: known,
            replaced: self.replaced.clone(),
        };
        let born = self
            .versions
            .iter()
            .filter_map(|(dot, version)| Some((*dot, version.birth()?)));
        let is_kept = |dot| delta.versions.binary_search_by_key(&dot, |(kept, _)| *kept).is_ok();
        let removed: Vec<_> = born.filter(|(dot, _)| !is_kept(*dot)).collect();
        if !removed.is_empty() {
            delta.reconcile_births(removed, |_| false);
        }
        delta
    }

    /// The dots of the live versions, ascending.
    pub fn dots(&self) -> impl ExactSizeIterator<Item = Dot> + Clone + '_ {
        self.versions.iter().map(|(dot, _)| *dot)
    }

    /// `xxh3_64` over the dots of the live versions. Replicas with equal digests hold equal versions, so a read can
    /// compare digests instead of transferring values. All objects without versions have the same digest.
    pub fn digest(&self) -> u64 {
        let bytes = |Dot { actor, counter }| {
            [
                actor.node.to_be_bytes(),
                actor.incarnation.to_be_bytes(),
                counter.to_be_bytes(),
            ]
        };
        match self.versions[..] {
            // The usual case needs no memory.
            [(dot, _)] => xxh3_64(bytes(dot).as_flattened()),
            _ => xxh3_64(self.dots().flat_map(bytes).collect::<Vec<_>>().as_flattened()),
        }
    }

    /// The versions from which [`Object::shown`] makes a reader's answer, at this wall-clock time (milliseconds since the Unix
    /// epoch). The result is the same on every node.
    ///
    /// Versions are sorted by timestamp, then by content hash. Versions with equal content appear once, as the oldest of them.
    ///
    /// Under [`ConflictPolicy::LastWriteWins`] the result is the winner, or nothing if the winner has expired. An older version
    /// does not reappear when the winner expires.
    ///
    /// For a counter, a set or a map, the result is every version that contributes to [`Object::shown`].
    pub fn visible(&self, wall_ms: u64, policy: ConflictPolicy) -> Vec<&Version> {
        let mut visible: Vec<&Version> = match policy {
            ConflictPolicy::Siblings => self.versions.iter().map(|(_, version)| version).collect(),
            ConflictPolicy::LastWriteWins => self.winner().into_iter().collect(),
            // Equal versions are separate contributions.
            typed => return self.contributions(wall_ms, typed),
        };
        visible.retain(|version| !version.is_expired(wall_ms) || planted(Mutant::ExpiredShown));
        visible.order_by_key(|version| (version.content_hash(), version.modified));
        visible.dedup_by(|next, kept| next.same_content(kept));
        visible.order_by_key(|version| version.modified);
        visible
    }

    /// The version of a key in a strong bucket, even if it has expired: there, only a write ends a value.
    pub fn latest(&self) -> Option<&Version> {
        self.latest_with_dot().map(|(_, version)| version)
    }

    /// See [`Object::latest`].
    pub fn latest_with_dot(&self) -> Option<&(Dot, Version)> {
        self.versions.iter().max_by_key(|(_, version)| version.revision)
    }

    /// Drops all versions but the [latest](Object::latest). A strong key has others only after two histories were merged.
    pub fn with_latest_only(mut self) -> Self {
        if self.versions.len() > 1 {
            self.context.extend(self.versions.iter().map(|(dot, _)| *dot));
            self.versions.order_by_key(|(_, version)| version.revision);
            self.versions.drain(..self.versions.len() - 1);
        }
        self
    }

    pub(crate) fn winner(&self) -> Option<&Version> {
        self.versions
            .iter()
            .filter(|(_, version)| !version.is_deduction())
            .max_by_key(|(dot, version)| version.rank(*dot))
            .map(|(_, version)| version)
    }

    /// Appends the encoding: the versions with their dots, then the context. What the key remembers of other clusters comes first, if anything.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if let Some(replaced) = &self.replaced {
            put_varint(out, LINKED);
            replaced.encode(out);
        }
        put_varint(out, self.versions.len() as u64);
        for (dot, version) in &self.versions {
            dot.encode(out);
            version.encode(out);
        }
        self.context.encode(out);
    }

    /// Reads the encoding of [`Object::encode`]. Values are slices of the reader's bytes.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let (mut count, mut replaced) = (reader.varint("object")?, None);
        if count == LINKED {
            let read = Some(Replaced::decode(reader)?).filter(|replaced| !replaced.is_empty());
            replaced = Some(Box::new(read.ok_or_else(|| reader.malformed("object"))?));
            count = reader.varint("object")?;
        }
        let count = reader.check_count(count, LEAST_VERSION_BYTES, "object")?;
        let mut versions: Vec<(Dot, Version)> = Vec::with_capacity(count);
        for _ in 0..count {
            let dot = Dot::decode(reader)?;
            if versions.last().is_some_and(|(last, _)| *last >= dot) {
                return Err(reader.malformed("object"));
            }
            versions.push((dot, Version::decode(reader)?));
        }
        let context = CausalContext::decode(reader)?;
        Ok(Self {
            versions,
            context,
            replaced,
        })
    }

    /// Decodes an object. Remaining bytes are an error.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(bytes);
        let object = Self::decode(&mut reader)?;
        reader.finish("object")?;
        Ok(object)
    }

    /// The encoding in a new buffer.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::new();
        self.encode(&mut out);
        out.into()
    }
}

/// Stands in place of the number of versions if a [`Replaced`] follows. No object can have so many versions.
const LINKED: u64 = (1 << 28) - 1;

/// The smallest encoding of a version with its dot: three varints for the dot, then five fields, of which the timestamp takes
/// two bytes.
const LEAST_VERSION_BYTES: usize = 9;

/// An entity tag. Two tags are equal exactly if the sets of visible values, with their types and metadata, are equal.
///
/// In a strong bucket, the tag is the revision instead. See [`revision_of`].
pub fn etag(visible: &[&Version]) -> u128 {
    if let [
        Version {
            revision: Some(revision),
            ..
        },
    ] = visible
    {
        return u128::from(revision.get());
    }
    let contents = visible.iter().map(|version| version.content_hash().to_be_bytes());
    let mut contents: SmallVec<[u8; 16], 2> = contents.collect();
    contents.order();
    contents.dedup();
    xxh3_128(contents.as_flattened())
}

/// The revision that an entity tag is, in a strong bucket. There, 0 stands for no value. `None` for the tags of eventual buckets, which are hashes:
/// the chance that one of them is so small is 2^-75.
pub fn revision_of(etag: u128) -> Option<u64> {
    u64::try_from(etag).ok().filter(|revision| *revision <= MAX_REVISION)
}
