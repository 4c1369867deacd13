//! The body of a feed without end. It asks the node for one page after the other.
//!
//! The next page is requested once the connection has taken the last one. So a slow reader holds one page at most, and the sweep closes
//! the connection of a reader that has stopped. If all readers together hold too much, those that still have many changes to read wait.

use std::{
    collections::VecDeque,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
    time::Duration,
};

use annulus_coordinator::{ChangesPage, ChangesRequest, Reply, Request, Served, Since};
use annulus_gateway::{Entered, Gate, Held, expect_page};
use bytes::Bytes;
use http_body::Frame;
use tokio::time::Instant;

use super::format::Format;
use crate::{activity::Phase, problem::Problem, state::Connection};

/// While there are events, a token follows at most this often, unless it is whole.
const TOKEN_EVERY: Duration = Duration::from_secs(1);
/// Pause before another look whether other readers have taken their pages.
const PAUSE: Duration = Duration::from_millis(50);
/// When a browser connects again after the node has stopped. By default it waits for several seconds.
const RECONNECT_AFTER: Duration = Duration::from_secs(1);

/// Waits for a page, and for memory to hold it.
type Next = Pin<Box<dyn Future<Output = (Reply, Held)>>>;

pub(super) struct Stream {
    connection: Rc<Connection>,
    format: Format,
    /// The request for the next page.
    request: ChangesRequest,
    next: Option<Next>,
    /// Whether the next page can follow at once.
    has_more: bool,
    /// Whether the token of the last page is whole.
    is_whole: bool,
    /// Which region has answered the last page.
    served: Option<Served>,
    unsent: VecDeque<Bytes>,
    tokens: Tokens,
    heartbeat: Duration,
    has_ended: bool,
    _feeding: Entered,
}

impl Stream {
    /// Begins with `page`. `request` is the one that it answers, with the time to wait for further pages.
    pub(super) fn new(
        connection: &Rc<Connection>,
        request: ChangesRequest,
        page: &ChangesPage,
        format: Format,
        feeding: Entered,
        memory: Held,
    ) -> Stream {
        let mut stream = Stream {
            connection: Rc::clone(connection),
            format,
            heartbeat: request.wait,
            request,
            next: None,
            has_more: false,
            is_whole: false,
            served: None,
            unsent: VecDeque::new(),
            tokens: Tokens::default(),
            has_ended: false,
            _feeding: feeding,
        };
        stream.add(page, memory);
        stream
    }

    /// Sends this first.
    pub(super) fn after(mut self, start: Bytes) -> Stream {
        if !start.is_empty() {
            self.unsent.push_front(start);
        }
        self
    }

    fn add(&mut self, page: &ChangesPage, memory: Held) {
        if !page.events.is_empty() {
            self.connection.server.metrics.feed_events(page.events.len());
            let events = self.format.events(page, &self.request.values, memory);
            self.unsent.push_back(events);
        }
        self.has_more = page.has_more;
        self.is_whole = page.is_whole;
        self.served.clone_from(&page.served);
        self.request.since = Since::Token(page.token.clone());
        if self.tokens.is_due_after(page, Instant::now()) {
            self.unsent.push_back(self.format.token_of(page));
        }
        // The token of the last events must not wait for the heartbeat.
        self.request.wait = if self.tokens.is_missing {
            self.heartbeat.min(TOKEN_EVERY)
        } else {
            self.heartbeat
        };
    }

