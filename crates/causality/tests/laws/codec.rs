//! Every value has exactly one encoding, and invalid bytes are refused.

use annulus_causality::{
    Actor, CausalContext, DecodeError, DecodeErrorKind, Dot, Object, Reader, Timestamp, Version, put_bytes, put_varint,
};
use bytes::Bytes;
use proptest::prelude::*;

use crate::{actor, context, dot, version};

fn number() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0..64u32).prop_map(|(number, shift)| number >> shift)
}

fn any_context() -> impl Strategy<Value = CausalContext> {
    prop::collection::vec((actor(), number(), number(), any::<bool>()), 0..12).prop_map(|ranges| {
        let mut context = CausalContext::new();
        for (actor, start, length, near) in ranges {
            if near && start % 8 == 0 {
                context.close_below(actor.node, actor.incarnation.min(length));
            }
            let start = if near { start % 20 } else { start };
            let length = if near { length % 3 } else { length };
            context.insert_range(actor, start..=start.saturating_add(length));
        }
        context
    })
}

fn any_version() -> impl Strategy<Value = Version> {
    let text = || "[a-zA-Z0-9é/-]{0,8}";
    (
        prop::collection::vec(any::<u8>(), 0..40),
        prop::option::of(text()),
        prop::collection::vec((text(), text()), 0..4),
        (number(), any::<u16>()),
        prop::option::of(number()),
    )
        .prop_map(|(value, content_type, meta, (millis, logical), expires)| {
            Version::new(value.into(), content_type, meta, Timestamp { millis, logical }, expires)
        })
}

fn any_object() -> impl Strategy<Value = Object> {
    let dots = (actor(), 1..=u64::MAX).prop_map(|(actor, counter)| Dot { actor, counter });
    (prop::collection::vec((dots, any_version()), 0..4), any_context())
        .prop_map(|(versions, context)| Object::new(versions, context))
}

fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    encode(&mut out);
    out
}

fn whole<T>(bytes: &[u8], decode: impl FnOnce(&mut Reader) -> Result<T, DecodeError>) -> Result<T, DecodeError> {
    let mut reader = Reader::new(Bytes::copy_from_slice(bytes));
    let value = decode(&mut reader)?;
    reader.finish("test")?;
    Ok(value)
}

/// LEB128, one group after the other.
fn naive_varint(mut number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    while number >= 0x80 {
        bytes.push(number as u8 | 0x80);
        number >>= 7;
    }
    bytes.push(number as u8);
    bytes
}

/// The number whose encoding these bytes begin with.
fn naive_number(bytes: &[u8]) -> Option<u64> {
    let groups = &bytes[..=bytes.iter().position(|byte| *byte < 0x80)?];
    let number = groups
        .iter()
        .rfold(0, |number, byte| number << 7 | u64::from(byte & 0x7f));
    (naive_varint(number) == groups).then_some(number)
}

