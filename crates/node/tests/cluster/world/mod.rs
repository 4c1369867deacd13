//! A simulated cluster: real nodes in one thread, on a clock that the caller controls.
//!
//! By default, everything that needs no time happens at once. [`World::is_stepwise`] changes that.

mod cold;
mod connections;
mod process;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::Answer;
use annulus_coordinator::{Reply, Request};
use annulus_membership::Contact;
use annulus_node::{ClientId, Effect, Input, Node, Now, Settings, Severity};
use annulus_ring::{NodeId, NodeName, Partitions};
use annulus_storage::engine::Space;
use annulus_storage::engine::memory::MemoryEngine;

pub(crate) use connections::{Connection, Flight};
use process::{Process, Sync};

/// The wall clock at the start.
const START_MILLIS: u64 = 1_800_000_000_000;
/// A test fails if more than this happens at one moment, because the nodes probably never stop.
const MAX_EVENTS: usize = 100_000;
/// The client of [`World::look`].
pub(crate) const LOOKING: ClientId = ClientId(u64::MAX);

/// Something that happens to a node.
pub(crate) enum Event<'a> {
    Start { incarnation: u64 },
    Timer,
    Input(&'a Input),
}

/// Sees what happens in a world, and decides which messages are lost.
pub(crate) trait Watch: Default {
    fn on_event(&mut self, now: Duration, node: NodeId, event: Event<'_>);

    /// What the node does after the last event. Messages are left out if there is no connection for them.
    fn on_effects(&mut self, node: NodeId, effects: &[Effect]);

    /// A message was lost with its connection.
    fn on_lost(&mut self, _: &Flight) {}

    /// Whether a message is lost instead of delivered.
    fn loses(&mut self, flight: &Flight) -> bool;

    /// May change a message before it is delivered.
    fn forges(&mut self, _: &mut Flight) {}
}

/// All processes, and the connections between them.
#[derive(Default)]
pub(crate) struct World<W> {
    pub(crate) watch: W,
    /// Whether nodes connect, messages arrive and syncs return only when the caller says so. Messages are then faster than syncs,
    /// and otherwise slower.
    pub(crate) is_stepwise: bool,
    /// The duration of a sync.
    pub(crate) sync_time: Duration,
    /// A node whose syncs take another time.
    pub(crate) slow_disk: Option<(NodeId, Duration)>,
    /// Whether [`World::evict`] can be used. Set it before the nodes start. Other tests count instructions, and must not pay for it.
    pub(crate) has_slow_disks: bool,
    /// The nodes whose fetches do not end.
    pub(crate) stuck_reads: BTreeSet<NodeId>,
    /// How far the wall clocks of some nodes are ahead, in milliseconds.
    pub(crate) ahead: BTreeMap<NodeId, i64>,
    /// Answers that the caller has not taken yet, by client.
    pub(crate) replies: BTreeMap<u64, Reply>,
    /// The nodes that the last reply has named, because they have not confirmed it.
    pub(crate) unreached: Vec<String>,
    clients: u64,
    now: Duration,
    processes: BTreeMap<NodeId, Process>,
    /// In the order in which they were added.
    nodes: Vec<NodeId>,
    up: BTreeSet<Connection>,
    cut: BTreeSet<Connection>,
    /// The contacts that each node dials, by where their addresses lead.
    wanted: BTreeMap<Connection, BTreeSet<Contact>>,
    /// False if no wanted connection was possible, and nothing has changed since. With many nodes, the search takes long.
    may_connect: bool,
    wire: VecDeque<Flight>,
}

impl<W: Watch> World<W> {
    /// Adds the founders n1, n2, … without starting them.
    pub(crate) fn add_founders(&mut self, count: usize, adjust: impl Fn(&mut Settings)) {
        let join: Vec<String> = (1..=count).map(|number| format!("n{number}:7")).collect();
        for number in 1..=count {
            self.add(&format!("n{number}"), |settings| {
                settings.join.clone_from(&join);
                settings.bootstrap_expect = Some(count);
                adjust(settings);
            });
        }
    }

    /// Adds a node without starting it.
    pub(crate) fn add(&mut self, name: &str, adjust: impl FnOnce(&mut Settings)) -> NodeId {
        let parsed = NodeName::parse(name).unwrap();
        let node = NodeId::of(&parsed);
        let mut settings = Settings::new(parsed, format!("{name}:8"), format!("{name}:7"));
        settings.partitions = Partitions::new(64).unwrap();
        adjust(&mut settings);
        self.processes.insert(node, Process::new(settings));
        self.nodes.push(node);
        node
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.nodes.clone()
    }

    pub(crate) fn is_running(&self, node: NodeId) -> bool {
        self.processes[&node].node.is_some()
    }

    pub(crate) fn any_running(&self) -> Option<NodeId> {
        self.nodes.iter().copied().find(|&node| self.is_running(node))
    }

    /// The node's state. The node must be running.
    pub(crate) fn node(&self, node: NodeId) -> &Node {
        self.processes[&node].node.as_ref().expect("the node is running")
    }

