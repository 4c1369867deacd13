//! Records of accounts: their samples and strategies, and the laws of their join.

use std::num::NonZeroU64;

use annulus_coordinator::{
    AccountLimits, AccountName, AccountSettings, May, Revocation, Right, Rights, Serial, TokenHash,
};
use annulus_protocol::{AccessRecord, Account, AccountRecord, Edit, Message};
use annulus_ring::Bucket;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;

use crate::strategies::{bucket, bytes, number};

pub(crate) fn sample() -> AccessRecord {
    let edit = |version| Edit { version, random: 77 };
    let settings = AccountSettings {
        rights: Rights {
            keys: vec![Right {
                bucket: Some(Bucket::parse("carts").unwrap()),
                prefix: "eu/".into(),
                may: May::Write,
            }],
            is_monitor: true,
            is_admin: false,
        },
        limits: AccountLimits {
            requests: NonZeroU64::new(100),
            bytes: NonZeroU64::new(1 << 20),
            connections: NonZeroU64::new(8),
        },
        expires: Some(1_800_000_000_000),
    };
    AccessRecord::Account(AccountRecord {
        name: AccountName::parse("shop").unwrap(),
        created: edit(1),
        account: Some(Account {
            settings: (edit(2), settings),
            token: (edit(3), TokenHash([5; 32])),
        }),
    })
}

pub(crate) fn samples() -> [Message; 2] {
    let record = Revocation {
        serial: "4a1b".parse().unwrap(),
        at_ms: 1_800_000_000_000,
    };
    [
        Message::Revocations(vec![record.clone()]),
        Message::Revoke { request: 5, record },
    ]
}

/// Few different ones, so that records often have the same.
fn edit() -> impl Strategy<Value = Edit> {
    (0..3u64, 0..2u64).prop_map(|(version, random)| Edit { version, random })
}

fn settings() -> impl Strategy<Value = AccountSettings> {
    let may = prop_oneof![Just(May::Read), Just(May::Write)];
    let right = (option::of(bucket()), bytes(8), may).prop_map(|(bucket, prefix, may)| Right { bucket, prefix, may });
    let limits = [number(), number(), number()].prop_map(|numbers| numbers.map(NonZeroU64::new));
    (vec(right, 0..3), any::<[bool; 2]>(), limits, option::of(number())).prop_map(
        |(keys, [is_monitor, is_admin], [requests, bytes, connections], expires)| AccountSettings {
            rights: Rights {
                keys,
                is_monitor,
                is_admin,
            },
            limits: AccountLimits {
                requests,
                bytes,
                connections,
            },
            expires,
        },
    )
}

fn account() -> impl Strategy<Value = AccountRecord> {
    let token = any::<[u8; 32]>().prop_map(TokenHash);
    let account = ((edit(), settings()), (edit(), token)).prop_map(|(settings, token)| Account { settings, token });
    (edit(), option::weighted(0.8, account)).prop_map(|(created, account)| AccountRecord {
        name: AccountName::parse("a").unwrap(),
        created,
        account,
    })
}

fn record() -> impl Strategy<Value = AccessRecord> {
    let serial = vec(1..=u8::MAX, 1..=20).prop_map(|bytes| Serial::new(&bytes).unwrap());
    prop_oneof![
        account().prop_map(AccessRecord::Account),
        (serial, number()).prop_map(|(serial, at_ms)| AccessRecord::Revoked(Revocation { serial, at_ms })),
    ]
}

pub(crate) fn message() -> impl Strategy<Value = Message> {
    prop_oneof![record().prop_map(|record| match record {
        AccessRecord::Revoked(record) => Message::Revoke { request: 5, record },
        account => crate::messages::carrying(&account),
    }),]
    .boxed()
}

proptest! {
    #[test]
    fn the_join_does_not_depend_on_order_or_repetition(a in account(), b in account(), c in account()) {
        prop_assert_eq!(a.clone().join(a.clone()), a.clone());
        prop_assert_eq!(a.clone().join(b.clone()), b.clone().join(a.clone()));
        prop_assert_eq!(a.clone().join(b.clone()).join(c.clone()), a.join(b.join(c)));
    }

    #[test]
    fn the_join_has_only_parts_of_the_latest_account_and_none_if_that_was_removed(records in vec(account(), 1..6)) {
        let latest = records.iter().map(|record| record.created).max().unwrap();
        let parts = records.iter().filter(|record| record.created == latest);
        let parts: Option<Vec<Account>> = parts.map(|record| record.account.clone()).collect();
        let expected = parts.map(|parts| Account {
            settings: parts.iter().map(|part| part.settings.clone()).max().unwrap(),
            token: parts.iter().map(|part| part.token).max().unwrap(),
        });
        prop_assert_eq!(records.into_iter().reduce(AccountRecord::join).unwrap().account, expected);
    }
}
