//! Encodings of links to other clusters.

use annulus_causality::{DecodeError, Export, MergeEffect, Origin, Reader, put_bytes, put_varint};
use annulus_coordinator::{Link, LinkCounts, LinkName, LinkRole, SourceCredentials};

use super::value::{Wire, wire_by_itself, wire_enum, wire_struct};
use crate::handshake::PROTOCOL_MAX;
use crate::links::{LINKS_SINCE, LinkPosition, LinkProgress, LinkRecord};

wire_by_itself!(Export);

impl Wire for Origin {
    fn put(&self, out: &mut Vec<u8>, _: u16) {
        put_varint(out, self.0);
    }

    fn read(reader: &mut Reader, what: &'static str, _: u16) -> Result<Self, DecodeError> {
        reader.varint(what).map(Origin)
    }
}

impl Wire for LinkName {
    fn put(&self, out: &mut Vec<u8>, _: u16) {
        put_bytes(out, self.as_str().as_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str, _: u16) -> Result<Self, DecodeError> {
        Self::parse(&reader.string(what)?).map_err(|_| reader.malformed(what))
    }
}

wire_enum!(MergeEffect {
    0 => Known,
    1 => Applied,
    2 => Concurrent,
});

wire_enum!(LinkRole {
    0 => Active,
    1 => Standby,
    2 => Promoted,
});

wire_enum!(LinkPosition {
    0 => Beginning,
    1 => Checking(token),
    2 => Copying { token, next_key },
    3 => Following(token),
});

wire_struct!(SourceCredentials { token, authority });
wire_struct!(Link {
    from,
    bucket,
    source_bucket,
    role,
    credentials
});
wire_struct!(LinkRecord {
    name,
    version,
    by,
    created,
    link
});
wire_struct!(LinkCounts {
    received,
    applied,
    concurrent
});
wire_struct!(LinkProgress {
    name,
    version,
    by,
    created,
    access_hash,
    bucket,
    source_bucket,
    source_cluster,
    position,
    is_copying,
    error,
    unconfirmed,
    current_at_ms,
    lag_ms,
    is_source_promoted,
    is_source_behind,
    is_source_restored,
    source_wall_ms,
    counts
});

/// On disk, a record begins with the protocol version of its encoding. So later versions can add fields.
macro_rules! stored {
    ($($name:ty),+) => { $(
        impl $name {
            /// Appends the encoding for the disk, in the oldest version that loses nothing. So earlier versions can read the record if it
            /// uses no later field, and compute the same fingerprint of it.
            pub fn encode(&self, out: &mut Vec<u8>) {
                let loses_nothing = |protocol: &u16| {
                    let mut bytes = Vec::new();
                    self.put(&mut bytes, *protocol);
                    Self::read(&mut Reader::new(bytes.into()), "link", *protocol).is_ok_and(|read| read == *self)
                };
                let protocol = (LINKS_SINCE..PROTOCOL_MAX).find(loses_nothing).unwrap_or(PROTOCOL_MAX);
                protocol.put(out, PROTOCOL_MAX);
                self.put(out, protocol);
            }

            /// Decodes a record from the disk.
            ///
            /// # Errors
            /// If the bytes are not a valid record, or a later version has written them.
            pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
                match u16::read(reader, "link", PROTOCOL_MAX)? {
                    protocol if (LINKS_SINCE..=PROTOCOL_MAX).contains(&protocol) => Self::read(reader, "link", protocol),
                    _ => Err(reader.malformed("version of a link")),
                }
            }
        }
    )+ };
}

stored!(LinkRecord, LinkProgress);
