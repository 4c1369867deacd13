//! Names of buckets and keys. Both are validated when they are created, so a [`Bucket`] or [`Key`] is always valid.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use smol_str::SmolStr;

use crate::name::{self, NameFlaw};

/// The longest key, in bytes.
pub const MAX_KEY_BYTES: usize = 1024;

/// A bucket's name: 1 to 64 characters from `a-z A-Z 0-9 . _ -`. Cheap to clone.
///
/// ```
/// use annulus_ring::Bucket;
/// assert_eq!(Bucket::parse("photos")?.as_str(), "photos");
/// assert!(Bucket::parse("no spaces").is_err());
/// # Ok::<(), annulus_ring::BucketError>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct Bucket(SmolStr);

/// Why a bucket name is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid bucket name: {0}")]
pub struct BucketError(#[from] pub NameFlaw);

impl Bucket {
    /// Validates the name's length and characters.
    pub fn parse(text: &str) -> Result<Bucket, BucketError> {
        name::check(text)?;
        Ok(Bucket(text.into()))
    }

    /// The name as text.
    #[inline]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Bucket {
    type Error = BucketError;
    fn try_from(text: String) -> Result<Bucket, BucketError> {
        Bucket::parse(&text)
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Bucket({})", self.0)
    }
}

/// A key: 1 to [`MAX_KEY_BYTES`] arbitrary bytes, ordered bytewise. Cheap to clone.
///
/// ```
/// use annulus_ring::Key;
/// assert_eq!(Key::parse("2024/cat.jpg")?.as_bytes(), b"2024/cat.jpg");
/// assert!(Key::parse("").is_err());
/// # Ok::<(), annulus_ring::KeyError>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key(Bytes);

/// The key is empty or too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid key: it must be 1 to {MAX_KEY_BYTES} bytes long, not {got}")]
pub struct KeyError {
    /// The key's length in bytes.
    pub got: usize,
}

impl Key {
    /// Validates the key's length. Does not copy the bytes if they are already a [`Bytes`].
    pub fn parse(bytes: impl Into<Bytes>) -> Result<Key, KeyError> {
        let bytes = bytes.into();
        match bytes.len() {
            1..=MAX_KEY_BYTES => Ok(Key(bytes)),
            got => Err(KeyError { got }),
        }
    }

    /// The key's bytes.
    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The key's buffer. Clone it to keep or send the key without copying its bytes.
    pub fn bytes(&self) -> &Bytes {
        &self.0
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Key({})", self.0.escape_ascii())
    }
}
