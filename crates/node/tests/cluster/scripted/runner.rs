//! Runs the commands of a script. `tests/scripts/README.md` lists them.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{Change, ConflictPolicy, Element};
use annulus_coordinator::{
    Answer, BucketSpec, Condition, KeyRequest, ListRequest, NewValue, Operation, Options, Request,
};
use annulus_ring::{Address, Bucket, Key, NodeId, Partitions, Placement};
use annulus_storage::engine::Space;
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::{Engine, Replica};

use super::command::{self, Words};
use super::render;
use super::story::Story;
use crate::world::{self, Connection};

type World = world::World<Story>;

/// Enough time for a cluster to form.
const FORMING: Duration = Duration::from_secs(10);

const COMMANDS: &str = "founders cluster start kill wipe pause resume cut heal drop deliver sync settle advance put get delete list \
                        declare undeclare bucket place show hints records members ready verbose closing quiet";

/// The parts of an answer that later requests can use.
struct Kept {
    token: String,
    etag: Option<u128>,
    session: Option<String>,
}

pub(crate) struct Runner {
    world: World,
    kept: BTreeMap<String, Kept>,
    /// The names under which to keep the answers to these clients.
    keep: BTreeMap<u64, String>,
}

impl Runner {
    pub(crate) fn new() -> Runner {
        let mut world = World::default();
        world.is_stepwise = true;
        Runner {
            world,
            kept: BTreeMap::new(),
            keep: BTreeMap::new(),
        }
    }

    pub(crate) fn run(&mut self, line: &str) -> Result<Vec<String>, String> {
        let mut words = Words::parse(line)?;
        let verb = words.next("a command")?;
        self.dispatch(&verb, &mut words)?;
        words.finish()?;
        self.keep_answers();
        Ok(self.world.watch.take_lines())
    }

    fn dispatch(&mut self, verb: &str, words: &mut Words) -> Result<(), String> {
        match verb {
            "founders" => self.founders(words)?,
            "cluster" => self.cluster(words)?,
            "start" | "kill" | "wipe" | "pause" | "resume" | "sync" => self.processes(verb, words)?,
            "behind" => {
                let node = self.node(words)?;
                let by = command::duration(&words.next("how far")?)?;
                self.world.ahead.insert(node, -(by.as_millis() as i64));
            }
            "cut" => self.cut(words)?,
            "heal" => self.world.heal(),
            "drop" => {
                let connection = self.connection(&words.next("A->B")?)?;
                let kind = words.rest().into_iter().next();
                self.world.watch.lose_next(connection, kind)?;
            }
            "deliver" => self.deliver(words)?,
            "settle" => self.world.settle(),
            "advance" => self.advance(command::duration(&words.next("a time")?)?),
            "put" | "get" | "delete" | "increment" | "add" | "remove" => self.key_request(verb, words)?,
            "list" => self.list(words)?,
            "declare" => self.declare(words)?,
            "undeclare" => {
                let (node, bucket) = (self.node(words)?, self.bucket(words)?);
                self.ask(words, node, Request::DropBucket(bucket))?;
            }
            "bucket" => {
                let (node, bucket) = (self.node(words)?, self.bucket(words)?);
                self.look(node, Request::GetBucket(bucket))?;
            }
            "ready" => {
                let node = self.node(words)?;
                self.look(node, Request::Ready)?;
            }
            "members" => self.members(words)?,
            "place" => self.place(words)?,
            "show" => self.show(words)?,
            "hints" => self.hints(words)?,
            "records" => self.records(words)?,
            "closing" => self.world.watch.closing = true,
            "verbose" | "quiet" => self.world.watch.verbose = verb == "verbose",
            other => return Err(format!("unknown command {other:?}; the commands are: {COMMANDS}")),
        }
        Ok(())
    }

