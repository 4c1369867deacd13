//! Every request to a node and every answer, and who may use them.
//!
//! [`Request::policy`] and [`Rights::filter_answer`] have no wildcard. So a new request does not compile until somebody has decided who may send
//! it, whether it writes, and whether the audit log shows it.

use crate::difference::Difference;
use crate::transaction::{Transacted, Transaction};
use std::sync::Arc;
use std::time::Duration;

use annulus_api as api;
use annulus_causality::{CausalContext, MergeEffect};
use annulus_ring::{Bucket, Key};

use crate::{
    AccessAnswer, AccessRequest, BackedUp, BackupRequest, BackupSurvey, BucketPatch, BucketView, BucketsView,
    ChangesPage, ChangesRequest, ConsumerName, ConsumerSpec, ConsumerView, EventsView, Explanation, Failure,
    FollowRequest, Followed, Found, HistoryView, Inventory, InventoryRequest, KeyRequest, LinkRequest, LinkView,
    ListRequest, May, Operation, Page, Recording, RegionView, Rights, Timeline, TrafficView, Written,
};

/// Everything a client can ask of a node.
#[derive(Clone, Debug, PartialEq)]
pub enum Request {
    /// GET, HEAD, PUT, POST or DELETE of a key.
    Key(KeyRequest),
    /// The same, in a session.
    InSession {
        /// The `Annulus-Session` header as it was sent, or `None` for a new session.
        token: Option<String>,
        /// The request.
        request: KeyRequest,
    },
    /// `POST /v1/batch?atomic=true`, or `op=touch` in a strong bucket.
    Transaction(Box<Transaction>),
    /// A page of keys.
    List(ListRequest),
    /// `GET /v1/changes/{bucket}`.
    Changes(ChangesRequest),
    /// `PUT` or `PATCH /v1/buckets/{bucket}`.
    PatchBucket(Bucket, Box<BucketPatch>),
    /// `DELETE /v1/buckets/{bucket}`.
    DropBucket(Bucket),
    /// `GET /v1/buckets/{bucket}`.
    GetBucket(Bucket),
    /// `GET /v1/buckets`.
    ListBuckets,
    /// `PUT /v1/consumers/{name}`.
    PutConsumer(ConsumerName, ConsumerSpec),
    /// `DELETE /v1/consumers/{name}`.
    DeleteConsumer(ConsumerName),
    /// `GET /v1/consumers/{name}`.
    GetConsumer(ConsumerName),
    /// `GET /v1/consumers`.
    ListConsumers,
    /// `/v1/links`.
    Links(Box<LinkRequest>),
    /// `POST /v1/follow/{bucket}`.
    Follow(Box<FollowRequest>),
    /// `POST /v1/follow`.
    Inventory(Box<InventoryRequest>),
    /// `/v1/backup`.
    Backup(Box<BackupRequest>),
    /// `GET /v1/cluster`.
    Cluster,
    /// `GET /v1/ring`.
    Ring,
    /// `GET /v1/ring?bucket=`.
    RingOf(Bucket),
    /// `GET /v1/ring/{bucket}/{key}`.
    Locate(Bucket, Key),
    /// `GET /v1/replication`.
    Replication,
    /// `POST /v1/repair`.
    Repair,
    /// `GET /v1/regions`.
    Regions,
    /// `GET /v1/traffic`.
    Traffic,
    /// `POST /v1/cluster/init`, with the number of nodes.
    Init(usize),
    /// `POST /v1/cluster/plan`.
    PlanRing(api::RingChange),
    /// `POST /v1/cluster/changes`.
    ChangeRing(api::RingChange),
    /// `GET /v1/cluster/changes`.
    RingChanges,
    /// `GET /v1/cluster/changes/{id}`.
    RingChange(String),
    /// `DELETE /v1/cluster/changes/{id}`.
    CancelRingChange(String),
    /// `GET /ready`.
    Ready,
    /// `/v1/accounts` and `/v1/revocations`.
    Access(Box<AccessRequest>),
    /// A change of a consumer by a client with these rights. Only the node knows which keys the consumer reads.
    WithRights(Box<(Rights, Request)>),
    /// `GET /v1/explain/{bucket}/{key}`.
    ExplainKey(Bucket, Key),
    /// `GET /v1/overview`.
    Overview,
    /// `GET /v1/history`, for all nodes or for the one with this name.
    History(Option<String>),
    /// `GET /v1/events`.
    Events,
    /// `GET /v1/sizes`.
    Sizes,
    /// `GET /v1/recording`.
    Recording,
    /// A request whose steps are wanted. Its reply comes in an [`Answer::Explained`].
    Explained(Box<Request>),
}

