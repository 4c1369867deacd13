//! Coordinates writes.
//!
//! The coordinator turns a write into one delta, and `sending.rs` sends it to all owners. An owner that misses it gets it later, from
//! another owner's log or from a fallback's hint.

use std::sync::Arc;

use annulus_causality::{CausalContext, ConflictPolicy, Count, MergeEffect, Object, Timestamp, Version};
use annulus_coordinator::{
    Answer, Durability, Failure, Mode, NewValue, Outcome, Spread, Tally, Verdict, WriteRound, WriteStep, Written,
};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Delta, MAX_SIBLINGS_BYTES, Promise, Testimony, WriteIdentity};
use annulus_ring::{Address, Layout, NodeId};
use annulus_sorting::Order as _;

use crate::catalog::origins::origin;
use crate::catalog::why_sealed;
use crate::cluster::Cluster;
use crate::cluster::disk_space::{Stores, full_disks_of};
use crate::cluster::regions::regions_answering;
use crate::cluster::token::seal;
use crate::data::participants::regional::check_each_region;
use crate::data::participants::{RequestNodes, participants};
use crate::data::request::change::{as_coordinator, under_new_dots};
use crate::data::request::forwarded::{ForwardedWrite, Replaces};
use crate::data::request::options::{Expiry, ResolvedOptions};
use crate::data::request::read::etag_of;
use crate::data::request::sending::{AbridgedChange, run_write_steps};
use crate::data::request::testimony::Hearing;
use crate::data::request::{Behaviour, Requests, session};
use crate::data::store::Store;
use crate::data::store::durable::Completion;
use crate::data::{Context, DataPath};
use crate::requester::{Requester, TaskId};
use crate::task::{Task, timed_out};

/// A write that this node coordinates.
#[derive(Debug)]
pub(crate) struct WriteWork {
    pub(super) round: WriteRound,
    pub(super) write: PreparedWrite,
    /// The epoch whose owners the round counts.
    pub(super) epoch: u64,
    pub(super) options: ResolvedOptions,
    /// `None` if the write promises nothing, or has been answered.
    pub(super) hearing: Option<Hearing>,
    n: u8,
    /// Whether more than half of `n` are a majority of all owners, also after the change of the ring in progress.
    counts_all: bool,
}

impl WriteWork {
    /// Whether enough owners have stored the write, and enough have said what it has missed.
    fn verdict(&self) -> Verdict {
        match (self.round.verdict(), &self.hearing) {
            (Verdict::Met, Some(hearing)) => hearing.verdict(self.round.is_over()),
            (verdict, _) => verdict,
        }
    }
}

impl Behaviour for Task<WriteWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.round.quorum().holds(peer)
    }

    fn on_peer_lost(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>, peer: NodeId) {
        data.requests.on_write_failure(cx, self, peer);
    }

    /// If the client has no reply yet, tells it that the outcome is unknown. A coordinator that is a fallback keeps hints for the owners
    /// that have not answered.
    fn on_timer(mut self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>) {
        let mut steps = Vec::new();
        self.work.round.on_deadline(&mut steps);
        run_write_steps(cx, &mut self, steps);
        if !self.replied {
            let Tally { required, answered, .. } = self.work.round.quorum().decisive();
            let failure = timed_out(required, answered, Outcome::Unknown);
            data.requests.reply(cx, self.requester, Err(failure));
        }
    }

    fn on_divided(&mut self, layout: &Layout) {
        self.work.write.address.relocate(layout);
    }

    fn dots(&self) -> CausalContext {
        self.work.write.delta.dots.clone()
    }
}

/// A write that this node is about to coordinate.
#[derive(Debug)]
pub(crate) struct NewWrite {
    pub(crate) address: Address,
    /// `None` for a delete.
    pub(crate) value: Option<NewValue>,
    /// Whether it deletes all values, and not only those that its client has seen.
    pub(crate) deletes_all: bool,
    /// What the client has seen, if it sent a token.
    pub(crate) context: Option<CausalContext>,
    /// `None` if the client reached this node directly.
    pub(crate) forwarded: Option<Box<ForwardedWrite>>,
    /// The result of the read that preceded the write, if there was one.
    pub(crate) found: Option<Object>,
    /// See [`Written::unconfirmed`].
    pub(crate) unconfirmed: u8,
    /// What the session has seen, if there is one.
    pub(crate) seen: Option<CausalContext>,
    pub(crate) promise: Option<Promise>,
    pub(crate) options: ResolvedOptions,
}

