//! The bytes of a file. This is a lasting format.
//!
//! | bytes | |
//! |---|---|
//! | 14 | `annulus-backup` |
//! | 1 | the format: 1 |
//! | 1 | 1 if the file is encrypted, otherwise 0 |
//! | 32 | a random salt |
//! | 4 | the length of the header, little-endian |
//! | | the header: the BLAKE3 hash of the stored body, then JSON |
//! | 32 | the *checksum*: the BLAKE3 hash of all bytes before it |
//! | | the body |
//!
//! Header and body are each compressed as one LZ4 block after its size, and then encrypted. The checksum needs no secret, so it tells a damaged
//! file from a wrong secret.

use bytes::Bytes;

use crate::error::Error;
use crate::header::Header;

const MAGIC: &[u8] = b"annulus-backup";
const FORMAT: u8 = 1;
const HASH_BYTES: usize = 32;
const PRELUDE_BYTES: usize = MAGIC.len() + 2 + size_of::<Salt>() + size_of::<u32>();

/// Makes the key of each file a different one.
pub type Salt = [u8; 32];

/// What is encrypted.
#[derive(Clone, Copy, Debug)]
pub enum Part {
    /// The header of a file.
    Header,
    /// Its body.
    Body,
}

/// Authenticated encryption with the backup's secret.
pub trait Cipher {
    /// Encrypts in place.
    fn seal(&self, salt: &Salt, part: Part, content: &mut Vec<u8>);

    /// The content, or `None` if this secret has not sealed it.
    fn open(&self, salt: &Salt, part: Part, sealed: Vec<u8>) -> Option<Vec<u8>>;
}

/// The checked beginning of a file.
#[derive(Debug)]
pub(crate) struct Head {
    pub(crate) header: Header,
    /// In hexadecimal.
    pub(crate) checksum: String,
    salt: Salt,
    body_hash: Vec<u8>,
    body_start: usize,
}

/// Returns the file and its checksum.
pub(crate) fn encode(header: &Header, body: &[u8], cipher: Option<&dyn Cipher>, salt: Salt) -> (Bytes, String) {
    let pack = |part, content: &[u8]| {
        let mut packed = lz4_flex::block::compress_prepend_size(content);
        if let Some(cipher) = cipher {
            cipher.seal(&salt, part, &mut packed);
        }
        packed
    };
    let body = pack(Part::Body, body);
    let mut content = blake3::hash(&body).as_bytes().to_vec();
    serde_json::to_writer(&mut content, header).expect("a header has only strings as keys");
    let header = pack(Part::Header, &content);
    let length = u32::try_from(header.len()).expect("a header is far below 4 GiB");
    let mut file = [
        MAGIC,
        &[FORMAT, u8::from(cipher.is_some())],
        &salt,
        &length.to_le_bytes(),
        &header,
    ]
    .concat();
    let checksum = blake3::hash(&file);
    file.extend_from_slice(checksum.as_bytes());
    debug_assert!(head_bytes(&file) == file.len(), "a reader finds where the body begins");
    file.extend_from_slice(&body);
    (file.into(), checksum.to_string())
}

/// How many bytes [`Head::decode`] needs of a file that begins like this.
pub(crate) fn head_bytes(start: &[u8]) -> usize {
    let length = start.get(..PRELUDE_BYTES).and_then(<[u8]>::last_chunk);
    PRELUDE_BYTES + length.map_or(0, |length| u32::from_le_bytes(*length) as usize) + HASH_BYTES
}

pub(crate) fn damaged(name: &str, why: impl ToString) -> Error {
    Error::Damaged {
        name: name.to_owned(),
        why: why.to_string(),
    }
}

impl Head {
    pub(crate) fn decode(name: &str, file: &[u8], cipher: Option<&dyn Cipher>) -> Result<Head, Error> {
        if !MAGIC.starts_with(&file[..file.len().min(MAGIC.len())]) {
            return Err(damaged(name, "it does not begin like a file of a backup"));
        }
        let body_start = head_bytes(file);
        let head = file
            .get(..body_start)
            .ok_or_else(|| damaged(name, "it was cut short"))?;
        let (checked, stored) = head.split_at(body_start - HASH_BYTES);
        let checksum = blake3::hash(checked);
        if checksum != *stored {
            return Err(damaged(name, "its header was altered"));
        }
        let (prelude, header) = checked.split_at(PRELUDE_BYTES);
        let prelude = &prelude[MAGIC.len()..];
        match (prelude[0], prelude[1] != 0, cipher) {
            (FORMAT, true, None) => return Err(Error::NeedsSecret),
            (FORMAT, false, Some(_)) => return Err(Error::NotEncrypted),
            (FORMAT, ..) => {}
            (format, ..) => return Err(Error::Format(format)),
        }
        let salt = *prelude[2..].first_chunk().expect("the prelude has a salt");
        let content = unpack(name, header, Part::Header, cipher, &salt)?;
        let (body_hash, json) = content.split_at(HASH_BYTES.min(content.len()));
        Ok(Head {
            header: serde_json::from_slice(json).map_err(|error| damaged(name, error))?,
            checksum: checksum.to_string(),
            salt,
            body_hash: body_hash.to_vec(),
            body_start,
        })
    }

    /// The body of the file that has this head.
    pub(crate) fn body(&self, name: &str, file: &[u8], cipher: Option<&dyn Cipher>) -> Result<Bytes, Error> {
        let stored = &file[self.body_start..];
        if blake3::hash(stored) != *self.body_hash {
            return Err(damaged(name, "it was altered or cut short"));
        }
        unpack(name, stored, Part::Body, cipher, &self.salt).map(Bytes::from)
    }
}

fn unpack(name: &str, stored: &[u8], part: Part, cipher: Option<&dyn Cipher>, salt: &Salt) -> Result<Vec<u8>, Error> {
    let opened = cipher.map(|cipher| cipher.open(salt, part, stored.to_vec()).ok_or(Error::WrongSecret));
    let opened = opened.transpose()?;
    let packed = opened.as_deref().unwrap_or(stored);
    // This refuses an impossible size before it takes the memory.
    lz4_flex::block::decompress_size_prepended(packed).map_err(|error| damaged(name, error))
}
