//! Generates random messages of every kind. They are small, so that the tests are fast.

use std::time::Duration;

use annulus_causality::{
    Abridged, Actor, CausalContext, Change, Count, Dot, Element, Field, Instant, Object, Timestamp, Version,
};
use annulus_coordinator::{
    Answer, BucketConfig, Condition, Durability, Failure, Found, KeyRequest, Level, Mode, NewValue, Operation, Options,
    Outcome, Reply, Seen, Spread, Written,
};
use annulus_membership::Witnessed;
use annulus_protocol::{
    BucketRecord, Caught, CaughtObject, CaughtPart, ClockRange, ClosingStep, Delta, DeltaKind, HintOffer, Inquiry,
    Message, PartitionClock, PartitionDots, PeerForward, PeerList, PeerRelay, PeerWrite, Promise, Refusal, RequestId,
    StreamWant, Testimony, Want, WireKey, WriteIdentity,
};
use annulus_ring::{Bucket, Key, MAX_PARTITIONS, NodeId, PartitionId, Placement};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use crate::links::provenance;

/// Numbers whose varints have every possible length.
pub(crate) fn number() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0..64u32).prop_map(|(bits, shift)| bits >> shift)
}

pub(crate) fn bytes(length: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..=length).prop_map(Bytes::from)
}

pub(crate) fn text() -> impl Strategy<Value = String> {
    "\\PC{0,12}"
}

pub(crate) fn node() -> impl Strategy<Value = NodeId> {
    any::<u64>().prop_map(NodeId)
}

pub(crate) fn instant() -> impl Strategy<Value = Instant> {
    number().prop_map(Instant::from_nanos)
}

pub(crate) fn duration() -> impl Strategy<Value = Duration> {
    (number(), 0..1_000_000_000u32).prop_map(|(seconds, nanos)| Duration::new(seconds, nanos))
}

pub(crate) fn bucket() -> impl Strategy<Value = Bucket> {
    "[a-zA-Z0-9._-]{1,64}".prop_map(|name| Bucket::parse(&name).unwrap())
}

pub(crate) fn key() -> impl Strategy<Value = Key> {
    vec(any::<u8>(), 1..40).prop_map(|bytes| Key::parse(bytes).unwrap())
}

fn actor() -> impl Strategy<Value = Actor> {
    (0..3u64, number()).prop_map(|(node, incarnation)| Actor { node, incarnation })
}

fn dot() -> impl Strategy<Value = Dot> {
    (actor(), number()).prop_map(|(actor, counter)| Dot::new(actor, counter.max(1)))
}

pub(crate) fn context() -> impl Strategy<Value = CausalContext> {
    let range = (actor(), 1..100u64, 0..20u64);
    let below = option::of(actor());
    (vec(range, 0..6), option::of(actor()), below).prop_map(|(ranges, closed, below)| {
        let mut context = CausalContext::new();
        for (actor, first, more) in ranges {
            context.insert_range(actor, first..=first + more);
        }
        if let Some(actor) = closed {
            context.close(actor);
        }
        if let Some(Actor { node, incarnation }) = below {
            context.close_below(node, incarnation);
        }
        context
    })
}

fn meta() -> impl Strategy<Value = Vec<(String, String)>> {
    vec(("[a-z-]{1,8}", text()), 0..3)
}

pub(crate) fn timestamp() -> impl Strategy<Value = Timestamp> {
    (number(), any::<u16>()).prop_map(|(millis, logical)| Timestamp { millis, logical })
}

pub(crate) fn version() -> impl Strategy<Value = Version> {
    (bytes(64), option::of(text()), meta(), timestamp(), option::of(number())).prop_map(
        |(value, content_type, meta, modified, expires)| Version::new(value, content_type, meta, modified, expires),
    )
}

pub(crate) fn object() -> impl Strategy<Value = Object> {
    (vec((dot(), version()), 0..4), context()).prop_map(|(versions, context)| Object::new(versions, context))
}

