//! Keeps the [promise](Promise) of a write that was stored, but has missed another one.
//!
//! - A write without a context is made again, with a context that covers what it has missed. Only the node that the client reached does that, before
//!   it answers: a coordinator might do it after another one has acknowledged the write. Removing the missed versions alone would not do,
//!   because two writes could remove each other.
//! - A write with a context is made again if it has missed a touch of a value that it replaces. So a second write can be followed by a third.
//! - A conditional write fails. It stays stored, because it may have replaced the only other copy of a value.
//! - A touch is withdrawn if it has brought a value back.

use annulus_causality::{CausalContext, ConflictPolicy, Instant, Object, Timestamp, Version};
use annulus_coordinator::{Failure, KeyRequest, NewValue, Operation, Outcome, Reply};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::Promise;
use annulus_ring::NodeId;

use crate::cluster::token::seal;
use crate::data::request::options::ResolvedOptions;
use crate::data::request::testimony::{Hearing, is_revived_in, own_version};
use crate::data::request::write::{NewWrite, PreparedWrite, WriteWork};
use crate::data::request::{Behaviour, Requests};
use crate::data::{Context, DataPath};
use crate::requester::Requester;
use crate::task::{Task, timed_out};

/// Waits for the second write of a request whose first one is stored.
#[derive(Debug)]
struct SecondWrite {
    /// The reply to the request, unless that is the reply to the second write.
    reply: Option<Reply>,
}

impl Behaviour for Task<SecondWrite> {
    fn awaits(&self, _peer: NodeId) -> bool {
        false
    }

    fn on_peer_lost(self: Box<Self>, data: &mut DataPath, _cx: &mut Context<'_>, _peer: NodeId) {
        data.requests.tasks.keep(self);
    }

    fn on_timer(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>) {
        data.requests
            .reply(cx, self.requester, Err(timed_out(1, 0, Outcome::Unknown)));
    }

    fn on_reply(self: Box<Self>, requests: &mut Requests, cx: &mut Context<'_>, _place: usize, reply: Reply) {
        let reply = match reply {
            Ok(answer) => self.work.reply.unwrap_or(Ok(answer)),
            Err(failure) if failure.outcome() == Outcome::Unknown => Err(failure),
            Err(_) => Err(timed_out(1, 0, Outcome::Unknown)),
        };
        requests.reply(cx, self.requester, reply);
    }
}

impl Hearing {
    /// Whether the write may be acknowledged as it is.
    pub(super) fn is_promise_kept(&self, write: &PreparedWrite) -> bool {
        match &self.promise {
            _ if self.missed.is_empty() => true,
            Promise::IsSeen => self
                .missed
                .iter()
                .all(|object| object.touches_of(&write.covers).is_empty()),
            Promise::ReplacesEarlier => planted(Mutant::MissedVersionStays),
            Promise::OnlyWinner(_) => planted(Mutant::SecondWinner),
            Promise::Touches(checked) => !self
                .missed
                .iter()
                .any(|object| is_revived_in(object, &write.delta, checked)),
        }
    }
}

impl Requests {
    /// Ends a write that this node coordinates, and whose promise is not kept.
    pub(super) fn on_contended(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        work: &WriteWork,
        hearing: Hearing,
    ) {
        cx.outbox.counters.contended += 1;
        let WriteWork { write, options, .. } = work;
        let all = hearing
            .missed
            .into_iter()
            .fold(write.delta.object.clone(), Object::join);
        cx.store.stamps.observe_object(cx.cluster, &all);
        let latest = all.versions().iter().map(|(_, version)| version.modified).max();
        let context = match hearing.promise {
            Promise::IsSeen => {
                let mut context = all.touches_of(&write.covers);
                context.union(&write.covers);
                context
            }
            _ => all.context().clone(),
        };
        let touched = all.versions().iter().filter_map(|(_, version)| version.touched());
        let contended = Err(Failure::Contended {
            token: seal(cx.cluster, &write.address, &context, all.dots().chain(touched)),
            latest: latest.unwrap_or_default(),
        });
        let second = |value, context: CausalContext, options| NewWrite {
            address: write.address.clone(),
            value,
            deletes_all: false,
            context: Some(context),
            forwarded: None,
            found: None,
            unconfirmed: 0,
            seen: write.seen.clone(),
            promise: None,
            options,
        };
        match hearing.promise {
            Promise::IsSeen | Promise::ReplacesEarlier if !write.is_forwarded => {
                let value = own_version(&write.delta).map(|version| NewValue {
                    value: version.value.clone(),
                    content_type: version.content_type.clone(),
                    meta: version.meta.clone(),
                });
                let requester = self.await_second(cx, requester, options.deadline, None);
                self.start_write(cx, requester, second(value, context, *options));
            }
            Promise::IsSeen | Promise::ReplacesEarlier | Promise::OnlyWinner(_) => self.reply(cx, requester, contended),
            Promise::Touches(_) => {
                let options = ResolvedOptions {
                    policy: ConflictPolicy::Siblings,
                    ..*options
                };
                // Later touches may have found this one.
                let mut context = write.delta.dots.clone();
                context.extend(own_version(&write.delta).and_then(Version::touched));
                let requester = self.await_second(cx, requester, options.deadline, Some(contended));
                self.start_write(cx, requester, second(None, context, options));
            }
        }
    }

    /// Makes a forwarded write again, with the token and the timestamp of [`Failure::Contended`].
    pub(super) fn write_again(
        &mut self,
        cx: &mut Context<'_>,
        (requester, deadline): (Requester, Instant),
        mut request: KeyRequest,
        (missed, latest): (String, Timestamp),
    ) {
        _ = cx.store.stamps.observe(cx.cluster, latest);
        if let Operation::Write { token, .. } = &mut request.operation {
            *token = Some(missed);
        }
        request.options.timeout = Some(deadline.saturating_duration_since(cx.cluster.now()));
        let requester = self.await_second(cx, requester, deadline, None);
        self.start_key(cx, requester, request);
    }

    /// Returns the requester of the second write.
    fn await_second(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        deadline: Instant,
        reply: Option<Reply>,
    ) -> Requester {
        let id = self.begin_task(cx.outbox, requester, "second write");
        let mut task = Task::new(cx.cluster, id, requester, deadline, SecondWrite { reply });
        // The second write counts instead.
        task.is_limited = false;
        self.tasks.keep(task);
        Requester::Task(id, 0)
    }
}
