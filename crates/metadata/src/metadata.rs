//! The state machine.

use std::collections::BTreeSet;
use std::sync::Arc;

use annulus_consensus::log::Member;
use annulus_membership::Edition;
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{AccountRecord, BucketRecord, LinkRecord, wire_struct};
use annulus_ring::{Bucket, NodeId, Topology};

use crate::command::Subject;
use crate::lineage::FIRST;
use crate::{Command, Event, Lineage, Part, Record, Table, Update, events};

/// So many decisions are remembered. A command that has missed more is skipped.
const MAX_DECISIONS: usize = 500;
/// The most events of one decision. A link can copy hundreds of accounts in one.
const MAX_EVENTS_OF_ONE: usize = 8;
/// So many events are remembered.
const MAX_EVENTS: usize = 500;
/// So many names of removed links are remembered.
const MAX_REMOVED_LINKS: usize = 1024;

/// What a cluster has decided. Nodes with the same [`Edition`] have the same metadata. The default is that of a node without a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    pub(crate) ledger: Ledger,
    pub(crate) ring: Option<Arc<Topology>>,
    pub(crate) buckets: Table<BucketRecord>,
    pub(crate) accounts: Table<AccountRecord>,
    pub(crate) links: Table<LinkRecord>,
}

/// What the log keeps about itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ledger {
    pub(crate) lineage: Lineage,
    /// The first voters of this generation.
    founders: Vec<Member>,
    pub(crate) seals: Vec<Seal>,
    /// The last decision of this generation that has sealed a strong bucket, or 0.
    strong_sealed: u64,
    /// The nodes of all [`Update::Refill`]s.
    refilled: Vec<NodeId>,
    /// The last decisions, the latest last.
    decisions: Vec<Decision>,
    /// What they have changed, each with its [time](Command::time_ms), the latest last.
    events: Vec<(u64, Event)>,
}

/// Says that a bucket may be about to get another placement. Keys in the present one would be lost from view, so nodes refuse its requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seal {
    /// The bucket.
    pub bucket: Bucket,
    /// The decision that has made it.
    pub index: u64,
    /// The node that checks whether the bucket is empty.
    pub by: Option<NodeId>,
    /// See [`Command::time_ms`].
    pub time_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Decision {
    /// The edition that it has made.
    edition: Edition,
    /// See [`Command::id`].
    id: u64,
    subjects: Vec<Subject>,
}

/// What has become of a command. Only `Open` ever changes, apart from being forgotten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It would take effect if it were the next entry.
    Open,
    /// It has taken effect, and has made this edition.
    Decided(Edition),
    /// It never takes effect, because a decision about one of its subjects has come first.
    Overtaken,
    /// It takes no effect any more. It may have done so, but too many decisions have followed.
    Forgotten,
}

impl Metadata {
    /// The metadata of a new cluster. Each founder derives the same, apart from the time. `replica_of` gives the ID of a founder's replica.
    pub fn first(ring: Topology, time_ms: u64, replica_of: impl Fn(NodeId) -> u64) -> Metadata {
        let events = vec![events::of_formation(&ring)];
        let mut metadata = Metadata {
            ring: Some(Arc::new(ring)),
            ..Metadata::default()
        };
        let edition = Edition {
            generation: FIRST,
            index: 1,
            mark: 0,
        };
        metadata.remember(
            Decision {
                edition,
                ..Decision::default()
            },
            time_ms,
            events,
        );
        metadata.choose_founders(replica_of);
        metadata
    }

    /// Ends the present generation, and begins another one with this command. No voter may be left that could decide more in the present one.
    ///
    /// Returns the parts that have changed.
    pub fn begin_generation(
        &mut self,
        generation: u64,
        command: &Command,
        replica_of: impl Fn(NodeId) -> u64,
    ) -> BTreeSet<Part> {
        let (lineage, ended) = (&self.ledger.lineage, self.edition());
        assert_eq!(
            command.seen, ended,
            "a generation begins with all decisions of the last one"
        );
        assert!(
            generation > FIRST && generation != ended.generation && !lineage.has_ended(generation),
            "a generation has one log"
        );
        self.ledger.lineage.ended.push(ended);
        // The declarations that have made these seals can no longer be decided.
        (self.ledger.seals, self.ledger.strong_sealed) = (Vec::new(), 0);
        let changed = self.decide(generation, 1, command);
        self.choose_founders(replica_of);
        changed
    }