impl NewWrite {
    pub(super) fn stores(&self) -> Stores {
        match self.value {
            Some(_) => Stores::Values,
            None => Stores::Nothing,
        }
    }

    pub(super) fn deletes_counter(&self) -> bool {
        self.value.is_none() && self.options.policy == ConflictPolicy::Counter
    }

    /// Whether the client's token names the replaced versions, so that every coordinator would replace the same ones. With a condition, the
    /// context also covers what this coordinator has read, and another one may read other versions.
    fn names_what_it_replaces(&self) -> bool {
        self.context.is_some() && self.found.is_none() && self.options.policy != ConflictPolicy::LastWriteWins
    }
}

/// A write with its delta, ready to be sent.
#[derive(Debug)]
pub(crate) struct PreparedWrite {
    pub(crate) address: Address,
    pub(crate) delta: Arc<Delta>,
    /// What the owners get first, if the delta has the whole key but little of it is new.
    pub(crate) abridged: Option<AbridgedChange>,
    /// The token for the client.
    pub(crate) token: String,
    /// See [`Written::unconfirmed`].
    pub(crate) unconfirmed: u8,
    /// See [`Written::count`].
    pub(crate) count: Option<Count>,
    /// What the session has seen after this write, if there is one.
    pub(crate) seen: Option<CausalContext>,
    /// The writes that it is meant to replace. Empty unless it is a `PUT` or a `DELETE`.
    pub(crate) covers: CausalContext,
    /// What it changes, if it merges a key from a linked cluster.
    pub(crate) merged: Option<MergeEffect>,
    pub(crate) promise: Option<Promise>,
    /// Whether it has its dot from the node that the client reached.
    pub(crate) is_forwarded: bool,
}

/// The nodes that take part in a write, and the first steps of its round.
#[derive(Debug)]
pub(crate) struct WritePlan {
    pub(crate) who: RequestNodes,
    round: WriteRound,
    steps: Vec<WriteStep>,
}

impl Requests {
    pub(super) fn start_write(&mut self, cx: &mut Context<'_>, requester: Requester, write: NewWrite) {
        if let Err(failure) = self.try_write(cx, requester, write) {
            self.reply(cx, requester, Err(failure));
        }
    }

    /// If this fails, nothing was written.
    fn try_write(&mut self, cx: &mut Context<'_>, requester: Requester, write: NewWrite) -> Result<(), Failure> {
        let (options, stores) = (write.options, write.stores());
        cx.store.check_disk_space(cx.cluster, stores)?;
        let plan = plan_write(cx, &write.address, &options, stores)?;
        let mut known = known_of_key(cx, &write.address, &plan)?;
        let Address { bucket, partition, .. } = &write.address;
        if write.deletes_all && cx.store.losses.has_unchecked(cx.cluster, cx.catalog, bucket) {
            let own = origin(cx.cluster, bucket, partition.placement)?;
            known.cover_lost(&cx.store.losses.had_before_loss(cx.cluster, cx.catalog, bucket, own));
        }
        let write = prepare(cx.cluster, cx.store, write, &plan, known)?;
        self.start_write_round(cx, requester, plan, write, &options)
    }

