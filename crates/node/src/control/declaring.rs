//! Declares and deletes buckets. If a change is safe only for an empty bucket, a listing checks that first. If the bucket gets another placement,
//! it is then [sealed](crate::catalog::seals), and checked again.

mod record;

use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{
    Answer, BucketConfig, BucketPatch, Failure, Level, ListRequest, Mode, Options, Outcome, Reply,
};
use annulus_metadata::Update;
use annulus_protocol::BucketRecord;
use annulus_ring::{Bucket, NodeId};
use bytes::Bytes;

use self::record::{Plan, plan};
use crate::catalog::why_sealed;
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::bucket::bucket_view;
use crate::control::changes::{News, Next, Wish, patience};
use crate::control::ring_change::placing::Needs;
use crate::control::ring_change::update;

/// A declaration stops waiting so long before its time is over, so that it can still end its seal.
const UNSEAL_BEFORE: Duration = Duration::from_millis(300);
const RING_IS_CHANGING: &str = "the ring is changing, and the bucket can get this shape or its own groups only afterwards; \
                                `annulus ring changes` shows what the change waits for, and `annulus ring cancel` ends it";

/// What a client wants.
#[derive(Debug)]
pub(crate) enum Asked {
    /// Other values for some settings.
    Patch(BucketPatch),
    /// No declaration any more.
    Removal,
}

/// How the bucket gets the shape that a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reshape {
    /// It must be empty.
    IfEmpty,
    /// It moves unless it is empty.
    IfEmptyElseMove,
    /// It keeps the number of its placement, and moves if it has another shape.
    Move,
}

/// The [`BucketRecord::authored`] of a declaration that a link copies, and of the one that it replaces. A copy must never look later than its
/// original, or it would undo a later change on its way back.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Copied {
    pub(crate) authored: u64,
    pub(crate) replaced: u64,
}

/// A request to declare or delete a bucket.
#[derive(Debug)]
pub(crate) struct Declaring {
    bucket: Bucket,
    asked: Asked,
    /// If a link copies another cluster's declaration.
    pub(crate) copied: Option<Copied>,
    /// When it stops waiting.
    deadline: Instant,
    /// Whether the bucket could not be shown to be empty, so that it must move.
    must_move: bool,
    /// The index of the seal that it has made.
    seal: Option<u64>,
    /// The version and the seal that the bucket had when the last listing began.
    listed: (u64, Option<u64>),
    /// Whether that listing has found no key.
    is_empty: bool,
    proposed: Proposed,
}

/// What a declaration has proposed last.
#[derive(Debug)]
enum Proposed {
    /// Nothing, or something after which it plans again.
    Step,
    Seal,
    /// The end of its seal, after which it fails.
    Unseal(Failure),
    /// The bucket's configuration, and the ID of the change that moves it.
    Record(Option<BucketConfig>, Option<u64>),
}

impl Wish for Declaring {
    fn next(&mut self, control: &mut Control<'_>, news: News) -> Result<Next, Failure> {
        let is_late = self.deadline <= control.cluster.now();
        let next = match self.advance(control, news) {
            Ok(Next::Wait(Err(failure))) if is_late => Err(failure),
            next => next,
        };
        match next {
            Err(failure) if self.has_sealed(control) => {
                self.proposed = Proposed::Unseal(failure);
                Ok(self.unseal())
            }
            next => next,
        }
    }
}

impl Declaring {
    pub(crate) fn new(cluster: &Cluster, bucket: Bucket, asked: Asked) -> Declaring {
        Declaring {
            bucket,
            asked,
            copied: None,
            deadline: cluster.now() + (patience(cluster) - UNSEAL_BEFORE),
            must_move: false,
            seal: None,
            listed: (0, None),
            is_empty: false,
            proposed: Proposed::Step,
        }
    }

    fn has_sealed(&self, control: &Control<'_>) -> bool {
        self.seal.is_some() && control.catalog.seal_of(&self.bucket) == self.seal
    }

    fn unseal(&self) -> Next {
        Next::Propose(vec![Update::Unseal(self.bucket.clone())])
    }

