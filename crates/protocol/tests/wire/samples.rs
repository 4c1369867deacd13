//! One sample of each message for the golden files, with all optional fields set.

use std::time::Duration;

use annulus_causality::{Abridged, Actor, CausalContext, ConflictPolicy, Dot, Instant, Object, Timestamp, Version};
use annulus_consensus::log::{Envelope, Step};
use annulus_coordinator::{
    Answer, BucketConfig, Condition, Durability, Found, KeyEvent, KeyRequest, KeyState, Level, Mode, NewValue, Omit,
    Operation, Options, Seen, Spread,
};
use annulus_membership::{
    Addressee, Advertised, ClusterId, Formation, Gossip, Hello, MemberRecord, Pace, Secret, WallClock, Witnessed,
};
use annulus_membership::{Edition, Role};
use annulus_protocol::Wire;
use annulus_protocol::{
    Asks, BucketRecord, Caught, CaughtObject, CaughtPart, ClockRange, ClosingStep, Delta, DeltaKind, HintOffer,
    Inquiry, Known, Message, PartitionClock, PartitionDots, PeerForward, PeerList, PeerRead, PeerRelay, PeerWrite,
    Promise, Refusal, RegionLag, RegionReport, RequestId, StreamWant, Want, WireKey, WriteIdentity,
};
use annulus_ring::{Bucket, Capacity, Key, Member, NodeId, NodeName, PartitionId, Partitions, Placement};
use bytes::Bytes;

pub(crate) const DEADLINE: Instant = Instant::from_nanos(1_750_000_000);

pub(crate) fn bucket() -> Bucket {
    Bucket::parse("photos").unwrap()
}

pub(crate) fn key() -> Key {
    Key::parse("2026/cat.jpg").unwrap()
}

fn at() -> WireKey {
    WireKey {
        placement: Placement::anywhere(3),
        divisions: 10,
        bucket: bucket(),
        key: key(),
    }
}

pub(crate) fn meta() -> Vec<(String, String)> {
    vec![("camera".to_owned(), "X100".to_owned())]
}

pub(crate) fn version() -> Version {
    let modified = Timestamp {
        millis: 1_790_000_000_000,
        logical: 2,
    };
    let expires = Some(1_790_000_060_000);
    Version::new(
        Bytes::from_static(b"a cat"),
        Some("image/jpeg".to_owned()),
        meta(),
        modified,
        expires,
    )
}

pub(crate) fn object() -> Object {
    let actor = Actor {
        node: 7,
        incarnation: 300,
    };
    let mut context = CausalContext::new();
    context.insert_range(actor, 1..=4);
    context.insert(Dot::new(actor, 9));
    context.close_below(8, 1 << 20);
    Object::new(vec![(Dot::new(actor, 9), version())], context)
}

fn delta() -> Delta {
    let dots = object().dots().collect();
    Delta {
        at: at(),
        dots,
        object: object(),
        kind: DeltaKind::Write,
    }
}

pub(crate) fn record() -> BucketRecord {
    let config = BucketConfig {
        placement: Placement::anywhere(3),
        r: Level::Quorum,
        w: Level::Count(2),
        mode: Mode::Sloppy,
        durability: Durability::Disk,
        conflicts: ConflictPolicy::LastWriteWins,
        ttl: Some(Duration::from_millis(86_400_500)),
        max_siblings: 64,
    };
    BucketRecord {
        bucket: bucket(),
        version: 1_790_000_000_000 << 16,
        by: NodeId(7),
        config: Some(config),
        placed: 7,
        authored: Some(6),
        lacks_keys: true,
        eras: vec![annulus_causality::Era {
            policy: ConflictPolicy::Siblings,
            until_ms: 9,
        }],
    }
}

fn member_record() -> MemberRecord {
    MemberRecord {
        member: Member {
            name: NodeName::parse("n1").unwrap(),
            region: "eu".to_owned(),
            zone: "a".to_owned(),
            machine: None,
            capacity: Capacity::default(),
        },
        http: "127.0.0.1:8101".to_owned(),
        peer: "127.0.0.1:7101".to_owned(),
        version: "0.1.0".to_owned(),
        incarnation: 1 << 20,
    }
}

