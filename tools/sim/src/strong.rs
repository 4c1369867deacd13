//! The clients of strong buckets. They record a history for the judge, and move to a new tag before a tag's history gets too long for it.

mod feed;
pub(crate) mod harm;
mod operator;
mod verdict;
pub(crate) mod wire;
mod works;

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_checker::strong::{self as judged, Action, Attempt, Line, MOST_ATTEMPTS, MOST_UNKNOWN, Outcome, Seen};
use annulus_coordinator::{Reply, Request};
use annulus_ring::{Address, Group, Placement};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

use crate::plan::strong::PlannedStrong;
use crate::queue::{MICROSECOND, MILLISECOND, Nanos, SECOND};
use crate::world::{Outside, World};
use wire::Manner;
pub(crate) use works::Work;

/// The requests of these clients have numbers from here on.
pub(crate) const NUMBERS: u64 = 1_000_000_000_000_000_000;
/// The names of the buckets.
pub(crate) const VALUES: &str = "strong";
pub(crate) const COUNTS: &str = "strong-counts";
/// Tags that each workload uses at a time.
const TAGS: u8 = 2;
/// Most operations on one tag at a time. Each one doubles the judge's work.
const MOST_AT_ONCE: usize = 5;
const MOST_RETRIES: u32 = 6;
/// The reads at the end are spread out, because some nodes take only a few requests at once.
const LAST_READS_AT_ONCE: usize = 4;

/// A tag with its history.
struct Tag {
    keys: works::Keys,
    /// The index of its group.
    group: u8,
    born: Nanos,
    attempts: Vec<Attempt>,
    /// Operations under way, and writes whose outcome has stayed unknown.
    busy: usize,
    unknown: usize,
    /// Its keys after the clients have stopped.
    last: Option<Vec<Seen>>,
    /// The last error, for reports.
    failure: String,
}

/// One request, which may be sent several times.
struct Operation {
    tag: usize,
    request: judged::Request,
    manner: Manner,
    rng: StdRng,
    purpose: Purpose,
    retries: u32,
    is_answered: bool,
    is_unknown: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Work,
    /// A second attempt that overlaps the first one.
    Duplicate,
    /// It goes to this node, and must succeed.
    Probe(usize),
    LastRead,
}

/// Something to do at a time, or the reason for a request that waits for its reply.
enum Due {
    Call(Work, u64),
    Follow(usize, judged::Request, u64),
    Attempt(Box<Operation>),
    Feed(usize),
    Declare(&'static str),
    Look,
}

pub(crate) struct Strong {
    plan: PlannedStrong,
    rng: StdRng,
    agenda: BTreeMap<(Nanos, u64), Due>,
    /// By the number of the request, with the time at which it was sent.
    waiting: BTreeMap<u64, (Nanos, Due)>,
    requests: u64,
    /// Gives out values, idempotency keys, names of tags and places in the agenda.
    numbers: u64,
    tags: Vec<Tag>,
    current: BTreeMap<(Work, u8), usize>,
    readers: Vec<feed::Reader>,
    /// Set when the readers have been checked, so that the cluster becomes idle.
    pub(crate) have_readers_stopped: bool,
    /// Those of the buckets that are declared.
    placements: BTreeMap<&'static str, Placement>,
    healed_at: Option<Nanos>,
    /// Whether two wall clocks have been a minute apart.
    clocks_differ: bool,
    has_seen_closed: bool,
}

impl Strong {
    pub(crate) fn new(plan: &PlannedStrong, seed: u64) -> Strong {
        Strong {
            plan: plan.clone(),
            rng: StdRng::seed_from_u64(!seed),
            agenda: BTreeMap::new(),
            waiting: BTreeMap::new(),
            requests: 0,
            numbers: 0,
            tags: Vec::new(),
            current: BTreeMap::new(),
            readers: (0..plan.readers).map(|_| feed::Reader::default()).collect(),
            have_readers_stopped: false,
            placements: BTreeMap::new(),
            healed_at: None,
            clocks_differ: false,
            has_seen_closed: false,
        }
    }

