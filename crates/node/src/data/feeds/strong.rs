//! What change feeds do differently for a strong bucket. Any copy can be a source, and it may be behind its leader.
//!
//! **Revisions never fall.** A running source goes only forward. Before another one takes over, or a restarted one goes on, it must
//! have applied all that the leaders have committed.
//!
//! **Transactions are whole at the end of the log.** A source shows a group only while its copy is exact. If an event shows a write that is not in the
//! log yet, the other such writes of its group come with it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::{ConflictPolicy, Object, Version};
use annulus_coordinator::{Event, KeyEvent, LogPlace, Since, Values};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Pull, Pulled, Refusal};
use annulus_ring::{Address, Group, NodeId};
use annulus_sorting::Gather as _;
use annulus_storage::Frontier;

use super::page::ChangesWork;
use super::read::{event_of, read_for_feed, serves_pull};
use crate::cluster::Cluster;
use crate::data::Context;

/// A source that is behind its leaders looks again after this time.
pub(super) const LOOK_AGAIN: Duration = Duration::from_millis(5);
/// After this time it gives up, and another one is asked.
pub(super) const PATIENCE: Duration = Duration::from_millis(500);

impl ChangesWork {
    /// Whether the sources must have all that is committed now.
    pub(super) fn needs_present(&self, cluster: &Cluster) -> bool {
        if !self.placement.is_strong() {
            return false;
        }
        let request = &self.request;
        // A read that waits for a change begins like this, and reads its key again afterwards.
        let is_for_wait = request.since == Since::Now && request.values == Values::LeftOut;
        let has_restarted = |(node, place): (&NodeId, &LogPlace)| {
            cluster
                .membership()
                .record(*node)
                .is_none_or(|record| record.incarnation != place.incarnation)
        };
        let goes_on = self.sources.is_continued
            && self.sources.gaps_end.is_empty()
            && !self.sources.places.iter().any(has_restarted);
        let may_be_behind = !goes_on && !planted(Mutant::FeedSourceBehind);
        let wants_present =
            (self.does_not_wait && !planted(Mutant::FeedSourceBehind)) || request.values.needs_all_owners();
        !is_for_wait && (may_be_behind || wants_present)
    }
}

/// Refuses while this node lacks some of the dots that the reader must get.
pub(super) fn check_present(cx: &Context<'_>, pull: &Pull) -> Result<(), Refusal> {
    let Some(topology) = cx.cluster.topology().filter(|_| !pull.at_least.is_empty()) else {
        return Ok(());
    };
    let is_served = |group: &Group| serves_pull(cx.cluster, pull, group.partition(topology.ring().partitions()));
    let has_all = |group: Group| {
        let needed = Frontier::dots_in(group, &pull.at_least);
        needed.is_empty() || (needed.is_subset(cx.store.copy_of(group).clock) && cx.store.copy_of(group).is_exact())
    };
    let mut served = topology.groups_of(pull.placement).filter(is_served);
    served.all(has_all).then_some(()).ok_or(Refusal::Recovering)
}

pub(super) fn group_of(address: &Address) -> Group {
    Group::at(address.partition.placement, address.position)
}

/// The version that an event shows.
pub(super) fn shown(object: &Object, policy: ConflictPolicy) -> Vec<Version> {
    object
        .latest()
        .map(|version| version.clone().shown_as(policy))
        .into_iter()
        .collect()
}

/// Adds the staged writes of the groups of which the events show one.
pub(super) fn add_staged(cx: &mut Context<'_>, pull: &Pull, pulled: &mut Pulled) -> Result<(), Refusal> {
    let staged = cx.store.replica.changes().staged_keys(pull.placement);
    let staged =
        staged.filter(|address| address.bucket == pull.bucket && address.key.as_bytes().starts_with(&pull.prefix));
    let staged: BTreeMap<_, Address> = staged.map(|address| (address.key.clone(), address)).gather();
    let sent: BTreeSet<_> = pulled.events.iter().map(|event| event.key.clone()).gather();
    let torn: BTreeSet<Group> = sent.iter().filter_map(|key| staged.get(key)).map(group_of).gather();
    for address in staged
        .values()
        .filter(|address| torn.contains(&group_of(address)) && !sent.contains(&address.key))
    {
        let change = cx.store.replica.changes().last_staged(address);
        if let Some(change) = change.filter(|_| pull.part.positions().contains(&address.position)) {
            let object = read_for_feed(cx, address)?;
            pulled.events.push(event_of(cx, pull, &change, object)?);
        }
    }
    Ok(())
}

/// While logs have gaps, several sources serve the same keys, and one may be ahead of another.
pub(super) fn drop_outdated(events: &mut Vec<Event>) {
    let mut latest = BTreeMap::new();
    events.retain(|event| match event {
        Event::Key(KeyEvent {
            key,
            revision: Some(revision),
            ..
        }) => {
            let known = latest.entry(key.clone()).or_insert(*revision);
            *known = (*revision).max(*known);
            known == revision
        }
        _ => true,
    });
}
