//! The inputs and effects of a node.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus_coordinator::{Load, Reply, Request, SourceAnswer, SourceCredentials, SourceRequest};
use annulus_membership::{Contact, Hello};
use annulus_protocol::{Heartbeat, Message};
use annulus_ring::NodeId;
use annulus_storage::{Fetch, Fetched};

/// The number of a client's request. The runtime assigns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ClientId(pub u64);

/// The number of some fetches that are waited for together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub(crate) u64);

/// Who waits for a fetch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// A request about a few keys.
    Client,
    /// Work that reads many records. It must leave most of the disk to clients.
    Background,
}

/// Something that happens to a node.
#[derive(Debug)]
pub enum Input {
    /// A client sends a request.
    Client {
        /// [`Effect::Reply`] answers it, exactly once.
        id: ClientId,
        /// The request.
        request: Request,
    },
    /// The clients of these requests have left. Those that only wait for changes may be answered now.
    ClientsLeft(BTreeSet<ClientId>),
    /// A message arrived from a peer.
    Message {
        /// The peer, as identified by the handshake.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// A heartbeat arrived from a peer in another region. It may have overtaken messages.
    Heartbeat {
        /// The peer, as identified by the handshake.
        from: NodeId,
        /// The heartbeat.
        heartbeat: Heartbeat,
    },
    /// The connection on which this node sends to a peer is up.
    ConnectionUp {
        /// The peer's side of the handshake.
        hello: Box<Hello>,
    },
    /// An attempt to connect to a contact has failed.
    Unreached {
        /// The contact of [`Effect::Connect`].
        contact: Contact,
        /// What happened at its address, for an operator.
        reason: String,
        /// The hello of the node that answered instead, if one did.
        answer: Option<Box<Hello>>,
    },
    /// A node refuses a call, because it hears another process with this node's name.
    DuplicateName {
        /// The peer address of the other process.
        address: String,
    },
    /// The connection to a peer is down. Unanswered messages may or may not have arrived.
    ConnectionDown {
        /// The peer.
        peer: NodeId,
    },
    /// More waits for a peer in another region than the connection carries soon.
    ConnectionFull {
        /// The peer.
        peer: NodeId,
        /// How long to leave out what the peer gets later by itself.
        pause: Duration,
    },
    /// A peer connected to this node and completed the handshake.
    Accepted {
        /// The peer's side of the handshake.
        hello: Box<Hello>,
    },
    /// A call to another cluster has ended.
    Called {
        /// See [`Call::number`].
        number: u64,
        /// The answer. Or why the call has failed, for an operator.
        result: Result<SourceAnswer, String>,
    },
    /// A sync completed. All batches up to this one survive power loss.
    Synced {
        /// The number from [`Effect::Sync`].
        batch: u64,
    },
    /// A fetch has ended.
    Fetched {
        /// That of [`Effect::Fetch`].
        ticket: Ticket,
        /// What it has read.
        fetched: Fetched,
    },
    /// The disk failed. The node acknowledges nothing more until it is opened again.
    StorageFailed {
        /// The reason, for logs and clients.
        reason: String,
    },
    /// The runtime measured the free space on the data directory's file system.
    FreeSpace {
        /// Free bytes.
        bytes: u64,
    },
    /// The runtime has new figures of the process.
    Measured(Box<Measures>),
}

/// What the runtime knows and the node does not. The node puts it in its reports.
#[derive(Clone, Debug, Default)]
pub struct Measures {
    /// For how long the process has run.
    pub uptime: Duration,
    /// The clients' requests in the last seconds.
    pub load: Load,
    /// All their requests since the process started.
    pub total: Load,
    /// What an operator should know. Each says what is wrong and, after a semicolon, what to do.
    pub warnings: Vec<String>,
}

/// Something that the runtime must do for a node.
#[derive(Debug)]
pub enum Effect {
    /// Answer a client.
    Reply {
        /// The number of the request.
        id: ClientId,
        /// The answer.
        reply: Reply,
    },
    /// Send a message to a peer. Drop it if the connection is down.
    Send {
        /// The peer.
        to: NodeId,
        /// The message.
        message: Message,
    },
    /// Keep a connection to this contact, and reconnect with back-off, as long as [`Node::call`](crate::Node::call) returns a hello for it. Repeating
    /// the effect does not open a second connection.
    Connect {
        /// Whom to dial, and where.
        contact: Contact,
    },
    /// Send a request to a node of another cluster. Every call must end in an [`Input::Called`], also if that node hangs.
    Call(Box<Call>),
    /// Sync the engine, then pass in [`Input::Synced`] with the same number.
    Sync {
        /// The last batch that was applied.
        batch: u64,
    },
    /// Run these fetches on other threads, in any order. Pass in an [`Input::Fetched`] for each.
    Fetch {
        /// Identifies them.
        ticket: Ticket,
        /// Who waits.
        priority: Priority,
        /// The fetches.
        fetches: Vec<Fetch>,
    },
    /// Record the node's cluster in the data directory, outside the engine. It is needed when the engine cannot be read.
    Formed {
        /// The cluster's id.
        cluster: String,
        /// The smallest number of copies that the cluster keeps of a key; `None` while the ring is not known.
        copies: Option<u8>,
    },
    /// Write a line to the log.
    Log {
        /// The log level.
        severity: Severity,
        /// Whole sentences for an operator.
        text: String,
    },
}

/// A link's request to its source.
#[derive(Debug)]
pub struct Call {
    /// Identifies the call among those of this node.
    pub number: u64,
    /// The URL of a node.
    pub address: String,
    /// For a source with certificates.
    pub credentials: SourceCredentials,
    /// The request.
    pub request: SourceRequest,
}

/// The level of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// A normal change.
    Info,
    /// A problem that may resolve by itself.
    Warn,
    /// An operator must act.
    Error,
}
