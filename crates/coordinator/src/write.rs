//! A write round sends a write to every owner of its key. Every owner that does not answer can still get the write
//! later: from a hint of a fallback, or from the log of an owner that has it.

use annulus_mutants::{Mutant, planted};
use annulus_ring::NodeId;

use crate::{Mode, Quorum, Verdict};

/// The nodes that can take part in a request, as its coordinator currently sees the cluster.
#[derive(Clone, Debug)]
pub struct Participants<'a> {
    /// The coordinator.
    pub me: NodeId,
    /// The key's owners, in the order of the preference list.
    pub owners: &'a [NodeId],
    /// For each of `owners`, whether it can be reached. The entry of the coordinator itself is ignored.
    pub reachable: &'a [bool],
    /// The reachable fallbacks other than the coordinator, in the order of the preference list.
    pub fallbacks: &'a [NodeId],
    /// Whether the coordinator is on the machine of a reachable owner. Then it does not count as a fallback.
    pub is_beside_owner: bool,
    /// Usually empty.
    pub further: &'a [FurtherOwners],
    /// The owners in other regions than the coordinator, each with the number of its region, if the bucket has regions. Usually empty.
    ///
    /// One owner of each region gets a write and passes it on to the others there, so that it crosses the network between the regions once. No
    /// fallback stands in for those that cannot be reached. They get the write later, from the log of another owner.
    pub remote: &'a [(NodeId, u8)],
}

impl Participants<'_> {
    /// A quorum of all owners, in which none has been asked.
    pub(crate) fn quorum(&self, required: u8) -> Quorum {
        debug_assert!(self.owners.len() == self.reachable.len(), "one flag for each owner");
        debug_assert!(!self.fallbacks.contains(&self.me), "the coordinator is not listed");
        let mut quorum = Quorum::new(self.owners, required);
        for group in self.further {
            debug_assert!(group.owners.len() == group.reachable.len(), "one flag for each owner");
            quorum = quorum.and(&group.owners, group.required);
        }
        debug_assert!(
            !self.fallbacks.iter().any(|node| quorum.is_idle(*node)),
            "no owner is a fallback"
        );
        debug_assert!(
            self.remote
                .iter()
                .all(|(node, _)| *node != self.me && quorum.is_idle(*node)),
            "remote nodes are other owners"
        );
        quorum
    }
}

/// A further group of owners, of which some must answer too: those in the other ring while the ring changes, or those in another region.
#[derive(Clone, Debug)]
pub struct FurtherOwners {
    /// The owners. Some may belong to other groups too.
    pub owners: Vec<NodeId>,
    /// For each of them, whether it can be reached.
    pub reachable: Vec<bool>,
    /// How many of them must answer. 0 if nobody waits for them.
    pub required: u8,
}

impl FurtherOwners {
    /// Each owner, and whether it can be reached.
    pub fn iter(&self) -> impl Iterator<Item = (&NodeId, &bool)> {
        self.owners.iter().zip(&self.reachable)
    }
}

/// An action that the caller of a write round must carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WriteStep {
    /// Send the delta to an owner.
    Send {
        /// The owner.
        to: NodeId,
    },
    /// Send the delta to an owner in another region, which passes it on to others there.
    Relay {
        /// The owner that gets it from here.
        to: NodeId,
        /// The owners that get it from there. They answer the coordinator themselves.
        on: Vec<NodeId>,
    },
    /// Send the delta to a fallback, which stores it as a hint.
    SendHint {
        /// The fallback.
        to: NodeId,
        /// The owner that the hint is for.
        owner: NodeId,
    },
    /// Store a hint here, because no other node does. Owners never do this: they have the write in their log.
    KeepHint {
        /// The owner that the hint is for.
        owner: NodeId,
    },
}

