//! The body of a file: a sequence of pages and catalogs. This is a lasting format.
//!
//! A catalog is the byte 0 and a byte string. A page is the byte 1, its bucket, its generation and the number of its keys. Each key follows as
//! two byte strings: its name, and its state. A state is the encoded object, followed by the key's hidden changes if it had any:
//! their dots, and their time, which the first backups lack. Numbers are varints, and a byte string begins with its length.

use annulus_causality::{CausalContext, DecodeError, Object, Reader, put_bytes, put_u8, put_varint};
use annulus_coordinator::{BackedUpKey, BackupPage, HiddenChanges};
use bytes::Bytes;

const CATALOG: u8 = 0;
const PAGE: u8 = 1;

pub(crate) enum Section {
    Catalog(Bytes),
    Page {
        bucket: String,
        generation: u64,
        /// Each with its encoded state.
        keys: Vec<(Bytes, Bytes)>,
    },
}

pub(crate) fn put_catalog(body: &mut Vec<u8>, catalog: &[u8]) {
    put_u8(body, CATALOG);
    put_bytes(body, catalog);
}

pub(crate) fn put_page(body: &mut Vec<u8>, bucket: &str, generation: u64, page: &BackupPage) {
    put_u8(body, PAGE);
    put_bytes(body, bucket.as_bytes());
    put_varint(body, generation);
    put_varint(body, page.keys.len() as u64);
    let mut encoded = Vec::new();
    for BackedUpKey { key, object, hidden } in &page.keys {
        encoded.clear();
        object.encode(&mut encoded);
        if !hidden.dots.is_empty() {
            hidden.encode(&mut encoded);
        }
        put_bytes(body, key.as_bytes());
        put_bytes(body, &encoded);
    }
}

/// The object and the hidden changes in the state of a key.
pub(crate) fn state(encoded: Bytes) -> Result<(Object, HiddenChanges), DecodeError> {
    let reader = &mut Reader::new(encoded);
    let (object, mut hidden) = (Object::decode(reader)?, HiddenChanges::default());
    if !reader.is_empty() {
        hidden.dots = CausalContext::decode(reader)?;
        hidden.logged_ms = if reader.is_empty() {
            u64::MAX
        } else {
            reader.varint("time")?
        };
    }
    reader.finish("state")?;
    Ok((object, hidden))
}

/// Do not go on after an error.
pub(crate) fn sections(body: Bytes) -> impl Iterator<Item = Result<Section, DecodeError>> {
    let mut reader = Reader::new(body);
    std::iter::from_fn(move || (!reader.is_empty()).then(|| section(&mut reader)))
}

fn section(reader: &mut Reader) -> Result<Section, DecodeError> {
    match reader.u8("section")? {
        CATALOG => reader.bytes("catalog").map(Section::Catalog),
        PAGE => Ok(Section::Page {
            bucket: reader.string("bucket")?,
            generation: reader.varint("generation")?,
            keys: (0..reader.count(2, "keys")?)
                .map(|_| Ok((reader.bytes("key")?, reader.bytes("object")?)))
                .collect::<Result<_, DecodeError>>()?,
        }),
        _ => Err(reader.malformed("section")),
    }
}
