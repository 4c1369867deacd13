//! All wall clocks jump ahead together, as if their time server were corrected. Values must still last their `ttl`.

use super::{Dice, Fault};
use crate::process::Clock;
use crate::world::World;

pub(crate) const NAME: &str = "clock-leap";
/// The longest jump, in milliseconds.
const DAY: u64 = 24 * 3600 * 1000;

pub(super) struct ClockLeap;

impl Fault for ClockLeap {
    fn name(&self) -> &'static str {
        NAME
    }

    fn about(&self) -> &'static str {
        "all wall clocks jump ahead by minutes to a day, for good"
    }

    fn spares_processes(&self) -> bool {
        true
    }

    fn is_drawn_apart(&self) -> bool {
        true
    }

    fn begin(&self, world: &mut World, mut dice: Dice) {
        let millis = Clock::FAR_MILLIS + dice.below(DAY);
        for process in &mut world.processes {
            process.clock.leap_millis += millis;
            process.clock.has_missed_leap |= process.node.as_ref().is_none_or(|node| !node.usage().knows_time);
        }
    }
}
