//! Runs a plan: forms a cluster, starts clients and faults, heals all faults, and checks every promise.

mod backup;
mod declarations;
mod forming;
mod quiet;
mod strong;
mod verdict;

use std::collections::BTreeMap;

use annulus_checker::{Final, Operation, Outcome};
use annulus_coordinator::{Answer, Failure, Level, Mode, Options, Reply, Request};
use annulus_ring::{Address, Bucket, Key, NodeId, Placement};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::asks::{get_alone, get_from, plain_write};
use crate::backup::Backups;
use crate::clients::{Clients, read_value};
use crate::faults::{self, Dice};
use crate::oracles::{Violation, access, clocks, expired, owners, typed};
use crate::plan::{LostNode, Plan};
use crate::queue::{MICROSECOND, MILLISECOND, Nanos, SECOND};
use crate::readers::{self, Readers};
use crate::strong::Strong;
use crate::trace::Trace;
use crate::workloads::{self, Ask, Call, Manner, Seen};
use crate::world::{Counts, EXPIRY_MARGIN, Outside, World};

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Broken promises, in the order of their detection.
    pub violations: Vec<Violation>,
    /// Hash of the trace. Equal runs have equal hashes.
    pub hash: u64,
    /// The trace as text, if [`Readable::Yes`] was given.
    pub lines: Vec<String>,
    /// Simulated time in nanoseconds.
    pub nanos: Nanos,
    /// Requests of clients.
    pub operations: u64,
    /// Requests that succeeded.
    pub succeeded: u64,
    /// Nanoseconds from the last request until no hint was left and all owners agreed.
    pub converged_in: Nanos,
    /// Events, messages, restarts and syncs.
    pub counts: Counts,
    /// How often the nodes no longer knew all changes that a reader of a feed had missed.
    pub begun_again: u64,
    /// How many points of a backup were restored and checked.
    pub restores: u64,
    /// How many keys the undos of spans have selected.
    pub undone_keys: u64,
    /// Requests to strong buckets that the judge has seen, and those that a lost disk has excused.
    pub judged: (u64, u64),
    /// Number of faults by name.
    pub faults: BTreeMap<&'static str, u64>,
}

/// Time limit for the cluster to form and for its nodes to become ready.
const FORMS_WITHIN: Nanos = 120 * SECOND;
/// Time limit for a node to serve requests after its start, once it reaches all others.
const SERVES_WITHIN: Nanos = 10 * SECOND;
/// Time limit for each step of convergence: hints are delivered, partitions have recovered, owners agree.
const CONVERGES_WITHIN: Nanos = 180 * SECOND;
/// Time that the other nodes get to notice a lost node.
const NOTICES_WITHIN: Nanos = 30 * SECOND;
/// The client number of requests that the run itself makes.
const HARNESS: u32 = 99;
/// Requests that are not part of the history have numbers from here on.
const HARNESS_NUMBERS: u64 = 1 << 40;

pub(crate) struct Run<'a> {
    plan: &'a Plan,
    world: World,
    clients: Clients,
    report: Report,
    finals: Vec<Final>,
    /// The final value of each counter and set at each of its owners.
    typed_finals: Vec<((&'static str, String), typed::Last)>,
    readers: Readers,
    strong: Option<Strong>,
    backups: Option<Backups>,
    /// The placements of the buckets whose copies live in given regions.
    placements: BTreeMap<&'static str, Placement>,
    asked: u64,
    /// Whether a node used its own clock while that clock was wrong by more than a minute. A node does so until it has heard from a
    /// majority after a start.
    alone_with_wrong_clock: bool,
    /// The number of a request in the history whose reply [`Run::call`] waits for.
    awaited: Option<u64>,
    replies: BTreeMap<u64, Option<Reply>>,
}

/// Runs a plan.
pub fn run(plan: &Plan, readable: Readable) -> Report {
    if let Some(links) = &plan.linked {
        return crate::linked::run(plan, links, readable);
    }
    let mut run = Run {
        plan,
        world: World::new(plan, Trace::of(readable), |_| {}),
        clients: Clients::default(),
        report: Report::default(),
        finals: Vec::new(),
        typed_finals: Vec::new(),
        readers: Readers::default(),
        strong: plan.strong.as_ref().map(|strong| Strong::new(strong, plan.seed)),
        backups: plan.backup.map(|planned| Backups::new(planned, plan.seed)),
        placements: BTreeMap::new(),
        asked: HARNESS_NUMBERS,
        alone_with_wrong_clock: false,
        awaited: None,
        replies: BTreeMap::new(),
    };
    run.clients.copies_move = plan.moves_copies();
    run.clients.buckets_move = !run.world.movable.is_empty();
    run.clients.may_get_regions = plan.regions.is_some() && run.clients.buckets_move;
    run.clients.staleness.is_checked = plan.only_regions_go_away();
    if let Err(violation) = run.run_stages() {
        run.world.watch.violations.push(violation);
    }
    run.judge_strong();
    run.end()
}

/// Whether the trace is kept as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readable {
    /// Keep the text and the hash.
    Yes,
    /// Keep only the hash.
    No,
}

