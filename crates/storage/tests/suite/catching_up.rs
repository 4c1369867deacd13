//! Three replicas of one partition catch up with each other in random ways, and sometimes lose a record. In the end, each must
//! hold what a naive model says: every version that was written and not replaced.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Dot, Object, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, PartitionId, Partitions, Placement};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, Space};
use annulus_storage::{
    Engine, Replica, SUB_RANGES, Sender, StreamRequest, Streamed, StreamedPart, Supplied, Supply, scrub, stream, supply,
};
use bytes::Bytes;
use proptest::prelude::*;

const REPLICAS: usize = 3;
const KEYS: usize = 10;
const PARTITION: PartitionId = match Partitions::new(4) {
    Ok(partitions) => partitions.id(Placement::anywhere(3), 0),
    Err(_) => panic!(),
};
/// Small, so that streams are needed.
const LOG_LIMIT: usize = 6;
/// Limit of answers that a pull may need.
const ENOUGH: usize = 1000;

fn partitions() -> Partitions {
    Partitions::new(4).unwrap()
}

fn addresses() -> Vec<Address> {
    let all = (0..).map(|number: u32| {
        let key = Key::parse(number.to_string().into_bytes()).unwrap();
        Address::new(Bucket::parse("b").unwrap(), key, PARTITION.placement, partitions())
    });
    all.filter(|address| address.partition == PARTITION)
        .take(KEYS)
        .collect()
}

#[derive(Clone, Debug)]
struct Sent {
    key: usize,
    dot: Dot,
    delta: Object,
}

/// All writes. A version is live if no other write replaced it.
#[derive(Debug, Default)]
struct Twin {
    sent: Vec<Sent>,
}

impl Twin {
    fn live(&self, key: usize) -> BTreeMap<Dot, Bytes> {
        let of_key = || self.sent.iter().filter(|sent| sent.key == key);
        let puts = of_key().flat_map(|sent| sent.delta.versions().iter());
        let replaces =
            |sent: &Sent, dot| sent.delta.context().contains(dot) && !sent.delta.dots().any(|own| own == dot);
        let is_replaced = |dot: Dot| of_key().any(|sent| replaces(sent, dot));
        puts.filter(|(dot, _)| !is_replaced(*dot))
            .map(|(dot, version)| (*dot, version.value.clone()))
            .collect()
    }
}

/// An answer from another replica that was not applied yet.
enum Answer {
    Supply(CausalContext, Vec<Supplied>),
    Stream([u64; SUB_RANGES], Streamed),
}

struct Side {
    engine: MemoryEngine,
    replica: Replica<MemoryEngine>,
    actor: Actor,
    answer: Option<Answer>,
    streams_from: Option<usize>,
    /// What that replica had incorporated without a live version when the stream began.
    gone: Vec<(usize, Dot)>,
    /// The digests that any of its objects has had.
    digests: BTreeSet<u64>,
}

#[derive(Clone, Debug)]
enum Step {
    Write {
        key: usize,
        seen: Option<usize>,
        delete: bool,
        /// Whether a second coordinator runs the same write.
        at_two_coordinators: bool,
    },
    UnusedDot,
    Deliver(usize),
    AskLog(usize),
    AskStream(usize),
    Take,
    Pull,
    Reopen,
    NewIncarnation,
    Close,
    Damage(usize, bool),
}

fn any_step() -> impl Strategy<Value = Step> {
    let bytes = || 1..200_usize;
    prop_oneof![
        20 => (0..KEYS, prop::option::of(any::<usize>()), prop::bool::weighted(0.3), prop::bool::weighted(0.2))
            .prop_map(|(key, seen, delete, at_two_coordinators)| Step::Write { key, seen, delete, at_two_coordinators }),
        1 => Just(Step::UnusedDot),
        14 => any::<usize>().prop_map(Step::Deliver),
        6 => bytes().prop_map(Step::AskLog),
        8 => bytes().prop_map(Step::AskStream),
        14 => Just(Step::Take),
        2 => Just(Step::Pull),
        1 => Just(Step::Reopen),
        2 => Just(Step::NewIncarnation),
        2 => Just(Step::Close),
        1 => (0..KEYS, any::<bool>()).prop_map(|(key, corrupt)| Step::Damage(key, corrupt)),
    ]
}

