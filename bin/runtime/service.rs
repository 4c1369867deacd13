//! Passes the requests of clients to the node. Each request gets exactly one answer, even if the node is not running.
//!
//! Clients may be served on another thread than the node. The two share only the [`RequestQueue`].

use std::cell::Cell;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use annulus_coordinator::{Failure, Outcome, Reply, Request};
use annulus_node::{ClientId, Input};
use foldhash::HashMap;
use tokio::sync::{Notify, mpsc, oneshot};

use super::admission::{Admission, Admitted, Work};
use super::health::Health;
use super::syncer::SyncCounters;

/// A request ends this long after its timeout, even if the node has not answered. The delay lets the node report the timeout itself, with more
/// details.
const GRACE: Duration = Duration::from_millis(500);

/// How often to look for such requests.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// A client that waits for an answer.
#[derive(Debug)]
struct Waiting {
    answer: oneshot::Sender<Reply>,
    writes: bool,
    /// When it fails if the node has not answered. See [`timeout_of`].
    ends_at: Option<Instant>,
    /// Counts the request as one in progress until it is answered. `None` if it waits for something to happen.
    admitted: Option<Admitted>,
}

impl Waiting {
    fn answer(self, reply: Reply) {
        // The client may have disconnected.
        let _ = self.answer.send(reply);
    }

    /// The node has closed while the request was in progress.
    fn fail(self, reason: &str) {
        let failure = if self.writes {
            timed_out(Outcome::Unknown)
        } else {
            let reason = reason.to_owned();
            Failure::NotReady { reason }
        };
        self.answer(Err(failure));
    }
}

fn timed_out(outcome: Outcome) -> Failure {
    Failure::TimedOut {
        required: 1,
        answered: 0,
        outcome,
    }
}

/// The timeout of a request about keys, or of the lookup of their bucket. `None` for other requests.
fn timeout_of(request: &Request, default: Duration) -> Option<Duration> {
    let own = match request {
        Request::Key(request) | Request::InSession { request, .. } => request.options.timeout,
        Request::List(request) => request.options.timeout,
        Request::Transaction(transaction) => transaction.timeout,
        // Some writes, such as a touch, first look up their bucket.
        Request::GetBucket(_) => None,
        Request::Explained(request) => return timeout_of(request, default),
        _ => return None,
    };
    Some(own.unwrap_or(default))
}

/// Where requests wait until the node takes them, and then until it answers.
#[derive(Debug)]
struct RequestQueue {
    /// The requests, or the reason why the node takes none.
    requests: Mutex<Result<Vec<(Request, Waiting)>, String>>,
    taken: Mutex<HashMap<u64, Waiting>>,
    arrived: Notify,
}

impl RequestQueue {
    fn requests(&self) -> MutexGuard<'_, Result<Vec<(Request, Waiting)>, String>> {
        // The guarded value is consistent after every statement, so a panic elsewhere does no harm.
        self.requests.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn taken(&self) -> MutexGuard<'_, HashMap<u64, Waiting>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Fails all overdue requests. One that is still queued never reaches the node, so it has no effect.
    fn end_overdue(&self, now: Instant) {
        let is_overdue = |waiting: &Waiting| waiting.ends_at.is_some_and(|at| at <= now);
        if let Ok(requests) = &mut *self.requests() {
            for (_, waiting) in requests.extract_if(.., |(_, waiting)| is_overdue(waiting)) {
                waiting.answer(Err(timed_out(Outcome::None)));
            }
        }
        for (_, waiting) in self.taken().extract_if(|_, waiting| is_overdue(waiting)) {
            let outcome = if waiting.writes {
                Outcome::Unknown
            } else {
                Outcome::None
            };
            waiting.answer(Err(timed_out(outcome)));
        }
    }
}

/// The clients of one node, as the node sees them. They stay connected when the disk fails and the node is closed and opened again.
#[derive(Debug)]
pub(crate) struct Clients {
    queue: Arc<RequestQueue>,
    next: Cell<u64>,
}

