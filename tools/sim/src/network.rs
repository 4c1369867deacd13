//! The simulated network: connects nodes by a handshake, delivers messages in order with a delay, and breaks connections.

use std::time::Duration;

use annulus_membership::{Contact, Hello};
use annulus_node::Input;
use annulus_protocol::{Heartbeat, Message};
use rand::RngExt;

use crate::connection::{self, Connection, Generation};
use crate::faults::{late_end, late_return};
use crate::oracles::{hints, machines};
use crate::queue::{MILLISECOND, Nanos, SECOND};
use crate::world::{Event, World};

/// A node hears that a thin connection is full if messages have to wait for longer than this.
const FULL: Nanos = 250 * MILLISECOND;
/// A connection is dropped when messages have to wait for longer than this, as if its queue were full.
const LONGEST_QUEUE: Nanos = 5 * SECOND;

impl World {
    /// The region of a node. 0 if there is only one.
    pub(crate) fn region_of(&self, node: usize) -> usize {
        self.regions.as_ref().map_or(0, |regions| regions.region_of(node))
    }

    /// The nodes in a region, and all others.
    pub(crate) fn by_region(&self, region: usize) -> (Vec<usize>, Vec<usize>) {
        (0..self.count()).partition(|&node| self.region_of(node) == region)
    }

    /// Whether every node has a connection to every other node.
    pub(crate) fn is_connected(&self) -> bool {
        let count = self.count();
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        pairs
            .filter(|(from, to)| from != to)
            .all(|(from, to)| self.connection(from, to).is_up)
    }

    /// Whether two nodes have connections in both directions.
    pub(crate) fn reach_each_other(&self, one: usize, other: usize) -> bool {
        one == other || (self.connection(one, other).is_up && self.connection(other, one).is_up)
    }

    pub(crate) fn connection(&self, from: usize, to: usize) -> &Connection {
        &self.connections[from * self.processes.len() + to]
    }

    pub(crate) fn connection_mut(&mut self, from: usize, to: usize) -> &mut Connection {
        let count = self.processes.len();
        &mut self.connections[from * count + to]
    }

    /// Resets the connection. Either the earliest messages on their way still arrive, or none.
    pub(crate) fn break_connection(&mut self, from: usize, to: usize) {
        let now = self.now;
        let reach = now + self.rng.random_range(0..=self.network.delay.1);
        let arrived = self.rng.random_bool(0.5);
        let connection = self.connection_mut(from, to);
        connection.held.clear();
        if !connection.is_up {
            return;
        }
        connection.is_up = false;
        connection.generation = connection.generation.wrapping_add(1);
        connection.buffered_until = if arrived { reach } else { 0 };
        self.trace
            .note(now, || format!("the link from n{} to n{} breaks", from + 1, to + 1));
        let peer = self.processes[to].id;
        self.notice(from, Input::ConnectionDown { peer });
        if !self.connection(from, to).contacts.is_empty() {
            self.try_connect(from, to);
        }
    }

    /// Tells a node something about its connections. This is an event, because the node may be in the middle of a step now.
    fn notice(&mut self, node: usize, input: Input) {
        let starts = self.processes[node].starts;
        let input = Box::new(input);
        self.queue.push(self.now, Event::Noticed { node, starts, input });
    }

    /// Sends the held messages, unless another fault still holds them.
    pub(crate) fn release(&mut self, from: usize, to: usize) {
        let connection = self.connection_mut(from, to);
        if connection.clogged == 0 {
            for message in std::mem::take(&mut connection.held) {
                self.dispatch(from, to, Box::new(message));
            }
        }
    }

    pub(crate) fn try_connect(&mut self, from: usize, to: usize) {
        let most = (50 * MILLISECOND) << self.connection(from, to).failures.min(5);
        let pause = self.rng.random_range(0..most);
        let now = self.now;
        let connection = self.connection_mut(from, to);
        if !connection.is_trying {
            connection.is_trying = true;
            self.queue.push(now + pause, Event::Connect { from, to });
        }
    }

