//! Refuses requests while the node has too much to do.
//!
//! Without that, requests would wait until their clients have given up, and the node would work only on requests that nobody waits for.
//! So if the node's thread is late, the node admits fewer requests: by Little's law, their number and the time that they wait are
//! proportional. Time spent waiting for a disk or another node does not count, because other requests need not wait for those.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// While the thread is later than this on average, the limit falls. A request takes about six times as long, because each message between
/// nodes waits, too.
const MAX_AVERAGE_DELAY: Duration = Duration::from_millis(150);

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
pub(super) struct Admitted(Admission);

#[derive(Debug)]
struct State {
    limit: usize,
    pause: Duration,
    in_progress: usize,
    period: Period,
}

/// What has happened since the limit was last adjusted.
#[derive(Debug)]
struct Period {
    began: Instant,
    answered: u32,
    refused: u32,
    most_in_progress: usize,
    probes: u32,
    /// How late the thread was at all probes together.
    late: Duration,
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
        self.state().is_full()
    }

    /// Counts a refused request, and returns the time after which its client should retry.
    pub(super) fn refuse(&self) -> Duration {
        self.state().refuse()
    }

    pub(super) fn begin(&self) -> Admitted {
        self.state().begin();
        Admitted(self.clone())
    }

    /// Measures how late this thread is, again and again. A socket waits as long as a timer until the thread comes to it.
    pub(super) async fn watch(self) -> ! {
        loop {
            let due = Instant::now() + PROBE_EVERY;
            tokio::time::sleep_until(due.into()).await;
            let now = Instant::now();
            self.state().probed(now, now - due);
        }
    }
}

impl Drop for Admitted {
    fn drop(&mut self) {
        self.0.state().end();
    }
}

impl Period {
    fn new(now: Instant, in_progress: usize) -> Period {
        Period {
            began: now,
            answered: 0,
            refused: 0,
            most_in_progress: in_progress,
            probes: 0,
            late: Duration::ZERO,
        }
    }
}

impl State {
    fn new(now: Instant) -> State {
        State {
            limit: usize::MAX,
            pause: MIN_PAUSE,
            in_progress: 0,
            period: Period::new(now, 0),
        }
    }

    fn begin(&mut self) {
        self.in_progress += 1;
        self.period.most_in_progress = self.period.most_in_progress.max(self.in_progress);
    }

    fn end(&mut self) {
        self.in_progress -= 1;
        self.period.answered += 1;
    }

    fn probed(&mut self, now: Instant, late: Duration) {
        self.period.probes += 1;
        self.period.late += late;
        if now - self.period.began >= PERIOD {
            let last = std::mem::replace(&mut self.period, Period::new(now, self.in_progress));
            self.adjust(&last);
        }
    }

    fn refuse(&mut self) -> Duration {
        self.period.refused += 1;
        self.pause
    }

    fn is_full(&self) -> bool {
        self.in_progress >= self.limit
    }

    fn adjust(&mut self, last: &Period) {
        let delay = last.late / last.probes;
        let limit = if delay > MAX_AVERAGE_DELAY {
            (last.most_in_progress as f64 * MAX_AVERAGE_DELAY.div_duration_f64(delay)) as usize
        } else {
            self.limit.saturating_add(self.limit / 4)
        };
        self.limit = limit.max(MIN_LIMIT);
        // To refuse a request takes time too. So refused clients wait longer while there are many of them.
        if last.refused > last.answered / 2 {
            self.pause = MAX_PAUSE.min(self.pause * 2);
        } else if last.refused < last.answered / 8 {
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
                let refusal = admission.is_full().then(|| admission.refuse());
                match refusal.map_or(at_most, Err) {
                    Err(pause) if has_limit => {
                        refused += counts;
                        // Clients return at different times, like those of `Service::refuse`.
                        let pause = pause.as_millis() as u32 * (32 + refusals % 32) / 64;
                        refusals += 1;
                        sending[(step + pause) as usize] += 1;
                    }
                    _ => {
                        admission.begin();
                        queue.push_back(step);
                    }
                }
            }
            for _ in 0..rate.min(queue.len() as u32) {
                let arrived = queue.pop_front().expect("it is not empty");
                // Requests wait six times.
                admission.probed(now, STEP * (step - arrived) / 6);
                admission.end();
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

    #[test]
    fn without_a_limit_no_client_would_get_an_answer() {
        assert!(run(2, 20_000, false).goodput < 0.1);
    }
}
