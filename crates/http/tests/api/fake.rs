//! A fake node that keeps values in a map, records its requests, and can return every answer and failure.

mod changes;
mod consumers;
mod strong;

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
    time::Duration,
};

use annulus_api as api;
use annulus_causality::{ConflictPolicy, Count, Timestamp, Version, etag};
use annulus_coordinator::{
    Answer, BucketConfig, BucketSpec, BucketView, BucketsView, Condition, Consistency, Durability, Failure, Found,
    KeyRequest, Level, ListRequest, Mode, NewValue, Operation, Outcome, Page, RegionView, Reply, Request, Spread,
    Traffic, TrafficView, Written,
};
use annulus_gateway::Service;
use annulus_ring::{Bucket, Key, Placement};
use bytes::Bytes;
use tokio::sync::{Semaphore, oneshot};

use self::{changes::Changes, consumers::Consumers, strong::Strong};

type Address = (String, Vec<u8>);

#[derive(Default)]
pub(crate) struct Fake {
    values: RefCell<BTreeMap<Address, Vec<Version>>>,
    buckets: RefCell<BTreeMap<String, BucketConfig>>,
    /// All requests so far, in order.
    pub(crate) requests: RefCell<Vec<Request>>,
    writes: Cell<u64>,
    /// Each request about the bucket `slow` waits for one permit.
    pub(crate) permits: Rc<Permits>,
    pub(crate) changes: Rc<Changes>,
    consumers: Consumers,
    strong: Strong,
    pub(crate) unready: Cell<bool>,
    /// Another client writes this value right before the next write with an entity tag.
    pub(crate) rival: Cell<Option<NewValue>>,
    /// Refuses requests, and asks their clients to wait for this time.
    pub(crate) pause: Cell<Option<Duration>>,
}

/// Holds requests back until the test releases them.
pub(crate) struct Permits {
    permits: Semaphore,
    arrived: Semaphore,
}

impl Default for Permits {
    fn default() -> Self {
        Self {
            permits: Semaphore::new(0),
            arrived: Semaphore::new(0),
        }
    }
}

impl Permits {
    async fn pass(&self) {
        self.arrived.add_permits(1);
        self.permits.acquire().await.expect("never closed").forget();
    }

    /// Waits until a request has arrived and is held back.
    pub(crate) async fn arrival(&self) {
        self.arrived.acquire().await.expect("never closed").forget();
    }

    pub(crate) fn release(&self, requests: usize) {
        self.permits.add_permits(requests);
    }
}

thread_local! {
    /// The node of the test that runs on this thread.
    pub(crate) static NODE: RefCell<Rc<Fake>> = RefCell::default();
}

/// Leads to [`NODE`].
pub(crate) struct OnThisThread;

/// A channel that already has its value.
pub(crate) fn sent<T>(value: T) -> oneshot::Receiver<T> {
    let (sender, receiver) = oneshot::channel();
    let _ = sender.send(value);
    receiver
}

impl Service for OnThisThread {
    fn call(&self, request: Request) -> oneshot::Receiver<Reply> {
        let mut reply = NODE.with_borrow(|node| node.call(request));
        if let Poll::Ready(reply) = reply.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return sent(reply);
        }
        let (mut answer, answered) = oneshot::channel();
        tokio::task::spawn_local(async move {
            tokio::select! {
                reply = reply => drop(answer.send(reply)),
                () = answer.closed() => {}
            }
        });
        answered
    }

    fn is_overloaded(&self) -> bool {
        NODE.with_borrow(|node| node.pause.get().is_some())
    }

    fn refuse(&self) -> Duration {
        NODE.with_borrow(|node| node.pause.get().unwrap_or(Duration::from_secs(1)))
    }

    fn metrics(&self) -> oneshot::Receiver<String> {
        sent("# HELP fake_up Whether it is there.\n# TYPE fake_up gauge\nfake_up 1\n".to_owned())
    }
}

impl Fake {
    fn call(&self, request: Request) -> Pin<Box<dyn Future<Output = Reply>>> {
        self.requests.borrow_mut().push(request.clone());
        match request {
            Request::Changes(request) => match failure(request.bucket.as_str()) {
                Some(failure) => Box::pin(std::future::ready(Err(failure))),
                None => Box::pin(Rc::clone(&self.changes).answer(request)),
            },
            request => Box::pin(self.answer(request)),
        }
    }