fn gossip() -> Gossip {
    Gossip {
        clock: DEADLINE,
        incarnation: 1 << 20,
        cluster: Some(ClusterId(*b"sixteen bytes id")),
        hears_you: true,
        pace: Pace::Regular,
        advertised: Advertised {
            epoch: 2,
            edition: EDITION,
            unfinished: 12,
            replica: 0x3344,
            role: Role::Leader(3),
            directory: Default::default(),
        },
        members_fingerprint: 0x5566,
        members: Some(vec![member_record()]),
        formation: Some(Formation::Welcome {
            key: Secret::new([0xab; 32]),
        }),
    }
}

fn forward() -> Message {
    let value = NewValue {
        value: Bytes::from_static(b"a cat"),
        content_type: Some("image/jpeg".to_owned()),
        meta: meta(),
    };
    let operation = Operation::Write {
        value: Some(value),
        token: Some("a-token".to_owned()),
        condition: Some(Condition::Match(vec![0x0102_0304])),
    };
    let options = Options {
        r: None,
        w: Some(Level::All),
        mode: Some(Mode::Strict),
        durability: Some(Durability::Memory),
        timeout: Some(Duration::from_millis(750)),
        ttl: Some(Duration::from_secs(90)),
        expires: Some(1_790_000_090_000),
        is_stale: true,
    };
    let actor = Actor {
        node: 7,
        incarnation: 1 << 20,
    };
    let identity = Some(Box::new(WriteIdentity {
        placement: Placement::anywhere(3),
        divisions: 10,
        dot: Dot::new(actor, 21),
        modified: Timestamp {
            millis: 1_790_000_000_000,
            logical: 2,
        },
        expires: Some(1_790_000_060_000),
        unused: [Dot::new(actor, 20)].into_iter().collect(),
    }));
    Message::Forward(Box::new(PeerForward {
        id: RequestId {
            origin: NodeId(7),
            incarnation: 1 << 20,
            number: 77,
        },
        attempt: 2,
        start_by: Instant::from_nanos(1_000_000_000),
        deadline: DEADLINE,
        identity,
        request: KeyRequest {
            bucket: bucket(),
            key: key(),
            operation,
            options,
            seen: Some(Box::new(Seen {
                placement: Placement::anywhere(3),
                dots: [Dot::new(actor, 19)].into_iter().collect(),
                forgotten: Some(Spread::Majority),
            })),
            idempotency: Some(Box::new(crate::groups::IDEMPOTENCY)),
        },
        declared: (1_790_000_000_000 << 16) | 1,
        is_explained: true,
    }))
}

fn forwarded() -> Message {
    let found = Found {
        versions: vec![version()],
        parts: vec![version()],
        is_counter: true,
        etag: 0x0102_0304,
        token: "a-token".to_owned(),
        answered: 2,
        unconfirmed: 1,
        n: 3,
        seen: Some(Box::new(object().context().clone())),
        spread: Spread::Everywhere,
        region: Some("eu".to_owned()),
        behind: Some(Duration::from_secs(7)),
    };
    Message::Forwarded {
        number: 77,
        attempt: 2,
        reply: Some(Ok(Answer::Found(found))),
        timeline: Some(crate::inspect::timeline(900, "done")),
    }
}

fn list() -> Message {
    Message::List(PeerList {
        placement: Placement::anywhere(3),
        seal: Some(9),
        request: 5,
        deadline: DEADLINE,
        epoch: 9,
        bucket: bucket(),
        prefix: Bytes::from_static(b"2026/"),
        start: Bytes::from_static(b"2026/b"),
        limit: 100,
        is_strict: true,
        with_hidden: true,
    })
}

