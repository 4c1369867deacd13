//! The buckets, consumers, accounts and links of the cluster. Every node stores all of them.
//!
//! Each kind is a [`Record`] in a [`Table`]. Nodes that have merged the same records have the same tables. The data path only reads the
//! catalog. A merge returns what to store and what to send, and the caller does that.

mod access;
mod buckets;
mod consumers;
mod eras;
pub(crate) mod format_6;
mod holds;
mod link_records;
mod link_reports;
pub(crate) mod link_state;
mod links;
pub(crate) mod origins;
mod reservations;
mod shown_links;
mod table;

use annulus_protocol::{AccessRecord, BucketRecord, ConsumerRecord, Message};
use annulus_ring::NodeId;

use self::access::ShownAccess;
pub(crate) use self::access::{account_view, latest_edit};
pub(crate) use self::buckets::default_config;
pub(crate) use self::holds::Hold;
use self::holds::Holds;
pub(crate) use self::link_reports::{MAX_PARTS, QUIET_CHECKPOINT};
use self::links::KnownLinks;
pub(crate) use self::links::{BucketLink, ClusterLink};
use self::reservations::Reservations;
pub(crate) use self::table::{Record, Table, last_version_at, wall_ms_of};
use crate::stored::{Lookup, Named, OpenError};

#[derive(Debug, Default)]
pub(crate) struct Catalog {
    buckets: Table<BucketRecord>,
    consumers: Table<ConsumerRecord>,
    access: Table<AccessRecord>,
    links: KnownLinks,
    shown: ShownAccess,
    holds: Holds,
    reservations: Reservations,
    /// Whether the runners of links have yet to react to a change.
    have_links_changed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Buckets,
    Consumers,
    Access,
    Links,
}

/// A merge has changed a table.
#[derive(Debug)]
pub(crate) struct Changed {
    pub(crate) kind: Kind,
    /// What the caller must store.
    pub(crate) stored: Named,
}

impl Catalog {
    pub(crate) fn load(get: Lookup<'_>) -> Result<Catalog, OpenError> {
        Ok(Catalog {
            buckets: Table::load(get)?,
            consumers: Table::load(get)?,
            access: Table::load(get)?,
            links: KnownLinks::load(get)?,
            holds: Holds::load(get)?,
            ..Catalog::default()
        })
    }

    pub(crate) fn buckets(&self) -> &Table<BucketRecord> {
        &self.buckets
    }

    pub(crate) fn consumers(&self) -> &Table<ConsumerRecord> {
        &self.consumers
    }

    pub(crate) fn access(&self) -> &Table<AccessRecord> {
        &self.access
    }

    pub(crate) fn links(&self) -> &KnownLinks {
        &self.links
    }

    /// Joins the records with the known ones.
    pub(crate) fn merge<R: Record>(&mut self, records: Vec<R>) -> Option<Changed> {
        let table = R::TABLE(self);
        let stored = table.merge(records).then(|| (R::STORED_AS, table.encoded()))?;
        if R::KIND == Kind::Access {
            self.shown.invalidate();
        }
        if R::KIND == Kind::Links {
            self.links.derive();
            self.have_links_changed = true;
        }
        Some(Changed { kind: R::KIND, stored })
    }

    /// Whether a link has changed since the last call.
    pub(crate) fn take_links_changed(&mut self) -> bool {
        std::mem::take(&mut self.have_links_changed)
    }

    /// Merges a record that a peer declares. Also returns the known record if that [corrects](Record::corrects) it.
    pub(crate) fn merge_declared<R: Record>(&mut self, record: &R) -> (Option<Changed>, Option<Message>) {
        let changed = self.merge(vec![record.clone()]);
        let known = R::TABLE(self)
            .get(&record.name())
            .filter(|known| known.corrects(record));
        (changed, known.map(|known| R::MESSAGE(vec![known.clone()])))
    }

    /// Notes a peer's fingerprint of a table. Returns the table if the peer may lack some of its records.
    pub(crate) fn compare<R: Record>(&mut self, peer: NodeId, fingerprint: u64) -> Option<&Table<R>> {
        let table = R::TABLE(self);
        table.compare(peer, fingerprint).then_some(table)
    }
}
