//! A stream brings what its sender has replaced, not only what it holds.

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, Partitions, Placement};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, Space};
use annulus_storage::{
    Engine as _, Replica, Sender, StreamRequest, StreamedPart, Supply, discard, scrub, stream, supply,
};
use bytes::Bytes;

fn dot(node: u64, counter: u64) -> Dot {
    let actor = Actor { node, incarnation: 1 };
    Dot::new(actor, counter)
}

fn replica() -> Replica<MemoryEngine> {
    Replica::open(MemoryEngine::default(), Partitions::new(4).unwrap()).unwrap()
}

/// A client has read a value from another owner, and deletes it through this one, which does not have it yet.
#[test]
fn a_delete_that_came_before_its_value_is_streamed() {
    let partitions = Partitions::new(4).unwrap();
    let address = Address::new(
        Bucket::parse("b").unwrap(),
        Key::parse(b"k".to_vec()).unwrap(),
        Placement::anywhere(3),
        partitions,
    );
    let version = Version::new("old".into(), None, Vec::new(), Timestamp::default(), None);
    let put = Object::default().write(dot(1, 1), Some(version), None, ConflictPolicy::Siblings);
    let seen: CausalContext = [dot(1, 1)].into_iter().collect();
    let delete = Object::default().write(dot(2, 1), None, Some(&seen), ConflictPolicy::Siblings);

    let (mut sender, mut receiver) = (replica(), replica());
    sender
        .apply(&address, delete, &[dot(2, 1)].into_iter().collect())
        .unwrap();
    let partition = address.partition;
    loop {
        if stream_piece(&sender, &mut receiver, &address) == StreamedPart::Done {
            break;
        }
    }
    assert!(receiver.clock(partition).contains(dot(2, 1)));

    receiver.apply(&address, put, &seen).unwrap();
    assert_eq!(
        receiver.read(&address).unwrap().versions(),
        [],
        "the deleted value is back"
    );
}

fn address_of(name: &str) -> Address {
    Address::new(
        Bucket::parse("b").unwrap(),
        Key::parse(name.as_bytes().to_vec()).unwrap(),
        Placement::anywhere(3),
        Partitions::new(4).unwrap(),
    )
}

fn stream_piece(
    sender: &Replica<MemoryEngine>,
    receiver: &mut Replica<MemoryEngine>,
    address: &Address,
) -> StreamedPart {
    let partition = address.partition;
    let StreamRequest { from, fingerprints } = stream::request(receiver, partition);
    let part = stream::read(sender, partition, from.as_ref(), &fingerprints, &mut 100).unwrap();
    receiver
        .apply_streamed(partition, &fingerprints, part, Sender::Current)
        .unwrap()
}

/// The sender is itself in the middle of a stream, so it knows of the replaced value only from a known range.
#[test]
fn a_sender_that_receives_a_stream_itself_passes_on_what_was_replaced() {
    let home = address_of("k").partition;
    let mut addresses: Vec<Address> = (0..)
        .map(|number: u32| address_of(&format!("x{number}")))
        .filter(|address| address.partition == home)
        .take(8)
        .collect();
    addresses.sort_by_key(|address| address.position);
    let address = addresses.remove(0);
    let version = |text: &str| {
        Some(Version::new(
            text.to_owned().into(),
            None,
            Vec::new(),
            Timestamp::default(),
            None,
        ))
    };
    let put = Object::default().write(dot(1, 1), version("old"), None, ConflictPolicy::Siblings);
    let seen: CausalContext = [dot(1, 1)].into_iter().collect();
    let deleted: CausalContext = [dot(2, 1)].into_iter().collect();
    let delete = Object::default().write(dot(2, 1), None, Some(&seen), ConflictPolicy::Siblings);

    let (mut first, mut sender, mut receiver) = (replica(), replica(), replica());
    first.apply(&address, put.clone(), &seen).unwrap();
    first.apply(&address, delete.clone(), &deleted).unwrap();
    for (number, other) in addresses.iter().enumerate() {
        let dot = dot(1, 2 + number as u64);
        let put = Object::default().write(dot, version("other"), None, ConflictPolicy::Siblings);
        first.apply(other, put, &[dot].into_iter().collect()).unwrap();
    }
    sender.apply(&address, delete, &deleted).unwrap();
    let mut pieces = 0;
    while !matches!(stream_piece(&first, &mut sender, &address), StreamedPart::Done) {
        pieces += 1;
        if pieces == 2 {
            break;
        }
    }
    assert!(!sender.clock(home).contains(dot(1, 1)), "the stream has not ended");
    while stream_piece(&sender, &mut receiver, &address) != StreamedPart::Done {}
    assert!(receiver.clock(home).contains(dot(2, 1)));
    receiver.apply(&address, put, &seen).unwrap();
    assert_eq!(
        receiver.read(&address).unwrap().versions(),
        [],
        "the deleted value is back"
    );
}

