//! Compresses the answers that a link gets.
//!
//! The body itself says that it is compressed. A proxy may drop or refuse a `Content-Encoding` that it does not know.

use annulus_causality::{DecodeError, Reader, put_varint};
use bytes::Bytes;

/// The length of the original body follows, and then one block of LZ4.
const HEADER: &[u8] = b"annulus-follow-lz4";
/// Shorter bodies would shrink by less than the headers of their response.
const LEAST_BYTES: usize = 512;
/// Longer bodies are not compressed. A follower refuses to decompress more.
const MOST_BYTES: usize = 64 << 20;

/// The body in its compressed form, if that is shorter.
pub fn pack(body: Vec<u8>) -> Vec<u8> {
    debug_assert!(!body.starts_with(HEADER), "a plain body must not look compressed");
    if !(LEAST_BYTES..=MOST_BYTES).contains(&body.len()) {
        return body;
    }
    let mut packed = HEADER.to_vec();
    put_varint(&mut packed, body.len() as u64);
    packed.extend(lz4_flex::block::compress(&body));
    if packed.len() < body.len() { packed } else { body }
}

/// The reverse of [`pack`].
pub(crate) fn unpack(body: Bytes) -> Result<Bytes, DecodeError> {
    if !body.starts_with(HEADER) {
        return Ok(body);
    }
    let mut reader = Reader::new(body.slice(HEADER.len()..));
    let length = usize::try_from(reader.varint("length")?).unwrap_or(usize::MAX);
    let block = reader.take(reader.remaining(), "block")?;
    let unpacked = (length <= MOST_BYTES).then(|| lz4_flex::block::decompress(&block, length).ok());
    let whole = unpacked.flatten().filter(|unpacked| unpacked.len() == length);
    whole.map(Bytes::from).ok_or_else(|| reader.malformed("block"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bodies_that_shrink_are_packed() {
        let text = b"bread, milk; ".repeat(100);
        let noise = (0..2000_u64).map(|at| (at * at).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes()[0]);
        for (body, shrinks) in [(text[..100].to_vec(), false), (noise.collect(), false), (text, true)] {
            let packed = pack(body.clone());
            assert_eq!(packed != body, shrinks);
            assert_eq!(unpack(packed.into()), Ok(body.into()));
        }
    }

    #[test]
    fn a_wrong_length_is_refused() {
        let block = lz4_flex::block::compress(&[7; 1000]);
        for length in [999, 1001, u64::MAX] {
            let mut packed = HEADER.to_vec();
            put_varint(&mut packed, length);
            assert!(unpack([packed, block.clone()].concat().into()).is_err(), "{length}");
        }
    }
}
