//! Refuses connections above the limit, in a way that each kind of client understands.

use std::{future, time::Duration};

use http::request::Parts;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpStream, time::timeout};

use crate::{
    problem::{Problem, TOO_MANY_CONNECTIONS},
    response::Body,
    routes::feed,
    sites::Sites,
};

/// How long to wait for the request, and then for the rest of it. It usually arrives together with its connection.
const PATIENCE: Duration = Duration::from_millis(100);

/// Answers one request, and closes the connection.
pub(crate) async fn refuse(stream: TcpStream, sites: Sites) {
    if timeout(PATIENCE, stream.peek(&mut [0])).await.is_err() {
        return refuse_unread(&stream);
    }
    let service =
        service_fn(|request: http::Request<_>| future::ready(Ok::<_, !>(answer(&request.into_parts().0, &sites))));
    let answering = http1::Builder::new()
        .header_read_timeout(None)
        .half_close(true)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service);
    let _ = timeout(PATIENCE, answering).await;
}

/// Answers without waiting for the request.
pub(crate) fn refuse_unread(stream: &TcpStream) {
    // The response fits into the buffer of a new socket. If the write fails anyway, the client only sees the connection close.
    let _ = socket2::SockRef::from(stream).send(&problem().to_last_response());
}

fn answer(head: &Parts, sites: &Sites) -> http::Response<String> {
    let preflight = sites.answer_preflight(head);
    let mut response = preflight.unwrap_or_else(|| feed::respond_to(feed::start_of_events(head), problem()));
    sites.sharing(&head.headers).describe(response.headers_mut());
    response.map(|body| match body {
        Body::Full(text) => String::from_utf8_lossy(&text).into_owned(),
        Body::Stream(_) => String::new(),
    })
}

fn problem() -> Problem {
    TOO_MANY_CONNECTIONS
        .because("the node has reached its limit of open connections; use fewer, or another node")
        .fact("outcome", "none")
}