impl Side {
    fn new(node: u64) -> Side {
        let engine = MemoryEngine::new();
        let mut replica = Replica::open(engine.clone(), partitions()).unwrap();
        replica.log_mut().set_limit(LOG_LIMIT);
        Side {
            engine,
            replica,
            actor: Actor { node, incarnation: 1 },
            answer: None,
            streams_from: None,
            gone: Vec::new(),
            digests: BTreeSet::new(),
        }
    }

    fn clock(&self) -> &CausalContext {
        self.replica.clock(PARTITION)
    }

    /// What a restart and a recovery do.
    fn forget_stream(&mut self) {
        self.answer = None;
        self.streams_from = None;
        stream::abandon(&mut self.replica, PARTITION);
    }

    fn reopen(&mut self) {
        self.replica.commit().unwrap();
        self.forget_stream();
        self.replica = Replica::open(self.engine.clone(), partitions()).unwrap();
        self.replica.log_mut().set_limit(LOG_LIMIT);
        self.actor.incarnation += 1;
    }

    /// Applies the answer. Returns the result if it was a piece of a stream.
    fn take(&mut self) -> Option<StreamedPart> {
        let taken = match self.answer.take()? {
            Answer::Supply(clock, objects) => self
                .replica
                .apply_supply(PARTITION, &clock, objects, Sender::Current)
                .map(|()| None),
            Answer::Stream(sent, part) => self
                .replica
                .apply_streamed(PARTITION, &sent, part, Sender::Current)
                .map(Some),
        };
        let Ok(part) = taken else {
            self.recover();
            return None;
        };
        match part {
            Some(StreamedPart::Stale) => self.forget_stream(),
            Some(StreamedPart::Done) => self.streams_from = None,
            Some(StreamedPart::Next(_)) | None => {}
        }
        part
    }

    fn read(&mut self, address: &Address) -> Object {
        self.replica.read(address).unwrap_or_else(|_| {
            self.recover();
            self.replica.read(address).unwrap()
        })
    }

    /// Checks that the replica confirms no digest but the present one.
    fn check_digests(&mut self, address: &Address, shown: &Object) {
        self.digests.insert(shown.digest());
        for &digest in self.digests.iter().filter(|digest| **digest != shown.digest()) {
            assert!(!self.replica.remembers_digest(address, digest));
        }
        self.replica.read_to_compare(address).unwrap();
        assert!(self.replica.remembers_digest(address, shown.digest()));
    }

    /// Repairs a lost record that only a read can find, because the index still lists its key.
    fn recover(&mut self) {
        assert!(
            self.replica.is_recovering(PARTITION),
            "only records that were damaged on purpose are damaged"
        );
        self.forget_stream();
        self.replica.recover(PARTITION).unwrap();
    }

    fn record(&self, address: &Address) -> Option<(Bytes, Bytes)> {
        let mut found = None;
        let visit = &mut |key: &[u8], frame: &[u8]| {
            if key.ends_with(&address.scope()[1..]) {
                found = Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(frame)));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        };
        self.engine.scan(Space::Object, &[], None, visit).unwrap();
        found
    }
}

struct World {
    addresses: Vec<Address>,
    sides: Vec<Side>,
    twin: Twin,
    allocated: BTreeSet<Dot>,
    /// The closed incarnations, agreed by all replicas.
    closed: CausalContext,
}

impl World {
    fn new() -> World {
        World {
            addresses: addresses(),
            sides: (0..REPLICAS).map(|node| Side::new(node as u64 + 1)).collect(),
            twin: Twin::default(),
            allocated: BTreeSet::new(),
            closed: CausalContext::new(),
        }
    }

    fn recovering(&self) -> Option<usize> {
        (0..REPLICAS).find(|&at| self.sides[at].replica.is_recovering(PARTITION))
    }

