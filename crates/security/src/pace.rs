//! Limits how many TLS handshakes a node computes. Anybody can ask for one, and each costs as much as twenty requests.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::time::Instant;

/// Time between two handshakes. They then take about a tenth of a processor.
const INTERVAL: Duration = Duration::from_millis(1);
/// After a quiet time, the handshakes of so long are done at once.
const BURST: Duration = Duration::from_millis(64);

/// Gives turns to the addresses that wait, one after the other. So an address with many connections delays the others by one turn at most.
#[derive(Debug, Default)]
pub(crate) struct Pace(Mutex<Turns>);

#[derive(Debug, Default)]
struct Turns {
    /// The last turn that was given.
    last: Option<Instant>,
    /// The connections of one address wait for this lock. Only its holder has a turn.
    queues: HashMap<IpAddr, Weak<tokio::sync::Mutex<()>>>,
}

impl Pace {
    /// Waits until a handshake with this address may be computed.
    pub(crate) async fn turn(&self, address: IpAddr) {
        let queue = self.turns().queue(address);
        let _first = queue.lock().await;
        let now = Instant::now();
        let turn = self.turns().next(now);
        if turn > now {
            tokio::time::sleep_until(turn).await;
        }
    }

    fn turns(&self) -> MutexGuard<'_, Turns> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Turns {
    fn queue(&mut self, address: IpAddr) -> Arc<tokio::sync::Mutex<()>> {
        if let Some(queue) = self.queues.get(&address).and_then(Weak::upgrade) {
            return queue;
        }
        if self.queues.len() == self.queues.capacity() {
            self.queues.retain(|_, queue| queue.strong_count() > 0);
        }
        let queue = Arc::default();
        self.queues.insert(address, Arc::downgrade(&queue));
        queue
    }

    fn next(&mut self, now: Instant) -> Instant {
        let earliest = now.checked_sub(BURST).unwrap_or(now);
        *self
            .last
            .insert(self.last.map_or(earliest, |last| earliest.max(last + INTERVAL)))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;

    #[tokio::test]
    async fn many_handshakes_of_one_address_do_not_delay_another() {
        let (pace, done) = (Arc::new(Pace::default()), Arc::new(AtomicUsize::new(0)));
        for _ in 0..60_000 {
            let (pace, done) = (Arc::clone(&pace), Arc::clone(&done));
            tokio::spawn(async move {
                pace.turn([10, 0, 0, 1].into()).await;
                done.fetch_add(1, Relaxed);
            });
        }
        let began = Instant::now();
        tokio::time::sleep(BURST).await;
        pace.turn([10, 0, 0, 2].into()).await;
        let allowed = (began.elapsed() + BURST).as_millis() as usize + 2;
        assert!((1..=allowed.min(30_000)).contains(&done.load(Relaxed)));
    }
}