/// Bytes that decode without an error must equal the encoding of the decoded value.
macro_rules! assert_refused_or_canonical {
    ($bytes:expr, $($type:ty),*) => {
        $(if let Ok(value) = whole($bytes, <$type>::decode) {
            prop_assert_eq!(encoded(|out| value.encode(out)), $bytes.as_slice());
        })*
    };
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    #[test]
    fn encoding_round_trips(object in any_object(), number in number()) {
        let bytes = encoded(|out| object.encode(out));
        prop_assert_eq!(whole(&bytes, Object::decode), Ok(object.clone()));
        prop_assert_eq!(Object::from_bytes(object.to_bytes()), Ok(object.clone()));
        let bytes = encoded(|out| object.context().encode(out));
        prop_assert_eq!(whole(&bytes, CausalContext::decode), Ok(object.context().clone()));
        let bytes = encoded(|out| put_varint(out, number));
        prop_assert_eq!(whole(&bytes, |reader| reader.varint("number")), Ok(number));
    }

    #[test]
    fn varints_are_written_as_by_a_naive_encoder(number in number()) {
        prop_assert_eq!(encoded(|out| put_varint(out, number)), naive_varint(number));
    }

    #[test]
    fn varints_are_read_as_by_a_naive_decoder(
        start in prop::collection::vec(0x80..=0xff_u8, 0..12),
        rest in prop::collection::vec(prop_oneof![0..3_u8, any::<u8>()], 0..18),
    ) {
        let bytes = [start, rest].concat();
        let mut reader = Reader::new(bytes.clone().into());
        let number = reader.varint("number").ok();
        prop_assert_eq!(number, naive_number(&bytes));
        prop_assert_eq!(reader.offset(), number.map_or(0, |number| naive_varint(number).len()));
    }

    #[test]
    fn truncated_encoding_is_refused(object in any_object(), cut in any::<prop::sample::Index>()) {
        let bytes = object.to_bytes();
        let cut = cut.index(bytes.len());
        prop_assert!(Object::from_bytes(bytes.slice(..cut)).is_err());
    }

    #[test]
    fn random_bytes_are_refused_or_canonical(bytes in prop::collection::vec(any::<u8>(), 0..64)) {
        assert_refused_or_canonical!(&bytes, Actor, Dot, Timestamp, CausalContext, Version, Object);
    }

    /// Small numbers are much more often valid than random bytes.
    #[test]
    fn nearly_valid_bytes_are_refused_or_canonical(bytes in prop::collection::vec(0..5u8, 0..40)) {
        assert_refused_or_canonical!(&bytes, Actor, Dot, Timestamp, CausalContext, Version, Object);
    }

    #[test]
    fn damaged_encoding_is_refused_or_canonical(
        object in any_object(), at in any::<prop::sample::Index>(), byte in any::<u8>(),
    ) {
        let mut bytes = object.to_bytes().to_vec();
        let at = at.index(bytes.len());
        bytes[at] = byte;
        assert_refused_or_canonical!(&bytes, Object);
    }
}

#[test]
fn encoding_does_not_change() {
    let mut set = context([dot(1, 1), dot(1, 2), dot(1, 5), dot(300, 9)]);
    set.close(Actor {
        node: 1,
        incarnation: 0,
    });
    set.close_below(301, 7);
    let expected = [
        4, // entries
        1, 0, 0, 0, // node 1, incarnation 0, closed, 0 more
        0, 0, 2, 2, 1,
        0, // the next incarnation of the node: one exception, base 2, gap 1 above the minimum, length 1
        0xab, 2, 1, 2, 0, 7,
        0, // node + 299, incarnation 1: one exception, base 0, gap 7 above the minimum, length 1
        1, 0, 0, 6, // node + 1, incarnation 0, closed, 6 more
    ];
    assert_eq!(encoded(|out| set.encode(out)), expected);

    let meta = vec![("k".to_owned(), "v".to_owned())];
    let stamp = Timestamp {
        millis: 300,
        logical: 1,
    };
    let version = Version::new("abc".into(), Some("t".to_owned()), meta, stamp, Some(5));
    let object = Object::new(vec![(dot(1, 2), version)], CausalContext::new());
    let expected = b"\x01\x01\x01\x02\x03abc\x01\x01t\x01\x01k\x01v\xac\x02\x01\x01\x05\x00";
    assert_eq!(object.to_bytes(), &expected[..]);
}

/// A run can start in one incarnation and end in another. This is its only encoding.
#[test]
fn partial_incarnation_next_to_a_closed_span_has_its_own_entry() {
    let mut set = CausalContext::new();
    set.close_below(1, 6);
    let mut rest = set.difference(&context([dot(1, 1)]));
    rest.insert(Dot::new(
        Actor {
            node: 1,
            incarnation: 6,
        },
        1,
    ));
    let expected = [
        4, // entries
        1, 0, 0, 0, // incarnation 0, closed
        0, 0, 2, 0, 0, // incarnation 1: one exception, base 0, from counter 2, with this length less one:
        0xfd, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, // up to the last counter
        0, 0, 0, 3, // incarnation 2, closed, 3 more
        0, 0, 1, 1, // incarnation 6: base 1
    ];
    assert_eq!(encoded(|out| rest.encode(out)), expected);
    assert_eq!(whole(&expected, CausalContext::decode), Ok(rest));
}

