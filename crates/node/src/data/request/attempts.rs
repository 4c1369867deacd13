//! Keeps track of the nodes that were asked to coordinate one request, and that may still begin it or report its result.

use annulus_coordinator::{Failure, Outcome, Reply};
use annulus_mutants::{Mutant, planted};
use annulus_ring::NodeId;

/// One message that asked a node to coordinate the request.
#[derive(Clone, Copy, Debug)]
struct Attempt {
    node: NodeId,
    number: u32,
    /// Identifies the connection that went down before an answer came. 0 while the connection is up.
    connection: u32,
}

/// The attempts that are not answered yet.
#[derive(Debug, Default)]
pub(crate) struct Attempts {
    /// In the order in which they were made. One of them may be at this node itself.
    pending: Vec<Attempt>,
    /// Attempts whose connection went down. The node may have begun the request, and may still answer.
    lost: Vec<Attempt>,
    pub(crate) last_number: u32,
    may_have_written: bool,
}

impl Attempts {
    /// Adds an attempt at `node` and returns its number.
    pub(crate) fn add(&mut self, node: NodeId) -> u32 {
        self.last_number += 1;
        debug_assert!(
            self.pending.iter().all(|earlier| earlier.number < self.last_number),
            "an answer names one attempt"
        );
        self.pending.push(Attempt {
            node,
            number: self.last_number,
            connection: 0,
        });
        self.last_number
    }

    pub(super) fn any_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    pub(crate) fn awaits(&self, peer: NodeId) -> bool {
        self.pending.iter().any(|attempt| attempt.node == peer)
    }

    pub(super) fn have_lost(&self, peer: NodeId) -> bool {
        self.lost.iter().any(|attempt| attempt.node == peer)
    }

    pub(super) fn last_pending(&self) -> Option<NodeId> {
        self.pending.last().map(|attempt| attempt.node)
    }

    /// Whether no node can still begin the request or report that it did.
    pub(super) fn are_resolved(&self) -> bool {
        self.pending.is_empty() && self.lost.is_empty()
    }

    /// Whether some node has said that it has written, or may have. No answer of another node can take that back.
    pub(super) fn may_have_written(&self) -> bool {
        self.may_have_written
    }

    /// Removes the attempt that `node` has answered. A result also resolves the other attempts on the same connection, because one
    /// process received them all and remembers the request. If the node did not begin the request, only this attempt is resolved.
    pub(super) fn resolve(&mut self, node: NodeId, number: u32, reply: &Option<Reply>) {
        self.may_have_written |= reply.as_ref().is_some_and(|reply| !wrote_nothing(reply));
        let ends_all = reply.as_ref().is_some_and(|reply| !is_refusal(reply));
        for attempts in [&mut self.pending, &mut self.lost] {
            let answered = attempts
                .iter()
                .find(|attempt| attempt.node == node && attempt.number == number);
            let Some(answered) = answered.copied() else { continue };
            attempts.retain(|attempt| {
                if ends_all {
                    (attempt.node, attempt.connection) != (node, answered.connection)
                } else {
                    attempt.number != answered.number
                }
            });
        }
    }

    /// The connection to `node` is down.
    pub(super) fn lose(&mut self, node: NodeId) {
        self.last_number += 1;
        let connection = self.last_number;
        let lost = self.pending.iter().filter(|attempt| attempt.node == node);
        let lost = lost.filter(|_| !planted(Mutant::LostAttemptForgotten));
        self.lost.extend(lost.map(|&attempt| Attempt { connection, ..attempt }));
        self.pending.retain(|attempt| attempt.node != node);
    }
}

/// Whether the reply says that the request wrote nothing and never will.
pub(super) fn wrote_nothing(reply: &Reply) -> bool {
    reply.as_ref().is_err_and(|failure| failure.outcome() == Outcome::None)
}

/// Whether the node did not begin the request because it cannot serve it. Another node may be able to.
pub(super) fn is_refusal(reply: &Reply) -> bool {
    matches!(
        reply,
        Err(Failure::NotReady { .. }
            | Failure::StorageUnavailable { .. }
            | Failure::Overloaded { .. }
            | Failure::Damaged { .. }
            | Failure::StampBehind { .. })
    )
}
