//! Encodings of accounts and revoked certificates.

use std::num::NonZeroU64;

use annulus_causality::{DecodeError, Reader, put_bytes};
use annulus_coordinator::{AccountLimits, AccountSettings, May, Revocation, Right, Rights, Serial, TokenHash};

use super::value::{Wire, wire_as, wire_enum, wire_struct};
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

wire_as! { NonZeroU64 as u64, |number| number.get(), NonZeroU64::new }

wire_as! { TokenHash as [u8; 32], |hash| hash.0, |bytes| Some(TokenHash(bytes)) }

impl Wire for Serial {
    fn put(&self, out: &mut Vec<u8>) {
        debug_assert!(matches!(self.as_bytes(), [1..=255, ..]), "a serial has no leading 0");
        put_bytes(out, self.as_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Self::new(&reader.bytes(what)?).map_err(|_| reader.malformed(what))
    }
}
