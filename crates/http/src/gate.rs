//! Limits the connections, the requests in progress, the feeds and the memory for their bodies. What is above a limit is refused before any work is
//! done for it.

use std::sync::{
    Arc,
    atomic::{AtomicUsize, Ordering::Relaxed},
};

use annulus_coordinator::LARGE_ANSWER_BYTES;
use bytes::Bytes;

use crate::limits::{Limits, PAGE_BYTES};
use crate::problem::{OVERLOADED, Problem};
use crate::read_turns::ReadTurns;

/// The requests in progress that operators may have beyond the limit.
const FOR_OPERATORS: usize = 16;

/// Counts and their limits, shared by all threads that serve clients.
#[derive(Debug)]
pub(crate) struct Gate {
    connections: Counted,
    requests: Counted,
    feeds: Counted,
    bytes: Counted,
    page_bytes: Counted,
    answer_bytes: Counted,
    pub(crate) read_turns: ReadTurns,
}

/// A count with a limit.
#[derive(Debug)]
struct Counted {
    most: usize,
    now: AtomicUsize,
}

impl Counted {
    fn new(most: usize) -> Self {
        Self {
            most,
            now: AtomicUsize::new(0),
        }
    }

    /// Adds `more`, unless the limit would be exceeded.
    fn add(&self, more: usize) -> bool {
        self.add_within(more, self.most)
    }

    fn add_within(&self, more: usize, most: usize) -> bool {
        let is_within = self.now.fetch_add(more, Relaxed).saturating_add(more) <= most;
        if !is_within {
            self.subtract(more);
        }
        is_within
    }

    fn subtract(&self, less: usize) {
        self.now.fetch_sub(less, Relaxed);
    }

    fn get(&self) -> usize {
        self.now.load(Relaxed)
    }
}

impl Gate {
    pub(crate) fn new(limits: &Limits) -> Arc<Self> {
        Arc::new(Self {
            connections: Counted::new(limits.max_connections),
            requests: Counted::new(limits.max_inflight_requests),
            feeds: Counted::new(limits.max_feeds()),
            bytes: Counted::new(limits.max_inflight_bytes),
            page_bytes: Counted::new(limits.max_inflight_bytes.max(PAGE_BYTES)),
            // The reads that have a turn take one half. The other one is for slow clients.
            answer_bytes: Counted::new(limits.max_inflight_bytes.saturating_mul(2)),
            read_turns: ReadTurns::new(limits),
        })
    }

    /// Admits a connection until the guard is dropped; `None` if too many are open.
    pub(crate) fn connect(self: &Arc<Self>) -> Option<Connected> {
        self.connections.add(1).then(|| Connected(Arc::clone(self)))
    }

    /// Admits a request until the guard is dropped; `None` if too many are in progress.
    pub(crate) fn enter(self: &Arc<Self>) -> Option<Entered> {
        self.requests.add(1).then(|| Entered(Arc::clone(self)))
    }

    /// The same for a request that is not about data. A few more of these fit, so that operators can see why a node is overloaded.
    pub(crate) fn enter_as_operator(self: &Arc<Self>) -> Option<Entered> {
        let most = self.requests.most.saturating_add(FOR_OPERATORS);
        self.requests.add_within(1, most).then(|| Entered(Arc::clone(self)))
    }

    /// Admits a feed until the guard is dropped; `None` if too many are open.
    pub(crate) fn feed(self: &Arc<Self>) -> Option<Feeding> {
        self.feeds.add(1).then(|| Feeding(Arc::clone(self)))
    }

    /// Whether there is memory for a body of this length now.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        self.bytes().saturating_add(bytes) <= self.bytes.most
    }

    /// Reserves memory for a body until the guard is dropped; `None` if there is not enough left.
    pub(crate) fn hold(self: &Arc<Self>, bytes: usize) -> Option<Held> {
        let mut held = Held {
            gate: Arc::clone(self),
            bytes: 0,
        };
        held.grow(bytes).then_some(held)
    }

    /// Reserves memory for a full page of changes. `None` if other clients have not taken enough of theirs yet.
    pub(crate) fn page(self: &Arc<Self>) -> Option<PageMemory> {
        self.page_bytes.add(PAGE_BYTES).then(|| PageMemory {
            gate: Arc::clone(self),
            bytes: PAGE_BYTES,
        })
    }

    /// Counts the memory of a page that begins with the next change. Until then, it needs none.
    pub(crate) fn later_page(self: &Arc<Self>) -> PageMemory {
        PageMemory {
            gate: Arc::clone(self),
            bytes: 0,
        }
    }

    /// Counts the answer to a read until it was sent, or refuses it. The last one that is admitted may exceed the limit, so none is too large.
    pub(crate) fn unsent(self: &Arc<Self>, answer: Bytes) -> Result<Bytes, Problem> {
        if answer.len() >= LARGE_ANSWER_BYTES {
            self.check_unsent()?;
        }
        Ok(self.unsent_anyway(answer))
    }

    /// Fails if there is no memory for another large answer.
    pub(crate) fn check_unsent(&self) -> Result<(), Problem> {
        if self.answer_bytes.get() < self.answer_bytes.most {
            return Ok(());
        }
        let detail = "the node's memory for answers is used up by clients that have not read theirs; retry";
        Err(OVERLOADED.because(detail).fact("outcome", "none"))
    }

    /// Counts an answer that can no longer be refused, because its request has written.
    pub(crate) fn unsent_anyway(self: &Arc<Self>, answer: Bytes) -> Bytes {
        let bytes = answer.len();
        if bytes < LARGE_ANSWER_BYTES {
            return answer;
        }
        self.answer_bytes.now.fetch_add(bytes, Relaxed);
        let gate = Arc::clone(self);
        guarded(answer, AnswerMemory { gate, bytes })
    }

    /// Whether unsent answers take half of their memory, so that no client should ask for several at once.
    pub(crate) fn has_many_unsent(&self) -> bool {
        self.answer_bytes.get() >= self.answer_bytes.most / 2
    }

    /// The number of open connections.
    pub(crate) fn connections(&self) -> usize {
        self.connections.get()
    }

    /// The number of requests in progress.
    pub(crate) fn requests(&self) -> usize {
        self.requests.get()
    }

    /// The number of open feeds.
    pub(crate) fn feeds(&self) -> usize {
        self.feeds.get()
    }

    /// Bytes reserved for pages of changes.
    pub(crate) fn page_bytes(&self) -> usize {
        self.page_bytes.get()
    }

    /// Bytes reserved for request bodies.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }
}

