//! The first voters of each group. The ring decides them, so that a group has one history. No node founds a group because it finds none.

use std::collections::BTreeMap;

use super::Topology;
use crate::group::Group;
use crate::member::NodeId;
use crate::placement::Placement;

/// How a group was founded last.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founding {
    /// Tells this founding from earlier ones. It rises each time.
    pub generation: u64,
    /// Whether the group was closed. The only founder then goes on with all that the remaining copies have.
    pub is_repeated: bool,
    /// The first voters. There is at least one.
    pub founders: Vec<Founder>,
}

/// A first voter of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Founder {
    /// The node.
    pub node: NodeId,
    /// Its incarnation at that time. Only a data directory that remembers it may become this voter.
    pub incarnation: u64,
}

impl Topology {
    /// The groups of all strong placements.
    pub fn groups(&self) -> &BTreeMap<Group, Founding> {
        &self.groups
    }

    /// The groups of one placement.
    pub fn groups_of(&self, placement: Placement) -> impl Iterator<Item = Group> + '_ {
        let all = Group { placement, index: 0 }..=Group {
            placement,
            index: u8::MAX,
        };
        self.groups.range(all).map(|(group, _)| *group)
    }

    /// Whether a placement has groups.
    pub fn is_founded(&self, placement: Placement) -> bool {
        self.groups_of(placement).next().is_some()
    }

    /// All placements that can have data: those of the ring, and then the strong ones that are founded.
    pub fn placements(&self) -> impl Iterator<Item = Placement> + '_ {
        let numbers = self.ring().placements().filter(|placement| placement.branch() == 0);
        let strong = numbers.map(Placement::strong);
        let founded = strong.filter(|placement| self.is_founded(*placement));
        self.ring().placements().chain(founded)
    }

    /// The same topology in the next epoch.
    #[must_use]
    pub fn next_epoch(&self) -> Topology {
        let epoch = self.epoch + 1;
        Topology { epoch, ..self.clone() }
    }

    /// The same topology, in which these placements are not founded.
    #[must_use]
    pub fn without_groups(mut self, ends: impl Fn(Placement) -> bool) -> Topology {
        self.groups.retain(|group, _| !ends(group.placement));
        self
    }

    /// The same topology, in which these groups begin a new history.
    #[must_use]
    pub fn with_groups(mut self, groups: BTreeMap<Group, Founding>) -> Topology {
        self.groups.extend(groups);
        self
    }
}
