//! Accepts connections and serves them, and drains them on shutdown.

use std::{
    future::poll_fn, io, net::SocketAddr, num::NonZeroUsize, os::fd::AsRawFd as _, pin::pin, rc::Rc, task::Poll,
    thread, time::Duration,
};

use annulus_gateway::Held;
use annulus_security::Stream;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{
    net::{TcpListener, TcpStream},
    runtime::Handle,
    sync::{mpsc, oneshot},
    task::{JoinSet, LocalSet},
};

use crate::{
    activity::Phase,
    connection::Socket,
    limits::READ_BUFFER_BYTES,
    metrics::increment,
    route,
    state::{Api, Connection, Server},
    surplus,
};

/// Pause before accepting again after an error that affects all connections, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// So many refusals may wait for their requests. They take file descriptors that are kept for others.
const MOST_REFUSING: usize = 8;

/// The kernel takes more of an answer once less than this is unsent. By default it waits until megabytes have left, and a slow reader would look stalled.
#[cfg(target_os = "linux")]
const UNSENT_BYTES: u32 = 128 << 10;

/// Serves the API on `listener` until `shutdown` resolves, then drains the connections.
///
/// Draining accepts no new connections, closes idle ones at once, and finishes the requests in progress. The function
/// returns when all connections are closed. It has no time limit for this, so the caller must set one.
///
/// Must be called inside a [`tokio::task::LocalSet`], because every connection is a local task.
///
/// ```
/// use std::{future, sync::Arc};
///
/// use annulus_coordinator::{Answer, Reply, Request};
/// use annulus_gateway::{GateLimits, Gateway, Service};
/// use annulus_http::{Api, Limits, serve};
/// use tokio::sync::oneshot;
///
/// struct AlwaysReady;
/// impl Service for AlwaysReady {
///     fn call(&self, _: Request) -> oneshot::Receiver<Reply> {
///         let (answer, answered) = oneshot::channel();
///         let _ = answer.send(Ok(Answer::Ready { warning: None }));
///         answered
///     }
/// }
///
/// # fn main() -> std::io::Result<()> {
/// let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
/// tokio::task::LocalSet::new().block_on(&runtime, async {
///     let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await?;
///     let gateway = Gateway::new(AlwaysReady, Arc::default(), GateLimits::default());
///     serve(listener, Api::new(gateway, Limits::default(), Arc::default()), future::ready(())).await;
///     Ok(())
/// })
/// # }
/// ```
pub async fn serve(listener: TcpListener, api: Api, shutdown: impl Future<Output = ()>) {
    let server = Server::new(api);
    let accept = async {
        accept(
            &listener,
            &server,
            |stream, from, connected| open_connection(&server, stream, from, connected),
            shutdown,
        )
        .await;
        drop(listener);
    };
    run_until_drained(&server, accept).await;
}

/// Serves the API like [`serve`], on several threads. An extra thread accepts the connections, and gives them to the others in
/// turn. So clients are served even while the calling thread hangs.
///
/// # Errors
/// If a thread cannot be started.
pub async fn serve_on_threads(
    listener: TcpListener,
    mut api: Api,
    threads: NonZeroUsize,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    api.home = Some(Handle::current());
    let (mut streams, mut running) = (Vec::new(), JoinSet::new());
    for _ in 0..threads.get() {
        let ((give, given), api) = (mpsc::unbounded_channel(), api.clone());
        streams.push(give);
        running.spawn(start_thread("annulus-http", move || serve_given(given, api))?);
    }
    let mut turn = 0;
    let deal = move |stream: TcpStream, from, connected| {
        turn = (turn + 1) % streams.len();
        // This fails only if the socket cannot be deregistered. Then the client sees the connection close.
        if let Ok(stream) = stream.into_std() {
            let _ = streams[turn].send((stream, from, connected));
        }
    };
    let (listener, (stop, stopped)) = (listener.into_std()?, oneshot::channel::<()>());
    let accepting = start_thread("annulus-accept", async move || {
        accept(&TcpListener::from_std(listener)?, &api, deal, async {
            _ = stopped.await
        })
        .await;
        Ok(())
    })?;
    let stopping = async {
        shutdown.await;
        drop(stop);
        Ok(())
    };
    tokio::try_join!(accepting, stopping)?;
    running.join_all().await.into_iter().collect()
}

/// Starts a thread with a runtime of its own. The returned future has the result of its work.
fn start_thread<F: Future<Output = io::Result<()>>>(
    name: &'static str,
    work: impl FnOnce() -> F + Send + 'static,
) -> io::Result<impl Future<Output = io::Result<()>>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let (done, result) = oneshot::channel();
    let work = move || done.send(LocalSet::new().block_on(&runtime, work()));
    thread::Builder::new().name(name.to_owned()).spawn(work)?;
    Ok(async { result.await.map_err(io::Error::other)? })
}

/// Serves the connections that are sent to it, until the channel and all of them are closed.
async fn serve_given(
    mut given: mpsc::UnboundedReceiver<(std::net::TcpStream, SocketAddr, Held)>,
    api: Api,
) -> io::Result<()> {
    let server = Server::new(api);
    let receive = async {
        while let Some((stream, from, connected)) = given.recv().await {
            if let Ok(stream) = TcpStream::from_std(stream) {
                open_connection(&server, stream, from, connected);
            }
        }
    };
    run_until_drained(&server, receive).await;
    Ok(())
}

