//! Clients that know nothing about contexts. Each has its own keys, and stores, reads and deletes them without options.

use annulus_coordinator::Options;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{Ask, Call, Seen, With, Workload};

pub(super) struct OwnKeys;

impl Workload for OwnKeys {
    fn name(&self) -> &'static str {
        "own-keys"
    }

    fn calls(&self, rng: &mut StdRng, seen: &Seen<'_>) -> Vec<Call> {
        let key = format!("c{}-{}", seen.client, rng.random_range(0..8));
        let has_value = seen.mine(&key).is_some_and(|sight| !sight.values.is_empty());
        let ask = match rng.random_range(0..100) {
            0..40 => Ask::Get,
            40..60 if has_value => Ask::Delete { with: With::Nothing },
            _ => Ask::Put {
                bytes: 0,
                with: With::Nothing,
            },
        };
        let options = Options::default();
        vec![Call { key, ask, options }]
    }
}