    /// Ends the feed because of a problem, or because the node stops. The reader can continue after the last event, through any node.
    fn end(&mut self, problem: Option<Problem>) {
        self.has_ended = true;
        let retry = match problem {
            None => self.format.retry(RECONNECT_AFTER),
            Some(_) => Bytes::new(),
        };
        if let Since::Token(token) = &self.request.since
            && (self.tokens.is_missing || !retry.is_empty())
        {
            let last = [retry, self.format.token(token, self.is_whole, self.served.as_ref())];
            self.unsent.push_back(last.concat().into());
        }
        if let Some(mut problem) = problem {
            if problem.is_likely_to_pass() {
                problem = problem.advise("continue after the last token, through any node");
            }
            self.unsent.push_back(self.format.error(&problem));
        }
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<(Reply, Held)> {
        let next = self.next.get_or_insert_with(|| {
            let connection = Rc::clone(&self.connection);
            let request = Request::Changes(self.request.clone());
            let has_more = self.has_more;
            Box::pin(async move {
                let memory = if has_more {
                    room_for_page(connection.gate()).await
                } else {
                    connection.gate().later_page()
                };
                connection.give_way().await;
                (connection.ask(request).await, memory)
            })
        });
        let reply = next.as_mut().poll(cx);
        if reply.is_ready() {
            self.next = None;
        }
        reply
    }
}

/// Waits until other readers have taken their pages.
async fn room_for_page(gate: &Gate) -> Held {
    loop {
        if let Ok(memory) = gate.page() {
            return memory;
        }
        tokio::time::sleep(PAUSE).await;
    }
}

impl http_body::Body for Stream {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let stream = self.get_mut();
        loop {
            if let Some(data) = stream.unsent.pop_front() {
                return Poll::Ready(Some(Ok(Frame::data(data))));
            }
            if stream.has_ended {
                return Poll::Ready(None);
            }
            // `drain` wakes the task of every connection.
            if stream.connection.server.is_draining() {
                stream.end(None);
                continue;
            }
            let (reply, memory) = ready!(stream.poll_next(cx));
            match expect_page(reply) {
                Ok(page) => stream.add(&page, memory),
                Err(refusal) => stream.end(Some(refusal.into())),
            }
        }
    }
}

/// hyper drops the body after its end, and at once if the request was HEAD.
impl Drop for Stream {
    fn drop(&mut self) {
        self.connection.activity.enter(Phase::Answering);
    }
}

/// Decides when the reader gets a token.
#[derive(Debug, Default)]
struct Tokens {
    sent: Option<Instant>,
    /// The reader has events whose token was not sent yet.
    is_missing: bool,
}

impl Tokens {
    /// Whether the page's token must be sent now. A page without events comes after a heartbeat. A reader may hold events back until a whole token.
    fn is_due_after(&mut self, page: &ChangesPage, now: Instant) -> bool {
        let is_heartbeat = page.events.is_empty() && !page.has_more;
        let is_due = is_heartbeat || page.is_whole || self.sent.is_none_or(|sent| now - sent >= TOKEN_EVERY);
        if is_due {
            self.sent = Some(now);
        }
        self.is_missing = !is_due;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use annulus_coordinator::{Event, Rendered};

    use super::*;

    #[test]
    fn token_follows_once_a_second_and_after_each_heartbeat() {
        let page = |events: &[Event], has_more| ChangesPage {
            next_key: None,
            events: events.to_vec(),
            token: "t".to_owned(),
            has_more,
            is_unanimous: false,
            complete_until_ms: None,
            served: None,
            is_whole: false,
            lines: Rendered::default(),
            server_sent: Rendered::default(),
        };
        let (event, step, heartbeat) = (page(&[Event::SnapshotBegin], false), page(&[], true), page(&[], false));
        let whole = ChangesPage {
            is_whole: true,
            ..page(&[Event::SnapshotBegin], true)
        };
        let (mut tokens, start) = (Tokens::default(), Instant::now());
        let mut after = |page, millis| tokens.is_due_after(page, start + Duration::from_millis(millis));
        assert!(after(&event, 0), "the first page");
        assert!(!after(&event, 1));
        assert!(!after(&step, 999));
        assert!(after(&event, 1000));
        assert!(!after(&event, 1999));
        assert!(after(&heartbeat, 1999));
        assert!(after(&heartbeat, 2000));
        assert!(after(&whole, 2001), "a whole token never waits");
    }
}
