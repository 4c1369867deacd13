//! Secret bytes that never appear in logs, traces or panic messages.

use std::fmt;

use annulus_causality::{DecodeError, Reader};

/// 32 secret bytes. `Debug` does not print them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Secret([u8; 32]);

impl Secret {
    /// Wraps bytes that are random, or derived from random bytes.
    pub const fn new(bytes: [u8; 32]) -> Self {
        Self(bytes)
    }

    /// The bytes, for storage or as a key.
    pub const fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// A number above 0 that identifies the secret's data directory, and does not reveal the secret.
    pub fn directory(&self) -> u64 {
        let derived = blake3::derive_key("annulus 2027 data directory", &self.0);
        u64::from_le_bytes(*derived.first_chunk().expect("it has 32 bytes")).max(1)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        array(reader, "secret").map(Self)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

pub(crate) fn array<const N: usize>(reader: &mut Reader, what: &'static str) -> Result<[u8; N], DecodeError> {
    let bytes = reader.take(N, what)?;
    bytes.as_ref().try_into().map_err(|_| reader.truncated(what))
}
