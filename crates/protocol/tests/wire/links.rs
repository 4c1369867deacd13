//! Links to other clusters: the samples and strategies of their messages, and the bodies that two clusters exchange.

use std::time::Duration;

use annulus_causality::{
    Actor, CausalContext, ConflictPolicy, Dot, Export, Object, Origin, Provenance, Reach, Reader, Timestamp, Version,
};
use annulus_coordinator::Keep;
use annulus_coordinator::{
    Agreed, Asked, Barrier, Confirmed, Covers, Durability, FollowRequest, Followed, FollowedPage, Follower, HeldKeys,
    Inventory, InventoryRequest, InventoryWish, Link, LinkCounts, LinkName, LinkOrder, LinkRole, LinkTask,
    ListedBucket, Listing, LogEnd, Losses, Mark, Mode, NoPage, Pairing, SharedSettings, SourceCredentials, SourceFacts,
    SourceLink, Verified,
};
use annulus_protocol::{
    BucketRecord, CheckBasis, ClusterProgress, KnownSource, LinkChecks, LinkPosition, LinkProgress, LinkRecord,
    Message, Passed, SourceRole, StandbyLink,
};
use annulus_ring::{Bucket, Key, NodeId};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use crate::golden::{assert_golden, bytes_of, golden, hex, seed};
use crate::strategies::{bucket, bytes, node, number, text};

pub(crate) const LOSSES: Losses = Losses {
    last: 30,
    certain: 20,
    hidden: 10,
};

fn carts() -> Bucket {
    Bucket::parse("carts").unwrap()
}

pub(crate) fn record() -> LinkRecord {
    LinkRecord {
        name: LinkName::parse("dr").unwrap(),
        version: 9,
        by: NodeId(7),
        created: 8,
        link: Some(Link {
            from: vec!["https://10.1.0.1:8101".to_owned()],
            covers: Covers::Bucket {
                bucket: carts(),
                source_bucket: carts(),
            },
            accounts: false,
            trusts_imports: false,
            role: LinkRole::Standby,
            role_since: 9,
            standby_since: Some(8),
            credentials: SourceCredentials {
                token: Some("token".to_owned()),
                authority: None,
            },
            declared: 8,
            order: Some(LinkOrder {
                version: 9,
                task: LinkTask::Repair(Keep::Both),
            }),
        }),
    }
}

fn progress() -> LinkProgress {
    LinkProgress {
        name: LinkName::parse("dr").unwrap(),
        version: 10,
        by: NodeId(7),
        created: 8,
        access_hash: 99,
        bucket: carts(),
        source_bucket: carts(),
        source_cluster: Some("ab".repeat(16)),
        position: LinkPosition::Following("token".to_owned()),
        is_copying: false,
        error: Some("why".to_owned()),
        unconfirmed: None,
        current_at_ms: Some(1_800_000_000_000),
        lag_ms: 3,
        is_source_promoted: true,
        is_source_behind: false,
        is_source_restored: true,
        source_wall_ms: 1_700_000_000_000,
        counts: LinkCounts {
            received: 3,
            applied: 2,
            concurrent: 1,
        },
        checks: LinkChecks {
            is_due: true,
            is_doubted: false,
            difference: Some("how".to_owned()),
            basis: CheckBasis {
                source_loss: 20,
                own_loss: 5,
                equal_as: Some(8),
            },
            order: 9,
            verified: Some(Verified {
                at_ms: 1_800_000_000_000,
                compared: 7,
                repaired: 2,
                different: 1,
                keys: vec![Key::parse("eve").unwrap()],
            }),
            hindrance: None,
            lost_token: None,
            lacks_values: false,
            has_unguarded_writes: true,
            is_copy_in_order: false,
        },
        source: KnownSource {
            origin: Some(Origin(1)),
            loss: 30,
            role: SourceRole::OwnStandby,
            follows_back: true,
            lacks_bucket: false,
            standby_link: Some(StandbyLink {
                pairing: Pairing::With(4),
                declared: 8,
            }),
            reach: Reach(vec![(Origin(1), 1_700_000_000_000)]),
        },
        is_part: false,
        handovers: 3,
        passed: Some(Passed {
            link_version: 9,
            basis: CheckBasis::default(),
            token: "pass".to_owned(),
            next_key: "fay".into(),
            compared: 6,
        }),
    }
}

const LOG_END: LogEnd = LogEnd {
    incarnation: 300,
    batch: 77,
};

/// The messages about links for all buckets.
pub(crate) fn cluster_samples() -> [Message; 3] {
    let report = ClusterProgress {
        created: 8,
        version: 10,
        declared: 9,
        links_version: 10,
        unchecked: true,
        standby_link: Some(StandbyLink {
            pairing: Pairing::With(4),
            declared: 8,
        }),
        error: Some("bucket carts: it differs".to_owned()),
        differs: true,
        current_at_ms: Some(1_700_000_000_000),
        lag_ms: 40,
        buckets: 1000,
        left_out: vec![carts()],
        ..ClusterProgress::default()
    };
    [
        Message::ClusterProgress {
            link: record().name,
            report: Box::new(report),
        },
        Message::ListChanged {
            request: 5,
            after: Some(LOG_END),
        },
        Message::ChangedListed {
            request: 5,
            end: LOG_END,
            buckets: Some(vec![carts()]),
        },
    ]
}

