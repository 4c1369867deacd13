//! Stores the records of links, and joins those of one name by their [rank](LinkRecord::rank).

use annulus_causality::{put_bytes, put_varint};
use annulus_coordinator::LinkName;
use annulus_protocol::{LinkRecord, Message};
use annulus_ring::NodeId;

use crate::catalog::{Catalog, Kind, Record, Table};
use crate::stored::Decode;

impl Record for LinkRecord {
    type Name = LinkName;

    const KIND: Kind = Kind::Links;
    const TABLE: fn(&mut Catalog) -> &mut Table<Self> = |catalog| &mut catalog.links.records;
    const STORED_AS: &'static str = "links";
    const ENCODE: fn(&Self, &mut Vec<u8>) = Self::encode;
    const DECODE: Decode<Self> = Self::decode;
    const MESSAGE: fn(Vec<Self>) -> Message = Message::Links;
    const DECLARE: fn(u64, Self) -> Message = |request, record| Message::DeclareLink {
        request,
        record: Box::new(record),
    };
    const WAITS_FOR_NODES_OUTSIDE_RING: bool = true;

    fn name(&self) -> LinkName {
        self.name.clone()
    }

    fn version(&self) -> (u64, NodeId) {
        (self.version, self.by)
    }

    fn is_removed(&self) -> bool {
        self.link.is_none()
    }

    fn max_removed(&self) -> usize {
        1024
    }

    fn join(&self, other: Self) -> Option<Self> {
        let wins = if (other.created, other.version()) == (self.created, self.version()) {
            // A disk of format 5 or 6 may have a short record of the same change. Its rank is too high.
            is_short(self) && !is_short(&other)
        } else {
            other.rank() > self.rank()
        };
        wins.then_some(other)
    }

    fn corrects(&self, declared: &Self) -> bool {
        self.rank() > declared.rank()
    }

    fn identify(&self, out: &mut Vec<u8>) {
        put_bytes(out, self.name.as_str().as_bytes());
        for number in [self.created, self.version, self.by.0] {
            put_varint(out, number);
        }
    }
}

/// Whether the record lacks `role_since`. Only stored records can.
fn is_short(record: &LinkRecord) -> bool {
    record.link.as_ref().is_some_and(|link| link.role_since == 0)
}
