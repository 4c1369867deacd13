//! Runs one link: asks the source for a page, merges its keys, and only then moves the position.

mod applying;
mod asking;
mod check;
mod checking;
mod facts;
mod page_size;
mod relayed;
mod report;
mod verdict;

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{ChangesRequest, Failure, Link, LinkCounts, LinkName, Reply};
use annulus_protocol::{KnownSource, LinkChecks, LinkPosition, LinkProgress, SourceRole};
use annulus_ring::Bucket;

use self::applying::Applying;
use self::asking::Question;
use self::check::Check;
use self::page_size::PageSize;
use crate::catalog::link_state::access_hash;
use crate::catalog::{Catalog, wall_ms_of};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::links::HEARTBEAT;
use crate::io::Severity;

/// The pause after a failure. It doubles with each further one, up to [`HEARTBEAT`].
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// A node that takes over first waits so long for the last report of its predecessor.
const TAKEOVER: Duration = Duration::from_millis(500);
/// Failures in this cluster are common while nodes restart. They are reported after so many in a row.
const TOLERATED: u32 = 4;

/// What a runner works with.
pub(super) struct Tools<'a> {
    pub(super) control: Control<'a>,
    pub(super) last_number: &'a mut u64,
    pub(super) for_feeds: &'a mut Vec<(u64, ChangesRequest)>,
    pub(super) counts: &'a mut BTreeMap<LinkName, LinkCounts>,
}

impl Tools<'_> {
    fn next_number(&mut self) -> u64 {
        *self.last_number += 1;
        *self.last_number
    }
}

#[derive(Debug)]
pub(super) struct Runner {
    /// The version of the declaration. A change of it starts another runner.
    declared: u64,
    link: Link,
    progress: LinkProgress,
    step: Step,
    /// The index of the address to call.
    address: usize,
    page_size: PageSize,
    /// The same for the pages of checks, whose requests are larger.
    check_size: PageSize,
    check: Option<Check>,
    /// The errand of the last request. Checks take turns with the changes, so that neither starves.
    last_errand: Errand,
    /// For a drain: the token that has the ends of the source's logs, and when it was asked for.
    barrier: Option<(String, Instant)>,
    /// Failures since the last page that was applied.
    failures: u32,
    /// See [`Runner::options`]. Each failure in this cluster switches to the other way.
    tries_region: bool,
    /// Whether the source's last answer to this runner was a page.
    is_answering: bool,
    reported_at: Instant,
    /// The number of the call that confirms the position, while it is in progress.
    confirming: Option<u64>,
    /// When the position was confirmed last, and how many keys had been received then.
    confirmed: Option<(Instant, u64)>,
    /// The source's loss that the token of the position names as checked.
    checked_in_token: u64,
}

/// Why the link asks its source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Errand {
    /// For the page after its position.
    Follow,
    /// For the keys that differ, in the pass of a check.
    Compare,
    /// For the suspects of a check.
    Review,
    /// For the ends of the source's logs.
    Ends,
}

#[derive(Debug)]
enum Step {
    /// Waits, and then goes on with the rest of the page, if there is one.
    Paused {
        until: Instant,
        page: Option<Box<Applying>>,
    },
    /// Lists this cluster's keys for the next page of the present state.
    Listing {
        number: u64,
        errand: Errand,
    },
    /// Waits for the source.
    Asking {
        number: u64,
        question: Box<Question>,
    },
    Applying(Box<Applying>),
}

impl Runner {
    pub(super) fn start(cluster: &Cluster, catalog: &Catalog, name: &LinkName) -> Option<Runner> {
        let (record, link) = catalog.links().link(name)?;
        let known = catalog.links().progress_of(record).cloned();
        let is_taking_over = known.as_ref().is_none_or(|known| known.by != cluster.me())
            && wall_ms_of(record.version) < cluster.wall_millis().saturating_sub(1000);
        let mut progress = known.unwrap_or_else(|| LinkProgress {
            name: name.clone(),
            version: 0,
            by: cluster.me(),
            created: record.created,
            access_hash: 0,
            bucket: link.bucket.clone(),
            source_bucket: link.source_bucket.clone(),
            source_cluster: None,
            position: LinkPosition::Beginning,
            error: None,
            unconfirmed: None,
            is_copying: true,
            current_at_ms: None,
            lag_ms: 0,
            is_source_promoted: false,
            is_source_behind: false,
            is_source_restored: false,
            source_wall_ms: 0,
            counts: LinkCounts::default(),
            checks: LinkChecks::default(),
            source: KnownSource::default(),
        });
        if progress.access_hash != access_hash(link) {
            (progress.access_hash, progress.error, progress.is_copying) = (access_hash(link), None, true);
        }
        let pause = if is_taking_over { TAKEOVER } else { Duration::ZERO };
        Some(Runner {
            declared: record.version,
            link: link.clone(),
            progress,
            step: Step::Paused {
                until: cluster.now() + pause,
                page: None,
            },
            address: 0,
            page_size: PageSize::FULL,
            check_size: PageSize::FULL,
            check: None,
            last_errand: Errand::Follow,
            barrier: None,
            failures: 0,
            tries_region: false,
            is_answering: false,
            reported_at: cluster.now(),
            confirming: None,
            confirmed: None,
            checked_in_token: 0,
        })
    }

    pub(super) fn stop(mut self, control: &mut Control<'_>) {
        if self.is_answering {
            self.publish(control);
        }
    }

