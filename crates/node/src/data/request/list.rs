//! Lists the keys of a bucket, page by page.
//!
//! The coordinator asks a small set of nodes that includes `r` owners of every partition. It reads the keys about which they differ.

use annulus_coordinator::refuse_quorums;
use annulus_sorting::{Gather as _, Order as _};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::{ConflictPolicy, Object};
use annulus_coordinator::{
    Answer, Counted, Failure, KeyRequest, Level, ListRequest, Mode, Operation, Options, Outcome, Page, Reply, Served,
};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Message, PeerList, Refusal};
use annulus_ring::{Key, NodeId, PartitionId, Placement, Regions};
use annulus_storage::EngineError;
use bytes::Bytes;

use crate::cluster::Cluster;
use crate::cluster::distance::Distance;
use crate::cluster::regions::{majority, served_by};
use crate::data::participants::all_owners;
use crate::data::request::key::{check_levels, resolve_options};
use crate::data::request::options::ResolvedOptions;
use crate::data::request::{Behaviour, Requests};
use crate::data::store::Store;
use crate::data::{Context, DataPath};
use crate::requester::{Requester, TaskId};
use crate::task::{Task, timed_out};

/// One node's part of a page: its keys in order, and where its next part starts.
type Part = (Vec<Key>, Option<Bytes>);

/// Most keys in one node's part of a page.
const MAX_PART: usize = annulus_coordinator::MAX_PAGE + 1;

#[derive(Debug)]
struct ListWork {
    request: ListRequest,
    /// Whether deleted counters are listed while they have deductions. A link must ask its source about them, or it would keep these for good.
    with_hidden: bool,
    /// The `r` of the request.
    required: u8,
    /// Nodes that have refused. They are not asked again.
    refused: BTreeSet<NodeId>,
    /// Nodes that have not answered yet.
    waiting: BTreeSet<NodeId>,
    parts: BTreeMap<NodeId, Part>,
    /// The nodes that have answered, and how far each is behind other regions.
    answered: Vec<(NodeId, Option<Duration>)>,
    /// Whether a majority of the owners in each region answers. The page is then not behind, even if some of them are.
    asks_all_regions: bool,
    /// The page's possible keys in order, and whether each one exists. `None` while the key is being read.
    keys: Vec<(Key, Option<bool>)>,
    /// The merged keys are complete only before this one.
    cut: Option<Bytes>,
    /// The number of keys that are being read because the nodes differ.
    reading: usize,
}

impl Behaviour for Task<ListWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.waiting.contains(&peer)
    }

    /// Starts the listing again without the peer.
    fn on_peer_lost(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>, _peer: NodeId) {
        data.requests.restart_list(cx, *self);
    }

    fn on_timer(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>) {
        let work = &self.work;
        let asked = work.waiting.len() + work.parts.len();
        let failure = timed_out(asked, work.parts.len(), Outcome::None);
        data.requests.reply(cx, self.requester, Err(failure));
    }

    /// A key about which the nodes differ was read.
    fn on_reply(mut self: Box<Self>, requests: &mut Requests, cx: &mut Context<'_>, place: usize, reply: Reply) {
        let is_for_declaration = matches!(self.requester, Requester::Declaration(_));
        let work = &mut self.work;
        match reply {
            // A fallback may have the key as a hint. The owners will get it, so the bucket is not empty.
            Ok(Answer::Found(found))
                if found.versions.is_empty() && is_for_declaration && work.request.options.r == Some(Level::All) =>
            {
                let bucket = &work.request.bucket;
                let reason = format!("a write to bucket {bucket} has not reached all its owners yet; try again");
                requests.reply(cx, self.requester, Err(Failure::NotReady { reason }));
            }
            Ok(Answer::Found(found)) => {
                debug_assert!(work.reading > 0, "each disputed key is answered once");
                work.reading = work.reading.saturating_sub(1);
                if let Some((_, listed)) = work.keys.get_mut(place) {
                    *listed = Some(!found.versions.is_empty());
                }
                requests.advance_list(cx, self);
            }
            Ok(_) => {}
            Err(failure) => requests.reply(cx, self.requester, Err(failure)),
        }
    }

    fn only_reads(&self) -> bool {
        true
    }
}