    fn answer(&self, request: Request) -> impl Future<Output = Reply> + 'static {
        let slow = matches!(&request, Request::Key(request) if request.bucket.as_str() == "slow");
        let permits = Rc::clone(&self.permits);
        let reply = self.reply(request);
        async move {
            if slow {
                permits.pass().await;
            }
            reply
        }
    }

    /// The latest request, which must be about a key.
    pub(crate) fn last(&self) -> KeyRequest {
        let requests = self.requests.borrow();
        let last = match requests.last() {
            Some(Request::Explained(request)) => Some(&**request),
            last => last,
        };
        match last {
            Some(Request::Key(request) | Request::InSession { request, .. }) => request.clone(),
            other => panic!("not about a key: {other:?}"),
        }
    }

    fn reply(&self, request: Request) -> Reply {
        match request {
            Request::Key(request) => self.key(request),
            Request::InSession { token, .. } if token.as_deref() == Some("forged") => Err(Failure::InvalidSession {
                detail: "its seal is broken".to_owned(),
            }),
            Request::InSession { token, request } => {
                let token = token.map_or_else(|| "first".to_owned(), |token| format!("{token}-next"));
                let answer = Box::new(self.key(request)?);
                Ok(Answer::InSession { token, answer })
            }
            Request::Transaction(transaction) if transaction.bucket.as_str() == "fail-operation" => {
                Err(failure("fail-operation").expect("it has one"))
            }
            Request::Transaction(transaction) if self.is_strong(&transaction.bucket) => {
                let transacted = self.strong.transact(&transaction, &self.changes)?;
                Ok(Answer::Transacted(Box::new(transacted)))
            }
            Request::Transaction(_) => Err(Failure::Invalid {
                parameter: "atomic",
                detail: "the bucket is eventual".to_owned(),
            }),
            Request::List(request) => self.list(&request),
            Request::Changes(_) => unreachable!("`call` answers it"),
            Request::PatchBucket(bucket, patch) => {
                if !self.buckets.borrow().contains_key(bucket.as_str()) {
                    self.declare(bucket.clone(), &BucketSpec::default())?;
                }
                let config = self.buckets.borrow()[bucket.as_str()].clone();
                self.declare(bucket.clone(), &patch.applied_to(&view(bucket, config, true))?)
            }
            Request::GetBucket(bucket) => match self.buckets.borrow().get(bucket.as_str()) {
                Some(config) => Ok(Answer::Bucket(view(bucket, config.clone(), true))),
                None => Err(Failure::NoSuchBucket {
                    bucket: bucket.to_string(),
                }),
            },
            Request::DropBucket(bucket) if bucket.as_str() == "full" => Err(Failure::BucketHoldsKeys {
                bucket: "full".to_owned(),
                detail: "delete them first".to_owned(),
            }),
            Request::DropBucket(bucket) => {
                self.buckets.borrow_mut().remove(bucket.as_str());
                Ok(Answer::Dropped)
            }
            Request::ListBuckets => {
                let buckets = self.buckets.borrow();
                let parse = |name: &String| Bucket::parse(name).expect("it was one");
                // A bucket with this name stands for one that only holds keys.
                let view =
                    |(name, config): (&String, &BucketConfig)| view(parse(name), config.clone(), name != "undeclared");
                let buckets: Vec<BucketView> = buckets.iter().map(view).collect();
                Ok(Answer::Buckets(BucketsView {
                    is_complete: buckets.iter().all(|bucket| bucket.is_declared),
                    buckets,
                }))
            }
            Request::PutConsumer(name, spec) => self.consumers.put(name, spec),
            Request::GetConsumer(name) => self.consumers.get(name),
            Request::DeleteConsumer(name) => self.consumers.delete(&name),
            Request::Explained(request) => Ok(Answer::Explained(Box::new((Default::default(), self.reply(*request))))),
            Request::ExplainKey(..)
            | Request::Overview
            | Request::History(_)
            | Request::Events
            | Request::Sizes
            | Request::Recording => unreachable!("real nodes test these"),
            Request::ListConsumers => self.consumers.list(),
            Request::Cluster | Request::Init(_) => Ok(Answer::Cluster(cluster())),
            Request::Ring | Request::RingOf(_) => {
                let owners = vec![vec!["n1".to_owned(), "n2".to_owned()]; 2];
                Ok(Answer::Ring(api::Ring {
                    epoch: 1,
                    partitions: 2,
                    n: 2,
                    members: ["n1", "n2", "n3"].map(str::to_owned).to_vec(),
                    pin: vec!["eu".to_owned()],
                    owners,
                }))
            }
            Request::Locate(..) => Ok(Answer::Located(api::Location {
                epoch: 1,
                partition: 17,
                position: format!("{:016x}", 0xab),
                owners: vec!["n2".to_owned()],
                fallbacks: vec!["n5".to_owned()],
                group: None,
            })),
            Request::PlanRing(spec) | Request::ChangeRing(spec) if spec.add == ["n4"] => {
                Ok(Answer::RingPlan(api::RingPlan {
                    id: matches!(self.requests.borrow().last(), Some(Request::ChangeRing(_))).then(|| "8".to_owned()),
                    epoch: 7,
                    moves: api::Moves {
                        copies: 614,
                        bytes: 1000,
                        share: 0.2,
                    },
                    nodes: vec![api::NodeMoves {
                        name: "n4".to_owned(),
                        copies_before: 0,
                        copies_after: 614,
                        bytes_in: 1000,
                    }],
                    estimated_seconds: 5,
                    warnings: Vec::new(),
                }))
            }
            Request::PlanRing(_) | Request::ChangeRing(_) => Err(Failure::RingConflict {
                detail: "change 8 is in progress".to_owned(),
            }),
            Request::RingChanges => Ok(Answer::RingChanges(vec![change()])),
            Request::RingChange(id) | Request::CancelRingChange(id) => {
                if id == "8" {
                    Ok(Answer::RingChange(change()))
                } else {
                    Err(Failure::NoSuchRingChange { id })
                }
            }
            Request::Ready if self.unready.get() => Err(Failure::NotReady {
                reason: "two of three nodes are missing".to_owned(),
            }),
            Request::Regions => Ok(Answer::Regions(vec![
                RegionView {
                    name: "eu".to_owned(),
                    nodes: vec!["n1".to_owned()],
                    away_since_ms: None,
                    behind: Duration::ZERO,
                    behind_bytes: 0,
                    round_trip: Some(Duration::ZERO),
                },
                RegionView {
                    name: "us".to_owned(),
                    nodes: vec!["n2".to_owned()],
                    away_since_ms: Some(1_800_000_000_000),
                    behind: Duration::from_millis(2500),
                    behind_bytes: 1234,
                    round_trip: None,
                },
            ])),
            Request::Access(_) | Request::WithRights(_) => unreachable!("the tests with real nodes have accounts"),
            Request::Links(_) | Request::Follow(_) | Request::Inventory(_) | Request::Backup(_) => {
                unreachable!("the tests with real nodes have links and backups")
            }
            Request::Traffic => Ok(Answer::Traffic(TrafficView {
                node: "n1".to_owned(),
                region: "eu".to_owned(),
                since: Some((1_800_000_000_000, Duration::from_millis(2500))),
                buckets: vec![(Bucket::parse("b").expect("a valid name"), Traffic::default())],
            })),
            Request::Replication | Request::Repair => Ok(Answer::Replication(api::Replication {
                node: "n1".to_owned(),
                log_entries: 7,
                peers: vec![api::PeerLag {
                    name: "n2".to_owned(),
                    behind: 7,
                    partitions: 1,
                    ..api::PeerLag::default()
                }],
                partitions: vec![api::PartitionLag {
                    n: 3,
                    partition: 17,
                    log_entries: 7,
                    log_age_seconds: 2,
                    behind: 7,
                    ..api::PartitionLag::default()
                }],
                partitions_recovering: 0,
                storage: api::Storage::default(),
                groups: None,
            })),
            Request::Ready => Ok(Answer::Ready {
                warning: Some("The disk is full.".to_owned()),
            }),
        }
    }

    fn is_strong(&self, bucket: &Bucket) -> bool {
        let buckets = self.buckets.borrow();
        buckets
            .get(bucket.as_str())
            .is_some_and(|config| config.placement.is_strong())
    }

    fn declare(&self, bucket: Bucket, spec: &BucketSpec) -> Reply {
        if spec.n == Some(9) {
            return Err(Failure::Invalid {
                parameter: "n",
                detail: "9 is more than 3".to_owned(),
            });
        }
        let mut placement = Placement::anywhere(spec.n.unwrap_or(3));
        if spec.consistency == Some(Consistency::Strong) {
            if (spec.r, spec.w, spec.mode, spec.durability, spec.max_siblings) != (None, None, None, None, None) {
                return Err(Failure::Invalid {
                    parameter: "consistency",
                    detail: "a strong bucket has no quorums".to_owned(),
                });
            }
            placement = placement.strong();
        }
        let config = BucketConfig {
            placement,
            r: spec.r.unwrap_or(Level::Quorum),
            w: spec.w.unwrap_or(Level::Quorum),
            mode: spec.mode.unwrap_or(Mode::Strict),
            durability: spec.durability.unwrap_or(Durability::Disk),
            conflicts: spec.conflicts.unwrap_or(ConflictPolicy::Siblings),
            ttl: spec.ttl,
            max_siblings: spec.max_siblings.unwrap_or(64),
        };
        self.buckets
            .borrow_mut()
            .insert(bucket.as_str().to_owned(), config.clone());
        Ok(Answer::Bucket(view(bucket, config, true)))
    }

    fn key(&self, request: KeyRequest) -> Reply {
        if let Some(failure) = failure(request.bucket.as_str()) {
            return Err(failure);
        }
        if self.is_strong(&request.bucket) {
            return self.strong.key(request, &self.changes);
        }
        let address = (request.bucket.as_str().to_owned(), request.key.as_bytes().to_vec());
        match request.operation {
            Operation::Merge { .. } => unreachable!("no route asks for a merge"),
            Operation::Get => {
                let versions = self.values.borrow().get(&address).cloned().unwrap_or_default();
                let etag = etag(&versions.iter().collect::<Vec<_>>());
                Ok(Answer::Found(Found {
                    versions,
                    parts: Vec::new(),
                    is_counter: false,
                    etag,
                    token: self.token(),
                    answered: 2,
                    unconfirmed: 0,
                    n: 3,
                    seen: None,
                    spread: Spread::default(),
                    region: None,
                    behind: None,
                }))
            }
            Operation::Write {
                value,
                token,
                condition,
            } => {
                if let (Some(Condition::Match(_) | Condition::Touched(_)), Some(rival)) =
                    (&condition, self.rival.take())
                {
                    self.write(address.clone(), Some(rival), None, (None, Default::default()))?;
                }
                self.write(address, value, token, (condition, request.options))
            }
            // Tests of operations only look at the recorded request.
            Operation::Change { .. } => Ok(Answer::Written(Written {
                token: self.token(),
                answered: 2,
                n: 3,
                fallbacks: 0,
                unconfirmed: 0,
                count: (address.0 == "counted").then_some(Count {
                    value: i128::MIN,
                    expires: request
                        .options
                        .expires
                        .or(request.options.ttl.map(|_| 1_800_000_000_000)),
                }),
                revision: None,
                seen: None,
                spread: Spread::default(),
                region: None,
            })),
        }
    }

    fn write(
        &self,
        address: Address,
        value: Option<NewValue>,
        token: Option<String>,
        (condition, options): (Option<Condition>, annulus_coordinator::Options),
    ) -> Reply {
        let fallbacks = u8::from(address.0 == "thin");
        let mut values = self.values.borrow_mut();
        let versions = values.entry(address.clone()).or_default();
        let was_there = !versions.is_empty();
        let now = (!versions.is_empty()).then(|| etag(&versions.iter().collect::<Vec<_>>()));
        let holds = match condition {
            None => true,
            Some(Condition::Absent) => now.is_none(),
            Some(Condition::Touched(etag)) => now == Some(etag),
            Some(Condition::Exists) => now.is_some(),
            Some(Condition::Match(etags)) => now.is_some_and(|now| etags.contains(&now)),
        };
        if !holds {
            return Err(Failure::ConditionFailed {
                etag: now,
                region: None,
            });
        }
        match token.as_deref() {
            Some("forged") => {
                return Err(Failure::InvalidContext {
                    detail: "its seal is broken".to_owned(),
                });
            }
            Some("stale") => {}
            _ => versions.clear(),
        }
        self.writes.set(self.writes.get() + 1);
        let modified = Timestamp {
            millis: 1_700_000_000_000 + self.writes.get(),
            logical: 0,
        };
        let expires = options
            .expires
            .or(options.ttl.map(|ttl| modified.millis + ttl.as_millis() as u64));
        versions.extend(value.map(|new| Version::new(new.value, new.content_type, new.meta, modified, expires)));
        if was_there || !versions.is_empty() {
            self.changes.record(&address, versions, None);
        }
        Ok(Answer::Written(Written {
            token: self.token(),
            answered: 2,
            n: 3,
            fallbacks,
            unconfirmed: fallbacks,
            count: None,
            revision: None,
            seen: None,
            spread: Spread::default(),
            region: None,
        }))
    }

    fn token(&self) -> String {
        format!("token-{}", self.writes.get())
    }

    fn list(&self, request: &ListRequest) -> Reply {
        let values = self.values.borrow();
        let mut keys = values
            .iter()
            .filter(|((bucket, key), versions)| {
                bucket == request.bucket.as_str()
                    && !versions.is_empty()
                    && key.starts_with(&request.prefix)
                    && key[..] >= request.start[..]
            })
            .map(|((_, key), _)| key.clone());
        let page = keys
            .by_ref()
            .take(request.limit)
            .map(|key| Key::parse(key).expect("it was one"))
            .collect();
        Ok(Answer::Page(Page {
            served: None,
            keys: page,
            next: keys.next().map(Bytes::from),
        }))
    }
}