    fn choose_founders(&mut self, replica_of: impl Fn(NodeId) -> u64) {
        let voters = self.ring.iter().flat_map(|ring| ring.voters());
        let founder = |node: NodeId| Member {
            node: node.0,
            id: replica_of(node),
        };
        self.ledger.founders = voters.map(founder).collect();
        assert!(!self.ledger.founders.is_empty(), "a log without voters decides nothing");
    }

    /// Applies the log's entry with this index, unless its command is no longer [open](Fate::Open). Returns the parts that have changed.
    ///
    /// An entry that this metadata already includes changes nothing, so a node may take later metadata from a peer at any time.
    pub fn apply(&mut self, index: u64, command: &Command) -> BTreeSet<Part> {
        let edition = self.edition();
        let is_next_ring = |next: &Topology| self.ring().is_some_and(|ring| ring.epoch() < next.epoch());
        if index <= edition.index || self.fate(command) != Fate::Open || !command.ring().is_none_or(is_next_ring) {
            return BTreeSet::new();
        }
        self.decide(edition.generation, index, command)
    }

    fn decide(&mut self, generation: u64, index: u64, command: &Command) -> BTreeSet<Part> {
        let mark = command.id as u16;
        let edition = Edition {
            generation,
            index,
            mark,
        };
        let mut events = events::of(self, &command.updates);
        events.truncate(MAX_EVENTS_OF_ONE);
        if edition.generation != self.edition().generation {
            events.push(events::of_generation(self));
        }
        let (mut changed, mut buckets, mut accounts) = (BTreeSet::from([Part::Ledger]), Vec::new(), Vec::new());
        for update in &command.updates {
            match update {
                Update::Ring(topology) => {
                    self.ring = Some(Arc::clone(topology));
                    changed.insert(Part::Ring);
                }
                Update::Bucket(record) => {
                    self.unseal(&record.bucket);
                    buckets.push(record.clone());
                }
                Update::Seal(bucket) => self.add_seal(bucket, edition.index, command),
                Update::Unseal(bucket) => self.unseal(bucket),
                Update::Refill(nodes) => self.ledger.refilled.extend(nodes),
                Update::Account(record) => accounts.push((**record).clone()),
                Update::Link(record) => {
                    changed.extend(self.links.merge([(**record).clone()]).then_some(Part::Links));
                    self.links.limit_removals(MAX_REMOVED_LINKS, |_| true);
                }
            }
        }
        changed.extend(self.buckets.merge(buckets).then_some(Part::Buckets));
        changed.extend(self.accounts.merge(accounts).then_some(Part::Accounts));
        self.remember(
            Decision {
                edition,
                id: command.id,
                subjects: command.subjects(),
            },
            command.time_ms,
            events,
        );
        debug_assert_eq!(self.fate(command), Fate::Decided(edition), "its proposer must find out");
        changed
    }

    fn add_seal(&mut self, bucket: &Bucket, index: u64, command: &Command) {
        if self
            .buckets
            .config(bucket)
            .is_some_and(|config| config.placement.is_strong())
        {
            self.ledger.strong_sealed = index;
        }
        self.unseal(bucket);
        debug_assert!(
            self.ledger.seals.iter().all(|seal| seal.index <= index),
            "a later seal has a greater index"
        );
        self.ledger.seals.push(Seal {
            bucket: bucket.clone(),
            index,
            by: command.by,
            time_ms: command.time_ms,
        });
    }

    fn unseal(&mut self, bucket: &Bucket) {
        self.ledger.seals.retain(|seal| seal.bucket != *bucket);
    }

