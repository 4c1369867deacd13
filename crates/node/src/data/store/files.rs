//! Checks the engine's files before the records of [last copies](super::last_copies). Scans cannot tell whether the engine would open again.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::Topology;
use annulus_storage::{FileCheck, Finding};

use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::io::Severity;
use crate::outbox::Outbox;

/// How often a check that cannot go on is looked at.
pub(crate) const LOOK_AT_FILES: Duration = Duration::from_millis(20);

/// The shortest pause after a check has failed.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// A pause is this many times as long as the check that has failed.
const REST: u32 = 10;

/// By then, the clocks of other owners usually show that this node keeps no last copies.
const REOPEN_AFTER: Duration = Duration::from_secs(5);
/// A node reopens its engine only in the first third of its turn. So the next member has noticed that when its own turn begins.
const TURN_MILLIS: u64 = 3000;
/// A member that is down for longer is not reopening its engine, and others stop waiting for it.
const LONGEST_REOPENING: Duration = Duration::from_secs(300);

/// The progress of the check in the present stage.
#[derive(Debug, Default)]
pub(super) enum Files {
    #[default]
    Unchecked,
    Checking {
        check: FileCheck,
        since: Instant,
    },
    Failed {
        retry_at: Instant,
    },
    /// The process must open the engine again.
    Reopening,
    Whole,
}

impl Store {
    /// Continues the check, and returns whether it has passed.
    pub(crate) fn check_files(&mut self, cluster: &Cluster, outbox: &mut Outbox) -> bool {
        let begin = || Files::Checking {
            check: self.replica.check_files(),
            since: cluster.now(),
        };
        let files = match std::mem::take(&mut self.unchecked_copies.files) {
            Files::Unchecked => begin(),
            Files::Failed { retry_at } if retry_at <= cluster.now() => begin(),
            files => files,
        };
        self.unchecked_copies.files = match files {
            Files::Checking { check, since } => self.poll_files(cluster, outbox, check, since),
            files => files,
        };
        matches!(self.unchecked_copies.files, Files::Whole)
    }

    fn poll_files(&mut self, cluster: &Cluster, outbox: &mut Outbox, mut check: FileCheck, since: Instant) -> Files {
        let took = cluster.now().saturating_duration_since(since);
        match check.poll() {
            Finding::Whole => Files::Whole,
            Finding::NeedsReopening if self.opened_in == cluster.epoch() => Files::Whole,
            Finding::NeedsReopening if may_reopen(cluster, took) => {
                let text = "This node keeps the only copy of some writes after the change of the ring. It closes its engine and opens it \
                            again now, because this engine cannot check its files otherwise.";
                outbox.log(Severity::Info, text.to_owned());
                Files::Reopening
            }
            Finding::NeedsReopening | Finding::Pending => Files::Checking { check, since },
            Finding::Failed(error) => {
                let text = format!(
                    "The change of the ring waits, because this node would keep the only copy of some writes, and {error}. The other \
                     owners keep their copies. The check is repeated, and passes if the engine has replaced the file. If this warning \
                     repeats, see \"Damaged files hold up a change\" in the runbook."
                );
                outbox.warn_once("files", text);
                self.replica.let_engine_mend();
                let retry_at = cluster.now() + RETRY_AFTER.max(took * REST);
                Files::Failed { retry_at }
            }
        }
    }

    pub(crate) fn wants_reopening(&self) -> bool {
        matches!(self.unchecked_copies.files, Files::Reopening)
    }
}

/// Members reopen their engines one after the other, so that buckets with several copies keep their quorums.
fn may_reopen(cluster: &Cluster, waited: Duration) -> bool {
    let members = cluster.topology().map(Topology::lasting_members).unwrap_or_default();
    let (turn, into_turn) = (cluster.wall_millis() / TURN_MILLIS, cluster.wall_millis() % TURN_MILLIS);
    let in_turn = turn.checked_rem(members.len() as u64);
    let in_turn = in_turn.and_then(|place| members.iter().nth(place as usize));
    let are_all_up = members.iter().all(|member| cluster.is_reachable(*member));
    waited >= REOPEN_AFTER
        && in_turn.is_none_or(|member| *member == cluster.me())
        && into_turn < TURN_MILLIS / 3
        && (are_all_up || waited >= LONGEST_REOPENING)
}
