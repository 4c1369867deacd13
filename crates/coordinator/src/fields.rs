//! Encodings of the fields that the binary bodies for links and for backups share. Backups store them, so they never change.

use annulus_causality::{ConflictPolicy, DecodeError, Reader, put_bytes, put_u8, put_varint};
use annulus_ring::Key;

use crate::follow::{Losses, NoPage};

const POLICIES: [ConflictPolicy; 5] = [
    ConflictPolicy::Siblings,
    ConflictPolicy::LastWriteWins,
    ConflictPolicy::Counter,
    ConflictPolicy::Set,
    ConflictPolicy::Map,
];

pub(crate) fn put_optional(out: &mut Vec<u8>, bytes: Option<impl AsRef<[u8]>>) {
    put_u8(out, u8::from(bytes.is_some()));
    if let Some(bytes) = bytes {
        put_bytes(out, bytes.as_ref());
    }
}

pub(crate) fn optional<T>(
    reader: &mut Reader,
    read: impl FnOnce(&mut Reader, &'static str) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    flag(reader)?.then(|| read(reader, "field")).transpose()
}

pub(crate) fn flag(reader: &mut Reader) -> Result<bool, DecodeError> {
    match reader.u8("flag")? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(reader.malformed("flag")),
    }
}

pub(crate) fn key(reader: &mut Reader) -> Result<Key, DecodeError> {
    Key::parse(reader.bytes("key")?).map_err(|_| reader.malformed("key"))
}

pub(crate) fn cluster_id(reader: &mut Reader) -> Result<String, DecodeError> {
    Some(reader.string("cluster")?)
        .filter(|id| id.len() == 32 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
        .ok_or_else(|| reader.malformed("cluster"))
}

pub(crate) fn put_conflicts(out: &mut Vec<u8>, conflicts: ConflictPolicy) {
    let number = POLICIES.iter().position(|policy| *policy == conflicts);
    put_u8(out, number.expect("POLICIES has all policies") as u8);
}

pub(crate) fn conflicts(reader: &mut Reader) -> Result<ConflictPolicy, DecodeError> {
    let policy = POLICIES.get(usize::from(reader.u8("conflicts")?));
    policy.copied().ok_or_else(|| reader.malformed("conflicts"))
}

pub(crate) fn put_losses(out: &mut Vec<u8>, losses: Losses) {
    for number in [losses.last, losses.certain, losses.hidden] {
        put_varint(out, number);
    }
}

pub(crate) fn losses(reader: &mut Reader) -> Result<Losses, DecodeError> {
    Ok(Losses {
        last: reader.varint("loss")?,
        certain: reader.varint("loss")?,
        hidden: reader.varint("loss")?,
    })
}

pub(crate) fn put_page<T>(out: &mut Vec<u8>, page: &Result<T, NoPage>, put: impl FnOnce(&T, &mut Vec<u8>)) {
    match page {
        Ok(page) => {
            put_u8(out, 0);
            put(page, out);
        }
        Err(NoPage::CopyAgain) => put_u8(out, 1),
        Err(NoPage::Restored) => put_u8(out, 2),
    }
}

pub(crate) fn page<T>(
    reader: &mut Reader,
    read: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<Result<T, NoPage>, DecodeError> {
    match reader.u8("page")? {
        0 => read(reader).map(Ok),
        1 => Ok(Err(NoPage::CopyAgain)),
        2 => Ok(Err(NoPage::Restored)),
        _ => Err(reader.malformed("page")),
    }
}
