//! The queue of inputs for the next round of a node.

use std::cell::{Cell, RefCell};

use annulus_node::Input;
use annulus_protocol::Message;
use annulus_ring::NodeId;
use tokio::sync::Notify;

/// While this many bytes of messages wait, no more are read from peers.
const MAX_WAITING_BYTES: usize = 16 << 20;

/// The queue of inputs from peers and timers. [`Inbox::room`] bounds what peers add. Clients have [a queue of their own](super::Clients).
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    inputs: RefCell<Vec<Input>>,
    message_bytes: Cell<usize>,
    arrived: Notify,
    taken: Notify,
}

impl Inbox {
    pub(crate) fn push(&self, input: Input) {
        let mut inputs = self.inputs.borrow_mut();
        // The driver takes all inputs when it wakes up, so only the first must wake it.
        if inputs.is_empty() {
            self.arrived.notify_one();
        }
        inputs.push(input);
    }

    /// Adds a peer's message, which took this many bytes on the wire.
    pub(crate) fn push_message(&self, from: NodeId, message: Message, bytes: usize) {
        self.message_bytes.set(self.message_bytes.get() + bytes);
        self.push(Input::Message { from, message });
    }

    /// Waits until there is room for more messages from peers.
    pub(crate) async fn room(&self) {
        while self.message_bytes.get() >= MAX_WAITING_BYTES {
            self.taken.notified().await;
        }
    }

    /// Makes the driver look at the node's next deadline again.
    pub(crate) fn wake(&self) {
        self.arrived.notify_one();
    }

    /// Waits until an input has arrived, or for [`Inbox::wake`].
    pub(crate) async fn arrived(&self) {
        self.arrived.notified().await;
    }

    /// Appends all waiting inputs to `into`.
    pub(crate) fn take(&self, into: &mut Vec<Input>) {
        let mut inputs = self.inputs.borrow_mut();
        if into.is_empty() {
            std::mem::swap(&mut *inputs, into)
        } else {
            into.append(&mut inputs)
        }
        if self.message_bytes.replace(0) >= MAX_WAITING_BYTES {
            self.taken.notify_waiters();
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.inputs.borrow().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_ready(inbox: &Inbox) -> bool {
        let waker = std::task::Waker::noop();
        let mut context = std::task::Context::from_waker(waker);
        std::pin::pin!(inbox.room()).as_mut().poll(&mut context).is_ready()
    }

    #[test]
    fn reading_from_peers_pauses_while_the_inbox_is_full() {
        let inbox = Inbox::default();
        let message = || Message::HintTaken { sequence: 1 };
        inbox.push_message(NodeId(1), message(), MAX_WAITING_BYTES - 1);
        assert!(is_ready(&inbox));
        inbox.push_message(NodeId(1), message(), 1);
        assert!(!is_ready(&inbox));
        let mut taken = Vec::new();
        inbox.take(&mut taken);
        assert_eq!((taken.len(), inbox.len()), (2, 0));
        assert!(is_ready(&inbox));
    }
}
