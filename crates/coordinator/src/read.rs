//! Read rounds merge the answers of enough owners and find the owners that need read repair, including those that have nothing
//! for the key.

use annulus_causality::{CausalContext, ConflictPolicy, Dot, Object};
use annulus_mutants::{Mutant, planted};
use annulus_ring::NodeId;
use smallvec::SmallVec;

use crate::{FurtherOwners, Mode, Participants, PerOwner, Quorum, Spread, Verdict};

/// An action that the caller of a read round must carry out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadStep {
    /// Ask an owner, and tell it what it may [omit](ReadRound::omit).
    Ask {
        /// The owner.
        owner: NodeId,
    },
    /// Ask an owner for its whole object. Equal digests do not mean that it has seen the same deletes.
    AskWhole {
        /// The owner.
        owner: NodeId,
    },
    /// Ask a fallback for its hints for the key.
    AskHints {
        /// The fallback.
        fallback: NodeId,
    },
}

/// What an owner leaves out of its answer if its object has the [digest](Object::digest) of the coordinator's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Omit {
    /// It sends its whole object.
    Nothing,
    /// It says only that it has the same versions.
    Object {
        /// The digest of the coordinator's object.
        digest: u64,
    },
    /// It sends the rest of its object, which shows what it has seen replaced or deleted.
    Versions {
        /// The digest of the coordinator's object.
        digest: u64,
    },
}

/// The state of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadVerdict {
    /// More answers are awaited.
    Pending,
    /// Enough owners have answered, but the session has seen more. See [`ReadRound::ask_again`].
    Behind,
    /// Enough owners have answered. The merged result is the answer, even if it is empty.
    Met,
    /// Too few owners can answer, but the read is sloppy and found a value. The merged result is the answer.
    Thin,
    /// Too few owners can answer, and the read fails.
    Unreachable,
}

/// The state of one read.
#[derive(Clone, Debug)]
pub struct ReadRound {
    quorum: Quorum,
    mode: Mode,
    policy: ConflictPolicy,
    merged: Object,
    /// What the client has seen in its session. The answer must cover it. Empty without a session.
    seen: CausalContext,
    /// The digest of the coordinator's own object, which is sent to the owners. `None` if it has none.
    local_digest: Option<u64>,
    local_dots: SmallVec<Dot, 1>,
    /// The coordinator's own object, if [a write follows](ReadRound::before_write).
    local: Option<Box<Object>>,
    /// Owners that reported the same digest.
    same: PerOwner<NodeId>,
    whole: Vec<NodeId>,
    /// The owners that have answered, each with the digest of its object.
    known: PerOwner<(NodeId, u64)>,
    /// Fallbacks whose hints are awaited.
    hints: Vec<NodeId>,
    /// Owners that were asked again. The quorum already counts their first answer.
    again: Vec<NodeId>,
    /// The number of unconfirmed owners that have answered. See [`ReadRound::on_unconfirmed`].
    unconfirmed: u8,
    /// Whether a fallback, or an owner that may keep only hints, has told something that no owner had told before.
    has_hinted: bool,
    /// An answer took unusually long. If enough owners have answered, the read no longer waits for hints.
    is_slow: bool,
    /// See [`ReadRound::needs`].
    least: u8,
}

impl ReadRound {
    /// Starts a round and adds its first steps. `local` is the coordinator's own object, filled, or `None` if the coordinator
    /// is not an owner or its record is damaged. `seen` is what the client's session has seen in the key's partition.
    pub fn start(
        who: &Participants<'_>,
        required: u8,
        mode: Mode,
        policy: ConflictPolicy,
        local: Option<Object>,
        seen: CausalContext,
        steps: &mut Vec<ReadStep>,
    ) -> ReadRound {
        let mut quorum = who.quorum(required);
        let further = who.further.iter().flat_map(FurtherOwners::iter);
        let away = further.filter(|(_, reachable)| !**reachable);
        away.for_each(|(owner, _)| quorum.exclude(*owner));
        let mut known = PerOwner::new();
        let local_digest = local.as_ref().map(Object::digest);
        let local_dots = local.iter().flat_map(Object::dots).collect();
        // The coordinator may be an owner in another region than the client's.
        match local_digest {
            Some(digest) if quorum.is_idle(who.me) => {
                quorum.ask(who.me, who.me);
                quorum.answer(who.me);
                known.push((who.me, digest));
            }
            _ => quorum.exclude(who.me),
        }
        let mut missing = 0;
        for (&owner, &reachable) in who.owners.iter().zip(who.reachable) {
            if owner != who.me && !reachable {
                quorum.exclude(owner);
                missing += 1;
            }
        }
        let hints: Vec<NodeId> = match mode {
            Mode::Sloppy => who.fallbacks.iter().take(missing).copied().collect(),
            Mode::Strict => Vec::new(),
        };
        steps.extend(hints.iter().map(|&fallback| ReadStep::AskHints { fallback }));
        let merged = local.unwrap_or_default();
        let mut round = ReadRound {
            quorum,
            mode,
            policy,
            merged,
            seen,
            local_digest,
            local_dots,
            local: None,
            same: PerOwner::new(),
            whole: Vec::new(),
            known,
            hints,
            again: Vec::new(),
            unconfirmed: 0,
            has_hinted: false,
            is_slow: false,
            least: 0,
        };
        round.ask_enough(steps);
        round.ask_the_rest(steps);
        round
    }

