//! The socket of a connection. It records activity for the timeouts, and replaces hyper's own error responses with
//! problem documents.
//!
//! If the server closes a connection while the client is still sending, the client's kernel may discard the response.
//! So the socket first discards input until the client has closed its side.

use std::{
    io::{self, IoSlice},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use annulus_security::Stream;
use bytes::{Buf as _, Bytes};
use smallvec::SmallVec;
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::Sleep,
};

use crate::{
    activity::{Activity, Phase},
    problem::{HEADERS_TOO_LARGE, MALFORMED_REQUEST, Problem, URI_TOO_LONG},
};

/// A response of up to this size is copied into one buffer, because `send` costs the system less than `writev`.
const COPIED_BYTES: usize = 2 << 10;

/// A stream that records its reads and writes in an [`Activity`].
#[derive(Debug)]
pub(crate) struct Socket {
    stream: Stream,
    activity: Rc<Activity>,
    /// The response that replaces hyper's own when hyper cannot parse a head.
    refusal: Bytes,
    /// Ends a pause that began when a request was refused.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Socket {
    pub(crate) fn new(stream: Stream, activity: Rc<Activity>) -> Self {
        Self {
            stream,
            activity,
            refusal: Bytes::new(),
            pause: None,
        }
    }

    /// Waits until the client may send again.
    fn poll_pause(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if let Some(pause) = self.activity.take_pause() {
            self.pause = Some(Box::pin(tokio::time::sleep(pause)));
        }
        if let Some(pause) = &mut self.pause {
            let is_over = pause.as_mut().poll(cx).is_ready();
            // Clients that have left must not take up connections. hyper does not notice that before it writes.
            if !is_over && !self.stream.has_ended(cx) {
                return Poll::Pending;
            }
            self.pause = None;
        }
        Poll::Ready(())
    }

    /// Whether a write now is hyper's own error response. hyper writes one only while no request is in progress, and
    /// then closes the connection.
    fn is_refusal(&self) -> bool {
        matches!(self.activity.phase(), Phase::Idle | Phase::Head)
    }

    fn refuse(&mut self, status_line: &[u8]) {
        self.refusal =
            unparsed(status_line, self.activity.recent.borrow().begins_with_a_long_line()).to_last_response();
        self.activity.cut_short();
        self.activity.enter(Phase::Answering);
    }

    fn poll_refusal(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.refusal.is_empty() {
            let written = Pin::new(&mut self.stream).poll_write(cx, &self.refusal);
            let written = ready!(note_write(&self.activity, written))?;
            self.refusal.advance(written);
        }
        Poll::Ready(Ok(()))
    }

    /// Flushes or shuts down. With TLS this writes, so a client that does not read can block it.
    fn poll_sent(
        &mut self,
        cx: &mut Context<'_>,
        send: impl FnOnce(Pin<&mut Stream>, &mut Context<'_>) -> Poll<io::Result<()>>,
    ) -> Poll<io::Result<()>> {
        let sent = send(Pin::new(&mut self.stream), cx);
        note_write(&self.activity, sent.map_ok(|()| 0)).map_ok(drop)
    }

    /// Discards input until the client closes its side. The sweep closes the connection if this takes too long.
    fn poll_linger(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let mut scratch = [0; 8 << 10];
        loop {
            let mut buffer = ReadBuf::new(&mut scratch);
            match ready!(Pin::new(&mut self.stream).poll_read(cx, &mut buffer)) {
                Ok(()) if !buffer.filled().is_empty() => {}
                _ => return Poll::Ready(()),
            }
        }
    }
}

/// The problem with a head that hyper could not parse, derived from the status line of hyper's own response.
fn unparsed(status_line: &[u8], is_long_line: bool) -> Problem {
    match status_line.get(9..12) {
        Some(b"414") => URI_TOO_LONG.because("the request line is too long"),
        Some(b"431") if is_long_line => URI_TOO_LONG.because("the request line is too long"),
        Some(b"431") => HEADERS_TOO_LARGE.because("the request has too many headers, or they are too large"),
        _ => MALFORMED_REQUEST.because("the request line or a header is not valid HTTP/1.1"),
    }
}

fn note_write(activity: &Activity, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
    match &written {
        Poll::Pending => activity.note_write_blocked(),
        Poll::Ready(written) => activity.note_write(*written.as_ref().unwrap_or(&0)),
    }
    written
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_pause(cx));
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
        if let Some(read @ [_, ..]) = buffer.filled().get(before..) {
            self.activity.note_read(read);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.is_refusal() {
            self.refuse(bytes);
            return Poll::Ready(Ok(bytes.len()));
        }
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        note_write(&self.activity, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.is_refusal() {
            self.refuse(slices.first().map_or(&[], |first| first));
            return Poll::Ready(Ok(slices.iter().map(|slice| slice.len()).sum()));
        }
        let stream = Pin::new(&mut self.stream);
        let written = match slices {
            [only] => stream.poll_write(cx, only),
            [head, body] if head.len() + body.len() <= COPIED_BYTES => {
                let mut both = SmallVec::<u8, COPIED_BYTES>::new();
                both.extend_from_slice_copy(head);
                both.extend_from_slice_copy(body);
                stream.poll_write(cx, &both)
            }
            _ => stream.poll_write_vectored(cx, slices),
        };
        note_write(&self.activity, written)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_refusal(cx))?;
        ready!(self.poll_sent(cx, AsyncWrite::poll_flush))?;
        self.activity.note_flushed();
        // hyper flushes whenever the connection's task runs.
        if self.activity.phase() == Phase::Waiting && self.stream.has_ended(cx) {
            self.activity.abandon();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.activity.phase() != Phase::Lingering {
            ready!(self.poll_refusal(cx))?;
            ready!(self.poll_sent(cx, AsyncWrite::poll_shutdown))?;
            self.activity.enter(Phase::Lingering);
        }
        if self.activity.is_cut_short() {
            ready!(self.poll_linger(cx));
        }
        Poll::Ready(Ok(()))
    }
}
