//! A causal context is a set of dots in canonical form. Its size depends on the number of gaps, not on how many writes
//! there were or how often nodes restarted.

use std::fmt;
use std::iter;
use std::ops::RangeInclusive;

use annulus_sorting::Order as _;
use smallvec::SmallVec;

use crate::codec::{DecodeError, Reader, put_varint, replace_with_varint};
use crate::dot::{Actor, Dot};
use crate::run::{Run, Span};

const WHAT: &str = "causal context";

/// So many runs need no memory of their own. A partition's clock usually has one for each of its three owners.
const INLINE_RUNS: usize = 3;

/// A set of dots: the writes that a replica has incorporated, that an object descends from, or that a client has seen.
///
/// A version vector would not be enough, because it cannot contain an actor's second write without its first. A replica
/// may receive the second one first.
///
/// The set is stored as runs of consecutive dots. The dots of a node are ordered by incarnation, then by counter, and a
/// run may span several incarnations. All finished incarnations of a node and the writes of its current one can
/// therefore be a single run, however often the node restarted.
///
/// An actor is *closed* if the set contains all of its dots, including those it never assigned. No operation treats
/// closed actors specially. For example, removing some counters of a closed actor leaves ranges up to `u64::MAX`, and
/// adding them back closes it again.
///
/// ```
/// use annulus_causality::{Actor, CausalContext, Dot};
///
/// let actor = Actor { node: 7, incarnation: 41 };
/// let seen: CausalContext = [1, 2, 5].into_iter().map(|counter| Dot { actor, counter }).collect();
/// assert_eq!(seen.open_ranges().collect::<Vec<_>>(), [(actor, 1..=2), (actor, 5..=5)]);
///
/// let mut closed = seen.clone();
/// closed.close_below(7, 42);
/// assert_eq!(closed.to_string(), "{7.0-41: closed}");
/// let mut rest = closed.difference(&seen);
/// assert_eq!(rest.open_ranges().collect::<Vec<_>>(), [(actor, 3..=4), (actor, 6..=u64::MAX)]);
/// rest.union(&seen);
/// assert_eq!(rest, closed);
/// ```
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct CausalContext {
    /// Ascending, with a gap between any two neighbours.
    runs: SmallVec<Run, INLINE_RUNS>,
}

impl CausalContext {
    /// The empty set.
    pub const fn new() -> Self {
        Self { runs: SmallVec::new() }
    }

    /// Whether the dot is in the set. Always false for counter 0.
    pub fn contains(&self, dot: Dot) -> bool {
        dot.counter > 0 && self.covers(&Run::of(dot.actor, dot.counter, dot.counter))
    }

    /// Adds a dot and returns whether it is new. Counter 0 is not a dot and is ignored.
    pub fn insert(&mut self, dot: Dot) -> bool {
        dot.counter > 0 && self.add(Run::of(dot.actor, dot.counter, dot.counter))
    }

    /// Adds an actor's dots with these counters. Counter 0 is ignored.
    pub fn insert_range(&mut self, actor: Actor, counters: RangeInclusive<u64>) {
        let (start, end) = ((*counters.start()).max(1), *counters.end());
        // An exhausted range iterator keeps its bounds. Only `is_empty` detects it.
        if start <= end && !counters.is_empty() {
            self.add(Run::of(actor, start, end));
        }
    }

    /// Adds all dots of an actor, including those it never assigned. No new write of the actor may arrive afterwards.
    pub fn close(&mut self, actor: Actor) {
        self.add(Run::all_of(actor));
    }

    /// A set in which all incarnations of `node` below `incarnation` are closed.
    pub fn closed_below(node: u64, incarnation: u64) -> Self {
        let mut closed = Self::new();
        closed.close_below(node, incarnation);
        closed
    }

    /// Closes all incarnations of `node` below `incarnation`, including numbers that were never used.
    pub fn close_below(&mut self, node: u64, incarnation: u64) {
        if let Some(run) = Run::before(node, incarnation) {
            self.add(run);
        }
    }

