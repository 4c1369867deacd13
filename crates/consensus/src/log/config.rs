//! Who votes, and how that changes step by step.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes};
use raft::eraftpb::ConfState;

/// A replica, and the node that has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Member {
    /// The node.
    pub node: u64,
    /// The replica's ID. It is not 0.
    pub id: u64,
}

/// The replicas of a log. That of a new replica is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Config {
    /// The [`Wanted::epoch`] of its last change. It never falls, so a leader with an old ring cannot undo a move.
    pub epoch: u64,
    /// A majority of these decides.
    pub voters: Vec<Member>,
    /// While the voters change: the former ones, of which a majority must agree too.
    pub outgoing: Vec<Member>,
    /// These get the log, and do not vote.
    pub learners: Vec<Member>,
}

/// Where a log should be.
#[derive(Clone, Debug, Default)]
pub struct Wanted {
    /// Rises whenever the rest changes.
    pub epoch: u64,
    /// The nodes that should vote.
    pub voters: Vec<u64>,
    /// The nodes that should have the log. A voter that is not among them is lost: it stays if it votes already, and is not waited for.
    pub holders: Vec<u64>,
    /// Whether the configuration must name the epoch even if nothing else changes. That proves that no change of an earlier epoch can follow.
    pub needs_epoch: bool,
}

