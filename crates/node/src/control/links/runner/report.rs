//! Tells the other nodes, and the source, how far a link has come.

use std::time::Duration;

use annulus_coordinator::SourceRequest;
use annulus_protocol::{LinkProgress, Message};

use crate::catalog::origins::consumer_name;
use crate::catalog::{Catalog, QUIET_CHECKPOINT};
use crate::control::Control;
use crate::control::gossiped::merge_link_progress;
use crate::control::links::runner::Runner;
use crate::control::links::view::warning_about_writes;
use crate::control::links::{HEARTBEAT, Tools};

/// While keys arrive, the source learns this often how far the link has come.
const CONFIRM: Duration = Duration::from_secs(5);

impl Runner {
    pub(super) fn report(&mut self, control: &mut Control<'_>) {
        if self.has_news(control.catalog) || self.reported_at + 2 * HEARTBEAT <= control.cluster.now() {
            self.publish(control);
        }
        if let Some(warning) = warning_about_writes(control.cluster, control.catalog, &self.progress) {
            let text = format!("Link {}: {warning}.", self.progress.name);
            control.outbox.warn_once("link writes", text);
        }
    }

    /// Whether the other nodes lack something that this runner has learned.
    pub(crate) fn has_news(&self, catalog: &Catalog) -> bool {
        self.is_answering && catalog.links().progress_of(&self.link) != Some(&self.progress)
    }

    pub(super) fn publish(&mut self, control: &mut Control<'_>) {
        let report = self.next_report(control);
        publish_all(control, vec![report]);
    }

    /// The caller must [publish](publish_all) it.
    pub(crate) fn next_report(&mut self, control: &mut Control<'_>) -> LinkProgress {
        self.progress.version = control.store.version_after(control.cluster, self.progress.version);
        self.progress.by = control.cluster.me();
        if !self.link.is_part() {
            // Otherwise the last report of a former runner would take the link back.
            self.progress.handovers = self
                .progress
                .handovers
                .max(control.catalog.links().handovers(&self.link));
        }
        self.reported_at = control.cluster.now();
        self.progress.clone()
    }

    pub(super) fn confirm_if_due(&mut self, tools: &mut Tools<'_>) {
        let (now, received) = (tools.control.cluster.now(), self.progress.counts.received);
        let is_due = self.confirmed.is_none_or(|(at, received_then)| {
            let is_quiet = received == received_then && self.progress.unconfirmed.is_none();
            at + if is_quiet { QUIET_CHECKPOINT } else { CONFIRM } <= now
        });
        if self.link.is_part() {
            self.turns.owes_confirmation = true;
        } else if let Some(token) = self.progress.position.token().filter(|_| is_due) {
            self.confirm(tools, token.to_owned());
        }
    }

    /// Stores the link's consumer at the source, unless such a call is in progress.
    pub(super) fn confirm(&mut self, tools: &mut Tools<'_>, token: String) {
        debug_assert!(!self.link.is_part(), "the whole link tells the positions of its parts");
        let cluster = &*tools.control.cluster;
        let (None, Ok(formed)) = (self.confirming, cluster.formed()) else {
            return;
        };
        let request = SourceRequest::Confirm {
            consumer: consumer_name(&formed.id.to_string(), &self.link.bucket, &self.progress.name),
            bucket: self.link.source_bucket.clone(),
            token,
        };
        self.confirmed = Some((cluster.now(), self.progress.counts.received));
        self.confirming = Some(tools.call(&self.link, self.address, request));
    }
}

/// Sends reports of one link to all nodes.
pub(crate) fn publish_all(control: &mut Control<'_>, reports: Vec<LinkProgress>) {
    if reports.is_empty() {
        return;
    }
    for peer in control.cluster.reachable_others() {
        control.outbox.send(peer, Message::LinkProgress(reports.clone()));
    }
    merge_link_progress(control, reports);
}