    /// Whether the set contains all dots of the actor.
    pub fn is_closed(&self, actor: Actor) -> bool {
        self.covers(&Run::all_of(actor))
    }

    /// Adds all dots of `other`.
    pub fn union(&mut self, other: &Self) {
        match other.runs[..] {
            [] => {}
            [only] => _ = self.add(only),
            _ if self.is_empty() => self.runs.extend_from_slice_copy(&other.runs),
            _ => self.merge(other),
        }
    }

    /// The general case of [`CausalContext::union`].
    fn merge(&mut self, other: &Self) {
        let known = self.runs.len();
        let mut position = other.runs.first().map_or(0, |run| self.first_touching_or_after(run));
        let mut has_grown = false;
        for theirs in &other.runs {
            while self.runs[..known]
                .get(position)
                .is_some_and(|mine| mine.is_apart_before(theirs))
            {
                position += 1;
            }
            match self.runs[..known].get_mut(position) {
                Some(mine) if mine.covers(theirs) => continue,
                Some(mine) if !theirs.is_apart_before(mine) => *mine = mine.joined(theirs),
                _ => self.runs.push(*theirs),
            }
            has_grown = true;
        }
        if !has_grown {
            return;
        }
        if self.runs.len() > known {
            // These are two ascending sequences, which the standard sort merges in one pass.
            self.runs.order_by_key(|run| (run.node, run.start));
        }
        self.runs.dedup_by(|next, last| {
            let touch = !last.is_apart_before(next);
            if touch {
                *last = last.joined(next);
            }
            touch
        });
        debug_assert!(
            self.runs.is_sorted_by(|run, next| run.is_apart_before(next)),
            "a union is canonical"
        );
    }