    fn run(&mut self, at: usize, other: usize, step: Step) {
        match step {
            // Recovering replicas coordinate no writes.
            Step::Write { .. } | Step::UnusedDot if self.recovering() == Some(at) => {}
            Step::Write {
                key,
                seen,
                delete,
                at_two_coordinators,
            } => {
                let dot = self.next_dot(at);
                let of_key = self.twin.sent.iter().filter(|sent| sent.key == key);
                let contexts: Vec<_> = of_key.map(|sent| sent.delta.context().clone()).collect();
                let seen = seen
                    .filter(|_| !contexts.is_empty())
                    .map(|seen| contexts[seen % contexts.len()].clone());
                let version = Version::new(dot.to_string().into(), None, Vec::new(), Timestamp::default(), None);
                let version = (!delete).then_some(version);
                self.write(at, (key, dot), version.clone(), seen.as_ref());
                if at_two_coordinators && self.recovering() != Some(other) {
                    self.write(other, (key, dot), version, seen.as_ref());
                }
            }
            Step::UnusedDot => drop(self.next_dot(at)),
            Step::Deliver(number) if !self.twin.sent.is_empty() => {
                let sent = self.twin.sent[number % self.twin.sent.len()].clone();
                self.apply(at, &sent);
            }
            Step::Deliver(_) => {}
            Step::AskLog(max_bytes) => _ = self.ask_log(at, other, max_bytes),
            Step::AskStream(max_bytes) => self.ask_stream(at, other, max_bytes),
            Step::Take => self.take(at),
            Step::Pull => self.pull(at, other),
            Step::Reopen => self.sides[at].reopen(),
            Step::NewIncarnation => self.sides[at].actor.incarnation += 1,
            Step::Close => self.close(at),
            Step::Damage(key, corrupt) => self.damage(at, key, corrupt),
        }
    }

    fn next_dot(&mut self, at: usize) -> Dot {
        let side = &mut self.sides[at];
        let dot = side.replica.next_dot(PARTITION, side.actor);
        assert!(self.allocated.insert(dot), "{dot} was allocated twice");
        dot
    }

    fn write(&mut self, at: usize, (key, dot): (usize, Dot), version: Option<Version>, seen: Option<&CausalContext>) {
        let known = self.sides[at].read(&self.addresses[key]);
        let delta = known.write(dot, version, seen, ConflictPolicy::Siblings);
        let sent = Sent { key, dot, delta };
        self.apply(at, &sent);
        self.twin.sent.push(sent);
    }

    fn apply(&mut self, at: usize, sent: &Sent) {
        let (side, address) = (&mut self.sides[at], &self.addresses[sent.key]);
        // A node ignores writes of closed incarnations, too.
        if !side.clock().is_closed(sent.dot.actor) {
            let dots = CausalContext::from_iter([sent.dot]);
            // A read finds a lost record.
            side.read(address);
            side.replica.apply(address, sent.delta.clone(), &dots).unwrap();
        }
    }

    /// Asks for missing writes from the log. Returns whether the log names all of them.
    fn ask_log(&mut self, at: usize, from: usize, max_bytes: usize) -> bool {
        self.adopt_closed(at, from);
        let theirs = self.sides[at].clock().clone();
        match supply::read(&self.sides[from].replica, PARTITION, &theirs, max_bytes).unwrap() {
            Supply::LogShort => false,
            Supply::Objects { clock, objects, .. } => {
                self.sides[at].answer = Some(Answer::Supply(clock, objects));
                true
            }
        }
    }

    /// Asks for the next piece of a stream. There is only one stream at a time.
    fn ask_stream(&mut self, at: usize, from: usize, max_bytes: usize) {
        self.adopt_closed(at, from);
        if self.sides[at].streams_from.is_some_and(|other| other != from) {
            self.sides[at].forget_stream();
        }
        let request = stream::request(&self.sides[at].replica, PARTITION);
        let StreamRequest {
            from: cursor,
            fingerprints,
        } = request;
        if cursor.is_none() {
            self.sides[at].gone = self.gone(from);
        }
        let part = stream::read(
            &self.sides[from].replica,
            PARTITION,
            cursor.as_ref(),
            &fingerprints,
            &mut { max_bytes },
        )
        .unwrap();
        self.sides[at].answer = Some(Answer::Stream(fingerprints, part));
        self.sides[at].streams_from = Some(from);
    }