    /// Requires the answers of this many confirmed owners, even if the read is sloppy.
    pub fn needs(mut self, least: u8) -> ReadRound {
        debug_assert!(least <= self.quorum.required(), "the quorum covers the session");
        self.least = least;
        self
    }

    /// Makes the result cover all that the answering owners have seen. Call it before any answer, if a write is based on the read.
    ///
    /// An owner with the same versions may have seen a value and its delete, both of which the coordinator has missed. A write that did not
    /// cover that value would leave it at a third owner, and reads would show it after the write.
    pub fn before_write(mut self) -> ReadRound {
        debug_assert!(self.same.is_empty() && self.unconfirmed == 0, "nobody has answered yet");
        self.local = self.local_digest.map(|_| Box::new(self.merged.clone()));
        self
    }

    /// The state of the read at this wall-clock time.
    pub fn verdict(&self, wall_millis: u64) -> ReadVerdict {
        match self.verdict_without_session(wall_millis) {
            ReadVerdict::Met | ReadVerdict::Thin if self.is_behind() => ReadVerdict::Behind,
            verdict => verdict,
        }
    }

    /// The state of the read without regard to its session.
    fn verdict_without_session(&self, wall_millis: u64) -> ReadVerdict {
        match self.quorum.verdict() {
            Verdict::Met if self.is_slow => ReadVerdict::Met,
            _ if !self.hints.is_empty() => ReadVerdict::Pending,
            Verdict::Met => ReadVerdict::Met,
            Verdict::Pending => ReadVerdict::Pending,
            Verdict::Unreachable if self.quorum.is_waiting() => ReadVerdict::Pending,
            Verdict::Unreachable => self.thin(wall_millis),
        }
    }

    /// The current state of the quorum.
    pub fn quorum(&self) -> &Quorum {
        &self.quorum
    }

    /// Whether no answer is awaited any more, so that the round can be dropped.
    pub fn is_over(&self) -> bool {
        self.awaited().next().is_none()
    }

    /// The dots that the session has seen and that no answer covers.
    pub fn missing(&self) -> CausalContext {
        self.seen.difference(self.merged.context())
    }

