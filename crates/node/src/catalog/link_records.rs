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
        if (other.created, other.version()) == (self.created, self.version()) {
            return (is_of_protocol_10(self) && !is_of_protocol_10(&other)).then_some(other);
        }
        let wins = other.rank() > self.rank();
        let (winner, loser) = if wins { (&other, self) } else { (self, &other) };
        // Nodes of protocol 10 compare only versions, so a winner that is meant for them needs the greater one. Any other winner keeps its
        // version. With a greater one, it could beat a later change of the same link.
        if winner.version() < loser.version() && is_of_protocol_10(winner) {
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

/// Whether the record has no `role_since`. It is a removal, was made for nodes of protocol 10, or has passed through one.
fn is_of_protocol_10(record: &LinkRecord) -> bool {
    record.link.as_ref().is_none_or(|link| link.role_since == 0)
}

#[cfg(test)]
mod tests {
    use annulus_coordinator::{Covers, Link, LinkRole, SourceCredentials};

    use super::*;

    fn record(created: u64, role_since: u64, version: u64) -> LinkRecord {
        let link = Link {
            from: Vec::new(),
            covers: Covers::Cluster,
            accounts: false,
            trusts_imports: false,
            role: LinkRole::Standby,
            role_since,
            standby_since: None,
            credentials: SourceCredentials::default(),
            declared: created,
            order: None,
        };
        LinkRecord {
            name: LinkName::parse("east").expect("a valid name"),
            version,
            by: NodeId(1),
            created,
            link: Some(link),
        }
    }

    /// The result must not depend on which one a node has first.
    fn joined(one: &LinkRecord, other: &LinkRecord) -> LinkRecord {
        let join = |known: &LinkRecord, new: &LinkRecord| known.join(new.clone()).unwrap_or_else(|| known.clone());
        assert_eq!(join(one, other), join(other, one));
        join(one, other)
    }

    #[test]
    fn a_whole_record_replaces_the_copy_from_an_old_node() {
        assert_eq!(joined(&record(1, 5, 10), &record(1, 0, 10)), record(1, 5, 10));
    }

    #[test]
    fn only_a_winner_for_old_nodes_gets_the_greater_version() {
        assert_eq!(joined(&record(15, 0, 15), &record(1, 0, 20)), record(15, 0, 21));
        assert_eq!(joined(&record(15, 15, 15), &record(1, 1, 20)), record(15, 15, 15));
    }
}
