//! Compares all encodings with golden files. If an encoding must change, increase [`PROTOCOL_MAX`] and run the tests with
//! `UPDATE_GOLDEN=1` to write the files of the new version.

use std::fs;
use std::path::{Path, PathBuf};

use annulus_causality::{Actor, CausalContext, TokenKey};
use annulus_membership::Hello;
use annulus_protocol::{Handshake, Message, Opening, PROTOCOL_MAX, PROTOCOL_MIN, Refused, append_frame};
use annulus_ring::Ring;

use crate::messages::encoded;
use crate::samples;

const BYTES_A_LINE: usize = 32;

pub(crate) fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/golden")
        .join(name)
        .with_extension("hex")
}

pub(crate) fn seed(target: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../fuzz/seeds")
        .join(target)
        .join(name)
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    let line = |line: &[u8]| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
    bytes.chunks(BYTES_A_LINE).map(line).collect()
}

pub(crate) fn assert_golden(path: &Path, expected: &[u8]) {
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, expected).unwrap();
    }
    let found =
        fs::read(path).unwrap_or_else(|error| panic!("{}: {error}; UPDATE_GOLDEN=1 creates it", path.display()));
    assert_eq!(
        String::from_utf8_lossy(&found),
        String::from_utf8_lossy(expected),
        "the encoding in {} has changed: nodes of different versions would not understand each other",
        path.display(),
    );
}

fn opened(opening: &Opening) -> Vec<u8> {
    let mut out = Vec::new();
    opening.append(&mut out).unwrap();
    out
}

#[test]
fn every_message_has_a_sample() {
    let sampled: Vec<_> = samples::messages()
        .iter()
        .map(|message| (encoded(message)[0], message.kind()))
        .collect();
    assert_eq!(sampled, Message::kinds());
}

/// Nodes of the previous release must understand this build, so the files of earlier versions never change.
#[test]
fn messages_match_the_golden_files_of_each_version() {
    let versions = PROTOCOL_MIN..=PROTOCOL_MAX;
    for (protocol, message) in
        versions.flat_map(|protocol| samples::messages().into_iter().map(move |message| (protocol, message)))
    {
        let mut bytes = Vec::new();
        message.encode(&mut bytes, protocol);
        let path = golden(&format!("{protocol}/{}", message.kind()));
        assert_golden(&path, hex(&bytes).as_bytes());
        let read = Message::decode(bytes.clone().into(), protocol).unwrap();
        if protocol == PROTOCOL_MAX {
            assert_eq!(read, message);
        }
        let mut again = Vec::new();
        read.encode(&mut again, protocol);
        assert_eq!(again, bytes, "{protocol}/{}", message.kind());
    }
}

#[test]
fn handshakes_match_the_golden_files() {
    assert_golden(
        &golden("Hello"),
        hex(&opened(&Opening::Hello(samples::hello()))).as_bytes(),
    );
    assert_golden(
        &golden("Refused"),
        hex(&opened(&Opening::Refused(Refused::new("another cluster")))).as_bytes(),
    );
}

/// Nodes of protocol 9 do not say whom their hello is for.
#[test]
fn the_hello_of_protocol_9_is_understood() {
    let text = fs::read_to_string(golden("Hello9")).unwrap();
    let digits: Vec<u8> = text.bytes().filter(u8::is_ascii_hexdigit).collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    let mut handshake = Handshake::new();
    let bytes: Vec<u8> = digits.chunks(2).map(byte).collect();
    handshake.space().extend_from_slice(&bytes);
    let expected = Hello {
        to: None,
        ..samples::hello()
    };
    assert_eq!(handshake.opening(), Ok(Some(Opening::Hello(expected))));
}

#[test]
fn frames_match_the_golden_file() {
    let mut out = Vec::new();
    append_frame(&mut out, |payload| payload.extend_from_slice(b"payload")).unwrap();
    assert_golden(&golden("frame"), hex(&out).as_bytes());
}

#[test]
fn fuzz_seeds_are_up_to_date() {
    // The fuzz target splits its input into pieces. The first byte is their length.
    let mut frames = vec![16];
    for message in samples::messages() {
        assert_golden(&seed("message", message.kind()), &encoded(&message));
        append_frame(&mut frames, |payload| message.encode(payload, PROTOCOL_MAX)).unwrap();
    }
    assert_golden(
        &seed("message", "entry-config"),
        &crate::groups::joint_config().to_bytes(),
    );
    assert_golden(&seed("frame", "every-kind"), &frames);
    assert_golden(&seed("hello", "hello"), &opened(&Opening::Hello(samples::hello())));
    assert_golden(
        &seed("hello", "refused"),
        &opened(&Opening::Refused(Refused::new("another cluster"))),
    );

    Ring::decode(samples::ENCODED_RING).unwrap();
    assert_golden(&seed("ring", "one-member"), samples::ENCODED_RING);

    let mut context = CausalContext::new();
    context.insert_range(
        Actor {
            node: 7,
            incarnation: 300,
        },
        1..=4,
    );
    let token = |context: &CausalContext| TokenKey::new([7; 32]).seal(b"photos\0cat", context);
    assert_golden(&seed("token", "one-actor"), token(&context).as_bytes());
    context.close_below(7, 300);
    assert_golden(&seed("token", "closed-below"), token(&context).as_bytes());
}
