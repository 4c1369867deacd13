//! A member is a node that may own data. It has a name, a region, a zone, a capacity, and perhaps a machine.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::name::{self, NameFlaw};

/// A node's name: 1 to 64 characters from `a-z A-Z 0-9 . _ -`, unique in its cluster. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct NodeName(Arc<str>);

/// Why a node name is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid node name: {0}")]
pub struct NodeNameError(#[from] pub NameFlaw);

impl NodeName {
    /// Validates the name's length and characters.
    pub fn parse(text: &str) -> Result<NodeName, NodeNameError> {
        name::check(text)?;
        Ok(NodeName(text.into()))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for NodeName {
    type Error = NodeNameError;
    fn try_from(text: String) -> Result<NodeName, NodeNameError> {
        NodeName::parse(&text)
    }
}

impl fmt::Display for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for NodeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "NodeName({})", self.0)
    }
}

/// The name of a machine that runs several nodes. The rules are those of a [`NodeName`].
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub struct MachineName(Arc<str>);

impl MachineName {
    /// Validates the name's length and characters.
    pub fn parse(text: &str) -> Result<MachineName, NameFlaw> {
        name::check(text)?;
        Ok(MachineName(text.into()))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for MachineName {
    type Error = NameFlaw;
    fn try_from(text: String) -> Result<MachineName, NameFlaw> {
        MachineName::parse(&text)
    }
}

impl fmt::Display for MachineName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// A node's ID: the `xxh3_64` hash of its name, displayed as 16 hexadecimal digits. A ring rejects two names with the same ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u64);

impl NodeId {
    /// Computes the ID of a name. The result must never change between versions, because nodes store and exchange it.
    pub fn of(name: &NodeName) -> NodeId {
        NodeId(xxh3_64(name.as_str().as_bytes()))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A node's weight relative to other nodes, from 0.01 to 1000. The default is 1. A node with capacity 2 owns twice as many
/// partitions as a node with capacity 1.
///
/// Stored in whole hundredths, so that planning needs no floating-point arithmetic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "f64", into = "f64")]
pub struct Capacity {
    hundredths: u32,
}

/// The capacity is out of range.
#[derive(Clone, Copy, Debug, PartialEq, thiserror::Error)]
#[error("a capacity must be from 0.01 to 1000, not {got}")]
pub struct CapacityError {
    /// The capacity given.
    pub got: f64,
}

impl Capacity {
    const HUNDREDTHS: std::ops::RangeInclusive<u32> = 1..=100_000;

    /// Rounds to the nearest hundredth. Rejects NaN and values out of range.
    pub fn parse(value: f64) -> Result<Capacity, CapacityError> {
        // The cast saturates and turns NaN into 0, which is out of range.
        Capacity::from_hundredths((value * 100.0).round() as u32).ok_or(CapacityError { got: value })
    }

    pub(crate) fn from_hundredths(hundredths: u32) -> Option<Capacity> {
        Self::HUNDREDTHS
            .contains(&hundredths)
            .then_some(Capacity { hundredths })
    }

    /// The capacity in hundredths, from 1 to 100,000.
    pub fn hundredths(self) -> u32 {
        self.hundredths
    }

    /// The capacity as written in the configuration.
    pub fn as_f64(self) -> f64 {
        f64::from(self.hundredths) / 100.0
    }
}

impl Default for Capacity {
    fn default() -> Capacity {
        Capacity { hundredths: 100 }
    }
}

impl TryFrom<f64> for Capacity {
    type Error = CapacityError;
    fn try_from(value: f64) -> Result<Capacity, CapacityError> {
        Capacity::parse(value)
    }
}

impl From<Capacity> for f64 {
    fn from(capacity: Capacity) -> f64 {
        capacity.as_f64()
    }
}

/// A node that may own partitions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node's name, unique in the cluster.
    pub name: NodeName,
    /// The data centre or cloud region, at most 64 bytes.
    pub region: String,
    /// The rack or availability zone within the region, at most 64 bytes. The nodes of a zone may fail together, so the
    /// planner spreads a partition's owners over zones.
    pub zone: String,
    /// The machine that the node shares with others of its zone. The planner spreads a partition's owners over machines too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<MachineName>,
    /// The node's weight relative to other nodes.
    pub capacity: Capacity,
}

impl Member {
    /// The node's ID, computed from its name.
    pub fn id(&self) -> NodeId {
        NodeId::of(&self.name)
    }

    /// The name of its machine, or the empty text.
    pub fn machine_name(&self) -> &str {
        self.machine.as_ref().map_or("", MachineName::as_str)
    }

    /// Whether the planner treats both nodes in the same way.
    pub(crate) fn is_like(&self, other: &Member) -> bool {
        (&self.region, &self.zone, &self.machine, self.capacity)
            == (&other.region, &other.zone, &other.machine, other.capacity)
    }
}

/// Two nodes name the same machine, but different zones or regions.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} and {} are both on machine {machine}, but not in the same region and zone; give them the same ones, or give their machines different names",
    .nodes[0], .nodes[1]
)]
pub struct SplitMachine {
    machine: MachineName,
    nodes: [NodeName; 2],
}

/// Checks that every machine is in one zone.
pub fn check_machines<'a>(members: impl IntoIterator<Item = &'a Member>) -> Result<(), SplitMachine> {
    let mut firsts = BTreeMap::new();
    for member in members {
        let Some(machine) = &member.machine else { continue };
        let first: &Member = firsts.entry(machine).or_insert(member);
        if (&first.region, &first.zone) != (&member.region, &member.zone) {
            let (machine, nodes) = (machine.clone(), [first.name.clone(), member.name.clone()]);
            return Err(SplitMachine { machine, nodes });
        }
    }
    Ok(())
}