    /// The dots in `self` that are not in `other`. This is exact for closed actors too.
    pub fn difference(&self, other: &Self) -> Self {
        let mut rest = Self::new();
        'runs: for (run, holes) in self.overlaps(other) {
            let mut start = run.start;
            for hole in holes {
                if hole.start > start {
                    let end = hole.start - 1;
                    debug_assert!(end as u64 > 0, "no run ends at counter 0");
                    rest.runs.push(Run { start, end, ..*run });
                }
                if hole.end >= run.end {
                    continue 'runs;
                }
                start = hole.end + 1;
            }
            rest.runs.push(Run { start, ..*run });
        }
        rest
    }

    /// The dots of all incarnations of `node` below `incarnation`.
    pub fn before(&self, node: u64, incarnation: u64) -> Self {
        let bound = Run::before(node, incarnation);
        let runs = bound.iter().flat_map(|bound| self.within(bound));
        Self { runs: runs.collect() }
    }

    /// The dots of one actor.
    pub fn of(&self, actor: Actor) -> Self {
        Self {
            runs: self.within(&Run::all_of(actor)).collect(),
        }
    }

    /// Whether the sets have a dot in common.
    pub fn intersects(&self, other: &Self) -> bool {
        self.overlaps(other).any(|(_, common)| !common.is_empty())
    }

    /// Whether every dot of `self` is in `other`.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.overlaps(other)
            .all(|(run, common)| common.first().is_some_and(|common| common.covers(run)))
    }

    /// Whether the set has no dots.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The number of dots, or `u64::MAX` if there are more or an actor is closed.
    pub fn count(&self) -> u64 {
        let counts = self.spans().map(|span| {
            if span.is_closed() {
                u64::MAX
            } else {
                (span.counters.end() - span.counters.start()).saturating_add(1)
            }
        });
        counts.fold(0, u64::saturating_add)
    }

    /// The nodes that have a dot in the set, ascending.
    pub fn nodes(&self) -> impl Iterator<Item = u64> + '_ {
        self.runs.chunk_by(|a, b| a.node == b.node).map(|runs| runs[0].node)
    }

    /// The whole set as spans, ascending by node, incarnation and counter. Adjacent closed incarnations are one span,
    /// and there is a gap between any two ranges of one actor.
    ///
    /// Never iterate over the contents of a span. It can cover 2⁶⁴ incarnations of 2⁶⁴ counters.
    pub fn spans(&self) -> impl Iterator<Item = Span> + '_ {
        let (mut runs, mut rest) = (self.runs.iter().copied(), None);
        iter::from_fn(move || {
            let (piece, after) = rest.or_else(|| runs.next())?.split();
            rest = after;
            Some(piece.span())
        })
    }

    /// The ranges of the actors that are not closed, ascending by actor and counter.
    ///
    /// Never iterate over the counters of a range. A range received from outside can have 2⁶⁴ of them.
    pub fn open_ranges(&self) -> impl Iterator<Item = (Actor, RangeInclusive<u64>)> + '_ {
        let open = self.spans().filter(|span| !span.is_closed());
        open.map(|span| (span.dots().start().actor, span.counters))
    }

    /// One actor's ranges, ascending, with gaps between them. `1..=u64::MAX` if it is closed.
    pub fn ranges_of(&self, actor: Actor) -> impl Iterator<Item = RangeInclusive<u64>> + '_ {
        self.within(&Run::all_of(actor)).map(|run| run.span().counters)
    }

    /// The greatest counter of the actor: 0 if it has none, `u64::MAX` if it is closed.
    pub fn max_counter(&self, actor: Actor) -> u64 {
        let all = Run::all_of(actor);
        let last = self.overlapping(&all).last();
        last.map_or(0, |last| last.end.min(all.end) as u64)
    }

    /// Appends the encoding: one entry for each open actor and one for each closed span. Each entry is stored relative
    /// to the previous one, which keeps clocks small: they contain the finished incarnations of every node for ever.
    pub fn encode(&self, out: &mut Vec<u8>) {
        // To count the entries first would take almost as long as to encode them.
        let (start, mut count) = (out.len(), 0);
        out.push(0);
        let mut previous: Option<Actor> = None;
        for entry in self.entries() {
            count += 1;
            let (first, last) = (entry.first.first_actor(), entry.first.last_actor());
            put_varint(out, first.node - previous.map_or(0, |previous| previous.node));
            put_varint(
                out,
                match previous {
                    Some(previous) if previous.node == first.node => first.incarnation - previous.incarnation - 1,
                    _ => first.incarnation,
                },
            );
            if entry.first.is_closed() {
                put_varint(out, 0);
                put_varint(out, last.incarnation - first.incarnation);
            } else {
                entry.encode_open(out);
            }
            previous = Some(last);
        }
        replace_with_varint(out, start, count);
    }

    /// Reads the encoding of [`CausalContext::encode`]. A non-canonical encoding is an error.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        const LEAST_ENTRY_BYTES: usize = 4;
        let count = reader.count(LEAST_ENTRY_BYTES, WHAT)?;
        let mut context = Self {
            runs: SmallVec::with_capacity(count),
        };
        let mut previous = None;
        for _ in 0..count {
            let actor = decode_actor(reader, previous)?;
            let last = match reader.varint(WHAT)?.checked_sub(1) {
                None => context.decode_closed(reader, actor)?,
                Some(exceptions) => context.decode_open(reader, actor, exceptions)?,
            };
            previous = Some(last);
        }
        Ok(context)
    }

    fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut runs = &self.runs[..];
        let mut rest: Option<Run> = None;
        iter::from_fn(move || {
            let run = match rest {
                Some(run) => run,
                None => *runs.split_off_first()?,
            };
            let (first, first_rest) = run.split();
            let others = runs.iter().take_while(|other| other.begins_in_same_actor(&first));
            let (others, next) = runs.split_at(others.count());
            runs = next;
            rest = others.last().map_or(first_rest, |last| last.split().1);
            Some(Entry { first, others })
        })
    }

    fn decode_closed(&mut self, reader: &mut Reader, first: Actor) -> Result<Actor, DecodeError> {
        let more = reader.varint(WHAT)?;
        let before = first.incarnation.checked_sub(1);
        let touches = before.is_some_and(|incarnation| self.is_closed(Actor { incarnation, ..first }));
        match first.incarnation.checked_add(more) {
            Some(incarnation) if !touches => {
                let last = Actor { incarnation, ..first };
                self.append(Run::all_of(first).joined(&Run::all_of(last)));
                Ok(last)
            }
            _ => Err(reader.malformed(WHAT)),
        }
    }

    fn decode_open(&mut self, reader: &mut Reader, actor: Actor, exceptions: u64) -> Result<Actor, DecodeError> {
        const LEAST_EXCEPTION_BYTES: usize = 2;
        let base = reader.varint(WHAT)?;
        if base == u64::MAX || (base == 0 && exceptions == 0) {
            return Err(reader.malformed(WHAT));
        }
        if exceptions > (reader.remaining() / LEAST_EXCEPTION_BYTES) as u64 {
            return Err(reader.truncated(WHAT));
        }
        // A run takes much more memory than its encoding, so reserve only what this actor needs, or a quarter of the
        // current length if that is more.
        let more = exceptions as usize + 1;
        if self.runs.capacity() - self.runs.len() < more {
            self.runs.reserve_exact(more.max(self.runs.len() / 4));
        }
        if base > 0 {
            self.append(Run::of(actor, 1, base));
        }
        let mut previous = base;
        for _ in 0..exceptions {
            let (gap, length) = (reader.varint(WHAT)?, reader.varint(WHAT)?);
            let start = previous.checked_add(2).and_then(|least| least.checked_add(gap));
            let range = start.and_then(|start| Some((start, start.checked_add(length)?)));
            let (start, end) = range.ok_or_else(|| reader.malformed(WHAT))?;
            self.append(Run::of(actor, start, end));
            previous = end;
        }
        Ok(actor)
    }

    /// Adds a run that starts after all existing ones.
    fn append(&mut self, run: Run) {
        debug_assert!(
            self.runs.last().is_none_or(|last| last.is_before(&run)),
            "the encoding cannot go backwards"
        );
        match self.runs.last_mut() {
            Some(last) if !last.is_apart_before(&run) => last.end = run.end,
            _ => self.runs.push(run),
        }
    }

    /// Adds a run and returns whether any of it is new.
    fn add(&mut self, run: Run) -> bool {
        let first = self.first_touching_or_after(&run);
        let touching = self.runs[first..]
            .iter()
            .take_while(|known| !run.is_apart_before(known));
        let after = first + touching.count();
        if first == after {
            self.runs.insert(first, run);
            return true;
        }
        if self.runs[first].covers(&run) {
            return false;
        }
        self.runs[first] = self.runs[first].joined(&run).joined(&self.runs[after - 1]);
        if after > first + 1 {
            self.runs.drain(first + 1..after);
            debug_assert!(
                self.runs
                    .get(first + 1)
                    .is_none_or(|next| self.runs[first].is_apart_before(next)),
                "runs that touch are joined"
            );
        }
        true
    }

    fn covers(&self, run: &Run) -> bool {
        let known = self.runs.get(self.first_overlapping_or_after(run));
        known.is_some_and(|known| known.covers(run))
    }

    fn overlapping(&self, run: &Run) -> &[Run] {
        let from = &self.runs[self.first_overlapping_or_after(run)..];
        &from[..from.partition_point(|known| !run.is_before(known))]
    }

    /// Each run, with the other set's runs that have a dot in common with it.
    fn overlaps<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (&'a Run, &'a [Run])> {
        let first = self.runs.first().map_or(0, |run| other.first_overlapping_or_after(run));
        let mut theirs = &other.runs[first..];
        self.runs.iter().map(move |run| {
            let skipped = theirs.iter().take_while(|known| known.is_before(run)).count();
            theirs = &theirs[skipped..];
            let common = theirs.iter().take_while(|known| !run.is_before(known)).count();
            (run, &theirs[..common])
        })
    }

    fn first_overlapping_or_after(&self, run: &Run) -> usize {
        self.runs.partition_point(|known| known.is_before(run))
    }

    fn first_touching_or_after(&self, run: &Run) -> usize {
        self.runs.partition_point(|known| known.is_apart_before(run))
    }

    /// The parts of the set that lie within `bound`.
    fn within(&self, bound: &Run) -> impl Iterator<Item = Run> + use<'_> {
        let bound = *bound;
        self.overlapping(&bound).iter().map(move |run| Run {
            start: run.start.max(bound.start),
            end: run.end.min(bound.end),
            ..bound
        })
    }
}

