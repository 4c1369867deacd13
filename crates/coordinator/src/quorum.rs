//! Counts answers from the distinct owners of a key, for reads and for writes. One node never counts twice.
//!
//! A request can need enough owners in each of several groups. While the ring changes, a write needs them in the old ring *and* in the
//! new one. An owner in several groups answers for all of them.

use annulus_mutants::{Mutant, planted};
use annulus_ring::NodeId;
use smallvec::SmallVec;

/// A list with one item for each owner of a key. With the usual number of owners, it needs no memory of its own.
pub type PerOwner<T> = SmallVec<T, 3>;

/// Whether enough nodes have answered. `Unreachable` lets a request fail before its deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// More answers are needed, and enough nodes can still answer.
    Pending,
    /// Enough nodes have answered.
    Met,
    /// Too few nodes can still answer.
    Unreachable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Idle,
    Waiting,
    Answered,
    /// Cannot answer, and no fallback answers in its place.
    Failed,
}

/// One owner's place in the quorum. `holder` answers for it: the owner itself or a fallback.
#[derive(Clone, Copy, Debug)]
struct Seat {
    owner: NodeId,
    holder: NodeId,
    /// Whether the holder keeps a hint. An owner can do so for itself.
    is_hint: bool,
    state: State,
    /// The groups that the owner belongs to.
    groups: Groups,
}

/// How far one group of owners has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tally {
    /// How many must answer.
    pub required: u8,
    /// How many have answered, including fallbacks.
    pub answered: u8,
    /// How many have answered themselves, or still can.
    pub reachable: u8,
    /// How many there are.
    pub n: u8,
}

/// A set of groups: one bit for each.
type Groups = u32;

/// The owners of a key, and which of them have answered.
#[derive(Clone, Debug)]
pub struct Quorum {
    seats: PerOwner<Seat>,
    /// How many owners of the first group must answer.
    required: u8,
    /// The same for each further group. Usually there is none.
    required_further: Vec<u8>,
}

impl Quorum {
    /// A quorum of one group, in which no owner has been asked. `required` must be between 1 and the number of replicas.
    pub fn new(owners: &[NodeId], required: u8) -> Quorum {
        let mut quorum = Quorum {
            seats: PerOwner::new(),
            required,
            required_further: Vec::new(),
        };
        quorum.seat(owners, 1);
        debug_assert!(required >= 1 || owners.is_empty(), "a request needs an answer");
        debug_assert!(quorum.seats.len() == owners.len(), "the owners of a key are distinct");
        quorum
    }

    /// Also requires answers from `required` of these owners. If that is 0, they take part, but nobody waits for them.
    pub fn and(mut self, owners: &[NodeId], required: u8) -> Quorum {
        if required > 0 && !owners.is_empty() {
            self.required_further.push(required);
            debug_assert!(usize::from(required) <= owners.len(), "a group can meet its quorum");
            debug_assert!(
                self.required_further.len() < Groups::BITS as usize,
                "each group has a bit"
            );
            self.seat(owners, 1 << self.required_further.len());
        } else {
            self.seat(owners, 0);
        }
        self
    }

    fn seat(&mut self, owners: &[NodeId], group: Groups) {
        for &owner in owners {
            match self.seats.iter_mut().find(|seat| seat.owner == owner) {
                Some(seat) => seat.groups |= group,
                None => self.seats.push(Seat {
                    owner,
                    holder: owner,
                    is_hint: false,
                    state: State::Idle,
                    groups: group,
                }),
            }
        }
    }

