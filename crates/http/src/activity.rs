//! Records what each connection is doing and since when, so that the sweep can close overdue ones.
//!
//! Time is counted in ticks of the sweep. Recording an event therefore reads no clock and sets no timer.

use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    task::Waker,
    time::Duration,
};

use crate::{
    limits::{Limits, MIN_BODY_RATE},
    recent_bytes::RecentBytes,
};

/// Longest time to keep discarding a client's input after its response.
const LONGEST_LINGER: Duration = Duration::from_secs(5);

/// While unread answers use all their memory, a connection is closed if its client reads nothing for this long.
const LONGEST_STALL: Duration = Duration::from_secs(1);

/// The time between two sweeps (a tick), and the limits in ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pace {
    pub(crate) tick: Duration,
    request: u32,
    idle: u32,
    linger: u32,
    stall: u32,
}

impl Pace {
    pub(crate) fn new(limits: &Limits) -> Self {
        let shortest = limits.request_timeout.min(limits.idle_timeout);
        let tick = (shortest / 20).clamp(Duration::from_millis(5), Duration::from_secs(1));
        // One tick more than the limit, so that a phase that began just before a tick still gets its full time.
        let ticks = |limit: Duration| limit.as_nanos().div_ceil(tick.as_nanos()).min(1 << 30) as u32 + 1;
        Self {
            tick,
            request: ticks(limits.request_timeout),
            idle: ticks(limits.idle_timeout),
            linger: ticks(limits.request_timeout.min(LONGEST_LINGER)),
            stall: ticks(LONGEST_STALL) - 1,
        }
    }
}

/// What a connection is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Waiting for the first byte of a request.
    Idle,
    /// Receiving the head of a request.
    Head,
    /// Receiving a body that is needed as a whole.
    Body,
    /// Waiting for more of a body that is processed as it arrives.
    Stream,
    /// The node is working on the request.
    Working,
    /// Waiting for a change of the data, possibly for minutes. A client that closes its side has left.
    Waiting,
    /// Sending the response.
    Answering,
    /// The response was sent, and further input is discarded. Closing at once could reset the connection before the
    /// client has read the response.
    Lingering,
}

/// Why the sweep closes a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Overdue {
    /// There was no request for `idle_timeout`.
    Idle,
    /// The client stopped sending its request, or sent it too slowly.
    Request,
    /// The client did not read the response.
    Response,
    /// The client has shown no credentials, and too many others have not either.
    Stranger,
}

/// The state of one connection, shared by its socket, its requests and the sweep.
#[derive(Debug)]
pub(crate) struct Activity {
    clock: Rc<Cell<u32>>,
    phase: Cell<Phase>,
    since: Cell<u32>,
    last_read: Cell<u32>,
    phase_bytes: Cell<u64>,
    blocked_since: Cell<Option<u32>>,
    /// Bytes read that are not counted for an account yet.
    pub(crate) received: Cell<u64>,
    /// Likewise, bytes written.
    pub(crate) sent: Cell<u64>,
    /// When the connection was opened, as long as it must show credentials and has not.
    stranger_since: Cell<Option<u32>>,
    read_ahead: Cell<bool>,
    cut_short: Cell<bool>,
    abandoned: Cell<bool>,
    pause: Cell<Option<Duration>>,
    waker: RefCell<Option<Waker>>,
    /// The latest bytes read, for [`crate::request_head`].
    pub(crate) recent: RefCell<RecentBytes>,
}

