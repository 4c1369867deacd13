//! A deterministic simulation of nodes that exchange encoded messages. The same seed always gives the same run.
//!
//! Messages are delayed, reordered and lost. Nodes pause, restart, lose their directory, and crash before a write is
//! durable. The invariants are checked after every step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::{Instant, Reader};
use annulus_membership::{
    Action, ClusterId, Contact, Founder, Gossip, Hello, HelloError, Known, Liveness, MemberRecord, Membership, Secret,
    Settings, Vote, next_incarnation,
};
use annulus_ring::{Capacity, MachineName, Member, NodeId, NodeName, Partitions};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

pub(crate) const HEARTBEAT: Duration = Duration::from_millis(500);
const STEP: Duration = Duration::from_millis(10);
/// A broken connection is reconnected after this many steps on average.
const REDIAL: u64 = 20;

pub(crate) fn member(name: &str) -> Member {
    Member {
        name: NodeName::parse(name).unwrap(),
        region: "eu".into(),
        zone: format!("zone-{name}"),
        machine: None,
        capacity: Capacity::default(),
    }
}

pub(crate) fn record(name: &str, address: &str, incarnation: u64) -> MemberRecord {
    MemberRecord {
        member: member(name),
        http: format!("http-{address}"),
        peer: address.into(),
        version: "0.1.0".into(),
        incarnation,
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Start {
    pub(crate) name: String,
    pub(crate) address: String,
    pub(crate) join: Vec<usize>,
    pub(crate) expect: Option<usize>,
    pub(crate) replicas: u8,
    pub(crate) partitions: u32,
    pub(crate) machine: Option<MachineName>,
    pub(crate) watches: usize,
}

/// What survives a crash.
#[derive(Clone, Debug)]
pub(crate) struct Disk {
    pub(crate) secret: Secret,
    vote: Option<Vote>,
    pub(crate) known: Option<Known>,
    incarnation: u64,
}

#[derive(Debug)]
struct Process {
    number: u64,
    membership: Membership,
    started: Instant,
    wanted: BTreeSet<Contact>,
    /// The node and the process that each connection leads to.
    connections: BTreeMap<Contact, (usize, u64)>,
    paused_until: Instant,
}

#[derive(Debug)]
struct Node {
    start: Start,
    disk: Disk,
    process: Option<Process>,
}

#[derive(Debug)]
enum Event {
    Frame { from: NodeId, bytes: Vec<u8> },
    ConnectionDown { peer: NodeId },
    VoteStored { vote: Vote },
    KnownStored { known: Known },
}

/// Founders, replicas and partitions of a formed cluster. All founders must report the same.
type Founded = (Vec<Founder>, u8, u32);

pub(crate) struct World {
    pub(crate) rng: StdRng,
    pub(crate) now: Instant,
    nodes: Vec<Node>,
    /// By time and number: the node, its process and the event.
    events: BTreeMap<(Instant, u64), (usize, u64, Event)>,
    number: u64,
    /// Pairs (from, to) between which all messages are lost.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// Addresses that lead to another node than the one that advertises them.
    pub(crate) astray: BTreeMap<String, usize>,
    /// Lost messages per thousand.
    pub(crate) loss: u32,
    pub(crate) longest_delay: Duration,
    pub(crate) problems: Vec<(usize, String)>,
    pub(crate) changes: Vec<(usize, NodeId, Liveness)>,
    pub(crate) frames: Vec<usize>,
    founded: BTreeMap<ClusterId, Founded>,
    entered: BTreeMap<(String, Secret), ClusterId>,
}

impl World {
    pub(crate) fn new(seed: u64, starts: Vec<Start>) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let nodes = starts
            .into_iter()
            .map(|start| Node {
                start,
                disk: empty_disk(&mut rng),
                process: None,
            })
            .collect::<Vec<_>>();
        Self {
            rng,
            now: Instant::from_nanos(1_000_000_000),
            nodes,
            events: BTreeMap::new(),
            number: 0,
            cut: BTreeSet::new(),
            astray: BTreeMap::new(),
            loss: 0,
            longest_delay: Duration::from_millis(5),
            problems: Vec::new(),
            changes: Vec::new(),
            frames: Vec::new(),
            founded: BTreeMap::new(),
            entered: BTreeMap::new(),
        }
    }

    /// Starts `count` founders n0, n1, … whose join lists name all of them.
    pub(crate) fn founders(seed: u64, count: usize) -> Self {
        let mut world = Self::new(
            seed,
            (0..count)
                .map(|i| start(i, (0..count).collect(), Some(count)))
                .collect(),
        );
        (0..count).for_each(|node| world.boot(node));
        world
    }

    pub(crate) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(crate) fn start_mut(&mut self, node: usize) -> &mut Start {
        &mut self.nodes[node].start
    }

    pub(crate) fn disk_mut(&mut self, node: usize) -> &mut Disk {
        &mut self.nodes[node].disk
    }

    pub(crate) fn add(&mut self, start: Start) -> usize {
        let disk = empty_disk(&mut self.rng);
        self.nodes.push(Node {
            start,
            disk,
            process: None,
        });
        self.nodes.len() - 1
    }

    pub(crate) fn id(&self, node: usize) -> NodeId {
        member(&self.nodes[node].start.name).id()
    }

    pub(crate) fn at(&self, node: usize) -> &Membership {
        &self.nodes[node]
            .process
            .as_ref()
            .expect("the node is running")
            .membership
    }

    pub(crate) fn runs(&self, node: usize) -> bool {
        self.nodes[node].process.is_some()
    }

    pub(crate) fn boot(&mut self, node: usize) {
        if self.runs(node) {
            return;
        }
        let join = self.nodes[node]
            .start
            .join
            .iter()
            .map(|&to| self.nodes[to].start.address.clone())
            .collect();
        self.number += 1;
        let Node { start, disk, process } = &mut self.nodes[node];
        disk.incarnation = next_incarnation(disk.incarnation, 0, self.rng.random());
        let settings = Settings {
            me: record(&start.name, &start.address, disk.incarnation),
            machine: start.machine.clone(),
            join,
            bootstrap_expect: start.expect,
            cluster: None,
            heartbeat: HEARTBEAT,
            watches: start.watches,
            replicas: start.replicas,
            partitions: Partitions::new(start.partitions).unwrap(),
        };
        *process = Some(Process {
            number: self.number,
            membership: Membership::new(settings, disk.known.clone(), disk.secret, disk.vote.clone()),
            started: self.now,
            wanted: BTreeSet::new(),
            connections: BTreeMap::new(),
            paused_until: Instant::ZERO,
        });
    }

    /// Like `kill -9`: writes that are not durable are lost, and all connections to the node break.
    pub(crate) fn kill(&mut self, node: usize) {
        self.nodes[node].process = None;
        let peer = self.id(node);
        for other in 0..self.len() {
            let Some(process) = &mut self.nodes[other].process else {
                continue;
            };
            let before = process.connections.len();
            process.connections.retain(|_, (to, _)| *to != node);
            if process.connections.len() != before {
                let number = process.number;
                self.schedule(
                    self.now + Duration::from_millis(1),
                    other,
                    number,
                    Event::ConnectionDown { peer },
                );
            }
        }
    }

    pub(crate) fn wipe(&mut self, node: usize) {
        assert!(!self.runs(node), "stop the node before wiping its directory");
        self.nodes[node].disk = empty_disk(&mut self.rng);
    }

    pub(crate) fn has_voted(&self, node: usize) -> bool {
        self.nodes[node].disk.vote.is_some()
    }

    pub(crate) fn disk(&self, node: usize) -> Disk {
        self.nodes[node].disk.clone()
    }

    pub(crate) fn pause(&mut self, node: usize, duration: Duration) {
        let until = self.now + duration;
        if let Some(process) = &mut self.nodes[node].process {
            process.paused_until = until;
        }
    }

    /// A node sends a peer a request.
    pub(crate) fn wake(&mut self, node: usize, peer: usize) {
        let (mut out, peer) = (Vec::new(), self.id(peer));
        let process = self.nodes[node].process.as_mut().unwrap();
        process.membership.wake(local(process, self.now), [peer], &mut out);
        self.act(node, out);
    }

    pub(crate) fn isolate(&mut self, node: usize) {
        for other in (0..self.len()).filter(|&other| other != node) {
            self.cut.insert((node, other));
            self.cut.insert((other, node));
        }
    }

    pub(crate) fn run(&mut self, duration: Duration) {
        let end = self.now + duration;
        while self.now < end {
            self.step();
        }
    }

    /// Runs until the condition holds, and returns how long that took. Panics after `most`.
    pub(crate) fn run_until(&mut self, most: Duration, condition: impl Fn(&World) -> bool) -> Duration {
        let begin = self.now;
        while !condition(self) {
            assert!(
                self.now < begin + most,
                "not within {most:?}: {:#?}\n{:?}",
                self.describe(),
                self.problems
            );
            self.step();
        }
        self.now.saturating_duration_since(begin)
    }

    fn describe(&self) -> Vec<String> {
        let describe = |node: usize| {
            if !self.runs(node) {
                "dead".to_owned()
            } else {
                let at = self.at(node);
                let members: Vec<_> = at
                    .members()
                    .iter()
                    .map(|m| format!("{} {}", m.record.member.name, m.liveness))
                    .collect();
                format!(
                    "{:?} {:?} {members:?}",
                    at.cluster().map(|id| id.to_string()),
                    at.formation_status()
                )
            }
        };
        (0..self.len()).map(describe).collect()
    }

    /// All running nodes belong to one cluster, have one table, and reach each other.
    pub(crate) fn is_settled(&self) -> bool {
        let running: Vec<_> = (0..self.len()).filter(|&node| self.runs(node)).collect();
        let clusters: BTreeSet<_> = running.iter().map(|&node| self.at(node).cluster()).collect();
        let tables: Vec<Vec<_>> = running
            .iter()
            .map(|&node| {
                self.at(node)
                    .members()
                    .iter()
                    .map(|member| member.record.clone())
                    .collect()
            })
            .collect();
        let reach = |a: usize| running.iter().all(|&b| self.at(a).is_reachable(self.id(b)));
        clusters.len() == 1
            && !clusters.contains(&None)
            && tables.windows(2).all(|pair| pair[0] == pair[1])
            && running.iter().all(|&node| reach(node))
    }

    fn schedule(&mut self, at: Instant, node: usize, process: u64, event: Event) {
        self.number += 1;
        self.events.insert((at, self.number), (node, process, event));
    }

    fn step(&mut self) {
        self.now = self.now + STEP;
        while let Some(entry) = self.events.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let (node, process, event) = entry.remove();
            self.deliver(node, process, event);
        }
        for node in 0..self.len() {
            self.tick(node);
            self.dial(node);
        }
        self.check();
    }

    fn deliver(&mut self, node: usize, number: u64, event: Event) {
        let now = self.now;
        let Some(process) = self.nodes[node]
            .process
            .as_mut()
            .filter(|process| process.number == number)
        else {
            return;
        };
        if process.paused_until > now {
            // After a pause, a node handles its missed deadline before the messages that arrived meanwhile.
            let at = process.paused_until + STEP;
            return self.schedule(at, node, number, event);
        }
        let mut out = Vec::new();
        let clock = local(process, now);
        match event {
            Event::Frame { from, bytes } => {
                let mut reader = Reader::new(bytes.into());
                let gossip = Gossip::decode(&mut reader).unwrap();
                reader.finish("gossip").unwrap();
                process.membership.on_gossip(clock, from, gossip, &mut out);
            }
            Event::ConnectionDown { peer } => process.membership.on_connection_down(clock, peer, &mut out),
            Event::VoteStored { vote } => {
                let mut bytes = Vec::new();
                vote.encode(&mut bytes);
                self.nodes[node].disk.vote = Some(Vote::decode(&mut Reader::new(bytes.into())).unwrap());
                let process = self.nodes[node].process.as_mut().unwrap();
                process.membership.on_vote_stored(clock, &mut out);
            }
            Event::KnownStored { known } => {
                self.note_entry(node, known.cluster);
                self.nodes[node].disk.known = Some(known);
            }
        }
        self.act(node, out);
    }

    fn tick(&mut self, node: usize) {
        let now = self.now;
        let Some(process) = self.nodes[node]
            .process
            .as_mut()
            .filter(|process| process.paused_until <= now)
        else {
            return;
        };
        let clock = local(process, now);
        let mut out = Vec::new();
        if process.membership.next_deadline().unwrap() <= clock {
            process.membership.on_deadline(clock, &mut out);
        }
        self.act(node, out);
    }

    fn dial(&mut self, node: usize) {
        let now = self.now;
        let Some(process) = self.nodes[node]
            .process
            .as_ref()
            .filter(|process| is_awake(process, now))
        else {
            return;
        };
        let open: Vec<_> = process
            .wanted
            .iter()
            .filter(|contact| !process.connections.contains_key(*contact))
            .cloned()
            .collect();
        for contact in open {
            if self.rng.random_range(0..REDIAL) == 0 {
                self.connect(node, contact);
            }
        }
    }

    /// Opens a connection, if the other node runs and both accept each other's hello.
    fn connect(&mut self, node: usize, contact: Contact) {
        let now = self.now;
        let here = self.nodes[node].process.as_mut().unwrap();
        let Some(call) = here.membership.call(local(here, now), &contact) else {
            here.wanted.remove(&contact);
            return;
        };
        let Some(to) = self.leads_to(&contact.address, node) else {
            return self.fail(node, &contact, "connection refused", None);
        };
        let here = self.nodes[node].process.as_ref().unwrap();
        let there = self.nodes[to].process.as_ref().unwrap();
        let number = there.number;
        let is_wanted = |name: &NodeName| name.as_str() == self.nodes[to].start.name;
        if contact.node.as_ref().is_none_or(is_wanted)
            && here.connections.values().any(|connection| *connection == (to, number))
        {
            return;
        }
        let call = over_the_wire(&call);
        let answer = over_the_wire(&there.membership.answer(local(there, now), &call));
        let accepted = there.membership.check_call(&call);
        let opened = here.membership.check_answer(&contact, &answer);
        if !matches!(accepted, Err(HelloError::Myself | HelloError::ForAnother { .. })) {
            let mut out = Vec::new();
            let there = self.nodes[to].process.as_mut().unwrap();
            // Refused calls are passed in too, so that the problem is reported.
            there.membership.on_accepted(local(there, now), &call, &mut out);
            self.act(to, out);
        }
        let here = self.nodes[node].process.as_mut().unwrap();
        match (accepted, opened) {
            (Ok(()), Ok(())) => {
                here.connections.insert(contact, (to, number));
                let mut out = Vec::new();
                here.membership.on_connection_up(local(here, now), &answer, &mut out);
                self.act(node, out);
            }
            (_, Err(error @ HelloError::AnotherAnswers { .. })) => {
                self.fail(node, &contact, &error.to_string(), Some(&answer));
            }
            (_, Err(error)) if error != HelloError::Myself => {
                let mut out = Vec::new();
                here.membership.on_connection_up(local(here, now), &answer, &mut out);
                self.act(node, out);
            }
            _ => {}
        }
    }

    /// The running node that a caller reaches at an address.
    fn leads_to(&self, address: &str, from: usize) -> Option<usize> {
        let awake = |node: &usize| {
            let process = self.nodes[*node].process.as_ref();
            process.is_some_and(|process| is_awake(process, self.now))
        };
        let is_cut = |to: &usize| self.cut.contains(&(from, *to)) || self.cut.contains(&(*to, from));
        let mut nodes = 0..self.len();
        let found = match self.astray.get(address) {
            Some(other) => Some(*other).filter(awake),
            None => nodes.find(|node| self.nodes[*node].start.address == address && awake(node)),
        };
        found.filter(|to| !is_cut(to))
    }

    fn fail(&mut self, node: usize, contact: &Contact, reason: &str, answer: Option<&Hello>) {
        let mut out = Vec::new();
        let here = self.nodes[node].process.as_mut().unwrap();
        let now = local(here, self.now);
        here.membership.on_unreached(now, contact, reason, answer, &mut out);
        self.act(node, out);
    }

    fn act(&mut self, node: usize, actions: Vec<Action>) {
        let number = self.nodes[node].process.as_ref().map_or(0, |process| process.number);
        for action in actions {
            match action {
                Action::Send { to, gossip } => self.send(node, to, &gossip),
                Action::Connect { contact } => {
                    self.nodes[node].process.as_mut().unwrap().wanted.insert(contact);
                }
                Action::Changed { node: peer, liveness } => self.changes.push((node, peer, liveness)),
                Action::MemberAdded { .. } => {}
                Action::Persist { vote } => {
                    let at = self.some_time();
                    self.schedule(at, node, number, Event::VoteStored { vote });
                }
                Action::Formed {
                    cluster,
                    key,
                    founders,
                    replicas,
                    partitions,
                } => {
                    let vote = self.nodes[node]
                        .disk
                        .vote
                        .clone()
                        .expect("a node forms a cluster only after storing its vote");
                    assert_eq!(founders, vote.founders());
                    let founded = (vote.founders().to_vec(), replicas, partitions.count());
                    assert_eq!(*self.founded.entry(cluster).or_insert(founded.clone()), founded);
                    self.note_entry(node, cluster);
                    self.enter(node, cluster, key);
                    let ring = founders.iter().map(|founder| founder.member.id()).collect();
                    self.nodes[node].process.as_mut().unwrap().membership.set_ring(ring);
                }
                Action::Joined { cluster, key } => self.enter(node, cluster, key),
                Action::Outlived { seen } => self.take_incarnation(node, seen),
                Action::Problem { text } => self.problems.push((node, text)),
            }
        }
    }

    fn some_time(&mut self) -> Instant {
        let most = self.longest_delay.as_nanos() as u64;
        self.now + Duration::from_nanos(self.rng.random_range(0..=most))
    }

    fn send(&mut self, node: usize, to: NodeId, gossip: &Gossip) {
        let from = self.id(node);
        let process = self.nodes[node].process.as_ref().unwrap();
        let connection = process
            .connections
            .values()
            .find(|(peer, _)| self.id(*peer) == to)
            .copied();
        let mut bytes = Vec::new();
        gossip.encode(&mut bytes);
        self.frames.push(bytes.len());
        let Some((peer, number)) = connection else { return };
        let lost = self.rng.random_range(0..1000) < self.loss;
        if !lost && !self.cut.contains(&(node, peer)) {
            let at = self.some_time();
            self.schedule(at, peer, number, Event::Frame { from, bytes });
        }
    }

    /// Checks that a node, identified by name and secret, only ever enters one cluster. A node that joined is bound once that
    /// is on its disk.
    fn note_entry(&mut self, node: usize, cluster: ClusterId) {
        let Node { start, disk, .. } = &self.nodes[node];
        let entered = *self.entered.entry((start.name.clone(), disk.secret)).or_insert(cluster);
        assert_eq!(entered, cluster, "{} entered two clusters", start.name);
    }

    fn enter(&mut self, node: usize, cluster: ClusterId, key: Secret) {
        let process = &self.nodes[node].process;
        let members = process
            .as_ref()
            .unwrap()
            .membership
            .members()
            .iter()
            .map(|member| member.record.clone())
            .collect();
        let number = process.as_ref().unwrap().number;
        let at = self.some_time();
        self.schedule(
            at,
            node,
            number,
            Event::KnownStored {
                known: Known { cluster, key, members },
            },
        );
    }

    fn take_incarnation(&mut self, node: usize, seen: u64) {
        let now = self.now;
        let Node { disk, process, .. } = &mut self.nodes[node];
        let process = process.as_mut().unwrap();
        disk.incarnation = next_incarnation(seen, 0, self.rng.random());
        let mut out = Vec::new();
        process
            .membership
            .set_incarnation(local(process, now), disk.incarnation, &mut out);
        self.act(node, out);
    }

    /// Checks the invariants: no two clusters share a founder, and no node overestimates a peer's clock.
    fn check(&self) {
        let mut founders: Vec<_> = self.founded.values().flat_map(|(founders, ..)| founders).collect();
        let all = founders.len();
        founders.sort_by_key(|founder| (founder.member.name.clone(), founder.secret));
        founders.dedup();
        assert_eq!(founders.len(), all, "two clusters share a founder: {:?}", self.founded);
        for a in (0..self.len()).filter(|&node| self.runs(node)) {
            for b in (0..self.len()).filter(|&node| self.runs(node) && node != a) {
                self.check_clock(a, b);
            }
        }
    }

    fn check_clock(&self, a: usize, b: usize) {
        let (here, there) = (
            self.nodes[a].process.as_ref().unwrap(),
            self.nodes[b].process.as_ref().unwrap(),
        );
        if here.membership.record(self.id(b)) == Some(there.membership.me()) {
            let bound = here.membership.peer_clock(self.id(b), local(here, self.now));
            assert!(
                bound <= Some(local(there, self.now)),
                "the clock of {b} at {a} is ahead"
            );
        }
    }
}

pub(crate) fn start(node: usize, join: Vec<usize>, expect: Option<usize>) -> Start {
    Start {
        name: format!("n{node}"),
        address: format!("127.0.0.1:{}", 7100 + node),
        join,
        expect,
        replicas: 3,
        partitions: 64,
        machine: None,
        watches: 4,
    }
}

/// Whether a node has handled all events of its last pause. It must learn that a connection broke before it reconnects.
fn is_awake(process: &Process, now: Instant) -> bool {
    process.paused_until + STEP * 2 <= now
}

/// The clock of a process. It counts from the start of the process, so no two clocks agree.
fn local(process: &Process, now: Instant) -> Instant {
    Instant::from_nanos(now.nanos() - process.started.nanos())
}

fn over_the_wire(hello: &Hello) -> Hello {
    let mut bytes = Vec::new();
    hello.encode(&mut bytes);
    Hello::decode(&mut Reader::new(bytes.into())).unwrap()
}

fn empty_disk(rng: &mut StdRng) -> Disk {
    Disk {
        secret: Secret::new(rng.random()),
        vote: None,
        known: None,
        incarnation: 0,
    }
}