impl Requests {
    pub(crate) fn start_list(&mut self, cx: &mut Context<'_>, requester: Requester, request: ListRequest) {
        self.list_without(cx, requester, request, BTreeSet::new());
    }

    fn list_without(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        request: ListRequest,
        refused: BTreeSet<NodeId>,
    ) {
        if let Err(failure) = self.try_list(cx, requester, request, refused) {
            self.reply(cx, requester, Err(failure));
        }
    }

    fn try_list(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        request: ListRequest,
        mut refused: BTreeSet<NodeId>,
    ) -> Result<(), Failure> {
        let cluster = cx.cluster;
        if !matches!(requester, Requester::Declaration(_)) {
            cx.catalog.check_not_sealed(cluster, &request.bucket)?;
        }
        if matches!(requester, Requester::Client(..)) {
            cx.catalog.check_has_keys(&request.bucket)?;
        }
        let config = cx.catalog.bucket_config(cluster, &request.bucket);
        if config.placement.is_strong() {
            if matches!(requester, Requester::Client(..)) {
                refuse_quorums(&request.options)?;
            }
            let (bucket, prefix) = (request.bucket.clone(), request.prefix.clone());
            self.start_survey(cx, requester, (bucket, &prefix), Some(request));
            return Ok(());
        }
        let first = cluster.formed()?.topology.ring().partitions().id(config.placement, 0);
        check_levels(cluster, &request.bucket, &config, &request.options)?;
        let options = resolve_options(cluster, &config, &request.options, first, cluster.me())?;
        if cx.store.unread_by_part(cluster, cx.catalog, &request.bucket) {
            refused.insert(cluster.me());
        }
        let coverage = coverage(cluster, cx.store, config.placement, &options, &refused)?;
        let id = self.begin_task(cx.outbox, requester, "list");
        let mut work = ListWork {
            with_hidden: matches!(requester, Requester::Link(_)) && config.conflicts == ConflictPolicy::Counter,
            required: options.r,
            waiting: coverage,
            parts: BTreeMap::new(),
            answered: Vec::new(),
            asks_all_regions: options.reads == Counted::EachRegion,
            keys: Vec::new(),
            cut: None,
            reading: 0,
            refused,
            request,
        };
        if work.waiting.remove(&cluster.me()) {
            let part = local_part(cx, &peer_list(cx, id, cluster.me(), &work, &options));
            let part = part.map_err(|detail| Failure::Damaged { detail })?;
            work.parts.insert(cluster.me(), part);
            let behind = cx.store.behind_in(cluster, config.placement);
            work.answered.push((cluster.me(), behind));
        }
        for &node in &work.waiting {
            let list = peer_list(cx, id, node, &work, &options);
            cx.outbox.send(node, Message::List(list));
        }
        cx.outbox.counters.lists += 1;
        let task = Task::new(cluster, id, requester, options.deadline, work);
        self.advance_list(cx, task);
        Ok(())
    }

    pub(crate) fn on_listed(
        &mut self,
        cx: &mut Context<'_>,
        id: TaskId,
        from: NodeId,
        result: Result<Part, Refusal>,
        behind: Option<Duration>,
    ) {
        let Some(mut task) = self.tasks.take::<ListWork>(id) else {
            return;
        };
        let work = &mut task.work;
        if !work.waiting.remove(&from) {
            // This is a second answer, and the first one counts.
            return self.tasks.keep(task);
        }
        match result {
            Ok(part) => {
                work.parts.insert(from, part);
                work.answered.push((from, behind));
                self.advance_list(cx, task);
            }
            Err(_) => {
                work.refused.insert(from);
                self.restart_list(cx, *task);
            }
        }
    }

    fn restart_list(&mut self, cx: &mut Context<'_>, task: Task<ListWork>) {
        let work = task.work;
        let mut request = work.request;
        let left = task.deadline.saturating_duration_since(cx.cluster.now());
        if left.is_zero() {
            return self.reply(cx, task.requester, Err(timed_out(1, 0, Outcome::None)));
        }
        request.options.timeout = Some(left);
        self.list_without(cx, task.requester, request, work.refused);
    }

