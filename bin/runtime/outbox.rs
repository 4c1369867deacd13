//! The queue of frames for one peer. Messages are encoded into one buffer, which the next socket write sends as a whole.

use std::cell::{Cell, RefCell};
use std::io;

use annulus_protocol::{FrameError, Message, append_frame};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::Notify;

/// Above this size the connection is dropped, because the peer does not read. The peer catches up later with what it missed.
pub(crate) const MAX_OUTBOX_BYTES: usize = 64 << 20;

/// Buffers that a burst has grown beyond this size are shrunk to it.
const KEPT_BYTES: usize = 1 << 20;

/// Why a message was not queued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OutboxError {
    /// The peer reads too slowly or not at all. The connection must be dropped.
    #[error("{waiting} bytes wait for the peer, more than the limit of {MAX_OUTBOX_BYTES}")]
    Full { waiting: usize },
    /// The message is too large for a frame. The connection is not affected.
    #[error(transparent)]
    Frame(#[from] FrameError),
}

/// Writes to a peer's socket. Without the flush, the end could stay in the buffer of TLS.
pub(super) async fn send(socket: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    socket.write_all(bytes).await?;
    socket.flush().await
}

/// The sending half of a connection.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    waiting: RefCell<Vec<u8>>,
    /// Bytes in the current write.
    writing: Cell<usize>,
    filled: Notify,
}

impl Outbox {
    /// Adds a message to the next write, and returns its size in bytes.
    pub(crate) fn append(&self, message: &Message) -> Result<usize, OutboxError> {
        let mut waiting = self.waiting.borrow_mut();
        let (length, before) = (waiting.len(), waiting.len() + self.writing.get());
        // One message may exceed the limit. Otherwise a message larger than the limit could never be sent.
        if before > MAX_OUTBOX_BYTES {
            return Err(OutboxError::Full { waiting: before });
        }
        append_frame(&mut waiting, |out| message.encode(out))?;
        // The writer takes all messages when it wakes up, so only the first must wake it.
        if length == 0 {
            self.filled.notify_one();
        }
        Ok(waiting.len() - length)
    }

    /// Writes everything that is queued, in as few writes as possible, until the socket fails.
    pub(crate) async fn pump(&self, mut socket: impl AsyncWrite + Unpin) -> io::Error {
        let mut batch = Vec::new();
        loop {
            self.take(&mut batch).await;
            if let Err(error) = send(&mut socket, &batch).await {
                return error;
            }
            self.on_written(batch.len());
        }
    }

    /// Waits until something is queued, and replaces the last batch with all of it. The caller writes it.
    pub(super) async fn take(&self, batch: &mut Vec<u8>) {
        batch.clear();
        batch.shrink_to(KEPT_BYTES);
        self.filled.notified().await;
        std::mem::swap(batch, &mut *self.waiting.borrow_mut());
        self.writing.set(batch.len());
    }

    /// So many bytes of the last batch were written.
    pub(super) fn on_written(&self, bytes: usize) {
        self.writing.set(self.writing.get() - bytes);
    }

    /// Bytes that are waiting or being written.
    pub(crate) fn bytes(&self) -> usize {
        self.waiting.borrow().len() + self.writing.get()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use annulus_protocol::{FrameReader, MAX_FRAME_BYTES};
    use bytes::Bytes;
    use tokio::io::AsyncReadExt;

    fn run(test: impl Future<Output = ()>) {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap()
            .block_on(test);
    }

    #[test]
    fn messages_queued_between_writes_are_sent_together_and_in_order() {
        run(async {
            let outbox = Outbox::default();
            let sent: Vec<_> = (0..100).map(|sequence| Message::HintTaken { sequence }).collect();
            let bytes: usize = sent.iter().map(|message| outbox.append(message).unwrap()).sum();
            assert_eq!(bytes, outbox.bytes());
            let (near, mut far) = tokio::io::duplex(1 << 20);
            let mut frames = FrameReader::new(MAX_FRAME_BYTES);
            tokio::select! {
                _ = outbox.pump(near) => panic!("the socket does not fail"),
                count = far.read_buf(frames.space()) => assert_eq!(count.unwrap(), frames.space().len()),
            }
            let mut received = Vec::new();
            while let Some(frame) = frames.next_frame().unwrap() {
                received.push(Message::decode(frame).unwrap());
            }
            assert_eq!(received, sent);
        });
    }

    #[test]
    fn the_queue_of_a_peer_that_does_not_read_is_bounded() {
        run(async {
            let outbox = Outbox::default();
            let large = Message::Metadata(Bytes::from(vec![0; 8 << 20]));
            let refused = (0..100).find_map(|_| outbox.append(&large).err()).unwrap();
            assert!(matches!(refused, OutboxError::Full { waiting } if waiting <= MAX_OUTBOX_BYTES + (9 << 20)));
        });
    }

    #[test]
    fn a_message_too_large_for_a_frame_is_refused_and_not_queued() {
        let outbox = Outbox::default();
        let error = outbox
            .append(&Message::Metadata(Bytes::from(vec![0; MAX_FRAME_BYTES as usize])))
            .unwrap_err();
        assert!(matches!(error, OutboxError::Frame(FrameError::TooLarge { .. })));
        assert_eq!(outbox.bytes(), 0);
    }
}