/// The state of one write.
#[derive(Clone, Debug)]
pub struct WriteRound {
    quorum: Quorum,
    me: NodeId,
    me_is_owner: bool,
    mode: Mode,
    /// Fallbacks that have not been used yet. The next one to use is last.
    fallbacks: Vec<NodeId>,
    /// See [`Participants::remote`].
    remote: Vec<(NodeId, u8)>,
    /// The owners in other regions that were asked, each with the one that passes the write on to it.
    relayed: Vec<(NodeId, NodeId)>,
}

impl WriteRound {
    /// Starts a round. If the verdict is `Unreachable` immediately, the caller can drop the steps, and nothing is written.
    pub fn start(who: &Participants<'_>, required: u8, mode: Mode, steps: &mut Vec<WriteStep>) -> WriteRound {
        let mut fallbacks: Vec<NodeId> = who.fallbacks.iter().rev().copied().collect();
        let is_mine = |group: &FurtherOwners| group.owners.contains(&who.me);
        let me_is_owner = who.owners.contains(&who.me) || who.further.iter().any(is_mine);
        if !me_is_owner && !who.is_beside_owner {
            fallbacks.push(who.me);
        }
        let mut round = WriteRound {
            quorum: who.quorum(required),
            me: who.me,
            me_is_owner,
            mode,
            fallbacks,
            remote: who.remote.to_vec(),
            relayed: Vec::new(),
        };

        let further = who.further.iter().flat_map(FurtherOwners::iter);
        for (&owner, &reachable) in who.owners.iter().zip(who.reachable).chain(further) {
            if !round.quorum.is_idle(owner) {
                // It belongs to an earlier group too.
            } else if owner == who.me {
                round.quorum.ask(owner, owner);
            } else if reachable {
                round.quorum.ask(owner, owner);
                if !round.is_remote(owner) {
                    steps.push(WriteStep::Send { to: owner });
                }
            } else {
                round.quorum.exclude(owner);
                round.replace(owner, steps);
            }
        }
        debug_assert!(round.quorum.idle().next().is_none(), "a write leaves out no owner");
        if let Some(regions) = who.remote.iter().map(|(_, region)| *region).max() {
            (0..=regions).for_each(|region| round.relay(region, |_| true, steps));
        }
        round
    }

    /// Sends the write to one of the owners in a region that wait for it, and are wanted. It passes the write on to the others.
    fn relay(&mut self, region: u8, is_wanted: impl Fn(NodeId) -> bool, steps: &mut Vec<WriteStep>) {
        let waits = |owner: NodeId| self.quorum.waiting().any(|waiting| waiting == owner);
        let here = self
            .remote
            .iter()
            .filter(|(_, other)| *other == region)
            .map(|(owner, _)| *owner);
        let mut on: Vec<NodeId> = here.filter(|owner| waits(*owner) && is_wanted(*owner)).collect();
        if on.is_empty() {
            return;
        }
        let to = on.remove(0);
        self.relayed.retain(|(owner, _)| *owner != to && !on.contains(owner));
        self.relayed.extend(on.iter().chain([&to]).map(|owner| (*owner, to)));
        if planted(Mutant::CrossesForEachOwner) {
            let on_each = on.drain(..).map(|to| WriteStep::Relay { to, on: Vec::new() });
            steps.extend(on_each);
        }
        steps.push(WriteStep::Relay { to, on });
    }

    /// An owner that was asked keeps the write only as a hint for itself, because its epoch is unconfirmed. So it counts as a fallback.
    pub fn keeps_hint(&mut self, owner: NodeId) {
        self.quorum.becomes_fallback(owner);
    }

    /// The current state of the quorum.
    pub fn quorum(&self) -> &Quorum {
        &self.quorum
    }

    /// Whether enough nodes have answered so far.
    pub fn verdict(&self) -> Verdict {
        self.quorum.verdict()
    }

    /// Whether no answer is awaited any more, so that the round can be dropped.
    pub fn is_over(&self) -> bool {
        !self.quorum.is_waiting()
    }

