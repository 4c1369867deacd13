//! Reads that other threads do ahead of time, so that the engine's own thread need not wait for the disk.
//!
//! A fetch changes nothing that [`Engine::get`](super::Engine::get) returns. So it may be late, fail, or never run.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::append::Loaded;

/// What a fetch is assumed to read if the engine does not know: one block.
pub(super) const BLOCK_BYTES: usize = 4 << 10;

/// One read from the system's cache takes a few microseconds, and one from the fastest disks takes more than this.
pub(super) const SLOW_READ: Duration = Duration::from_micros(50);

/// The same for a look-up in a tree, which may read several blocks, and for the first record of a scan of it.
pub(super) const SLOW_LOOKUP: Duration = Duration::from_micros(100);
pub(super) const SLOW_SEEK: Duration = Duration::from_micros(300);

/// About the processor time that it takes to have another thread read a record. Reads that wait less on average are cheaper without it.
const HANDOVER: Duration = Duration::from_micros(25);

/// A slow read outweighs at most this many fast ones.
const SLOW_WEIGHT: u32 = 128;

/// After so many fast reads in a row, or so many seconds without a slow one, all slow ones are forgotten.
const MEMORY: u32 = 8 * SLOW_WEIGHT;
const MEMORY_SECONDS: u64 = 60;

/// A read that would wait for the disk.
pub struct Fetch {
    bytes: usize,
    /// The size of the buffer that `read` needs.
    buffer_bytes: usize,
    read: Box<dyn FnOnce(Vec<u8>) -> Fetched + Send>,
}

/// What a [`Fetch`] has read, for [`Engine::keep`](super::Engine::keep). It is empty if the read has filled the engine's cache by itself.
#[derive(Debug, Default)]
pub struct Fetched(pub(super) Option<Loaded>);

impl Fetch {
    /// A fetch that reads about so many bytes.
    pub fn new(bytes: usize, read: impl FnOnce() -> Fetched + Send + 'static) -> Fetch {
        Fetch {
            buffer_bytes: 0,
            ..Fetch::into_buffer(bytes, |_| read())
        }
    }

    /// A fetch that gets a buffer of this size.
    pub(super) fn into_buffer(bytes: usize, read: impl FnOnce(Vec<u8>) -> Fetched + Send + 'static) -> Fetch {
        Fetch {
            bytes,
            buffer_bytes: bytes,
            read: Box::new(read),
        }
    }

    /// About how much it reads.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the function that reads, on any thread.
    ///
    /// Call this on the engine's thread, which will free the memory. The allocator is slow to reuse what another thread has freed.
    pub fn prepare(self) -> impl FnOnce() -> Fetched + Send {
        let buffer = vec![0; self.buffer_bytes];
        move || (self.read)(buffer)
    }
}

impl fmt::Debug for Fetch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Fetch({} bytes)", self.bytes)
    }
}

/// Takes fetches until they have this size together.
pub(crate) fn up_to(max_bytes: usize, fetches: impl Iterator<Item = Fetch>) -> Vec<Fetch> {
    let (mut taken, mut bytes) = (Vec::new(), 0);
    for fetch in fetches {
        bytes += fetch.bytes;
        taken.push(fetch);
        if bytes >= max_bytes {
            break;
        }
    }
    taken
}

/// Finds out whether reads wait for the disk, from the time that they take and from whether their thread sleeps. Clones share their knowledge.
///
/// Scans need one of their own. They find the records that nobody asks for on the disk, while clients find theirs in the system's cache.
#[derive(Clone, Debug)]
pub(super) struct ReadTimes(Arc<Times>);

#[derive(Debug)]
struct Times {
    slow: Duration,
    /// The least number of fast reads that a slow one outweighs.
    least_weight: u32,
    score: AtomicU32,
    created: Instant,
    /// When the last read was slow, in seconds since `created`.
    last_slow: AtomicU64,
}

/// A read that has begun.
pub(super) struct Begun {
    at: Instant,
    /// The [`sleeps`] before it. They cost a system call, so they are counted only after a slow read.
    sleeps: Option<i64>,
}

/// How often this thread has waited for something. It does not count if the thread has only lost the processor. `None` if the system does not say.
fn sleeps() -> Option<i64> {
    #[cfg(target_os = "linux")]
    {
        use nix::sys::resource::{UsageWho, getrusage};
        let sleeps = getrusage(UsageWho::RUSAGE_THREAD).ok()?.voluntary_context_switches();
        // Some sandboxes always say 0.
        (sleeps > 0).then_some(sleeps as i64)
    }
    #[cfg(not(target_os = "linux"))]
    None
}

impl ReadTimes {
    /// For reads of single keys. One that sleeps, and takes longer than `slow`, has waited for the disk.
    pub(super) fn of_keys(slow: Duration) -> ReadTimes {
        ReadTimes::new(slow, 1)
    }

