//! Chooses what a link asks its source next, and asks.

use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::{
    Answer, Asked, ChangesPage, ChangesRequest, Event, FollowRequest, Follower, HeldKeys, KeyEvent, KeyState, LinkTask,
    ListRequest, Part, Reply, Since, SourceAnswer, SourceRequest, Values,
};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::LinkPosition;
use annulus_ring::Key;
use bytes::Bytes;

use crate::catalog::origins::origin;
use crate::control::links::runner::check::{Aim, Pass};
use crate::control::links::runner::page_size::PageSize;
use crate::control::links::runner::verdict::Verdict;
use crate::control::links::runner::{Errand, Runner, Step, unexpected};
use crate::control::links::{HEARTBEAT, Tools};
use crate::requester::Requester;
use crate::settings::Now;

/// How long a link waits for changes while a check or an order has something to do soon.
const SHORT_WAIT: Duration = Duration::from_millis(100);
/// A link asks again where the logs end after this time. A node of the source may have restarted.
const BARRIER_LIFETIME: Duration = Duration::from_secs(10);

/// A request to the source.
#[derive(Debug)]
pub(super) struct Question {
    pub(super) errand: Errand,
    pub(super) sent: Now,
    pub(super) since: Option<String>,
    /// The keys that it has named.
    pub(super) held: Vec<Key>,
    /// Whether it has said that the bucket has no keys at all.
    pub(super) is_bucket_empty: bool,
    pub(super) checked_loss: u64,
    /// Whether the source had the link's consumer by then.
    pub(super) has_consumer: bool,
}

impl Runner {
    pub(super) fn next_page(&mut self, tools: &mut Tools<'_>) {
        self.plan_check(&mut tools.control);
        let now = tools.control.cluster.now();
        if self.link.is_part() && !std::mem::take(&mut self.turns.is_granted) {
            self.step = Step::Paused { until: now, page: None };
            return;
        }
        let reads_changes = self.reads_changes();
        let is_turn_of_changes = reads_changes && self.last_errand != Errand::Follow;
        let other = if is_turn_of_changes {
            None
        } else {
            self.other_errand(now)
        };
        match other {
            Some((Errand::Compare, _)) => self.list_digests(tools),
            Some((errand, held)) => self.ask(tools, errand, None, held),
            None if reads_changes => self.follow(tools),
            None => {
                let (until, page) = (now + SHORT_WAIT, None);
                self.step = Step::Paused { until, page };
            }
        }
    }

    /// Whether the link may move its position. After a difference, it does so only to finish a copy, or for an operator's order.
    pub(super) fn reads_changes(&self) -> bool {
        let is_traced = matches!(self.progress.position, LinkPosition::Following(_));
        let is_stopped = self.progress.checks.difference.is_some() && is_traced;
        self.check
            .as_ref()
            .is_none_or(|check| check.may_go_on() && !(is_stopped && check.aim == Aim::Guard))
    }

    /// What a check or a drain needs now, with the keys of its request.
    fn other_errand(&mut self, now: Instant) -> Option<(Errand, HeldKeys)> {
        let is_traced = matches!(self.progress.position, LinkPosition::Following(_));
        let asking = |asked| HeldKeys {
            asked,
            ..HeldKeys::default()
        };
        self.barrier.take_if(|(_, asked)| *asked + BARRIER_LIFETIME <= now);
        if self.needs_barrier(now) && is_traced && self.barrier.is_none() {
            return Some((Errand::Ends, asking(Asked::Ends)));
        }
        let check = self.check.as_mut().filter(|check| check.pause_left(now).is_zero())?;
        let may_compare = is_traced && check.may_go_on() && matches!(check.pass, Pass::At { .. });
        let Some(suspects) = check.due_suspects(now, self.check_size.held_keys()) else {
            check.page_began = now;
            return may_compare.then(|| (Errand::Compare, HeldKeys::default()));
        };
        let held = HeldKeys {
            keys: suspects.keys.clone(),
            ..asking(Asked::Named)
        };
        Some((Errand::Review, held))
    }