    /// Creates founders without starting them.
    fn founders(&mut self, words: &mut Words) -> Result<(), String> {
        let count = words.number("the number of nodes")?;
        let partitions = words.parsed("partitions", command::number)?.unwrap_or(64);
        let partitions = Partitions::new(partitions).map_err(|error| error.to_string())?;
        let (replicas, timeout) = (
            words.parsed("replicas", command::number)?,
            words.parsed("timeout", command::duration)?,
        );
        self.world.add_founders(count, |settings| {
            settings.partitions = partitions;
            settings.replicas = replicas.unwrap_or(settings.replicas);
            settings.timeout = timeout.unwrap_or(settings.timeout);
        });
        for node in self.world.nodes() {
            let name = self.world.settings(node).name.clone();
            self.world.watch.names.add_node(&name);
        }
        Ok(())
    }

    /// Creates nodes and lets them form a cluster, without output.
    fn cluster(&mut self, words: &mut Words) -> Result<(), String> {
        self.founders(words)?;
        let nodes = self.world.nodes();
        nodes.iter().for_each(|&node| self.world.start(node));
        self.advance(FORMING);
        self.world.watch.take_lines();
        for node in nodes {
            let reply = self.world.look(node, Request::Ready);
            reply.map_err(|failure| failure.to_string())?;
        }
        let names = self.world.watch.names.nodes().join(" ");
        self.say(format!("{names} have formed a cluster"));
        Ok(())
    }

    fn say(&mut self, line: impl Into<String>) {
        self.world.watch.say(line);
    }

    fn advance(&mut self, by: Duration) {
        self.world.watch.begun = self.world.now();
        self.world.advance(by);
    }

    fn find(&self, name: &str) -> Result<NodeId, String> {
        self.world.watch.names.find(name)
    }

    fn node(&self, words: &mut Words) -> Result<NodeId, String> {
        self.find(&words.next("a node")?)
    }

    fn must_run(&self, node: NodeId) -> Result<(), String> {
        if self.world.is_running(node) {
            Ok(())
        } else {
            Err(format!("{} is not running", self.world.watch.names.node(node)))
        }
    }

    /// Carries out a command about the processes or disks of some nodes.
    fn processes(&mut self, verb: &str, words: &mut Words) -> Result<(), String> {
        let first = words.next("a node")?;
        for name in std::iter::once(first).chain(words.rest()) {
            let node = self.find(&name)?;
            match (verb, self.world.is_running(node)) {
                ("start", false) => self.world.start(node),
                ("kill", true) => {
                    self.say(format!("{name} is killed"));
                    self.world.kill(node);
                }
                ("wipe", false) => {
                    self.world.wipe(node);
                    self.say(format!("{name}'s disk is empty"));
                }
                ("pause", true) => self.world.pause(node),
                ("resume", true) => self.world.resume(node),
                ("sync", _) if self.world.end_sync(node) => {}
                ("sync", _) => return Err(format!("{name} has no running sync")),
                (_, true) => return Err(format!("{name} is running")),
                (_, false) => return Err(format!("{name} is not running")),
            }
        }
        Ok(())
    }

    /// `n1->n2`.
    fn connection(&self, text: &str) -> Result<Connection, String> {
        let (from, to) = text
            .split_once("->")
            .ok_or_else(|| format!("{text:?} is not a link such as n1->n2"))?;
        Ok((self.find(from)?, self.find(to)?))
    }

    fn cut(&mut self, words: &mut Words) -> Result<(), String> {
        let first = words.next("a link or a node")?;
        if first.contains("->") {
            let connection = self.connection(&first)?;
            self.world.cut_connection(connection);
            return Ok(());
        }
        let node = self.find(&first)?;
        for other in words.rest() {
            let other = self.find(&other)?;
            self.world.cut(node, other);
        }
        Ok(())
    }

    fn deliver(&mut self, words: &mut Words) -> Result<(), String> {
        let (mut connection, mut count) = (None, 1);
        for word in words.rest() {
            if word.contains("->") {
                connection = Some(self.connection(&word)?)
            } else {
                count = command::number(&word)?
            }
        }
        (0..count).try_for_each(|_| self.deliver_one(connection))
    }

