//! The end of a run with a standby, once all mishaps are over: the operator repairs it, switches to it, and empties the old primary.

use annulus_causality::ConflictPolicy;
use annulus_coordinator::Keep;
use annulus_coordinator::{Answer, BucketPatch, Level, LinkTask, Operation, Options, Patch, Request};

use super::clients::{self, Bucket, Fate, KEYS, Write};
use super::mishaps::self_and_peers;
use super::promises::{self, broken};
use super::{ALL, Run, Stage, is_following, link, link_into, link_name, named, order, promotion, removal};
use crate::faults;
use crate::oracles::Violation;
use crate::plan::linked::Mishap;
use crate::queue::SECOND;

const EQUAL_OR_STOPPED: &str = "a standby equals its source, or says that it does not";
const REPAIRED: &str = "a repair makes both sides equal";
const KEEPS_BOTH: &str = "a repair keeps both sides";
const STAYS_DELETED: &str = "a repair brings back no deleted key";
const SWITCH: &str = "a switch loses nothing";
const UNLINKED: &str = "an unlinked old primary deletes nothing";
const THIRD_SOURCE: &str = "a repair deletes nothing of another source";

/// Why an emptied standby does not show that it differs.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Disguise {
    Nothing,
    /// It has not reached its source.
    CutLine,
    SecondSource,
    /// One of its nodes has not heard that it is a standby.
    LoneNode,
}