    fn advance_list(&mut self, cx: &mut Context<'_>, mut task: Box<Task<ListWork>>) {
        let (id, deadline, work) = (task.id, task.deadline, &mut task.work);
        if !work.waiting.is_empty() || work.reading > 0 {
            return self.tasks.keep(task);
        }
        if !work.parts.is_empty() {
            let disputed = merge_parts(cx, work);
            work.reading = disputed.len();
            if !disputed.is_empty() {
                let options = Options {
                    timeout: Some(deadline.saturating_duration_since(cx.cluster.now())),
                    ..work.request.options
                };
                let bucket = work.request.bucket.clone();
                self.tasks.keep(task);
                for (place, key) in disputed {
                    let request = KeyRequest {
                        bucket: bucket.clone(),
                        key,
                        operation: Operation::Get,
                        options,
                        seen: None,
                        idempotency: None,
                    };
                    self.start_key(cx, Requester::Task(id, place), request);
                }
                return;
            }
        }
        let page = page(cx, work);
        let reply = check_emptiness(cx.cluster, work, &page).map(|()| Answer::Page(page));
        self.reply(cx, task.requester, reply);
    }
}

fn peer_list(cx: &Context<'_>, id: TaskId, to: NodeId, work: &ListWork, options: &ResolvedOptions) -> PeerList {
    let (cluster, request) = (cx.cluster, &work.request);
    PeerList {
        request: id,
        deadline: cluster.deadline_for_peer(to, options.deadline),
        epoch: cluster.epoch(),
        bucket: request.bucket.clone(),
        placement: cx.catalog.bucket_config(cluster, &request.bucket).placement,
        seal: cx.catalog.seal_of(&request.bucket),
        prefix: request.prefix.clone(),
        start: request.start.clone(),
        limit: u32::try_from(request.limit + 1).unwrap_or(u32::MAX),
        is_strict: options.mode == Mode::Strict,
        with_hidden: work.with_hidden,
    }
}

pub(crate) fn on_peer_list(cx: &mut Context<'_>, from: NodeId, page: &PeerList) {
    let mode = if page.is_strict { Mode::Strict } else { Mode::Sloppy };
    let placement = cx.catalog.bucket_config(cx.cluster, &page.bucket).placement;
    let result = if !cx.admit_peer_request(page.deadline) {
        Err(Refusal::Expired)
    } else if placement.number() != page.placement.number() || cx.catalog.seal_of(&page.bucket) != page.seal {
        cx.catalog.send_metadata(cx.outbox, from);
        Err(Refusal::Expired)
    } else if cx.cluster.ring.check_epoch(page.epoch).is_err() {
        Err(Refusal::OldEpoch)
    } else if !may_list(cx.cluster, cx.store, placement, mode)
        || cx.store.unread_by_part(cx.cluster, cx.catalog, &page.bucket)
    {
        Err(Refusal::Recovering)
    } else {
        local_part(cx, page).map_err(|_| Refusal::Damaged)
    };
    let message = Message::Listed {
        request: page.request,
        result,
        behind: cx.store.behind_in(cx.cluster, placement),
    };
    cx.outbox.send(from, message);
}

/// Whether listings may use this node's keys of a placement. They must be complete.
pub(crate) fn may_list(cluster: &Cluster, store: &Store, placement: Placement, mode: Mode) -> bool {
    if mode == Mode::Strict && !cluster.is_epoch_confirmed() {
        return false;
    }
    let confirmation = &store.confirmation;
    let is_confirmed = |partition: PartitionId| {
        let is_near_enough = || confirmation.has_caught_up_with(cluster, partition, u8::MAX, Counted::Region);
        confirmation.has_all_acknowledged(cluster, partition)
            || cluster.ring.is_regional(partition.placement) && is_near_enough()
    };
    let is_complete =
        |partition| !store.replica.is_recovering(partition) && (mode == Mode::Sloppy || is_confirmed(partition));
    // Usually nothing is recovering. While the ring changes, this node may be copying partitions that others answer for.
    (!store.replica.is_any_recovering() && confirmation.is_complete())
        || cluster
            .ring
            .partitions_where(|partition| {
                partition.placement == placement && cluster.ring.owns(partition) && !is_complete(partition)
            })
            .is_empty()
}

