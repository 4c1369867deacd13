//! Nothing that another cluster sends causes a panic: neither when it is decoded, nor when its keys are merged and read.
#![no_main]

use annulus_causality::{Actor, ConflictPolicy, Dot, Object, Origin};
use annulus_coordinator::{FollowRequest, Followed};
use annulus_ring::Bucket;
use bytes::Bytes;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    let body = Bytes::copy_from_slice(data);
    let _ = FollowRequest::decode(Bucket::parse("b").unwrap(), body.clone());
    let Ok(Followed { page: Ok(page), .. }) = Followed::decode(body) else {
        return;
    };
    let (actor, mut counter) = (Actor { node: 1, incarnation: 1 }, 0);
    let mut object = Object::default();
    for (_, export) in page.keys {
        let next_dot = || {
            counter += 1;
            Dot::new(actor, counter)
        };
        object = object.merge(Origin(2), export, next_dot).object;
        assert_eq!(Object::from_bytes(object.to_bytes()).as_ref(), Ok(&object));
    }
    for policy in [ConflictPolicy::LastWriteWins, ConflictPolicy::Counter, ConflictPolicy::Map] {
        object.shown(0, policy);
    }
});