/// One sample of each message, in the order of their tags.
pub(crate) fn messages() -> Vec<Message> {
    let mut messages = vec![
        Message::Gossip {
            wall_millis: 1_800_000_000_000,
            gossip: Box::new(gossip()),
            silent: vec![NodeId(7)],
            consumers_fingerprint: 0x3344,
            is_epoch_confirmed: true,
            is_full: true,
            revocations_fingerprint: 0x5566,
            losses: crate::links::LOSSES,
            has_hints: true,
            vouching: annulus_protocol::Vouching {
                is_safe: true,
                vouched: Some(7),
            },
            regions: Some(Box::new(RegionReport {
                is_recovering: true,
                unheard: vec![NodeId(8)],
                behind: vec![RegionLag {
                    region: "us".to_owned(),
                    age_millis: 1500,
                    bytes: 70_000,
                }],
            })),
        },
        Message::Declared { request: 4 },
        Message::Write(peer_write(Some(NodeId(8)))),
        Message::WriteDone {
            request: 300,
            result: Err(Refusal::Overloaded),
        },
        Message::Read(PeerRead {
            request: 301,
            deadline: DEADLINE,
            epoch: 9,
            at: at(),
            omit: Omit::Object {
                digest: object().digest(),
            },
            asks: Asks::Object { r: 2 },
        }),
        Message::ReadDone {
            request: 301,
            result: Ok(Known::Object(object())),
        },
        forward(),
        forwarded(),
        list(),
        Message::Listed {
            request: 5,
            result: Ok((vec![key()], Some(Bytes::from_static(b"2026/d")))),
            behind: Some(std::time::Duration::from_secs(12)),
        },
        Message::HintsWait {
            offers: vec![HintOffer {
                sequence: 12,
                at: at(),
                dots: object().dots().collect(),
                live: object().dots().collect(),
                context: object().context().clone(),
            }],
        },
        Message::HintsWanted {
            sequences: vec![12, 70_000],
        },
        Message::Hint {
            sequence: 12,
            delta: delta().into(),
            is_outdated: true,
        },
        Message::HintTaken { sequence: 12 },
        Message::ClockHashes {
            durable: Witnessed {
                incarnation: 300,
                batch: 70_000,
            },
            synced: 70_003,
            epoch: 9,
            ranges: vec![ClockRange {
                first: PARTITION,
                count: 16,
                hash: 0x1234_5678_9abc_def0,
            }],
        },
        Message::Clocks {
            answer: true,
            clocks: vec![PartitionClock {
                partition: PARTITION,
                clock: object().context().clone(),
                contents: 0x1234_5678_9abc_def0,
            }],
        },
        catch_up(),
        caught_up(),
        closing(),
    ];
    messages.extend(crate::changes::samples(DEADLINE, bucket(), event()));
    messages.extend([
        Message::ListBuckets {
            request: 5,
            after: Some(bucket()),
        },
        Message::BucketsListed {
            request: 5,
            catalog: 77,
            buckets: vec![bucket()],
            has_more: true,
            is_complete: false,
        },
        Message::Relay(PeerRelay {
            on: vec![NodeId(8), NodeId(9)],
            write: peer_write(None),
        }),
        Message::Relayed {
            coordinator: NodeId(7),
            write: peer_write(None),
        },
        Message::Echo { sent: DEADLINE },
        Message::Echoed { sent: DEADLINE },
        Message::ClocksWanted(vec![PARTITION]),
    ]);
    messages.extend(crate::inspect::samples());
    messages.extend(crate::links::samples());
    messages.extend(crate::groups::samples());
    let placement = Placement::anywhere(3);
    messages.push(Message::Probe {
        request: 6,
        epoch: 9,
        placement,
        hash: 1 << 60,
    });
    let clock = (
        annulus_ring::Partitions::default().id(placement, 7),
        object().context().clone(),
    );
    messages.push(Message::Probed {
        request: 6,
        clocks: Some(vec![clock]),
    });
    messages.extend(crate::links::cluster_samples());
    // Commands and metadata consist of these records.
    let mut records = Vec::new();
    record().put(&mut records);
    crate::access::sample().put(&mut records);
    crate::links::record().put(&mut records);
    let (from, to, term, step) = (1, 2, 3, Step::Appended(300));
    messages.extend([
        Message::Metadata(Bytes::from_static(ENCODED_RING)),
        Message::Propose(records.into()),
        Message::Recover(Bytes::from_static(b"command")),
        Message::Decided {
            after: EDITION,
            index: 302,
            command: Bytes::from_static(b"command"),
        },
        Message::Log {
            generation: 7,
            envelope: Box::new(Envelope { from, to, term, step }),
        },
    ]);
    messages.extend(crate::access::samples());
    messages
}

