//! What a node proposes.

use std::sync::Arc;

use annulus_causality::{DecodeError, Reader};
use annulus_coordinator::{AccountName, Covers};
use annulus_membership::Edition;
use annulus_protocol::{AccountRecord, BucketRecord, LinkRecord, Wire, wire_enum, wire_struct};
use annulus_ring::{Bucket, NodeId, Topology};
use bytes::Bytes;

use crate::Record;

/// Updates that take effect together, or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// A random number by which its proposer recognises the decision.
    pub id: u64,
    /// The node whose client waits for it. `None` for the leader's own steps.
    pub by: Option<NodeId>,
    /// The metadata from which it was planned.
    pub seen: Edition,
    /// When it was planned, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// What it changes. Without updates, it only shows its proposer that it has all earlier decisions.
    pub updates: Vec<Update>,
}

/// A change of one thing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Update {
    /// The next topology.
    Ring(Arc<Topology>),
    /// A bucket is declared or deleted. That ends its seal.
    Bucket(BucketRecord),
    /// A bucket gets a [seal](crate::Seal).
    Seal(Bucket),
    /// A bucket's seal ends, and the bucket stays as it is.
    Unseal(Bucket),
    /// An account is added, changed or removed.
    Account(Box<AccountRecord>),
    /// A link is added, changed or removed.
    Link(Box<LinkRecord>),
    /// An operator gives up the earlier directories of these nodes.
    Refill(Vec<NodeId>),
}

/// What a decision is about. Commands without a common subject do not disturb each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Subject {
    /// The ring, and which buckets use the placements and groups that it defines.
    Ring,
    Bucket(Bucket),
    Account(AccountName),
    Links,
}

impl Command {
    /// The entry for the log.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        self.put(&mut bytes);
        bytes.into()
    }

    /// The reverse of [`Command::encode`].
    ///
    /// # Errors
    /// If the bytes are not exactly one valid command.
    pub fn decode(bytes: Bytes) -> Result<Command, DecodeError> {
        let mut reader = Reader::new(bytes);
        let command = Command::read(&mut reader, "command")?;
        reader.finish("command").map(|()| command)
    }

    /// The topology that it asks for.
    pub fn ring(&self) -> Option<&Topology> {
        self.updates.iter().find_map(|update| match update {
            Update::Ring(topology) => Some(&**topology),
            _ => None,
        })
    }

    /// The greatest epoch or version in it.
    pub fn highest_number(&self) -> u64 {
        let number = |update: &Update| match update {
            Update::Ring(topology) => topology.epoch(),
            Update::Bucket(record) => record.version(),
            Update::Account(record) => record.version(),
            Update::Link(record) => record.version(),
            Update::Seal(_) | Update::Unseal(_) | Update::Refill(_) => 0,
        };
        self.updates.iter().map(number).max().unwrap_or(0)
    }

    pub(crate) fn subjects(&self) -> Vec<Subject> {
        let mut subjects = Vec::new();
        for update in &self.updates {
            match update {
                Update::Ring(_) | Update::Refill(_) => subjects.push(Subject::Ring),
                Update::Bucket(record) => {
                    let placement = record.config.as_ref().map(|config| config.placement);
                    let depends_on_ring = placement.is_some_and(|new| new.is_definable() || new.is_strong());
                    subjects.extend((depends_on_ring && record.placed == record.version).then_some(Subject::Ring));
                    subjects.push(Subject::Bucket(record.bucket.clone()));
                }
                Update::Seal(bucket) | Update::Unseal(bucket) => subjects.push(Subject::Bucket(bucket.clone())),
                Update::Account(record) => subjects.push(Subject::Account(record.name.clone())),
                Update::Link(record) => {
                    // A bucket that follows a link cannot become strong.
                    if let Some(Covers::Bucket { bucket, .. }) = record.link.as_ref().map(|link| &link.covers) {
                        subjects.push(Subject::Bucket(bucket.clone()));
                    }
                    subjects.push(Subject::Links);
                }
            }
        }
        subjects
    }
}

wire_struct!(Command {
    id,
    by,
    seen,
    time_ms,
    updates
});

wire_enum!(Update {
    0 => Ring(topology),
    1 => Bucket(record),
    2 => Seal(bucket),
    3 => Unseal(bucket),
    4 => Account(record),
    5 => Link(record),
    6 => Refill(nodes),
});

wire_enum!(Subject {
    0 => Ring,
    1 => Bucket(bucket),
    2 => Account(name),
    3 => Links,
});