    /// Stores the delta here if this node is an owner, and sends it to the other owners.
    pub(super) fn start_write_round(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        plan: WritePlan,
        mut write: PreparedWrite,
        options: &ResolvedOptions,
    ) -> Result<(), Failure> {
        let WritePlan { who, round, steps } = plan;
        debug_assert_ne!(round.verdict(), Verdict::Unreachable, "a hopeless write is refused");
        let id = self.begin_task(cx.outbox, requester, "write");
        if who.is_owner() {
            store_own(cx, &write)?;
            let durable = &mut cx.store.durable;
            match options.durability {
                Durability::Disk => durable.await_own_sync(cx.cluster, cx.outbox, id, Completion::Write),
                Durability::Memory => durable.note_unawaited(),
            }
        }
        let placement = write.address.partition.placement;
        let least = || {
            options
                .has_majority_in_scope(cx.cluster, write.address.partition)
                .then_some(Promise::IsSeen)
        };
        let hearing = write.promise.take().or_else(least).map(|promise| {
            let is_exclusive = promise != Promise::IsSeen && !options.policy.is_typed();
            let mut hearing = Hearing::new(cx, &write.address, &who, options.w_level.counted(), promise);
            // After a failover, a write may leave versions that its coordinator knows.
            let Delta { object, dots, .. } = &*write.delta;
            if is_exclusive && object.dots().any(|dot| !dots.contains(dot)) {
                hearing.missed.push(object.clone());
            }
            hearing
        });
        let work = WriteWork {
            hearing,
            counts_all: !placement.is_definable()
                || !(cx.cluster.ring.is_regional(placement) || cx.cluster.ring.is_changing()),
            round,
            write,
            epoch: cx.cluster.epoch(),
            options: *options,
            n: who.n(),
        };
        let mut task = Task::new(cx.cluster, id, requester, options.deadline, work);
        if who.is_owner() && options.durability == Durability::Memory {
            task.work.round.on_answer(cx.cluster.me());
        }
        run_write_steps(cx, &mut task, steps);
        cx.outbox.counters.writes += 1;
        self.advance_write(cx, task);
        Ok(())
    }

    /// A replica has acknowledged the write. This node reports its own sync in the same way.
    pub(crate) fn on_write_answer(&mut self, cx: &mut Context<'_>, id: TaskId, from: NodeId, testimony: Testimony) {
        let Some(task) = self.tasks.get_mut::<WriteWork>(id) else {
            return;
        };
        if let Some(hearing) = &mut task.work.hearing {
            hearing.hear(from, testimony);
        }
        let round = &mut task.work.round;
        round.on_answer(from);
        if from != cx.cluster.me() {
            self.latency.observe(from, task.started, cx.cluster.now());
        }
        let is_reply_due = !task.replied && round.verdict() != Verdict::Pending;
        if (is_reply_due || round.is_over())
            && let Some(task) = self.tasks.take(id)
        {
            self.advance_write(cx, task);
        }
    }

    pub(crate) fn on_write_failure(&mut self, cx: &mut Context<'_>, mut task: Box<Task<WriteWork>>, from: NodeId) {
        let mut steps = Vec::new();
        task.work.round.on_failure(from, &mut steps);
        run_write_steps(cx, &mut task, steps);
        self.advance_write(cx, task);
    }

    pub(super) fn advance_write(&mut self, cx: &mut Context<'_>, mut task: Box<Task<WriteWork>>) {
        let work = &mut task.work;
        let verdict = work.verdict();
        if !task.replied && verdict != Verdict::Pending {
            task.replied = true;
            match work.hearing.take() {
                hearing if verdict == Verdict::Unreachable => {
                    self.reply(cx, task.requester, Err(unreachable(work, hearing)))
                }
                Some(hearing) if !hearing.is_promise_kept(&work.write) => {
                    self.on_contended(cx, task.requester, work, hearing)
                }
                _ => self.reply(cx, task.requester, Ok(written(cx.cluster, work))),
            }
        }
        debug_assert!(task.replied || !work.round.is_over(), "each write is answered");
        if !work.round.is_over() {
            self.tasks.keep(task);
        }
    }
}

