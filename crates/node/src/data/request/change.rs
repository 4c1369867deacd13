//! Coordinates operations on counters, sets and maps. Each operation is begun by one coordinator only.
//!
//! The effect of an operation depends on what its coordinator knows. If two coordinators began the same increment, it would count
//! twice. So the coordinator gives the dot, and there is no failover once a coordinator may have begun (`forward.rs`).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_causality::{
    CausalContext, Change, ChangeError, ConflictPolicy, Contribution, Coordinator, Dot, Lifetime, Object, Standing,
    Timestamp,
};
use annulus_coordinator::{Failure, Mode, ReadRound, is_forever};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Promise;
use annulus_ring::Address;

use crate::catalog::origins::origin;
use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::cluster::time::check_time;
use crate::cluster::token::seal_operation;
use crate::data::Context;
use crate::data::request::Requests;
use crate::data::request::key::has_what_was_forgotten;
use crate::data::request::options::{Expiry, ResolvedOptions};
use crate::data::request::read::{NewRead, Then, etag_of};
use crate::data::request::sending::AbridgedChange;
use crate::data::request::write::{PreparedWrite, WritePlan, known_of_key, plan_write, stamp_write};
use crate::data::store::Store;
use crate::requester::Requester;

/// An operation that this node coordinates.
#[derive(Debug)]
pub(crate) struct NewChange {
    pub(crate) address: Address,
    pub(crate) change: Change,
    /// What the client has seen, if it sent a token.
    pub(crate) context: Option<CausalContext>,
    /// The result of the read that preceded the operation, if there was one.
    pub(crate) found: Option<Object>,
    /// What the session has seen, if there is one.
    pub(crate) seen: Option<CausalContext>,
    pub(crate) options: ResolvedOptions,
}

impl NewChange {
    /// Whether the operation takes place although too few owners have said what they have. A new value of a field hides the one before it in
    /// any case. But a removal must remove what its client has seen.
    pub(super) fn may_be_uninformed(&self, options: &ResolvedOptions, round: &ReadRound) -> bool {
        let is_new_value = matches!(self.change, Change::Set { .. });
        options.mode == Mode::Sloppy && is_new_value && round.quorum().answered() >= options.least
    }
}

/// The number of counters that [`LastTotals`] remembers. For all others, a fallback starts a new total.
const MAX_REMEMBERED: usize = 4096;

/// The dot of the last total that this node wrote for each counter as a fallback. See [`Standing::Fallback`].
#[derive(Debug, Default)]
pub(crate) struct LastTotals(BTreeMap<Vec<u8>, Dot>);

impl LastTotals {
    fn of(&self, address: &Address) -> Option<Dot> {
        self.0.get(&address.scope()).copied()
    }

    fn remember(&mut self, address: &Address, dot: Dot) {
        self.0.insert(address.scope(), dot);
        if self.0.len() > MAX_REMEMBERED {
            self.0.pop_first();
        }
    }
}

impl Requests {
    pub(super) fn start_change(&mut self, cx: &mut Context<'_>, requester: Requester, change: NewChange) {
        if let Err(failure) = self.try_change(cx, requester, change) {
            self.reply(cx, requester, Err(failure));
        }
    }

