//! A dot identifies one write. It consists of an actor, which is never reused, and a counter, which only grows.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::codec::{DecodeError, Reader, put_varint};

/// One incarnation of a node, that is, one run of its process. Each actor assigns its own dots.
///
/// The cluster assigns a new incarnation at every start. If the node took it from its own disk, a restored backup would
/// make it reuse old dots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Actor {
    /// The node's identity in the cluster.
    pub node: u64,
    /// The run of the node process.
    pub incarnation: u64,
}

impl Actor {
    /// Appends the encoding: two varints.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.node);
        put_varint(out, self.incarnation);
    }

    /// Reads the encoding of [`Actor::encode`].
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let node = reader.varint("actor")?;
        let incarnation = reader.varint("actor")?;
        Ok(Self { node, incarnation })
    }
}

impl fmt::Display for Actor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x}.{}", self.node, self.incarnation)
    }
}

/// One write: the `counter`-th write of an actor in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Dot {
    /// The coordinator of the write.
    pub actor: Actor,
    /// The actor's writes in one partition, counted from 1. 0 is not a valid dot.
    pub counter: u64,
}

impl Dot {
    /// The dot of `actor`'s `counter`-th write. No context ever contains a dot with counter 0.
    pub const fn new(actor: Actor, counter: u64) -> Self {
        Self { actor, counter }
    }

    /// Appends the encoding: the actor and one varint.
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.actor.encode(out);
        put_varint(out, self.counter);
    }

    /// Reads the encoding of [`Dot::encode`]. A counter of 0 is an error.
    pub fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let actor = Actor::decode(reader)?;
        match reader.varint("dot")? {
            0 => Err(reader.malformed("dot")),
            counter => Ok(Self { actor, counter }),
        }
    }
}

impl fmt::Display for Dot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.actor, self.counter)
    }
}
