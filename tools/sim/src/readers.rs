//! Readers of change feeds. They stop and begin again at old positions, ask any node, and fold the events by key. At the end, each must
//! know exactly what the cluster has.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::TokenKey;
use annulus_checker::Final;
use annulus_coordinator::{
    Answer, ChangesPage, ChangesRequest, Event, Failure, KeyState, MAX_CHANGES, Part, Reply, Request, Since, Values,
};
use annulus_ring::Bucket;
use annulus_sorting::Gather as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::clients::read_value;
use crate::oracles::present::{self, Asked};
use crate::queue::{MILLISECOND, Nanos, SECOND};
use crate::world::World;

/// The requests of readers have numbers from here on. Those of each reader begin at a multiple of this.
pub(crate) const NUMBERS: u64 = 1 << 44;

/// The name of the promise.
pub(crate) const PROMISE: &str = "feeds skip nothing";

/// The numbers of the writes whose values each key has.
type Contents = BTreeMap<String, BTreeSet<u64>>;

/// What a reader remembers. It can return to an earlier state, like a program that has crashed.
#[derive(Clone, Debug, Default)]
struct Memory {
    /// `None` before the first page, and after a token was too old.
    token: Option<String>,
    contents: Contents,
    /// The keys of the snapshot so far.
    snapshot: Option<BTreeSet<String>>,
}

/// A client that follows a bucket.
struct Reader {
    bucket: &'static str,
    rng: StdRng,
    memory: Memory,
    saved: Memory,
    last_request: u64,
    waits: bool,
    /// What the answer to that request must have.
    asked: Option<Asked>,
    next_at: Nanos,
    /// Whether the last page was empty and complete.
    is_at_end: bool,
    begun_again: u64,
    /// All faults have ended, and the reader reads to the end as fast as it can.
    is_hurrying: bool,
}

/// All readers of a run.
#[derive(Default)]
pub(crate) struct Readers {
    readers: Vec<Reader>,
    /// The key of the cluster's tokens, once it was needed.
    key: Option<TokenKey>,
}

impl Readers {
    pub(crate) fn new(seed: u64, count: usize, buckets: &[&'static str]) -> Readers {
        let reader = |index: usize| {
            let mut rng = StdRng::seed_from_u64(seed.wrapping_add(index as u64));
            Some(Reader {
                bucket: buckets.choose(&mut rng)?,
                rng,
                memory: Memory::default(),
                saved: Memory::default(),
                last_request: NUMBERS * (index as u64 + 1),
                waits: false,
                asked: None,
                next_at: 0,
                is_at_end: false,
                begun_again: 0,
                is_hurrying: false,
            })
        };
        Readers {
            readers: (0..count).filter_map(reader).collect(),
            key: None,
        }
    }

    /// Sends the requests that are due.
    pub(crate) fn act(&mut self, world: &mut World) {
        for reader in &mut self.readers {
            if !reader.waits && reader.next_at <= world.now {
                reader.ask(world);
            }
        }
    }

    /// Takes the reply to one of their requests.
    ///
    /// # Errors
    /// If the reply must not happen.
    pub(crate) fn on_reply(
        &mut self,
        world: &mut World,
        number: u64,
        now: Nanos,
        reply: Option<Reply>,
    ) -> Result<(), String> {
        let index = (number / NUMBERS) as usize - 1;
        if self.key.is_none() {
            self.key = world.token_key();
        }
        match self.readers.get_mut(index) {
            Some(reader) if reader.last_request == number => {
                if let (Some(asked), Some(Ok(Answer::Changes(page)))) = (reader.asked.take(), &reply)
                    && let Some(key) = &self.key
                    && let Some(detail) = asked.missing_from(page, key, world)
                {
                    world.violated(present::PROMISE, detail);
                }
                reader.on_reply(now, reply)
            }
            _ => Ok(()),
        }
    }

    /// Lets all readers read to the end as fast as they can.
    pub(crate) fn hurry(&mut self) {
        for reader in &mut self.readers {
            (reader.is_at_end, reader.is_hurrying) = (false, true);
        }
    }

    /// How often they had to begin with the present state again.
    pub(crate) fn begun_again(&self) -> u64 {
        self.readers.iter().map(|reader| reader.begun_again).sum()
    }

    pub(crate) fn are_at_end(&self) -> bool {
        self.readers.iter().all(|reader| reader.is_at_end)
    }

    /// Compares what the readers know with what the owners have at the end.
    pub(crate) fn compare(&self, finals: &[Final]) -> Result<(), String> {
        let mut stored: BTreeMap<&str, Contents> = BTreeMap::new();
        for last in finals.iter().filter(|last| !last.values.is_empty()) {
            if let Some((bucket, key)) = last.key.split_once('/') {
                let values = last.values.iter().copied().gather();
                stored.entry(bucket).or_default().insert(key.to_owned(), values);
            }
        }
        let nothing = Contents::new();
        for (number, reader) in self.readers.iter().enumerate() {
            let stored = stored.get(reader.bucket).unwrap_or(&nothing);
            let known = &reader.memory.contents;
            let mut keys = known.keys().chain(stored.keys());
            // A value may have expired since the owners were asked.
            let has_expired = |key: &String| reader.bucket == "ttl" && !known.contains_key(key);
            if let Some(key) = keys.find(|key| known.get(*key) != stored.get(*key) && !has_expired(key)) {
                return Err(format!(
                    "{}/{key}: reader {number}, which began {} times, knows {:?}, and the owners have {:?}",
                    reader.bucket,
                    reader.begun_again + 1,
                    known.get(key),
                    stored.get(key)
                ));
            }
        }
        Ok(())
    }
}

impl Reader {
    fn ask(&mut self, world: &mut World) {
        if self.rng.random_bool(0.05) && !self.is_hurrying {
            self.memory = self.saved.clone();
            self.is_at_end = false;
        } else if self.rng.random_bool(0.2) {
            self.saved = self.memory.clone();
        }
        let since = match &self.memory.token {
            Some(token) => Since::Token(token.clone()),
            None => Since::Beginning,
        };
        let request = ChangesRequest {
            bucket: Bucket::parse(self.bucket).expect("a workload's name is a bucket's"),
            since,
            prefix: Default::default(),
            part: Part::WHOLE,
            values: Values::Included,
            limit: if self.is_hurrying {
                MAX_CHANGES
            } else {
                self.rng.random_range(1..20)
            },
            wait: Duration::from_millis(*[0, 0, 300, 3000].choose(&mut self.rng).unwrap_or(&0)),
        };
        let node = self.rng.random_range(0..world.count());
        self.last_request += 1;
        self.asked = Asked::now(&request, world);
        self.waits = world.ask(self.last_request, node, Request::Changes(request));
        if !self.waits {
            self.next_at = world.now + 100 * MILLISECOND;
        }
    }

