//! Stores a record of the catalog on all nodes that can be reached.

use std::collections::BTreeSet;

use annulus_coordinator::{Answer, Failure, Outcome};
use annulus_protocol::{BucketRecord, ConsumerRecord};
use annulus_ring::NodeId;

use crate::catalog::Record;
use crate::cluster::Cluster;
use crate::control::access::{AccessChange, access_reply};
use crate::control::bucket::{bucket_view, on_held};
use crate::control::consumer::consumer_view;
use crate::control::declaring::{Declaring, on_replicated};
use crate::control::holding::on_held_for_renewal;
use crate::control::links::changing::{Changing, on_link_stored};
use crate::control::merging::publish;
use crate::control::{Behaviour, Control, ControlPlane};
use crate::data::store::durable::Completion;
use crate::requester::{Requester, TaskId};
use crate::task::Task;

/// A record that a client wants all nodes to store.
#[derive(Debug)]
pub(crate) enum Declaration {
    Bucket(BucketRecord),
    Consumer(ConsumerRecord),
    Access(AccessChange),
    Link(Box<Changing>),
}

#[derive(Debug)]
pub(super) struct DeclareWork {
    declaration: Declaration,
    /// How many nodes must store the record before the request succeeds.
    required: usize,
    /// The request of which this is a step.
    declaring: Option<Declaring>,
    waiting: BTreeSet<NodeId>,
    stored: BTreeSet<NodeId>,
}

impl DeclareWork {
    pub(crate) fn new(declaration: Declaration, required: usize, declaring: Option<Declaring>) -> DeclareWork {
        DeclareWork {
            declaration,
            required,
            declaring,
            waiting: BTreeSet::new(),
            stored: BTreeSet::new(),
        }
    }
}

impl Behaviour for Task<DeclareWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.waiting.contains(&peer)
    }

    fn on_peer_lost(mut self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>, peer: NodeId) {
        self.work.waiting.remove(&peer);
        advance_declare(control, self);
    }

    fn on_timer(self: Box<Self>, _: &mut ControlPlane, control: &mut Control<'_>) {
        end_declare(control, *self);
    }
}

/// The version for a change of `known`. `asked_at` is the time, as a version, at which this node began to ask the others for that record.
/// With the present time, the change could undo what they have stored since they answered.
pub(super) fn version_of_change(known: Option<&impl Record>, asked_at: u64) -> u64 {
    asked_at.max(known.map_or(0, |known| known.version().0) + 1)
}

/// Succeeds if a majority has stored the record.
pub(super) fn declare(control: &mut Control<'_>, requester: Requester, declaration: Declaration) {
    declare_for(control, requester, declaration, None);
}

/// The same, as a step of a bucket's declaration.
pub(super) fn declare_for(
    control: &mut Control<'_>,
    requester: Requester,
    declaration: Declaration,
    mut declaring: Option<Declaring>,
) {
    if let Some(declaring) = &mut declaring {
        declaring.asked_at = Some(control.store.version_after(control.cluster, 0));
    }
    let work = DeclareWork::new(declaration, control.cluster.majority_to_declare(), declaring);
    let id = control.begin_task(requester, "declare");
    let task = Task::new(
        control.cluster,
        id,
        requester,
        control.cluster.now() + control.cluster.settings().timeout,
        work,
    );
    replicate(control, task);
}

pub(super) fn replicate(control: &mut Control<'_>, mut task: Box<Task<DeclareWork>>) {
    let (id, work) = (task.id, &mut task.work);
    work.waiting = match &work.declaration {
        Declaration::Bucket(record) => publish(control, id, record),
        Declaration::Consumer(record) => publish(control, id, record),
        Declaration::Access(change) => publish(control, id, &change.record),
        Declaration::Link(changing) => publish(control, id, &changing.record),
    };
    work.waiting.insert(control.cluster.me());
    control
        .store
        .await_own_sync(control.cluster, control.outbox, id, Completion::Declare);
    control.tasks.keep(task);
}

/// A node has stored the record, or has promised to hold back writes. It may be this node.
pub(crate) fn on_declared(control: &mut Control<'_>, id: TaskId, from: NodeId) {
    if let Some(mut task) = control.tasks.take::<DeclareWork>(id) {
        task.work.stored.extend(task.work.waiting.take(&from));
        advance_declare(control, task);
    } else if let Some(check) = control.tasks.take(id) {
        on_held(control, check, from);
    } else if let Some(renewal) = control.tasks.take(id) {
        on_held_for_renewal(control, renewal, from);
    }
}

/// Waits for all reachable nodes, not just a majority. So the client's next request finds the declaration at any node.
fn advance_declare(control: &mut Control<'_>, task: Box<Task<DeclareWork>>) {
    if task.work.waiting.is_empty() {
        end_declare(control, *task);
    } else {
        control.tasks.keep(task);
    }
}

fn end_declare(control: &mut Control<'_>, task: Task<DeclareWork>) {
    let checked = check_enough_stored(control.cluster, &task.work);
    let (requester, work) = (task.requester, task.work);
    let reply = match work.declaration {
        Declaration::Link(changing) => {
            return on_link_stored(control, requester, *changing, checked.map(|()| &work.stored));
        }
        Declaration::Bucket(record) => {
            let reply = checked.map(|()| bucket_answer(control, &record));
            if let Some(declaring) = work.declaring {
                return on_replicated(control, declaring, &record, reply);
            }
            reply
        }
        Declaration::Consumer(record) => checked
            .map(|()| consumer_view(control.cluster, control.store, &record).map_or(Answer::Dropped, Answer::Consumer)),
        Declaration::Access(change) => {
            checked.and_then(|()| access_reply(control.cluster, control.catalog, &change, &work.stored))
        }
    };
    control.reply(requester, reply);
}

fn check_enough_stored(cluster: &Cluster, work: &DeclareWork) -> Result<(), Failure> {
    let stored = &work.stored;
    let members = cluster.count_members(|member| stored.contains(&member));
    let (count, required) = match &work.declaration {
        // It must survive whatever the bucket's writes survive, so dark regions count.
        Declaration::Bucket(record)
            if record
                .config
                .as_ref()
                .is_some_and(|config| config.placement.is_strong()) =>
        {
            (members, work.required.max(cluster.majority()))
        }
        Declaration::Bucket(_) | Declaration::Consumer(_) => (stored.len(), work.required),
        Declaration::Access(_) | Declaration::Link(_) => (members, work.required),
    };
    if count < required {
        return Err(cluster.too_few_members(required, count, Outcome::Unknown));
    }
    Ok(())
}

fn bucket_answer(control: &Control<'_>, record: &BucketRecord) -> Answer {
    let view = |config| bucket_view(control.cluster, control.catalog, record.bucket.clone(), config, true);
    record.config.clone().map(view).map_or(Answer::Dropped, Answer::Bucket)
}
