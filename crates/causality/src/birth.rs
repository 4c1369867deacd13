//! A birth identifies a write in all linked clusters. A dot does so only in one partition of one cluster.

use std::collections::BTreeMap;

use crate::codec::{DecodeError, Reader, put_varint};
use crate::context::CausalContext;
use crate::dot::{Actor, Dot};
use crate::version::Version;

/// A bucket of a cluster, as the place where versions are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Origin(pub u64);

impl Origin {
    /// No bucket has this origin. So an export for it has the values of all versions.
    pub const NOBODY: Origin = Origin(u64::MAX);
    /// No bucket has this one either. See [`Replaced::has_withdrawals`].
    pub(crate) const WITHDRAWN: Origin = Origin(u64::MAX - 1);

    /// Whether this is `bucket`, or the origin of [copies](Birth::of_copy) of its versions.
    pub fn stems_from(self, bucket: Origin) -> bool {
        self.stem() == bucket.stem()
    }

    /// What a bucket has in common with the origins of its [copies](Birth::of_copy).
    pub(crate) fn stem(self) -> u64 {
        self.0 % COPY_DISTANCE
    }
}

/// Where a version was written, and its dot there. It stays the same on every hop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Birth {
    /// The bucket that a client wrote to.
    pub origin: Origin,
    /// The dot that the write got there.
    pub dot: Dot,
}

/// Between an origin and that of the copies of its versions.
const COPY_DISTANCE: u64 = 1 << 62;

impl Birth {
    /// The birth of the copy that replaces a version which its origin has lost. The origin takes the copy for a foreign version, and every
    /// cluster makes the same one. So it counts once, however often it is made.
    pub fn of_copy(self) -> Birth {
        let origin = Origin(self.origin.0.wrapping_add(COPY_DISTANCE));
        Birth { origin, ..self }
    }

    /// The inverse of [`Birth::of_copy`]. If this is no copy, no version has that birth.
    pub fn of_original(self) -> Birth {
        let origin = Origin(self.origin.0.wrapping_sub(COPY_DISTANCE));
        Birth { origin, ..self }
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.origin.0);
        self.dot.encode(out);
    }

    /// Reads the encoding of [`Birth::encode`].
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let origin = Origin(reader.varint("origin")?);
        let dot = Dot::decode(reader)?;
        Ok(Self { origin, dot })
    }
}

/// For some origins, a time by their own clocks, in milliseconds since the Unix epoch. It stands for the versions that were written before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reach(pub Vec<(Origin, u64)>);

impl Reach {
    /// The time of an origin.
    pub fn of(&self, origin: Origin) -> Option<u64> {
        self.0.iter().find(|(of, _)| *of == origin).map(|(_, until)| *until)
    }

    /// Whether the version was written by the time of its origin.
    pub fn includes(&self, birth: Birth, version: &Version) -> bool {
        self.of(birth.origin)
            .is_some_and(|until| version.modified.millis <= until)
    }
}

/// A set of births of one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Births(BTreeMap<Origin, CausalContext>);

impl Births {
    pub(crate) fn contains(&self, birth: Birth) -> bool {
        self.0.get(&birth.origin).is_some_and(|dots| dots.contains(birth.dot))
    }

    pub(crate) fn add(&mut self, origin: Origin, dots: &CausalContext) {
        if !dots.is_empty() {
            self.0.entry(origin).or_default().union(dots);
        }
    }

    pub(crate) fn insert(&mut self, birth: Birth) {
        self.0.entry(birth.origin).or_default().insert(birth.dot);
    }

    pub(crate) fn origins(&self) -> impl Iterator<Item = Origin> {
        self.0.keys().copied()
    }

    fn union(&mut self, other: &Self) {
        other.0.iter().for_each(|(origin, dots)| self.add(*origin, dots));
    }

    fn remove(&mut self, other: &Self) {
        self.0.retain(|origin, mine| {
            if let Some(theirs) = other.0.get(origin) {
                *mine = mine.difference(theirs);
            }
            !mine.is_empty()
        });
    }

    fn intersection(&self, other: &Self) -> Self {
        let mut both = Self::default();
        for (origin, mine) in &self.0 {
            if let Some(theirs) = other.0.get(origin) {
                both.add(*origin, &mine.difference(&mine.difference(theirs)));
            }
        }
        both
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for (origin, dots) in &self.0 {
            debug_assert!(!dots.is_empty(), "the decoder refuses an origin without dots");
            put_varint(out, origin.0);
            dots.encode(out);
        }
    }

    fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        const LEAST_ENTRY_BYTES: usize = 6;
        let mut births = BTreeMap::new();
        for _ in 0..reader.count(LEAST_ENTRY_BYTES, "births")? {
            let origin = Origin(reader.varint("origin")?);
            let dots = CausalContext::decode(reader)?;
            if dots.is_empty() || births.last_key_value().is_some_and(|(last, _)| *last >= origin) {
                return Err(reader.malformed("births"));
            }
            births.insert(origin, dots);
        }
        Ok(Self(births))
    }
}

/// What a key remembers of other clusters: which of their versions were replaced or deleted. It only grows.
///
/// A cluster needs no such record of its own versions, because the partition's clock says the same.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replaced {
    /// These are dead. Most of the dots belong to other keys, because they come from the clocks of partitions. That does no harm, and makes
    /// the set compact.
    ///
    /// The entry of [`Origin::NOBODY`] is different, and is not exported. It has this cluster's dots of the versions that a repair has
    /// [revived](Replaced::revive), and the [times](Replaced::delete_until) that deletes have covered.
    pub(crate) births: Births,
    /// Covers the births that were replaced outside their origin. It has whole ranges, to stay small, so intersect it with `births`.
    ///
    /// Only an export has an entry of [`Origin::NOBODY`]: the dots of the births that its sender has revived.
    abroad: Births,
}