/// Whether this node has all keys of a partition. Others are left out of its listings: it is copying the partition, or has
/// handed it over and not deleted it yet.
fn lists(cluster: &Cluster, store: &Store, partition: PartitionId) -> bool {
    cluster.ring.holds(partition) && !store.replica.is_recovering(partition)
}

fn local_part(cx: &mut Context<'_>, asked: &PeerList) -> Result<Part, String> {
    let cluster = cx.cluster;
    let PeerList {
        bucket, prefix, start, ..
    } = asked;
    let placement = cx.catalog.bucket_config(cluster, bucket).placement;
    if placement.is_strong() {
        return Err(format!("bucket {bucket} has just become strong"));
    }
    let limit = MAX_PART.min(asked.limit as usize);
    let listed = if asked.with_hidden {
        cx.store
            .replica
            .list_with_hidden(bucket, placement, prefix, start, limit)
    } else {
        live_keys(cx, asked, placement, limit)
    };
    match listed {
        Ok(mut page) => {
            if (cx.store.has_leftovers || cluster.ring.is_changing()) && cx.store.replica.hints().is_empty() {
                let partition_of = |key: &Key| cluster.address(bucket, key, placement).map(|address| address.partition);
                page.keys
                    .retain(|key| partition_of(key).is_ok_and(|partition| lists(cluster, cx.store, partition)));
            }
            Ok((page.keys, page.resume.map(|key| key.bytes().clone())))
        }
        Err(error) => {
            if let EngineError::Damaged { key, .. } = &error {
                cx.on_damaged_index(bucket, key, &error);
            }
            Err(error.to_string())
        }
    }
}

/// The index does not say by which clock a key expires. If that matters after a jump of the clock, the key is read.
fn live_keys(
    cx: &Context<'_>,
    asked: &PeerList,
    placement: Placement,
    limit: usize,
) -> Result<annulus_storage::Page, EngineError> {
    let (cluster, replica, bucket) = (cx.cluster, &cx.store.replica, &asked.bucket);
    let live_at = |time| replica.list(bucket, placement, &asked.prefix, &asked.start, limit, time);
    let (earliest, latest) = cluster.time.wall_millis_of_any().into_inner();
    let mut page = live_at(earliest)?;
    if earliest < latest {
        let certain = live_at(latest)?.keys;
        let stored = |key: &Key| replica.read(&cluster.address(bucket, key, placement).ok()?).ok();
        let has_expired = |stored: Object| {
            let stored = cx.catalog.as_read(cluster, bucket, &stored);
            stored.has_values() && stored.unexpired(cluster.wall_millis()).next().is_none()
        };
        page.keys
            .retain(|key| certain.binary_search(key).is_ok() || !stored(key).is_some_and(has_expired));
    }
    Ok(page)
}

/// The nodes to ask. They include enough of the owners that count, for every partition.
fn coverage(
    cluster: &Cluster,
    store: &Store,
    placement: Placement,
    options: &ResolvedOptions,
    refused: &BTreeSet<NodeId>,
) -> Result<BTreeSet<NodeId>, Failure> {
    let r = if planted(Mutant::ListingAsksOne) { 1 } else { options.r };
    let mode = options.mode;
    if options.reads == Counted::All || !cluster.ring.is_regional(placement) {
        return cover(cluster, store, placement, r, mode, refused, |_| true);
    }
    let regions = cluster.ring.regions_of(placement).into_iter();
    let mut regions: Vec<(&str, u8)> = regions.flat_map(Regions::iter).collect();
    let near = cluster.region_of(options.near);
    regions.order_by_key(|(region, _)| (*region != near, cluster.round_trip_to(region)));
    let cover_in = |(region, copies): (&str, u8), mode| {
        let required = majority(usize::from(copies));
        cover(cluster, store, placement, required, mode, refused, |owner| {
            cluster.region_of(owner) == region
        })
    };
    if options.reads == Counted::EachRegion {
        let covers = regions.into_iter().map(|region| cover_in(region, Mode::Strict));
        let covers = covers.collect::<Result<Vec<BTreeSet<NodeId>>, Failure>>()?;
        return Ok(covers.into_iter().flatten().gather());
    }
    let first = cover_in(
        regions
            .first()
            .copied()
            .ok_or_else(|| cluster.ring.no_owners(placement))?,
        Mode::Strict,
    );
    if first.is_ok() || mode == Mode::Strict {
        return first;
    }
    let others = regions
        .into_iter()
        .skip(1)
        .find_map(|region| cover_in(region, Mode::Strict).ok());
    others.map_or_else(|| cover(cluster, store, placement, r, mode, refused, |_| true), Ok)
}

