//! The handshake never panics on any input, and a decoded opening survives encoding and decoding.
#![no_main]

use annulus_protocol::{Handshake, Opening, };
use libfuzzer_sys::fuzz_target;

fn read(data: &[u8]) -> Option<Opening> {
    let mut handshake = Handshake::new();
    handshake.space().extend_from_slice(data);
    handshake.opening().ok().flatten()
}

fuzz_target!(|data: &[u8]| {
    let Some(opening) = read(data) else { return };
    let mut out = Vec::new();
    opening
        .append(&mut out)
        .expect("an opening that was decoded from one frame fits into one");
    assert_eq!(read(&out), Some(opening));
});