pub(crate) fn wire_key() -> impl Strategy<Value = WireKey> {
    (placement(), any::<u8>(), bucket(), key()).prop_map(|(placement, divisions, bucket, key)| WireKey {
        placement,
        divisions,
        bucket,
        key,
    })
}

fn witnessed() -> impl Strategy<Value = Witnessed> {
    (number(), number()).prop_map(|(incarnation, batch)| Witnessed { incarnation, batch })
}

pub(crate) fn placement() -> impl Strategy<Value = Placement> {
    (1..=127u8).prop_filter_map("a placement has this number", Placement::numbered)
}

pub(crate) fn partition() -> impl Strategy<Value = PartitionId> {
    (placement(), 1..2 * MAX_PARTITIONS).prop_filter_map("a partition has this number", |(placement, number)| {
        PartitionId::numbered(placement, number)
    })
}

fn clock_range() -> impl Strategy<Value = ClockRange> {
    (partition(), any::<u32>(), any::<u64>()).prop_map(|(first, count, hash)| ClockRange { first, count, hash })
}

fn partition_clock() -> impl Strategy<Value = PartitionClock> {
    (partition(), context(), any::<u64>()).prop_map(|(partition, clock, contents)| PartitionClock {
        partition,
        clock,
        contents,
    })
}

fn want() -> impl Strategy<Value = Want> {
    let stream =
        (option::of(bytes(12)), any::<[u64; 16]>()).prop_map(|(from, fingerprints)| StreamWant { from, fingerprints });
    (partition(), context(), option::of(stream)).prop_map(|(partition, clock, stream)| Want {
        partition,
        clock,
        stream,
    })
}

fn caught_objects() -> impl Strategy<Value = Vec<CaughtObject>> {
    let object = (wire_key(), context(), object()).prop_map(|(at, dots, object)| CaughtObject {
        bucket: at.bucket,
        key: at.key,
        dots,
        object,
    });
    vec(object, 0..3)
}

fn caught() -> impl Strategy<Value = Caught> {
    let part = prop_oneof![
        Just(CaughtPart::Refused),
        Just(CaughtPart::LogShort),
        (context(), caught_objects(), any::<bool>()).prop_map(|(clock, objects, more)| CaughtPart::Objects {
            clock,
            objects,
            more
        }),
        (context(), bytes(12), option::of(bytes(12)), caught_objects()).prop_map(|(clock, from, until, objects)| {
            CaughtPart::Streamed {
                clock,
                from,
                until,
                objects,
            }
        }),
    ];
    (partition(), part, any::<bool>()).prop_map(|(partition, part, is_recovering)| Caught {
        partition,
        part,
        is_recovering,
    })
}

fn delta() -> impl Strategy<Value = Delta> {
    let kind = prop_oneof![Just(DeltaKind::Write), Just(DeltaKind::Merge), Just(DeltaKind::Expiry)];
    (wire_key(), context(), object(), kind).prop_map(|(at, dots, object, kind)| Delta { at, dots, object, kind })
}

fn hint_offer() -> impl Strategy<Value = HintOffer> {
    (number(), wire_key(), context(), context(), context()).prop_map(|(sequence, at, dots, live, context)| HintOffer {
        sequence,
        at,
        dots,
        live,
        context,
    })
}

fn level() -> impl Strategy<Value = Level> {
    prop_oneof![
        any::<u8>().prop_map(Level::Count),
        select(&Level::NAMED[..]).prop_map(|(_, level)| level),
    ]
}

fn mode() -> impl Strategy<Value = Mode> {
    prop_oneof![Just(Mode::Sloppy), Just(Mode::Strict)]
}

fn durability() -> impl Strategy<Value = Durability> {
    prop_oneof![Just(Durability::Disk), Just(Durability::Memory)]
}

fn policy() -> impl Strategy<Value = annulus_causality::ConflictPolicy> {
    use annulus_causality::ConflictPolicy::{Counter, LastWriteWins, Map, Set, Siblings};
    prop_oneof![Just(Siblings), Just(LastWriteWins), Just(Counter), Just(Set), Just(Map)]
}