    /// Delivers the next message that is shown. Hidden messages before it are delivered, too.
    fn deliver_one(&mut self, connection: Option<Connection>) -> Result<(), String> {
        while let Some(message) = self.world.next_message(connection) {
            let is_shown = self.world.watch.shows(message);
            self.world.deliver(connection);
            if is_shown {
                return Ok(());
            }
        }
        Err("no message is waiting there".to_owned())
    }

    fn bucket(&self, words: &mut Words) -> Result<Bucket, String> {
        Bucket::parse(&words.next("a bucket")?).map_err(|error| error.to_string())
    }

    /// `bucket/key`.
    fn key(&self, words: &mut Words) -> Result<(Bucket, Key), String> {
        let text = words.next("bucket/key")?;
        let (bucket, key) = text
            .split_once('/')
            .ok_or_else(|| format!("{text:?} is not of the form bucket/key"))?;
        let bucket = Bucket::parse(bucket).map_err(|error| error.to_string())?;
        let key = Key::parse(key.as_bytes().to_vec()).map_err(|error| error.to_string())?;
        Ok((bucket, key))
    }

    fn kept(&self, name: &str) -> Result<&Kept, String> {
        self.kept
            .get(name)
            .ok_or_else(|| format!("no answer was kept as {name}"))
    }

    fn ask(&mut self, words: &mut Words, node: NodeId, request: Request) -> Result<(), String> {
        self.must_run(node)?;
        let client = self.world.send(node, request);
        self.keep.extend(words.keep.take().map(|name| (client, name)));
        Ok(())
    }

    /// An answer may come much later than its request.
    fn keep_answers(&mut self) {
        for (client, reply) in std::mem::take(&mut self.world.replies) {
            let (answer, session) = match reply {
                Ok(Answer::InSession { token, answer }) => (Ok(*answer), Some(token)),
                reply => (reply, None),
            };
            let kept = match answer {
                Ok(Answer::Found(found)) => Kept {
                    token: found.token,
                    etag: (!found.versions.is_empty()).then_some(found.etag),
                    session,
                },
                Ok(Answer::Written(written)) => Kept {
                    token: written.token,
                    etag: None,
                    session,
                },
                _ => continue,
            };
            if let Some(name) = self.keep.remove(&client) {
                self.kept.insert(name, kept);
            }
        }
    }

    fn look(&mut self, node: NodeId, request: Request) -> Result<(), String> {
        self.must_run(node)?;
        let reply = self.world.look(node, request);
        let shown = self.world.watch.names.reply(&reply);
        self.say(shown);
        Ok(())
    }

    fn key_request(&mut self, verb: &str, words: &mut Words) -> Result<(), String> {
        let node = self.node(words)?;
        let (bucket, key) = self.key(words)?;
        let value = match verb {
            "put" => Some(words.text("the value")?),
            _ => None,
        };
        let operation = match verb {
            "get" => Operation::Get,
            "increment" | "add" | "remove" => {
                let what = words.text("the amount or the element")?;
                let element = || Element::parse(what.clone().into_bytes().into()).ok_or("an element must not be empty");
                Operation::Change {
                    change: match verb {
                        "increment" => Change::Increment(command::number(&what)?),
                        "add" => Change::Add(element()?),
                        _ => Change::Remove(element()?),
                    },
                    token: words.parsed("token", |name| Ok(self.kept(name)?.token.clone()))?,
                }
            }
            _ => Operation::Write {
                value: value.map(|value| NewValue {
                    value: value.into_bytes().into(),
                    content_type: None,
                    meta: Vec::new(),
                }),
                token: words.parsed("token", |name| Ok(self.kept(name)?.token.clone()))?,
                condition: words.parsed("if", |condition| self.condition(condition))?,
            },
        };
        let options = words.consistency()?;
        let request = KeyRequest {
            bucket,
            key,
            operation,
            options,
            seen: None,
            idempotency: None,
        };
        let session = words.parsed("session", |name| match name {
            "new" => Ok(None),
            name => Ok(self.kept(name)?.session.clone()),
        })?;
        let request = match session {
            None => Request::Key(request),
            Some(token) => Request::InSession { token, request },
        };
        self.ask(words, node, request)
    }

