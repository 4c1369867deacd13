//! Encodings of links to other clusters.

use annulus_causality::{DecodeError, Export, MergeEffect, Origin, Reach, Reader, put_bytes};
use annulus_coordinator::{Caution, Demand, Difference, Doubt, Keep};
use annulus_coordinator::{
    Covers, Link, LinkCounts, LinkOrder, LinkRole, LinkTask, LogEnd, Losses, Pairing, SourceCredentials, Verified,
};
use annulus_ring::Bucket;

use super::value::{Wire, wire_as, wire_by_itself, wire_enum, wire_struct};
use crate::links::{
    ClusterProgress, KnownSource, LinkChecks, LinkPosition, LinkProgress, LinkRecord, Passed, SourceRole, StandbyLink,
};

wire_by_itself!(Export, Pairing);

wire_as! { Origin as u64, |origin| origin.0, |number| Some(Origin(number)) }

wire_enum!(MergeEffect {
    0 => Known,
    1 => Applied,
    2 => Concurrent,
    3 => CopyAdded,
});

impl Wire for Reach {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Wire::read(reader, what).map(Reach)
    }
}

wire_struct!(StandbyLink { pairing, declared });
wire_struct!(Caution {
    source,
    demand,
    is_standby,
    has_other_links,
    trusts_imports,
    doubt,
    is_source_doubted,
    past_there,
    past_here,
    keep
});

wire_enum!(Demand {
    0 => Nothing,
    1 => SourceIntact,
    2 => BothIntact,
    3 => Equal,
});

wire_enum!(Doubt {
    0 => About(origins),
    1 => All,
});

wire_enum!(Keep {
    0 => Source,
    1 => Both,
});

wire_enum!(Difference {
    0 => WrittenHere,
    1 => LostThere,
    2 => LostHere,
    3 => Uncountable,
    4 => Unproven,
    5 => OfThirdCluster,
    6 => Copied,
});

wire_enum!(LinkTask {
    0 => Verify,
    1 => Repair(keep),
    2 => Drain,
});

wire_enum!(SourceRole {
    0 => Unknown,
    1 => TakesWrites,
    2 => OwnStandby,
    3 => OtherStandby,
});

wire_struct!(Losses { last, certain, hidden });
wire_struct!(LinkOrder { version, task });
wire_struct!(Verified {
    at_ms,
    compared,
    repaired,
    different,
    keys
});
wire_struct!(LinkChecks {
    is_due,
    is_doubted,
    difference,
    basis,
    order,
    verified,
    hindrance,
    lost_token,
    lacks_values,
    has_unguarded_writes,
    is_copy_in_order
});
wire_struct!(KnownSource {
    origin,
    loss,
    role,
    follows_back,
    lacks_bucket,
    standby_link,
    reach
});

wire_enum!(LinkRole {
    0 => Active,
    1 => Standby,
    2 => Promoted,
});

wire_enum!(LinkPosition {
    0 => Beginning,
    1 => Checking(token),
    2 => Copying { token, next_key },
    3 => Following(token),
});

wire_struct!(SourceCredentials { token, authority });

/// The names of the bucket and of the source's bucket.
impl Wire for Covers {
    fn put(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.bucket().as_bytes());
        put_bytes(out, self.source_bucket().as_bytes());
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let (bucket, source_bucket) = (reader.string(what)?, reader.string(what)?);
        match (Bucket::parse(&bucket), Bucket::parse(&source_bucket)) {
            (Ok(bucket), Ok(source_bucket)) => Ok(Covers::Bucket { bucket, source_bucket }),
            _ if bucket == Covers::Cluster.bucket() && source_bucket == bucket => Ok(Covers::Cluster),
            _ => Err(reader.malformed(what)),
        }
    }
}

wire_struct!(LogEnd { incarnation, batch });
wire_struct!(Link {
    from,
    covers,
    role,
    credentials,
    declared,
    order,
    accounts,
    standby_since,
    trusts_imports,
    role_since
});
wire_struct!(LinkRecord {
    name,
    version,
    by,
    created,
    link
});
wire_struct!(LinkCounts {
    received,
    applied,
    concurrent
});
wire_struct!(LinkProgress {
    name,
    version,
    by,
    created,
    access_hash,
    bucket,
    source_bucket,
    source_cluster,
    position,
    is_copying,
    error,
    unconfirmed,
    current_at_ms,
    lag_ms,
    is_source_promoted,
    is_source_behind,
    is_source_restored,
    source_wall_ms,
    counts,
    checks,
    source,
    is_part,
    handovers,
    passed
});
wire_struct!(Passed {
    link_version,
    basis,
    token,
    next_key,
    compared
});
wire_struct!(ClusterProgress {
    created,
    version,
    declared,
    links_version,
    unchecked,
    source_cluster,
    standby_link,
    source_error,
    error,
    warning,
    is_copying,
    differs,
    current_at_ms,
    lag_ms,
    order,
    waits_for,
    verified,
    counts,
    buckets,
    left_out,
    handovers
});
