//! Runs a plan with several linked clusters: forms and links them, starts clients and faults, heals all faults, and checks every promise.

mod clients;
mod clusters;
mod counter_copies;
mod mishaps;
mod promises;
mod standby;
mod unguarded;
mod whole_cluster;

use annulus_causality::ConflictPolicy;
use annulus_coordinator::{
    Answer, BucketSpec, Covers, LinkName, LinkRequest, LinkSpec, LinkState, LinkTask, LinkView, Reply, Request,
    SourceCredentials,
};
use annulus_ring::Bucket;

use self::clients::Clients;
use self::clusters::Clusters;
use self::mishaps::Mishaps;
use crate::faults::{self, Dice};
use crate::oracles::Violation;
use crate::plan::Plan;
use crate::plan::linked::{PlannedLinks, Shape};
use crate::queue::{MILLISECOND, Nanos, Queue, SECOND};
use crate::run::{Readable, Report};
use crate::world::Death;

/// Time limit for each step that must succeed once all faults have ended.
const WITHIN: Nanos = 180 * SECOND;

/// Stands for all buckets.
const ALL: &str = "*";

/// The buckets that clients write to. A run uses two of them, because each one has its own links.
const BUCKETS: [(&str, ConflictPolicy); 5] = [
    ("values", ConflictPolicy::Siblings),
    ("counters", ConflictPolicy::Counter),
    ("sets", ConflictPolicy::Set),
    ("latest", ConflictPolicy::LastWriteWins),
    ("maps", ConflictPolicy::Map),
];

/// Something that the plan makes happen.
#[derive(Clone, Copy, Debug)]
enum Planned {
    Call(usize),
    Begin(usize),
    Step(usize, u32),
    End(usize),
    OutageBegins(usize),
    OutageEnds(usize),
    Promote,
    Rejoin,
    MishapBegins(usize),
    MishapEnds(usize),
    /// The oracle reads the disks of the standby.
    Look,
}

struct Run<'a> {
    plan: &'a Plan,
    links: &'a PlannedLinks,
    clusters: Clusters,
    clients: Clients,
    mishaps: Mishaps,
    planned: Queue<Planned>,
}

type Stage = Result<(), Violation>;

