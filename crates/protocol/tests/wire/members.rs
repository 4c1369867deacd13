//! Random handshakes, and random messages about the cluster and its buckets.

use annulus_membership::{
    Addressee, Advertised, Candidate, ClusterId, Digest, Directory, Formation, Gossip, Hello, MemberRecord, Pace,
    Secret, ShownVote, WallClock, Witnessed,
};
use annulus_membership::{Edition, Role};
use annulus_protocol::{Message, RegionLag, RegionReport};
use annulus_ring::{Capacity, Member, NodeName, Partitions};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use crate::strategies::{bytes, instant, node, number, record, text, timestamp};

pub(crate) fn hello() -> impl Strategy<Value = Hello> {
    (
        option::of(cluster_id()),
        member_record(),
        option::of(1..=u64::MAX),
        option::of((1..=u64::MAX, any::<u64>())),
        instant(),
        (any::<u64>(), timestamp()),
        option::of((member_record(), any::<bool>())),
    )
        .prop_map(
            |(cluster, record, seen, witnessed, clock, (millis, last_stamp), to)| Hello {
                cluster,
                record,
                seen,
                witnessed: witnessed.map(|(incarnation, batch)| Witnessed { incarnation, batch }),
                clock,
                wall: WallClock { millis, last_stamp },
                to: to.map(|(record, is_in_ring)| Addressee {
                    name: record.member.name,
                    is_in_ring,
                }),
                machine: None,
            },
        )
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
    prop_oneof![
        (
            number(),
            gossip(),
            vec(node(), 0..3),
            any::<u64>(),
            any::<bool>(),
            any::<bool>(),
            option::of(region_report().prop_map(Box::new)),
            any::<u64>(),
        )
            .prop_map(
                |(
                    wall_millis,
                    gossip,
                    silent,
                    consumers_fingerprint,
                    is_epoch_confirmed,
                    is_full,
                    regions,
                    access_fingerprint,
                )| {
                    Message::Gossip {
                        wall_millis,
                        gossip: Box::new(gossip),
                        silent,
                        consumers_fingerprint,
                        is_epoch_confirmed,
                        is_full,
                        regions,
                        revocations_fingerprint: access_fingerprint,
                        losses: crate::links::LOSSES,
                        has_hints: !is_full,
                        vouching: annulus_protocol::Vouching {
                            is_safe: is_full,
                            vouched: is_full.then_some(access_fingerprint),
                        },
                    }
                }
            ),
        prop_oneof![
            crate::access::message(),
            crate::inspect::message(),
            crate::links::message()
        ],
        bytes(64).prop_map(Message::Metadata),
        record().prop_map(|record| crate::messages::carrying(&record)),
        (number(), number(), bytes(64)).prop_map(|(generation, index, command)| Message::Decided {
            after: Edition {
                generation,
                index,
                mark: index as u16
            },
            index,
            command
        }),
        number().prop_map(|request| Message::Declared { request }),
    ]
    .boxed()
}

fn gossip() -> impl Strategy<Value = Gossip> {
    let advertised =
        (number(), any::<u64>(), any::<u64>(), number()).prop_map(|(epoch, generation, replica, unfinished)| {
            Advertised {
                edition: Edition {
                    generation,
                    index: epoch,
                    mark: replica as u16,
                },
                epoch,
                unfinished,
                directory: [Directory::Filled, Directory::Outdated, Directory::Empty][generation as usize % 3],
                replica,
                role: [Role::Learner, Role::Voter, Role::Leader(epoch / 2 + 1)][replica as usize % 3],
            }
        });
    let formation = prop_oneof![
        candidate().prop_map(Formation::Candidate),
        any::<[u8; 32]>().prop_map(|key| Formation::Welcome { key: Secret::new(key) }),
    ];
    (
        (instant(), number(), option::of(cluster_id()), any::<bool>()),
        (
            advertised,
            any::<u64>(),
            option::of(vec(member_record(), 0..3)),
            option::of(formation),
        ),
    )
        .prop_map(
            |((clock, incarnation, cluster, hears_you), (advertised, members_fingerprint, members, formation))| {
                Gossip {
                    clock,
                    incarnation,
                    cluster,
                    hears_you,
                    pace: Pace::Regular,
                    advertised,
                    members_fingerprint,
                    members,
                    formation,
                }
            },
        )
}

fn region_report() -> impl Strategy<Value = RegionReport> {
    let lag = (text(), number(), number()).prop_map(|(region, age_millis, bytes)| RegionLag {
        region,
        age_millis,
        bytes,
    });
    (any::<bool>(), vec(node(), 0..3), vec(lag, 0..3)).prop_map(|(is_recovering, unheard, behind)| RegionReport {
        is_recovering,
        unheard,
        behind,
    })
}

fn candidate() -> impl Strategy<Value = Candidate> {
    let digest = || any::<[u8; 32]>().prop_map(Digest);
    let name = "[a-z0-9]{1,8}".prop_map(|name| NodeName::parse(&name).unwrap());
    let vote = (digest(), vec(name, 0..3)).prop_map(|(digest, founders)| ShownVote { digest, founders });
    let partitions = (0..10u32).prop_map(|power| Partitions::new(1 << power).unwrap());
    let secret = any::<[u8; 32]>().prop_map(Secret::new);
    (
        any::<u32>(),
        any::<u8>(),
        partitions,
        secret,
        option::of(digest()),
        option::of(vote),
    )
        .prop_map(|(expect, replicas, partitions, secret, proposal, vote)| Candidate {
            expect,
            invites: expect % 2 == 1,
            replicas,
            partitions,
            secret,
            proposal,
            vote,
        })
}

fn cluster_id() -> impl Strategy<Value = ClusterId> {
    any::<[u8; 16]>().prop_map(ClusterId)
}

fn member_record() -> impl Strategy<Value = MemberRecord> {
    let name = "[a-z0-9]{1,64}".prop_map(|name| NodeName::parse(&name).unwrap());
    let capacity = (1..=100_000u32).prop_map(|hundredths| Capacity::parse(f64::from(hundredths) / 100.0).unwrap());
    let member = (name, text(), text(), capacity).prop_map(|(name, region, zone, capacity)| Member {
        name,
        region,
        zone,
        machine: None,
        capacity,
    });
    (member, text(), text(), text(), number()).prop_map(|(member, http, peer, version, incarnation)| MemberRecord {
        member,
        http,
        peer,
        version,
        incarnation,
    })
}
