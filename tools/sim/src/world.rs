//! The simulated world: all processes, disks and connections, and a queue of events that happen one after the other.

mod fetches;
mod healing;
mod requests;
mod settings;

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_coordinator::Reply;
use annulus_node::{Call, Effect, Input, Node, Now, Settings, Severity, Usage};
use annulus_protocol::{Heartbeat, Message};
use annulus_ring::{Bucket, Layout, MachineName, NodeId, Partitions};
use annulus_storage::directory::Provenance;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::connection::{Connection, Generation};
use crate::disk::{Disk, Mark};
use crate::losses::Losses;
use crate::oracles::rest::{self, Rest};
use crate::oracles::{Violation, Watch};
use crate::plan::Plan;
use crate::plan::regions::PlannedRegions;
use crate::process::{Clock, Process};
use crate::queue::{MICROSECOND, MILLISECOND, Nanos, Queue};
use crate::strong::harm::Harm;
use crate::trace::Trace;

/// Something that happens at a simulated time.
///
/// Events of a process carry its number of `starts`. They are ignored if the process has been started again since.
pub(crate) enum Event {
    Message {
        from: usize,
        to: usize,
        generation: Generation,
        message: Box<Message>,
    },
    Heartbeat {
        from: usize,
        to: usize,
        /// That of the connection from `to` to `from`.
        generation: Generation,
        heartbeat: Heartbeat,
    },
    Timer {
        node: usize,
        starts: u32,
    },
    Synced {
        node: usize,
        starts: u32,
        batch: u64,
        mark: Mark,
    },
    Connect {
        from: usize,
        to: usize,
    },
    /// Something that a process notices about its connections or its fetches.
    Noticed {
        node: usize,
        starts: u32,
        input: Box<Input>,
    },
    Reopen {
        node: usize,
        starts: u32,
    },
    Outside(Outside),
}

/// Events that the world returns to its caller instead of handling them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outside {
    /// The planned call with this index is due.
    Call(usize),
    /// The planned fault with this index begins.
    Begin(usize),
    /// The fault reaches this step: see [`crate::faults::Fault::steps`].
    Step(usize, u32),
    End(usize),
    /// The caller's wait is over.
    Wake,
}

/// A reply to a client.
pub(crate) struct Answered {
    pub(crate) client: u64,
    pub(crate) at: Nanos,
    /// `None` if the node died first.
    pub(crate) reply: Option<Reply>,
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Death {
    /// Kill -9. Everything written survives, because the operating system has it.
    Killed,
    /// The machine loses power. Of the unsynced batches, only the first `kept` survive.
    PowerLoss { kept: usize },
}

/// Room for two or three partitions.
const SHORT_SESSION_BYTES: usize = 250;
/// Simulated clocks differ by less than this, except under faults that the checks of the history take into account.
pub(crate) const EXPIRY_MARGIN: Duration = Duration::from_secs(2);

/// Short enough that some absences of an owner last longer.
const HINT_LIFETIME: Duration = Duration::from_secs(3);

/// Short enough that scrubbing finds damaged records during a run, even if nobody reads them.
const SCRUB_INTERVAL: Duration = Duration::from_secs(10);

/// Counts of what happened in a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Handled events.
    pub events: u64,
    /// Messages sent between nodes.
    pub messages: u64,
    /// Restarts of processes.
    pub restarts: u64,
    /// Completed syncs of disks.
    pub syncs: u64,
}

/// Requests of operators have numbers from here on.
const OPERATOR_NUMBERS: u64 = 1 << 41;

