//! Picks the events of single requests from those of the node, and turns them into timelines.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use annulus_causality::Instant;
use annulus_coordinator::{EventKind, Micros, RecordedEvent, Step, Timeline};
use annulus_ring::NodeId;

use super::{FORWARD, labels};
use crate::request::task::TaskId;

/// Later events of a request are left out. A listing can begin a thousand reads.
const MAX_EVENTS: usize = 256;
const USUAL_EVENTS: usize = 16;

/// A question was still open when its task ended, usually because enough others had answered.
const NO_ANSWER: &str = "no answer yet";

/// The events of some requests, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Trails {
    /// The place in `trails`, by the number of a request or of one of its tasks.
    places: BTreeMap<u64, usize>,
    trails: Vec<Vec<RecordedEvent>>,
    /// Places that can be used again, with their memory.
    free: Vec<usize>,
}

impl Trails {
    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.trails.len() - self.free.len()
    }

    pub(super) fn has_task(&self, task: TaskId) -> bool {
        self.places.contains_key(&task)
    }

    pub(super) fn follow(&mut self, request: u64) {
        self.places.entry(request).or_insert_with(|| {
            self.free.pop().unwrap_or_else(|| {
                self.trails.push(Vec::new());
                self.trails.len() - 1
            })
        });
    }

    /// Keeps the event if it belongs to a task of one of the requests.
    pub(super) fn offer(&mut self, event: &RecordedEvent) {
        let number = match event.kind {
            EventKind::Task => event.other,
            EventKind::Sent | EventKind::Received => event.number,
            _ => return,
        };
        if let Some(&place) = self.places.get(&number)
            && self.trails[place].len() < MAX_EVENTS
        {
            self.trails[place].push(*event);
            if event.kind == EventKind::Task {
                self.places.insert(event.number, place);
            }
        }
    }

    /// Stops following a request. Give its trail to [`Trails::release`] afterwards.
    pub(super) fn take(&mut self, request: u64) -> Option<Vec<RecordedEvent>> {
        let place = self.places.remove(&request)?;
        let trail = std::mem::take(&mut self.trails[place]);
        for task in tasks(&trail) {
            self.places.remove(&task.number);
        }
        self.free.push(place);
        Some(trail)
    }

    /// Keeps the memory of a trail for the next request, unless it is unusually long.
    pub(super) fn release(&mut self, mut trail: Vec<RecordedEvent>) {
        if let Some(&place) = self.free.last().filter(|_| trail.len() <= USUAL_EVENTS) {
            trail.clear();
            self.trails[place] = trail;
        }
    }
}

/// What the coordinator of a forwarded request has done.
#[derive(Debug)]
pub(super) struct Forwarded {
    pub(super) task: TaskId,
    pub(super) from: NodeId,
    pub(super) timeline: Timeline,
}

/// The steps of a request that took this time, and has left this trail.
pub(super) fn timeline(
    trail: &[RecordedEvent],
    time: Range<Instant>,
    forwarded: Option<Forwarded>,
    me: NodeId,
    name_of: &dyn Fn(NodeId) -> String,
) -> Timeline {
    let mut builder = Builder {
        trail,
        since: time.start,
        forwarded,
        me,
        name_of,
        steps: Vec::with_capacity(8),
    };
    if let Some(first) = tasks(trail).next() {
        builder.add_tasks(first.other, Some(time.end), 0);
    }
    Timeline {
        took: time.end.saturating_duration_since(time.start).into(),
        steps: builder.steps,
    }
}

fn tasks(trail: &[RecordedEvent]) -> impl Iterator<Item = &RecordedEvent> {
    trail.iter().filter(|event| event.kind == EventKind::Task)
}

struct Builder<'a> {
    trail: &'a [RecordedEvent],
    since: Instant,
    forwarded: Option<Forwarded>,
    me: NodeId,
    name_of: &'a dyn Fn(NodeId) -> String,
    steps: Vec<Step>,
}

