//! Changes that move no data: new placements, and other names for regions.

use std::collections::{BTreeMap, BTreeSet};

use super::{Moves, Stage, Topology};
use crate::placement::Placement;
use crate::ring::{Ring, Shape};

impl Topology {
    /// The topology in which more placements have a meaning, or another home. `None` if another kind of change is in progress, or if `next` gives any
    /// partition other owners.
    ///
    /// No data moves, so all nodes can use `next` as soon as they know it. Like every change, this one ends when all members have stored it.
    /// The next definition need not wait for that.
    pub fn define(&self, next: Ring) -> Option<Topology> {
        let moves_nothing = next.keeps_owners_of(&self.ring);
        let ended = self.change.as_ref().filter(|_| self.has_taken_effect());
        let ended = ended.map(|change| Topology {
            epoch: self.epoch,
            ..self.end(change)
        });
        let begun = ended.as_ref().unwrap_or(self).begin_at_once(next);
        begun.filter(|_| moves_nothing)
    }

    /// The topology in which all rings of the change in progress have one more placement. It then takes part in the remaining stages like any
    /// other. `None` if the placement has a meaning already, or if [it cannot begin now](Topology::can_begin_placement).
    pub fn define_during_change(&self, placement: Placement, shape: &Shape) -> Option<Topology> {
        let mut next = self.can_begin_placement().then(|| self.next_epoch())?;
        let change = next.change.as_mut()?;
        for ring in [&mut next.ring, &mut change.next] {
            let is_new = ring.shape_of(placement).is_none();
            *ring = ring
                .with_shapes([(placement, shape.clone())].into())
                .ok()
                .filter(|_| is_new)?;
        }
        Some(next)
    }

    /// Whether a new placement can get keys or groups now. It cannot while lost nodes are being removed, because they would be among its owners.
    pub fn can_begin_placement(&self) -> bool {
        self.change
            .as_ref()
            .is_none_or(|change| change.lost.is_empty() && change.cancelled.is_empty())
    }

    /// The topology in which regions have other names. `None` if a change is in progress, or if [`Ring::renamed`] refuses the names.
    ///
    /// No data moves. Members and placements must agree on the names in every epoch, so there are no stages.
    pub fn rename(&self, names: &BTreeMap<String, String>) -> Option<Topology> {
        self.begin_at_once(self.ring.renamed(names)?)
    }

    /// Whether the change in progress has replaced the ring at once, and only waits until all members know that. It cannot be undone by
    /// cancelling it.
    pub fn has_taken_effect(&self) -> bool {
        self.change.as_ref().is_some_and(|change| {
            let is_plain = !change.is_cancelled && change.lost.is_empty();
            change.stage == Stage::ReadingNew && change.next == self.ring && is_plain
        })
    }

    fn begin_at_once(&self, next: Ring) -> Option<Topology> {
        let mut begun = self.begin(next, BTreeSet::new(), Moves::default())?;
        if let Some(change) = &mut begun.change {
            change.stage = Stage::ReadingNew;
            begun.ring = change.next.clone();
        }
        Some(begun)
    }

    /// The placements that this topology defines for the first time. `before` is the previous topology, or an earlier one.
    pub fn defined_since(&self, before: &Topology) -> Vec<Placement> {
        let is_new = |placement: &Placement| before.stored_rings().all(|ring| ring.copies_of(*placement) == 0);
        let new = self.ring.placements().filter(is_new);
        new.filter(|_| before.epoch + 1 == self.epoch).collect()
    }
}