    /// The writes that a replica's clock contains, but of which it has no live version.
    fn gone(&mut self, at: usize) -> Vec<(usize, Dot)> {
        let mut gone = Vec::new();
        for (key, address) in self.addresses.iter().enumerate() {
            let object = self.sides[at].read(address);
            let clock = self.sides[at].clock();
            let dots = self
                .twin
                .sent
                .iter()
                .filter(|sent| sent.key == key)
                .map(|sent| sent.dot);
            let is_gone = |dot: &Dot| clock.contains(*dot) && !object.dots().any(|live| live == *dot);
            gone.extend(dots.filter(is_gone).map(|dot| (key, dot)));
        }
        gone
    }

    fn take(&mut self, at: usize) {
        if self.sides[at].take() == Some(StreamedPart::Done) {
            let back = self.gone(at);
            let shown = self.sides[at].gone.iter().find(|gone| !back.contains(gone));
            assert_eq!(
                shown, None,
                "a version that the sender had replaced is still live after the stream"
            );
        }
    }

    /// Catches up with another replica. If the clocks are equal but the contents are not, streams the whole partition.
    fn pull(&mut self, at: usize, from: usize) {
        self.sides[at].forget_stream();
        let mut is_joined = false;
        for _ in 0..ENOUGH {
            let (here, there) = (&self.sides[at], &self.sides[from]);
            let has_all = there.clock().is_subset(here.clock());
            let is_same = here.replica.contents_hash(PARTITION) == there.replica.contents_hash(PARTITION);
            if has_all && (is_same || is_joined || here.clock() != there.clock()) {
                return self.sides[at].forget_stream();
            }
            let streams = here.streams_from.is_some();
            if streams || has_all || !self.ask_log(at, from, 100) {
                self.ask_stream(at, from, 100);
            }
            let asked = self.sides[at].streams_from.is_some();
            self.take(at);
            is_joined = asked && self.sides[at].streams_from.is_none();
        }
        panic!("catching up does not end");
    }

    /// Closes what the other replica has closed, unless this one is recovering.
    fn adopt_closed(&mut self, at: usize, from: usize) {
        let is_known = self.closed.is_subset(self.sides[from].clock());
        if is_known && self.recovering() != Some(at) {
            self.sides[at].replica.close(PARTITION, &self.closed);
        }
    }

    /// Closes a node's earlier incarnations, if all replicas have the same writes of them and none is recovering.
    fn close(&mut self, at: usize) {
        let Actor { node, incarnation } = self.sides[at].actor;
        let before = |side: &Side| side.clock().before(node, incarnation);
        let first = before(&self.sides[0]);
        let is_in_no_clock = |sent: &&Sent| {
            let Actor {
                node: of,
                incarnation: written_in,
            } = sent.dot.actor;
            (of == node && written_in < incarnation) && !first.contains(sent.dot)
        };
        let is_same = self.sides.iter().all(|side| before(side) == first);
        if self.recovering().is_none() && is_same && !self.twin.sent.iter().any(|sent| is_in_no_clock(&sent)) {
            self.closed.close_below(node, incarnation);
            // Tell the others.
            let mut own = CausalContext::new();
            own.close_below(node, incarnation);
            self.sides
                .iter_mut()
                .for_each(|side| side.replica.close(PARTITION, &own));
        }
    }

    /// Deletes or corrupts a record. First all replicas catch up, because a version that only one of them had would be lost for
    /// good.
    fn damage(&mut self, at: usize, key: usize, corrupt: bool) {
        if self.recovering().is_some() {
            return;
        }
        self.catch_up();
        let address = self.addresses[key].clone();
        let side = &mut self.sides[at];
        side.reopen();
        if side.replica.read(&address).unwrap().versions().is_empty() {
            return;
        }
        side.reopen();
        let (record, frame) = side.record(&address).unwrap();
        let mut batch = Batch::new();
        if !corrupt {
            batch.delete(Space::Object, record)
        } else {
            let mut frame = frame.to_vec();
            *frame.last_mut().unwrap() ^= 1;
            batch.put(Space::Object, record, frame);
        }
        side.engine.apply(batch).unwrap();
        let damaged = scrub::step(&side.replica, None, usize::MAX).unwrap().damaged;
        assert_eq!(damaged, BTreeSet::from([PARTITION]), "a scrub finds the damage");
        let before = side.clock().clone();
        side.replica.recover(PARTITION).unwrap();
        assert!(side.clock().is_subset(&before));
        // Streams from this replica start again, because its clock is smaller now.
        self.check_scrub(at);
    }