fn config() -> impl Strategy<Value = BucketConfig> {
    (
        placement(),
        level(),
        level(),
        mode(),
        durability(),
        policy(),
        option::of(duration()),
        any::<u16>(),
    )
        .prop_map(
            |(placement, r, w, mode, durability, conflicts, ttl, max_siblings)| BucketConfig {
                placement,
                r,
                w,
                mode,
                durability,
                conflicts,
                ttl,
                max_siblings,
            },
        )
}

pub(crate) fn record() -> impl Strategy<Value = BucketRecord> {
    (bucket(), number(), node(), option::of(config())).prop_map(|(bucket, version, by, config)| BucketRecord {
        bucket,
        version,
        by,
        config,
        eras: Vec::new(),
        placed: 0,
        authored: None,
        lacks_keys: false,
    })
}

fn change() -> impl Strategy<Value = Change> {
    let element = || vec(any::<u8>(), 1..20).prop_map(|bytes| Element::parse(bytes.into()).unwrap());
    let field = || "\\PC{1,12}".prop_map(|name| Field::parse(name).unwrap());
    let contents = prop_oneof![
        (vec(any::<(Option<u64>, i128)>(), 0..3), provenance())
            .prop_map(|(parts, provenance)| annulus_causality::Contents::Counter(parts, provenance)),
        vec(element(), 0..3).prop_map(annulus_causality::Contents::Set),
        vec((field(), bytes(16)), 0..3).prop_map(annulus_causality::Contents::Map),
    ];

    prop_oneof![
        any::<std::num::NonZeroI64>().prop_map(Change::Increment),
        element().prop_map(Change::Add),
        element().prop_map(Change::Remove),
        (field(), bytes(64), option::of(text())).prop_map(|(field, value, content_type)| Change::Set {
            field,
            value,
            content_type
        }),
        field().prop_map(Change::Unset),
        (any::<i128>(), provenance()).prop_map(|(to, provenance)| Change::Reset(to, provenance)),
        (any::<Option<u128>>(), contents).prop_map(|(etag, contents)| {
            Change::Replace(Box::new(annulus_causality::Replacement { etag, contents }))
        }),
    ]
}

pub(crate) fn new_value() -> impl Strategy<Value = NewValue> {
    (bytes(64), option::of(text()), meta()).prop_map(|(value, content_type, meta)| NewValue {
        value,
        content_type,
        meta,
    })
}

