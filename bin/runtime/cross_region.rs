//! Connections to other regions: how much they carry, how long messages wait for them, and when they are full.
//!
//! Nothing is delayed here, so all messages stay in order. Instead, the node hears that a connection is full, and sends less of what the peers
//! get later by themselves.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use annulus_protocol::{MAX_PART_BYTES, Packer};
use tokio::io::AsyncWrite;
use tokio::time::Instant;

use super::outbox::{Outbox, send};

/// A connection is full if a new message would wait for longer than this.
const FULL: Duration = Duration::from_millis(250);

/// Longer waits are not told apart.
const LONGEST_WAIT: Duration = Duration::from_secs(30);

/// Fewer bytes are not worth compressing.
const LEAST_PACKED_BYTES: usize = 160;

/// A connection that has carried less than this counts as faster than it seemed. Otherwise one slow write would make it look full.
const UNPROVEN_BYTES: f64 = 1024.0 * 1024.0;

/// How much of the earlier measurements is left after each part.
const KEPT: f64 = 15.0 / 16.0;

/// What this process has sent to one region.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// Bytes of the messages.
    pub(crate) queued: Cell<u64>,
    /// Bytes that were sent for them.
    pub(crate) sent: Cell<u64>,
    /// Messages that were not sent, because too much was waiting.
    pub(crate) left_out: Cell<u64>,
    /// How long the last messages waited until the system took them.
    pub(crate) waited: Cell<Duration>,
    /// When everything sent so far would have been sent at the limit.
    paid_at: Cell<Option<Instant>>,
}

/// The traffic to all other regions.
#[derive(Debug, Default)]
pub(crate) struct CrossRegionTraffic {
    regions: RefCell<BTreeMap<String, Rc<Traffic>>>,
}

impl CrossRegionTraffic {
    pub(crate) fn to(&self, region: &str) -> Rc<Traffic> {
        let mut regions = self.regions.borrow_mut();
        Rc::clone(regions.entry(region.to_owned()).or_default())
    }

    pub(crate) fn all(&self) -> Vec<(String, Rc<Traffic>)> {
        let regions = self.regions.borrow();
        regions
            .iter()
            .map(|(region, traffic)| (region.clone(), Rc::clone(traffic)))
            .collect()
    }
}

/// One connection to another region.
#[derive(Debug)]
pub(super) struct CrossRegion {
    pub(super) traffic: Rc<Traffic>,
    /// Bytes per second to the whole region. 0 if there is no limit.
    limit: u64,
    /// Since when the oldest message waits.
    waits_since: Cell<Option<Instant>>,
    /// When the write in progress began.
    writes_since: Cell<Option<Instant>>,
    written: Cell<Written>,
    /// The node knows that the connection is full until then.
    full_until: Cell<Option<Instant>>,
}

/// What was written last. Older writes count less.
#[derive(Clone, Copy, Debug, Default)]
struct Written {
    /// Bytes of messages.
    queued: f64,
    /// Bytes that were sent for them.
    sent: f64,
    seconds: f64,
}

impl CrossRegion {
    pub(super) fn new(traffic: Rc<Traffic>, limit: u64) -> CrossRegion {
        CrossRegion {
            traffic,
            limit,
            waits_since: Cell::default(),
            writes_since: Cell::default(),
            written: Cell::default(),
            full_until: Cell::default(),
        }
    }

    /// Writes everything that is queued, until the socket fails.
    pub(super) async fn pump(&self, outbox: &Outbox, mut socket: impl AsyncWrite + Unpin) -> io::Error {
        let (mut batch, mut packed, mut packer) = (Vec::new(), Vec::new(), Packer::default());
        loop {
            outbox.take(&mut batch).await;
            let waits_since = self.waits_since.take();
            let packs = batch.len() >= LEAST_PACKED_BYTES && packer.packs(batch.len());
            // In parts, to see how fast the connection takes them.
            for part in batch.chunks(MAX_PART_BYTES) {
                packed.clear();
                let is_packed = packs && packer.append(&mut packed, part).is_ok();
                let sent = if is_packed { &packed } else { part };
                let began = Instant::now();
                self.writes_since.set(Some(began));
                if let Err(error) = send(&mut socket, sent).await {
                    return error;
                }
                self.on_written(part.len(), sent.len(), began);
                outbox.on_written(part.len());
            }
            self.writes_since.set(None);
            let waited = waits_since.map_or(Duration::ZERO, |since| since.elapsed());
            self.traffic.waited.set(waited);
        }
    }