/// The failure that requests about a bucket of this name get.
fn failure(bucket: &str) -> Option<Failure> {
    let (required, answered, n) = (2, 1, 3);
    Some(match bucket {
        "fail-level" => Failure::Invalid {
            parameter: "w",
            detail: "5 is more than n, 3".to_owned(),
        },
        "fail-operation" => Failure::WrongOperation {
            bucket: "fail-operation".to_owned(),
            detail: "its keys are counters".to_owned(),
        },
        "fail-limit" => Failure::LimitReached {
            detail: "it would hold more than 10000 entries".to_owned(),
        },
        "fail-siblings" => Failure::TooManySiblings {
            siblings: 65,
            limit: 64,
        },
        "fail-quorum" => Failure::QuorumUnreachable {
            required,
            answered,
            n,
            outcome: Outcome::Unknown,
        },
        "fail-session" => Failure::SessionBehind {
            partition: 17,
            missing: 2,
            answered,
            n,
        },
        "fail-late" => Failure::TimedOut {
            required,
            answered,
            outcome: Outcome::Unknown,
        },
        "fail-leader" => Failure::NoLeader {
            detail: "no majority".to_owned(),
            outcome: Outcome::None,
        },
        "fail-commit" => Failure::NoLeader {
            detail: "no answer".to_owned(),
            outcome: Outcome::Unknown,
        },
        "fail-follower" => Failure::StrongFollower {
            bucket: bucket.to_owned(),
        },
        "fail-unready" => Failure::NotReady {
            reason: "draining".to_owned(),
        },
        "fail-disk" => Failure::StorageUnavailable {
            detail: "no space left".to_owned(),
        },
        "fail-load" => Failure::Overloaded {
            detail: "the queue is full".to_owned(),
        },
        "fail-damage" => Failure::Damaged {
            detail: "checksum".to_owned(),
        },
        _ => return None,
    })
}