pub(crate) struct World {
    pub(crate) processes: Vec<Process>,
    pub(crate) connections: Vec<Connection>,
    pub(crate) queue: Queue<Event>,
    pub(crate) now: Nanos,
    pub(crate) rng: StdRng,
    pub(crate) seed: u64,
    pub(crate) network: crate::plan::Network,
    pub(crate) sync: (Nanos, Nanos),
    has_cold_reads: bool,
    pub(crate) partitions: Partitions,
    /// The first `founders` processes form the cluster. The others join later as members outside the ring, and own no data.
    pub(crate) founders: usize,
    /// `None` if all nodes are in one region.
    pub(crate) regions: Option<PlannedRegions>,
    /// Writes that the faults have removed from disks.
    pub(crate) losses: Losses,
    /// What they may have done to the groups of strong buckets.
    pub(crate) harm: Harm,
    /// Unanswered requests of clients, each with the node that received it.
    pub(crate) waiting: Vec<(u64, usize)>,
    pub(crate) answers: Vec<Answered>,
    /// Calls to other clusters that have not left yet, each with its node and that node's `starts`.
    pub(crate) calls: Vec<(usize, u32, Call)>,
    pub(crate) watch: Watch,
    pub(crate) trace: Trace,
    pub(crate) counts: Counts,
    /// The faults `undone` that have cut connections, each with a random number.
    pub(crate) cut_off: Vec<u64>,
    /// Requests of operators so far.
    operations: u64,
    /// The latest epoch that a node uses, and since when.
    pub(crate) epoch: (u64, Nanos),
    /// The layout of the latest ring.
    pub(crate) layout: Layout,
    /// The buckets that an operator may move.
    pub(crate) movable: Vec<Bucket>,
    /// Number of active faults that keep changes of the ring from ending.
    pub(crate) delayed_ends: u32,
    /// The epoch of the last end of a change that a leader has proposed.
    pub(crate) proposed_end: Option<u64>,
    /// Nodes whose ballots are lost, each with the member that it was asked to give up.
    pub(crate) unheard_losses: BTreeSet<(usize, usize)>,
    /// The smallest number of copies in any ring so far.
    pub(crate) fewest_copies: u8,
    /// The smallest number of copies of a bucket in any region so far.
    pub(crate) fewest_in_region: u8,
    /// When a node last used two rings with different numbers of copies.
    pub(crate) resized_at: Option<Nanos>,
    /// The times at which processes have ended.
    pub(crate) deaths: Vec<Nanos>,
    /// No messages are lost or duplicated at random.
    pub(crate) is_calm: bool,
    /// When the operator looks for empty nodes again.
    looks_for_empty_at: Nanos,
}

impl World {
    pub(crate) fn new(plan: &Plan, trace: Trace, adjust: impl Fn(&mut Settings)) -> World {
        let (founders, count) = (plan.nodes, plan.nodes + plan.joiners);
        let partitions = Partitions::new(plan.partitions).expect("a plan's partitions are a power of two");
        let mut world = World {
            processes: Vec::new(),
            connections: (0..count * count).map(|_| Connection::default()).collect(),
            queue: Queue::new(),
            now: 0,
            rng: StdRng::seed_from_u64(plan.seed ^ 0x5eed),
            seed: plan.seed,
            network: plan.network,
            sync: plan.sync,
            has_cold_reads: plan.has_cold_reads,
            partitions,
            founders,
            regions: plan.regions.clone(),
            losses: Losses::default(),
            harm: Harm::default(),
            waiting: Vec::new(),
            answers: Vec::new(),
            calls: Vec::new(),
            watch: Watch::new(),
            trace,
            counts: Counts::default(),
            cut_off: Vec::new(),
            operations: 0,
            epoch: (0, 0),
            layout: Layout::from(partitions),
            movable: plan.movable(),
            delayed_ends: 0,
            proposed_end: None,
            unheard_losses: BTreeSet::new(),
            fewest_copies: u8::MAX,
            fewest_in_region: u8::MAX,
            resized_at: None,
            deaths: Vec::new(),
            is_calm: true,
            looks_for_empty_at: 0,
        };
        for index in 0..count {
            let mut settings = settings::of_node(plan, index, partitions);
            let id = NodeId::of(&settings.name);
            adjust(&mut settings);
            world.processes.push(Process {
                id,
                original: settings.clone(),
                settings,
                node: None,
                disk: Disk::of(id),
                backup: None,
                starts: 0,
                started: 0,
                synced: 0,
                paused: 0,
                held: Vec::new(),
                kept_down: 0,
                restores: 0,
                is_told_restored: false,
                provenance: Provenance::Unknown,
                is_declared_lost: false,
                is_leaving: false,
                timer_at: None,
                rest: Rest::default(),
                looked_at_disk: None,
                clock: Clock {
                    drift_ppm: plan.drift_ppm.get(index).copied().unwrap_or(0),
                    ..Clock::default()
                },
                extra_sync: 0,
            });
        }
        for node in 0..count {
            let id = world.processes[node].id;
            world.trace.line(0, || format!("n{} is {id}", node + 1));
        }
        world.watch.cross_region.are_checked = plan.is_quiet();
        let distance = plan.regions.as_ref().map_or(0, |regions| regions.distance);
        for (from, to) in (0..count).flat_map(|from| (0..count).map(move |to| (from, to))) {
            if world.region_of(from) != world.region_of(to) {
                world.connection_mut(from, to).extra_delay = distance;
            }
        }
        for node in 0..founders {
            world.start(node);
        }
        world
    }