impl FromIterator<Dot> for CausalContext {
    fn from_iter<I: IntoIterator<Item = Dot>>(dots: I) -> Self {
        let mut context = Self::new();
        context.extend(dots);
        context
    }
}

impl Extend<Dot> for CausalContext {
    fn extend<I: IntoIterator<Item = Dot>>(&mut self, dots: I) {
        for dot in dots {
            self.insert(dot);
        }
    }
}

impl fmt::Debug for CausalContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl fmt::Display for CausalContext {
    /// For example `{7.1: 1-2 5, 8.0-41: closed}`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        for (index, entry) in self.entries().enumerate() {
            let (first, last) = (entry.first.first_actor(), entry.first.last_actor());
            write!(f, "{}{first}", if index == 0 { "" } else { ", " })?;
            if first != last {
                write!(f, "-{}", last.incarnation)?;
            }
            f.write_str(":")?;
            for piece in entry.pieces() {
                match piece.counters() {
                    (1, u64::MAX) => f.write_str(" closed")?,
                    (start, end) if start == end => write!(f, " {start}")?,
                    (start, end) => write!(f, " {start}-{end}")?,
                }
            }
        }
        f.write_str("}")
    }
}

/// One entry of the encoding: the ranges of one open actor, or one closed span.
#[derive(Clone, Copy)]
struct Entry<'a> {
    first: Run,
    /// More runs that start in the same actor. The last one may extend beyond it.
    others: &'a [Run],
}

