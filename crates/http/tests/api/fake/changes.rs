//! The changes that the fake node knows, and the requests that wait for more. No time passes here: tests end the waiting.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
    time::Duration,
};

use annulus_causality::{Version, etag};
use annulus_coordinator::{
    Answer, ChangesPage, ChangesRequest, Event, Failure, KeyEvent, KeyState, Removal, Rendered, Reply, Served, Since,
    Values,
};
use annulus_ring::Key;
use bytes::Bytes;
use tokio::sync::{Notify, Semaphore};

/// The changes of all buckets. A token is the name of the bucket and a place in this list.
pub(crate) struct Changes {
    events: RefCell<Vec<(String, KeyEvent)>>,
    woken: Notify,
    /// How often the waiting was ended, and the failure that the last requests got.
    ended: Cell<u64>,
    failure: RefCell<Option<Failure>>,
    waiting: Semaphore,
}

impl Default for Changes {
    fn default() -> Self {
        Self {
            events: RefCell::default(),
            woken: Notify::new(),
            ended: Cell::default(),
            failure: RefCell::default(),
            waiting: Semaphore::new(0),
        }
    }
}

impl Changes {
    /// Records what a key holds after a write.
    pub(crate) fn record(&self, (bucket, key): &(String, Vec<u8>), versions: &[Version], revision: Option<u64>) {
        let mut events = self.events.borrow_mut();
        let number = events.len() as u128 + 1;
        let state = match versions {
            [] => KeyState::Absent {
                reason: Removal::Deleted,
            },
            versions => KeyState::Present {
                etag: etag(&versions.iter().collect::<Vec<_>>()),
                versions: versions.to_vec(),
            },
        };
        let event = KeyEvent {
            key: Key::parse(key.clone()).expect("it was one"),
            id: number,
            token: format!("token-{number}"),
            state,
            revision,
        };
        events.push((bucket.clone(), event));
        self.woken.notify_waiters();
    }

    /// Waits until one more request waits for a change.
    pub(crate) async fn is_awaited(&self) {
        self.waiting.acquire().await.expect("never closed").forget();
    }

    /// The time of all waiting requests is over.
    pub(crate) fn end_waiting(&self) {
        self.ended.set(self.ended.get() + 1);
        self.woken.notify_waiters();
    }

    /// All waiting requests fail.
    pub(crate) fn fail(&self, failure: Failure) {
        self.failure.replace(Some(failure));
        self.end_waiting();
    }

    pub(super) async fn answer(self: Rc<Self>, request: ChangesRequest) -> Reply {
        let from = match &request.since {
            Since::Beginning => return Ok(Answer::Changes(Arc::new(self.snapshot(&request)))),
            Since::Now => self.events.borrow().len(),
            Since::Token(token) if token == "old" => {
                return Err(Failure::FeedTokenTooOld {
                    detail: "start again with since=0".to_owned(),
                });
            }
            Since::Token(token) => {
                let place = token.strip_prefix(&format!("{}:", request.bucket));
                place
                    .and_then(|place| place.parse().ok())
                    .ok_or_else(|| Failure::InvalidFeedToken {
                        detail: "the token is of another bucket".to_owned(),
                    })?
            }
        };
        let ended = self.ended.get();
        let mut is_waiting = false;
        loop {
            let woken = self.woken.notified();
            let page = self.page(&request, from);
            if !page.events.is_empty() || request.wait.is_zero() {
                return Ok(Answer::Changes(Arc::new(page)));
            }
            if !std::mem::replace(&mut is_waiting, true) {
                self.waiting.add_permits(1);
            }
            woken.await;
            if self.ended.get() != ended {
                return match self.failure.take() {
                    Some(failure) => Err(failure),
                    None => Ok(Answer::Changes(Arc::new(page))),
                };
            }
        }
    }

    fn page(&self, request: &ChangesRequest, from: usize) -> ChangesPage {
        let all = self.events.borrow();
        let wanted = |(bucket, event): &(String, KeyEvent)| {
            bucket == request.bucket.as_str() && event.key.as_bytes().starts_with(&request.prefix)
        };
        let mut later = all.iter().enumerate().skip(from).filter(|(_, event)| wanted(event));
        let (mut events, mut end) = (Vec::new(), all.len());
        for (at, (_, event)) in later.by_ref().take(request.limit) {
            events.push(shown(event, request.values.clone()));
            end = at + 1;
        }
        let has_more = later.next().is_some();
        if !has_more {
            end = all.len();
        }
        let is_strong = |event: &Event| matches!(event, Event::Key(event) if event.revision.is_some());
        ChangesPage {
            is_whole: !has_more && events.iter().any(is_strong),
            next_key: None,
            events,
            token: format!("{}:{end}", request.bucket),
            has_more,
            is_unanimous: false,
            complete_until_ms: None,
            served: (request.bucket.as_str() == "lagging").then(|| Served {
                region: "eu".to_owned(),
                behind: Some(Duration::from_secs(12)),
            }),
            lines: Rendered::default(),
            server_sent: Rendered::default(),
        }
    }

    fn snapshot(&self, request: &ChangesRequest) -> ChangesPage {
        let everything = ChangesRequest {
            limit: usize::MAX,
            ..request.clone()
        };
        let mut page = self.page(&everything, 0);
        let mut latest = BTreeMap::new();
        for event in page.events {
            if let Event::Key(event) = event {
                latest.insert(event.key.as_bytes().to_vec(), event);
            }
        }
        let present = latest
            .into_values()
            .filter(|event| matches!(event.state, KeyState::Present { .. }))
            .map(Event::Key);
        page.events = [Event::SnapshotBegin]
            .into_iter()
            .chain(present)
            .chain([Event::SnapshotEnd])
            .collect();
        page
    }
}

fn shown(event: &KeyEvent, values: Values) -> Event {
    let mut event = event.clone();
    if let (KeyState::Present { versions, .. }, Values::LeftOut) = (&mut event.state, values) {
        versions.iter_mut().for_each(|version| version.value = Bytes::new());
    }
    Event::Key(event)
}