    /// A replica, a fallback or the coordinator itself has acknowledged the write.
    pub fn on_answer(&mut self, from: NodeId) {
        self.quorum.answer(from);
    }

    /// A node has refused the write or cannot be reached. The next fallback gets a hint instead.
    /// If there is none, the coordinator stores a hint, unless it is an owner.
    pub fn on_failure(&mut self, from: NodeId, steps: &mut Vec<WriteStep>) {
        self.fallbacks.retain(|&spare| spare != from);
        let failed = self.quorum.fail(from);
        if let Some(&(_, region)) = self.remote.iter().find(|(owner, _)| *owner == from) {
            // It may not have passed the write on.
            let through = self.relayed.iter().filter(|(_, relay)| *relay == from);
            let through: Vec<NodeId> = through.map(|(owner, _)| *owner).collect();
            self.relay(region, |owner| through.contains(&owner), steps);
        }
        if let Some(owner) = failed {
            self.replace(owner, steps);
        }
        // The client may now have to wait for an owner whose copy was postponed.
        while let Some(to) = self.quorum.next_needed() {
            self.quorum.ask(to, to);
            steps.push(WriteStep::Send { to });
        }
    }

    /// Does not send the write to these owners now: they get it later, from the log of another one. Returns false, and changes nothing, if the
    /// client may have to wait for one of them.
    pub fn postpone(&mut self, owners: &[NodeId]) -> bool {
        let get_it_later = self.me_is_owner || owners.iter().all(|owner| self.is_remote(*owner));
        get_it_later && self.quorum.postpone(owners)
    }

    /// Keeps `fallback` in reserve instead of sending it a hint. The absent owner gets the write later, from the log of this node. Returns
    /// false, and changes nothing, if this node is not an owner or the quorum may need the fallback.
    pub fn keep_in_reserve(&mut self, fallback: NodeId) -> bool {
        debug_assert!(
            fallback != self.me && !self.fallbacks.contains(&fallback),
            "a fallback is in reserve once"
        );
        let mut without = self.quorum.clone();
        without.fail(fallback);
        // Do not count on remote owners: no fallback replaces one that fails.
        for (owner, _) in &self.remote {
            without.fail(*owner);
        }
        let have_enough_been_asked = without.verdict() != Verdict::Unreachable && without.next_needed().is_none();
        let can_wait = self.me_is_owner && have_enough_been_asked;
        if can_wait {
            self.quorum.fail(fallback);
            self.fallbacks.push(fallback);
        }
        can_wait
    }

    /// The deadline has passed. A coordinator that is a fallback stores hints for all owners that have not answered.
    pub fn on_deadline(&mut self, steps: &mut Vec<WriteStep>) {
        if !self.me_is_owner {
            let waiting = self.quorum.waiting().filter(|owner| !self.is_remote(*owner));
            steps.extend(waiting.map(|owner| WriteStep::KeepHint { owner }));
        }
    }

    fn is_remote(&self, owner: NodeId) -> bool {
        self.remote.iter().any(|(remote, _)| *remote == owner)
    }

    /// Arranges a hint for `owner`. A fallback counts towards the quorum in its place only if the write is sloppy.
    fn replace(&mut self, owner: NodeId, steps: &mut Vec<WriteStep>) {
        if self.is_remote(owner) && !planted(Mutant::CrossRegionHints) {
            return;
        }
        match self.fallbacks.pop() {
            Some(fallback) => {
                debug_assert!(!(fallback == self.me && self.me_is_owner), "an owner keeps no hint");
                if self.mode == Mode::Sloppy {
                    self.quorum.ask(owner, fallback);
                }
                steps.push(if fallback == self.me {
                    WriteStep::KeepHint { owner }
                } else {
                    WriteStep::SendHint { to: fallback, owner }
                });
            }
            None if self.me_is_owner => {}
            None => steps.push(WriteStep::KeepHint { owner }),
        }
    }
}
