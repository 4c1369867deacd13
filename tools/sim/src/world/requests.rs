//! The requests of clients and operators, and their replies.

use annulus_coordinator::{Reply, Request};
use annulus_node::{ClientId, Input};

use super::{Answered, OPERATOR_NUMBERS, World};
use crate::oracles::explanations;

impl World {
    /// Sends a client's request to a node. Returns whether the client could connect.
    pub(crate) fn ask(&mut self, client: u64, node: usize, request: Request) -> bool {
        if self.processes[node].node.is_none() {
            return false;
        }
        self.waiting.push((client, node));
        let (id, request) = (ClientId(client), self.watch.explanations.on_request(request));
        self.input(node, Input::Client { id, request });
        true
    }

    /// Sends an operator's request, and returns its number. Nobody waits for the answer.
    pub(crate) fn operate(&mut self, node: usize, request: Request) -> u64 {
        self.operations += 1;
        self.trace
            .note(self.now, || format!("an operator asks n{}: {request:?}", node + 1));
        self.ask(OPERATOR_NUMBERS + self.operations, node, request);
        OPERATOR_NUMBERS + self.operations
    }

    /// `annulus ring recover --accept-loss`.
    pub(crate) fn accept_loss(&mut self, node: usize) {
        let change = annulus_api::RingChange {
            accept_loss: true,
            ..Default::default()
        };
        self.operate(node, Request::ChangeRing(change));
    }

    pub(super) fn on_reply(&mut self, node: usize, id: ClientId, reply: Reply) {
        let (reply, wrong) = explanations::check(reply);
        if let Some(wrong) = wrong {
            self.violated(explanations::PROMISE, format!("n{}: {wrong}", node + 1));
        }
        let place = self
            .waiting
            .iter()
            .position(|&(client, asked)| (client, asked) == (id.0, node));
        match place {
            Some(place) => {
                self.waiting.swap_remove(place);
                self.watch.revocations.on_reply(id.0, &reply);
                self.watch.declarations.on_reply(id.0, &reply);
                self.trace.replied(self.now, node, id.0, &reply);
                self.answers.push(Answered {
                    client: id.0,
                    at: self.now,
                    reply: Some(reply),
                });
            }
            None => self.violated(
                "one answer",
                format!("n{} sends a second answer to request {}", node + 1, id.0),
            ),
        }
    }

    /// Whether a request of [`World::operate`] has no answer yet.
    pub(crate) fn is_operator_waiting(&self) -> bool {
        let asked = OPERATOR_NUMBERS + 1..=OPERATOR_NUMBERS + self.operations;
        self.waiting.iter().any(|(number, _)| asked.contains(number))
    }

    /// Unanswered requests, each with the node that received it.
    pub(crate) fn unanswered(&self) -> &[(u64, usize)] {
        &self.waiting
    }
}