impl Config {
    /// All replicas. One that votes before and after a change comes twice.
    pub fn members(&self) -> impl Iterator<Item = Member> + '_ {
        self.voters.iter().chain(&self.outgoing).chain(&self.learners).copied()
    }

    /// Whether the voters are changing.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether this replica's vote counts.
    pub fn votes(&self, id: u64) -> bool {
        self.voters.iter().chain(&self.outgoing).any(|voter| voter.id == id)
    }

    /// Whether this replica votes, and goes on to do so after a change in progress.
    pub fn stays(&self, id: u64) -> bool {
        self.voters.iter().any(|voter| voter.id == id)
    }

    /// Whether this replica votes, both before and after a change in progress.
    pub fn counts_fully(&self, id: u64) -> bool {
        self.stays(id) && (!self.is_joint() || self.outgoing.iter().any(|voter| voter.id == id))
    }

    /// Whether the voters that count can decide.
    pub fn has_majority(&self, counts: impl Fn(Member) -> bool) -> bool {
        is_majority(&self.voters, &counts) && (!self.is_joint() || is_majority(&self.outgoing, &counts))
    }

    /// Whether the voters are where they should be, and no earlier change can follow.
    pub fn has_reached(&self, wanted: &Wanted) -> bool {
        let votes = |node: &u64| self.voters.iter().any(|voter| voter.node == *node);
        let mut needed = wanted.voters.iter().filter(|node| wanted.holders.contains(node));
        self.epoch >= wanted.epoch
            && !self.is_joint()
            && needed.all(votes)
            && self.voters.iter().all(|voter| wanted.voters.contains(&voter.node))
    }

    /// The next configuration on the way. `None` if there is no step to take now. `present` has the ID that each node has used last.
    pub(super) fn next(
        &self,
        wanted: &Wanted,
        present: &BTreeMap<u64, u64>,
        has_caught_up: impl Fn(Member) -> bool,
    ) -> Option<Config> {
        if self.is_joint() {
            // They become learners, so that they hear that they no longer vote.
            let former = self.outgoing.iter().filter(|member| !self.voters.contains(member));
            let learners = former.chain(&self.learners).copied().collect();
            return Some(Config {
                outgoing: Vec::new(),
                learners,
                ..self.clone()
            });
        }
        if wanted.epoch < self.epoch {
            return None;
        }
        let unchanged = Config {
            epoch: wanted.epoch,
            ..self.clone()
        };
        let learners = self.learners_for(&wanted.holders, present);
        if !is_same(&learners, &self.learners) {
            return Some(Config { learners, ..unchanged });
        }
        let mut voters = self.voters_for(wanted, &has_caught_up);
        if !is_majority(&voters, &has_caught_up) {
            // Lost nodes never catch up.
            voters.retain(|voter| wanted.holders.contains(&voter.node));
        }
        if !is_same(&voters, &self.voters) && is_majority(&voters, &has_caught_up) {
            let learners = learners.into_iter().filter(|member| !voters.contains(member)).collect();
            return Some(Config {
                epoch: wanted.epoch,
                voters,
                outgoing: unchanged.voters,
                learners,
            });
        }
        (wanted.needs_epoch && self.epoch < wanted.epoch).then_some(unchanged)
    }

    /// The present replica of each holder, unless it votes.
    fn learners_for(&self, holders: &[u64], present: &BTreeMap<u64, u64>) -> Vec<Member> {
        let replica = |&node: &u64| match present.get(&node) {
            Some(&id) => Some(Member { node, id }),
            None => self.learners.iter().copied().find(|learner| learner.node == node),
        };
        let is_free = |new: &Member| self.members().all(|member| member.id != new.id || member == *new);
        let mut ids = BTreeSet::new();
        let replicas = holders.iter().filter_map(replica).filter(is_free);
        replicas
            .filter(|member| !self.votes(member.id) && ids.insert(member.id))
            .collect()
    }

    /// The voters move only once all new ones have caught up. Until then, new replicas only replace old ones of the same node.
    fn voters_for(&self, wanted: &Wanted, has_caught_up: impl Fn(Member) -> bool) -> Vec<Member> {
        let best = |node: u64| {
            let ready = self.learners.iter().filter(|learner| has_caught_up(**learner));
            ready.chain(&self.voters).copied().find(|member| member.node == node)
        };
        let is_settled = |node: &u64| best(*node).is_some() || !wanted.holders.contains(node);
        if wanted.voters.iter().all(is_settled) {
            wanted.voters.iter().filter_map(|node| best(*node)).collect()
        } else {
            self.voters.iter().filter_map(|voter| best(voter.node)).collect()
        }
    }

    pub(super) fn to_raft(&self) -> ConfState {
        let ids = |members: &[Member]| members.iter().map(|member| member.id).collect::<Vec<_>>();
        let mut learners_next = ids(&self.outgoing);
        learners_next.retain(|id| !self.stays(*id));
        ConfState {
            voters: ids(&self.voters),
            voters_outgoing: ids(&self.outgoing),
            learners: ids(&self.learners),
            learners_next,
            ..ConfState::default()
        }
    }

    /// Appends the encoding, which logs contain: the epoch, and each list with its length.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.put_u64_le(self.epoch);
        for members in [&self.voters, &self.outgoing, &self.learners] {
            out.put_u8(members.len() as u8);
            for member in members {
                out.put_u64_le(member.node);
                out.put_u64_le(member.id);
            }
        }
    }

    /// How many bytes [`Config::encode`] appends.
    pub fn encoded_len(&self) -> usize {
        size_of::<u64>() + 3 + self.members().count() * 2 * size_of::<u64>()
    }

    /// The encoding alone.
    pub fn to_bytes(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.encoded_len());
        self.encode(&mut out);
        out.into()
    }

    /// The reverse of [`Config::to_bytes`]. `None` if the bytes are malformed, or an ID is 0 or has two roles.
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Config> {
        let epoch = bytes.try_get_u64_le().ok()?;
        let mut list = || -> Option<Vec<Member>> {
            let count = bytes.try_get_u8().ok()?;
            let member = |_| {
                Some(Member {
                    node: bytes.try_get_u64_le().ok()?,
                    id: bytes.try_get_u64_le().ok()?,
                })
            };
            (0..count).map(member).collect()
        };
        let config = Config {
            epoch,
            voters: list()?,
            outgoing: list()?,
            learners: list()?,
        };
        let are_distinct = |members: &[Member]| {
            let mut ids = BTreeSet::from([0]);
            members
                .iter()
                .chain(&config.learners)
                .all(|member| ids.insert(member.id))
        };
        let has_voters = !config.voters.is_empty() || config.members().next().is_none();
        (bytes.is_empty() && has_voters && are_distinct(&config.voters) && are_distinct(&config.outgoing))
            .then_some(config)
    }
}

fn is_majority(voters: &[Member], counts: impl Fn(Member) -> bool) -> bool {
    voters.iter().filter(|voter| counts(**voter)).count() > voters.len() / 2
}

fn is_same(one: &[Member], other: &[Member]) -> bool {
    one.len() == other.len() && one.iter().all(|member| other.contains(member))
}
