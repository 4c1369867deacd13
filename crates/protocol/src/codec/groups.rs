//! Encodings of the messages about strong buckets.

use annulus_causality::{DecodeError, Reader};
use annulus_consensus::log::{Config, Entry, Envelope, Member, Point, Snapshot, State, Step};
use annulus_coordinator::{Action, Idempotency, Line, LineResult, ListRequest, Page, Transacted, Transaction};
use annulus_ring::{Group, Placement};

use super::stored::found_with_lineage;
use super::value::{Wire, wire_as, wire_enum, wire_struct};
use crate::groups::{Ask, Claim, GroupMessage, Leads, Orphan, Successor, Told, Wish};

wire_as! {
    Group as (Placement, u8),
    |group| (group.placement, group.index),
    |(placement, index)| placement.is_strong().then_some(Group { placement, index })
}

impl Wire for Config {
    fn put(&self, out: &mut Vec<u8>) {
        (self.encoded_len() as u64).put(out);
        let start = out.len();
        self.encode(out);
        debug_assert!(out.len() - start == self.encoded_len(), "the prefix is the length");
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        Config::from_bytes(&reader.bytes(what)?).ok_or_else(|| reader.malformed(what))
    }
}

wire_struct!(GroupMessage {
    group,
    generation,
    envelope
});
wire_struct!(Envelope { from, to, term, step });
wire_struct!(Point { term, index });
wire_struct!(Member { node, id });
wire_struct!(State {
    id,
    term,
    vote,
    dropped,
    applied,
    commit,
    last,
    config
});
wire_struct!(Entry { term, is_config, data });
wire_struct!(Snapshot { last, config, state });

wire_enum!(Step {
    0 => Append { after, entries, commit },
    1 => Appended(index),
    2 => Rejected { after, hint },
    3 => Heartbeat { commit, round },
    4 => Heard(round),
    5 => Committed { commit, released },
    6 => Campaign { is_trial, last, commit },
    7 => Vote { is_trial, is_granted, commit },
    8 => Snapshot(snapshot),
    9 => WantsToLead,
    10 => TakeOver,
    11 => Invite,
    12 => Offer,
});

wire_struct!(Leads { claims, orphans });
wire_struct!(Claim {
    group,
    generation,
    term,
    committed,
    successor
});
wire_struct!(Orphan {
    group,
    generation,
    id,
    last,
    applied,
    config,
    is_ruined
});

wire_enum!(Successor {
    0 => Preferred,
    1 => WithSpace,
    2 => Any,
});

wire_struct!(Ask {
    request,
    attempt,
    deadline,
    placement,
    declared,
    seal,
    wish
});

wire_enum!(Wish {
    0 => Transaction(transaction),
    1 => Stale { bucket, key },
    2 => List { groups, page },
    3 => Dots { groups, bucket },
});

wire_struct!(Transaction {
    bucket,
    lines,
    timeout,
    idempotency
});
wire_struct!(Idempotency { key, request, lifetime });
wire_struct!(Line {
    key,
    condition,
    action,
    ttl,
    expires
});
wire_struct!(ListRequest {
    bucket,
    prefix,
    start,
    limit,
    options
});

wire_enum!(Action {
    0 => Get,
    1 => Check,
    2 => Put(value),
    3 => Delete,
    4 => Touch,
    5 => Increment(by),
    6 => Reset(to, provenance),
    7 => Forget(after, until),
});

wire_enum!(Told {
    0 => Transacted(transacted),
    1 => Page(page),
    2 => Dots(dots),
    3 => Failed(failure),
    4 => Later(reason),
});

wire_struct!(Transacted { revision, results });

/// Only leaders of groups send pages, and they are never behind.
impl Wire for Page {
    fn put(&self, out: &mut Vec<u8>) {
        debug_assert!(self.served.is_none(), "the encoding has no place for a region");
        self.keys.put(out);
        self.next.put(out);
    }

    fn read(reader: &mut Reader, what: &'static str) -> Result<Self, DecodeError> {
        let (keys, next) = Wire::read(reader, what)?;
        let served = None;
        Ok(Page { keys, next, served })
    }
}

wire_enum!(LineResult {
    1 => Absent,
    2 => Checked,
    3 => Written { expires },
    4 => Counted(count),
    5 => Found(version);
    0 => found_with_lineage
});