    pub(crate) fn connect(&mut self, from: usize, to: usize) {
        let connection = self.connection_mut(from, to);
        connection.is_trying = false;
        if connection.is_up || connection.contacts.is_empty() {
            return;
        }
        let reached = connection.leads_to.last().copied();
        let is_up = match reached {
            _ if self.connection(from, to).blocked > 0 => false,
            Some(other) => self.go_astray(from, to, other),
            None => self.processes[to].is_running() && self.shake_hands(from, to),
        };
        if !is_up {
            self.connection_mut(from, to).failures += 1;
            self.try_connect(from, to);
        }
    }

    fn shake_hands(&mut self, from: usize, to: usize) -> bool {
        let mut contacts = std::mem::take(&mut self.connection_mut(from, to).contacts);
        // The node no longer wants some of them.
        contacts.retain(|contact| self.call(from, contact).is_some());
        let greeted = contacts.iter().find_map(|contact| self.greet(from, to, contact));
        self.connection_mut(from, to).contacts = contacts;
        let Some((call, answer)) = greeted else { return false };
        let now = self.now;
        self.trace
            .note(now, || format!("the link from n{} to n{} is up", from + 1, to + 1));
        let connection = self.connection_mut(from, to);
        connection.is_up = true;
        connection.failures = 0;
        connection.generation = connection.generation.wrapping_add(1);
        connection.last_due = now;
        self.input(to, Input::Accepted { hello: Box::new(call) });
        self.input(
            from,
            Input::ConnectionUp {
                hello: Box::new(answer),
            },
        );
        true
    }

    /// Another node answers at the address of `to`. The two must not take each other for somebody else. Always returns false: there is no
    /// connection to `to`.
    fn go_astray(&mut self, from: usize, to: usize, other: usize) -> bool {
        // Where any node is welcome, this one is, too. But it has contacts of its own.
        let contacts = self
            .connection(from, to)
            .contacts
            .iter()
            .filter(|contact| contact.node.is_some());
        let contacts: Vec<Contact> = contacts.cloned().collect();
        for contact in contacts {
            if self.greet(from, other, &contact).is_some() {
                let detail = format!("n{} takes n{} for n{}", from + 1, other + 1, to + 1);
                self.violated("the right node", detail);
            }
            let process = &self.processes[other];
            let answer = self.call(from, &contact).zip(process.node.as_ref());
            let answer = answer.map(|(call, node)| Box::new(node.answer(process.now(self.now), &call)));
            let reason = format!("n{} answers there", other + 1);
            self.input(
                from,
                Input::Unreached {
                    contact,
                    reason,
                    answer,
                },
            );
        }
        false
    }

    fn call(&self, from: usize, contact: &Contact) -> Option<Hello> {
        let process = &self.processes[from];
        process.node.as_ref()?.call(process.now(self.now), contact)
    }

    /// The call and its answer, if both nodes accept each other.
    fn greet(&self, from: usize, to: usize, contact: &Contact) -> Option<(Hello, Hello)> {
        let call = self.call(from, contact)?;
        let (caller, process) = (self.processes[from].node.as_ref()?, &self.processes[to]);
        let receiver = process.node.as_ref()?;
        let answer = receiver.answer(process.now(self.now), &call);
        let is_accepted = receiver.check_call(&call).is_ok() && caller.check_answer(contact, &answer).is_ok();
        is_accepted.then_some((call, answer))
    }

