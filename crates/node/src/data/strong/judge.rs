//! Decides what a transaction writes and answers, given the present values of its keys. Only the leader does that; the log has the resulting writes.
//!
//! The answer to a request with an idempotency key becomes a hidden key of the group, in the same entry as its writes. So it is remembered exactly if
//! they have taken effect.

use std::num::NonZeroU64;
use std::time::Duration;

use annulus_causality::{ChangeError, ConflictPolicy, Count, Dot, Reader, Timestamp, Version};
use annulus_coordinator::{
    Action, BucketConfig, Condition, Failure, IDEMPOTENCY_LIFETIME, Idempotency, Line, LineResult, Transacted,
    Transaction, is_forever,
};
use annulus_protocol::Told;
use annulus_ring::{Bucket, Group, Key};
use annulus_storage::KeyWrite;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The values that one transaction reads may have this size together.
const MAX_READ_BYTES: usize = 32 << 20;
/// What a remembered answer takes beyond its value.
const ANSWER_OVERHEAD: u64 = 100;

/// The version of a key with its dot, if it has one.
pub(super) type Present = Option<(Dot, Version)>;

/// What the leader has found of a key.
#[derive(Clone, Debug, Default)]
pub(super) enum Stored {
    #[default]
    Nothing,
    Live(Dot, Version),
    /// Its `ttl` is over. It counts as absent, but only in an answer that waits for its delete.
    Due,
}

pub(super) struct Judge<'a> {
    pub(super) config: &'a BucketConfig,
    /// The revision and the time of all writes.
    pub(super) revision: u64,
    pub(super) wall_millis: u64,
}

pub(super) struct Verdict {
    pub(super) writes: Vec<KeyWrite>,
    pub(super) told: Told,
}

impl Judge<'_> {
    /// `stored` has the key of each line.
    pub(super) fn judge(&self, transaction: Transaction, stored: &[Stored]) -> Verdict {
        let Transaction { bucket, lines, .. } = transaction;
        debug_assert_eq!(lines.len(), stored.len(), "each line is judged by its own key");
        let present = |stored: &'_ Stored| match stored {
            Stored::Live(dot, version) => Some((*dot, version.clone())),
            Stored::Nothing | Stored::Due => None,
        };
        let keys: Vec<Key> = lines.iter().map(|line| line.key.clone()).collect();
        let (written, told) = match self.carry_out(lines, stored.iter().map(present).collect()) {
            Ok((written, results)) => {
                let revision = written.iter().any(Option::is_some).then_some(self.revision);
                (written, Told::Transacted(Transacted { revision, results }))
            }
            Err(failure) => (vec![None; keys.len()], Told::Failed(failure)),
        };
        let write = |((key, written), stored): ((Key, Written), &Stored)| {
            let is_expiry = written.is_none() && matches!(stored, Stored::Due);
            Some(KeyWrite {
                bucket: bucket.clone(),
                key,
                version: if is_expiry { None } else { written? },
                is_expiry,
            })
        };
        Verdict {
            writes: keys.into_iter().zip(written).zip(stored).filter_map(write).collect(),
            told,
        }
    }

    /// What each line writes, if anything, and its result.
    fn carry_out(&self, lines: Vec<Line>, present: Vec<Present>) -> Result<(Vec<Written>, Vec<LineResult>), Failure> {
        let mut read = 0;
        for ((line, present), number) in lines.iter().zip(&present).zip(1..) {
            let revision = present
                .as_ref()
                .and_then(|(_, version)| version.revision)
                .map(NonZeroU64::get);
            if !line
                .condition
                .as_ref()
                .is_none_or(|condition| holds(condition, revision))
            {
                return Err(Failure::LineFailed { line: number, revision });
            }
            read += present
                .as_ref()
                .filter(|_| line.action == Action::Get)
                .map_or(0, |(_, version)| version.value.len());
        }
        if read > MAX_READ_BYTES && lines.len() > 1 {
            let detail =
                format!("the batch would read {read} bytes, and the limit is {MAX_READ_BYTES}; read fewer keys");
            return Err(Failure::LimitReached { detail });
        }
        lines
            .into_iter()
            .zip(present)
            .map(|(line, present)| self.line(line, present))
            .collect()
    }

    fn line(&self, line: Line, present: Present) -> Result<(Written, LineResult), Failure> {
        let asked = line.expires.or(line.ttl.or(self.config.ttl).map(|ttl| self.after(ttl)));
        let expires = asked.filter(|expires| !is_forever(*expires));
        let put = |value, content_type, meta| {
            let version = self.stamped(Version::new(value, content_type, meta, self.modified(), expires));
            (Some(Some(version)), LineResult::Written { expires })
        };
        Ok(match (line.action, present) {
            (Action::Get | Action::Touch, None) => (None, LineResult::Absent),
            (Action::Get, Some((_, version))) => (None, found(version, self.config)),
            (Action::Check, _) => (None, LineResult::Checked),
            (Action::Forget(..), _) => (None, LineResult::Written { expires: None }),
            (Action::Delete, _) => (Some(None), LineResult::Written { expires: None }),
            (Action::Put(new), _) => put(new.value, new.content_type, new.meta),
            (Action::Touch, Some((_, version))) => put(version.value, version.content_type, version.meta),
            (Action::Increment(by), Some((dot, version))) => {
                self.count(version.incremented(dot, by.get(), self.modified()))?
            }
            (Action::Increment(by), None) => {
                self.count(Version::of_count(by.get().into(), None, self.modified(), expires))?
            }
            (Action::Reset(to, provenance), present) => {
                let is_exact = line.expires.is_some() || asked.is_some_and(is_forever);
                let window = present.and_then(|(_, version)| version.expires).filter(|_| !is_exact);
                self.count(Version::of_count(
                    to,
                    Some(provenance),
                    self.modified(),
                    window.or(expires),
                ))?
            }
        })
    }

    fn count(&self, version: Result<Version, ChangeError>) -> Result<(Written, LineResult), Failure> {
        let version = version.map_err(|error| Failure::LimitReached {
            detail: format!("{error}; count in larger units, or start another counter"),
        })?;
        let (value, expires) = (version.count(), version.expires);
        Ok((
            Some(Some(self.stamped(version))),
            LineResult::Counted(Count { value, expires }),
        ))
    }

    /// The hidden key that remembers an answer.
    pub(super) fn remember(&self, key: Key, idempotency: Idempotency, told: &Told) -> KeyWrite {
        let mut value = idempotency.request.to_le_bytes().to_vec();
        told.encode(&mut value);
        self.hidden(key, value, idempotency.lifetime.min(IDEMPOTENCY_LIFETIME))
    }

    pub(super) fn hidden(&self, key: Key, value: Vec<u8>, lifetime: Duration) -> KeyWrite {
        let expires = self.after(lifetime);
        let version = Version::new(value.into(), None, Vec::new(), self.modified(), Some(expires));
        KeyWrite {
            bucket: Bucket::internal(),
            key,
            version: Some(self.stamped(version)),
            is_expiry: false,
        }
    }

    fn stamped(&self, mut version: Version) -> Version {
        debug_assert_ne!(self.revision, 0, "each strong value has a revision");
        version.revision = NonZeroU64::new(self.revision);
        version
    }

    fn modified(&self) -> Timestamp {
        Timestamp {
            millis: self.wall_millis,
            logical: 0,
        }
    }

    fn after(&self, ttl: Duration) -> u64 {
        self.wall_millis
            .saturating_add(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX))
    }
}

