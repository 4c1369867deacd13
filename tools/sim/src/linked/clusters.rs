//! Several worlds on one clock, and the network between them.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_coordinator::{
    Answer, FollowRequest, Followed, Inventory, InventoryRequest, Reply, Request, SourceAnswer, SourceRequest, pack,
};
use annulus_node::Input;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::unguarded::{BucketLink, Guards};
use crate::plan::Plan;
use crate::plan::linked::PlannedLinks;
use crate::queue::{Nanos, Queue, SECOND};
use crate::run::{Readable, Report};
use crate::trace::Trace;
use crate::world::World;

/// A call fails if no answer has come after this time, as in the real program.
const SILENCE: Nanos = 8 * SECOND;
/// Short enough that deletes are forgotten during a run. Longer than a request to the cluster may take.
pub(super) const DELETE_LIFETIME: Duration = Duration::from_secs(12);
/// Calls between clusters have numbers from here on.
const CALL_NUMBERS: u64 = 1 << 42;

/// A call that has not ended.
struct Caller {
    cluster: usize,
    node: usize,
    starts: u32,
    /// The number that the node has given to it.
    number: u64,
    source: usize,
    link: Option<BucketLink>,
}

enum Crossing {
    Request {
        call: u64,
        node: usize,
        request: Box<Request>,
    },
    Answer {
        call: u64,
        result: Result<SourceAnswer, String>,
    },
    Silence {
        call: u64,
    },
}

pub(super) struct Clusters {
    pub(super) worlds: Vec<World>,
    pub(super) now: Nanos,
    /// The keys that sources have sent to each cluster.
    pub(super) keys_sent: Vec<u64>,
    pub(super) guards: Guards,
    crossings: Queue<Crossing>,
    callers: BTreeMap<u64, Caller>,
    last_call: u64,
    /// Each cut, as source and follower. It may be there several times.
    cuts: Vec<(usize, usize)>,
    /// A cluster, and the one node of it that reaches no other cluster.
    pub(super) walled_in: Option<(usize, usize)>,
    distance: Nanos,
    rng: StdRng,
}

pub(super) fn address(cluster: usize, node: usize) -> String {
    format!("c{cluster}/{node}")
}

fn parse_address(address: &str) -> Option<(usize, usize)> {
    let (cluster, node) = address.strip_prefix('c')?.split_once('/')?;
    Some((cluster.parse().ok()?, node.parse().ok()?))
}

impl Clusters {
    pub(super) fn new(plan: &Plan, links: &PlannedLinks, readable: Readable) -> Clusters {
        let world = |cluster: usize| {
            let own = Plan {
                seed: plan.seed ^ ((cluster as u64) << 56),
                // Each cluster divides its keys in another way.
                partitions: (plan.partitions >> cluster).max(8),
                calls: Vec::new(),
                ..plan.clone()
            };
            World::new(&own, Trace::of(readable), |settings| {
                settings.link_delete_lifetime = DELETE_LIFETIME;
                settings.consumer_history_bytes = plan.history_bytes;
            })
        };
        Clusters {
            worlds: (0..links.shape.clusters()).map(world).collect(),
            now: 0,
            keys_sent: vec![0; links.shape.clusters()],
            guards: Guards::default(),
            crossings: Queue::new(),
            callers: BTreeMap::new(),
            last_call: CALL_NUMBERS,
            cuts: Vec::new(),
            walled_in: None,
            distance: links.distance,
            rng: StdRng::seed_from_u64(plan.seed ^ 0xc105),
        }
    }

    pub(super) fn count(&self) -> usize {
        self.worlds.len()
    }

    /// A world whose clock shows the common time.
    pub(super) fn world(&mut self, cluster: usize) -> &mut World {
        let world = &mut self.worlds[cluster];
        world.now = self.now;
        world
    }

    pub(super) fn set_cut(&mut self, link: (usize, usize), is_cut: bool) {
        match self.cuts.iter().position(|cut| *cut == link) {
            Some(index) if !is_cut => _ = self.cuts.swap_remove(index),
            _ => self.cuts.push(link),
        }
    }

    pub(super) fn heal(&mut self) {
        (0..self.count()).for_each(|cluster| self.world(cluster).heal());
    }

    /// Runs all worlds until a client has an answer, or until this time.
    pub(super) fn run_until(&mut self, until: Nanos) -> Option<(u64, Option<Reply>)> {
        loop {
            for cluster in 0..self.count() {
                self.send_calls(cluster);
                while let Some(answered) = self.worlds[cluster].answers.pop() {
                    if answered.client < CALL_NUMBERS {
                        return Some((answered.client, answered.reply));
                    }
                    self.send_answer(answered.client, answered.reply);
                }
            }
            let in_worlds = self.worlds.iter().map(|world| world.queue.next_at());
            let next = in_worlds
                .chain([self.crossings.next_at()])
                .zip(0..)
                .filter_map(|(at, index)| Some((at?, index)));
            let Some((at, index)) = next.min().filter(|(at, _)| *at <= until) else {
                self.now = until;
                return None;
            };
            self.now = at;
            match self.worlds.get_mut(index) {
                Some(world) => _ = world.step(),
                None => self
                    .crossings
                    .pop()
                    .into_iter()
                    .for_each(|(_, crossing)| self.on_crossing(crossing)),
            }
        }
    }

