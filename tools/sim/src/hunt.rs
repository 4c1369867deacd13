//! Checks the simulator itself: plants known bugs, and runs seeds until a check finds each of them.

use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use annulus_mutants::{Mutant, plant};

use crate::campaign::run_safely;
use crate::faults::{self, Dice};
use crate::oracles::Violation;
use crate::plan::linked::{Mishap, Shape};
use crate::plan::{Plan, PlannedFault, Scope};
use crate::queue::SECOND;
use crate::run::Readable;
use crate::strong::Work;

/// Each planted bug must be found within this many seeds.
pub const SEEDS: u64 = 200;

/// For bugs that the first seeds do not find: the seed that has found each one last. It is tried first.
const LAST_FOUND: &str = include_str!("hunt.txt");

/// The result for one planted bug.
#[derive(Debug)]
pub struct Hunted {
    /// The planted bug.
    pub mutant: Mutant,
    /// The seed that found the bug, and the broken promise. `None` if no seed found it.
    pub found: Option<(u64, Violation)>,
    /// Real time of the search.
    pub took: Duration,
}

/// Plants each of these bugs in turn, and runs seeds from `first` until one finds it. Calls `on_result` after each bug.
pub fn hunt(mutants: &[Mutant], first: u64, jobs: usize, on_result: &(dyn Fn(&Hunted) + Sync)) -> Vec<Hunted> {
    let next = AtomicUsize::new(0);
    let all = Mutex::new(Vec::new());
    std::thread::scope(|threads| {
        for _ in 0..jobs {
            threads.spawn(|| {
                while let Some(&mutant) = mutants.get(next.fetch_add(1, Ordering::Relaxed)) {
                    plant(Some(mutant));
                    let hunted = hunt_one(mutant, first);
                    plant(None);
                    on_result(&hunted);
                    all.lock().expect("the hunt itself does not panic").push(hunted);
                }
            });
        }
    });
    all.into_inner().expect("the hunt itself does not panic")
}

fn hunt_one(mutant: Mutant, first: u64) -> Hunted {
    let begun = Instant::now();
    let scope = scope(mutant);
    let plans = (last_found(mutant).filter(|_| first == 0).into_iter())
        .chain(first..u64::MAX)
        .map(|seed| Plan::draw(seed, &scope))
        .filter(|plan| can_show(mutant, plan));
    let found = plans.take(SEEDS as usize).find_map(|plan| {
        let report = run_safely(&plan, Readable::No);
        report
            .violations
            .into_iter()
            .next()
            .map(|violation| (plan.seed, violation))
    });
    Hunted {
        mutant,
        found,
        took: begun.elapsed(),
    }
}

fn last_found(mutant: Mutant) -> Option<u64> {
    let name = format!("{mutant:?} ");
    LAST_FOUND
        .lines()
        .find_map(|line| line.strip_prefix(&name)?.parse().ok())
}

/// Whether a plan has what a bug needs.
fn can_show(mutant: Mutant, plan: &Plan) -> bool {
    // After `KeepSource`, the standby may drop anything.
    let has = |what| {
        plan.linked
            .as_ref()
            .is_some_and(|links| links.has(what) && !links.has(Mishap::KeepSource))
    };
    match mutant {
        // The lag that reads report is checked only in some runs.
        Mutant::RestartForgetsLag => plan.only_regions_go_away() && !plan.is_quiet(),
        Mutant::ClosedSpanBelieved | Mutant::LossForgottenWithLink => {
            has(Mishap::LossWhileUnlinked) && plan.replicas == 1
        }
        Mutant::OldEpochAccepted => pauses_joiner_during_change(plan),
        Mutant::OldEpochTrusted => copies_disk_during_halving(plan),
        Mutant::UnboundedLanes => plan.has_cold_reads && plan.max_tasks < 100,
        Mutant::FallbackOnSameMachine => plan.has_machines && plan.nodes > 4,
        Mutant::AlarmIgnored => plan.has_quiet_nodes && plan.nodes > 6,
        Mutant::LossNotAnnounced => has(Mishap::SourceLosesDisk),
        Mutant::DeleteMissesLostValue => {
            plan.replicas == 1
                && plan
                    .linked
                    .as_ref()
                    .is_some_and(|links| links.stays_linked_after_loss())
        }
        Mutant::LostTotalCountsTwice => {
            has(Mishap::SourceRestored) && crate::linked::buckets_of(plan)[1].0 == "counters"
        }
        _ => true,
    }
}

