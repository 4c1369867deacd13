//! Refuses requests while the node has too much to do.
//!
//! Without that, requests would wait until their clients have given up, and the node would work only on requests that nobody waits for.
//! So if the node's thread is late, the node admits fewer requests: by Little's law, their number and the time that they wait are
//! proportional. Time spent waiting for a disk or another node does not count, because other requests need not wait for those.
//!
//! Writes of keys have a second limit of this kind, which falls while the disk is late. Reads go on then.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::syncer::SyncCounters;

/// While the thread is later than this on average, the limit falls. A request takes about six times as long, because each message between
/// nodes waits, too.
const MAX_AVERAGE_DELAY: Duration = Duration::from_millis(150);

/// While syncs take longer than this on average, the limit of writes falls. A write waits for the sync in progress, and then for its own.
const MAX_AVERAGE_SYNC: Duration = Duration::from_millis(500);

/// How often to measure how late the thread is.
const PROBE_EVERY: Duration = Duration::from_millis(50);

/// How often the limit is adjusted.
const PERIOD: Duration = Duration::from_secs(1);

/// Requests that are always admitted. Some of them may wait for a node that hangs, and the others must go on.
const MIN_LIMIT: usize = 256;

/// Range of the pause for refused clients. Each waits between half of it and all of it.
const MIN_PAUSE: Duration = Duration::from_secs(1);
const MAX_PAUSE: Duration = Duration::from_secs(8);

/// Admits requests. Clones share one limit.
#[derive(Clone, Debug)]
pub(super) struct Admission(Arc<Mutex<State>>);

/// A request in progress, until this is dropped.
#[derive(Debug)]
pub(super) struct Admitted(Admission, Work);

/// Which limits apply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Work {
    WriteOfKeys,
    Other,
}

#[derive(Debug)]
struct State {
    all: Limit,
    writes: Limit,
    pause: Duration,
    /// When the limits were last adjusted.
    adjusted: Instant,
    /// Since then.
    period: Period,
}

#[derive(Debug)]
struct Limit {
    limit: usize,
    in_progress: usize,
    /// These two count since the limit was last adjusted.
    most_in_progress: usize,
    answered: u32,
}

#[derive(Debug, Default)]
struct Period {
    refused: u32,
    probes: u32,
    /// How late the thread was at all probes together.
    late: Duration,
    syncs: u32,
    /// How long these took together.
    syncing: Duration,
}

