//! Checks counters and sets. A counter counts each increment once, until it is deleted. A set contains exactly the elements that were added and not removed.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{Change, ConflictPolicy, Contents};
use annulus_checker::{Answers, Counted, Outcome};
use annulus_coordinator::Found;
use annulus_sorting::Gather as _;

use crate::workloads;

/// The conflict policy of a bucket if its keys are counters or sets.
pub(crate) fn policy(bucket: &str) -> Option<ConflictPolicy> {
    let workload = workloads::ALL.iter().find(|workload| workload.name() == bucket)?;
    workload.bucket()?.conflicts.filter(|policy| policy.is_typed())
}

/// A request for a counter or a set.
#[derive(Clone, Debug)]
pub(crate) enum Asked {
    Change { change: Change, token: Option<String> },
    Delete { token: Option<String> },
    Get,
}

/// A request and its outcome.
#[derive(Debug)]
pub(crate) struct Done {
    pub(crate) number: u64,
    pub(crate) asked: Asked,
    pub(crate) start_us: u64,
    /// When the reply came or the client gave up.
    pub(crate) end_us: u64,
    /// The latest time at which a write may have begun to take effect.
    pub(crate) begins_by_us: u64,
    /// The `ttl` of an increment.
    pub(crate) ttl_us: Option<u64>,
    /// Whether the checks require the write to survive. False for writes acknowledged from memory, and for lost ones.
    pub(crate) durable: bool,
    pub(crate) outcome: Outcome,
    /// Whose answers the request counted.
    pub(crate) counted: Counted,
    /// The document that a read returned, and the read's token.
    pub(crate) shown: Option<(Option<String>, String)>,
    /// The value of the counter that the answer to an increment contained.
    pub(crate) count: Option<i128>,
    /// For a delete or a reset: whether a majority of all owners has said what there is.
    pub(crate) has_asked_majority: bool,
}

impl Done {
    /// Whether the request may have taken effect, or may still do so.
    fn may_take_effect(&self) -> bool {
        self.outcome != Outcome::Nothing
    }

    /// Whether the write was acknowledged by at least this many replicas and must survive.
    fn is_promised(&self, least_copies: u8) -> bool {
        matches!(self.outcome, Outcome::Written { answered, .. } if answered >= least_copies) && self.durable
    }

    /// The amount that the request adds to a counter.
    fn amount(&self) -> i128 {
        match &self.asked {
            Asked::Change {
                change: Change::Increment(by),
                ..
            } => by.get().into(),
            _ => 0,
        }
    }

    /// If this increment began a window, the earliest and the latest time at which that may end on some node.
    fn window_end_us(&self, given: Given) -> Option<(u64, u64)> {
        let ttl_us = self.ttl_us.filter(|_| self.amount() != 0 && self.may_take_effect())?;
        let earliest = (self.start_us + ttl_us).saturating_sub(given.skew_us);
        Some((
            earliest,
            self.begins_by_us.saturating_add(ttl_us).saturating_add(given.skew_us),
        ))
    }

    /// Whether it deletes a counter, or resets it to 0.
    fn clears(&self) -> bool {
        let is_reset = matches!(
            self.asked,
            Asked::Change {
                change: Change::Reset(..) | Change::Replace(_),
                ..
            }
        );
        (is_reset || matches!(self.asked, Asked::Delete { .. })) && self.may_take_effect()
    }

    /// Whether the new contents of a set have this element. `None` if the request does not replace a set.
    fn replacement_has(&self, element: &str) -> Option<bool> {
        let Asked::Change {
            change: Change::Replace(replacement),
            ..
        } = &self.asked
        else {
            return None;
        };
        match &replacement.contents {
            Contents::Set(elements) => Some(elements.iter().any(|new| *new.as_bytes() == element)),
            _ => None,
        }
    }

    fn adds(&self, element: &str) -> bool {
        let adds =
            matches!(&self.asked, Asked::Change { change: Change::Add(added), .. } if *added.as_bytes() == element);
        (adds || self.replacement_has(element) == Some(true)) && self.may_take_effect()
    }

    fn removes(&self, element: &str) -> bool {
        let removes = match &self.asked {
            Asked::Change {
                change: Change::Remove(removed),
                ..
            } => *removed.as_bytes() == element,
            Asked::Delete { .. } => true,
            _ => self.replacement_has(element) == Some(false),
        };
        removes && self.may_take_effect()
    }

