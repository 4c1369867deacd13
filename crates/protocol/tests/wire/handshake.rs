//! Tests of the handshake.

use annulus_protocol::{
    FrameError, Handshake, HandshakeError, MAGIC, MAX_FRAME_BYTES, MAX_HANDSHAKE_BYTES, MAX_REASON_BYTES, Opening,
    Refused, append_frame,
};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::members::hello;
use crate::samples;

fn opened(opening: &Opening) -> Vec<u8> {
    let mut out = Vec::new();
    opening.append(&mut out).unwrap();
    out
}

fn read(bytes: &[u8]) -> Result<Option<Opening>, HandshakeError> {
    let mut handshake = Handshake::new();
    handshake.space().extend_from_slice(bytes);
    handshake.opening()
}

proptest! {
    #[test]
    fn a_hello_can_arrive_byte_by_byte(hello in hello(), behind in vec(any::<u8>(), 0..20)) {
        let opening = Opening::Hello(hello);
        let bytes = opened(&opening);
        let mut handshake = Handshake::new();
        for byte in &bytes[..bytes.len() - 1] {
            handshake.space().extend_from_slice(&[*byte]);
            prop_assert_eq!(handshake.opening(), Ok(None));
        }
        handshake.space().extend_from_slice(&bytes[bytes.len() - 1..]);
        // The first messages can arrive together with the end of the handshake.
        let mut frame = Vec::new();
        append_frame(&mut frame, |payload| payload.extend_from_slice(&behind)).unwrap();
        handshake.space().extend_from_slice(&frame);
        prop_assert_eq!(handshake.opening(), Ok(Some(opening)));
        let first = handshake.into_frames().next_frame().unwrap().unwrap();
        prop_assert_eq!(&first[..], &behind);
    }

    #[test]
    fn every_hello_fits_into_a_handshake_frame(hello in hello()) {
        prop_assert!(opened(&Opening::Hello(hello)).len() < MAX_HANDSHAKE_BYTES as usize);
    }

    #[test]
    fn refusal_reasons_are_one_short_line(text in any::<String>(), times in 1..40usize) {
        let refused = Refused::new(text.repeat(times));
        prop_assert!(refused.reason().len() <= MAX_REASON_BYTES);
        prop_assert!(!refused.reason().contains(char::is_control));
        for refused in [refused.clone(), refused.because_of("10.0.0.1:7101".to_owned())] {
            let opening = Opening::Refused(refused);
            prop_assert_eq!(read(&opened(&opening)), Ok(Some(opening)));
        }
    }


    #[test]
    fn random_bytes_are_rejected(bytes in vec(any::<u8>(), 1..100)) {
        prop_assume!(!bytes.starts_with(&MAGIC[..1]));
        let refused = matches!(read(&bytes), Err(HandshakeError::Magic { .. }));
        prop_assert!(refused);
    }

    #[test]
    fn random_payloads_cause_no_panic(payload in vec(any::<u8>(), 0..200)) {
        let mut bytes = MAGIC.to_vec();
        append_frame(&mut bytes, |frame| frame.extend_from_slice(&payload)).unwrap();
        drop(read(&bytes));
    }
}

#[test]
fn a_hello_of_another_protocol_is_refused_with_the_upgrade_step() {
    for (oldest, newest) in [(9, 11), (13, 13)] {
        let mut bytes = MAGIC.to_vec();
        append_frame(&mut bytes, |frame| frame.extend([0, oldest, newest, 0xff])).unwrap();
        let error = read(&bytes).unwrap_err();
        assert_eq!(error, HandshakeError::OtherProtocol { theirs: newest.into() });
        assert!(
            Refused::new(error.to_string())
                .reason()
                .ends_with(annulus_coordinator::UPGRADE_STEP)
        );
    }
}

#[test]
fn other_protocols_are_rejected_at_the_first_wrong_byte() {
    let error = read(b"GET / HTTP/1.1\r\n").unwrap_err();
    assert_eq!(
        error.to_string(),
        "the peer is not an annulus node: it sent \"GET / HT\""
    );
    assert_eq!(read(b"AN"), Ok(None));
    assert!(matches!(read(b"ANT"), Err(HandshakeError::Magic { .. })));
}

#[test]
fn a_too_long_hello_is_rejected_before_it_arrives() {
    let mut bytes = MAGIC.to_vec();
    bytes.extend((MAX_HANDSHAKE_BYTES + 1).to_le_bytes());
    bytes.extend(crate::frames::checked(MAX_HANDSHAKE_BYTES + 1));
    bytes.extend([0; 4]);
    let length = u64::from(MAX_HANDSHAKE_BYTES) + 1;
    let error = FrameError::TooLarge {
        length,
        limit: MAX_HANDSHAKE_BYTES,
    };
    assert_eq!(read(&bytes), Err(HandshakeError::Frame(error)));
}

#[test]
fn a_too_long_hello_is_not_sent() {
    let mut hello = samples::hello();
    hello.record.version = "x".repeat(MAX_HANDSHAKE_BYTES as usize);
    let mut out = b"before".to_vec();
    assert!(Opening::Hello(hello).append(&mut out).is_err());
    assert_eq!(out, b"before");
}

#[test]
fn messages_can_be_longer_than_the_handshake() {
    let mut handshake = Handshake::new();
    handshake
        .space()
        .extend_from_slice(&opened(&Opening::Hello(samples::hello())));
    assert!(handshake.opening().unwrap().is_some());
    let mut frames = handshake.into_frames();
    frames.space().extend_from_slice(&MAX_FRAME_BYTES.to_le_bytes());
    frames.space().extend_from_slice(&[0; 4]);
    assert_eq!(frames.next_frame(), Ok(None));
}
