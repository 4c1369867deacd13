//! Serves a client's request for a page of changes, from the logs of one or more nodes: the *sources*.
//!
//! A page begins at a [`FeedPosition`]. If its sources can go on, they do so exactly where they stopped. Otherwise other nodes continue,
//! each from the place up to which the client has seen everything that this node had. See ADR 26 for the proof.

use crate::cluster::token::open_feed_token;
use crate::data::request::Requests;
use annulus_causality::CausalContext;
use annulus_coordinator::{Answer, Reply};
use annulus_sorting::Gather as _;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus_causality::{ConflictPolicy, Instant};
use annulus_coordinator::{ChangesPage, ChangesRequest, Failure, FeedPosition, Outcome, Since, Values};
use annulus_protocol::{Message, Pulled, Refusal};
use annulus_ring::{NodeId, Placement};

use crate::cluster::Cluster;
use crate::data::feeds::combine::page_of;
use crate::data::feeds::follow::changes_reply;
use crate::data::feeds::sources::{Gaps, Sources, choose_sources, lacks_successor, pulls};
use crate::data::request::Behaviour;
use crate::data::store::Store;
use crate::data::{Context, DataPath};
use crate::io::ClientId;
use crate::outbox::Outbox;
use crate::requester::{Requester, TaskId};
use crate::task::{Task, timed_out, work_of};

/// Pause before other sources are chosen, if none can serve the page now.
const RETRY: Duration = Duration::from_millis(50);
/// For so long, a page waits for sources that others could replace. Owners compare their clocks once a second.
const PATIENCE: Duration = Duration::from_millis(1500);

/// A page that is being collected.
#[derive(Debug)]
pub(crate) struct ChangesWork {
    /// Without the time to wait.
    pub(super) request: ChangesRequest,
    pub(super) placement: Placement,
    pub(super) conflicts: ConflictPolicy,
    /// Where the page begins. `None` if the client has no position yet.
    pub(super) position: Option<FeedPosition>,
    /// The sources answer by this time, even if there was no change.
    wait_until: Instant,
    /// See [`ChangesWork::waits_for_successors`].
    patient_until: Option<Instant>,
    pub(super) sources: Sources,
    pub(super) answers: BTreeMap<NodeId, Pulled>,
    /// The sources that have neither answered nor refused.
    unheard: BTreeSet<NodeId>,
    /// Nodes that cannot serve this page.
    pub(super) refused: BTreeMap<NodeId, Refusal>,
    /// What some nodes cannot serve.
    pub(super) gaps: Gaps,
    /// In a strong bucket: what its groups had committed after the request arrived, if that was asked.
    pub(super) committed: Option<CausalContext>,
    /// Whether the request was not to wait for a change.
    pub(super) does_not_wait: bool,
    /// Why the leaders of a strong bucket could not be asked.
    failure: Option<Failure>,
    /// Whether a node that cannot serve this page has said that its log once reached the client's place.
    is_place_known: bool,
    /// Other clients that wait for the same page, and for how long.
    also: Vec<(Requester, Instant)>,
}

impl ChangesWork {
    fn awaits(&self, peer: NodeId) -> bool {
        self.unheard.contains(&peer)
    }

    fn awaited(&self) -> Vec<NodeId> {
        self.unheard.iter().copied().collect()
    }

    fn is_complete(&self) -> bool {
        self.answers.len() == self.sources.asked.len()
    }

    /// Whether the page still waits for sources that others could replace. The time counts from the first call, because a page may have
    /// waited long for a change before it lost its source.
    fn waits_for_successors(&mut self, now: Instant) -> bool {
        now < *self.patient_until.get_or_insert(now.min(self.wait_until) + PATIENCE)
    }
}

impl Behaviour for Task<ChangesWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.awaits(peer)
    }

    fn on_peer_lost(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>, _peer: NodeId) {
        data.feeds.pages.remove(&self.work.request);
        data.ask_sources(cx, self);
    }

    fn on_timer(self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>) {
        let work = &self.work;
        data.feeds.pages.remove(&work.request);
        if let Some(failure) = work.failure.clone() {
            return data.end_page(cx, *self, Err(failure));
        }
        if work.sources.asked.is_empty() && cx.cluster.now() < self.deadline {
            return data.ask_sources(cx, self);
        }
        let failure = if work.sources.asked.is_empty() && work.placement.is_strong() {
            unavailable("the leaders of some keys have not answered in time")
        } else {
            timed_out(work.sources.asked.len(), work.answers.len(), Outcome::None)
        };
        data.end_page(cx, *self, Err(failure));
    }

    /// The leaders of a strong bucket have said what they have committed.
    fn on_reply(mut self: Box<Self>, requests: &mut Requests, cx: &mut Context<'_>, _: usize, reply: Reply) {
        match reply {
            Ok(Answer::Committed(dots)) => {
                self.work.committed = Some(*dots);
                requests.tasks.keep_until(cx.cluster.now(), self);
            }
            reply => {
                let why = reply.err().map(|failure| failure.to_string()).unwrap_or_default();
                self.work.failure = Some(unavailable(&why));
                requests.tasks.keep_until(cx.cluster.now(), self);
            }
        }
    }

    fn only_reads(&self) -> bool {
        true
    }
}

