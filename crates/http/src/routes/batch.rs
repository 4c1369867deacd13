//! `POST /v1/batch`: many independent operations in one request, one per line. The results come in the same order.
//!
//! Results are sent while the request is still arriving. At most [`BATCH_WINDOW`] operations are in progress, so the node
//! never holds a whole batch or all its results in memory. A client must therefore read results while it sends.

mod atomic;
mod lines;
mod operation;
mod turns;

use std::{
    collections::VecDeque,
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, Waker},
};

use annulus_causality::{Count, revision_of};
use annulus_coordinator::{Answer, Failure, KeyRequest, LARGE_ANSWER_BYTES, LineResult, Operation};
use annulus_gateway::{Entered, Session};
use annulus_ring::{Bucket, Key};
use bytes::{Bytes, BytesMut};
use http::{StatusCode, request::Parts};
use http_body::Frame;
use serde::Serialize;

use self::{
    lines::Lines,
    turns::{Turn, Turns},
};
use super::{buckets, kv, strong, unexpected};
use crate::{
    activity::Phase,
    body::RequestBody,
    headers,
    idempotency::Keyed,
    limits::{BATCH_LINE_OVERHEAD, BATCH_WINDOW},
    parameters::{self, invalid},
    problem::{Handled, Problem},
    response::{self, Body, Response},
    siblings::{self, Sibling},
    state::Connection,
};

/// Finished results are combined into one frame until it has this many bytes.
const FRAME_BYTES: usize = 64 << 10;

/// `POST /v1/batch`.
pub(crate) async fn run(connection: &Rc<Connection>, head: Parts, body: RequestBody, entered: Entered) -> Handled {
    let [atomic, timeout] = parameters::parse(head.uri.query(), ["atomic", "timeout"])?;
    buckets::accept_json(&head.headers)?;
    headers::refuse_encoding(&head.headers)?;
    if parameters::flag("atomic", atomic)? == Some(true) {
        let timeout = parameters::given("timeout", &timeout, parameters::timeout)?;
        return atomic::run(connection, head, body, timeout).await;
    }
    if timeout.is_some() {
        return Err(invalid(
            "timeout",
            "only an atomic batch has one; give each line its own",
        ));
    }
    headers::refuse_session(&head.headers)?;
    let turns = Keyed::of(&head).map(Turns::new);
    drop(head);
    let max_value_bytes = connection.max_value_bytes();
    let mut lines = Lines::new(body, max_value_bytes.div_ceil(3) * 4 + BATCH_LINE_OVERHEAD);
    connection.activity.enter(Phase::Stream);
    std::future::poll_fn(|cx| lines.poll_check(cx)).await?;
    // Read the first line before the response begins. After that, hyper no longer sends `100 Continue`, and a client that
    // waits for it would never send its batch.
    let first = std::future::poll_fn(|cx| lines.poll_next(cx)).await;
    let mut batch = Batch {
        connection: Rc::clone(connection),
        ended: first.is_none(),
        lines,
        started: 0,
        turns,
        window: VecDeque::new(),
        _entered: entered,
    };
    if let Some(line) = first {
        let slot = batch.start(line);
        batch.window.push_back(slot);
    }
    Ok(respond(Body::Stream(Box::pin(batch))))
}

fn respond(results: Body) -> Response {
    response::typed(StatusCode::OK, "application/x-ndjson", results)
}

/// A batch in progress. It is also the response's body, which consists of the results.
struct Batch {
    connection: Rc<Connection>,
    lines: Lines,
    ended: bool,
    /// How many lines have been started.
    started: u64,
    /// If the batch has an `Idempotency-Key`.
    turns: Option<Turns>,
    window: VecDeque<Slot>,
    /// The whole batch counts as one request in progress.
    _entered: Entered,
}

/// An operation in progress, or a result that waits for earlier ones.
enum Slot {
    Running(Pin<Box<dyn Future<Output = Bytes>>>),
    Done(Bytes),
}

