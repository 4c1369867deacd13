//! Property tests and examples for the guarantees of this crate. Many compare it with a simple reference implementation.
#![allow(clippy::unwrap_used)]

mod codec;
mod context;
mod expiry;
mod linked;
mod object;
mod time;
mod token;
mod typed;
mod windows;

use annulus_causality::{Actor, CausalContext, Coordinator, Dot, Object, Standing, Timestamp, Version};
use proptest::prelude::*;

pub(crate) fn actor() -> impl Strategy<Value = Actor> {
    (
        prop_oneof![Just(1), Just(2), Just(u64::MAX)],
        prop_oneof![Just(0), Just(1), Just(2), Just(u64::MAX)],
    )
        .prop_map(|(node, incarnation)| Actor { node, incarnation })
}

pub(crate) fn dot(node: u64, counter: u64) -> Dot {
    Dot::new(Actor { node, incarnation: 1 }, counter)
}

/// An owner that has found no damage, in a bucket without links.
pub(crate) fn owner(actor: Actor, modified: Timestamp) -> Coordinator<'static> {
    Coordinator {
        actor,
        standing: Standing::Owner { after: 0 },
        modified,
        sharers: &[annulus_causality::Origin(0)],
    }
}

pub(crate) fn context<const COUNT: usize>(dots: [Dot; COUNT]) -> CausalContext {
    dots.into_iter().collect()
}

pub(crate) fn version(value: &'static str, millis: u64) -> Version {
    Version::new(value.into(), None, Vec::new(), Timestamp { millis, logical: 0 }, None)
}

pub(crate) fn object<const COUNT: usize>(versions: [(Dot, Version); COUNT]) -> Object {
    let context = versions.iter().map(|(dot, _)| *dot).collect();
    Object::new(versions.into(), context)
}
