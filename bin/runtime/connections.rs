//! Keeps one connection to each peer, even if several addresses lead to it.
//!
//! A connection carries messages in one direction. The dialling side sends. It reads to notice at once when the peer closes, and from peers
//! in other regions also heartbeats.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus_coordinator::UPGRADE_STEP;
use annulus_membership::{Contact, Hello};
use annulus_node::Input;
use annulus_protocol::{FrameReader, Heartbeat, MAX_HEARTBEAT_BYTES, Message, PeerRelay};
use annulus_ring::NodeId;
use annulus_security::{Opened, Security};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;

use super::NodeView;
use super::cross_region::{CrossRegion, CrossRegionTraffic};
use super::delay_line::DelayLine;
use super::dialler::keep_dialling;
use super::inbox::Inbox;
use super::outbox::{MAX_OUTBOX_BYTES, Outbox, OutboxError};
use super::trust::until_distrusted;

/// How long a handshake may take, on either side.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection ends when sent data stays unacknowledged for this long (`TCP_USER_TIMEOUT`). Otherwise, after a network partition,
/// TCP could wait about as long again as the partition lasted before it retransmits.
const UNACKNOWLEDGED: Duration = Duration::from_secs(5);

/// After this time without traffic, the system sends TCP keepalive probes.
const KEEPALIVE_AFTER: Duration = Duration::from_secs(15);

/// How long a node that every peer refuses keeps trying. After a quick restart, peers may refuse it because they still see its
/// previous incarnation as alive.
const REFUSED_AFTER: Duration = Duration::from_secs(5);

const WRONG_CLUSTER_OR_NAME: &str = "correct --join or --name. If another process took this node's name while it was down, stop that process, \
    and start this node again with its data. Use an empty data directory only if this node belongs to no cluster yet";

/// Sets the socket options for a connection between nodes. Errors are ignored: they mean that the socket is closed, and its first
/// use will report that.
pub(crate) fn prepare(socket: &TcpStream) {
    let _ = socket.set_nodelay(true);
    let millis = u32::try_from(UNACKNOWLEDGED.as_millis()).unwrap_or(u32::MAX);
    let _ = rustix::net::sockopt::set_tcp_user_timeout(socket, millis);
    let _ = rustix::net::sockopt::set_tcp_keepidle(socket, KEEPALIVE_AFTER);
    let _ = rustix::net::sockopt::set_socket_keepalive(socket, true);
}

/// While more than this waits for a node in another region, copies of writes are left out. The connection stays up, and other messages have room.
const MOST_COPIES_BYTES: usize = MAX_OUTBOX_BYTES / 2;

/// How this node sends to the nodes of other regions.
#[derive(Clone, Debug, Default)]
pub(crate) struct CrossRegionSettings {
    /// Each message leaves this much later.
    pub(crate) latency: Duration,
    /// The limit of bytes per second to each region. 0 if there is none.
    pub(crate) bandwidth: u64,
    pub(crate) cross_region: Rc<CrossRegionTraffic>,
}

/// A connection to a peer after the handshake, on which this node sends.
pub(super) struct Dialled {
    pub(super) socket: Opened,
    pub(super) address: SocketAddr,
    /// The peer's answer.
    pub(super) hello: Hello,
    /// Whether the peer is in another region.
    pub(super) is_far: bool,
}

pub(crate) struct Connections {
    regions: CrossRegionSettings,
    pub(super) inbox: Rc<Inbox>,
    pub(super) node: Rc<dyn NodeView>,
    pub(super) security: Arc<Security>,
    /// The contacts that are dialled.
    contacts: RefCell<BTreeSet<Contact>>,
    up: RefCell<BTreeMap<NodeId, Rc<Connection>>>,
    /// The last address from which or at which each peer was reached. It helps while no name server knows the peer.
    seen_at: RefCell<BTreeMap<NodeId, IpAddr>>,
    /// Notified when a connection goes down.
    changed: Notify,
    /// Notified when a peer connects to this node. The diallers then retry at once.
    nudged: Notify,
    /// The last heartbeat to each peer in another region.
    heartbeats: RefCell<BTreeMap<NodeId, watch::Sender<Option<Heartbeat>>>>,
    /// One task for each contact and each connection.
    tasks: RefCell<JoinSet<()>>,
    /// Contacts where the last attempt ended with a refusal by either side, with the reason.
    refusing: RefCell<BTreeMap<Contact, String>>,
    /// Whether any peer has ever accepted this node. After that, refusals no longer stop the node.
    was_connected: Cell<bool>,
    started: tokio::time::Instant,
    refused: Notify,
}