    /// If this fails, nothing was written.
    fn try_change(&mut self, cx: &mut Context<'_>, requester: Requester, change: NewChange) -> Result<(), Failure> {
        let cluster = cx.cluster;
        cx.store.check_disk_space(cluster, Stores::Values)?;
        check_time(cluster)?;
        let plan = plan_write(cx, &change.address, &change.options, Stores::Values)?;
        let known = known_of_key(cx, &change.address, &plan)?;
        let (address, options) = (change.address.clone(), change.options);
        let has_seen_more = |seen: &CausalContext| !seen.is_subset(known.context());
        let client_has_seen = change.context.as_ref().or(change.seen.as_ref());
        let lacks_seen = !has_what_was_forgotten(cluster, cx.store, address.partition, &options)
            || client_has_seen.is_some_and(has_seen_more);
        let is_reset = change.change.must_read_first() && options.policy == ConflictPolicy::Counter;
        // A fallback knows only its hints. It must not acknowledge that it has removed nothing.
        let is_blind = !plan.who.is_owner() && change.context.is_none() && known.has_nothing_to_remove(&change.change);
        // Like a `DELETE`, it replaces all that was acknowledged before, whatever the timestamps say.
        let replaces_all = change.change.replaces_seen()
            && change.context.is_none()
            && options.has_majority_in_scope(cluster, address.partition);
        let must_read = change.change.must_read_first()
            || (change.change.replaces_seen() && lacks_seen)
            || is_blind
            || replaces_all;
        if change.found.is_none() && must_read {
            // Fewer answers might miss what the client has seen. Then the operation would replace nothing.
            let quorum = u8::try_from(plan.who.owners.len() / 2 + 1).unwrap_or(u8::MAX);
            let mut seen = change.seen.clone();
            if let Some(context) = change.context.as_ref().filter(|_| change.change.is_removal()) {
                // Even a majority may lack it, because a read also shows what only one owner has. So the read goes on until it has that.
                seen.get_or_insert_default().union(context);
            }
            let read = NewRead {
                address,
                options: options.reading_as_written(options.r.max(quorum)),
                seen,
                then: Then::Change(Some(Box::new(change))),
            };
            self.start_read(cx, requester, read);
            return Ok(());
        }
        let known = known.join(change.found.unwrap_or_default());
        let (mut before, mut promise) = (Cow::Borrowed(&known), None);
        if let Change::Replace(replacement) = &change.change {
            let live = cx.catalog.as_read(cluster, &address.bucket, &known);
            let etag = etag_of(&live.shown(cluster.wall_millis(), options.policy));
            // The entity tag is the same if an element was added again, or if a counter is back at its sum.
            let has_unseen = |seen: &CausalContext| live.dots().any(|dot| !seen.contains(dot));
            if etag != replacement.etag || change.context.as_ref().is_some_and(has_unseen) {
                return Err(Failure::ConditionFailed { etag, region: None });
            }
            if options.has_majority(cluster, address.partition) {
                promise = Some(Promise::OnlyWinner(live.unexpired(cluster.wall_millis()).collect()));
            }
            if !is_reset {
                before = live;
            }
        }
        let increments = matches!(change.change, Change::Increment(_));
        let postponed = increments.then(|| known.postponed(|stamp| cluster.time.jump_since(stamp)));
        // After a jump of the clock, the window has a later end. No total can move there, so the increment goes to a separate one.
        let continues_totals = match postponed.flatten() {
            Some(postponed) => {
                before = Cow::Owned(postponed);
                false
            }
            None => plan.who.is_owner(),
        };
        cx.store.stamps.observe_object(cluster, &before);
        let (modified, expires) = stamp_write(cluster, cx.store, options.expiry);
        let lifetime = match expires {
            None => Lifetime::OfTheCounter,
            Some(expires) if is_forever(expires) => Lifetime::Endless,
            Some(expires) if is_reset && matches!(options.expiry, Some(Expiry::At(_))) => Lifetime::Until(expires),
            Some(expires) => Lifetime::Window(expires),
        };
        let is_owner = plan.who.is_owner();
        let mut sharers = Vec::new();
        if is_reset {
            sharers.push(origin(cluster, &address.bucket, address.partition.placement)?);
            sharers.extend(cx.catalog.links().origins_of(&address.bucket));
        }
        let last = self.last_totals.of(&address);
        let mut coordinator = as_coordinator(cluster, cx.store, &address, &plan, modified, last);
        coordinator.sharers = &sharers;
        if !continues_totals {
            coordinator.standing = Standing::Fallback { last };
        }
        let contribution = before
            .change(&change.change, coordinator, lifetime, change.context.as_ref())
            .map_err(limit_reached)?;
        let sends_all = must_send_all(&change.change, &contribution);
        // Allocate dots only after all checks. If one were not used, it would leave a gap in every clock.
        let (object, dots) = under_new_dots(cluster, cx.store, &address, contribution);
        if let Some(dot) = object.dots().next().filter(|_| increments && !continues_totals) {
            self.last_totals.remember(&address, dot);
        }
        debug_assert!(
            !increments || !dots.is_empty(),
            "an increment without a dot would not be replicated"
        );
        let mut seen = object.context().clone();
        seen.union(&change.context.unwrap_or_default());
        let token = seal_operation(cluster, &address, &seen, &known, &object);
        debug_assert!(dots.is_subset(&seen), "a write with the token replaces this operation");
        let mut delta = cx.store.delta(cluster, &address, dots, object);
        let (mut count, mut abridged) = (None, None);
        if sends_all {
            let whole = known.join(delta.object.clone());
            let is_about_one_entry = !matches!(change.change, Change::Reset(..) | Change::Replace(_));
            abridged = is_about_one_entry.then(|| AbridgedChange::of(&delta, &whole));
            count = is_reset.then(|| whole.count(modified.millis));
            delta.object = whole;
        } else if increments && is_owner {
            // A fallback knows only its hints.
            let whole = known.join(delta.object.clone());
            count = Some(
                cx.catalog
                    .as_read(cluster, &address.bucket, &whole)
                    .count(modified.millis),
            );
        }
        let seen = change.seen.map(|_| seen);
        let write = PreparedWrite {
            covers: CausalContext::new(),
            address,
            delta: Arc::new(delta),
            abridged,
            token,
            unconfirmed: 0,
            count,
            seen,
            merged: None,
            promise,
            is_forwarded: false,
        };
        self.start_write_round(cx, requester, plan, write, &options)
    }
}

