//! Answers the links of other clusters that follow a bucket of this one. They read its change feed, with exports instead of values.

use std::sync::Arc;
use std::time::Duration;

use annulus_causality::Origin;
use annulus_coordinator::{
    Answer, Asked, Barrier, ChangesPage, ChangesRequest, Event, Failure, FollowRequest, Followed, FollowedPage,
    Follower, KeyEvent, KeyState, LinkState, NoPage, Part, Reply, Since, SourceFacts, Values,
};
use annulus_metadata::Record;
use annulus_mutants::{Mutant, planted};
use annulus_ring::{Bucket, Topology};
use bytes::Bytes;

use super::backup::backup_reply;
use crate::catalog::origins::origin;
use crate::cluster::Cluster;
use crate::cluster::token::open_feed_token;
use crate::data::store::history::knows_token;
use crate::data::{Context, DataPath};
use crate::requester::Requester;

impl DataPath {
    pub(crate) fn start_follow(&mut self, cx: &mut Context<'_>, requester: Requester, request: FollowRequest) {
        let request = ChangesRequest {
            bucket: request.bucket,
            since: match request.held.asked {
                Asked::All | Asked::Differing(_) => request.since.map_or(Since::Beginning, Since::Token),
                Asked::Named => Since::Beginning,
                Asked::Ends => Since::Now,
            },
            prefix: Bytes::new(),
            part: Part::WHOLE,
            values: Values::Exported {
                receiver: request.receiver,
                held: request.held,
                follower: request.follower,
            },
            limit: request.limit,
            wait: request.wait,
        };
        self.start_changes(cx, requester, request);
    }
}

/// The reply to a request for a page of changes. `is_place_known` says whether a source has recognised the token, although it could not serve it.
pub(super) fn changes_reply(
    cx: &Context<'_>,
    requester: Requester,
    request: &ChangesRequest,
    page: Result<Arc<ChangesPage>, Failure>,
    is_place_known: bool,
) -> Reply {
    if request.values == Values::Objects {
        return backup_reply(cx, &request.bucket, page);
    }
    let cluster = cx.cluster;
    let Values::Exported {
        receiver, ref follower, ..
    } = request.values
    else {
        return page.map(Answer::Changes);
    };
    let waited = requester
        .since()
        .map(|since| cluster.now().saturating_duration_since(since));
    let facts = source_facts(cx, request, (receiver, follower), page.as_deref().ok(), is_place_known);
    let page = page_or_why_not(page)?.map(|page| followed_page(page, waited.unwrap_or_default()));
    let bucket = &request.bucket;
    let conflicts = cx.catalog.bucket_config(cluster, bucket).conflicts;
    Ok(Answer::Followed(Box::new(Followed {
        cluster: cluster.formed()?.id.to_string(),
        wall_ms: cluster.wall_millis(),
        conflicts,
        is_promoted: cx.catalog.links().is_promoted(bucket),
        is_behind: cx
            .catalog
            .links()
            .of_bucket(bucket)
            .any(|link| cx.catalog.link_state(cluster, link) != LinkState::Following),
        witnessed: cx.catalog.token_read_of(bucket, receiver).map(str::to_owned),
        page,
        facts: facts?,
    })))
}

/// Sets apart the failures after which a link or a backup must begin again.
pub(super) fn page_or_why_not(page: Result<Arc<ChangesPage>, Failure>) -> Result<Result<ChangesPage, NoPage>, Failure> {
    match page {
        Ok(page) => Ok(Ok(Arc::unwrap_or_clone(page))),
        Err(Failure::FeedTokenTooOld { .. } | Failure::InvalidFeedToken { .. }) => Ok(Err(NoPage::CopyAgain)),
        Err(Failure::FeedRestored) => Ok(Err(NoPage::Restored)),
        Err(failure) => Err(failure),
    }
}

fn source_facts(
    cx: &Context<'_>,
    request: &ChangesRequest,
    (receiver, follower): (Origin, &Follower),
    page: Option<&ChangesPage>,
    is_place_known: bool,
) -> Result<SourceFacts, Failure> {
    let cluster = cx.cluster;
    let bucket = &request.bucket;
    Ok(SourceFacts {
        origin: origin(cluster, bucket, cx.catalog.bucket_config(cluster, bucket).placement)?,
        losses: cx.store.losses(),
        is_declared: cx
            .catalog
            .buckets()
            .get(bucket)
            .is_some_and(|record| !record.is_removed()),
        links: cx.catalog.shown_links(cluster, bucket, receiver),
        may_lack_links: !cluster.is_current(),
        reach: cx.catalog.links().reach_of(bucket),
        knows_token: match (&request.since, page) {
            (Since::Token(token), None) => is_place_known || knows_token(&cx.store.witness, cluster, bucket, token),
            _ => true,
        },
        is_unanimous: page.is_some_and(|page| page.is_unanimous),
        barrier: match (&follower.barrier, page) {
            (Some(barrier), Some(page)) => compare(cluster, bucket, &page.token, barrier),
            _ => Barrier::Ahead,
        },
    })
}

fn compare(cluster: &Cluster, bucket: &Bucket, token: &str, barrier: &str) -> Barrier {
    let [Ok(position), Ok(barrier)] = [token, barrier].map(|token| open_feed_token(cluster, bucket, token)) else {
        return Barrier::Ahead;
    };
    if position.ring != barrier.ring {
        // A strong bucket's token can have ring 0 for one page, which is no change of the ring.
        let is_present = |topology: &Topology| topology.ring().fingerprint() == position.ring;
        let has_changed = cluster.topology().is_some_and(is_present);
        return if has_changed { Barrier::Outdated } else { Barrier::Ahead };
    }
    let owners = cluster
        .ring
        .owners_of(cluster.ring.placement_of(bucket, position.placement));
    let mut ends = barrier.sources.iter().filter(|(node, _)| owners.contains(node));
    let is_covered = ends.all(|(node, end)| position.covered.get(node).is_some_and(|place| place >= end));
    if position.snapshot.is_none() && (is_covered || planted(Mutant::DrainedEarly)) {
        Barrier::Passed
    } else {
        Barrier::Ahead
    }
}

fn followed_page(page: ChangesPage, waited: Duration) -> FollowedPage {
    let keys = page.events.into_iter().filter_map(|event| match event {
        Event::Key(KeyEvent {
            key,
            state: KeyState::Exported(export),
            ..
        }) => Some((key, *export)),
        _ => None,
    });
    FollowedPage {
        keys: keys.collect(),
        token: page.token,
        next_key: page.next_key,
        has_more: page.has_more,
        waited,
    }
}
