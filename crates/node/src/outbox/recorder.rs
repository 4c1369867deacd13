//! The flight recorder: the node's last events and log lines. Events have no keys or values. All explanations of requests are made from them.
//!
//! A request that asks for its explanation is *traced*: its events are also copied to a trail of its own. A request that turns out to be
//! slow is *recalled*: its trail is picked from the recorded events afterwards. So other requests pay only for the recording.

mod labels;
mod ring;
mod trail;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{EventKind, RecordedEvent, Recording, Reply, Timeline};
use annulus_protocol::Message;
use annulus_ring::NodeId;

use self::ring::Ring;
use self::trail::{Forwarded, Trails};
use crate::io::Input;
use crate::outbox::Outbox;
use crate::requester::{Requester, TaskId};

/// The number of log lines that are kept.
const LOG_LINES: usize = 1000;

/// Each recall reads all events since its request arrived, and slow requests come in crowds.
const RECALLS_PER_SECOND: u32 = 10;

/// The label of a task that forwards its request.
pub(crate) const FORWARD: &str = "forward";

#[derive(Debug)]
pub(crate) struct Recorder {
    events: Ring,
    log_lines: VecDeque<(Instant, String)>,
    traced: Trails,
    /// The timeline in the last answer to a forwarded request. The reply to its client comes next.
    forwarded: Option<Forwarded>,
    recalls_left: u32,
    /// When `recalls_left` is filled up again.
    refill_at: Instant,
}

impl Recorder {
    pub(super) fn with_bytes(bytes: usize) -> Recorder {
        Recorder {
            events: Ring::with_bytes(bytes),
            log_lines: VecDeque::new(),
            traced: Trails::default(),
            forwarded: None,
            recalls_left: 0,
            refill_at: Instant::ZERO,
        }
    }

    #[inline]
    fn push(&mut self, event: RecordedEvent) {
        self.events.push(event);
        if !self.traced.is_empty() {
            self.traced.offer(&event);
        }
    }

    pub(super) fn keep_log_line(&mut self, at: Instant, text: &str) {
        if self.log_lines.len() == LOG_LINES {
            self.log_lines.pop_front();
        }
        self.log_lines.push_back((at, text.to_owned()));
    }

    /// Keeps the events of this request until [`Outbox::record_reply`].
    pub(crate) fn trace(&mut self, requester: Requester) {
        self.traced.trace(requester.number());
    }

    /// Whether the task works for a request that is traced.
    pub(crate) fn is_traced(&self, task: TaskId) -> bool {
        self.traced.has_task(task)
    }

    /// The number of requests that are traced.
    pub(crate) fn traced(&self) -> usize {
        self.traced.len()
    }

    pub(crate) fn on_timeline(&mut self, task: TaskId, from: NodeId, timeline: Timeline) {
        self.forwarded = Some(Forwarded { task, from, timeline });
    }

    fn recall(&mut self, number: u64, since: Instant, now: Instant) -> Option<Vec<RecordedEvent>> {
        if self.refill_at <= now {
            self.recalls_left = RECALLS_PER_SECOND;
            self.refill_at = now + Duration::from_secs(1);
        }
        self.recalls_left = self.recalls_left.checked_sub(1)?;
        let mut trails = Trails::default();
        trails.trace(number);
        let events = self.events.since(since).into_iter().flatten();
        events.for_each(|event| trails.offer(event));
        trails.take(number)
    }
}

impl Outbox {
    #[inline]
    pub(crate) fn record(&mut self, kind: EventKind, what: &'static str, number: u64, other: u64) {
        self.recorder.push(RecordedEvent {
            at: self.now,
            kind,
            what,
            number,
            other,
        });
    }

    pub(crate) fn record_input(&mut self, input: &Input) {
        match input {
            Input::Client { id, request } => {
                let number = Requester::Client(*id, self.now).number();
                self.record(EventKind::Request, request.policy().name, number, 0);
            }
            Input::Message { from, message } => self.record_message(EventKind::Received, *from, message),
            Input::ConnectionUp { hello } => self.record(EventKind::Link, "up", 0, hello.record.id().0),
            Input::Accepted { hello } => self.record(EventKind::Link, "accepted", 0, hello.record.id().0),
            Input::ConnectionDown { peer } => self.record(EventKind::Link, "down", 0, peer.0),
            Input::ConnectionFull { peer, .. } => self.record(EventKind::Link, "full", 0, peer.0),
            Input::Synced { batch } => self.record(EventKind::Sync, "done", *batch, 0),
            // If these change anything, the node logs it.
            Input::Heartbeat { .. }
            | Input::ClientsLeft(_)
            | Input::Unreached { .. }
            | Input::DuplicateName { .. }
            | Input::StorageFailed { .. }
            | Input::Called { .. }
            | Input::Fetched { .. }
            | Input::FreeSpace { .. }
            | Input::Measured(_) => {}
        }
    }

    #[inline]
    pub(super) fn record_message(&mut self, kind: EventKind, peer: NodeId, message: &Message) {
        if let Some((what, number)) = labels::of_message(message) {
            self.record(kind, what, number, peer.0);
        }
    }

    /// Returns the timeline of a request that was traced, or was slow.
    pub(crate) fn record_reply(
        &mut self,
        requester: Requester,
        reply: &Reply,
        name_of: &dyn Fn(NodeId) -> String,
    ) -> Option<Timeline> {
        let (number, now) = (requester.number(), self.now);
        let since = requester.since()?;
        let traced = self.recorder.traced.take(number);
        self.record(EventKind::Reply, labels::of_reply(reply), number, 0);
        let trail = traced.or_else(|| {
            let is_slow = now.saturating_duration_since(since) >= self.slow_request? && labels::is_about_data(reply);
            is_slow.then(|| self.recorder.recall(number, since, now))?
        })?;
        let forwarded = self.recorder.forwarded.take();
        let timeline = trail::timeline(&trail, since..now, forwarded, self.me, name_of);
        self.recorder.traced.release(trail);
        Some(timeline)
    }

    /// `names` has the name of each member, by its number.
    pub(crate) fn recording(&self, node: String, wall_ms: u64, names: BTreeMap<u64, String>) -> Recording {
        Recording {
            node,
            taken: self.now,
            taken_wall_ms: wall_ms,
            events: self.recorder.events.since(Instant::ZERO).concat(),
            log_lines: self.recorder.log_lines.iter().cloned().collect(),
            names,
        }
    }
}