    /// Handles the next event. Returns it if it is for the caller.
    pub(crate) fn step(&mut self) -> Option<Outside> {
        let (at, event) = self.queue.pop()?;
        self.now = at;
        self.counts.events += 1;
        match event {
            Event::Outside(outside) => return Some(outside),
            Event::Message {
                from,
                to,
                generation,
                message,
            } => {
                if self.connection(from, to).delivers(generation, at) {
                    self.trace.delivered(at, (from, to), &message);
                    let asked_by = match &*message {
                        Message::Relayed { coordinator, .. } => self.index(*coordinator).unwrap_or(from),
                        _ => from,
                    };
                    self.watch.durable.arrived((asked_by, to), &message, self.partitions);
                    let topology = self.processes[to].node.as_ref().and_then(Node::topology);
                    self.watch.epochs.arrived((asked_by, to), &message, topology);
                    let from = self.processes[from].id;
                    self.input(
                        to,
                        Input::Message {
                            from,
                            message: *message,
                        },
                    );
                }
            }
            Event::Heartbeat {
                from,
                to,
                generation,
                heartbeat,
            } => self.hear((from, to), generation, heartbeat),
            Event::Timer { node, starts } => self.on_timer(node, starts),
            Event::Synced {
                node,
                starts,
                batch,
                mark,
            } => self.on_synced(node, starts, batch, mark),
            Event::Connect { from, to } => self.connect(from, to),
            Event::Noticed { node, starts, input } => {
                if self.processes[node].starts == starts {
                    self.input(node, *input);
                }
            }
            Event::Reopen { node, starts } => {
                if self.processes[node].starts == starts {
                    self.start(node);
                }
            }
        }
        None
    }

    /// Schedules an event that [`World::step`] will return.
    pub(crate) fn schedule(&mut self, at: Nanos, outside: Outside) {
        self.queue.push(at.max(self.now), Event::Outside(outside));
    }

    pub(crate) fn count(&self) -> usize {
        self.processes.len()
    }

    pub(crate) fn index(&self, id: NodeId) -> Option<usize> {
        self.processes.iter().position(|process| process.id == id)
    }

    /// Whether all nodes run, and the condition is true for each.
    pub(crate) fn all_nodes(&self, condition: impl Fn(&Usage) -> bool) -> bool {
        let holds = |process: &Process| process.node.as_ref().is_some_and(|node| condition(&node.usage()));
        self.processes.iter().all(holds)
    }

    pub(crate) fn name_of(&self, node: usize) -> String {
        self.processes[node].settings.name.as_str().to_owned()
    }

    /// `None` unless the plan has machines.
    pub(crate) fn machine_of(&self, node: usize) -> Option<&MachineName> {
        self.processes[node].original.machine.as_ref()
    }

    pub(crate) fn named(&self, name: &str) -> Option<NodeId> {
        let process = self
            .processes
            .iter()
            .find(|process| process.settings.name.as_str() == name);
        process.map(|process| process.id)
    }

    pub(crate) fn partitions(&self) -> Partitions {
        self.partitions
    }

    pub(crate) fn violated(&mut self, promise: &'static str, detail: String) {
        self.watch.violations.push(Violation { promise, detail });
    }

    // Processes.

    /// Starts a process with its disk, unless it is already running or a fault keeps it down.
    pub(crate) fn start(&mut self, node: usize) {
        let seed = self.seed;
        let now = self.now;
        let process = &mut self.processes[node];
        if process.node.is_some() || process.kept_down > 0 {
            return;
        }
        process.started = now;
        process.clock.has_missed_leap = process.clock.leap_millis > 0;
        process.starts += 1;
        process.synced = 0;
        process.is_leaving = false;
        process.held.clear();
        process.timer_at = None;
        process.rest = Rest::default();
        process.looked_at_disk = None;
        self.counts.restarts += u64::from(process.starts > 1);
        self.trace
            .note(now, || format!("n{} starts (start {})", node + 1, process.starts));
        let opened = process
            .disk
            .open(process.id)
            .and_then(|mut disk| {
                if self.has_cold_reads {
                    disk.make_cold(self.rng.random());
                }
                let disk = Box::new(disk);
                annulus_node::Replica::open(disk, process.settings.partitions).map_err(|error| error.to_string())
            })
            .and_then(|mut replica| {
                replica.set_hint_limit_bytes(process.settings.hint_bytes_per_peer);
                replica.set_history_limit_bytes(process.settings.history_bytes);
                let (now, seed) = (process.now(now), process.seed(seed));
                let mut settings = process.settings.clone();
                settings.is_restored = process.is_restored();
                settings.is_original = process.provenance == Provenance::Original;
                Node::open(settings, replica, now, seed).map_err(|error| error.to_string())
            });
        match opened {
            Ok(opened) => {
                process.node = Some(opened);
                self.note_start(node);
            }
            Err(error) => {
                // A supervisor would restart the process.
                let starts = process.starts;
                self.trace.note(now, || format!("n{} cannot start: {error}", node + 1));
                self.queue.push(now + 500 * MILLISECOND, Event::Reopen { node, starts });
            }
        }
        self.drive(node, |_, _| {});
    }