    /// The nodes whose answer is awaited, owners and fallbacks.
    pub fn awaited(&self) -> impl Iterator<Item = NodeId> + '_ {
        let beside = self.hints.iter().chain(&self.again).copied();
        self.quorum.waiting().chain(beside)
    }

    /// Whether an answer of `peer` is awaited.
    pub fn awaits(&self, peer: NodeId) -> bool {
        self.awaited().any(|awaited| awaited == peer)
    }

    /// Whether hints of `peer` are awaited.
    pub fn awaits_hints(&self, peer: NodeId) -> bool {
        self.hints.contains(&peer)
    }

    /// The merged result so far.
    pub fn merged(&self) -> &Object {
        &self.merged
    }

    /// What to send with [`ReadStep::Ask`].
    pub fn omit(&self) -> Omit {
        match self.local_digest {
            None => Omit::Nothing,
            Some(digest) if self.local.is_some() => Omit::Versions { digest },
            Some(digest) => Omit::Object { digest },
        }
    }

    /// An owner has reported that its digest equals the one it was sent.
    pub fn on_same(&mut self, from: NodeId, steps: &mut Vec<ReadStep>) {
        if self.whole.contains(&from) || self.local.is_some() {
            // This owner was asked for its context, so the answer is not valid.
            return self.on_failure(from, steps);
        }
        if let (Some(owner), Some(digest)) = (self.quorum.answer(from), self.local_digest) {
            debug_assert!(
                self.known.iter().all(|(known, _)| *known != owner),
                "an owner has one digest"
            );
            self.known.push((owner, digest));
            self.same.push(owner);
            self.recheck_same(steps);
        }
    }

    /// An owner has sent its object without the versions, because it has those of the coordinator.
    pub fn on_same_versions(&mut self, from: NodeId, rest: Object, steps: &mut Vec<ReadStep>) {
        match &self.local {
            Some(local) => self.on_object(from, rest.with_versions_of(local), steps),
            None => self.on_failure(from, steps),
        }
    }

    /// An owner has sent its object.
    pub fn on_object(&mut self, from: NodeId, object: Object, steps: &mut Vec<ReadStep>) {
        if let Some(owner) = self.quorum.answer(from).or_else(|| self.take_again(from)) {
            self.learn(owner, object, steps);
        }
    }

    /// An unconfirmed owner has sent its object. It has restarted and has not yet caught up with as many other owners
    /// as the read requires, so it may lack writes that it acknowledged earlier.
    ///
    /// A strict read ignores the object. A sloppy read merges it, but counts the owner only if too few others answer.
    pub fn on_unconfirmed(&mut self, from: NodeId, object: Object, steps: &mut Vec<ReadStep>) {
        self.on_failure(from, steps);
        if self.mode == Mode::Sloppy {
            self.unconfirmed += 1;
            self.note_hinted(&object);
            self.learn(from, object, steps);
        }
    }

    /// The number of unconfirmed owners that have answered a sloppy read.
    pub fn unconfirmed(&self) -> u8 {
        self.unconfirmed
    }

    /// Merges an owner's object and replaces its earlier digest.
    fn learn(&mut self, owner: NodeId, object: Object, steps: &mut Vec<ReadStep>) {
        self.known.retain(|(known, _)| *known != owner);
        self.known.push((owner, object.digest()));
        self.merge(object);
        self.recheck_same(steps);
        self.ask_the_rest(steps);
    }

    fn take_again(&mut self, from: NodeId) -> Option<NodeId> {
        let place = self.again.iter().position(|&owner| owner == from)?;
        Some(self.again.swap_remove(place))
    }

    /// A fallback has sent its hints. They never count towards `r`.
    pub fn on_hints(&mut self, from: NodeId, object: Object, steps: &mut Vec<ReadStep>) {
        if let Some(place) = self.hints.iter().position(|&fallback| fallback == from) {
            debug_assert!(self.mode == Mode::Sloppy, "a strict read asks no fallback");
            self.hints.swap_remove(place);
            self.note_hinted(&object);
            self.merge(object);
            self.recheck_same(steps);
            self.ask_the_rest(steps);
        }
    }

    fn note_hinted(&mut self, object: &Object) {
        self.has_hinted |= !object.context().is_subset(self.merged.context());
    }

    /// How far all of the merged result has spread, at least.
    pub fn least_spread(&self) -> Spread {
        if self.has_hinted {
            Spread::Nowhere
        } else {
            Spread::Somewhere
        }
    }

    /// Asks owners that reported the same digest for their whole object, if the merged result now has a version that
    /// this digest does not cover. Such an owner may have seen that version replaced or deleted. Without this
    /// check, the read could return a deleted value, and read repair would restore it.
    fn recheck_same(&mut self, steps: &mut Vec<ReadStep>) {
        let is_covered = self.merged.dots().all(|dot| self.local_dots.contains(&dot));
        if is_covered || planted(Mutant::SameMeansNothingSeen) {
            return;
        }
        for owner in std::mem::take(&mut self.same) {
            self.quorum.reopen(owner);
            self.known.retain(|(known, _)| *known != owner);
            self.ask_whole(owner, steps);
        }
    }

    /// A node will not answer. Another owner is asked if too few answers are awaited.
    pub fn on_failure(&mut self, from: NodeId, steps: &mut Vec<ReadStep>) {
        self.hints.retain(|&fallback| fallback != from);
        self.take_again(from);
        self.quorum.fail(from);
        self.ask_enough(steps);
    }

    /// Asks all reachable owners again, because the session has seen more than they knew. A sloppy read also asks fallbacks for
    /// hints. `local` is the coordinator's own object, read again. Nodes that still owe an answer are not asked twice.
    pub fn ask_again(&mut self, who: &Participants<'_>, local: Option<Object>, steps: &mut Vec<ReadStep>) {
        self.is_slow = true;
        if let Some(local) = local {
            self.learn(who.me, local, steps);
        }
        if !self.is_behind() {
            return;
        }
        let further = who.further.iter().flat_map(FurtherOwners::iter);
        for (&owner, &reachable) in who.owners.iter().zip(who.reachable).chain(further) {
            if reachable && owner != who.me && !self.awaits(owner) {
                self.again.push(owner);
                self.ask_whole(owner, steps);
            }
        }
        // At most one fallback for each owner.
        let fallbacks = who.fallbacks.iter().take(who.owners.len());
        for &fallback in fallbacks.filter(|_| self.mode == Mode::Sloppy) {
            if !self.hints.contains(&fallback) {
                self.hints.push(fallback);
                steps.push(ReadStep::AskHints { fallback });
            }
        }
    }

    /// An answer is taking unusually long. Another owner is asked, and hints are awaited only if owners do not suffice.
    pub fn on_slow(&mut self, steps: &mut Vec<ReadStep>) {
        self.is_slow = true;
        if self.quorum.verdict() != Verdict::Met {
            self.ask_next(steps);
        }
    }

    /// The owners that need read repair, possibly including the coordinator.
    pub fn stale(&self) -> Vec<NodeId> {
        let digest = self.merged.digest();
        self.known
            .iter()
            .filter(|(_, known)| *known != digest)
            .map(|&(owner, _)| owner)
            .collect()
    }

    /// The verdict if too few confirmed owners can answer. A sloppy read then also counts unconfirmed owners.
    fn thin(&self, wall_millis: u64) -> ReadVerdict {
        let answered = self.quorum.answered() + self.unconfirmed;
        let found = || !self.merged.visible(wall_millis, self.policy).is_empty();
        match self.mode {
            _ if self.quorum.answered() < self.least => ReadVerdict::Unreachable,
            Mode::Sloppy if answered >= self.quorum.required() => ReadVerdict::Met,
            Mode::Sloppy if answered > 0 && found() => ReadVerdict::Thin,
            _ => ReadVerdict::Unreachable,
        }
    }

    fn merge(&mut self, object: Object) {
        let mine = std::mem::take(&mut self.merged);
        self.merged = mine.join(object);
    }

    fn ask_enough(&mut self, steps: &mut Vec<ReadStep>) {
        if self.quorum.has_one_group() {
            let asked = self.quorum.answered() + u8::try_from(self.quorum.waiting().count()).unwrap_or(u8::MAX);
            for _ in asked..self.quorum.required() {
                self.ask_next(steps);
            }
            return;
        }
        while let Some(owner) = self.quorum.next_needed() {
            self.ask_owner(owner, steps);
        }
    }

    /// Asks all remaining owners if enough have answered but the session has seen more.
    fn ask_the_rest(&mut self, steps: &mut Vec<ReadStep>) {
        if self.quorum.verdict() == Verdict::Met && self.is_behind() {
            for _ in 0..self.quorum.idle().count() {
                self.ask_next(steps);
            }
        }
    }

    /// Asks one more owner. If the session has seen more than the merged result, it must send its whole object: what the session has seen may
    /// be a delete.
    fn ask_next(&mut self, steps: &mut Vec<ReadStep>) {
        let next = self.quorum.idle().next();
        if let Some(owner) = next {
            self.ask_owner(owner, steps);
        }
    }

    fn ask_owner(&mut self, owner: NodeId, steps: &mut Vec<ReadStep>) {
        self.quorum.ask(owner, owner);
        if self.is_behind() {
            self.ask_whole(owner, steps)
        } else {
            steps.push(ReadStep::Ask { owner })
        }
    }

    fn ask_whole(&mut self, owner: NodeId, steps: &mut Vec<ReadStep>) {
        if !self.whole.contains(&owner) {
            self.whole.push(owner);
        }
        steps.push(ReadStep::AskWhole { owner });
    }

    fn is_behind(&self) -> bool {
        !planted(Mutant::SessionIgnored) && !self.seen.is_subset(self.merged.context())
    }
}