/// While each answer is on its way, both sides store more writes all over the partition.
#[test]
fn a_stream_ends_although_its_partition_is_written_to() {
    let home = address_of("k").partition;
    let addresses = (0..).map(|number: u32| address_of(&format!("x{number}")));
    let addresses: Vec<Address> = addresses.filter(|address| address.partition == home).take(64).collect();
    let (mut sender, mut receiver) = (replica(), replica());
    let mut written = 0;
    let mut write = |replicas: &mut [&mut Replica<MemoryEngine>]| {
        written += 1;
        let dot = dot(1, written);
        let value = written.to_string().into();
        let version = Version::new(value, None, Vec::new(), Timestamp::default(), None);
        // 7 shares no factor with the number of keys, so that consecutive writes go to different sub-ranges.
        let address = &addresses[written as usize * 7 % addresses.len()];
        let put = replicas[0].read(address).unwrap();
        let put = put.write(dot, Some(version), None, ConflictPolicy::Siblings);
        for replica in replicas {
            let dots = [dot].into_iter().collect();
            replica.apply(address, put.clone(), &dots).unwrap();
        }
    };
    // Both sides are equal, except for one write.
    (0..64).for_each(|_| write(&mut [&mut sender, &mut receiver]));
    write(&mut [&mut sender]);
    for answers in 1.. {
        assert!(answers < 200, "the stream does not end");
        let StreamRequest { from, fingerprints } = stream::request(&receiver, home);
        let part = stream::read(&sender, home, from.as_ref(), &fingerprints, &mut 1000).unwrap();
        (0..8).for_each(|_| write(&mut [&mut sender, &mut receiver]));
        if receiver
            .apply_streamed(home, &fingerprints, part, Sender::Current)
            .unwrap()
            == StreamedPart::Done
        {
            break;
        }
    }
    for address in &addresses {
        assert_eq!(
            sender.read(address).unwrap().versions(),
            receiver.read(address).unwrap().versions()
        );
    }
}

/// If the partition comes back in between, objects without a clock do no harm. A clock without objects would say that all of them were
/// deleted.
#[test]
fn a_partition_that_is_discarded_loses_its_clock_first() {
    let engine = MemoryEngine::default();
    let mut replica = Replica::open(engine.clone(), Partitions::new(1).unwrap()).unwrap();
    let partition = replica.layout().partitions().id(Placement::anywhere(3), 0);
    // More batches than one commit removes from the log.
    for counter in 1..=100 {
        let mut address = address_of(&counter.to_string());
        address.relocate(replica.layout());
        let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
        let put = Object::default().write(dot(1, counter), Some(version), None, ConflictPolicy::Siblings);
        replica
            .apply(&address, put, &[dot(1, counter)].into_iter().collect())
            .unwrap();
        replica.commit().unwrap();
    }
    // An engine reports an unreadable object like this. It must not end the work.
    let mut unreadable = Batch::new();
    unreadable.put(Space::Object, vec![3, 0, 0, 0, 0, 0, 0, 0, 0], Bytes::new());
    engine.clone().apply(unreadable).unwrap();
    replica.forget(partition);
    let (mut from, mut steps) = (Bytes::new(), 0);
    loop {
        let next = discard::step(&mut replica, from, |_| false, 100).unwrap();
        replica.commit().unwrap();
        steps += 1;
        replica = Replica::open(engine.clone(), Partitions::new(1).unwrap()).unwrap();
        assert!(replica.clock(partition).is_empty(), "after step {steps}");
        assert_eq!(
            replica.log().index().entries(),
            0,
            "no owner needs them, so nobody would release them"
        );
        match next {
            Some(next) => from = next,
            None => break,
        }
    }
    assert!(steps > 2, "{steps} steps");
    let left = discard::step(
        &mut replica,
        Bytes::new(),
        |partition| panic!("{partition} still has objects"),
        100,
    );
    assert_eq!(left.unwrap(), None);
}

#[test]
fn the_digest_of_a_discarded_object_is_forgotten() {
    let (mut replica, address) = (replica(), address_of("k"));
    let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
    let put = Object::default().write(dot(1, 1), Some(version), None, ConflictPolicy::Siblings);
    let digest = put.digest();
    replica
        .apply(&address, put, &[dot(1, 1)].into_iter().collect())
        .unwrap();
    replica.commit().unwrap();
    assert!(replica.remembers_digest(&address, digest));
    replica.forget(address.partition);
    assert_eq!(
        discard::step(&mut replica, Bytes::new(), |_| false, usize::MAX).unwrap(),
        None
    );
    assert!(!replica.remembers_digest(&address, digest));
}

