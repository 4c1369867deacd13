//! Stores the records of links, and decides which one of a name applies.
//!
//! **The rule.** The later record wins, unless its node [has missed](has_missed) a change that protects data. That change then gets a still
//! later version, so that nodes of protocol 10 agree.

use annulus_coordinator::{LinkName, LinkRole};
use annulus_protocol::{LINKS_SINCE, LinkRecord, Message};
use annulus_ring::NodeId;

use crate::catalog::{Catalog, Kind, Record, Table};
use crate::stored::{Decode, Lookup, Named, OpenError, encoded_all, read_all};

// Links are stored twice. The name without a number has only what protocol 10 knows, so that a node can go back to that version. `LINKS_11` is
// loaded first, because the first of two records with the same version counts.
const LINKS_11: &str = "links-11";

impl Record for LinkRecord {
    type Name = LinkName;

    const KIND: Kind = Kind::Links;
    const TABLE: fn(&mut Catalog) -> &mut Table<Self> = |catalog| &mut catalog.links.records;
    const STORED_AS: &'static str = "links";
    const ENCODE: fn(&Self, &mut Vec<u8>) = |record, out| record.encode_as(LINKS_SINCE, out);
    const DECODE: Decode<Self> = Self::decode;
    const MESSAGE: fn(Vec<Self>) -> Message = Message::Links;
    const DECLARE: fn(u64, Self) -> Message = |request, record| Message::DeclareLink {
        request,
        record: Box::new(record),
    };
    const SINCE: Option<u16> = Some(LINKS_SINCE);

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
        let is_later = other.version() > self.version();
        let (earlier, later) = if is_later { (self, &other) } else { (&other, self) };
        if has_missed(later, earlier) {
            let version = later.version + 1;
            return Some(LinkRecord {
                version,
                ..earlier.clone()
            });
        }
        is_later.then_some(other)
    }

    fn corrects(&self, declared: &Self) -> bool {
        self.version() > declared.version()
    }

    fn store(table: &Table<Self>) -> Vec<Named> {
        let whole = encoded_all(table.iter(), Self::encode);
        vec![(LINKS_11, whole), (Self::STORED_AS, table.encoded())]
    }

    fn load(get: Lookup<'_>) -> Result<Vec<Self>, OpenError> {
        let read = |name| read_all(get, name, Self::DECODE);
        Ok([read(LINKS_11)?, read(Self::STORED_AS)?].concat())
    }
}

/// Whether `later` would undo a removal, a new link, or the promotion of a standby with an order. The operator may have emptied the source
/// since a removal, and a repair would drop the writes since a promotion.
fn has_missed(later: &LinkRecord, earlier: &LinkRecord) -> bool {
    if later.created != earlier.created {
        return later.created < earlier.created;
    }
    match (&earlier.link, &later.link) {
        (_, None) => false,
        (None, Some(_)) => true,
        (Some(before), Some(link)) => {
            let declared = link.declared.max(link.standby_since.unwrap_or(0));
            (before.role, link.role) == (LinkRole::Promoted, LinkRole::Standby)
                && link
                    .order
                    .is_some_and(|order| order.version.min(declared) < earlier.version)
        }
    }
}
