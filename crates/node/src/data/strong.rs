//! Strong buckets: this node's replicas of their groups, and what it knows of the leaders of all groups (ADR 40).
//!
//! A group's leader judges each transaction (`judge.rs`), and proposes the resulting writes (`serving.rs`). Every replica applies them to its objects
//! (`round.rs`). An idle group sends nothing: nodes announce which groups they lead (`claims.rs`), and voters campaign for the others (`tending.rs`).
//! Requests find their leaders in [`request::strong`](super::request::strong).

mod claims;
pub(crate) mod closed;
mod expiry;
mod judge;
mod lifetime;
mod moving;
mod records;
mod replicas;
mod round;
mod serving;
mod tending;
mod undone;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use annulus_causality::Instant;
use annulus_consensus::election::Election;
use annulus_consensus::log::{Envelope, Replica};
use annulus_protocol::Told;
use annulus_ring::{Group, NodeId, Placement};

use self::claims::Claims;
use self::expiry::Sweep;
pub(crate) use self::judge::answer_key;
pub(crate) use self::serving::{Asker, group_index_of, unknown};
use self::serving::{Lead, Survey, Waiter};
use crate::cluster::Cluster;

#[derive(Debug, Default)]
pub(crate) struct Groups {
    held: BTreeMap<Group, Held>,
    /// The generation of each group in the last topology that was followed, and the epoch of that.
    generations: BTreeMap<Group, u64>,
    epoch: u64,
    /// The placements that no bucket has any more, as of the last second. Their groups have no keys, so it does not matter if they are closed.
    unused: BTreeSet<Placement>,
    /// The closed groups that have no leader, as of the last second.
    known_closed: BTreeSet<Group>,
    /// See [`Founder::incarnation`](annulus_ring::Founder::incarnation).
    incarnations: Vec<u64>,
    /// The number of the last entry that was stored, in any group.
    last_sequence: u64,
    claims: Claims,
    /// The replicas that may have something to store, apply or send.
    touched: BTreeSet<Group>,
    /// The leaders that have not told their followers what is committed, and when they will.
    announcing: Agenda,
    /// The replicas that wait for something, and when they are looked at again.
    tending: Agenda,
    /// The memory that all logs take, as of the last second.
    log_bytes: usize,
    sweep: Sweep,
    /// Questions about several groups, by their numbers.
    surveys: BTreeMap<u64, Survey>,
    last_survey: u64,
    /// The last [attempt](annulus_protocol::Ask::attempt) of each peer, for each [group index](group_index_of).
    attempts: BTreeMap<(NodeId, Option<u8>), (u64, u64)>,
    /// Answers that have not been passed on yet.
    answers: VecDeque<(Asker, Told)>,
    /// This node is about to stop, and hands over all groups.
    is_leaving: bool,
    /// Until then, peers may send writes for a group that this node has ceased to lead.
    expects_writes_until: Option<Instant>,
}

/// This node's replica of a group.
#[derive(Debug)]
struct Held {
    group: Group,
    replica: Replica,
    generation: u64,
    /// Whether its ID was drawn by this process. Then no old copy of the disk can have had it.
    is_new: bool,
    /// The index of each stored entry, and its number in the sequence of all entries.
    sequences: VecDeque<(u64, u64)>,
    /// The batch that has stored its configuration.
    config_batch: u64,
    /// `None` unless it leads.
    lead: Option<Box<Lead>>,
    /// Those who wait for their entries, in order. They may outlast the leadership.
    writers: VecDeque<Waiter>,
    /// A snapshot that waits until catching up has brought its writes, with its sender.
    snapshot: Option<(NodeId, Envelope)>,
    election: Option<Election>,
}

/// Groups that need the same work, and when it is due.
#[derive(Debug, Default)]
struct Agenda {
    groups: BTreeSet<Group>,
    due: Option<Instant>,
}

impl Agenda {
    fn add(&mut self, group: Group, latest: Instant) {
        self.groups.insert(group);
        self.due = Some(self.due.map_or(latest, |due| due.min(latest)));
    }

    fn take_due(&mut self, now: Instant) -> BTreeSet<Group> {
        match self.due {
            Some(due) if due <= now => std::mem::take(self).groups,
            _ => BTreeSet::new(),
        }
    }
}

impl Groups {
    /// Whether the round must end with [`Groups::finish`].
    pub(crate) fn has_work(&self) -> bool {
        !self.touched.is_empty()
            || !self.answers.is_empty()
            || self.claims.has_news()
            || self.claims.have_leaders_changed
    }

    pub(crate) fn next_deadline(&self, cluster: &Cluster) -> Option<Instant> {
        let deadlines = [
            self.has_work().then(|| cluster.now()),
            self.announcing.due,
            self.tending.due,
            self.sweep.due,
        ];
        deadlines.into_iter().flatten().min()
    }

    /// The node to ask about a group. `None` if no node that can be reached says that it leads.
    pub(crate) fn leader_of(&self, cluster: &Cluster, group: Group) -> Option<NodeId> {
        let leads = self.held.get(&group).is_some_and(|held| held.lead.is_some());
        leads.then(|| cluster.me()).or_else(|| Some(self.claims.of(group)?.0))
    }

    /// Whether a leader has changed since the last call.
    pub(crate) fn take_leaders_changed(&mut self) -> bool {
        std::mem::take(&mut self.claims.have_leaders_changed)
    }

    pub(crate) fn next_answer(&mut self) -> Option<(Asker, Told)> {
        self.answers.pop_front()
    }
}
