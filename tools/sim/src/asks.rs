//! Requests that the run itself makes.

use std::num::NonZeroI64;

use annulus_causality::{Change, ConflictPolicy, Element};
use annulus_coordinator::{BucketPatch, BucketSpec, Patch};
use annulus_coordinator::{KeyRequest, Level, Operation as Asked, Options, Request};
use annulus_ring::Regions;
use annulus_ring::{Bucket, Key};

use crate::oracles::typed;
use crate::workloads::{Ask, Call, With};

const ONE: NonZeroI64 = NonZeroI64::new(1).expect("one is not zero");

/// A write that is valid for any key of the bucket.
pub(crate) fn plain_write(bucket: &str) -> Ask {
    let change = match typed::policy(bucket) {
        None => {
            return Ask::Put {
                bytes: 0,
                with: With::Nothing,
            };
        }
        Some(ConflictPolicy::Counter) => Change::Increment(ONE),
        Some(_) => Change::Add(Element::parse("0".into()).expect("one digit is an element")),
    };
    Ask::Change { change, token: None }
}

pub(crate) fn get_from(key: &str, level: Level) -> Call {
    Call {
        key: key.to_owned(),
        ask: Ask::Get,
        options: Options {
            r: Some(level),
            ..Options::default()
        },
    }
}

pub(crate) fn get_alone(bucket: &str, key: &str) -> Request {
    Request::Key(KeyRequest {
        bucket: Bucket::parse(bucket).expect("a workload's name is a bucket's"),
        key: Key::parse(key.to_owned().into_bytes()).expect("a workload's key is short"),
        operation: Asked::Get,
        options: Options {
            r: Some(Level::One),
            ..Options::default()
        },
        seen: None,
        idempotency: None,
    })
}

/// What `PUT /v1/buckets/{bucket}` asks for with these settings. With regions, it also names the home.
pub(crate) fn declare(bucket: Bucket, spec: BucketSpec) -> Request {
    fn named<T>(value: Option<T>) -> Patch<T> {
        value.map_or(Patch::Keep, Patch::Set)
    }
    let regions = spec.regions.as_ref();
    let home = |regions: &Regions| regions.home().map_or(Patch::Reset, |home| Patch::Set(home.to_owned()));
    let patch = BucketPatch {
        consistency: named(spec.consistency),
        n: named(spec.n),
        regions: named(regions.map(|regions| regions.iter().map(|(name, n)| (name.to_owned(), n)).collect())),
        home: regions.map_or(Patch::Keep, home),
        r: named(spec.r),
        w: named(spec.w),
        mode: named(spec.mode),
        durability: named(spec.durability),
        conflicts: named(spec.conflicts),
        ttl: named(spec.ttl),
        max_siblings: named(spec.max_siblings),
        ..BucketPatch::default()
    };
    Request::PatchBucket(bucket, Box::new(patch))
}
