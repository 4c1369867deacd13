//! One check of a link: a pass over all keys, and the keys that it has to look at again. It has no effects.
//!
//! A key that differs is only a *suspect* at first. An owner on either side may be behind, or the link may not have read its last change.
//! So the link asks for it again, from all owners at the source. It counts only if it still differs then.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::Verified;
use annulus_coordinator::{Difference, Keep};
use annulus_protocol::{CheckBasis, Passed};
use annulus_ring::Key;
use annulus_sorting::Order as _;
use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

/// Owners compare their clocks once a second. So after this time, a difference is rarely a matter of timing.
const STARTUP_WAIT: Duration = Duration::from_secs(2);
/// The pause before a suspect is asked for again.
const AGAIN: Duration = Duration::from_secs(1);
/// The pause of a check that has failed, or has found a difference that stops it.
const STOPPED: Duration = Duration::from_secs(2);
/// While a difference stops the link, it asks for only so many keys each time.
const KEYS_WHILE_STOPPED: usize = 8;
/// With so many suspects, the link reads no further keys. That bounds its memory.
const MAX_SUSPECTS: usize = 16_384;

/// What a check is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Aim {
    /// The link has begun it by itself. It stops at the first difference, and goes on if that disappears.
    Guard,
    /// It counts the differences.
    Verify,
    /// It resolves them.
    Repair(Keep),
}

/// How far the pass is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Pass {
    /// The link copies all keys anyway, and that is the pass.
    WithCopy,
    /// It compares digests, from this key on.
    At {
        /// The token of the last page.
        since: Option<String>,
        next_key: Bytes,
    },
    Over,
}

impl Pass {
    pub(super) const BEGINNING: Pass = Pass::At {
        since: None,
        next_key: Bytes::new(),
    };
}

/// Keys that have differed in one page.
#[derive(Clone, Debug)]
pub(super) struct Suspects {
    /// Ascending.
    pub(super) keys: Vec<Key>,
    found: Instant,
    due: Instant,
}

/// How much an answer for suspects proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    /// Some owner at the source has not answered. It may have what the others lack.
    Partial,
    /// The source has answered as well as it can.
    Whole,
    /// The same, but the link may yet read the change that explains a closed span.
    WholeButAhead,
}

/// A page for some suspects, after it was merged.
pub(super) struct Reviewed {
    /// The page says nothing about the keys from here on.
    pub(super) next_key: Option<Bytes>,
    pub(super) refused: BTreeMap<Key, Difference>,
    pub(super) evidence: Evidence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Standing {
    Suspect,
    /// A suspect of which the link has merged a change since the last look.
    Changed,
    Different,
}

#[derive(Debug)]
pub(super) struct Check {
    pub(super) aim: Aim,
    /// What it will have covered.
    pub(super) basis: CheckBasis,
    pub(super) pass: Pass,
    /// What it has found so far.
    pub(super) tally: Verified,
    /// The first difference that is certain. For [`Aim::Guard`], only while it lasts.
    pub(super) first: Option<(Key, Difference)>,
    /// Whether some certain difference is [`Difference::Unproven`] or [`Difference::Uncountable`].
    pub(super) has_unproven: bool,
    /// Whether the link has moved its position beyond a key that it has not merged.
    pub(super) has_skipped: bool,
    suspects: VecDeque<Suspects>,
    /// By the hash of the key.
    standings: BTreeMap<u64, Standing>,
    /// The link has read all changes that any node of the source had at this time.
    caught_up_at: Instant,
    /// From this time on, a suspect needs the ends of the logs. Each review says so anew.
    barrier_due: Option<Instant>,
    resumes_at: Instant,
    /// When the pass began to read its last page.
    pub(super) page_began: Instant,
}

fn hash(key: &Key) -> u64 {
    xxh3_64(key.as_bytes())
}

impl Check {
    pub(crate) fn new(aim: Aim, basis: CheckBasis, pass: Pass) -> Check {
        Check {
            aim,
            basis,
            pass,
            tally: Verified::default(),
            first: None,
            has_unproven: false,
            has_skipped: false,
            suspects: VecDeque::new(),
            standings: BTreeMap::new(),
            caught_up_at: Instant::ZERO,
            barrier_due: None,
            resumes_at: Instant::ZERO,
            page_began: Instant::ZERO,
        }
    }

    /// Resumes after the keys that an earlier check has found equal.
    pub(super) fn skip(&mut self, passed: Passed) {
        let (since, next_key) = (Some(passed.token), passed.next_key);
        (self.pass, self.tally.compared) = (Pass::At { since, next_key }, passed.compared);
    }

