//! Checks the engine's files before the records of [last copies](super::last_copies). Scans cannot tell whether the engine would open again.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_storage::{FileCheck, Finding};

use crate::cluster::Cluster;
use crate::data::store::Store;
use crate::outbox::Outbox;

/// Time between two polls of a check.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The shortest pause after a check has failed.
const RETRY_AFTER: Duration = Duration::from_secs(2);
/// After a failed check, the node pauses for this many times its duration.
const REST: u32 = 10;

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
    Whole,
}

impl Store {
    /// Continues the check, and returns whether it has passed.
    pub(crate) fn advance_file_check(&mut self, cluster: &Cluster, outbox: &mut Outbox) -> bool {
        let begin = || FileCheckState::Checking {
            check: self.replica.engine().check_files(),
            since: cluster.now(),
        };
        let files = match std::mem::take(&mut self.unchecked_copies.files) {
            FileCheckState::Unchecked => begin(),
            FileCheckState::Failed { retry_at } if retry_at <= cluster.now() => begin(),
            files => files,
        };
        self.unchecked_copies.files = match files {
            FileCheckState::Checking { check, since } => poll_files(self, cluster, outbox, check, since),
            files => files,
        };
        self.unchecked_copies.files.is_whole()
    }

    /// Why the last check has failed, unless a later one has passed.
    pub(crate) fn file_warning(&self) -> Option<String> {
        let copies = &self.unchecked_copies;
        copies.warning.clone().filter(|_| !copies.files.is_whole())
    }
}

fn poll_files(
    store: &mut Store,
    cluster: &Cluster,
    outbox: &mut Outbox,
    mut check: FileCheck,
    since: Instant,
) -> FileCheckState {
    let took = cluster.now().saturating_duration_since(since);
    let why = match check.poll() {
        Finding::Pending => return FileCheckState::Checking { check, since },
        Finding::Whole => return FileCheckState::Whole,
        // The restart has read the files.
        Finding::NoRoom(_) if store.opened_in == cluster.epoch() => return FileCheckState::Whole,
        Finding::NoRoom(shortage) => format!("it has no room to check its files: {shortage}"),
        Finding::Failed(error) => {
            store.replica.request_batch();
            error.to_string()
        }
    };
    let warning = format!(
        "the change of the ring waits, because this node would keep the only copy of some writes, and {why}; the other owners keep \
         their copies; see \"Damaged files hold up a change\" in docs/runbook.md"
    );
    outbox.warn_once("files", warning.clone());
    store.unchecked_copies.warning = Some(warning);
    let retry_at = cluster.now() + RETRY_AFTER.max(took * REST);
    FileCheckState::Failed { retry_at }
}

impl FileCheckState {
    fn is_whole(&self) -> bool {
        matches!(self, FileCheckState::Whole)
    }
}
