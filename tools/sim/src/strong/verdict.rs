//! Checks what the clients of strong buckets have seen, as far as no lost disk excuses it.

use annulus_checker::strong::{Attempt, Outcome, Rules, Seen, judge};
use annulus_sorting::Gather as _;

use super::{Strong, Tag, VALUES, Work};
use crate::oracles::Violation;
use crate::queue::{MICROSECOND, Nanos};
use crate::readers;
use crate::world::World;

impl Tag {
    pub(super) fn excused_from(&self, world: &World) -> Option<Nanos> {
        world.harm.excused_from(&self.keys.tag, self.group, self.born)
    }

    /// The attempts before the tag was excused. Those that were under way then have no answer.
    fn promised(&self, world: &World) -> Vec<Attempt> {
        let until_us = self.excused_from(world).map_or(u64::MAX, |at| at / MICROSECOND);
        let mut attempts = self.attempts.clone();
        attempts.retain(|attempt| attempt.start_us <= until_us);
        for attempt in attempts.iter_mut().filter(|attempt| attempt.end_us >= until_us) {
            attempt.outcome = Outcome::Unknown;
        }
        attempts
    }
}

impl Strong {
    /// How many requests were sent, and how many were answered.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let attempts = || self.tags.iter().flat_map(|tag| &tag.attempts);
        let answered = attempts().filter(|attempt| !matches!(attempt.outcome, Outcome::None | Outcome::Unknown));
        (attempts().count() as u64, answered.count() as u64)
    }

    /// How many requests the judge sees, and how many are excused.
    pub(crate) fn judged(&self, world: &World) -> (u64, u64) {
        let judged: usize = self.tags.iter().map(|tag| tag.promised(world).len()).sum();
        (judged as u64, self.counts().0 - judged as u64)
    }

    /// Judges the history, and what the readers have seen on their way.
    pub(crate) fn violations(&self, world: &World) -> Vec<Violation> {
        let rules = Rules {
            clocks_agree: !self.clocks_differ,
            ..Rules::default()
        };
        let mut violations = Vec::new();
        for tag in &self.tags {
            let broken = judge(&tag.promised(world), &rules).into_iter();
            violations.extend(broken.map(|broken| Violation {
                promise: broken.promise.name(),
                detail: format!("{} in group {}: {}", broken.tag, tag.group, broken.detail),
            }));
            let complaints = self
                .readers
                .iter()
                .filter_map(|reader| reader.complaints.get(&tag.keys.tag));
            let promised = complaints.filter(|(at, _)| tag.excused_from(world).is_none_or(|from| *at < from));
            violations.extend(promised.map(|(_, violation)| violation.clone()));
        }
        violations
    }

    /// A tag that has not been read since the clients have stopped, or whose lock has not ended.
    pub(crate) fn unfinished(&self) -> Option<String> {
        let tag = self.tags.iter().find(|tag| !tag.is_finished())?;
        let last = tag
            .attempts
            .iter()
            .max_by_key(|attempt| attempt.end_us)
            .map(Attempt::to_string);
        Some(format!(
            "{} in group {}: {}; {}",
            tag.keys.tag,
            tag.group,
            last.unwrap_or_default(),
            tag.failure
        ))
    }

    pub(crate) fn readers_are_at_end(&self, since: Nanos) -> bool {
        self.readers
            .iter()
            .all(|reader| reader.at_end_since.is_some_and(|at| at >= since))
    }

    /// Compares what the readers know with the last read of each tag.
    pub(crate) fn compare_readers(&self, world: &World) -> Result<(), Violation> {
        let tags = self
            .tags
            .iter()
            .filter(|tag| tag.keys.work.bucket() == VALUES && tag.excused_from(world).is_none());
        for tag in tags {
            let keys: Vec<String> = tag.keys.all().collect();
            let stored = keys
                .iter()
                .zip(tag.last.iter().flatten())
                .filter_map(|(key, seen)| match *seen {
                    Seen::Value { value, revision } => Some((key.as_str(), (value, revision))),
                    _ => None,
                });
            let stored = stored.gather();
            let mut known = self.readers.iter().map(|reader| reader.values_of(&tag.keys.tag));
            if let Some(known) = known.find(|known| *known != stored) {
                let detail = format!("a reader of {VALUES} knows {known:?}, and the bucket has {stored:?}");
                return Err(Violation {
                    promise: readers::PROMISE,
                    detail,
                });
            }
        }
        Ok(())
    }
}

impl Tag {
    pub(super) fn is_finished(&self) -> bool {
        self.last
            .as_ref()
            .is_some_and(|last| self.keys.work != Work::Locks || last[..] == [Seen::Absent])
    }
}
