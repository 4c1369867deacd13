//! How far away the other members are, by their regions, zones and machines.

use std::collections::BTreeMap;

use annulus_ring::{NodeId, Topology};
use annulus_sorting::Gather as _;

/// How far away a node is, from this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Distance {
    SameMachine,
    SameZone,
    SameRegion,
    OtherRegion,
}

/// The members in other zones than this node, and on its machine. Often there are none, so that looking them up for each read costs nothing.
#[derive(Debug)]
pub(crate) struct Distances(BTreeMap<NodeId, Distance>);

impl Distances {
    pub(crate) fn from(me: NodeId, topology: &Topology) -> Distances {
        let here = topology.member(me);
        let distance = |node| {
            let (here, there) = here.zip(topology.member(node))?;
            let distance = if here.region != there.region {
                Distance::OtherRegion
            } else if here.zone != there.zone {
                Distance::SameRegion
            } else if here.machine.is_some() && here.machine == there.machine {
                Distance::SameMachine
            } else {
                return None;
            };
            Some((node, distance))
        };
        Distances(topology.members().into_iter().filter_map(distance).gather())
    }

    pub(super) fn to(&self, node: NodeId) -> Distance {
        self.0.get(&node).copied().unwrap_or(Distance::SameZone)
    }
}