/// How a request is treated before the node gets it.
#[derive(Clone, Copy, Debug)]
pub struct Policy<'r> {
    /// Its name in the flight recorder.
    pub name: &'static str,
    /// Whether it changes the cluster, so that it belongs in the audit log.
    pub is_audited: bool,
    /// Whether it may take effect without an answer. If the node stops meanwhile, its outcome is unknown.
    pub writes: bool,
    /// Whether it may wait for long without work. Thousands of idle readers must not make the node look busy.
    pub waits: bool,
    pub(crate) needs: Needs<'r>,
}

/// The right that a request needs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Needs<'r> {
    /// Any valid credentials.
    Nothing,
    Key(May, &'r Bucket, &'r Key),
    /// To read or write the key of each line.
    Lines(&'r Transaction),
    /// To read all keys that begin with these bytes.
    Prefix(&'r Bucket, &'r [u8]),
    /// Any right in this bucket.
    Bucket(&'r Bucket),
    /// To read all keys of a consumer. Only the node knows which these are.
    Consumer,
    /// To read all keys of all buckets, and to monitor.
    Everything,
    Monitor,
    Admin,
}

impl Request {
    /// Who may send it, what it can do, and how it is recorded.
    #[inline]
    pub fn policy(&self) -> Policy<'_> {
        let named = |name, needs| Policy {
            name,
            is_audited: false,
            writes: false,
            waits: false,
            needs,
        };
        let question = |needs| named("question", needs);
        let write = |name, needs| Policy {
            writes: true,
            ..named(name, needs)
        };
        let audited = |name| Policy {
            is_audited: true,
            ..write(name, Needs::Admin)
        };
        let feed = |name, needs, wait: Duration| Policy {
            waits: !wait.is_zero(),
            ..named(name, needs)
        };
        match self {
            Request::Key(request) | Request::InSession { request, .. } => {
                let name = match request.operation {
                    Operation::Get => "get",
                    Operation::Write { value: Some(_), .. } => "put",
                    Operation::Write { value: None, .. } => "delete",
                    Operation::Change { .. } => "operation",
                    Operation::Merge { .. } => "merge",
                };
                let key = |may| Needs::Key(may, &request.bucket, &request.key);
                if request.operation.writes() {
                    write(name, key(May::Write))
                } else {
                    named(name, key(May::Read))
                }
            }
            Request::Transaction(transaction) => Policy {
                writes: transaction.writes(),
                ..named("transaction", Needs::Lines(transaction))
            },
            Request::List(request) => named("list", Needs::Prefix(&request.bucket, &request.prefix)),
            Request::Changes(request) => feed("changes", Needs::Prefix(&request.bucket, &request.prefix), request.wait),
            Request::Follow(request) => feed("follow", Needs::Prefix(&request.bucket, b""), request.wait),
            Request::Inventory(_) => named("inventory", Needs::Admin),
            Request::Backup(request) => match &**request {
                BackupRequest::Survey => named("backup", Needs::Everything),
                BackupRequest::Page(bucket, _) => named("backup", Needs::Prefix(bucket, b"")),
                BackupRequest::KeepLog(..) => write("put consumer", Needs::Everything),
            },
            Request::Locate(bucket, key) | Request::ExplainKey(bucket, key) => {
                question(Needs::Key(May::Read, bucket, key))
            }
            Request::GetBucket(bucket) | Request::RingOf(bucket) => question(Needs::Bucket(bucket)),
            Request::PatchBucket(..) => audited("declare bucket"),
            Request::DropBucket(_) => audited("drop bucket"),
            Request::PutConsumer(..) => write("put consumer", Needs::Consumer),
            Request::DeleteConsumer(_) => write("delete consumer", Needs::Consumer),
            // `filter_answer` leaves out what the client may not see.
            Request::ListBuckets | Request::ListConsumers | Request::GetConsumer(_) => question(Needs::Nothing),
            // Client libraries need these to find the owners of keys.
            Request::Cluster | Request::Ring | Request::Regions | Request::Ready => question(Needs::Nothing),
            // They wait for nodes that hang.
            Request::Overview | Request::History(_) | Request::Sizes => Policy {
                waits: true,
                ..question(Needs::Monitor)
            },
            Request::Replication | Request::Traffic | Request::Events => question(Needs::Monitor),
            Request::RingChanges | Request::RingChange(_) => question(Needs::Monitor),
            Request::Init(_) => named("init", Needs::Admin),
            Request::PlanRing(_) => question(Needs::Admin),
            Request::ChangeRing(_) => audited("change ring"),
            Request::CancelRingChange(_) => audited("cancel ring change"),
            Request::Repair => named("repair", Needs::Admin),
            Request::Links(request) if request.writes() => audited("change link"),
            Request::Links(_) => question(Needs::Monitor),
            Request::Access(request) if request.writes() => audited("access"),
            Request::Access(_) => named("access", Needs::Admin),
            // Its log lines can name keys.
            Request::Recording => question(Needs::Admin),
            // These are made after the checks.
            Request::WithRights(both) => Policy {
                needs: Needs::Admin,
                ..both.1.policy()
            },
            Request::Explained(request) => Policy {
                needs: Needs::Admin,
                ..request.policy()
            },
        }
    }
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq)]
pub enum Answer {
    /// The answer to a GET.
    Found(Found),
    /// The answer to a PUT, POST or DELETE.
    Written(Written),
    /// The answer to a request in a session.
    InSession {
        /// The `Annulus-Session` header to return.
        token: String,
        /// The answer.
        answer: Box<Answer>,
    },
    /// The answer to a [`Request::Transaction`].
    Transacted(Box<Transacted>),
    /// The dots that the groups of a strong bucket have committed. Only change feeds ask for this.
    Committed(Box<CausalContext>),
    /// The answer to a listing.
    Page(Page),
    /// A page of changes. Requests for the same changes may share it.
    Changes(Arc<ChangesPage>),
    /// A declared bucket.
    Bucket(BucketView),
    /// The buckets that are declared or hold keys.
    Buckets(BucketsView),
    /// A consumer.
    Consumer(ConsumerView),
    /// All consumers, sorted by name.
    Consumers(Vec<ConsumerView>),
    /// A link.
    Link(Box<LinkView>),
    /// All links, sorted by name.
    Links(Vec<LinkView>),
    /// The answer to a [`Request::Follow`].
    Followed(Box<Followed>),
    /// The answer to a [`Request::Inventory`] that asks for news.
    Inventory(Box<Inventory>),
    /// The answer to [`BackupRequest::Survey`].
    Surveyed(Box<BackupSurvey>),
    /// The answer to [`BackupRequest::Page`].
    BackedUp(Box<BackedUp>),
    /// The answer to an [`Operation::Merge`].
    Merged(MergeEffect),
    /// The answer to an [`Operation::Merge`] that has written nothing, because its caution forbids that.
    NotMerged(Difference),
    /// A consumer or the declaration of a bucket was removed.
    Dropped,
    /// The answer to a change of a bucket or a link, if some nodes have not confirmed it.
    Unconfirmed {
        /// What the answer would have been otherwise.
        answer: Box<Answer>,
        /// The names of those nodes.
        unreached: Vec<String>,
    },
    /// A link was removed.
    Unlinked {
        /// Whether there was no such link before the request. The client gets a `404` then.
        was_gone: bool,
        /// The names of the nodes that have not confirmed it, and may still run the link.
        unreached: Vec<String>,
    },
    /// The answer to `/v1/cluster`.
    Cluster(api::Cluster),
    /// The answer to `/v1/ring`.
    Ring(api::Ring),
    /// The answer to `/v1/ring/{bucket}/{key}`.
    Located(api::Location),
    /// The answer to `/v1/replication` and `/v1/repair`.
    Replication(api::Replication),
    /// The answer to `/v1/regions`, sorted by name.
    Regions(Vec<RegionView>),
    /// The answer to `/v1/traffic`.
    Traffic(TrafficView),
    /// What a change of the ring would do, or does.
    RingPlan(api::RingPlan),
    /// The state of a change.
    RingChange(api::RingChangeStatus),
    /// All changes, latest first.
    RingChanges(Vec<api::RingChangeStatus>),
    /// The answer to a [`Request::Access`].
    Access(Box<AccessAnswer>),
    /// The answer to `/v1/explain/{bucket}/{key}`.
    Explanation(Box<Explanation>),
    /// The answer to `/v1/overview`. Requests at about the same time share it.
    Overview(Arc<api::Overview>),
    /// The answer to `/v1/history`.
    History(HistoryView),
    /// The answer to `/v1/events`.
    Events(EventsView),
    /// The answer to `/v1/sizes`.
    Sizes(api::BucketSizes),
    /// The answer to `/v1/recording`.
    Recording(Box<Recording>),
    /// A reply with the steps that led to it. The answer to a [`Request::Explained`], and to some requests that were slow.
    Explained(Box<(Timeline, Reply)>),
    /// The node is ready to serve requests.
    Ready {
        /// What its operator should know.
        warning: Option<String>,
    },
}

