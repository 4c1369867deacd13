//! Merges the keys of a page. Only then does the link, or its check, go on.

use std::collections::{BTreeMap, BTreeSet};

use annulus_causality::{ConflictPolicy, Export, Instant, MergeEffect, Reach};
use annulus_coordinator::{
    Answer, Barrier, Durability, Failure, Followed, FollowedPage, KeyRequest, Level, LinkTask, Mode, Operation,
    Options, Reply,
};
use annulus_coordinator::{Caution, Difference, Doubt};
use annulus_protocol::LinkPosition;
use annulus_ring::Key;
use annulus_sorting::Gather as _;
use bytes::Bytes;

use crate::catalog::Catalog;
use crate::cluster::Cluster;
use crate::control::Control;
use crate::control::links::runner::asking::Question;
use crate::control::links::runner::check::{Aim, Check, Evidence, Pass, Reviewed};
use crate::control::links::runner::{Errand, Runner, Step, unexpected};
use crate::control::links::{HEARTBEAT, Tools};
use crate::io::Severity;
use crate::requester::Requester;

/// Keys that are being merged at the same time. They share batches and syncs.
const MAX_MERGING: usize = 512;

/// A page whose keys are being merged.
#[derive(Debug)]
pub(super) struct Applying {
    question: Question,
    pub(super) conflicts: ConflictPolicy,
    caution: Caution,
    /// The page is dropped then. Otherwise it could bring a version whose delete the owners have forgotten meanwhile.
    expires: Instant,
    waiting: Vec<(Key, Export)>,
    /// By the numbers of their requests.
    merging: BTreeMap<u64, (Key, Export)>,
    /// The keys that were not merged, because they differ, and those that [need a second look](MergeEffect::CopyAdded).
    refused: BTreeMap<Key, Difference>,
    /// Why some key is waiting again. No further one is begun before a pause.
    failure: Option<Failure>,
    token: String,
    next_key: Option<Bytes>,
    /// The keys that either side has in the range of the page.
    compared: u64,
    /// When the source read it, if it had nothing more.
    current_at_ms: Option<u64>,
    /// The source's time when it answered.
    source_wall_ms: u64,
    /// See [`SourceFacts::reach`](annulus_coordinator::SourceFacts::reach).
    reach: Reach,
    /// Whether some owner at the source may have more than the page shows.
    is_partial: bool,
    /// Whether the link has all writes of the source with this page.
    drains: bool,
}

impl Applying {
    pub(super) fn is_merging(&self, request: u64) -> bool {
        self.merging.contains_key(&request)
    }
}