impl Slot {
    fn poll(&mut self, cx: &mut Context<'_>) {
        if let Slot::Running(future) = self
            && let Poll::Ready(result) = future.as_mut().poll(cx)
        {
            *self = Slot::Done(result);
        }
    }
}

impl http_body::Body for Batch {
    type Data = Bytes;
    type Error = !;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, !>>> {
        let batch = self.get_mut();
        batch.window.iter_mut().for_each(|slot| slot.poll(cx));
        batch.fill(cx);
        if let Some(results) = batch.take_results() {
            return Poll::Ready(Some(Ok(Frame::data(results))));
        }
        let activity = &batch.connection.activity;
        if batch.ended && batch.window.is_empty() {
            activity.enter(Phase::Answering);
            return Poll::Ready(None);
        }
        // The sweep limits only the time spent waiting for the client. The node limits the time of each operation.
        let phase = if batch.window.is_empty() {
            Phase::Stream
        } else {
            Phase::Working
        };
        if activity.phase() != phase {
            activity.enter(phase);
        }
        Poll::Pending
    }
}

impl Batch {
    /// Starts operations while there are lines and the window has room. While the node is overloaded, only one is in progress.
    fn fill(&mut self, cx: &mut Context<'_>) {
        while !self.ended && self.window.len() < BATCH_WINDOW {
            if !self.window.is_empty() && (self.connection.is_overloaded() || self.connection.gate().has_many_unsent())
            {
                return;
            }
            match self.lines.poll_next(cx) {
                Poll::Pending => return,
                Poll::Ready(None) => self.ended = true,
                Poll::Ready(Some(line)) => {
                    let mut slot = self.start(line);
                    slot.poll(cx);
                    self.window.push_back(slot);
                }
            }
        }
    }

    fn start(&mut self, line: Result<Bytes, Problem>) -> Slot {
        self.started += 1;
        line.and_then(|line| self.admit(line)).unwrap_or_else(|problem| {
            self.connection.server.metrics.line(Some(&problem));
            Slot::Done(refusal(&problem))
        })
    }

    /// Starts the operation in a line, if it is valid and there is enough memory for it.
    fn admit(&mut self, line: Bytes) -> Result<Slot, Problem> {
        let (connection, bytes) = (Rc::clone(&self.connection), line.len());
        let (request, late) = operation::parse(&line, connection.max_value_bytes())?;
        // A line that finds no room has its turn too, so that its retry gets the same one.
        let is_read = matches!(request.operation, Operation::Get);
        let turns = self.turns.as_mut().filter(|_| !is_read);
        let mut turn = turns.map(|turns| turns.add(self.started, line, &request));
        let held = connection.gate().hold(bytes)?;
        let mut running = Box::pin(async move {
            let result = work(&connection, request, late, turn.as_deref_mut()).await;
            drop(held);
            if let Some(turn) = turn {
                turn.end(result.as_ref().err());
            }
            connection.server.metrics.line(result.as_ref().err());
            result.unwrap_or_else(|problem| refusal(&problem))
        });
        if !is_read {
            return Ok(Slot::Running(running));
        }
        // The read begins now, in its order. It ends in a task of its own, so that its value counts as unsent even if nobody polls the batch.
        if let Poll::Ready(result) = running.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return Ok(Slot::Done(result));
        }
        let task = tokio::task::spawn_local(running);
        Ok(Slot::Running(Box::pin(async {
            task.await.unwrap_or_else(|_| refusal(&unexpected()))
        })))
    }

    /// Takes the finished results that are next in order, if any.
    fn take_results(&mut self) -> Option<Bytes> {
        let mut results = BytesMut::new();
        while results.len() < FRAME_BYTES
            && let Some(Slot::Done(next)) = self.window.front()
            && (results.is_empty() || next.len() < LARGE_ANSWER_BYTES)
            && let Some(Slot::Done(result)) = self.window.pop_front()
        {
            // A copy of a large result would no longer count as unsent.
            let is_last = !matches!(self.window.front(), Some(Slot::Done(_)));
            if results.is_empty() && (is_last || result.len() >= LARGE_ANSWER_BYTES) {
                return Some(result);
            }
            results.extend_from_slice(&result);
        }
        (!results.is_empty()).then(|| results.freeze())
    }
}