fn cluster() -> api::Cluster {
    api::Cluster {
        cluster: "c1".to_owned(),
        epoch: 1,
        node: "n1".to_owned(),
        nodes: vec![api::Member {
            name: "n1".to_owned(),
            state: api::Liveness::Alive,
            http: "127.0.0.1:8101".to_owned(),
            peer: "127.0.0.1:7101".to_owned(),
            region: "eu".to_owned(),
            zone: "a".to_owned(),
            machine: None,
            capacity: 1.0,
            votes: true,
            version: "0.1.0".to_owned(),
            problem: None,
        }],
    }
}

fn change() -> api::RingChangeStatus {
    api::RingChangeStatus {
        id: "8".to_owned(),
        state: "copying".to_owned(),
        copies_moved: 307,
        copies: 614,
        bytes_moved: 500,
        bytes: 1000,
        waiting_for: vec![api::Waiting {
            node: "n2".to_owned(),
            reachable: false,
            why: "it cannot be reached".to_owned(),
        }],
    }
}

fn view(bucket: Bucket, config: BucketConfig, is_declared: bool) -> BucketView {
    BucketView {
        change: None,
        n: config.placement.eventual().number(),
        lacks_keys: false,
        survives: api::Survives::Node,
        bucket,
        config,
        regions: None,
        is_declared,
    }
}
