//! On a slow disk, streams and scrubs read only what they have fetched, and fetch little more.

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::sync::{Arc, Mutex};

use annulus_causality::{Actor, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, PartitionId, Partitions, Placement};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, EngineError, EngineSize, Space, Stored, Syncer, Visit};
use annulus_storage::{
    Engine, Fetch, Fetched, Replica, Sender, StreamRequest, StreamedPart, index_check, scrub, stream,
};
use bytes::Bytes;

/// About a hundred in each sub-range.
const KEYS: usize = 1600;
const VALUE_BYTES: usize = 1000;
const STEP_BYTES: usize = 5 * VALUE_BYTES;

/// The objects that were fetched for the present step.
type InMemory = Arc<Mutex<BTreeSet<Vec<u8>>>>;

/// Panics if a scan comes to an object that was not fetched.
struct SlowEngine(MemoryEngine, InMemory);

impl Engine for SlowEngine {
    fn reads_wait(&self) -> bool {
        true
    }

    fn fetch_range(&self, space: Space, from: &[u8], until: Option<&[u8]>, max_bytes: usize) -> Vec<Fetch> {
        let (mut fetches, mut bytes) = (Vec::new(), 0);
        let mut fetch = |key: &[u8], value: &[u8]| {
            self.1.lock().unwrap().insert(key.to_vec());
            fetches.push(Fetch::new(value.len(), Fetched::default));
            bytes += value.len();
            if bytes < max_bytes {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        self.0.scan(space, from, until, &mut fetch).unwrap();
        fetches
    }

    fn scan(&self, space: Space, from: &[u8], until: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        self.0.scan(space, from, until, &mut |key, value| {
            assert!(
                space != Space::Object || self.1.lock().unwrap().contains(key),
                "{key:?} was not fetched"
            );
            visit(key, value)
        })
    }

    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.0.get(space, key)
    }

    fn apply(&mut self, batch: Batch) -> Result<(), EngineError> {
        self.0.apply(batch)
    }

    fn syncer(&self) -> Box<dyn Syncer> {
        self.0.syncer()
    }

    fn size(&self) -> EngineSize {
        self.0.size()
    }

    fn stored(&self) -> Stored {
        self.0.stored()
    }
}

fn partitions() -> Partitions {
    Partitions::new(4).unwrap()
}

fn partition() -> PartitionId {
    partitions().id(Placement::anywhere(3), 1)
}

fn filled() -> (Replica<SlowEngine>, InMemory) {
    let engine = MemoryEngine::default();
    let mut replica = Replica::open(engine.clone(), partitions()).unwrap();
    let address = |number: u32| {
        let (bucket, key) = (Bucket::parse("b").unwrap(), Key::parse(number.to_string()).unwrap());
        Address::new(bucket, key, partition().placement, partitions())
    };
    let addresses = (0..).map(address).filter(|address| address.partition == partition());
    for (counter, address) in (1..).zip(addresses.take(KEYS)) {
        let dot = Dot::new(
            Actor {
                node: 1,
                incarnation: 1,
            },
            counter,
        );
        let version = Version::new(
            vec![0; VALUE_BYTES].into(),
            None,
            Vec::new(),
            Timestamp::default(),
            None,
        );
        let put = Object::default().write(dot, Some(version), None, ConflictPolicy::Siblings);
        replica.apply(&address, put, &[dot].into_iter().collect()).unwrap();
    }
    replica.commit().unwrap();
    let in_memory = InMemory::default();
    let slow = Replica::open(SlowEngine(engine, Arc::clone(&in_memory)), partitions());
    (slow.unwrap(), in_memory)
}

/// Streams the partition, and returns the number of objects that each piece has fetched.
fn stream(sender: &Replica<SlowEngine>, in_memory: &InMemory, receiver: &mut Replica<MemoryEngine>) -> Vec<usize> {
    let mut fetched = Vec::new();
    loop {
        in_memory.lock().unwrap().clear();
        let StreamRequest { from, fingerprints } = stream::request(receiver, partition());
        let mut room = STEP_BYTES;
        fetched.push(stream::fetch(sender, partition(), from.as_ref(), room).len());
        let piece = stream::read(sender, partition(), from.as_ref(), &fingerprints, &mut room);
        let applied = receiver.apply_streamed(partition(), &fingerprints, piece.unwrap(), Sender::Current);
        if applied.unwrap() == StreamedPart::Done {
            assert_eq!(receiver.fingerprints(partition()), sender.fingerprints(partition()));
            return fetched;
        }
    }
}

#[test]
fn a_stream_does_not_fetch_a_whole_sub_range_for_each_piece() {
    let (sender, in_memory) = filled();
    let mut receiver = Replica::open(MemoryEngine::default(), partitions()).unwrap();
    let fetched: usize = stream(&sender, &in_memory, &mut receiver).iter().sum();
    assert!(fetched < 4 * KEYS, "{fetched}");
}

#[test]
fn a_stream_does_not_skip_a_whole_partition_in_one_step() {
    let (sender, in_memory) = filled();
    let mut receiver = Replica::open(MemoryEngine::default(), partitions()).unwrap();
    stream(&sender, &in_memory, &mut receiver);
    let fetched = stream(&sender, &in_memory, &mut receiver);
    assert!(fetched.iter().all(|objects| *objects < KEYS / 8), "{fetched:?}");
    assert_eq!(fetched.iter().sum::<usize>(), KEYS);

    // Skipping also uses up the page if the records are in memory.
    let (equal, mut room) = (receiver.fingerprints(partition()), STEP_BYTES);
    let piece = stream::read(&receiver, partition(), None, &equal, &mut room).unwrap();
    assert_eq!((room, piece.objects.len(), piece.until), (0, 0, Some(piece.from)));
}

#[test]
fn a_scrub_does_not_fetch_a_whole_sub_range_for_each_step() {
    let (replica, in_memory) = filled();
    let (mut at, mut fetched) = (None, 0);
    loop {
        in_memory.lock().unwrap().clear();
        fetched += scrub::fetch(&replica, at, STEP_BYTES).len();
        at = scrub::step(&replica, at, STEP_BYTES).unwrap().next;
        if at.is_none() {
            break;
        }
    }
    assert!(fetched < 3 * KEYS, "{fetched}");
}

#[test]
fn the_index_check_limits_the_bytes_of_a_step() {
    let (mut replica, _) = filled();
    stream::fetch_piece(&replica, partition(), &[], None);
    replica.recover(partition()).unwrap();
    index_check::step(&mut replica, KEYS).unwrap();
    assert!(!index_check::is_done(&replica));
    index_check::step(&mut replica, KEYS).unwrap();
    assert!(index_check::is_done(&replica));
}
