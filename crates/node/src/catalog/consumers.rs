//! Named consumers of change feeds. For each name, the record with the greatest version applies.

use annulus_coordinator::{Consumer, ConsumerName};
use annulus_protocol::{ConsumerRecord, Message};
use annulus_ring::NodeId;

use crate::catalog::origins::is_part_consumer;
use crate::catalog::{Catalog, Kind, MAX_PARTS, Record, Table};
use crate::stored::Decode;

impl Record for ConsumerRecord {
    type Name = ConsumerName;

    const KIND: Kind = Kind::Consumers;
    const TABLE: fn(&mut Catalog) -> &mut Table<Self> = |catalog| &mut catalog.consumers;
    const STORED_AS: &'static str = "consumers";
    const ENCODE: fn(&Self, &mut Vec<u8>) = Self::encode;
    const DECODE: Decode<Self> = Self::decode;
    const MESSAGE: fn(Vec<Self>) -> Message = Message::Consumers;
    const DECLARE: fn(u64, Self) -> Message = |request, record| Message::DeclareConsumer { request, record };

    fn name(&self) -> ConsumerName {
        self.name.clone()
    }

    fn version(&self) -> (u64, NodeId) {
        (self.version, self.by)
    }

    fn is_removed(&self) -> bool {
        self.consumer.is_none()
    }

    /// Some programs create and delete consumers all the time, each with a new name. A link removes those of all its parts at once.
    fn max_removed(&self) -> usize {
        if is_part_consumer(self.name.as_str()) {
            MAX_PARTS
        } else {
            1024
        }
    }
}

impl Table<ConsumerRecord> {
    /// How many consumers are parts of other clusters' links for all buckets.
    pub(crate) fn parts(&self) -> usize {
        self.iter()
            .filter(|record| !record.is_removed() && is_part_consumer(record.name.as_str()))
            .count()
    }

    pub(crate) fn consumer(&self, name: &ConsumerName) -> Option<&Consumer> {
        self.get(name)?.consumer.as_ref()
    }
}
