//! What an entry in the log of a group says: the writes that its leader has decided, and the state of the group after them.
//!
//! Each write gets the next dot of the group's own actor, and replaces all earlier ones. So applying an entry is an ordinary join: it can be repeated,
//! and catching up can bring the same writes in any order. A partition's clock then shows whether a copy has exactly the writes up to some entry.
//!
//! Each leader writes in a *reign* of its own: an incarnation of the actor, numbered by the revision of the leader's first write. So **a dot names one
//! write**, even if a restored disk lets the group begin a second history.

use annulus_causality::{
    Actor, CausalContext, DecodeError, Dot, MAX_REVISION, Reader, Version, put_bytes, put_u8, put_varint,
};
use annulus_ring::{Bucket, Group, Key};
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use crate::replica::MAX_COUNTER;

/// How far a group has come.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Frontier {
    /// The reign of its last dot. 0 if it has written nothing since it was founded.
    pub reign: u64,
    /// Its first reign since then.
    pub first_reign: u64,
    /// The counter of its last dot.
    pub last_dot: u64,
    /// The revision of its last write.
    pub revision: u64,
    /// The size of the answers that it remembers for retries.
    pub remembered_bytes: u64,
    /// The dots of earlier reigns, also from before it was founded again.
    pub earlier_dots: CausalContext,
    /// Whether it was founded again, and `earlier_dots` is not decided yet.
    pub is_inheriting: bool,
}

impl Frontier {
    /// What stands for a group in clocks, in the place of a node. No name of a node contains a zero byte.
    pub fn node_of(group: Group) -> u64 {
        xxh3_64(&[0, group.placement.number(), group.index])
    }

    /// The dots of a group in a clock.
    pub fn dots_in(group: Group, clock: &CausalContext) -> CausalContext {
        clock.before(Frontier::node_of(group), u64::MAX)
    }

    /// The actor of the present reign.
    pub fn actor(&self, group: Group) -> Actor {
        Actor {
            node: Frontier::node_of(group),
            incarnation: self.reign,
        }
    }

    /// All dots of the group so far.
    pub fn dots(&self, group: Group) -> CausalContext {
        self.dots_until(group, self.last_dot)
    }

    pub(crate) fn dots_until(&self, group: Group, last: u64) -> CausalContext {
        let mut dots = self.earlier_dots.clone();
        dots.insert_range(self.actor(group), 1..=last);
        dots
    }

    /// The frontier from which a new leader writes. `revision` is that of its first write.
    pub fn with_new_reign(&self, group: Group, revision: u64) -> Frontier {
        debug_assert!(revision > self.reign, "a dot names one write");
        Frontier {
            reign: revision,
            first_reign: if self.reign == 0 { revision } else { self.first_reign },
            last_dot: 0,
            earlier_dots: self.dots(group),
            ..*self
        }
    }

    /// The frontier of a group that was founded again, and goes on with all writes that a copy has.
    pub fn inheriting(&self, group: Group, clock: &CausalContext) -> Frontier {
        debug_assert!(self.is_inheriting, "only a group that was founded again inherits");
        let earlier_dots = Frontier::dots_in(group, clock);
        let last_reign = earlier_dots.spans().last().map_or(0, |span| *span.incarnations.end());
        Frontier {
            // The next reign must be a new one.
            revision: self.revision.max(last_reign),
            earlier_dots,
            is_inheriting: false,
            ..*self
        }
    }

    /// The reigns since the founding and before the present one, as a closed span. Older ones stay open, because some of their writes may be lost.
    pub fn closable_reigns(&self, group: Group) -> CausalContext {
        let below = |reign| CausalContext::closed_below(Frontier::node_of(group), reign);
        below(self.reign).difference(&below(self.first_reign))
    }

    /// Whether it contains [`Frontier::closable_reigns`].
    pub fn has_closed_reigns(&self, group: Group) -> bool {
        self.closable_reigns(group).is_subset(&self.earlier_dots)
    }

    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for number in [
            self.reign,
            self.first_reign,
            self.last_dot,
            self.revision,
            self.remembered_bytes,
        ] {
            put_varint(out, number);
        }
        self.earlier_dots.encode(out);
        put_u8(out, u8::from(self.is_inheriting));
    }

    /// Reads the encoding of [`Frontier::encode`].
    ///
    /// # Errors
    /// Also if a number leaves no room for the next one.
    pub fn decode(reader: &mut Reader) -> Result<Frontier, DecodeError> {
        let frontier = Frontier {
            reign: reader.varint("reign")?,
            first_reign: reader.varint("first reign")?,
            last_dot: reader.varint("dot")?,
            revision: reader.varint("revision")?,
            remembered_bytes: reader.varint("size")?,
            earlier_dots: CausalContext::decode(reader)?,
            is_inheriting: reader.u8("frontier")? != 0,
        };
        let is_plausible = frontier.last_dot.max(frontier.remembered_bytes) < MAX_COUNTER
            && [frontier.first_reign, frontier.reign, frontier.revision, MAX_REVISION].is_sorted();
        is_plausible
            .then_some(frontier)
            .ok_or_else(|| reader.malformed("frontier"))
    }
}

