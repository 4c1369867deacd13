//! Checks requests about keys, and determines who coordinates them.

use annulus_coordinator::Level;
use annulus_sorting::Order as _;
use std::time::Duration;

use annulus_causality::{ConflictPolicy, Instant};
use annulus_coordinator::{BucketConfig, Condition, Counted, Failure, KeyRequest, Mode, Operation, Options};
use annulus_protocol::Promise;
use annulus_ring::{Address, Bucket, NodeId, PartitionId};

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::cluster::disk_space::{Stores, full_disks_of};
use crate::cluster::empty::{MOUNT_OR_ACCEPT, has_empty_majority};
use crate::cluster::members::NO_DEADLINE;
use crate::cluster::regions::{counted_owners, serving};
use crate::cluster::time::check_time;
use crate::cluster::token::open_token;
use crate::data::Context;
use crate::data::participants::regional::{check_each_region, owners_elsewhere, regional_coordinators};
use crate::data::participants::{RequestNodes, participants, readers, reading_order, shuffled};
use crate::data::request::Requests;
use crate::data::request::change::NewChange;
use crate::data::request::forward::NewForward;
use crate::data::request::forwarded::ForwardedWrite;
use crate::data::request::merge::NewMerge;
use crate::data::request::options::{Regional, ResolvedOptions};
use crate::data::request::read::{NewRead, Then};
use crate::data::request::write::NewWrite;
use crate::data::store::Store;
use crate::requester::Requester;

/// A request about a key, with the address and the options that were determined for it.
#[derive(Debug)]
struct ResolvedRequest {
    request: KeyRequest,
    /// Only for a write that another node has forwarded.
    forwarded: Option<Box<ForwardedWrite>>,
    address: Address,
    options: ResolvedOptions,
}

impl ResolvedRequest {
    fn of_client(request: KeyRequest, address: Address, options: ResolvedOptions) -> ResolvedRequest {
        ResolvedRequest {
            request,
            forwarded: None,
            address,
            options,
        }
    }
}

impl Requests {
    /// Coordinates a request about a key, or forwards it to a node that can.
    pub(crate) fn start_key(&mut self, cx: &mut Context<'_>, requester: Requester, request: KeyRequest) {
        if let Err(failure) = self.try_key(cx, requester, request) {
            self.reply(cx, requester, Err(failure));
        }
    }