impl Admission {
    pub(super) fn new(now: Instant) -> Admission {
        Admission(Arc::new(Mutex::new(State::new(now))))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the node should refuse the next request.
    pub(super) fn is_full(&self) -> bool {
        self.state().all.is_full()
    }

    /// Counts a refused request, and returns the time after which its client should retry.
    pub(super) fn refuse(&self) -> Duration {
        self.state().refuse()
    }

    /// `None` if the disk is too slow for another write.
    pub(super) fn begin(&self, work: Work) -> Option<Admitted> {
        let is_admitted = self.state().begin(work);
        is_admitted.then(|| Admitted(self.clone(), work))
    }

    /// Keeps measuring the delay of this thread and of the disk. A ready socket waits for the thread as long as an expired timer does.
    pub(super) async fn watch(self, disk: Arc<SyncCounters>) -> ! {
        let (mut syncs, mut micros) = (0, 0);
        loop {
            let due = Instant::now() + PROBE_EVERY;
            tokio::time::sleep_until(due.into()).await;
            let (now, mut state) = (Instant::now(), self.state());
            let before = (syncs, micros);
            (syncs, micros) = (disk.syncs.load(Relaxed), disk.micros.load(Relaxed));
            state.synced((syncs - before.0) as u32, Duration::from_micros(micros - before.1));
            state.probed(now, now - due);
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.state().end(self.1);
    }
}

impl Limit {
    const NONE: Limit = Limit {
        limit: usize::MAX,
        in_progress: 0,
        most_in_progress: 0,
        answered: 0,
    };

    fn is_full(&self) -> bool {
        self.in_progress >= self.limit
    }

    fn begin(&mut self) {
        self.in_progress += 1;
        self.most_in_progress = self.most_in_progress.max(self.in_progress);
    }

    fn end(&mut self) {
        self.in_progress -= 1;
        self.answered += 1;
    }

    fn adjust(&mut self, delay: Duration, max_delay: Duration) {
        let limit = if delay > max_delay {
            (self.most_in_progress as f64 * max_delay.div_duration_f64(delay)) as usize
        } else {
            self.limit.saturating_add(self.limit / 4)
        };
        (self.limit, self.most_in_progress, self.answered) = (limit.max(MIN_LIMIT), self.in_progress, 0);
    }
}

impl State {
    fn new(now: Instant) -> State {
        State {
            all: Limit::NONE,
            writes: Limit::NONE,
            pause: MIN_PAUSE,
            adjusted: now,
            period: Period::default(),
        }
    }

    fn begin(&mut self, work: Work) -> bool {
        if work == Work::WriteOfKeys {
            if self.writes.is_full() {
                return false;
            }
            self.writes.begin();
        }
        self.all.begin();
        true
    }

    fn end(&mut self, work: Work) {
        if work == Work::WriteOfKeys {
            self.writes.end();
        }
        self.all.end();
    }

    fn synced(&mut self, syncs: u32, took: Duration) {
        self.period.syncs += syncs;
        self.period.syncing += took;
    }

    fn probed(&mut self, now: Instant, late: Duration) {
        self.period.probes += 1;
        self.period.late += late;
        if now - self.adjusted >= PERIOD {
            self.adjusted = now;
            self.adjust();
        }
    }

    fn refuse(&mut self) -> Duration {
        self.period.refused += 1;
        self.pause
    }

    fn adjust(&mut self) {
        let (last, answered) = (std::mem::take(&mut self.period), self.all.answered);
        self.all.adjust(last.late / last.probes, MAX_AVERAGE_DELAY);
        // Only finished syncs have a duration. Without any, the limit of writes stays as it is.
        if let Some(sync) = last.syncing.checked_div(last.syncs) {
            // Writes do not wait for this disk if other owners make their quorum.
            let waited = PERIOD.mul_f64(self.writes.most_in_progress as f64 / f64::from(self.writes.answered.max(1)));
            self.writes.adjust(sync.min(waited), MAX_AVERAGE_SYNC);
        }
        // To refuse a request takes time too. So refused clients wait longer while there are many of them.
        if last.refused > answered / 2 {
            self.pause = MAX_PAUSE.min(self.pause * 2);
        } else if last.refused < answered / 8 {
            self.pause = MIN_PAUSE.max(self.pause / 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const STEP: Duration = Duration::from_millis(1);

    /// Clients give up after this time, and send their request again.
    const PATIENCE: u32 = 3000;

    /// The default of `--max-inflight-requests`.
    const MAX_INFLIGHT: usize = 8192;

    struct Outcome {
        /// Answers to clients that still late, as a share of what the node can do.
        goodput: f64,
        refused: u32,
    }

    /// A node that answers `rate` requests per millisecond in the order of their arrival, and clients that always want one more.
    /// Counts from the tenth to the thirtieth second.
    fn run(rate: u32, clients: u32, has_limit: bool) -> Outcome {
        let start = Instant::now();
        let mut admission = State::new(start);
        let mut queue = VecDeque::new();
        // For each millisecond, how many clients send.
        let mut sending = vec![0; 60_000];
        sending[0] = clients;
        let (mut good, mut refused, mut refusals) = (0, 0, 0);
        for step in 0..30_000_u32 {
            let now = start + STEP * step;
            let counts = u32::from(step >= 10_000);
            for _ in 0..sending[step as usize] {
                let at_most = if queue.len() < MAX_INFLIGHT {
                    Ok(())
                } else {
                    Err(MIN_PAUSE)
                };
                let refusal = admission.all.is_full().then(|| admission.refuse());
                match refusal.map_or(at_most, Err) {
                    Err(pause) if has_limit => {
                        refused += counts;
                        // Clients return at different times, like those of `Service::refuse`.
                        let pause = pause.as_millis() as u32 * (32 + refusals % 32) / 64;
                        refusals += 1;
                        sending[(step + pause) as usize] += 1;
                    }
                    _ => {
                        admission.begin(Work::Other);
                        queue.push_back(step);
                    }
                }
            }
            for _ in 0..rate.min(queue.len() as u32) {
                let arrived = queue.pop_front().expect("it is not empty");
                // Requests wait six times.
                admission.probed(now, STEP * (step - arrived) / 6);
                admission.end(Work::Other);
                if step - arrived < PATIENCE {
                    good += counts;
                    sending[step as usize + 1] += 1;
                }
            }
            // Those who have just lost their patience.
            if let Some(sent) = step.checked_sub(PATIENCE) {
                let gone = queue.partition_point(|&arrived| arrived <= sent)
                    - queue.partition_point(|&arrived| arrived < sent);
                sending[step as usize + 1] += gone as u32;
            }
        }
        Outcome {
            goodput: f64::from(good) / f64::from(rate * 20_000),
            refused,
        }
    }

    #[test]
    fn an_overloaded_node_stays_busy_with_requests_that_somebody_waits_for() {
        for (rate, clients) in [(1, 4_000), (1, 20_000), (2, 15_000), (5, 20_000)] {
            let outcome = run(rate, clients, true);
            assert!(
                outcome.goodput > 0.9,
                "rate {rate}, {clients} clients: {}",
                outcome.goodput
            );
            assert!(outcome.refused > 0, "rate {rate}, {clients} clients");
        }
    }

    #[test]
    fn nobody_is_refused_if_answers_come_in_time() {
        for (rate, clients) in [(1, 100), (1, 900), (5, 4_500)] {
            assert_eq!(run(rate, clients, true).refused, 0, "rate {rate}, {clients} clients");
        }
    }

    /// A disk that syncs `rate` writes per millisecond in groups, on a node whose thread is never late. Its clients always want one more write.
    /// Returns the longest time that a write has taken from the twentieth to the fortieth second, and how many were done and refused then.
    fn write(rate: usize, clients: usize) -> (u32, usize, usize) {
        let start = Instant::now();
        let mut admission = State::new(start);
        let (mut staged, mut syncing, mut began) = (Vec::new(), Vec::new(), 0);
        let mut sending = vec![0; 42_000];
        sending[0] = clients;
        let (mut longest, mut done, mut refused) = (0, 0, 0);
        for step in 0..40_000_u32 {
            if step == 20_000 {
                (longest, done, refused) = (0, 0, 0);
            }
            for client in 0..sending[step as usize] {
                if admission.begin(Work::WriteOfKeys) {
                    staged.push(step);
                } else {
                    refused += 1;
                    sending[step as usize + 1000 + client % 500] += 1;
                }
            }
            if (step - began) as usize * rate >= syncing.len() {
                admission.synced(u32::from(!syncing.is_empty()), STEP * (step - began));
                for arrived in std::mem::replace(&mut syncing, std::mem::take(&mut staged)) {
                    admission.end(Work::WriteOfKeys);
                    (longest, done) = (longest.max(step - arrived), done + 1);
                    sending[step as usize + 1] += 1;
                }
                began = step;
            }
            admission.probed(start + STEP * step, Duration::ZERO);
            assert!(!admission.all.is_full(), "reads go on");
        }
        (longest, done, refused)
    }

    #[test]
    fn writes_are_refused_before_they_wait_long_for_the_disk() {
        for (rate, clients) in [(1, 8000), (2, 8000)] {
            let (longest, done, refused) = write(rate, clients);
            assert!(refused > 0 && longest < PATIENCE, "rate {rate}: {longest} ms");
            assert!(done > rate * 18_000, "rate {rate}: {done} writes");
        }
        assert_eq!(write(10, 4000).2, 0, "the disk keeps up");
    }

    #[test]
    fn a_slow_disk_refuses_no_writes_that_other_owners_acknowledge_in_time() {
        let start = Instant::now();
        let mut admission = State::new(start);
        for tenth in 1..100 {
            assert!((0..1000).all(|_| admission.begin(Work::WriteOfKeys)));
            (0..1000).for_each(|_| admission.end(Work::WriteOfKeys));
            admission.synced(u32::from(tenth % 20 == 0), PERIOD * 2 * u32::from(tenth % 20 == 0));
            admission.probed(start + PERIOD * tenth / 10, Duration::ZERO);
        }
    }

    #[test]
    fn without_a_limit_no_client_would_get_an_answer() {
        assert!(run(2, 20_000, false).goodput < 0.1);
    }
}
