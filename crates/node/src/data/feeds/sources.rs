//! Chooses the nodes that serve a page of changes, its *sources*, and where each of them begins.

use std::collections::{BTreeMap, BTreeSet};

use annulus_coordinator::{Asked, ChangesRequest, Failure, LogPlace, SiblingsSeen, Since, Values};
use annulus_protocol::{Pull, PullFrom, Pulled, Refusal};
use annulus_ring::{NodeId, Placement, Topology};
use annulus_sorting::Gather as _;

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::data::feeds::page::ChangesWork;
use crate::data::request::list::set_cover;

/// The sources of a page.
#[derive(Debug, Default)]
pub(super) struct Sources {
    /// The fingerprint of the ring by which they divide the keys among themselves.
    pub(super) ring: u64,
    /// What each of them is asked for.
    pub(super) asked: BTreeMap<NodeId, PullFrom>,
    /// The place of each in its log, if the client has a position.
    pub(super) places: BTreeMap<NodeId, LogPlace>,
    /// See [`annulus_coordinator::FeedPosition::gaps_end`].
    pub(super) gaps_end: BTreeMap<NodeId, u64>,
    /// Whether these are the sources of the last page, with the same ring.
    pub(super) is_continued: bool,
}

/// The partitions whose changes some logs do not all name.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    /// The partitions have numbers of this epoch.
    epoch: u64,
    /// For a node and the place where it would begin: its partitions with gaps, and the batch before which the gaps end.
    known: BTreeMap<(NodeId, LogPlace), (BTreeSet<u32>, u64)>,
}

impl ChangesWork {
    /// A source has gaps, so others must serve some of its partitions.
    pub(super) fn note_gaps(&mut self, source: NodeId, pulled: Pulled) {
        if let Some(place) = self.sources.places.get(&source) {
            let gaps = (pulled.gaps.into_iter().gather(), pulled.until.batch);
            self.gaps.known.insert((source, *place), gaps);
        }
    }
}

