//! Waits until a key no longer has the value that a client knows, by following the key in the change feed.

use std::{rc::Rc, sync::Arc, time::Duration};

use annulus_coordinator::{
    Answer, ChangesPage, ChangesRequest, Event, Failure, KeyState, MAX_CHANGES, Part, Reply, Request, Since, Values,
};
use annulus_ring::{Bucket, Key};
use bytes::Bytes;
use tokio::time::Instant;

use crate::{Client, Entered, Refusal, Transport};

/// One request to the node waits for changes this long at most.
pub const LONGEST_WAIT: Duration = Duration::from_secs(10);

/// Pause before the next read, if the feed has shown a new value but the read has not found it. Some replicas may not have it yet.
const READ_AGAIN: Duration = Duration::from_millis(100);

/// A client that knows a state of a key, and wants another one.
pub trait Watcher {
    /// What the client gets if a read succeeds.
    type Response;
    /// What it gets otherwise.
    type Error: From<Refusal>;

    /// Reads the key once.
    fn read(&self) -> impl Future<Output = Result<Self::Response, Self::Error>>;

    /// Whether this tells the client nothing new.
    fn is_known(&self, response: &Self::Response) -> bool;

    /// Whether the client knows the state with this entity tag. `None` stands for no value.
    fn knows(&self, etag: Option<u128>) -> bool;
}

/// The page in the node's reply to a request for changes.
pub fn expect_page(reply: Reply) -> Result<Arc<ChangesPage>, Refusal> {
    match reply? {
        Answer::Changes(page) => Ok(page),
        _ => Err(Refusal::Unexpected),
    }
}

impl<T: Transport> Client<T> {
    /// Returns the first response that is new to the client, or the last one after `wait`. While it waits, the request is not in progress.
    pub async fn until_changed<W: Watcher>(
        self: &Rc<Self>,
        (bucket, key): (&Bucket, &Key),
        watcher: W,
        wait: Duration,
        entered: Entered,
    ) -> Result<W::Response, W::Error> {
        let deadline = Instant::now() + wait;
        let response = watcher.read().await?;
        if !watcher.is_known(&response) {
            return Ok(response);
        }
        let _feeding = self.enter_feed()?;
        let mut request = ChangesRequest {
            bucket: bucket.clone(),
            since: Since::Now,
            prefix: Bytes::copy_from_slice(key.as_bytes()),
            part: Part::WHOLE,
            values: Values::LeftOut,
            limit: MAX_CHANGES,
            wait: Duration::ZERO,
        };
        request.since = self.present(&request).await?;
        // The value may have changed before the token.
        let mut response = watcher.read().await?;
        drop(entered);
        let mut has_changed = false;
        while watcher.is_known(&response) {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            request.wait = left.min(if has_changed { READ_AGAIN } else { LONGEST_WAIT });
            let Some(reply) = self.wait_for(self.ask(Request::Changes(request.clone()))).await else {
                break;
            };
            if let Err(Failure::FeedTokenTooOld { .. }) = reply {
                // The token is internal, so the client could not act on this failure.
                request.since = self.present(&request).await?;
                response = watcher.read().await?;
                continue;
            }
            let page = expect_page(reply)?;
            has_changed = last_state(&page, key).map_or(has_changed, |etag| !watcher.knows(etag));
            if has_changed {
                response = watcher.read().await?;
            } else if request.wait == left && page.events.is_empty() && !page.has_more {
                // The value may have expired, which the feed reports later.
                return watcher.read().await;
            }
            request.since = Since::Token(page.token.clone());
        }
        Ok(response)
    }

    /// The present place in the feed of this request.
    async fn present(self: &Rc<Self>, request: &ChangesRequest) -> Result<Since, Refusal> {
        let request = ChangesRequest {
            since: Since::Now,
            wait: Duration::ZERO,
            ..request.clone()
        };
        let page = expect_page(self.ask(Request::Changes(request)).await)?;
        Ok(Since::Token(page.token.clone()))
    }
}

/// The key's last state in this page, for [`Watcher::knows`]. `None` if the page does not have the key.
fn last_state(page: &ChangesPage, key: &Key) -> Option<Option<u128>> {
    page.events.iter().rev().find_map(|event| match event {
        Event::Key(event) if event.key == *key => Some(match event.state {
            KeyState::Present { etag, .. } => Some(etag),
            KeyState::Absent { .. } | KeyState::Exported(_) | KeyState::Digest(_) | KeyState::Object(_) => None,
        }),
        _ => None,
    })
}