    fn check_scrub(&self, at: usize) {
        let scrubbed = scrub::step(&self.sides[at].replica, None, usize::MAX).unwrap();
        assert_eq!((scrubbed.damaged, scrubbed.next), (BTreeSet::new(), None));
    }

    /// Checks that each visible version was written and not replaced, and that the disk matches the fingerprints.
    fn check(&mut self, at: usize) {
        for (key, address) in self.addresses.iter().enumerate() {
            let shown = self.sides[at].read(address);
            self.sides[at].check_digests(address, &shown);
            let of_key = || self.twin.sent.iter().filter(|sent| sent.key == key);
            for (dot, version) in shown.versions() {
                let is_written = of_key().any(|sent| sent.dot == *dot);
                assert!(is_written && version.value == dot.to_string());
            }
            if self.recovering() != Some(at) {
                self.check_replaced(key, &shown);
            }
        }
        self.check_scrub(at);
    }

    /// Checks that no version is visible together with one that replaced it.
    fn check_replaced(&self, key: usize, shown: &Object) {
        for (old, new) in shown.dots().flat_map(|old| shown.dots().map(move |new| (old, new))) {
            let mut writes = self.twin.sent.iter().filter(|sent| sent.key == key && sent.dot == new);
            let keeps = |sent: &Sent| !sent.delta.context().contains(old) || sent.delta.dots().any(|dot| dot == old);
            assert!(
                old == new || writes.any(keeps),
                "key {key}: {old} is visible together with {new}, which replaced it"
            );
        }
    }

    /// Lets all replicas catch up with each other, which ends recoveries.
    fn catch_up(&mut self) {
        for _ in 0..3 {
            for at in 0..REPLICAS {
                (0..REPLICAS)
                    .filter(|&other| other != at)
                    .for_each(|other| self.pull(at, other));
                self.sides[at].replica.finish_recovery(PARTITION);
            }
        }
    }

    fn settle(&mut self) {
        self.catch_up();
        for at in 0..REPLICAS {
            self.sides[at].reopen();
            assert_eq!(self.sides[at].clock(), self.sides[0].clock());
            for (key, address) in self.addresses.iter().enumerate() {
                let shown = self.sides[at].read(address);
                let shown = shown
                    .versions()
                    .iter()
                    .map(|(dot, version)| (*dot, version.value.clone()));
                assert_eq!(
                    shown.collect::<BTreeMap<_, _>>(),
                    self.twin.live(key),
                    "key {key} at {at}"
                );
            }
            self.check_scrub(at);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2048, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn prop_replicas_converge_to_a_naive_model(
        steps in prop::collection::vec((0..REPLICAS, 1..REPLICAS, any_step()), 1..120),
    ) {
        let mut world = World::new();
        for (at, further, step) in steps {
            world.run(at, (at + further) % REPLICAS, step);
            world.check(at);
        }
        world.settle();
    }
}

#[test]
fn a_lost_record_does_not_bring_back_replaced_versions_of_other_keys() {
    let mut world = World::new();
    // The partition covers a quarter of all positions, and each sub-range a sixteenth of that.
    let sub_range = |address: &Address| (address.position.0 << 2) >> 60;
    let first = sub_range(&world.addresses[0]);
    let other = (1..KEYS)
        .find(|key| sub_range(&world.addresses[*key]) != first)
        .unwrap();
    let put = |key| Step::Write {
        key,
        seen: None,
        delete: false,
        at_two_coordinators: false,
    };
    for key in [0, 0, other] {
        world.run(0, 1, put(key));
    }
    let (old, new) = (world.twin.sent[0].clone(), world.twin.sent[1].dot);
    world.damage(1, other, false);
    world.apply(1, &old);
    let shown = world.sides[1].read(&world.addresses[0]);
    assert_eq!(
        shown.dots().collect::<Vec<_>>(),
        [new],
        "a late message does not restore a replaced version"
    );
    world.settle();
}
