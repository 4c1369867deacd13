//! Oracles check the promises: some check every message and step, the others check the stored data at the end of the run.

pub(crate) mod access;
pub(crate) mod bounds;
pub(crate) mod clocks;
pub(crate) mod declarations;
pub(crate) mod dots;
pub(crate) mod durable;
pub(crate) mod editions;
pub(crate) mod epochs;
pub(crate) mod expired;
pub(crate) mod explanations;
pub(crate) mod hints;
pub(crate) mod machines;
pub(crate) mod moves;
pub(crate) mod owners;
pub(crate) mod points;
pub(crate) mod present;
pub(crate) mod regions;
pub(crate) mod rest;
pub(crate) mod staleness;
pub(crate) mod typed;
pub(crate) mod undo;

use annulus_node::{Settings, Usage};
use annulus_protocol::{Message, PeerRelay, PeerWrite};

/// A promise that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the promise.
    pub promise: &'static str,
    /// What the oracle saw.
    pub detail: String,
}

/// The oracles that run during the simulation, and all violations so far.
pub(crate) struct Watch {
    pub(crate) violations: Vec<Violation>,
    pub(crate) durable: durable::Durable,
    pub(crate) dots: dots::Dots,
    pub(crate) epochs: epochs::Epochs,
    pub(crate) forks: crate::faults::forked_ring::Forks,
    pub(crate) editions: editions::Editions,
    pub(crate) declarations: declarations::Declarations,
    pub(crate) cross_region: regions::CrossRegionWrites,
    pub(crate) noted_hints: hints::Noted,
    pub(crate) moves: moves::Moves,
    pub(crate) revocations: access::Revocations,
    pub(crate) explanations: explanations::Explanations,
    steps: u64,
}

/// The write that a message asks its receiver to store.
pub(crate) fn write_in(message: &Message) -> Option<&PeerWrite> {
    match message {
        Message::Write(write) | Message::Relay(PeerRelay { write, .. }) | Message::Relayed { write, .. } => Some(write),
        _ => None,
    }
}

/// The limits are checked once in this many steps.
const STEPS_PER_CHECK: u64 = 32;

impl Watch {
    pub(crate) fn new() -> Watch {
        Watch {
            violations: Vec::new(),
            durable: durable::Durable::default(),
            dots: dots::Dots::default(),
            epochs: epochs::Epochs::default(),
            forks: Default::default(),
            editions: Default::default(),
            declarations: Default::default(),
            cross_region: regions::CrossRegionWrites::default(),
            noted_hints: hints::Noted::default(),
            moves: moves::Moves::default(),
            revocations: access::Revocations::default(),
            explanations: explanations::Explanations::default(),
            steps: 0,
        }
    }

    pub(crate) fn message(&mut self, message: &Message) {
        self.dots.note_forwarding(message);
        let seen = match message {
            Message::Write(PeerWrite { delta, .. })
            | Message::Relay(PeerRelay {
                write: PeerWrite { delta, .. },
                ..
            })
            | Message::Hint { delta, .. } => self.dots.delta(delta).map_err(|detail| ("one dot, one write", detail)),
            _ => Ok(()),
        };
        if let Err((promise, detail)) = seen {
            self.violations.push(Violation { promise, detail });
        }
    }

    pub(crate) fn usage(&mut self, usage: impl FnOnce() -> Usage, settings: &Settings) -> Result<(), String> {
        self.steps += 1;
        if self.steps.is_multiple_of(STEPS_PER_CHECK) {
            bounds::check(&usage(), settings)
        } else {
            Ok(())
        }
    }
}
