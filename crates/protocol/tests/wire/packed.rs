//! Tests of packed frames.

use allocation_counter::measure;
use annulus_protocol::{
    FrameError, FrameReader, MAX_FRAME_BYTES, MAX_PART_BYTES, Message, Packer, Unpacker, append_frame,
};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use xxhash_rust::xxh3::xxh3_64;

fn frame(payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    append_frame(&mut out, |to| to.extend_from_slice(payload)).unwrap();
    out
}

fn unpack(bytes: &[u8]) -> Result<Vec<Bytes>, FrameError> {
    let mut frames = Unpacker::packed(FrameReader::new(MAX_FRAME_BYTES));
    frames.space().extend_from_slice(bytes);
    let mut payloads = Vec::new();
    while let Some(payload) = frames.next_frame()? {
        payloads.push(payload);
    }
    Ok(payloads)
}

/// Payloads as messages have them: the first byte is a tag. Some can be compressed, and some cannot.
fn payload() -> impl Strategy<Value = Vec<u8>> {
    let body = prop_oneof![
        vec(any::<u8>(), 0..3000),
        (any::<u8>(), 0..3000_usize).prop_map(|(byte, count)| vec![byte; count])
    ];
    (1..100_u8, body).prop_map(|(tag, body)| [vec![tag], body].concat())
}

proptest! {
    #[test]
    fn packed_frames_arrive_as_they_were_sent(batches in vec((vec(payload(), 1..5), any::<bool>()), 1..6), part in 1..4000_usize) {
        let mut packer = Packer::default();
        let (mut sent, mut wire) = (Vec::new(), Vec::new());
        for (payloads, is_packed) in batches {
            let batch: Vec<u8> = payloads.iter().flat_map(|payload| frame(payload)).collect();
            if is_packed && packer.packs(batch.len()) {
                batch.chunks(part).for_each(|part| packer.append(&mut wire, part).unwrap());
            } else {
                wire.extend_from_slice(&batch);
            }
            sent.extend(payloads);
        }
        prop_assert_eq!(unpack(&wire).unwrap(), sent);
    }

    #[test]
    fn unpacking_any_bytes_takes_little_memory(content in vec(any::<u8>(), 0..200), length in any::<u32>()) {
        let payload = [&[0xff], &length.to_le_bytes()[..], &content].concat();
        let wire = frame(&payload);
        let cost = measure(|| drop(unpack(&wire)));
        prop_assert!(cost.bytes_max < 4 * MAX_PART_BYTES as u64, "{}", cost.bytes_max);
    }
}

#[test]
fn a_frame_cannot_expand_without_limit() {
    let mut wire = Vec::new();
    Packer::default()
        .append(&mut wire, &vec![0; MAX_PART_BYTES + 1])
        .unwrap();
    assert!(wire.len() < 1000);
    assert_eq!(unpack(&wire), Err(FrameError::Packed));
}

#[test]
fn a_message_between_the_parts_of_another_is_an_error() {
    let whole = frame(&[1; 100]);
    let mut wire = Vec::new();
    Packer::default().append(&mut wire, &whole[..50]).unwrap();
    wire.extend_from_slice(&whole);
    assert_eq!(unpack(&wire), Err(FrameError::Packed));
}

#[test]
fn a_packer_rests_while_compressing_saves_nothing() {
    let mut packer = Packer::default();
    let noise: Vec<u8> = (0..100_000_u32)
        .map(|number| xxh3_64(&number.to_le_bytes()) as u8)
        .collect();
    let mut rests = Vec::new();
    for _ in 0..3 {
        assert!(packer.packs(noise.len()));
        let mut out = Vec::new();
        packer.append(&mut out, &noise).unwrap();
        assert!(out.len() < noise.len() + 100);
        rests.push((1..).find(|_| packer.packs(noise.len())).unwrap());
    }
    assert!(rests.is_sorted() && rests[2] > 3 * rests[0], "{rests:?}");
    let mut out = Vec::new();
    packer.append(&mut out, &[7; 100_000]).unwrap();
    assert!(out.len() < 1000 && packer.packs(1));
}

#[test]
fn no_message_looks_packed() {
    assert!(Message::kinds().iter().all(|(tag, _)| *tag < 0xff));
}

#[test]
fn a_part_does_not_repeat_what_the_one_before_has_said() {
    let mut payload: Vec<u8> = (0..500_u32)
        .map(|number| xxh3_64(&number.to_le_bytes()) as u8)
        .collect();
    let (mut packer, mut wire, mut sent) = (Packer::default(), Vec::new(), Vec::new());
    for tag in 1..=20 {
        payload[0] = tag;
        assert!(packer.packs(payload.len()));
        packer.append(&mut wire, &frame(&payload)).unwrap();
        sent.push(payload.clone());
    }
    assert!(wire.len() < 4 * payload.len(), "{}", wire.len());
    assert_eq!(unpack(&wire).unwrap(), sent);
}
