//! Encodings of accounts and revoked certificates.

use std::num::NonZeroU64;

use annulus_causality::{DecodeError, Reader, put_bytes};
use annulus_coordinator::{
    AccountLimits, AccountName, AccountSettings, May, Revocation, Right, Rights, Serial, TokenHash,
};

use super::value::{Wire, fixed, wire_enum, wire_struct};
use crate::access::{AccessRecord, Account, AccountRecord, Edit};

wire_enum!(AccessRecord {
    0 => Account(record),
    1 => Revoked(revocation),
});

wire_struct!(AccountRecord { name, created, account });
wire_struct!(Account { settings, token });
wire_struct!(Edit { version, random });
wire_struct!(AccountSettings {
    rights,
    limits,
    expires
});
wire_struct!(Rights {
    keys,
    is_monitor,
    is_admin
});
wire_struct!(Right { bucket, prefix, may });
wire_struct!(AccountLimits {
    requests,
    bytes,
    connections
});
wire_struct!(Revocation { serial, at_ms });

wire_enum!(May {
    0 => Read,
    1 => Write,
});

impl Wire for NonZeroU64 {
    fn put(&self, out: &mut Vec<u8>) {
        self.get().put(out);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Self::new(reader.varint(what)?).ok_or_else(|| reader.malformed(what))
    }
}

impl Wire for AccountName {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_str().as_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Self::parse(&reader.string(what)?).map_err(|_| reader.malformed(what))
    }
}

impl Wire for TokenHash {
    fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        fixed(reader, what).map(Self)
    }
}

impl Wire for Serial {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Self::new(&reader.bytes(what)?).map_err(|_| reader.malformed(what))
    }
}

impl AccessRecord {
    /// Appends the encoded record to `out`. Disk and network use the same encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.put(out);
    }

    /// Decodes a record.
    ///
    /// # Errors
    /// If the bytes are not a valid record.
    pub fn decode(reader: &mut Reader) -> Result<AccessRecord, DecodeError> {
        AccessRecord::read(reader, "account or revocation")
    }
}
