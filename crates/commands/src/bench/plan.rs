//! Decides when each request of a benchmark is due, and when the benchmark ends.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use tokio::sync::Semaphore;

/// Shortest sleep of the pacing thread: finer than the runtime's timer (1 ms), and far below the measured latencies.
const RESOLUTION: Duration = Duration::from_micros(200);

pub(super) enum Plan {
    /// Each request is due as soon as a client is free.
    Closed {
        requests: u64,
        given: AtomicU64,
        end: Option<Instant>,
        stopped: AtomicBool,
    },
    /// Request i is due at `started + i / rate`.
    Open {
        requests: u64,
        given: AtomicU64,
        started: Instant,
        rate: f64,
        due: Arc<Semaphore>,
    },
}

impl Plan {
    pub(super) fn closed(requests: u64, length: Option<Duration>) -> Self {
        let end = length.map(|length| Instant::now() + length);
        Self::Closed {
            requests,
            given: AtomicU64::new(0),
            end,
            stopped: AtomicBool::new(false),
        }
    }

    /// Starts a thread that paces the requests, because the runtime's timer is too coarse.
    pub(super) fn open(rate: f64, requests: u64, clients: u32) -> Self {
        let (started, due) = (Instant::now(), Arc::new(Semaphore::new(0)));
        let permits = Arc::clone(&due);
        thread::spawn(move || pace(started, rate, requests, clients, &permits));
        Self::Open {
            requests,
            given: AtomicU64::new(0),
            started,
            rate,
            due,
        }
    }

    /// Waits until the next request is due and returns when that was. Returns `None` when there are no more.
    pub(super) async fn next(&self) -> Option<Instant> {
        match self {
            Self::Closed {
                requests,
                given,
                end,
                stopped,
            } => {
                let now = Instant::now();
                let over = stopped.load(Ordering::Relaxed) || end.is_some_and(|end| now >= end);
                (!over && given.fetch_add(1, Ordering::Relaxed) < *requests).then_some(now)
            }
            Self::Open {
                requests,
                given,
                started,
                rate,
                due,
            } => {
                due.acquire().await.ok()?.forget();
                let index = given.fetch_add(1, Ordering::Relaxed);
                (index < *requests).then(|| *started + Duration::from_secs_f64(index as f64 / rate))
            }
        }
    }

    pub(super) fn stop(&self) {
        match self {
            Self::Closed { stopped, .. } => stopped.store(true, Ordering::Relaxed),
            Self::Open { due, .. } => due.close(),
        }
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
