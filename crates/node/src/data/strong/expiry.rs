//! Leaders delete the values and the remembered answers whose time is over. A request that meets such a value first deletes it itself.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::{Address, Group};
use annulus_storage::{Expiring, KeyWrite, Writes, expiry};

use super::{Groups, judge};
use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::data::Context;
use crate::data::store::Store;
use crate::data::store::fetches::{Readahead, Stage};

/// Shortest pause between two rounds, so that an entry deletes many keys.
const PAUSE: Duration = Duration::from_millis(20);
/// The same for remembered answers. Nobody waits for their end.
const ANSWERS_PAUSE: Duration = Duration::from_millis(500);
/// A pass begins each second. It looks this far ahead, in milliseconds, to learn whether it must run again before.
const LOOK_AHEAD: u64 = 1100;
/// Keys that a round looks at.
const MAX_LOOKS: usize = 1024;
/// Approximate size of the values that a round reads.
const VALUE_BYTES: usize = 2 << 20;

#[derive(Debug, Default)]
pub(super) struct Sweep {
    pub(super) due: Option<Instant>,
    /// The last key that this pass has looked at. `None` between two passes.
    last: Option<Expiring>,
    /// When the next pass is needed, as far as this one has seen.
    next_pass: Option<Instant>,
    readahead: Readahead,
}

impl Sweep {
    pub(super) fn plan(&mut self, at: Instant) {
        let planned = if self.last.is_some() {
            &mut self.next_pass
        } else {
            &mut self.due
        };
        *planned = Some(planned.map_or(at, |planned| planned.min(at)));
    }

    /// These writes were applied. Some may end before the next pass.
    pub(super) fn note(&mut self, cluster: &Cluster, writes: &Writes) {
        let values = writes.writes.iter().filter(|write| !write.bucket.is_internal());
        if let Some(first) = values.filter_map(|write| write.version.as_ref()?.expires).min() {
            let left = Duration::from_millis(first.saturating_sub(cluster.wall_millis()));
            self.plan(cluster.now() + left.max(PAUSE));
        }
    }
}

impl Groups {
    pub(super) fn end_expired(&mut self, cx: &mut Context<'_>) {
        let (cluster, now) = (cx.cluster, cx.cluster.now());
        if self.sweep.due.take_if(|due| *due <= now).is_none()
            || cx.store.check_disk_space(cluster, Stores::Nothing).is_err()
        {
            return;
        }
        let until = cluster.wall_millis().saturating_add(LOOK_AHEAD);
        let mut found = expiry::strong_keys(&cx.store.replica, self.sweep.last.as_ref(), until, MAX_LOOKS)
            .unwrap_or_else(|error| {
                cx.store.on_unreadable(cx.outbox, "expiry", &error);
                Vec::new()
            });
        let is_led = |expiring: &Expiring| {
            self.held
                .get(&group_of(expiring))
                .is_some_and(|held| held.lead.is_some())
        };
        let is_read = |expiring: &Expiring| expiring.expires <= cluster.wall_millis() && is_led(expiring);
        let needed = |store: &Store, stage| match stage {
            Stage::Names => Vec::new(),
            Stage::Objects => {
                let read = found.iter().filter(|expiring| is_read(expiring));
                store
                    .replica
                    .disk()
                    .fetch_keys(read.map(|expiring| expiring.address.clone()), 2 * VALUE_BYTES)
            }
        };
        if !self.sweep.readahead.is_done(cluster, cx.store, cx.outbox, needed) {
            self.sweep.due = Some(now + PAUSE);
            return;
        }
        let is_full = cut_after_bytes(cx.store, &mut found, is_read) || found.len() == MAX_LOOKS;
        let mut by_group = BTreeMap::<Group, Vec<&Expiring>>::new();
        let mut next_pass = self.sweep.next_pass.take();
        let mut plan = |at: Instant, address: &Address| {
            let at = at.max(
                now + if address.bucket.is_internal() {
                    ANSWERS_PAUSE
                } else {
                    PAUSE
                },
            );
            next_pass = Some(next_pass.map_or(at, |planned| planned.min(at)));
        };
        for expiring in &found {
            match expiring.expires.checked_sub(cluster.wall_millis()) {
                _ if !is_led(expiring) => {}
                Some(left @ 1..) => plan(now + Duration::from_millis(left + 1), &expiring.address),
                _ => by_group.entry(group_of(expiring)).or_default().push(expiring),
            }
        }
        for (group, expired) in by_group {
            let Some(Ok(mut serving)) = self.held.get_mut(&group).map(|held| held.serving(cx, group)) else {
                continue;
            };
            let (mut deletes, mut freed) = (Vec::new(), 0);
            for Expiring { address, .. } in expired {
                let Address { bucket, key, .. } = address;
                let Ok(Some((_, version))) = serving.read(cx, bucket, key) else {
                    continue;
                };
                match serving
                    .timer
                    .end_of(&version, cluster.time.jump_since(version.modified))
                {
                    Some(end) if end <= now => {
                        freed += if bucket.is_internal() {
                            judge::answer_bytes(&version)
                        } else {
                            0
                        };
                        deletes.push(KeyWrite {
                            bucket: bucket.clone(),
                            key: key.clone(),
                            version: None,
                            is_expiry: true,
                        });
                    }
                    Some(end) => plan(end, address),
                    None => {}
                }
            }
            // Reading may have found damage.
            if !deletes.is_empty() && cx.store.copy_of(group).is_exact() {
                cx.outbox.counters.versions_expired += deletes.len() as u64;
                serving.propose(cx, deletes, -(freed as i64));
                self.touched.insert(group);
            }
        }
        let has_more = is_full && found.last().is_some_and(|last| last.expires <= cluster.wall_millis());
        self.sweep = if has_more {
            Sweep {
                due: Some(now + PAUSE),
                last: found.last().cloned(),
                next_pass,
                ..Sweep::default()
            }
        } else {
            Sweep {
                due: next_pass,
                ..Sweep::default()
            }
        };
    }
}

fn group_of(expiring: &Expiring) -> Group {
    Group::at(expiring.address.partition.placement, expiring.address.position)
}

/// Truncates `found` once the values to read reach [`VALUE_BYTES`]. Returns whether they do.
fn cut_after_bytes(store: &Store, found: &mut Vec<Expiring>, is_read: impl Fn(&Expiring) -> bool) -> bool {
    let mut bytes = 0;
    let last = found.iter().position(|expiring| {
        if is_read(expiring) {
            // The read that follows reports an error.
            bytes += store
                .replica
                .read(&expiring.address)
                .map_or(0, |object| object.value_bytes());
        }
        bytes >= VALUE_BYTES
    });
    last.inspect(|last| found.truncate(last + 1)).is_some()
}