impl Replaced {
    /// The origins of the versions that were replaced in another cluster. These origins may still have them.
    pub fn origins_abroad(&self) -> impl Iterator<Item = Origin> {
        self.abroad.origins()
    }

    /// The dead births that their origin may not know of. A cluster must pass them on even if it never had the versions. All other deaths
    /// take the same ways as the versions did.
    pub(crate) fn to_pass_on(&self) -> Births {
        self.births.intersection(&self.abroad)
    }

    /// Notes that this cluster has replaced a version of another one.
    pub(crate) fn replace_here(&mut self, birth: Birth) {
        if !self.births.contains(birth) {
            self.pass_on(birth);
        }
    }

    /// Notes that a version is dead, and that its origin may not know that.
    pub(crate) fn pass_on(&mut self, birth: Birth) {
        let Birth { origin, dot } = birth;
        let mut up_to = CausalContext::closed_below(dot.actor.node, dot.actor.incarnation);
        up_to.insert_range(dot.actor, 1..=dot.counter);
        self.abroad.add(origin, &up_to);
        self.births.insert(birth);
        debug_assert!(self.is_abroad(birth), "the compact ranges cover the birth");
    }

    /// Whether the version is dead.
    pub fn contains(&self, birth: Birth) -> bool {
        self.births.contains(birth)
    }

    /// Whether a closed span covers the birth, apart from the dots that were left out of it.
    pub fn is_closed(&self, birth: Birth) -> bool {
        let dots = self.births.0.get(&birth.origin);
        dots.is_some_and(|dots| dots.max_counter(birth.dot.actor) == u64::MAX)
    }

    /// Whether the version was replaced outside its origin.
    pub fn is_abroad(&self, birth: Birth) -> bool {
        self.births.contains(birth) && self.abroad.contains(birth)
    }

    /// Notes that a client has deleted all that `origin` wrote until this time. Nobody here may know the dots of these versions.
    pub(crate) fn delete_until(&mut self, origin: Origin, until_ms: u64) {
        let mut times = CausalContext::new();
        times.insert_range(time_actor(origin), 1..=until_ms);
        self.births.add(Origin::NOBODY, &times);
    }

    /// The latest time until which a [delete](crate::Object::cover_lost) has covered the writes of `origin`, or 0.
    pub fn deleted_until(&self, origin: Origin) -> u64 {
        let times = self.births.0.get(&Origin::NOBODY);
        times.map_or(0, |times| times.max_counter(time_actor(origin)))
    }

    /// Lets the version with this dot live, although its birth is dead here. The dead births cannot shrink: any older copy of the key would
    /// bring them back.
    pub(crate) fn revive(&mut self, dot: Dot, birth: Birth) {
        self.pass_on(birth);
        let origin = Origin::NOBODY;
        self.births.insert(Birth { origin, dot });
    }

    pub(crate) fn is_revived(&self, dot: Dot) -> bool {
        let origin = Origin::NOBODY;
        self.births.contains(Birth { origin, dot })
    }

    /// Up to data format 6, a repair could *withdraw* a third cluster's version: its dot has gone, and its birth lives on. Without this record,
    /// that would look like a delete.
    pub fn has_withdrawals(&self) -> bool {
        self.births.0.contains_key(&Origin::WITHDRAWN)
    }

    pub(crate) fn is_withdrawn(&self, dot: Dot) -> bool {
        let origin = Origin::WITHDRAWN;
        self.births.contains(Birth { origin, dot })
    }

    /// Whether this birth was withdrawn. It is stored as its dot, with the origin XORed into the node.
    pub fn has_withdrawn(&self, Birth { origin, mut dot }: Birth) -> bool {
        dot.actor.node ^= origin.0;
        self.is_withdrawn(dot)
    }

    /// Tells the receiver of an export that these births live again.
    pub(crate) fn announce_revived(&mut self, revived: &Births) {
        self.births.remove(revived);
        // A receiver that has them as dead would otherwise pass that on as a client's delete.
        self.abroad.remove(revived);
        self.take(Origin::NOBODY);
        for dots in revived.0.values() {
            self.abroad.add(Origin::NOBODY, dots);
        }
    }

    /// Whether the sender of an export has revived this birth.
    pub fn is_announced(&self, birth: Birth) -> bool {
        let origin = Origin::NOBODY;
        self.abroad.contains(Birth { origin, ..birth })
    }

    pub(crate) fn union(&mut self, other: &Self) {
        self.births.union(&other.births);
        self.abroad.union(&other.abroad);
    }

    /// Removes what it says about one origin, and returns the dots of that origin that were replaced abroad.
    pub(crate) fn take(&mut self, origin: Origin) -> CausalContext {
        let abroad = self.abroad.0.remove(&origin).unwrap_or_default();
        let dead = self.births.0.remove(&origin).unwrap_or_default();
        dead.difference(&dead.difference(&abroad))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.births.0.is_empty() && self.abroad.0.is_empty()
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.births.encode(out);
        self.abroad.encode(out);
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let births = Births::decode(reader)?;
        let abroad = Births::decode(reader)?;
        Ok(Self { births, abroad })
    }
}

/// An actor that writes nothing. Its counters stand for an origin's milliseconds, so that times are stored and joined like dots.
fn time_actor(origin: Origin) -> Actor {
    let (node, incarnation) = (origin.0, 1);
    Actor { node, incarnation }
}
