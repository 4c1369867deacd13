//! Reads the objects of a placement before buckets are split off from it. The change waits until every member has done that.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_storage::splitting;

use crate::data::Context;
use crate::data::replication::pace::Pace;
use crate::data::store::Store;
use crate::data::store::fetches::{LOOK_FOR_FETCHES, Readahead, Stage};

/// While no clients send requests, a step reads this many times as much.
const IDLE_FACTOR: usize = 16;
/// The shortest pause between two steps.
const PAUSE: Duration = Duration::from_millis(1);

#[derive(Debug)]
pub(crate) struct Splitting {
    pace: Pace,
    readahead: Readahead,
}

impl Splitting {
    pub(crate) fn starting(now: Instant) -> Splitting {
        Splitting {
            pace: Pace::starting(now),
            readahead: Readahead::default(),
        }
    }

    pub(crate) fn next_deadline(&self, store: &Store) -> Option<Instant> {
        self.pace.next_deadline(has_work(store))
    }

    pub(crate) fn prepare_some(&mut self, cx: &mut Context<'_>) {
        let (cluster, now) = (cx.cluster, cx.cluster.now());
        let is_busy = cx.store.clients.is_busy(cluster);
        if !self.pace.is_due(now, is_busy) || !has_work(cx.store) {
            return;
        }
        let budget = cluster.settings().split_bytes * if is_busy { 1 } else { IDLE_FACTOR };
        let needed = |store: &Store, stage| match stage {
            Stage::Names => Vec::new(),
            Stage::Objects => splitting::fetch(&store.replica, budget),
        };
        if !self.readahead.is_done(cluster, cx.store, cx.outbox, needed) {
            return self.pace.rest(now, LOOK_FOR_FETCHES);
        }
        match splitting::step(&mut cx.store.replica, budget) {
            Ok(()) => self.pace.rest(now, PAUSE),
            Err(error) => {
                self.pace.rest(now, Duration::from_secs(1));
                cx.store.on_unreadable(cx.outbox, "split", &error);
            }
        }
    }
}

fn has_work(store: &Store) -> bool {
    splitting::unprepared(&store.replica) > 0 && store.failed.is_none()
}
