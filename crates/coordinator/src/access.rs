//! What a node needs to recognise clients and peers: the accounts by their tokens, and the revoked certificates.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use crate::account::AccountView;

/// The hash of an account's token. Nodes store and exchange only this.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenHash(pub [u8; 32]);

impl TokenHash {
    /// 64 hexadecimal digits.
    pub fn to_hex(self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The reverse of [`TokenHash::to_hex`].
    pub fn from_hex(text: &str) -> Option<TokenHash> {
        let digits: Vec<u32> = text.chars().map(|digit| digit.to_digit(16)).collect::<Option<_>>()?;
        let digits = <[u32; 64]>::try_from(digits).ok()?;
        Some(TokenHash(std::array::from_fn(|at| {
            (digits[2 * at] << 4 | digits[2 * at + 1]) as u8
        })))
    }
}

impl fmt::Debug for TokenHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenHash(…)")
    }
}

/// The serial number of a certificate.
///
/// Revocations name this, and not a hash of the certificate: anybody can change an ECDSA signature so that it is still valid.
///
/// ```
/// use annulus_coordinator::Serial;
///
/// assert_eq!("00:0A:1B".parse::<Serial>()?.to_string(), "0a1b");
/// # Ok::<(), annulus_coordinator::SerialError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Serial(Vec<u8>);

/// A text or number that is not a serial number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a serial number has 1 to 40 hexadecimal digits, and is not 0")]
pub struct SerialError;

impl Serial {
    /// RFC 5280 §4.1.2.2.
    const MAX_BYTES: usize = 20;

    /// From a big-endian number.
    pub fn new(bytes: &[u8]) -> Result<Serial, SerialError> {
        let zeros = bytes.iter().take_while(|byte| **byte == 0).count();
        let number = &bytes[zeros..];
        if (1..=Serial::MAX_BYTES).contains(&number.len()) {
            Ok(Serial(number.to_vec()))
        } else {
            Err(SerialError)
        }
    }

    /// The number, big-endian and without leading zeros.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

impl FromStr for Serial {
    type Err = SerialError;

    /// Accepts hexadecimal digits in any case, also with the colons that OpenSSL prints.
    fn from_str(text: &str) -> Result<Serial, SerialError> {
        let digits = text.chars().filter(|character| *character != ':');
        let digits: Option<Vec<u32>> = digits.map(|digit| digit.to_digit(16)).collect();
        let digits = digits.ok_or(SerialError)?;
        let byte = |pair: &[u32]| pair.iter().fold(0, |byte, digit| byte << 4 | *digit as u8);
        Serial::new(&digits.rchunks(2).rev().map(byte).collect::<Vec<_>>())
    }
}

impl fmt::Display for Serial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A certificate that no node accepts any more.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Revocation {
    /// Its serial number.
    pub serial: Serial,
    /// When it was revoked, in milliseconds since the Unix epoch. This is only shown.
    pub at_ms: u64,
}

/// Who may use a node at one moment. The node makes a new one for each change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// Whether the node has compared its accounts with those of other members since it started, or has given up waiting for them, and is
    /// not cut off from all of them. Otherwise it can neither accept nor refuse a token.
    pub is_current: bool,
    /// The accounts, also expired ones.
    pub accounts: BTreeMap<TokenHash, Arc<AccountView>>,
    /// The revoked certificates.
    pub revoked: BTreeSet<Serial>,
}