fn named<'a>(plan: &'a Plan, name: &'a str) -> impl Iterator<Item = &'a PlannedFault> {
    let planned = plan.faults.iter();
    planned.filter(move |planned| faults::ALL[planned.fault].name() == name)
}

/// Whether the old copy of a disk is from the first stages of a halving.
fn copies_disk_during_halving(plan: &Plan) -> bool {
    named(plan, "old-copy-alone")
        .any(|copy| named(plan, "halving").any(|halving| (halving.at..halving.at + SECOND).contains(&copy.at)))
}

/// Whether a node outside the ring sleeps through a change of it.
fn pauses_joiner_during_change(plan: &Plan) -> bool {
    named(plan, "pause").any(|pause| {
        let (node, end) = (
            Dice::of(pause.dice).index(plan.nodes + plan.joiners),
            pause.at + pause.lasts,
        );
        node >= plan.nodes
            && named(plan, "ring-change").any(|change| pause.at < change.at && change.at + 2 * SECOND < end)
    })
}

/// Most bugs are found with random faults and workloads. Those that need a rare sequence of events get a narrower choice.
fn scope(mutant: Mutant) -> Scope {
    if let Some(scope) = strong_scope(mutant) {
        return scope;
    }
    let (faults, workloads, nodes): (&[&str], &[&str], _) = match mutant {
        Mutant::SameMeansNothingSeen => (&["isolate", "no-catch-up"], &["cycles"], Some(3)),
        Mutant::SameNodeTwice => (&["isolate", "no-catch-up", "twice"], &["cycles"], Some(3)),
        Mutant::TrustedAfterOne => (
            &["crossed", "no-catch-up"],
            &["registers", "churn", "sessions"],
            Some(3),
        ),
        Mutant::OldDiskTrusted => (
            &["yesterday", "no-catch-up"],
            &["registers", "churn", "sessions"],
            Some(3),
        ),
        Mutant::RestoredServesAlone => (&["restored"], &["cycles", "own-keys"], Some(3)),
        // On a slow disk, a node stores the new ring later than it catches up.
        Mutant::OldEpochTrusted => (
            &["halving", "old-copy-alone", "slow-disk"],
            &["cycles", "own-keys"],
            Some(3),
        ),
        Mutant::TokenTrustedAlone => (&["administrators", "isolate"], &["registers"], Some(3)),
        Mutant::OvertakenCommandApplied => (&["redeclared"], &["registers"], Some(3)),
        Mutant::SealIgnored => (&["redeclared"], &["registers"], Some(3)),
        Mutant::MissedDeleteUnexplained => (&["questions", "isolate", "no-catch-up"], &["cycles"], Some(3)),
        Mutant::SloppyByDefault => (&["isolate"], &["own-keys"], Some(5)),
        Mutant::ListingAsksOne => (&["isolate", "no-catch-up"], &["listings"], Some(3)),
        Mutant::SecondWinner => (&["one-way", "pause", "bridge"], &["counters"], Some(3)),
        Mutant::DoubtForgottenByRestart => (&["old-copy-alone", "isolate", "no-catch-up"], &["own-keys"], Some(3)),
        Mutant::MissedVersionStays => (&["isolate", "no-catch-up"], &["own-keys"], Some(3)),
        Mutant::ClosedUnheard => (
            &["isolate", "blackout", "no-handoff"],
            &["registers", "churn", "lww"],
            Some(5),
        ),
        Mutant::ClosedUnequal => (&["crash", "isolate", "no-catch-up"], &["own-keys"], Some(3)),
        Mutant::CountedInRecovery => (&["wipe", "crash", "no-catch-up"], &["own-keys"], Some(3)),
        Mutant::OverdueHintDropped => (&["isolate", "no-handoff"], &["registers"], Some(5)),
        Mutant::WholeKeyExpires => (&["slow-link", "isolate"], &["ttl"], None),
        Mutant::JumpEndsValues => (&["clock-leap"], &["ttl"], None),
        Mutant::OwnClockTrusted => (&["clock-years"], &["lww"], None),
        Mutant::OldTotalAddedTo => (&["isolate", "partition", "no-handoff"], &["tallies"], Some(5)),
        Mutant::RemovalSentAlone => (&["isolate", "reset", "no-catch-up"], &["carts"], Some(3)),
        Mutant::VoidWriteReplaces => (&["missed-ballot"], &["carts"], Some(5)),
        Mutant::NothingDeducted => (&["isolate"], &["tallies"], Some(3)),
        Mutant::WindowProlonged => (&["slow-link"], &["tallies"], None),
        Mutant::GainedAfterOne | Mutant::LeavingNotAsked => (&["lone-writes"], &["registers", "own-keys"], Some(5)),
        Mutant::NothingTakenBack => (&["undone"], &["registers", "own-keys"], Some(7)),
        Mutant::CopiesNotGivenBack => (&["last-copies"], &["registers", "own-keys"], Some(5)),
        Mutant::ForeignMetadataTaken => (&["forked-ring"], &["registers", "own-keys"], Some(4)),
        Mutant::LastCopyTrusted => (&["damaged-move"], &["own-keys"], Some(3)),
        Mutant::NewWritesDiscarded => (
            &["ring-change", "slow-disk"],
            &["registers", "churn", "own-keys"],
            Some(5),
        ),
        Mutant::CountersLostInHalves => (&["halving"], &["own-keys", "churn"], None),
        Mutant::SessionLostInSplit => (&["moved-bucket", "no-catch-up", "isolate"], &["sessions"], Some(3)),
        Mutant::OneLevelForBothRings => (&["moved-bucket", "slow-link"], &["registers"], Some(6)),
        Mutant::UnsplitPeerForgotten => (
            &["moved-bucket", "slow-link", "isolate"],
            &["registers", "own-keys", "churn"],
            Some(3),
        ),
        Mutant::SplitEndsRecovery => (
            &["moved-bucket", "wipe", "no-catch-up"],
            &["registers", "own-keys"],
            Some(3),
        ),
        Mutant::StageTooEarly => (&["ring-change", "isolate"], &["registers", "churn"], Some(5)),
        Mutant::OldEpochAccepted => (&["ring-change", "pause"], &["listings"], Some(5)),
        Mutant::CoverAssumed => (
            &["bridge", "no-handoff", "partition"],
            &["own-keys", "registers"],
            Some(5),
        ),
        Mutant::DeadlineOutlivesRequest => (&["ring-change", "twice"], &["own-keys"], Some(5)),
        Mutant::UnboundedLanes => (&["slow-disk"], &["batches"], Some(3)),
        Mutant::BusyKeySkipped => (&["slow-disk"], &["hot", "registers"], Some(3)),
        Mutant::PointWithoutMajority => (
            &["isolate", "one-way", "no-catch-up"],
            &["own-keys", "registers"],
            Some(3),
        ),
        Mutant::GenerationsJoined | Mutant::NeededFileDeleted => (&["slow-link"], &["own-keys", "cycles"], Some(3)),
        Mutant::HiddenChangesLeftOut | Mutant::UndoTrustsBackup => (&["slow-link"], &["own-keys", "churn"], Some(3)),
        Mutant::AddressTrusted => (&["astray"], &["registers"], None),
        Mutant::StreamedKeysForgotten => (&["ring-change"], &["own-keys"], Some(5)),
        Mutant::CrossRegionCountsAsNear => (&["isolate", "slow-disk"], &["registers"], Some(6)),
        // Some nodes of the region must be no owners.
        Mutant::CrossRegionHints => (&["region-away"], &["registers"], Some(8)),
        Mutant::RestartForgetsLag => (&[], &["registers"], Some(6)),
        Mutant::TotalCountsTwice => (&["isolate", "lost-answer", "pause"], &[], None),
        _ => (&[], &[], None),
    };
    let shape = match mutant {
        Mutant::EchoApplied | Mutant::TotalCountsTwice | Mutant::DeleteForgottenEarly => Some(Shape::Pair),
        Mutant::StrongTotalBeginsAnew | Mutant::CopyAddedToOriginal => Some(Shape::Hub),
        Mutant::DeleteNotPassedOn | Mutant::NewsTakenForEcho => Some(Shape::Cycle),
        Mutant::HeldKeysNotAsked
        | Mutant::StandbyTakesWrites
        | Mutant::ChangedBucketUnnamed
        | Mutant::LeftOutUnnamed => Some(Shape::Chain),
        Mutant::ClosedSpanBelieved
        | Mutant::LossNotAnnounced
        | Mutant::LossForgottenWithLink
        | Mutant::LostTotalCountsTwice
        | Mutant::DeleteMissesLostValue
        | Mutant::DrainedEarly
        | Mutant::PartsNotAwaited
        | Mutant::DifferingStandbyFollowed
        | Mutant::HubBelieved
        | Mutant::LoneSourceBelieved
        | Mutant::RepairDeletesForThirdCluster
        | Mutant::UnlinkedStandbyFollowed => Some(Shape::Standby),
        _ => None,
    };
    let is_about_feeds = matches!(
        mutant,
        Mutant::CoverAssumed | Mutant::StreamedKeysForgotten | Mutant::BusyKeySkipped | Mutant::DeadlineOutlivesRequest
    );
    let is_about_regions = matches!(
        mutant,
        Mutant::CrossRegionCountsAsNear
            | Mutant::CrossRegionHints
            | Mutant::CrossesForEachOwner
            | Mutant::RestartForgetsLag
            | Mutant::OneLevelForBothRings
    );
    let names = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
    Scope {
        faults: names(faults),
        workloads: names(workloads),
        nodes,
        // Only nodes outside the ring send requests from old epochs.
        joiners: if faults.is_empty() {
            None
        } else {
            Some(if mutant == Mutant::OldEpochAccepted { 2 } else { 0 })
        },
        readers: Some(if is_about_feeds { 3 } else { 0 }),
        regions: Some(if is_about_regions { 2 } else { 1 }),
        links: shape.map(Some),
        all_buckets: Some(matches!(
            mutant,
            Mutant::ChangedBucketUnnamed | Mutant::PartsNotAwaited | Mutant::LeftOutUnnamed
        )),
        strong: false,
        backup: Some(matches!(
            mutant,
            Mutant::PointWithoutMajority
                | Mutant::GenerationsJoined
                | Mutant::NeededFileDeleted
                | Mutant::HiddenChangesLeftOut
                | Mutant::UndoTrustsBackup
        )),
        measure: None,
    }
}

