//! Takes the requests that peers forward to this node, and recognises those that it has taken before.

use std::cmp::Ordering;

use annulus_coordinator::{Failure, Operation, Reply};
use annulus_protocol::{Message, PeerForward, RequestId, WriteIdentity};
use annulus_ring::NodeId;
use annulus_storage::MAX_COUNTER;

use crate::data::Context;
use crate::data::request::Requests;
use crate::data::request::forward::forwarded_write;
use crate::data::request::recent::Recent;
use crate::outbox::Outbox;
use crate::requester::Requester;

impl Requests {
    /// A peer asks this node to coordinate. `room` is an error if the disk is too busy for that.
    pub(crate) fn on_forward(
        &mut self,
        cx: &mut Context<'_>,
        from: NodeId,
        forward: PeerForward,
        room: Result<(), Failure>,
    ) {
        let cluster = cx.cluster;
        let PeerForward {
            id,
            attempt,
            start_by,
            deadline,
            identity,
            request,
            declared,
            is_explained,
        } = forward;
        let is_write = matches!(request.operation, Operation::Write { .. });
        if from != id.origin
            || is_write != identity.is_some()
            || identity.as_deref().is_some_and(|identity| !is_valid(identity, from))
        {
            let name = cluster.name_of(from);
            let text = format!(
                "Ignored a request that {name} forwarded, because its ID or its dot is invalid. Nothing was written. \
                 {name} is faulty."
            );
            return cx.outbox.warn_once("identity", text);
        }
        if identity
            .as_deref()
            .is_some_and(|identity| cx.store.frozen.has_dot_of(identity))
        {
            return;
        }
        match self.recent.get(id) {
            Some(Recent::Running) => return,
            Some(Recent::Done(reply)) => return answer_attempt(cx.outbox, id, attempt, Some(reply)),
            None if self.recent.has_refused(id, attempt) => return answer_attempt(cx.outbox, id, attempt, None),
            None => {}
        }
        if cluster.now() >= start_by {
            // The sender has asked another owner by now, or only wants to know the result.
            cx.outbox.counters.expired += 1;
            return answer_attempt(cx.outbox, id, attempt, None);
        }
        if self.is_leaving {
            // The sender asks another owner at once.
            return answer_attempt(cx.outbox, id, attempt, None);
        }
        let senders_version = declared.cmp(&cx.catalog.declared_version(&request.bucket));
        if senders_version == Ordering::Less {
            cx.catalog.send_metadata(cx.outbox, from);
            let bucket = request.bucket.as_str();
            let reason = format!("bucket {bucket} has a new declaration; try again");
            return answer_attempt(cx.outbox, id, attempt, Some(Err(Failure::NotReady { reason })));
        }
        if matches!(request.operation, Operation::Change { .. }) {
            self.recent.begin(id);
        }
        let requester = Requester::Peer(id, attempt, cluster.now());
        if is_explained {
            cx.outbox.recorder.trace(requester);
        }
        let has_declaration = || match senders_version {
            // This node might acknowledge a write with a lower `w`.
            Ordering::Greater => Err(Failure::NotReady {
                reason: format!(
                    "it lacks the latest declaration of bucket {}; try again",
                    request.bucket
                ),
            }),
            _ => Ok(()),
        };
        let admitted = room.and_then(|()| self.check_admission(cluster, cx.store));
        if let Err(failure) = admitted.and_then(|()| has_declaration()) {
            // The sender may tell its client that nothing was written, so a duplicate of this message must not begin the write. A later attempt
            // may. An operation stays refused, because its sender asks another node.
            if is_write {
                self.recent.refuse(id, attempt);
            }
            return self.reply(cx, requester, Err(failure));
        }
        if is_write {
            self.recent.begin(id);
        }
        let forwarded = forwarded_write(identity, attempt);
        self.coordinate_forwarded(cx, requester, request, forwarded, deadline);
    }
}

/// Answers an attempt of a forwarded request without beginning it. `None` says that it came too late.
fn answer_attempt(outbox: &mut Outbox, id: RequestId, attempt: u32, reply: Option<Reply>) {
    let message = Message::Forwarded {
        number: id.number,
        attempt,
        reply,
        timeline: None,
    };
    outbox.send(id.origin, message);
}

fn is_valid(identity: &WriteIdentity, sender: NodeId) -> bool {
    let is_sender = |node: u64| node == sender.0;
    is_sender(identity.dot.actor.node)
        && identity.unused.nodes().all(is_sender)
        && !identity.unused.contains(identity.dot)
        && (1..=MAX_COUNTER).contains(&identity.dot.counter)
}
