//! Runs one link: asks the source for a page, merges its keys, and only then moves the position.

mod page_size;
mod report;
mod verdict;

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{ConflictPolicy, Export, Instant, MergeEffect};
use annulus_coordinator::{
    Answer, Durability, Failure, FollowRequest, Followed, FollowedPage, HeldKeys, KeyRequest, Level, Link, LinkCounts,
    LinkName, ListRequest, Mode, NoPage, Operation, Options, Reply, SourceRequest,
};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{LinkPosition, LinkProgress};
use annulus_ring::Key;
use bytes::Bytes;

use self::page_size::PageSize;
use self::verdict::Verdict;
use crate::core::Core;
use crate::io::{Call, Effect, Severity};
use crate::links::HEARTBEAT;
use crate::links::view::access_hash;
use crate::request::Requests;
use crate::request::registry::wall_ms_of;
use crate::request::task::Requester;
use crate::settings::Now;

/// Keys that are being merged at the same time. They share batches and syncs.
const MAX_MERGING: usize = 512;
/// The pause after a failure. It doubles with each further one, up to [`HEARTBEAT`].
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// A node that takes over first waits so long for the last report of its predecessor.
const TAKEOVER: Duration = Duration::from_millis(500);
/// Failures in this cluster are common while nodes restart. They are reported after so many in a row.
const TOLERATED: u32 = 4;

/// What a runner works with.
pub(super) struct Tools<'a> {
    pub(super) core: &'a mut Core,
    pub(super) requests: &'a mut Requests,
    pub(super) last_number: &'a mut u64,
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
    },
    /// Waits for the source.
    Asking {
        number: u64,
        sent: Now,
    },
    Applying(Box<Applying>),
}

/// A page whose keys are being merged.
#[derive(Debug)]
struct Applying {
    conflicts: ConflictPolicy,
    /// The page is dropped then. Otherwise it could bring a version whose delete the owners have forgotten meanwhile.
    expires: Instant,
    waiting: Vec<(Key, Export)>,
    /// By the numbers of their requests.
    merging: BTreeMap<u64, (Key, Export)>,
    /// Why some key is waiting again. No further one is begun before a pause.
    failure: Option<Failure>,
    /// The position after the page.
    position: LinkPosition,
    /// When the source read it, if it had nothing more.
    current_at_ms: Option<u64>,
    /// The source's time when it answered.
    source_wall_ms: u64,
}

