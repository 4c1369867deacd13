//! The owners of buckets whose copies live in given regions.
//!
//! Each region has a ring of its own, planned from its members alone. A placement takes the first owners of each of these rings. So a
//! region's zones and capacities count as in a cluster of its own, and a change in one region moves no data in another one.

use std::collections::BTreeMap;

use annulus_sorting::Gather as _;

use crate::member::{Member, NodeId};
use crate::placement::Placement;
use crate::planner::{PlanError, plan};
use crate::position::Partitions;
use crate::regions::Regions;
use crate::ring::{Ring, RingError};

/// What the regional placements mean, and the rings of the regions that they use. Usually empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Regional {
    definitions: BTreeMap<Placement, Regions>,
    /// The rings of regions that have members and copies.
    rings: BTreeMap<String, Ring>,
    /// The preference lists of all partitions. Derived.
    lists: BTreeMap<Placement, Lists>,
}

/// The preference lists of a placement: `width` nodes for each partition, owners first.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Lists {
    nodes: Vec<NodeId>,
    owners: usize,
    width: usize,
}

impl Regional {
    /// Plans the rings of all regions that these placements use. Rings that need not change stay as they are.
    pub(crate) fn plan(
        previous: &Regional,
        definitions: BTreeMap<Placement, Regions>,
        members: &[Member],
        partitions: Partitions,
        replicas: u8,
    ) -> Result<Regional, PlanError> {
        // The rings of regions have no buckets.
        let partitions = partitions.after_splits(0);
        let mut rings = BTreeMap::new();
        for regions in definitions.values() {
            for (region, _) in regions.iter() {
                if rings.contains_key(region) {
                    continue;
                }
                let here: Vec<Member> = members
                    .iter()
                    .filter(|member| member.region == region)
                    .cloned()
                    .collect();
                if here.is_empty() {
                    continue;
                }
                let before = previous.rings.get(region);
                let needed = definitions.values().map(|regions| regions.copies_in(region)).max();
                // Placements take the first owners. So with more copies than needed, most changes of a placement need no new plan.
                let copies = needed.max(before.map(Ring::replicas)).unwrap_or(1).max(replicas);
                let unchanged = before.filter(|ring| {
                    (ring.members(), ring.partitions(), ring.replicas()) == (&here[..], partitions, copies)
                });
                let ring = match unchanged {
                    Some(ring) => ring.clone(),
                    None => plan(before, here, partitions, copies)?,
                };
                rings.insert(region.to_owned(), ring);
            }
        }
        Ok(Regional::build(definitions, rings))
    }

    /// See [`Ring::with_successors`]. `members` are those of all regions, with the successors.
    pub(crate) fn with_successors(
        &self,
        successors: &BTreeMap<NodeId, Member>,
        members: &[Member],
        partitions: Partitions,
    ) -> Result<Regional, PlanError> {
        let mut replaced = self.clone();
        for (region, ring) in &mut replaced.rings {
            let here = ring.members().iter().filter_map(|member| {
                let successor = successors
                    .get(&member.id())
                    .filter(|successor| successor.region == *region)?;
                Some((member.id(), successor.clone()))
            });
            let here: BTreeMap<NodeId, Member> = here.gather();
            if !here.is_empty() {
                *ring = ring.with_successors(&here)?;
            }
        }
        // A successor in another region gets its share there.
        let replicas = replaced.rings.values().map(Ring::replicas).max().unwrap_or(1);
        Regional::plan(&replaced, self.definitions.clone(), members, partitions, replicas)
    }

    fn build(definitions: BTreeMap<Placement, Regions>, rings: BTreeMap<String, Ring>) -> Regional {
        let lists = definitions
            .iter()
            .map(|(placement, regions)| (*placement, Lists::of(regions, &rings)))
            .gather();
        Regional {
            definitions,
            rings,
            lists,
        }
    }

