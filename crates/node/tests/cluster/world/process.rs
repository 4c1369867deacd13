//! A process: one node and its disk.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_node::{Node, Now, Replica, Settings, Ticket};
use annulus_ring::NodeId;
use annulus_storage::engine::Space;
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::{Engine, Fetch, Syncer};

use super::cold::{Cold, ColdEngine};

pub(super) struct Process {
    pub(super) settings: Settings,
    /// `None` while the process is down.
    pub(super) node: Option<Node>,
    pub(super) engine: MemoryEngine,
    cold: Cold,
    /// The fetches that have not ended.
    pub(super) fetches: VecDeque<(Ticket, Fetch)>,
    syncer: Box<dyn Syncer>,
    pub(super) syncing: Option<Sync>,
    pub(super) started: Duration,
    starts: u16,
    pub(super) paused: bool,
}

/// A running sync of the disk.
pub(super) struct Sync {
    pub(super) batch: u64,
    pub(super) due: Duration,
}

impl Process {
    /// A process that has an empty disk and is down.
    pub(super) fn new(settings: Settings) -> Process {
        let engine = MemoryEngine::new();
        Process {
            settings,
            node: None,
            syncer: engine.syncer(),
            engine,
            cold: Cold::default(),
            fetches: VecDeque::new(),
            syncing: None,
            started: Duration::ZERO,
            starts: 0,
            paused: false,
        }
    }

    /// Starts a node on the disk, and returns its incarnation.
    pub(super) fn open(&mut self, now: Now, has_slow_disk: bool) -> u64 {
        assert!(self.node.is_none(), "the node is already running");
        self.starts += 1;
        let (records, cold) = (self.engine.clone(), self.cold.clone());
        let engine: Box<dyn Engine> = if has_slow_disk {
            Box::new(ColdEngine { records, cold })
        } else {
            Box::new(records)
        };
        let mut replica = Replica::open(engine, self.settings.partitions).unwrap();
        replica.set_hint_limit_bytes(self.settings.hint_bytes_per_peer);
        replica.set_history_limit_bytes(self.settings.history_bytes);
        // Each start needs other random numbers.
        let [low, high] = self.starts.to_le_bytes();
        let mut seed = [low ^ NodeId::of(&self.settings.name).0 as u8; 32];
        seed[0] ^= high;
        let node = Node::open(self.settings.clone(), replica, now, seed).unwrap();
        let incarnation = node.incarnation();
        self.node = Some(node);
        incarnation
    }

    pub(super) fn evict(&self, space: Space) {
        let visit = &mut |key: &[u8], _: &[u8]| {
            self.cold.lock().unwrap().insert((space, key.to_vec()));
            ControlFlow::Continue(())
        };
        self.engine.scan(space, b"", None, visit).unwrap();
    }

    pub(super) fn wipe(&mut self) {
        self.engine = MemoryEngine::new();
        self.syncer = self.engine.syncer();
    }

    pub(super) fn lose_power(&mut self) {
        self.node = None;
        self.syncing = None;
        self.cold = Cold::default();
        self.fetches.clear();
        self.paused = false;
        self.engine.crash();
    }

    pub(super) fn sync(&mut self) -> Result<(), String> {
        self.syncer.sync().map_err(|error| error.to_string())
    }

    pub(super) fn is_active(&self) -> bool {
        self.node.is_some() && !self.paused
    }

    /// When the next timer of the node is due. `None` if it is paused.
    pub(super) fn timer_due(&self) -> Option<Duration> {
        let at = self.node.as_ref().filter(|_| !self.paused)?.next_deadline()?;
        Some(self.started + at.saturating_duration_since(Instant::ZERO))
    }

    /// When the running sync returns. `None` if the process is paused.
    pub(super) fn sync_due(&self) -> Option<Duration> {
        let sync = self.syncing.as_ref().filter(|_| !self.paused)?;
        Some(sync.due)
    }
}
