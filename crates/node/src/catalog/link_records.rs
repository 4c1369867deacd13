//! Stores the records of links, and joins those of one name by their [rank](LinkRecord::rank).

use annulus_coordinator::LinkName;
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
        // One of them may lack what protocol 10 does not know.
        if (other.created, other.version()) == (self.created, self.version()) {
            return None;
        }
        let wins = other.rank() > self.rank();
        let (winner, loser) = if wins { (&other, self) } else { (self, &other) };
        // Nodes of protocol 10 compare only versions. Other records keep theirs, or they could overtake their successors.
        if winner.version() < loser.version() && winner.link.as_ref().is_none_or(|link| link.role_since == 0) {
            let version = loser.version + 1;
            return Some(LinkRecord {
                version,
                ..winner.clone()
            });
        }
        wins.then_some(other)
    }

    fn corrects(&self, declared: &Self) -> bool {
        self.rank() > declared.rank()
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
