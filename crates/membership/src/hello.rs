//! The handshake of a connection: each node says who it is, and whom it means.
//!
//! **The rule.** An address is not an identity. A connection means something only once both ends know who the other is: cluster, name and
//! incarnation. So:
//!
//! - A node dials a [`Contact`]. Its hello, the *call*, names the node that it looks for. Any other node only says who it is, and learns
//!   nothing from the call. The caller dials again later.
//! - Only the hello that answers a call says what its sender knows about the receiver: [`Hello::seen`] and [`Hello::witnessed`]. A caller
//!   cannot know who will answer.
//! - A node without a cluster enters one only if it has looked for it, or has a place in its ring: see
//!   [`Membership::check_call`](crate::Membership::check_call).

use annulus_causality::{DecodeError, Instant, Reader, Timestamp, put_bytes, put_u8, put_varint};
use annulus_ring::{MachineName, NodeName};

use crate::record::{ClusterId, MemberRecord, decode_machine, decode_name};
use crate::secret::array;

const NOBODY: u8 = 0;
const OUTSIDE_RING: u8 = 1;
const IN_RING: u8 = 2;

/// Whom to dial, and where.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Contact {
    /// `host:port`. A host name can have several IP addresses, and they can change.
    pub address: String,
    /// The node that is wanted. `None` for an address of `--join`, where any other node is welcome.
    pub node: Option<NodeName>,
}

/// Whom a hello is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addressee {
    /// The name of the node.
    pub name: NodeName,
    /// Whether this node has a place in the ring of the sender's cluster. If it has lost its data directory, it may enter that cluster
    /// again.
    pub is_in_ring: bool,
}

/// How much a node had durably stored when it last told a peer. If a later incarnation starts with less, its data directory
/// was lost or replaced by an older copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Witnessed {
    /// The incarnation that reported this. Never 0.
    pub incarnation: u64,
    /// The last batch that was durable on that node's disk.
    pub batch: u64,
}

/// A node's wall clock and its latest timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WallClock {
    /// The machine's wall clock in milliseconds since the Unix epoch. It may be wrong.
    pub millis: u64,
    /// The latest timestamp that the node has assigned or seen. The receiver may have assigned it itself before a restart,
    /// to a write that only other nodes stored.
    pub last_stamp: Timestamp,
}

/// The first message of a node on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's cluster. `None` until it has formed or joined one.
    pub cluster: Option<ClusterId>,
    /// The sender's own record.
    pub record: MemberRecord,
    /// The greatest incarnation of the receiver that the sender has seen. `None` in a call, and if the sender does not know the receiver.
    pub seen: Option<u64>,
    /// What the receiver last told the sender about its disk. `None` in a call.
    pub witnessed: Option<Witnessed>,
    /// The sender's monotonic clock.
    pub clock: Instant,
    /// The sender's wall clock.
    pub wall: WallClock,
    /// Whom the hello is for. `None` in a call to an address of `--join`.
    pub to: Option<Addressee>,
    /// The sender's machine, if it names one.
    pub machine: Option<MachineName>,
}