/// Runs the operation of a line. `late` is its refusal, if its time of expiry has passed.
async fn work(
    connection: &Rc<Connection>,
    mut request: KeyRequest,
    late: Option<Failure>,
    turn: Option<&mut Turn>,
) -> Result<Bytes, Problem> {
    if let Some(turn) = turn {
        request.idempotency = Box::pin(turn.begin(connection, &request.bucket)).await?;
    }
    if let Some(late) = late {
        // It is refused, unless it is the retry of a line that was done.
        let transacted = Box::pin(strong::first_answer(connection, request, late)).await?;
        let count = match &transacted.results[..] {
            [LineResult::Counted(count)] => Some(*count),
            _ => None,
        };
        return Ok(written(transacted.revision, count).to_bytes());
    }
    let address = (request.bucket.clone(), request.key.clone());
    let is_read = matches!(request.operation, Operation::Get);
    let result = result(kv::ask(connection, Session::No, request).await?, &address);
    if is_read {
        Ok(connection.gate().unsent(result)?)
    } else {
        Ok(result)
    }
}

/// One result. Members that do not apply are left out.
#[derive(Default, Serialize)]
struct ResultLine<'r> {
    status: u16,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    value: Option<Sibling<'r>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    siblings: Option<Vec<Sibling<'r>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<&'r Problem>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<&'r str>,
    #[serde(flatten, skip_serializing_if = "Option::is_none")]
    revised: Option<Revised>,
    #[serde(skip_serializing_if = "Option::is_none")]
    count: Option<i128>,
    /// When the counter expires. A value has a member of its own for this.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    /// Like `Annulus-Region`.
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<&'r str>,
    /// Like `Annulus-Behind`.
    #[serde(skip_serializing_if = "Option::is_none")]
    behind: Option<u64>,
}

/// What a result in a strong bucket has instead of a context.
#[derive(Serialize)]
struct Revised {
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    etag: String,
}

impl Revised {
    /// 0 stands for no value.
    fn at(revision: u64) -> Revised {
        Revised {
            revision: (revision > 0).then_some(revision),
            etag: response::etag_text(revision.into()),
        }
    }
}

impl ResultLine<'_> {
    fn to_bytes(&self) -> Bytes {
        let mut line = Vec::from(response::to_json(self));
        line.push(b'\n');
        line.into()
    }
}

fn refusal(problem: &Problem) -> Bytes {
    ResultLine {
        status: problem.status().as_u16(),
        problem: Some(problem),
        ..ResultLine::default()
    }
    .to_bytes()
}

fn written(revision: Option<u64>, count: Option<Count>) -> ResultLine<'static> {
    ResultLine {
        status: 204,
        revised: revision.map(Revised::at),
        count: count.map(|count| count.value),
        expires: count.and_then(|count| count.expires).map(response::time),
        ..ResultLine::default()
    }
}

fn result(answer: Answer, (bucket, key): &(Bucket, Key)) -> Bytes {
    match answer {
        Answer::Written(answer) => ResultLine {
            context: answer.revision.is_none().then_some(answer.token.as_str()),
            region: answer.region.as_deref(),
            ..written(answer.revision, answer.count)
        }
        .to_bytes(),
        Answer::Found(found) => {
            let revised = revision_of(found.etag).map(Revised::at);
            let problem = found.versions.is_empty().then(|| kv::no_such_key(bucket, key));
            let mut line = ResultLine {
                problem: problem.as_ref(),
                context: revised.is_none().then_some(found.token.as_str()),
                revised,
                region: found.region.as_deref(),
                behind: found.behind.map(|behind| behind.as_secs()),
                ..ResultLine::default()
            };
            match &found.versions[..] {
                [] => line.status = 404,
                [version] => (line.status, line.value) = (200, Some(Sibling::from(version))),
                versions => (line.status, line.siblings) = (300, Some(siblings::list(versions))),
            }
            line.to_bytes()
        }
        _ => refusal(&unexpected()),
    }
}
