//! The messages between nodes. Every request carries a number, and its answer repeats it.

use std::sync::Arc;
use std::time::Duration;

use annulus_causality::{CausalContext, Dot, Instant, Object, Timestamp};
use annulus_consensus::log::Envelope;
use annulus_coordinator::{BucketConfig, Consumer, ConsumerName, LinkName, LogEnd, Reply, Revocation, Timeline};
use annulus_membership::{Edition, Gossip, Witnessed};
use annulus_ring::{Bucket, Key, NodeId, PartitionId, Placement};
use bytes::Bytes;

use crate::catch_up::{Caught, ClockRange, PartitionClock, Want};
use crate::changes::{Pull, Pulled};
use crate::closing::ClosingStep;
use crate::groups::{Ask, GroupMessage, Leads, Told};
use crate::inspect::{Finding, Question};
use crate::links::{ClusterProgress, LinkProgress};
use crate::peer::{PeerForward, PeerList, PeerRead, PeerRelay, PeerWrite};
use crate::regions::RegionReport;

/// Identifies a forwarded client request. The coordinator recognises a retry by it and does not write twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RequestId {
    /// The node that received the client's request.
    pub origin: NodeId,
    /// The incarnation of that node.
    pub incarnation: u64,
    /// The number that this incarnation gave to the request.
    pub number: u64,
}

/// The identity of a forwarded write. The node that received the client's request creates it. All attempts use the same
/// identity, so the write happens only once, even if several coordinators execute it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WriteIdentity {
    /// The bucket's placement. The dot is valid only in partitions with its number.
    pub placement: Placement,
    /// See [`WireKey::divisions`].
    pub divisions: u8,
    /// The write's dot, allocated by the node that received the request.
    pub dot: Dot,
    /// The write's timestamp, from the clock of the same node.
    pub modified: Timestamp,
    /// When the value expires, in milliseconds since the Unix epoch. `None` if it never expires.
    pub expires: Option<u64>,
    /// Unused dots: the same node allocated them in this partition, for writes that never happened. Owners add them to their
    /// clocks, which would otherwise keep gaps.
    pub unused: CausalContext,
}

/// A key in a message. The receiver computes its position and partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WireKey {
    /// The bucket's placement.
    pub placement: Placement,
    /// The sender's dots are unique only within partitions that were [divided](annulus_ring::Partitions::divisions) so often. A receiver with
    /// larger partitions must refuse the message, because it could take one write for another.
    pub divisions: u8,
    /// The bucket.
    pub bucket: Bucket,
    /// The key.
    pub key: Key,
}

/// A change to one key: a write, a repair or a delivered hint. The receiver joins it with its own object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delta {
    /// The key.
    pub at: WireKey,
    /// The dots that the receiver adds to its clock, in addition to those of the versions.
    pub dots: CausalContext,
    /// The versions with their full context.
    pub object: Object,
    /// Why the key changes.
    pub kind: DeltaKind,
}

/// Why a [`Delta`] was made. The receiver's log notes that for change feeds and backups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeltaKind {
    /// A client has written or deleted.
    Write,
    /// It merges the key from a linked cluster. Change feeds get an event only if that changes something.
    Merge,
    /// A node removes expired versions.
    Expiry,
}

/// Describes a hint without its values. The owner can tell from it whether it needs the hint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HintOffer {
    /// The sequence number of the hint.
    pub sequence: u64,
    /// The key.
    pub at: WireKey,
    /// The dots that the hint adds, including those of its versions.
    pub dots: CausalContext,
    /// The dots of its versions.
    pub live: CausalContext,
    /// The full context of its versions.
    pub context: CausalContext,
}

/// Why a replica refused a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The disk is full or has failed.
    Storage,
    /// The record is damaged.
    Damaged,
    /// The node has too many hints for that owner, or too many requests in progress.
    Overloaded,
    /// The node does not own the key in its current epoch, or does not serve requests yet.
    NotOwner,
    /// The node has handed the key over to its new owners, in an epoch that the sender does not know yet. The write does not need
    /// this node any more.
    HandedOver,
    /// The sender's epoch is too old. Its request could miss the key's present owners.
    OldEpoch,
    /// The request arrived too late. Nothing was done.
    Expired,
    /// The node is recovering this partition. It may lack writes until it has caught up with the other owners.
    Recovering,
    /// The node's log no longer names all changes after this place.
    TooOld,
    /// The node's log has never reached this place, although it has named it. Only requests for linked clusters get this.
    Restored,
    /// As `TooOld`, but the log has reached this place, so the disk is no older than the token. Only links get this.
    Trimmed,
    /// The node cannot complete an [abridged](crate::PeerWrite::abridged) write. Nothing was done.
    LacksVersions,
}

