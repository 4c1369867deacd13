//! Combines the answers of a page's sources into the page, and into the position after it.

use super::strong::drop_outdated;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{
    ChangesPage, Event, Failure, FeedPosition, KeyState, LogPlace, Rendered, SiblingsSeen, Values,
};
use annulus_protocol::{PullFrom, Pulled};
use annulus_ring::NodeId;
use annulus_sorting::{Gather as _, Order as _};
use bytes::Bytes;

use crate::cluster::Cluster;
use crate::cluster::regions::served_by;
use crate::data::feeds::page::ChangesWork;
use crate::data::feeds::sources::{Sources, other_conflicts};

/// Combines the answers of all sources. None of them was asked before `started`.
pub(super) fn page_of(cluster: &Cluster, work: &mut ChangesWork, started: Instant) -> Result<ChangesPage, Failure> {
    let formed = cluster.formed()?;
    let answers = std::mem::take(&mut work.answers);
    let siblings = siblings_seen(work, &answers)?;
    let request = &work.request;
    let Sources {
        mut ring,
        asked,
        places,
        mut gaps_end,
        is_continued,
    } = std::mem::take(&mut work.sources);
    debug_assert!(asked.keys().eq(answers.keys()), "a page needs each source's answer");
    let is_first = work.position.is_none();
    let in_snapshot = asked.values().any(|from| matches!(from, PullFrom::Keys(_)));
    let next_key: Option<Bytes> = answers.values().filter_map(|answer| answer.next_key.clone()).min();
    let has_more = in_snapshot || answers.values().any(|answer| !answer.is_complete);
    let complete_until_ms = (request.values == Values::Objects && !has_more)
        .then(|| complete_until(cluster, work, &answers, started))
        .flatten();
    let is_unanimous = request.values.needs_all_owners()
        && !cluster.ring.is_changing()
        && answers.values().all(|answer| answer.is_complete)
        && cluster
            .ring
            .owners_of(work.placement)
            .iter()
            .all(|owner| answers.contains_key(owner));
    // After a snapshot, the feed continues with the changes since the snapshot began. So the places stay until then.
    let mut sources = if in_snapshot && !is_first {
        places
    } else {
        answers.iter().map(|(node, answer)| (*node, answer.until)).gather()
    };
    let covered = work.position.as_ref().map(|position| &position.covered);
    let known = covers_of(&answers, &sources);
    let mut covered: BTreeMap<NodeId, LogPlace> = match covered {
        None => known,
        Some(before) if is_continued && (in_snapshot || has_more) => before.clone(),
        Some(before) if is_continued => union(before, &known),
        // Other sources have taken over. They may have sent older states of some keys than the client had, so only what they cover counts.
        Some(before) if in_snapshot || has_more => intersection(before, &known),
        Some(_) => known,
    };
    covered.retain(|node, _| formed.topology.member(*node).is_some());
    if !gaps_end.is_empty() && !has_more {
        let end_of = |source| gaps_end.get(source).copied().unwrap_or_default();
        let beyond_gaps = sources.keys().map(|source| {
            let place = covered.get(source).filter(|place| place.batch >= end_of(source))?;
            Some((*source, *place))
        });
        if let Some(places) = beyond_gaps.collect() {
            // The client has everything that each source had after its gaps. So they can divide the keys among themselves again.
            sources = places;
            gaps_end.clear();
            // One of them may be behind what another one has shown. Without this ring, the next page begins as if all were new.
            ring = if work.placement.is_strong() { 0 } else { ring };
        }
    }
    let position = FeedPosition {
        ring,
        placement: work.placement.declared(),
        prefix: request.prefix.clone(),
        part: request.part,
        snapshot: next_key.clone(),
        sources,
        gaps_end,
        covered,
        checked_loss: match &request.values {
            Values::Exported { follower, .. } => Some(follower.checked_loss),
            _ => None,
        },
        siblings,
    };
    let lags: Vec<_> = answers.iter().map(|(node, answer)| (*node, answer.behind)).collect();
    let mut events: Vec<Event> = Vec::new();
    let mut keys: Vec<_> = answers.into_values().flat_map(|answer| answer.events).collect();
    if in_snapshot {
        // The page ends before `next_key`. Some sources have sent later keys already, and will send them again.
        keys.retain(|event| next_key.as_ref().is_none_or(|next| event.key.as_bytes() < &next[..]));
        keys.order_by(|one, other| one.key.cmp(&other.key));
        keys.dedup_by(|next, kept| match (&mut next.state, &mut kept.state) {
            (KeyState::Exported(more), KeyState::Exported(export)) if next.key == kept.key => {
                **export = std::mem::take(&mut **export).join(std::mem::take(more));
                true
            }
            _ => false,
        });
        events.extend(is_first.then_some(Event::SnapshotBegin));
    }
    events.extend(keys.into_iter().map(Event::Key));
    if work.placement.is_strong() {
        drop_outdated(&mut events);
    }
    events.extend((in_snapshot && next_key.is_none()).then_some(Event::SnapshotEnd));
    Ok(ChangesPage {
        events,
        token: position.seal(&formed.key, &request.bucket),
        next_key,
        has_more,
        is_whole: work.placement.is_strong() && !has_more,
        is_unanimous,
        complete_until_ms,
        served: served_by(cluster, work.placement, &lags),
        lines: Rendered::default(),
        server_sent: Rendered::default(),
    })
}

