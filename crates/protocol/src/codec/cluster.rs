//! Encodings of buckets, keys, node IDs and bucket declarations. Decoding validates names and keys.

use annulus_causality::{ConflictPolicy, DecodeError, Era, Reader, put_bytes};
use annulus_coordinator::{BucketConfig, Durability, Level, Mode};
use annulus_membership::{Edition, Gossip};
use annulus_ring::{Key, NodeId, Placement, Topology};

use super::value::{Wire, wire_as, wire_by_itself, wire_enum, wire_struct};
use crate::message::{BucketRecord, Vouching};

wire_by_itself!(Gossip);

impl Wire for Topology {
    fn put(&self, out: &mut Vec<u8>) {
        let mut bytes = Vec::new();
        self.encode(&mut bytes);
        put_bytes(out, &bytes);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Topology::decode(&reader.bytes(what)?).map_err(|_| reader.malformed(what))
    }
}

// A hash, so it has a fixed length: a varint would make it longer.
wire_as! { NodeId as [u8; 8], |node| node.0.to_le_bytes(), |bytes| Some(NodeId(u64::from_le_bytes(bytes))) }

/// Set in the number of a placement if its branch follows.
const HAS_BRANCH: u8 = 0x80;

impl Wire for Placement {
    fn put(&self, out: &mut Vec<u8>) {
        debug_assert!(self.number() & HAS_BRANCH == 0, "the flag is no part of a number");
        match self.branch() {
            0 => out.push(self.number()),
            branch => out.extend([self.number() | HAS_BRANCH, branch]),
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let number = u8::read(reader, what)?;
        let mut placement = Placement::numbered(number & !HAS_BRANCH);
        if number & HAS_BRANCH != 0 {
            let branch = u8::read(reader, what)?;
            placement = placement
                .filter(|_| branch > 0)
                .and_then(|declared| declared.with_branch(branch));
        }
        placement.ok_or_else(|| reader.malformed(what))
    }
}

impl Wire for Key {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Self::parse(reader.bytes(what)?).map_err(|_| reader.malformed(what))
    }
}

/// 0 and a number, or from 1 on the place of a named level in [`Level::NAMED`].
impl Wire for Level {
    fn put(&self, out: &mut Vec<u8>) {
        match (self, Level::NAMED.iter().position(|(_, level)| level == self)) {
            (Level::Count(count), _) => out.extend([0, *count]),
            (_, place) => out.push(1 + place.expect("every level but Count has a name") as u8),
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        match u8::read(reader, what)? {
            0 => u8::read(reader, what).map(Level::Count),
            code => match Level::NAMED.get(usize::from(code) - 1) {
                Some((_, level)) => Ok(*level),
                None => Err(reader.malformed(what)),
            },
        }
    }
}

wire_enum!(Mode {
    0 => Sloppy,
    1 => Strict,
});

wire_enum!(Durability {
    0 => Disk,
    1 => Memory,
});

wire_enum!(ConflictPolicy {
    0 => Siblings,
    1 => LastWriteWins,
    2 => Counter,
    3 => Set,
    4 => Map,
});

wire_struct!(BucketConfig {
    placement,
    r,
    w,
    mode,
    durability,
    conflicts,
    ttl,
    max_siblings
});

wire_struct!(BucketRecord {
    bucket,
    version,
    by,
    config,
    eras,
    placed,
    authored,
    lacks_keys
});
wire_struct!(Edition {
    generation,
    index,
    mark
});
wire_struct!(Era { policy, until_ms });
wire_struct!(Vouching { is_safe, vouched });
