//! Maps keys to the nodes that own them.
//!
//! - A key hashes to a [`Position`]. [`Partitions`] divides all positions into equal ranges.
//! - A [`Layout`] also says which buckets have partitions of their own.
//! - A [`Ring`] lists the owners of every partition.
//! - [`plan`] computes the next ring from the current one and moves as little data as possible.
//! - A [`Topology`] is the ring together with the change that is replacing it. All nodes agree on it.
//!
//! This crate is pure: it uses no clock, no randomness and no I/O. Planning uses only integer arithmetic, so every
//! machine computes the same ring.
//!
//! ```
//! use annulus_ring::{Bucket, Capacity, Key, Member, NodeName, Partitions, Placement, Position, movement, plan};
//!
//! let member = |name: &str, zone: &str| Member {
//!     name: NodeName::parse(name).expect("a short plain name"),
//!     region: "eu".into(),
//!     zone: zone.into(),
//!     machine: None,
//!     capacity: Capacity::default(),
//! };
//! let mut members = vec![member("n1", "a"), member("n2", "b"), member("n3", "c")];
//! let first = plan(None, members.clone(), Partitions::default(), 3)?;
//!
//! let position = Position::of(&Bucket::parse("photos")?, &Key::parse("2024/cat.jpg")?);
//! let partition = first.partitions().at(Placement::anywhere(3), position);
//! assert_eq!(first.preference_list(partition).owners.len(), 3);
//!
//! // A fourth node takes a quarter of the replicas, and nothing else moves.
//! members.push(member("n4", "d"));
//! let second = plan(Some(&first), members, first.partitions(), 3)?;
//! assert_eq!((second.version(), movement(&first, &second)), (2, 1024 * 3 / 4));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod address;
mod codec;
mod domains;
mod group;
mod key;
mod layout;
mod member;
mod name;
mod partition_map;
mod pin;
mod placement;
mod planner;
mod position;
mod preference;
mod regional;
mod regions;
mod ring;
mod topology;

pub use address::{Address, scope};
pub use group::Group;
pub use key::{Bucket, BucketError, Key, KeyError, MAX_KEY_BYTES};
pub use layout::Layout;
pub use member::{
    Capacity, CapacityError, MachineName, Member, NodeId, NodeName, NodeNameError, SplitMachine, check_machines,
};
pub use name::{MAX_NAME_BYTES, NameFlaw};
pub use partition_map::PartitionMap;
pub use pin::Pin;
pub use placement::{MAX_SPLITS, Placement};
pub use planner::{PlanError, movement, plan, plan_with_pin};
pub use position::{MAX_HALVINGS, MAX_PARTITIONS, PartitionId, Partitions, PartitionsError, Position};
pub use preference::PreferenceList;
pub use regions::{Regions, RegionsError};
pub use ring::{MAX_REPLICAS, Ring, RingError, Shape};
pub use topology::{Dividing, Founder, Founding, Moves, PastChange, RingChange, Stage, Topology};