impl Run<'_> {
    pub(super) fn check_standby(&mut self) -> Stage {
        self.set_up_again()?;
        self.advance(20 * SECOND);
        self.check_eventually(EQUAL_OR_STOPPED, |run| {
            let links = run.connections_of(1).ok_or("the links cannot be listed")?;
            for link in links.iter().filter(|link| !link.differs) {
                if !is_following(link) || link.task.is_some() {
                    return Err(format!("{link:?}"));
                }
                run.compare_stored(link.covers.bucket())?;
            }
            Ok(())
        })?;
        self.look_at_standby();
        // These take nothing from the source, and add nothing to the standby.
        let is_harmless = |what| {
            use Mishap::{Drain, KeepBoth, KeepSource, StandbyLosesDisk, StandbyRestored, Verify};
            matches!(
                what,
                Verify | Drain | KeepSource | KeepBoth | StandbyLosesDisk | StandbyRestored
            )
        };
        if self.links.mishaps.iter().all(|mishap| is_harmless(mishap.what)) {
            self.await_following()?;
            self.check_no_false_difference()?;
        }
        // A link that has stopped notices a further restore only when it goes on, and then ends its order.
        self.order_all(1, LinkTask::Verify)?;
        let mut deleted = Vec::new();
        if self.plan.seed.is_multiple_of(3) {
            self.allow_to_empty()?;
            self.order_all(1, LinkTask::Repair(Keep::Source))?;
        } else {
            deleted = self.delete_some_keys()?;
            self.keep_both()?;
        }
        let links = self.await_links(1, "the repair", |link| link.task.is_none())?;
        if let Some(link) = links.iter().find(|link| link.differs) {
            return broken(REPAIRED, format!("{link:?}"));
        }
        self.check_eventually(REPAIRED, |run| run.compare_stored(ALL))?;
        self.check_counted_once()?;
        self.check_still_deleted(&deleted)?;
        if self.plan.seed % 7 < 2 {
            self.repair_former_hub()?;
        }
        self.switch()?;
        self.empty_old_primary()
    }

    /// The operator's commands may have failed, and a restore may have taken a declaration back.
    fn set_up_again(&mut self) -> Stage {
        // A removal may take effect until it is answered.
        self.wait_until("the operator's commands are answered", |run| {
            !run.clusters.world(1).is_operator_waiting()
        })?;
        for (bucket, conflicts) in self.clients.buckets {
            let patch = BucketPatch {
                conflicts: Patch::Set(conflicts),
                ..BucketPatch::default()
            };
            let request = Request::PatchBucket(named(bucket), Box::new(patch));
            (0..2).try_for_each(|cluster| self.insist(cluster, &request))?;
        }
        for bucket in self.linked_buckets() {
            let is_set_up = |link: &_| link_name(0, bucket) == *link;
            let links = self.await_links(1, "listing the links", |_| true)?;
            if !links.iter().any(|link| is_set_up(&link.name) && link.is_standby) {
                self.insist(1, &link(0, bucket, Some(true)))?;
            }
        }
        Ok(())
    }

    /// Compares one bucket, or all. The stored values of `lww` buckets may have expired, so they are read.
    fn compare_stored(&mut self, only: &str) -> Result<(), String> {
        let (source, standby) = (self.stored(0), self.stored(1));
        for bucket in self
            .clients
            .buckets
            .into_iter()
            .filter(|bucket| only == ALL || only == bucket.0)
        {
            for key in (0..KEYS).filter(|key| source[&(bucket.0, *key)] != standby[&(bucket.0, *key)]) {
                let [there, here] = [0, 1].map(|cluster| self.read_all_owners(cluster, (bucket, key)));
                let (there, here) = (there?, here?);
                if there != here {
                    return Err(format!(
                        "{}/k{key} is {there:?} at the source, and {here:?} at its standby",
                        bucket.0
                    ));
                }
            }
        }
        Ok(())
    }

    /// A link for all buckets refuses to empty one whose keys the source has lost. The operator does what its message says.
    fn allow_to_empty(&mut self) -> Stage {
        if !self.links.for_all {
            return Ok(());
        }
        for bucket in self.clients.buckets {
            let write = clients::any_write(bucket.1);
            self.insist(0, &clients::request((bucket, KEYS), write, clients::strict()))?;
        }
        self.order_all(1, LinkTask::Verify).map(drop)
    }

    /// Deletes keys of the first bucket at the source, which may have lost their values. Returns these keys.
    fn delete_some_keys(&mut self) -> Result<Vec<u32>, Violation> {
        if !self.links.stays_linked_after_loss() {
            return Ok(Vec::new());
        }
        let values = self.clients.buckets[0];
        let keys: Vec<u32> = (0..KEYS).step_by(2).collect();
        for &key in &keys {
            let writes = self.clients.writes.entry((values.0, key)).or_default();
            writes.push(Write {
                cluster: 0,
                adds: None,
                removes: writes.iter().filter_map(|write| write.adds).collect(),
                is_strict: true,
                fate: Fate::Unknown,
            });
            self.delete((values, key))?;
        }
        Ok(keys)
    }

    /// Deletes a key in the first cluster, without a token.
    fn delete(&mut self, key: (Bucket, u32)) -> Stage {
        let delete = Operation::Write {
            value: None,
            token: None,
            condition: None,
        };
        self.insist(0, &clients::request(key, delete, clients::strict()))
    }

    fn check_still_deleted(&mut self, keys: &[u32]) -> Stage {
        let (bucket, stored) = (self.clients.buckets[0].0, self.stored(0));
        match keys.iter().find(|key| !stored[&(bucket, **key)].is_empty()) {
            Some(key) => broken(
                STAYS_DELETED,
                format!("{bucket}/k{key} is {:?}", stored[&(bucket, *key)]),
            ),
            None => Ok(()),
        }
    }

    /// Does what `annulus link repair --keep both` does. A counter may not allow that, and then the operator keeps the source.
    fn keep_both(&mut self) -> Stage {
        // A verification can make a link doubt what it has believed so far.
        self.order_all(1, LinkTask::Verify)?;
        let before = self.stored(1);
        self.order_all(1, LinkTask::Repair(Keep::Both))?;
        self.change_links(0, |bucket| link(1, bucket, None))?;
        self.change_links(0, |bucket| order(1, bucket, LinkTask::Drain))?;
        self.await_links(0, "the link back", |link| link.task.is_none() || link.differs)?;
        self.change_links(0, |bucket| removal(1, bucket))?;
        let links = self.order_all(1, LinkTask::Verify)?;
        let after = self.stored(1);
        self.check_kept(KEEPS_BOTH, &before, &after)?;
        self.check_counted_once()?;
        let has_counters = self.clients.buckets.contains(&("counters", ConflictPolicy::Counter));
        let counters = if self.links.for_all { ALL } else { "counters" };
        if has_counters
            && links
                .iter()
                .any(|link| link.differs && link.covers.bucket() == counters)
        {
            self.allow_to_empty()?;
            self.insist(1, &order(0, counters, LinkTask::Repair(Keep::Source)))?;
        }
        Ok(())
    }

    fn check_counted_once(&mut self) -> Stage {
        for ((bucket, key), count) in [self.stored(0), self.stored(1)].into_iter().flatten() {
            let writes = self.clients.writes.get(&(bucket, key)).into_iter().flatten();
            let most: u64 = writes
                .filter(|write| write.fate != Fate::Refused)
                .filter_map(|write| write.adds)
                .sum();
            if self.clients.buckets.contains(&(bucket, ConflictPolicy::Counter)) && count[..] > [most][..] {
                return broken(
                    promises::ONCE,
                    format!("{bucket}/k{key} is {count:?}, but clients have added only {most}"),
                );
            }
        }
        Ok(())
    }

    /// The standby has had a second source, whose key a repair must leave. Only that source can delete it.
    fn repair_former_hub(&mut self) -> Stage {
        let (values, shop, key) = (self.clients.buckets[0], ("shop", ConflictPolicy::Siblings), u32::MAX);
        let put = |key| clients::request(key, clients::any_write(shop.1), clients::strict());
        self.insist(0, &put((shop, key)))?;
        // A repair does not empty a bucket whose source has no key.
        self.insist(0, &put((values, KEYS)))?;
        for is_kept in [true, false] {
            self.insist(1, &link_into(values.0, (0, shop.0), Some(true)))?;
            if !is_kept {
                self.await_links(1, "the second link", |link| {
                    link.name != link_name(0, shop.0) || is_following(link)
                })?;
                self.delete((shop, key))?;
            }
            self.await_key((values, key), is_kept)?;
            self.insist(1, &removal(0, shop.0))?;
            self.order_all(1, LinkTask::Verify)?;
            self.order_all(1, LinkTask::Repair(Keep::Source))?;
            self.await_key((values, key), is_kept)?;
        }
        Ok(())
    }

    /// Waits until the standby has a key of its second source, or lacks it.
    fn await_key(&mut self, key: (Bucket, u32), is_wanted: bool) -> Stage {
        self.check_eventually(THIRD_SOURCE, |run| {
            match run.ask(1, 0, clients::request(key, Operation::Get, clients::strict())) {
                Some(Ok(Answer::Found(found))) if found.versions.is_empty() != is_wanted => Ok(()),
                reply => Err(format!("the standby answers {reply:?}")),
            }
        })
    }

    /// Does what `annulus link switch` does, while each node of the source has writes that the others lack, and get late.
    fn switch(&mut self) -> Stage {
        let (values, nodes) = (self.clients.buckets[0], self.plan.nodes);
        self.await_following()?;
        self.change_links(0, |bucket| link(1, bucket, None))?;
        self.await_following()?;
        let all: Vec<(usize, usize)> = (0..nodes).flat_map(|node| self_and_peers(nodes, node)).collect();
        let world = self.clusters.world(0);
        all.iter()
            .for_each(|&(from, to)| world.connection_mut(from, to).without_catch_up += 1);
        faults::cut(world, all.clone());
        let mut acknowledged = Vec::new();
        for (key, node) in (KEYS + 1..).zip(0..nodes) {
            let put = Operation::Write {
                value: Some(clients::new_value(0)),
                token: None,
                condition: None,
            };
            let options = Options {
                w: Some(Level::One),
                ..Options::default()
            };
            let reply = self.ask(0, node, clients::request((values, key), put, options));
            acknowledged.extend(matches!(reply, Some(Ok(Answer::Written(_)))).then_some(key));
        }
        faults::mend(self.clusters.world(0), all.clone());
        self.change_links(0, |bucket| link(1, bucket, Some(true)))?;
        self.wait_until("the source delivers its hints", |run| {
            run.clusters.world(0).all_nodes(|usage| usage.hints == 0)
        })?;
        self.change_links(1, |bucket| order(0, bucket, LinkTask::Drain))?;
        self.advance(5 * SECOND);
        let links = self.await_links(1, "listing the links", |_| true)?;
        let is_drained = links.iter().all(|link| link.task.is_none());
        if is_drained {
            self.check_has(SWITCH, &acknowledged)?;
        }
        let world = self.clusters.world(0);
        all.iter()
            .for_each(|&(from, to)| world.connection_mut(from, to).without_catch_up -= 1);
        self.await_links(1, "drain", |link| link.task.is_none())?;
        self.check_has(SWITCH, &acknowledged)?;
        self.change_links(1, promotion)
    }

    /// Checks that the new primary has these keys of the first bucket.
    fn check_has(&mut self, promise: &'static str, keys: &[u32]) -> Stage {
        for key in keys {
            let get = clients::request((self.clients.buckets[0], *key), Operation::Get, clients::strict());
            if matches!(self.ask(1, 0, get), Some(Ok(Answer::Found(found))) if found.versions.is_empty()) {
                return broken(promise, format!("the new primary lacks k{key}"));
            }
        }
        Ok(())
    }

    fn empty_old_primary(&mut self) -> Stage {
        let values = self.clients.buckets[0];
        let before = self.stored(1);
        self.change_links(0, |bucket| removal(1, bucket))?;
        let keys: Vec<u32> = (0..KEYS).filter(|key| !before[&(values.0, *key)].is_empty()).collect();
        keys.iter().try_for_each(|key| self.delete((values, *key)))?;
        self.advance(5 * SECOND);
        self.check_has(UNLINKED, &keys)?;
        self.reuse_old_primary()?;
        self.check_has(UNLINKED, &keys)
    }

    /// The operator makes the emptied cluster a standby again, and prepares the next switch.
    fn reuse_old_primary(&mut self) -> Stage {
        use Disguise::{CutLine, LoneNode, Nothing, SecondSource};
        // The remainders by 3 and by powers of two decide other things.
        let disguise = [CutLine, SecondSource, LoneNode, Nothing, CutLine][self.plan.seed as usize % 5];
        match disguise {
            Nothing => {}
            CutLine => self.clusters.set_cut((1, 0), true),
            SecondSource => self.insist(0, &link_into(self.clients.buckets[0].0, (1, "spare"), Some(true)))?,
            LoneNode => faults::cut(self.clusters.world(0), self_and_peers(self.plan.nodes, 0)),
        }
        for bucket in self.linked_buckets() {
            self.insist_at((0, 1), &link(1, bucket, Some(true)))?;
        }
        if disguise == LoneNode {
            // Some keys may have lost their majority, so the link may never catch up.
            self.advance(10 * SECOND);
        } else {
            self.await_links(0, "the emptied standby", |link| {
                disguise == CutLine || link.differs || is_following(link)
            })?;
        }
        self.change_links(1, |bucket| link(0, bucket, None))?;
        self.advance(5 * SECOND);
        match disguise {
            Nothing | SecondSource => return Ok(()),
            CutLine => self.clusters.set_cut((1, 0), false),
            LoneNode => faults::mend(self.clusters.world(0), self_and_peers(self.plan.nodes, 0)),
        }
        self.advance(5 * SECOND);
        Ok(())
    }
}