/// Whether the delta must have the whole key, and not only what the operation changes.
///
/// An owner that is behind may have versions that the coordinator knows as replaced: the earlier state of a total, or an earlier value of the
/// field. The operation must remove these too, and the coordinator no longer knows which dots they have.
fn must_send_all(change: &Change, contribution: &Contribution) -> bool {
    match change {
        Change::Reset(..) | Change::Replace(_) => true,
        Change::Remove(_) | Change::Unset(_) => !planted(Mutant::RemovalSentAlone),
        Change::Add(_) | Change::Set { .. } => !contribution.replaces_nothing() && !planted(Mutant::RemovalSentAlone),
        Change::Increment(_) => false,
    }
}

/// This node as the coordinator of an operation. `last` is the last total that it has written as a fallback.
pub(super) fn as_coordinator(
    cluster: &Cluster,
    store: &Store,
    address: &Address,
    plan: &WritePlan,
    modified: Timestamp,
    last: Option<Dot>,
) -> Coordinator<'static> {
    let standing = if plan.who.is_owner() {
        let after = store.recovery.damaged_until(address.partition);
        Standing::Owner { after }
    } else {
        Standing::Fallback { last }
    };
    Coordinator {
        actor: cluster.actor(),
        standing,
        modified,
        sharers: &[],
    }
}

/// The delta of a contribution, and the dots that it has taken.
pub(super) fn under_new_dots(
    cluster: &Cluster,
    store: &mut Store,
    address: &Address,
    contribution: Contribution,
) -> (Object, CausalContext) {
    let (actor, mut dots) = (cluster.actor(), CausalContext::new());
    let object = contribution.under(|| {
        let dot = store.replica.next_dot(address.partition, actor);
        dots.insert(dot);
        dot
    });
    (object, dots)
}

fn limit_reached(error: ChangeError) -> Failure {
    let advice = match error {
        ChangeError::Overflow => "count in larger units, or start another counter",
        ChangeError::TooMany | ChangeError::TooLarge => "remove something from it, or split it over several keys",
    };
    Failure::LimitReached {
        detail: format!("{error}; {advice}"),
    }
}