struct Connection {
    /// The peer's incarnation.
    incarnation: u64,
    outbox: Outbox,
    /// Only to another region.
    cross_region: Option<CrossRegion>,
    /// Only to another region, and only if there is a latency.
    delay: Option<DelayLine>,
    overflowed: Notify,
    /// A later incarnation of the peer was found at another address.
    outdated: Notify,
}

impl Connection {
    /// Sends what is queued, until the socket fails.
    async fn send_to(&self, socket: impl AsyncWrite + Unpin) -> io::Error {
        match (&self.cross_region, &self.delay) {
            (None, _) => self.outbox.pump(socket).await,
            (Some(cross_region), None) => cross_region.pump(&self.outbox, socket).await,
            (Some(cross_region), Some(delay)) => tokio::select! {
                error = cross_region.pump(&self.outbox, delay) => error,
                error = delay.carry(socket) => error,
            },
        }
    }

    /// Bytes that have not reached the socket.
    fn waiting_bytes(&self) -> usize {
        self.outbox.bytes() + self.delay.as_ref().map_or(0, DelayLine::bytes)
    }
}

/// Whether two nodes are in different regions.
pub(super) fn are_far(one: &Hello, other: &Hello) -> bool {
    one.record.member.region != other.record.member.region
}

impl Connections {
    pub(crate) fn new(
        inbox: Rc<Inbox>,
        node: Rc<dyn NodeView>,
        regions: CrossRegionSettings,
        security: Arc<Security>,
    ) -> Rc<Connections> {
        Rc::new(Connections {
            regions,
            inbox,
            node,
            security,
            contacts: RefCell::default(),
            up: RefCell::default(),
            seen_at: RefCell::default(),
            changed: Notify::new(),
            nudged: Notify::new(),
            heartbeats: RefCell::default(),
            tasks: RefCell::default(),
            refusing: RefCell::default(),
            was_connected: Cell::new(false),
            started: tokio::time::Instant::now(),
            refused: Notify::new(),
        })
    }