    /// How far the pass is, unless some key may differ.
    pub(super) fn passed(&self, link_version: u64) -> Option<Passed> {
        let Pass::At { since, next_key } = &self.pass else {
            return None;
        };
        Some(Passed {
            link_version,
            basis: self.basis,
            token: since.clone().filter(|_| self.standings.is_empty())?,
            next_key: next_key.clone(),
            compared: self.tally.compared,
        })
    }

    pub(super) fn is_finished(&self) -> bool {
        self.pass == Pass::Over && self.suspects.is_empty()
    }

    /// Whether the link may read further keys.
    pub(super) fn may_go_on(&self) -> bool {
        let suspects: usize = self.suspects.iter().map(|suspects| suspects.keys.len()).sum();
        suspects < MAX_SUSPECTS && !self.is_stopped()
    }

    fn is_stopped(&self) -> bool {
        self.aim == Aim::Guard && self.first.is_some()
    }

    /// Whether the pass has found this key in order.
    pub(super) fn has_cleared(&self, key: &Key) -> bool {
        let is_passed = match &self.pass {
            Pass::WithCopy => false,
            Pass::At { next_key, .. } => key.as_bytes() < &next_key[..],
            Pass::Over => true,
        };
        is_passed && !self.standings.contains_key(&hash(key))
    }

    /// The copy has reached the last key. Returns false if some key may differ.
    pub(super) fn end_copy(&mut self) -> bool {
        if self.pass == Pass::WithCopy {
            self.pass = Pass::Over;
        }
        !self.has_skipped && self.standings.is_empty()
    }

    pub(super) fn is_different(&self, key: &Key) -> bool {
        self.standings.get(&hash(key)) == Some(&Standing::Different)
    }

    pub(super) fn postpone(&mut self, now: Instant) {
        (self.resumes_at, self.barrier_due) = (now + STOPPED, None);
    }

    /// Rests for as long as the last page has taken. So a pass reads at most half of the time, and less often while a cluster is busy.
    pub(super) fn rest(&mut self, now: Instant) {
        self.resumes_at = now + now.saturating_duration_since(self.page_began);
    }

    pub(super) fn pause_left(&self, now: Instant) -> Duration {
        self.resumes_at.saturating_duration_since(now)
    }

    pub(super) fn on_caught_up(&mut self, asked: Instant) {
        (self.caught_up_at, self.barrier_due) = (asked, None);
    }

    /// Whether a suspect waits until the link has read the logs of all owners. The one that serves the link may lag behind the others.
    pub(super) fn needs_barrier(&self, now: Instant) -> bool {
        self.barrier_due.is_some_and(|at| at <= now)
    }

    /// The link has merged a change of this key.
    pub(super) fn on_changed(&mut self, key: &Key) {
        if let Some(standing @ Standing::Suspect) = self.standings.get_mut(&hash(key)) {
            *standing = Standing::Changed;
        }
    }

    /// Notes the keys that a page has not merged.
    pub(super) fn suspect(&mut self, now: Instant, mut keys: Vec<Key>) {
        keys.retain(|key| !self.standings.contains_key(&hash(key)));
        if keys.is_empty() {
            return;
        }
        keys.order();
        keys.dedup();
        self.standings
            .extend(keys.iter().map(|key| (hash(key), Standing::Suspect)));
        let is_repair = matches!(self.aim, Aim::Repair(_));
        self.suspects.push_back(Suspects {
            keys,
            found: now,
            // A repair acts on the next answer, so that must not come too soon.
            due: if is_repair { now + STARTUP_WAIT } else { now },
        });
    }

    /// The suspects to ask for now, at most `limit`. They stay the first ones until [`Check::on_reviewed`].
    pub(super) fn due_suspects(&mut self, now: Instant, limit: usize) -> Option<&Suspects> {
        let is_stopped = self.is_stopped();
        let index = self
            .suspects
            .iter()
            .position(|suspects| suspects.due <= now || is_stopped)?;
        let mut due = self.suspects.remove(index)?;
        let limit = if is_stopped {
            KEYS_WHILE_STOPPED.min(limit)
        } else {
            limit
        };
        if due.keys.len() > limit {
            let keys = due.keys.split_off(limit);
            self.suspects.push_front(Suspects { keys, ..due });
        }
        debug_assert!(
            !due.keys.is_empty() && due.keys.is_sorted(),
            "a review names some keys, in order"
        );
        self.suspects.push_front(due);
        self.suspects.front()
    }

