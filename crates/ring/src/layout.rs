//! Which partition a key belongs to.
//!
//! Partitions are only ever *divided*, in two ways. Halving divides them by position. A *split* divides them by bucket: some buckets of a
//! placement get a branch of it, with partitions of their own. No stored key changes, and each part inherits the clock and the log of the whole.
//!
//! Each division gives all partitions new IDs. So a node cannot take a part for its whole.
//!
//! **A split is never undone.** The parts go on to give the same dots to different writes. Back in one clock, what a client has seen of one
//! bucket would cover writes of another one.

use std::collections::{BTreeMap, BTreeSet};

use crate::address::Address;
use crate::key::{Bucket, Key};
use crate::placement::Placement;
use crate::position::{PartitionId, Partitions};

/// The partitions of a ring, and the buckets that were split off. See the module.
///
/// ```
/// use annulus_ring::{Bucket, Key, Layout, Partitions, Placement};
///
/// let (carts, eve, declared) = (Bucket::parse("carts")?, Key::parse("eve")?, Placement::anywhere(3));
/// let before = Layout::from(Partitions::default());
/// let (after, branch) = before.split_off(declared, [carts.clone()].into()).expect("it is the first split");
///
/// let whole = before.address(carts.clone(), eve.clone(), declared);
/// let part = after.address(carts, eve, declared);
/// assert_eq!((part.partition.placement, part.scope()), (branch, whole.scope()));
/// assert!(after.is_part_of(part.partition, whole.partition));
/// assert_eq!(after.parts_of(whole.partition).count(), 2);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    partitions: Partitions,
    /// In the order in which they happened. Each has created the branch with the next number.
    splits: Vec<Split>,
    /// The present branch of each of these buckets, for each number under which it was split off. Derived.
    branches: BTreeMap<Box<[u8]>, Vec<Placement>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Split {
    pub(crate) from: Placement,
    pub(crate) to: Placement,
    pub(crate) buckets: BTreeSet<Bucket>,
}

impl From<Partitions> for Layout {
    /// The layout in which no bucket was split off.
    fn from(partitions: Partitions) -> Layout {
        Layout::default().with_partitions(partitions)
    }
}

impl Layout {
    /// How positions are divided.
    pub fn partitions(&self) -> Partitions {
        self.partitions
    }

    /// The same splits, with as many partitions as these.
    #[must_use]
    pub fn with_partitions(&self, partitions: Partitions) -> Layout {
        Layout {
            partitions: partitions.after_splits(self.partitions.splits()),
            ..self.clone()
        }
    }

    /// The next layout, and the new branch of these buckets.
    ///
    /// `None` unless they all have the placement `from`, and it is not strong. Also after [`MAX_SPLITS`](crate::MAX_SPLITS).
    pub fn split_off(&self, from: Placement, buckets: BTreeSet<Bucket>) -> Option<(Layout, Placement)> {
        let to = from.with_branch(self.partitions.splits() + 1)?;
        if buckets.is_empty() || buckets.iter().any(|bucket| self.placement_of(bucket, from) != from) {
            return None;
        }
        let mut next = self.clone();
        for bucket in &buckets {
            let branches = next.branches.entry(bucket.as_str().as_bytes().into()).or_default();
            branches.retain(|branch| *branch != from);
            branches.push(to);
        }
        next.splits.push(Split { from, to, buckets });
        next.partitions = self.partitions.after_splits(to.branch());
        debug_assert!(next.follows(self), "a split only divides partitions");
        debug_assert!(next.split_of(to).is_some(), "a branch has the number of its split");
        Some((next, to))
    }

    /// The placement that a bucket has now. Only the number of `declared` counts.
    #[inline]
    pub fn placement_of(&self, bucket: &Bucket, declared: Placement) -> Placement {
        if self.splits.is_empty() {
            return declared.declared();
        }
        self.placement_of_name(bucket.as_str().as_bytes(), declared)
    }

    /// The same for the name in a stored key.
    pub fn placement_of_name(&self, bucket: &[u8], declared: Placement) -> Placement {
        let mut branches = self.branches.get(bucket).into_iter().flatten().copied();
        let branch = branches.find(|branch| branch.number() == declared.number());
        branch.unwrap_or(declared.declared())
    }

    /// The address of a key. Only the number of `declared` counts.
    #[inline]
    pub fn address(&self, bucket: Bucket, key: Key, declared: Placement) -> Address {
        let placement = self.placement_of(&bucket, declared);
        Address::new(bucket, key, placement, self.partitions)
    }

    /// All placements that splits have created, in this order.
    pub fn branches(&self) -> impl Iterator<Item = Placement> + '_ {
        self.splits.iter().map(|split| split.to)
    }

    /// Whether several placements have the number of this one. Their stored keys then lie among each other.
    pub fn has_branches(&self, placement: Placement) -> bool {
        self.branches().any(|branch| branch.number() == placement.number())
    }

    /// The buckets that have this branch now.
    pub fn buckets_in(&self, branch: Placement) -> impl Iterator<Item = &Bucket> {
        let buckets = self.split_of(branch).into_iter().flat_map(|split| &split.buckets);
        buckets.filter(move |bucket| self.placement_of(bucket, branch) == branch)
    }

    /// The placement that the buckets of this one had when the ring had the `earlier` partitions.
    pub fn placement_in(&self, earlier: Partitions, mut placement: Placement) -> Placement {
        while placement.branch() > earlier.splits()
            && let Some(split) = self.split_of(placement)
        {
            placement = split.from;
        }
        placement
    }

    /// The partition that contained `part` when the ring had the `earlier` partitions.
    pub fn whole_in(&self, earlier: Partitions, mut part: PartitionId) -> PartitionId {
        part.placement = self.placement_in(earlier, part.placement);
        earlier.containing(part)
    }

    /// Whether `part` is `whole`, or results from dividing it.
    pub fn is_part_of(&self, mut part: PartitionId, whole: PartitionId) -> bool {
        part.placement = self.placement_in(whole.among(), part.placement);
        whole.spans(part)
    }

    /// The present partitions that result from dividing `whole`. That is `whole` itself if it is one of them.
    #[inline]
    pub fn parts_of(&self, whole: PartitionId) -> impl Iterator<Item = PartitionId> + Clone + '_ {
        let then = whole.among();
        let later = self.splits.iter().skip(usize::from(then.splits()));
        let branches = later.map(|split| split.to);
        let branches = branches.filter(move |branch| self.placement_in(then, *branch) == whole.placement);
        std::iter::once(whole.placement)
            .chain(branches)
            .flat_map(move |placement| {
                let mut whole = whole;
                whole.placement = placement;
                self.partitions.overlapping(whole)
            })
    }

    /// Whether this layout results from dividing the partitions of the `earlier` one any number of times. True if both are equal.
    pub fn follows(&self, earlier: &Layout) -> bool {
        self.partitions.is_divided_from(earlier.partitions) && self.splits.starts_with(&earlier.splits)
    }

    /// Appends the encoding of the splits.
    pub fn encode_splits(&self, out: &mut Vec<u8>) {
        crate::codec::put_splits(&self.splits, out);
    }

    /// The reverse of [`Layout::encode_splits`]. `None` if the bytes are anything else.
    pub fn decode_splits(partitions: Partitions, bytes: &[u8]) -> Option<Layout> {
        crate::codec::decode_splits(partitions, bytes).ok()
    }

    fn split_of(&self, branch: Placement) -> Option<&Split> {
        let split = self.splits.get(usize::from(branch.branch()).checked_sub(1)?);
        split.filter(|split| split.to == branch)
    }
}
