//! The records of one kind, by their names.

use std::collections::BTreeMap;
use std::fmt::Debug;

use annulus_causality::{DecodeError, Reader};
use annulus_coordinator::{AccountName, BucketConfig, ConsumerName, LinkName, Revocation, Serial};
use annulus_protocol::{AccessRecord, AccountRecord, BucketRecord, ConsumerRecord, LinkRecord, Wire};
use annulus_ring::Bucket;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// What one name stands for, or that the name was removed.
pub trait Record: Clone + PartialEq + Wire {
    /// The key of its table.
    type Name: Ord + Clone + Debug;

    /// Its name.
    fn name(&self) -> &Self::Name;

    /// The hybrid logical time of its last change, as `millis << 16 | logical`.
    fn version(&self) -> u64;

    /// Whether it says that the name was removed.
    fn is_removed(&self) -> bool;

    /// What remains of two records with the same name. Their order does not matter.
    #[must_use]
    fn join(self, other: Self) -> Self;

    /// Appends the encoding for the disk.
    fn store(&self, out: &mut Vec<u8>) {
        self.put(out);
    }

    /// Reads one record from the disk. `None` if that belongs to another table.
    ///
    /// # Errors
    /// If the bytes are not a valid record.
    fn load(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        Self::read(reader, "record").map(Some)
    }
}

/// All records of one kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Table<R: Record> {
    records: BTreeMap<R::Name, R>,
    encoded: Bytes,
    fingerprint: u64,
}

impl<R: Record> Default for Table<R> {
    fn default() -> Table<R> {
        Table {
            records: BTreeMap::new(),
            encoded: Bytes::new(),
            fingerprint: 0,
        }
    }
}

impl<R: Record> Table<R> {
    /// The reverse of [`Table::encoded`].
    ///
    /// # Errors
    /// If a record is not valid.
    pub fn decode(bytes: Bytes) -> Result<Table<R>, DecodeError> {
        let (mut reader, mut records) = (Reader::new(bytes), Vec::new());
        while !reader.is_empty() {
            records.extend(R::load(&mut reader)?);
        }
        let mut table = Table::default();
        table.merge(records);
        Ok(table)
    }

    /// The record of this name, even if it is removed.
    pub fn get(&self, name: &R::Name) -> Option<&R> {
        self.records.get(name)
    }

    /// All records, in the order of their names.
    pub fn iter(&self) -> impl Iterator<Item = &R> {
        self.records.values()
    }

    /// All records, as they are stored.
    pub fn encoded(&self) -> &Bytes {
        &self.encoded
    }

    /// The number of names, including removed ones.
    pub fn names(&self) -> usize {
        self.records.len()
    }

    /// The number of names that are not removed.
    pub fn live(&self) -> usize {
        self.iter().filter(|record| !record.is_removed()).count()
    }

    /// Tables with the same records have the same fingerprint. It is 0 if there are no records.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// What a record would become in this table. `None` if it would change nothing.
    pub fn joined(&self, record: R) -> Option<R> {
        match self.get(record.name()) {
            Some(known) => Some(known.clone().join(record)).filter(|joined| joined != known),
            None => Some(record),
        }
    }

    /// Joins the records with the known ones. Returns whether that has changed anything.
    pub fn merge(&mut self, records: impl IntoIterator<Item = R>) -> bool {
        let mut has_changed = false;
        for record in records {
            if let Some(joined) = self.joined(record) {
                self.records.insert(joined.name().clone(), joined);
                has_changed = true;
            }
        }
        if has_changed {
            self.encode();
        }
        has_changed
    }

    /// Forgets the earliest removals among the records that count, until there are only so many.
    pub fn limit_removals(&mut self, most: usize, counts: impl Fn(&R) -> bool) {
        let removed = self.iter().filter(|record| record.is_removed() && counts(record));
        let mut removed: Vec<(u64, &R::Name)> = removed.map(|record| (record.version(), record.name())).collect();
        let Some(excess @ 1..) = removed.len().checked_sub(most) else {
            return;
        };
        removed.select_nth_unstable(excess);
        let forgotten: Vec<R::Name> = removed[..excess].iter().map(|(_, name)| (*name).clone()).collect();
        for name in forgotten {
            self.records.remove(&name);
        }
        self.encode();
    }