    /// Takes the result for the suspects of [`Check::due_suspects`].
    pub(super) fn on_reviewed(&mut self, now: Instant, reviewed: Reviewed) {
        let Some(mut asked) = self.suspects.pop_front() else {
            return;
        };
        let next_key = reviewed.next_key.as_deref();
        let answered = asked
            .keys
            .partition_point(|key| next_key.is_none_or(|next| key.as_bytes() < next));
        let rest = asked.keys.split_off(answered);
        if !rest.is_empty() {
            self.suspects.push_front(Suspects { keys: rest, ..asked });
        }
        let (mut open, mut certain, mut anew) = (Vec::new(), Vec::new(), Vec::new());
        for key in std::mem::take(&mut asked.keys) {
            debug_assert!(self.standings.contains_key(&hash(&key)), "no suspect counts as cleared");
            let has_changed = self.standings.get(&hash(&key)) == Some(&Standing::Changed);
            match reviewed.refused.get(&key) {
                None => _ = self.standings.remove(&hash(&key)),
                // That change has explained the earlier closed span, and the link may yet read the one that explains this one.
                Some(Difference::Unproven) if has_changed && reviewed.evidence == Evidence::WholeButAhead => {
                    self.standings.remove(&hash(&key));
                    anew.push(key);
                }
                Some(&why) if self.is_certain(now, asked.found, why, reviewed.evidence) => certain.push((key, why)),
                Some(&why) => {
                    if (why, reviewed.evidence) == (Difference::Unproven, Evidence::WholeButAhead) {
                        self.barrier_due.get_or_insert(asked.found + STARTUP_WAIT);
                    }
                    open.push(key);
                }
            }
        }
        self.suspect(now, anew);
        let is_undecided = !open.is_empty();
        if is_undecided {
            let (keys, due) = (open, now + AGAIN);
            self.suspects.push_back(Suspects { keys, due, ..asked });
        }
        if self.aim != Aim::Guard {
            return certain.into_iter().for_each(|(key, why)| self.count(key, why));
        }
        self.first = certain
            .first()
            .cloned()
            .or(self.first.take().filter(|_| is_undecided || answered == 0));
        if self.is_stopped() && answered > 0 {
            self.postpone(now);
        }
        if !certain.is_empty() {
            let keys = certain.into_iter().map(|(key, _)| key).collect();
            self.suspects.push_front(Suspects { keys, ..asked });
        }
    }

    fn is_certain(&self, now: Instant, found: Instant, why: Difference, evidence: Evidence) -> bool {
        match (why, evidence) {
            (_, Evidence::Partial) if matches!(self.aim, Aim::Repair(_)) => false,
            (Difference::WrittenHere, _) if self.basis.equal_as.is_some() => true,
            (_, Evidence::Partial) => false,
            (Difference::Unproven, Evidence::WholeButAhead) => found + STARTUP_WAIT <= self.caught_up_at,
            _ => found + STARTUP_WAIT <= now,
        }
    }

    fn count(&mut self, key: Key, why: Difference) {
        debug_assert!(!self.is_different(&key), "a key is counted once");
        self.standings.insert(hash(&key), Standing::Different);
        self.has_unproven |= matches!(why, Difference::Uncountable | Difference::Unproven);
        self.tally.different += 1;
        if self.tally.keys.len() < Verified::MAX_KEYS {
            self.tally.keys.push(key.clone());
        }
        self.first.get_or_insert((key, why));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_postponed_check_asks_for_the_suspect_again() {
        let key = Key::parse(b"k".to_vec()).expect("it is short");
        let mut check = Check::new(Aim::Verify, CheckBasis::default(), Pass::Over);
        check.suspect(Instant::ZERO, vec![key.clone()]);
        let reviewed = Reviewed {
            next_key: None,
            refused: [(key, Difference::Unproven)].into(),
            evidence: Evidence::WholeButAhead,
        };
        check.on_reviewed(Instant::ZERO, reviewed);
        let now = Instant::ZERO + STARTUP_WAIT;
        assert!(!check.needs_barrier(Instant::ZERO) && check.needs_barrier(now));
        check.postpone(now);
        assert!(!check.needs_barrier(now + STOPPED) && check.due_suspects(now + STOPPED, 1).is_some());
    }

    #[test]
    fn a_verification_counts_no_key_whose_deletes_the_link_keeps_bringing() {
        let key = Key::parse(b"k".to_vec()).expect("it is short");
        let mut check = Check::new(Aim::Verify, CheckBasis::default(), Pass::Over);
        let mut now = Instant::ZERO;
        check.suspect(now, vec![key.clone()]);
        for has_changed in [true, true, false] {
            now = now + STARTUP_WAIT;
            if has_changed {
                check.on_changed(&key);
            }
            check.on_caught_up(now);
            let reviewed = Reviewed {
                next_key: None,
                refused: [(key.clone(), Difference::Unproven)].into(),
                evidence: Evidence::WholeButAhead,
            };
            check.on_reviewed(now, reviewed);
            assert_eq!([check.is_different(&key), check.is_finished()], [!has_changed; 2]);
        }
    }
}