impl Runner {
    pub(super) fn start(core: &Core, name: &LinkName) -> Option<Runner> {
        let (record, link) = core.links.link(name)?;
        let known = core.links.progress_of(record).cloned();
        let is_taking_over = known.as_ref().is_none_or(|known| known.by != core.me)
            && wall_ms_of(record.version) < core.now.wall_millis.saturating_sub(1000);
        let mut progress = known.unwrap_or_else(|| LinkProgress {
            name: name.clone(),
            version: 0,
            by: core.me,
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
                until: core.now.monotonic + pause,
                page: None,
            },
            address: 0,
            page_size: PageSize::FULL,
            failures: 0,
            tries_region: false,
            is_answering: false,
            reported_at: core.now.monotonic,
            confirming: None,
            confirmed: None,
        })
    }

    pub(super) fn stop(mut self, core: &mut Core) {
        if self.is_answering {
            self.publish(core);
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

    pub(super) fn has_called(&self, call: u64) -> bool {
        matches!(self.step, Step::Asking { number, .. } if number == call) || self.confirming == Some(call)
    }

    pub(super) fn has_requested(&self, request: u64) -> bool {
        match &self.step {
            Step::Listing { number } => *number == request,
            Step::Applying(page) => page.merging.contains_key(&request),
            Step::Paused { .. } | Step::Asking { .. } => false,
        }
    }

    pub(super) fn resume_if_due(&mut self, tools: &mut Tools<'_>) {
        let Step::Paused { until, page } = &mut self.step else {
            return;
        };
        if tools.core.now.monotonic < *until {
            return;
        }
        let conflicts = tools.core.bucket_config(&self.link.bucket).conflicts;
        match page.take().filter(|page| page.conflicts == conflicts) {
            Some(page) => self.apply(tools, page),
            None => {
                self.adopt_later_report(tools.core);
                self.next_page(tools);
            }
        }
    }

    /// Another node may have run the link meanwhile.
    fn adopt_later_report(&mut self, core: &Core) {
        let known = core
            .links
            .link(&self.progress.name)
            .and_then(|(record, _)| core.links.progress_of(record));
        if let Some(later) =
            known.filter(|known| known.created == self.progress.created && known.version > self.progress.version)
        {
            self.progress = LinkProgress {
                access_hash: self.progress.access_hash,
                ..later.clone()
            };
        }
    }

    // Asking.

    /// A source keeps no record of the keys that it has deleted itself. So to copy its state, the link names the keys that it has here.
    fn next_page(&mut self, tools: &mut Tools<'_>) {
        let start = match &self.progress.position {
            LinkPosition::Beginning => Bytes::new(),
            LinkPosition::Copying { next_key, .. } => next_key.clone(),
            LinkPosition::Checking(_) | LinkPosition::Following(_) => return self.ask(tools, HeldKeys::default()),
        };
        let list = ListRequest {
            bucket: self.link.bucket.clone(),
            prefix: Bytes::new(),
            start,
            limit: self.page_size.held_keys(),
            options: self.options(tools.core),
        };
        let number = tools.next_number();
        self.step = Step::Listing { number };
        match tools.requests.check_admission(tools.core) {
            Ok(()) => tools.requests.start_list(tools.core, Requester::Link(number), list),
            Err(failure) => self.on_own_failure(tools.core, &failure, None),
        }
    }

    fn ask(&mut self, tools: &mut Tools<'_>, held: HeldKeys) {
        let core = &*tools.core;
        let receiver = match core.origin(&self.link.bucket, core.bucket_config(&self.link.bucket).placement) {
            Ok(origin) => origin,
            Err(failure) => return self.on_own_failure(tools.core, &failure, None),
        };
        // After a failure or a copy, learn at once that the link has caught up.
        let is_current = self.is_answering && !self.progress.is_copying;
        let request = FollowRequest {
            bucket: self.link.source_bucket.clone(),
            receiver,
            since: self.progress.position.token().map(str::to_owned),
            held,
            limit: self.page_size.keys(),
            wait: if is_current { HEARTBEAT } else { Duration::ZERO },
        };
        self.step = Step::Asking {
            number: self.call(tools, SourceRequest::Page(Box::new(request))),
            sent: tools.core.now,
        };
    }

    fn call(&self, tools: &mut Tools<'_>, request: SourceRequest) -> u64 {
        let number = tools.next_number();
        tools.core.out.push(Effect::Call(Box::new(Call {
            number,
            address: self.url().to_owned(),
            credentials: self.link.credentials.clone(),
            request,
        })));
        number
    }

    fn url(&self) -> &str {
        self.link.from.get(self.address).map_or("", String::as_str)
    }

    pub(super) fn on_called(
        &mut self,
        tools: &mut Tools<'_>,
        number: u64,
        result: Result<Option<Box<Followed>>, String>,
    ) {
        if self.confirming.take_if(|confirming| *confirming == number).is_some() {
            self.progress.unconfirmed = result.err().filter(|_| self.is_answering);
            return;
        }
        let Step::Asking { sent, .. } = self.step else { return };
        let followed = match result {
            Ok(Some(followed)) => *followed,
            Ok(None) => return self.on_source_failure(tools.core, "it has sent no page"),
            Err(reason) => {
                self.page_size.shrink();
                return self.on_source_failure(tools.core, &reason);
            }
        };
        let (cluster, conflicts, source_wall_ms) = (followed.cluster.clone(), followed.conflicts, followed.wall_ms);
        self.progress.is_source_restored |= followed.page == Err(NoPage::Restored);
        self.progress.is_source_promoted = followed.is_promoted;
        self.progress.is_source_behind = followed.is_behind;
        match verdict::of(tools.core, &self.progress, followed) {
            Verdict::Apply(page) => {
                self.progress.source_cluster = Some(cluster);
                self.progress.is_source_restored = false;
                self.on_page(tools, conflicts, page, sent, source_wall_ms);
            }
            Verdict::Move(position) => {
                self.progress.source_cluster = Some(cluster);
                (self.progress.position, self.progress.is_copying) = (position, true);
                // A source that never goes on must not be asked without a pause.
                self.pause(tools.core, None);
            }
            Verdict::Refuse(reason) => self.on_source_failure(tools.core, &reason),
        }
    }

    // Applying.

    fn on_page(
        &mut self,
        tools: &mut Tools<'_>,
        conflicts: ConflictPolicy,
        page: FollowedPage,
        sent: Now,
        source_wall_ms: u64,
    ) {
        let FollowedPage { token, .. } = page;
        let read_at_ms = sent
            .wall_millis
            .saturating_add(u64::try_from(page.waited.as_millis()).unwrap_or(u64::MAX));
        self.is_answering = true;
        let round_trip = tools.core.now.monotonic.saturating_duration_since(sent.monotonic);
        self.page_size.on_page(round_trip.saturating_sub(page.waited));
        let page = Applying {
            conflicts,
            expires: sent.monotonic + HEARTBEAT + tools.core.settings.link_delete_lifetime / 2,
            waiting: page.keys.into_iter().rev().collect(),
            merging: BTreeMap::new(),
            failure: None,
            position: match page.next_key {
                Some(next_key) => LinkPosition::Copying { token, next_key },
                None => LinkPosition::Following(token),
            },
            current_at_ms: (!page.has_more).then_some(read_at_ms.min(tools.core.now.wall_millis)),
            source_wall_ms,
        };
        self.apply(tools, Box::new(page));
    }

    /// Begins as many keys as may be in progress. If none is, the page is finished or has failed.
    fn apply(&mut self, tools: &mut Tools<'_>, mut page: Box<Applying>) {
        if tools.core.now.monotonic >= page.expires && !page.waiting.is_empty() {
            return self.pause(tools.core, None);
        }
        let window = MAX_MERGING.min(tools.core.settings.max_tasks.div_ceil(4));
        while page.failure.is_none()
            && page.merging.len() < window
            && let Some((key, export)) = page.waiting.pop()
        {
            let number = tools.next_number();
            let request = KeyRequest {
                bucket: self.link.bucket.clone(),
                key: key.clone(),
                operation: Operation::Merge {
                    conflicts: page.conflicts,
                    export: Box::new(export.clone()),
                },
                options: self.options(tools.core),
                seen: None,
            };
            page.merging.insert(number, (key, export));
            tools.requests.start_key(tools.core, Requester::Link(number), request);
        }
        if !page.merging.is_empty() {
            self.step = Step::Applying(page);
        } else if let Some(failure) = page.failure.take() {
            self.on_own_failure(tools.core, &failure, Some(page));
        } else {
            self.finish(tools, *page);
        }
    }

    /// The link never asks for a key again. So a majority of the owners must have it on disk, whatever the bucket's defaults are.
    ///
    /// While a region is dark, that may be impossible. Then a majority in this region is enough, as it is for clients.
    fn options(&self, core: &Core) -> Options {
        let is_regional = core.bucket_config(&self.link.bucket).placement.is_regional();
        let stays_local = is_regional && self.tries_region && core.members_if_all_reachable().is_none();
        let level = Some(if stays_local { Level::LocalQuorum } else { Level::Quorum });
        Options {
            r: level,
            w: level,
            mode: Some(Mode::Strict),
            durability: Some(Durability::Disk),
            ..Options::default()
        }
    }

    pub(super) fn on_reply(&mut self, tools: &mut Tools<'_>, number: u64, reply: Reply) {
        match (std::mem::replace(&mut self.step, Step::Listing { number }), reply) {
            (Step::Applying(mut page), reply) => {
                let merged = page.merging.remove(&number);
                match reply {
                    Ok(Answer::Merged(effect)) => self.count(tools, effect),
                    other => {
                        page.waiting.extend(merged);
                        page.failure = Some(other.err().unwrap_or_else(unexpected));
                    }
                }
                self.apply(tools, page);
            }
            (_, Ok(Answer::Page(_))) if planted(Mutant::HeldKeysNotAsked) => self.ask(tools, HeldKeys::default()),
            (_, Ok(Answer::Page(page))) => self.ask(
                tools,
                HeldKeys {
                    keys: page.keys,
                    until: page.next,
                },
            ),
            (_, other) => self.on_own_failure(tools.core, &other.err().unwrap_or_else(unexpected), None),
        }
    }

    fn count(&mut self, tools: &mut Tools<'_>, effect: MergeEffect) {
        let of_node = tools.counts.entry(self.progress.name.clone()).or_default();
        for counts in [of_node, &mut self.progress.counts] {
            counts.received += 1;
            counts.applied += u64::from(effect != MergeEffect::Known);
            counts.concurrent += u64::from(effect == MergeEffect::Concurrent);
        }
    }

    fn finish(&mut self, tools: &mut Tools<'_>, page: Applying) {
        let has_caught_up = self.progress.is_copying && page.current_at_ms.is_some();
        self.progress.position = page.position;
        if let Some(at) = page.current_at_ms {
            self.progress.is_copying = false;
            self.progress.current_at_ms = Some(at);
            self.progress.source_wall_ms = page.source_wall_ms;
            self.progress.lag_ms = tools.core.now.wall_millis.saturating_sub(at);
        }
        self.failures = 0;
        self.set_error(tools.core, None);
        if has_caught_up {
            let text = format!(
                "Link {} has caught up with bucket {} of its source, and follows its changes.",
                self.progress.name, self.link.source_bucket
            );
            tools.core.log(Severity::Info, text);
            self.publish(tools.core);
        }
        self.confirm_if_due(tools);
        self.next_page(tools);
    }

    // Failing.

    fn on_source_failure(&mut self, core: &mut Core, reason: &str) {
        let error = format!("{}: {reason}", self.url());
        self.address = (self.address + 1) % self.link.from.len().max(1);
        self.is_answering = false;
        self.progress.is_source_promoted = false;
        // One node of the source may be restarting.
        if self.failures as usize + 1 >= self.link.from.len() {
            self.set_error(core, Some(error));
        }
        self.pause(core, None);
    }

    fn on_own_failure(&mut self, core: &mut Core, failure: &Failure, page: Option<Box<Applying>>) {
        if let Failure::LimitReached { detail } = failure {
            // Only a later state of the key can fit, so the page is dropped.
            self.set_error(core, Some(detail.clone()));
            return self.pause(core, None);
        }
        self.tries_region = !self.tries_region;
        if self.failures + 1 >= TOLERATED {
            self.set_error(core, Some(format!("this cluster cannot store the keys: {failure}")));
        }
        self.pause(core, page);
    }

    fn pause(&mut self, core: &Core, page: Option<Box<Applying>>) {
        // Try all addresses before the pauses grow.
        let rounds = self.failures / self.link.from.len().max(1) as u32;
        let pause = FIRST_PAUSE.saturating_mul(1 << rounds.min(16)).min(HEARTBEAT);
        self.failures = self.failures.saturating_add(1);
        self.step = Step::Paused {
            until: core.now.monotonic + pause,
            page,
        };
    }

    fn set_error(&mut self, core: &mut Core, error: Option<String>) {
        let name = &self.progress.name;
        match (&self.progress.error, &error) {
            (None, Some(error)) => core.log(
                Severity::Warn,
                format!("Link {name} is failing, and keeps trying: {error}."),
            ),
            (Some(_), None) => core.log(Severity::Info, format!("Link {name} works again.")),
            _ => return self.progress.error = error,
        }
        self.progress.error = error;
        self.publish(core);
    }
}

fn unexpected() -> Failure {
    let reason = "a peer has sent an answer that does not fit the request".to_owned();
    Failure::NotReady { reason }
}