#[test]
fn inventories_match_the_golden_files() {
    let mark = Mark {
        logs: [(NodeId(7), LOG_END)].into(),
        circumstances: 5,
        declarations: Some(6),
        accounts: None,
    };
    let request = InventoryRequest {
        receiver: "0123456789abcdef".repeat(2),
        link: record().name,
        wish: InventoryWish::News {
            since: mark.clone(),
            accounts: true,
            confirmed: [
                Confirmed::Nothing,
                Confirmed::Before("token".to_owned()),
                Confirmed::Left,
            ]
            .map(|how| (carts(), how))
            .into(),
        },
    };
    let settings = SharedSettings {
        is_strong: false,
        mode: Mode::Strict,
        durability: Durability::Memory,
        conflicts: ConflictPolicy::Counter,
        ttl: Some(Duration::from_millis(1500)),
        max_siblings: 300,
    };
    let listed = ListedBucket {
        bucket: carts(),
        authored: 9,
        settings: Some(settings),
        exists: true,
    };
    let inventory = Inventory {
        cluster: request.receiver.clone(),
        mark,
        changed: Some(vec![carts()]),
        listing: Some(Listing {
            buckets: vec![listed],
            agreed: Agreed::Majorities,
        }),
        accounts: Some("records".into()),
        links: vec![SourceLink {
            created: 4,
            is_standby: true,
            leads_back: false,
            knows_source: false,
            may_differ: true,
            pairing: None,
        }],
        may_lack_links: false,
        lacks_consumers: true,
    };
    let (asked, answered) = (request.encode(), inventory.encode());
    assert_golden(&golden("InventoryRequest"), hex(&asked).as_bytes());
    assert_golden(&golden("Inventory"), hex(&answered).as_bytes());
    assert!((0..asked.len()).all(|end| InventoryRequest::decode(asked[..end].to_vec().into()).is_err()));
    assert!((0..answered.len()).all(|end| Inventory::decode(answered[..end].to_vec().into()).is_err()));
    assert_eq!(InventoryRequest::decode(asked.into()), Ok(request));
    assert_eq!(Inventory::decode(answered.into()), Ok(inventory));
}

pub(crate) fn samples() -> [Message; 1] {
    [Message::LinkProgress(vec![progress()])]
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
    let role = prop_oneof![
        Just(LinkRole::Active),
        Just(LinkRole::Standby),
        Just(LinkRole::Promoted)
    ];
    let link = (
        vec(text(), 0..3),
        bucket(),
        bucket(),
        role,
        option::of(text()),
        option::of(text()),
    );
    let link = link.prop_map(|(from, bucket, source_bucket, role, token, authority)| Link {
        covers: if from.len() == 2 {
            Covers::Cluster
        } else {
            Covers::Bucket { bucket, source_bucket }
        },
        from,
        accounts: false,
        trusts_imports: false,
        role,
        role_since: 0,
        standby_since: None,
        credentials: SourceCredentials { token, authority },
        declared: 0,
        order: None,
    });
    let record = (number(), node(), option::of(link)).prop_map(|(version, by, link)| LinkRecord {
        version,
        by,
        link,
        ..record()
    });
    let record = record.boxed();
    let position = prop_oneof![
        Just(LinkPosition::Beginning),
        text().prop_map(LinkPosition::Checking),
        (text(), bytes(8)).prop_map(|(token, next_key)| LinkPosition::Copying { token, next_key }),
        text().prop_map(LinkPosition::Following),
    ];
    let report = (position, option::of(text()), option::of(number()));
    let report = report.prop_map(|(position, error, current_at_ms)| LinkProgress {
        position,
        error,
        current_at_ms,
        ..progress()
    });
    prop_oneof![
        record.prop_map(|record| crate::messages::carrying(&record)),
        vec(report, 0..3).prop_map(Message::LinkProgress),
    ]
    .boxed()
}

/// A key with a version from a third cluster, one from the receiver, and one that was replaced abroad.
fn export() -> Export {
    let dot = |node, counter| Dot::new(Actor { node, incarnation: 300 }, counter);
    let (own, receiver) = (Origin(1), Origin(2));
    let (mut object, mut counter) = (Object::default(), 0);
    for origin in [receiver, Origin(3), Origin(4)] {
        let version = Version::new("value".into(), None, Vec::new(), Timestamp::default(), Some(5));
        let written = Object::default().write(dot(origin.0, 1), Some(version), None, ConflictPolicy::Siblings);
        counter += 1;
        object = object
            .merge(own, written.export(ConflictPolicy::Siblings, origin, own), || {
                dot(1, counter)
            })
            .object;
    }
    let last = CausalContext::from_iter([dot(1, counter)]);
    object
        .write(dot(1, 9), None, Some(&last), ConflictPolicy::Siblings)
        .export(ConflictPolicy::Siblings, own, receiver)
}

