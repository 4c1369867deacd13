//! This node's data, and what the node knows about it: what is durable, what may be missing, and what the other owners have.
//!
//! Each part of a [`Store`] owns its state. The store itself does what needs several parts. Only the data path can change the replica directly.

mod calm;
mod client_load;
pub(crate) mod confirmation;
pub(crate) mod damage;
pub(crate) mod durable;
pub(crate) mod fetches;
pub(crate) mod files;
mod frontiers;
mod frozen;
mod giving_back;
pub(crate) mod heard;
mod hint_timer;
pub(crate) mod history;
pub(crate) mod last_copies;
pub(crate) mod late;
mod layout;
pub(crate) mod losses;
pub(crate) mod objects;
mod readiness;
mod records;
mod region_lag;
mod staleness;
mod stamps;
mod stragglers;
mod witness;

use annulus_causality::Instant;
use annulus_coordinator::EventKind;
use annulus_membership::Directory;
use annulus_storage::EngineError;
use bytes::Bytes;

use self::calm::Calm;
use self::client_load::ClientLoad;
use self::confirmation::Confirmation;
use self::damage::Recovery;
use self::durable::Durable;
use self::fetches::Fetches;
use self::frontiers::Frontiers;
use self::frozen::Frozen;
use self::giving_back::Doubt;
use self::heard::HeardClocks;
use self::hint_timer::HintTimer;
use self::last_copies::UncheckedCopies;
use self::late::LatePeers;
use self::losses::{KnownLosses, Loss};
use self::records::Remembered;
use self::region_lag::RegionLags;
use self::staleness::Gaps;
use self::stamps::Stamps;
use self::stragglers::Stragglers;
use self::witness::Witness;
use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::cluster::records::is_given_up;
use crate::io::Effect;
use crate::outbox::Outbox;
use crate::stored::{OpenError, Records, Replica};

/// More staged bytes than this are applied at once, even while a sync is running. This bounds memory.
const MAX_STAGED_BYTES: usize = 8 << 20;

#[derive(Debug)]
pub(crate) struct Store {
    pub(super) replica: Replica,
    pub(crate) durable: Durable,
    pub(crate) fetches: Fetches,
    pub(crate) stamps: Stamps,
    /// Why the disk failed; `None` while it works.
    pub(super) failed: Option<String>,
    engine_damaged: bool,
    /// The epoch that this node knew when it opened its engine.
    opened_in: u64,

    pub(crate) confirmation: Confirmation,
    pub(crate) recovery: Recovery,
    pub(crate) doubt: Doubt,
    pub(super) unchecked_copies: UncheckedCopies,
    pub(super) stragglers: Stragglers,
    pub(crate) witness: Witness,
    pub(crate) losses: KnownLosses,
    pub(super) frozen: Frozen,
    pub(super) frontiers: Frontiers,
    /// Whether partitions that this node has handed over are still on its disk.
    pub(super) has_leftovers: bool,
    /// Whether the ring has gone on without this directory, so that it must never serve again.
    pub(crate) is_given_up: bool,
    /// Whether the replica has hints for this node itself. See [`crate::cluster::epoch`].
    pub(super) has_own_hints: bool,
    pub(crate) hint_timer: HintTimer,

    pub(super) heard: HeardClocks,
    pub(crate) region_lags: RegionLags,
    gaps: Gaps,
    pub(crate) late: LatePeers,
    pub(crate) calm: Calm,
    pub(crate) clients: ClientLoad,
}

/// What [`Store::commit`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Commit {
    /// Nothing is staged, or the batch waits for a sync or for more writes.
    NotDue,
    /// A batch was applied. It may have nothing but the node's own records.
    Applied {
        has_writes: bool,
    },
    Failed,
}