    /// Whether the other request began early enough for this one to see it.
    fn may_have_seen(&self, other: &Done) -> bool {
        matches!(self.outcome, Outcome::Unknown) || self.end_us >= other.start_us
    }

    /// For a read: the owners that answered.
    fn answers(&self) -> Option<Answers<'_>> {
        let Outcome::Read { answered, n, .. } = self.outcome else {
            return None;
        };
        Some(Answers {
            owners: answered,
            n,
            counted: &self.counted,
        })
    }

    /// For an acknowledged write: the owners (not fallbacks) that stored it.
    fn owners(&self) -> Option<Answers<'_>> {
        match self.outcome {
            Outcome::Written { answered, fallbacks, n } => {
                Some(Answers::to_write((answered, fallbacks), n, &self.counted))
            }
            _ => None,
        }
    }
}

/// All requests for counters and sets, by bucket and key.
#[derive(Debug, Default)]
pub(crate) struct Typed {
    done: BTreeMap<(&'static str, String), Vec<Done>>,
    /// The writes that have survived a loss only where reads do not look, or without their context.
    pub(crate) displaced: BTreeSet<u64>,
}

/// The document that a read returned. The outer `None` means that the node does not know the type of the key: it has lost its disk and
/// has not yet received the declaration of the bucket again.
pub(crate) fn shown(found: &Found) -> Option<Option<String>> {
    match &found.versions[..] {
        [] => Some(None),
        [version] if version.content_type.is_some() => Some(Some(String::from_utf8_lossy(&version.value).into_owned())),
        _ => None,
    }
}

/// What the checks may assume in a run, given its faults.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Given {
    /// Whether a read from a quorum of owners sees every write that a quorum of owners has acknowledged.
    pub(crate) quorums_see: bool,
    /// The largest difference between any two wall clocks.
    pub(crate) skew_us: u64,
}

/// What an owner had at the end: the time, and the document.
pub(crate) type Last = (u64, Option<String>);

impl Typed {
    pub(crate) fn push(&mut self, bucket: &'static str, key: String, done: Done) {
        self.done.entry((bucket, key)).or_default().push(done);
    }

    /// The acknowledged writes: request number, bucket and key, and the number of owners.
    pub(crate) fn written(&self) -> impl Iterator<Item = (u64, (&str, &str))> {
        self.done.iter().flat_map(|((bucket, key), all)| {
            let written = all.iter().filter(|done| done.owners().is_some());
            written.map(move |done| (done.number, (*bucket, key.as_str())))
        })
    }

    /// The checks no longer require these writes to survive.
    pub(crate) fn forget(&mut self, is_lost: impl Fn(u64) -> bool) {
        for done in self.done.values_mut().flatten() {
            done.durable &= !is_lost(done.number);
        }
    }