    fn on_reply(&mut self, now: Nanos, reply: Option<Reply>) -> Result<(), String> {
        self.waits = false;
        let pause = if self.rng.random_bool(0.1) && !self.is_hurrying {
            self.rng.random_range(0..8 * SECOND)
        } else {
            self.rng.random_range(MILLISECOND..300 * MILLISECOND)
        };
        self.next_at = now + pause;
        match reply {
            Some(Ok(Answer::Changes(page))) => {
                self.is_at_end = page.events.is_empty() && !page.has_more;
                self.take(&page)
            }
            Some(Err(Failure::FeedTokenTooOld { .. })) => {
                self.begun_again += 1;
                self.memory.token = None;
                self.memory.snapshot = None;
                Ok(())
            }
            Some(Err(
                failure @ (Failure::InvalidFeedToken { .. } | Failure::Invalid { .. } | Failure::NoSuchBucket { .. }),
            )) => Err(format!("a reader of {} was refused: {failure}", self.bucket)),
            // The node has failed, or cannot answer now.
            Some(Err(_)) | None => Ok(()),
            Some(Ok(other)) => Err(format!("a reader got an answer of another kind: {other:?}")),
        }
    }

    fn take(&mut self, page: &ChangesPage) -> Result<(), String> {
        let Memory {
            token,
            contents,
            snapshot,
        } = &mut self.memory;
        *token = Some(page.token.clone());
        for event in &page.events {
            match event {
                Event::SnapshotBegin => *snapshot = Some(BTreeSet::new()),
                Event::SnapshotEnd => {
                    let present = snapshot.take().ok_or("a snapshot ended that had not begun")?;
                    contents.retain(|key, _| present.contains(key));
                }
                Event::Key(event) => {
                    let key = String::from_utf8_lossy(event.key.as_bytes()).into_owned();
                    if let Some(snapshot) = snapshot {
                        snapshot.insert(key.clone());
                    }
                    match &event.state {
                        KeyState::Present { versions, .. } => {
                            let values = versions.iter().map(|version| read_value(&version.value));
                            contents.insert(key, values.gather());
                        }
                        KeyState::Absent { .. } => _ = contents.remove(&key),
                        KeyState::Exported(_) | KeyState::Digest(_) | KeyState::Object(_) => {
                            return Err(format!("a client has got the export of {key}"));
                        }
                    }
                }
            }
        }
        Ok(())
    }
}
