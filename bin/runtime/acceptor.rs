//! Accepts connections from peers, and reads their messages after a successful handshake.
//!
//! A connection without a handshake costs at most a socket, five seconds, and 4 KiB, or 200 KiB with TLS.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use annulus_membership::{Hello, HelloError};
use annulus_node::Input;
use annulus_protocol::{
    FrameError, FrameReader, Handshake, HandshakeError, Heartbeat, Message, MessageError, Opening, Refused, Unpacker,
};
use annulus_ring::NodeId;
use annulus_security::{Actor, AuditEvent, HandshakeError as TlsError, Port, Presented, Stream};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use super::connections::{Connections, HANDSHAKE_TIMEOUT, are_far, prepare};
use super::delay_line::DelayLine;
use super::files::Files;
use super::outbox::send;
use super::repeats::Repeats;
use super::trust::{self, Untrusted};
use super::waiting_room::{MAX_HANDSHAKES, Seat, WaitingRoom};

/// Pause after the system failed to accept a connection, for example because it has no free file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Why this node closed a connection, or lost it.
#[derive(Debug, thiserror::Error)]
enum PeerError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("no complete handshake within {HANDSHAKE_TIMEOUT:?}")]
    Silent,
    #[error("closed a connection, because {MAX_HANDSHAKES} have not finished their handshake")]
    Crowded,
    #[error(transparent)]
    Tls(TlsError),
    #[error(transparent)]
    Untrusted(#[from] Untrusted),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("handshake refused: {0}")]
    Refused(Refused),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Message(#[from] MessageError),
}

/// Accepts and serves the incoming connections of a node's peers.
pub(crate) struct Acceptor {
    connections: Rc<Connections>,
    waiting_room: WaitingRoom,
    /// Keeps open the connection on which each peer sends. Replacing an entry closes the peer's older connection. Sending [`Leaving`]
    /// makes the peer close it.
    keep_open: RefCell<BTreeMap<NodeId, oneshot::Sender<Leaving>>>,
    /// Ends the task that accepts connections.
    accepting: RefCell<Option<AbortHandle>>,
    repeats: Repeats,
    tasks: RefCell<JoinSet<()>>,
}

/// This node is about to stop.
struct Leaving;

/// A connection after the handshake.
struct Greeted {
    hello: Hello,
    /// Set if the peer is in another region: how long a message takes.
    distance: Option<Duration>,
    frames: FrameReader,
}

impl Acceptor {
    /// Accepts peers from now on.
    pub(crate) fn start(listener: Rc<TcpListener>, connections: Rc<Connections>) -> Rc<Acceptor> {
        let acceptor = Rc::new(Acceptor {
            connections,
            waiting_room: WaitingRoom::default(),
            keep_open: RefCell::default(),
            accepting: RefCell::default(),
            repeats: Repeats::default(),
            tasks: RefCell::default(),
        });
        let accept = Rc::clone(&acceptor).accept(listener);
        let accepting = acceptor.tasks.borrow_mut().spawn_local(accept);
        acceptor.accepting.replace(Some(accepting));
        acceptor
    }

    /// Makes all peers close their connections, and returns when they have done so. What they had sent before has arrived then.
    ///
    /// A peer closes its connection as soon as this side can no longer write, and uses other nodes from then on.
    pub(crate) async fn leave(&self) {
        if let Some(accepting) = self.accepting.take() {
            accepting.abort();
        }
        for keep_open in self.keep_open.take().into_values() {
            // It fails if the connection has just ended.
            let _ = keep_open.send(Leaving);
        }
        let mut tasks = self.tasks.take();
        while tasks.join_next().await.is_some() {}
    }

    /// Stops accepting, closes every connection, and returns when all tasks have ended.
    pub(crate) async fn close(&self) {
        let mut tasks = self.tasks.take();
        tasks.shutdown().await;
    }

    async fn accept(self: Rc<Self>, listener: Rc<TcpListener>) {
        loop {
            match listener.accept().await {
                Ok((socket, address)) if !has_room(&socket) => {
                    self.warn(
                        &address.to_string(),
                        "refused a connection, because the last file descriptors are for the disk",
                    );
                }
                Ok((socket, address)) => {
                    let seat = self.waiting_room.enter(address.ip());
                    let mut tasks = self.tasks.borrow_mut();
                    // Remove the tasks that have ended; otherwise the set would grow for ever.
                    while tasks.try_join_next().is_some() {}
                    tasks.spawn_local(Rc::clone(&self).serve(socket, address, seat));
                }
                Err(error) => {
                    self.warn("unknown", &format!("cannot accept connections: {error}; trying again"));
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(self: Rc<Self>, socket: TcpStream, address: SocketAddr, seat: Seat) {
        prepare(&socket);
        let mut presented = None;
        let error = match self.open_and_run(socket, address, seat, &mut presented).await {
            Ok(()) => return,
            // Not worth a warning: the failure detector and the dialling side notice it too.
            Err(PeerError::Io(error) | PeerError::Tls(TlsError::Io(error))) => {
                return tracing::debug!(%address, %error, "lost the connection of a peer");
            }
            Err(error) => error,
        };
        self.warn(&address.to_string(), &error.to_string());
        if matches!(
            error,
            PeerError::Tls(_) | PeerError::Untrusted(_) | PeerError::Refused(_)
        ) {
            self.connections.security.audit().record(&AuditEvent::Refused {
                actor: Actor::new(address, presented.as_ref()),
                port: Port::Peers.as_str(),
                request: None,
                request_id: None,
                reason: error.to_string(),
            });
        }
    }

    /// Sets `presented` to the caller's certificate as soon as that is known.
    async fn open_and_run(
        &self,
        socket: TcpStream,
        address: SocketAddr,
        seat: Seat,
        presented: &mut Option<Presented>,
    ) -> Result<(), PeerError> {
        let security = &self.connections.security;
        let open = async {
            let opened = security.accept(socket, Port::Peers, address.ip()).await;
            let opened = opened.map_err(PeerError::Tls)?;
            *presented = opened.presented;
            let mut stream = opened.stream;
            let greeted = self.greet(&mut stream, presented.as_ref()).await?;
            Ok(greeted.map(|greeted| (stream, greeted)))
        };
        let opened = tokio::select! {
            opened = tokio::time::timeout(HANDSHAKE_TIMEOUT, open) => opened.unwrap_or(Err(PeerError::Silent)),
            _ = seat => Err(PeerError::Crowded),
        };
        let Some((stream, greeted)) = opened? else {
            return Ok(());
        };
        self.connections.on_caller(greeted.hello.record.id(), address.ip());
        tokio::select! {
            biased;
            why = trust::until_distrusted(security, presented.as_ref()) => Err(why.into()),
            ended = self.run_connection(stream, greeted) => ended,
        }
    }

    /// Reads the caller's hello and answers it. Returns `None` if it closed the connection, is this node itself, or looks for another node.
    async fn greet(&self, socket: &mut Stream, presented: Option<&Presented>) -> Result<Option<Greeted>, PeerError> {
        let mut handshake = Handshake::new();
        if let Err(why) = trust::check_certificate(&self.connections.security, presented) {
            // Unread bytes would make the system reset the connection, and the caller might not learn the reason.
            if socket.read_buf(handshake.space()).await? == 0 && presented.is_none() {
                return Ok(None);
            }
            return Err(turn_away(socket, why).await);
        }
        let theirs = loop {
            match handshake.opening() {
                Ok(Some(Opening::Hello(theirs))) => break theirs,
                Ok(Some(Opening::Refused(refused))) => return Err(PeerError::Refused(refused)),
                Ok(None) => {}
                Err(error @ HandshakeError::OtherProtocol { .. }) => {
                    return Err(refuse(socket, Duration::ZERO, Refused::new(error.to_string())).await);
                }
                Err(error) => return Err(error.into()),
            }
            if socket.read_buf(handshake.space()).await? == 0 {
                return Ok(None);
            }
        };
        if let Err(why) = trust::check_name(presented, &theirs) {
            return Err(turn_away(socket, why).await);
        }
        // The dialler cannot delay its hello, because it does not know yet who answers. So this side delays both.
        let is_far = are_far(&self.connections.node.answer(&theirs), &theirs);
        let latency = if is_far {
            self.connections.latency()
        } else {
            Duration::ZERO
        };
        if !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }
        let mine = self.connections.node.answer(&theirs);
        match self.connections.node.check_call(&theirs) {
            Ok(()) => {
                answer(socket, latency, Opening::Hello(mine)).await?;
                Ok(Some(Greeted {
                    hello: theirs,
                    distance: is_far.then_some(latency),
                    frames: handshake.into_frames(),
                }))
            }
            // The caller learns from the answer who is here, and closes the connection.
            Err(HelloError::Myself | HelloError::ForAnother { .. }) => {
                answer(socket, latency, Opening::Hello(mine)).await?;
                Ok(None)
            }
            // The caller looks for the process that may have taken its place, or was given its name by mistake.
            Err(error @ HelloError::MyName { .. }) => {
                answer(socket, latency, Opening::Hello(mine)).await?;
                Err(PeerError::Refused(Refused::new(error.to_string())))
            }
            Err(error) => {
                let refused = Refused::new(error.to_string());
                let refused = match error {
                    HelloError::NameTaken { known, .. } => refused.because_of(known),
                    _ => refused,
                };
                Err(refuse(socket, latency, refused).await)
            }
        }
    }

    async fn run_connection(&self, socket: Stream, greeted: Greeted) -> Result<(), PeerError> {
        let Greeted {
            hello,
            distance,
            frames,
        } = greeted;
        let frames = match distance {
            Some(_) => Unpacker::packed(frames),
            None => Unpacker::plain(frames),
        };
        let from = hello.record.id();
        let (keep_open, replaced) = oneshot::channel();
        self.connections.inbox.push(Input::Accepted { hello: Box::new(hello) });
        let (reader, mut writer) = tokio::io::split(socket);
        let mut reading = pin!(self.read_messages(reader, from, frames, keep_open));
        tokio::select! {
            ended = &mut reading => return ended,
            told = replaced => match told {
                Ok(Leaving) => {}
                Err(_) => return Ok(()),
            },
            never = self.send_heartbeats(from, &mut writer, distance) => never,
        }
        // Closes one direction of the connection. If that fails, so does reading.
        tokio::join!(writer.shutdown(), reading).1
    }

    /// Sends this node's heartbeats to a peer in another region. Without a `distance`, there are none. Whoever reads from the connection
    /// notices when it fails.
    async fn send_heartbeats(&self, to: NodeId, writer: &mut WriteHalf<Stream>, distance: Option<Duration>) -> ! {
        match distance {
            None => {}
            Some(Duration::ZERO) => beat(self.connections.heartbeats(to), writer).await,
            Some(latency) => {
                let delay = DelayLine::new(latency);
                tokio::select! {
                    () = beat(self.connections.heartbeats(to), &delay) => {}
                    _ = delay.carry(writer) => {}
                }
            }
        }
        std::future::pending().await
    }

    /// Reads messages until the connection ends.
    ///
    /// The peer's older connection is closed at the first message, not at the handshake. If the peer has dialled a
    /// second address of this node, it notices this in the handshake, and keeps the older connection instead of the new
    /// one.
    async fn read_messages(
        &self,
        mut socket: ReadHalf<Stream>,
        from: NodeId,
        mut frames: Unpacker,
        keep_open: oneshot::Sender<Leaving>,
    ) -> Result<(), PeerError> {
        let mut keep_open = Some(keep_open);
        loop {
            while let Some(frame) = frames.next_frame()? {
                let bytes = frame.len();
                self.connections
                    .inbox
                    .push_message(from, Message::decode(frame)?, bytes);
                if let Some(keep_open) = keep_open.take() {
                    self.keep_open.borrow_mut().insert(from, keep_open);
                }
            }
            self.connections.inbox.room().await;
            if socket.read_buf(frames.space()).await? == 0 {
                return Ok(());
            }
        }
    }

    fn warn(&self, address: &str, reason: &str) {
        if self.repeats.admit(reason, Instant::now()) {
            tracing::warn!(address, "problem on the peer port: {reason}");
        }
    }
}

/// Whether enough file descriptors remain for the storage engine.
fn has_room(socket: &TcpStream) -> bool {
    usize::try_from(socket.as_raw_fd()).is_ok_and(|descriptor| descriptor < Files::of_process().peers)
}

/// Writes each heartbeat, until the socket fails. Skips those that were followed by another one in the meantime.
async fn beat(mut heartbeats: watch::Receiver<Option<Heartbeat>>, mut socket: impl AsyncWrite + Unpin) {
    while heartbeats.changed().await.is_ok() {
        let heartbeat = *heartbeats.borrow_and_update();
        let mut out = Vec::new();
        if heartbeat.is_none_or(|heartbeat| heartbeat.append(&mut out).is_err()) {
            continue;
        }
        if send(&mut socket, &out).await.is_err() {
            return;
        }
    }
}

/// Tells the caller why it is refused.
async fn refuse(socket: &mut Stream, latency: Duration, refused: Refused) -> PeerError {
    match answer(socket, latency, Opening::Refused(refused.clone())).await {
        Ok(()) => PeerError::Refused(refused),
        Err(error) => error,
    }
}

async fn answer(socket: &mut Stream, latency: Duration, opening: Opening) -> Result<(), PeerError> {
    let mut out = Vec::new();
    opening.append(&mut out)?;
    if !latency.is_zero() {
        tokio::time::sleep(latency).await;
    }
    Ok(send(socket, &out).await?)
}

/// Tells the caller why it is refused, and nothing about this node.
async fn turn_away(socket: &mut Stream, why: Untrusted) -> PeerError {
    let _ = answer(socket, Duration::ZERO, Opening::Refused(Refused::new(why.to_string()))).await;
    why.into()
}
