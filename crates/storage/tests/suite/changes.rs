//! What a change feed reads from a replica's log.

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, Partitions, Placement};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::{Cause, Done, LogPosition, LoggedChanges, Replica, SUB_RANGES, Sender, stream};

const ACTOR: Actor = Actor {
    node: 1,
    incarnation: 1,
};

struct Log {
    replica: Replica<MemoryEngine>,
}

impl Log {
    fn new() -> Log {
        Log {
            replica: Replica::open(MemoryEngine::new(), Partitions::default()).unwrap(),
        }
    }

    /// Opens the replica again, as a restart does.
    fn reopen(&mut self) {
        self.replica = Replica::open(self.replica.engine().clone(), Partitions::default()).unwrap();
    }

    fn address(name: &str) -> Address {
        let (bucket, key) = (Bucket::parse("b").unwrap(), Key::parse(name.to_owned()).unwrap());
        Address::new(bucket, key, Placement::anywhere(3), Partitions::default())
    }

    /// Writes a value that expires at this time, or deletes the key.
    fn write(&mut self, name: &str, expires: Option<Option<u64>>) -> Dot {
        let address = Log::address(name);
        let dot = self.replica.next_dot(address.partition, ACTOR);
        let version = expires.map(|expires| Version::new("v".into(), None, Vec::new(), Timestamp::default(), expires));
        let object = self.replica.read(&address).unwrap();
        let delta = object.write(dot, version, None, ConflictPolicy::Siblings);
        self.replica
            .apply(&address, delta, &CausalContext::from_iter([dot]))
            .unwrap();
        dot
    }

    fn changes(&self, from: LogPosition, limit: usize) -> Option<LoggedChanges> {
        let bucket = Bucket::parse("b").unwrap();
        self.replica
            .changes()
            .read(&bucket, Placement::anywhere(3), b"k", from, limit, &|_| true)
            .unwrap()
    }

    fn seen(&self, from: LogPosition) -> Vec<(String, Done)> {
        let name = |key: &Key| String::from_utf8_lossy(key.as_bytes()).into_owned();
        let changes = self.changes(from, usize::MAX).unwrap().changes.into_iter();
        changes.map(|change| (name(&change.address.key), change.done)).collect()
    }
}

#[test]
fn changes_are_named_in_order_with_their_kind() {
    let mut log = Log::new();
    let start = log.replica.log().end();
    log.replica.log_mut().set_time(1000);
    log.write("k1", Some(None));
    log.write("other", Some(None));
    log.write("k2", Some(Some(2000)));
    log.write("k3", Some(Some(9000)));
    assert_eq!(log.seen(start), [], "nothing is committed yet");
    log.replica.commit().unwrap();
    log.replica.log_mut().set_time(3000);
    log.write("k1", None);
    log.write("k2", None);
    log.write("k3", None);
    log.replica.commit().unwrap();
    let expected = [
        ("k1", Done::Written),
        ("k2", Done::Written),
        ("k3", Done::Written),
        ("k1", Done::Removed),
        ("k2", Done::Expired),
        ("k3", Done::Removed),
    ];
    assert_eq!(log.seen(start), expected.map(|(name, done)| (name.to_owned(), done)));
}

#[test]
fn a_reader_can_stop_and_continue_at_every_entry() {
    let mut log = Log::new();
    let start = log.replica.log().end();
    for round in 0..4 {
        for key in 0..round {
            log.write(&format!("k{key}"), Some(None));
        }
        log.replica.commit().unwrap();
    }
    let whole = log.changes(start, usize::MAX).unwrap();
    assert_eq!((whole.changes.len(), whole.is_complete), (6, true));
    let (mut position, mut pieces) = (start, Vec::new());
    loop {
        let piece = log.changes(position, 1).unwrap();
        position = piece.until;
        pieces.extend(piece.changes);
        if piece.is_complete {
            break;
        }
    }
    assert_eq!(pieces, whole.changes);
    assert_eq!(position, log.replica.log().end());
}