impl<'a> Entry<'a> {
    fn pieces(self) -> impl Iterator<Item = Run> + use<'a> {
        iter::once(self.first).chain(self.others.iter().map(|run| run.split().0))
    }

    /// Writes the number of exceptions plus one, the base and the exceptions. A leading zero would mean a closed span.
    ///
    /// The base is the end of the range that starts at 1, or 0 if there is none. The exceptions are the other ranges.
    /// Each is stored as two numbers: how far it starts beyond its earliest possible start, and its length minus one.
    /// So 0 is valid for both, and almost every sequence of numbers is canonical. `decode_open` refuses the others.
    fn encode_open(self, out: &mut Vec<u8>) {
        let (base, exceptions) = match self.first.counters() {
            (1, end) => (end, self.others.len()),
            _ => (0, self.others.len() + 1),
        };
        put_varint(out, exceptions as u64 + 1);
        put_varint(out, base);
        let mut previous = base;
        for piece in self.pieces().skip(usize::from(base > 0)) {
            let (start, end) = piece.counters();
            put_varint(out, start - previous - 2);
            put_varint(out, end - start);
            previous = end;
        }
    }
}

/// Reads the first actor of an entry. `previous` is the last actor of the previous entry.
fn decode_actor(reader: &mut Reader, previous: Option<Actor>) -> Result<Actor, DecodeError> {
    let Some(previous) = previous else {
        return Actor::decode(reader);
    };
    let Actor {
        node: step,
        incarnation,
    } = Actor::decode(reader)?;
    let actor = if step == 0 {
        let incarnation = incarnation
            .checked_add(1)
            .and_then(|step| previous.incarnation.checked_add(step));
        incarnation.map(|incarnation| Actor {
            incarnation,
            ..previous
        })
    } else {
        previous.node.checked_add(step).map(|node| Actor { node, incarnation })
    };
    actor.ok_or_else(|| reader.malformed(WHAT))
}
