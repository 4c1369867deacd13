//! A cache of the objects' records that were read, written or fetched lately.

use std::cell::RefCell;
use std::collections::VecDeque;

use bytes::Bytes;
use foldhash::HashMap;
use foldhash::fast::RandomState;
use quick_cache::Weighter;
use quick_cache::unsync::{Cache, DefaultLifecycle};
use smallvec::SmallVec;

use super::index::{Found, HEAD_BYTES, padded};
use super::place::Location;
use super::record::{HEADER_BYTES, Head, Record};

/// What an entry takes besides its key and value, roughly.
const ENTRY_BYTES: usize = 200;

/// The size of a usual record. It decides how much room there is for entries at first.
const USUAL_BYTES: u64 = 1 << 10;

/// Limit of the records that were fetched and not used yet, in addition to the cache.
const FETCHED_BYTES: usize = 16 << 20;

/// Keys up to this length need no memory of their own.
const SHORT_KEY_BYTES: usize = 48;

/// Holds only records that the index refers to. Those in `used` were written in this run, or have passed their check.
pub(super) struct Recent {
    /// By the head of their key, so a read needs no look at the index. It holds at most one key for each head.
    used: RefCell<Cache<[u8; HEAD_BYTES], Used, Size, RandomState>>,
    fetched: RefCell<Fetched>,
}

struct Used {
    key: SmallVec<[u8; SHORT_KEY_BYTES]>,
    value: Bytes,
    at: Location,
    is_apart: bool,
}

/// Records that were fetched, and that nobody has asked for yet. They are kept apart, so that scans do not displace what clients use.
#[derive(Default)]
struct Fetched {
    records: HashMap<Location, Record>,
    /// Oldest first. It may still name places that were removed.
    order: VecDeque<Location>,
    bytes: usize,
}

impl Fetched {
    fn remove(&mut self, at: Location) {
        self.bytes -= self.records.remove(&at).as_ref().map_or(0, weight);
    }
}

fn weight(record: &Record) -> usize {
    record.length() + ENTRY_BYTES
}

#[derive(Clone, Copy, Debug)]
struct Size;

impl Weighter<[u8; HEAD_BYTES], Used> for Size {
    fn weight(&self, _: &[u8; HEAD_BYTES], used: &Used) -> u64 {
        (HEADER_BYTES + used.key.len() + used.value.len() + ENTRY_BYTES) as u64
    }
}

impl Recent {
    /// A cache that takes up to so many bytes.
    pub(super) fn new(bytes: u64) -> Recent {
        let entries = usize::try_from(bytes / USUAL_BYTES).unwrap_or(usize::MAX);
        let used = Cache::with(
            entries,
            bytes,
            Size,
            RandomState::default(),
            DefaultLifecycle::default(),
        );
        Recent {
            used: RefCell::new(used),
            fetched: RefCell::default(),
        }
    }

    /// The value of a key that was used lately. This counts as another use.
    pub(super) fn get(&self, key: &[u8]) -> Option<Bytes> {
        let cache = self.used.borrow();
        let used = cache.get(&padded(key)).filter(|used| *used.key == *key)?;
        Some(used.value.clone())
    }

    /// What the index has for a key that was used lately.
    pub(super) fn find(&self, key: &[u8]) -> Option<Found> {
        let cache = self.used.borrow();
        let used = cache.peek(&padded(key)).filter(|used| *used.key == *key)?;
        let found = if used.is_apart { Found::Apart } else { Found::Head };
        Some(found(Some(used.at)))
    }

    /// The keys whose records are in the segment in this slot. It visits the whole cache.
    pub(super) fn keys_in(&self, slot: usize) -> Vec<Bytes> {
        let cache = self.used.borrow();
        let there = cache.iter().filter(|(_, used)| used.at.slot() == slot);
        there.map(|(_, used)| Bytes::copy_from_slice(&used.key)).collect()
    }

    pub(super) fn remove_fetched(&self, at: Location) {
        self.fetched.borrow_mut().remove(at);
    }

    /// The cached record at this place, whose key has this head. It does not count as used.
    pub(super) fn peek(&self, head: [u8; HEAD_BYTES], at: Location) -> Option<Record> {
        let cache = self.used.borrow();
        let used = cache.peek(&head).filter(|used| used.at == at)?;
        Some(Record {
            head: Head::of_object(used.is_apart),
            key: Bytes::copy_from_slice(&used.key),
            value: Some(used.value.clone()),
        })
    }

    /// What a fetch has found at this place of the disk.
    pub(super) fn fetched(&self, at: Location) -> Option<Record> {
        self.fetched.borrow().records.get(&at).cloned()
    }

    pub(super) fn is_fetched(&self, at: Location) -> bool {
        self.fetched.borrow().records.contains_key(&at)
    }

    /// This is the key's record now.
    pub(super) fn replace(&self, at: Location, record: Record) {
        let key = record.key;
        let Some(value) = record.value else {
            return self.remove(&key);
        };
        let used = Used {
            key: SmallVec::from_slice(&key),
            value,
            at,
            is_apart: record.head.is_apart,
        };
        self.used.borrow_mut().insert(padded(&key), used);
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

    pub(super) fn remove(&self, key: &[u8]) {
        self.used.borrow_mut().remove(&padded(key));
    }
}