/// What a read asks a replica for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asks {
    /// The object that an owner has stored.
    Object {
        /// The number of owners that the read requires. A restarted owner counts only after it has caught up with as many other
        /// owners.
        r: u8,
    },
    /// The hints that a fallback holds for the key.
    Hints,
    /// The same as `Object`, but only owners in the receiver's region count.
    ObjectInRegion {
        /// See `Object`.
        r: u8,
    },
}

/// A replica's answer to a read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Known {
    /// The object matches the digest in the request.
    Same,
    /// The object without its versions, which match the digest in the request.
    SameVersions(Object),
    /// The object with its full context.
    Object(Object),
    /// The object of a restarted owner that does not count in strict reads yet. See [`Asks::Object`].
    Unconfirmed(Object),
}

/// What a node says about its own incarnation, and about that of the receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Vouching {
    /// Its incarnation is later than all its earlier ones.
    pub is_safe: bool,
    /// The receiver's latest incarnation, if the receiver has said that of itself since the sender started.
    pub vouched: Option<u64>,
}

/// A bucket's declaration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketRecord {
    /// The bucket.
    pub bucket: Bucket,
    /// The hybrid logical time of the declaration, as `millis << 16 | logical`.
    pub version: u64,
    /// The node that received the declaration.
    pub by: NodeId,
    /// The bucket's configuration. `None` if the declaration was removed.
    pub config: Option<BucketConfig>,
    /// The policies that the bucket has had before, if it has changed between `siblings` and `lww`. The earliest is first.
    pub eras: Vec<annulus_causality::Era>,
    /// The version of the last declaration that has changed the bucket's placement.
    pub placed: u64,
    /// When an operator last changed the settings that links copy, in any cluster. 0 if they have always been the defaults. `None` means `version`.
    pub authored: Option<u64>,
    /// Whether a standby's link has left out the bucket's keys, because it is strong on either side. After a promotion, it answers only once an operator accepts that.
    pub lacks_keys: bool,
}

impl BucketRecord {
    /// Its place among the declarations of its bucket. Up to data format 6, a later one could be made in ignorance of another placement.
    pub fn rank(&self) -> (u64, u64, NodeId) {
        (self.placed.min(self.version), self.version, self.by)
    }
}

/// A consumer of a change feed. If nodes have different records of it, the greatest (`version`, `by`) wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumerRecord {
    /// The consumer's name.
    pub name: ConsumerName,
    /// The hybrid logical time of the last change of this record, as `millis << 16 | logical`.
    pub version: u64,
    /// The node that received that change.
    pub by: NodeId,
    /// `None` if the consumer was deleted.
    pub consumer: Option<Consumer>,
}

impl ConsumerRecord {
    /// When the record was changed last, in milliseconds since the Unix epoch.
    pub fn updated_ms(&self) -> u64 {
        self.version >> 16
    }
}

