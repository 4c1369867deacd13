//! Frames stored values with a checksum, so that damaged and misplaced records are detected.
//!
//! A frame holds the format version (1 byte), the checksum (8 bytes, little-endian) and the payload. The checksum is `xxh3_64` of
//! the payload, seeded with the hash of the key, which in turn is seeded with version and space.

use std::collections::BTreeSet;

use annulus_causality::{DecodeError, Reader, put_u8, put_varint};
use annulus_ring::{PartitionId, Placement};
use bytes::{Buf as _, Bytes};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::engine::{Engine, EngineError, Space};

const VERSION: u8 = 1;
const HEADER_BYTES: usize = 9;

/// Returns the frame of the payload that `encode` appends.
pub(crate) fn seal(space: Space, key: &[u8], encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    seal_sized(space, key, 128, encode)
}

/// [`seal`] for a payload that probably has at most this size.
pub(crate) fn seal_sized(space: Space, key: &[u8], size: usize, encode: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut frame = Vec::with_capacity(HEADER_BYTES + size);
    frame.extend_from_slice(&[VERSION; HEADER_BYTES]);
    encode(&mut frame);
    let sum = checksum(space, key, &frame[HEADER_BYTES..]);
    frame[1..HEADER_BYTES].copy_from_slice(&sum.to_le_bytes());
    // A cache may keep the frame for long, and counts only its length. `shrink_to_fit` frees nothing of a block that is half full.
    if frame.capacity() - frame.len() > frame.len() / 8 + 64 {
        Bytes::copy_from_slice(&frame)
    } else {
        frame.into()
    }
}

/// Checks a frame and returns its payload without copying.
pub(crate) fn open(space: Space, key: &[u8], mut frame: Bytes) -> Result<Bytes, EngineError> {
    check(space, key, &frame)?;
    frame.advance(HEADER_BYTES);
    Ok(frame)
}

/// The payload of a record in the engine.
pub(crate) fn read(engine: &impl Engine, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
    let frame = engine.get_checked(space, key, &|frame| check(space, key, frame))?;
    let payload = |mut frame: Bytes| {
        frame.advance(HEADER_BYTES.min(frame.len()));
        frame
    };
    Ok(frame.map(payload))
}

/// [`open`] for a borrowed frame.
pub(crate) fn open_slice<'a>(space: Space, key: &[u8], frame: &'a [u8]) -> Result<&'a [u8], EngineError> {
    check(space, key, frame)?;
    Ok(&frame[HEADER_BYTES..])
}

/// Decodes a payload. Bytes left over are an error.
pub(crate) fn decode<T>(
    space: Space,
    key: &[u8],
    payload: Bytes,
    decode: impl FnOnce(&mut Reader) -> Result<T, DecodeError>,
) -> Result<T, EngineError> {
    let mut reader = Reader::new(payload);
    let decoded = decode(&mut reader).and_then(|value| reader.finish("record").map(|()| value));
    decoded.map_err(|error| damaged(space, key, error.to_string()))
}

pub(crate) fn put_partition(out: &mut Vec<u8>, partition: PartitionId) {
    put_u8(out, partition.placement.number());
    put_varint(out, u64::from(partition.number()));
}

pub(crate) fn put_partitions(out: &mut Vec<u8>, partitions: &BTreeSet<PartitionId>) {
    put_varint(out, partitions.len() as u64);
    partitions.iter().for_each(|partition| put_partition(out, *partition));
}

pub(crate) fn read_partitions<C: FromIterator<PartitionId>>(reader: &mut Reader) -> Result<C, DecodeError> {
    let count = reader.count(2, "partitions")?;
    (0..count).map(|_| read_partition(reader)).collect()
}

pub(crate) fn read_placement(reader: &mut Reader) -> Result<Placement, DecodeError> {
    Placement::numbered(reader.u8("placement")?).ok_or_else(|| reader.malformed("placement"))
}

pub(crate) fn read_partition(reader: &mut Reader) -> Result<PartitionId, DecodeError> {
    let placement = read_placement(reader)?;
    let number = u32::try_from(reader.varint("partition")?).ok();
    let partition = number.and_then(|number| PartitionId::numbered(placement, number));
    partition.ok_or_else(|| reader.malformed("partition"))
}

pub(crate) fn damaged(space: Space, key: &[u8], detail: impl Into<String>) -> EngineError {
    EngineError::Damaged {
        space,
        key: Bytes::copy_from_slice(key),
        detail: detail.into(),
    }
}

fn check(space: Space, key: &[u8], frame: &[u8]) -> Result<(), EngineError> {
    let Some((header, payload)) = frame.split_first_chunk::<HEADER_BYTES>() else {
        return Err(damaged(space, key, format!("it has only {} bytes", frame.len())));
    };
    let [version, sum @ ..] = *header;
    if version != VERSION {
        return Err(damaged(space, key, format!("its format {version} is unknown")));
    }
    if u64::from_le_bytes(sum) != checksum(space, key, payload) {
        return Err(damaged(space, key, "its checksum is wrong"));
    }
    Ok(())
}

fn checksum(space: Space, key: &[u8], payload: &[u8]) -> u64 {
    let seed = xxh3_64_with_seed(key, u64::from_be_bytes([0, 0, 0, 0, 0, 0, VERSION, space.tag()]));
    xxh3_64_with_seed(payload, seed)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_frame_that_outgrows_its_estimate_keeps_little_unused_memory() {
        let frame = seal_sized(Space::Object, b"key", 3000, |out| out.resize(3200, 7));
        let length = frame.len();
        assert!(Vec::from(frame).capacity() <= length + length / 4);
    }

    #[test]
    fn flipped_bits_and_truncation_are_detected() {
        let frame = seal(Space::Object, b"key", |out| out.extend_from_slice(b"payload"));
        assert_eq!(open(Space::Object, b"key", frame.clone()).unwrap(), b"payload"[..]);
        for bit in 0..frame.len() * 8 {
            let mut flipped = frame.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(matches!(
                open(Space::Object, b"key", flipped.into()),
                Err(EngineError::Damaged { .. })
            ));
        }
        for length in 0..frame.len() {
            assert!(matches!(
                open(Space::Object, b"key", frame.slice(..length)),
                Err(EngineError::Damaged { .. })
            ));
        }
    }

    #[test]
    fn a_record_under_another_key_is_detected() {
        let frame = seal(Space::Object, b"key", |_| {});
        open(Space::Object, b"key", frame.clone()).unwrap();
        open(Space::Object, b"kez", frame.clone()).unwrap_err();
        let error = open(Space::Index, b"key", frame).unwrap_err();
        assert_eq!(
            error.to_string(),
            "the index record \"key\" is damaged: its checksum is wrong; it is recovered from the other owners"
        );
    }
}
