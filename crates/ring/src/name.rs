//! The rules for names of buckets, nodes and machines: 1 to 64 characters from `a-z A-Z 0-9 . _ -`.

/// The longest name of a bucket, node, region or zone, in bytes.
pub const MAX_NAME_BYTES: usize = 64;

/// Why a name is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameFlaw {
    /// The name is empty, or longer than [`MAX_NAME_BYTES`].
    #[error("it must be 1 to {MAX_NAME_BYTES} bytes long, not {got}")]
    Length {
        /// The name's length in bytes.
        got: usize,
    },
    /// The name contains a character that is not allowed.
    #[error("only a-z A-Z 0-9 . _ - are allowed, not {got:?} (at byte {at})")]
    Character {
        /// The first character that is not allowed.
        got: char,
        /// The character's offset in bytes.
        at: usize,
    },
}

pub(crate) fn check(text: &str) -> Result<(), NameFlaw> {
    if text.is_empty() || text.len() > MAX_NAME_BYTES {
        return Err(NameFlaw::Length { got: text.len() });
    }
    match text
        .char_indices()
        .find(|(_, c)| !(c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-')))
    {
        Some((at, got)) => Err(NameFlaw::Character { got, at }),
        None => Ok(()),
    }
}