    fn send_calls(&mut self, cluster: usize) {
        for (node, starts, call) in std::mem::take(&mut self.worlds[cluster].calls) {
            let (source, to) = parse_address(&call.address).expect("the run has chosen the addresses");
            self.last_call += 1;
            let caller = Caller {
                cluster,
                node,
                starts,
                number: call.number,
                source,
                link: self.guards.note_request(&call.request, (source, cluster)),
            };
            self.callers.insert(self.last_call, caller);
            self.crossings
                .push(self.now + SILENCE, Crossing::Silence { call: self.last_call });
            let mut request = call.request;
            // The real program sends these bytes.
            match &mut request {
                SourceRequest::Page(page) => {
                    **page = FollowRequest::decode(page.bucket.clone(), page.encode().into())
                        .expect("a request can be decoded");
                }
                SourceRequest::Inventory(asked) => {
                    **asked = InventoryRequest::decode(asked.encode().into()).expect("a request can be decoded");
                }
                SourceRequest::Confirm { .. } | SourceRequest::Leave(_) => {}
            }
            self.cross(Crossing::Request {
                call: self.last_call,
                node: to,
                request: Box::new(request.into()),
            });
        }
    }

    fn send_answer(&mut self, call: u64, reply: Option<Reply>) {
        let result = match reply {
            // The real program sends these bytes.
            Some(Ok(Answer::Followed(followed))) => {
                if let (Some(caller), Ok(page)) = (self.callers.get(&call), &followed.page) {
                    self.keys_sent[caller.cluster] += page.keys.len() as u64;
                }
                let decoded = Followed::decode(pack(followed.encode()).into()).expect("an answer can be decoded");
                Ok(SourceAnswer::Page(Box::new(decoded)))
            }
            Some(Ok(Answer::Inventory(inventory))) => {
                let decoded = Inventory::decode(inventory.encode().into()).expect("an answer can be decoded");
                Ok(SourceAnswer::Inventory(Box::new(decoded)))
            }
            Some(Ok(_)) => Ok(SourceAnswer::Done),
            Some(Err(failure)) => Err(failure.to_string()),
            None => Err("the connection broke".to_owned()),
        };
        self.cross(Crossing::Answer { call, result });
    }

    fn cross(&mut self, crossing: Crossing) {
        let at = self.now + self.rng.random_range(self.distance / 2..=self.distance);
        self.crossings.push(at, crossing);
    }

    fn on_crossing(&mut self, crossing: Crossing) {
        let (Crossing::Request { call, .. } | Crossing::Answer { call, .. } | Crossing::Silence { call }) = crossing;
        let Some(&Caller {
            source, cluster, node, ..
        }) = self.callers.get(&call)
        else {
            return;
        };
        let is_cut = self.cuts.contains(&(source, cluster)) || self.walled_in == Some((cluster, node));
        match crossing {
            Crossing::Silence { .. } => self.end_call(call, Err("it has sent nothing".to_owned())),
            // Some networks lose packets silently, and others refuse them.
            _ if is_cut && self.rng.random_bool(0.3) => {}
            _ if is_cut => self.end_call(call, Err("the network is unreachable".to_owned())),
            Crossing::Answer { result, .. } => self.end_call(call, result),
            Crossing::Request { node, request, .. } => {
                if !self.world(source).ask(call, node, *request) {
                    self.send_answer(call, None);
                }
            }
        }
    }

    fn end_call(&mut self, call: u64, result: Result<SourceAnswer, String>) {
        let Some(caller) = self.callers.remove(&call) else {
            return;
        };
        if let (Some(link), Ok(answer)) = (caller.link, &result) {
            self.guards.note_answer(link, answer);
        }
        let world = self.world(caller.cluster);
        world.trace.line(world.now, || {
            format!("n{} hears from c{}: {result:?}", caller.node + 1, caller.source)
        });
        if world.processes[caller.node].starts == caller.starts {
            let number = caller.number;
            world.input(caller.node, Input::Called { number, result });
        }
    }

    /// What all worlds have counted and seen. The trace has one cluster after the other.
    pub(super) fn into_report(self) -> Report {
        let mut report = Report {
            nanos: self.now,
            ..Report::default()
        };
        for (cluster, mut world) in self.worlds.into_iter().enumerate() {
            for mut violation in world.watch.violations.drain(..) {
                violation.detail = format!("c{cluster}: {}", violation.detail);
                report.violations.push(violation);
            }
            report.hash = report.hash.rotate_left(1) ^ world.trace.hash();
            report.counts.events += world.counts.events;
            report.counts.restarts += world.counts.restarts;
            report.lines.extend(
                world
                    .trace
                    .into_lines()
                    .into_iter()
                    .map(|line| format!("c{cluster} {line}")),
            );
        }
        report
    }
}