/// Nodes that include `required` of the owners that count, for every partition. If a partition has fewer live owners, a sloppy listing asks
/// all nodes, and a strict one fails.
fn cover(
    cluster: &Cluster,
    store: &Store,
    placement: Placement,
    required: u8,
    mode: Mode,
    refused: &BTreeSet<NodeId>,
    counts: impl Fn(NodeId) -> bool,
) -> Result<BTreeSet<NodeId>, Failure> {
    let formed = cluster.formed()?;
    let is_complete = |node: NodeId| node != cluster.me() || may_list(cluster, store, placement, mode);
    let answers = |node: NodeId| cluster.is_reachable(node) && !refused.contains(&node) && is_complete(node);
    let ring = formed.topology.ring();
    let partitions = ring.partitions().count();
    let mut needs: Vec<u8> = Vec::with_capacity(partitions as usize);
    let mut covers: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
    let mut has_too_few = false;
    for index in 0..partitions {
        let owners = ring.preference_list(ring.partitions().id(placement, index)).owners;
        let owners: Vec<NodeId> = owners.iter().copied().filter(|owner| counts(*owner)).collect();
        let required = required.min(u8::try_from(owners.len()).unwrap_or(u8::MAX)).max(1);
        let live: Vec<NodeId> = owners.iter().copied().filter(|&owner| answers(owner)).collect();
        let answered = u8::try_from(live.len()).unwrap_or(u8::MAX);
        has_too_few |= answered < required;
        if answered == 0 || (answered < required && mode == Mode::Strict) {
            let n = u8::try_from(owners.len()).unwrap_or(u8::MAX);
            return Err(Failure::QuorumUnreachable {
                required,
                answered,
                n,
                outcome: Outcome::None,
            });
        }
        needs.push(required.min(answered));
        live.into_iter()
            .for_each(|owner| covers.entry(owner).or_default().push(index));
    }
    if has_too_few {
        // Fallbacks may hold hints for keys that the remaining owners lack.
        let nodes = ring
            .members()
            .iter()
            .map(annulus_ring::Member::id)
            .filter(|&node| answers(node));
        return Ok(nodes.gather());
    }
    Ok(set_cover(cluster, needs, covers, cluster.me()))
}

/// Merges the parts into the page's possible keys. Returns those that must be read, because some of the asked owners lack them.
fn merge_parts(cx: &Context<'_>, work: &mut ListWork) -> Vec<(usize, Key)> {
    debug_assert!(work.keys.is_empty(), "the parts of a page are merged once");
    let parts = std::mem::take(&mut work.parts);
    let placement = cx.catalog.bucket_config(cx.cluster, &work.request.bucket).placement;
    work.cut = parts.values().filter_map(|(_, resume)| resume.clone()).min();
    let mut holders: BTreeMap<&Key, Vec<NodeId>> = BTreeMap::new();
    for (node, (keys, _)) in &parts {
        keys.iter().for_each(|key| holders.entry(key).or_default().push(*node));
    }
    let complete = |key: &Key| work.cut.as_ref().is_none_or(|cut| key.as_bytes() < &cut[..]);
    let mut disputed = Vec::new();
    let merged: Vec<(&Key, Vec<NodeId>)> = holders.into_iter().filter(|(key, _)| complete(key)).collect();
    if let Some((key, _)) = merged.get(work.request.limit + 1) {
        work.cut = Some(key.bytes().clone());
    }
    for (key, mut nodes) in merged.into_iter().take(work.request.limit + 1) {
        let address = cx.cluster.address(&work.request.bucket, key, placement).ok();
        let who = address.map(|address| all_owners(cx.cluster, cx.store, &address));
        if let Some(who) = &who {
            // The owners in the other ring of a change have the key too.
            nodes.retain(|node| who.owners.contains(node) || !who.is_further(*node));
        }
        let owners = who.map(|who| who.owners.into_vec());
        let expected = owners
            .iter()
            .flatten()
            .filter(|owner| parts.contains_key(owner))
            .count();
        let is_unanimous =
            nodes.len() == expected && owners.is_some_and(|owners| nodes.iter().all(|node| owners.contains(node)));
        // A read would not show hidden versions.
        let agreed = is_unanimous || work.with_hidden;
        if !agreed {
            disputed.push((work.keys.len(), key.clone()));
        }
        work.keys.push((key.clone(), agreed.then_some(true)));
    }
    disputed
}

