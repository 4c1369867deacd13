//! Who this node is. Of two processes under one name, **the later incarnation that belongs to the cluster is the node**, and the earlier
//! process must stop.
//!
//! A node can be replaced while it is frozen or cut off. When it runs again, the members tell it where its *duplicate*
//! is: the other process with its name. It believes only the duplicate itself: the member may be wrong, and this node
//! may have run at that address before. Until it knows, it is *in doubt*.

use annulus_ring::{MachineName, Member, NodeId};

use crate::action::Action;
use crate::hello::{Contact, Hello};
use crate::record::{ClusterId, MemberRecord};

/// What a member has said about another process with this node's name.
#[derive(Debug)]
struct Claim {
    address: String,
    /// The incarnation of the other process; 0 if the member did not say it.
    incarnation: u64,
}

#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) record: MemberRecord,
    /// The ID of `record`, which is a hash of its name.
    pub(crate) id: NodeId,
    /// The member in `record`, with its machine.
    pub(crate) member: Member,
    /// Whether a member has heard this incarnation.
    pub(crate) is_admitted: bool,
    pub(crate) replaced_by: Option<MemberRecord>,
    /// The greatest incarnation that was reported as [`Action::Outlived`].
    outlived: u64,
    claim: Option<Claim>,
}

impl Identity {
    pub(crate) fn new(record: MemberRecord, machine: Option<MachineName>) -> Self {
        Self {
            id: record.id(),
            member: Member {
                machine,
                ..record.member.clone()
            },
            record,
            is_admitted: false,
            replaced_by: None,
            outlived: 0,
            claim: None,
        }
    }

    pub(crate) fn doubt(&self) -> Option<&str> {
        self.claim.as_ref().map(|claim| claim.address.as_str())
    }

    /// Dials the address to see whether the other process runs. Only for a node with a cluster: any other has no place that could be taken.
    pub(crate) fn look_for_duplicate(&mut self, address: &str, incarnation: u64, out: &mut Vec<Action>) {
        if self.claim.is_some() || address == self.record.peer {
            return;
        }
        self.claim = Some(Claim {
            address: address.to_owned(),
            incarnation,
        });
        let contact = Contact {
            address: address.to_owned(),
            node: Some(self.member.name.clone()),
        };
        out.push(Action::Connect { contact });
    }

    /// Whether this contact is the other process that this node looks for.
    pub(crate) fn is_duplicate(&self, contact: &Contact) -> bool {
        contact.node.as_ref() == Some(&self.member.name)
    }

    /// Decides about a claim, after this node has dialled the address.
    pub(crate) fn judge_claim(
        &mut self,
        address: &str,
        answer: Option<&Hello>,
        cluster: Option<ClusterId>,
        out: &mut Vec<Action>,
    ) {
        let Some(claim) = self.claim.take_if(|claim| claim.address == address) else {
            return;
        };
        debug_assert!(cluster.is_some(), "only a member looks for its duplicate");
        let is_duplicate = |answer: &&Hello| {
            answer.record.id() == self.id && answer.record != self.record && answer.cluster == cluster
        };
        match answer.filter(is_duplicate) {
            Some(answer) if answer.record.incarnation > self.record.incarnation => {
                self.replaced_by = Some(answer.record.clone());
            }
            // The earlier process is the node as long as no member admits this one.
            Some(_) if !self.is_admitted => self.claim = Some(claim),
            Some(_) => {}
            // Nobody is there. So the later incarnation was this node's own.
            None => self.consider_seen(claim.incarnation, out),
        }
    }

    /// A peer has seen this incarnation of the node. If it is not an earlier one, the node needs a new one.
    pub(crate) fn consider_seen(&mut self, seen: u64, out: &mut Vec<Action>) {
        if seen >= self.record.incarnation && seen > self.outlived {
            self.outlived = seen;
            out.push(Action::Outlived { seen });
        }
    }
}
