//! An engine whose records can be taken out of memory. The test fails if the node then reads one without a fetch.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, EngineSize, Space, Stored, Visit};
use annulus_storage::{Engine, EngineError, Fetch, Fetched, FileCheck, Syncer};

/// The records that are only on the disk.
pub(super) type Cold = Arc<Mutex<BTreeSet<(Space, Vec<u8>)>>>;

pub(super) struct ColdEngine {
    pub(super) records: MemoryEngine,
    pub(super) cold: Cold,
}

impl ColdEngine {
    fn is_cold(&self, space: Space, key: &[u8]) -> bool {
        self.cold.lock().unwrap().contains(&(space, key.to_vec()))
    }
}

impl Engine for ColdEngine {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<bytes::Bytes>, EngineError> {
        assert!(!self.is_cold(space, key), "a read waits for the disk");
        self.records.get(space, key)
    }

    fn scan(&self, space: Space, from: &[u8], until: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        self.records.scan(space, from, until, &mut |key, value| {
            assert!(!self.is_cold(space, key), "a scan waits for the disk");
            visit(key, value)
        })
    }

    fn reads_wait(&self) -> bool {
        !self.cold.lock().unwrap().is_empty()
    }

    fn fetch(&self, space: Space, key: &[u8]) -> Option<Fetch> {
        self.is_cold(space, key).then(|| {
            let (cold, key) = (self.cold.clone(), key.to_vec());
            Fetch::new(key.len(), move || {
                cold.lock().unwrap().remove(&(space, key));
                Fetched::default()
            })
        })
    }

    fn fetch_range(&self, space: Space, from: &[u8], until: Option<&[u8]>, _: usize) -> Vec<Fetch> {
        let keys = self.cold.lock().unwrap().clone();
        let inside = keys
            .iter()
            .filter_map(|(of, key)| (*of == space).then_some(key))
            .filter(|key| *from <= key[..] && until.is_none_or(|until| key[..] < *until));
        inside.filter_map(|key| self.fetch(space, key)).collect()
    }

    fn check_files(&self) -> FileCheck {
        self.records.check_files()
    }

    fn apply(&mut self, batch: Batch) -> Result<(), EngineError> {
        self.records.apply(batch)
    }

    fn room(&self) -> Result<(), EngineError> {
        self.records.room()
    }

    fn syncer(&self) -> Box<dyn Syncer> {
        self.records.syncer()
    }

    fn size(&self) -> EngineSize {
        self.records.size()
    }

    fn stored(&self) -> Stored {
        self.records.stored()
    }
}