type Stage = Result<(), Violation>;

impl Run<'_> {
    fn run_stages(&mut self) -> Stage {
        self.form()?;
        self.declare()?;
        self.work();
        self.world.heal();
        self.with_strong(|strong, world| strong.heal(world.now));
        self.read_while_owners_differ();
        self.backups.iter_mut().for_each(Backups::stop);
        self.check_all_answered()?;
        self.wait_until(CONVERGES_WITHIN, "lost nodes return", |run| {
            faults::return_lost_nodes(&mut run.world)
        })?;
        self.wait_until(CONVERGES_WITHIN, "lost regions return", |run| {
            faults::add_lost_regions(&mut run.world)
        })?;
        self.wait_until(SERVES_WITHIN, "nodes serve after their start", |run| {
            // Lost nodes serve only after the change, which may wait until the operator opens closed groups.
            let may_wait = run.world.harm.may_close_any();
            run.world
                .all_nodes(|usage| usage.serves || (may_wait && usage.ring_change.is_some()))
        })?;
        self.wait_until(CONVERGES_WITHIN, "ring changes end", |run| {
            run.world
                .all_nodes(|usage| usage.ring_change.is_none() && !usage.has_leftovers)
        })?;
        self.settle_groups()?;
        self.check_liveness()?;
        self.converge()?;
        self.read_finals()?;
        self.check_readers()?;
        self.check_points()?;
        self.check_history();
        self.finish_strong()?;
        self.check_last_point()?;
        self.check_eventually("clocks stay small", clocks::check)?;
        self.check_quiet_nodes()
    }

    fn end(mut self) -> Report {
        let mut report = std::mem::take(&mut self.report);
        report.violations = std::mem::take(&mut self.world.watch.violations);
        report.nanos = self.world.now;
        report.counts = self.world.counts;
        report.begun_again = self.readers.begun_again();
        report.restores = self.backups.as_ref().map_or(0, Backups::restores);
        report.undone_keys = self.backups.as_ref().map_or(0, Backups::undone_keys);
        for fault in &self.plan.faults {
            *report.faults.entry(faults::ALL[fault.fault].name()).or_default() += 1;
        }
        report.hash = self.world.trace.hash();
        report.lines = self.world.trace.into_lines();
        report
    }

    // Stages.

    fn declare(&mut self) -> Stage {
        let placed: Vec<_> = self.plan.regions.iter().flat_map(|regions| &regions.buckets).collect();
        for (index, workload) in workloads::ALL.iter().enumerate() {
            let regional = placed.iter().find(|bucket| bucket.workload == index);
            let spec = regional.map(|bucket| bucket.spec()).or_else(|| workload.bucket());
            let bucket = Bucket::parse(workload.name()).expect("a workload's name is a bucket's");
            let spec = spec.or_else(|| self.world.movable.contains(&bucket).then(Default::default));
            let Some(spec) = spec else { continue };
            self.world.watch.moves.note_declaration(&bucket, &spec);
            let request = crate::asks::declare(bucket, spec);
            self.wait_until(FORMS_WITHIN, "a bucket is declared", |run| {
                let reply = run.ask(0, request.clone());
                if let (Some(Ok(Answer::Bucket(view))), Some(_)) = (&reply, regional) {
                    run.placements.insert(workload.name(), view.config.placement);
                }
                matches!(reply, Some(Ok(_)))
            })?;
        }
        self.declare_strong()?;
        self.advance(2 * SECOND);
        Ok(())
    }

    /// Runs the planned requests and faults.
    fn work(&mut self) {
        let begin = self.world.now;
        let used = |name: &&str| {
            self.plan
                .calls
                .iter()
                .any(|call| workloads::ALL[call.workload].name() == *name)
        };
        let buckets = workloads::ALL.iter().map(|workload| workload.name()).filter(used);
        let buckets: Vec<_> = buckets.filter(|bucket| typed::policy(bucket).is_none()).collect();
        self.readers = Readers::new(self.plan.seed, self.plan.readers, &buckets);
        for (index, call) in self.plan.calls.iter().enumerate() {
            self.world.schedule(begin + call.at, Outside::Call(index));
        }
        let mut end = begin + self.plan.length;
        for (index, fault) in self.plan.faults.iter().enumerate() {
            self.world.schedule(begin + fault.at, Outside::Begin(index));
            let steps = faults::ALL[fault.fault].steps();
            for step in 1..=steps {
                let after = fault.lasts * u64::from(step) / u64::from(steps + 1);
                self.world
                    .schedule(begin + fault.at + after, Outside::Step(index, step));
            }
            self.world.schedule(begin + fault.at + fault.lasts, Outside::End(index));
            end = end.max(begin + fault.at + fault.lasts);
        }
        self.with_strong(Strong::begin);
        self.backups.iter_mut().for_each(|backups| backups.start(begin));
        self.world.begin_random_losses();
        self.advance(end + MILLISECOND - self.world.now);
    }

    /// Reads half of the keys from all owners before the hints are delivered, when owners differ most. The other half is not read, because
    /// read repair would hide failures of handoff and catch-up.
    fn read_while_owners_differ(&mut self) {
        self.advance(700 * MILLISECOND);
        let keys: Vec<_> = self.clients.keys.iter().step_by(2).cloned().collect();
        for (bucket, key) in keys {
            for node in 0..self.world.count() {
                let call = get_from(&key, Level::All);
                self.send(bucket, HARNESS, node, (call, Manner::Plain));
            }
        }
    }

    /// Every request must be answered once its deadline has passed.
    fn check_all_answered(&mut self) -> Stage {
        self.advance(15 * SECOND);
        let stuck = self
            .world
            .unanswered()
            .iter()
            .find(|(client, _)| *client < HARNESS_NUMBERS);
        if let Some((client, node)) = stuck {
            return Err(Violation {
                promise: "every request ends",
                detail: format!("request {client} to n{} was never answered", node + 1),
            });
        }
        Ok(())
    }

    /// All requests must succeed, also while one node is lost, as long as every key keeps a majority of its owners.
    fn check_liveness(&mut self) -> Stage {
        if self.world.losses.count() > 1 && self.world.processes.iter().any(|process| process.is_declared_lost) {
            // A lost node has just returned. It may have shown an owner that its old disk lacks even more than it knew.
            self.wait_until(CONVERGES_WITHIN, "recovery ends", Self::is_recovered)?;
        }
        let Some(lost) = self.plan.lost_node else {
            return self.everything_succeeds(None);
        };
        let (LostNode::Down(lost_node) | LostNode::CutOff(lost_node)) = lost;
        let lost_node = lost_node % self.world.count();
        if self.world.losses.count() > 1 {
            // If two owners of a key were still recovering and the third were lost, nobody could answer for the key.
            self.wait_until(CONVERGES_WITHIN, "recovery ends", Self::is_recovered)?;
        }
        if !self.leaves_majorities(lost_node) {
            return self.everything_succeeds(None);
        }
        let others: Vec<usize> = (0..self.world.count()).filter(|&node| node != lost_node).collect();
        match lost {
            LostNode::Down(_) => faults::put_down(&mut self.world, lost_node, crate::world::Death::Killed),
            LostNode::CutOff(_) => {
                faults::cut(&mut self.world, faults::between(&[lost_node], &others));
            }
        }
        self.advance(NOTICES_WITHIN);
        let result = self.everything_succeeds(Some(lost_node));
        match lost {
            LostNode::Down(_) => faults::put_up(&mut self.world, lost_node),
            LostNode::CutOff(_) => {
                faults::mend(&mut self.world, faults::between(&[lost_node], &others));
            }
        }
        result
    }

    /// Whether each key keeps a majority of its owners without this node.
    fn leaves_majorities(&mut self, lost: usize) -> bool {
        let id = self.world.processes[lost].id;
        self.owned_keys().iter().all(|(_, owners)| {
            let left = owners.iter().filter(|&&owner| owner != id).count();
            left > owners.len() / 2
        })
    }

    fn everything_succeeds(&mut self, without: Option<usize>) -> Stage {
        let keys: Vec<_> = self.clients.keys.iter().take(4).cloned().collect();
        for (bucket, key) in keys {
            for node in (0..self.world.count()).filter(|&node| Some(node) != without) {
                for ask in [plain_write(bucket), Ask::Get] {
                    // Buckets with regions have local levels, which only a sloppy request gives up. A moved bucket may have regions.
                    let stored_as = self.address(bucket, key.clone()).partition.placement;
                    let level = stored_as.is_definable().then_some(Level::Quorum);
                    let strict = Options {
                        r: level,
                        w: level,
                        ..Options::default()
                    };
                    let sloppy = Options {
                        mode: Some(Mode::Sloppy),
                        ..Options::default()
                    };
                    // An owner that is recovering is not intact.
                    let is_intact = self.is_recovered();
                    for options in [sloppy].into_iter().chain(is_intact.then_some(strict)) {
                        let (key, ask) = (key.clone(), ask.clone());
                        self.must_succeed(bucket, node, Call { key, ask, options })?;
                    }
                }
            }
        }
        self.probe_groups(without)
    }

    fn must_succeed(&mut self, bucket: &'static str, node: usize, call: Call) -> Stage {
        let shown = format!("{bucket}/{} at n{}", call.key, node + 1);
        let reply = self.call(bucket, HARNESS, node, call);
        match reply {
            Some(Ok(_)) => Ok(()),
            // The client has to merge the siblings first. This is not a failure of the cluster.
            Some(Err(Failure::TooManySiblings { .. })) => Ok(()),
            other => Err(Violation {
                promise: "progress",
                detail: format!("a majority of the owners is available, but {shown} failed: {other:?}"),
            }),
        }
    }

    /// Without any requests, the cluster must deliver all hints, recover all partitions, drop expired versions, and bring all owners of
    /// each key to the same state.
    fn converge(&mut self) -> Stage {
        let begin = self.world.now;
        self.wait_until(CONVERGES_WITHIN, "all nodes are connected", |run| {
            run.world.is_connected()
        })?;
        let hints = self.wait_until(CONVERGES_WITHIN, "hints are delivered", |run| {
            run.advance(SECOND);
            run.world.all_nodes(|usage| usage.hints == 0)
        });
        hints.map_err(|violation| {
            let left = |node: usize| format!("; n{}: {}", node + 1, owners::hints(&self.world, node));
            let left: String = (0..self.world.count()).map(left).collect();
            Violation {
                detail: violation.detail + &left,
                ..violation
            }
        })?;
        self.wait_until(CONVERGES_WITHIN, "recovery ends", Self::is_recovered)?;
        let owned = self.owned_keys();
        self.check_eventually("expired versions go", |world| expired::check(world, &owned))?;
        self.check_eventually("owners agree", |world| owners::compare(world, &owned))?;
        self.check_eventually(access::PROMISE, access::check)?;
        self.report.converged_in = self.world.now - begin;
        self.check_declarations()
    }

    fn is_recovered(&mut self) -> bool {
        self.world.all_nodes(|usage| usage.partitions_recovering == 0)
    }

    /// Repeats a check of the stored data until it passes. Reports its last error if it does not pass in time.
    fn check_eventually(&mut self, promise: &'static str, check: impl Fn(&World) -> Result<(), String>) -> Stage {
        let mut seen = Ok(());
        let holds = self.wait_until(CONVERGES_WITHIN, promise, |run| {
            seen = check(&run.world);
            seen.is_ok()
        });
        holds.map_err(|_| Violation {
            promise,
            detail: seen.err().unwrap_or_default(),
        })
    }

    /// Reads each key from each of its owners alone.
    fn read_finals(&mut self) -> Stage {
        let keys: Vec<_> = self.clients.keys.iter().cloned().collect();
        let owned = self.owned_keys();
        for ((bucket, key), (_, owners)) in keys.iter().zip(&owned) {
            for owner in owners {
                let Some(node) = self.world.index(*owner) else { continue };
                let request = get_alone(bucket, key);
                let reply = self.ask(node, request);
                if let (Some(_), Some(Ok(Answer::Found(found)))) = (typed::policy(bucket), &reply) {
                    let last = (
                        self.world.now / MICROSECOND,
                        typed::shown(found).unwrap_or_else(unknown),
                    );
                    self.typed_finals.push(((*bucket, key.clone()), last));
                    continue;
                }
                match reply {
                    Some(Ok(Answer::Found(found))) => self.finals.push(Final {
                        key: format!("{bucket}/{key}"),
                        node: format!("n{}", node + 1),
                        at_us: self.world.now / MICROSECOND,
                        values: found
                            .versions
                            .iter()
                            .map(|version| read_value(&version.value))
                            .collect(),
                    }),
                    other => {
                        return Err(Violation {
                            promise: "progress",
                            detail: format!(
                                "all faults have ended, but n{} cannot read {bucket}/{key}: {other:?}",
                                node + 1
                            ),
                        });
                    }
                }
            }
        }
        Ok(())
    }

    /// Lets the readers of change feeds read everything, and compares what they know with what the owners have.
    fn check_readers(&mut self) -> Stage {
        if self.plan.readers > 0 {
            // The final reads hide expired values. Feeds show that only once they are deleted.
            self.advance(EXPIRY_MARGIN.as_nanos() as Nanos + SECOND);
        }
        self.readers.hurry();
        self.wait_until(CONVERGES_WITHIN, "readers reach the end of their feeds", |run| {
            run.readers.are_at_end()
        })?;
        if self.world.losses.count() > 0 {
            // They may have seen writes that no disk has any more.
            return Ok(());
        }
        self.readers.compare(&self.finals).map_err(|detail| Violation {
            promise: readers::PROMISE,
            detail,
        })
    }

    // Requests and the passing of time.

    /// Lets time pass. Planned requests and faults that are due happen.
    fn advance(&mut self, by: Nanos) {
        let end = self.world.now + by;
        self.world.schedule(end, Outside::Wake);
        loop {
            let outside = self.world.step();
            self.collect();
            self.readers.act(&mut self.world);
            self.with_strong(Strong::act);
            self.run_backups();
            match outside {
                Some(Outside::Call(index)) => self.on_call(index),
                Some(Outside::Begin(index)) => self.on_fault(index, Edge::Begins),
                Some(Outside::Step(index, step)) => self.on_fault(index, Edge::Reaches(step)),
                Some(Outside::End(index)) => self.on_fault(index, Edge::Ends),
                Some(Outside::Wake) if self.world.now >= end => return,
                Some(Outside::Wake) | None => {}
            }
        }
    }

    fn on_call(&mut self, index: usize) {
        self.alone_with_wrong_clock |= self.world.is_time_wrong() || self.world.is_time_set_back();
        let planned = self.plan.calls[index];
        let mut rng = StdRng::seed_from_u64(planned.dice);
        let workload = workloads::ALL[planned.workload];
        let node = rng.random_range(0..self.world.count());
        let seen = Seen {
            client: planned.client,
            sights: &self.clients.sights,
            bucket: workload.name(),
            style: self.plan.style,
            is_regional: self.placements.contains_key(workload.name()),
        };
        for call in workload.calls(&mut rng, &seen) {
            self.send(workload.name(), planned.client, node, (call, workload.manner()));
        }
    }

    fn send(&mut self, bucket: &'static str, client: u32, node: usize, call: (Call, Manner)) -> u64 {
        let (number, request) = self.clients.begin(bucket, client, node, self.world.now, call);
        let asks = || format!("a client asks n{} #{number}: {request:?}", node + 1);
        self.world.trace.line(self.world.now, asks);
        if !self.world.ask(number, node, request) {
            self.clients.forget(number);
        }
        number
    }

    fn on_fault(&mut self, index: usize, edge: Edge) {
        let planned = self.plan.faults[index];
        let fault = faults::ALL[planned.fault];
        let now = self.world.now;
        self.world.trace.note(now, || format!("{} {edge:?}", fault.name()));
        let dice = Dice::of(planned.dice);
        match edge {
            Edge::Begins => fault.begin(&mut self.world, dice),
            Edge::Reaches(step) => fault.step(&mut self.world, dice, step),
            Edge::Ends => fault.end(&mut self.world, dice),
        }
        self.with_strong(|strong, world| strong.note_clocks(world));
    }

    /// Processes the replies that have arrived.
    fn collect(&mut self) {
        self.clients.fewest_copies = (self.world.fewest_copies, self.world.fewest_in_region);
        self.clients.resized_at = self.world.resized_at;
        if !self.world.answers.is_empty() {
            self.clients.copies_while_moving = self.copies_while_moving();
        }
        for answered in std::mem::take(&mut self.world.answers) {
            if answered.client >= crate::strong::NUMBERS {
                self.with_strong(|strong, world| strong.on_reply(world, answered.client, answered.at, answered.reply));
                continue;
            }
            if answered.client >= readers::NUMBERS {
                let taken = self
                    .readers
                    .on_reply(&mut self.world, answered.client, answered.at, answered.reply);
                if let Err(detail) = taken {
                    self.world.violated(readers::PROMISE, detail);
                }
                continue;
            }
            if let Some(backups) = self
                .backups
                .as_mut()
                .filter(|_| answered.client >= crate::backup::NUMBERS)
            {
                backups.on_reply(answered);
                continue;
            }
            if answered.client >= HARNESS_NUMBERS {
                self.replies.insert(answered.client, answered.reply);
                continue;
            }
            if let Err(violation) = self.clients.end(answered.client, answered.at, answered.reply.as_ref()) {
                self.world.watch.violations.push(violation);
            }
            if self.awaited == Some(answered.client) {
                self.replies.insert(answered.client, answered.reply);
            }
        }
    }

    /// Sends a request that is part of the history, and waits for the reply.
    fn call(&mut self, bucket: &'static str, client: u32, node: usize, call: Call) -> Option<Reply> {
        let number = self.send(bucket, client, node, (call, Manner::Plain));
        self.awaited = Some(number);
        self.wait_for(number)
    }

    /// Sends a request that is not part of the history, and waits for the reply.
    fn ask(&mut self, node: usize, request: Request) -> Option<Reply> {
        self.asked += 1;
        if self.world.ask(self.asked, node, request) {
            self.wait_for(self.asked)
        } else {
            None
        }
    }

    fn wait_for(&mut self, number: u64) -> Option<Reply> {
        let until = self.world.now + 20 * SECOND;
        self.collect();
        while self.world.now < until {
            if let Some(reply) = self.replies.remove(&number) {
                return reply;
            }
            self.advance(MILLISECOND);
        }
        None
    }

    fn wait_until(&mut self, within: Nanos, what: &'static str, mut done: impl FnMut(&mut Self) -> bool) -> Stage {
        let end = self.world.now + within;
        while !done(self) {
            if self.world.now > end {
                return Err(Violation {
                    promise: "progress",
                    detail: format!("{what}: not done after {} s", within / SECOND),
                });
            }
            self.advance(100 * MILLISECOND);
        }
        Ok(())
    }

    /// The keys of the run with their owners, coordinator first.
    fn owned_keys(&mut self) -> Vec<(Address, Vec<NodeId>)> {
        let keys = self.clients.keys.iter();
        self.locate(keys.map(|(bucket, key)| self.address(bucket, key.clone())).collect())
    }

    fn locate(&mut self, addresses: Vec<Address>) -> Vec<(Address, Vec<NodeId>)> {
        let mut owned = Vec::new();
        for address in addresses {
            let located = (0..self.world.count()).find_map(|node| {
                match self.ask(node, Request::Locate(address.bucket.clone(), address.key.clone())) {
                    Some(Ok(Answer::Located(located))) => Some(located),
                    _ => None,
                }
            });
            let names = located.map(|located| located.owners).unwrap_or_default();
            let owners: Vec<NodeId> = names.iter().filter_map(|name| self.world.named(name)).collect();
            owned.push((address, owners));
        }
        owned
    }

    fn placement(&self, bucket: &str) -> Placement {
        let placement = self.placements.get(bucket).copied();
        placement.unwrap_or(Placement::anywhere(self.plan.replicas))
    }

    fn address(&self, bucket: &str, key: String) -> Address {
        let placement = self.placement(bucket);
        let bucket = Bucket::parse(bucket).expect("a workload's name is a bucket's");
        let key = Key::parse(key.into_bytes()).expect("a workload's key is short");
        let layout = self.world.layout.with_partitions(self.world.partitions());
        layout.address(bucket, key, placement)
    }
}

#[derive(Clone, Copy, Debug)]
enum Edge {
    Begins,
    Reaches(u32),
    Ends,
}

impl Report {
    fn count_operations(&mut self, operations: &[Operation]) {
        let succeeded =
            |operation: &&Operation| matches!(operation.outcome, Outcome::Read { .. } | Outcome::Written { .. });
        self.operations = operations.len() as u64;
        self.succeeded = operations.iter().filter(succeeded).count() as u64;
    }
}

/// Stands for an answer that is not a counter or a set. At the end every node knows the type of every bucket, so this is an error.
fn unknown() -> Option<String> {
    Some(String::new())
}
