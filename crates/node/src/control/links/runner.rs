//! Runs the link of one bucket: asks the source for a page, merges its keys, and only then moves the position.

mod applying;
mod asking;
mod check;
mod checking;
mod facts;
mod page_size;
mod report;
mod turns;
mod verdict;

use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{Failure, LinkCounts, Reply, SourceAnswer};
use annulus_protocol::{KnownSource, LinkChecks, LinkPosition, LinkProgress, SourceRole};
use annulus_ring::Bucket;

use self::applying::Applying;
use self::asking::Question;
use self::check::Check;
use self::page_size::PageSize;
pub(super) use self::report::publish_all;
pub(super) use self::turns::Turn;
use self::turns::Turns;
use crate::catalog::link_state::access_hash;
use crate::catalog::{BucketLink, Catalog, DeclaredLink};
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::links::source::{FIRST_PAUSE, pause_after, set_error, takeover_pause, url_of};
use crate::control::links::{Runs, Tools};

/// Failures in this cluster are common while nodes restart. They are reported after so many in a row.
const TOLERATED: u32 = 4;

#[derive(Debug)]
pub(super) struct Runner {
    link: BucketLink,
    progress: LinkProgress,
    step: Step,
    /// The index of the address to call.
    address: usize,
    page_size: PageSize,
    /// The same for the pages of checks, whose requests are larger.
    check_size: PageSize,
    check: Option<Check>,
    /// The keys that the order has repaired so far. Its check may begin several times.
    repaired: u64,
    /// The errand of the last request. Checks take turns with the changes, so that neither starves.
    last_errand: Errand,
    /// For a drain or a verification: the token that has the ends of the source's logs, and when it was asked for.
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
    /// Whether the source is known to have the link's consumer. A part of a link for all buckets starts only after that.
    has_consumer: bool,
    /// The source's loss that the token of the position names as checked.
    checked_in_token: u64,
    /// At [`LinkPosition::Checking`]: whether the source has judged the token since its last loss. Then the copy begins.
    is_token_judged: bool,
    turns: Turns,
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
    pub(super) fn start(cluster: &Cluster, catalog: &Catalog, link: BucketLink) -> Runner {
        let known = catalog.links().progress_of(&link).cloned();
        let is_taking_over = known.as_ref().is_none_or(|known| known.by != cluster.me()) && !link.is_part();
        let mut progress = known.unwrap_or_else(|| LinkProgress {
            name: link.name.clone(),
            version: 0,
            by: cluster.me(),
            created: link.created,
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
            is_part: link.is_part(),
            handovers: 0,
            passed: None,
        });
        debug_assert_eq!(
            progress.source_bucket, link.source_bucket,
            "a position belongs to one bucket of the source"
        );
        // Another address may lead to the source for the first time, after a backup has stood in for it.
        let has_consumer = progress.access_hash == access_hash(&link)
            && progress.position.token().is_some()
            && !progress.checks.has_unguarded_writes;
        if progress.access_hash != access_hash(&link) {
            (progress.access_hash, progress.error, progress.is_copying) = (access_hash(&link), None, true);
        }
        let pause = if is_taking_over {
            takeover_pause(cluster, link.version)
        } else {
            Duration::ZERO
        };
        Runner {
            has_consumer: has_consumer || link.is_part(),
            link,
            progress,
            step: Step::Paused {
                until: cluster.now() + pause,
                page: None,
            },
            address: 0,
            page_size: PageSize::FULL,
            check_size: PageSize::FULL,
            check: None,
            repaired: 0,
            last_errand: Errand::Follow,
            barrier: None,
            failures: 0,
            tries_region: false,
            is_answering: false,
            reported_at: cluster.now(),
            confirming: None,
            confirmed: None,
            checked_in_token: 0,
            is_token_judged: false,
            turns: Turns::default(),
        }
    }

    pub(super) fn link(&self) -> &BucketLink {
        &self.link
    }

    pub(super) fn progress(&self) -> &LinkProgress {
        &self.progress
    }

    pub(super) fn bucket(&self) -> &Bucket {
        &self.link.bucket
    }

