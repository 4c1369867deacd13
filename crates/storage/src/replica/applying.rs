//! Joins the delta of a write, a hint or a repair into the replica.

use std::borrow::Cow;

use annulus_causality::{CausalContext, Object, Side};
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Address, PartitionId};
use bytes::Bytes;

use super::keys::shared_object_key;
use super::{ApplyError, Replica, SCOPE_OFFSET, Sender, check_plausible};
use crate::clocks::Volume;
use crate::engine::{Engine, EngineError};
use crate::log::{Brought, Source};
use crate::log_index::KeyHash;

/// A delta without its values.
#[derive(Clone, Copy, Debug)]
pub struct Brings<'a> {
    /// All of its dots, including those of its versions.
    pub dots: &'a CausalContext,
    /// The dots of its versions.
    pub live: &'a CausalContext,
    /// Its context.
    pub context: &'a CausalContext,
}

/// The effect of applying a delta.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Applied {
    /// Whether the stored object changed.
    pub changed: bool,
    /// Whether the partition's clock gained a dot.
    pub new_dots: bool,
    /// Whether the object keeps a version that the delta lacks.
    pub has_others: bool,
    /// Whether one of those is a touch.
    pub has_touches: bool,
}

impl Applied {
    /// Whether anything was staged. If not, the delta had been applied before.
    pub fn staged(self) -> bool {
        self.changed || self.new_dots
    }
}

impl<E: Engine> Replica<E> {
    /// Whether the log names a write of this key that the write with the dots `own` has not `seen`. That also finds a value which has been
    /// deleted here since.
    pub fn has_logged_beyond(&self, address: &Address, seen: &CausalContext, own: &CausalContext) -> bool {
        let clock = self.clocks.get(address.partition);
        if clock.is_subset(seen) {
            return false;
        }
        let key = KeyHash::of(&shared_object_key(address)[SCOPE_OFFSET..]);
        let batches = |dots| self.log.index().batches_of(address.partition, key, dots);
        // An earlier coordinator of the same write has added a dot of its own.
        let unseen = clock.difference(seen);
        batches(&unseen).iter().any(|batch| !batches(own).contains(batch))
    }

    /// Whether applying this delta would change neither the object nor the clock.
    pub fn has(&self, address: &Address, brings: Brings<'_>) -> Result<bool, EngineError> {
        let Brings { dots, live, context } = brings;
        // Check the clock first: the object may be large.
        if !dots.is_subset(self.clock(address.partition)) {
            return Ok(false);
        }
        let object = self.read(address)?;
        let mut replaced = object
            .dots()
            .filter(|dot| context.contains(*dot) && !live.contains(*dot));
        Ok(context.is_subset(object.context()) && replaced.next().is_none())
    }

    /// Joins a filled delta into the stored object and stages the result.
    ///
    /// The partition's clock gains `dots` and the dots of the delta's versions, but not the delta's context: the replica may not
    /// have the writes that the context covers. Applying a delta again changes nothing.
    pub fn apply(&mut self, address: &Address, delta: Object, dots: &CausalContext) -> Result<Applied, ApplyError> {
        self.apply_from(Sender::Current, address, delta, dots)
    }

    /// [`Replica::apply`] for a hint, which may be outdated.
    pub fn apply_from(
        &mut self,
        sender: Sender,
        address: &Address,
        delta: Object,
        dots: &CausalContext,
    ) -> Result<Applied, ApplyError> {
        self.apply_delta(address, delta, dots, Source::Unknown, sender)
    }

    /// [`Replica::apply`] for a single write. If it adds a version, the log does not take its other dots for removals.
    pub fn apply_write(
        &mut self,
        address: &Address,
        delta: Object,
        dots: &CausalContext,
    ) -> Result<Applied, ApplyError> {
        self.apply_delta(address, delta, dots, Source::Write(dots), Sender::Current)
    }

    /// [`Replica::apply`] for a node's removal of expired versions. The log tells it from a client's delete.
    pub fn apply_expiry(
        &mut self,
        address: &Address,
        delta: Object,
        dots: &CausalContext,
    ) -> Result<Applied, ApplyError> {
        self.apply_delta(address, delta, dots, Source::Expiry, Sender::Current)
    }

    /// [`Replica::apply`] for the write that merges a key from a linked cluster. If it changes nothing that feeds show, they get no event.
    /// Otherwise it would echo between the clusters for ever.
    pub fn apply_merge(
        &mut self,
        address: &Address,
        delta: Object,
        dots: &CausalContext,
    ) -> Result<Applied, ApplyError> {
        // A version that is new here needs an event even if it was replaced already: a reader may have got it from another owner.
        let clock = self.clocks.get(address.partition);
        let may_be_quiet = delta.dots().all(|dot| clock.contains(dot));
        self.apply_delta(
            address,
            delta,
            dots,
            Source::Merge { dots, may_be_quiet },
            Sender::Current,
        )
    }

