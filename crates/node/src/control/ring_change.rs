//! Changes the ring. A client's request begins a change, or cancels it. The leader proposes each further stage, as soon as all members have stored
//! the present one and finished their work in it.

mod awaited;
mod founding;
mod losses;
mod machines;
mod moving;
mod pin;
pub(super) mod placing;
pub(crate) mod plan;
mod rename;
pub(crate) mod view;

use std::sync::Arc;

use annulus_api as api;
use annulus_coordinator::{Answer, Failure};
use annulus_metadata::Update;
use annulus_mutants::{Mutant, planted};
use annulus_ring::Topology;

use self::awaited::awaited;
use self::founding::without_abandoned_groups;
use self::plan::plan_change;
use self::view::change_view;
use crate::cluster::empty::empty_majorities;
use crate::control::Control;
use crate::control::changes::{News, Next, Wish};

/// A client's request to begin a change.
#[derive(Debug)]
pub(crate) struct Begin {
    spec: api::RingChange,
    /// What it has proposed last, and the ID of that change.
    proposed: Option<(api::RingPlan, Option<u64>)>,
    /// Empty nodes may have been most of the voters, so this is a recovery too.
    gives_up_directories: bool,
}

impl Begin {
    pub(crate) fn new(spec: api::RingChange) -> Begin {
        Begin {
            spec,
            proposed: None,
            gives_up_directories: false,
        }
    }
}

impl Wish for Begin {
    fn next(&mut self, control: &mut Control<'_>, news: News) -> Result<Next, Failure> {
        if let (News::Decided(..), Some((plan, id))) = (news, self.proposed.take()) {
            let id = id.map(|id| id.to_string());
            return Ok(Next::Answer(Answer::RingPlan(api::RingPlan { id, ..plan })));
        }
        let (next, plan) = plan_change(control, &self.spec)?;
        // Accepting a loss moves nothing, so it has no progress to ask for.
        self.proposed = Some((plan, next.change().map(|change| change.id)));
        let empty = empty_majorities(control.cluster);
        self.gives_up_directories = self.spec.accept_loss && !empty.is_empty();
        let refill = self.gives_up_directories.then(|| Update::Refill(Vec::from_iter(empty)));
        Ok(Next::Propose(
            [update(control, next)].into_iter().chain(refill).collect(),
        ))
    }

    fn is_recovery(&self) -> bool {
        self.gives_up_directories || (self.spec.recover && !self.spec.lost.is_empty())
    }

    fn without_leader(&self, detail: String) -> Failure {
        busy(&detail)
    }
}

/// A client's request to cancel a change. It is answered when the new owners have given their copies back, so that the client can begin another one.
#[derive(Debug)]
pub(crate) struct Cancel {
    pub(crate) id: String,
    pub(crate) is_decided: bool,
}

impl Wish for Cancel {
    fn next(&mut self, control: &mut Control<'_>, news: News) -> Result<Next, Failure> {
        self.is_decided |= matches!(news, News::Decided(..));
        let (cluster, id) = (&*control.cluster, &self.id);
        let topology = &cluster.formed()?.topology;
        let view =
            change_view(cluster, control.store, id).ok_or_else(|| Failure::NoSuchRingChange { id: id.clone() })?;
        if view.state == "settled" {
            return Err(busy(&format!(
                "change {id} has settled; to undo it, make the opposite change"
            )));
        }
        let change = topology.change().filter(|change| change.id.to_string() == *id);
        let Some((change, next)) = change.zip(topology.cancel()) else {
            let (waits, answer) = (
                self.is_decided && change.is_some() && topology.gives_back(),
                Answer::RingChange(view),
            );
            return Ok(if waits {
                Next::Wait(Ok(answer))
            } else {
                Next::Answer(answer)
            });
        };
        if topology.has_taken_effect() {
            return Err(busy(&format!(
                "change {id} moves no data, and has taken effect; to undo it, make the opposite change"
            )));
        }
        if next.change().is_some_and(|next| next.id != change.id) {
            let lost = cluster.names_of(&change.lost);
            return Err(busy(&format!(
                "this change cannot be cancelled: other nodes may have the only copies of writes for {lost}, which was declared lost; when \
                 the change has settled, use `annulus ring add` to get {lost} back"
            )));
        }
        Ok(Next::Propose(vec![update(control, next)]))
    }

    fn without_leader(&self, detail: String) -> Failure {
        busy(&detail)
    }
}

/// The update that makes `next` the topology.
pub(super) fn update(control: &Control<'_>, next: Topology) -> Update {
    debug_assert!(
        next.epoch() > control.cluster.epoch(),
        "the metadata would skip this ring"
    );
    Update::Ring(Arc::new(without_abandoned_groups(control, next)))
}

/// The next stage of the change in progress, or its end. `None` unless all members have finished their work in the present one.
pub(super) fn next_stage(control: &mut Control<'_>) -> Option<Topology> {
    control.cluster.topology()?.change()?;
    control.cluster.note_absent();
    let is_done = awaited(control.cluster, control.store).is_empty() || planted(Mutant::StageTooEarly);
    control.cluster.topology().filter(|_| is_done)?.advance()
}

fn busy(detail: &str) -> Failure {
    Failure::RingConflict {
        detail: detail.to_owned(),
    }
}