    fn advance(&mut self, control: &mut Control<'_>, news: News) -> Result<Next, Failure> {
        let mut listing = None;
        match (std::mem::replace(&mut self.proposed, Proposed::Step), news) {
            (Proposed::Unseal(failure), _) => return Err(failure),
            (Proposed::Record(config, change), News::Decided(..)) => return Ok(self.answer(control, config, change)),
            (Proposed::Seal, News::Decided(index, stored)) => {
                self.seal = Some(index);
                let members = control.cluster.ring.members();
                let unaware: Vec<NodeId> = members.into_iter().filter(|member| !stored.contains(member)).collect();
                self.check_sealed_without(control, &unaware)?;
            }
            (_, News::Listed(reply)) => listing = Some(reply),
            _ => {}
        }
        let state = (
            control.catalog.declared_version(&self.bucket),
            control.catalog.seal_of(&self.bucket),
        );
        if state.1.is_some() && state.1 != self.seal {
            return Ok(Next::Wait(Err(why_sealed(control.cluster, &self.bucket))));
        }
        let plan = plan(control, self)?;
        let needs_seal = plan.changes_placement && matches!(plan.needs, Needs::Nothing | Needs::Topology(_));
        if state.1.is_some() && !needs_seal {
            return Ok(self.unseal());
        }
        self.is_empty &= self.listed == state;
        if plan.must_be_empty && !self.is_empty {
            match listing.filter(|_| self.listed == state) {
                None => {
                    self.listed = state;
                    return self.list(control, &plan);
                }
                Some(Ok(Answer::Page(page))) if page.keys.is_empty() && page.next.is_none() => self.is_empty = true,
                Some(reply) => return self.on_not_empty(control, &plan, reply),
            }
        }
        if plan.changes_placement
            && let Err(failure) = control.catalog.check_origin_may_change(&self.bucket)
        {
            return self.move_or_fail(control, &plan, failure);
        }
        if needs_seal && state.1.is_none() {
            self.proposed = Proposed::Seal;
            return Ok(Next::Propose(vec![Update::Seal(self.bucket.clone())]));
        }
        Ok(self.propose(control, plan))
    }

    fn propose(&mut self, control: &Control<'_>, plan: Plan) -> Next {
        debug_assert!(self.is_empty || !plan.must_be_empty, "keys must not be lost from view");
        let config = plan.record.config.clone();
        let (ring, change) = match plan.needs {
            // Programs repeat their declarations at each start.
            Needs::Nothing if plan.changes_nothing => return self.answer(control, config, None),
            Needs::Nothing => (None, None),
            Needs::Topology(next) => {
                let change = next
                    .change()
                    .filter(|_| plan.reshape == Reshape::Move)
                    .map(|change| change.id);
                (Some(update(control, *next)), change)
            }
            Needs::TopologyFirst(next) => return Next::Propose(vec![update(control, *next)]),
            Needs::EndOfChange => {
                self.is_empty = false;
                let detail = RING_IS_CHANGING.to_owned();
                return Next::Wait(Err(Failure::RingConflict { detail }));
            }
        };
        debug_assert!(
            !plan.changes_placement || self.has_sealed(control),
            "a placement changes only under a seal"
        );
        self.proposed = Proposed::Record(config, change);
        Next::Propose([Update::Bucket(plan.record)].into_iter().chain(ring).collect())
    }

    /// A move that keeps all owners takes effect at once, so [`bucket_view`] cannot name its `change`.
    fn answer(&self, control: &Control<'_>, config: Option<BucketConfig>, change: Option<u64>) -> Next {
        Next::Answer(config.map_or(Answer::Dropped, |config| {
            let mut view = bucket_view(control.cluster, control.catalog, self.bucket.clone(), config, true);
            view.change = view.change.or(change);
            Answer::Bucket(view)
        }))
    }

    /// The nodes that may not know the seal must be too few to acknowledge a write, or to elect a leader.
    fn check_sealed_without(&mut self, control: &Control<'_>, unaware: &[NodeId]) -> Result<(), Failure> {
        let (cluster, topology) = (&*control.cluster, &control.cluster.formed()?.topology);
        let config = control.catalog.bucket_config(cluster, &self.bucket);
        let mut partitions = topology.ring().partitions().ids(config.placement);
        let has_majority =
            |partition| topology.holders(partition).is_empty() || topology.has_majority_without(unaware, partition);
        if unaware.is_empty() || (writes_to_majority(cluster, &config) && partitions.all(has_majority)) {
            return Ok(());
        }
        Err(too_many_away(cluster, unaware.len()))
    }

    fn list(&self, control: &Control<'_>, plan: &Plan) -> Result<Next, Failure> {
        let cluster = &*control.cluster;
        let asks_all = plan.reshape != Reshape::Move && cluster.members_if_all_reachable().is_some();
        if plan.reshape != Reshape::Move
            && !may_check_emptiness(cluster, &control.catalog.bucket_config(cluster, &self.bucket))
        {
            return Err(too_many_away(
                cluster,
                cluster.ring.count_members(|member| !cluster.is_reachable(member)),
            ));
        }
        Ok(Next::List(ListRequest {
            bucket: self.bucket.clone(),
            prefix: Bytes::new(),
            start: Bytes::new(),
            limit: 1,
            options: Options {
                r: Some(if asks_all { Level::All } else { Level::Quorum }),
                mode: Some(Mode::Strict),
                ..Options::default()
            },
        }))
    }