    /// Declares the buckets, unless the plan does that later. Returns whether it does.
    pub(crate) fn declare_first(&mut self, world: &mut World) -> bool {
        if self.plan.declared_at.is_none() {
            self.plan_at(world, world.now, Due::Declare(VALUES));
        }
        self.plan.declared_at.is_none()
    }

    /// Lets the clients and the operator begin.
    pub(crate) fn begin(&mut self, world: &mut World) {
        for call in std::mem::take(&mut self.plan.calls) {
            self.plan_at(world, world.now + call.at, Due::Call(call.work, call.dice));
        }
        if let Some(at) = self.plan.declared_at {
            self.plan_at(world, world.now + at, Due::Declare(VALUES));
        }
        self.plan_at(world, world.now, Due::Look);
    }

    /// Call this whenever a fault has acted.
    pub(crate) fn note_clocks(&mut self, world: &World) {
        let ahead = || {
            world
                .processes
                .iter()
                .map(|process| process.clock.ahead_millis())
                .chain([0])
        };
        let spread = ahead().max().unwrap_or(0) - ahead().min().unwrap_or(0);
        self.clocks_differ |= spread >= 60_000 || world.processes.iter().any(|process| process.restores > 0);
    }

    /// All faults have ended. The clients finish what they do, and begin nothing new.
    pub(crate) fn heal(&mut self, now: Nanos) {
        self.healed_at = Some(now);
    }

    /// Whether no operation is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.tags.iter().all(|tag| tag.busy == 0)
    }

    /// Does what is due.
    pub(crate) fn act(&mut self, world: &mut World) {
        while let Some(entry) = self.agenda.first_entry().filter(|entry| entry.key().0 <= world.now) {
            match entry.remove() {
                Due::Call(work, dice) => self.call(world, work, StdRng::seed_from_u64(dice)),
                Due::Follow(tag, request, dice) if self.healed_at.is_none() => {
                    self.start(world, tag, request, StdRng::seed_from_u64(dice))
                }
                Due::Follow(..) => {}
                Due::Attempt(operation) => self.attempt(world, operation),
                Due::Feed(_) if self.have_readers_stopped => {}
                Due::Feed(reader) => {
                    let request = self.readers[reader].request(world.now, self.healed_at.is_some(), &mut self.rng);
                    let node = self.rng.random_range(0..world.count());
                    self.ask(world, node, request, Due::Feed(reader));
                }
                Due::Declare(name) => self.declare(world, name),
                Due::Look => self.look(world),
            }
        }
    }

    /// Takes the reply to one of their requests, or `None` if the node has died.
    pub(crate) fn on_reply(&mut self, world: &mut World, number: u64, at: Nanos, reply: Option<Reply>) {
        match self.waiting.remove(&number) {
            Some((sent, Due::Attempt(operation))) => {
                self.on_attempted(world, operation, (number, sent, at), reply.as_ref())
            }
            Some((_, Due::Feed(reader))) => self.on_page(world, reader, reply),
            Some((_, Due::Declare(name))) => self.on_declared(world, name, reply),
            Some((_, Due::Look)) => self.on_looked(world, reply),
            Some((_, Due::Call(..) | Due::Follow(..))) | None => {}
        }
    }

