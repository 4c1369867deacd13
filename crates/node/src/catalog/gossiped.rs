//! Consumers and revocations. Any node changes them without the log, and nodes that have merged the same records have the same tables.

use annulus_coordinator::{Consumer, ConsumerName, Revocation};
use annulus_metadata::{Record, Table};
use annulus_protocol::{ConsumerRecord, Message};
use bytes::Bytes;

use crate::catalog::origins::is_part_consumer;
use crate::catalog::{Catalog, MAX_PARTS};
use crate::stored::{Lookup, OpenError};

/// So many deleted consumers are remembered. Some programs create and delete one all the time, each with a new name. A node that was away for more
/// deletions brings a name back.
const MAX_DELETED_CONSUMERS: usize = 1024;

/// A kind of records that travels by gossip.
pub(crate) trait Gossiped: Record {
    /// The name under which the table is stored.
    const STORED_AS: &'static str;
    /// Brings records to a peer.
    const MESSAGE: fn(Vec<Self>) -> Message;
    /// Asks a peer to store a record, and to confirm that under a request's number.
    const PUBLISH: fn(u64, Self) -> Message;

    /// Joins the records with the known ones. Returns what to store if that has changed anything.
    fn merge(catalog: &mut Catalog, records: Vec<Self>) -> Option<&Bytes>;
}

pub(super) fn load<R: Gossiped>(get: Lookup<'_>) -> Result<Table<R>, OpenError> {
    Table::decode(get(R::STORED_AS)?.unwrap_or_default()).map_err(|error| OpenError::Record {
        name: R::STORED_AS,
        detail: error.to_string(),
    })
}

impl Gossiped for ConsumerRecord {
    const STORED_AS: &'static str = "consumers";
    const MESSAGE: fn(Vec<Self>) -> Message = Message::Consumers;
    const PUBLISH: fn(u64, Self) -> Message = |request, record| Message::DeclareConsumer { request, record };

    fn merge(catalog: &mut Catalog, records: Vec<Self>) -> Option<&Bytes> {
        let (table, has_removals) = (&mut catalog.consumers, records.iter().any(Record::is_removed));
        let before = table.fingerprint();
        if table.merge(records) && has_removals {
            // A link removes the consumers of all its parts at once.
            table.limit_removals(MAX_PARTS, is_part);
            table.limit_removals(MAX_DELETED_CONSUMERS, |record| !is_part(record));
        }
        (table.fingerprint() != before).then(|| table.encoded())
    }
}

impl Gossiped for Revocation {
    const STORED_AS: &'static str = "revocations";
    const MESSAGE: fn(Vec<Self>) -> Message = Message::Revocations;
    const PUBLISH: fn(u64, Self) -> Message = |request, record| Message::Revoke { request, record };

    fn merge(catalog: &mut Catalog, records: Vec<Self>) -> Option<&Bytes> {
        catalog.revocations.merge(records).then(|| {
            catalog.shown.invalidate();
            catalog.revocations.encoded()
        })
    }
}

fn is_part(record: &ConsumerRecord) -> bool {
    is_part_consumer(record.name.as_str())
}

impl Catalog {
    /// How many consumers are parts of other clusters' links for all buckets.
    pub(crate) fn count_part_consumers(&self) -> usize {
        let live = self.consumers.iter().filter(|record| !record.is_removed());
        live.filter(|record| is_part(record)).count()
    }

    pub(crate) fn consumer(&self, name: &ConsumerName) -> Option<&Consumer> {
        self.consumers.get(name)?.consumer.as_ref()
    }
}