impl Runner {
    pub(super) fn on_page(&mut self, tools: &mut Tools<'_>, question: Question, followed: Followed) {
        let (Ok(mut page), errand, sent) = (followed.page, question.errand, question.sent) else {
            return;
        };
        debug_assert_eq!(
            self.progress.source_cluster,
            Some(followed.cluster),
            "a link merges only what its own source sends"
        );
        if errand == Errand::Follow {
            // The answer may have made a check due, and the keys of this page belong to it.
            self.plan_check(&mut tools.control);
        }
        self.is_answering = true;
        let round_trip = tools.control.cluster.now().saturating_duration_since(sent.monotonic);
        self.size_for(errand).on_page(round_trip.saturating_sub(page.waited));
        let facts = followed.facts;
        if facts.barrier == Barrier::Outdated {
            self.barrier = None;
        }
        match errand {
            Errand::Follow if question.since.is_none() => {
                if let LinkPosition::Checking(token) = &mut self.progress.position {
                    // The bucket may get only a part of this page, and the old token does not cover that.
                    token.clone_from(&page.token);
                } else if !self.has_consumer {
                    // Merging can take long. Without the consumer, a source that restarts meanwhile would drop the proof of its deletes.
                    self.confirm(tools, page.token.clone());
                }
                self.begin_copy(&tools.control, question.is_bucket_empty);
                self.progress.source.lacks_bucket = self.may_lack_bucket(&facts);
            }
            Errand::Follow => {}
            Errand::Ends => {
                self.barrier = Some((page.token, sent.monotonic));
                return self.next_page(tools);
            }
            // The answer has told of a loss, so the check must begin again.
            _ if self.check.is_none() => return self.next_page(tools),
            Errand::Compare | Errand::Review => {}
        }
        self.progress.source.lacks_bucket &= !page.keys.iter().any(|(_, export)| has_value(export));
        self.progress.checks.has_unguarded_writes |=
            !question.has_consumer && (question.since.is_none() || !page.keys.is_empty());
        let conflicts = tools
            .control
            .catalog
            .bucket_config(tools.control.cluster, &self.link.bucket)
            .conflicts;
        if conflicts != followed.conflicts {
            for (_, export) in page.keys.iter_mut().filter(|(_, export)| has_value(export)) {
                *export = std::mem::take(export).without_values();
                (self.progress.checks.lacks_values, self.progress.is_copying) = (true, true);
            }
        }
        let (is_partial, reach) = (!facts.is_unanimous, facts.reach);
        let has_changes = errand == Errand::Follow && matches!(self.progress.position, LinkPosition::Following(_));
        let mut caution = self.caution(tools.control.cluster, tools.control.catalog, !has_changes, &reach);
        if errand == Errand::Review {
            self.spare_bucket_without_source(tools.control.outbox);
        }
        if let Some(Aim::Repair(keep)) = self.check.as_ref().map(|check| check.aim) {
            caution.keep = (errand == Errand::Review && !is_partial).then_some(keep);
        }
        let waited_ms = u64::try_from(page.waited.as_millis()).unwrap_or(u64::MAX);
        let read_at_ms = sent
            .wall_millis
            .saturating_add(waited_ms)
            .min(tools.control.cluster.wall_millis());
        let applying = Applying {
            conflicts,
            caution,
            expires: sent.monotonic + HEARTBEAT + tools.control.cluster.settings().link_delete_lifetime / 2,
            compared: compared(&question, &page),
            drains: facts.barrier == Barrier::Passed,
            waiting: page.keys.into_iter().rev().collect(),
            merging: BTreeMap::new(),
            refused: BTreeMap::new(),
            failure: None,
            token: page.token,
            next_key: page.next_key,
            current_at_ms: (!page.has_more).then_some(read_at_ms),
            source_wall_ms: followed.wall_ms,
            reach,
            is_partial,
            question,
        };
        self.apply(tools, Box::new(applying));
    }

    /// Begins as many keys as may be in progress. If none is, the page is finished or has failed.
    pub(super) fn apply(&mut self, tools: &mut Tools<'_>, mut page: Box<Applying>) {
        if tools.control.cluster.now() >= page.expires && !page.waiting.is_empty() {
            return self.pause(tools.control.cluster, None);
        }
        let window = MAX_MERGING.min(tools.control.cluster.settings().max_tasks.div_ceil(4));
        let window = window.div_ceil(self.turns.last.map_or(1, |turn| turn.sharers));
        while page.failure.is_none()
            && page.merging.len() < window
            && let Some((key, export)) = page.waiting.pop()
        {
            let (number, request) = (
                tools.next_number(),
                self.merge_of(tools.control.cluster, tools.control.catalog, &page, &key, &export),
            );
            page.merging.insert(number, (key, export));
            tools.control.start_key(Requester::Link(number), request);
        }
        if !page.merging.is_empty() {
            self.step = Step::Applying(page);
        } else if let Some(failure) = page.failure.take() {
            self.on_own_failure(&mut tools.control, page.question.errand, &failure, Some(page));
        } else {
            self.finish(tools, *page);
        }
    }

    fn merge_of(
        &self,
        cluster: &Cluster,
        catalog: &Catalog,
        page: &Applying,
        key: &Key,
        export: &Export,
    ) -> KeyRequest {
        let mut caution = page.caution.clone();
        if self.doubts(page.question.errand, key) {
            caution.doubt = Doubt::All;
            caution.is_source_doubted = self.progress.checks.is_doubted;
        }
        let mut options = self.options(cluster, catalog);
        if caution.keep.is_some() {
            debug_assert!(
                matches!(self.task(), Some(LinkTask::Repair(_))),
                "only an operator resolves a difference"
            );
            // No owner may keep a version that a repair drops, or miss one that it revives.
            (options.r, options.w) = (Some(Level::All), Some(Level::All));
        }
        KeyRequest {
            bucket: self.link.bucket.clone(),
            key: key.clone(),
            operation: Operation::Merge {
                conflicts: page.conflicts,
                export: Box::new(export.clone()),
                caution: Box::new(caution),
            },
            options,
            seen: None,
            idempotency: None,
        }
    }

