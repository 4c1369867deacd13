//! Limits the connections, the requests in progress, the feeds and the memory for their bodies. What is above a limit is refused before any work is
//! done for it.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use annulus_coordinator::{Failure, LARGE_ANSWER_BYTES};
use annulus_metrics::Text;
use bytes::Bytes;

use crate::{Purpose, Refusal, read_turns::ReadTurns, refusal::overloaded};

/// The requests in progress that operators may have beyond the limit.
const FOR_OPERATORS: usize = 16;

/// Usual size of a full page of changes, in bytes.
const PAGE_BYTES: usize = 1 << 20;

/// What all clients of a node may take up together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GateLimits {
    /// Largest value, in bytes.
    pub max_value_bytes: usize,
    /// Most open connections. Half as many requests may wait for changes.
    pub max_connections: usize,
    /// Most memory for the bodies of requests, in bytes. The pages of change feeds may use as much again, and so may the values that are being read.
    pub max_inflight_bytes: usize,
    /// Most requests in progress.
    pub max_inflight_requests: usize,
}

impl Default for GateLimits {
    fn default() -> Self {
        Self {
            max_value_bytes: 1 << 20,
            max_connections: 20_000,
            max_inflight_bytes: 256 << 20,
            max_inflight_requests: 8192,
        }
    }
}

/// Counts and their limits, shared by all threads that serve clients.
#[derive(Debug)]
pub struct Gate {
    /// The limits, as they were configured.
    pub limits: GateLimits,
    /// A read of a single key waits here while values are large.
    pub read_turns: ReadTurns,
    connections: Counted,
    requests: Counted,
    feeds: Counted,
    bytes: Counted,
    page_bytes: Counted,
    answer_bytes: Counted,
}

/// A count with a limit.
#[derive(Clone, Debug)]
struct Counted {
    most: usize,
    now: Arc<AtomicUsize>,
}

impl Counted {
    fn new(most: usize) -> Self {
        let now = Arc::default();
        Self { most, now }
    }

    /// A guard that holds nothing yet.
    #[inline]
    fn guard(&self) -> Held {
        let of = self.clone();
        Held { of, amount: 0 }
    }

    #[inline]
    fn take(&self, amount: usize) -> Option<Held> {
        let mut held = self.guard();
        held.add(amount).then_some(held)
    }

    #[inline]
    fn get(&self) -> usize {
        self.now.load(Relaxed)
    }
}

impl Gate {
    /// With nothing in use.
    pub fn new(limits: GateLimits) -> Self {
        Self {
            limits,
            read_turns: ReadTurns::new(limits),
            connections: Counted::new(limits.max_connections),
            requests: Counted::new(limits.max_inflight_requests),
            // Half of the connections remain for other requests.
            feeds: Counted::new(limits.max_connections.div_ceil(2)),
            bytes: Counted::new(limits.max_inflight_bytes),
            page_bytes: Counted::new(limits.max_inflight_bytes.max(PAGE_BYTES)),
            // The reads that have a turn take one half. The other one is for slow clients.
            answer_bytes: Counted::new(limits.max_inflight_bytes.saturating_mul(2)),
        }
    }

    /// Admits a connection; `None` if too many are open.
    pub fn connect(&self) -> Option<Held> {
        self.connections.take(1)
    }

    /// Admits a request; `None` if too many are in progress.
    #[inline]
    pub(crate) fn enter(&self, purpose: Purpose) -> Option<Held> {
        let mut held = self.requests.guard();
        if purpose == Purpose::Operating {
            held.of.most = held.of.most.saturating_add(FOR_OPERATORS);
        }
        held.add(1).then_some(held)
    }

    pub(crate) fn feed(&self) -> Result<Held, Refusal> {
        self.feeds.take(1).ok_or(Refusal::TooManyFeeds(self.feeds.most))
    }

    /// Begins to count a body, if there is memory for its expected length now.
    ///
    /// The memory is reserved [as the body arrives](Held::grow). Otherwise clients that send nothing could use up all of it.
    #[inline]
    pub fn body(&self, expected: usize) -> Result<Held, Failure> {
        let has_room = self.bytes.get().saturating_add(expected) <= self.bytes.most;
        has_room.then(|| self.bytes.guard()).ok_or_else(no_room)
    }

    /// Reserves memory for a body that has arrived.
    pub fn hold(&self, bytes: usize) -> Result<Held, Failure> {
        self.bytes.take(bytes).ok_or_else(no_room)
    }

    /// Reserves memory for a full page of changes. Fails if other clients have not taken enough of theirs yet.
    pub fn page(&self) -> Result<Held, Failure> {
        let detail = "other clients have asked for changes and do not read them; nothing was skipped, so send the request again, or use another node";
        self.page_bytes.take(PAGE_BYTES).ok_or_else(|| overloaded(detail))
    }