    /// Another node may have run the link meanwhile.
    fn adopt_later_report(&mut self, catalog: &Catalog) {
        let known = catalog.links().progress_of(&self.link);
        if let Some(later) = known.filter(|known| known.version > self.progress.version) {
            self.is_token_judged &=
                (&later.position, later.source.loss) == (&self.progress.position, self.progress.source.loss);
            self.progress = LinkProgress {
                access_hash: self.progress.access_hash,
                ..later.clone()
            };
            // The other node may have skipped keys that this check has passed.
            self.check = None;
        }
    }

    fn on_source_failure(&mut self, control: &mut Control<'_>, errand: Errand, reason: &str) {
        let error = format!("{}: {reason}", url_of(&self.link, self.address));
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
        let pause = pause_after(&self.link, self.failures);
        self.failures = self.failures.saturating_add(1);
        self.step = Step::Paused {
            until: cluster.now() + pause,
            page,
        };
    }

    /// How the log names the link.
    fn title(&self) -> String {
        let (name, bucket) = (&self.link.name, &self.link.bucket);
        if self.link.is_part() {
            format!("{name}, in bucket {bucket},")
        } else {
            name.to_string()
        }
    }

    fn set_error(&mut self, control: &mut Control<'_>, error: Option<String>) {
        if set_error(control.outbox, &self.title(), &mut self.progress.error, error) {
            self.publish(control);
        }
    }
}

impl Runs for Runner {
    fn declared(&self) -> &DeclaredLink {
        &self.link
    }

    fn must_finish_page(&self, changed: &DeclaredLink) -> bool {
        let rules = |link: &DeclaredLink| (link.created, link.role, link.trusts_imports);
        let checks = &self.progress.checks;
        matches!(self.step, Step::Applying(_))
            && checks.is_doubted
            && checks.is_copy_in_order
            && self.task().is_none()
            && rules(&self.link) == rules(changed)
    }

    fn next_deadline(&self) -> Option<Instant> {
        match self.step {
            Step::Paused { until, .. } => Some(until),
            _ => None,
        }
    }

    fn bucket_of_call(&self, call: u64) -> Option<&Bucket> {
        self.has_called(call).then_some(self.bucket())
    }

    fn has_called(&self, call: u64) -> bool {
        matches!(self.step, Step::Asking { number, .. } if number == call) || self.confirming == Some(call)
    }

    fn has_requested(&self, request: u64) -> bool {
        match &self.step {
            Step::Listing { number, .. } => *number == request,
            Step::Applying(page) => page.is_merging(request),
            Step::Paused { .. } | Step::Asking { .. } => false,
        }
    }

    fn resume_if_due(&mut self, tools: &mut Tools<'_>) {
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

    fn on_reply(&mut self, tools: &mut Tools<'_>, number: u64, reply: Reply) {
        let (until, page) = (tools.control.cluster.now(), None);
        match std::mem::replace(&mut self.step, Step::Paused { until, page }) {
            Step::Applying(page) => self.on_merged(tools, page, number, reply),
            Step::Listing { errand, .. } => self.on_listed(tools, errand, reply),
            step @ (Step::Paused { .. } | Step::Asking { .. }) => self.step = step,
        }
    }

    fn on_called(&mut self, tools: &mut Tools<'_>, number: u64, result: Result<SourceAnswer, String>) {
        if self.confirming.take_if(|confirming| *confirming == number).is_some() {
            self.has_consumer |= result.is_ok();
            self.progress.unconfirmed = result.err().filter(|_| self.is_answering);
        } else {
            self.on_answer(tools, result);
        }
    }

    fn each_second(&mut self, tools: &mut Tools<'_>) {
        self.report(&mut tools.control);
    }

    fn hand_over(&mut self, control: &mut Control<'_>) {
        self.progress.handovers += 1;
        self.publish(control);
    }

    fn stop(&mut self, control: &mut Control<'_>) {
        if self.is_answering {
            self.publish(control);
        }
    }
}

fn unexpected() -> Failure {
    let reason = "a peer has sent an answer that does not fit the request".to_owned();
    Failure::NotReady { reason }
}