    fn try_key(&mut self, cx: &mut Context<'_>, requester: Requester, mut request: KeyRequest) -> Result<(), Failure> {
        let cluster = cx.cluster;
        self.check_admission(cluster, cx.store)?;
        let config = cx.catalog.bucket_config(cluster, &request.bucket);
        if config.placement.is_strong() {
            return self.try_strong_key(cx, requester, &config, request);
        }
        // The request keeps its `idempotency`, because it begins again if an owner knows that the bucket is strong.
        cx.catalog.check_not_sealed(cluster, &request.bucket)?;
        if matches!(requester, Requester::Client(..)) {
            cx.catalog.check_has_keys(&request.bucket)?;
        }
        if std::mem::take(&mut request.options.is_stale) {
            request.options.r.get_or_insert(Level::One);
        }
        if request.operation.writes() {
            check_time(cluster)?;
            check_may_write(cx.catalog, &request)?;
        }
        if let Operation::Write { token, condition, .. } = &request.operation
            && (token.is_some() || matches!(condition, Some(Condition::Match(_))) || request.seen.is_some())
        {
            // The write must be later than what its client has seen, even if its coordinator lacks that (ADR 16).
            cx.store.stamps.observe_peer_clocks(cluster);
        }
        let address = cluster.address(&request.bucket, &request.key, config.placement)?;
        check_levels(cluster, &request.bucket, &config, &request.options)?;
        let mut options = resolve_options(cluster, &config, &request.options, address.partition, cluster.me())?;
        if request.operation.is_conditional()
            && !request.operation.has_etag_and_context()
            && !options.has_majority(cluster, address.partition)
        {
            ask_majority(cluster, address.partition, options, &mut request.options);
            options = resolve_options(cluster, &config, &request.options, address.partition, cluster.me())?;
            debug_assert!(options.has_majority(cluster, address.partition), "conditions meet");
        }
        check_operation(&request, options.policy)?;
        let stores = Stores::by(&request.operation);
        let is_read = request.operation == Operation::Get;
        let is_regional = cluster.ring.is_regional(address.partition.placement);
        if is_read
            && !is_regional
            && cluster.ring.owns(address.partition)
            && !cx.store.replica.is_recovering(address.partition)
        {
            // This saves finding the other owners twice.
            return self.try_coordinate(cx, requester, ResolvedRequest::of_client(request, address, options));
        }
        let who = if is_read && is_regional {
            readers(cx, &address, &options)
        } else {
            participants(cluster, cx.store, &address, &options, stores)
        };
        // An owner can read its own object without a message.
        let reads_here = is_read && who.is_owner() && !cx.store.replica.is_recovering(address.partition);
        let candidates = if reads_here {
            Vec::new()
        } else if is_read {
            let mut candidates = read_coordinators(cx, &who);
            if is_regional && options.may_read_elsewhere() && who.n() == 1 {
                // If the only owner is recovering, nobody else in its region can coordinate.
                candidates.extend(owners_elsewhere(cluster, address.partition, options.near));
            }
            candidates
        } else {
            write_coordinators(cluster, cx.store, &who, &address, options.mode, stores)?
        };
        if reads_here || candidates.first() == Some(&cluster.me()) {
            return self.try_coordinate(cx, requester, ResolvedRequest::of_client(request, address, options));
        }
        // Check the token before forwarding.
        if let Operation::Write { token: Some(token), .. } | Operation::Change { token: Some(token), .. } =
            &request.operation
        {
            open_token(cluster, &address, token)?;
        }
        let required = if is_read { options.r } else { options.w };
        let counted = answers_needed_from(cluster, &request, options, address.partition);
        let is_write = matches!(request.operation, Operation::Write { .. });
        let identity =
            is_write.then(|| Box::new(self.new_identity(cluster, cx.store, address.partition, options.expiry)));
        let forward = NewForward {
            request,
            identity,
            partition: address.partition,
            candidates,
            n: who.n(),
            required,
            counted,
            deadline: options.deadline,
        };
        self.start_forward(cx, requester, forward);
        Ok(())
    }

    /// Coordinates a request that a peer has forwarded, or that has failed over to this node. It is not forwarded again.
    pub(super) fn coordinate_forwarded(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        request: KeyRequest,
        forwarded: Option<Box<ForwardedWrite>>,
        deadline: Instant,
    ) {
        if let Err(failure) = self.try_forwarded(cx, requester, request, forwarded, deadline) {
            self.reply(cx, requester, Err(failure));
        }
    }

    fn try_forwarded(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        request: KeyRequest,
        forwarded: Option<Box<ForwardedWrite>>,
        deadline: Instant,
    ) -> Result<(), Failure> {
        let cluster = cx.cluster;
        check_may_write(cx.catalog, &request)?;
        let config = cx.catalog.bucket_config(cluster, &request.bucket);
        let address = cluster.address(&request.bucket, &request.key, config.placement)?;
        let client = requester.reached(cluster.me());
        let mut options = resolve_options(cluster, &config, &request.options, address.partition, client)?;
        let me = cluster.me();
        let is_elsewhere =
            || cluster.region_of(options.near) != cluster.region_of(me) && cluster.ring.owns(address.partition);
        if request.operation == Operation::Get && options.may_read_elsewhere() && is_elsewhere() {
            // The forwarding node has found that the nearer region cannot answer.
            let regional = Regional::of(cluster, config.placement);
            let owners = |counted| counted_owners(cluster, address.partition, me, counted);
            options = ResolvedOptions::new(&config, &request.options, regional, me, owners, options.deadline)?;
        }
        if deadline != NO_DEADLINE {
            options.deadline = deadline;
        }
        // The forwarding node has checked all this. If its result differs, it knows another declaration of the bucket.
        let identified = forwarded.as_deref().map(|forwarded| forwarded.identity.placement);
        let mut assumed = identified
            .into_iter()
            .chain(request.seen.as_ref().map(|seen| seen.placement));
        if assumed.any(|placement| placement.declared() != config.placement.declared())
            || config.placement.is_strong()
            || request.operation.misfit(options.policy).is_some()
        {
            let bucket = request.bucket.as_str();
            let reason = format!("a new declaration of bucket {bucket} has not reached all nodes yet; try again");
            return Err(Failure::NotReady { reason });
        }
        let divisions = forwarded.as_deref().map(|forwarded| forwarded.identity.divisions);
        if divisions.is_some_and(|divisions| !cx.store.has_partitions_for(divisions)) {
            let reason = "this node does not know the present ring yet; try again".to_owned();
            return Err(Failure::NotReady { reason });
        }
        let resolved = ResolvedRequest {
            request,
            forwarded,
            address,
            options,
        };
        self.try_coordinate(cx, requester, resolved)
    }