impl DataPath {
    pub(crate) fn start_changes(&mut self, cx: &mut Context<'_>, requester: Requester, mut request: ChangesRequest) {
        let cluster = cx.cluster;
        let admitted = self.requests.check_admission(cluster, cx.store);
        if let Err(failure) = admitted.and_then(|()| check_has_state(cx, &request)) {
            return self.requests.reply(cx, requester, Err(failure));
        }
        let now = cluster.now();
        let wait_until = now + std::mem::take(&mut request.wait);
        // Many readers follow the same bucket, and are at the same position most of the time. None of them may wait for longer than it wants.
        // Sources that were asked earlier may have answered before a write that this request must see. A link dates its copy by each page.
        let needs_present = wait_until == now || matches!(request.values, Values::Exported { .. });
        if let Some(task) = self.feeds.pages.get(&request)
            && let Some(work) = self.requests.tasks.work_mut::<ChangesWork>(*task)
            && work.wait_until <= wait_until
            && ((work.sources.asked.is_empty() && work.committed.is_none()) || !needs_present)
        {
            debug_assert!(work.request == request, "only equal requests share a page");
            return work.also.push((requester, wait_until));
        }
        let begins_at = self.feeds.delayed.remove(&request);
        let position = match open_position(cluster, cx.store, &request) {
            Ok(position) => position,
            Err(failure) => {
                let reply = changes_reply(cx, requester, &request, Err(failure), false);
                return self.requests.reply(cx, requester, reply);
            }
        };
        let config = cx.catalog.bucket_config(cluster, &request.bucket);
        let work = ChangesWork {
            placement: config.placement,
            conflicts: config.conflicts,
            request,
            position,
            wait_until,
            patient_until: None,
            sources: Sources::default(),
            answers: BTreeMap::new(),
            unheard: BTreeSet::new(),
            refused: BTreeMap::new(),
            gaps: Gaps::default(),
            committed: None,
            failure: None,
            does_not_wait: wait_until == now,
            is_place_known: false,
            also: Vec::new(),
        };
        let deadline = wait_until + cluster.settings().timeout;
        // The task gets a new number each time that it asks or pauses.
        let mut task = Task::new(cluster, 0, requester, deadline, work);
        // Requests for changes mostly wait.
        task.is_limited = false;
        match begins_at {
            // Meanwhile, the other clients join this one.
            Some(at) if at < wait_until => self.ask_later(cx.outbox, task, at),
            _ => self.ask_sources(cx, task),
        }
    }

    /// Puts a page back. Until it is taken again, other requests for the same page can join it.
    fn keep_page(&mut self, at: Instant, task: Box<Task<ChangesWork>>) {
        self.feeds.pages.insert(task.work.request.clone(), task.id);
        self.requests.tasks.keep_until(at, task);
    }

    /// Chooses the sources of a page, and asks them. Tries again later if there are none now.
    fn ask_sources(&mut self, cx: &mut Context<'_>, mut task: Box<Task<ChangesWork>>) {
        let cluster = cx.cluster;
        let work = &mut task.work;
        match choose_sources(cluster, cx.catalog, work) {
            Ok(sources) => work.sources = sources,
            Err(Failure::FeedUnavailable { .. }) if cluster.now() + RETRY < task.deadline => {
                // Nodes that were recovering may be ready then.
                work.refused.retain(|_, refusal| *refusal == Refusal::TooOld);
                return self.ask_again_later(cluster, cx.outbox, task);
            }
            Err(failure) => return self.end_page(cx, *task, Err(failure)),
        }
        if work.committed.is_none() && work.needs_present(cx.cluster) {
            return self.ask_leaders(cx, task);
        }
        work.answers.clear();
        work.unheard = work.sources.asked.keys().copied().gather();
        let (pulls, wait_until) = (pulls(cluster, work), work.wait_until);
        let id = self.requests.begin_task(cx.outbox, task.requester, "changes");
        task.id = id;
        self.keep_page(task.deadline, task);
        for (node, pull) in pulls {
            if node == cluster.me() {
                self.feeds.pull(cx, &mut self.catch_up, (node, id), wait_until, pull);
            } else {
                let message = Message::Changes {
                    request: id,
                    deadline: cluster.deadline_for_peer(node, wait_until),
                    pull: Box::new(pull),
                };
                cx.outbox.send(node, message);
            }
        }
    }

