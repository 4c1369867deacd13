//! What a node did for one request, step by step.

use std::borrow::Cow;
use std::time::Duration;

/// One step of a request. Times count from the arrival of the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    /// What was done, such as `forward`, or the name of the node that was asked.
    pub name: Cow<'static, str>,
    /// Where it was done, or with what result. May be empty.
    pub detail: Cow<'static, str>,
    /// When it began.
    pub start: Micros,
    /// How long it took.
    pub took: Micros,
    /// A step is a part of the last one before it that has a smaller depth.
    pub depth: u8,
}

/// The steps of a request at one node, and at the node to which it was forwarded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Timeline {
    /// The time from the arrival of the request to its reply.
    pub took: Micros,
    /// Each step is followed by its parts.
    pub steps: Vec<Step>,
}

/// Microseconds, up to 71 minutes. Sums and differences saturate, because other nodes send such numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Micros(pub u32);

impl From<Duration> for Micros {
    fn from(duration: Duration) -> Micros {
        Micros(u32::try_from(duration.as_micros()).unwrap_or(u32::MAX))
    }
}

impl std::ops::Add for Micros {
    type Output = Micros;

    fn add(self, other: Micros) -> Micros {
        Micros(self.0.saturating_add(other.0))
    }
}

impl std::ops::Sub for Micros {
    type Output = Micros;

    fn sub(self, other: Micros) -> Micros {
        Micros(self.0.saturating_sub(other.0))
    }
}

impl Timeline {
    /// The steps as parts of another timeline, in which this one begins at `start`.
    pub fn placed(self, start: Micros, depth: u8) -> impl Iterator<Item = Step> {
        self.steps.into_iter().map(move |step| Step {
            start: start + step.start,
            depth: depth.saturating_add(step.depth),
            ..step
        })
    }
}