    /// `sent` bytes were written for `queued` bytes of messages.
    fn on_written(&self, queued: usize, sent: usize, began: Instant) {
        let traffic = &self.traffic;
        traffic.sent.set(traffic.sent.get() + sent as u64);
        let before = self.written.get();
        self.written.set(Written {
            queued: before.queued * KEPT + queued as f64,
            sent: before.sent * KEPT + sent as f64,
            seconds: before.seconds * KEPT + began.elapsed().as_secs_f64(),
        });
        if self.limit > 0 {
            let paid_at = traffic.paid_at.get().map_or(began, |at| at.max(began));
            traffic.paid_at.set(Some(paid_at + self.at_limit(sent as f64)));
        }
    }

    fn at_limit(&self, bytes: f64) -> Duration {
        Duration::from_secs_f64(bytes / self.limit as f64)
    }

    /// A message was queued, and so many bytes are waiting now. If the connection has become full, returns how long the node should send less.
    pub(super) fn on_queued(&self, bytes: usize, waiting: usize) -> Option<Duration> {
        self.traffic.queued.set(self.traffic.queued.get() + bytes as u64);
        let now = Instant::now();
        if self.waits_since.get().is_none() {
            self.waits_since.set(Some(now));
        }
        if self.full_until.get().is_some_and(|until| now < until) {
            return None;
        }
        let wait = self.wait(now, waiting);
        let pause = (wait > FULL).then(|| wait.min(LONGEST_WAIT) - FULL / 2)?;
        self.full_until.set(Some(now + pause));
        Some(pause)
    }

    /// How long the next message will probably wait.
    fn wait(&self, now: Instant, waiting: usize) -> Duration {
        let Written { queued, sent, seconds } = self.written.get();
        let for_connection = waiting as f64 * seconds / (queued + UNPROVEN_BYTES);
        let for_connection = Duration::try_from_secs_f64(for_connection).unwrap_or(LONGEST_WAIT);
        let so_far = self.writes_since.get().map_or(Duration::ZERO, |since| now - since);
        let for_limit = if self.limit > 0 {
            let debt = self.traffic.paid_at.get().map_or(Duration::ZERO, |at| at - now);
            // They will probably be compressed as well as the last ones.
            debt + self.at_limit(waiting as f64 * (sent + 1.0) / (queued + 1.0))
        } else {
            Duration::ZERO
        };
        for_connection.max(so_far).max(for_limit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[test]
    fn a_connection_is_full_while_more_was_sent_than_the_limit_allows() {
        let traffic = Rc::new(Traffic::default());
        let connection = || CrossRegion::new(Rc::clone(&traffic), MIB as u64);
        let (one, other) = (connection(), connection());
        assert_eq!(one.on_queued(MIB / 8, MIB / 8), None);
        let pause = one.on_queued(2 * MIB, 2 * MIB);
        assert!(pause.is_some_and(|pause| pause > Duration::from_secs(1) && pause < Duration::from_secs(2)));
        assert_eq!(one.on_queued(MIB, 3 * MIB), None, "the node knows it already");
        one.on_written(3 * MIB, 3 * MIB, Instant::now());
        let pause = other.on_queued(100, 100);
        assert!(
            pause.is_some_and(|pause| pause > Duration::from_secs(2)),
            "the limit is for the region"
        );
        assert_eq!(traffic.queued.get(), (3 * MIB + MIB / 8 + 100) as u64);
    }

    #[test]
    fn a_connection_without_a_limit_is_full_if_it_takes_little() {
        let connection = CrossRegion::new(Rc::default(), 0);
        assert_eq!(
            connection.on_queued(32 * MIB, 32 * MIB),
            None,
            "nothing shows that it is slow"
        );
        let began = Instant::now() - Duration::from_secs(1);
        connection.on_written(100, 100, began);
        assert_eq!(
            connection.on_queued(MIB / 8, MIB / 8),
            None,
            "one slow write proves little"
        );
        (0..16).for_each(|_| connection.on_written(MAX_PART_BYTES, MAX_PART_BYTES, began));
        assert!(connection.on_queued(MIB / 8, MIB / 8).is_some());
    }
}