    pub(crate) fn send(&mut self, from: usize, to: usize, message: Message) {
        self.counts.messages += 1;
        self.watch.message(&message);
        self.losses.note_message(&message);
        if let Some(state) = &self.processes[from].node
            && let Err(detail) = hints::sent(&message, || state.usage())
        {
            self.violated("hints are kept", format!("n{}: {detail}", from + 1));
        }
        if let Some(topology) = self.processes[from].node.as_ref().and_then(|node| node.topology())
            && let Err(detail) = machines::sent(topology, [from, to].map(|node| self.processes[node].id), &message)
        {
            self.violated("one copy on a machine", format!("n{}: {detail}", from + 1));
        }
        let disk = &self.processes[from].disk;
        if let Err(detail) = self.watch.durable.sent((from, to), &message, disk, self.partitions) {
            self.violated("durable before said", format!("n{}: {detail}", from + 1));
        }
        self.proposed_end = late_end::end_in(&message).or(self.proposed_end);
        if let Err(detail) = self.watch.epochs.sent((from, to), &message) {
            self.violated("old epochs are refused", format!("n{}: {detail}", from + 1));
        }
        if self.region_of(from) != self.region_of(to) {
            self.cross(from, to, &message);
        }
        let is_cross_region = |owner| {
            self.index(owner)
                .is_some_and(|owner| self.region_in_ring(owner, from) != self.region_in_ring(to, from))
        };
        if let Some(owner) = hints::asked_for(self, &message).filter(|owner| is_cross_region(*owner)) {
            let detail = format!("n{} asks n{} to keep a hint for {owner}", from + 1, to + 1);
            self.violated("no hints for other regions", detail);
        }
        let loss = self.network.lost_per_million;
        let is_lost = !self.is_calm && loss > 0 && self.rng.random_ratio(loss, 1_000_000);
        let is_lost =
            is_lost || late_end::withholds(self, to, &message) || late_return::withholds(self, from, &message);
        let connection = self.connection_mut(from, to);
        if !connection.is_up || is_lost || connection.withholds(&message) {
            return;
        }
        if connection.loses == Some(message.kind()) {
            connection.loses = None;
            return;
        }
        if std::mem::take(&mut connection.corrupts) {
            let dice = self.rng.random();
            if let Err(detail) = connection::read_damaged(&message, dice) {
                self.violated("intact", detail);
            }
            // The receiver closes the connection.
            self.break_connection(from, to);
            return;
        }
        if connection.clogged > 0 {
            connection.held.push(message);
            return;
        }
        if self.counts.messages.is_multiple_of(1024)
            && let Err(detail) = connection::check_codec(&message)
        {
            self.violated("intact", detail);
        }
        self.dispatch(from, to, Box::new(message));
    }

    /// A node sends something to another region. Heartbeats also take the connection in the other direction, where no value is in their way.
    fn cross(&mut self, from: usize, to: usize, message: &Message) {
        let regions = (self.region_of(from), self.region_of(to));
        if let Err(detail) = self.watch.cross_region.sent(message, regions) {
            self.violated("writes cross once", format!("n{}: {detail}", from + 1));
        }
        let back = self.connection(to, from);
        if let Some(heartbeat) = Heartbeat::of(message)
            && back.is_up
            && back.clogged == 0
        {
            let generation = back.generation;
            let delay = self.rng.random_range(self.network.delay.0..=self.network.delay.1);
            let due = self.now + delay + self.connection(from, to).extra_delay;
            self.queue.push(
                due,
                Event::Heartbeat {
                    from,
                    to,
                    generation,
                    heartbeat,
                },
            );
        }
    }

    pub(crate) fn hear(&mut self, (from, to): (usize, usize), generation: Generation, heartbeat: Heartbeat) {
        if self.connection(to, from).delivers(generation, self.now) {
            let from = self.processes[from].id;
            self.input(to, Input::Heartbeat { from, heartbeat });
        }
    }

    fn dispatch(&mut self, from: usize, to: usize, message: Box<Message>) {
        let delay = self.rng.random_range(self.network.delay.0..=self.network.delay.1);
        let twice = self.network.twice_per_million;
        let is_twice = match self.connection(from, to).doubled {
            0 => !self.is_calm && twice > 0 && self.rng.random_ratio(twice, 1_000_000),
            _ => self.rng.random_bool(0.5),
        };
        let now = self.now;
        let connection = self.connection_mut(from, to);
        let earliest = now + delay + connection.extra_delay;
        let mut due = earliest.max(connection.last_due);
        if connection.nanos_per_byte > 0 {
            due += connection.nanos_per_byte * connection::length(&message);
        }
        connection.last_due = due;
        let (generation, waits) = (connection.generation, due - earliest);
        if connection.nanos_per_byte > 0 && waits > FULL {
            if waits > LONGEST_QUEUE {
                return self.break_connection(from, to);
            }
            let (peer, pause) = (self.processes[to].id, Duration::from_nanos(waits));
            self.notice(from, Input::ConnectionFull { peer, pause });
        }
        let again = is_twice.then(|| message.clone());
        for message in again.into_iter().chain([message]) {
            self.queue.push(
                due,
                Event::Message {
                    from,
                    to,
                    generation,
                    message,
                },
            );
        }
    }
}