    /// For scans. One step of them reads many records, so even rare waits add up.
    pub(super) fn of_scans(slow: Duration) -> ReadTimes {
        ReadTimes::new(slow, SLOW_WEIGHT)
    }

    fn new(slow: Duration, least_weight: u32) -> ReadTimes {
        ReadTimes(Arc::new(Times {
            slow,
            least_weight,
            score: AtomicU32::new(0),
            created: Instant::now(),
            last_slow: AtomicU64::new(0),
        }))
    }

    /// `bytes` is the size of the record, or 0 if that is unknown. Copying takes about a nanosecond for two of them.
    pub(super) fn measure<T>(&self, bytes: usize, read: impl FnOnce() -> T) -> T {
        let begun = self.begin();
        let result = read();
        self.end(&begun, bytes);
        result
    }

    pub(super) fn begin(&self) -> Begun {
        let is_suspicious = self.0.score.load(Ordering::Relaxed) > 0;
        Begun {
            sleeps: is_suspicious.then(sleeps).flatten(),
            at: Instant::now(),
        }
    }

    /// On a busy machine, many reads from memory take long. To hand them to other threads would only make it busier.
    pub(super) fn end(&self, begun: &Begun, bytes: usize) {
        let took = begun
            .at
            .elapsed()
            .saturating_sub(Duration::from_nanos(bytes as u64 / 2));
        let has_waited = took > self.0.slow && begun.sleeps.is_none_or(|before| sleeps() > Some(before));
        self.note(has_waited.then_some(took));
    }

    /// If two threads do this at once, one of their reads is not counted.
    pub(super) fn note(&self, waited: Option<Duration>) {
        let times = &*self.0;
        let score = times.score.load(Ordering::Relaxed);
        if let Some(waited) = waited {
            let weight = (waited.div_duration_f32(HANDOVER) as u32).clamp(times.least_weight, SLOW_WEIGHT);
            times.score.store(MEMORY.min(score + weight), Ordering::Relaxed);
            times
                .last_slow
                .store(times.created.elapsed().as_secs(), Ordering::Relaxed);
        } else {
            times.score.store(score.saturating_sub(1), Ordering::Relaxed);
        }
    }

    /// One slow read proves nothing, because its thread may have lost the processor.
    pub(super) fn are_slow(&self) -> bool {
        let times = &*self.0;
        times.score.load(Ordering::Relaxed) > SLOW_WEIGHT
            && times.created.elapsed().as_secs() < times.last_slow.load(Ordering::Relaxed) + MEMORY_SECONDS
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NETWORK_DISK: Duration = Duration::from_micros(500);
    const LOCAL_DISK: Duration = Duration::from_micros(100);

    /// The share of reads that the engine's thread does itself, if one of `period` reads waits for this time.
    fn share_read_here(new: fn(Duration) -> ReadTimes, period: u32, wait: Duration) -> f64 {
        let times = new(SLOW_READ);
        let is_read_here = |number: &u32| {
            let is_here = !times.are_slow();
            times.note(number.is_multiple_of(period).then_some(wait));
            is_here
        };
        (1..=100_000).filter(is_read_here).count() as f64 / 100_000.0
    }

    #[test]
    fn reads_of_keys_leave_the_thread_if_waiting_costs_more() {
        let share = |period, wait| share_read_here(ReadTimes::of_keys, period, wait);
        assert!(share(1, NETWORK_DISK) < 0.001 && share(10, NETWORK_DISK) < 0.01 && share(2, LOCAL_DISK) < 0.01);
        assert!(share(40, NETWORK_DISK) > 0.999 && share(10, LOCAL_DISK) > 0.999);
    }

    #[test]
    fn scans_leave_the_thread_if_one_read_in_a_hundred_is_slow() {
        let share = |period| share_read_here(ReadTimes::of_scans, period, LOCAL_DISK);
        assert!(share(1) < 0.001 && share(100) < 0.01 && share(200) > 0.999);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn reads_that_take_long_without_sleeping_have_not_waited_for_the_disk() {
        let (times, long) = (ReadTimes::of_scans(SLOW_READ), SLOW_READ * 10);
        let work = || {
            let began = Instant::now();
            while began.elapsed() < long {}
        };
        std::thread::sleep(long);
        (0..8).for_each(|_| times.measure(0, work));
        assert!(!times.are_slow());
        (0..2).for_each(|_| times.measure(0, || std::thread::sleep(long)));
        assert!(times.are_slow());
    }

    #[test]
    fn reads_come_back_when_the_disk_is_fast_again() {
        let times = ReadTimes::of_keys(SLOW_READ);
        (0..100_000).for_each(|_| times.note(Some(NETWORK_DISK)));
        assert!(times.are_slow());
        (0..MEMORY).for_each(|_| times.note(None));
        assert!(!times.are_slow());
    }
}
