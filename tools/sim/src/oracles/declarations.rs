//! Checks that declarations undo neither each other, nor a write that was acknowledged while they ran.

use std::collections::BTreeMap;

use annulus_causality::ConflictPolicy;
use annulus_coordinator::{Answer, BucketPatch, KeyRequest, NewValue, Operation, Options, Patch, Reply, Request};
use annulus_ring::{Bucket, Key};

use crate::faults::Dice;
use crate::world::World;

pub(crate) const PROMISE: &str = "declarations have one order";

#[derive(Debug, Default)]
pub(crate) struct Declarations {
    /// How many buckets were made up.
    buckets: u32,
    /// The one that is to be deleted next.
    pub(crate) last_declared: Option<Bucket>,
    /// A bucket that gets its first key when some node applies one of the next decisions.
    awaited: Option<(Bucket, Dice)>,
    /// What each request in progress would leave.
    asked: BTreeMap<u64, Left>,
    pub(crate) confirmed: Vec<Left>,
}

/// What a successful request has left, and no other one removes.
#[derive(Clone, Debug)]
pub(crate) enum Left {
    Key(Bucket),
    Setting(Bucket, Box<BucketPatch>),
}

impl Left {
    /// The request that looks for it.
    pub(crate) fn question(&self) -> Request {
        match self {
            Left::Key(bucket) => on_key(bucket, Operation::Get),
            Left::Setting(bucket, _) => Request::GetBucket(bucket.clone()),
        }
    }

    pub(crate) fn is_in(&self, answer: &Answer) -> bool {
        match (self, answer) {
            (Left::Key(_), Answer::Found(found)) => !found.versions.is_empty(),
            (Left::Setting(_, patch), Answer::Bucket(view)) => {
                patch.max_siblings == Patch::Set(view.config.max_siblings)
                    || patch.conflicts == Patch::Set(view.config.conflicts)
            }
            _ => false,
        }
    }
}

impl Declarations {
    pub(crate) fn new_bucket(&mut self) -> Bucket {
        self.buckets += 1;
        Bucket::parse(&format!("redeclared-{}", self.buckets)).expect("a valid name")
    }

    pub(crate) fn write_during_next_decisions(&mut self, bucket: Bucket, dice: Dice) {
        self.awaited = Some((bucket, dice));
    }

    pub(crate) fn on_reply(&mut self, client: u64, reply: &Reply) {
        self.confirmed
            .extend(self.asked.remove(&client).filter(|_| reply.is_ok()));
    }
}

/// Two nodes are asked at the same time to change different settings of a new bucket.
pub(crate) fn patch_twice(world: &mut World, (one, other): (usize, usize)) {
    let bucket = world.watch.declarations.new_bucket();
    let siblings = BucketPatch {
        max_siblings: Patch::Set(7),
        ..BucketPatch::default()
    };
    let conflicts = BucketPatch {
        conflicts: Patch::Set(ConflictPolicy::LastWriteWins),
        ..BucketPatch::default()
    };
    for (node, patch) in [(one, Box::new(siblings)), (other, Box::new(conflicts))] {
        let client = world.operate(node, Request::PatchBucket(bucket.clone(), patch.clone()));
        world
            .watch
            .declarations
            .asked
            .insert(client, Left::Setting(bucket.clone(), patch));
    }
}

/// Some node has applied a decision.
pub(crate) fn on_decision(world: &mut World) {
    let awaited = &mut world.watch.declarations.awaited;
    if let Some((bucket, mut dice)) = awaited.take_if(|(_, dice)| dice.chance(15)) {
        let value = Some(NewValue {
            value: "first".into(),
            content_type: None,
            meta: Vec::new(),
        });
        let (token, condition, node) = (None, None, dice.node(world));
        let client = world.operate(
            node,
            on_key(
                &bucket,
                Operation::Write {
                    value,
                    token,
                    condition,
                },
            ),
        );
        world.watch.declarations.asked.insert(client, Left::Key(bucket));
    }
}

fn on_key(bucket: &Bucket, operation: Operation) -> Request {
    Request::Key(KeyRequest {
        bucket: bucket.clone(),
        key: Key::parse(b"key".to_vec()).expect("a valid key"),
        operation,
        options: Options::default(),
        seen: None,
        idempotency: None,
    })
}