/// The same for the bugs of strong buckets.
fn strong_scope(mutant: Mutant) -> Option<Scope> {
    let (faults, work): (&[&str], _) = match mutant {
        Mutant::ReadNotConfirmed => (&["pause", "one-way", "bridge"], Work::Registers),
        Mutant::AnsweredBeforeCommit => (&["isolate"], Work::Registers),
        Mutant::ServesBeforeOwnTerm => (&["crash", "stop", "slow-disk"], Work::Registers),
        Mutant::PendingIgnored => (&["slow-disk"], Work::Transfers),
        Mutant::VoteBeforeSync => (&["blackout", "slow-disk"], Work::Registers),
        Mutant::OldVoterTrusted => (&["old-vote"], Work::Registers),
        Mutant::RetryDoneAgain => (&["lost-answer"], Work::Counters),
        Mutant::LockEndsEarly => (&["clock-jump"], Work::Locks),
        Mutant::VotersNotMoved => (&["moved-voters"], Work::Registers),
        Mutant::FeedSourceBehind => (&["isolate", "slow-disk", "crash"], Work::Transfers),
        Mutant::IncompleteLeaderServes => (&["bit-rot", "wipe", "no-catch-up"], Work::Registers),
        _ => return None,
    };
    Some(Scope {
        faults: faults.iter().map(|&name| name.to_owned()).collect(),
        workloads: vec![work.name().to_owned()],
        nodes: Some(if mutant == Mutant::VotersNotMoved { 5 } else { 3 }),
        joiners: Some(0),
        readers: Some(if mutant == Mutant::FeedSourceBehind { 3 } else { 0 }),
        regions: Some(1),
        backup: Some(false),
        ..Scope::default()
    })
}
