//! Follows the present request of a connection: its ID, and its steps if anybody wants them.

mod parent;
pub(crate) mod server_timing;

use std::cell::{Cell, RefCell};
use std::hash::{BuildHasher as _, RandomState};
use std::time::{Duration, Instant, SystemTime};

use annulus_coordinator::{Micros, Step, Timeline};
use annulus_ring::Bucket;
use http::{HeaderName, HeaderValue, Method, header, request::Parts};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub use self::parent::TraceParent;
use crate::lookup::Lookup as _;
use crate::parameters;
use crate::problem::Problem;
use crate::response::{Response, write_hexadecimal};
use crate::state::Http;
use crate::target::Target;
use crate::telemetry::{Finished, Telemetry};

const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
const SERVER_TIMING: HeaderName = HeaderName::from_static("server-timing");
const TIMING_ALLOW_ORIGIN: HeaderName = HeaderName::from_static("timing-allow-origin");

/// A longer ID from a client is replaced.
const MAX_ID_BYTES: usize = 128;

/// Further steps of a request are left out. One that waits for a change asks the node again and again.
const MAX_STEPS: usize = 512;

/// If the node is asked sooner after the head of the request, that time is no step of its own.
const SHORTEST_RECEIVE: Micros = Micros(100);

/// What is known of the present request. Its route, and each call to the node, add to it.
#[derive(Debug)]
pub(crate) struct Trace {
    seed: u64,
    requests: Cell<u64>,
    current: RefCell<Current>,
}

#[derive(Debug)]
struct Current {
    began: Instant,
    id: Id,
    parent: Option<TraceParent>,
    trace_state: Option<String>,
    method: Method,
    route: &'static str,
    bucket: Option<Bucket>,
    /// `?explain=true`.
    is_explained: bool,
    /// Whether the node is asked for its steps.
    is_followed: bool,
    /// Only such a request counts as slow. An overview, for example, waits for nodes that hang.
    is_about_data: bool,
    /// Whether the client has asked to wait for a change.
    has_waited: bool,
    /// When the node was last asked.
    asked: Option<Instant>,
    steps: Vec<Step>,
}

#[derive(Debug)]
enum Id {
    /// From a client or proxy.
    Given(HeaderValue),
    /// Hexadecimal digits.
    Own([u8; 16]),
}

impl Id {
    fn to_header(&self) -> HeaderValue {
        match self {
            Id::Given(id) => id.clone(),
            Id::Own(digits) => HeaderValue::from_bytes(digits).expect("hexadecimal digits"),
        }
    }

    fn to_text(&self) -> String {
        self.to_header().to_str().unwrap_or_default().to_owned()
    }
}

impl Current {
    fn new(began: Instant, id: Id) -> Current {
        Current {
            began,
            id,
            parent: None,
            trace_state: None,
            method: Method::GET,
            route: "",
            bucket: None,
            is_explained: false,
            is_followed: false,
            is_about_data: false,
            has_waited: false,
            asked: None,
            steps: Vec::new(),
        }
    }

    fn offset(&self, at: Instant) -> Micros {
        at.saturating_duration_since(self.began).into()
    }

    /// Adds the time from the last call to the node until `end` as a step with this name.
    fn add_call(&mut self, name: &'static str, end: Micros) {
        let Some(asked) = self.asked.map(|asked| self.offset(asked)) else {
            return;
        };
        let step = |name: &'static str, start, end: Micros| Step {
            name: name.into(),
            detail: "".into(),
            start,
            took: end - start,
            depth: 0,
        };
        if self.steps.is_empty() && asked >= SHORTEST_RECEIVE {
            self.steps.push(step("receive", Micros(0), asked));
        }
        self.steps.push(step(name, asked, end));
    }
}

impl Default for Trace {
    fn default() -> Trace {
        Trace {
            seed: RandomState::new().hash_one(0),
            requests: Cell::new(0),
            current: RefCell::new(Current::new(Instant::now(), Id::Given(HeaderValue::from_static("")))),
        }
    }
}

impl Trace {
    /// A new request has arrived.
    pub(crate) fn begin(&self, head: &Parts, began: Instant) {
        let id = request_id_from_client(head).map_or_else(|| self.new_id(), Id::Given);
        let mut current = self.current.borrow_mut();
        *current = Current::new(began, id);
        current.parent = TraceParent::of(&head.headers);
        current.method = head.method.clone();
    }

