//! Answers the links of other clusters that follow a bucket of this one. They read its change feed, with exports instead of values.

use std::sync::Arc;
use std::time::Duration;

use annulus_coordinator::{
    Answer, ChangesPage, ChangesRequest, Event, Failure, FollowRequest, Followed, FollowedPage, KeyEvent, KeyState,
    LinkState, MAX_CHANGES, NoPage, Part, Place, Reply, Since, Values,
};
use annulus_membership::{ClusterId, Witnessed};
use annulus_protocol::LinkProgress;
use annulus_ring::{Bucket, Placement};
use bytes::Bytes;

use crate::core::Core;
use crate::links::known::origin_of;
use crate::node::Node;
use crate::request::task::Requester;

impl Node {
    pub(crate) fn start_follow(&mut self, requester: Requester, request: FollowRequest) {
        if let Err(failure) = self.core.check_all_know_links() {
            return self.requests.reply(&mut self.core, requester, Err(failure));
        }
        let request = ChangesRequest {
            bucket: request.bucket,
            since: request.since.map_or(Since::Beginning, Since::Token),
            prefix: Bytes::new(),
            part: Part::WHOLE,
            values: Values::Exported {
                receiver: request.receiver,
                held: request.held,
            },
            limit: MAX_CHANGES,
            wait: request.wait,
        };
        self.start_changes(requester, request);
    }
}

impl Core {
    /// The reply to a request for a page of changes.
    pub(crate) fn changes_reply(
        &self,
        requester: Requester,
        request: &ChangesRequest,
        page: Result<Arc<ChangesPage>, Failure>,
    ) -> Reply {
        let Values::Exported { receiver, .. } = request.values else {
            return page.map(Answer::Changes);
        };
        let waited = requester
            .since()
            .map(|since| self.now.monotonic.saturating_duration_since(since));
        let page = match page {
            Ok(page) => Ok(followed_page(Arc::unwrap_or_clone(page), waited.unwrap_or_default())),
            Err(Failure::FeedTokenTooOld { .. } | Failure::InvalidFeedToken { .. }) => Err(NoPage::CopyAgain),
            Err(Failure::FeedRestored) => Err(NoPage::Restored),
            Err(failure) => return Err(failure),
        };
        let bucket = &request.bucket;
        let is_of_receiver = |progress: &&LinkProgress| {
            let cluster = progress
                .source_cluster
                .as_deref()
                .and_then(|id| ClusterId::parse(id).ok());
            let mut placements = (0..=u8::MAX).filter_map(Placement::numbered);
            cluster.is_some_and(|cluster| {
                placements.any(|placement| origin_of(cluster, &progress.source_bucket, placement) == receiver)
            })
        };
        let witness = self.links.witnesses(bucket).find(is_of_receiver);
        Ok(Answer::Followed(Box::new(Followed {
            cluster: self.cluster()?.id.to_string(),
            conflicts: self.bucket_config(bucket).conflicts,
            is_promoted: self.links.is_promoted(bucket),
            is_behind: self
                .links
                .of_bucket(bucket)
                .any(|(record, _)| self.link_state(record) != LinkState::Following),
            witnessed: witness
                .and_then(|progress| progress.position.token())
                .map(str::to_owned),
            page,
        })))
    }

    /// Whether a reader with this token has seen more of this node's log than its disk has, and no peer has noticed that.
    ///
    /// Then the whole cluster was restored from a backup. Its clocks will soon claim the lost writes, which would delete them wherever they are.
    pub(crate) fn has_lost_before(&self, bucket: &Bucket, token: &str) -> bool {
        self.open_feed_token(bucket, token).is_ok_and(|position| {
            let places = [position.sources.get(&self.me), position.covered.get(&self.me)];
            places.into_iter().flatten().any(|place| self.has_lost(*place))
        })
    }

    /// See [`Core::has_lost_before`].
    pub(crate) fn has_lost(&self, place: Place) -> bool {
        let seen = Witnessed {
            incarnation: place.incarnation,
            batch: place.batch.saturating_sub(1),
        };
        // A place from before that belongs to another directory, or peers have told this one that it is outdated.
        let first = self.witness.last_batches().keys().next();
        first.is_some_and(|first| place.incarnation >= self.history_from.max(*first))
            && self.witness.contradicts(self.incarnation, seen)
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