    /// Writes and reads a key of each group through a node. Both must succeed, unless the group has no majority without the node `lost`.
    pub(crate) fn probe(&mut self, world: &mut World, node: usize, lost: Option<usize>, group: u16) {
        let group = (group * (256 / self.plan.groups)) as u8;
        let Some(topology) = world.processes[node].node.as_ref().and_then(|node| node.topology()) else {
            return;
        };
        let placement = self.placements[VALUES];
        let list = topology.preference_list(
            Group {
                placement,
                index: group,
            }
            .partition(topology.ring().partitions()),
        );
        if list.owners.len() < 3 && lost.is_some_and(|lost| list.is_owner(world.processes[lost].id)) {
            return;
        }
        let tag = self.new_tag(world, Work::Registers, Some(group));
        let keys = &self.tags[tag].keys;
        let write = judged::Request::Lines(keys.all().map(|key| Line::new(key, Action::Put(node as i64))).collect());
        for request in [write, keys.read_all()] {
            self.send(world, tag, request, Purpose::Probe(node));
        }
    }

    pub(crate) fn groups(&self) -> u16 {
        self.plan.groups
    }

    /// Reads some of the tags whose last state is not known yet.
    pub(crate) fn read_last(&mut self, world: &mut World) {
        let busy = self.tags.iter().filter(|tag| tag.busy > 0).count();
        let mut open: Vec<usize> = (0..self.tags.len())
            .filter(|tag| !self.tags[*tag].is_finished() && self.tags[*tag].busy == 0)
            .collect();
        // A lock may take a minute to end.
        open.retain(|tag| self.tags[*tag].last.is_none() || self.rng.random_bool(0.02));
        for tag in open.into_iter().take(LAST_READS_AT_ONCE.saturating_sub(busy)) {
            self.send(world, tag, self.tags[tag].keys.read_all(), Purpose::LastRead);
        }
    }

    /// The keys whose owners must agree.
    pub(crate) fn addresses(&self, world: &World) -> Vec<Address> {
        let mut addresses = Vec::new();
        for tag in self.tags.iter().filter(|tag| !world.harm.is_misled(tag.group)) {
            let bucket = tag.keys.work.bucket();
            let address = |key: String| {
                Address::new(
                    wire::bucket(bucket),
                    wire::key(&key),
                    self.placements[bucket],
                    world.partitions(),
                )
            };
            addresses.extend(tag.keys.all().map(address));
        }
        addresses
    }

