//! Says how a link is doing, from the last report of the node that runs it.

use std::time::Duration;

use annulus_coordinator::{Link, LinkRole, LinkState, LinkView};
use annulus_protocol::{LinkPosition, LinkProgress, LinkRecord};

use crate::core::Core;
use crate::links::HEARTBEAT;

/// A heartbeat may take so much longer than usual before the link counts as behind. Reports alone are up to a second old.
const GRACE: Duration = Duration::from_secs(2);
/// Runners report every few seconds. After this time without a report, no node runs the link.
const ABANDONED: Duration = Duration::from_secs(15);

impl Core {
    /// All links, sorted by name.
    pub(crate) fn link_views(&self) -> Vec<LinkView> {
        self.links
            .live()
            .map(|(record, link)| self.link_view(record, link))
            .collect()
    }

    pub(super) fn link_view(&self, record: &LinkRecord, link: &Link) -> LinkView {
        let progress = self.links.progress_of(record);
        let current_at_ms = progress.and_then(|progress| progress.current_at_ms);
        let unheard = self.age_of(current_at_ms.unwrap_or(record.created >> 16));
        let state = self.link_state(record);
        let behind = match progress {
            // The source holds the next request until something changes.
            Some(progress) if state == LinkState::Following && unheard <= HEARTBEAT + GRACE => {
                Duration::from_millis(progress.lag_ms)
            }
            _ => unheard,
        };
        LinkView {
            name: record.name.clone(),
            from: link.from.clone(),
            bucket: link.bucket.clone(),
            source_bucket: link.source_bucket.clone(),
            is_standby: link.role == LinkRole::Standby,
            state,
            behind,
            warning: progress.and_then(|progress| self.link_warning(progress)),
            node: self.runner_of(&record.name).map(|node| self.name_of(node)),
            source_cluster: progress.and_then(|progress| progress.source_cluster.clone()),
            current_at_ms,
            counts: progress.map(|progress| progress.counts).unwrap_or_default(),
        }
    }

    pub(super) fn link_state(&self, record: &LinkRecord) -> LinkState {
        let progress = self.links.progress_of(record);
        let reported = progress.map_or(0, |progress| progress.version).max(record.version);
        let silence = self.age_of(reported >> 16);
        match progress {
            _ if silence >= ABANDONED => LinkState::Failing(format!(
                "no node has reported on the link for {} seconds; check that a majority of this cluster's nodes is running",
                silence.as_secs()
            )),
            Some(LinkProgress { error: Some(error), .. }) => LinkState::Failing(error.clone()),
            // The changes during the copy are part of it.
            Some(LinkProgress {
                position: LinkPosition::Following(_),
                current_at_ms: Some(_),
                ..
            }) => LinkState::Following,
            _ => LinkState::Copying,
        }
    }

    pub(super) fn link_warning(&self, progress: &LinkProgress) -> Option<String> {
        if progress.is_source_promoted && self.links.is_promoted(&progress.bucket) {
            return Some(format!(
                "both this bucket and its source were promoted, so both take writes; the link merges them and loses none; keys that were \
                 written on both sides so far: {}; if only one side should take writes, make the other one a standby again",
                progress.counts.concurrent
            ));
        }
        let reason = progress.unconfirmed.as_ref()?;
        Some(format!(
            "the source does not keep its log and its deleted keys for this link: {reason}"
        ))
    }

    fn age_of(&self, wall_ms: u64) -> Duration {
        Duration::from_millis(self.now.wall_millis.saturating_sub(wall_ms))
    }
}
