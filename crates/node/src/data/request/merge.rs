//! Coordinates the write that merges a key from a linked cluster. Any owner may begin it, any number of times.

use std::sync::Arc;

use annulus_causality::{Admitted, ConflictPolicy, Export, Merge, MergeEffect, Object, Origin};
use annulus_coordinator::{Answer, Caution, Counted, Demand, Failure, Receiver};
use annulus_protocol::{DeltaKind, MAX_SIBLINGS_BYTES};
use annulus_ring::Address;

use crate::catalog::origins::origin;
use crate::cluster::disk_space::Stores;
use crate::data::Context;
use crate::data::request::Requests;
use crate::data::request::options::ResolvedOptions;
use crate::data::request::read::{NewRead, Then};
use crate::data::request::write::{PreparedWrite, known_of_key, plan_write};
use crate::data::store::losses::Loss;
use crate::requester::Requester;

/// A merge that this node coordinates.
#[derive(Debug)]
pub(crate) struct NewMerge {
    pub(crate) address: Address,
    pub(crate) export: Export,
    pub(crate) caution: Caution,
    /// The result of the read that preceded the merge, if there was one.
    pub(crate) found: Option<Object>,
    pub(crate) options: ResolvedOptions,
}

impl Requests {
    pub(super) fn start_merge(&mut self, cx: &mut Context<'_>, requester: Requester, merge: NewMerge) {
        if let Err(failure) = self.try_merge(cx, requester, merge) {
            self.reply(cx, requester, Err(failure));
        }
    }

    /// If this fails, nothing was written.
    fn try_merge(&mut self, cx: &mut Context<'_>, requester: Requester, merge: NewMerge) -> Result<(), Failure> {
        let cluster = cx.cluster;
        let (address, options) = (merge.address.clone(), merge.options);
        cx.store.check_disk_space(cluster, Stores::Values)?;
        let own = origin(cluster, &address.bucket, address.partition.placement)?;
        let plan = plan_write(cx, &address, &options, Stores::Values)?;
        let known = known_of_key(cx, &address, &plan)?;
        // If the other cluster has a write of this one that is missing here, the merge would remove what that write has replaced, and leave
        // nothing in its place.
        let is_behind = !merge.export.echoed().is_subset(known.context());
        // After a loss, only other owners may know that a client has deleted what the export brings back.
        let may_be_deleted = || {
            cx.catalog.links().check_no_standby(&address.bucket).is_ok()
                && cx.store.losses.has_unchecked(cluster, cx.catalog, &address.bucket)
        };
        // Other owners may have the original of a counter that arrives as a copy, or the other way round.
        let is_counter = options.policy == ConflictPolicy::Counter;
        let brings_copy = is_counter && known.lacks_copy(&merge.export, own);
        let may_meet_copy =
            || brings_copy || (is_counter && merge.caution.has_other_links && known.lacks_origin(&merge.export, own));
        if merge.found.is_none()
            && (is_behind || merge.caution.needs_other_owners() || may_be_deleted() || may_meet_copy())
        {
            let mut options = options;
            // A standby takes no writes, so a majority knows all of its own increments.
            if brings_copy && !merge.caution.trusts_imports && !merge.caution.is_standby {
                // The original may be only in a region that is away.
                options.r = u8::try_from(cluster.ring.owner_count(address.partition)).unwrap_or(u8::MAX);
                options.reads = Counted::All;
            }
            let read = NewRead {
                address,
                options,
                seen: None,
                then: Then::Merge(Some(Box::new(merge))),
            };
            self.start_read(cx, requester, read);
            return Ok(());
        }
        let known = known.join(merge.found.unwrap_or_default());
        let mut caution = merge.caution;
        if caution.demand == Demand::Equal && cx.catalog.links().check_no_standby(&address.bucket).is_ok() {
            // The bucket was promoted meanwhile. A repair must not undo what clients write now.
            caution.demand = Demand::SourceIntact;
        }
        let receiver = Receiver {
            origin: own,
            policy: options.policy,
            wall_ms: cluster.wall_millis(),
            before_loss_ms: cx.store.losses.before_loss_ms(cluster, Loss::Possible),
        };
        let admitted = match caution.admit(&known, merge.export, receiver) {
            Ok(admitted) => admitted,
            Err(difference) => {
                self.reply(cx, requester, Ok(Answer::NotMerged(difference)));
                return Ok(());
            }
        };
        check_size(&address, &known, own, &admitted)?;
        let actor = cluster.actor();
        let Merge { object, dots, effect } =
            known.merge(own, admitted, || cx.store.replica.next_dot(address.partition, actor));
        cx.store.stamps.observe_object(cluster, &object);
        let effect = match effect {
            MergeEffect::Applied | MergeEffect::Concurrent if brings_copy && caution.has_other_links => {
                MergeEffect::CopyAdded
            }
            // The parts of a counter, a set or a map are no conflict.
            MergeEffect::Concurrent if options.policy.is_typed() => MergeEffect::Applied,
            effect => effect,
        };
        // What a repair decides is news even to the cluster that the key came from.
        let is_repaired = caution.keep.is_some() && effect != MergeEffect::Known;
        let mut delta = cx.store.delta(cluster, &address, dots, object);
        if !is_repaired {
            delta.kind = DeltaKind::Merge;
        }
        let write = PreparedWrite {
            covers: Default::default(),
            promise: None,
            is_forwarded: false,
            address,
            delta: Arc::new(delta),
            abridged: None,
            token: String::new(),
            unconfirmed: 0,
            count: None,
            seen: None,
            merged: Some(effect),
        };
        self.start_write_round(cx, requester, plan, write, &options)
    }
}

/// Each cluster keeps a key within the limit, but the siblings of several clusters may not fit into a message any more.
fn check_size(address: &Address, known: &Object, own: Origin, admitted: &Admitted) -> Result<(), Failure> {
    match known.size_if_merge_exceeds(own, admitted, MAX_SIBLINGS_BYTES) {
        None => Ok(()),
        Some(bytes) => Err(Failure::LimitReached {
            detail: format!(
                "the siblings of key \"{:.100}\" would have {bytes} bytes together, and the limit is {MAX_SIBLINGS_BYTES}; replace them by a \
                 smaller value, or delete the key, in a cluster that takes writes",
                address.key.as_bytes().escape_ascii().to_string()
            ),
        }),
    }
}
