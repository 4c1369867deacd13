//! How the metadata is stored and sent, and how that of data formats without a log becomes one.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_causality::{DecodeError, Reader};
use annulus_protocol::Wire;
use annulus_ring::{Bucket, Topology};
use bytes::Bytes;

use crate::metadata::Ledger;
use crate::{Metadata, Seal, Table};

/// A part of the metadata that is stored as one record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    /// The lineage, the seals and the last decisions. Data formats up to 6 lack it.
    Ledger,
    /// The topology.
    Ring,
    /// The declarations of buckets.
    Buckets,
    /// The accounts.
    Accounts,
    /// The links.
    Links,
}

impl Part {
    /// All parts, in the order of the encoding.
    pub const ALL: [Part; 5] = [Part::Ledger, Part::Ring, Part::Buckets, Part::Accounts, Part::Links];

    /// The name of its record.
    pub fn name(self) -> &'static str {
        match self {
            Part::Ledger => "ledger",
            Part::Ring => "ring",
            Part::Buckets => "buckets",
            Part::Accounts => "access",
            Part::Links => "links",
        }
    }
}

impl Metadata {
    /// The bytes of one part.
    pub fn part(&self, part: Part) -> Bytes {
        let mut bytes = Vec::new();
        match part {
            Part::Ledger => self.ledger.put(&mut bytes),
            Part::Ring => self.ring.iter().for_each(|ring| ring.encode(&mut bytes)),
            Part::Buckets => return self.buckets.encoded().clone(),
            Part::Accounts => return self.accounts.encoded().clone(),
            Part::Links => return self.links.encoded().clone(),
        }
        bytes.into()
    }

    /// Puts the parts together, in the order of [`Part::ALL`]. One that was never stored is empty.
    ///
    /// # Errors
    /// The first part that is not valid, and why.
    pub fn from_parts([ledger, ring, buckets, accounts, links]: [Bytes; 5]) -> Result<Metadata, (Part, String)> {
        let invalid = |part| move |error: DecodeError| (part, error.to_string());
        let ring = (!ring.is_empty()).then(|| Topology::decode(&ring)).transpose();
        let Some(ring) = ring.map_err(|error| (Part::Ring, error.to_string()))? else {
            return Ok(Metadata::default());
        };
        let ledger = if ledger.is_empty() {
            let mut imported = Ledger::default();
            imported.lineage.edition.index = ring.epoch();
            imported
        } else {
            Ledger::read(&mut Reader::new(ledger), "ledger").map_err(invalid(Part::Ledger))?
        };
        Ok(Metadata {
            ledger,
            ring: Some(Arc::new(ring)),
            buckets: Table::decode(buckets).map_err(invalid(Part::Buckets))?,
            accounts: Table::decode(accounts).map_err(invalid(Part::Accounts))?,
            links: Table::decode(links).map_err(invalid(Part::Links))?,
        })
    }

    /// All parts, for a peer.
    pub fn encode(&self) -> Bytes {
        let mut bytes = Vec::new();
        Part::ALL.into_iter().for_each(|part| self.part(part).put(&mut bytes));
        bytes.into()
    }

    /// The reverse of [`Metadata::encode`].
    ///
    /// # Errors
    /// Why the bytes are not valid.
    pub fn decode(bytes: Bytes) -> Result<Metadata, String> {
        let (mut reader, mut parts) = (Reader::new(bytes), <[Bytes; 5]>::default());
        for part in &mut parts {
            *part = reader.bytes("metadata").map_err(|error| error.to_string())?;
        }
        Metadata::from_parts(parts).map_err(|(_, error)| error)
    }

    /// Replaces this metadata by one that [succeeds](Metadata::succeeds) it. Returns the parts that have changed.
    pub fn replace(&mut self, later: Metadata) -> BTreeSet<Part> {
        assert!(later.succeeds(self), "a decision is final");
        let before = std::mem::replace(self, later);
        self.parts_other_than_in(&before)
    }

    /// Joins the metadata of two nodes that have no log yet. Either may have missed changes, or have been stopped in the middle of one.
    ///
    /// Returns the parts that have changed.
    pub fn join_imported(&mut self, other: Metadata) -> BTreeSet<Part> {
        assert!(
            self.lineage().is_imported() && other.lineage().is_imported(),
            "only a log changes what a log has decided"
        );
        let before = self.clone();
        if self.edition() < other.edition() {
            (self.ledger.lineage, self.ring) = (other.ledger.lineage, other.ring);
        }
        self.buckets.merge(other.buckets.iter().cloned());
        self.accounts.merge(other.accounts.iter().cloned());
        self.links.merge(other.links.iter().cloned());
        other
            .ledger
            .seals
            .into_iter()
            .for_each(|seal| self.seal_imported(seal.bucket));
        self.parts_other_than_in(&before)
    }

    /// Seals a bucket until the first log begins, because some node may have stored another placement for it.
    pub fn seal_imported(&mut self, bucket: Bucket) {
        assert!(
            self.lineage().is_imported(),
            "only a log changes what a log has decided"
        );
        if self.seals().iter().all(|seal| seal.bucket != bucket) {
            let (index, by, time_ms) = (0, None, 0);
            self.ledger.seals.push(Seal {
                bucket,
                index,
                by,
                time_ms,
            });
        }
    }

    fn parts_other_than_in(&self, before: &Metadata) -> BTreeSet<Part> {
        let epoch = |metadata: &Metadata| metadata.ring().map(|ring| ring.epoch());
        let differs = |part: &Part| match part {
            Part::Ring => epoch(self) != epoch(before),
            _ => self.part(*part) != before.part(*part),
        };
        Part::ALL.into_iter().filter(differs).collect()
    }
}