impl Activity {
    pub(crate) fn new(clock: Rc<Cell<u32>>) -> Self {
        let now = clock.get();
        Self {
            clock,
            phase: Cell::new(Phase::Idle),
            since: Cell::new(now),
            last_read: Cell::new(now),
            phase_bytes: Cell::new(0),
            blocked_since: Cell::new(None),
            received: Cell::new(0),
            sent: Cell::new(0),
            stranger_since: Cell::new(None),
            read_ahead: Cell::new(false),
            cut_short: Cell::new(false),
            abandoned: Cell::new(false),
            pause: Cell::new(None),
            waker: RefCell::new(None),
            recent: RefCell::default(),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        self.phase.get()
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.phase.set(phase);
        self.since.set(self.clock.get());
        self.last_read.set(self.clock.get());
        self.phase_bytes.set(0);
    }

    /// Starts a request whose head has been read completely.
    pub(crate) fn begin_request(&self) {
        self.read_ahead.set(false);
        self.recent.borrow_mut().mark_parsed();
        self.enter(Phase::Working);
    }

    pub(crate) fn note_read(&self, bytes: &[u8]) {
        let phase = self.phase.get();
        match phase {
            Phase::Body | Phase::Stream | Phase::Lingering => self.recent.borrow_mut().push_body(bytes),
            _ => self.recent.borrow_mut().push(bytes),
        }
        match phase {
            Phase::Idle => self.enter(Phase::Head),
            Phase::Working | Phase::Waiting | Phase::Answering => self.read_ahead.set(true),
            _ => {}
        }
        self.last_read.set(self.clock.get());
        self.phase_bytes.set(self.phase_bytes.get() + bytes.len() as u64);
        self.received.update(|count| count + bytes.len() as u64);
    }

    pub(crate) fn note_stranger(&self) {
        self.stranger_since.set(Some(self.clock.get()));
    }

    pub(crate) fn note_known(&self) {
        self.stranger_since.set(None);
    }

    /// For how many ticks the client has shown no credentials. `None` if it has, or need not.
    pub(crate) fn stranger_for(&self) -> Option<u32> {
        Some(self.clock.get().wrapping_sub(self.stranger_since.get()?))
    }

    pub(crate) fn note_write_blocked(&self) {
        if self.blocked_since.get().is_none() {
            self.blocked_since.set(Some(self.clock.get()));
        }
    }

    pub(crate) fn note_write(&self, bytes: usize) {
        self.sent.update(|count| count + bytes as u64);
        self.blocked_since.set(None);
    }

    /// Records that everything hyper wrote has reached the socket.
    pub(crate) fn note_flushed(&self) {
        if self.phase.get() == Phase::Answering {
            self.recent.borrow_mut().mark_parsed();
            self.enter(if self.read_ahead.get() {
                Phase::Head
            } else {
                Phase::Idle
            });
        }
    }

    /// Records that the request will not be read to its end, so the connection must close after the response.
    pub(crate) fn cut_short(&self) {
        self.cut_short.set(true);
    }

    pub(crate) fn is_cut_short(&self) -> bool {
        self.cut_short.get()
    }

    /// Reads nothing from the client for this time. It was asked to wait, and a client that does not wait must not keep the node busy
    /// with refusing its requests.
    pub(crate) fn pause(&self, pause: Duration) {
        self.pause.set(Some(pause));
    }

    pub(crate) fn take_pause(&self) -> Option<Duration> {
        self.pause.take()
    }

    /// Whether the sweep has decided to close the connection.
    pub(crate) fn is_abandoned(&self) -> bool {
        self.abandoned.get()
    }

    pub(crate) fn abandon(&self) {
        self.abandoned.set(true);
        self.wake();
    }

    pub(crate) fn keep_waker(&self, waker: &Waker) {
        let mut kept = self.waker.borrow_mut();
        if !kept.as_ref().is_some_and(|kept| kept.will_wake(waker)) {
            *kept = Some(waker.clone());
        }
    }

    pub(crate) fn wake(&self) {
        if let Some(waker) = &*self.waker.borrow() {
            waker.wake_by_ref();
        }
    }

    /// Whether the client has stopped reading an answer. Pages of changes have a memory of their own.
    pub(crate) fn has_stalled(&self, pace: Pace) -> bool {
        let is_long = |since| self.clock.get().wrapping_sub(since) > pace.stall;
        self.phase.get() != Phase::Waiting && self.blocked_since.get().is_some_and(is_long)
    }

    /// The limit that the connection has exceeded, if any.
    pub(crate) fn overdue(&self, pace: Pace) -> Option<Overdue> {
        let now = self.clock.get();
        let longer_than = |since: u32, limit: u32| now.wrapping_sub(since) > limit;
        if self
            .blocked_since
            .get()
            .is_some_and(|since| longer_than(since, pace.request))
        {
            return Some(Overdue::Response);
        }
        let (late, overdue) = match self.phase.get() {
            Phase::Idle => (longer_than(self.since.get(), pace.idle), Overdue::Idle),
            // Counted from the first byte, so a client cannot keep the connection open with a byte now and then.
            Phase::Head => (longer_than(self.since.get(), pace.request), Overdue::Request),
            Phase::Lingering => (longer_than(self.since.get(), pace.linger), Overdue::Request),
            Phase::Stream => (longer_than(self.last_read.get(), pace.request), Overdue::Request),
            Phase::Body => {
                let stopped = longer_than(self.last_read.get(), pace.request);
                (
                    stopped || longer_than(self.since.get(), self.body_ticks(pace)),
                    Overdue::Request,
                )
            }
            Phase::Working | Phase::Waiting | Phase::Answering => (false, Overdue::Response),
        };
        late.then_some(overdue)
    }

    /// The time allowed for a body of which this much has arrived: `request_timeout`, plus its time at the minimum rate.
    fn body_ticks(&self, pace: Pace) -> u32 {
        let seconds = self.phase_bytes.get() / MIN_BODY_RATE;
        let ticks = u128::from(seconds) * 1_000_000_000 / pace.tick.as_nanos();
        pace.request.saturating_add(u32::try_from(ticks).unwrap_or(u32::MAX))
    }

    /// Frees memory that an idle connection does not need.
    pub(crate) fn free_unused_memory(&self) {
        if self.phase.get() == Phase::Idle {
            self.recent.borrow_mut().forget();
        }
    }
}
