//! Finds, for each value, the acknowledged writes that must have replaced it.

use std::collections::BTreeSet;

use super::Answers;
use super::key::{Acknowledged, KeyHistory, Read, Write};
use crate::history::{Counted, Replaces};

/// An acknowledged write that must have replaced a value.
#[derive(Clone, Copy)]
struct Cover<'a> {
    place: usize,
    write: Acknowledged<'a>,
}

/// The writes that must have replaced one value. Leaves out every write that another one makes redundant, so only a few remain.
#[derive(Clone, Default)]
pub(super) struct Covers<'a>(Vec<Cover<'a>>);

impl<'a> Covers<'a> {
    fn add(&mut self, cover: Cover<'a>) {
        if !self.0.iter().any(|other| other.suffices_for(&cover)) {
            self.0.retain(|other| !cover.suffices_for(other));
            self.0.push(cover);
        }
    }

    /// The index of the first write that this read must have seen.
    pub(super) fn known_to(&self, read: &Read<'_>) -> Option<usize> {
        let known = self.0.iter().filter(|cover| read.must_know(cover.write));
        known
            .min_by_key(|cover| (cover.write.at_us, cover.place))
            .map(|cover| cover.place)
    }
}

impl Cover<'_> {
    /// Whether every read that must have seen `other` must also have seen this write.
    fn suffices_for(&self, other: &Cover<'_>) -> bool {
        let (at_us, mine, theirs) = (self.write.at_us, self.write.answers, other.write.answers);
        let is_more = mine.owners >= theirs.owners && mine.n <= theirs.n;
        at_us <= other.write.at_us && mine.counted == theirs.counted && is_more
    }
}

/// For each write, the later writes whose context contains its value.
pub(super) fn by_context<'a>(key: &KeyHistory<'a>) -> Vec<Covers<'a>> {
    let mut covers = vec![Covers::default(); key.writes.len()];
    for (place, write) in key.writes.iter().enumerate() {
        let Some(acknowledged) = write.lasting() else { continue };
        for value in write.names().iter().filter(|&&value| value != write.number()) {
            if let Some(of) = key.write_of(*value).filter(|of| !key.writes[*of].may_return) {
                covers[of].add(Cover {
                    place,
                    write: acknowledged,
                });
            }
        }
    }
    covers
}

/// For each write, the later writes that must have replaced it because their coordinator knew it. Only writes that replace everything
/// their coordinator knows are considered.
///
/// A coordinator learns from `asked` owners what there is, itself included. It must have known the value if some of them must have
/// stored it.
///
/// - If it asked only itself, it must be an owner. That is certain only if the client sent the request to an owner, which coordinates
///   the write itself or forwards it to another owner. Any other node may forward to a fallback, which does not know the value. The
///   final reads show which nodes are owners since the ring last changed.
/// - If it asked others, the write must have begun later than the value was acknowledged, by more than clocks may differ. The reason
///   is that a delete leaves values with a later timestamp after a failover. An owner that has the value gives the delete a later
///   timestamp, but another node may not.
/// - If a majority has said what the write had missed, clocks do not matter.
pub(super) fn by_coordinator<'a>(key: &KeyHistory<'a>) -> Vec<Covers<'a>> {
    let mut covers = vec![Covers::default(); key.writes.len()];
    let asked: BTreeSet<Asked<'a>> = key.writes.iter().map(Asked::by).collect();
    for asked in asked {
        by_informed_coordinator(key, asked, &mut covers);
    }
    let witnesses: BTreeSet<Asked<'a>> = key.writes.iter().filter_map(Asked::witnesses_of).collect();
    for asked in witnesses {
        by_informed_coordinator(key, asked, &mut covers);
    }
    covers
}

/// Whom a coordinator asked what there is.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Asked<'a> {
    /// Only itself.
    Nobody,
    /// So many owners of those that the write counted, itself included, and how many there are.
    Owners(u8, u8, &'a Counted),
    /// The same, but they have answered when they stored the write.
    Witnesses(u8, u8, &'a Counted),
}

impl<'a> Asked<'a> {
    fn by(write: &Write<'a>) -> Asked<'a> {
        match write.asked {
            ..=1 => Asked::Nobody,
            asked => {
                let n = write.acknowledged.map_or(0, |acknowledged| acknowledged.answers.n);
                Asked::Owners(asked, n, &write.operation.counted)
            }
        }
    }

    fn witnesses_of(write: &Write<'a>) -> Option<Asked<'a>> {
        let Answers { owners, n, counted } = write.acknowledged?.answers;
        let has_witnesses = *write.replaces == Replaces::Earlier && write.is_put && owners > n / 2;
        has_witnesses.then_some(Asked::Witnesses(n / 2 + 1, n, counted))
    }

    fn is_by(self, write: &Write<'a>) -> bool {
        Asked::by(write) == self || Asked::witnesses_of(write) == Some(self)
    }

    /// Whether one of them must have stored a write.
    fn must_know(self, stored: Answers<'_>) -> bool {
        match self {
            // The coordinator may be in any region.
            Asked::Nobody => stored.owners >= stored.n && *stored.counted == Counted::All,
            Asked::Owners(owners, n, counted) | Asked::Witnesses(owners, n, counted) => {
                Answers { owners, n, counted }.meet(stored)
            }
        }
    }
}

/// [`by_coordinator`] for the writes that asked these owners.
fn by_informed_coordinator<'a>(key: &KeyHistory<'a>, asked: Asked<'a>, covers: &mut [Covers<'a>]) {
    let owners: BTreeSet<&str> = key.finals().map(|(_, last)| last.node.as_str()).collect();
    let is_informed = |write: &Write<'_>| match asked {
        Asked::Nobody => {
            let is_owner = owners.contains(write.operation.node.as_str()) && write.start_us() >= key.owners_since_us;
            is_owner && !has_fallbacks(write)
        }
        Asked::Owners(..) | Asked::Witnesses(..) => true,
    };
    let margin_us = match asked {
        Asked::Nobody | Asked::Witnesses(..) => 0,
        Asked::Owners(..) => key.skew_us,
    };
    let mut writes: Vec<(u64, Cover<'a>)> = places(key)
        .filter(|(_, write)| asked.is_by(write) && key.replaces_known(write) && is_informed(write))
        .filter_map(|(place, write)| {
            let cover = Cover {
                place,
                write: write.lasting()?,
            };
            Some((write.start_us(), cover))
        })
        .collect();
    writes.sort_by_key(|&(start, _)| start);
    let mut values: Vec<(u64, usize)> = places(key)
        .filter(|(_, write)| write.is_put)
        .filter_map(|(place, write)| {
            let is_known = |write: &Acknowledged<'_>| asked.must_know(write.answers);
            let acknowledged = write.lasting().filter(is_known)?;
            Some((acknowledged.at_us.saturating_add(margin_us), place))
        })
        .collect();
    values.sort_unstable();

    let mut later = Covers::default();
    for (at_us, value) in values.into_iter().rev() {
        while let Some((_, cover)) = writes.pop_if(|&mut (start, _)| start > at_us) {
            later.add(cover);
        }
        later.0.iter().for_each(|cover| covers[value].add(*cover));
    }
}

fn places<'k, 'a>(key: &'k KeyHistory<'a>) -> impl Iterator<Item = (usize, &'k Write<'a>)> {
    key.writes.iter().enumerate()
}

fn has_fallbacks(write: &Write<'_>) -> bool {
    use crate::history::Outcome;
    matches!(write.operation.outcome, Outcome::Written { fallbacks, .. } if fallbacks > 0)
}
