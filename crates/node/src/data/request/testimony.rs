//! Finds the writes that a coordinator has missed, without a further round trip: the owners say so when they acknowledge.
//!
//! Any two majorities share an owner. So if a majority of *witnesses* answers, one of them has each earlier acknowledged write. And of two
//! conditional writes, one reaches such an owner after the other. A witness is an owner that would count in a read.

use std::sync::Arc;

use annulus_causality::{CausalContext, ConflictPolicy, Dot, Object, Version};
use annulus_coordinator::{Counted, Failure, PerOwner, Verdict};
use annulus_protocol::{Asks, Delta, Inquiry, Promise, Testimony};
use annulus_ring::{Address, NodeId};

use crate::cluster::regions::majority;
use crate::data::Context;
use crate::data::participants::{RequestNodes, all_owners};
use crate::data::request::peer_read::quorum_of;
use crate::data::request::read::send_unasked;

/// What the owners have said about one write.
#[derive(Debug)]
pub(crate) struct Hearing {
    pub(super) promise: Promise,
    read: Asks,
    /// The owners that may still testify as witnesses.
    awaited: PerOwner<NodeId>,
    /// How many more witnesses must testify.
    pub(super) lacking: u8,
    /// The objects of the owners that had a write which the coordinator had not seen.
    pub(super) missed: Vec<Object>,
}

impl Hearing {
    /// The coordinator needs no inquiry: its delta has all that it knew.
    pub(super) fn new(
        cx: &Context<'_>,
        address: &Address,
        who: &RequestNodes,
        counted: Counted,
        promise: Promise,
    ) -> Hearing {
        let r = majority(who.owners.len());
        let mut awaited = who.owners.clone();
        awaited.retain(|owner| *owner != who.me);
        let is_witness = awaited.len() < who.owners.len() && is_witness(cx, address, (r, counted));
        Hearing {
            promise,
            read: match counted {
                Counted::All => Asks::Object { r },
                Counted::Region | Counted::EachRegion => Asks::ObjectInRegion { r },
            },
            awaited,
            lacking: r - u8::from(is_witness),
            missed: Vec::new(),
        }
    }

    pub(super) fn inquiry(&self) -> Inquiry {
        Inquiry {
            read: self.read,
            promise: self.promise.clone(),
        }
    }

    /// A missed write counts whoever reports it: owners of another ring or region may be the only ones that two writes share.
    pub(super) fn hear(&mut self, from: NodeId, testimony: Testimony) {
        self.missed.extend(testimony.missed.map(|object| *object));
        if testimony.is_witness
            && let Some(place) = self.awaited.iter().position(|owner| *owner == from)
        {
            self.awaited.remove(place);
            self.lacking = self.lacking.saturating_sub(1);
        }
    }

    /// Whether enough witnesses have testified.
    pub(super) fn verdict(&self, is_round_over: bool) -> Verdict {
        match self.lacking {
            0 => Verdict::Met,
            _ if is_round_over => Verdict::Unreachable,
            _ => Verdict::Pending,
        }
    }
}

/// Joins a peer's delta into the replica, and answers its inquiry.
pub(super) fn store_and_testify(
    cx: &mut Context<'_>,
    address: &Address,
    delta: Delta,
    inquiry: Option<Inquiry>,
) -> Result<Testimony, Failure> {
    let Some(Inquiry { read, promise }) = inquiry else {
        cx.apply_delta(address, delta)?;
        return Ok(Testimony::default());
    };
    let mut is_witness = quorum_of(read).is_some_and(|quorum| is_witness(cx, address, quorum));
    let checked = match &promise {
        Promise::IsSeen => {
            let applied = cx.apply_delta(address, delta)?;
            let after = applied.has_touches.then(|| cx.read_to_write(address)).transpose()?;
            let missed = after.map(Box::new);
            return Ok(Testimony { is_witness, missed });
        }
        Promise::ReplacesEarlier => &[][..],
        Promise::OnlyWinner(checked) | Promise::Touches(checked) => checked,
    };
    let before = (!checked.is_empty()).then(|| cx.read_to_write(address)).transpose()?;
    // A delete leaves no version. Only the absence of what it has replaced shows it.
    let mut was_replaced = before.as_ref().is_some_and(|before| has_replaced(before, checked));
    if before
        .as_ref()
        .is_some_and(|before| delta.dots.is_subset(before.context()))
    {
        // A repair has brought this write already, so nothing shows whether it came first.
        (is_witness, was_replaced) = (false, false);
    }
    // Other owners may still have a value that an unfinished delete has removed here.
    let had_others = checked.is_empty()
        && cx
            .store
            .replica
            .has_logged_beyond(address, delta.object.context(), &delta.dots);
    let is_touch = matches!(promise, Promise::Touches(_));
    let revives = |before: &&Object| is_touch && is_witness && is_revived_in(before, &delta, checked);
    let revived = before.as_ref().filter(revives).map(|_| delta.dots.clone());
    let applied = cx.apply_delta(address, delta)?;
    if let Some(revived) = revived {
        withdraw(cx, address, &revived)?;
    }
    let missed = if was_replaced || had_others || applied.has_others {
        Some(Box::new(before.map_or_else(|| cx.read_to_write(address), Ok)?))
    } else {
        None
    };
    Ok(Testimony { is_witness, missed })
}

/// Deletes a touch at once. Otherwise the next touch would find it, and conclude that the value was never deleted.
fn withdraw(cx: &mut Context<'_>, address: &Address, touch: &CausalContext) -> Result<(), Failure> {
    let (cluster, known) = (cx.cluster, cx.read_to_write(address)?);
    let dot = cx.store.replica.next_dot(address.partition, cluster.actor());
    let delta = cx.store.delta(
        cluster,
        address,
        [dot].into_iter().collect(),
        known.write(dot, None, Some(touch), ConflictPolicy::Siblings),
    );
    cx.apply_delta(address, delta.clone())?;
    let owners = all_owners(cluster, cx.store, address).live_owners().collect();
    send_unasked(cluster, cx.outbox, owners, &Arc::new(delta));
    Ok(())
}

/// Whether a touch brings back a value that is gone from this object. It does not if only another touch has replaced the `checked` versions.
pub(super) fn is_revived_in(object: &Object, touch: &Delta, checked: &[Dot]) -> bool {
    let is_same = |(_, version): &(_, Version)| own_version(touch).is_some_and(|own| own.same_content(version));
    has_replaced(object, checked) && !object.versions().iter().any(is_same)
}

/// The version that a write has added. `None` for a delete.
pub(super) fn own_version(write: &Delta) -> Option<&Version> {
    let mut versions = write.object.versions().iter();
    versions
        .find(|(dot, _)| write.dots.contains(*dot))
        .map(|(_, version)| version)
}

/// Whether some write has replaced or deleted one of these versions.
fn has_replaced(object: &Object, versions: &[Dot]) -> bool {
    let is_live = |dot: &Dot| object.versions().binary_search_by_key(dot, |(live, _)| *live).is_ok();
    versions
        .iter()
        .any(|dot| object.context().contains(*dot) && !is_live(dot))
}

fn is_witness(cx: &Context<'_>, address: &Address, (r, counted): (u8, Counted)) -> bool {
    let (store, partition) = (&*cx.store, address.partition);
    !store.replica.is_recovering(partition) && store.confirmation.counts_in_read(cx.cluster, partition, r, counted)
}