/// The two buckets of a run.
pub(crate) fn buckets_of(plan: &Plan) -> [(&'static str, ConflictPolicy); 2] {
    [BUCKETS[0], BUCKETS[1 + (plan.seed / 16) as usize % (BUCKETS.len() - 1)]]
}

pub(crate) fn run(plan: &Plan, links: &PlannedLinks, readable: Readable) -> Report {
    let mut run = Run {
        plan,
        links,
        clusters: Clusters::new(plan, links, readable),
        clients: Clients::new(links.shape, buckets_of(plan)),
        mishaps: Mishaps::default(),
        planned: Queue::new(),
    };
    let stopped = run.run_stages().err();
    let mut report = run.clusters.into_report();
    report
        .violations
        .extend(run.clients.violations.drain(..).chain(stopped));
    (report.operations, report.succeeded) = run.clients.counts();
    for fault in &plan.faults {
        *report.faults.entry(faults::ALL[fault.fault].name()).or_default() += 1;
    }
    report.faults.insert("link-outage", links.outages.len() as u64);
    report.faults.insert("link-mishap", links.mishaps.len() as u64);
    report
}

impl Run<'_> {
    fn run_stages(&mut self) -> Stage {
        self.form()?;
        self.work();
        self.clusters.heal();
        if self.links.shape == Shape::Standby {
            return self.check_standby();
        }
        if self.links.shape == Shape::Switch {
            // Faults may have kept the operator's requests from succeeding.
            self.change_links(1, promotion)?;
            self.change_links(0, |bucket| link(1, bucket, None))?;
        }
        self.advance(15 * SECOND);
        self.repair_unguarded_links()?;
        self.await_following()?;
        self.check_eventually(promises::EQUAL, Self::compare)?;
        self.check_no_false_difference()?;
        self.check_quiet()?;
        self.check_one_event_per_link()?;
        self.check_forgotten()?;
        // Forgetting must not have brought anything back.
        self.check_eventually(promises::EQUAL, Self::compare)?;
        if self.links.shape == Shape::Pair {
            self.check_handover()?;
        }
        if self.links.for_all && self.links.shape == Shape::Chain {
            self.check_whole_cluster()?;
        }
        if !self.links.for_all && self.links.shape == Shape::Hub {
            self.check_counter_copies()?;
        }
        Ok(())
    }

    /// The node that runs a link can no longer reach the source. Another one must go on, and keep the link.
    fn check_handover(&mut self) -> Stage {
        let links = self.await_links(1, "listing the links", |link| link.node.is_some())?;
        let runner = links[0].node.clone();
        let node = (0..self.plan.nodes).find(|node| runner == Some(format!("n{}", node + 1)));
        self.clusters.walled_in = node.map(|node| (1, node));
        self.await_links(1, "another node takes over", |link| {
            link.node != runner && is_following(link)
        })?;
        for _ in 0..30 {
            self.advance(SECOND);
            let links = self.await_links(1, "listing the links", |_| true)?;
            if let Some(link) = links.iter().find(|link| !is_following(link)) {
                return promises::broken("progress", format!("after a handover: {link:?}"));
            }
        }
        self.clusters.walled_in = None;
        Ok(())
    }

    /// What the links between two clusters cover, one after the other.
    fn linked_buckets(&self) -> Vec<&'static str> {
        if self.links.for_all {
            return vec![ALL];
        }
        self.clients.buckets.iter().map(|(bucket, _)| *bucket).collect()
    }

    fn form(&mut self) -> Stage {
        let shape = self.links.shape;
        let is_standby = matches!(shape, Shape::Chain | Shape::Switch | Shape::Standby);
        for cluster in 0..self.clusters.count() {
            for node in 0..self.plan.nodes {
                self.wait_until("the clusters form", |run| {
                    matches!(run.ask(cluster, node, Request::Ready), Some(Ok(_)))
                })?;
            }
            if self.links.for_all && is_standby && cluster > 0 {
                // The link must copy the declarations.
                continue;
            }
            for (bucket, conflicts) in self.clients.buckets {
                let spec = BucketSpec {
                    conflicts: Some(conflicts),
                    ..BucketSpec::default()
                };
                self.insist(cluster, &crate::asks::declare(named(bucket), spec))?;
            }
        }
        for &(source, follower) in shape
            .links()
            .iter()
            .filter(|link| shape != Shape::Switch || **link == (0, 1))
        {
            self.change_links(follower, |bucket| link(source, bucket, Some(is_standby)))?;
            self.clients.standbys.extend(is_standby.then_some(follower));
        }
        self.advance(2 * SECOND);
        if self.links.for_all {
            self.check_declarations_copied()?;
        }
        Ok(())
    }

    /// Runs the planned requests and faults.
    fn work(&mut self) {
        let begin = self.clusters.now;
        let mut end = self.plan.length;
        for (index, call) in self.plan.calls.iter().enumerate() {
            self.planned.push(begin + call.at, Planned::Call(index));
        }
        for (index, fault) in self.plan.faults.iter().enumerate() {
            self.planned.push(begin + fault.at, Planned::Begin(index));
            let steps = faults::ALL[fault.fault].steps();
            for step in 1..=steps {
                let after = fault.lasts * u64::from(step) / u64::from(steps + 1);
                self.planned.push(begin + fault.at + after, Planned::Step(index, step));
            }
            self.planned.push(begin + fault.at + fault.lasts, Planned::End(index));
            end = end.max(fault.at + fault.lasts);
        }
        for (index, outage) in self.links.outages.iter().enumerate() {
            self.planned.push(begin + outage.at, Planned::OutageBegins(index));
            self.planned
                .push(begin + outage.at + outage.lasts, Planned::OutageEnds(index));
            end = end.max(outage.at + outage.lasts);
        }
        for (index, mishap) in self.links.mishaps.iter().enumerate() {
            self.planned.push(begin + mishap.at, Planned::MishapBegins(index));
            self.planned
                .push(begin + mishap.at + mishap.lasts, Planned::MishapEnds(index));
            end = end.max(mishap.at + mishap.lasts);
        }
        if self.links.shape == Shape::Standby {
            (begin..begin + end)
                .step_by(SECOND as usize)
                .for_each(|at| self.planned.push(at, Planned::Look));
        }
        if self.links.shape == Shape::Switch {
            self.planned.push(begin + self.links.switch.0, Planned::Promote);
            self.planned.push(begin + self.links.switch.1, Planned::Rejoin);
        }
        self.clusters
            .worlds
            .iter_mut()
            .for_each(|world| world.begin_random_losses());
        self.advance(end + MILLISECOND);
    }

    fn on_planned(&mut self, planned: Planned) {
        match planned {
            Planned::Call(index) => self.clients.begin(&mut self.clusters, self.plan.calls[index].dice),
            Planned::Begin(index) | Planned::Step(index, _) | Planned::End(index) => {
                let drawn = self.plan.faults[index];
                let (fault, dice) = (faults::ALL[drawn.fault], Dice::of(drawn.dice));
                let world = self.clusters.world((drawn.dice >> 32) as usize % self.clusters.count());
                world.trace.note(world.now, || format!("{} {planned:?}", fault.name()));
                match planned {
                    Planned::Begin(_) => fault.begin(world, dice),
                    Planned::Step(_, step) => fault.step(world, dice, step),
                    _ => fault.end(world, dice),
                }
            }
            Planned::OutageBegins(index) | Planned::OutageEnds(index) => {
                let (outage, begins) = (self.links.outages[index], matches!(planned, Planned::OutageBegins(_)));
                let link = self.links.shape.links()[outage.link];
                if !outage.is_source_down {
                    return self.clusters.set_cut(link, begins);
                }
                let world = self.clusters.world(link.0);
                for node in 0..world.count() {
                    if begins {
                        faults::put_down(world, node, Death::PowerLoss { kept: 0 })
                    } else {
                        faults::put_up(world, node)
                    }
                }
            }
            Planned::MishapBegins(index) => self.begin_mishap(index),
            Planned::MishapEnds(index) => self.end_mishap(index),
            Planned::Look => self.look_at_standby(),
            Planned::Promote => {
                self.clients.standbys.clear();
                for bucket in self.linked_buckets() {
                    self.clusters.world(1).operate(0, promotion(bucket));
                }
            }
            Planned::Rejoin => {
                for bucket in self.linked_buckets() {
                    self.clusters.world(0).operate(0, link(1, bucket, None));
                }
            }
        }
    }

    fn await_following(&mut self) -> Stage {
        (0..self.clusters.count())
            .try_for_each(|cluster| self.await_links(cluster, "links catch up", is_following).map(drop))
    }

    fn connections_of(&mut self, cluster: usize) -> Option<Vec<LinkView>> {
        match self.ask(cluster, 0, Request::Links(Box::new(LinkRequest::List))) {
            Some(Ok(Answer::Links(links))) => Some(links),
            _ => None,
        }
    }

    /// Waits until all links of a cluster are as wanted, and returns them.
    fn await_links(
        &mut self,
        cluster: usize,
        what: &str,
        is_done: impl Fn(&LinkView) -> bool,
    ) -> Result<Vec<LinkView>, Violation> {
        let mut found = Vec::new();
        self.check_eventually("progress", |run| {
            found = run.connections_of(cluster).ok_or("the links cannot be listed")?;
            match found.iter().find(|link| !is_done(link)) {
                Some(link) => Err(format!(
                    "{what}: not done in c{cluster} after {} s: {link:?}",
                    WITHIN / SECOND
                )),
                None => Ok(()),
            }
        })?;
        Ok(found)
    }

    /// Gives all links of a cluster a task, and returns them once they have finished it.
    fn order_all(&mut self, cluster: usize, task: LinkTask) -> Result<Vec<LinkView>, Violation> {
        for link in self.await_links(cluster, "listing the links", |_| true)? {
            self.insist(cluster, &Request::Links(Box::new(LinkRequest::Order(link.name, task))))?;
        }
        self.await_links(cluster, task.as_str(), |link| link.task.is_none())
    }

    // Requests and the passing of time.

    /// Lets time pass. Planned requests and faults that are due happen.
    fn advance(&mut self, by: Nanos) {
        let end = self.clusters.now + by;
        loop {
            let until = self.planned.next_at().map_or(end, |at| at.min(end));
            match self.clusters.run_until(until) {
                Some((number, reply)) => self.clients.on_reply(&mut self.clusters, number, reply),
                None if until == end => return,
                None => self
                    .planned
                    .pop()
                    .into_iter()
                    .for_each(|(_, planned)| self.on_planned(planned)),
            }
        }
    }

    /// Sends a request that is not part of the history, and waits for the reply.
    fn ask(&mut self, cluster: usize, node: usize, request: Request) -> Option<Reply> {
        let number = self.clients.ask_aside(&mut self.clusters, cluster, node, request)?;
        for _ in 0..2000 {
            if let Some(reply) = self.clients.aside.remove(&number) {
                return reply;
            }
            self.advance(10 * MILLISECOND);
        }
        None
    }

    fn insist(&mut self, cluster: usize, request: &Request) -> Stage {
        self.insist_at((cluster, 0), request)
    }

    fn insist_at(&mut self, (cluster, node): (usize, usize), request: &Request) -> Stage {
        self.wait_until("an operator's request succeeds", |run| {
            matches!(run.ask(cluster, node, request.clone()), Some(Ok(_)))
        })
    }

    fn change_links(&mut self, cluster: usize, request: impl Fn(&str) -> Request) -> Stage {
        self.linked_buckets()
            .into_iter()
            .try_for_each(|bucket| self.insist(cluster, &request(bucket)))
    }

    fn wait_until(&mut self, what: &'static str, mut done: impl FnMut(&mut Self) -> bool) -> Stage {
        self.check_eventually("progress", |run| {
            done(run)
                .then_some(())
                .ok_or_else(|| format!("{what}: not done after {} s", WITHIN / SECOND))
        })
    }

    /// Repeats a check until it passes. Reports its last error if it does not pass in time.
    fn check_eventually(
        &mut self,
        promise: &'static str,
        mut check: impl FnMut(&mut Self) -> Result<(), String>,
    ) -> Stage {
        let (end, mut pause) = (self.clusters.now + WITHIN, 100 * MILLISECOND);
        loop {
            match check(self) {
                Ok(()) => return Ok(()),
                Err(detail) if self.clusters.now > end => return Err(Violation { promise, detail }),
                Err(_) => self.advance(pause),
            }
            pause = (2 * pause).min(5 * SECOND);
        }
    }
}

