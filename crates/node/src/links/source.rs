//! Answers the links of other clusters that follow a bucket of this one. They read its change feed, with exports instead of values.

use std::sync::Arc;
use std::time::Duration;

use annulus_coordinator::{
    Answer, ChangesPage, ChangesRequest, Event, Failure, FollowRequest, Followed, FollowedPage, KeyEvent, KeyState,
    LinkState, NoPage, Part, Reply, Since, Values,
};
use bytes::Bytes;

use crate::core::Core;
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
            limit: request.limit,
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
        Ok(Answer::Followed(Box::new(Followed {
            cluster: self.cluster()?.id.to_string(),
            wall_ms: self.now.wall_millis,
            conflicts: self.bucket_config(bucket).conflicts,
            is_promoted: self.links.is_promoted(bucket),
            is_behind: self
                .links
                .of_bucket(bucket)
                .any(|(record, _)| self.link_state(record) != LinkState::Following),
            witnessed: self.token_read_of(bucket, receiver).map(str::to_owned),
            page,
        })))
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