    /// Finds out what the groups of a strong bucket have committed. The sources are chosen again afterwards.
    fn ask_leaders(&mut self, cx: &mut Context<'_>, mut task: Box<Task<ChangesWork>>) {
        task.work.sources = Sources::default();
        task.work.unheard.clear();
        task.id = self.requests.begin_task(cx.outbox, task.requester, "changes");
        let (id, ChangesRequest { bucket, prefix, .. }) = (task.id, task.work.request.clone());
        self.requests.tasks.keep(task);
        self.requests
            .start_survey(cx, Requester::Task(id, 0), (bucket, &prefix), None);
    }

    /// A source has answered.
    pub(crate) fn on_pulled(
        &mut self,
        cx: &mut Context<'_>,
        id: TaskId,
        from: NodeId,
        result: Result<Pulled, Refusal>,
    ) {
        let cluster = cx.cluster;
        let Some(mut task) = self.requests.tasks.take::<ChangesWork>(id) else {
            return;
        };
        self.feeds.pages.remove(&task.work.request);
        let (work, started) = (&mut task.work, task.started);
        if !work.awaits(from) {
            return self.keep_page(task.deadline, task);
        }
        debug_assert!(work.sources.asked.contains_key(&from), "only sources are awaited");
        debug_assert!(!work.answers.contains_key(&from), "a source answers once");
        let mut ends_the_wait = true;
        match result {
            Ok(pulled) if !pulled.gaps.is_empty() => {
                work.is_place_known = true;
                work.note_gaps(from, pulled);
            }
            // Another node serves the page, or this one does in a moment.
            Ok(pulled) if lacks_successor(cluster, work, &pulled) && work.waits_for_successors(cluster.now()) => {
                work.refused.insert(from, Refusal::Recovering);
            }
            Ok(pulled) => {
                ends_the_wait = !pulled.events.is_empty() || !pulled.is_complete;
                work.answers.insert(from, pulled);
            }
            Err(Refusal::Trimmed) => {
                work.is_place_known = true;
                work.refused.insert(from, Refusal::TooOld);
            }
            Err(refusal @ (Refusal::OldEpoch | Refusal::Restored | Refusal::Overloaded)) => {
                self.hurry(cluster, cx.outbox, id, work.awaited());
                let failure = match refusal {
                    // Soon both nodes will have the same ring.
                    Refusal::OldEpoch => return self.ask_again_later(cluster, cx.outbox, task),
                    Refusal::Restored => Failure::FeedRestored,
                    _ => Failure::Overloaded {
                        detail: "too many requests wait for changes".to_owned(),
                    },
                };
                return self.end_page(cx, *task, Err(failure));
            }
            Err(refusal) => {
                work.refused.insert(from, refusal);
            }
        }
        // Even if this round cannot make a page, each source is heard. One of them may know that the cluster was restored.
        work.unheard.remove(&from);
        if work.is_complete() {
            let page = page_of(cluster, work, started);
            self.end_page(cx, *task, page.map(Arc::new));
        } else if work.unheard.is_empty() {
            self.ask_sources(cx, task);
        } else {
            let others = if ends_the_wait { work.awaited() } else { Vec::new() };
            self.keep_page(task.deadline, task);
            self.hurry(cluster, cx.outbox, id, others);
        }
    }

    fn ask_again_later(&mut self, cluster: &Cluster, outbox: &mut Outbox, task: Box<Task<ChangesWork>>) {
        self.ask_later(outbox, task, cluster.now() + RETRY);
    }

    fn ask_later(&mut self, outbox: &mut Outbox, mut task: Box<Task<ChangesWork>>, at: Instant) {
        task.work.sources = Sources::default();
        task.work.unheard.clear();
        task.id = self.requests.begin_task(outbox, task.requester, "pause");
        self.keep_page(at, task);
    }

