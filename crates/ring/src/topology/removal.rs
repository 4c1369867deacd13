//! Plans the change that removes lost nodes after they have ended another change.
//!
//! **The rule.** The cluster returns to the old ring without the lost nodes, unless data would have no owner there. Then it keeps as much of the
//! cancelled change as that data needs. Otherwise the nodes that have copied it would delete its last copies.

use std::collections::BTreeMap;

use annulus_sorting::Gather as _;

use super::{Moves, RingChange, Stage, Topology};
use crate::member::Member;
use crate::planner::{movement, plan};
use crate::ring::{Ring, Shape};

impl Topology {
    /// The ring that the cluster will move to when the cancellation in progress has ended. `None` if no removal of lost nodes follows it.
    pub fn ring_after_removal(&self) -> Option<Ring> {
        let cancelled = self.change.as_ref().filter(|change| change.is_cancelled)?;
        self.removal_of_lost(cancelled).map(|removal| removal.next)
    }

    /// The change that follows a cancelled one and removes the lost nodes. `None` if it is not needed, or if no other node remains.
    ///
    /// It is needed if members of the new ring were lost, or if the new owners have stood in for lost members of the old ring, or copied from them.
    /// Then they may have the only copies of some writes, and they must not delete them before others have them.
    pub(super) fn removal_of_lost(&self, cancelled: &RingChange) -> Option<RingChange> {
        let loses_any = |ring: &Ring| {
            ring.members()
                .iter()
                .any(|member| cancelled.lost.contains(&member.id()))
        };
        let may_have_theirs = cancelled.stage >= Stage::WritingBoth || self.has_lost_while_copying(cancelled);
        let has_last_copies = may_have_theirs && loses_any(&self.ring);
        // While copies are given back, only the loss of an old owner needs a removal.
        let loses_new_owner = loses_any(&cancelled.next) && !self.gives_back();
        if cancelled.cancelled.is_empty() && !loses_new_owner && !has_last_copies {
            return None;
        }
        let next = self.ring_without_lost(cancelled)?;
        let copies = movement(&self.ring, &next) as u32;
        let bytes_per_copy = cancelled.moves.bytes / u64::from(cancelled.moves.copies.max(1));
        let mut rings = cancelled.cancelled.clone();
        // In earlier stages, the new owners have no data.
        if cancelled.stage >= Stage::Copying && !rings.iter().any(|ring| ring.has_same_owners(&cancelled.next)) {
            rings.push(cancelled.next.clone());
        }
        Some(RingChange {
            id: self.epoch + 1,
            next,
            partitions_before: self.ring.partitions(),
            stage: Stage::Copying,
            is_cancelled: false,
            lost: cancelled.lost.clone(),
            moves: Moves {
                copies,
                bytes: u64::from(copies) * bytes_per_copy,
            },
            cancelled: rings,
        })
    }

    /// Whether members were declared lost after the new owners had begun to copy, or are being declared lost now.
    fn has_lost_while_copying(&self, cancelled: &RingChange) -> bool {
        let Some(change) = self.change.as_ref().filter(|change| change.stage == Stage::Copying) else {
            return false;
        };
        // Each declaration begins a new epoch in the same stage.
        let began = change.id.max(self.known_by_all + 1);
        change.lost != cancelled.lost || (!change.is_cancelled && self.epoch > began)
    }

    /// The ring after the removal. `None` if no node remains.
    fn ring_without_lost(&self, cancelled: &RingChange) -> Option<Ring> {
        let is_left = |member: &&Member| !cancelled.lost.contains(&member.id());
        let old: Vec<&Member> = self.ring.members().iter().filter(is_left).collect();
        let later = || [&cancelled.next].into_iter().chain(&cancelled.cancelled);
        let mut members: Vec<Member> = old.iter().copied().cloned().collect();
        for ring in later() {
            // A node that was being added stays if no other one could take its data.
            let is_needed = |member: &&Member| {
                let is_last = old.iter().all(|other| other.region != member.region);
                old.is_empty() || (is_last && self.ring.names_region(&member.region))
            };
            for member in ring.members().iter().filter(is_left).filter(is_needed) {
                members.retain(|other| other.name != member.name);
                members.push(member.clone());
            }
        }
        let next = plan(Some(&self.ring), members, self.ring.partitions(), self.ring.replicas()).ok()?;
        let has_owners = |shape: &Shape| {
            let mut members = next.members().iter();
            shape
                .regions()
                .is_none_or(|regions| members.any(|member| regions.copies_in(&member.region) > 0))
        };
        // Copies that were leaving regions which are now lost go where they were going.
        let moved = next.placements().filter_map(|placement| {
            next.shape_of(placement).filter(|shape| !has_owners(shape))?;
            let shape = later().filter_map(|ring| ring.shape_of(placement)).find(has_owners)?;
            Some((placement, shape))
        });
        let moved: BTreeMap<_, _> = moved.gather();
        if moved.is_empty() {
            Some(next)
        } else {
            next.with_shapes(moved).ok()
        }
    }
}