/// Determines who takes part in a write. Fails if the quorum cannot be met.
pub(super) fn plan_write(
    cx: &Context<'_>,
    address: &Address,
    options: &ResolvedOptions,
    stores: Stores,
) -> Result<WritePlan, Failure> {
    let cluster = cx.cluster;
    let options = &options.for_present_rings(cluster, address.partition);
    if !cx.catalog.serves(cluster, &address.bucket, address.partition.placement) {
        return Err(why_sealed(cluster, &address.bucket));
    }
    check_each_region(cluster, cx.store, address.partition, options, stores, true)?;
    let who = participants(cluster, cx.store, address, options, stores);
    let mut steps = Vec::new();
    let mut round = WriteRound::start(&who.as_participants(), options.w, options.mode, &mut steps);
    if !cluster.is_epoch_confirmed() {
        if options.mode == Mode::Strict {
            // Owners that have restarted too would keep it as a hint.
            let reason = "the node has restarted, and does not know yet whether the ring has changed".to_owned();
            return Err(Failure::NotReady { reason });
        }
        let further = who.further.iter().flat_map(|group| &group.owners);
        let owners = who.owners.iter().chain(further).copied();
        owners
            .filter(|owner| cluster.keeps_own_hints(*owner))
            .for_each(|owner| round.keeps_hint(owner));
    }
    if round.verdict() == Verdict::Unreachable {
        if stores == Stores::Values
            && let Some(failure) = full_disks_of(cluster, &who.owners)
        {
            return Err(failure);
        }
        let lacking = round.quorum().decisive();
        return Err(Failure::QuorumUnreachable {
            required: lacking.required,
            answered: lacking.reachable,
            n: lacking.n,
            outcome: Outcome::None,
        });
    }
    Ok(WritePlan { who, round, steps })
}

/// What this node knows of a key: an owner reads its object, a fallback its hints.
pub(super) fn known_of_key(cx: &mut Context<'_>, address: &Address, plan: &WritePlan) -> Result<Object, Failure> {
    if plan.who.is_owner() {
        cx.read_to_write(address)
    } else {
        cx.read_hints(address)
    }
}

/// Gives a write its delta. `known` is what this node knows of the key.
fn prepare(
    cluster: &Cluster,
    store: &mut Store,
    mut write: NewWrite,
    plan: &WritePlan,
    mut known: Object,
) -> Result<PreparedWrite, Failure> {
    let names_what_it_replaces = write.names_what_it_replaces();
    if let Some(found) = write.found.take() {
        known = known.join(found);
    }
    write.forwarded = write.forwarded.filter(|_| !planted(Mutant::DotForEachAttempt));
    let (in_session, is_forwarded) = (write.seen.is_some(), write.forwarded.is_some());
    let (delta, seen) = match write.forwarded.as_deref() {
        Some(ForwardedWrite { identity, .. }) if known.context().contains(identity.dot) => {
            delta_of_earlier_attempt(cluster, store, &write.address, identity, known, write.context)
        }
        _ if write.deletes_counter() => delete_counter(cluster, store, &mut write, plan, known)?,
        _ => {
            // The write must also be later than the versions that `known_and_seen` removes below.
            store.stamps.observe_object(cluster, &known);
            let asked = Replaces {
                context: write.context.take(),
                policy: write.options.policy,
            };
            if let Some(forwarded) = write.forwarded.as_deref() {
                forwarded.check_timestamp(cluster.wall_millis(), &known, &asked)?;
            }
            let known = session::known_and_seen(known, asked.context.as_ref(), write.seen.take());
            new_delta(cluster, store, &mut write, &known, asked, names_what_it_replaces)?
        }
    };
    Ok(PreparedWrite {
        token: seal(cluster, &write.address, &seen, delta.object.dots()),
        address: write.address,
        delta: Arc::new(delta),
        abridged: None,
        unconfirmed: write.unconfirmed,
        count: None,
        seen: in_session.then(|| seen.clone()),
        covers: seen,
        merged: None,
        promise: write.promise,
        is_forwarded,
    })
}

