//! The connections between nodes. Messages on a connection arrive in order.

use std::collections::VecDeque;

use annulus_membership::Hello;
use annulus_node::Input;
use annulus_protocol::Message;
use annulus_ring::NodeId;

use super::{Watch, World};

/// The sender and the receiver.
pub(crate) type Connection = (NodeId, NodeId);

/// A message that has not arrived yet.
pub(crate) struct Flight {
    pub(crate) connection: Connection,
    pub(crate) message: Message,
}

impl<W: Watch> World<W> {
    /// Cuts both directions between two nodes.
    pub(crate) fn cut(&mut self, a: NodeId, b: NodeId) {
        self.cut_connection((a, b));
        self.cut_connection((b, a));
    }

    pub(crate) fn cut_connection(&mut self, connection: Connection) {
        self.cut.insert(connection);
        self.break_connection(connection);
        self.follow_up();
    }

    /// Allows all connections again.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        self.may_connect = true;
    }

    /// Loses the connection with its messages. The sender notices that, and the receiver does not.
    pub(super) fn break_connection(&mut self, connection: Connection) {
        if !self.up.remove(&connection) {
            return;
        }
        self.may_connect = true;
        let (lost, kept): (VecDeque<Flight>, _) =
            self.wire.drain(..).partition(|flight| flight.connection == connection);
        self.wire = kept;
        lost.iter().for_each(|flight| self.watch.on_lost(flight));
        self.step(connection.0, Input::ConnectionDown { peer: connection.1 });
    }

    /// Opens one connection that is wanted and possible. Returns whether there was one.
    pub(super) fn connect(&mut self) -> bool {
        if !self.may_connect {
            return false;
        }
        let connections = self
            .nodes
            .iter()
            .flat_map(|&from| self.nodes.iter().map(move |&to| (from, to)));
        let mut possible = connections.filter_map(|connection| Some((connection, self.shake_hands(connection)?)));
        let Some((connection, (call, answer))) = possible.next() else {
            self.may_connect = false;
            return false;
        };
        self.up.insert(connection);
        self.step(connection.1, Input::Accepted { hello: Box::new(call) });
        self.step(
            connection.0,
            Input::ConnectionUp {
                hello: Box::new(answer),
            },
        );
        true
    }

    /// The call and its answer, if the connection is wanted and possible, and both nodes accept each other.
    fn shake_hands(&self, connection: Connection) -> Option<(Hello, Hello)> {
        let (from, to) = connection;
        let is_free = !self.up.contains(&connection) && !self.cut.contains(&connection);
        if from == to || !is_free || !self.processes[&from].is_active() || !self.processes[&to].is_active() {
            return None;
        }
        self.wanted.get(&connection)?.iter().find_map(|contact| {
            let call = self.node(from).call(self.time(from), contact)?;
            let answer = self.node(to).answer(self.time(to), &call);
            let is_accepted = self.node(to).check_call(&call).is_ok();
            (is_accepted && self.node(from).check_answer(contact, &answer).is_ok()).then_some((call, answer))
        })
    }

    /// The next message on this connection, or on any. Messages to paused nodes wait.
    pub(crate) fn next_message(&self, connection: Option<Connection>) -> Option<&Message> {
        Some(&self.wire[self.next_place(connection)?].message)
    }

    fn next_place(&self, connection: Option<Connection>) -> Option<usize> {
        self.wire.iter().position(|flight| {
            !self.processes[&flight.connection.1].paused
                && connection.is_none_or(|connection| connection == flight.connection)
        })
    }

    /// Delivers the next message on this connection, or on any, unless [`Watch::loses`] it. Returns whether there was one.
    pub(crate) fn deliver(&mut self, connection: Option<Connection>) -> bool {
        let Some(mut flight) = self.next_place(connection).and_then(|place| self.wire.remove(place)) else {
            return false;
        };
        self.watch.forges(&mut flight);
        if !self.watch.loses(&flight) {
            let Flight {
                connection: (from, to),
                message,
            } = flight;
            self.step(to, Input::Message { from, message });
        }
        true
    }
}