impl Store {
    /// `last_incarnation` is the one that has used this directory before, or 0.
    pub(crate) fn open(
        mut replica: Replica,
        cluster: &Cluster,
        catalog: &Catalog,
        last_incarnation: u64,
    ) -> Result<Store, OpenError> {
        let Remembered {
            losses,
            mut witness,
            gap_since_ms,
            is_whole,
            directory,
        } = Remembered::load(&replica)?;
        replica.log_mut().set_limit(cluster.settings().max_log_entries);
        if cluster.vouches.waits_after_restore() {
            replica.hints_mut().mark_outdated();
        }
        witness.end_incarnation(last_incarnation, replica.log().last_batch());
        records::put_last_batches(&mut replica, witness.last_batches());
        let is_member = cluster
            .topology()
            .is_some_and(|ring| ring.member(cluster.me()).is_some());
        let has_place = is_member && !cluster.ring.is_lost(cluster.me());
        let mut store = Store {
            durable: Durable::default(),
            fetches: Fetches::default(),
            stamps: Stamps::continuing(replica.log().last_stamp()),

            failed: None,
            is_given_up: is_given_up(&replica, has_place),
            engine_damaged: false,
            opened_in: cluster.epoch(),
            confirmation: Confirmation::default(),
            recovery: Recovery::new(directory),
            doubt: Doubt::default(),
            unchecked_copies: UncheckedCopies::default(),
            stragglers: Stragglers::Unknown,
            witness,
            losses,
            frozen: Frozen::default(),
            frontiers: Frontiers::default(),
            has_leftovers: false,
            has_own_hints: replica.hints().summary().contains_key(&cluster.me()),
            hint_timer: HintTimer::default(),
            heard: HeardClocks::default(),
            region_lags: RegionLags::default(),
            gaps: Gaps::default(),
            late: LatePeers::default(),
            calm: Calm::since(cluster.now()),
            clients: ClientLoad::IDLE,
            replica,
        };
        store.durable.begin_incarnation(store.replica.log().last_batch() + 1);
        if cluster.vouches.waits_after_restore() {
            store.set_directory(directory.max(Directory::Outdated));
        }
        store.hint_timer.schedule(cluster.now());
        if let Some(topology) = cluster.topology() {
            store.set_layout(topology)?;
        }
        store.retain_history(cluster, catalog);
        if store.replica.is_any_recovering() {
            // The replica may have found damage while it was opened.
            store.losses_mut().note(Loss::Certain);
        }
        store
            .confirmation
            .unconfirm_after_start(cluster, &store.replica, is_whole);
        store.gaps.open_all(cluster, &mut store.replica, gap_since_ms);
        Ok(store)
    }

    pub(crate) fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Why the disk failed; `None` while it works.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failed.as_deref()
    }

    /// Whether the disk failed because the engine's files are damaged.
    pub(crate) fn is_engine_damaged(&self) -> bool {
        self.engine_damaged
    }

    pub(crate) fn has_acknowledged_staged(&self) -> bool {
        self.durable.has_unawaited() && self.replica.staged_bytes() > 0
    }

    pub(crate) fn has_leftovers(&self) -> bool {
        self.has_leftovers
    }

    pub(crate) fn set_time(&mut self, wall_millis: u64) {
        self.replica.log_mut().set_time(wall_millis);
    }

    /// If the staged writes are due, applies them as one engine batch, and requests a sync unless one is running.
    pub(crate) fn commit(&mut self, outbox: &mut Outbox, now: Instant) -> Commit {
        self.confirmation.store_if_changed(&mut self.replica);
        let staged = self.replica.staged_bytes();
        if self.failed.is_some() || (staged == 0 && !self.durable.has_work()) {
            return Commit::NotDue;
        }
        if !self.durable.is_due(now) && staged < MAX_STAGED_BYTES {
            return Commit::NotDue;
        }
        let has_writes = self.replica.log().has_writes();
        self.replica.log_mut().set_last_stamp(self.stamps.last());
        let batch = match self.replica.commit() {
            Ok(batch) => batch,
            Err(error) => {
                self.on_engine_failed(outbox, &error);
                return Commit::Failed;
            }
        };
        debug_assert!(batch.is_some() || !has_writes, "writes always make a batch");
        if let Some(batch) = batch.filter(|_| has_writes || self.durable.has_staged_votes()) {
            self.durable.on_written(batch);
        }
        if let Some(batch) = self.durable.on_applied(now, batch) {
            outbox.record(EventKind::Sync, "begun", batch, 0);
            outbox.push(Effect::Sync { batch });
        }

        Commit::Applied { has_writes }
    }
}

impl Records for Store {
    fn get(&self, name: &'static str) -> Result<Option<Bytes>, EngineError> {
        self.replica.get(name)
    }

    fn put(&mut self, name: &'static str, bytes: &[u8]) {
        self.replica.put(name, bytes);
    }
}