/// The node may still be deleting the objects that it had before. Some of the deletes may not be committed yet.
#[test]
fn a_partition_that_comes_back_while_it_is_discarded_is_complete() {
    let home = address_of("k").partition;
    let addresses = (0..).map(|number: u32| address_of(&format!("x{number}")));
    let addresses: Vec<Address> = addresses.filter(|address| address.partition == home).take(20).collect();
    for steps in 0..=20 {
        for commits in [false, true] {
            let (mut sender, mut receiver) = (replica(), replica());
            for (number, address) in addresses.iter().enumerate() {
                let dot = dot(1, number as u64 + 1);
                let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
                let put = Object::default().write(dot, Some(version), None, ConflictPolicy::Siblings);
                for replica in [&mut sender, &mut receiver] {
                    replica
                        .apply(address, put.clone(), &[dot].into_iter().collect())
                        .unwrap();
                }
            }
            receiver.commit().unwrap();
            receiver.shelve(home);
            let mut from = Some(Bytes::new());
            for _ in 0..steps {
                let Some(next) = from else { break };
                from = discard::step(&mut receiver, next, |_| false, 1).unwrap();
                if commits {
                    receiver.commit().unwrap();
                }
            }
            receiver.recover(home).unwrap();
            while stream_piece(&sender, &mut receiver, &addresses[0]) != StreamedPart::Done {}
            for address in &addresses {
                let found = receiver.read(address).unwrap();
                assert_eq!(found.versions().len(), 1, "after {steps} steps, commits: {commits}");
            }
            let damaged = scrub::step(&receiver, None, usize::MAX).unwrap().damaged;
            assert!(damaged.is_empty(), "after {steps} steps, commits: {commits}");
        }
    }
}

/// The write belongs to a partition that the node keeps, and is not committed yet.
#[test]
fn a_write_survives_while_other_partitions_are_discarded() {
    let mut replica = replica();
    let addresses = (0..).map(|number: u32| address_of(&format!("x{number}")));
    let in_partition = |index| {
        let mut addresses = addresses.clone();
        addresses.find(|address| address.partition.index == index).unwrap()
    };
    let write = |replica: &mut Replica<MemoryEngine>, address: &Address, counter| {
        let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
        let put = Object::default().write(dot(1, counter), Some(version), None, ConflictPolicy::Siblings);
        replica
            .apply(address, put, &[dot(1, counter)].into_iter().collect())
            .unwrap();
    };
    let (kept, given_away) = (in_partition(0), in_partition(2));
    write(&mut replica, &given_away, 1);
    replica.commit().unwrap();
    write(&mut replica, &kept, 2);
    replica.forget(given_away.partition);
    discard::step(
        &mut replica,
        Bytes::new(),
        |partition| partition == kept.partition,
        usize::MAX,
    )
    .unwrap();
    assert_eq!(replica.read(&kept).unwrap().versions().len(), 1);
    assert_eq!(replica.read(&given_away).unwrap().versions().len(), 0);
}

#[test]
fn a_long_log_sends_each_key_once_however_often_it_was_written() {
    let partition = address_of("k").partition;
    let all = (0..).map(|number: u32| address_of(&format!("x{number}")));
    let addresses: Vec<Address> = all
        .filter(|address| address.partition == partition)
        .take(1500)
        .collect();
    let (mut sender, mut receiver) = (replica(), replica());
    for (counter, address) in (1..=3 * addresses.len() as u64).zip(addresses.iter().cycle()) {
        let version = Version::new(counter.to_string().into(), None, Vec::new(), Timestamp::default(), None);
        let (known, dot) = (sender.read(address).unwrap(), dot(1, counter));
        let put = known.write(dot, Some(version), None, ConflictPolicy::Siblings);
        sender.apply(address, put, &[dot].into_iter().collect()).unwrap();
        if counter % 10 == 0 {
            sender.commit().unwrap();
        }
    }
    let mut sent = 0;
    while receiver.clock(partition) != sender.clock(partition) {
        let Supply::Objects { clock, objects, .. } =
            supply::read(&sender, partition, receiver.clock(partition), 8000).unwrap()
        else {
            panic!("the log names all writes");
        };
        sent += objects.len();
        receiver
            .apply_supply(partition, &clock, objects, Sender::Current)
            .unwrap();
    }
    assert_eq!(sent, addresses.len());
    assert_eq!(receiver.fingerprints(partition), sender.fingerprints(partition));
}