    /// The link never asks for a key again. So a majority of the owners must have it on disk, whatever the bucket's defaults are.
    ///
    /// While a region is dark, that may be impossible. Then a majority in this region is enough, as it is for clients.
    pub(super) fn options(&self, cluster: &Cluster, catalog: &Catalog) -> Options {
        let is_regional = cluster
            .ring
            .is_regional(catalog.bucket_config(cluster, &self.link.bucket).placement);
        let stays_local = is_regional && self.tries_region && cluster.members_if_all_reachable().is_none();
        let level = Some(if stays_local { Level::LocalQuorum } else { Level::Quorum });
        Options {
            r: level,
            w: level,
            mode: Some(Mode::Strict),
            durability: Some(Durability::Disk),
            ..Options::default()
        }
    }

    pub(super) fn on_merged(&mut self, tools: &mut Tools<'_>, mut page: Box<Applying>, number: u64, reply: Reply) {
        let merged = page.merging.remove(&number);
        debug_assert!(merged.is_some(), "each merge is answered once");
        match reply {
            Ok(Answer::Merged(effect)) => {
                self.repaired += u64::from(page.caution.keep.is_some() && effect != MergeEffect::Known);
                if let (Some(check), Some((key, _)), Errand::Follow) = (&mut self.check, &merged, page.question.errand)
                {
                    check.on_changed(key);
                }
                if effect == MergeEffect::CopyAdded && matches!(page.question.errand, Errand::Follow) {
                    page.refused
                        .extend(merged.map(|(key, _)| (key, Difference::Uncountable)));
                }
                self.count(tools, effect);
            }
            Ok(Answer::NotMerged(why)) => page.refused.extend(merged.map(|(key, _)| (key, why))),
            other => {
                page.waiting.extend(merged);
                page.failure = Some(other.err().unwrap_or_else(unexpected));
            }
        }
        self.apply(tools, page);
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
        debug_assert!(
            page.waiting.is_empty() && page.merging.is_empty(),
            "the position passes no key that is not stored"
        );
        let was_doubted = self.progress.checks.is_doubted;
        match page.question.errand {
            Errand::Follow => self.move_position(&mut tools.control, page),
            Errand::Compare => self.move_pass(tools.control.cluster, page),
            Errand::Review => self.review(&mut tools.control, page),
            Errand::Ends => {}
        }
        if was_doubted && !self.progress.checks.is_doubted {
            // Otherwise the next runner would doubt the deletes of values that this one has brought.
            self.publish(&mut tools.control);
        }
        self.failures = 0;
        self.set_error(&mut tools.control, None);
        self.confirm_if_due(tools);
        self.next_page(tools);
    }

