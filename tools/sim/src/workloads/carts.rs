//! Buckets of type `set`: clients add and remove elements, with and without a context, and sometimes replace or delete the whole set.

use annulus_causality::{Change, ConflictPolicy, Contents, Element};
use annulus_coordinator::BucketSpec;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{Ask, Call, Seen, With, Workload, key};

pub(super) struct Carts;

fn element(rng: &mut StdRng) -> Element {
    let number: u32 = rng.random_range(1..6);
    Element::parse(number.to_string().into_bytes().into()).expect("a number has digits")
}

impl Workload for Carts {
    fn name(&self) -> &'static str {
        "carts"
    }

    fn bucket(&self) -> Option<BucketSpec> {
        Some(BucketSpec {
            conflicts: Some(ConflictPolicy::Set),
            ..BucketSpec::default()
        })
    }

    fn calls(&self, rng: &mut StdRng, seen: &Seen<'_>) -> Vec<Call> {
        let key = key(rng, 3);
        let options = seen.options(rng);
        let token = || seen.mine(&key).map(|sight| sight.token.clone());
        let ask = match rng.random_range(0..100) {
            0..30 => Ask::Get,
            30..65 => Ask::Change {
                change: Change::Add(element(rng)),
                token: token().filter(|_| rng.random_bool(0.2)),
            },
            65..92 => Ask::Change {
                change: Change::Remove(element(rng)),
                token: token().filter(|_| rng.random_bool(0.7)),
            },
            92..97 => Ask::replace(seen.mine(&key), Contents::Set(vec![element(rng)])),
            _ => Ask::Delete { with: With::Nothing },
        };
        vec![Call { key, ask, options }]
    }
}