const EDITION: Edition = Edition {
    generation: 7,
    index: 300,
    mark: 9,
};

fn peer_write(hint_for: Option<NodeId>) -> PeerWrite {
    PeerWrite {
        request: 300,
        deadline: DEADLINE,
        epoch: 9,
        durability: Durability::Disk,
        hint_for,
        delta: delta().into(),
        abridged: hint_for.is_none().then(|| Abridged::of(&delta().object).into()),
        inquiry: hint_for.is_none().then(|| Inquiry {
            read: Asks::Object { r: 2 },
            promise: Promise::OnlyWinner(delta().object.dots().collect()),
        }),
    }
}

fn event() -> KeyEvent {
    let versions = vec![version()];
    KeyEvent {
        key: key(),
        id: u128::MAX,
        token: "token".to_owned(),
        state: KeyState::Present { etag: 7, versions },
        revision: Some(crate::groups::REVISION),
    }
}

const PARTITION: PartitionId = match Partitions::new(1024) {
    Ok(partitions) => partitions.id(Placement::anywhere(3), 700),
    Err(_) => panic!(),
};

fn catch_up() -> Message {
    let want = |stream| Want {
        partition: PARTITION,
        clock: object().context().clone(),
        stream,
    };
    let stream = StreamWant {
        from: Some(Bytes::from_static(b"\x03position")),
        fingerprints: std::array::from_fn(|index| index as u64),
    };
    Message::CatchUp {
        request: 77,
        wants: vec![want(None), want(Some(stream))],
    }
}

fn closing() -> Message {
    let dots = PartitionDots {
        partition: PARTITION,
        hash: u64::MAX,
    };
    let step = ClosingStep::Counted {
        dots: vec![dots],
        more: true,
    };
    Message::Closing {
        below: 300,
        ballot: 2,
        step,
    }
}

fn caught_up() -> Message {
    let objects = || {
        vec![CaughtObject {
            bucket: bucket(),
            key: key(),
            dots: delta().dots,
            object: object(),
        }]
    };
    let clock = || object().context().clone();
    let parts = [
        CaughtPart::Refused,
        CaughtPart::LogShort,
        CaughtPart::Objects {
            clock: clock(),
            objects: objects(),
            more: true,
        },
        CaughtPart::Streamed {
            clock: clock(),
            from: Bytes::from_static(b"\x03a"),
            until: Some(Bytes::from_static(b"\x03b")),
            objects: objects(),
        },
    ];
    let caught = parts.into_iter().map(|part| Caught {
        partition: PARTITION,
        part,
        is_recovering: true,
    });
    Message::CaughtUp {
        request: 77,
        caught: caught.collect(),
    }
}

pub(crate) fn hello() -> Hello {
    Hello {
        cluster: Some(ClusterId(*b"sixteen bytes id")),
        record: member_record(),
        seen: Some(1 << 20),
        witnessed: Some(Witnessed {
            incarnation: 1 << 20,
            batch: 70_000,
        }),
        clock: DEADLINE,
        wall: WallClock {
            millis: 1_800_000_000_000,
            last_stamp: Timestamp {
                millis: 1_800_000_000_001,
                logical: 2,
            },
        },
        to: Some(Addressee {
            name: NodeName::parse("n2").unwrap(),
            is_in_ring: true,
        }),
        machine: None,
    }
}

/// The encoding of a ring of epoch 1 with one partition and one member.
pub(crate) const ENCODED_RING: &[u8] =
    b"\x03\x01\0\0\0\0\0\0\0\x01\x01\0\0\0\x01\0\0\0\x01\0\x02n1\x02eu\x01a\x64\0\0\0\0\0";