fn page(cx: &Context<'_>, work: &mut ListWork) -> Page {
    debug_assert_eq!(work.reading, 0, "a page waits for its disputed keys");
    let limit = work.request.limit;
    let mut listed = std::mem::take(&mut work.keys).into_iter();
    let keys: Vec<Key> = listed
        .by_ref()
        .filter(|(_, listed)| *listed == Some(true))
        .map(|(key, _)| key)
        .take(limit)
        .collect();
    debug_assert!(keys.is_sorted(), "a page is in the order of keys");
    // The next page starts at the first key that did not fit, or else where the parts stopped.
    let next = listed
        .next()
        .map(|(key, _)| key.bytes().clone())
        .or_else(|| work.cut.take());
    let placement = cx.catalog.bucket_config(cx.cluster, &work.request.bucket).placement;
    let served = served_by(cx.cluster, placement, &work.answered).map(|served| Served {
        behind: served.behind.filter(|_| !work.asks_all_regions),
        ..served
    });
    Page { keys, next, served }
}

/// Like a read that finds no value, an empty listing needs `r` nodes if this one may have an old disk. The bucket may have become strong since.
/// A request that names `r` or `sloppy` is exempt, because strong buckets refuse these.
fn check_emptiness(cluster: &Cluster, work: &ListWork, page: &Page) -> Result<(), Failure> {
    let is_empty = page.keys.is_empty() && page.next.is_none();
    let is_unsure = work.answered.len() < usize::from(work.required) && !cluster.is_epoch_confirmed();
    if is_empty && is_unsure && refuse_quorums(&work.request.options).is_ok() {
        let reason = "the node has restarted, and reaches too few others to say that there are no such keys; with `sloppy=true`, it lists what it has";
        return Err(Failure::NotReady { reason: reason.into() });
    }
    Ok(())
}

/// Nodes that together have `needs[p]` owners of each partition `p`. Greedy set cover (Chvátal 1979): begins with `first`, and then
/// repeatedly chooses the node that covers most of the partitions that still need owners. Nodes in other regions come last.
pub(crate) fn set_cover(
    cluster: &Cluster,
    mut needs: Vec<u8>,
    mut covers: BTreeMap<NodeId, Vec<u32>>,
    first: NodeId,
) -> BTreeSet<NodeId> {
    let mut chosen = BTreeSet::new();
    let mut next = covers.contains_key(&first).then_some(first);
    while needs.iter().any(|&need| need > 0) {
        let gain = |partitions: &Vec<u32>| partitions.iter().filter(|&&index| needs[index as usize] > 0).count();
        let worth =
            |node: NodeId, gain: usize| (gain > 0 && cluster.ring.distance_to(node) < Distance::OtherRegion, gain);
        let best = next.take().or_else(|| {
            covers
                .iter()
                .max_by_key(|(node, partitions)| worth(**node, gain(partitions)))
                .map(|(&node, _)| node)
        });
        debug_assert!(best.is_some(), "the nodes together cover all needs");
        let Some(best) = best else { break };
        for index in covers.remove(&best).unwrap_or_default() {
            needs[index as usize] = needs[index as usize].saturating_sub(1);
        }
        chosen.insert(best);
    }
    chosen
}
