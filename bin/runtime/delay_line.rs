//! Delays what a node sends to another region, for trials on one machine. It keeps the order, and does not limit the throughput.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::io::AsyncWrite;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

use super::outbox::send;

/// What is written into a delay line reaches the socket later.
#[derive(Debug)]
pub(crate) struct DelayLine {
    latency: Duration,
    parts: RefCell<VecDeque<Part>>,
    /// All bytes that have not reached the socket.
    bytes: Cell<usize>,
    added: Notify,
    /// A writer that waits because the socket takes nothing.
    blocked: RefCell<Option<Waker>>,
}

#[derive(Debug)]
struct Part {
    due: Instant,
    bytes: Vec<u8>,
}

impl DelayLine {
    pub(crate) fn new(latency: Duration) -> DelayLine {
        DelayLine {
            latency,
            parts: RefCell::default(),
            bytes: Cell::new(0),
            added: Notify::new(),
            blocked: RefCell::default(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Writes each part to the socket when its time has come, until the socket fails.
    pub(crate) async fn carry(&self, mut socket: impl AsyncWrite + Unpin) -> io::Error {
        loop {
            let next = self.parts.borrow().front().map(|part| part.due);
            let Some(due) = next else {
                self.added.notified().await;
                continue;
            };
            sleep_until(due).await;
            let part = self.parts.borrow_mut().pop_front();
            self.blocked.take().into_iter().for_each(Waker::wake);
            let bytes = part.map_or_else(Vec::new, |part| part.bytes);
            if let Err(error) = send(&mut socket, &bytes).await {
                return error;
            }
            self.bytes.set(self.bytes.get() - bytes.len());
        }
    }
}

impl AsyncWrite for &DelayLine {
    /// Takes nothing while a part is overdue. So a socket that is full slows down the writer, as it would without the delay.
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let now = Instant::now();
        let mut parts = self.parts.borrow_mut();
        if parts.front().is_some_and(|part| part.due <= now) {
            self.blocked.replace(Some(context.waker().clone()));
            return Poll::Pending;
        }
        parts.push_back(Part {
            due: now + self.latency,
            bytes: bytes.to_vec(),
        });
        self.bytes.set(self.bytes.get() + bytes.len());
        self.added.notify_one();
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const LATENCY: Duration = Duration::from_millis(100);

    fn run(test: impl Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.unwrap().block_on(test);
    }

    /// With a pause after each write, this would take ten seconds.
    #[test]
    fn everything_arrives_later_in_order_and_at_full_speed() {
        run(async {
            let line = DelayLine::new(LATENCY);
            let (near, mut far) = tokio::io::duplex(1 << 20);
            let began = Instant::now();
            let write = async {
                for number in 0..100 {
                    (&line).write_all(&[number; 1000]).await.unwrap();
                    tokio::task::yield_now().await;
                }
                std::future::pending::<()>().await;
            };
            let read = async {
                let mut received = vec![0; 100_000];
                far.read_exact(&mut received[..1]).await.unwrap();
                assert!(began.elapsed() >= LATENCY);
                far.read_exact(&mut received[1..]).await.unwrap();
                assert!(received.is_sorted() && received[99_999] == 99);
                assert!(began.elapsed() < 50 * LATENCY, "{:?}", began.elapsed());
            };
            tokio::select! {
                _ = line.carry(near) => panic!("the socket does not fail"),
                () = write => {}
                () = read => {}
            }
            assert_eq!(line.bytes(), 0);
        });
    }

    #[test]
    fn a_full_socket_stops_the_writer() {
        run(async {
            let line = DelayLine::new(Duration::from_millis(1));
            let (near, _far) = tokio::io::duplex(10);
            let write = async {
                while line.bytes() < 1000 {
                    (&line).write_all(&[0; 20]).await.unwrap();
                    tokio::time::sleep(Duration::from_millis(2)).await;
                }
            };
            tokio::select! {
                _ = line.carry(near) => panic!("the socket does not fail"),
                () = write => panic!("the line takes everything"),
                () = tokio::time::sleep(Duration::from_millis(500)) => {}
            }
        });
    }
}
