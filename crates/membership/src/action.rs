//! The requests that [`crate::Membership`] makes of its caller.

use std::collections::BTreeSet;

use annulus_ring::{NodeId, Partitions};

use crate::detector::Liveness;
use crate::gossip::Gossip;
use crate::hello::Contact;
use crate::record::{ClusterId, MemberRecord};
use crate::secret::Secret;
use crate::vote::{Founder, Vote};

/// Something that the caller of [`crate::Membership`] must do or should know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send gossip to a peer whose connection is up.
    Send {
        /// The peer.
        to: NodeId,
        /// The message.
        gossip: Gossip,
    },
    /// Keep a connection to this contact, and reconnect with back-off, as long as [`crate::Membership::call`] returns a hello for it. Repeating
    /// the request does not open a second connection.
    Connect {
        /// Whom to dial, and where.
        contact: Contact,
    },
    /// A peer's liveness changed, or the result of [`crate::Membership::is_reachable`] did.
    Changed {
        /// The peer.
        node: NodeId,
        /// Its liveness now.
        liveness: Liveness,
    },
    /// A member is new, or its record changed. Its addresses may be different.
    MemberAdded {
        /// The member's current record.
        record: MemberRecord,
    },
    /// Store this vote durably, then call [`crate::Membership::on_vote_stored`]. Until then the vote is neither announced
    /// nor counted. After a restart, pass the stored vote to [`crate::Membership::new`].
    Persist {
        /// This node's vote.
        vote: Vote,
    },
    /// The founders formed the cluster. All of them report exactly these values, so each can plan the same first ring.
    Formed {
        /// The cluster's id.
        cluster: ClusterId,
        /// The cluster's key.
        key: Secret,
        /// The founders, sorted by name.
        founders: Vec<Founder>,
        /// The agreed replication factor.
        replicas: u8,
        /// The agreed number of partitions.
        partitions: Partitions,
    },
    /// This node joined an existing cluster and gets the ring from a peer. Store this before the node stores data for
    /// others: after a crash without it, the node could join a different cluster.
    Joined {
        /// The cluster's id.
        cluster: ClusterId,
        /// The cluster's key.
        key: Secret,
    },
    /// A peer has a newer record of this node, which usually means that the data directory is an old copy. Choose an
    /// incarnation above `seen`, and report it with [`crate::Membership::set_incarnation`].
    Outlived {
        /// The greatest incarnation that a peer has seen.
        seen: u64,
    },
    /// A problem that the operator should know about. It is reported once while it lasts.
    Problem {
        /// The message for the operator.
        text: String,
    },
}

/// Maximum number of problems remembered as reported. At the limit all are forgotten, and may be reported again.
const MAX_REPORTED: usize = 256;

/// The problems that the operator was told of.
#[derive(Debug, Default)]
pub(crate) struct Problems(BTreeSet<String>);

impl Problems {
    /// Reports a problem, unless it was reported before.
    pub(crate) fn report(&mut self, text: String, out: &mut Vec<Action>) {
        if self.0.len() >= MAX_REPORTED {
            self.0.clear();
        }
        if self.0.insert(text.clone()) {
            out.push(Action::Problem { text });
        }
    }
}