    /// The listing has found keys, or has failed.
    fn on_not_empty(&mut self, control: &mut Control<'_>, plan: &Plan, reply: Reply) -> Result<Next, Failure> {
        let bucket = self.bucket.to_string();
        let follower = control
            .catalog
            .followers(&self.bucket)
            .next()
            .filter(|_| self.has_sealed(control));
        let failure = match (reply, follower) {
            (Ok(_), _) if let Some(lost) = plan.unconfirmed_loss.clone() => Failure::NeedsConfirmation { bucket, lost },
            (Ok(_), _) => Failure::BucketHoldsKeys {
                bucket,
                detail: why_keys_prevent(control, &plan.record, plan.reshape).into(),
            },
            (Err(_), Some((follower, _))) => {
                let reason = format!(
                    "another cluster follows bucket {bucket}, and may not have got its last deletes yet; try again; if that cluster is gone for good, delete \
                     consumer {follower}"
                );
                return Ok(Next::Wait(Err(Failure::NotReady { reason })));
            }
            // After a restart, owners soon count in strict listings again.
            (Err(failure), None)
                if control.cluster.members_if_all_reachable().is_some() && self.has_time(control, plan) =>
            {
                return Ok(Next::Wait(Err(failure)));
            }
            (Err(failure), None) => failure,
        };
        self.move_or_fail(control, plan, failure)
    }

    /// A declaration that could also move its bucket leaves half of its time for that.
    fn has_time(&self, control: &Control<'_>, plan: &Plan) -> bool {
        plan.reshape != Reshape::IfEmptyElseMove
            || control.cluster.now() + patience(control.cluster) / 2 < self.deadline
    }

    fn move_or_fail(&mut self, control: &mut Control<'_>, plan: &Plan, failure: Failure) -> Result<Next, Failure> {
        if plan.reshape != Reshape::IfEmptyElseMove {
            return Err(failure);
        }
        (self.must_move, self.is_empty) = (true, false);
        self.advance(control, News::Nothing)
    }
}

/// Whether a listing can show now that a bucket has none of the writes that were acknowledged with its settings.
pub(super) fn may_check_emptiness(cluster: &Cluster, config: &BucketConfig) -> bool {
    writes_to_majority(cluster, config) || cluster.members_if_all_reachable().is_some()
}

fn writes_to_majority(cluster: &Cluster, config: &BucketConfig) -> bool {
    config.mode == Mode::Strict
        && match config.w {
            Level::Quorum | Level::EachQuorum | Level::All => true,
            Level::LocalQuorum => false,
            level => {
                level.required(cluster.ring.copies_of(config.placement))
                    > Some(cluster.ring.copies_of(config.placement) / 2)
            }
        }
}

/// The refusal if so many members that are away may have keys of the bucket, or take some.
fn too_many_away(cluster: &Cluster, away: usize) -> Failure {
    let all = cluster.ring.member_count();
    cluster.too_few_members(all, all.saturating_sub(away), Outcome::None)
}

/// Tells the client why a bucket that has keys cannot get this record, and what to do.
fn why_keys_prevent(control: &Control<'_>, record: &BucketRecord, reshape: Reshape) -> &'static str {
    let present = control.catalog.bucket_config(control.cluster, &record.bucket).placement;
    let mut placements = control.catalog.placements(control.cluster);
    let shares_placement =
        placements.any(|(other, used)| *other != record.bucket && used.eventual() == present.eventual());
    match &record.config {
        None => "only an empty bucket can be deleted; delete its keys first",
        Some(config) if config.placement.is_strong() != present.is_strong() => {
            "`consistency` can change only while it is empty; declare another bucket, and copy the keys with `annulus bucket copy`"
        }
        Some(_) if reshape == Reshape::Move => {
            "while it has keys, `conflicts` can change only between `siblings` and `lww`"
        }
        Some(_) if present.is_strong() && !present.is_definable() => {
            "this strong bucket shares its groups with others, because too many had their own when it was declared, so `n` and `regions` can change only while it is empty; declare another \
             bucket, and copy the keys with `annulus bucket copy`"
        }
        Some(_) if present.is_strong() && shares_placement => {
            "it is strong, and shares its placement with other buckets; move all of them with one request to /v1/cluster/changes"
        }
        Some(_) => {
            "its shape can change only while it is empty; declare another bucket, and copy the keys with `annulus bucket copy`"
        }
    }
}