    /// Dials this contact from now on. Repeated calls with the same contact have no effect.
    pub(crate) fn connect(self: &Rc<Self>, contact: Contact) {
        if self.contacts.borrow_mut().insert(contact.clone()) {
            let connections = Rc::clone(self);
            self.spawn(async move {
                keep_dialling(Rc::clone(&connections), contact.clone()).await;
                connections.note_refusal(&contact, None);
                connections.contacts.borrow_mut().remove(&contact);
            });
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        let mut tasks = self.tasks.borrow_mut();
        // Remove the tasks that have ended; otherwise the set would grow for ever.
        while tasks.try_join_next().is_some() {}
        tasks.spawn_local(task);
    }

    /// Makes all waiting diallers retry at once, because a peer has connected from this address and can probably be reached now.
    pub(crate) fn on_caller(&self, peer: NodeId, address: IpAddr) {
        self.seen_at.borrow_mut().insert(peer, address);
        self.nudged.notify_waiters();
    }

    pub(super) fn last_seen_at(&self, peer: NodeId) -> Option<IpAddr> {
        self.seen_at.borrow().get(&peer).copied()
    }

    /// Waits for the next [`Connections::on_caller`].
    pub(super) fn nudged(&self) -> impl Future<Output = ()> {
        self.nudged.notified()
    }

    /// Closes all connections, stops dialling, and returns when all tasks have ended.
    pub(crate) async fn close(&self) {
        let mut tasks = self.tasks.take();
        tasks.shutdown().await;
    }

    /// Queues a message for a peer and returns its size in bytes. Without a connection the message is dropped, and the size is 0.
    pub(crate) fn send(&self, to: NodeId, message: &Message) -> usize {
        let up = self.up.borrow();
        let Some(connection) = up.get(&to) else { return 0 };
        if let Some(cross_region) = &connection.cross_region {
            self.send_heartbeat(to, message);
            if connection.outbox.bytes() > MOST_COPIES_BYTES && is_copy(message) {
                cross_region.traffic.left_out.update(|count| count + 1);
                return 0;
            }
        }
        match connection.outbox.append(message) {
            Ok(bytes) => {
                let cross_region = connection.cross_region.as_ref();
                if let Some(pause) =
                    cross_region.and_then(|cross_region| cross_region.on_queued(bytes, connection.outbox.bytes()))
                {
                    self.inbox.push(Input::ConnectionFull { peer: to, pause });
                }
                return bytes;
            }
            Err(OutboxError::Full { .. }) => connection.overflowed.notify_one(),
            Err(error) => {
                tracing::error!(peer = %to, kind = message.kind(), %error, "message dropped: it is too large for a frame")
            }
        }
        0
    }

    /// The number of connections that are up, and of bytes waiting to be sent.
    pub(crate) fn gauges(&self) -> (usize, usize) {
        let up = self.up.borrow();
        (up.len(), up.values().map(|connection| connection.waiting_bytes()).sum())
    }

    /// Gossip to another region has a heartbeat, which overtakes it.
    fn send_heartbeat(&self, to: NodeId, message: &Message) {
        if let Some(heartbeat) = Heartbeat::of(message)
            && let Some(heartbeats) = self.heartbeats.borrow().get(&to)
        {
            heartbeats.send_replace(Some(heartbeat));
        }
    }

    /// The heartbeats to a peer. They exist only while this node can send to the peer.
    pub(super) fn heartbeats(&self, to: NodeId) -> watch::Receiver<Option<Heartbeat>> {
        let mut heartbeats = self.heartbeats.borrow_mut();
        heartbeats.entry(to).or_default().subscribe()
    }

    /// How much later messages to other regions leave.
    pub(super) fn latency(&self) -> Duration {
        self.regions.latency
    }

    /// Whether no peer has ever accepted this node.
    pub(crate) fn never_connected(&self) -> bool {
        !self.was_connected.get()
    }

    /// Notes whether the last attempt to reach a contact ended with a refusal, and why.
    pub(super) fn note_refusal(&self, contact: &Contact, reason: Option<String>) {
        match reason {
            None => _ = self.refusing.borrow_mut().remove(contact),
            Some(reason) => {
                self.refusing.borrow_mut().insert(contact.clone(), reason);
                self.refused.notify_one();
            }
        }
    }

    /// Returns the reasons once every needed contact has refused this node for [`REFUSED_AFTER`], and no peer ever accepted it.
    ///
    /// The node must then stop: its data belongs to another cluster, another node has its name, or the others speak another protocol.
    pub(crate) async fn refused_by_all(&self) -> String {
        loop {
            self.refused.notified().await;
            let refusing = self.refusing.borrow();
            let contacts = self.contacts.borrow();
            let mut needed = contacts.iter().filter(|contact| self.node.needs(contact)).peekable();
            let all = needed.peek().is_some() && needed.all(|contact| refusing.contains_key(contact));
            if all && self.never_connected() && self.started.elapsed() > REFUSED_AFTER {
                let reasons: Vec<String> = refusing
                    .iter()
                    .map(|(contact, reason)| format!("{}: {reason}", contact.address))
                    .collect();
                // A refusal has only a text, because all protocols must be able to read it.
                let advice = if refusing.values().any(|reason| reason.contains(" protocol ")) {
                    UPGRADE_STEP
                } else {
                    WRONG_CLUSTER_OR_NAME
                };
                return format!(
                    "every known address refuses this node ({}); {advice}",
                    reasons.join("; ")
                );
            }
        }
    }

    /// Sends over this connection from now on, unless there is already one to the peer.
    pub(super) async fn adopt(self: &Rc<Self>, dialled: Dialled) {
        self.was_connected.set(true);
        self.close_outdated(&dialled.hello).await;
        let peer = dialled.hello.record.id();
        self.seen_at.borrow_mut().insert(peer, dialled.address.ip());
        if self.up.borrow().contains_key(&peer) {
            return;
        }
        let latency = Some(self.regions.latency).filter(|latency| dialled.is_far && !latency.is_zero());
        let cross_region = dialled.is_far.then(|| {
            let traffic = self.regions.cross_region.to(&dialled.hello.record.member.region);
            CrossRegion::new(traffic, self.regions.bandwidth)
        });
        let connection = Rc::new(Connection {
            incarnation: dialled.hello.record.incarnation,
            outbox: Outbox::default(),
            cross_region,
            delay: latency.map(DelayLine::new),
            overflowed: Notify::new(),
            outdated: Notify::new(),
        });
        self.up.borrow_mut().insert(peer, Rc::clone(&connection));
        let Dialled {
            socket, address, hello, ..
        } = dialled;
        let name = hello.record.member.name.clone();
        tracing::info!(peer = %name, %address, "link up");
        self.inbox.push(Input::ConnectionUp { hello: Box::new(hello) });
        let connections = Rc::clone(self);
        self.spawn(async move {
            let reason = connections.send_until_broken(peer, &connection, socket).await;
            connections.up.borrow_mut().remove(&peer);
            connections.changed.notify_waiters();
            connections.inbox.push(Input::ConnectionDown { peer });
            tracing::warn!(peer = %name, %address, "link down: {reason}");
        });
    }

    /// Sends messages until the connection breaks, and returns the reason.
    async fn send_until_broken(&self, peer: NodeId, connection: &Connection, socket: Opened) -> String {
        let (reader, writer) = tokio::io::split(socket.stream);
        let closed = async {
            if connection.cross_region.is_some() {
                self.hear_heartbeats(peer, reader).await
            } else {
                closed(reader).await
            }
        };
        tokio::select! {
            biased;
            why = until_distrusted(&self.security, socket.presented.as_ref()) => why.to_string(),
            // Before `closed`, because a peer that is stopping still answers what it was sent before it closed the connection.
            error = connection.send_to(writer) => error.to_string(),
            reason = closed => reason,
            () = connection.overflowed.notified() => {
                format!("the peer reads too slowly or not at all; {} bytes were waiting for it", connection.waiting_bytes())
            }
            () = connection.outdated.notified() => "the peer has started again at another address".to_owned(),
        }
    }

    /// Passes the peer's heartbeats to the node until the peer closes the connection, and returns the reason.
    async fn hear_heartbeats(&self, from: NodeId, mut reader: impl AsyncRead + Unpin) -> String {
        let mut frames = FrameReader::new(MAX_HEARTBEAT_BYTES);
        loop {
            match reader.read_buf(frames.space()).await {
                Ok(0) => return CLOSED.to_owned(),
                Ok(_) => {}
                Err(error) => return error.to_string(),
            }
            loop {
                match frames.next_frame() {
                    Ok(Some(frame)) => match Heartbeat::decode(frame) {
                        Ok(heartbeat) => self.inbox.push(Input::Heartbeat { from, heartbeat }),
                        Err(error) => return error.to_string(),
                    },
                    Ok(None) => break,
                    Err(error) => return error.to_string(),
                }
            }
        }
    }

    /// Closes the connection to an earlier incarnation of this peer. The process may hang, and then the system keeps its connections open.
    async fn close_outdated(&self, hello: &Hello) {
        let peer = hello.record.id();
        let connection = self.up.borrow().get(&peer).cloned();
        if let Some(connection) = connection.filter(|connection| connection.incarnation < hello.record.incarnation) {
            connection.outdated.notify_one();
            self.until_one_is_down(&[peer]).await;
        }
    }

    /// Waits until there is no connection to one of these peers.
    pub(super) async fn until_one_is_down(&self, peers: &[NodeId]) {
        while peers.iter().all(|peer| self.up.borrow().contains_key(peer)) {
            self.changed.notified().await;
        }
    }
}

/// Whether an owner that does not get this message will have its write later: from the log of another owner, or from a hint.
fn is_copy(message: &Message) -> bool {
    match message {
        Message::Write(write) | Message::Relay(PeerRelay { write, .. }) | Message::Relayed { write, .. } => {
            write.hint_for.is_none()
        }
        _ => false,
    }
}

const CLOSED: &str = "the peer closed the connection";

/// Waits until the peer closes the connection. A peer must not send anything on it.
async fn closed(mut reader: impl AsyncRead + Unpin) -> String {
    match reader.read(&mut [0; 1]).await {
        Ok(0) => CLOSED.to_owned(),
        Ok(_) => "the peer sent data on a connection that is only for receiving".to_owned(),
        Err(error) => error.to_string(),
    }
}