    /// Whether the link waits for the ends of the source's logs.
    fn needs_barrier(&self, now: Instant) -> bool {
        match &self.check {
            Some(check) => check.needs_barrier(now),
            None => self.task() == Some(LinkTask::Drain),
        }
    }

    /// A source keeps no record of the keys that it has deleted itself. So to copy its state, the link names the keys that it has here.
    fn follow(&mut self, tools: &mut Tools<'_>) {
        let start = match &self.progress.position {
            LinkPosition::Beginning => Bytes::new(),
            LinkPosition::Checking(_) if self.is_token_judged => Bytes::new(),
            LinkPosition::Copying { next_key, .. } => next_key.clone(),
            LinkPosition::Checking(token) | LinkPosition::Following(token) => {
                return self.ask(tools, Errand::Follow, Some(token.clone()), HeldKeys::default());
            }
        };
        let list = ListRequest {
            bucket: self.link.bucket.clone(),
            prefix: Bytes::new(),
            start,
            limit: self.page_size.held_keys(),
            options: self.options(tools.control.cluster, tools.control.catalog),
        };
        let (number, errand) = (tools.next_number(), Errand::Follow);
        self.step = Step::Listing { number, errand };
        match tools.control.check_admission() {
            Ok(()) => tools.control.start_list(Requester::Link(number), list),
            Err(failure) => self.on_own_failure(&mut tools.control, errand, &failure, None),
        }
    }

    fn list_digests(&mut self, tools: &mut Tools<'_>) {
        let from = self.pass().map(|(_, next_key)| next_key.clone()).unwrap_or_default();
        let request = ChangesRequest {
            bucket: self.link.bucket.clone(),
            since: Since::Beginning,
            prefix: Bytes::new(),
            part: Part::WHOLE,
            values: Values::Digests { from },
            limit: self.check_size.held_keys(),
            wait: Duration::ZERO,
        };
        let (number, errand) = (tools.next_number(), Errand::Compare);
        self.step = Step::Listing { number, errand };
        tools.for_feeds.push((number, request));
    }

    /// The token and the key with which the pass of a check goes on.
    fn pass(&self) -> Option<(&Option<String>, &Bytes)> {
        match &self.check.as_ref()?.pass {
            Pass::At { since, next_key } => Some((since, next_key)),
            Pass::WithCopy | Pass::Over => None,
        }
    }

    pub(super) fn on_listed(&mut self, tools: &mut Tools<'_>, errand: Errand, reply: Reply) {
        match reply {
            Ok(Answer::Page(page)) => {
                let mut held = HeldKeys::default();
                if !planted(Mutant::HeldKeysNotAsked) {
                    (held.keys, held.until) = (page.keys, page.next);
                }
                let since = match &self.progress.position {
                    LinkPosition::Beginning | LinkPosition::Checking(_) => None,
                    LinkPosition::Copying { token, .. } | LinkPosition::Following(token) => Some(token.clone()),
                };
                self.ask(tools, errand, since, held);
            }
            Ok(Answer::Changes(page)) => {
                let since = self.pass().and_then(|(since, _)| since.clone());
                self.ask(tools, errand, since, digests_in(&page));
            }
            other => self.on_own_failure(
                &mut tools.control,
                errand,
                &other.err().unwrap_or_else(unexpected),
                None,
            ),
        }
    }