fn is_following(link: &LinkView) -> bool {
    link.state == LinkState::Following && link.behind.as_secs() < 5
}

fn named(bucket: &str) -> Bucket {
    Bucket::parse(bucket).expect("the names of the buckets are valid")
}

fn link_name(source: usize, bucket: &str) -> LinkName {
    let bucket = if bucket == ALL { "all" } else { bucket };
    LinkName::parse(&format!("{bucket}-from-{source}")).expect("the names of the buckets are short")
}

fn link(source: usize, bucket: &str, is_standby: Option<bool>) -> Request {
    link_into(bucket, (source, bucket), is_standby)
}

/// Makes a bucket follow one that may have another name.
fn link_into(bucket: &str, (source, source_bucket): (usize, &str), is_standby: Option<bool>) -> Request {
    put_link(
        (source, source_bucket),
        link_spec(bucket, (source, source_bucket), is_standby),
    )
}

fn link_spec(bucket: &str, (source, source_bucket): (usize, &str), is_standby: Option<bool>) -> LinkSpec {
    LinkSpec {
        from: (0..3).map(|node| clusters::address(source, node)).collect(),
        covers: match bucket {
            ALL => Covers::Cluster,
            one => Covers::Bucket {
                bucket: named(one),
                source_bucket: named(source_bucket),
            },
        },
        accounts: (bucket == ALL).then_some(true),
        trusts_imports: None,
        is_standby,
        credentials: SourceCredentials::default(),
    }
}

fn put_link((source, source_bucket): (usize, &str), spec: LinkSpec) -> Request {
    Request::Links(Box::new(LinkRequest::Put(link_name(source, source_bucket), spec)))
}

fn promotion(bucket: &str) -> Request {
    Request::Links(Box::new(LinkRequest::Promote(link_name(0, bucket))))
}

fn removal(source: usize, bucket: &str) -> Request {
    Request::Links(Box::new(LinkRequest::Remove(link_name(source, bucket))))
}

fn order(source: usize, bucket: &str, task: LinkTask) -> Request {
    Request::Links(Box::new(LinkRequest::Order(link_name(source, bucket), task)))
}