    fn new_id(&self) -> Id {
        self.requests.set(self.requests.get() + 1);
        let number = xxh3_64_with_seed(&self.requests.get().to_le_bytes(), self.seed);
        let mut digits = [0; 16];
        write_hexadecimal(&number.to_be_bytes(), &mut digits);
        Id::Own(digits)
    }

    pub(crate) fn id(&self) -> String {
        self.current.borrow().id.to_text()
    }

    /// The request is admitted, and this is what it is about.
    pub(crate) fn set_target(&self, target: &Target, head: &Parts, telemetry: &Telemetry) -> Result<(), Problem> {
        let mut current = self.current.borrow_mut();
        current.route = target.resource.path();
        current.is_about_data = target.is_about_data();
        current.bucket = target.bucket().cloned();
        current.is_explained = parameters::explain(head.uri.query())?;
        let is_sampled = current.parent.is_some_and(|parent| parent.is_sampled);
        if is_sampled && telemetry.exports() {
            current.trace_state = parent::state(&head.headers);
        }
        current.is_followed = current.is_explained || (is_sampled && telemetry.exports());
        Ok(())
    }

    pub(crate) fn note_wait(&self) {
        self.current.borrow_mut().has_waited = true;
    }

    pub(crate) fn has_waited(&self) -> bool {
        self.current.borrow().has_waited
    }

    /// The node is about to be asked. Returns whether its steps are wanted.
    pub(crate) fn on_request(&self) -> bool {
        let mut current = self.current.borrow_mut();
        current.asked = Some(Instant::now());
        current.is_followed
    }

    /// Adds the steps of the node.
    pub(crate) fn add(&self, timeline: Timeline) {
        let mut current = self.current.borrow_mut();
        if current.steps.len() < MAX_STEPS {
            // The node reads its clock once in each round. So the time that its own round took counts as waiting.
            let taken = current.offset(Instant::now()) - timeline.took;
            current.steps.reserve(timeline.steps.len() + 2);
            current.add_call("queue", taken);
            current.steps.extend(timeline.placed(taken, 0));
        }
    }
}

impl Http {
    /// Adds the request's ID and steps to its response, and reports the request if it was slow or traced.
    pub(crate) fn finish_trace(&self, response: &mut Response, took: Duration) {
        let (telemetry, mut current) = (&self.server.telemetry, self.trace.current.borrow_mut());
        response.headers_mut().insert(REQUEST_ID, current.id.to_header());
        let is_slow = telemetry.slow.is_some_and(|slow| took >= slow) && !current.has_waited && current.is_about_data;
        // The rest of a batch or stream is served after this.
        let is_followed = std::mem::take(&mut current.is_followed);
        if !is_slow && !is_followed {
            return;
        }
        if current.steps.is_empty() {
            current.add_call("node", took.into());
        }
        if current.is_explained {
            let headers = response.headers_mut();
            let text = server_timing::text(&telemetry.node, took.into(), &current.steps);
            headers.insert(SERVER_TIMING, HeaderValue::try_from(text).expect("only visible ASCII"));
            if let Some(origin) = headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN).cloned() {
                headers.insert(TIMING_ALLOW_ORIGIN, origin);
            }
        }
        // Whoever has sent a `traceparent` has decided whether the trace is kept.
        let is_wanted = current
            .parent
            .map_or(is_followed || is_slow, |parent| parent.is_sampled);
        let is_exported = is_wanted && telemetry.exports();
        if !is_slow && !is_exported {
            return;
        }
        let request = Finished {
            id: current.id.to_text(),
            parent: current.parent,
            trace_state: current.trace_state.take(),
            method: current.method.clone(),
            route: current.route,
            bucket: current.bucket.take(),
            status: response.status(),
            began: SystemTime::now() - took,
            took: took.into(),
            steps: std::mem::take(&mut current.steps),
        };
        if is_slow {
            telemetry.log_slow(&request);
        }
        if is_exported {
            telemetry.export(request);
        }
    }
}

/// The ID that a client or proxy has given to the request, if it is safe to show in headers and logs.
fn request_id_from_client(head: &Parts) -> Option<HeaderValue> {
    let id = head.headers.first(REQUEST_ID)?.as_bytes();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:/+=@|".contains(byte);
    let is_usable = (1..=MAX_ID_BYTES).contains(&id.len()) && id.iter().all(is_plain);
    // A copy, because the header refers to the connection's read buffer.
    is_usable.then(|| HeaderValue::from_bytes(id).ok())?
}