/// `None` if the key stays as it is, and `Some(None)` if it is deleted.
type Written = Option<Option<Version>>;

/// The result of a `get` that has found this version.
pub(super) fn found(version: Version, config: &BucketConfig) -> LineResult {
    LineResult::Found(Box::new(version.shown_as(config.conflicts)))
}

fn holds(condition: &Condition, revision: Option<u64>) -> bool {
    match condition {
        Condition::Match(tags) => revision.is_some_and(|revision| tags.contains(&u128::from(revision))),
        Condition::Touched(tag) => revision.map(u128::from) == Some(*tag),
        Condition::Exists => revision.is_some(),
        Condition::Absent => revision.is_none(),
    }
}

/// Refuses lines that do not fit the type of the bucket's keys.
pub(super) fn check_actions(transaction: &Transaction, policy: ConflictPolicy) -> Result<(), Failure> {
    let misfit = |line: &Line| match (&line.action, policy == ConflictPolicy::Counter) {
        (Action::Put(_) | Action::Touch, true) => {
            Some("its keys are counters, and take POST with op=increment or op=reset, and DELETE")
        }
        (Action::Increment(_) | Action::Reset(..), false) => {
            Some("its keys hold values, and take PUT and DELETE; to count, declare a bucket with conflicts counter")
        }
        _ => None,
    };
    match transaction.lines.iter().find_map(misfit) {
        Some(detail) => Err(Failure::WrongOperation {
            bucket: transaction.bucket.as_str().to_owned(),
            detail: detail.to_owned(),
        }),
        None => Ok(()),
    }
}

/// The key in [`Bucket::internal`] under which the answer to a write of this key is remembered. It belongs to the account, the bucket and the tag.
pub(crate) fn answer_key(group: Group, bucket: &Bucket, key: &Key, idempotency: Idempotency) -> Key {
    let scope = xxh3_64_with_seed(key.tag(), xxh3_64_with_seed(bucket.as_str().as_bytes(), 0));
    let key = [&[group.index][..], &idempotency.key.to_le_bytes(), &scope.to_le_bytes()].concat();
    Key::parse(key).expect("25 bytes are a valid key")
}

/// What a retry is told.
pub(super) fn recall(remembered: &Version, idempotency: Idempotency) -> Told {
    let told = match remembered.value.strip_prefix(&idempotency.request.to_le_bytes()) {
        Some(told) => Told::decode(&mut Reader::new(Bytes::copy_from_slice(told))),
        None => return Told::Failed(Failure::IdempotencyKeyReused),
    };
    told.unwrap_or_else(|error| {
        Told::Failed(Failure::Damaged {
            detail: error.to_string(),
        })
    })
}

/// How much a remembered answer counts towards the limit of its group.
pub(super) fn answer_bytes(remembered: &Version) -> u64 {
    ANSWER_OVERHEAD + remembered.value.len() as u64
}