/// Why a connection is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The connection leads to this node itself. This is normal when all founders share one join list.
    #[error("the address leads back to this node")]
    Myself,
    /// The call is for another node. The caller learns from the answer who is here, and dials again later.
    #[error("the call is for {sought}, and not for this node")]
    ForAnother {
        /// The node that the caller looks for.
        sought: NodeName,
    },
    /// Another node answers at the address of the node that is wanted.
    #[error("{name}{} answers there", .cluster.map(|id| format!(" of cluster {id}")).unwrap_or_default())]
    AnotherAnswers {
        /// The node that answers.
        name: NodeName,
        /// Its cluster, if it is not this node's.
        cluster: Option<ClusterId>,
    },
    /// A member of a cluster calls a node that has none, and has not looked for this one.
    #[error(
        "{name} at {address} belongs to cluster {theirs}, which this node was not told to join: to join it, start this node with an \
         address of that cluster in --join"
    )]
    NotSought {
        /// The caller.
        name: NodeName,
        /// Its peer address.
        address: String,
        /// Its cluster.
        theirs: ClusterId,
    },
    /// Another process uses this node's name.
    #[error("the node at {address} has the same name as this node, {name}: give each node its own name")]
    MyName {
        /// The name.
        name: NodeName,
        /// The other process's peer address.
        address: String,
    },
    /// A process at another address uses the name of a peer that is alive.
    #[error("two nodes are called {name}: the one at {known} is alive, so the one at {address} is refused")]
    NameTaken {
        /// The name.
        name: NodeName,
        /// The peer address of the node that is alive.
        known: String,
        /// The peer address of the refused node.
        address: String,
    },
    /// The peer belongs to another cluster.
    #[error("{name} at {address} belongs to cluster {theirs}, but this node to cluster {ours}: they do not mix")]
    OtherCluster {
        /// The peer.
        name: NodeName,
        /// Its peer address.
        address: String,
        /// Its cluster.
        theirs: ClusterId,
        /// This node's cluster.
        ours: ClusterId,
    },
    /// This node has voted to found another cluster.
    #[error(
        "{name} at {address} belongs to cluster {theirs}, but this node has voted to found {ours}: \
         correct the join lists; to join {theirs} instead, start this node with an empty data directory"
    )]
    VotedOtherwise {
        /// The peer.
        name: NodeName,
        /// Its peer address.
        address: String,
        /// Its cluster.
        theirs: ClusterId,
        /// The cluster that this node voted for.
        ours: ClusterId,
    },
    /// The hello has a number that no node can have reached.
    #[error("the hello of {name} has a number that no node can have reached")]
    Implausible {
        /// The peer.
        name: NodeName,
    },
    /// The table of members is full.
    #[error("{name} cannot join: a cluster has at most {} members", crate::MAX_MEMBERS)]
    TooMany {
        /// The peer.
        name: NodeName,
    },
}

impl Hello {
    /// Appends the encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_cluster(self.cluster, out);
        self.record.encode(out);
        // Incarnations start at 1, so 0 encodes `None`.
        put_varint(out, self.seen.unwrap_or(0));
        let Witnessed { incarnation, batch } = self.witnessed.unwrap_or_default();
        put_varint(out, incarnation);
        put_varint(out, batch);
        put_varint(out, self.clock.nanos());
        put_varint(out, self.wall.millis);
        self.wall.last_stamp.encode(out);
        encode_addressee(self.to.as_ref(), out);
        put_bytes(out, self.machine.as_ref().map_or("", MachineName::as_str).as_bytes());
    }

    /// Decodes the output of [`Hello::encode`].
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        Ok(Self {
            cluster: decode_cluster(reader)?,
            record: MemberRecord::decode(reader)?,
            seen: Some(reader.varint("incarnation")?).filter(|&seen| seen > 0),
            witnessed: Some(Witnessed {
                incarnation: reader.varint("incarnation")?,
                batch: reader.varint("batch")?,
            })
            .filter(|witnessed| witnessed.incarnation > 0),
            clock: Instant::from_nanos(reader.varint("clock")?),
            wall: WallClock {
                millis: reader.varint("wall clock")?,
                last_stamp: Timestamp::decode(reader)?,
            },
            to: decode_addressee(reader)?,
            machine: decode_machine(reader)?,
        })
    }
}

fn encode_addressee(to: Option<&Addressee>, out: &mut Vec<u8>) {
    match to {
        None => put_u8(out, NOBODY),
        Some(to) => {
            put_u8(out, if to.is_in_ring { IN_RING } else { OUTSIDE_RING });
            put_bytes(out, to.name.as_str().as_bytes());
        }
    }
}

fn decode_addressee(reader: &mut Reader) -> Result<Option<Addressee>, DecodeError> {
    let is_in_ring = match reader.u8("addressee")? {
        NOBODY => return Ok(None),
        OUTSIDE_RING => false,
        IN_RING => true,
        _ => return Err(reader.malformed("addressee")),
    };
    let name = decode_name(reader)?;
    Ok(Some(Addressee { name, is_in_ring }))
}

pub(crate) fn encode_cluster(cluster: Option<ClusterId>, out: &mut Vec<u8>) {
    put_u8(out, u8::from(cluster.is_some()));
    out.extend_from_slice(cluster.as_ref().map_or(&[], |id| &id.0[..]));
}

pub(crate) fn decode_cluster(reader: &mut Reader) -> Result<Option<ClusterId>, DecodeError> {
    match reader.u8("cluster id")? {
        0 => Ok(None),
        1 => array(reader, "cluster id").map(|bytes| Some(ClusterId(bytes))),
        _ => Err(reader.malformed("cluster id")),
    }
}