    /// The number of requests, and how many of them succeeded.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let all = || self.done.values().flatten();
        let succeeded = all().filter(|done| !matches!(done.outcome, Outcome::Nothing | Outcome::Unknown));
        (all().count() as u64, succeeded.count() as u64)
    }

    /// Returns all broken promises. `finals` contains the final document of each key at each of its owners.
    pub(crate) fn check(&self, finals: &[((&'static str, String), Last)], given: Given) -> Vec<(&'static str, String)> {
        let mut broken = Vec::new();
        for ((bucket, key), done) in &self.done {
            let last = finals.iter().filter(|(of, _)| of.0 == *bucket && of.1 == *key);
            let last: BTreeSet<&Last> = last.map(|(_, last)| last).gather();
            let found = match policy(bucket) {
                Some(ConflictPolicy::Counter) => check_counter(done, &last, given),
                _ => check_set(done, &last.into_iter().map(|(_, shown)| shown.clone()).gather(), given),
            };
            let is_displaced = done.iter().any(|write| self.displaced.contains(&write.number));
            let reads_see = given.quorums_see && !is_displaced && policy(bucket) == Some(ConflictPolicy::Set);
            let mut reads = done.iter().filter(|_| reads_see);
            let found = found.or_else(|| reads.find_map(|read| check_removed_before(read, done)));
            broken.extend(found.map(|(promise, detail)| (promise, format!("{bucket}/{key}: {detail}"))));
        }
        broken
    }
}

type Broken = Option<(&'static str, String)>;

/// The smallest and largest possible value of a counter that was read in this time, if the read knows of these requests.
fn bounds<'a>(
    all: &[Done],
    known: impl Iterator<Item = &'a Done>,
    (from_us, until_us): (u64, u64),
    (least_copies, given): (u8, Given),
) -> (i128, i128) {
    let (mut least, mut most) = (0, 0);
    for done in known {
        let is_over = done.window_end_us(given).is_some_and(|(_, latest)| latest < from_us);
        // Another increment may have begun the window. One without a `ttl` joins a window that is open, and otherwise stays.
        let may_be_over = || {
            let may_join = |first: &&Done| done.ttl_us.is_some() || first.start_us <= done.begins_by_us;
            let firsts = all.iter().filter(may_join);
            let mut ends = firsts.filter_map(|first| first.window_end_us(given));
            ends.any(|(earliest, latest)| latest >= done.start_us && earliest <= until_us)
        };
        let may_be_cleared = || all.iter().any(|other| other.clears() && other.may_have_seen(done));
        let by = done.amount();
        if is_over || !done.may_take_effect() {
            continue;
        } else if done.is_promised(least_copies) && !may_be_over() && !may_be_cleared() {
            (least, most) = (least + by, most + by);
        } else {
            (least, most) = (least + by.min(0), most + by.max(0));
        }
    }
    (least, most)
}

fn check_counter(all: &[Done], finals: &BTreeSet<&Last>, given: Given) -> Broken {
    let number = |shown: &Option<String>| shown.as_deref().map_or(Some(0), |text| text.parse::<i128>().ok());
    for (at_us, last) in finals {
        let (least, most) = bounds(all, all.iter(), (*at_us, *at_us), (1, given));
        if number(last).is_none_or(|last| !(least..=most).contains(&last)) {
            let detail = format!("an owner has {last:?} at the end; the value must be between {least} and {most}");
            return Some(("a counter counts once", detail));
        }
        let left = most - surely_cleared(all);
        if given.quorums_see && number(last) > Some(left) {
            let detail = format!("an owner has {last:?} at the end; after all deletes, at most {left} can be left");
            return Some(("a deleted counter stays deleted", detail));
        }
    }
    for done in all {
        let shown = match (&done.shown, done.count) {
            (Some((shown, _)), _) => number(shown),
            (None, Some(count)) => Some(count),
            (None, None) => continue,
        };
        // An answer may miss any increment except its own, but it cannot count one that had not been requested.
        let others = all.iter();
        let others = others.filter(|other| other.start_us <= done.end_us && other.number != done.number);
        let (least, most) = bounds(all, others, (done.start_us, done.end_us), (u8::MAX, given));
        let allowed = least + done.amount()..=most + done.amount();
        if shown.is_none_or(|shown| !allowed.contains(&shown)) {
            let number = done.number;
            let detail =
                format!("request {number} returned {shown:?}; the requests until then allow values in {allowed:?}");
            return Some(("a counter counts once", detail));
        }
    }
    None
}

/// The least amount that deletes and resets have removed from a counter whose increments are all positive.
fn surely_cleared(all: &[Done]) -> i128 {
    let clears = || all.iter().filter(|done| done.clears() && done.is_promised(1));
    let shown_with = |clear: &Done| {
        let Asked::Delete { token: Some(token) } = &clear.asked else {
            return None;
        };
        let mut reads = all.iter().filter_map(|read| read.shown.as_ref());
        reads.find(|(_, of)| of == token)?.0.as_ref()?.parse().ok()
    };
    let sees = |clear: &Done, increment: &Done| {
        let (Some(stored), Some(added)) = (clear.owners(), increment.owners()) else {
            return false;
        };
        let is_majority = |answers: Answers<'_>| *answers.counted == Counted::All && answers.owners > answers.n / 2;
        let is_of_all = !matches!(clear.asked, Asked::Delete { token: Some(_) });
        is_of_all
            && clear.has_asked_majority
            && is_majority(added)
            && stored.n == added.n
            && increment.end_us < clear.start_us
    };
    let is_seen = |increment: &&Done| increment.is_promised(1) && clears().any(|clear| sees(clear, increment));
    let seen = all.iter().filter(is_seen).map(Done::amount).sum();
    clears().filter_map(shown_with).fold(seen, i128::max)
}

fn check_set(all: &[Done], finals: &BTreeSet<Option<String>>, given: Given) -> Broken {
    let shown = all
        .iter()
        .filter_map(|done| Some((done.end_us, &done.shown.as_ref()?.0)));
    for (end_us, shown) in shown.chain(finals.iter().map(|last| (u64::MAX, last))) {
        let is_added = |element: &String| all.iter().any(|done| done.adds(element) && done.start_us <= end_us);
        if let Some(element) = elements(shown).iter().find(|element| !is_added(element)) {
            return Some((
                "nothing is made up",
                format!("{element:?} is in the set, but nobody had added it"),
            ));
        }
    }
    let added: BTreeSet<String> = all.iter().filter_map(element_added).gather();
    for last in finals {
        let last = elements(last);
        for element in &added {
            if !last.contains(element)
                && let Some(add) = all.iter().find(|add| must_be_present(add, element, all))
            {
                let number = add.number;
                let detail =
                    format!("{element:?} is missing: request {number} added it, and no request can have removed it");
                return Some(("an element stays", detail));
            }
            if last.contains(element)
                && given.quorums_see
                && let Some(removal) = all
                    .iter()
                    .find(|removal| must_be_absent(removal, element, all, u64::MAX))
            {
                let number = removal.number;
                let detail =
                    format!("{element:?} is in the set, but request {number} removed it after seeing every addition");
                return Some(("a removal removes what was seen", detail));
            }
        }
    }
    None
}

/// A read shows no element that was removed before, if it has asked one of the owners that stored the removal.
fn check_removed_before(read: &Done, all: &[Done]) -> Broken {
    let (asked, (shown, _)) = (read.answers()?, read.shown.as_ref()?);
    let is_known = |removal: &&Done| {
        removal.is_promised(1)
            && removal.end_us < read.start_us
            && removal.owners().is_some_and(|stored| stored.meet(asked))
    };
    elements(shown).iter().find_map(|element| {
        let mut known = all.iter().filter(is_known);
        let removal = known.find(|removal| must_be_absent(removal, element, all, read.end_us))?;
        let detail = format!(
            "request {} shows {element:?}, but request {} had removed it after seeing every addition",
            read.number, removal.number
        );
        Some(("a removal removes what was seen", detail))
    })
}

fn elements(shown: &Option<String>) -> Vec<String> {
    let parsed = shown.as_deref().map(serde_json::from_str);
    // An invalid document counts as an element that nobody added, so the check fails.
    parsed.map_or_else(Vec::new, |parsed| parsed.unwrap_or_else(|_| vec![String::new()]))
}

fn element_added(done: &Done) -> Option<String> {
    match &done.asked {
        Asked::Change {
            change: Change::Add(element),
            ..
        } => Some(String::from_utf8_lossy(element.as_bytes()).into_owned()),
        _ => None,
    }
}

fn must_be_present(add: &Done, element: &str, all: &[Done]) -> bool {
    let removed = || all.iter().any(|done| done.removes(element) && done.may_have_seen(add));
    // A replacement keeps an element that it finds, so an earlier removal that it has missed still takes effect.
    let is_removed_before = || add.replacement_has(element).is_some() && all.iter().any(|done| done.removes(element));
    add.adds(element) && add.is_promised(1) && !removed() && !is_removed_before()
}

/// Whether this removal succeeded with the token of a read that must have seen every addition of the element until then.
fn must_be_absent(removal: &Done, element: &str, all: &[Done], until_us: u64) -> bool {
    let Asked::Change { token: Some(token), .. } = &removal.asked else {
        return false;
    };
    let Some(stored) = removal.owners().filter(|_| removal.removes(element)) else {
        return false;
    };
    // The coordinator asks a quorum if it lacks what the client has seen.
    let asked = Answers {
        owners: stored.n / 2 + 1,
        ..stored
    };
    let sees_all = |read: &Done| {
        let Some(shown) = read.answers() else {
            return false;
        };
        let is_met = |added: Answers<'_>| added.meet(shown) && added.meet(asked);
        let is_seen = |add: &Done| add.is_promised(1) && add.end_us < read.start_us && add.owners().is_some_and(is_met);
        let begun = all.iter().filter(|done| done.start_us <= until_us);
        begun.filter(|done| done.adds(element)).all(is_seen)
    };
    all.iter()
        .filter(|read| read.shown.as_ref().is_some_and(|(_, shown)| shown == token))
        .any(sees_all)
}