/// Creates the delta of a write, and returns it with what the client has seen after the write. That includes everything that the
/// write replaced, because sessions rely on it.
fn new_delta(
    cluster: &Cluster,
    store: &mut Store,
    write: &mut NewWrite,
    known: &Object,
    asked: Replaces,
    mut names_what_it_replaces: bool,
) -> Result<(Delta, CausalContext), Failure> {
    let (address, options) = (&write.address, &write.options);
    let (value, forwarded) = (write.value.take(), write.forwarded.take());
    let (modified, expires) = match forwarded.as_deref() {
        Some(ForwardedWrite { identity, .. }) => {
            observe_forwarded_stamp(cluster, store, identity.modified)?;
            (identity.modified, identity.expires)
        }
        None => stamp_write(cluster, store, options.expiry),
    };
    let Replaces { mut context, policy } = match forwarded.as_deref() {
        Some(forwarded) => forwarded.replaces(cluster.wall_millis(), known, asked),
        None => asked,
    };
    if let Some(context) = &mut context {
        let touches = known.touches_of(context);
        names_what_it_replaces &= touches.is_empty();
        context.union(&touches);
    }
    let mut version = value.map(|new| Version::new(new.value, new.content_type, new.meta, modified, expires));
    if let (Some(touch), Some(Promise::Touches(_))) = (&mut version, &write.promise) {
        known.mark_touch(touch);
    }
    if let (Some(version), Some(replaced), ConflictPolicy::Siblings) = (&version, &context, options.policy) {
        check_siblings(known, version, replaced, options.max_siblings)?;
    }
    // Allocate the dot only after all checks. If it were not used, it would leave a gap in every clock.
    let mut dots = CausalContext::new();
    let dot = match forwarded {
        Some(forwarded) => {
            dots = forwarded.identity.unused;
            if !names_what_it_replaces && !known.versions().is_empty() {
                // Another coordinator may begin this write too, and replace other versions. So this coordinator adds a dot
                // of its own. An owner that lacks it fetches the object, and learns what was replaced here.
                dots.insert(store.replica.next_dot(address.partition, cluster.actor()));
            }
            forwarded.identity.dot
        }
        None => store.replica.next_dot(address.partition, cluster.actor()),
    };
    dots.insert(dot);
    let object = known.write(dot, version, context.as_ref(), policy).fill(&dots);
    debug_assert!(object.versions().len() <= known.versions().len() + 1, "one new value");
    let mut seen = context.unwrap_or_else(|| known.context().clone());
    if policy == ConflictPolicy::LastWriteWins {
        seen.extend(known.dots());
        seen.extend(known.versions().iter().filter_map(|(_, version)| version.touched()));
    }
    seen.union(&dots);
    Ok((store.delta(cluster, address, dots, object), seen))
}

/// Like [`new_delta`]. Each coordinator that begins the delete gives its deductions dots of its own.
fn delete_counter(
    cluster: &Cluster,
    store: &mut Store,
    write: &mut NewWrite,
    plan: &WritePlan,
    known: Object,
) -> Result<(Delta, CausalContext), Failure> {
    store.stamps.observe_object(cluster, &known);
    let mut seen = write.context.take().unwrap_or_else(|| known.context().clone());
    let (modified, _) = stamp_write(cluster, store, None);
    let coordinator = as_coordinator(cluster, store, &write.address, plan, modified, None);
    let Some(contribution) = known.delete_counter(&seen, coordinator) else {
        let etag = etag_of(&known.shown(cluster.wall_millis(), ConflictPolicy::Counter));
        return Err(Failure::ConditionFailed { etag, region: None });
    };
    let (object, mut dots) = under_new_dots(cluster, store, &write.address, contribution);
    if let Some(forwarded) = write.forwarded.take() {
        dots.union(&forwarded.identity.unused);
        dots.insert(forwarded.identity.dot);
    }
    seen.union(&dots);
    let object = known.join(object).fill(&dots);
    Ok((store.delta(cluster, &write.address, dots, object), seen))
}

/// The timestamp of a new write, and the time at which it expires.
pub(super) fn stamp_write(cluster: &Cluster, store: &mut Store, expiry: Option<Expiry>) -> (Timestamp, Option<u64>) {
    let modified = store.stamps.next(cluster);
    let expires = expiry.map(|expiry| match expiry {
        Expiry::After(ttl) => cluster.time.end_of(modified, ttl),
        Expiry::At(time) => time,
    });
    (modified, expires)
}

/// The delta of a write that an earlier attempt has already stored here. It contains the current object, because the write may have
/// been replaced since.
fn delta_of_earlier_attempt(
    cluster: &Cluster,
    store: &Store,
    address: &Address,
    identity: &WriteIdentity,
    known: Object,
    context: Option<CausalContext>,
) -> (Delta, CausalContext) {
    let mut seen = match context {
        Some(context) => context,
        // Whatever the write replaced has no version here any more. So the client gets all known dots that have no version.
        None => known.context().difference(&known.dots().collect()),
    };
    seen.insert(identity.dot);
    let mut dots = identity.unused.clone();
    dots.insert(identity.dot);
    (store.delta(cluster, address, dots, known), seen)
}

