//! What leaves the node: its effects, and what it counts, records and logs on the way.

pub(crate) mod counters;
pub(crate) mod read_memory;
pub(crate) mod recorder;

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::EventKind;
use annulus_membership::Edition;
use annulus_protocol::Message;
use annulus_ring::NodeId;

use self::counters::Counters;
use self::read_memory::ReadMemory;
use self::recorder::Recorder;
use crate::io::{Effect, Severity};
use crate::settings::Settings;

/// The same kind of warning is logged at most once in this time.
const WARN_AGAIN: Duration = Duration::from_secs(30);

/// A peer gets the same metadata at most once in this time, however many of its requests show that it is behind.
const SEND_METADATA_AGAIN: Duration = Duration::from_millis(400);
/// A buffer that a burst has grown keeps room for this many effects.
const KEPT_EFFECTS: usize = 1024;

#[derive(Debug)]
pub(crate) struct Outbox {
    pub(crate) counters: Counters,
    pub(crate) recorder: Recorder,
    pub(crate) read_memory: ReadMemory,
    /// The effects since they were last taken.
    effects: Vec<Effect>,
    /// Who gets the last message among them.
    last_receiver: Option<NodeId>,
    /// When each kind of warning was logged last.
    warned: BTreeMap<&'static str, Instant>,
    /// The metadata that each peer was sent last, and when.
    sent_metadata: BTreeMap<NodeId, (Edition, Instant)>,
    me: NodeId,
    /// The time of the current input.
    now: Instant,
    slow_request: Option<Duration>,
}

impl Outbox {
    pub(crate) fn new(settings: &Settings, now: Instant) -> Outbox {
        Outbox {
            counters: Counters::default(),
            recorder: Recorder::with_bytes(settings.recorder_bytes),
            read_memory: ReadMemory::new(settings.max_read_bytes),
            effects: Vec::new(),
            last_receiver: None,
            warned: BTreeMap::new(),
            sent_metadata: BTreeMap::new(),
            me: NodeId::of(&settings.name),
            now,
            slow_request: settings.slow_request,
        }
    }

    pub(crate) fn set_time(&mut self, now: Instant) {
        debug_assert!(self.now <= now, "the monotonic clock never goes back");
        self.now = now;
    }

    /// Moves the effects since the last call into an empty vector, in order.
    pub(crate) fn take_effects(&mut self, into: &mut Vec<Effect>) {
        debug_assert!(into.is_empty());
        into.shrink_to(KEPT_EFFECTS);
        std::mem::swap(&mut self.effects, into);
        self.last_receiver = None;
        self.read_memory.end_round();
    }

    /// Whether this peer gets the last message among these effects.
    pub(crate) fn is_last_receiver(&self, peer: NodeId) -> bool {
        self.last_receiver == Some(peer)
    }

    /// The messages among these effects, each with its receiver.
    pub(crate) fn messages(&self) -> impl Iterator<Item = (NodeId, &Message)> {
        self.effects.iter().filter_map(|effect| match effect {
            Effect::Send { to, message } => Some((*to, message)),
            _ => None,
        })
    }

    /// Any effect that is neither a message nor a line of the log.
    #[inline]
    pub(crate) fn push(&mut self, effect: Effect) {
        debug_assert!(
            !matches!(effect, Effect::Send { .. } | Effect::Log { .. }),
            "the recorder would miss it"
        );
        self.effects.push(effect);
    }

    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        self.record_message(EventKind::Sent, to, &message);
        self.effects.push(Effect::Send { to, message });
        self.last_receiver = Some(to);
    }

    /// Whether to send a peer this metadata now. If so, it counts as sent.
    pub(crate) fn is_metadata_due(&mut self, to: NodeId, edition: Edition) -> bool {
        let sent = self.sent_metadata.get(&to);
        let is_due = sent.is_none_or(|(sent, at)| *sent != edition || *at + SEND_METADATA_AGAIN <= self.now);
        if is_due {
            self.sent_metadata.insert(to, (edition, self.now));
        }
        is_due && to != self.me
    }

    pub(crate) fn log(&mut self, severity: Severity, text: String) {
        self.recorder.keep_log_line(self.now, &text);
        self.effects.push(Effect::Log { severity, text });
    }

    /// Logs a warning, unless one of the same kind was logged a short time ago.
    pub(crate) fn warn_once(&mut self, kind: &'static str, text: String) {
        let now = self.now;
        if self.warned.get(kind).is_none_or(|&last| last + WARN_AGAIN <= now) {
            self.warned.insert(kind, now);
            self.log(Severity::Warn, text);
        }
    }
}