    /// Counts the memory of a page that begins with the next change. Until then, it needs none.
    pub fn later_page(&self) -> Held {
        self.page_bytes.guard()
    }

    /// Counts the answer to a read until it was sent, or refuses it. The last one that is admitted may exceed the limit, so none is too large.
    #[inline]
    pub fn unsent(&self, answer: Bytes) -> Result<Bytes, Failure> {
        if answer.len() >= LARGE_ANSWER_BYTES {
            self.check_unsent()?;
        }
        Ok(self.unsent_anyway(answer))
    }

    /// Fails if there is no memory for another large answer.
    pub fn check_unsent(&self) -> Result<(), Failure> {
        let has_room = self.answer_bytes.get() < self.answer_bytes.most;
        let detail = "its memory for answers is used up by clients that have not read theirs; retry";
        has_room.ok_or_else(|| overloaded(detail))
    }

    /// Counts an answer that can no longer be refused, because its request has written.
    #[inline]
    pub fn unsent_anyway(&self, answer: Bytes) -> Bytes {
        if answer.len() < LARGE_ANSWER_BYTES {
            return answer;
        }
        self.answer_bytes.guard().hold(answer)
    }

    /// Whether unsent answers take half of their memory, so that no client should ask for several at once.
    pub fn has_many_unsent(&self) -> bool {
        self.answer_bytes.get() >= self.answer_bytes.most / 2
    }

    pub(crate) fn metrics(&self) -> String {
        let mut text = Text::default();
        let mut gauge = |name, help, counted: &Counted| text.gauge(name, help).value(counted.get());
        gauge("http_connections", "Open connections.", &self.connections);
        gauge("http_requests_in_progress", "Requests in progress.", &self.requests);
        gauge("http_body_bytes", "Bytes of request bodies in memory.", &self.bytes);
        let help = "Requests that wait for changes, and streams of changes.";
        gauge("http_feeds", help, &self.feeds);
        let help = "Bytes of changes that readers have not taken yet.";
        gauge("http_feed_bytes", help, &self.page_bytes);
        text.finish()
    }
}

fn no_room() -> Failure {
    overloaded("its memory for request bodies is used up; nothing was done, so retry")
}

/// A part of one of the [`Gate`]'s counts, until this is dropped.
#[derive(Debug)]
pub struct Held {
    of: Counted,
    amount: usize,
}

impl Held {
    /// Adds `more`, unless the limit would be exceeded.
    #[inline]
    fn add(&mut self, more: usize) -> bool {
        let is_within = self.of.now.fetch_add(more, Relaxed).saturating_add(more) <= self.of.most;
        if is_within {
            self.amount += more;
        } else {
            self.of.now.fetch_sub(more, Relaxed);
        }
        is_within
    }

    /// Reserves memory for more of a [body](Gate::body).
    #[inline]
    pub fn grow(&mut self, bytes: usize) -> Result<(), Failure> {
        self.add(bytes).ok_or_else(no_room)
    }

    /// Counts these bytes instead of what was reserved, until all their clones are dropped.
    pub fn hold(mut self, bytes: Bytes) -> Bytes {
        self.of.now.fetch_add(bytes.len(), Relaxed);
        let reserved = std::mem::replace(&mut self.amount, bytes.len());
        self.of.now.fetch_sub(reserved, Relaxed);
        guarded(bytes, self)
    }
}

impl Drop for Held {
    #[inline]
    fn drop(&mut self) {
        self.of.now.fetch_sub(self.amount, Relaxed);
    }
}

/// The same bytes, which keep a guard until their last clone is dropped.
pub fn guarded(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<G>(Bytes, G);
    impl<G> AsRef<[u8]> for Guarded<G> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Guarded(bytes, guard))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_get_in_when_clients_have_reached_the_limit() {
        let gate = Gate::new(GateLimits {
            max_inflight_requests: 1,
            ..GateLimits::default()
        });
        let _client = gate.enter(Purpose::Data);
        assert!(gate.enter(Purpose::Data).is_none());
        let operators: Vec<Held> = std::iter::from_fn(|| gate.enter(Purpose::Operating)).collect();
        assert_eq!(operators.len(), FOR_OPERATORS);
    }

    #[test]
    fn a_page_counts_until_it_was_sent() {
        let gate = Gate::new(GateLimits {
            max_inflight_bytes: 2 * PAGE_BYTES,
            ..GateLimits::default()
        });
        let first = gate.page().expect("there is room");
        let sent = first.hold(Bytes::from(vec![0; 2 * PAGE_BYTES + 1]));
        let shared = sent.clone();
        drop(sent);
        assert!(gate.page().is_err());
        let waiting = gate.later_page();
        drop(shared);
        let both = [gate.page(), gate.page()];
        assert!(both.iter().all(Result::is_ok));
        assert!(gate.page().is_err());
        drop(waiting);
    }
}