#[test]
fn a_position_outside_the_history_is_refused() {
    let mut log = Log::new();
    let start = log.replica.log().end();
    log.replica.set_history_limit_bytes(20_000);
    for key in 0..1000 {
        log.write(&format!("k{key}"), Some(None));
        log.replica.commit().unwrap();
    }
    assert_eq!(log.changes(start, 9), None);
    assert_eq!(
        log.changes(LogPosition::after(1001), 9),
        None,
        "this batch does not exist"
    );
    assert!(log.changes(LogPosition::after(900), 9).is_some());
    log.replica.recover_all();
    assert_eq!(log.changes(LogPosition::after(900), 9), None);
}

#[test]
fn records_stay_for_readers_after_all_owners_have_the_writes() {
    let mut log = Log::new();
    let start = log.replica.log().end();
    log.write("k1", Some(None));
    log.replica.commit().unwrap();
    let partition = Log::address("k1").partition;
    for _ in 0..3 {
        let everywhere = log.replica.clock(partition).clone();
        log.replica.log_mut().release(partition, &everywhere);
        log.replica.trim_log();
        log.replica.commit().unwrap();
    }
    log.reopen();
    assert_eq!(
        log.replica.log().index().entries(),
        0,
        "they are not read again for other owners"
    );
    assert_eq!(log.seen(start), [("k1".to_owned(), Done::Written)]);
    log.replica.trim_log();
    assert_eq!(log.replica.commit().unwrap(), None, "an idle replica writes nothing");
}

/// The sender of a stream does not know which keys the receiver's readers have seen.
#[test]
fn a_stream_leaves_a_gap_in_the_log_of_its_receiver() {
    let (mut sender, mut receiver) = (Log::new(), Log::new());
    let partition = Log::address("k1").partition;
    sender.write("k1", Some(None));
    sender.write("k1", None);
    sender.replica.commit().unwrap();
    let start = receiver.replica.log().end();
    let nothing = [0; SUB_RANGES];
    let piece = stream::read(&sender.replica, partition, None, &[1; SUB_RANGES], &mut (1 << 20)).unwrap();
    receiver
        .replica
        .apply_streamed(partition, &nothing, piece, Sender::Current)
        .unwrap();
    receiver.replica.commit().unwrap();
    let next = receiver.replica.log().end();
    let gaps = |log: &Log, from| log.replica.log().gaps_from(from).collect::<Vec<_>>();
    assert_eq!(
        (gaps(&receiver, start), gaps(&receiver, next)),
        (vec![partition], vec![])
    );
    receiver.reopen();
    assert_eq!(gaps(&receiver, start), [partition], "the log has a note");
    let halved = Partitions::default()
        .halved_to(2 * Partitions::default().count())
        .unwrap();
    receiver.replica.set_layout(&halved.into()).unwrap();
    receiver.replica.commit().unwrap();
    let parts: Vec<_> = halved.overlapping(partition).collect();
    assert_eq!((parts.len(), gaps(&receiver, start)), (2, parts.clone()));
    receiver.reopen();
    assert_eq!(gaps(&receiver, start), parts, "the checkpoint has the gaps");
    assert_eq!(gaps(&receiver, next), []);
}

#[test]
fn what_a_reader_needs_survives_a_restart() {
    let mut log = Log::new();
    log.replica.set_history_limit_bytes(5_000);
    let mut places = Vec::new();
    let write = |log: &mut Log, count: usize| {
        for key in 0..count {
            log.write(&format!("k{key}"), Some(None));
            log.replica.commit().unwrap();
            let partition = Log::address(&format!("k{key}")).partition;
            let everywhere = log.replica.clock(partition).clone();
            log.replica.log_mut().release(partition, &everywhere);
            log.replica.trim_log();
        }
    };
    for _ in 0..2 {
        places.push(log.replica.log().end());
        write(&mut log, 10);
    }
    log.replica.log_mut().retain_history(Some(places[1].batch), 1 << 20);
    write(&mut log, 500);
    assert_eq!(log.changes(places[0], 9), None, "nobody needs these records");
    assert_eq!(log.seen(places[1]).len(), 510);
    assert!(log.replica.log().history_bytes_from(places[1]) > Some(20_000));
    log.reopen();
    log.replica.set_history_limit_bytes(5_000);
    log.replica.log_mut().retain_history(Some(places[1].batch), 1 << 20);
    write(&mut log, 1);
    assert_eq!(log.seen(places[1]).len(), 511);
    log.replica.log_mut().retain_history(None, 1 << 20);
    write(&mut log, 1);
    assert_eq!(log.changes(places[1], 9), None);
    assert_eq!(log.replica.log().history_bytes_from(places[1]), None);
}