    /// Puts decoded parts together.
    pub(crate) fn restore(
        definitions: BTreeMap<Placement, Regions>,
        rings: BTreeMap<String, Ring>,
        members: &[Member],
        partitions: Partitions,
    ) -> Result<Regional, RingError> {
        for (region, ring) in &rings {
            let here = members.iter().filter(|member| member.region == *region);
            let needed = definitions.values().map(|regions| regions.copies_in(region)).max();
            let fits = here.eq(ring.members())
                && ring.partitions() == partitions.after_splits(0)
                && ring.regional().is_empty()
                && needed.is_some_and(|needed| (1..=ring.replicas()).contains(&needed));
            if !fits {
                return Err(RingError::Regions);
            }
        }
        let has_ring =
            |region: &str| rings.contains_key(region) || members.iter().all(|member| member.region != region);
        if !definitions
            .values()
            .flat_map(Regions::iter)
            .all(|(region, _)| has_ring(region))
        {
            return Err(RingError::Regions);
        }
        Ok(Regional::build(definitions, rings))
    }

    /// See [`Ring::divided`]. `definitions` include those of the new branches.
    pub(crate) fn divided(
        &self,
        definitions: BTreeMap<Placement, Regions>,
        partitions: Partitions,
    ) -> Option<Regional> {
        let rings = self.rings.iter().map(|(region, ring)| {
            let is_same = ring.partitions().count() == partitions.count();
            let ring = if is_same {
                ring.clone()
            } else {
                ring.halved(partitions)?
            };
            Some((region.clone(), ring))
        });
        Some(Regional::build(definitions, rings.collect::<Option<_>>()?))
    }

    /// See [`Ring::renamed`].
    pub(crate) fn renamed(&self, names: &BTreeMap<String, String>) -> Option<Regional> {
        let definitions = self.definitions.iter();
        let definitions = definitions.map(|(placement, regions)| Some((*placement, regions.renamed(names)?)));
        let rings = self.rings.iter().map(|(region, ring)| match names.get(region) {
            Some(name) => Some((name.clone(), ring.renamed(names)?)),
            None => Some((region.clone(), ring.clone())),
        });
        Some(Regional::build(
            definitions.collect::<Option<_>>()?,
            rings.collect::<Option<_>>()?,
        ))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.definitions.is_empty()
    }

    pub(crate) fn definitions(&self) -> &BTreeMap<Placement, Regions> {
        &self.definitions
    }

    pub(crate) fn rings(&self) -> &BTreeMap<String, Ring> {
        &self.rings
    }

    /// The owners and fallbacks of a partition. Both are empty if the placement is not defined.
    pub(crate) fn list(&self, placement: Placement, index: u32) -> (&[NodeId], &[NodeId]) {
        let Some(lists) = self.lists.get(&placement) else {
            return (&[], &[]);
        };
        let start = index as usize * lists.width;
        let nodes = lists.nodes.get(start..start + lists.width).unwrap_or_default();
        nodes.split_at(lists.owners.min(nodes.len()))
    }
}

impl Lists {
    /// The owners of all regions, and then their fallbacks.
    fn of(regions: &Regions, rings: &BTreeMap<String, Ring>) -> Lists {
        let used: Vec<(&Ring, usize)> = regions
            .iter()
            .filter_map(|(region, copies)| rings.get(region).map(|ring| (ring, usize::from(copies))))
            .collect();
        let partitions = used.first().map_or(0, |(ring, _)| ring.partitions().count());
        let owners = used.iter().map(|(ring, copies)| ring.copies().min(*copies)).sum();
        let mut nodes = Vec::new();
        let width = used.iter().map(|(ring, _)| ring.list(0).len()).sum();
        nodes.reserve(partitions as usize * width);
        for index in 0..partitions {
            for (ring, copies) in &used {
                nodes.extend_from_slice(&ring.list(index)[..ring.copies().min(*copies)]);
            }
            for (ring, copies) in &used {
                nodes.extend_from_slice(&ring.list(index)[ring.copies().min(*copies)..]);
            }
        }
        debug_assert!(nodes.len() == partitions as usize * width, "all regions divide alike");
        Lists { nodes, owners, width }
    }
}
