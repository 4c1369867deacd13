//! Runs many jobs, a limited number of them at a time, and passes on each result as soon as it arrives.

use tokio::task::JoinSet;

use super::failure::Failure;

pub(crate) async fn each<Job, Done: Send + 'static, Work>(
    jobs: impl IntoIterator<Item = Job>,
    at_a_time: usize,
    work: impl FnMut(Job) -> Work,
    done: impl FnMut(Done),
) -> Result<(), Failure>
where
    Work: Future<Output = Done> + Send + 'static,
{
    each_within(jobs, (at_a_time, usize::MAX), |_| 0, work, done).await
}

/// [`each`], with a second limit for the total size of the jobs at a time. A job that is larger runs alone.
pub(crate) async fn each_within<Job, Done: Send + 'static, Work>(
    jobs: impl IntoIterator<Item = Job>,
    (at_a_time, most): (usize, usize),
    size: impl Fn(&Job) -> usize,
    mut work: impl FnMut(Job) -> Work,
    mut done: impl FnMut(Done),
) -> Result<(), Failure>
where
    Work: Future<Output = Done> + Send + 'static,
{
    let mut pool = Pool::new(at_a_time, most);
    for job in jobs {
        let size = size(&job);
        pool.make_room(size, &mut done).await?;
        pool.start(size, work(job));
    }
    pool.finish(&mut done).await
}

/// The jobs that are running.
pub(crate) struct Pool<Done> {
    running: JoinSet<(Done, usize)>,
    at_a_time: usize,
    /// The total size of the jobs, and its limit.
    total: usize,
    most: usize,
}

impl<Done: Send + 'static> Pool<Done> {
    pub(crate) fn new(at_a_time: usize, most: usize) -> Self {
        Pool {
            running: JoinSet::new(),
            at_a_time: at_a_time.max(1),
            total: 0,
            most,
        }
    }

    /// Waits until a job of this size may start.
    pub(crate) async fn make_room(&mut self, size: usize, done: &mut impl FnMut(Done)) -> Result<(), Failure> {
        while self.running.len() >= self.at_a_time
            || (!self.running.is_empty() && size > self.most.saturating_sub(self.total))
        {
            self.take(done).await?;
        }
        Ok(())
    }

    pub(crate) fn start(&mut self, size: usize, work: impl Future<Output = Done> + Send + 'static) {
        self.total += size;
        self.running.spawn(async move { (work.await, size) });
    }

    pub(crate) async fn finish(mut self, done: &mut impl FnMut(Done)) -> Result<(), Failure> {
        while !self.running.is_empty() {
            self.take(done).await?;
        }
        Ok(())
    }

    async fn take(&mut self, done: &mut impl FnMut(Done)) -> Result<(), Failure> {
        if let Some(finished) = self.running.join_next().await {
            let (result, size) = finished.map_err(|error| Failure::new(format!("a task failed: {error}")))?;
            self.total -= size;
            done(result);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    };

    use super::{each, each_within};

    #[tokio::test]
    async fn all_jobs_run_within_the_concurrency_limit() {
        let running = Arc::new(AtomicUsize::new(0));
        let work = |job: usize| {
            let running = Arc::clone(&running);
            async move {
                assert!(running.fetch_add(1, Ordering::SeqCst) < 3);
                tokio::task::yield_now().await;
                running.fetch_sub(1, Ordering::SeqCst);
                job
            }
        };
        let mut results = Vec::new();
        assert!(each(0..10, 3, work, |result| results.push(result)).await.is_ok());
        results.sort_unstable();
        assert_eq!(results, (0..10).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn large_jobs_run_alone() {
        let running = Arc::new(AtomicUsize::new(0));
        let work = |job: usize| {
            let running = Arc::clone(&running);
            async move {
                let others = running.fetch_add(job, Ordering::SeqCst);
                assert!(others == 0 || others + job <= 4, "{others} and {job}");
                tokio::task::yield_now().await;
                running.fetch_sub(job, Ordering::SeqCst);
            }
        };
        let done = each_within([1, 9, 2, 2, 2, 9, 4], (8, 4), |job| *job, work, |()| {});
        assert!(done.await.is_ok());
    }
}
