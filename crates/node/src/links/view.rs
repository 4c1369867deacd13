//! Says how a link is doing, from the last report of the node that runs it.

use std::time::Duration;

use annulus_causality::MAX_SKEW;
use annulus_coordinator::{Link, LinkRole, LinkState, LinkView};
use annulus_protocol::{LinkProgress, LinkRecord};
use xxhash_rust::xxh3::xxh3_64;

use crate::core::Core;
use crate::links::HEARTBEAT;
use crate::request::registry::wall_ms_of;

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
        let unheard = self.age_of(current_at_ms.unwrap_or(wall_ms_of(record.created)));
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
        let silence = self.age_of(wall_ms_of(reported));
        // A report about other addresses says nothing about these.
        let access = record.link.as_ref().map(access_hash);
        match progress.filter(|progress| Some(progress.access_hash) == access) {
            _ if silence >= ABANDONED => LinkState::Failing(format!(
                "no node has reported on the link for {} seconds; check that a majority of this cluster's nodes is running",
                silence.as_secs()
            )),
            Some(LinkProgress { error: Some(error), .. }) => LinkState::Failing(error.clone()),
            Some(LinkProgress { is_copying: false, .. }) => LinkState::Following,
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
        if let Some(at) = progress.current_at_ms
            && let skew = Duration::from_millis(at.abs_diff(progress.source_wall_ms))
            && skew > MAX_SKEW
        {
            return Some(format!(
                "the clocks of this cluster and its source differ by {} seconds, so values expire too early or too late on one side; set both clocks",
                skew.as_secs()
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

/// See [`LinkProgress::access_hash`].
pub(super) fn access_hash(link: &Link) -> u64 {
    let parts = link
        .from
        .iter()
        .chain(&link.credentials.token)
        .chain(&link.credentials.authority);
    xxh3_64(parts.map(String::as_str).collect::<Vec<_>>().join("\n").as_bytes())
}
