//! How many copies the keys of each placement have, and where.

use std::collections::BTreeMap;

use super::{Parts, Ring, RingError};
use crate::key::Bucket;
use crate::layout::Layout;
use crate::placement::Placement;
use crate::planner::PlanError;
use crate::regional::Regional;
use crate::regions::Regions;

/// What a placement means.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Shape {
    /// So many copies on any nodes that the pin allows, at most [`Ring::replicas`].
    Anywhere(u8),
    /// So many copies in each of some regions.
    InRegions(Regions),
}

impl Shape {
    /// How many copies of each key there are if the cluster has enough nodes.
    pub fn copies(&self) -> u8 {
        match self {
            Shape::Anywhere(copies) => *copies,
            Shape::InRegions(regions) => regions.copies(),
        }
    }

    /// The regions, unless the copies live anywhere.
    pub fn regions(&self) -> Option<&Regions> {
        match self {
            Shape::Anywhere(_) => None,
            Shape::InRegions(regions) => Some(regions),
        }
    }

    /// Whether both have the same copies and the same home. A [reservation](Regions::reserve) does not count.
    pub fn has_same_places(&self, other: &Shape) -> bool {
        match (self, other) {
            (Shape::InRegions(ours), Shape::InRegions(theirs)) => ours.has_same_places(theirs),
            _ => self == other,
        }
    }
}

impl Ring {
    /// All placements that a bucket can have, in order.
    pub fn placements(&self) -> impl Iterator<Item = Placement> + '_ {
        self.placements.iter().copied()
    }

    /// What a placement means. `None` if the ring does not define it.
    pub fn shape_of(&self, placement: Placement) -> Option<Shape> {
        let in_regions = || self.regions_of(placement).cloned().map(Shape::InRegions);
        self.copies_anywhere(placement).map(Shape::Anywhere).or_else(in_regions)
    }

    /// The same for the placement that a bucket has in this ring. Only the number of `declared` counts.
    pub fn shape_of_bucket(&self, bucket: &Bucket, declared: Placement) -> Option<Shape> {
        self.shape_of(self.layout.placement_of(bucket, declared))
    }

    /// Whether the copies live in given regions. Also true if the ring does not define the placement yet, because it will do so with regions.
    #[inline]
    pub fn is_regional(&self, placement: Placement) -> bool {
        self.copies_anywhere(placement).is_none()
    }

    /// In which regions the copies live. `None` if they can live anywhere, or if the placement is not defined.
    pub fn regions_of(&self, placement: Placement) -> Option<&Regions> {
        self.regional.definitions().get(&placement.eventual())
    }

    /// How many copies of each key there are if the cluster has enough nodes.
    pub fn copies_of(&self, placement: Placement) -> u8 {
        let in_regions = || self.regions_of(placement).map_or(0, Regions::copies);
        self.copies_anywhere(placement).unwrap_or_else(in_regions)
    }

    #[inline]
    pub(super) fn copies_anywhere(&self, placement: Placement) -> Option<u8> {
        let defined = || self.anywhere.get(&placement.eventual()).copied();
        placement.fixed_copies().or_else(defined)
    }

    /// Whether buckets were split off, or have given up their regions.
    pub fn has_moved_buckets(&self) -> bool {
        self.partitions().splits() > 0 || !self.anywhere.is_empty()
    }

    /// The next ring, with the same owners for each key, but smaller partitions. `None` unless `layout` follows the present one.
    pub fn divided(&self, layout: &Layout) -> Option<Ring> {
        if !layout.follows(&self.layout) {
            return None;
        }
        let (mut regions, mut anywhere) = (self.regional.definitions().clone(), self.anywhere.clone());
        for branch in layout.branches().skip(usize::from(self.partitions().splits())) {
            match self.shape_of(layout.placement_in(self.partitions(), branch))? {
                Shape::Anywhere(copies) => _ = anywhere.insert(branch, copies),
                Shape::InRegions(same) => _ = regions.insert(branch, same.without_reservation()),
            }
        }
        let parts = (layout.partitions().count() / self.partitions().count()) as usize;
        let owners = self.table.chunks_exact(self.copies());
        let divided = Parts {
            layout: layout.clone(),
            table: owners.flat_map(|owners| owners.repeat(parts)).collect(),
            regional: self.regional.divided(regions, layout.partitions())?,
            anywhere,
            ..self.next_parts().ok()?
        };
        let ring = Ring::build(divided).ok()?;

        debug_assert!(ring.owners(parts as u32 - 1) == self.owners(0), "parts keep the owners");
        Some(ring)
    }

    /// The next ring, in which these placements have other shapes. All others keep their owners.
    ///
    /// # Errors
    /// If the ring cannot change again, or cannot define one of them like this.
    pub fn with_shapes(&self, changed: BTreeMap<Placement, Shape>) -> Result<Ring, PlanError> {
        let (mut regions, mut anywhere) = (self.regional.definitions().clone(), self.anywhere.clone());
        regions.retain(|placement, _| !changed.contains_key(placement));
        anywhere.retain(|placement, _| !changed.contains_key(placement));
        for (placement, shape) in changed {
            match shape {
                Shape::Anywhere(copies) => _ = anywhere.insert(placement, copies),
                Shape::InRegions(shape) => _ = regions.insert(placement, shape),
            }
        }
        Ok(Ring::build(Parts {
            regional: Regional::plan(&self.regional, regions, &self.members, self.partitions(), self.replicas)?,
            anywhere,
            ..self.next_parts()?
        })?)
    }
}

/// Each branch must have exactly one shape, and only what can be defined may have one.
pub(super) fn check_shapes(parts: &Parts) -> Result<(), RingError> {
    let (regions, anywhere) = (parts.regional.definitions(), &parts.anywhere);
    let branches: Vec<Placement> = parts.layout.branches().collect();
    let exists = |placement: &Placement| {
        placement.is_definable() && !placement.is_strong() && (placement.branch() == 0 || branches.contains(placement))
    };
    let fits = |(placement, copies): (&Placement, &u8)| {
        (1..=parts.replicas).contains(copies) && !regions.contains_key(placement)
    };
    let has_shape = |branch: &Placement| regions.contains_key(branch) || anywhere.contains_key(branch);
    let is_valid = regions.keys().chain(anywhere.keys()).all(exists)
        && anywhere.iter().all(fits)
        && branches.iter().all(has_shape);
    is_valid.then_some(()).ok_or(RingError::Shapes)
}