/// The answer to a request, or why there is none.
pub type Reply = Result<Answer, Failure>;

impl Rights {
    /// What the client may see of the answer to a request that [`Rights::permit`] has allowed.
    pub fn filter_answer(&self, mut answer: Answer) -> Reply {
        match &mut answer {
            Answer::Buckets(all) => all.buckets.retain(|view| self.sees(&view.bucket)),
            Answer::Consumers(all) => all.retain_mut(|view| self.filter_consumer(&mut view.consumer).is_ok()),
            Answer::Consumer(view) => self.filter_consumer(&mut view.consumer)?,
            Answer::Explained(both) => return self.filter_answer(both.1.clone()?),
            Answer::Explanation(_)
            | Answer::Overview(_)
            | Answer::History(_)
            | Answer::Events(_)
            | Answer::Sizes(_)
            | Answer::Recording(_)
            | Answer::Found(_)
            | Answer::Written(_)
            | Answer::InSession { .. }
            | Answer::Transacted(_)
            | Answer::Committed(_)
            | Answer::Page(_)
            | Answer::Changes(_)
            | Answer::Bucket(_)
            | Answer::Link(_)
            | Answer::Links(_)
            | Answer::Followed(_)
            | Answer::Inventory(_)
            | Answer::Surveyed(_)
            | Answer::BackedUp(_)
            | Answer::Merged(_)
            | Answer::NotMerged(_)
            | Answer::Dropped
            | Answer::Unconfirmed { .. }
            | Answer::Unlinked { .. }
            | Answer::Cluster(_)
            | Answer::Ring(_)
            | Answer::Located(_)
            | Answer::Replication(_)
            | Answer::Regions(_)
            | Answer::Traffic(_)
            | Answer::RingPlan(_)
            | Answer::RingChange(_)
            | Answer::RingChanges(_)
            | Answer::Access(_)
            | Answer::Ready { .. } => {}
        }
        Ok(answer)
    }
}