    /// Ends all attempts that are still unanswered.
    pub(crate) fn give_up(&mut self, world: &mut World) {
        let attempts = self
            .waiting
            .iter()
            .filter(|(_, (_, due))| matches!(due, Due::Attempt(_)));
        for number in attempts.map(|(number, _)| *number).collect::<Vec<_>>() {
            self.on_reply(world, number, world.now, None);
        }
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn plan_at(&mut self, world: &mut World, at: Nanos, due: Due) {
        let place = self.number();
        self.agenda.insert((at, place), due);
        world.schedule(at, Outside::Wake);
    }

    fn ask(&mut self, world: &mut World, node: usize, request: Request, due: Due) {
        self.requests += 1;
        let (number, now) = (NUMBERS + self.requests, world.now);
        world.trace.line(now, || {
            format!("a client asks n{} #{}: {request:?}", node + 1, self.requests)
        });
        self.waiting.insert(number, (now, due));
        if !world.ask(number, node, request) {
            let refused = annulus_coordinator::Failure::NoLeader {
                detail: "the node is down".to_owned(),
                outcome: annulus_coordinator::Outcome::None,
            };
            self.on_reply(world, number, now, Some(Err(refused)));
        }
    }

    /// A tag in this group, or in any that exists.
    fn new_tag(&mut self, world: &World, work: Work, wanted: Option<u8>) -> usize {
        let (bucket, spacing) = (wire::bucket(work.bucket()), 256 / self.plan.groups);
        loop {
            let tag = format!("{{{}}}", self.number());
            let group = Group::of(Placement::anywhere(1).strong(), &bucket, &wire::key(&tag)).index;
            if u16::from(group) % spacing == 0 && wanted.is_none_or(|wanted| wanted == group) {
                let keys = works::Keys {
                    work,
                    tag,
                    revisions: BTreeMap::new(),
                };
                self.tags.push(Tag {
                    keys,
                    group,
                    born: world.now,
                    attempts: Vec::new(),
                    busy: 0,
                    unknown: 0,
                    last: None,
                    failure: String::new(),
                });
                return self.tags.len() - 1;
            }
        }
    }

    fn call(&mut self, world: &mut World, work: Work, mut rng: StdRng) {
        if rng.random_bool(0.05) && !self.tags.is_empty() {
            let tag = rng.random_range(0..self.tags.len());
            return self.start(world, tag, self.tags[tag].keys.read_all(), rng);
        }
        let slot = (work, rng.random_range(0..TAGS));
        let is_usable = |tag: &Tag| {
            let is_stuck = tag.busy >= MOST_AT_ONCE && rng.random_bool(0.2);
            let is_long = tag.attempts.len() >= MOST_ATTEMPTS / 2 || tag.unknown >= MOST_UNKNOWN;
            !is_stuck && !is_long && (tag.excused_from(world).is_none() || world.harm.is_misled(tag.group))
        };
        let current = self
            .current
            .get(&slot)
            .copied()
            .filter(|tag| Some(&self.tags[*tag]).is_some_and(is_usable));
        let tag = current.unwrap_or_else(|| self.new_tag(world, work, None));
        self.current.insert(slot, tag);
        let value = self.number() as i64;
        let request = self.tags[tag].keys.first(value, &mut rng);
        self.start(world, tag, request, rng);
    }

    fn start(&mut self, world: &mut World, tag: usize, request: judged::Request, mut rng: StdRng) {
        let Tag {
            keys, busy, unknown, ..
        } = &self.tags[tag];
        // Until then, the bucket may be eventual. It refuses only batches, and a key would keep it from becoming strong.
        let is_declared = self.placements.contains_key(keys.work.bucket());
        if *busy >= MOST_AT_ONCE
            || (request.writes() && *unknown >= MOST_UNKNOWN)
            || (!is_declared && request.lines().is_empty())
        {
            return;
        }
        let is_retried = request.writes() && rng.random_bool(if keys.work == Work::Counters { 0.9 } else { 0.5 });
        let manner = Manner {
            timeout: [None, None, Some(1000), Some(200)]
                .choose(&mut rng)
                .copied()
                .flatten()
                .map(Duration::from_millis),
            idempotency: is_retried.then(|| self.number()),
            is_wide: !is_declared || rng.random_bool(0.3),
        };
        if is_retried && rng.random_bool(0.1) {
            let duplicate = self.operation(
                tag,
                request.clone(),
                manner,
                Purpose::Duplicate,
                StdRng::seed_from_u64(rng.random()),
            );
            self.plan_at(
                world,
                world.now + rng.random_range(0..3 * MILLISECOND),
                Due::Attempt(duplicate),
            );
        }
        let operation = self.operation(tag, request, manner, Purpose::Work, rng);
        self.attempt(world, operation);
    }

    /// Sends a request of the run itself.
    fn send(&mut self, world: &mut World, tag: usize, request: judged::Request, purpose: Purpose) {
        let rng = StdRng::seed_from_u64(self.rng.random());
        let operation = self.operation(tag, request, Manner::default(), purpose, rng);
        self.attempt(world, operation);
    }

    fn operation(
        &mut self,
        tag: usize,
        request: judged::Request,
        manner: Manner,
        purpose: Purpose,
        rng: StdRng,
    ) -> Box<Operation> {
        self.tags[tag].busy += 1;
        Box::new(Operation {
            tag,
            request,
            manner,
            rng,
            purpose,
            retries: 0,
            is_answered: false,
            is_unknown: false,
        })
    }

    fn attempt(&mut self, world: &mut World, mut operation: Box<Operation>) {
        let keys = &self.tags[operation.tag].keys;
        let request = wire::request(keys.work.bucket(), &keys.tag, &operation.request, operation.manner);
        let node = match operation.purpose {
            Purpose::Probe(node) => node,
            _ => operation.rng.random_range(0..world.count()),
        };
        self.ask(world, node, request, Due::Attempt(operation));
    }

    fn on_attempted(
        &mut self,
        world: &mut World,
        mut operation: Box<Operation>,
        (number, sent, at): (u64, Nanos, Nanos),
        reply: Option<&Reply>,
    ) {
        let Operation {
            request,
            manner,
            rng,
            purpose,
            tag: index,
            is_answered: was_answered,
            is_unknown,
            retries,
        } = &mut *operation;
        let tag = &mut self.tags[*index];
        let outcome = wire::outcome(&tag.keys.tag, request, reply).unwrap_or_else(|detail| {
            world.violated("answers", detail);
            Outcome::Unknown
        });
        tag.attempts.push(Attempt {
            number: number - NUMBERS,
            client: 0,
            tag: format!("{}/{}", tag.keys.work.bucket(), tag.keys.tag),
            start_us: sent / MICROSECOND,
            end_us: at / MICROSECOND,
            idempotency: manner.idempotency,
            request: request.clone(),
            outcome: outcome.clone(),
        });
        tag.keys.learn(request, &outcome);
        let is_answered = !matches!(outcome, Outcome::None | Outcome::Unknown);
        if !is_answered {
            tag.failure = format!("{reply:?}");
        }
        match (*purpose, &outcome) {
            (Purpose::Probe(node), _) if !is_answered => {
                let detail = format!(
                    "a majority of group {} is available, but {request:?} at n{} failed: {reply:?}",
                    tag.group,
                    node + 1
                );
                world.violated("progress", detail);
            }
            (Purpose::LastRead, Outcome::Done { results, .. }) => tag.last = Some(results.clone()),
            _ => {}
        }
        let is_first = *purpose == Purpose::Work && !*was_answered;
        let next = tag.keys.next(request, &outcome, rng).filter(|_| is_first);
        let next = next.map(|(after, request)| (after, Due::Follow(*index, request, rng.random())));
        *was_answered |= is_answered;
        *is_unknown |= outcome == Outcome::Unknown && request.writes();
        // A client also retries if the answer got lost on its way.
        let wants_retry = *purpose == Purpose::Work && (!*was_answered || rng.random_bool(0.1));
        let is_remembered = self.healed_at.is_none_or(|healed| at < healed + 5 * SECOND);
        if wants_retry && manner.idempotency.is_some() && *retries < MOST_RETRIES && is_remembered {
            *retries += 1;
            let at = at + rng.random_range(0..SECOND);
            self.plan_at(world, at, Due::Attempt(operation));
        } else {
            tag.busy -= 1;
            tag.unknown += usize::from(*is_unknown && !*was_answered);
        }
        if let Some((after, next)) = next {
            self.plan_at(world, at + after + MICROSECOND, next);
        }
    }

    /// The tags whose values add up to 0.
    pub(crate) fn accounts(&self) -> impl Iterator<Item = &str> {
        let accounts = self.tags.iter().filter(|tag| tag.keys.work == Work::Transfers);
        accounts.map(|tag| tag.keys.tag.as_str())
    }

    fn on_page(&mut self, world: &mut World, reader: usize, reply: Option<Reply>) {
        let accounts = self.tags.iter().filter(|tag| tag.keys.work == Work::Transfers);
        if let Err(detail) = self.readers[reader].on_reply(world.now, reply, accounts.map(|tag| tag.keys.tag.as_str()))
        {
            return world.violated(crate::readers::PROMISE, detail);
        }
        let most = if self.healed_at.is_some() {
            2 * SECOND
        } else if self.rng.random_bool(0.05) {
            8 * SECOND
        } else {
            300 * MILLISECOND
        };
        let at = world.now + self.rng.random_range(MILLISECOND..most);
        self.plan_at(world, at, Due::Feed(reader));
    }
}