#[test]
fn the_bodies_between_clusters_match_their_golden_files() {
    let request = |asked| FollowRequest {
        bucket: carts(),
        receiver: Origin(2),
        since: Some("token".to_owned()),
        held: HeldKeys {
            keys: ["eve", "everett"].map(|key| Key::parse(key).unwrap()).into(),
            until: Some("fay".into()),
            asked,
        },
        limit: 300,
        wait: Duration::from_secs(2),
        follower: Follower {
            checked_loss: 20,
            barrier: Some("ends".to_owned()),
        },
    };
    let mut bodies = Vec::new();
    for (name, asked) in [
        ("all", Asked::All),
        ("differing", Asked::Differing(vec![1, u64::MAX])),
        ("named", Asked::Named),
        ("ends", Asked::Ends),
    ] {
        let request = request(asked);
        bodies.push((name, request.encode()));
        assert_eq!(FollowRequest::decode(carts(), request.encode().into()), Ok(request));
    }
    let followed = |page| Followed {
        cluster: "ab".repeat(16),
        wall_ms: 1_700_000_000_000,
        conflicts: ConflictPolicy::Set,
        is_promoted: true,
        is_behind: false,
        witnessed: Some("seen".to_owned()),
        page,
        facts: SourceFacts {
            origin: Origin(1),
            losses: LOSSES,
            is_declared: true,
            links: vec![SourceLink {
                created: 4,
                is_standby: false,
                leads_back: true,
                knows_source: true,
                may_differ: false,
                pairing: Some(Pairing::With(7)),
            }],
            reach: Reach(vec![(Origin(3), 1_600_000_000_000)]),
            knows_token: true,
            is_unanimous: false,
            barrier: Barrier::Passed,
            may_lack_links: true,
        },
    };
    let page = FollowedPage {
        keys: vec![(Key::parse("eve").unwrap(), export())],
        token: "next".to_owned(),
        next_key: Some("fay".into()),
        has_more: true,
        waited: Duration::from_millis(7),
    };
    for (name, page) in [
        ("page", Ok(page)),
        ("copy-again", Err(NoPage::CopyAgain)),
        ("restored", Err(NoPage::Restored)),
    ] {
        let followed = followed(page);
        bodies.push((name, followed.encode()));
        assert_eq!(Followed::decode(followed.encode().into()), Ok(followed));
    }
    for (name, body) in bodies {
        assert_golden(&golden(&format!("follow/{name}")), hex(&body).as_bytes());
        assert_golden(&seed("follow", name), &body);
    }
}

#[test]
fn a_stored_link_of_an_unknown_form_is_refused() {
    let mut stored = Vec::new();
    record().encode(&mut stored);
    assert_eq!(
        LinkRecord::decode(&mut Reader::new(stored.clone().into())),
        Ok(record())
    );
    stored[0] = 12;
    assert!(LinkRecord::decode(&mut Reader::new(stored.into())).is_err());
}

#[test]
fn the_short_records_of_data_format_5_are_read() {
    let whole = record().link.unwrap();
    let link = Some(Link {
        role_since: 0,
        standby_since: None,
        declared: 0,
        order: None,
        ..whole
    });
    let reader = |name| Reader::new(bytes_of(name).into());
    assert_eq!(
        LinkRecord::decode(&mut reader("short/link")),
        Ok(LinkRecord { link, ..record() })
    );
    let (checks, source, is_part, handovers, passed) = Default::default();
    let expected = LinkProgress {
        checks,
        source,
        is_part,
        handovers,
        passed,
        ..progress()
    };
    assert_eq!(LinkProgress::decode(&mut reader("short/progress")), Ok(expected));
}

#[test]
fn the_progress_of_data_format_6_is_read() {
    let reader = |name| Reader::new(bytes_of(name).into());
    let (handovers, passed) = Default::default();
    let expected = LinkProgress {
        handovers,
        passed,
        ..progress()
    };
    assert_eq!(LinkProgress::decode(&mut reader("short/progress-6")), Ok(expected));
    let [Message::ClusterProgress { report, .. }, ..] = cluster_samples() else {
        unreachable!()
    };
    assert_eq!(
        ClusterProgress::decode(&mut reader("short/cluster-progress-6")),
        Ok(*report)
    );
}

#[test]
fn declarations_are_read_in_both_stored_forms() {
    let whole = crate::samples::record();
    let mut stored = bytes_of("short/declaration");
    whole.encode(&mut stored);
    let reader = &mut Reader::new(stored.into());
    let (eras, placed, authored, lacks_keys) = Default::default();
    let short = BucketRecord {
        eras,
        placed,
        authored,
        lacks_keys,
        ..whole.clone()
    };
    assert_eq!(BucketRecord::decode(reader), Ok(short));
    assert_eq!(BucketRecord::decode(reader), Ok(whole));
}

pub(crate) fn provenance() -> impl Strategy<Value = Provenance> {
    prop_oneof![Just(Provenance::Chosen), Just(Provenance::Copied)]
}
