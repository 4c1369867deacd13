//! Decoding random and damaged bytes must not panic, and must use little memory.

use allocation_counter::measure;
use annulus_protocol::{Handshake, Message};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::messages::encoded;
use crate::strategies::message;

/// Memory per received byte. A version is much larger in memory than its shortest encoding, and a growing `Vec` allocates up to
/// twice its length.
const EXPANSION: u64 = 64;

/// Memory for errors and short lists, whatever the length of the input.
const FIXED_BYTES: u64 = 1024;

fn decoding_costs_no_more_than(frame: Bytes) -> Result<(), TestCaseError> {
    let length = frame.len() as u64;
    let cost = measure(|| {
        if let Ok(message) = Message::decode(frame) {
            drop(message);
        }
    });
    prop_assert!(
        cost.bytes_max <= EXPANSION * length + FIXED_BYTES,
        "{} bytes for {length}",
        cost.bytes_max
    );
    Ok(())
}

#[derive(Clone, Debug)]
enum Damage {
    Flip(u8),
    Set(u8),
    Insert(u8),
    Remove,
    Largest,
}

fn damage() -> impl Strategy<Value = Damage> {
    prop_oneof![
        (0..8u8).prop_map(Damage::Flip),
        any::<u8>().prop_map(Damage::Set),
        any::<u8>().prop_map(Damage::Insert),
        Just(Damage::Remove),
        Just(Damage::Largest),
    ]
}

fn damaged(mut bytes: Vec<u8>, damages: &[(proptest::sample::Index, Damage)]) -> Vec<u8> {
    for (at, damage) in damages {
        if bytes.is_empty() {
            break;
        }
        let at = at.index(bytes.len());
        match damage {
            Damage::Flip(bit) => bytes[at] ^= 1 << bit,
            Damage::Set(byte) => bytes[at] = *byte,
            Damage::Insert(byte) => bytes.insert(at, *byte),
            Damage::Remove => drop(bytes.remove(at)),
            // The varint of a length close to 2^64.
            Damage::Largest => drop(bytes.splice(at..=at, [0xff; 9].into_iter().chain([1]))),
        }
    }
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2048))]

    #[test]
    fn random_bytes_use_little_memory(tag in 0..20u8, rest in vec(any::<u8>(), 0..256)) {
        let frame = [&[tag][..], &rest].concat();
        decoding_costs_no_more_than(frame.into())?;
    }

    #[test]
    fn damaged_messages_use_little_memory(
        message in message(),
        damages in vec((any::<proptest::sample::Index>(), damage()), 1..4),
    ) {
        let frame = damaged(encoded(&message).to_vec(), &damages);
        decoding_costs_no_more_than(frame.into())?;
    }

    #[test]
    fn repeated_bytes_use_little_memory(tag in 0..20u8, byte in any::<u8>(), length in 0..4096usize) {
        let mut frame = vec![byte; length];
        frame.insert(0, tag);
        decoding_costs_no_more_than(frame.into())?;
    }

    #[test]
    fn damaged_messages_that_decode_can_be_encoded_again(
        message in message(),
        damages in vec((any::<proptest::sample::Index>(), damage()), 1..4),
    ) {
        let frame = damaged(encoded(&message).to_vec(), &damages);
        if let Ok(read) = Message::decode(frame.into()) {
            prop_assert_eq!(Message::decode(encoded(&read)), Ok(read));
        }
    }

    #[test]
    fn random_handshakes_use_little_memory(
        greeted in any::<bool>(),
        bytes in vec(any::<u8>(), 0..64),
    ) {
        let cost = measure(|| {
            let mut handshake = Handshake::new();
            if greeted {
                handshake.space().extend_from_slice(&annulus_protocol::MAGIC);
            }
            handshake.space().extend_from_slice(&bytes);
            drop(handshake.opening());
        });
        prop_assert!(cost.bytes_max <= (64 << 10) + FIXED_BYTES);
    }
}

#[test]
fn a_large_count_uses_no_more_memory_than_the_frame() {
    // A listing that claims one key per byte. All keys are empty, so decoding fails at the first.
    let mut frame = vec![13, 1, 0];
    frame.extend([0x80, 0x80, 0x40]);
    frame.extend(std::iter::repeat_n(0, 1 << 20));
    let length = frame.len() as u64;
    let frame = Bytes::from(frame);
    let cost = measure(|| assert!(Message::decode(frame).is_err()));
    assert!(cost.bytes_max <= length, "{} bytes for {length}", cost.bytes_max);
}