    fn try_coordinate(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        resolved: ResolvedRequest,
    ) -> Result<(), Failure> {
        let cluster = cx.cluster;
        let ResolvedRequest {
            request,
            forwarded,
            address,
            options,
        } = resolved;
        debug_assert!(!address.partition.placement.is_strong(), "strong keys have a leader");
        debug_assert!(forwarded.is_none() || request.operation.writes(), "a read has no dot");
        let serves = match request.operation {
            Operation::Get => !cx.store.replica.is_recovering(address.partition),
            _ => cx.store.may_coordinate(cluster, address.partition, options.mode),
        };
        // A new owner that still copies the partition is not asked for it yet. Until then, it can stand in for others like any node.
        if cluster.ring.owns(address.partition) && !serves {
            let partition = address.partition;
            let reason = if has_empty_majority(cluster, partition) {
                format!(
                    "most owners of partition {partition} have started on empty or outdated directories; {MOUNT_OR_ACCEPT}"
                )
            } else if cx.store.replica.is_recovering(partition) {
                format!("partition {partition} is recovering on this node; its other owners serve it meanwhile")
            } else {
                format!(
                    "this node has restarted, and must catch up with another owner of partition {partition} before it coordinates \
                     writes"
                )
            };
            return Err(Failure::NotReady { reason });
        }
        let forgotten = request.seen.as_ref().and_then(|seen| seen.forgotten);
        let options = options.after_forgetting(forgotten, cluster, address.partition);
        let seen = request.seen.map(|seen| seen.dots);
        match request.operation {
            Operation::Get => {
                check_each_region(cluster, cx.store, address.partition, &options, Stores::Nothing, false)?;
                let read = NewRead {
                    address,
                    options,
                    seen,
                    then: Then::Reply,
                };
                self.start_read(cx, requester, read);
            }
            Operation::Change { change, token } => {
                let context = token.map(|token| open_token(cluster, &address, &token)).transpose()?;
                let change = NewChange {
                    address,
                    change,
                    context,
                    found: None,
                    seen,
                    options,
                };
                self.start_change(cx, requester, change);
            }
            Operation::Merge { export, caution, .. } => {
                let merge = NewMerge {
                    address,
                    export: *export,
                    caution: *caution,
                    found: None,
                    options,
                };
                self.start_merge(cx, requester, merge);
            }
            Operation::Write {
                value,
                token,
                condition,
            } => {
                let context = token.map(|token| open_token(cluster, &address, &token)).transpose()?;
                let is_blind = context.is_none() && condition.is_none() && !options.policy.is_typed();
                let write = NewWrite {
                    promise: (is_blind && options.has_majority_in_scope(cluster, address.partition))
                        .then_some(Promise::ReplacesEarlier),
                    address,
                    value,
                    // The read that comes before each delete without a token sets this.
                    deletes_all: false,
                    context,
                    forwarded,
                    found: None,
                    unconfirmed: 0,
                    seen,
                    options,
                };
                match options_of_first_read(cluster, cx.store, &write, condition.as_ref()) {
                    None => self.start_write(cx, requester, write),
                    Some(options) => {
                        cx.store.check_disk_space(cluster, write.stores())?;
                        self.start_read(cx, requester, NewRead::before(write, condition, options));
                    }
                }
            }
        }
        Ok(())
    }
}

