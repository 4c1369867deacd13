//! Runs the real rounds of a backup beside the cluster. Its processes are killed, its storage fails, and its points are restored meanwhile.

mod process;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use annulus_backup::{Backup, Error, InMemory, Moment, Points, Selection, Wanted};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use self::process::Surroundings;
use crate::oracles::points::{self, Facts, Restored};
use crate::oracles::undo::Undone;
use crate::plan::backup::PlannedBackup;
use crate::process::START_MILLIS;
use crate::queue::{MILLISECOND, Nanos, SECOND};
use crate::world::{Answered, World};

/// The requests of backups have numbers from here on.
pub(crate) const NUMBERS: u64 = 1 << 43;
/// So often, so many keys are looked at.
const LOOKS: (Nanos, usize) = (100 * MILLISECOND, 12);
/// The longest time between two restores.
const RESTORE_PAUSE: Nanos = 4 * SECOND;

/// The longest time between the beginnings of two undos, and how many may run at once.
const UNDOS: (Nanos, usize) = (SECOND, 4);

type Running<T> = Pin<Box<dyn Future<Output = T>>>;

struct Process {
    /// `None` while it is away.
    running: Option<Running<Error>>,
    /// When it is killed, or started again.
    changes_at: Nanos,
}

/// The backup of a run.
pub(crate) struct Backups {
    planned: PlannedBackup,
    rng: StdRng,
    surroundings: Surroundings,
    processes: Vec<Process>,
    /// When keys are looked at next, and when a point is restored next. `None` while the clients do not write.
    next: Option<(Nanos, Nanos)>,
    pub(crate) facts: Facts,
    pub(crate) restored: Vec<Restored>,
    undos: Vec<Running<Result<Option<Undone>, Error>>>,
    /// When the next one begins. Never once a clock has been wrong, because a span is only as exact as the clocks.
    undo_at: Nanos,
    pub(crate) undone: Vec<Undone>,
}

impl Backups {
    pub(crate) fn new(planned: PlannedBackup, seed: u64) -> Backups {
        let mut rng = StdRng::seed_from_u64(seed ^ NUMBERS);
        Backups {
            planned,
            surroundings: Surroundings::new(rng.random()),
            rng,
            processes: Vec::new(),
            next: None,
            facts: Facts::default(),
            restored: Vec::new(),
            undos: Vec::new(),
            undo_at: 0,
            undone: Vec::new(),
        }
    }

    pub(crate) fn start(&mut self, now: Nanos) {
        let process = |_| Process {
            running: None,
            changes_at: now + self.rng.random_range(0..3 * SECOND),
        };
        self.processes = (0..self.planned.processes).map(process).collect();
        self.next = Some((now, now + RESTORE_PAUSE));
    }

    pub(crate) fn start_without_faults(&mut self, now: Nanos) {
        (self.planned.failures_per_thousand, self.planned.longest_life) = (0, Nanos::MAX / 2);
        self.processes = vec![Process {
            running: None,
            changes_at: now,
        }];
    }

    pub(crate) fn stop(&mut self) {
        (self.processes, self.undos, self.next) = (Vec::new(), Vec::new(), None);
    }

    pub(crate) fn restores(&self) -> u64 {
        self.restored.len() as u64
    }

    pub(crate) fn undone_keys(&self) -> u64 {
        self.undone.iter().map(|undone| undone.keys.len() as u64).sum()
    }

    pub(crate) fn on_reply(&mut self, answered: Answered) {
        self.surroundings.on_reply(answered);
    }

    /// Kills and starts processes, lets them go on, and restores a point now and then.
    pub(crate) fn act(&mut self, world: &mut World) {
        let (now, planned) = (world.now, self.planned);
        let mut is_due = self.surroundings.advance_to(now);
        for process in self.processes.iter_mut().filter(|process| process.changes_at <= now) {
            let was_running = process.running.take().is_some();
            if !was_running {
                process.running = Some(Box::pin(self.surroundings.clone().run(planned)));
            }
            let longest = if was_running {
                planned.longest_life.min(30 * SECOND) / 2
            } else {
                planned.longest_life
            };
            (process.changes_at, is_due) = (now + self.rng.random_range(0..longest), true);
        }
        is_due |= self.begin_undo(world);
        if is_due {
            self.surroundings.begin_turn();
            self.advance_undos(world);
            for process in &mut self.processes {
                if let Some(Poll::Ready(error)) = process.running.as_mut().map(|running| poll(running.as_mut())) {
                    world.violated("a backup goes on", format!("its process has ended: {error}"));
                    (process.running, process.changes_at) = (None, Nanos::MAX);
                }
            }
            self.surroundings.send_requests(world);
        }
        if let Some((_, restore_at)) = self.next.as_mut().filter(|(_, restore_at)| *restore_at <= now) {
            *restore_at = now + self.rng.random_range(0..RESTORE_PAUSE);
            match at_once(self.restore_any()) {
                Ok(point) => self.restored.push(point),
                Err(Error::Empty | Error::NoPoint) => {}
                Err(error) => world.violated(points::READABLE, error.to_string()),
            }
        }
    }