    pub(super) fn declared(&self) -> u64 {
        self.declared
    }

    pub(super) fn paused_until(&self) -> Option<Instant> {
        match self.step {
            Step::Paused { until, .. } => Some(until),
            _ => None,
        }
    }

    pub(super) fn bucket(&self) -> &Bucket {
        &self.link.bucket
    }

    pub(super) fn has_called(&self, call: u64) -> bool {
        matches!(self.step, Step::Asking { number, .. } if number == call) || self.confirming == Some(call)
    }

    pub(super) fn has_requested(&self, request: u64) -> bool {
        match &self.step {
            Step::Listing { number, .. } => *number == request,
            Step::Applying(page) => page.is_merging(request),
            Step::Paused { .. } | Step::Asking { .. } => false,
        }
    }

    pub(super) fn resume_if_due(&mut self, tools: &mut Tools<'_>) {
        let Step::Paused { until, page } = &mut self.step else {
            return;
        };
        if tools.control.cluster.now() < *until {
            return;
        }
        let conflicts = tools
            .control
            .catalog
            .bucket_config(tools.control.cluster, &self.link.bucket)
            .conflicts;
        match page.take().filter(|page| page.conflicts == conflicts) {
            Some(page) => self.apply(tools, page),
            None => {
                self.adopt_later_report(tools.control.catalog);
                self.next_page(tools);
            }
        }
    }

    /// Another node may have run the link meanwhile.
    fn adopt_later_report(&mut self, catalog: &Catalog) {
        let known = catalog
            .links()
            .link(&self.progress.name)
            .and_then(|(record, _)| catalog.links().progress_of(record));
        if let Some(later) =
            known.filter(|known| known.created == self.progress.created && known.version > self.progress.version)
        {
            self.progress = LinkProgress {
                access_hash: self.progress.access_hash,
                ..later.clone()
            };
            // The other node may have skipped keys that this check has passed.
            self.check = None;
        }
    }

    /// A request to this cluster has ended.
    pub(super) fn on_reply(&mut self, tools: &mut Tools<'_>, number: u64, reply: Reply) {
        let (until, page) = (tools.control.cluster.now(), None);
        match std::mem::replace(&mut self.step, Step::Paused { until, page }) {
            Step::Applying(page) => self.on_merged(tools, page, number, reply),
            Step::Listing { errand, .. } => self.on_listed(tools, errand, reply),
            step @ (Step::Paused { .. } | Step::Asking { .. }) => self.step = step,
        }
    }

    fn on_source_failure(&mut self, control: &mut Control<'_>, errand: Errand, reason: &str) {
        let error = format!("{}: {reason}", self.url());
        self.address = (self.address + 1) % self.link.from.len().max(1);
        if errand != Errand::Follow && self.reads_changes() {
            return self.on_hindrance(control.cluster, error);
        }
        self.is_answering = false;
        self.progress.is_source_promoted = false;
        self.progress.source.role = SourceRole::Unknown;
        // One node of the source may be restarting.
        if self.failures as usize + 1 >= self.link.from.len() {
            self.set_error(control, Some(error));
        }
        self.pause(control.cluster, None);
    }

    fn on_own_failure(
        &mut self,
        control: &mut Control<'_>,
        errand: Errand,
        failure: &Failure,
        page: Option<Box<Applying>>,
    ) {
        self.tries_region = !self.tries_region;
        if errand != Errand::Follow {
            return self.on_hindrance(
                control.cluster,
                format!("this cluster cannot read or store the keys: {failure}"),
            );
        }
        if let Failure::LimitReached { detail } = failure {
            // Only a later state of the key can fit, so the page is dropped.
            self.set_error(control, Some(detail.clone()));
            return self.pause(control.cluster, None);
        }
        if self.failures + 1 >= TOLERATED {
            self.set_error(control, Some(format!("this cluster cannot store the keys: {failure}")));
        }
        self.pause(control.cluster, page);
    }

    /// A check or an order has failed. It is tried again later, and the link follows the changes meanwhile.
    fn on_hindrance(&mut self, cluster: &Cluster, reason: String) {
        let now = cluster.now();
        self.progress.checks.hindrance = Some(reason);
        self.check.iter_mut().for_each(|check| check.postpone(now));
        self.step = Step::Paused {
            until: now + FIRST_PAUSE,
            page: None,
        };
    }

    fn pause(&mut self, cluster: &Cluster, page: Option<Box<Applying>>) {
        // Try all addresses before the pauses grow.
        let rounds = self.failures / self.link.from.len().max(1) as u32;
        let pause = FIRST_PAUSE.saturating_mul(1 << rounds.min(16)).min(HEARTBEAT);
        self.failures = self.failures.saturating_add(1);
        self.step = Step::Paused {
            until: cluster.now() + pause,
            page,
        };
    }

    fn set_error(&mut self, control: &mut Control<'_>, error: Option<String>) {
        let name = &self.progress.name;
        match (&self.progress.error, &error) {
            (None, Some(error)) => control.outbox.log(
                Severity::Warn,
                format!("Link {name} is failing, and keeps trying: {error}."),
            ),
            (Some(_), None) => control.outbox.log(Severity::Info, format!("Link {name} works again.")),
            _ => return self.progress.error = error,
        }
        self.progress.error = error;
        self.publish(control);
    }
}

fn unexpected() -> Failure {
    let reason = "a peer has sent an answer that does not fit the request".to_owned();
    Failure::NotReady { reason }
}