/// Chooses nodes that together can serve all keys.
///
/// # Errors
/// [`Failure::FeedUnavailable`] if it may work later.
pub(super) fn choose_sources(cluster: &Cluster, catalog: &Catalog, work: &mut ChangesWork) -> Result<Sources, Failure> {
    let topology = &cluster.formed()?.topology;
    // The number of a bucket's placement changes only while it has no keys. But the reader may not know yet that they were deleted.
    let config = catalog.bucket_config(cluster, &work.request.bucket);
    (work.placement, work.conflicts) = (config.placement, config.conflicts);
    if let Some(position) = &work.position {
        if position.placement != config.placement.declared() {
            return Err(too_old("the bucket has another `n` now"));
        }
        let rule = match position.siblings {
            SiblingsSeen::By(rule) => Some(rule),
            // A token without this field was made while the bucket had its first rule.
            SiblingsSeen::Untracked if work.request.values.are_shown() => catalog.first_conflicts(&work.request.bucket),
            SiblingsSeen::Untracked | SiblingsSeen::None => None,
        };
        if rule.is_some_and(|rule| rule != config.conflicts) {
            return Err(other_conflicts());
        }
    }
    if std::mem::replace(&mut work.gaps.epoch, topology.epoch()) != topology.epoch() {
        work.gaps.known.clear();
    }
    let ring = topology.ring().fingerprint();
    let can_serve =
        |node: &NodeId| cluster.is_reachable(*node) && !topology.is_lost(*node) && !work.refused.contains_key(node);
    let Some(position) = &work.position else {
        let request = &work.request;
        let from = match (&request.since, &request.values) {
            (Since::Beginning, Values::Digests { from }) => PullFrom::Keys(from.clone()),
            (Since::Beginning, _) => PullFrom::Keys(request.prefix.clone()),
            _ => PullFrom::End,
        };
        let members = topology.members().into_iter().filter(can_serve);
        let nodes = members.map(|node| (node, None)).gather();
        let mut sources = cover_of(cluster, request, work.placement, topology, &nodes, None);
        if request.values.needs_all_owners() {
            let all: BTreeSet<NodeId> = nodes.into_keys().gather();
            // Keys can be read from those that are there. The end of a log cannot.
            let is_enough = from != PullFrom::End || cluster.ring.owners_of(work.placement).is_subset(&all);
            sources = sources.filter(|_| is_enough).map(|_| all);
        }
        let sources = sources.ok_or_else(|| no_source(cluster, topology, work))?;
        return Ok(Sources {
            ring,
            asked: sources.into_iter().map(|node| (node, from.clone())).gather(),
            ..Sources::default()
        });
    };
    let gaps_of = |node: NodeId, place: LogPlace| work.gaps.known.get(&(node, place));
    let can_continue = |(node, place): (&NodeId, &LogPlace)| can_serve(node) && gaps_of(*node, *place).is_none();
    let is_continued = position.ring == ring && position.sources.iter().all(can_continue);
    let (places, gaps_end) = if is_continued {
        (position.sources.clone(), position.gaps_end.clone())
    } else {
        let covered = position.covered.iter().filter(|(node, _)| can_serve(node));
        let nodes = covered
            .map(|(node, place)| (*node, gaps_of(*node, *place).map(|(partitions, _)| partitions)))
            .gather();
        let first = position.sources.keys().next().copied();
        let sources = cover_of(cluster, &work.request, work.placement, topology, &nodes, first);
        let sources = sources.ok_or_else(|| no_source(cluster, topology, work))?;
        let places: BTreeMap<NodeId, LogPlace> =
            sources.into_iter().map(|node| (node, position.covered[&node])).gather();
        let ends = places
            .iter()
            .filter_map(|(node, place)| Some((*node, gaps_of(*node, *place)?.1)));
        let ends = ends.gather();
        (places, ends)
    };
    let from = |place: &LogPlace| match &position.snapshot {
        Some(next) => PullFrom::Keys(next.clone()),
        None => PullFrom::Log(*place),
    };
    Ok(Sources {
        ring,
        asked: places.iter().map(|(node, place)| (*node, from(place))).gather(),
        places,
        gaps_end,
        is_continued,
    })
}

/// Some of these nodes that together can serve all keys of the page. `None` if no node can serve some key. Each node comes with its gaps.
fn cover_of(
    cluster: &Cluster,
    request: &ChangesRequest,
    placement: Placement,
    topology: &Topology,
    nodes: &BTreeMap<NodeId, Option<&BTreeSet<u32>>>,
    first: Option<NodeId>,
) -> Option<BTreeSet<NodeId>> {
    let partitions = topology.ring().partitions();
    let mut needs = Vec::new();
    let mut covers: BTreeMap<NodeId, Vec<u32>> = BTreeMap::new();
    for index in 0..partitions.count() {
        let (start, end) = partitions.range(index);
        let is_needed = request.part.overlaps(start, end);
        needs.push(u8::from(is_needed));
        let owners = topology.preference_list(partitions.id(placement, index)).owners;
        let can_serve = |owner: &&NodeId| {
            let gaps = nodes.get(owner);
            gaps.is_some_and(|gaps| gaps.is_none_or(|gaps| !gaps.contains(&index)))
        };
        let mut able = owners.iter().filter(can_serve).peekable();
        if is_needed && able.peek().is_none() {
            return None;
        }
        able.for_each(|owner| covers.entry(*owner).or_default().push(index));
    }
    let first = first.filter(|node| covers.contains_key(node)).unwrap_or(cluster.me());
    Some(set_cover(cluster, needs, covers, first))
}