/// Raises the options of a conditional write, so that it meets every other one.
fn ask_majority(cluster: &Cluster, partition: PartitionId, resolved: ResolvedOptions, options: &mut Options) {
    let mode = Mode::Strict;
    options.mode = Some(mode);
    if !(ResolvedOptions { mode, ..resolved }).has_majority(cluster, partition) {
        options.w = Some(Level::Quorum);
        if !matches!(options.r, Some(Level::All | Level::EachQuorum)) {
            options.r = Some(Level::Quorum);
        }
    }
}

/// Only links write to the bucket of a standby.
fn check_may_write(catalog: &Catalog, request: &KeyRequest) -> Result<(), Failure> {
    match request.operation {
        Operation::Get | Operation::Merge { .. } => Ok(()),
        Operation::Write { .. } | Operation::Change { .. } => catalog.links().check_no_standby(&request.bucket),
    }
}

/// The nodes that can coordinate a read that this node does not serve itself, the best one first.
fn read_coordinators(cx: &mut Context<'_>, who: &RequestNodes) -> Vec<NodeId> {
    let mut owners = shuffled(cx.rng, who.live_owners().collect());
    owners.order_by_key(|owner| reading_order(cx.cluster, cx.store, *owner));
    owners
}

/// The nodes that can coordinate a write, the best one first.
fn write_coordinators(
    cluster: &Cluster,
    store: &Store,
    who: &RequestNodes,
    address: &Address,
    mode: Mode,
    stores: Stores,
) -> Result<Vec<NodeId>, Failure> {
    if stores == Stores::Values
        && who.live_owners().next().is_none()
        && let Some(failure) = full_disks_of(cluster, &who.owners)
    {
        // Fallbacks would take the write, but reads ask the owners, which answer without it.
        return Err(failure);
    }
    if cluster.ring.is_regional(address.partition.placement) {
        return Ok(regional_coordinators(cluster, store, address.partition, who, mode));
    }
    let preference = cluster.formed()?.topology.preference_list(address.partition);
    Ok(who.coordinators(mode, preference.nodes()))
}

/// Whose answers the coordinator may wait for. A write with `local_quorum` may [first read](options_of_first_read) from other regions.
fn answers_needed_from(
    cluster: &Cluster,
    request: &KeyRequest,
    options: ResolvedOptions,
    partition: PartitionId,
) -> Counted {
    let forgotten = request.seen.as_ref().and_then(|seen| seen.forgotten);
    let reads = options.after_forgetting(forgotten, cluster, partition).reads;
    let may_read_first = match &request.operation {
        Operation::Get => return reads,
        Operation::Write { condition, .. } => condition.is_some() || request.seen.is_some(),
        Operation::Change { .. } | Operation::Merge { .. } => true,
    };
    match options.w_level.counted() {
        Counted::Region if may_read_first => reads,
        writes => writes,
    }
}

