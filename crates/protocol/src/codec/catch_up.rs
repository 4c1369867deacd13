//! Encodings of the messages with which owners catch up.

use annulus_causality::{DecodeError, Reader};
use annulus_membership::Witnessed;
use annulus_ring::{PartitionId, Placement};

use super::value::{Wire, wire_enum, wire_struct};
use crate::catch_up::{Caught, CaughtObject, CaughtPart, ClockRange, PartitionClock, SUB_RANGES, StreamWant, Want};

wire_struct!(ClockRange { first, count, hash });

impl Wire for PartitionId {
    fn put(&self, out: &mut Vec<u8>) {
        debug_assert!(
            PartitionId::numbered(self.placement, self.number()) == Some(*self),
            "a number names one partition"
        );
        self.placement.declared().put(out);
        self.number().put(out);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let (placement, number) = (Placement::read(reader, what)?, u32::read(reader, what)?);
        let partition = PartitionId::numbered(placement, number).filter(|_| placement.branch() == 0);
        partition.ok_or_else(|| reader.malformed(what))
    }
}

wire_struct!(Witnessed { incarnation, batch });

wire_struct!(PartitionClock {
    partition,
    clock,
    contents
});

wire_struct!(Want {
    partition,
    clock,
    stream
});

wire_struct!(StreamWant { from, fingerprints });

wire_struct!(CaughtObject {
    bucket,
    key,
    dots,
    object
});

wire_struct!(Caught {
    partition,
    part,
    is_recovering
});

wire_enum!(CaughtPart {
    0 => Refused,
    1 => LogShort,
    2 => Objects { clock, objects, more },
    3 => Streamed { clock, from, until, objects },
});

/// Hashes have a fixed length, because varints would make them longer.
impl Wire for [u64; SUB_RANGES] {
    fn put(&self, out: &mut Vec<u8>) {
        self.iter().for_each(|hash| out.extend_from_slice(&hash.to_le_bytes()));
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let mut hashes = [0; SUB_RANGES];
        for hash in &mut hashes {
            *hash = Wire::read(reader, what).map(u64::from_le_bytes)?;
        }
        Ok(hashes)
    }
}