/// Advances the clock past the timestamp of a forwarded write. Fails if the timestamp is too far ahead.
fn observe_forwarded_stamp(cluster: &Cluster, store: &mut Store, stamp: Timestamp) -> Result<(), Failure> {
    let observed = store.stamps.observe(cluster, stamp);
    observed.map_err(|error| Failure::NotReady {
        reason: format!("{error}; check the clocks of this node and of the node that forwarded the write"),
    })
}

/// Stores a write that this node coordinates as an owner. While its epoch is unconfirmed, it keeps the write as a hint for itself.
fn store_own(cx: &mut Context<'_>, write: &PreparedWrite) -> Result<(), Failure> {
    let cluster = cx.cluster;
    let (address, Delta { object, dots, .. }) = (&write.address, &*write.delta);
    if cluster.is_epoch_confirmed() {
        return cx.apply_delta(address, Delta::clone(&write.delta)).map(drop);
    }
    let kept = cx.store_hint(cluster.me(), address, dots, object.clone());
    kept.map_err(|error| Failure::StorageUnavailable {
        detail: format!("{error}; this node keeps writes as hints until other members have confirmed its ring"),
    })
}

/// Refuses a write that would leave more distinct siblings than the bucket allows, or siblings that are too large together. Existing
/// siblings are never dropped.
fn check_siblings(known: &Object, new: &Version, replaced: &CausalContext, limit: u16) -> Result<(), Failure> {
    let left = || known.versions().iter().filter(|(dot, _)| !replaced.contains(*dot));
    let bytes = left().fold(new.value.len(), |sum, (_, version)| sum + version.value.len());
    if bytes > MAX_SIBLINGS_BYTES && left().next().is_some() {
        return Err(Failure::LimitReached {
            detail: format!(
                "the key's siblings would have {bytes} bytes together, and the limit is {MAX_SIBLINGS_BYTES}; read the key, merge its \
                 siblings, and write the result with the Annulus-Context of that read"
            ),
        });
    }
    let mut contents: Vec<u128> = left().map(|(_, version)| version.content_hash()).collect();
    contents.push(new.content_hash());
    contents.order();
    contents.dedup();
    if contents.len() > usize::from(limit) {
        return Err(Failure::TooManySiblings {
            siblings: contents.len(),
            limit,
        });
    }
    Ok(())
}

/// Call this only once, because it takes the token.
fn written(cluster: &Cluster, work: &mut WriteWork) -> Answer {
    debug_assert_eq!(work.round.verdict(), Verdict::Met, "success needs the quorum");
    if let Some(effect) = work.write.merged {
        return Answer::Merged(effect);
    }
    let quorum = work.round.quorum();
    Answer::Written(Written {
        token: std::mem::take(&mut work.write.token),
        answered: quorum.answered(),
        n: work.n.max(quorum.largest_without_majority()),
        fallbacks: quorum.fallbacks(),
        unconfirmed: work.write.unconfirmed,
        count: work.write.count,
        revision: None,
        seen: work.write.seen.clone().map(Box::new),
        spread: match quorum.owners_answered() {
            0 => Spread::Nowhere,
            owners if 2 * owners > work.n && work.counts_all => Spread::Majority,
            _ => Spread::Somewhere,
        },
        region: regions_answering(cluster, work.write.address.partition, quorum),
    })
}

/// Too few owners have stored the write, or too few of these are witnesses.
fn unreachable(work: &WriteWork, hearing: Option<Hearing>) -> Failure {
    let Tally {
        required, answered, n, ..
    } = work.round.quorum().decisive();
    let answered = match hearing {
        Some(hearing) if work.round.verdict() == Verdict::Met => required.saturating_sub(hearing.lacking),
        _ => answered,
    };
    Failure::QuorumUnreachable {
        required,
        answered,
        n,
        outcome: Outcome::Unknown,
    }
}