/// Some writes must know what other owners have. Returns the options of the read that comes first, or `None` if none does.
fn options_of_first_read(
    cluster: &Cluster,
    store: &Store,
    write: &NewWrite,
    condition: Option<&Condition>,
) -> Option<ResolvedOptions> {
    let options = write.options;
    if condition.is_some() {
        return Some(options);
    }
    // An `lww` bucket ignores tokens. A delete of a counter must know the totals that its token covers.
    if write.context.is_some() && options.policy != ConflictPolicy::LastWriteWins && !write.deletes_counter() {
        return None;
    }
    // A delete without a token removes what its coordinator knows. If the coordinator lacked the latest value, the delete would have
    // no effect, and its client would not notice. So the coordinator first asks as many owners as must confirm the delete. Their
    // answers include any write that as many owners have confirmed, if that is a majority. A sloppy delete takes place without them if
    // they do not answer in time, and says so.
    let now = cluster.now();
    let left = options.deadline.saturating_duration_since(now);
    if write.value.is_none() {
        let deadline = match options.mode {
            Mode::Sloppy => now + left / 2,
            Mode::Strict => options.deadline,
        };
        let options = options.reading_as_written(options.w.max(options.least));
        return Some(ResolvedOptions { deadline, ..options });
    }
    // A write in a session replaces all that the session has seen. If the coordinator may lack some of that, it first tries to learn
    // what those writes had replaced. Otherwise that could appear again.
    let clock = store.replica.clock(write.address.partition);
    let lacks_seen =
        cluster.ring.holds(write.address.partition) && write.seen.as_ref().is_some_and(|seen| !seen.is_subset(clock));
    let deadline = now + left / 4;
    let lacks_forgotten = !has_what_was_forgotten(cluster, store, write.address.partition, &options);
    (lacks_seen || lacks_forgotten).then_some(ResolvedOptions {
        r: options.least.max(1),
        deadline,
        ..options
    })
}

/// Whether this node alone is sure to have what the request's session has forgotten.
pub(super) fn has_what_was_forgotten(
    cluster: &Cluster,
    store: &Store,
    partition: PartitionId,
    options: &ResolvedOptions,
) -> bool {
    let confirmation = &store.confirmation;
    match options.least {
        0 => true,
        1 => cluster.ring.owns(partition) && confirmation.has_caught_up_with(cluster, partition, 1, Counted::All),
        _ => false,
    }
}

/// `client` is the node that the client reached.
pub(super) fn resolve_options(
    cluster: &Cluster,
    config: &BucketConfig,
    options: &Options,
    partition: PartitionId,
    client: NodeId,
) -> Result<ResolvedOptions, Failure> {
    let timeout: Duration = options.timeout.unwrap_or(cluster.settings().timeout);
    let deadline = cluster.now() + timeout;
    let placement = config.placement;
    let regional = Regional::of(cluster, placement);
    if !regional.ring {
        let owners = u8::try_from(cluster.ring.owner_count(partition)).unwrap_or(u8::MAX);
        return ResolvedOptions::new(config, options, regional, client, |_| owners, deadline);
    }
    let mode = options.mode.unwrap_or(config.mode);
    let near = serving(cluster, partition, client, mode).ok_or_else(|| cluster.ring.no_owners(placement))?;
    let owners = |counted| counted_owners(cluster, partition, near, counted);
    ResolvedOptions::new(config, options, regional, near, owners, deadline)
}

/// Refuses a level that counts regions, unless the bucket has some or is about to. After it has moved, programs may still ask for such a level.
pub(super) fn check_levels(
    cluster: &Cluster,
    bucket: &Bucket,
    config: &BucketConfig,
    options: &Options,
) -> Result<(), Failure> {
    let is_moving = || {
        cluster
            .topology()
            .is_some_and(|topology| topology.move_of(bucket, config.placement).is_some())
    };
    for (parameter, level) in [("r", options.r), ("w", options.w)] {
        if let Some(level) =
            level.filter(|level| level.counted() != Counted::All && !config.placement.is_definable() && !is_moving())
        {
            let detail = format!(
                "{level} needs a bucket with `regions`; use `quorum`, or declare in which regions its copies live"
            );
            return Err(Failure::Invalid { parameter, detail });
        }
    }
    Ok(())
}

/// Refuses an operation that does not fit the type of the bucket's keys.
fn check_operation(request: &KeyRequest, policy: ConflictPolicy) -> Result<(), Failure> {
    match request.operation.misfit(policy) {
        Some(detail) => Err(Failure::WrongOperation {
            bucket: request.bucket.as_str().to_owned(),
            detail: detail.to_owned(),
        }),
        None => Ok(()),
    }
}