    pub(crate) fn settings(&mut self, node: NodeId) -> &mut Settings {
        &mut self.process(node).settings
    }

    /// A node's engine, so that a test can read or damage its records.
    pub(crate) fn engine(&self, node: NodeId) -> MemoryEngine {
        self.processes[&node].engine.clone()
    }

    pub(crate) fn now(&self) -> Duration {
        self.now
    }

    pub(crate) fn start(&mut self, node: NodeId) {
        let now = self.now;
        self.process(node).started = now;
        let time = self.time(node);
        let has_slow_disk = self.has_slow_disks;
        let incarnation = self.process(node).open(time, has_slow_disk);
        self.watch.on_event(now, node, Event::Start { incarnation });
        self.may_connect = true;
        self.run(node, |_, _| {});
        self.follow_up();
    }

    /// Simulates power loss: unsynced data and all messages to and from the node are lost.
    pub(crate) fn kill(&mut self, node: NodeId) {
        self.process(node).lose_power();
        self.wanted.retain(|&(from, _), _| from != node);
        for other in self.nodes() {
            self.break_connection((node, other));
            self.break_connection((other, node));
        }
        self.follow_up();
    }

    /// Tells a node that it is about to stop.
    pub(crate) fn leave(&mut self, node: NodeId) {
        self.run(node, |node, _| node.leave());
    }

    /// Gives an empty disk to a node that is not running.
    pub(crate) fn wipe(&mut self, node: NodeId) {
        self.process(node).wipe();
    }

    /// Takes all objects of a node out of memory. It must fetch each before it reads it.
    pub(crate) fn evict(&mut self, node: NodeId) {
        self.evict_from(node, Space::Object);
    }

    pub(crate) fn evict_from(&mut self, node: NodeId, space: Space) {
        assert!(self.has_slow_disks);
        self.process(node).evict(space);
    }

    /// Stops a process like SIGSTOP. Its connections stay up, and messages to it wait.
    pub(crate) fn pause(&mut self, node: NodeId) {
        self.process(node).paused = true;
    }

    pub(crate) fn resume(&mut self, node: NodeId) {
        self.process(node).paused = false;
        self.may_connect = true;
        self.follow_up();
    }

    /// Sends a client's request to a node. Returns the client's number in [`World::replies`].
    pub(crate) fn send(&mut self, node: NodeId, request: Request) -> u64 {
        self.clients += 1;
        let id = ClientId(self.clients);
        self.input(node, Input::Client { id, request });
        id.0
    }

    /// [`World::send`] in the same round as another input.
    pub(crate) fn send_after(&mut self, node: NodeId, first: Input, request: Request) -> u64 {
        self.clients += 1;
        let id = ClientId(self.clients);
        self.run(node, |node, now| {
            node.step(now, first);
            node.step(now, Input::Client { id, request });
        });
        self.follow_up();
        id.0
    }

    /// Makes a request that the node answers at once by itself.
    pub(crate) fn look(&mut self, node: NodeId, request: Request) -> Reply {
        self.step(node, Input::Client { id: LOOKING, request });
        self.replies.remove(&LOOKING.0).expect("the node answers at once")
    }

    /// Passes an input to a node.
    pub(crate) fn input(&mut self, node: NodeId, input: Input) {
        self.step(node, input);
        self.follow_up();
    }

    /// Completes the running sync of a node. Returns whether there was one.
    pub(crate) fn end_sync(&mut self, node: NodeId) -> bool {
        let process = self.process(node);
        let Some(Sync { batch, .. }) = process.syncing.take() else {
            return false;
        };
        let input = match process.sync() {
            Ok(()) => Input::Synced { batch },
            Err(reason) => Input::StorageFailed { reason },
        };
        self.step(node, input);
        true
    }

    fn follow_up(&mut self) {
        if !self.is_stepwise {
            self.settle();
        }
    }

    /// Connects nodes, delivers messages and completes syncs until nothing is left to do. No time passes.
    pub(crate) fn settle(&mut self) {
        for _ in 0..MAX_EVENTS {
            let something_happens = if self.is_stepwise {
                self.connect() || self.deliver(None) || self.end_due_sync()
            } else {
                self.connect() || self.end_due_sync() || self.deliver(None) || (self.has_slow_disks && self.end_fetch())
            };
            if !something_happens {
                return;
            }
        }
        panic!("the nodes never stop sending messages");
    }

    /// The latest fetch ends first.
    fn end_fetch(&mut self) -> bool {
        let mut working = self
            .processes
            .iter_mut()
            .filter(|(node, _)| !self.stuck_reads.contains(node));
        let Some((node, (ticket, fetch))) =
            working.find_map(|(node, process)| Some((*node, process.fetches.pop_back()?)))
        else {
            return false;
        };
        let fetched = fetch.prepare()();
        self.step(node, Input::Fetched { ticket, fetched });
        true
    }

    fn end_due_sync(&mut self) -> bool {
        let is_due = |node: &NodeId| self.processes[node].sync_due().is_some_and(|due| due <= self.now);
        let due = self.nodes.iter().copied().find(is_due);
        due.is_some_and(|node| self.end_sync(node))
    }