    pub(super) fn apply_delta(
        &mut self,
        address: &Address,
        delta: Object,
        dots: &CausalContext,
        source: Source<'_>,
        sender: Sender,
    ) -> Result<Applied, ApplyError> {
        self.disk.check()?;
        debug_assert!(
            address.partition.is_one_of(self.layout.partitions()),
            "the address must follow the layout"
        );
        let (own, mut dots) = (dots, Cow::Borrowed(dots));
        if !delta.dots().all(|dot| dots.contains(dot)) {
            dots.to_mut().extend(delta.dots());
        }
        if planted(Mutant::ClockBeforeObjects) {
            dots.to_mut().union(delta.context());
        }
        check_plausible(&dots)?;
        // A delta may carry versions of other writes. Only its own dots decide whether it is skipped, if the caller names any.
        if self.are_closed(address.partition, if own.is_empty() { &dots } else { own }) {
            return Ok(Applied::default());
        }
        let key = shared_object_key(address);
        let is_recovering = self.is_recovering(address.partition);
        let is_new_delete = is_recovering && delta.versions().is_empty() && sender == Sender::Current;
        let deleted = is_new_delete.then(|| delta.context().clone());
        let (before, joined) = self.joined(address.partition, &key, delta, sender)?;
        let brought = Brought {
            key: &key,
            dots: &dots,
            before: &before,
            after: &joined,
            source,
        };
        if is_recovering {
            self.note_real_removals(brought, deleted, sender);
        }
        let new_dots = self.incorporate(address.partition, [brought]);
        let others = || joined.versions().iter().filter(|(dot, _)| !dots.contains(*dot));
        let has_others = others().next().is_some();
        let has_touches = has_others && others().any(|(_, version)| version.touched().is_some());
        let changed = self.stage_object(address.partition, &key, before, joined);
        Ok(Applied {
            changed,
            new_dots,
            has_others,
            has_touches,
        })
    }

    /// Whether all of these dots belong to closed actors. Such a write is incorporated already, or never happened and must not
    /// replace anything.
    fn are_closed(&self, partition: PartitionId, dots: &CausalContext) -> bool {
        let clock = self.clocks.get(partition);
        let mut spans = dots.spans().peekable();
        spans.peek().is_some() && spans.all(|span| clock.is_closed(span.dots().start().actor))
    }

    /// Returns the stored object, and the result of joining a filled delta into it.
    pub(super) fn joined(
        &self,
        partition: PartitionId,
        key: &Bytes,
        delta: Object,
        sender: Sender,
    ) -> Result<(Object, Object), EngineError> {
        let before = self.stored(key)?;
        let known = self.known(partition, key);
        let ours = Side {
            object: &before,
            clock: &known,
        };
        let theirs = Side {
            object: &delta,
            clock: &CausalContext::new(),
        };
        let joined = self.join_around_void_write(partition, key, ours, theirs, sender);
        let joined = joined.unwrap_or_else(|| before.joined_with(&known, delta));
        Ok((before, joined))
    }

    /// Adds the dots of each key to the clock and the log. Returns whether any was new.
    ///
    /// While the parts of a divided partition share a clock, the dots are added to all of them.
    pub(super) fn incorporate<'a>(
        &mut self,
        partition: PartitionId,
        brought: impl IntoIterator<Item = Brought<'a>>,
    ) -> bool {
        let sharing = self.dividing.filter(|dividing| dividing.shares_clocks);
        let whole = sharing.map_or(partition, |dividing| self.layout.whole_in(dividing.from, partition));
        self.log_dots(partition, whole, brought)
    }

    /// Adds the dots that `partition` lacks to the clocks of all parts of `whole`, and to the log. Also logs the keys whose versions change
    /// without a new dot. Returns whether there was a new dot.
    pub(super) fn log_dots<'a>(
        &mut self,
        partition: PartitionId,
        whole: PartitionId,
        brought: impl IntoIterator<Item = Brought<'a>>,
    ) -> bool {
        debug_assert!(self.layout.is_part_of(partition, whole), "the clock must gain the dots");
        let mut all = CausalContext::new();
        let mut received = Volume::default();
        for brought in brought {
            let new = brought.dots.difference(self.clocks.get(partition));
            self.log.add(&self.layout, whole, &brought, &new);
            if !new.is_empty() {
                received.add(brought.volume(&new));
                all.union(&new);
            }
        }
        // Add all dots at once: streamed objects arrive in key order, and would otherwise split the clock into many small ranges.
        if !all.is_empty() {
            self.layout
                .parts_of(whole)
                .for_each(|part| self.clocks.receive(part, &all, received));
        }
        !all.is_empty()
    }

    /// Closes actors: all of their writes are incorporated, and there will be no new ones.
    pub fn close(&mut self, partition: PartitionId, closed: &CausalContext) {
        debug_assert!(
            closed.spans().all(|span| span.is_closed()),
            "only whole actors can be closed"
        );
        self.join_clock(partition, closed);
    }

    /// Adds dots without keys. Everything that belongs to them must be stored.
    pub(super) fn join_clock(&mut self, partition: PartitionId, clock: &CausalContext) {
        let new = clock.difference(self.clocks.get(partition));
        if !new.is_empty() {
            self.clocks.add(partition, &new);
            self.log.join(partition, new);
        }
    }
}
