//! Decides when each request of a benchmark is due, and when the benchmark ends.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use tokio::sync::Semaphore;

/// Shortest sleep of the pacing thread: finer than the runtime's timer (1 ms), and far below the measured latencies.
const RESOLUTION: Duration = Duration::from_micros(200);

pub(super) struct Plan {
    requests: u64,
    given: AtomicU64,
    started: Instant,
    pace: Pace,
    /// In an open loop, it has a permit for each request that is due. It is closed when the benchmark is stopped.
    due: Arc<Semaphore>,
}

enum Pace {
    /// Each request is due as soon as a client is free, for this time at most.
    Closed(Option<Duration>),
    /// Request i is due at `started + i / rate`.
    Open(f64),
}

impl Plan {
    fn new(requests: u64, pace: Pace) -> Self {
        Self {
            requests,
            given: AtomicU64::new(0),
            started: Instant::now(),
            pace,
            due: Arc::new(Semaphore::new(0)),
        }
    }

    pub(super) fn closed(requests: u64, length: Option<Duration>) -> Self {
        Self::new(requests, Pace::Closed(length))
    }

    /// Starts a thread that paces the requests, because the runtime's timer is too coarse.
    pub(super) fn open(rate: f64, requests: u64, clients: u32) -> Self {
        let plan = Self::new(requests, Pace::Open(rate));
        let (started, permits) = (plan.started, Arc::clone(&plan.due));
        thread::spawn(move || pace(started, rate, requests, clients, &permits));
        plan
    }

    /// Waits until the next request is due and returns when that was. Returns `None` when there are no more.
    pub(super) async fn next(&self) -> Option<Instant> {
        let take = || Some(self.given.fetch_add(1, Ordering::Relaxed)).filter(|index| *index < self.requests);
        match self.pace {
            Pace::Closed(length) => {
                let now = Instant::now();
                let is_over = self.due.is_closed() || length.is_some_and(|length| now >= self.started + length);
                (!is_over && take().is_some()).then_some(now)
            }
            Pace::Open(rate) => {
                self.due.acquire().await.ok()?.forget();
                Some(self.started + Duration::from_secs_f64(take()? as f64 / rate))
            }
        }
    }

    pub(super) fn stop(&self) {
        self.due.close();
    }
}

fn pace(started: Instant, rate: f64, requests: u64, clients: u32, permits: &Semaphore) {
    let mut given = 0;
    while given < requests && !permits.is_closed() {
        // Request i is due at i/rate, so floor(t·rate) + 1 requests are due by time t.
        let due = ((started.elapsed().as_secs_f64() * rate) as u64 + 1).min(requests);
        permits.add_permits((due - given) as usize);
        given = due;
        if given < requests {
            let next = Duration::try_from_secs_f64(given as f64 / rate).unwrap_or(Duration::MAX);
            thread::sleep(next.saturating_sub(started.elapsed()).max(RESOLUTION));
        }
    }
    // One more permit per client, so that each client wakes up and sees that there are no more requests.
    permits.add_permits(clients as usize);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_closed_plan_gives_the_requested_number_of_requests() {
        let plan = Plan::closed(3, None);
        let mut given = 0;
        while plan.next().await.is_some() {
            given += 1;
        }
        assert_eq!(given, 3);
    }

    #[tokio::test]
    async fn due_times_of_an_open_plan_do_not_depend_on_the_clients() {
        let plan = Plan::open(100_000.0, 50, 1);
        let mut due = Vec::new();
        while let Some(instant) = plan.next().await {
            assert!(instant <= Instant::now());
            due.push(instant);
        }
        assert_eq!(due.len(), 50);
        assert!(due.windows(2).all(|pair| pair[1] - pair[0] >= Duration::from_micros(9)));
    }

    #[tokio::test]
    async fn a_stopped_plan_gives_no_more_requests() {
        let (closed, open) = (Plan::closed(u64::MAX, None), Plan::open(1.0, u64::MAX, 1));
        for plan in [closed, open] {
            assert!(plan.next().await.is_some());
            plan.stop();
            assert!(plan.next().await.is_none());
        }
    }
}
