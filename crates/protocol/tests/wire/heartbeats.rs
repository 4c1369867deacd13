//! Tests of the heartbeats between regions.

use annulus_causality::Instant;
use annulus_protocol::{FrameReader, Heartbeat, MAX_HEARTBEAT_BYTES, Message};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use crate::strategies::message;

proptest! {
    #[test]
    fn a_heartbeat_arrives_as_it_was_sent(incarnation: u64, clock: u64, wall_millis: u64) {
        let heartbeat = Heartbeat { incarnation, clock: Instant::from_nanos(clock), wall_millis };
        let mut frames = FrameReader::new(MAX_HEARTBEAT_BYTES);
        let mut out = Vec::new();
        heartbeat.append(&mut out).unwrap();
        frames.space().extend_from_slice(&out);
        let payload = frames.next_frame().unwrap().unwrap();
        prop_assert_eq!(Heartbeat::decode(payload), Ok(heartbeat));
    }

    #[test]
    fn any_bytes_are_a_heartbeat_or_an_error(bytes in vec(any::<u8>(), 0..MAX_HEARTBEAT_BYTES as usize)) {
        if let Ok(heartbeat) = Heartbeat::decode(Bytes::from(bytes.clone())) {
            let mut out = Vec::new();
            heartbeat.append(&mut out).unwrap();
            prop_assert!(bytes.starts_with(&out[12..]));
        }
    }

    #[test]
    fn only_gossip_has_a_heartbeat(message in message()) {
        let is_gossip = matches!(message, Message::Gossip { .. });
        prop_assert_eq!(Heartbeat::of(&message).is_some(), is_gossip);
    }
}

#[test]
fn a_heartbeat_is_three_numbers() {
    let heartbeat = Heartbeat {
        incarnation: 300,
        clock: Instant::from_nanos(1),
        wall_millis: 2,
    };
    let mut out = Vec::new();
    heartbeat.append(&mut out).unwrap();
    assert_eq!(out[12..], [0xac, 0x02, 1, 2]);
    let longer = Bytes::from_static(&[0xac, 0x02, 1, 2, 3]);
    assert!(Heartbeat::decode(longer).is_err());
}
