//! Checks that nodes refuse requests from epochs that all members have left.

use std::collections::BTreeSet;

use annulus_protocol::{Message, PeerList, PeerRead, PeerWrite, Refusal};
use annulus_ring::Topology;

#[derive(Debug, Default)]
pub(crate) struct Epochs {
    /// Requests that must be refused: the sender, the receiver and the number.
    outdated: BTreeSet<(usize, usize, u64)>,
}

impl Epochs {
    /// Notes a request whose sender may ask the wrong owners. `from` is the node that gets the answer. `topology` is that of the receiver.
    pub(crate) fn arrived(&mut self, (from, to): (usize, usize), message: &Message, topology: Option<&Topology>) {
        let (request, epoch) = match message {
            Message::Read(PeerRead { request, epoch, .. }) | Message::List(PeerList { request, epoch, .. }) => {
                (*request, *epoch)
            }
            _ => match super::write_in(message) {
                Some(PeerWrite { request, epoch, .. }) => (*request, *epoch),
                None => return,
            },
        };
        if topology.is_some_and(|topology| epoch < topology.known_by_all()) {
            self.outdated.insert((from, to, request));
        }
    }

    /// Checks a message that a node sends.
    ///
    /// # Errors
    /// If it answers an outdated request as if its sender had asked the right owners.
    pub(crate) fn sent(&mut self, (from, to): (usize, usize), message: &Message) -> Result<(), String> {
        let (request, counts) = match message {
            Message::WriteDone { request, result } => (request, matches!(result, Ok(_) | Err(Refusal::HandedOver))),
            Message::ReadDone { request, result } => (request, result.is_ok()),
            Message::Listed { request, result, .. } => (request, result.is_ok()),
            _ => return Ok(()),
        };
        if self.outdated.remove(&(to, from, *request)) && counts {
            Err(format!(
                "answers request {request} of n{}, whose epoch all members have left",
                to + 1
            ))
        } else {
            Ok(())
        }
    }
}