    fn condition(&self, text: &str) -> Result<Condition, String> {
        match text {
            "absent" => Ok(Condition::Absent),
            "exists" => Ok(Condition::Exists),
            name => {
                let etag = self.kept(name)?.etag;
                Ok(Condition::Match(vec![etag.ok_or_else(|| {
                    format!("{name} is not the answer of a read that found a value")
                })?]))
            }
        }
    }

    fn list(&mut self, words: &mut Words) -> Result<(), String> {
        let (node, bucket) = (self.node(words)?, self.bucket(words)?);
        let request = ListRequest {
            bucket,
            prefix: words.option("prefix").unwrap_or_default().into(),
            start: words.option("start").unwrap_or_default().into(),
            limit: words.parsed("limit", command::number)?.unwrap_or(10),
            options: words.consistency()?,
        };
        self.ask(words, node, Request::List(request))
    }

    fn declare(&mut self, words: &mut Words) -> Result<(), String> {
        let (node, bucket) = (self.node(words)?, self.bucket(words)?);
        let Options {
            r, w, mode, durability, ..
        } = words.consistency()?;
        let spec = BucketSpec {
            n: words.parsed("n", command::number)?,
            regions: None,
            r,
            w,
            mode,
            durability,
            conflicts: words.parsed("conflicts", |policy| match policy {
                "siblings" => Ok(ConflictPolicy::Siblings),
                "lww" => Ok(ConflictPolicy::LastWriteWins),
                "counter" => Ok(ConflictPolicy::Counter),
                "set" => Ok(ConflictPolicy::Set),
                other => Err(format!("{other:?} is not one of siblings, lww, counter, set")),
            })?,
            ttl: words.parsed("ttl", command::duration)?,
            max_siblings: words.parsed("max_siblings", command::number)?,
            consistency: None,
        };
        self.ask(words, node, crate::testbed::declaring(bucket, spec))
    }

    fn members(&mut self, words: &mut Words) -> Result<(), String> {
        let node = self.node(words)?;
        self.must_run(node)?;
        match self.world.look(node, Request::Cluster) {
            Ok(Answer::Cluster(view)) => {
                for member in view.nodes {
                    self.say(format!("{} is {}", member.name, member.state));
                }
                Ok(())
            }
            other => Err(format!("{other:?}")),
        }
    }

    /// Shows the owners of a key and its fallbacks, in order. Fails if they do not begin with the nodes named after the key.
    fn place(&mut self, words: &mut Words) -> Result<(), String> {
        let (bucket, key) = self.key(words)?;
        let wanted = words.rest();
        let (owners, fallbacks) = self.preference(&bucket, &key)?;
        let shown = render::key_name(&bucket, &key);
        if ![&owners[..], &fallbacks].concat().starts_with(&wanted) {
            let fitting = self.keys_at(&bucket, &wanted)?;
            return Err(format!(
                "the owners of {shown} are {}; keys that belong to {} are: {}",
                owners.join(" "),
                wanted.join(" "),
                fitting.join(" ")
            ));
        }
        let fallbacks = if fallbacks.is_empty() {
            String::new()
        } else {
            format!("; fallbacks: {}", fallbacks.join(" "))
        };
        self.say(format!("{shown} is owned by {}{fallbacks}", owners.join(" ")));
        Ok(())
    }

    fn preference(&mut self, bucket: &Bucket, key: &Key) -> Result<(Vec<String>, Vec<String>), String> {
        let node = self.world.any_running().ok_or("no node runs")?;
        match self.world.look(node, Request::Locate(bucket.clone(), key.clone())) {
            Ok(Answer::Located(located)) => Ok((located.owners, located.fallbacks)),
            other => Err(format!("{other:?}")),
        }
    }