/// Guard of an open connection.
#[derive(Debug)]
pub(crate) struct Connected(Arc<Gate>);

impl Drop for Connected {
    fn drop(&mut self) {
        self.0.connections.subtract(1);
    }
}

/// Guard of a request in progress.
#[derive(Debug)]
pub(crate) struct Entered(Arc<Gate>);

impl Drop for Entered {
    fn drop(&mut self) {
        self.0.requests.subtract(1);
    }
}

/// Guard of a request that waits for changes. It is no request in progress: it costs the node nothing until there is a change.
#[derive(Debug)]
pub(crate) struct Feeding(Arc<Gate>);

impl Drop for Feeding {
    fn drop(&mut self) {
        self.0.feeds.subtract(1);
    }
}

/// Guard of the memory for a page of changes.
#[derive(Debug)]
pub(crate) struct PageMemory {
    gate: Arc<Gate>,
    bytes: usize,
}

impl PageMemory {
    /// Reserves the memory that the page needs, until all its connections have sent it.
    pub(crate) fn hold(mut self, page: Bytes) -> Bytes {
        self.gate.page_bytes.now.fetch_add(page.len(), Relaxed);
        self.gate
            .page_bytes
            .subtract(std::mem::replace(&mut self.bytes, page.len()));
        guarded(page, self)
    }
}

impl Drop for PageMemory {
    fn drop(&mut self) {
        self.gate.page_bytes.subtract(self.bytes);
    }
}

/// Guard of the memory for an answer that was not sent yet.
struct AnswerMemory {
    gate: Arc<Gate>,
    bytes: usize,
}

impl Drop for AnswerMemory {
    fn drop(&mut self) {
        self.gate.answer_bytes.subtract(self.bytes);
    }
}

/// The same bytes, which keep a guard until their last clone is dropped.
pub(crate) fn guarded(bytes: Bytes, guard: impl Send + 'static) -> Bytes {
    struct Guarded<G>(Bytes, G);
    impl<G> AsRef<[u8]> for Guarded<G> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }
    Bytes::from_owner(Guarded(bytes, guard))
}

/// Guard of the memory reserved for a body.
#[derive(Debug)]
pub(crate) struct Held {
    gate: Arc<Gate>,
    bytes: usize,
}

impl Held {
    /// Reserves more bytes; `false` if there is not enough memory left.
    pub(crate) fn grow(&mut self, bytes: usize) -> bool {
        let is_within = self.gate.bytes.add(bytes);
        if is_within {
            self.bytes += bytes;
        }
        is_within
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        self.gate.bytes.subtract(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_get_in_when_clients_have_reached_the_limit() {
        let gate = Gate::new(&Limits {
            max_inflight_requests: 1,
            ..Limits::default()
        });
        let _client = gate.enter();
        assert!(gate.enter().is_none());
        let operators: Vec<Entered> = std::iter::from_fn(|| gate.enter_as_operator()).collect();
        assert_eq!(operators.len(), FOR_OPERATORS);
    }

    #[test]
    fn a_page_counts_until_it_was_sent() {
        let gate = Gate::new(&Limits {
            max_inflight_bytes: 2 * PAGE_BYTES,
            ..Limits::default()
        });
        let first = gate.page().expect("there is room");
        let sent = first.hold(Bytes::from(vec![0; 2 * PAGE_BYTES + 1]));
        let shared = sent.clone();
        drop(sent);
        assert!(gate.page().is_none());
        let waiting = gate.later_page();
        drop(shared);
        let both = [gate.page(), gate.page()];
        assert!(both.iter().all(Option::is_some));
        assert!(gate.page().is_none());
        drop(waiting);
    }
}