    fn remember(&mut self, decision: Decision, time_ms: u64, events: Vec<Event>) {
        let ledger = &mut self.ledger;
        let before = std::mem::replace(&mut ledger.lineage.edition, decision.edition);
        debug_assert!(
            before != decision.edition && ledger.lineage.includes(before),
            "a decision is final"
        );
        let forgotten = (ledger.decisions.len() + 1).saturating_sub(MAX_DECISIONS);
        ledger.decisions.drain(..forgotten);
        ledger.decisions.push(decision);
        ledger.events.extend(events.into_iter().map(|event| (time_ms, event)));
        ledger.events.drain(..ledger.events.len().saturating_sub(MAX_EVENTS));
    }

    /// What has become of a command.
    pub fn fate(&self, command: &Command) -> Fate {
        let (decisions, subjects) = (&self.ledger.decisions, command.subjects());
        let mut fate = Fate::Open;
        for decision in decisions.iter().rev() {
            if decision.edition == command.seen {
                return fate;
            }
            if decision.id == command.id {
                return Fate::Decided(decision.edition);
            }
            let has_same_subject = decision.subjects.iter().any(|subject| subjects.contains(subject));
            if (has_same_subject && !planted(Mutant::OvertakenCommandApplied))
                || decision.edition.generation != command.seen.generation
            {
                fate = Fate::Overtaken;
            }
        }
        if decisions.len() < MAX_DECISIONS {
            fate
        } else {
            Fate::Forgotten
        }
    }

    /// Whether this metadata is later than another, and has all its decisions.
    pub fn succeeds(&self, other: &Metadata) -> bool {
        let is_foreign = other.lineage().is_foreign(self.edition()) && planted(Mutant::ForeignMetadataTaken);
        self.edition() != other.edition() && (self.lineage().includes(other.edition()) || is_foreign)
    }

    /// The editions that have led to this one.
    pub fn lineage(&self) -> &Lineage {
        &self.ledger.lineage
    }

    /// Which state this is.
    pub fn edition(&self) -> Edition {
        self.ledger.lineage.edition
    }

    /// The first voters of the present generation.
    pub fn founders(&self) -> &[Member] {
        &self.ledger.founders
    }

    /// `None` without a cluster.
    pub fn ring(&self) -> Option<&Arc<Topology>> {
        self.ring.as_ref()
    }

    /// The declarations of buckets. Those that were deleted stay, because links copy the deletion.
    pub fn buckets(&self) -> &Table<BucketRecord> {
        &self.buckets
    }

    /// The accounts. Those that were removed stay, because links copy the removal.
    pub fn accounts(&self) -> &Table<AccountRecord> {
        &self.accounts
    }

    /// The links to other clusters.
    pub fn links(&self) -> &Table<LinkRecord> {
        &self.links
    }

    /// The seals of all buckets. Usually there are none.
    pub fn seals(&self) -> &[Seal] {
        &self.ledger.seals
    }

    /// Whether a node with this edition has heard of every seal that a strong bucket has had.
    pub fn are_strong_seals_known_in(&self, edition: Edition) -> bool {
        edition.generation == self.edition().generation && edition.index >= self.ledger.strong_sealed
    }

    /// How often an operator has given up the earlier directory of a node.
    pub fn accepted_losses(&self, node: NodeId) -> usize {
        self.ledger.refilled.iter().filter(|other| **other == node).count()
    }

    /// What the last decisions have changed, each with its time, the latest first.
    pub fn events(&self) -> impl Iterator<Item = (u64, &Event)> {
        self.ledger
            .events
            .iter()
            .rev()
            .map(|(time_ms, event)| (*time_ms, event))
    }

    /// The greatest index, epoch or version in it.
    pub fn highest_number(&self) -> u64 {
        let versions = (self.buckets.iter().map(Record::version))
            .chain(self.accounts.iter().map(Record::version))
            .chain(self.links.iter().map(Record::version));
        versions
            .chain(self.ring().map(|ring| ring.epoch()))
            .fold(self.edition().index, u64::max)
    }
}

wire_struct!(Ledger {
    lineage,
    founders,
    seals,
    strong_sealed,
    refilled,
    decisions,
    events
});
wire_struct!(Seal {
    bucket,
    index,
    by,
    time_ms
});
wire_struct!(Decision { edition, id, subjects });