#[test]
fn changes_have_the_time_at_which_they_were_logged() {
    let mut log = Log::new();
    let start = log.replica.log().end();
    for time in [1000, 2000] {
        log.replica.log_mut().set_time(time);
        log.write("k", None);
        assert_eq!(
            log.replica.changes().last_staged(&Log::address("k")).unwrap().logged_ms,
            time
        );
        log.replica.log_mut().set_time(time + 500);
        log.replica.commit().unwrap();
    }
    let changes = log.changes(start, usize::MAX).unwrap().changes;
    assert_eq!(
        Vec::from_iter(changes.iter().map(|change| change.logged_ms)),
        [1000, 2000]
    );
}

#[test]
fn only_a_nodes_own_removal_is_an_expiry() {
    let (mut log, address) = (Log::new(), Log::address("k-node"));
    log.write("k-client", Some(Some(10)));
    let expired = CausalContext::from_iter([log.write("k-node", Some(Some(10)))]);
    log.replica.commit().unwrap();
    let start = log.replica.log().end();
    log.replica.log_mut().set_time(1000);
    log.write("k-client", None);
    let dot = log.replica.next_dot(address.partition, ACTOR);
    let delta = log.replica.read(&address).unwrap().expire(dot, &expired, 1000);
    log.replica
        .apply_expiry(&address, delta, &CausalContext::from_iter([dot]))
        .unwrap();
    log.replica.commit().unwrap();
    let changes = log.changes(start, usize::MAX).unwrap().changes;
    let seen = Vec::from_iter(changes.iter().map(|change| (change.done, change.cause)));
    assert_eq!(seen, [(Done::Expired, Cause::Any), (Done::Expired, Cause::Incidental)]);
}

#[test]
fn further_dots_of_a_write_are_no_removal() {
    let (mut log, address) = (Log::new(), Log::address("k"));
    let start = log.replica.log().end();
    let [own, further, of_retry] = [1, 2, 3].map(|node| Dot::new(Actor { node, incarnation: 1 }, 1));
    let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
    let delta = log
        .replica
        .read(&address)
        .unwrap()
        .write(own, Some(version), None, ConflictPolicy::Siblings);
    // A second coordinator adds no version, but may replace others.
    for other in [further, of_retry] {
        log.replica
            .apply_write(&address, delta.clone(), &CausalContext::from_iter([own, other]))
            .unwrap();
    }
    log.replica.commit().unwrap();
    let changes = log.changes(start, usize::MAX).unwrap().changes;
    let seen = Vec::from_iter(changes.iter().map(|change| (change.done, change.cause)));
    assert_eq!(
        seen,
        [
            (Done::Written, Cause::Any),
            (Done::Removed, Cause::Incidental),
            (Done::Removed, Cause::Any)
        ]
    );
}

#[test]
fn a_merge_is_told_from_the_writes_that_come_with_it() {
    let (mut log, address) = (Log::new(), Log::address("k"));
    let start = log.replica.log().end();
    let [sibling, merge] = [1, 2].map(|node| Dot::new(Actor { node, incarnation: 1 }, 1));
    let version = Version::new("v".into(), None, Vec::new(), Timestamp::default(), None);
    let versions = vec![(sibling, version.clone()), (merge, version)];
    let delta = Object::new(versions, CausalContext::from_iter([sibling, merge]));
    log.replica
        .apply_merge(&address, delta, &CausalContext::from_iter([merge]))
        .unwrap();
    log.replica.commit().unwrap();
    let changes = log.changes(start, usize::MAX).unwrap().changes;
    let seen = Vec::from_iter(changes.iter().map(|change| (change.actor, change.cause)));
    assert_eq!(seen, [(sibling.actor, Cause::Any), (merge.actor, Cause::Merge)]);
}
