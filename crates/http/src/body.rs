//! Reads request bodies within the memory limit.

use std::{
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use annulus_gateway::{Gate, Held};
use bytes::Bytes;
use http::request::Parts;
use http_body::Body as _;
use hyper::body::Incoming;

use crate::{
    activity::{Activity, Phase},
    limits::{MAX_DECLARATION_BYTES, READ_BUFFER_BYTES},
    problem::{MALFORMED_REQUEST, Problem, VALUE_TOO_LARGE},
    routes::buckets::accept_json,
    state::Connection,
    text,
};

/// The body of a request. If it is dropped before it was read to the end, the connection closes after the response.
pub(crate) struct RequestBody {
    incoming: Incoming,
    activity: Rc<Activity>,
    ended: bool,
}

impl RequestBody {
    pub(crate) fn new(incoming: Incoming, activity: Rc<Activity>) -> Self {
        let ended = incoming.is_end_stream();
        Self {
            incoming,
            activity,
            ended,
        }
    }

    /// Reads the whole body. The caller keeps the returned reservation for as long as it uses the bytes.
    ///
    /// Fails with `413` if the body is longer than `limit`, and with `429` if the memory for bodies is used up. A
    /// declared length is checked first, so a client that waits for `100 Continue` need not send the body.
    pub(crate) async fn read(mut self, limit: usize, gate: &Gate) -> Result<(Bytes, Held), Problem> {
        let declared = self
            .incoming
            .size_hint()
            .exact()
            .map(|length| usize::try_from(length).unwrap_or(usize::MAX));
        if declared.is_some_and(|length| length > limit) {
            return Err(too_large(limit));
        }
        let mut held = gate.body(declared.unwrap_or(0))?;
        if self.ended {
            return Ok((Bytes::new(), held));
        }
        self.activity.enter(Phase::Body);
        let mut value = Vec::new();
        while let Some(data) = self.data().await? {
            if value.len() + data.len() > limit {
                return Err(too_large(limit));
            }
            held.grow(data.len())?;
            if value.is_empty() {
                value.reserve_exact(declared.unwrap_or(data.len()));
            }
            // Copied into a buffer of the exact size, because the value may be kept long after the request. A slice of
            // the connection's larger read buffer would keep all of that in memory.
            value.extend_from_slice(&data);
        }
        self.activity.enter(Phase::Working);
        Ok((value.into(), held))
    }

    /// Reads the JSON body of a request that is not about keys, and notes it for the audit log.
    pub(crate) async fn document(self, connection: &Connection, head: &Parts) -> Result<Bytes, Problem> {
        accept_json(&head.headers)?;
        let (body, _held) = self.read(MAX_DECLARATION_BYTES, connection.gate()).await?;
        let document = body.slice_ref(text::json(&body)?);
        connection.note_document(document.clone());
        Ok(document)
    }

    /// Reads and discards a short body, so that the connection can stay open after the response. A new connection would cost the
    /// node more.
    pub(crate) async fn discard_if_short(mut self) {
        let longest = self.incoming.size_hint().upper().unwrap_or(u64::MAX);
        if longest <= READ_BUFFER_BYTES as u64 {
            self.activity.enter(Phase::Body);
            while let Ok(Some(_)) = self.data().await {}
        }
    }

    async fn data(&mut self) -> Result<Option<Bytes>, Problem> {
        std::future::poll_fn(|cx| self.poll_data(cx)).await
    }

    /// The next part of the body; `None` at the end. Trailers are skipped.
    pub(crate) fn poll_data(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Problem>> {
        while !self.ended {
            match ready!(Pin::new(&mut self.incoming).poll_frame(cx)) {
                None => self.ended = true,
                Some(Err(_)) => {
                    return Poll::Ready(Err(MALFORMED_REQUEST.because("the body is incomplete or badly encoded")));
                }
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        return Poll::Ready(Ok(Some(data)));
                    }
                }
            }
        }
        Poll::Ready(Ok(None))
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if !self.ended {
            self.activity.cut_short();
        }
    }
}

fn too_large(limit: usize) -> Problem {
    VALUE_TOO_LARGE
        .because(format!("the body is longer than {limit} bytes"))
        .fact("limit", limit)
}
