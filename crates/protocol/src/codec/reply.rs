//! Encodings of the answer to a forwarded request.

use annulus_causality::{Count, DecodeError, Reader, put_bytes, put_u8};
use annulus_coordinator::{Answer, Failure, Found, Outcome, Reply, Written};

use super::value::{Wire, wire_enum, wire_struct};

/// The request parameters that [`Failure::Invalid`] can name. They are encoded as text.
const PARAMETERS: [&str; 24] = [
    "r",
    "w",
    "sloppy",
    "durability",
    "timeout",
    "n",
    "conflicts",
    "ttl",
    "max_siblings",
    "op",
    "by",
    "field",
    "prefix",
    "start",
    "limit",
    "bucket",
    "key",
    "value",
    "Content-Type",
    "Annulus-Context",
    "Annulus-Meta",
    "If-Match",
    "If-None-Match",
    "atomic",
];

/// Replaces all other parameter names.
const UNKNOWN_PARAMETER: &str = "parameter";

const FOUND: u8 = 0;
const WRITTEN: u8 = 1;
const FAILED: u8 = 2;
const MERGED: u8 = 3;
const NOT_MERGED: u8 = 4;

impl Wire for Reply {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Ok(Answer::Found(found)) => {
                put_u8(out, FOUND);
                found.put(out);
            }
            Ok(Answer::Written(written)) => {
                put_u8(out, WRITTEN);
                written.put(out);
            }
            Ok(Answer::Merged(effect)) => {
                put_u8(out, MERGED);
                effect.put(out);
            }
            Ok(Answer::NotMerged(difference)) => {
                put_u8(out, NOT_MERGED);
                difference.put(out);
            }
            Ok(_) => {
                put_u8(out, FAILED);
                Failure::NotReady {
                    reason: "the coordinator sent an answer that is not about a key".to_owned(),
                }
                .put(out);
            }
            Err(failure) => {
                put_u8(out, FAILED);
                failure.put(out);
            }
        }
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        match reader.u8(what)? {
            FOUND => Found::read(reader, what).map(|found| Ok(Answer::Found(found))),
            WRITTEN => Written::read(reader, what).map(|written| Ok(Answer::Written(written))),
            MERGED => Wire::read(reader, what).map(|effect| Ok(Answer::Merged(effect))),
            NOT_MERGED => Wire::read(reader, what).map(|difference| Ok(Answer::NotMerged(difference))),
            FAILED => Failure::read(reader, what).map(Err),
            _ => Err(reader.malformed(what)),
        }
    }
}

wire_struct!(Found {
    versions,
    etag,
    token,
    answered,
    unconfirmed,
    n,
    seen,
    spread,
    region,
    behind,
    parts,
    is_counter
});

wire_struct!(Written {
    token,
    answered,
    n,
    fallbacks,
    unconfirmed,
    count,
    seen,
    spread,
    region,
    revision
});

wire_struct!(Count { value, expires });

wire_enum!(Outcome {
    0 => None,
    1 => Unknown,
});

wire_enum!(Failure {
    0 => Invalid { parameter, detail },
    1 => InvalidContext { detail },
    2 => NoSuchBucket { bucket },
    3 => BucketHoldsKeys { bucket, detail },
    4 => TooManySiblings { siblings, limit },
    5 => ConditionFailed { etag, region },
    6 => QuorumUnreachable { required, answered, n, outcome },
    7 => TimedOut { required, answered, outcome },
    8 => NotReady { reason },
    9 => StorageUnavailable { detail },
    10 => Overloaded { detail },
    11 => Damaged { detail },
    12 => InvalidSession { detail },
    13 => SessionBehind { partition, missing, answered, n },
    14 => WrongOperation { bucket, detail },
    15 => LimitReached { detail },
    16 => StampBehind { latest },
    17 => NoSuchRingChange { id },
    18 => RingConflict { detail },
    19 => InvalidFeedToken { detail },
    20 => FeedTokenTooOld { detail },
    21 => NoSuchConsumer { name },
    22 => FeedUnavailable { detail },
    23 => RegionUnreachable { region, required, answered, outcome },
    24 => NoSuchAccount { name },
    26 => Forbidden { needed },
    27 => Unauthenticated { detail },
    28 => Standby { bucket, link },
    29 => NoSuchLink { name },
    30 => FeedRestored,
    31 => LineFailed { line, revision },
    32 => IdempotencyKeyReused,
    33 => StrongFollower { bucket },
    34 => NoLeader { detail, outcome },
    35 => KeysLeftOut { bucket },
    36 => Contended { token, latest },
    37 => NeedsConfirmation { bucket, lost },
    38 => PartlyUndone,
});

/// The name of a request parameter. No other message field is a static string.
impl Wire for &'static str {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.as_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let name = reader.bytes(what)?;
        Ok(PARAMETERS
            .into_iter()
            .find(|known| known.as_bytes() == name)
            .unwrap_or(UNKNOWN_PARAMETER))
    }
}