    /// Returns whether one has begun.
    fn begin_undo(&mut self, world: &World) -> bool {
        let is_wrong = |process: &crate::process::Process| process.clock.ahead_millis() != 0 || process.restores > 0;
        if self.undo_at < Nanos::MAX && world.processes.iter().any(is_wrong) {
            (self.undo_at, self.undos) = (Nanos::MAX, Vec::new());
        }
        if self.next.is_none() || world.now < self.undo_at || self.undos.len() >= UNDOS.1 {
            return false;
        }
        self.undo_at = world.now + self.rng.random_range(0..UNDOS.0);
        let rng = StdRng::seed_from_u64(self.rng.random());
        self.undos
            .push(Box::pin(undo::run(self.surroundings.clone(), self.planned, rng)));
        true
    }

    fn advance_undos(&mut self, world: &mut World) {
        self.undos.retain_mut(|undo| {
            match poll(undo.as_mut()) {
                Poll::Pending => return true,
                // A lost disk may have taken an acknowledged write.
                Poll::Ready(Ok(undone)) => self.undone.extend(undone.filter(|_| world.losses.count() == 0)),
                Poll::Ready(Err(Error::Empty | Error::NoPoint)) => {}
                Poll::Ready(Err(error)) => world.violated(points::READABLE, error.to_string()),
            }
            false
        });
    }

    /// The keys whose owners the oracle should look at now.
    pub(crate) fn keys_to_look_at<T: Clone>(&mut self, now: Nanos, keys: &BTreeSet<T>) -> Vec<T> {
        let Some((look_at, _)) = self.next.as_mut().filter(|(look_at, _)| *look_at <= now) else {
            return Vec::new();
        };
        *look_at = now + LOOKS.0;
        keys.iter()
            .sample(&mut self.rng, LOOKS.1)
            .into_iter()
            .cloned()
            .collect()
    }

    /// Fails unless the point has all writes until `complete_until`, and all files are intact.
    pub(crate) fn restore_newest(&mut self, complete_until: Nanos) -> Result<Restored, String> {
        let restored = at_once(async {
            let backup = Backup::open(self.surroundings.files(), None).await?;
            let flaw = backup.verify(&|_, _| {}).await?.flaws.pop();
            flaw.map_or(Ok(()), Err)?;
            restore(&backup, None).await
        });
        let point = restored.map_err(|error| error.to_string())?;
        if point.complete_until < complete_until {
            return Err(format!("there is no new point: {}", self.surroundings.last_trouble()));
        }
        Ok(point)
    }

    /// The ends of ranges are the most likely to be wrong.
    async fn restore_any(&mut self) -> Result<Restored, Error> {
        let backup = Backup::open(self.surroundings.files(), None).await?;
        let range = backup.ranges().choose(&mut self.rng).ok_or(Error::NoPoint)?;
        let times = [
            None,
            Some(range.from_ms),
            Some(range.to_ms),
            Some(self.rng.random_range(range.from_ms..=range.to_ms)),
        ];
        restore(&backup, times[self.rng.random_range(0..times.len())]).await
    }
}

async fn restore(backup: &Backup<InMemory>, time_ms: Option<u64>) -> Result<Restored, Error> {
    let point = backup.point(Moment::Point(time_ms)).await?;
    backup.catalog(&point).await?;
    let selection = Selection {
        bucket: None,
        keys: Wanted::ALL,
    };
    let (stored, mut keys) = (
        backup.keys(&point, &selection, Points::One, &|_, _| {}).await?,
        BTreeMap::new(),
    );
    for bucket in point.buckets.keys() {
        for key in stored.of_bucket(bucket, b"")? {
            let key = key?;
            keys.insert((bucket.clone(), key.key.to_vec()), key.object);
        }
    }
    Ok(Restored {
        // The point may not be later than it was asked for, whatever it says.
        time: time_of(point.time_ms.min(time_ms.unwrap_or(u64::MAX))),
        complete_until: time_of(point.complete_until_ms.unwrap_or(0)),
        knows_of_loss: (point.buckets.values()).any(|generation| generation.facts.losses().certain > 0),
        keys,
    })
}

/// What a correct wall clock shows at a time of the simulator.
fn wall_ms(time: Nanos) -> u64 {
    START_MILLIS + time / MILLISECOND
}

fn time_of(wall_ms: u64) -> Nanos {
    wall_ms.saturating_sub(START_MILLIS) * MILLISECOND
}

fn poll<T>(future: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Poll<T> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

fn at_once<T>(future: impl Future<Output = T>) -> T {
    match poll(pin!(future)) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("files in memory never wait"),
    }
}
