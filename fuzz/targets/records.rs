//! No record on disk causes a panic, even if its checksum is right.
#![no_main]

use std::ops::ControlFlow;

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, NodeId, Partitions, Placement};
use annulus_storage::engine::{Batch, Space, memory::MemoryEngine};
use annulus_storage::{Engine, Replica, scrub};
use libfuzzer_sys::fuzz_target;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The format version and the checksum, as in `crates/storage/src/record.rs`.
const HEADER_BYTES: usize = 9;

fn partitions() -> Partitions {
    Partitions::new(8).unwrap()
}

fn address(number: u8) -> Address {
    let (bucket, key) = (Bucket::parse("b").unwrap(), Key::parse(vec![number]).unwrap());
    Address::new(bucket, key, Placement::anywhere(3), partitions())
}

fn write(replica: &mut Replica<MemoryEngine>, number: u8) {
    let (at, actor) = (
        address(number),
        Actor {
            node: 1,
            incarnation: 1,
        },
    );
    let Ok(object) = replica.read(&at) else { return };
    let dot = replica.next_dot(at.partition, actor);
    let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), Some(5));
    let delta = object.write(dot, Some(version), None, ConflictPolicy::Siblings);
    let _ = replica.apply(&at, delta, &CausalContext::from_iter([dot]));
    let _ = replica.commit();
}

// The first byte chooses a record, and the next two a part of it. The others replace that part.
fuzz_target!(|data: &[u8]| {
    let [which, start, length, replacement @ ..] = data else {
        return;
    };
    let mut engine = MemoryEngine::new();
    let mut replica = Replica::open(engine.clone(), partitions()).unwrap();
    (0..3).for_each(|number| write(&mut replica, number));
    let mut records = Vec::new();
    for space in Space::ALL {
        let mut keep = |key: &[u8], frame: &[u8]| {
            records.push((space, key.to_vec(), frame.to_vec()));
            ControlFlow::Continue(())
        };
        engine.scan(space, &[], None, &mut keep).unwrap();
    }
    let (space, key, mut frame) = records.swap_remove(usize::from(*which) % records.len());
    let start = (HEADER_BYTES + usize::from(*start)).min(frame.len());
    frame.splice(
        start..(start + usize::from(*length)).min(frame.len()),
        replacement.iter().copied(),
    );
    if let Some((header, payload)) = frame.split_at_mut_checked(HEADER_BYTES) {
        let seed = xxh3_64_with_seed(&key, u64::from(header[0]) << 8 | space as u64);
        header[1..].copy_from_slice(&xxh3_64_with_seed(payload, seed).to_le_bytes());
    }
    let mut batch = Batch::new();
    batch.put(space, key, frame);
    engine.apply(batch).unwrap();
    let Ok(replica) = Replica::open(engine, partitions()) else {
        return;
    };
    let _ = scrub::step(&replica, None, usize::MAX);
    let _ = replica.changes().visit_batches(0, &mut |_| ControlFlow::Continue(()));
    let _ = replica.hints().after(NodeId(2), 0, usize::MAX);
    (0..3).for_each(|number| drop(replica.read(&address(number))));
});