impl Clients {
    /// Refuses requests for this reason until the node is open.
    pub(crate) fn new(reason: &str) -> Clients {
        Clients {
            queue: Arc::new(RequestQueue {
                requests: Mutex::new(Err(reason.to_owned())),
                taken: Mutex::default(),
                arrived: Notify::new(),
            }),
            next: Cell::new(0),
        }
    }

    /// Accepts requests from now on.
    pub(crate) fn open(&self) {
        *self.queue.requests() = Ok(Vec::new());
    }

    /// Refuses requests for this reason from now on. Requests in progress fail.
    pub(crate) fn close(&self, reason: &str) {
        let untouched = std::mem::replace(&mut *self.queue.requests(), Err(reason.to_owned()));
        let untouched = untouched.into_iter().flatten().map(|(_, waiting)| waiting);
        let taken = std::mem::take(&mut *self.queue.taken());
        for waiting in taken.into_values().chain(untouched) {
            waiting.fail(reason);
        }
    }

    /// Waits until a request has arrived.
    pub(crate) async fn arrived(&self) {
        self.queue.arrived.notified().await;
    }

    /// The number of requests that the node has not taken yet.
    pub(crate) fn queued(&self) -> usize {
        self.queue.requests().as_ref().map_or(0, Vec::len)
    }

    /// Appends all waiting requests to `into`.
    pub(crate) fn take(&self, into: &mut Vec<Input>) {
        let mut requests = self.queue.requests();
        let Ok(requests) = &mut *requests else { return };
        if requests.is_empty() {
            return;
        }
        let mut all = self.queue.taken();
        for (request, waiting) in requests.drain(..) {
            let id = self.next.get();
            self.next.set(id + 1);
            all.insert(id, waiting);
            into.push(Input::Client {
                id: ClientId(id),
                request,
            });
        }
    }

    /// Tells the node which clients no longer wait for something to happen, if there are any.
    pub(crate) fn left(&self) -> Option<Input> {
        let taken = self.queue.taken();
        let left = taken
            .iter()
            .filter(|(_, waiting)| waiting.admitted.is_none() && waiting.answer.is_closed());
        let left: BTreeSet<ClientId> = left.map(|(id, _)| ClientId(*id)).collect();
        (!left.is_empty()).then_some(Input::ClientsLeft(left))
    }

    /// Gives the node's answer to the client, if it still waits.
    pub(crate) fn answer(&self, ClientId(id): ClientId, reply: Reply) {
        if let Some(waiting) = self.queue.taken().remove(&id) {
            waiting.answer(reply);
        }
    }
}

impl Drop for Clients {
    fn drop(&mut self) {
        self.close("the node is stopping");
    }
}

/// A request for the text of `/metrics`.
pub(crate) type Scrape = oneshot::Sender<String>;

/// The service behind the gateway.
#[derive(Clone, Debug)]
pub(crate) struct Service {
    queue: Arc<RequestQueue>,
    admission: Admission,
    pub(crate) health: Arc<Health>,
    scrapes: mpsc::UnboundedSender<Scrape>,
    /// `--timeout`.
    timeout: Duration,
}

impl Service {
    pub(crate) fn new(clients: &Clients, scrapes: mpsc::UnboundedSender<Scrape>, timeout: Duration) -> Service {
        Service {
            queue: Arc::clone(&clients.queue),
            admission: Admission::new(Instant::now()),
            health: Arc::default(),
            scrapes,
            timeout,
        }
    }

    /// Finds out whether the node is overloaded. Must run on the node's thread.
    pub(crate) async fn watch(self, disk: Arc<SyncCounters>) {
        self.admission.watch(disk).await;
    }

    /// Starts a thread that ends overdue requests, even while the node's thread hangs.
    pub(crate) fn enforce_timeouts(&self) -> std::io::Result<()> {
        let queue = Arc::downgrade(&self.queue);
        let work = move || {
            while let Some(queue) = queue.upgrade() {
                queue.end_overdue(Instant::now());
                std::thread::sleep(LOOK_EVERY);
            }
        };
        std::thread::Builder::new()
            .name("annulus-timeout".to_owned())
            .spawn(work)
            .map(drop)
    }

