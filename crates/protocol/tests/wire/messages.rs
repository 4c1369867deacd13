//! Tests of encoding and decoding messages.

use allocation_counter::measure;
use annulus_coordinator::{Answer, Failure};
use annulus_protocol::{Message, MessageError};
use bytes::Bytes;
use proptest::prelude::*;

use crate::samples;
use crate::strategies::message;

pub(crate) fn encoded(message: &Message) -> Bytes {
    let mut out = Vec::new();
    message.encode(&mut out);
    out.into()
}

proptest! {
    #[test]
    fn decoding_an_encoded_message_gives_the_same_message(message in message()) {
        prop_assert_eq!(Message::decode(encoded(&message)), Ok(message));
    }

    #[test]
    fn truncated_messages_are_rejected(message in message(), cut in any::<proptest::sample::Index>()) {
        let whole = encoded(&message);
        let part = whole.slice(..cut.index(whole.len()));
        prop_assert!(Message::decode(part).is_err());
    }

    #[test]
    fn trailing_bytes_are_rejected(message in message(), more in any::<u8>()) {
        let mut bytes = encoded(&message).to_vec();
        bytes.push(more);
        prop_assert!(Message::decode(bytes.into()).is_err());
    }

    #[test]
    fn encoding_appends_to_the_output(message in message(), before in any::<[u8; 4]>()) {
        let mut out = before.to_vec();
        message.encode(&mut out);
        prop_assert_eq!(&out[..4], &before);
        prop_assert_eq!(&out[4..], &encoded(&message));
    }
}

#[test]
fn unknown_tags_are_rejected() {
    let error = Message::decode(Bytes::from_static(&[0xee, 1, 2])).unwrap_err();
    assert_eq!(error, MessageError::UnknownTag { tag: 0xee });
    assert_eq!(error.to_string(), "unknown message tag 238");
}

#[test]
fn an_empty_frame_is_rejected() {
    assert_eq!(
        Message::decode(Bytes::new()).unwrap_err().to_string(),
        "truncated message at byte 0"
    );
}

#[test]
fn the_error_names_the_field() {
    let error = Message::decode(Bytes::from_static(&[5])).unwrap_err();
    assert_eq!(error.to_string(), "truncated request at byte 1");
}

#[test]
fn encoding_allocates_nothing() {
    let mut out = Vec::with_capacity(64 << 10);
    for message in samples::messages() {
        let cost = measure(|| message.encode(&mut out));
        assert_eq!(cost.count_total, 0, "{}", message.kind());
    }
}

#[test]
fn decoded_values_are_slices_of_the_frame() {
    let frame = encoded(&Message::Metadata(Bytes::from_static(b"a ring")));
    let Ok(Message::Metadata(ring)) = Message::decode(frame.clone()) else {
        panic!("a ring was encoded")
    };
    assert_eq!(ring.as_ptr(), frame[2..].as_ptr());
}

#[test]
fn a_failure_with_an_unknown_parameter_can_be_decoded() {
    let invalid = |parameter| {
        let failure = Failure::Invalid {
            parameter,
            detail: "too large".to_owned(),
        };
        Message::Forwarded {
            number: 1,
            attempt: 1,
            reply: Some(Err(failure)),
            timeline: None,
        }
    };
    assert_eq!(
        Message::decode(encoded(&invalid("max_siblings"))),
        Ok(invalid("max_siblings"))
    );
    assert_eq!(
        Message::decode(encoded(&invalid("of a later version"))),
        Ok(invalid("parameter"))
    );
}

#[test]
fn an_answer_that_is_not_about_a_key_becomes_a_failure() {
    let message = Message::Forwarded {
        number: 1,
        attempt: 1,
        reply: Some(Ok(Answer::Dropped)),
        timeline: None,
    };
    let Ok(Message::Forwarded {
        reply: Some(Err(Failure::NotReady { .. })),
        ..
    }) = Message::decode(encoded(&message))
    else {
        panic!("the answer should be encoded as `NotReady`")
    };
}

#[test]
fn message_tags_are_ascending_and_names_are_unique() {
    let kinds = Message::kinds();
    assert!(kinds.windows(2).all(|pair| pair[0].0 < pair[1].0));
    let names: std::collections::BTreeSet<_> = kinds.iter().map(|(_, name)| name).collect();
    assert_eq!(names.len(), kinds.len());
}

/// A message with a record of the metadata. Checks that the record decodes to itself.
pub(crate) fn carrying<R: annulus_protocol::Wire + PartialEq + std::fmt::Debug>(record: &R) -> Message {
    let mut bytes = Vec::new();
    record.put(&mut bytes);
    let bytes = Bytes::from(bytes);
    assert_eq!(
        R::read(&mut annulus_causality::Reader::new(bytes.clone()), "record").as_ref(),
        Ok(record)
    );
    Message::Propose(bytes)
}