    /// Ends the pages for which only these clients wait, so that their sources have room for others.
    pub(crate) fn end_pages_of(&mut self, cx: &mut Context<'_>, left: &BTreeSet<ClientId>) {
        let has_left = |requester: &Requester| matches!(requester, Requester::Client(id, _) if left.contains(id));
        let is_abandoned = |task: &dyn Behaviour| {
            task.waiter().as_ref().is_some_and(has_left)
                && work_of::<ChangesWork>(task).is_some_and(|work| work.also.iter().all(|(other, _)| has_left(other)))
        };
        let abandoned: Vec<TaskId> = self.requests.tasks.matching(|task| is_abandoned(task)).collect();
        for id in abandoned {
            if let Some(task) = self.requests.tasks.take::<ChangesWork>(id) {
                self.feeds.pages.remove(&task.work.request);
                self.hurry(cx.cluster, cx.outbox, id, task.work.awaited());
                self.end_page(cx, *task, Err(unavailable("the client has left")));
            }
        }
    }

    /// Asks these sources to answer now, even if they have no change.
    fn hurry(&mut self, cluster: &Cluster, outbox: &mut Outbox, request: TaskId, sources: Vec<NodeId>) {
        for node in sources {
            if node == cluster.me() {
                self.feeds.make_due(cluster, (node, request))
            } else {
                outbox.send(node, Message::ChangesNow { request })
            }
        }
    }

    fn end_page(&mut self, cx: &mut Context<'_>, task: Task<ChangesWork>, page: Result<Arc<ChangesPage>, Failure>) {
        let work = task.work;
        let now = cx.cluster.now();
        let is_empty = page.as_ref().is_ok_and(|page| page.events.is_empty() && !page.has_more);
        // Without a leader, this node cannot know that nothing has happened.
        let (groups, request) = (&self.requests.groups, &work.request);
        let page = match groups.orphan_of(cx.cluster, work.placement, &request.bucket, &request.prefix) {
            Some(group) if is_empty => Err(unavailable(&groups.why_no_leader(cx.cluster, group))),
            _ => page,
        };
        if let Ok(page) = &page
            && !is_empty
            && !page.has_more
        {
            let next = ChangesRequest {
                since: Since::Token(page.token.clone()),
                ..work.request.clone()
            };
            self.feeds.delay(next, 1 + work.also.len(), now);
        }
        // Sources answer early while owners change. Links and backups ask again by themselves.
        let goes_on = work.position.is_some() && work.request.values.are_shown();
        let first = (task.requester, if goes_on { work.wait_until } else { now });
        for (requester, wait_until) in std::iter::once(first).chain(work.also) {
            match &page {
                Ok(page) if is_empty && wait_until > now => {
                    let request = ChangesRequest {
                        since: Since::Token(page.token.clone()),
                        wait: wait_until.saturating_duration_since(now),
                        ..work.request.clone()
                    };
                    self.start_changes(cx, requester, request);
                }
                _ => {
                    let reply = changes_reply(cx, requester, &work.request, page.clone(), work.is_place_known);
                    self.requests.reply(cx, requester, reply);
                }
            }
        }
    }
}

fn unavailable(why: &str) -> Failure {
    let detail = format!("{why}; nothing was skipped, so send the same request again");
    Failure::FeedUnavailable { detail }
}

/// Where the page begins. `None` if the client has no position yet.
fn open_position(cluster: &Cluster, store: &Store, request: &ChangesRequest) -> Result<Option<FeedPosition>, Failure> {
    let Since::Token(token) = &request.since else {
        return Ok(None);
    };
    let invalid = |detail: String| Failure::InvalidFeedToken { detail };
    let position = open_feed_token(cluster, &request.bucket, token)?;
    if request.values.are_joined() && store.is_position_ahead_of_log(cluster, &position) {
        return Err(Failure::FeedRestored);
    }
    if !request.part.is_within(position.part) {
        let part = position.part;
        return Err(invalid(format!(
            "the token belongs to part {}/{} of the feed; continue with that part, or with parts of it",
            part.number(),
            part.of()
        )));
    }
    if !request.prefix.starts_with(&position.prefix) {
        return Err(invalid(format!(
            "the token belongs to a feed of the keys that begin with {:?}; continue with the same prefix, or a longer one",
            String::from_utf8_lossy(&position.prefix)
        )));
    }
    Ok(Some(position))
}

/// A feed must not begin with the present state of a bucket whose keys a link has left out. Backups and links look at the declaration.
fn check_has_state(cx: &Context<'_>, request: &ChangesRequest) -> Result<(), Failure> {
    if request.since == Since::Beginning && request.values.are_shown() {
        cx.catalog.check_has_keys(&request.bucket)?;
        cx.catalog.check_knows_absent_keys(&request.bucket)?;
    }
    Ok(())
}
