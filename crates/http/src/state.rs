//! What connections share: limits, counts and metrics across all threads, and a table of open connections on each thread. Closes overdue
//! connections.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    future::poll_fn,
    net::SocketAddr,
    ops::Deref,
    pin::pin,
    rc::Rc,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use annulus_coordinator::{Reply, Timeline};
use annulus_gateway::{Client, Gate, Gateway, Held, Transport};
use tokio::{runtime::Handle, sync::Notify};

use crate::{
    activity::{Activity, Overdue, Pace, Phase},
    limits::Limits,
    metrics::Metrics,
    telemetry::Telemetry,
    trace::Trace,
};

/// How long clients can still use an idle connection after the node has begun to stop.
const LAST_REQUEST: Duration = Duration::from_millis(300);

/// The HTTP API of a node: what all threads that serve clients share.
#[derive(Clone)]
pub struct Api {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) limits: Limits,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) telemetry: Arc<Telemetry>,
    /// The runtime of the node, if clients are served on other threads.
    pub(crate) home: Option<Handle>,
}

/// State shared by all connections of one thread.
pub(crate) struct Server {
    api: Api,
    pace: Pace,
    clock: Rc<Cell<u32>>,
    draining: Cell<bool>,
    /// Whether idle connections are closed.
    closing: Cell<bool>,
    connections: RefCell<BTreeMap<u64, Rc<Activity>>>,
    changed: Notify,
}

/// A client's connection. Routes reach the node only through it.
pub(crate) type Connection = Client<Http>;

/// State shared by the requests of one connection. Dropping it removes the connection from the table.
pub(crate) struct Http {
    pub(crate) server: Rc<Server>,
    pub(crate) activity: Rc<Activity>,
    pub(crate) trace: Trace,
    number: u64,
}

impl Api {
    /// Serves the node behind `gateway`, and reports its requests to `telemetry`.
    pub fn new(gateway: Arc<Gateway>, limits: Limits, telemetry: Arc<Telemetry>) -> Api {
        Api {
            gateway,
            limits,
            metrics: Arc::clone(&telemetry.metrics),
            telemetry,
            home: None,
        }
    }
}

impl Deref for Server {
    type Target = Api;

    fn deref(&self) -> &Api {
        &self.api
    }
}

impl Server {
    pub(crate) fn new(api: Api) -> Rc<Self> {
        Rc::new(Self {
            pace: Pace::new(&api.limits),
            api,
            clock: Rc::default(),
            draining: Cell::new(false),
            closing: Cell::new(false),
            connections: RefCell::default(),
            changed: Notify::new(),
        })
    }

    fn has_connections(&self) -> bool {
        !self.connections.borrow().is_empty()
    }

    /// Adds a connection to the table. Each needs a number of its own.
    pub(crate) fn open(self: &Rc<Self>, number: u64, from: SocketAddr, connected: Held) -> Rc<Connection> {
        let activity = Rc::new(Activity::new(Rc::clone(&self.clock)));
        if self.gateway.needs_credentials() {
            activity.note_stranger();
        }
        self.connections.borrow_mut().insert(number, Rc::clone(&activity));
        self.changed.notify_waiters();
        let http = Http {
            server: Rc::clone(self),
            activity,
            trace: Trace::default(),
            number,
        };
        Client::new(&self.gateway, connected, from, http)
    }

    /// Whether this connection must end with the response to its present request, or at once if it has none.
    pub(crate) fn must_end(&self, activity: &Activity) -> bool {
        self.closing.get() || (self.is_draining() && activity.phase() != Phase::Idle)
    }

    /// Whether each response closes its connection.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_draining() || self.gateway.is_leaving()
    }

    /// Whether connections without a request are closed.
    pub(crate) fn is_closing(&self) -> bool {
        self.closing.get()
    }

    pub(crate) fn is_draining(&self) -> bool {
        self.draining.get()
    }

    /// Checks all open connections once per tick and closes those that are overdue. Sleeps while there are none.
    pub(crate) async fn sweep(&self) -> ! {
        loop {
            if !self.has_connections() {
                self.changed.notified().await;
            }
            tokio::time::sleep(self.pace.tick).await;
            self.clock.set(self.clock.get().wrapping_add(1));
            let connections = self.connections.borrow();
            let strangers = connections
                .values()
                .filter(|activity| activity.stranger_for().is_some());
            let most = self.gateway.gate.limits.max_connections.min(self.limits.files);
            let is_crowded = strangers.count() > most.div_ceil(8);
            let lacks_memory = self.gateway.gate.check_unsent().is_err();
            for activity in connections.values() {
                // A whole tick is enough for a handshake and a request.
                let must_make_room = is_crowded && activity.stranger_for().is_some_and(|ticks| ticks > 1);
                match activity
                    .overdue(self.pace)
                    .or(must_make_room.then_some(Overdue::Stranger))
                    .or((lacks_memory && activity.has_stalled(self.pace)).then_some(Overdue::Response))
                {
                    Some(overdue) if !activity.is_abandoned() => {
                        self.metrics.closed_overdue(overdue);
                        activity.abandon();
                    }
                    _ => activity.free_unused_memory(),
                }
            }
        }
    }

    /// Ends each connection with its next response, and then the idle ones. Waits until all are closed.
    ///
    /// A client may be about to use an idle connection. If that were closed, the client could not tell whether the node got its request.
    pub(crate) async fn drain(&self) {
        self.draining.set(true);
        self.wake_connections();
        let _ = tokio::time::timeout(LAST_REQUEST, self.until_closed()).await;
        self.closing.set(true);
        self.wake_connections();
        self.until_closed().await;
    }

    fn wake_connections(&self) {
        for activity in self.connections.borrow().values() {
            activity.wake();
        }
    }

    async fn until_closed(&self) {
        while self.has_connections() {
            self.changed.notified().await;
        }
    }
}

impl Http {
    pub(crate) fn gate(&self) -> &Gate {
        &self.server.gateway.gate
    }

    pub(crate) fn max_value_bytes(&self) -> usize {
        self.gate().limits.max_value_bytes
    }
}

impl Transport for Http {
    fn take_received(&self) -> u64 {
        self.activity.received.take()
    }

    fn take_sent(&self) -> u64 {
        self.activity.sent.take()
    }

    fn request_id(&self) -> String {
        self.trace.id()
    }

    fn cut_short(&self) {
        self.activity.cut_short();
    }

    fn on_request(&self) -> bool {
        self.trace.on_request()
    }

    fn on_steps(&self, timeline: Timeline) {
        self.trace.add(timeline);
    }

    async fn wait_for(&self, reply: impl Future<Output = Reply>) -> Option<Reply> {
        self.activity.enter(Phase::Waiting);
        self.trace.note_wait();
        let mut reply = pin!(reply);
        // `drain` wakes the task of every connection.
        let reply = poll_fn(|cx| {
            if self.server.is_draining() {
                Poll::Ready(None)
            } else {
                reply.as_mut().poll(cx).map(Some)
            }
        });
        let reply = reply.await;
        self.activity.enter(Phase::Working);
        reply
    }
}

impl Drop for Http {
    fn drop(&mut self) {
        self.server.connections.borrow_mut().remove(&self.number);
        self.server.changed.notify_waiters();
    }
}
