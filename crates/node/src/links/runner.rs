//! Runs one link: asks the source for a page, merges its keys, and only then moves the position.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_causality::{ConflictPolicy, Export, Instant, MergeEffect};
use annulus_coordinator::{
    Answer, Durability, Failure, FollowRequest, Followed, FollowedPage, HeldKeys, KeyRequest, Link, LinkCounts,
    LinkName, ListRequest, Mode, NoPage, Operation, Options, Reply, SourceRequest,
};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{LINKS_SINCE, LinkPosition, LinkProgress, Message};
use annulus_ring::Key;
use bytes::Bytes;

use crate::core::Core;
use crate::io::{Call, Effect, Severity};
use crate::links::HEARTBEAT;
use crate::links::known::{QUIET_CHECKPOINT, consumer_name};
use crate::request::Requests;
use crate::request::bucket::default_config;
use crate::request::task::Requester;
use crate::settings::Now;

/// Keys that are being merged at the same time. They share batches and syncs.
const MAX_MERGING: usize = 256;
/// This cluster's keys in one request for the present state. Even if all are as long as they can be, the request stays small.
const MAX_HELD: usize = 500;
/// The pause after a failure. It doubles with each further one, up to [`HEARTBEAT`].
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// A node that takes over first waits so long for the last report of its predecessor.
const TAKEOVER: Duration = Duration::from_millis(500);
/// Failures in this cluster are common while nodes restart. They are reported after so many in a row.
const TOLERATED: u32 = 4;
/// While keys arrive, the source learns this often how far the link has come.
const CONFIRM: Duration = Duration::from_secs(5);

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
    /// Failures since the last page that was applied.
    failures: u32,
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
}

