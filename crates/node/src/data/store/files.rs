//! Checks the engine's files before the records of [last copies](super::last_copies). Scans cannot tell whether the engine would open again.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_ring::Topology;
use annulus_storage::{FileCheck, Finding};

use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::io::Severity;
use crate::outbox::Outbox;

/// Time between two polls of a check.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The shortest pause after a check has failed.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// After a failed check, the node pauses for this many times its duration.
const REST: u32 = 10;

/// The node waits this long before it reopens its engine. The clocks of other owners often show by then that it need not.
const REOPEN_AFTER: Duration = Duration::from_secs(5);
/// Each member has a turn of this length. It may reopen only in the first third, so that the next member sees that it is down.
const TURN_MILLIS: u64 = 3000;
/// After waiting this long, a node reopens even if another member is down.
const LONGEST_WAIT: Duration = Duration::from_secs(300);

/// The progress of the check in the present stage.
#[derive(Debug, Default)]
pub(super) enum FileCheckState {
    #[default]
    Unchecked,
    Checking {
        check: FileCheck,
        since: Instant,
    },
    Failed {
        retry_at: Instant,
    },
    WantsReopening,
    Whole,
}

impl Store {
    /// Continues the check, and returns whether it has passed.
    pub(crate) fn advance_file_check(&mut self, cluster: &Cluster, outbox: &mut Outbox) -> bool {
        let begin = || FileCheckState::Checking {
            check: self.replica.check_files(),
            since: cluster.now(),
        };
        let files = match std::mem::take(&mut self.unchecked_copies.files) {
            FileCheckState::Unchecked => begin(),
            FileCheckState::Failed { retry_at } if retry_at <= cluster.now() => begin(),
            files => files,
        };
        self.unchecked_copies.files = match files {
            FileCheckState::Checking { check, since } => self.poll_files(cluster, outbox, check, since),
            files => files,
        };
        matches!(self.unchecked_copies.files, FileCheckState::Whole)
    }

    fn poll_files(
        &mut self,
        cluster: &Cluster,
        outbox: &mut Outbox,
        mut check: FileCheck,
        since: Instant,
    ) -> FileCheckState {
        let took = cluster.now().saturating_duration_since(since);
        match check.poll() {
            Finding::Whole => FileCheckState::Whole,
            Finding::NeedsReopening if self.opened_in == cluster.epoch() => FileCheckState::Whole,
            Finding::NeedsReopening if may_reopen(cluster, took) => {
                let text = "This node keeps the only copy of some writes after the change of the ring. It closes its engine and opens it \
                            again now, because this engine cannot check its files otherwise.";
                outbox.log(Severity::Info, text.to_owned());
                FileCheckState::WantsReopening
            }
            Finding::NeedsReopening | Finding::Pending => FileCheckState::Checking { check, since },
            Finding::Failed(error) => {
                let text = format!(
                    "The change of the ring waits, because this node would keep the only copy of some writes, and {error}. The other \
                     owners keep their copies. The check is repeated, and passes if the engine has replaced the file. If this warning \
                     repeats, see \"Damaged files hold up a change\" in the runbook."
                );
                outbox.warn_once("files", text);
                self.replica.request_batch();
                let retry_at = cluster.now() + RETRY_AFTER.max(took * REST);
                FileCheckState::Failed { retry_at }
            }
        }
    }

    pub(crate) fn wants_reopening(&self) -> bool {
        matches!(self.unchecked_copies.files, FileCheckState::WantsReopening)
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
        && (are_all_up || waited >= LONGEST_WAIT)
}