    /// Lets time pass. Each timer runs when it is due, and everything that follows from it happens at the same moment.
    pub(crate) fn advance(&mut self, by: Duration) {
        let end = self.now + by;
        let mut events = 0;
        self.settle();
        while let Some((at, node)) = self.next_due().filter(|&(at, _)| at <= end) {
            events = if at > self.now { 0 } else { events + 1 };
            assert!(events < MAX_EVENTS, "the nodes never run out of timers");
            self.may_connect |= at > self.now;
            self.now = self.now.max(at);
            if self.processes[&node].timer_due().is_some_and(|due| due <= self.now) {
                self.watch.on_event(self.now, node, Event::Timer);
                self.run(node, Node::on_deadline);
            }
            self.settle();
            self.restart_failed();
        }
        self.now = end;
    }

    /// The next timer or sync, and its node.
    fn next_due(&self) -> Option<(Duration, NodeId)> {
        let due = self.nodes.iter().flat_map(|&node| {
            let process = &self.processes[&node];
            let due = [process.timer_due(), process.sync_due()];
            due.into_iter().flatten().map(move |at| (at, node))
        });
        due.min_by_key(|&(at, _)| at)
    }

    /// A node whose disk failed serves nothing until it is opened again.
    fn restart_failed(&mut self) {
        for node in self.nodes() {
            if self.has_failed(node) {
                self.kill(node);
                self.start(node);
            }
        }
    }

    fn has_failed(&self, node: NodeId) -> bool {
        let node = self.processes[&node].node.as_ref();
        node.is_some_and(|node| node.failure().is_some())
    }

    fn process(&mut self, node: NodeId) -> &mut Process {
        self.processes.get_mut(&node).unwrap()
    }

    /// The time on a node's own clocks. Its monotonic clock starts with the process.
    pub(crate) fn time(&self, node: NodeId) -> Now {
        let running = self.now - self.processes[&node].started;
        let wall_millis = START_MILLIS + self.now.as_millis() as u64;
        let ahead = self.ahead.get(&node).copied().unwrap_or(0);
        Now {
            monotonic: Instant::from_nanos(running.as_nanos() as u64),
            wall_millis: wall_millis.saturating_add_signed(ahead),
        }
    }

    fn step(&mut self, node: NodeId, input: Input) {
        if self.is_running(node) {
            self.watch.on_event(self.now, node, Event::Input(&input));
            self.run(node, |node, now| node.step(now, input));
        }
    }

    /// Lets a running node act, and carries out the effects.
    fn run(&mut self, node: NodeId, act: impl FnOnce(&mut Node, Now)) {
        let now = self.time(node);
        let running = self.process(node).node.as_mut().expect("the node is running");
        act(running, now);
        running.finish(now);
        let mut effects = running.take_effects();
        effects.retain(|effect| !matches!(effect, Effect::Send { to, .. } if !self.up.contains(&(node, *to))));
        self.watch.on_effects(node, &effects);
        for effect in effects {
            self.carry_out(node, effect);
        }
    }

    /// Does what a node that was given up tells its operator.
    pub(crate) fn empty_given_up(&mut self, node: NodeId) {
        assert!(self.node(node).is_given_up(), "{node} serves with its old directory");
        self.kill(node);
        self.wipe(node);
        self.start(node);
        self.advance(Duration::from_secs(10));
    }

    fn carry_out(&mut self, node: NodeId, effect: Effect) {
        match effect {
            // No other cluster answers. The simulator tests linked clusters.
            Effect::Call(_) => {}
            Effect::Reply { id, reply } => {
                let (reply, unreached) = match reply {
                    Ok(Answer::Unconfirmed { answer, unreached }) => (Ok(*answer), unreached),
                    reply => (reply, Vec::new()),
                };
                self.unreached = unreached;
                assert!(self.replies.insert(id.0, reply).is_none(), "a client got two replies");
            }
            Effect::Send { to, message } => self.wire.push_back(Flight {
                connection: (node, to),
                message,
            }),
            Effect::Connect { contact } => {
                let is_there = |to: &&NodeId| self.processes[to].settings.peer == contact.address;
                if let Some(&to) = self.nodes.iter().find(is_there) {
                    self.wanted.entry((node, to)).or_default().insert(contact);
                }
                self.may_connect = true;
            }
            Effect::Sync { batch } => {
                let own = self.slow_disk.filter(|(slow, _)| *slow == node);
                let due = self.now + own.map_or(self.sync_time, |(_, time)| time);
                let running = self.process(node).syncing.replace(Sync { batch, due });
                assert!(running.is_none(), "a node began two syncs");
            }
            Effect::Fetch { ticket, fetches, .. } => {
                let fetches = fetches.into_iter().map(|fetch| (ticket, fetch));
                self.process(node).fetches.extend(fetches);
            }
            Effect::Log { severity, text } => {
                assert!(severity != Severity::Error || self.has_failed(node), "{text}");
            }
            Effect::Formed { .. } => {}
        }
    }
}