/// A message between two nodes. Deadlines refer to the receiver's clock.
#[derive(Clone, Debug, PartialEq)]
pub enum Message {
    /// A heartbeat with membership data.
    Gossip {
        /// The sender's wall clock, in milliseconds since the Unix epoch. Nodes compare their clocks to find a wrong one.
        wall_millis: u64,
        /// The sender's view of the cluster.
        gossip: Box<Gossip>,
        /// The members of the ring that the sender does not hear.
        silent: Vec<NodeId>,
        /// The fingerprint of the sender's records of consumers.
        consumers_fingerprint: u64,
        /// Whether other members have confirmed the epoch on the sender's disk.
        is_epoch_confirmed: bool,
        /// Whether the sender's disk is too full for new values.
        is_full: bool,
        /// How far other regions are behind. A receiver in another region hears only about its own. `None` if there is only one region.
        regions: Option<Box<RegionReport>>,
        /// The fingerprint of the sender's revoked certificates.
        revocations_fingerprint: u64,
        /// When nodes of the cluster have lost data, as far as the sender knows.
        losses: annulus_coordinator::Losses,
        /// Whether the sender keeps hints.
        has_hints: bool,
        /// Whether the two nodes may keep their incarnations.
        vouching: Vouching,
    },
    /// All metadata, for a node that is behind.
    Metadata(Bytes),
    /// Asks the leader of the metadata's log to decide this command.
    Propose(Bytes),
    /// Asks the receiver to give up its vote, so that a new generation can begin with this command.
    Recover(Bytes),
    /// The leader has applied a command.
    Decided {
        /// The metadata before it.
        after: Edition,
        /// Its place in the log.
        index: u64,
        /// The command.
        command: Bytes,
    },
    /// A message between two replicas of the metadata's log.
    Log {
        /// See [`Edition::generation`].
        generation: u64,
        /// The message.
        envelope: Box<Envelope>,
    },
    /// The consumer or the revocation is stored.
    Declared {
        /// The number of the [`Message::DeclareConsumer`] or [`Message::Revoke`].
        request: u64,
    },
    /// Asks a replica to store a delta.
    Write(PeerWrite),
    /// The answer to a write.
    WriteDone {
        /// The number of the [`Message::Write`].
        request: u64,
        /// Success, or why the replica refused.
        result: Result<crate::Testimony, Refusal>,
    },
    /// Asks a replica for a key.
    Read(PeerRead),
    /// The answer to a read.
    ReadDone {
        /// The number of the [`Message::Read`].
        request: u64,
        /// The object, or why the replica refused.
        result: Result<Known, Refusal>,
    },
    /// Asks an owner to coordinate a client's request.
    Forward(Box<PeerForward>),
    /// The answer to a forwarded request.
    Forwarded {
        /// The [`RequestId::number`] of the request.
        number: u64,
        /// The attempt that this answers.
        attempt: u32,
        /// The reply for the client. `None` if the request arrived after `start_by` and was not started.
        reply: Option<Reply>,
        /// The coordinator's steps, if they were wanted or took long.
        timeline: Option<Box<Timeline>>,
    },
    /// Asks for a page of the keys that the receiver stores.
    List(PeerList),
    /// The answer to a listing.
    Listed {
        /// The number of the [`Message::List`].
        request: u64,
        /// The keys, and the start of the next page (`None` if this is the last page).
        result: Result<(Vec<Key>, Option<Bytes>), Refusal>,
        /// See [`Served::behind`](annulus_coordinator::Served::behind).
        behind: Option<Duration>,
    },
    /// Asks for the changes of a bucket.
    Changes {
        /// The request number.
        request: u64,
        /// The receiver answers at this time, even if there was no change.
        deadline: Instant,
        /// What is wanted.
        pull: Box<Pull>,
    },
    /// The answer to [`Message::Changes`].
    Changed {
        /// The number of the [`Message::Changes`].
        request: u64,
        /// The changes.
        result: Result<Pulled, Refusal>,
    },
    /// Asks a node to answer a [`Message::Changes`] now, even if there was no change.
    ChangesNow {
        /// The number of the [`Message::Changes`].
        request: u64,
    },
    /// All consumers of change feeds that the sender knows. Answers a node whose fingerprint differs.
    Consumers(Vec<ConsumerRecord>),
    /// Asks a node to store a consumer. The answer is [`Message::Declared`].
    DeclareConsumer {
        /// The request number.
        request: u64,
        /// The consumer.
        record: ConsumerRecord,
    },
    /// All revoked certificates that the sender knows. Answers a node whose fingerprint differs.
    Revocations(Vec<Revocation>),
    /// Asks a node to store a revocation. The answer is [`Message::Declared`].
    Revoke {
        /// The request number.
        request: u64,
        /// The revocation.
        record: Revocation,
    },
    /// How far some links have come.
    LinkProgress(Vec<LinkProgress>),
    /// Asks for the undeclared buckets that the receiver has keys of.
    ListBuckets {
        /// The request number.
        request: u64,
        /// Return only buckets after this one.
        after: Option<Bucket>,
    },
    /// The answer to [`Message::ListBuckets`].
    BucketsListed {
        /// The number of the [`Message::ListBuckets`].
        request: u64,
        /// The buckets, in order.
        buckets: Vec<Bucket>,
        /// Whether more follow after these.
        has_more: bool,
        /// Whether the sender has all keys that it should have. A node that is recovering may lack some.
        is_complete: bool,
        /// A fingerprint of the sender's declarations and accounts.
        catalog: u64,
    },
    /// How a link for all buckets is doing.
    ClusterProgress {
        /// Its name.
        link: LinkName,
        /// The report.
        report: Box<ClusterProgress>,
    },
    /// Asks which buckets have changed at the receiver.
    ListChanged {
        /// The request number.
        request: u64,
        /// Where its log has ended at an earlier answer.
        after: Option<LogEnd>,
    },
    /// The answer to [`Message::ListChanged`].
    ChangedListed {
        /// The number of the [`Message::ListChanged`].
        request: u64,
        /// Where the sender's log ends now.
        end: LogEnd,
        /// `None` if any bucket may have changed.
        buckets: Option<Vec<Bucket>>,
    },
    /// Asks for the clocks of the partitions that both nodes own.
    Probe {
        /// The request number.
        request: u64,
        /// The sender's epoch.
        epoch: u64,
        /// The placement of the partitions.
        placement: Placement,
        /// A hash of the sender's own clocks.
        hash: u64,
    },
    /// The answer to [`Message::Probe`].
    Probed {
        /// The number of the [`Message::Probe`].
        request: u64,
        /// Empty if they have that hash. `None` if the sender has another epoch, or may lack writes that it has acknowledged.
        clocks: Option<Vec<(PartitionId, CausalContext)>>,
    },
    /// Asks what the receiver has of a key, or how it is.
    Inspect {
        /// The request number.
        request: u64,
        /// What is wanted.
        question: Question,
    },
    /// The answer to [`Message::Inspect`].
    Inspected {
        /// The number of the [`Message::Inspect`].
        request: u64,
        /// The answer.
        finding: Finding,
    },
    /// Asks an owner in another region to store a delta and to pass it on.
    Relay(PeerRelay),
    /// A delta that another owner passes on.
    Relayed {
        /// The node that gets the answer.
        coordinator: NodeId,
        /// What the receiver is asked.
        write: PeerWrite,
    },
    /// Asks for [`Message::Echoed`], to measure how long messages take.
    Echo {
        /// When it was sent, by the sender's monotonic clock.
        sent: Instant,
    },
    /// The answer to [`Message::Echo`].
    Echoed {
        /// The same as in the question.
        sent: Instant,
    },
    /// Offers hints to the owner for which they are stored.
    HintsWait {
        /// The hints, without their values.
        offers: Vec<HintOffer>,
    },
    /// Requests some of the offered hints. The owner already has the others, and confirms them with [`Message::HintTaken`] once
    /// they are on disk.
    HintsWanted {
        /// The [`HintOffer::sequence`] of each requested hint.
        sequences: Vec<u64>,
    },
    /// Delivers a hint to its owner.
    Hint {
        /// The sequence number of the hint.
        sequence: u64,
        /// The delta to join.
        delta: Arc<Delta>,
        /// Whether the cluster has gone on without the sender's disk. The delta may then carry writes that were closed out.
        is_outdated: bool,
    },
    /// The owner has the hint's data on disk. The fallback can delete the hint.
    HintTaken {
        /// The sequence number of the hint.
        sequence: u64,
    },
    /// Hashes of the clocks of partitions that both nodes own. If a hash differs, the receiver answers with the hashes of
    /// smaller ranges, or with the clocks of single partitions.
    ClockHashes {
        /// What the sender has on disk. If it later restarts with less, it has lost data.
        durable: Witnessed,
        /// The last batch in the sender's log that is on disk, in any incarnation; 0 if the sender does not know.
        synced: u64,
        /// The sender's epoch.
        epoch: u64,
        /// The hashes.
        ranges: Vec<ClockRange>,
    },
    /// Asks for [`Message::Clocks`] of these partitions. Comparing hashes tells the receiver that its clocks are equal, but not the sender.
    ClocksWanted(Vec<PartitionId>),
    /// Clocks of partitions that both nodes own.
    Clocks {
        /// Whether the receiver should answer with its own clocks, if they contain dots that these lack.
        answer: bool,
        /// The clocks.
        clocks: Vec<PartitionClock>,
    },
    /// Requests the data that the sender lacks.
    CatchUp {
        /// The request number.
        request: u64,
        /// The partitions.
        wants: Vec<Want>,
    },
    /// The answer to a [`Message::CatchUp`].
    CaughtUp {
        /// The number of the [`Message::CatchUp`].
        request: u64,
        /// The missing data. Partitions that did not fit are left out, and must be requested again.
        caught: Vec<Caught>,
    },
    /// A step in closing the finished incarnations of a node.
    Closing {
        /// The ballot is about all incarnations before this one.
        below: u64,
        /// The number of the ballot. The node ignores answers to its earlier ballots.
        ballot: u64,
        /// The step.
        step: ClosingStep,
    },
    /// What the sender's replicas of groups have for the receiver's in one round.
    Groups(Vec<GroupMessage>),
    /// Which groups the sender leads. It comes each second, and after each change.
    Leads(Leads),
    /// A request to a strong bucket.
    Ask(Box<Ask>),
    /// The answer to a [`Message::Ask`].
    Told {
        /// See [`Ask::request`].
        request: u64,
        /// The second number of [`Ask::attempt`].
        attempt: u64,
        /// The answer.
        told: Told,
    },
}
