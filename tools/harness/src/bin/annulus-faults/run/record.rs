//! Records the requests and replies of clients, for the history and for the table of the report.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use annulus_checker::{Fault, Final, History, Operation, Record};

use crate::cluster::{Suspension, name};

/// Nodes convert deadlines between their clocks, and threads wait for a processor. So a request may begin this long after its deadline.
const SLACK_US: u64 = 500_000;

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Class {
    /// It succeeded, or its condition did not hold.
    Ok,
    /// It had no effect.
    Failed,
    /// It may have taken effect.
    Unknown,
    /// No node was listening.
    Refused,
}

/// A request as the table counts it. Times are those of the history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) start_us: u64,
    pub(crate) end_us: u64,
    pub(crate) class: Class,
    /// Whether all owners had to answer. Such a request must fail if an owner is down.
    pub(crate) asks_all: bool,
}

/// All records so far.
#[derive(Default)]
pub(crate) struct Kept {
    pub(crate) history: History,
    pub(crate) samples: Vec<Sample>,
    /// The same for strong buckets.
    pub(crate) strong_samples: Vec<Sample>,
    /// Requests without a reply: their index in the history, and when the client gave up.
    unanswered: Vec<(usize, u64)>,
    /// Replies that clients should never receive.
    pub(crate) odd: Vec<String>,
}

pub(crate) struct Recorder {
    start: Instant,
    numbers: AtomicU64,
    kept: Mutex<Kept>,
}

impl Recorder {
    pub(crate) fn new() -> Recorder {
        Recorder {
            start: Instant::now(),
            numbers: AtomicU64::new(1),
            kept: Mutex::default(),
        }
    }

    /// The number of the next operation.
    pub(crate) fn number(&self) -> u64 {
        self.numbers.fetch_add(1, Ordering::Relaxed)
    }

    /// Microseconds since the history began.
    pub(crate) fn now_us(&self) -> u64 {
        self.at_us(Instant::now())
    }

    fn at_us(&self, instant: Instant) -> u64 {
        u64::try_from(instant.saturating_duration_since(self.start).as_micros()).unwrap_or(u64::MAX)
    }

    pub(crate) fn kept(&self) -> MutexGuard<'_, Kept> {
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a request that has ended.
    pub(crate) fn operation(&self, mut operation: Operation, sample: Sample, timeout_us: u64) {
        // The node may have forwarded the request just before it replied. The write may then still happen within the timeout.
        operation.deadline_us = sample.end_us + timeout_us + SLACK_US;
        let mut kept = self.kept();
        if operation.end_us.is_none() {
            let place = kept.history.operations.len();
            kept.unanswered.push((place, sample.end_us));
        }
        kept.history.operations.push(operation);
        kept.samples.push(sample);
    }

    /// Records a request that no node accepted. It is not part of the history.
    pub(crate) fn refused(&self, sample: Sample) {
        self.kept().samples.push(sample);
    }

    /// Records a reply that clients should never receive.
    pub(crate) fn odd(&self, what: String) {
        let mut kept = self.kept();
        // A broken node may cause thousands of them.
        if kept.odd.len() < 100 {
            kept.odd.push(what);
        }
    }

    /// Records a fault that has ended.
    pub(crate) fn fault(&self, fault: Fault) {
        self.kept().history.push(Record::Fault(fault));
    }

    /// Records the final values of a key at one owner.
    pub(crate) fn last(&self, last: Final) {
        self.kept().history.push(Record::Final(last));
    }

    /// Extends the deadlines of unanswered requests to suspended nodes. They may wait in the node's socket and begin when it resumes.
    pub(crate) fn extend_deadlines(&self, suspensions: &[Suspension], longest_timeout_us: u64) {
        let mut kept = self.kept();
        let Kept {
            history, unanswered, ..
        } = &mut *kept;
        for suspension in suspensions {
            let (from, until) = (self.at_us(suspension.from), self.at_us(suspension.until));
            for &(place, gave_up) in unanswered.iter() {
                let operation = &mut history.operations[place];
                if operation.node == name(suspension.node) && from <= gave_up && operation.start_us <= until {
                    let latest = until + longest_timeout_us + SLACK_US;
                    operation.deadline_us = operation.deadline_us.max(latest);
                }
            }
        }
    }
}