    /// Passes a request to the node and waits for its answer.
    pub(crate) async fn ask(&self, request: Request) -> Reply {
        self.queue(request).await.expect("each request gets an answer")
    }

    fn queue(&self, request: Request) -> oneshot::Receiver<Reply> {
        let mut requests = self.queue.requests();
        let requests = match &mut *requests {
            Ok(requests) => requests,
            Err(reason) => return refused(Failure::NotReady { reason: reason.clone() }),
        };
        let (answer, answered) = oneshot::channel();
        let (policy, timeout) = (request.policy(), timeout_of(&request, self.timeout));
        let work = if policy.writes && timeout.is_some() {
            Work::WriteOfKeys
        } else {
            Work::Other
        };
        let admitted = (!policy.waits).then(|| self.admission.begin(work));
        if let Some(None) = admitted {
            let detail = "its disk is too slow for so many writes; nothing was done, so retry".to_owned();
            return refused(Failure::Overloaded { detail });
        }
        let waiting = Waiting {
            answer,
            writes: policy.writes,
            ends_at: timeout.and_then(|timeout| Instant::now().checked_add(timeout + GRACE)),
            admitted: admitted.flatten(),
        };
        // The driver takes all requests when it wakes up, so only the first must wake it.
        if requests.is_empty() {
            self.queue.arrived.notify_one();
        }
        requests.push((request, waiting));
        answered
    }
}

/// Sends a refusal like any other reply, which keeps the future of each request small.
fn refused(failure: Failure) -> oneshot::Receiver<Reply> {
    let (answer, answered) = oneshot::channel();
    let _ = answer.send(Err(failure));
    answered
}

impl annulus_gateway::Service for Service {
    fn call(&self, request: Request) -> oneshot::Receiver<Reply> {
        if matches!(request, Request::Ready)
            && let Err(failure) = self.health.check()
        {
            return refused(failure);
        }
        self.queue(request)
    }

    fn is_leaving(&self) -> bool {
        self.health.is_leaving()
    }

    fn is_overloaded(&self) -> bool {
        self.admission.is_full()
    }

    fn refuse(&self) -> Duration {
        // Otherwise all refused clients would return at the same time.
        self.admission.refuse().mul_f64(rand::random_range(0.5..1.0))
    }

