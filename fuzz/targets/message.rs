//! Decoding a message never panics, and a decoded message survives encoding and decoding. The same holds for what
//! the entries of a group's log contain, which nodes decode later.
#![no_main]

use annulus_consensus::log::Config;
use annulus_protocol::{Message, };
use annulus_storage::Writes;
use bytes::Bytes;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(message) = Message::decode(Bytes::copy_from_slice(data)) {
        let mut out = Vec::new();
        message.encode(&mut out);
        assert_eq!(Message::decode(out.into()), Ok(message));
    }
    if let Ok(writes) = Writes::from_bytes(Bytes::copy_from_slice(data)) {
        assert_eq!(Writes::from_bytes(writes.to_bytes()), Ok(writes));
    }
    if let Some(config) = Config::from_bytes(data) {
        assert_eq!(config.to_bytes(), data);
    }
});
