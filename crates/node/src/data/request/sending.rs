//! Sends a write to the owners and fallbacks that its round names.

use std::collections::VecDeque;
use std::sync::Arc;

use annulus_causality::{Abridged, Instant, Object};
use annulus_coordinator::{Durability, WriteStep};
use annulus_protocol::{Delta, Message, PeerRelay, PeerWrite};
use annulus_ring::NodeId;

use crate::cluster::Cluster;
use crate::data::Context;
use crate::data::request::Requests;
use crate::data::request::testimony::Hearing;
use crate::data::request::write::{PreparedWrite, WriteWork};
use crate::data::store::durable::Completion;
use crate::data::store::objects::hint_refused;
use crate::outbox::Outbox;
use crate::requester::TaskId;
use crate::task::Task;

/// A set or a map with more entries or bytes is large. See [`AbridgedChange::is_large`].
const MAX_SMALL_ENTRIES: usize = 100;
const MAX_SMALL_BYTES: usize = 4096;

/// A change of one entry of a set or a map that carries the whole key, for owners that have the other entries already.
#[derive(Debug)]
pub(crate) struct AbridgedChange {
    /// Has only the changed entry.
    delta: Arc<Delta>,
    whole: Arc<Abridged>,
    /// Whether fallbacks get the change only if the quorum needs them. A fallback must be sent the whole key, and write it to its disk.
    is_large: bool,
}

impl AbridgedChange {
    /// `whole` is the key after the change.
    pub(super) fn of(delta: &Delta, whole: &Object) -> AbridgedChange {
        AbridgedChange {
            delta: Arc::new(delta.clone()),
            whole: Arc::new(Abridged::of(whole)),
            is_large: whole.versions().len() > MAX_SMALL_ENTRIES || whole.value_bytes() > MAX_SMALL_BYTES,
        }
    }
}

impl Requests {
    /// An owner could not complete an [`AbridgedChange`].
    pub(crate) fn on_whole_key_needed(&mut self, cx: &mut Context<'_>, id: TaskId, owner: NodeId) {
        let Some(task) = self.tasks.get_mut::<WriteWork>(id) else {
            return;
        };
        if !task.work.round.quorum().holds(owner) {
            return;
        }
        if !postpones(cx.cluster, cx.outbox, &mut task.work, owner, &[]) {
            let write = whole_write(cx.cluster, task, task.deadline, owner);
            cx.outbox.send(owner, Message::Write(write));
        } else if let Some(task) = self.tasks.take(id) {
            self.advance_write(cx, task);
        }
    }
}

pub(super) fn run_write_steps(cx: &mut Context<'_>, task: &mut Task<WriteWork>, steps: Vec<WriteStep>) {
    let cluster = cx.cluster;
    let is_large = task.work.write.abridged.as_ref().is_some_and(|change| change.is_large);
    let mut steps = VecDeque::from(steps);
    while let Some(step) = steps.pop_front() {
        match step {
            WriteStep::Send { to } if postpones(cluster, cx.outbox, &mut task.work, to, &[]) => {}
            WriteStep::Send { to } if task.work.round.quorum().is_fallback_for(to, to) => {
                send_hint(cluster, cx.outbox, task, to, to);
            }
            WriteStep::Send { to } => {
                let write = write_for_owners(cluster, task, task.deadline, to);
                cx.outbox.send(to, Message::Write(write));
            }
            WriteStep::Relay { to, ref on } if postpones(cluster, cx.outbox, &mut task.work, to, on) => {}
            WriteStep::Relay { to, on } => {
                // The other region needs its copy even if the client has stopped waiting by then.
                let deadline = task.deadline.max(cluster.now() + cluster.settings().timeout);
                let write = write_for_owners(cluster, task, deadline, to);
                cx.outbox.send(to, Message::Relay(PeerRelay { on, write }));
            }
            WriteStep::SendHint { to, .. } if is_large && task.work.round.keep_in_reserve(to) => {}
            WriteStep::SendHint { to, owner } => send_hint(cluster, cx.outbox, task, to, owner),
            WriteStep::KeepHint { owner } => steps.extend(keep_hint(cx, task.id, &mut task.work, owner)),
        }
    }
}

/// If the connection to an owner is full, postpones the copies for it and for those to which it would pass the write on.
fn postpones(cluster: &Cluster, outbox: &mut Outbox, work: &mut WriteWork, to: NodeId, on: &[NodeId]) -> bool {
    let postpones = cluster.full_connections.is_full(cluster.now(), to) && work.round.postpone(&[on, &[to]].concat());
    outbox.counters.copies_postponed += if postpones { 1 + on.len() as u64 } else { 0 };
    postpones
}

fn send_hint(cluster: &Cluster, outbox: &mut Outbox, task: &Task<WriteWork>, to: NodeId, owner: NodeId) {
    let mut write = whole_write(cluster, task, task.deadline, to);
    write.hint_for = Some(owner);
    outbox.send(to, Message::Write(write));
}

/// What an owner gets, and may pass on to others.
fn write_for_owners(cluster: &Cluster, task: &Task<WriteWork>, deadline: Instant, to: NodeId) -> PeerWrite {
    let mut write = whole_write(cluster, task, deadline, to);
    if let Some(change) = &task.work.write.abridged {
        write.delta = Arc::clone(&change.delta);
        write.abridged = Some(Arc::clone(&change.whole));
    }
    write
}

fn whole_write(cluster: &Cluster, task: &Task<WriteWork>, deadline: Instant, to: NodeId) -> PeerWrite {
    debug_assert_ne!(to, cluster.me(), "a coordinator stores its own copy directly");
    PeerWrite {
        request: task.id,
        deadline: cluster.deadline_for_peer(to, deadline),
        epoch: task.work.epoch,
        durability: task.work.options.durability,
        hint_for: None,
        delta: Arc::clone(&task.work.write.delta),
        abridged: None,
        inquiry: task.work.hearing.as_ref().map(Hearing::inquiry),
    }
}

/// Keeps a hint here, which counts towards the quorum if this node is the fallback for `owner`. Returns the steps to take if the
/// hint is refused.
fn keep_hint(cx: &mut Context<'_>, id: TaskId, work: &mut WriteWork, owner: NodeId) -> Vec<WriteStep> {
    let cluster = cx.cluster;
    let mut instead = Vec::new();
    let counts = work.round.quorum().is_fallback_for(cluster.me(), owner);
    let PreparedWrite { address, delta, .. } = &work.write;
    let kept = cx.store_hint(owner, address, &delta.dots, delta.object.clone());
    let durable = &mut cx.store.durable;
    match kept {
        Ok(()) if counts => match work.options.durability {
            Durability::Disk => durable.await_own_sync(cluster, cx.outbox, id, Completion::Write),
            Durability::Memory => work.round.on_answer(cluster.me()),
        },
        Ok(()) => {}
        Err(error) => {
            hint_refused(cluster, cx.outbox, owner, &error);
            if counts {
                work.round.on_failure(cluster.me(), &mut instead);
            }
        }
    }
    instead
}