#[test]
fn count_larger_than_the_input_is_refused() {
    let huge = encoded(|out| put_varint(out, u64::MAX));
    let truncated = |what| DecodeError {
        what,
        offset: huge.len(),
        kind: DecodeErrorKind::Truncated,
    };
    assert_eq!(whole(&huge, CausalContext::decode), Err(truncated("causal context")));
    assert_eq!(whole(&huge, Object::decode), Err(truncated("object")));
    assert_eq!(whole(&huge, |reader| reader.bytes("value")), Err(truncated("value")));
    let exceptions = [&[1, 0, 0][..], &huge].concat();
    assert_eq!(
        whole(&exceptions, CausalContext::decode).unwrap_err().kind,
        DecodeErrorKind::Truncated
    );
}

#[test]
fn a_context_begins_with_its_number_of_entries() {
    for nodes in [1, 127, 128, 20_000] {
        let first_dot = |node| Dot::new(Actor { node, incarnation: 1 }, 1);
        let context: CausalContext = (0..nodes).map(first_dot).collect();
        let mut bytes = vec![7];
        context.encode(&mut bytes);
        assert!(bytes[1..].starts_with(&naive_varint(nodes)));
        assert_eq!(whole(&bytes[1..], CausalContext::decode), Ok(context));
    }
}

#[test]
fn overlong_varint_is_refused() {
    for bytes in [
        &[0x80, 0][..],
        &[0xff, 0x80, 0],
        &[0xff; 11],
        &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2],
    ] {
        assert_eq!(
            whole(bytes, |reader| reader.varint("number")).unwrap_err().kind,
            DecodeErrorKind::Malformed
        );
    }
    assert_eq!(
        whole(&[0xff; 9], |reader| reader.varint("number")).unwrap_err().kind,
        DecodeErrorKind::Truncated
    );
}

#[test]
fn non_canonical_context_is_refused() {
    let cases: [(&str, &[u8]); 8] = [
        (
            "two closed actors that touch, as two entries",
            &[2, 1, 1, 0, 0, 0, 0, 0, 0],
        ),
        ("two closed spans that touch", &[2, 1, 1, 0, 5, 0, 0, 0, 3]),
        (
            "closed incarnations beyond the last possible one",
            &[1, 1, 1, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
        ),
        ("an actor without dots", &[1, 1, 1, 1, 0]),
        (
            "a closed actor encoded as a base",
            &[1, 1, 1, 1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1],
        ),
        (
            "an exception beyond the last possible counter",
            &[
                1, 1, 1, 2, 5, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1,
            ],
        ),
        (
            "a node beyond the last possible one",
            &[
                2, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 0, 0, 0, 1, 0, 0, 0,
            ],
        ),
        (
            "an incarnation beyond the last possible one",
            &[
                2, 1, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 0, 0, 0, 0, 0, 0,
            ],
        ),
    ];
    for (what, bytes) in cases {
        assert_eq!(
            whole(bytes, CausalContext::decode).unwrap_err().kind,
            DecodeErrorKind::Malformed,
            "{what}"
        );
    }
}

#[test]
fn dot_with_counter_zero_is_refused() {
    assert!(whole(&[1, 1, 0], Dot::decode).is_err());
    assert_eq!(whole(&[1, 1, 1], Dot::decode), Ok(dot(1, 1)));
}

#[test]
fn unsorted_or_upper_case_metadata_is_refused() {
    let meta = |names: [&[u8]; 2]| {
        encoded(|out| {
            out.extend([0, 0, 2]);
            for name in names {
                put_bytes(out, name);
                put_bytes(out, b"");
            }
            out.extend([0, 0, 0]);
        })
    };
    assert!(whole(&meta([b"a", b"b"]), Version::decode).is_ok());
    assert!(whole(&meta([b"b", b"a"]), Version::decode).is_err());
    assert!(whole(&meta([b"A", b"b"]), Version::decode).is_err());
    assert!(whole(&meta([b"a", b"\xff"]), Version::decode).is_err());
}

#[test]
fn decoded_value_shares_memory_with_the_input() {
    let bytes = Object::new(vec![(dot(1, 1), version("a value", 1))], CausalContext::new()).to_bytes();
    let object = Object::from_bytes(bytes.clone()).unwrap();
    assert!(bytes.as_ptr_range().contains(&object.versions()[0].1.value.as_ptr()));
}