    fn encode(&mut self) {
        debug_assert!(self.names() > 0, "only an empty table has the fingerprint 0");
        let mut bytes = Vec::with_capacity(self.encoded.len());
        self.iter().for_each(|record| record.store(&mut bytes));
        (self.fingerprint, self.encoded) = (xxh3_64(&bytes), bytes.into());
    }
}

impl Table<BucketRecord> {
    /// `None` unless the bucket is declared.
    pub fn config(&self, bucket: &Bucket) -> Option<&BucketConfig> {
        self.get(bucket)?.config.as_ref()
    }

    /// The buckets that are declared.
    pub fn declared(&self) -> impl Iterator<Item = (&Bucket, &BucketConfig)> {
        self.iter()
            .filter_map(|record| Some((&record.bucket, record.config.as_ref()?)))
    }
}

impl Record for BucketRecord {
    type Name = Bucket;

    fn name(&self) -> &Bucket {
        &self.bucket
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn is_removed(&self) -> bool {
        self.config.is_none()
    }

    fn join(self, other: Self) -> Self {
        std::cmp::max_by_key(other, self, Self::rank)
    }

    fn store(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }

    fn load(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        Self::decode(reader).map(Some)
    }
}

impl Record for AccountRecord {
    type Name = AccountName;

    fn name(&self) -> &AccountName {
        &self.name
    }

    fn version(&self) -> u64 {
        let parts = self.account.iter();
        let edits = parts.flat_map(|account| [account.settings.0, account.token.0]);
        edits.map(|edit| edit.version).fold(self.created.version, u64::max)
    }

    fn is_removed(&self) -> bool {
        self.account.is_none()
    }

    fn join(self, other: Self) -> Self {
        AccountRecord::join(self, other)
    }

    fn store(&self, out: &mut Vec<u8>) {
        AccessRecord::Account(self.clone()).encode(out);
    }

    fn load(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        Ok(match AccessRecord::decode(reader)? {
            AccessRecord::Account(record) => Some(record),
            AccessRecord::Revoked(_) => None,
        })
    }
}

impl Record for Revocation {
    type Name = Serial;

    fn name(&self) -> &Serial {
        &self.serial
    }

    fn version(&self) -> u64 {
        0
    }

    fn is_removed(&self) -> bool {
        false
    }

    fn join(self, other: Self) -> Self {
        std::cmp::min_by_key(self, other, |revocation| revocation.at_ms)
    }

    fn store(&self, out: &mut Vec<u8>) {
        AccessRecord::Revoked(self.clone()).encode(out);
    }

    fn load(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        Ok(match AccessRecord::decode(reader)? {
            AccessRecord::Account(_) => None,
            AccessRecord::Revoked(revocation) => Some(revocation),
        })
    }
}

impl Record for LinkRecord {
    type Name = LinkName;

    fn name(&self) -> &LinkName {
        &self.name
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn is_removed(&self) -> bool {
        self.link.is_none()
    }

    fn join(self, other: Self) -> Self {
        if (self.created, self.version, self.by) != (other.created, other.version, other.by) {
            return std::cmp::max_by_key(other, self, Self::rank);
        }
        // Data formats 5 and 6 may also have a short record of the same change. That lacks `role_since`, so its rank is too high.
        std::cmp::max_by_key(other, self, |record| record.link.as_ref().map(|link| link.role_since))
    }

    fn store(&self, out: &mut Vec<u8>) {
        self.encode(out);
    }

    fn load(reader: &mut Reader) -> Result<Option<Self>, DecodeError> {
        Self::decode(reader).map(Some)
    }
}

impl Record for ConsumerRecord {
    type Name = ConsumerName;

    fn name(&self) -> &ConsumerName {
        &self.name
    }

    fn version(&self) -> u64 {
        self.version
    }

    fn is_removed(&self) -> bool {
        self.consumer.is_none()
    }

    fn join(self, other: Self) -> Self {
        std::cmp::max_by_key(other, self, |record| (record.version, record.by))
    }
}
