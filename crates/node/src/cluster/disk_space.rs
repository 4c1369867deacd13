//! Room on the disks of this node and its peers. A node with a full disk still serves reads and deletes. Writes of values go to owners that
//! have room.

use std::collections::BTreeSet;

use annulus_causality::Object;
use annulus_coordinator::{Failure, Operation};
use annulus_ring::NodeId;

use crate::cluster::Cluster;
use crate::io::Severity;
use crate::outbox::Outbox;

/// What a request adds to the disks of the nodes that take part in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stores {
    /// Reads and deletes. A store that is full must accept deletes, or it would stay full.
    Nothing,
    Values,
}

impl Stores {
    pub(crate) fn by(operation: &Operation) -> Stores {
        match operation {
            Operation::Get | Operation::Write { value: None, .. } => Stores::Nothing,
            Operation::Write { value: Some(_), .. } | Operation::Change { .. } | Operation::Merge { .. } => {
                Stores::Values
            }
        }
    }

    pub(crate) fn in_delta(delta: &Object) -> Stores {
        if delta.has_values() {
            Stores::Values
        } else {
            Stores::Nothing
        }
    }
}

#[derive(Debug)]
pub(crate) struct DiskSpace {
    me: NodeId,
    min_free_bytes: u64,
    /// 0 also if there are too few inodes.
    free_bytes: u64,
    /// Peers whose last heartbeat said that their disks are full.
    full_peers: BTreeSet<NodeId>,
}

impl DiskSpace {
    pub(super) fn new(me: NodeId, min_free_bytes: u64) -> DiskSpace {
        DiskSpace {
            me,
            min_free_bytes,
            free_bytes: u64::MAX,
            full_peers: BTreeSet::new(),
        }
    }

    pub(crate) fn on_free_space(&mut self, outbox: &mut Outbox, bytes: u64) {
        let was_full = self.is_full();
        self.free_bytes = bytes;
        match self.warning() {
            Some(warning) if !was_full => outbox.warn_once("room", warning),
            None if was_full => {
                let text =
                    "The disk has free space again. This node stores new values, and copies those that it has missed.";
                outbox.log(Severity::Info, text.to_owned());
            }
            _ => {}
        }
    }

    /// What an operator should know about the disk, if it is full.
    pub(crate) fn warning(&self) -> Option<String> {
        self.is_full().then(|| {
            format!(
                "The disk is full: {}. This node still serves all requests, but only other owners store new values. This node copies them \
                 once it has more free space.",
                self.shortage()
            )
        })
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        self.free_bytes
    }

    /// Whether this node has too little disk space for new values.
    pub(crate) fn is_full(&self) -> bool {
        // Even with `--min-free-bytes 0`, no space at all is too little.
        self.free_bytes < self.min_free_bytes.max(1)
    }

    /// Whether a node can take part in a request that stores this, as far as its disk is concerned.
    pub(crate) fn has_room(&self, node: NodeId, stores: Stores) -> bool {
        match stores {
            Stores::Nothing => true,
            Stores::Values if node == self.me => !self.is_full(),
            Stores::Values => !self.full_peers.contains(&node),
        }
    }

    pub(crate) fn shortage(&self) -> String {
        if self.free_bytes == 0 {
            return "its file system has no free space, or too few free inodes (see `df` and `df -i`)".to_owned();
        }
        format!(
            "{} bytes are free on its file system, less than --min-free-bytes {}",
            self.free_bytes, self.min_free_bytes
        )
    }

    /// A peer has said whether its disk is full.
    pub(crate) fn hear(&mut self, peer: NodeId, is_full: bool) {
        if is_full {
            self.full_peers.insert(peer)
        } else {
            self.full_peers.remove(&peer)
        };
    }
}

/// Explains why too few of these owners can store a value. `None` if their disks are not the reason.
pub(crate) fn full_disks_of(cluster: &Cluster, owners: &[NodeId]) -> Option<Failure> {
    let is_full = |owner: &&NodeId| cluster.is_reachable(**owner) && !cluster.disks.has_room(**owner, Stores::Values);
    let full: Vec<&NodeId> = owners.iter().filter(is_full).collect();
    (!full.is_empty()).then(|| Failure::StorageUnavailable {
        detail: format!(
            "too few owners of the key have free disk space: {} cannot store it",
            cluster.names_of(full)
        ),
    })
}
