//! A bucket that is split off has its objects among those of other buckets. Nothing that is done to one placement may touch the other.

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, Layout, PartitionId, Partitions, Placement};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, Space};
use annulus_storage::{Engine as _, Replica, Sender, StreamRequest, StreamedPart, discard, scrub, stream};
use bytes::Bytes;

const DECLARED: Placement = Placement::anywhere(3);
const KEYS: usize = 40;

fn partitions() -> Partitions {
    Partitions::new(1).unwrap()
}

fn bucket(name: &str) -> Bucket {
    Bucket::parse(name).unwrap()
}

/// The layout in which `moves` is split off, and the only partitions of the two placements.
fn split() -> (Layout, PartitionId, PartitionId) {
    let (layout, branch) = Layout::from(partitions())
        .split_off(DECLARED, [bucket("moves")].into())
        .unwrap();
    let [rest, branch] = [DECLARED, branch].map(|placement| layout.partitions().id(placement, 0));
    (layout, rest, branch)
}

fn address(replica: &Replica<MemoryEngine>, name: &str, number: usize) -> Address {
    let key = Key::parse(number.to_string().into_bytes()).unwrap();
    replica.layout().address(bucket(name), key, DECLARED)
}

/// A replica with keys in `moves` and `stays`.
fn filled(engine: MemoryEngine) -> Replica<MemoryEngine> {
    let mut replica = Replica::open(engine, partitions()).unwrap();
    for (name, number) in ["moves", "stays"]
        .into_iter()
        .flat_map(|name| (0..KEYS).map(move |number| (name, number)))
    {
        let address = address(&replica, name, number);
        let dot = replica.next_dot(
            address.partition,
            Actor {
                node: 1,
                incarnation: 1,
            },
        );
        let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
        let delta = replica
            .read(&address)
            .unwrap()
            .write(dot, Some(version), None, ConflictPolicy::Siblings);
        replica.apply(&address, delta, &CausalContext::new()).unwrap();
    }
    replica.commit().unwrap();
    replica
}

fn filled_and_split(engine: MemoryEngine) -> Replica<MemoryEngine> {
    let mut replica = filled(engine);
    replica.set_layout(&split().0).unwrap();
    replica.commit().unwrap();
    replica
}

fn keys_in(replica: &Replica<MemoryEngine>, name: &str) -> usize {
    let has_value = |number: &usize| replica.read(&address(replica, name, *number)).unwrap().has_values();
    (0..KEYS).filter(has_value).count()
}

fn stream(sender: &Replica<MemoryEngine>, receiver: &mut Replica<MemoryEngine>, partition: PartitionId) {
    loop {
        let StreamRequest { from, fingerprints } = stream::request(receiver, partition);
        let part = stream::read(sender, partition, from.as_ref(), &fingerprints, &mut 100).unwrap();
        if receiver
            .apply_streamed(partition, &fingerprints, part, Sender::Current)
            .unwrap()
            == StreamedPart::Done
        {
            return;
        }
    }
}

fn discard_all_but(replica: &mut Replica<MemoryEngine>, kept: PartitionId) {
    let mut next = Some(Bytes::new());
    while let Some(from) = next {
        next = discard::step(replica, from, |partition| partition == kept, 100).unwrap();
        replica.commit().unwrap();
    }
}

#[test]
fn a_stream_brings_only_the_keys_of_its_placement_and_deletes_no_others() {
    let (layout, rest, branch) = split();
    let sender = filled_and_split(MemoryEngine::new());
    let mut receiver = Replica::open(MemoryEngine::new(), partitions()).unwrap();
    receiver.set_layout(&layout).unwrap();
    stream(&sender, &mut receiver, rest);
    assert_eq!((keys_in(&receiver, "moves"), keys_in(&receiver, "stays")), (0, KEYS));
    stream(&sender, &mut receiver, branch);
    assert_eq!((keys_in(&receiver, "moves"), keys_in(&receiver, "stays")), (KEYS, KEYS));
    assert_eq!(receiver.fingerprints(branch), sender.fingerprints(branch));
}

#[test]
fn a_branch_that_was_handed_over_is_deleted_alone_even_after_a_restart() {
    let ((_, rest, branch), engine) = (split(), MemoryEngine::new());
    let mut replica = filled_and_split(engine.clone());
    replica.forget(branch);
    replica.commit().unwrap();
    let mut replica = Replica::open(engine, partitions()).unwrap();
    discard_all_but(&mut replica, rest);
    assert_eq!((keys_in(&replica, "moves"), keys_in(&replica, "stays")), (0, KEYS));
    assert!(scrub::step(&replica, None, usize::MAX).unwrap().damaged.is_empty());
}

#[test]
fn what_was_handed_over_before_a_split_is_deleted_after_it() {
    let (layout, rest, branch) = split();
    let mut replica = filled(MemoryEngine::new());
    replica.forget(partitions().id(DECLARED, 0));
    replica.set_layout(&layout).unwrap();
    // The branch comes back first. Its objects must then count in its fingerprints.
    replica.recover(branch).unwrap();
    discard_all_but(&mut replica, branch);
    assert_eq!((keys_in(&replica, "moves"), keys_in(&replica, "stays")), (KEYS, 0));
    assert_eq!(
        replica.fingerprints(branch),
        filled_and_split(MemoryEngine::new()).fingerprints(branch)
    );
    assert!(replica.clock(rest).is_empty());
}

#[test]
fn a_record_that_vanished_before_a_split_is_missed_in_the_branch() {
    let ((layout, _, branch), mut engine) = (split(), MemoryEngine::new());
    let mut replica = filled(engine.clone());
    let lost = address(&replica, "moves", 7);
    let key = [&[DECLARED.number()][..], &lost.position.0.to_be_bytes(), b"moves\x007"].concat();
    let mut batch = Batch::default();
    batch.delete(Space::Object, key);
    engine.apply(batch).unwrap();
    replica.set_layout(&layout).unwrap();
    assert!(
        scrub::step(&replica, None, usize::MAX)
            .unwrap()
            .damaged
            .contains(&branch)
    );
}

#[test]
fn a_split_is_never_undone() {
    let mut replica = filled_and_split(MemoryEngine::new());
    let error = replica.set_layout(&partitions().into()).unwrap_err();
    assert!(error.to_string().contains("moved buckets"), "{error}");
}