    /// Ends a process if it is running.
    pub(crate) fn kill(&mut self, node: usize, death: Death) {
        let now = self.now;
        self.trace.note(now, || format!("n{} ends: {death:?}", node + 1));
        let process = &mut self.processes[node];
        if let Death::PowerLoss { kept } = death {
            process.disk.lose_power(kept);
        }
        if process.node.take().is_none() {
            return;
        }
        process.held.clear();
        self.deaths.push(now);
        let (answers, waiting) = (&mut self.answers, &mut self.waiting);
        waiting.retain(|&(client, asked)| {
            if asked == node {
                answers.push(Answered {
                    client,
                    at: now,
                    reply: None,
                });
            }
            asked != node
        });
        for other in 0..self.count() {
            // Messages on their way to the process are lost. Messages that it sent may still arrive.
            let connection = self.connection_mut(other, node);
            connection.generation = connection.generation.wrapping_add(1);
            connection.buffered_until = 0;
            self.break_connection(other, node);
            self.break_connection(node, other);
            self.connection_mut(node, other).contacts.clear();
        }
    }

    /// Stops a process gracefully.
    pub(crate) fn leave(&mut self, node: usize) {
        if !self.processes[node].is_running() {
            return self.kill(node, Death::Killed);
        }
        self.trace.note(self.now, || format!("n{} leaves", node + 1));
        self.processes[node].is_leaving = true;
        self.drive(node, |state, _| state.leave());
    }

    pub(crate) fn pause(&mut self, node: usize) {
        self.processes[node].paused += 1;
        let now = self.now;
        self.trace.note(now, || format!("n{} is frozen", node + 1));
    }

    pub(crate) fn resume(&mut self, node: usize) {
        let process = &mut self.processes[node];
        process.paused -= 1;
        if process.paused > 0 {
            return;
        }
        let held = std::mem::take(&mut process.held);
        let now = self.now;
        self.trace.note(now, || format!("n{} resumes", node + 1));
        // A real process may handle its timers before or after the messages that have arrived.
        let first = self.rng.random_bool(0.5);
        if first {
            self.run_timers(node);
        }
        // It handles many waiting inputs in one round.
        let mut held = held.into_iter();
        while held.len() > 0 {
            let round = Vec::from_iter(held.by_ref().take(self.rng.random_range(1..=16)));
            self.drive(node, |state, now| {
                round.into_iter().for_each(|input| state.step(now, input))
            });
        }
        self.run_timers(node);
    }

    // Nodes.

    pub(crate) fn input(&mut self, node: usize, input: Input) {
        let process = &mut self.processes[node];
        if process.paused > 0 && process.node.is_some() {
            return process.held.push(input);
        }
        self.drive(node, |state, now| state.step(now, input));
    }

    /// Lets a running node act, and applies the resulting effects.
    fn drive(&mut self, node: usize, act: impl FnOnce(&mut Node, Now)) {
        let process = &mut self.processes[node];
        let now = process.now(self.now);
        let free = process.look_at_disk(self.now);
        let Some(state) = &mut process.node else { return };
        if let Some(bytes) = free {
            state.step(now, Input::FreeSpace { bytes });
        }
        act(state, now);
        self.note_noticed_damage(node);
        let Some(state) = &mut self.processes[node].node else {
            return;
        };
        state.finish(now);
        let effects = state.take_effects();
        self.interpret(node, effects);
        let has_decided = self.note_metadata(node);
        crate::oracles::access::check_turn(self, node);
        self.after(node);
        if has_decided {
            crate::faults::forked_ring::on_decision(self, node);
            crate::oracles::declarations::on_decision(self);
        }
    }

    fn on_timer(&mut self, node: usize, starts: u32) {
        let process = &mut self.processes[node];
        if process.starts != starts || process.timer_at.is_none_or(|at| at > self.now) {
            return;
        }
        process.timer_at = None;
        if process.is_running() {
            self.run_timers(node);
        }
    }