/// Why no nodes can serve a page.
fn no_source(cluster: &Cluster, topology: &Topology, work: &ChangesWork) -> Failure {
    if cluster.ring.is_regional(work.placement) && cluster.ring.owners_of(work.placement).is_empty() {
        // A snapshot would fail too.
        return cluster.ring.no_owners(work.placement);
    }
    let known: BTreeSet<NodeId> = match &work.position {
        Some(position) => position.covered.keys().chain(position.sources.keys()).copied().gather(),
        None => topology.members().into_iter().gather(),
    };
    let is_hopeless = |node: &NodeId| work.refused.get(node) == Some(&Refusal::TooOld);
    let away: Vec<NodeId> = known
        .into_iter()
        .filter(|node| topology.member(*node).is_some() && !topology.is_lost(*node) && !is_hopeless(node))
        .filter(|node| !cluster.is_reachable(*node) || work.refused.contains_key(node))
        .collect();
    if away.is_empty() {
        too_old("the nodes no longer know all changes since then")
    } else {
        Failure::FeedUnavailable {
            detail: format!(
                "the feed needs {}, which cannot be reached or is recovering; nothing was skipped, so send the same request again",
                cluster.names_of(&away)
            ),
        }
    }
}

/// Whether some owner could not continue after this answer. The source has just started, and does not know yet from which place in its log
/// that owner could go on. The client's token would be useless once the source has stopped, or its keys have moved to that owner.
pub(super) fn lacks_successor(cluster: &Cluster, work: &ChangesWork, answer: &Pulled) -> bool {
    // The place of a new owner can be unknown for as long as it copies.
    let is_copying = |node: NodeId| {
        cluster.topology().is_some_and(|topology| {
            let mut partitions = topology.ring().partitions().ids(work.placement);
            partitions.any(|partition| topology.gains(node, partition))
        })
    };
    let knows_none = answer.covered.iter().all(|(_, place)| place.is_none());
    let is_soon_known = |node: NodeId| cluster.is_reachable(node) && (knows_none || !is_copying(node));
    let mut others = answer.covered.iter();
    !work.sources.is_continued
        && !work.request.values.needs_all_owners()
        && others.any(|(node, place)| place.is_none() && is_soon_known(*node))
}

/// What each source is asked for.
pub(super) fn pulls(cluster: &Cluster, work: &ChangesWork) -> Vec<(NodeId, Pull)> {
    let (request, sources) = (&work.request, &work.sources);
    // If only differing keys are sent, few are. Then each source must look at as many as the follower has named.
    let is_sparse =
        matches!(&request.values, Values::Exported { held, .. } if matches!(held.asked, Asked::Differing(_)));
    let limit = request
        .limit
        .div_ceil(if is_sparse { 1 } else { sources.asked.len().max(1) });
    // While a source has gaps, the others must serve its keys, too.
    let divides_keys = sources.gaps_end.is_empty() && !request.values.needs_all_owners();
    debug_assert!(
        sources.places.keys().all(|node| sources.asked.contains_key(node)),
        "each place in the token moves on"
    );
    let mut before = Vec::new();
    let pulls = sources.asked.iter().map(|(node, from)| {
        let pull = Pull {
            epoch: cluster.epoch(),
            bucket: request.bucket.clone(),
            placement: work.placement,
            prefix: request.prefix.clone(),
            part: request.part,
            values: request.values.clone(),
            before: before.clone(),
            from: from.clone(),
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
            gaps_end: sources.gaps_end.get(node).copied().unwrap_or_default(),
            at_least: work.committed.clone().unwrap_or_default(),
        };
        before.extend(divides_keys.then_some(*node));
        (*node, pull)
    });
    pulls.collect()
}

pub(super) fn other_conflicts() -> Failure {
    too_old("the bucket has another `conflicts` now, so keys with siblings show other values")
}

fn too_old(why: &str) -> Failure {
    Failure::FeedTokenTooOld {
        detail: format!(
            "{why}; start again with `since=0`, and remove the keys that do not appear before the end of the snapshot"
        ),
    }
}
