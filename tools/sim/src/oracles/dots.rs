//! Checks that no dot is used for two writes in one partition.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::Dot;
use annulus_coordinator::{Failure, Operation};
use annulus_protocol::Message;
use annulus_protocol::{Delta, WireKey};
use annulus_ring::{Layout, Placement};
use annulus_storage::MAX_COUNTER;

use crate::clients::read_value;

/// A write that was sent.
#[derive(Debug)]
struct Sent {
    at: WireKey,
    content: u64,
    /// The number of the client's write.
    number: u64,
    /// The smallest [`annulus_protocol::WireKey::divisions`] with which it was sent.
    divisions: u8,
}

/// All dots that were sent with a value, by the number of their placement.
#[derive(Debug, Default)]
pub(crate) struct Dots {
    seen: BTreeMap<(Placement, Dot), Vec<Sent>>,
    /// By how often their partitions were divided.
    layouts: BTreeMap<u8, Layout>,
    /// The number of each forwarded write, by the number of its request.
    forwarded: BTreeMap<u64, u64>,
    /// The writes that their coordinator has stored, and has asked to make again. A key's only owner sends no delta that would show this.
    contended: BTreeSet<u64>,
}

impl Dots {
    pub(crate) fn note_layout(&mut self, layout: &Layout) {
        self.layouts.insert(layout.partitions().divisions(), layout.clone());
    }

    /// The clients' values that were sent under more than one dot.
    pub(crate) fn stored_twice(&self) -> BTreeSet<u64> {
        let mut values = BTreeSet::new();
        let sent = self.seen.values().flatten();
        let again = sent.filter(|sent| !values.insert((&sent.at.bucket, &sent.at.key, sent.number)));
        again
            .map(|sent| sent.number)
            .chain(self.contended.iter().copied())
            .collect()
    }

    pub(crate) fn note_forwarding(&mut self, message: &Message) {
        match message {
            Message::Forward(forward) => {
                if let Operation::Write { value: Some(new), .. } = &forward.request.operation {
                    self.forwarded.insert(forward.id.number, read_value(&new.value));
                }
            }
            Message::Forwarded {
                number,
                reply: Some(Err(Failure::Contended { .. })),
                ..
            } => self.contended.extend(self.forwarded.get(number)),
            _ => {}
        }
    }

    /// # Errors
    /// If a dot was seen before with another value, or with another key of the same partition.
    pub(crate) fn delta(&mut self, delta: &Delta) -> Result<(), String> {
        for (dot, version) in delta.object.versions() {
            if dot.counter > MAX_COUNTER {
                return Err(format!("the counter of {dot} is above the maximum"));
            }
            let mut content = version.content_hash() as u64;
            content ^= version.modified.millis.rotate_left(20) ^ u64::from(version.modified.logical);
            content ^= version.expires.unwrap_or(0).rotate_left(40);
            let divisions = delta.at.divisions;
            let seen = self.seen.entry((delta.at.placement.declared(), *dot)).or_default();
            let mut is_known = false;
            for sent in seen.iter_mut() {
                if (&sent.at.bucket, &sent.at.key) == (&delta.at.bucket, &delta.at.key) {
                    if sent.content != content {
                        return Err(format!("{dot} was used for two values"));
                    }
                    is_known = true;
                    sent.divisions = sent.divisions.min(divisions);
                } else if let Some(layout) = self.layouts.get(&sent.divisions.min(divisions))
                    && are_together(layout, &sent.at, &delta.at)
                {
                    return Err(format!("{dot} was used for values of two keys in one partition"));
                }
            }
            if !is_known {
                seen.push(Sent {
                    at: delta.at.clone(),
                    content,
                    number: read_value(&version.value),
                    divisions,
                });
            }
        }
        Ok(())
    }
}

fn are_together(layout: &Layout, one: &WireKey, other: &WireKey) -> bool {
    let partition = |at: &WireKey| {
        layout
            .address(at.bucket.clone(), at.key.clone(), at.placement)
            .partition
    };
    partition(one) == partition(other)
}
