//! Lets an input wait until other threads have read its records, and handles other inputs meanwhile (ADR 2).
//!
//! To the rest of the node, such an input has only arrived later. Nothing was done for it so far, so it can also be refused or dropped.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::Failure;
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Message, Refusal};
use annulus_storage::Fetched;

use super::Node;
use super::lanes::{Lane, Queued};
use super::needs::timeout_of;
use crate::data::store::fetches::LONGEST_FETCH;
use crate::io::{Input, Ticket};
use crate::requester::Requester;

/// Limit of the values in the inputs that wait.
const MAX_WAITING_BYTES: usize = 64 << 20;

/// This many times as many inputs as `max_tasks` may wait. Each request of a client has several messages.
const MESSAGES_PER_REQUEST: usize = 4;

impl Node {
    /// Returns the input if it can be handled now.
    pub(super) fn queue_unless_ready(&mut self, mut input: Input) -> Option<Input> {
        if let Input::Accepted { hello } | Input::ConnectionUp { hello } = &input {
            // The peer may have another disk now. What it has said of the old one is lost with the connection.
            self.lanes.clear(Lane::CatchUp(hello.record.id()));
        }
        let Some(need) = self.need_of(&input) else {
            return Some(input);
        };
        let (now, lane, priority, bytes) = (self.cluster.now(), need.lane, need.priority(), need.bytes);
        let before = self.lanes.last(lane).map(|queued| queued.ticket);
        let shared = before.flatten().filter(|_| matches!(lane, Lane::Key(_)));
        let is_late = need.deadline.is_some_and(|deadline| deadline < now);
        let fetches = match shared {
            None if !is_late => self.fetches_for(&need),
            _ => Vec::new(),
        };
        if fetches.is_empty() && before.is_none() {
            return Some(input);
        }
        let latest = need.deadline.unwrap_or(Instant::FAR_FUTURE).min(now + LONGEST_FETCH);
        let mut until = latest + Duration::from_nanos(1);
        let settings = self.cluster.settings();
        let mut limit = MESSAGES_PER_REQUEST * settings.max_tasks;
        if let Input::Client { request, .. } = &mut input {
            let timeout = timeout_of(request).and_then(|timeout| *timeout);
            until = now + timeout.unwrap_or(settings.timeout).min(LONGEST_FETCH);
            limit = settings.max_tasks;
        }
        let is_full = self.lanes.len() >= limit || self.lanes.bytes() >= MAX_WAITING_BYTES;
        if (is_full && !planted(Mutant::UnboundedLanes))
            || (!fetches.is_empty() && !self.store.may_fetch(now, priority))
        {
            let detail = "too many requests wait for its disk".to_owned();
            return self.refuse(input, now, Failure::Overloaded { detail });
        }
        let ticket = self.store.fetch(&mut self.outbox, now, priority, fetches);
        if let Some(ticket) = ticket {
            self.lanes.await_ticket(ticket, lane);
        }
        let queued = Queued {
            input,
            arrived: now,
            until,
            ticket: ticket.or(shared),
            bytes,
        };
        self.lanes.push(lane, queued);
        None
    }

    pub(super) fn on_fetched(&mut self, ticket: Ticket, fetched: Fetched) {
        if self.store.on_fetched(self.cluster.now(), ticket, fetched)
            && let Some(lane) = self.lanes.end_ticket(ticket)
        {
            self.advance(lane);
        }
    }

    /// Ends the waiting of the inputs whose time is over.
    pub(super) fn end_overdue(&mut self) {
        let now = self.cluster.now();
        if self.lanes.next_deadline().is_none_or(|deadline| now < deadline) {
            return;
        }
        let (lanes, requests) = self.lanes.take_overdue(now);
        requests.into_iter().for_each(|queued| self.resume(queued));
        lanes.into_iter().for_each(|lane| self.advance(lane));
    }

    fn advance(&mut self, lane: Lane) {
        let now = self.cluster.now();
        while let Some(queued) = self.lanes.pop_if(lane, |queued| {
            queued.until <= now || queued.ticket.is_none_or(|ticket| !self.store.is_fetching(ticket, now))
        }) {
            self.resume(queued);
        }
    }

    fn resume(
        &mut self,
        Queued {
            mut input,
            arrived,
            until,
            ..
        }: Queued,
    ) {
        let now = self.cluster.now();
        if let Input::Client { request, .. } = &mut input {
            if until <= now {
                let reason = "its disk has not returned the data in time; ask another node".to_owned();
                self.refuse(input, arrived, Failure::NotReady { reason });
                return;
            }
            if let Some(timeout) = timeout_of(request) {
                let whole = timeout.unwrap_or(self.cluster.settings().timeout);
                *timeout = Some(whole.saturating_sub(now.saturating_duration_since(arrived)));
            }
        }
        self.handle(input, arrived);
    }

    /// Returns the input if it cannot be refused. A message without an answer here is sent again, or goes to another node.
    fn refuse(&mut self, input: Input, arrived: Instant, failure: Failure) -> Option<Input> {
        match input {
            Input::Client { id, .. } => {
                let (data, cx) = &mut self.data_path();
                data.requests.reply(cx, Requester::Client(id, arrived), Err(failure));
            }
            Input::Message { from, message } => match message {
                Message::Write(write) if write.request != 0 => {
                    let (request, result) = (write.request, Err(Refusal::Overloaded));
                    self.outbox.send(from, Message::WriteDone { request, result });
                }
                Message::Read(read) => {
                    let (request, result) = (read.request, Err(Refusal::Overloaded));
                    self.outbox.send(from, Message::ReadDone { request, result });
                }
                _ => {}
            },
            input => return Some(input),
        }
        self.outbox.counters.disk_refusals += 1;
        None
    }
}