    fn ask(&mut self, tools: &mut Tools<'_>, errand: Errand, since: Option<String>, held: HeldKeys) {
        debug_assert!(held.keys.is_sorted(), "the source walks through the keys in order");
        debug_assert!(
            !self.link.is_part() || self.turns.last.is_some(),
            "a part asks only in its turns"
        );
        let receiver = match origin(
            tools.control.cluster,
            &self.link.bucket,
            tools
                .control
                .catalog
                .bucket_config(tools.control.cluster, &self.link.bucket)
                .placement,
        ) {
            Ok(origin) => origin,
            Err(failure) => return self.on_own_failure(&mut tools.control, errand, &failure, None),
        };
        let question = Question {
            errand,
            sent: tools.control.cluster.time.clocks(),
            is_bucket_empty: errand == Errand::Follow
                && since.is_none()
                && held.keys.is_empty()
                && held.until.is_none(),
            since: since.clone(),
            held: held.keys.clone(),
            checked_loss: self.progress.checks.basis.source_loss,
            has_consumer: self.has_consumer,
        };
        let barrier = self.barrier.clone().filter(|_| errand == Errand::Follow);
        let wait = self.wait_for(errand, tools.control.cluster.now());
        let request = FollowRequest {
            bucket: self.link.source_bucket.clone(),
            receiver,
            since,
            held,
            limit: self.size_for(errand).keys(),
            wait: self.turns.last.map_or(wait, |turn| wait.min(turn.longest_wait)),
            follower: Follower {
                checked_loss: question.checked_loss,
                barrier: barrier.map(|(token, _)| token),
            },
        };
        self.last_errand = errand;
        self.step = Step::Asking {
            number: tools.call(&self.link, self.address, SourceRequest::Page(Box::new(request))),
            question: Box::new(question),
        };
    }

    /// How long the source may hold a request if there is no change.
    fn wait_for(&self, errand: Errand, now: Instant) -> Duration {
        match &self.check {
            _ if errand != Errand::Follow || !self.is_answering => Duration::ZERO,
            Some(check) if self.pass().is_some() => check.pause_left(now).min(SHORT_WAIT),
            Some(_) => SHORT_WAIT,
            // After a failure or a copy, learn at once that the link has caught up.
            None if self.progress.is_copying => Duration::ZERO,
            None if self.needs_barrier(now) => SHORT_WAIT,
            // Get a token soon. One from after the consumer was stored guards these writes.
            None if self.progress.checks.has_unguarded_writes && self.progress.unconfirmed.is_none() => SHORT_WAIT,
            None => HEARTBEAT,
        }
    }

    pub(super) fn size_for(&mut self, errand: Errand) -> &mut PageSize {
        match errand {
            Errand::Follow => &mut self.page_size,
            Errand::Compare | Errand::Review | Errand::Ends => &mut self.check_size,
        }
    }

    /// The source has answered a question, or the call has failed.
    pub(super) fn on_answer(&mut self, tools: &mut Tools<'_>, result: Result<SourceAnswer, String>) {
        let (until, page) = (tools.control.cluster.now(), None);
        let Step::Asking { question, .. } = std::mem::replace(&mut self.step, Step::Paused { until, page }) else {
            return;
        };
        let errand = question.errand;
        let followed = match result {
            Ok(SourceAnswer::Page(followed)) => *followed,
            Ok(_) => return self.on_source_failure(&mut tools.control, errand, "it has sent no page"),
            Err(reason) => {
                self.size_for(errand).shrink();
                return self.on_source_failure(&mut tools.control, errand, &reason);
            }
        };
        self.progress.is_source_promoted = followed.is_promoted;
        self.progress.is_source_behind = followed.is_behind;
        match self.judge(&mut tools.control, &question, &followed) {
            Verdict::Apply => self.on_page(tools, *question, followed),
            // A source that never goes on must not be asked without a pause.
            Verdict::AskAgain => self.pause(tools.control.cluster, None),
            Verdict::Refuse(reason) => self.on_source_failure(&mut tools.control, Errand::Follow, &reason),
        }
    }
}

fn digests_in(page: &ChangesPage) -> HeldKeys {
    let digests = page.events.iter().filter_map(|event| match event {
        Event::Key(KeyEvent {
            key,
            state: KeyState::Digest(digest),
            ..
        }) => Some((key.clone(), *digest)),
        _ => None,
    });
    let (keys, digests) = digests.unzip();
    HeldKeys {
        keys,
        until: page.next_key.clone(),
        asked: Asked::Differing(digests),
    }
}