pub(crate) fn condition() -> impl Strategy<Value = Condition> {
    prop_oneof![
        vec(any::<u128>(), 0..3).prop_map(Condition::Match),
        Just(Condition::Exists),
        Just(Condition::Absent),
        any::<u128>().prop_map(Condition::Touched),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    let write = (option::of(new_value()), option::of(text()), option::of(condition()));
    prop_oneof![
        Just(Operation::Get),
        write.prop_map(|(value, token, condition)| Operation::Write {
            value,
            token,
            condition
        }),
        (change(), option::of(text())).prop_map(|(change, token)| Operation::Change { change, token }),
    ]
}

pub(crate) fn options() -> impl Strategy<Value = Options> {
    (
        option::of(level()),
        option::of(level()),
        option::of(mode()),
        option::of(durability()),
        option::of(duration()),
        (option::of(duration()), option::of(any::<u64>()), any::<bool>()),
    )
        .prop_map(|(r, w, mode, durability, timeout, (ttl, expires, is_stale))| Options {
            r,
            w,
            mode,
            durability,
            timeout,
            ttl,
            expires,
            is_stale,
        })
}

fn spread() -> impl Strategy<Value = Spread> {
    prop_oneof![
        Just(Spread::Nowhere),
        Just(Spread::Somewhere),
        Just(Spread::Majority),
        Just(Spread::Everywhere)
    ]
}

fn key_request() -> impl Strategy<Value = KeyRequest> {
    let seen = (placement(), context(), option::of(spread())).prop_map(|(placement, dots, forgotten)| Seen {
        placement,
        dots,
        forgotten,
    });
    let more = (option::of(seen), option::of(crate::groups::idempotency()));
    (bucket(), key(), operation(), options(), more).prop_map(
        |(bucket, key, operation, options, (seen, idempotency))| KeyRequest {
            bucket,
            key,
            operation,
            options,
            seen: seen.map(Box::new),
            idempotency: idempotency.map(Box::new),
        },
    )
}

pub(crate) fn failure() -> impl Strategy<Value = Failure> {
    let parameter = prop_oneof![Just("r"), Just("timeout"), Just("If-Match"), Just("parameter")];
    let outcome = || prop_oneof![Just(Outcome::None), Just(Outcome::Unknown)];
    let count = any::<u8>;
    prop_oneof![
        (parameter, text()).prop_map(|(parameter, detail)| Failure::Invalid { parameter, detail }),
        text().prop_map(|detail| Failure::InvalidContext { detail }),
        text().prop_map(|bucket| Failure::NoSuchBucket { bucket }),
        text().prop_map(|name| Failure::NoSuchConsumer { name }),
        text().prop_map(|name| Failure::NoSuchAccount { name }),
        text().prop_map(|needed| Failure::Forbidden { needed }),
        text().prop_map(|detail| Failure::Unauthenticated { detail }),
        (text(), text()).prop_map(|(bucket, detail)| Failure::BucketHoldsKeys { bucket, detail }),
        (any::<usize>(), any::<u16>()).prop_map(|(siblings, limit)| Failure::TooManySiblings { siblings, limit }),
        (text(), text()).prop_map(|(bucket, detail)| Failure::WrongOperation { bucket, detail }),
        text().prop_map(|detail| Failure::LimitReached { detail }),
        text().prop_map(|id| Failure::NoSuchRingChange { id }),
        text().prop_map(|detail| Failure::RingConflict { detail }),
        (option::of(any::<u128>()), option::of(text()))
            .prop_map(|(etag, region)| Failure::ConditionFailed { etag, region }),
        (count(), count(), count(), outcome()).prop_map(|(required, answered, n, outcome)| {
            Failure::QuorumUnreachable {
                required,
                answered,
                n,
                outcome,
            }
        }),
        (count(), count(), outcome()).prop_map(|(required, answered, outcome)| Failure::TimedOut {
            required,
            answered,
            outcome
        }),
        text().prop_map(|reason| Failure::NotReady { reason }),
        timestamp().prop_map(|latest| Failure::StampBehind { latest }),
        ("[a-z]{0,9}", timestamp()).prop_map(|(token, latest)| Failure::Contended { token, latest }),
        text().prop_map(|detail| Failure::StorageUnavailable { detail }),
        text().prop_map(|detail| Failure::Overloaded { detail }),
        text().prop_map(|detail| Failure::Damaged { detail }),
        text().prop_map(|detail| Failure::InvalidSession { detail }),
        text().prop_map(|detail| Failure::InvalidFeedToken { detail }),
        text().prop_map(|detail| Failure::FeedTokenTooOld { detail }),
        text().prop_map(|detail| Failure::FeedUnavailable { detail }),
        (any::<usize>(), option::of(number())).prop_map(|(line, revision)| Failure::LineFailed { line, revision }),
        Just(Failure::IdempotencyKeyReused),
        text().prop_map(|bucket| Failure::StrongFollower { bucket }),
        text().prop_map(|bucket| Failure::KeysLeftOut { bucket }),
        (text(), outcome()).prop_map(|(detail, outcome)| Failure::NoLeader { detail, outcome }),
        (any::<u32>(), any::<u64>(), count(), count()).prop_map(|(partition, missing, answered, n)| {
            Failure::SessionBehind {
                partition,
                missing,
                answered,
                n,
            }
        }),
    ]
    .boxed()
}

pub(crate) fn count() -> impl Strategy<Value = Count> {
    (any::<i128>(), option::of(any::<u64>())).prop_map(|(value, expires)| Count { value, expires })
}

fn reply() -> impl Strategy<Value = Reply> {
    let counts = || (any::<u8>(), any::<u8>(), any::<u8>());
    let seen = || option::of(context());
    let found = (
        vec(version(), 0..3),
        any::<u128>(),
        text(),
        counts(),
        (seen(), spread(), option::of(text()), option::of(any::<u32>())),
    )
        .prop_map(
            |(versions, etag, token, (answered, n, unconfirmed), (seen, spread, region, behind))| Found {
                parts: versions.iter().skip(1).cloned().collect(),
                is_counter: versions.len() == 1,
                versions,
                etag,
                token,
                answered,
                unconfirmed,
                n,
                seen: seen.map(Box::new),
                spread,
                region,
                behind: behind.map(|millis| Duration::from_millis(millis.into())),
            },
        );
    let written = (
        text(),
        counts(),
        any::<u8>(),
        option::of(count()),
        (seen(), spread(), option::of(text()), option::of(number())),
    )
        .prop_map(
            |(token, (answered, n, fallbacks), unconfirmed, count, (seen, spread, region, revision))| Written {
                token,
                answered,
                n,
                fallbacks,
                unconfirmed,
                count,
                seen: seen.map(Box::new),
                spread,
                region,
                revision,
            },
        );
    prop_oneof![
        found.prop_map(|found| Ok(Answer::Found(found))),
        written.prop_map(|written| Ok(Answer::Written(written))),
        failure().prop_map(Err),
    ]
    .boxed()
}

pub(crate) fn result<T: Clone + std::fmt::Debug>(
    done: impl Strategy<Value = T>,
) -> impl Strategy<Value = Result<T, Refusal>> {
    let refusal = prop_oneof![
        Just(Refusal::Storage),
        Just(Refusal::Damaged),
        Just(Refusal::Overloaded),
        Just(Refusal::NotOwner),
        Just(Refusal::Expired),
        Just(Refusal::HandedOver),
        Just(Refusal::OldEpoch),
        Just(Refusal::TooOld),
        Just(Refusal::LacksVersions),
    ];
    prop_oneof![done.prop_map(Ok), refusal.prop_map(Err)]
}

fn peer_write() -> impl Strategy<Value = PeerWrite> {
    let promise = prop_oneof![
        Just(Promise::IsSeen),
        Just(Promise::ReplacesEarlier),
        vec(dot(), 0..3).prop_map(Promise::OnlyWinner),
        vec(dot(), 0..3).prop_map(Promise::Touches),
    ];
    let inquiry = (crate::reads::asks(), promise).prop_map(|(read, promise)| Inquiry { read, promise });
    let stored = (delta(), option::of(object()), option::of(inquiry));
    (number(), instant(), number(), durability(), option::of(node()), stored).prop_map(
        |(request, deadline, epoch, durability, hint_for, (delta, whole, inquiry))| PeerWrite {
            inquiry,
            request,
            deadline,
            epoch,
            durability,
            hint_for,
            delta: delta.into(),
            abridged: whole.map(|whole| Abridged::of(&whole).into()),
        },
    )
}

fn testimony() -> impl Strategy<Value = Testimony> {
    (any::<bool>(), option::of(object().prop_map(Box::new)))
        .prop_map(|(is_witness, missed)| Testimony { is_witness, missed })
}

fn data() -> impl Strategy<Value = Message> {
    prop_oneof![
        peer_write().prop_map(Message::Write),
        (vec(node(), 0..4), peer_write()).prop_map(|(on, write)| Message::Relay(PeerRelay { on, write })),
        (node(), peer_write()).prop_map(|(coordinator, write)| Message::Relayed { coordinator, write }),
        instant().prop_map(|sent| Message::Echo { sent }),
        instant().prop_map(|sent| Message::Echoed { sent }),
        vec(partition(), 0..3).prop_map(Message::ClocksWanted),
        (number(), result(testimony())).prop_map(|(request, result)| Message::WriteDone { request, result }),
        crate::reads::message(),
        vec(hint_offer(), 0..3).prop_map(|offers| Message::HintsWait { offers }),
        vec(number(), 0..5).prop_map(|sequences| Message::HintsWanted { sequences }),
        (number(), delta(), any::<bool>()).prop_map(|(sequence, delta, is_outdated)| Message::Hint {
            sequence,
            delta: delta.into(),
            is_outdated
        }),
        number().prop_map(|sequence| Message::HintTaken { sequence }),
        (witnessed(), number(), number(), vec(clock_range(), 0..3)).prop_map(|(durable, synced, epoch, ranges)| {
            Message::ClockHashes {
                durable,
                synced,
                epoch,
                ranges,
            }
        }),
        crate::changes::message(),
        (any::<bool>(), vec(partition_clock(), 0..3)).prop_map(|(answer, clocks)| Message::Clocks { answer, clocks }),
        (number(), vec(want(), 0..3)).prop_map(|(request, wants)| Message::CatchUp { request, wants }),
        (number(), vec(caught(), 0..3)).prop_map(|(request, caught)| Message::CaughtUp { request, caught }),
        (number(), number(), closing_step()).prop_map(|(below, ballot, step)| Message::Closing { below, ballot, step }),
    ]
    .boxed()
}

fn identity() -> impl Strategy<Value = WriteIdentity> {
    (
        (placement(), any::<u8>()),
        dot(),
        timestamp(),
        option::of(number()),
        context(),
    )
        .prop_map(
            |((placement, divisions), dot, modified, expires, unused)| WriteIdentity {
                placement,
                divisions,
                dot,
                modified,
                expires,
                unused,
            },
        )
}

fn requests() -> impl Strategy<Value = Message> {
    let id = (node(), number(), number()).prop_map(|(origin, incarnation, number)| RequestId {
        origin,
        incarnation,
        number,
    });
    prop_oneof![
        (
            (id, any::<u32>()),
            [instant(), instant()],
            option::of(identity().prop_map(Box::new)),
            key_request()
        )
            .prop_map(
                |((id, attempt), [start_by, deadline], identity, request)| Message::Forward(Box::new(PeerForward {
                    id,
                    attempt,
                    start_by,
                    deadline,
                    identity,
                    request,
                    declared: u64::from(attempt),
                    is_explained: attempt % 2 == 0,
                }))
            ),
        (number(), any::<u32>(), option::of(reply())).prop_map(|(number, attempt, reply)| Message::Forwarded {
            number,
            attempt,
            reply,
            timeline: (attempt % 2 == 0).then(|| crate::inspect::timeline(attempt, "done")),
        }),
        (
            number(),
            instant(),
            number(),
            bucket(),
            bytes(8),
            bytes(8),
            any::<u32>(),
            any::<bool>()
        )
            .prop_map(
                |(request, deadline, epoch, bucket, prefix, start, limit, is_strict)| Message::List(PeerList {
                    placement: annulus_ring::Placement::anywhere(2),
                    seal: is_strict.then_some(epoch),
                    request,
                    deadline,
                    epoch,
                    bucket,
                    prefix,
                    start,
                    limit,
                    is_strict,
                    with_hidden: limit % 2 == 0
                })
            ),
        (number(), result((vec(key(), 0..4), option::of(bytes(8))))).prop_map(|(request, result)| Message::Listed {
            request,
            result,
            behind: None
        }),
        (number(), option::of(bucket())).prop_map(|(request, after)| Message::ListBuckets { request, after }),
        (number(), vec(bucket(), 0..4), any::<bool>(), any::<bool>()).prop_map(
            |(request, buckets, has_more, is_complete)| Message::BucketsListed {
                catalog: request,
                request,
                buckets,
                has_more,
                is_complete
            }
        ),
    ]
    .boxed()
}

fn closing_step() -> impl Strategy<Value = ClosingStep> {
    let dots = || (partition(), any::<u64>()).prop_map(|(partition, hash)| PartitionDots { partition, hash });
    prop_oneof![
        Just(ClosingStep::Freeze),
        Just(ClosingStep::Free),
        number().prop_map(|epoch| ClosingStep::Count { epoch }),
        (vec(dots(), 0..3), any::<bool>()).prop_map(|(dots, more)| ClosingStep::Counted { dots, more }),
        vec(partition(), 0..3).prop_map(|partitions| ClosingStep::Close { partitions }),
    ]
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
    prop_oneof![data(), requests(), crate::members::message(), crate::groups::message()]
}
