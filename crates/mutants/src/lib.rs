//! Bugs that can be planted on purpose, to test that the simulator finds them.
//!
//! `cargo xtask sim --mutants` plants each bug, and fails if the simulator does not find it. The bugs exist only in a build with
//! debug assertions, and only the simulator plants them. In a release build, [`planted`] is always false.

use std::cell::Cell;

/// Defines the bugs together with their list, so that none is left out of it.
macro_rules! mutants {
    ($($(#[$doc:meta])+ $name:ident,)+) => {
        /// A bug that can be planted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[$doc])+ $name,)+
        }

        impl Mutant {
            /// All bugs.
            pub const ALL: [Mutant; [$(Mutant::$name),+].len()] = [$(Mutant::$name),+];
        }
    };
}

mutants! {
    /// A node acknowledges a write before the sync that covers it.
    AcknowledgeBeforeSync,
    /// A node treats a failed sync as successful.
    FailedSyncIgnored,
    /// Two answers from the same node count as answers from two nodes.
    SameNodeTwice,
    /// A quorum succeeds with one answer too few.
    QuorumOffByOne,
    /// An owner with an equal digest is not asked again, although another replica returned a version that the digest did not
    /// cover.
    SameMeansNothingSeen,
    /// Every coordinator that executes a forwarded write allocates a new dot for it.
    DotForEachAttempt,
    /// A replica adds the whole context of a delta to its clock, not only the delta's dots.
    ClockBeforeObjects,
    /// A tombstone is removed before the clock covers everything that it deleted.
    DeleteDroppedEarly,
    /// A replica returns objects without its clock.
    NotFilled,
    /// A join keeps only one of several concurrent versions.
    JoinDropsSibling,
    /// A context is accepted for any key, not only for the one it was created for.
    ForeignContextAccepted,
    /// A write whose coordinator became unreachable is reported as not written.
    LostAttemptForgotten,
    /// A node that reaches no other member accepts tokens.
    TokenTrustedAlone,
    /// A hint is deleted when it is sent, not when the owner has stored it.
    HintForgottenWhenSent,
    /// A hint is deleted if its owner stays away for too long.
    OverdueHintDropped,
    /// The number of requests in progress has no limit.
    UnboundedRequests,
    /// Clients can read expired versions.
    ExpiredShown,
    /// When all clocks jump ahead, earlier values expire by the new time.
    JumpEndsValues,
    /// When one version expires, all versions of its key are deleted.
    WholeKeyExpires,
    /// When an object with an expiry time is written again, its new expiry time is not indexed.
    ExpiryForgotten,
    /// A read does not check what its session has already seen.
    SessionIgnored,
    /// The coordinator of a counter treats the totals of other nodes as its own.
    CounterFoldsOthers,
    /// A fallback adds to any of its totals for which it still has a hint, not only to the last one.
    OldTotalAddedTo,
    /// A removal from a set, or an addition, covers only the versions that its coordinator still has.
    RemovalSentAlone,
    /// A disk returns with a write that was closed out, and removes the value that this write had replaced.
    VoidWriteReplaces,
    /// A partition ends its recovery after it has caught up with only one other owner.
    TrustedAfterOne,
    /// Finished incarnations are closed while a hint still contains one of their writes.
    ClosedUnheard,
    /// Finished incarnations are closed although the owners do not have the same writes of them.
    ClosedUnequal,
    /// Each increment prolongs the window of its counter.
    WindowProlonged,
    /// A node trusts an old copy of its data directory, although its peers know that it had newer data.
    OldDiskTrusted,
    /// A restarted node acts in the epoch that its disk knows, although the cluster may have left it.
    OldEpochTrusted,
    /// A recovering owner answers the ballot about finished incarnations, although it still lacks some writes.
    CountedInRecovery,
    /// A node uses its own clock for timestamps, even if a majority of the members agree on another time.
    OwnClockTrusted,
    /// When partitions are halved, a node forgets which dots it has given to writes that it does not store.
    CountersLostInHalves,
    /// What a session has seen before a split does not count in the new branch.
    SessionLostInSplit,
    /// While a bucket gets or gives up regions, a write counts the owners of both rings by the same level.
    OneLevelForBothRings,
    /// The parts of a split count their dots alone, although some nodes have not split yet.
    UnsplitPeerForgotten,
    /// The parts of a split do not inherit the recovery of the whole.
    SplitEndsRecovery,
    /// A ring change enters its next stage although some nodes do not know the present one.
    StageTooEarly,
    /// A node that deletes the objects of its former partitions also deletes new writes of other ones.
    NewWritesDiscarded,
    /// A new owner counts as caught up after it has caught up with only one old owner.
    GainedAfterOne,
    /// New owners do not ask nodes that leave the ring.
    LeavingNotAsked,
    /// When a change is cancelled, the old owners do not ask the new ones for writes that these took for them.
    NothingTakenBack,
    /// When a change is cancelled while the new owners copy, they delete their copies, although the old owners may have lost theirs.
    CopiesNotGivenBack,
    /// A node takes the metadata of another generation, although that lacks some of its own decisions.
    ForeignMetadataTaken,
    /// The only owner that stays does not check its records before the others delete theirs.
    LastCopyTrusted,
    /// A node answers requests from epochs that all members have left.
    OldEpochAccepted,
    /// A change feed continues at a node from a place that it has not reached there.
    CoverAssumed,
    /// A change feed leaves a key out because of a later write that is not in the log yet.
    BusyKeySkipped,
    /// A repeated request for changes leaves the deadline of the first one behind.
    DeadlineOutlivesRequest,
    /// A backup makes a point although its source has not heard from a majority.
    PointWithoutMajority,
    /// A backup joins a new snapshot with what it had before.
    GenerationsJoined,
    /// The retention of a backup deletes the snapshot that its oldest point needs.
    NeededFileDeleted,
    /// The page of a backup does not name the changes that its objects do not show.
    HiddenChangesLeftOut,
    /// The undo of a span trusts the newest point, and does not ask the cluster what has happened since.
    UndoTrustsBackup,
    /// A node takes whoever answers at an address for the node that it looks for.
    AddressTrusted,
    /// A change feed does not notice that a partition was streamed, which brings no names of deleted keys.
    StreamedKeysForgotten,
    /// Answers from other regions count towards a local quorum.
    CrossRegionCountsAsNear,
    /// Fallbacks keep hints for owners in other regions.
    CrossRegionHints,
    /// A write crosses the link to another region once for each owner there.
    CrossesForEachOwner,
    /// After a restart, a node counts from then how long another region has been away.
    RestartForgetsLag,
    /// A command takes effect although another decision about its subject has come first.
    OvertakenCommandApplied,
    /// Nodes take writes for a bucket that is about to get another placement.
    SealIgnored,
    /// The explanation of a key calls an owner current that has missed a delete.
    MissedDeleteUnexplained,
    /// A source does not tell a link for all buckets which of them have changed.
    ChangedBucketUnnamed,
    /// A link for all buckets finishes an order before all its buckets have.
    PartsNotAwaited,
    /// A link for all buckets does not name the strong ones, whose keys it lacks.
    LeftOutUnnamed,
    /// A version that returns from a linked cluster is stored again.
    EchoApplied,
    /// A cluster does not pass on to a key's origin what it has got from a third cluster.
    NewsTakenForEcho,
    /// A cluster that never had a version does not pass its delete on.
    DeleteNotPassedOn,
    /// A deleted key is forgotten before all linked clusters have confirmed the delete.
    DeleteForgottenEarly,
    /// A counter's total from a linked cluster counts twice if two coordinators have stored it.
    TotalCountsTwice,
    /// A link that copies a bucket again does not ask for the keys that only its own cluster has.
    HeldKeysNotAsked,
    /// A standby takes clients' writes.
    StandbyTakesWrites,
    /// A link takes a closed span of its source for proof of a delete, even after a restore.
    ClosedSpanBelieved,
    /// After a loss, a source closes incarnations at once, and does not tell its followers.
    LossNotAnnounced,
    /// A link that is added again takes all losses of its source for checked.
    LossForgottenWithLink,
    /// A repair keeps a lost total of a counter beside one that includes a part of it.
    LostTotalCountsTwice,
    /// The total of a strong counter does not name its first increment, so a follower's delete does not last.
    StrongTotalBeginsAnew,
    /// A hub adds an imported counter to its original.
    CopyAddedToOriginal,
    /// A repair brings back a lost value whose key a client has deleted since.
    DeleteMissesLostValue,
    /// A delete of a counter leaves no deduction for a total that another node may add to.
    NothingDeducted,
    /// A switch does not wait for writes that only some nodes of the source have.
    DrainedEarly,
    /// A bucket goes on following its former standby, although that has removed its link.
    UnlinkedStandbyFollowed,
    /// A new link follows a standby of its own bucket, although that was emptied.
    DifferingStandbyFollowed,
    /// A standby with several sources passes for one that equals each of them.
    HubBelieved,
    /// A new link believes a node that is cut off, and has never heard that its bucket is a standby.
    LoneSourceBelieved,
    /// A repair that keeps the source drops the values of a hub's former source.
    RepairDeletesForThirdCluster,
    /// A node serves without its peers, although it was told that its disk is an old copy.
    RestoredServesAlone,
    /// The leader of a group answers a read without asking whether it still leads.
    ReadNotConfirmed,
    /// The leader of a group acknowledges a write before a majority has it.
    AnsweredBeforeCommit,
    /// A new leader serves before it has applied the entries of earlier leaders.
    ServesBeforeOwnTerm,
    /// A leader checks conditions without the writes that it has proposed and not applied yet.
    PendingIgnored,
    /// A replica of a group votes and acknowledges entries before they are on disk.
    VoteBeforeSync,
    /// A node keeps its votes in groups, although it knows that its disk is an old copy.
    OldVoterTrusted,
    /// A retry with an idempotency key is carried out again.
    RetryDoneAgain,
    /// A leader ends a value by its wall clock alone.
    LockEndsEarly,
    /// A change of the ring ends before the groups have their new voters.
    VotersNotMoved,
    /// A change feed of a strong bucket goes on at a source that is behind the one before.
    FeedSourceBehind,
    /// A leader serves although its copy has lost writes.
    IncompleteLeaderServes,
    /// Any number of requests may wait for the disk.
    UnboundedLanes,
    /// A fallback may be on the machine of another copy.
    FallbackOnSameMachine,
    /// A node does not check its quiet peers after an alarm.
    AlarmIgnored,
    /// Buckets that do not say otherwise are sloppy.
    SloppyByDefault,
    /// A node trusts its data directory after a restart, although it had not caught up before.
    DoubtForgottenByRestart,
    /// A write without a context succeeds although an owner has a version that it has not replaced.
    MissedVersionStays,
    /// A conditional write succeeds although an owner had another write first.
    SecondWinner,
    /// A listing asks one owner of each partition.
    ListingAsksOne,
}

impl Mutant {
    /// Finds a bug by its `Debug` name.
    pub fn named(name: &str) -> Option<Mutant> {
        Mutant::ALL.into_iter().find(|mutant| format!("{mutant:?}") == name)
    }
}

/// Whether this build can plant bugs. A release build cannot.
pub const CAN_PLANT: bool = cfg!(debug_assertions);

thread_local! {
    static PLANTED: Cell<Option<Mutant>> = const { Cell::new(None) };
}

/// Plants a bug in this thread only, and removes the previous one. It has no effect unless [`CAN_PLANT`].
pub fn plant(mutant: Option<Mutant>) {
    PLANTED.set(mutant);
}

/// Whether this bug is planted in this thread.
#[inline]
pub fn planted(mutant: Mutant) -> bool {
    CAN_PLANT && is_planted(mutant)
}

// Not inlined, so that its many callers do not compile the access to the thread-local.
#[inline(never)]
fn is_planted(mutant: Mutant) -> bool {
    PLANTED.get() == Some(mutant)
}
