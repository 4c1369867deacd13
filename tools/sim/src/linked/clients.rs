//! The clients of linked clusters. Each one reads a key, and then writes it with what it has read. Every value is a number of its own.

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroI64;
use std::time::Duration;

use annulus_causality::{Change, ConflictPolicy, Element, Field, Version};
use annulus_coordinator::{
    Answer, Found, KeyRequest, Level, Mode, NewValue, Operation, Options, Outcome, Reply, Request,
};
use annulus_ring::Key;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::clusters::Clusters;
use super::{named, promises};
use crate::oracles::Violation;
use crate::plan::linked::Shape;
use crate::queue::Nanos;

/// Keys in each bucket. The first ones are written most.
pub(super) const KEYS: u32 = 24;

pub(super) type Bucket = (&'static str, ConflictPolicy);

/// What became of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It may have taken effect. A write in progress has this fate, too.
    Unknown,
    Refused,
    /// It was acknowledged at this time.
    Done(Nanos),
}

#[derive(Clone, Debug)]
pub(super) struct Write {
    pub(super) cluster: usize,
    /// The value, the element or the amount that it adds.
    pub(super) adds: Option<u64>,
    /// The values, the elements or the amount that it removes.
    pub(super) removes: Vec<u64>,
    /// Whether a majority of the owners had to store it.
    pub(super) is_strict: bool,
    pub(super) fate: Fate,
}

/// A request in progress.
enum Pending {
    Read {
        cluster: usize,
        key: (Bucket, u32),
        begun: Nanos,
        dice: u64,
    },
    Write {
        key: (Bucket, u32),
        index: usize,
        is_to_standby: bool,
    },
    Aside,
}

pub(super) struct Clients {
    pub(super) shape: Shape,
    pub(super) buckets: [Bucket; 2],
    /// The clusters that must refuse writes.
    pub(super) standbys: BTreeSet<usize>,
    /// Whether a disk has gone back, or an operator has undone deletes. Then a removed value may be back.
    pub(super) may_return: bool,
    /// By bucket and key.
    pub(super) writes: BTreeMap<(&'static str, u32), Vec<Write>>,
    /// Replies to requests that are not part of the history.
    pub(super) aside: BTreeMap<u64, Option<Reply>>,
    pub(super) violations: Vec<Violation>,
    pending: BTreeMap<u64, Pending>,
    last_number: u64,
}

impl Clients {
    pub(super) fn new(shape: Shape, buckets: [Bucket; 2]) -> Clients {
        Clients {
            shape,
            buckets,
            standbys: BTreeSet::new(),
            may_return: false,
            writes: BTreeMap::new(),
            aside: BTreeMap::new(),
            violations: Vec::new(),
            pending: BTreeMap::new(),
            last_number: 0,
        }
    }

    /// The number of writes, and of those that have succeeded.
    pub(super) fn counts(&self) -> (u64, u64) {
        let all = || self.writes.values().flatten();
        (
            all().count() as u64,
            all().filter(|write| matches!(write.fate, Fate::Done(_))).count() as u64,
        )
    }

    pub(super) fn ask_aside(
        &mut self,
        clusters: &mut Clusters,
        cluster: usize,
        node: usize,
        request: Request,
    ) -> Option<u64> {
        self.send(clusters, (cluster, node), request, Pending::Aside)
    }

    fn send(
        &mut self,
        clusters: &mut Clusters,
        (cluster, node): (usize, usize),
        request: Request,
        pending: Pending,
    ) -> Option<u64> {
        self.last_number += 1;
        let world = clusters.world(cluster);
        let is_sent = world.ask(self.last_number, node % world.count(), request);
        self.pending.extend(is_sent.then_some((self.last_number, pending)));
        is_sent.then_some(self.last_number)
    }

    pub(super) fn begin(&mut self, clusters: &mut Clusters, dice: u64) {
        let rng = &mut StdRng::seed_from_u64(dice);
        let mut cluster = rng.random_range(0..clusters.count());
        if self.standbys.contains(&cluster) && rng.random_bool(0.7) {
            cluster = 0;
        }
        let most = if rng.random_bool(0.5) { 3 } else { KEYS };
        let key = (self.buckets[rng.random_range(0..2)], rng.random_range(0..most));
        let read = Pending::Read {
            cluster,
            key,
            begun: clusters.now,
            dice: rng.random(),
        };
        self.send(
            clusters,
            (cluster, rng.random_range(0..12)),
            request(key, Operation::Get, strict()),
            read,
        );
    }

    pub(super) fn on_reply(&mut self, clusters: &mut Clusters, number: u64, reply: Option<Reply>) {
        match (self.pending.remove(&number), reply) {
            (Some(Pending::Aside), reply) => _ = self.aside.insert(number, reply),
            (
                Some(Pending::Read {
                    cluster,
                    key,
                    begun,
                    dice,
                }),
                Some(Ok(Answer::Found(found))),
            ) => {
                let writes = self.writes.entry((key.0.0, key.1)).or_default();
                let broken = promises::check_read(key.0.1, writes, (cluster, begun), &numbers(key.0.1, &found)).err();
                let broken = broken.filter(|broken| !self.may_return || broken.promise != promises::STAYS_GONE);
                self.violations.extend(broken.map(|broken| broken.about(key, cluster)));
                self.write(clusters, cluster, key, found, dice);
            }
            (
                Some(Pending::Write {
                    key,
                    index,
                    is_to_standby,
                }),
                reply,
            ) => {
                let write = &mut self.writes.get_mut(&(key.0.0, key.1)).expect("the write was noted")[index];
                write.fate = match reply {
                    Some(Ok(_)) => Fate::Done(clusters.now),
                    Some(Err(failure)) if failure.outcome() == Outcome::None => Fate::Refused,
                    _ => Fate::Unknown,
                };
                if is_to_standby && self.standbys.contains(&write.cluster) && matches!(write.fate, Fate::Done(_)) {
                    self.violations
                        .push(promises::standby_wrote().about(key, write.cluster));
                }
            }
            _ => {}
        }
    }