impl Runner {
    pub(super) fn start(core: &Core, name: &LinkName) -> Option<Runner> {
        let (record, link) = core.links.link(name)?;
        let known = core.links.progress_of(record).cloned();
        let is_taking_over = known.as_ref().is_none_or(|known| known.by != core.me)
            && record.version >> 16 < core.now.wall_millis.saturating_sub(1000);
        let progress = known.unwrap_or_else(|| LinkProgress {
            name: name.clone(),
            version: 0,
            by: core.me,
            created: record.created,
            bucket: link.bucket.clone(),
            source_bucket: link.source_bucket.clone(),
            source_cluster: None,
            position: LinkPosition::Beginning,
            error: None,
            unconfirmed: None,
            current_at_ms: None,
            lag_ms: 0,
            is_source_promoted: false,
            is_source_behind: false,
            counts: LinkCounts::default(),
        });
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
            failures: 0,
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
            self.progress = later.clone();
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
            limit: MAX_HELD,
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
        let is_current = self.is_answering && self.progress.current_at_ms.is_some();
        let request = FollowRequest {
            bucket: self.link.source_bucket.clone(),
            receiver,
            since: self.progress.position.token().map(str::to_owned),
            held,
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
        let followed = result.and_then(|followed| followed.ok_or_else(|| "it has sent no page".to_owned()));
        match followed.and_then(|followed| self.check(tools.core, *followed)) {
            Ok(Some((conflicts, page))) => self.on_page(tools, conflicts, page, sent),
            Ok(None) => {
                self.progress.current_at_ms = None;
                // A source that never goes on must not be asked without a pause.
                self.pause(tools.core, None);
            }
            Err(reason) => {
                let error = format!("{}: {reason}", self.url());
                self.address = (self.address + 1) % self.link.from.len().max(1);
                self.is_answering = false;
                // One node of the source may be restarting.
                if self.failures as usize + 1 >= self.link.from.len() {
                    self.set_error(tools.core, Some(error));
                }
                self.pause(tools.core, None);
            }
        }
    }

    /// The page to apply. `None` if the link must ask again, at another position.
    ///
    /// # Errors
    /// Why nothing of this source may be applied, and what to do.
    fn check(&mut self, core: &mut Core, followed: Followed) -> Result<Option<(ConflictPolicy, FollowedPage)>, String> {
        let Link {
            bucket, source_bucket, ..
        } = &self.link;
        let (theirs, ours) = (followed.conflicts, core.bucket_config(bucket).conflicts);
        if core.cluster().is_ok_and(|own| own.id.to_string() == followed.cluster) {
            return Err(
                "it belongs to this cluster, or to a copy of its data directories; a link follows another cluster"
                    .into(),
            );
        }
        if let Some(known) = self
            .progress
            .source_cluster
            .as_ref()
            .filter(|known| **known != followed.cluster)
        {
            return Err(format!(
                "it belongs to cluster {}, but the link has followed cluster {known}; correct the address, or remove the link and add it again",
                followed.cluster
            ));
        }
        if theirs != ours {
            let (theirs, ours) = (theirs.as_str(), ours.as_str());
            return Err(format!(
                "bucket {source_bucket} has `conflicts` {theirs} there, but bucket {bucket} has {ours} here; declare the same `conflicts` for both"
            ));
        }
        if followed
            .witnessed
            .is_some_and(|token| core.has_lost_before(bucket, &token))
        {
            return Err("it has writes of this cluster that this cluster has lost, so this one was restored from an old backup; nothing is \
                        merged, because that would delete keys; replace this cluster by a new one that follows the source"
                .into());
        }
        let has_read_before = |earlier: &&LinkProgress| {
            earlier.source_bucket == *source_bucket && earlier.source_cluster.as_ref() == Some(&followed.cluster)
        };
        let earlier = core
            .links
            .witnesses(bucket)
            .find(has_read_before)
            .filter(|_| self.progress.source_cluster.is_none());
        let page = match (followed.page, earlier.and_then(|earlier| earlier.position.token())) {
            (Err(NoPage::Restored), _) => {
                return Err("the source has lost writes that this cluster has, so it was restored from an old backup; nothing is merged, because \
                            that would delete keys here; promote this cluster and let a new one follow it, or follow the backup with another bucket"
                    .into());
            }
            (_, Some(token)) => Err(LinkPosition::Checking(token.to_owned())),
            _ if matches!(self.progress.position, LinkPosition::Checking(_)) => Err(LinkPosition::Beginning),
            (Err(NoPage::CopyAgain), _) => {
                let name = &self.progress.name;
                let text = format!(
                    "The source of link {name} no longer knows all changes that the link has missed. It compares all keys again."
                );
                core.warn_once("link copies", text);
                Err(LinkPosition::Beginning)
            }
            (Ok(page), _) => Ok((ours, page)),
        };
        self.progress.source_cluster = Some(followed.cluster);
        self.progress.is_source_promoted = followed.is_promoted;
        self.progress.is_source_behind = followed.is_behind;
        Ok(page.map_err(|position| self.progress.position = position).ok())
    }

    // Applying.

    fn on_page(&mut self, tools: &mut Tools<'_>, conflicts: ConflictPolicy, page: FollowedPage, sent: Now) {
        let FollowedPage { token, .. } = page;
        let read_at_ms = sent
            .wall_millis
            .saturating_add(u64::try_from(page.waited.as_millis()).unwrap_or(u64::MAX));
        self.is_answering = true;
        let page = Applying {
            conflicts,
            expires: sent.monotonic + HEARTBEAT + tools.core.settings.link_memory / 2,
            waiting: page.keys.into_iter().rev().collect(),
            merging: BTreeMap::new(),
            failure: None,
            position: match page.next_key {
                Some(next_key) => LinkPosition::Copying { token, next_key },
                None => LinkPosition::Following(token),
            },
            current_at_ms: (!page.has_more).then_some(read_at_ms.min(tools.core.now.wall_millis)),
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

    /// The source forgets what the link has confirmed. So a majority of the owners must have each key on disk, whatever the bucket's defaults are.
    fn options(&self, core: &Core) -> Options {
        let majority = default_config(core.bucket_config(&self.link.bucket).placement);
        Options {
            r: Some(majority.r),
            w: Some(majority.w),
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
        let has_caught_up = self.progress.current_at_ms.is_none() && page.current_at_ms.is_some();
        self.progress.position = page.position;
        if let Some(at) = page.current_at_ms {
            self.progress.current_at_ms = Some(at);
            self.progress.lag_ms = tools.core.now.wall_millis.saturating_sub(at);
        }
        self.failures = 0;
        self.set_error(tools.core, None);
        if has_caught_up {
            let text = format!(
                "Link {} has copied bucket {}, and follows its changes.",
                self.progress.name, self.link.source_bucket
            );
            tools.core.log(Severity::Info, text);
            self.publish(tools.core);
        }
        self.confirm_if_due(tools);
        self.next_page(tools);
    }

    // Failing.

    fn on_own_failure(&mut self, core: &mut Core, failure: &Failure, page: Option<Box<Applying>>) {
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

    // Reporting.

    /// Tells the other nodes how far the link is, if there is news or they have not heard for a while.
    pub(super) fn report(&mut self, tools: &mut Tools<'_>) {
        let core = &mut *tools.core;
        let known = core
            .links
            .link(&self.progress.name)
            .and_then(|(record, _)| core.links.progress_of(record));
        let has_news = self.is_answering && known != Some(&self.progress);
        if has_news || self.reported_at + 2 * HEARTBEAT <= core.now.monotonic {
            self.publish(core);
        }
        if self.progress.is_source_promoted
            && let Some(warning) = core.link_warning(&self.progress)
        {
            core.warn_once("link promoted", format!("Link {}: {warning}.", self.progress.name));
        }
    }

    fn publish(&mut self, core: &mut Core) {
        self.progress.version = core.version_after(self.progress.version);
        self.progress.by = core.me;
        self.reported_at = core.now.monotonic;
        for peer in core.peers_that_speak(LINKS_SINCE) {
            core.send(peer, Message::LinkProgress(vec![self.progress.clone()]));
        }
        core.merge_link_progress([self.progress.clone()]);
    }

    fn confirm_if_due(&mut self, tools: &mut Tools<'_>) {
        let (now, received) = (tools.core.now.monotonic, self.progress.counts.received);
        let is_due = self.confirmed.is_none_or(|(at, received_then)| {
            let is_quiet = received == received_then && self.progress.unconfirmed.is_none();
            at + if is_quiet { QUIET_CHECKPOINT } else { CONFIRM } <= now
        });
        if let (true, None, Some(token), Ok(cluster)) = (
            is_due,
            self.confirming,
            self.progress.position.token(),
            tools.core.cluster(),
        ) {
            let request = SourceRequest::Confirm {
                consumer: consumer_name(&cluster.id.to_string(), &self.progress.name),
                bucket: self.link.source_bucket.clone(),
                token: token.to_owned(),
            };
            self.confirming = Some(self.call(tools, request));
            self.confirmed = Some((now, received));
        }
    }
}

fn unexpected() -> Failure {
    let reason = "a peer has sent an answer that does not fit the request".to_owned();
    Failure::NotReady { reason }
}
