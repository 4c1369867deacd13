//! A cache of the objects' records that were read, written or fetched lately.

use std::cell::RefCell;
use std::collections::{HashMap, VecDeque};

use quick_cache::Weighter;
use quick_cache::unsync::Cache;

use super::place::Location;
use super::record::Record;

/// What an entry takes besides its key and value, roughly.
const ENTRY_BYTES: usize = 200;

/// The size of a usual record. It decides how much room there is for entries at first.
const USUAL_BYTES: u64 = 1 << 10;

/// Limit of the records that were fetched and not used yet, in addition to the cache.
const FETCHED_BYTES: usize = 16 << 20;

/// Records by their place in the log. It has only places that the index refers to, because others may get another record.
pub(super) struct Recent {
    used: RefCell<Cache<Location, Record, Size>>,
    fetched: RefCell<Fetched>,
}

/// Records that were fetched, and that no [`Recent::get`] has asked for yet. They are kept apart, so that scans do not displace what clients use.
#[derive(Default)]
struct Fetched {
    records: HashMap<Location, Record>,
    /// Oldest first. It may still name places that were removed.
    order: VecDeque<Location>,
    bytes: usize,
}

impl Fetched {
    fn remove(&mut self, at: Location) -> Option<Record> {
        let record = self.records.remove(&at)?;
        self.bytes -= weight(&record);
        Some(record)
    }
}

fn weight(record: &Record) -> usize {
    record.length() + ENTRY_BYTES
}

#[derive(Clone, Copy, Debug)]
struct Size;

impl Weighter<Location, Record> for Size {
    fn weight(&self, _: &Location, record: &Record) -> u64 {
        weight(record) as u64
    }
}

impl Recent {
    /// A cache that takes up to so many bytes.
    pub(super) fn new(bytes: u64) -> Recent {
        let entries = usize::try_from(bytes / USUAL_BYTES).unwrap_or(usize::MAX);
        Recent {
            used: RefCell::new(Cache::with_weighter(entries, bytes, Size)),
            fetched: RefCell::default(),
        }
    }

    pub(super) fn get(&self, at: Location) -> Option<Record> {
        let used = self.used.borrow().get(&at).cloned();
        used.or_else(|| {
            let record = self.fetched.borrow_mut().remove(at)?;
            self.insert(at, record.clone());
            Some(record)
        })
    }

    /// Like [`Recent::get`], but the record does not count as used.
    pub(super) fn peek(&self, at: Location) -> Option<Record> {
        let used = self.used.borrow().peek(&at).cloned();
        used.or_else(|| self.fetched.borrow().records.get(&at).cloned())
    }

    pub(super) fn has(&self, at: Location) -> bool {
        self.used.borrow().contains_key(&at) || self.fetched.borrow().records.contains_key(&at)
    }

    pub(super) fn insert(&self, at: Location, record: Record) {
        self.used.borrow_mut().insert(at, record);
    }

    pub(super) fn insert_fetched(&self, at: Location, record: Record) {
        let fetched = &mut *self.fetched.borrow_mut();
        fetched.remove(at);
        while fetched.bytes + weight(&record) > FETCHED_BYTES || fetched.order.len() > FETCHED_BYTES / ENTRY_BYTES {
            let Some(oldest) = fetched.order.pop_front() else { break };
            fetched.remove(oldest);
        }
        fetched.bytes += weight(&record);
        fetched.order.push_back(at);
        fetched.records.insert(at, record);
    }

    /// The index no longer refers to this place.
    pub(super) fn remove(&mut self, at: Location) {
        self.used.get_mut().remove(&at);
        self.fetched.get_mut().remove(at);
    }
}