/// The tags of encoded writes.
const DELETE: u8 = 0;
const VALUE: u8 = 1;
const EXPIRY: u8 = 2;

/// One write of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyWrite {
    /// The bucket.
    pub bucket: Bucket,
    /// The key.
    pub key: Key,
    /// `None` for a delete.
    pub version: Option<Version>,
    /// Whether it is a delete that no client has asked for, because the value has expired.
    pub is_expiry: bool,
}

/// The data of an entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writes {
    /// The writes. The last one has the last dot of `after`.
    pub writes: Vec<KeyWrite>,
    /// The group after them.
    pub after: Frontier,
}

impl Writes {
    /// Whether the writes with this encoding store any value of a client. A full disk takes only the others.
    pub fn store_values(data: &[u8]) -> bool {
        data.first() == Some(&1)
    }

    /// Each write with its dot.
    pub fn with_dots(self, group: Group) -> impl Iterator<Item = (Dot, KeyWrite)> {
        debug_assert!(self.writes.len() as u64 <= self.after.last_dot, "each write has a dot");
        let (actor, first) = (
            self.after.actor(group),
            self.after.last_dot + 1 - self.writes.len() as u64,
        );
        (first..).map(move |counter| Dot::new(actor, counter)).zip(self.writes)
    }

    /// The encoding.
    pub fn to_bytes(&self) -> Bytes {
        let size = |write: &KeyWrite| {
            128 + write.key.as_bytes().len() + write.version.as_ref().map_or(0, |version| version.value.len())
        };
        let mut out = Vec::with_capacity(64 + self.writes.iter().map(size).sum::<usize>());
        let is_value = |write: &KeyWrite| write.version.is_some() && !write.bucket.is_internal();
        put_u8(&mut out, u8::from(self.writes.iter().any(is_value)));
        self.after.encode(&mut out);
        put_varint(&mut out, self.writes.len() as u64);
        for write in &self.writes {
            put_bytes(&mut out, write.bucket.as_str().as_bytes());
            put_bytes(&mut out, write.key.as_bytes());
            let tag = match write.version {
                Some(_) => VALUE,
                None if write.is_expiry => EXPIRY,
                None => DELETE,
            };
            put_u8(&mut out, tag);
            if let Some(version) = &write.version {
                version.encode(&mut out);
            }
        }
        out.into()
    }

    /// The reverse of [`Writes::to_bytes`].
    ///
    /// # Errors
    /// If the bytes are malformed.
    pub fn from_bytes(data: Bytes) -> Result<Writes, DecodeError> {
        let reader = &mut Reader::new(data);
        reader.u8("writes")?;
        let after = Frontier::decode(reader)?;
        let count = reader.count(5, "writes")?;
        if count as u64 > after.last_dot {
            return Err(reader.malformed("writes"));
        }
        let writes = (0..count).map(|_| decode_write(reader)).collect::<Result<_, _>>()?;
        reader.finish("writes")?;
        Ok(Writes { writes, after })
    }
}

fn decode_write(reader: &mut Reader) -> Result<KeyWrite, DecodeError> {
    let name = reader.bytes("bucket")?;
    let bucket = str::from_utf8(&name).ok().and_then(|name| Bucket::parse(name).ok());
    let bucket = bucket.ok_or_else(|| reader.malformed("bucket"))?;
    let key = Key::parse(reader.bytes("key")?).map_err(|_| reader.malformed("key"))?;
    let (version, is_expiry) = match reader.u8("write")? {
        DELETE => (None, false),
        VALUE => (Some(Version::decode(reader)?), false),
        EXPIRY => (None, true),
        _ => return Err(reader.malformed("write")),
    };
    Ok(KeyWrite {
        bucket,
        key,
        version,
        is_expiry,
    })
}
