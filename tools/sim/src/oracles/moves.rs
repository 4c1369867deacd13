//! Checks that a bucket moves only if an operator has asked for it.

use std::collections::{BTreeMap, BTreeSet};

use annulus_coordinator::{BucketSpec, Patch, Request};
use annulus_ring::{Bucket, Placement, Shape, Topology};

use crate::world::World;

const ASKED: &str = "only an operator moves a bucket";

#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// The first declarations that name no shape. Programs repeat them.
    declared: BTreeMap<Bucket, BucketSpec>,
    /// Each `n` that an operator has asked for.
    asked_copies: BTreeSet<(Bucket, u8)>,
}

impl Moves {
    pub(crate) fn note_declaration(&mut self, bucket: &Bucket, spec: &BucketSpec) {
        if spec.n.is_none() && spec.regions.is_none() {
            self.declared.insert(bucket.clone(), spec.clone());
        }
    }

    /// The first declaration of a bucket, unless it names a shape.
    pub(crate) fn declaration_of(&self, bucket: &Bucket) -> Option<Request> {
        let spec = self.declared.get(bucket)?;
        Some(crate::asks::declare(bucket.clone(), spec.clone()))
    }

    pub(crate) fn note_move(&mut self, request: &Request) {
        match request {
            Request::PatchBucket(bucket, patch) => {
                if let Patch::Set(n) = patch.n {
                    self.asked_copies.insert((bucket.clone(), n));
                }
            }
            Request::ChangeRing(change) => {
                let named = change.n.iter();
                self.asked_copies
                    .extend(named.filter_map(|(name, n)| Some((Bucket::parse(name).ok()?, *n))));
            }
            _ => {}
        }
    }
}

/// Call this with each new topology.
pub(crate) fn check(world: &mut World, topology: &Topology) {
    let Some(change) = topology.change().filter(|change| !change.is_cancelled) else {
        return;
    };
    let (moves, usual) = (&world.watch.moves, topology.ring().replicas());
    let returns_unasked = |bucket: &&Bucket| {
        let [before, after] =
            [topology.ring(), &change.next].map(|ring| ring.shape_of_bucket(bucket, Placement::anywhere(usual)));
        before != after
            && after == Some(Shape::Anywhere(usual))
            && !moves.asked_copies.contains(&((*bucket).clone(), usual))
    };
    if let Some(bucket) = moves.declared.keys().find(returns_unasked) {
        world.violated(
            ASKED,
            format!("change {} gives {bucket} its first shape again", change.id),
        );
    }
}
