//! Checks that a bucket moves only if an operator has asked for it, and that every node can follow.

use std::collections::{BTreeMap, BTreeSet};

use annulus_coordinator::{BucketSpec, Patch, Request};
use annulus_protocol::MOVES_SINCE;
use annulus_ring::{Bucket, Placement, Shape, Topology};

use crate::world::World;

const ASKED: &str = "only an operator moves a bucket";
const KNOWN: &str = "no bucket moves beside an earlier version";

#[derive(Debug, Default)]
pub(crate) struct Moves {
    /// The first declarations that name no shape. Programs repeat them.
    declared: BTreeMap<Bucket, BucketSpec>,
    /// Each `n` that an operator has asked for.
    asked_copies: BTreeSet<(Bucket, u8)>,
    /// Whether an operator has asked for any move. From then on, no node may go back to an earlier version.
    pub(crate) is_any_asked: bool,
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
        Some(Request::DeclareBucket(bucket.clone(), spec.clone()))
    }

    pub(crate) fn note_move(&mut self, request: &Request) {
        self.is_any_asked = true;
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

/// The nodes whose version does not know moves.
pub(crate) fn earlier_nodes(world: &World) -> impl Iterator<Item = usize> {
    (0..world.count()).filter(|node| world.processes[*node].settings.newest_protocol < MOVES_SINCE)
}

/// Whether a node outside the ring runs an earlier version, and is cut off from this one. It may have gone back unheard, or have left for
/// good, so nothing has to wait for it. The members of the ring are no such excuse.
pub(crate) fn misses_earlier_outsider(world: &World, node: usize) -> bool {
    let topology = world.processes[node].node.as_ref().and_then(|node| node.topology());
    let is_outside =
        |other: usize| topology.is_some_and(|topology| topology.member(world.processes[other].id).is_none());
    earlier_nodes(world).any(|earlier| is_outside(earlier) && !world.reach_each_other(node, earlier))
}

/// Call this with each new topology.
pub(crate) fn check(world: &mut World, topology: &Topology) {
    let earlier = earlier_nodes(world).next();
    if let Some(node) = earlier.filter(|_| topology.has_moved_buckets()) {
        world.violated(KNOWN, format!("n{} cannot read epoch {}", node + 1, topology.epoch()));
    }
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
