//! Asks the leaders of all groups of a strong bucket: for a page of its keys, or for the dots that they have committed.
//!
//! Each leader answers for its groups once a majority has confirmed that it leads them. So the result has every write that was acknowledged before.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::{CausalContext, Instant};
use annulus_coordinator::{Answer, Failure, ListRequest, Outcome, Page};
use annulus_protocol::{Told, Wish};
use annulus_ring::{Bucket, Group, Key, NodeId, Placement};
use annulus_sorting::Gather as _;
use bytes::Bytes;

use super::strong::ASK_AGAIN;
use super::{Behaviour, Requests};
use crate::data::{Context, DataPath};
use crate::requester::{Requester, TaskId};
use crate::task::Task;

/// Pause before groups are asked again that have no leader, or whose leader has refused.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug)]
struct SurveyWork {
    bucket: Bucket,
    placement: Placement,
    /// `None` if the dots are wanted.
    page: Option<ListRequest>,
    /// The indexes of the groups that have not answered.
    open: BTreeSet<u8>,
    /// The attempts without an answer: the node, its groups, and when to ask again.
    asked: BTreeMap<u64, (NodeId, Vec<u8>, Instant)>,
    refusal: Option<String>,
    keys: BTreeSet<Key>,
    /// `keys` is complete only before this one.
    cut: Option<Bytes>,
    dots: CausalContext,
}

impl Behaviour for Task<SurveyWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.asked.values().any(|(node, ..)| *node == peer)
    }

    fn on_peer_lost(mut self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>, peer: NodeId) {
        self.work.asked.retain(|_, (node, ..)| *node != peer);
        data.requests.ask_leaders(cx, self);
    }

    fn on_timer(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>) {
        data.requests.ask_leaders(cx, self);
    }

    fn only_reads(&self) -> bool {
        true
    }
}

impl Requests {
    /// Asks the groups that can have keys with this prefix. Without a `page`, the answer is [`Answer::Committed`].
    pub(crate) fn start_survey(
        &mut self,
        cx: &mut Context<'_>,
        requester: Requester,
        (bucket, prefix): (Bucket, &[u8]),
        page: Option<ListRequest>,
    ) {
        let cluster = cx.cluster;
        let placement = cx.catalog.bucket_config(cluster, &bucket).placement;
        let all = cluster
            .topology()
            .into_iter()
            .flat_map(|topology| topology.groups_of(placement));
        let mut open: BTreeSet<u8> = all.map(|group| group.index).gather();
        if open.is_empty() {
            let reason = "it does not know yet where the keys of the bucket are; try again".to_owned();
            return self.reply(cx, requester, Err(Failure::NotReady { reason }));
        }
        if let Some(group) = Group::of_prefix(placement, &bucket, prefix) {
            open = BTreeSet::from([group.index]);
        }
        let timeout = page.as_ref().and_then(|page| page.options.timeout);
        let deadline = cluster.now() + timeout.unwrap_or(cluster.settings().timeout);
        let work = SurveyWork {
            bucket,
            placement,
            page,
            open,
            asked: BTreeMap::new(),
            refusal: None,
            keys: BTreeSet::new(),
            cut: None,
            dots: CausalContext::new(),
        };
        let id = self.begin_task(cx.outbox, requester, "list");
        self.ask_leaders(cx, Task::new(cluster, id, requester, deadline, work));
    }

    fn ask_leaders(&mut self, cx: &mut Context<'_>, mut task: Box<Task<SurveyWork>>) {
        let (cluster, work) = (cx.cluster, &mut task.work);
        work.asked.retain(|_, (.., again)| cluster.now() < *again);
        let asked: BTreeSet<u8> = work.asked.values().flat_map(|(_, groups, _)| groups).copied().gather();
        let (mut by_leader, mut leaderless) = (BTreeMap::<NodeId, Vec<u8>>::new(), None);
        for &index in work.open.difference(&asked) {
            let group = Group {
                placement: work.placement,
                index,
            };
            match self.groups.leader_of(cluster, group) {
                Some(leader) => by_leader.entry(leader).or_default().push(index),
                None => leaderless = Some(group),
            }
        }
        let is_hopeless = |group| self.groups.is_hopeless(cluster, group);
        if task.deadline <= cluster.now() || leaderless.is_some_and(is_hopeless) {
            let why = leaderless
                .map(|group| self.groups.why_no_leader(cluster, group))
                .or(work.refusal.take());
            let detail = why.unwrap_or_else(|| "the leaders of some keys have not answered in time".to_owned());
            let failure = Failure::NoLeader {
                detail,
                outcome: Outcome::None,
            };
            return self.reply(cx, task.requester, Err(failure));
        }
        for (leader, indexes) in by_leader {
            let groups = indexes.clone();
            let wish = match work.page.clone() {
                Some(page) => Wish::List { groups, page },
                None => Wish::Dots {
                    groups,
                    bucket: work.bucket.clone(),
                },
            };
            let attempt = self.ask(cx, leader, (task.id, task.deadline), work.placement, wish);
            work.asked.insert(attempt, (leader, indexes, cluster.now() + ASK_AGAIN));
        }
        self.tasks.keep_until(cluster.now() + PAUSE, task);
    }

    pub(super) fn on_surveyed(&mut self, cx: &mut Context<'_>, from: NodeId, (id, attempt): (TaskId, u64), told: Told) {
        let Some(mut task) = self.tasks.take::<SurveyWork>(id) else {
            return;
        };
        let work = &mut task.work;
        if let Some((_, groups, _)) = work.asked.remove(&attempt).filter(|(node, ..)| *node == from) {
            debug_assert!(groups.iter().all(|index| work.open.contains(index)), "one answer each");
            match told {
                Told::Page(page) => {
                    work.keys.extend(page.keys);
                    work.cut = work.cut.take().into_iter().chain(page.next).min();
                    groups.iter().for_each(|index| _ = work.open.remove(index));
                }
                Told::Dots(dots) => {
                    work.dots.union(&dots);
                    groups.iter().for_each(|index| _ = work.open.remove(index));
                }
                Told::Later(reason) => work.refusal = Some(reason),
                Told::Failed(_) | Told::Transacted(_) => {}
            }
        }
        if !work.open.is_empty() {
            return self.tasks.keep_until(cx.cluster.now() + PAUSE, task);
        }
        let answer = match &work.page {
            Some(page) => Answer::Page(page_of(std::mem::take(&mut work.keys), work.cut.take(), page.limit)),
            None => Answer::Committed(Box::new(std::mem::take(&mut work.dots))),
        };
        let finds_nothing = matches!(&answer, Answer::Page(page) if page.keys.is_empty() && page.next.is_none());
        let reply = if finds_nothing && matches!(task.requester, Requester::Client(..)) {
            cx.catalog.check_knows_absent_keys(&work.bucket).map(|()| answer)
        } else {
            Ok(answer)
        };
        self.reply(cx, task.requester, reply);
    }
}

fn page_of(keys: BTreeSet<Key>, cut: Option<Bytes>, limit: usize) -> Page {
    let mut complete = keys
        .into_iter()
        .filter(|key| cut.as_ref().is_none_or(|cut| key.as_bytes() < &cut[..]));
    let keys = complete.by_ref().take(limit).collect();
    let next = complete.next().map(|key| key.bytes().clone());
    Page {
        keys,
        next: next.or(cut),
        served: None,
    }
}
