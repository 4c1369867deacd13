//! Checks that no dot is used for two writes in one partition.

use std::collections::BTreeMap;

use annulus_causality::Dot;
use annulus_protocol::Delta;
use annulus_ring::{Placement, Position};
use annulus_storage::MAX_COUNTER;

/// A write that was sent.
#[derive(Debug)]
struct Sent {
    position: Position,
    content: u64,
    /// The smallest [`annulus_protocol::WireKey::dot_bits`] with which it was sent.
    dot_bits: u8,
}

/// All dots that were sent with a value, by `n`.
#[derive(Debug, Default)]
pub(crate) struct Dots {
    seen: BTreeMap<(Placement, Dot), Vec<Sent>>,
}

impl Dots {
    /// # Errors
    /// If a dot was seen before with another value, or with another key of the same partition.
    pub(crate) fn delta(&mut self, delta: &Delta) -> Result<(), String> {
        let position = Position::within(delta.at.placement, &delta.at.bucket, &delta.at.key);
        for (dot, version) in delta.object.versions() {
            if dot.counter > MAX_COUNTER {
                return Err(format!("the counter of {dot} is above the maximum"));
            }
            let mut content = version.content_hash() as u64;
            content ^= version.modified.millis.rotate_left(20) ^ u64::from(version.modified.logical);
            content ^= version.expires.unwrap_or(0).rotate_left(40);
            let dot_bits = delta.at.dot_bits;
            let seen = self.seen.entry((delta.at.placement, *dot)).or_default();
            let mut is_known = false;
            for sent in seen.iter_mut() {
                if sent.position == position {
                    if sent.content != content {
                        return Err(format!("{dot} was used for two values"));
                    }
                    is_known = true;
                    sent.dot_bits = sent.dot_bits.min(dot_bits);
                } else if common_bits(sent.position, position) >= u32::from(sent.dot_bits.min(dot_bits)) {
                    return Err(format!("{dot} was used for values of two keys in one partition"));
                }
            }
            if !is_known {
                seen.push(Sent {
                    position,
                    content,
                    dot_bits,
                });
            }
        }
        Ok(())
    }
}

fn common_bits(one: Position, other: Position) -> u32 {
    (one.0 ^ other.0).leading_zeros()
}
