//! What the tests need to set up a cluster, to send requests to it, and to look at its nodes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use annulus_causality::Version;
use annulus_consensus::log::Step;
use annulus_coordinator::{
    Answer, Condition, Failure, Found, KeyRequest, ListRequest, Mode, NewValue, Operation, Options, Page, Reply,
    Request, Written,
};
use annulus_coordinator::{BucketPatch, BucketSpec, Patch};
use annulus_metadata::Command;
use annulus_metadata::Update;
use annulus_node::{Effect, Input, Settings};
use annulus_protocol::{Message, PeerWrite, Want};
use annulus_ring::{Address, Bucket, Key, NodeId, NodeName, Partitions, Placement, Topology};
use annulus_storage::Engine;
use annulus_storage::engine::{Batch, Space};
use bytes::Bytes;

use crate::world::{self, Event, Flight, Watch};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_secs(60);
pub(crate) const YEAR_MILLIS: i64 = 365 * 24 * 3600 * 1000;

pub(crate) type World = world::World<Traffic>;

/// Counts messages, and loses some.
#[derive(Default)]
pub(crate) struct Traffic {
    /// Messages of these kinds are lost.
    pub(crate) lose: Vec<&'static str>,
    /// Messages of these kinds do not reach these nodes.
    pub(crate) deaf: Vec<(NodeId, &'static str)>,
    /// Voters store entries, but the leader never hears that.
    pub(crate) loses_acceptances: bool,
    /// The number of messages sent, by kind.
    pub(crate) sent: BTreeMap<&'static str, usize>,
    /// The kind and request number of each write, forward and request for changes that was sent.
    pub(crate) requests: Vec<(&'static str, u64)>,
    /// What was requested to catch up.
    pub(crate) wants: Vec<Want>,
    /// The greatest number of a loss that was gossiped.
    pub(crate) last_loss: u64,
    /// The last topology that voters were asked to accept.
    pub(crate) last_proposed: Option<Topology>,
    /// The address of a source that each node has called last.
    pub(crate) last_called: BTreeMap<NodeId, String>,
    pub(crate) leader: Option<NodeId>,
    pub(crate) log: Vec<String>,
}

impl Watch for Traffic {
    fn on_event(&mut self, _: Duration, _: NodeId, _: Event<'_>) {}

    fn on_effects(&mut self, node: NodeId, effects: &[Effect]) {
        for effect in effects {
            match effect {
                Effect::Send { message, .. } => {
                    let kind = message.kind();
                    *self.sent.entry(kind).or_default() += 1;
                    match message {
                        Message::Write(PeerWrite { request, .. }) | Message::Changes { request, .. } => {
                            self.requests.push((kind, *request))
                        }
                        Message::Forward(forward) => self.requests.push((kind, forward.id.number)),
                        Message::Gossip { losses, gossip, .. } => {
                            self.last_loss = self.last_loss.max(losses.last);
                            if matches!(gossip.advertised.role, annulus_membership::Role::Leader(_)) {
                                self.leader = Some(node);
                            }
                        }
                        Message::CatchUp { wants, .. } => self.wants.extend_from_slice(wants),
                        Message::Log { envelope, .. } => {
                            if let Step::Append { entries, .. } = &envelope.step {
                                let commands = entries
                                    .iter()
                                    .filter_map(|entry| Command::decode(entry.data.clone()).ok());
                                let rings = commands.filter_map(|command| command.ring().cloned());
                                self.last_proposed = rings.last().or(self.last_proposed.take());
                            }
                        }
                        _ => {}
                    }
                }
                Effect::Call(call) => _ = self.last_called.insert(node, call.address.clone()),
                Effect::Log { text, .. } => self.log.push(format!("{node}: {text}")),
                _ => {}
            }
        }
    }

    fn loses(&mut self, flight: &Flight) -> bool {
        let kind = flight.message.kind();
        let loses_step = self.loses_acceptances
            && matches!(&flight.message, Message::Log { envelope, .. } if matches!(envelope.step, Step::Appended(_)));
        let is_lost = |kind| self.lose.contains(&kind) || self.deaf.contains(&(flight.connection.1, kind));
        let is_decision = matches!(kind, "Log" | "Decided" | "Metadata");
        let is_entry = matches!(&flight.message, Message::Log { envelope, .. } if matches!(&envelope.step, Step::Append { entries, .. } if !entries.is_empty()));
        loses_step || is_lost(kind) || (is_decision && (is_lost(DECISIONS) || (is_lost(COMMITS) && !is_entry)))
    }
}

/// Stands for all kinds of message that bring a node decisions of the log.
pub(crate) const DECISIONS: &str = "Decisions";

/// The same, but a voter still gets entries.
pub(crate) const COMMITS: &str = "Commits";

pub(crate) fn id(name: &str) -> NodeId {
    NodeId::of(&NodeName::parse(name).unwrap())
}

impl World {
    /// A cluster of `count` nodes that has formed and is ready.
    pub(crate) fn formed(count: usize) -> World {
        World::with(count, |_| {})
    }

    pub(crate) fn with(count: usize, adjust: impl Fn(&mut Settings)) -> World {
        World::form(World::default(), count, adjust)
    }

    /// A cluster whose objects can be taken out of memory.
    pub(crate) fn on_slow_disks(count: usize, adjust: impl Fn(&mut Settings)) -> World {
        let mut world = World::default();
        world.has_slow_disks = true;
        World::form(world, count, adjust)
    }

    fn form(mut world: World, count: usize, adjust: impl Fn(&mut Settings)) -> World {
        world.add_founders(count, adjust);
        world.nodes().into_iter().for_each(|node| world.start(node));
        for _ in 0..200 {
            if world.nodes().into_iter().all(|node| world.ready(node)) {
                return world;
            }
            world.advance(Duration::from_millis(50));
        }
        panic!("the cluster did not form: {:#?}", world.watch.log);
    }

    /// Starts a node that joins the cluster and owns no partition.
    pub(crate) fn join(&mut self, name: &str) {
        let node = self.add(name, |settings| {
            settings.join = vec!["n1:7".to_owned(), "n2:7".to_owned()]
        });
        self.start(node);
    }

    /// Kills a node and starts it again on an empty disk.
    pub(crate) fn replace(&mut self, node: NodeId, adjust: impl FnOnce(&mut Settings)) {
        self.kill(node);
        self.wipe(node);
        adjust(self.settings(node));
        self.start(node);
    }

    /// Sends a request to a node, and lets time pass until the reply arrives.
    pub(crate) fn ask(&mut self, node: NodeId, request: Request) -> Reply {
        let client = self.send(node, request);
        for _ in 0..1000 {
            if let Some(reply) = self.reply(client) {
                return reply;
            }
            self.advance(Duration::from_millis(10));
        }
        panic!("no reply to a client: {:?}", self.watch.log);
    }

    pub(crate) fn reply(&mut self, client: u64) -> Option<Reply> {
        self.replies.remove(&client)
    }

    pub(crate) fn ready(&mut self, node: NodeId) -> bool {
        self.look(node, Request::Ready).is_ok()
    }

    pub(crate) fn put(
        &mut self,
        node: NodeId,
        key: &str,
        value: &str,
        token: Option<&str>,
        options: Options,
    ) -> Result<Written, Failure> {
        match self.ask(node, put("b", key, value, token, options))? {
            Answer::Written(written) => Ok(written),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn delete(&mut self, node: NodeId, key: &str, options: Options) -> Result<Written, Failure> {
        match self.ask(node, on_key("b", key, write(None, None, None), options))? {
            Answer::Written(written) => Ok(written),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn get(&mut self, node: NodeId, key: &str, options: Options) -> Result<Found, Failure> {
        match self.ask(node, on_key("b", key, Operation::Get, options))? {
            Answer::Found(found) => Ok(found),
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn list(&mut self, node: NodeId, start: &str, limit: usize) -> Result<Page, Failure> {
        self.list_with(node, start, limit, Options::default())
    }

    pub(crate) fn list_with(
        &mut self,
        node: NodeId,
        start: &str,
        limit: usize,
        options: Options,
    ) -> Result<Page, Failure> {
        let list = ListRequest {
            bucket: bucket(),
            prefix: Default::default(),
            start: start.as_bytes().to_vec().into(),
            limit,
            options,
        };
        match self.ask(node, Request::List(list))? {
            Answer::Page(page) => Ok(page),
            other => panic!("{other:?}"),
        }
    }

    /// The key's owners and its fallbacks, both in order.
    pub(crate) fn preference(&mut self, key: &str) -> (Vec<NodeId>, Vec<NodeId>) {
        let node = self.any_running().unwrap();
        let request = Request::Locate(bucket(), Key::parse(key.as_bytes().to_vec()).unwrap());
        let Ok(Answer::Located(located)) = self.look(node, request) else {
            panic!("no preference list")
        };
        let ids = |names: Vec<String>| names.iter().map(|name| id(name)).collect();
        (ids(located.owners), ids(located.fallbacks))
    }

    pub(crate) fn metric(&self, node: NodeId, name: &str) -> u64 {
        let text = self.node(node).metrics();
        let line = text
            .lines()
            .find_map(|line| line.strip_prefix(&format!("annulus_{name} ")).map(str::to_owned));
        line.unwrap_or_else(|| panic!("no metric {name}")).parse().unwrap()
    }

    pub(crate) fn inject(&mut self, from: NodeId, to: NodeId, message: Message) {
        self.input(to, Input::Message { from, message });
    }

    /// The node that has said last that it leads the log of the metadata.
    pub(crate) fn leader(&mut self) -> NodeId {
        self.advance(SECOND);
        self.watch.leader.unwrap()
    }

    /// One of the first two nodes that does not lead that log.
    pub(crate) fn follower(&mut self) -> NodeId {
        if self.leader() == id("n1") { id("n2") } else { id("n1") }
    }

    /// Lets another node lead that log, if this one does.
    pub(crate) fn depose(&mut self, node: NodeId) {
        if self.leader() == node {
            self.isolate(node);
            self.advance(5 * SECOND);
            self.heal();
            self.advance(5 * SECOND);
            assert_ne!(self.leader(), node);
        }
    }

    /// Lets a node hear decisions again, but only from the peers that its requests reach.
    pub(crate) fn stop_telling(&mut self, node: NodeId) {
        self.watch.lose = vec!["Gossip"];
        self.advance(SECOND / 2);
        self.watch.deaf = vec![(node, "Log"), (node, "Decided")];
    }

    /// Asks the leader to decide what no client could ask for.
    pub(crate) fn decide(&mut self, updates: Vec<Update>) {
        let node = self.any_running().unwrap();
        let seen = self.node(node).metadata().edition();
        let (id, by, time_ms) = (seen.index, None, self.time(node).wall_millis);
        let command = Command {
            id,
            by,
            seen,
            time_ms,
            updates,
        }
        .encode();
        for _ in 0..3 {
            self.nodes()
                .into_iter()
                .for_each(|to| self.inject(node, to, Message::Propose(command.clone())));
            self.advance(SECOND / 2);
        }
    }

    /// Overwrites the stored record of a key.
    pub(crate) fn damage(&self, node: NodeId, key: &str) {
        let damaged = Bytes::from_static(b"damaged");
        self.change_record(node, key, |batch, found| {
            batch.put(Space::Object, found, damaged.clone())
        });
    }

    /// Removes the stored record of a key, as if it had never been written.
    pub(crate) fn lose_record(&self, node: NodeId, key: &str) {
        self.change_record(node, key, |batch, found| batch.delete(Space::Object, found));
    }

    fn change_record(&self, node: NodeId, key: &str, change: impl Fn(&mut Batch, Bytes)) {
        let mut batch = Batch::new();
        let mut engine = self.engine(node);
        let name = format!("\0{key}");
        let visit = &mut |found: &[u8], _: &[u8]| {
            if found.ends_with(name.as_bytes()) {
                change(&mut batch, Bytes::copy_from_slice(found));
            }
            ControlFlow::Continue(())
        };
        engine.scan(Space::Object, &[], None, visit).unwrap();
        assert_eq!(batch.len(), 1);
        engine.apply(batch).unwrap();
    }

    pub(crate) fn free_space(&mut self, node: NodeId, bytes: u64) {
        self.input(node, Input::FreeSpace { bytes });
    }
}

pub(crate) fn bucket() -> Bucket {
    Bucket::parse("b").unwrap()
}

pub(crate) fn within(timeout: Duration) -> Options {
    Options {
        timeout: Some(timeout),
        ..Options::default()
    }
}

pub(crate) fn sloppy() -> Options {
    Options {
        mode: Some(Mode::Sloppy),
        ..Options::default()
    }
}

pub(crate) fn strict() -> Options {
    Options {
        mode: Some(Mode::Strict),
        ..within(SECOND)
    }
}

/// The values that a read found.
pub(crate) fn values(found: &Found) -> Vec<String> {
    let text = |version: &Version| String::from_utf8(version.value.to_vec()).unwrap();
    found.versions.iter().map(text).collect()
}

pub(crate) fn on_key(bucket: &str, key: &str, operation: Operation, options: Options) -> Request {
    let bucket = Bucket::parse(bucket).unwrap();
    Request::Key(KeyRequest {
        bucket,
        key: Key::parse(key.as_bytes().to_vec()).unwrap(),
        operation,
        options,
        seen: None,
        idempotency: None,
    })
}

pub(crate) fn put(bucket: &str, key: &str, value: &str, token: Option<&str>, options: Options) -> Request {
    on_key(bucket, key, write(Some(value), token, None), options)
}

/// A PUT, or a DELETE if there is no value.
pub(crate) fn write(value: Option<&str>, token: Option<&str>, condition: Option<Condition>) -> Operation {
    let value = value.map(|value| NewValue {
        value: value.as_bytes().to_vec().into(),
        content_type: None,
        meta: Vec::new(),
    });
    Operation::Write {
        value,
        token: token.map(str::to_owned),
        condition,
    }
}

/// The address of a key in bucket `b`.
pub(crate) fn address(key: &str) -> Address {
    let key = Key::parse(Bytes::copy_from_slice(key.as_bytes())).unwrap();
    Address::new(bucket(), key, Placement::anywhere(3), Partitions::new(64).unwrap())
}

/// Other keys in the same partition as `key`.
pub(crate) fn keys_beside(key: &str) -> impl Iterator<Item = String> {
    let home = address(key).partition;
    (0..)
        .map(|number| format!("x{number}"))
        .filter(move |key| address(key).partition == home)
}

/// A declaration of these settings, and of the defaults for all others. It leaves the shape alone unless it names one.
pub(crate) fn declaring(bucket: Bucket, spec: BucketSpec) -> Request {
    fn whole<T>(value: Option<T>) -> Patch<T> {
        value.map_or(Patch::Reset, Patch::Set)
    }
    let regions = spec.regions.as_ref();
    let mut patch = BucketPatch {
        consistency: whole(spec.consistency),
        r: whole(spec.r),
        w: whole(spec.w),
        mode: whole(spec.mode),
        durability: whole(spec.durability),
        conflicts: whole(spec.conflicts),
        ttl: whole(spec.ttl),
        max_siblings: whole(spec.max_siblings),
        ..BucketPatch::default()
    };
    if spec.n.is_some() || regions.is_some() {
        patch.n = whole(spec.n);
        patch.regions = whole(regions.map(|regions| regions.iter().map(|(name, n)| (name.to_owned(), n)).collect()));
        patch.home = whole(regions.and_then(|regions| regions.home()).map(str::to_owned));
    }
    Request::PatchBucket(bucket, Box::new(patch))
}