/// A replica that has replaced a value with a write of node 2, which the other one never got, and has closed. The first one is recovering.
fn with_a_lone_write(address: &Address) -> (Replica<MemoryEngine>, Replica<MemoryEngine>) {
    let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
    let (mut restored, mut other) = (replica(), replica());
    let shared = Object::default().write(dot(1, 1), Some(version.clone()), None, ConflictPolicy::Siblings);
    for replica in [&mut restored, &mut other] {
        replica.apply(address, shared.clone(), &CausalContext::new()).unwrap();
    }
    let known = restored.read(address).unwrap();
    let lone = known.write(dot(2, 1), Some(version), None, ConflictPolicy::Siblings);
    restored.apply(address, lone, &CausalContext::new()).unwrap();
    other.close(address.partition, &CausalContext::closed_below(2, 2));
    restored.recover_all();
    (restored, other)
}

#[test]
fn a_write_that_was_closed_out_does_not_take_the_replaced_value_with_it() {
    let address = address_of("k");
    let (mut restored, mut other) = with_a_lone_write(&address);
    while stream_piece(&other, &mut restored, &address) != StreamedPart::Done {}
    while stream_piece(&restored, &mut other, &address) != StreamedPart::Done {}
    for replica in [&restored, &other] {
        assert_eq!(Vec::from_iter(replica.read(&address).unwrap().dots()), [dot(1, 1)]);
    }
}

#[test]
fn a_late_write_that_was_closed_out_replaces_nothing_although_it_brings_a_sibling() {
    let address = address_of("k");
    let (mut writer, mut other) = with_a_lone_write(&address);
    let version = Version::new("s".into(), None, Vec::new(), Timestamp::default(), None);
    let sibling = Object::default().write(dot(3, 1), Some(version), None, ConflictPolicy::Siblings);
    for replica in [&mut writer, &mut other] {
        replica.apply(&address, sibling.clone(), &CausalContext::new()).unwrap();
    }
    let (late, dots) = (writer.read(&address).unwrap(), CausalContext::from_iter([dot(2, 1)]));
    other.apply_write(&address, late.clone(), &dots).unwrap();
    // As a hint.
    other.apply(&address, late, &dots).unwrap();
    assert_eq!(
        Vec::from_iter(other.read(&address).unwrap().dots()),
        [dot(1, 1), dot(3, 1)]
    );
}

#[test]
fn a_delete_that_the_sender_lacks_holds_beside_a_write_that_was_closed_out() {
    let address = address_of("k");
    let (mut restored, other) = with_a_lone_write(&address);
    let seen = CausalContext::from_iter([dot(1, 1)]);
    let delete = Object::default().write(dot(3, 1), None, Some(&seen), ConflictPolicy::Siblings);
    restored
        .apply(&address, delete, &CausalContext::from_iter([dot(3, 1)]))
        .unwrap();
    while stream_piece(&other, &mut restored, &address) != StreamedPart::Done {}
    assert_eq!(restored.read(&address).unwrap().versions(), []);
}

/// A node that was declared lost recovers when it returns. Peers that compared only live dots would believe that they have all it has.
#[test]
fn an_undamaged_partition_keeps_its_deletes_in_its_clock_while_it_recovers() {
    let (mut replica, address) = (replica(), address_of("k"));
    let seen: CausalContext = [dot(1, 1)].into_iter().collect();
    let delete = Object::default().write(dot(2, 1), None, Some(&seen), ConflictPolicy::Siblings);
    replica
        .apply(&address, delete, &[dot(2, 1)].into_iter().collect())
        .unwrap();
    replica.commit().unwrap();
    replica.recover(address.partition).unwrap();
    assert!(replica.is_recovering(address.partition));
    assert!(replica.clock(address.partition).contains(dot(2, 1)));
}

#[test]
fn a_busy_key_takes_several_pages_and_no_replaced_value_returns_between_them() {
    let (mut sender, mut receiver, address) = (replica(), replica(), address_of("k"));
    let (partition, mut deltas) = (address.partition, Vec::new());
    for counter in 1..=1000 {
        let version = Version::new(counter.to_string().into(), None, Vec::new(), Timestamp::default(), None);
        let known = sender.read(&address).unwrap();
        let put = known.write(dot(1, counter), Some(version), None, ConflictPolicy::Siblings);
        sender.apply(&address, put.clone(), &CausalContext::new()).unwrap();
        sender.commit().unwrap();
        deltas.push(put);
    }
    let (latest, mut pages) = (deltas.pop().unwrap(), 0);
    while receiver.clock(partition) != sender.clock(partition) {
        let supply = supply::read(&sender, partition, receiver.clock(partition), 1600).unwrap();
        let Supply::Objects { clock, objects, .. } = supply else {
            panic!("the log names all writes");
        };
        receiver
            .apply_supply(partition, &clock, objects, Sender::Current)
            .unwrap();
        let late = deltas.pop().unwrap();
        receiver.apply(&address, late, &CausalContext::new()).unwrap();
        assert_eq!(receiver.read(&address).unwrap().versions(), latest.versions());
        pages += 1;
    }
    assert_eq!(pages, 10);
}