    fn metrics(&self) -> oneshot::Receiver<String> {
        let (text, rendered) = oneshot::channel();
        let _ = self.scrapes.send(text);
        rendered
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use annulus_coordinator::{Answer, ChangesRequest, KeyRequest, Operation, Options, Part, Since, Values};
    use annulus_ring::{Bucket, Key};

    fn start() -> (Clients, Service) {
        let clients = Clients::new("opening");
        let service = Service::new(&clients, mpsc::unbounded_channel().0, Duration::from_secs(5));
        (clients, service)
    }

    fn write() -> Request {
        Request::Key(KeyRequest {
            idempotency: None,
            bucket: Bucket::parse("b").unwrap(),
            key: Key::parse("k").unwrap(),
            operation: Operation::Write {
                value: None,
                token: None,
                condition: None,
            },
            options: Options::default(),
            seen: None,
        })
    }

    #[test]
    fn a_change_of_the_ring_may_still_begin_after_the_node_has_closed() {
        for request in [
            Request::ChangeRing(Default::default()),
            Request::CancelRingChange("2".to_owned()),
        ] {
            let (clients, service) = start();
            clients.open();
            let mut reply = service.queue(request);
            clients.take(&mut Vec::new());
            clients.close("stopping");
            assert_eq!(reply.try_recv().unwrap().unwrap_err().outcome(), Outcome::Unknown);
        }
    }

    #[test]
    fn a_request_is_answered_once_and_late_answers_are_ignored() {
        let (clients, service) = start();
        assert!(
            matches!(service.queue(Request::Ready).try_recv().unwrap(), Err(Failure::NotReady { reason }) if reason == "opening")
        );
        clients.open();
        let mut first = service.queue(Request::Ready);
        let mut second = service.queue(Request::Ready);
        let mut inputs = Vec::new();
        clients.take(&mut inputs);
        let [Input::Client { id: first_id, .. }, Input::Client { id: second_id, .. }] = &inputs[..] else {
            panic!("two requests")
        };
        clients.answer(*second_id, Ok(Answer::Dropped));
        assert_eq!(second.try_recv().unwrap(), Ok(Answer::Dropped));
        assert!(first.try_recv().is_err());
        clients.answer(*first_id, Ok(Answer::Dropped));
        clients.answer(*first_id, Ok(Answer::Dropped));
        assert_eq!(first.try_recv().unwrap(), Ok(Answer::Dropped));
    }

    #[test]
    fn a_request_that_waits_for_changes_is_not_in_progress() {
        let (clients, service) = start();
        clients.open();
        let changes = |wait| {
            Request::Changes(ChangesRequest {
                bucket: Bucket::parse("b").unwrap(),
                since: Since::Now,
                prefix: bytes::Bytes::new(),
                part: Part::WHOLE,
                values: Values::LeftOut,
                limit: 1,
                wait,
            })
        };
        let in_progress = |wait| {
            let _answered = service.queue(changes(wait));
            let requests = clients.queue.requests();
            requests.as_ref().unwrap().last().unwrap().1.admitted.is_some()
        };
        assert!(in_progress(Duration::ZERO));
        assert!(!in_progress(Duration::from_secs(10)));
        let _stays = service.queue(changes(Duration::from_secs(10)));
        clients.take(&mut Vec::new());
        assert!(matches!(clients.left(), Some(Input::ClientsLeft(left)) if left == [ClientId(1)].into()));
    }

    #[test]
    fn when_the_node_closes_the_outcome_of_writes_in_progress_is_unknown() {
        let (clients, service) = start();
        clients.open();
        let mut written = service.queue(write());
        clients.take(&mut Vec::new());
        let mut read = service.queue(Request::Ready);
        clients.close("the disk failed");
        assert!(matches!(
            written.try_recv().unwrap(),
            Err(Failure::TimedOut {
                outcome: Outcome::Unknown,
                ..
            })
        ));
        assert!(matches!(read.try_recv().unwrap(), Err(Failure::NotReady { reason }) if reason == "the disk failed"));
        assert!(matches!(
            service.queue(write()).try_recv().unwrap(),
            Err(Failure::NotReady { .. })
        ));
    }

    #[test]
    fn an_overdue_write_has_an_unknown_outcome_only_if_the_node_has_taken_it() {
        let (clients, service) = start();
        clients.open();
        let mut taken = service.queue(write());
        clients.take(&mut Vec::new());
        let (mut queued, mut ring) = (service.queue(write()), service.queue(Request::Ring));
        clients.queue.end_overdue(Instant::now());
        assert!(taken.try_recv().is_err() && queued.try_recv().is_err());
        clients.queue.end_overdue(Instant::now() + service.timeout + GRACE);
        assert_eq!(taken.try_recv().unwrap(), Err(timed_out(Outcome::Unknown)));
        assert_eq!(queued.try_recv().unwrap(), Err(timed_out(Outcome::None)));
        assert!(ring.try_recv().is_err());
        assert_eq!(clients.queued(), 1);
    }

    #[test]
    fn a_write_whose_node_vanishes_has_an_unknown_outcome() {
        use annulus_gateway::Service as _;
        let (clients, service) = start();
        clients.open();
        let (written, read) = (service.call(write()), service.call(Request::Ready));
        clients.take(&mut Vec::new());
        drop(clients);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        assert!(matches!(
            runtime.block_on(written).unwrap(),
            Err(Failure::TimedOut {
                outcome: Outcome::Unknown,
                ..
            })
        ));
        assert!(matches!(runtime.block_on(read).unwrap(), Err(Failure::NotReady { .. })));
    }
}