    /// Each group, with the number of answers that it needs.
    fn groups(&self) -> impl Iterator<Item = (Groups, u8)> + '_ {
        let required = [self.required].into_iter().chain(self.required_further.iter().copied());
        required.enumerate().map(|(index, required)| (1 << index, required))
    }

    /// Whether enough nodes have answered so far.
    pub fn verdict(&self) -> Verdict {
        let mut all = Verdict::Met;
        for (group, required) in self.groups() {
            match self.verdict_of(group, required) {
                Verdict::Met => {}
                Verdict::Unreachable => return Verdict::Unreachable,
                Verdict::Pending => all = Verdict::Pending,
            }
        }
        all
    }

    fn verdict_of(&self, group: Groups, required: u8) -> Verdict {
        let answered = self.count(group, |seat| seat.state == State::Answered);
        let open = self.count(group, |seat| matches!(seat.state, State::Idle | State::Waiting));
        if answered + u8::from(planted(Mutant::QuorumOffByOne)) >= required {
            Verdict::Met
        } else if answered + open < required {
            Verdict::Unreachable
        } else {
            Verdict::Pending
        }
    }

    fn count(&self, group: Groups, is_counted: impl Fn(&Seat) -> bool) -> u8 {
        let counted = self
            .seats
            .iter()
            .filter(|seat| seat.groups & group != 0 && is_counted(seat));
        u8::try_from(counted.count()).expect("a partition has at most 32 owners, in two rings")
    }

    fn tally(&self, (group, required): (Groups, u8)) -> Tally {
        Tally {
            required,
            answered: self.count(group, |seat| seat.state == State::Answered),
            reachable: self.count(group, |seat| seat.holder == seat.owner && seat.state != State::Failed),
            n: self.count(group, |_| true),
        }
    }

    /// The first group that is the reason for the [verdict](Quorum::verdict). An error names its numbers.
    pub fn decisive(&self) -> Tally {
        let verdict = self.verdict();
        let group = self
            .groups()
            .find(|(group, required)| self.verdict_of(*group, *required) == verdict);
        self.tally(group.expect("the verdict is that of some group"))
    }

    /// The size of the largest group in which no majority has answered, or 0. A reply must name at least so many owners. Otherwise a write
    /// with `w=1` to a bucket that moves from five copies to one would seem to be on all owners.
    pub fn largest_without_majority(&self) -> u8 {
        let tallies = self.groups().map(|group| self.tally(group));
        let sizes = tallies
            .filter(|tally| tally.answered <= tally.n / 2)
            .map(|tally| tally.n);
        sizes.max().unwrap_or(0)
    }

    /// The number of answers required.
    pub fn required(&self) -> u8 {
        self.required
    }

    /// The number of answers so far, including those of fallbacks, in the group with the fewest. A client that hears of three answers may
    /// rely on three owners, whichever ring its next read uses.
    pub fn answered(&self) -> u8 {
        self.fewest(|seat| seat.state == State::Answered)
    }

    /// The number of answers so far that came from fallbacks, in the group with the most.
    pub fn fallbacks(&self) -> u8 {
        let is_fallback = |seat: &Seat| seat.state == State::Answered && seat.is_hint;
        let counts = self.groups().map(|(group, _)| self.count(group, is_fallback));
        counts.max().unwrap_or(0)
    }

    /// The number of owners that have answered themselves, in the group with the fewest.
    pub fn owners_answered(&self) -> u8 {
        self.fewest(|seat| seat.state == State::Answered && !seat.is_hint)
    }

    fn fewest(&self, is_counted: impl Fn(&Seat) -> bool) -> u8 {
        let counts = self.groups().map(|(group, _)| self.count(group, &is_counted));
        counts.min().unwrap_or(0)
    }

    /// Whether a node has been asked and has not answered.
    pub fn is_waiting(&self) -> bool {
        self.seats.iter().any(|seat| seat.state == State::Waiting)
    }

    /// Records that `holder` was asked on behalf of `owner`, which has not answered.
    pub fn ask(&mut self, owner: NodeId, holder: NodeId) {
        assert!(!self.holds(holder), "one node never counts twice in a quorum");
        debug_assert!(
            self.in_state(State::Idle)
                .chain(self.in_state(State::Failed))
                .any(|free| free == owner),
            "only one node at a time answers for an owner"
        );
        if let Some(seat) = self.seats.iter_mut().find(|seat| seat.owner == owner) {
            seat.holder = holder;
            seat.is_hint = holder != owner;
            seat.state = State::Waiting;
        }
    }

    /// `owner` was asked, but keeps only a hint for itself.
    pub fn becomes_fallback(&mut self, owner: NodeId) {
        let asked = |seat: &&mut Seat| (seat.owner, seat.holder, seat.state) == (owner, owner, State::Waiting);
        if let Some(seat) = self.seats.iter_mut().find(asked) {
            seat.is_hint = true;
        }
    }

    /// Whether `node` has been asked or has answered.
    pub fn holds(&self, node: NodeId) -> bool {
        self.seats
            .iter()
            .any(|seat| seat.holder == node && matches!(seat.state, State::Waiting | State::Answered))
    }

    /// Whether `holder` is a fallback that was asked on behalf of `owner` and has not answered.
    pub fn is_fallback_for(&self, holder: NodeId, owner: NodeId) -> bool {
        self.seats
            .iter()
            .any(|seat| (seat.holder, seat.owner, seat.state) == (holder, owner, State::Waiting) && seat.is_hint)
    }

    /// Withdraws the answer of `owner`. It was not sufficient, so the owner is asked again.
    pub fn reopen(&mut self, owner: NodeId) {
        let answered = |seat: &&mut Seat| seat.owner == owner && seat.holder == owner && seat.state == State::Answered;
        let seat = self.seats.iter_mut().find(answered);
        debug_assert!(seat.is_some(), "only an owner's own answer is withdrawn");
        if let Some(seat) = seat {
            seat.state = State::Waiting;
        }
    }

    /// Records the answer of `holder`. Returns the owner that it counts for, or `None` if no answer was awaited.
    pub fn answer(&mut self, holder: NodeId) -> Option<NodeId> {
        self.set_state(holder, State::Answered)
    }

    /// Records that `holder` will not answer. Returns the owner that needs a replacement, or `None` if no answer was awaited.
    pub fn fail(&mut self, holder: NodeId) -> Option<NodeId> {
        self.set_state(holder, State::Failed)
    }

    /// Records that `owner` cannot be asked.
    pub fn exclude(&mut self, owner: NodeId) {
        if let Some(seat) = self
            .seats
            .iter_mut()
            .find(|seat| seat.owner == owner && seat.state == State::Idle)
        {
            seat.state = State::Failed;
        }
    }

    /// Whether this owner has not been asked yet.
    pub(crate) fn is_idle(&self, owner: NodeId) -> bool {
        self.idle().any(|idle| idle == owner)
    }

    /// The owners that have not been asked, in the order in which they are to be asked.
    pub fn idle(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.in_state(State::Idle)
    }

    /// Whether all owners belong to the same group. Usually they do.
    pub(crate) fn has_one_group(&self) -> bool {
        self.required_further.is_empty()
    }

    /// The next owner to ask: one of a group in which too few were asked. `None` if enough were asked, or if there are no more.
    pub fn next_needed(&self) -> Option<NodeId> {
        let asked = |seat: &Seat| matches!(seat.state, State::Waiting | State::Answered);
        let mut lacking = self
            .groups()
            .filter(|(group, required)| self.count(*group, asked) < *required);
        lacking.find_map(|(group, _)| {
            let mut idle = self.seats.iter().filter(|seat| seat.state == State::Idle);
            idle.find(|seat| seat.groups & group != 0).map(|seat| seat.owner)
        })
    }

    /// Treats these owners as not asked, if enough others were asked in each of their groups. Otherwise returns false, and changes nothing.
    pub(crate) fn postpone(&mut self, owners: &[NodeId]) -> bool {
        let is_one = |seat: &Seat| owners.contains(&seat.owner);
        let is_asked = |seat: &Seat| matches!(seat.state, State::Waiting | State::Answered);
        let can_wait = |seat: &Seat| !is_one(seat) || (seat.state == State::Waiting && !seat.is_hint);
        let has_enough = |(group, required): (Groups, u8)| {
            self.count(group, is_one) == 0 || self.count(group, |seat| is_asked(seat) && !is_one(seat)) >= required
        };
        let is_possible = self.seats.iter().all(can_wait) && self.groups().all(has_enough);
        if is_possible {
            let postponed = self.seats.iter_mut().filter(|seat| owners.contains(&seat.owner));
            postponed.for_each(|seat| seat.state = State::Idle);
        }
        is_possible
    }

    /// The nodes that have answered and count.
    pub fn answerers(&self) -> impl Iterator<Item = NodeId> + '_ {
        let counts = |seat: &&Seat| seat.state == State::Answered && seat.groups != 0;
        self.seats.iter().filter(counts).map(|seat| seat.holder)
    }

    /// The owners whose answer is awaited, from themselves or from a fallback.
    pub fn waiting(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.in_state(State::Waiting)
    }

    fn in_state(&self, state: State) -> impl Iterator<Item = NodeId> + '_ {
        self.seats
            .iter()
            .filter(move |seat| seat.state == state)
            .map(|seat| seat.owner)
    }

    fn set_state(&mut self, holder: NodeId, to: State) -> Option<NodeId> {
        let seat = self
            .seats
            .iter_mut()
            .find(|seat| (seat.holder == holder || planted(Mutant::SameNodeTwice)) && seat.state == State::Waiting)?;
        seat.state = to;
        Some(seat.owner)
    }
}
