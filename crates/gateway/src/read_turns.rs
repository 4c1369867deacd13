//! Lets reads of large values take turns, so that their answers fit into memory.
//!
//! Nobody knows the size of a value before it is read. So each read reserves what recent ones have needed on average.
//!
//! The lines of a batch take no turns. They begin in their order, and a client that reads no results would keep its turns for long.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use annulus_causality::Version;
use annulus_coordinator::Failure;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::Instant;

use crate::gate::{GateLimits, guarded};
use crate::refusal::overloaded;

/// Memory is reserved in these units. Smaller answers need no turn: the limit of requests bounds them well enough.
const UNIT_BYTES: usize = 4 << 10;

/// The average is that of about so many answers.
const ANSWERS: usize = 8;

/// How long a read without a `timeout` waits for its turn.
const LONGEST_WAIT: Duration = Duration::from_secs(5);

/// What is left to a read whose turn has come at the last moment.
const LEAST_TIMEOUT: Duration = Duration::from_millis(1);

/// A turn lasts until the value has been sent, but at most this long. Otherwise a few slow clients would stop all reads.
const LONGEST_SENDING: Duration = Duration::from_secs(1);

/// Sockets take a smaller value at once.
const SENT_AT_ONCE_BYTES: usize = 64 << 10;

/// Shared by all threads that serve clients.
#[derive(Debug)]
pub struct ReadTurns {
    free_units: Arc<Semaphore>,
    all_units: u32,
    /// The average size of an answer. It is the largest value's at first, because all clients return at once after a restart.
    usual_bytes: AtomicUsize,
}

impl ReadTurns {
    pub(crate) fn new(limits: GateLimits) -> ReadTurns {
        let all_units = (limits.max_inflight_bytes / UNIT_BYTES).clamp(1, 1 << 28);
        ReadTurns {
            free_units: Arc::new(Semaphore::new(all_units)),
            all_units: all_units as u32,
            usual_bytes: AtomicUsize::new(limits.max_value_bytes),
        }
    }

    /// Whether recent values were so large that reads must wait for a turn.
    #[inline]
    pub fn are_needed(&self) -> bool {
        self.usual_bytes.load(Relaxed) >= UNIT_BYTES
    }

    /// Waits until there is memory for a usual answer. Subtracts that time from the read's `timeout`.
    pub async fn wait(&self, timeout: &mut Option<Duration>) -> Result<Turn, Failure> {
        let begun = Instant::now();
        let units = u32::try_from(self.usual_bytes.load(Relaxed) / UNIT_BYTES).unwrap_or(u32::MAX);
        let turn = Arc::clone(&self.free_units).acquire_many_owned(units.min(self.all_units));
        match tokio::time::timeout(timeout.unwrap_or(LONGEST_WAIT), turn).await {
            Ok(Ok(turn)) => {
                let waited = Duration::from_millis(begun.elapsed().as_millis() as u64);
                *timeout = timeout.map(|whole| whole.saturating_sub(waited).max(LEAST_TIMEOUT));
                Ok(turn)
            }
            _ => Err(overloaded(
                "its memory for large values is used up by other reads; retry",
            )),
        }
    }

    /// Learns from what a read has found, and ends its turn once the value is no longer in memory.
    pub fn end(&self, turn: Option<Turn>, versions: &mut [Version]) {
        let usual = self.usual_bytes.load(Relaxed);
        let bytes: usize = versions.iter().map(|version| version.value.len()).sum();
        // Small values leave it alone. Otherwise each of their reads would write to memory that all threads share.
        if usual.max(bytes) >= UNIT_BYTES {
            // If threads overwrite each other's result, the average only changes a little later.
            self.usual_bytes
                .store(usual - usual / ANSWERS + bytes / ANSWERS, Relaxed);
        }
        if let (Some(turn), [version]) = (turn, versions)
            && bytes > SENT_AT_ONCE_BYTES
        {
            let (sent, is_sent) = oneshot::channel::<()>();
            version.value = guarded(std::mem::take(&mut version.value), sent);
            tokio::spawn(async move {
                let _ = tokio::time::timeout(LONGEST_SENDING, is_sent).await;
                drop(turn);
            });
        }
    }
}

/// The memory that a read has reserved.
type Turn = OwnedSemaphorePermit;

#[cfg(test)]
mod tests {
    use super::*;

    fn for_two_reads() -> ReadTurns {
        ReadTurns::new(GateLimits {
            max_inflight_bytes: 2 << 20,
            ..GateLimits::default()
        })
    }

    async fn at_once(turns: &ReadTurns) -> Option<Turn> {
        turns.wait(&mut Some(Duration::ZERO)).await.ok()
    }

    #[tokio::test]
    async fn waiting_for_a_turn_counts_towards_the_timeout() {
        let (turns, whole, waited) = (for_two_reads(), Duration::from_secs(60), Duration::from_millis(20));
        let (first, _second, mut timeout) = (at_once(&turns).await, at_once(&turns).await, Some(whole));
        let end_first = async {
            tokio::time::sleep(waited).await;
            drop(first);
        };
        assert!(tokio::join!(turns.wait(&mut timeout), end_first).0.is_ok());
        assert!(timeout.is_some_and(|left| left <= whole - waited));
    }

    #[tokio::test]
    async fn reads_take_turns_until_their_answers_prove_small() {
        let turns = for_two_reads();
        let (first, second) = (at_once(&turns).await, at_once(&turns).await);
        assert!(first.is_some() && second.is_some() && at_once(&turns).await.is_none());
        drop(first);
        assert!(at_once(&turns).await.is_some());

        (0..50).for_each(|_| turns.end(None, &mut []));
        assert!(!turns.are_needed());
    }
}