    /// Suggests keys whose preference list begins with the wanted nodes.
    fn keys_at(&mut self, bucket: &Bucket, wanted: &[String]) -> Result<Vec<String>, String> {
        const WORDS: &str = "apple pear plum cherry fig grape lemon lime mango melon olive orange peach quince berry date kiwi \
                             papaya guava apricot banana cat dog horse cow goat sheep fox wolf bear lion tiger mouse owl crow \
                             swan duck goose hen carp trout salmon pike perch oak elm ash birch beech pine larch maple willow \
                             cedar rose tulip lily iris daisy poppy aster cart user page photo note song film book map chart";
        let mut fitting = Vec::new();
        for word in WORDS.split_whitespace() {
            let key = Key::parse(word.as_bytes().to_vec()).map_err(|error| error.to_string())?;
            let (owners, fallbacks) = self.preference(bucket, &key)?;
            if [owners, fallbacks].concat().starts_with(wanted) {
                fitting.push(word.to_owned());
            }
        }
        Ok(fitting)
    }

    /// Shows an owner's object as it is on its disk.
    fn show(&mut self, words: &mut Words) -> Result<(), String> {
        let name = words.next("a node")?;
        let node = self.find(&name)?;
        let (bucket, key) = self.key(words)?;
        let shown = render::key_name(&bucket, &key);
        let running = self.world.any_running();
        let config = running.map(|node| self.world.look(node, Request::GetBucket(bucket.clone())));
        let settings = self.world.settings(node);
        let placement = match config {
            Some(Ok(Answer::Bucket(view))) => view.config.placement,
            _ => Placement::anywhere(settings.replicas),
        };
        let address = Address::new(bucket, key, placement, settings.partitions);
        let object = self.disk(node)?.read(&address).map_err(|error| error.to_string())?;
        let object = self.world.watch.names.object(&object);
        self.say(format!("{name} has {shown} {object}"));
        Ok(())
    }

    /// A node's disk. The node need not be running.
    fn disk(&mut self, node: NodeId) -> Result<Replica<MemoryEngine>, String> {
        let partitions = self.world.settings(node).partitions;
        Replica::open(self.world.engine(node), partitions).map_err(|error| error.to_string())
    }

    fn hints(&mut self, words: &mut Words) -> Result<(), String> {
        let name = words.next("a node")?;
        let replica = self.disk(self.find(&name)?)?;
        let mut lines = Vec::new();
        for owner in replica.hints().summary().into_keys() {
            let of = self.world.watch.names.node(owner);
            for hint in replica
                .hints()
                .after(owner, 0, usize::MAX)
                .map_err(|error| error.to_string())?
            {
                let object = self.world.watch.names.object_bringing(&hint.object, &hint.dots);
                let key = render::key_name(&hint.address.bucket, &hint.address.key);
                lines.push(format!("{name} keeps a hint for {of}: {key} {object}"));
            }
        }
        lines.sort();
        if lines.is_empty() {
            lines.push(format!("{name} keeps no hints"));
        }
        lines.into_iter().for_each(|line| self.say(line));
        Ok(())
    }

    fn records(&mut self, words: &mut Words) -> Result<(), String> {
        let name = words.next("a node")?;
        let node = self.find(&name)?;
        let (engine, replica) = (self.world.engine(node), self.disk(node)?);
        let count = |space| {
            let mut count = 0;
            let visited = engine.scan(space, &[], None, &mut |_, _| {
                count += 1;
                std::ops::ControlFlow::Continue(())
            });
            visited.map(|()| count).map_err(|error| error.to_string())
        };
        let (objects, keys, hints) = (count(Space::Object)?, count(Space::Index)?, count(Space::Hint)?);
        let log = replica.log().index().entries();
        let line = format!(
            "{name} has on its disk: objects {objects}, keys in the index {keys}, hints {hints}, entries in the log {log}"
        );
        self.say(line);
        Ok(())
    }
}