/// See [`ChangesPage::complete_until_ms`].
fn complete_until(
    cluster: &Cluster,
    work: &ChangesWork,
    answers: &BTreeMap<NodeId, Pulled>,
    started: Instant,
) -> Option<u64> {
    let lag = if work.placement.is_strong() {
        // The sources have all that the leaders had committed when they were asked.
        work.committed.as_ref().map(|_| Duration::ZERO)?
    } else {
        answers
            .values()
            .try_fold(Duration::ZERO, |most, answer| Some(most.max(answer.lag?)))?
    };
    Some(
        cluster
            .time
            .wall_millis_before(cluster.now().saturating_duration_since(started) + lag),
    )
}

/// The rule by which the client has got all keys with siblings, in this page and before it.
fn siblings_seen(work: &ChangesWork, answers: &BTreeMap<NodeId, Pulled>) -> Result<SiblingsSeen, Failure> {
    if !work.request.values.are_shown() || work.conflicts.is_typed() {
        return Ok(SiblingsSeen::Untracked);
    }
    let before = work.position.as_ref().and_then(|position| match position.siblings {
        SiblingsSeen::Untracked => Some(work.conflicts),
        SiblingsSeen::None => None,
        SiblingsSeen::By(rule) => Some(rule),
    });
    let now = answers.values().filter_map(|answer| answer.siblings_shown_by);
    let mut rules = now.chain(before);
    let first = rules.next();
    if rules.any(|rule| Some(rule) != first) {
        return Err(other_conflicts());
    }
    Ok(first.map_or(SiblingsSeen::None, SiblingsSeen::By))
}

/// Where each node could take over from these sources: they had everything that the node had at this place.
fn covers_of(answers: &BTreeMap<NodeId, Pulled>, sources: &BTreeMap<NodeId, LogPlace>) -> BTreeMap<NodeId, LogPlace> {
    let others = answers.values().flat_map(|answer| &answer.covered);
    let nodes: BTreeSet<NodeId> = others.map(|(node, _)| *node).chain(sources.keys().copied()).gather();
    let cover = |node: NodeId| {
        let limits = answers.iter().filter_map(|(source, answer)| {
            if *source == node {
                Some(sources.get(source).copied())
            } else {
                // If the two share no key, the source is no limit.
                answer
                    .covered
                    .iter()
                    .find(|(other, _)| *other == node)
                    .map(|(_, place)| *place)
            }
        });
        limits.collect::<Option<Vec<LogPlace>>>()?.into_iter().min()
    };
    nodes.into_iter().filter_map(|node| Some((node, cover(node)?))).gather()
}

/// The later place of each node in either map.
fn union(one: &BTreeMap<NodeId, LogPlace>, other: &BTreeMap<NodeId, LogPlace>) -> BTreeMap<NodeId, LogPlace> {
    let mut all = one.clone();
    for (node, place) in other {
        let known = all.entry(*node).or_insert(*place);
        *known = place.max(known).to_owned();
    }
    all
}

/// The earlier place of each node that is in both maps.
fn intersection(one: &BTreeMap<NodeId, LogPlace>, other: &BTreeMap<NodeId, LogPlace>) -> BTreeMap<NodeId, LogPlace> {
    let both = one
        .iter()
        .filter_map(|(node, place)| Some((*node, *place.min(other.get(node)?))));
    both.gather()
}