    fn write(&mut self, clusters: &mut Clusters, cluster: usize, key: (Bucket, u32), found: Found, dice: u64) {
        let rng = &mut StdRng::seed_from_u64(dice);
        let (policy, value) = (key.0.1, self.last_number + 1);
        let (seen, token, takes_away) = (numbers(policy, &found), Some(found.token), rng.random_bool(0.4));
        let is_strict = rng.random_bool(0.7);
        let mut options = if is_strict {
            strict()
        } else {
            Options {
                w: Some(Level::One),
                ..Options::default()
            }
        };
        let element = |number: u64| Element::parse(number.to_string().into()).expect("a number is short");
        let field = Field::parse(format!("f{}", rng.random_range(0..3))).expect("the name is short");
        let (change, adds, removes) = match policy {
            ConflictPolicy::Counter if takes_away && key.1 % 3 == 2 => (None, None, seen),
            ConflictPolicy::Counter => (
                Some(Change::Increment(
                    NonZeroI64::new(value as i64).expect("numbers begin with 1"),
                )),
                Some(value),
                vec![],
            ),
            ConflictPolicy::Set if takes_away && !seen.is_empty() => {
                let gone = seen[rng.random_range(0..seen.len())];
                (Some(Change::Remove(element(gone))), None, vec![gone])
            }
            ConflictPolicy::Set => (Some(Change::Add(element(value))), Some(value), vec![]),
            ConflictPolicy::Map if takes_away => (Some(Change::Unset(field)), None, vec![]),
            ConflictPolicy::Map => {
                let (text, content_type) = (value.to_string().into(), None);
                (
                    Some(Change::Set {
                        field,
                        value: text,
                        content_type,
                    }),
                    Some(value),
                    vec![],
                )
            }
            ConflictPolicy::Siblings | ConflictPolicy::LastWriteWins => (None, (!takes_away).then_some(value), seen),
        };
        if policy == ConflictPolicy::LastWriteWins && adds.is_some() && rng.random_bool(0.3) {
            options.ttl = Some(Duration::from_millis(rng.random_range(1..8000)));
        }
        let operation = match change {
            Some(change) => Operation::Change { change, token },
            None => Operation::Write {
                value: adds.map(new_value),
                token,
                condition: None,
            },
        };
        let writes = self.writes.entry((key.0.0, key.1)).or_default();
        let pending = Pending::Write {
            key,
            index: writes.len(),
            is_to_standby: self.standbys.contains(&cluster),
        };
        let is_sent = self
            .send(
                clusters,
                (cluster, rng.random_range(0..12)),
                request(key, operation, options),
                pending,
            )
            .is_some();
        let write = Write {
            cluster,
            adds,
            removes,
            is_strict,
            fate: if is_sent { Fate::Unknown } else { Fate::Refused },
        };
        self.writes.entry((key.0.0, key.1)).or_default().push(write);
    }
}

pub(super) fn new_value(number: u64) -> NewValue {
    NewValue {
        value: number.to_string().into(),
        content_type: None,
        meta: Vec::new(),
    }
}

/// Gives a key of such a bucket a value.
pub(super) fn any_write(policy: ConflictPolicy) -> Operation {
    let change = match policy {
        ConflictPolicy::Counter => Change::Increment(NonZeroI64::new(1).expect("it is not 0")),
        ConflictPolicy::Set => Change::Add(Element::parse("0".into()).expect("it is short")),
        ConflictPolicy::Map => Change::Set {
            field: Field::parse("f0".to_owned()).expect("it is short"),
            value: "0".into(),
            content_type: None,
        },
        ConflictPolicy::Siblings | ConflictPolicy::LastWriteWins => {
            return Operation::Write {
                value: Some(new_value(0)),
                token: None,
                condition: None,
            };
        }
    };
    Operation::Change { change, token: None }
}

pub(super) fn strict() -> Options {
    Options {
        mode: Some(Mode::Strict),
        ..Options::default()
    }
}

pub(super) fn request(((bucket, _), key): (Bucket, u32), operation: Operation, options: Options) -> Request {
    Request::Key(KeyRequest {
        bucket: named(bucket),
        key: self::key(key),
        operation,
        options,
        seen: None,
        idempotency: None,
    })
}

pub(super) fn key(number: u32) -> Key {
    Key::parse(format!("k{number}").into_bytes()).expect("the key is short")
}

/// The values of a key, the elements of a set, the values of a map's fields, or the value of a counter.
pub(super) fn numbers(policy: ConflictPolicy, found: &Found) -> Vec<u64> {
    numbers_in(policy, &found.versions)
}

pub(super) fn numbers_in(policy: ConflictPolicy, shown: &[Version]) -> Vec<u64> {
    let texts = shown.iter().map(|version| String::from_utf8_lossy(&version.value));
    let words: Vec<String> = texts
        .flat_map(|text| text.split('"').map(str::to_owned).collect::<Vec<_>>())
        .collect();
    let mut numbers: Vec<u64> = words.iter().filter_map(|word| word.parse().ok()).collect();
    if policy == ConflictPolicy::Counter && numbers.is_empty() {
        numbers.push(0);
    }
    numbers
}