/// Runs until no more connections come and all are closed.
async fn run_until_drained(server: &Server, connections: impl Future<Output = ()>) {
    let work = async {
        connections.await;
        server.drain().await;
    };
    tokio::select! {
        () = work => {}
        never = server.sweep() => never,
    }
}

async fn accept(
    listener: &TcpListener,
    api: &Api,
    mut give: impl FnMut(TcpStream, SocketAddr, Held),
    shutdown: impl Future<Output = ()>,
) {
    let (mut shutdown, mut refusing) = (pin!(shutdown), JoinSet::new());
    loop {
        let accepted = tokio::select! {
            biased;
            () = &mut shutdown => return,
            accepted = listener.accept() => accepted,
        };
        match accepted {
            Ok((stream, from)) => match admit(&stream, api) {
                Ok(connected) => give(stream, from, connected),
                Err(reason) => {
                    increment(&api.metrics.refused);
                    increment(&api.metrics.overloaded);
                    warn(reason);
                    // An answer with TLS would need a handshake.
                    if !api.gateway.has_tls() {
                        while refusing.try_join_next().is_some() {}
                        if refusing.len() < MOST_REFUSING {
                            refusing.spawn(surplus::refuse(stream, api.limits.sites.clone()));
                        } else {
                            surplus::refuse_unread(&stream);
                        }
                    }
                }
            },
            Err(error) if concerns_one_connection(&error) => {}
            Err(error) => {
                increment(&api.metrics.accept_errors);
                warn(&error.to_string());
                tokio::select! {
                    () = &mut shutdown => return,
                    () = tokio::time::sleep(ACCEPT_PAUSE) => {}
                }
            }
        }
    }
}

/// Counts the connection, or says which limit has been reached.
fn admit(stream: &TcpStream, api: &Api) -> Result<Held, &'static str> {
    let descriptor = usize::try_from(stream.as_raw_fd()).unwrap_or(usize::MAX);
    if descriptor >= api.limits.files {
        return Err(
            "the other file descriptors are for the storage engine and for peers; raise the limit with ulimit -n",
        );
    }
    api.gateway.gate.connect().ok_or("--max-connections has been reached")
}

/// Logs a line for each connection. The program limits how often the same line appears, and counts the others.
fn warn(reason: &str) {
    tracing::warn!("cannot accept connections of clients: {reason}; open ones are not affected");
}

/// Whether only one connection failed, usually because its client left early. Others can be accepted at once.
fn concerns_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(
        error.kind(),
        ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted
    )
}

fn open_connection(server: &Rc<Server>, stream: TcpStream, from: SocketAddr, connected: Held) {
    let number = increment(&server.metrics.accepted);
    // This fails only if the socket is already closed, and then the first read fails too.
    let _ = stream.set_nodelay(true);
    #[cfg(target_os = "linux")]
    let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES);
    tokio::task::spawn_local(run(server.open(number, from, connected), stream));
}

/// Does the TLS handshake, if the client wants one. `None` if it fails, is overdue, or the node stops.
async fn handshake(open: &Connection, stream: TcpStream) -> Option<Stream> {
    let (server, activity) = (&open.server, &open.activity);
    let mut accept = pin!(async {
        stream.readable().await.ok()?;
        // It has as much time as the head of a request.
        activity.enter(Phase::Head);
        open.handshake(stream).await
    });
    let accepted = poll_fn(|cx| {
        activity.keep_waker(cx.waker());
        if activity.is_abandoned() || server.is_closing() {
            return Poll::Ready(None);
        }
        accept.as_mut().poll(cx)
    });
    accepted.await.inspect(|_| activity.enter(Phase::Idle))
}

/// Serves one connection until it ends, is overdue, or is drained.
async fn run(open: Rc<Connection>, stream: TcpStream) {
    let (server, activity) = (&open.server, &open.activity);
    let stream = if server.gateway.has_tls() {
        let Some(stream) = Box::pin(handshake(&open, stream)).await else {
            return;
        };
        stream
    } else {
        Stream::Plain(stream)
    };
    let io = TokioIo::new(Socket::new(stream, Rc::clone(activity)));
    let service = service_fn(|request| {
        let connection = Rc::clone(&open);
        connection.activity.begin_request();
        route::answer(connection, request)
    });
    let mut connection = pin!(
        http1::Builder::new()
            .header_read_timeout(None)
            // A client may close its sending side and still read the response (RFC 9112 §9.6). `nc` does this.
            .half_close(true)
            .max_header_size(server.limits.max_header_bytes)
            .max_buf_size(READ_BUFFER_BYTES.max(server.limits.max_header_bytes))
            .serve_connection(io, service)
    );
    let mut shutdown_started = false;
    poll_fn(|cx| {
        activity.keep_waker(cx.waker());
        if activity.is_abandoned() {
            return Poll::Ready(());
        }
        if !shutdown_started && server.must_end(activity) {
            shutdown_started = true;
            connection.as_mut().graceful_shutdown();
        }
        // An error means that the client disconnected, or that hyper has already refused its request.
        connection.as_mut().poll(cx).map(drop)
    })
    .await;
}
