//! The buckets, accounts, links and consumers of the cluster. Every node stores all of them. The data path only reads them.
//!
//! The log decides the [`Metadata`]. Consumers, revocations and the progress of links travel by gossip, because they must change while there is no
//! majority.

mod access;
mod buckets;
mod eras;
pub(crate) mod format_6;
pub(crate) mod gossiped;
mod link_reports;
pub(crate) mod link_state;
mod links;
pub(crate) mod origins;
pub(crate) mod seals;
mod shown_links;

use std::collections::{BTreeMap, BTreeSet};

use annulus_coordinator::Revocation;
use annulus_metadata::{Metadata, Part, Table};
use annulus_protocol::{AccountRecord, BucketRecord, ConsumerRecord, Message};
use annulus_ring::NodeId;
use bytes::Bytes;

use self::access::ShownAccess;
pub(crate) use self::access::account_view;
pub(crate) use self::buckets::default_config;
pub(crate) use self::link_reports::{MAX_PARTS, QUIET_CHECKPOINT};
use self::links::KnownLinks;
pub(crate) use self::links::{BucketLink, DeclaredLink};
pub(crate) use self::seals::why_sealed;
use crate::outbox::Outbox;
use crate::stored::{Lookup, OpenError};

#[derive(Debug, Default)]
pub(crate) struct Catalog {
    metadata: Metadata,
    consumers: Table<ConsumerRecord>,
    revocations: Table<Revocation>,
    /// The fingerprint of each peer's revocations.
    revocations_of_peers: BTreeMap<NodeId, u64>,
    links: KnownLinks,
    shown: ShownAccess,
    /// Whether the runners of links have yet to react to a change.
    have_links_changed: bool,
}

impl Catalog {
    pub(crate) fn load(get: Lookup<'_>) -> Result<Catalog, OpenError> {
        let metadata = load_metadata(get)?;
        Ok(Catalog {
            consumers: gossiped::load(get)?,
            revocations: gossiped::load(get)?,
            links: KnownLinks::load(get, metadata.links())?,
            metadata,
            ..Catalog::default()
        })
    }

    pub(crate) fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    pub(crate) fn buckets(&self) -> &Table<BucketRecord> {
        self.metadata.buckets()
    }

    pub(crate) fn accounts(&self) -> &Table<AccountRecord> {
        self.metadata.accounts()
    }

    pub(crate) fn consumers(&self) -> &Table<ConsumerRecord> {
        &self.consumers
    }

    pub(crate) fn revocations(&self) -> &Table<Revocation> {
        &self.revocations
    }

    pub(crate) fn links(&self) -> &KnownLinks {
        &self.links
    }

    /// Changes the metadata. `change` returns the parts that it has changed, and so does this.
    pub(crate) fn change(&mut self, change: impl FnOnce(&mut Metadata) -> BTreeSet<Part>) -> BTreeSet<Part> {
        let changed = change(&mut self.metadata);
        if changed.contains(&Part::Accounts) {
            self.shown.invalidate();
        }
        if changed.contains(&Part::Links) {
            self.links.set_records(self.metadata.links());
            self.have_links_changed = true;
        }
        changed
    }

    /// Whether a link has changed since the last call.
    pub(crate) fn take_links_changed(&mut self) -> bool {
        std::mem::take(&mut self.have_links_changed)
    }

    /// Sends all metadata to a peer that may lack some, unless it has got them a moment ago.
    pub(crate) fn send_metadata(&self, outbox: &mut Outbox, to: NodeId) {
        if outbox.is_metadata_due(to, self.metadata.edition()) {
            outbox.send(to, Message::Metadata(self.metadata.encode()));
        }
    }
}

fn load_metadata(get: Lookup<'_>) -> Result<Metadata, OpenError> {
    let mut parts = <[Bytes; Part::ALL.len()]>::default();
    for (bytes, part) in parts.iter_mut().zip(Part::ALL) {
        *bytes = get(part.name())?.unwrap_or_default();
    }
    Metadata::from_parts(parts).map_err(|(part, detail)| OpenError::Record {
        name: part.name(),
        detail,
    })
}

/// When a record of this version was made, in milliseconds since the Unix epoch.
pub(crate) fn wall_ms_of(version: u64) -> u64 {
    version >> 16
}

/// The greatest version that is made in this millisecond.
pub(crate) fn last_version_at(wall_ms: u64) -> u64 {
    (wall_ms << 16) | u64::from(u16::MAX)
}