impl Builder<'_> {
    /// Adds the tasks that work for `parent`. Those of the request itself follow each other until `end`. The tasks of a task run side by
    /// side, and each ends with its last event.
    fn add_tasks(&mut self, parent: u64, end: Option<Instant>, depth: u8) {
        let trail = self.trail;
        let mut tasks = tasks(trail).filter(|task| task.other == parent).peekable();
        while let Some(task) = tasks.next() {
            let last_event = || trail.iter().rfind(|event| event.number == task.number).unwrap_or(task);
            let end = match end {
                Some(end) => tasks.peek().map_or(end, |next| next.at),
                None => last_event().at,
            };
            // Each attempt to forward is a step already.
            let inner = depth.saturating_add(u8::from(task.what != FORWARD));
            if task.what != FORWARD {
                self.add(task.what.into(), "".into(), task.at..end, depth);
            }
            self.add_questions(task, end, inner);
            self.add_tasks(task.number, None, inner);
        }
    }

    /// Adds a step for each question of a task, from the question to its answer.
    fn add_questions(&mut self, task: &RecordedEvent, end: Instant, depth: u8) {
        let trail = self.trail;
        for (index, event) in trail.iter().enumerate() {
            let is_with_node = |other: &&RecordedEvent| (other.number, other.other) == (event.number, event.other);
            let is_answer = |other: &&RecordedEvent| other.kind == EventKind::Received && is_with_node(other);
            let (question, answer) = match event.kind {
                _ if event.number != task.number => continue,
                EventKind::Sent => (event, trail[index..].iter().find(is_answer)),
                // Nobody has asked it: an owner in its region has passed the write on.
                EventKind::Received if !trail[..index].iter().any(|other| is_with_node(&other)) => (task, Some(event)),
                _ => continue,
            };
            let node = NodeId(event.other);
            let time = question.at..answer.map_or(end, |answer| answer.at);
            let result = answer.map_or(NO_ANSWER, |answer| answer.what);
            match (question.what, result) {
                _ if task.what == FORWARD => self.add_forward(task.number, node, result, time, depth),
                _ if node == self.me => self.add("sync".into(), result.into(), time, depth),
                (labels::WRITE_HINT, "stored") => {
                    self.add((self.name_of)(node).into(), "stored a hint".into(), time, depth)
                }
                _ => self.add((self.name_of)(node).into(), result.into(), time, depth),
            }
        }
    }

    fn add_forward(&mut self, task: TaskId, to: NodeId, result: &str, time: Range<Instant>, depth: u8) {
        let name = (self.name_of)(to);
        let detail = match result {
            "done" => name,
            // It may be well, and wait for another owner.
            NO_ANSWER => format!("{name}: no result yet"),
            result => format!("{name}: {result}"),
        };
        self.add(FORWARD.into(), detail.into(), time.clone(), depth);
        let is_its_answer = |there: &mut Forwarded| (there.task, there.from) == (task, to) && result != NO_ANSWER;
        if let Some(Forwarded { timeline, .. }) = self.forwarded.take_if(is_its_answer) {
            // The clocks of two nodes cannot be compared. Assume that both ways took equally long.
            let (start, end) = (self.offset(time.start), self.offset(time.end));
            let one_way = Micros((end - start - timeline.took).0 / 2);
            let steps = timeline.placed(start + one_way, depth.saturating_add(1));
            self.steps.extend(steps.take(MAX_EVENTS));
        }
    }

    fn add(&mut self, name: Cow<'static, str>, detail: Cow<'static, str>, time: Range<Instant>, depth: u8) {
        let start = self.offset(time.start);
        let took = self.offset(time.end) - start;
        self.steps.push(Step {
            name,
            detail,
            start,
            took,
            depth,
        });
    }

    fn offset(&self, at: Instant) -> Micros {
        at.saturating_duration_since(self.since).into()
    }
}
