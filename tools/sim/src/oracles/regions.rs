//! Checks what must stay within a region, and what crosses between two of them.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{CausalContext, Dot};
use annulus_coordinator::{Counted, Level};
use annulus_protocol::{Caught, CaughtPart, Message, PeerWrite, Refusal};
use annulus_ring::{Placement, Position};
use annulus_sorting::Gather as _;

/// Checks that a local level counts only the answers of one region.
///
/// # Errors
/// If it does not.
pub(crate) fn answered(level: Level, regions: &str) -> Result<(), String> {
    if level.counted() == Counted::Region && regions.contains(',') {
        Err(format!("{level} counted answers from {regions}"))
    } else {
        Ok(())
    }
}

/// The writes that have crossed to each region. Only for runs in which nothing goes wrong.
#[derive(Debug, Default)]
pub(crate) struct CrossRegionWrites {
    pub(crate) are_checked: bool,
    seen: BTreeSet<(Placement, Position, Dot, usize)>,
    /// The number of each write that an owner has asked to get whole, and its region.
    asked_again: Vec<(u64, usize)>,
}

impl CrossRegionWrites {
    /// Notes what a node sends to another region.
    ///
    /// # Errors
    /// If the region has been sent the same write before, and no owner there has asked for it again. What a read or the end of a value's
    /// lifetime sends does not count.
    pub(crate) fn sent(&mut self, message: &Message, (from, region): (usize, usize)) -> Result<(), String> {
        if !self.are_checked {
            return Ok(());
        }
        if let Message::WriteDone {
            request,
            result: Err(Refusal::LacksVersions),
        } = message
        {
            self.asked_again.push((*request, from));
        }
        if let Some(PeerWrite {
            request: request @ 1..,
            delta,
            ..
        }) = super::write_in(message)
        {
            if let Some(asked) = self.asked_again.iter().position(|asked| *asked == (*request, region)) {
                self.asked_again.swap_remove(asked);
                return Ok(());
            }
            let position = Position::of(&delta.at.bucket, &delta.at.key);
            return self.cross((delta.at.placement, position), &delta.dots, region);
        }
        let Message::CaughtUp { caught, .. } = message else {
            return Ok(());
        };
        for Caught { partition, part, .. } in caught {
            if let CaughtPart::Objects { objects, .. } | CaughtPart::Streamed { objects, .. } = part {
                for object in objects {
                    let position = Position::of(&object.bucket, &object.key);
                    self.cross((partition.placement, position), &object.dots, region)?;
                }
            }
        }
        Ok(())
    }

    fn cross(
        &mut self,
        (placement, position): (Placement, Position),
        dots: &CausalContext,
        region: usize,
    ) -> Result<(), String> {
        if !placement.is_definable() {
            return Ok(());
        }
        // A write may also bring dots that were never used, and so may the next one. Its own dot is the newest of its actor.
        let newest: BTreeMap<_, _> = dots
            .open_ranges()
            .map(|(actor, counters)| (actor, *counters.end()))
            .gather();
        for (actor, counter) in newest {
            let dot = Dot { actor, counter };
            if !self.seen.insert((placement, position, dot, region)) {
                return Err(format!("{dot} was sent to region {region} twice"));
            }
        }
        Ok(())
    }
}