    fn run_timers(&mut self, node: usize) {
        let process = &self.processes[node];
        let now = process.now(self.now).monotonic;
        let Some(state) = &process.node else { return };
        if state.next_deadline().is_some_and(|at| at <= now) {
            self.drive(node, |state, now| state.on_deadline(now));
        } else {
            self.after(node);
        }
        let process = &mut self.processes[node];
        let is_still_due = process.timer_at.is_some_and(|at| at <= self.now + MICROSECOND);
        if let Err(detail) = process.rest.after_timer(is_still_due) {
            self.violated(rest::PROMISE, format!("n{}: {detail}", node + 1));
            // The rest of the run would take minutes.
            self.kill(node, Death::Killed);
            self.start(node);
        }
    }

    /// After each turn of a node: restarts it if its disk has failed, checks its limits, and schedules its next timer.
    fn after(&mut self, node: usize) {
        let now = self.now;
        let process = &mut self.processes[node];
        let Some(state) = &process.node else { return };
        if state.failure().is_some() {
            // As in the real program, a failed disk ends the process. It opens the directory again after a pause.
            let starts = process.starts;
            let pause = self.rng.random_range(10 * MILLISECOND..2000 * MILLISECOND);
            self.kill(node, Death::Killed);
            return self.queue.push(now + pause, Event::Reopen { node, starts });
        }
        if state.is_given_up() {
            // The process ends, and its operator does what it says.
            self.kill(node, Death::Killed);
            self.lose(node, Disk::wipe);
            return self.start(node);
        }
        if process.is_leaving && !state.works_for_peers() {
            return self.kill(node, Death::Killed);
        }
        if let Err(detail) = self.watch.usage(|| state.usage(), &process.settings) {
            let detail = format!("n{}: {detail}", node + 1);
            self.violated("bounded", detail);
            return;
        }
        let Some(deadline) = state.next_deadline() else { return };
        let accepts_loss = self.looks_for_empty_at <= now && {
            self.looks_for_empty_at = now + 1000 * MILLISECOND;
            state.knows_empty_majority()
        };
        let at = process.world_time(deadline).max(now + MICROSECOND);
        if process.timer_at.is_none_or(|timer| at < timer) {
            process.timer_at = Some(at);
            let starts = process.starts;
            self.queue.push(at, Event::Timer { node, starts });
        }
        if accepts_loss {
            self.accept_loss(node);
        }
    }

    fn on_synced(&mut self, node: usize, starts: u32, batch: u64, mark: Mark) {
        if self.processes[node].starts != starts || self.processes[node].node.is_none() {
            return;
        }
        self.counts.syncs += 1;
        let input = match self.processes[node].disk.sync_to(mark) {
            Ok(()) => {
                self.processes[node].synced = batch;
                self.processes[node].provenance = Provenance::Original;
                Input::Synced { batch }
            }
            Err(reason) => Input::StorageFailed { reason },
        };
        self.input(node, input);
    }

    fn interpret(&mut self, node: usize, effects: Vec<Effect>) {
        let now = self.now;
        for effect in effects {
            match effect {
                Effect::Send { to, message } => match self.index(to) {
                    Some(to) => self.send(node, to, message),
                    None => self.violated(
                        "known peers",
                        format!("n{} sends to {to}, which is not a node", node + 1),
                    ),
                },
                Effect::Reply {
                    id,
                    reply: Ok(annulus_coordinator::Answer::Unconfirmed { answer, .. }),
                } => self.on_reply(node, id, Ok(*answer)),
                Effect::Reply { id, reply } => self.on_reply(node, id, reply),
                Effect::Sync { batch } => {
                    let process = &self.processes[node];
                    let (least, most) = self.sync;
                    let takes = self.rng.random_range(least..=most) + process.extra_sync;
                    let (starts, mark) = (process.starts, process.disk.mark());
                    self.queue.push(
                        now + takes,
                        Event::Synced {
                            node,
                            starts,
                            batch,
                            mark,
                        },
                    );
                }
                Effect::Fetch { ticket, fetches, .. } => self.fetch(node, ticket, fetches),
                Effect::Connect { contact } => {
                    let mut processes = self.processes.iter();
                    let to = processes.position(|process| process.settings.peer == contact.address);
                    if let Some(to) = to.filter(|&to| to != node)
                        && self.connection_mut(node, to).contacts.insert(contact)
                    {
                        self.try_connect(node, to);
                    }
                }
                Effect::Call(call) => self.calls.push((node, self.processes[node].starts, *call)),
                Effect::Formed { .. } => {}
                Effect::Log { severity, text } => {
                    self.trace.note(now, || format!("n{} says: {text}", node + 1));
                    let failed = self.processes[node]
                        .node
                        .as_ref()
                        .is_some_and(|node| node.failure().is_some());
                    if severity == Severity::Error && !failed {
                        self.violated("no errors", format!("n{} says: {text}", node + 1));
                    }
                }
            }
        }
    }
}
