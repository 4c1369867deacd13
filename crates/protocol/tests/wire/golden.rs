//! Compares all encodings with golden files. If an encoding must change, raise `PROTOCOL`, unless that was done since the last
//! release. Then run the tests with `UPDATE_GOLDEN=1`.

use std::fs;
use std::path::{Path, PathBuf};

use annulus_causality::{Actor, CausalContext, TokenKey};
use annulus_protocol::{Message, Opening, Refused, append_frame};
use annulus_ring::Ring;

use crate::messages::encoded;
use crate::samples;

const BYTES_A_LINE: usize = 32;

pub(crate) fn golden(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("golden")
        .join(name)
        .with_extension("hex")
}

pub(crate) fn seed(target: &str, name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../../fuzz/seeds")
        .join(target)
        .join(name)
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    let line = |line: &[u8]| line.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
    bytes.chunks(BYTES_A_LINE).map(line).collect()
}

pub(crate) fn bytes_of(name: &str) -> Vec<u8> {
    let digits = fs::read_to_string(golden(name)).unwrap().replace('\n', "");
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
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

#[test]
fn messages_match_the_golden_files() {
    for message in samples::messages() {
        let bytes = encoded(&message);
        assert_golden(&golden(&format!("messages/{}", message.kind())), hex(&bytes).as_bytes());
        assert_eq!(Message::decode(bytes), Ok(message));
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
        append_frame(&mut frames, |payload| message.encode(payload)).unwrap();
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