    fn move_position(&mut self, control: &mut Control<'_>, page: Applying) {
        let sent = page.question.sent;
        self.turns.present_at = page.current_at_ms.map(|_| sent.monotonic);
        self.progress.checks.has_unguarded_writes &= !(page.question.has_consumer && page.current_at_ms.is_some());
        let was_copy = !matches!(self.progress.position, LinkPosition::Following(_));
        self.progress.checks.is_copy_in_order &= page.refused.is_empty() && self.check.is_some();
        if !page.refused.is_empty() {
            // Whoever runs the link next must look for these keys.
            (self.progress.checks.is_due, self.progress.passed) = (true, None);
            let only_these = || Check::new(Aim::Guard, self.progress.checks.basis, Pass::Over);
            let check = self.check.get_or_insert_with(only_these);
            check.suspect(control.cluster.now(), page.refused.into_keys().collect());
            (check.has_skipped, self.progress.is_copying) = (true, true);
        }
        if let Some(check) = &mut self.check {
            let checks = &mut self.progress.checks;
            if page.next_key.is_none() && check.end_copy() && was_copy && checks.is_copy_in_order {
                checks.is_doubted = false;
            }
            let caught_up_at = if page.is_partial {
                self.barrier.take_if(|_| page.drains).map(|(_, asked)| asked)
            } else {
                // A backup has only one log.
                page.current_at_ms.map(|_| sent.monotonic)
            };
            caught_up_at.into_iter().for_each(|at| check.on_caught_up(at));
        }
        self.progress.position = match page.next_key {
            Some(next_key) => LinkPosition::Copying {
                token: page.token,
                next_key,
            },
            None => LinkPosition::Following(page.token),
        };
        if std::mem::replace(&mut self.checked_in_token, page.question.checked_loss) != page.question.checked_loss {
            // The source waits for this.
            self.confirmed = None;
        }
        let is_whole = self.check.as_ref().is_none_or(|check| !check.has_skipped) && !self.progress.checks.lacks_values;
        let Some(at) = page.current_at_ms.filter(|_| is_whole) else {
            return;
        };
        self.progress.current_at_ms = Some(at);
        self.progress.source_wall_ms = page.source_wall_ms;
        self.progress.lag_ms = control.cluster.wall_millis().saturating_sub(at);
        let is_checked =
            !self.progress.checks.is_due && self.progress.checks.basis == self.basis(control.catalog, control.store);
        if !self.progress.checks.is_due {
            self.extend_reach(control.cluster, control.catalog, page.reach, page.source_wall_ms);
        }
        let has_drained = page.drains && is_checked && self.task() == Some(LinkTask::Drain);
        if has_drained {
            self.finish_order();
            self.barrier = None;
        }
        let has_caught_up = std::mem::take(&mut self.progress.is_copying);
        if has_caught_up && !self.link.is_part() {
            let text = format!(
                "Link {} has caught up with bucket {} of its source, and follows its changes.",
                self.progress.name, self.link.source_bucket
            );
            control.outbox.log(Severity::Info, text);
        }
        if has_caught_up || has_drained {
            self.publish(control);
        }
    }

    fn move_pass(&mut self, cluster: &Cluster, page: Applying) {
        let Some(check) = &mut self.check else { return };
        check.suspect(cluster.now(), page.refused.into_keys().collect());
        check.tally.compared += page.compared;
        check.pass = page.next_key.map_or(Pass::Over, |next_key| Pass::At {
            since: Some(page.token),
            next_key,
        });
        if check.pass != Pass::Over {
            check.rest(cluster.now());
        }
        self.progress.passed = check.passed(self.link.version).or(self.progress.passed.take());
        self.progress.checks.hindrance = None;
    }

    fn review(&mut self, control: &mut Control<'_>, page: Applying) {
        let Some(check) = &mut self.check else { return };
        let is_waiting = page.is_partial && !page.refused.is_empty();
        self.progress.checks.hindrance = is_waiting.then(|| {
            "some keys differ, but a node of the source may have more of them; it is down, is recovering or has hints, or the ring is changing".to_owned()
        });
        let evidence = if page.is_partial {
            Evidence::Partial
        } else if check.aim == Aim::Verify && check.may_go_on() && !self.progress.checks.is_doubted {
            Evidence::WholeButAhead
        } else {
            Evidence::Whole
        };
        let reviewed = Reviewed {
            next_key: page.next_key,
            refused: page.refused,
            evidence,
        };
        check.on_reviewed(control.cluster.now(), reviewed);
        if let Some(first) = check.first.clone().filter(|_| check.aim == Aim::Guard) {
            self.set_difference(control, Some(&first));
        }
    }
}

pub(super) fn has_value(export: &Export) -> bool {
    !export.versions().is_empty() || !export.echoed().is_empty()
}

/// The number of keys that either side has in the range of a page.
fn compared(question: &Question, page: &FollowedPage) -> u64 {
    if question.errand != Errand::Compare {
        return 0;
    }
    let is_within = |key: &&Key| page.next_key.as_ref().is_none_or(|next| key.as_bytes() < &next[..]);
    let theirs = page.keys.iter().filter(|(_, export)| has_value(export));
    let keys = question.held.iter().filter(is_within).chain(theirs.map(|(key, _)| key));
    keys.gather::<BTreeSet<_>>().len() as u64
}
