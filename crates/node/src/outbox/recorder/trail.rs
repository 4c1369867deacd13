//! Picks the events of single requests from those of the node, and turns them into timelines.

use std::borrow::Cow;
use std::ops::Range;

use annulus_causality::Instant;
use annulus_coordinator::{EventKind, Micros, RecordedEvent, Step, Timeline};
use annulus_ring::NodeId;

use crate::outbox::recorder::{FORWARD, labels};
use crate::requester::TaskId;

/// Later events of a request are left out. A listing can begin a thousand reads.
const MAX_EVENTS: usize = 256;
/// The memory of a longer trail is freed, not used again.
const USUAL_EVENTS: usize = 16;

/// A question was still open when its task ended, usually because enough others had answered.
const NO_ANSWER: &str = "no answer yet";

/// The events of some requests, by their numbers.
#[derive(Debug, Default)]
pub(super) struct Trails {
    /// The numbers of requests and of their tasks, sorted, each with its place in `trails`. There are few, so a tree would be slower.
    places: Vec<(u64, usize)>,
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
        self.find(task).is_ok()
    }

    fn find(&self, number: u64) -> Result<usize, usize> {
        self.places.binary_search_by_key(&number, |(number, _)| *number)
    }

    fn remove(&mut self, number: u64) -> Option<usize> {
        let index = self.find(number).ok()?;
        Some(self.places.remove(index).1)
    }

    pub(super) fn trace(&mut self, request: u64) {
        if let Err(index) = self.find(request) {
            let place = self.free.pop().unwrap_or_else(|| {
                self.trails.push(Vec::new());
                self.trails.len() - 1
            });
            self.places.insert(index, (request, place));
        }
    }

    /// Keeps the event if it belongs to a task of one of the requests.
    pub(super) fn offer(&mut self, event: &RecordedEvent) {
        let number = match event.kind {
            EventKind::Task => event.other,
            EventKind::Sent | EventKind::Received => event.number,
            _ => return,
        };
        let Ok(index) = self.find(number) else { return };
        let place = self.places[index].1;
        if self.trails[place].len() < MAX_EVENTS {
            self.trails[place].push(*event);
            if event.kind == EventKind::Task
                && let Err(index) = self.find(event.number)
            {
                self.places.insert(index, (event.number, place));
            }
        }
    }

    /// Stops tracing a request. Give its trail to [`Trails::release`] afterwards.
    pub(super) fn take(&mut self, request: u64) -> Option<Vec<RecordedEvent>> {
        let place = self.remove(request)?;
        let trail = std::mem::take(&mut self.trails[place]);
        for task in tasks(&trail) {
            self.remove(task.number);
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
        since: time.start,
        forwarded,
        me,
        name_of,
        steps: Vec::with_capacity(8),
    };
    if let Some(first) = tasks(trail).next() {
        builder.add_tasks(trail, first.other, Some(time.end), 0);
    }
    Timeline {
        took: builder.offset(time.end),
        steps: builder.steps,
    }
}

fn tasks(trail: &[RecordedEvent]) -> impl Iterator<Item = &RecordedEvent> {
    trail.iter().filter(|event| event.kind == EventKind::Task)
}

struct Builder<'a> {
    since: Instant,
    forwarded: Option<Forwarded>,
    me: NodeId,
    name_of: &'a dyn Fn(NodeId) -> String,
    steps: Vec<Step>,
}

impl Builder<'_> {
    /// Adds the tasks that work for `parent`. Those of the request itself follow each other until `end`. The tasks of a task run side by
    /// side, and each ends with its last event.
    fn add_tasks(&mut self, mut rest: &[RecordedEvent], parent: u64, end: Option<Instant>, depth: u8) {
        let is_its_task = |event: &RecordedEvent| event.kind == EventKind::Task && event.other == parent;
        while let Some(index) = rest.iter().position(is_its_task) {
            let task = &rest[index];
            rest = &rest[index + 1..];
            let end = match end {
                Some(end) => rest.iter().find(|next| is_its_task(next)).map_or(end, |next| next.at),
                None => {
                    rest.iter()
                        .rfind(|event| event.number == task.number)
                        .unwrap_or(task)
                        .at
                }
            };
            // Each attempt to forward is a step already.
            let forwards = task.what == FORWARD;
            let inner = depth.saturating_add(u8::from(!forwards));
            if !forwards {
                self.add(task.what.into(), "".into(), task.at..end, depth);
            }
            self.add_questions(task, rest, end, inner);
            self.add_tasks(rest, task.number, None, inner);
        }
    }

    /// Adds a step for each question of a task, from the question to its answer. `trail` begins after the task.
    fn add_questions(&mut self, task: &RecordedEvent, trail: &[RecordedEvent], end: Instant, depth: u8) {
        for (index, event) in trail.iter().enumerate() {
            let is_with_node = |other: &&RecordedEvent| (other.number, other.other) == (event.number, event.other);
            let is_answer = |other: &&RecordedEvent| other.kind == EventKind::Received && is_with_node(other);
            let (question, answer) = match event.kind {
                _ if event.number != task.number => continue,
                EventKind::Sent => (event, trail[index + 1..].iter().find(is_answer)),
                // An answer without a question: another owner in that region has relayed the write.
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
            // The coordinator itself may be waiting for an owner.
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
        let micros = at.nanos().saturating_sub(self.since.nanos()) / 1000;
        Micros(u32::try_from(micros).unwrap_or(u32::MAX))
    }
}
