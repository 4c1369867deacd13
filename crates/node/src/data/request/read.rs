//! Coordinates reads: merges the answers of enough owners, and repairs the owners that knew less.

use std::sync::Arc;

use annulus_causality::{CausalContext, ConflictPolicy, Instant, Object, Timestamp, Version};
use annulus_coordinator::{
    Answer, Condition, Counted, Durability, Failure, Found, Mode, NewValue, Omit, Outcome, ReadRound, ReadStep,
    ReadVerdict, Reply, Spread,
};
use annulus_protocol::{Asks, Delta, Known, Message, PeerRead, PeerRelay, PeerWrite, Promise, Refusal};
use annulus_ring::{Address, Layout, NodeId, Topology};
use annulus_storage::Sender;

use crate::cluster::Cluster;
use crate::cluster::disk_space::Stores;
use crate::cluster::regions::regions_answering;
use crate::cluster::time::check_time;
use crate::cluster::token::seal;
use crate::data::participants::regional::required_near;
use crate::data::participants::{RequestNodes, readers};
use crate::data::request::change::NewChange;
use crate::data::request::forwarded::ForwardedWrite;
use crate::data::request::merge::NewMerge;
use crate::data::request::options::ResolvedOptions;
use crate::data::request::session::Pause;
use crate::data::request::write::NewWrite;
use crate::data::request::{Behaviour, Requests};
use crate::data::{Context, DataPath};
use crate::outbox::Outbox;
use crate::outbox::read_memory::Reserved;
use crate::requester::Requester;
use crate::task::{Task, timed_out};

/// A read that this node coordinates.
#[derive(Debug)]
pub(crate) struct ReadWork {
    round: ReadRound,
    address: Address,
    options: ResolvedOptions,
    n: u8,
    then: Then,
    /// The timer for slow answers has already fired.
    was_slow: bool,
    /// What the session has seen, if there is one.
    seen: Option<CausalContext>,
    /// Set once the owners lacked writes that the session has seen. After each pause, all owners are asked again.
    pause: Option<Pause>,
    _memory: Option<Reserved>,
}

impl Behaviour for Task<ReadWork> {
    fn awaits(&self, peer: NodeId) -> bool {
        self.work.round.awaits(peer)
    }

    fn on_peer_lost(mut self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>, peer: NodeId) {
        let mut steps = Vec::new();
        self.work.round.on_failure(peer, &mut steps);
        data.requests.advance_read(cx, self, steps);
    }

    /// Ends the read at its deadline. Before that, asks all owners again after a pause, or an additional owner if an answer is slow.
    fn on_timer(mut self: Box<Self>, data: &mut DataPath, cx: &mut Context<'_>) {
        let now = cx.cluster.time.clocks();
        let work = &mut self.work;
        let pause = work.pause.as_mut().filter(|_| !self.replied);
        let gives_up = pause.as_ref().is_some_and(|pause| pause.must_give_up(now.monotonic));
        let overdue = now.monotonic >= self.deadline || gives_up;
        if overdue {
            if !self.replied
                && let Then::Write(write) = &mut work.then
                && let Some(write) = write.take_if(|write| write.may_be_uninformed(&work.options, &work.round))
            {
                return data.requests.informed_write(cx, self.requester, *write, work);
            }
            let (required, answered) = (work.options.r, work.round.quorum().answered());
            let (address, merged, stale) = (work.address.clone(), work.round.merged().clone(), work.round.stale());
            if !self.replied {
                let failure = work
                    .session_behind()
                    .unwrap_or(timed_out(required, answered, Outcome::None));
                data.requests.reply(cx, self.requester, Err(failure));
            }
            return repair(cx, &address, merged, stale);
        }
        let mut steps = Vec::new();
        if pause.is_some_and(|pause| pause.restart_if_over(now.monotonic)) {
            // An owner in another region may know what the session has seen there.
            let reads = Counted::All;
            let who = readers(cx, &work.address, &ResolvedOptions { reads, ..work.options });
            let local = known_here(cx, &work.address, &who);
            work.round.ask_again(&who.as_participants(), local, &mut steps);
            cx.outbox.counters.session_rounds += 1;
        } else {
            cx.store.late.add(cx.cluster, work.round.awaited());
            work.round.on_slow(&mut steps);
        }
        work.was_slow = true;
        data.requests.advance_read(cx, self, steps);
    }

    fn on_divided(&mut self, layout: &Layout) {
        self.work.address.relocate(layout);
    }

    /// The dot of the forwarded write that waits for this read.
    fn dots(&self) -> CausalContext {
        match &self.work.then {
            Then::Write(Some(write)) => write.forwarded.iter().map(|write| write.identity.dot).collect(),
            _ => CausalContext::default(),
        }
    }

    fn only_reads(&self) -> bool {
        true
    }
}

/// A read that this node is about to coordinate.
#[derive(Debug)]
pub(crate) struct NewRead {
    pub(crate) address: Address,
    pub(crate) options: ResolvedOptions,
    /// What the session has seen, if there is one.
    pub(crate) seen: Option<CausalContext>,
    pub(crate) then: Then,
}

impl NewRead {
    /// The read that comes before a write, with its own options.
    pub(crate) fn before(write: NewWrite, condition: Option<Condition>, options: ResolvedOptions) -> NewRead {
        let mut seen = write.seen.clone();
        if let Some(context) = write.context.as_ref().filter(|_| write.deletes_counter()) {
            seen.get_or_insert_default().union(context);
        }
        let informed = InformedWrite {
            value: write.value,
            context: write.context,
            condition,
            forwarded: write.forwarded,
            promise: write.promise,
            deadline: write.options.deadline,
        };
        NewRead {
            address: write.address,
            options,
            seen,
            then: Then::Write(Some(Box::new(informed))),
        }
    }
}

/// What follows the read.
#[derive(Debug)]
pub(crate) enum Then {
    /// A reply to a GET.
    Reply,
    /// A delete, a write with a condition, or one whose session has seen more than the coordinator.
    Write(Option<Box<InformedWrite>>),
    /// An operation whose client has seen more than the coordinator knew.
    Change(Option<Box<NewChange>>),
    /// A merge of a key whose linked cluster has seen more than the coordinator knew.
    Merge(Option<Box<NewMerge>>),
}

/// A write that needs to know what other owners have.
#[derive(Debug)]
pub(crate) struct InformedWrite {
    value: Option<NewValue>,
    context: Option<CausalContext>,
    /// Without a condition, the write always takes place.
    condition: Option<Condition>,
    forwarded: Option<Box<ForwardedWrite>>,
    promise: Option<Promise>,
    /// The deadline of the write. That of the read may be earlier.
    deadline: Instant,
}

impl InformedWrite {
    /// Whether this is a delete without a condition.
    fn is_unconditional_delete(&self) -> bool {
        self.value.is_none() && self.condition.is_none()
    }

    /// Whether the write takes place although too few owners have said what they have. A strict delete does not, because its client relies on
    /// it. Nor does a delete if nobody knows anything that it would remove, or a write that might not replace what its session has forgotten.
    /// A counter loses only totals that the coordinator knows, so it must know all that the client has seen.
    fn may_be_uninformed(&self, options: &ResolvedOptions, round: &ReadRound) -> bool {
        let knows_something =
            || round.quorum().answered() + round.unconfirmed() > 0 || !round.merged().versions().is_empty();
        let is_sloppy_delete = || options.mode == Mode::Sloppy && knows_something();
        self.condition.is_none()
            && round.quorum().answered() >= options.least
            && (self.value.is_some() || is_sloppy_delete())
            && (options.policy != ConflictPolicy::Counter || round.missing().is_empty())
    }
}

impl ReadWork {
    /// Whether `node` was asked only because it was an owner in another ring.
    fn is_only_in_other_ring(&self, cluster: &Cluster, node: NodeId) -> bool {
        let is_owner = |topology: &Topology| topology.preference_list(self.address.partition).is_owner(node);
        self.options.reads_both_rings && !cluster.topology().is_some_and(is_owner)
    }

    /// The same read, of all owners in the ring that answers reads.
    fn again_in_one_ring(self, cluster: &Cluster) -> NewRead {
        let owners = u8::try_from(cluster.ring.owner_count(self.address.partition)).unwrap_or(u8::MAX);
        let options = ResolvedOptions {
            r: owners,
            least: owners,
            reads_both_rings: false,
            ..self.options
        };
        NewRead {
            address: self.address,
            options,
            seen: self.seen,
            then: self.then,
        }
    }

    /// The failure of a read whose owners lack writes that the session has seen.
    fn session_behind(&self) -> Option<Failure> {
        self.pause.as_ref()?;
        let missing = self.round.missing();
        (!missing.is_empty()).then(|| Failure::SessionBehind {
            partition: self.address.partition.index,
            missing: missing.count(),
            answered: self.round.quorum().answered(),
            n: self.n,
        })
    }
}

impl Requests {
    pub(super) fn start_read(&mut self, cx: &mut Context<'_>, requester: Requester, read: NewRead) {
        let cluster = cx.cluster;
        let NewRead {
            address,
            options,
            seen,
            then,
        } = read;
        debug_assert!(options.least <= options.r, "a read asks as many as its session needs");
        let who = readers(cx, &address, &options);
        let known = known_here(cx, &address, &who);
        // A read before a write is not refused: an earlier attempt may have stored that write.
        let held = known.as_ref().filter(|_| matches!(then, Then::Reply));
        let _memory = match cx.outbox.read_memory.reserve(held.map_or(0, Object::value_bytes)) {
            Ok(reserved) => reserved,
            Err(failure) => return self.reply(cx, requester, Err(failure)),
        };
        let required = required_near(cluster, cluster.me(), address.partition, &options);
        let confirmation = &cx.store.confirmation;
        let counts = confirmation.counts_in_read(cluster, address.partition, required, options.reads);
        let (local, unconfirmed) = if counts { (known, None) } else { (None, known) };
        let mut steps = Vec::new();
        let mut round = ReadRound::start(
            &who.as_participants(),
            options.r,
            options.mode,
            options.policy,
            local,
            seen.clone().unwrap_or_default(),
            &mut steps,
        )
        .needs(options.least);
        if !matches!(then, Then::Reply) {
            round = round.before_write();
        }
        if let Some(object) = unconfirmed {
            round.on_unconfirmed(cluster.me(), object, &mut steps);
        }
        let work = ReadWork {
            round,
            address,
            options,
            n: who.n(),
            then,
            was_slow: false,
            seen,
            pause: None,
            _memory,
        };
        let id = self.begin_task(cx.outbox, requester, "read");
        let task = Task::new(cluster, id, requester, options.deadline, work);
        cx.outbox.counters.reads += 1;
        self.advance_read(cx, task, steps);
    }

    pub(crate) fn on_read_done(
        &mut self,
        cx: &mut Context<'_>,
        mut task: Box<Task<ReadWork>>,
        from: NodeId,
        result: Result<Known, Refusal>,
    ) {
        self.latency.observe(from, task.started, cx.cluster.now());
        if matches!(result, Err(Refusal::NotOwner))
            && !task.replied
            && task.work.is_only_in_other_ring(cx.cluster, from)
        {
            // For this peer the change has ended, or not begun, so the present owners have all that it had. They may have answered before
            // they got it, so ask again.
            let read = task.work.again_in_one_ring(cx.cluster);
            return self.start_read(cx, task.requester, read);
        }
        let (round, mut steps) = (&mut task.work.round, Vec::new());
        match result {
            Ok(Known::Same) => round.on_same(from, &mut steps),
            Ok(Known::SameVersions(rest)) => round.on_same_versions(from, rest, &mut steps),
            Ok(Known::Object(object)) if round.awaits_hints(from) => round.on_hints(from, object, &mut steps),
            Ok(Known::Object(object)) => round.on_object(from, object, &mut steps),
            Ok(Known::Unconfirmed(object)) => round.on_unconfirmed(from, object, &mut steps),
            Err(_) => round.on_failure(from, &mut steps),
        }
        self.advance_read(cx, task, steps);
    }

    fn advance_read(&mut self, cx: &mut Context<'_>, mut task: Box<Task<ReadWork>>, steps: Vec<ReadStep>) {
        send_read_steps(cx, &task, steps);
        let work = &mut task.work;
        let verdict = work.round.verdict(cx.cluster.wall_millis());
        match verdict {
            ReadVerdict::Behind if work.pause.is_none() => {
                work.pause = Some(Pause::first(cx.cluster.now(), task.deadline));
                cx.outbox.counters.session_reads_behind += 1;
            }
            ReadVerdict::Pending | ReadVerdict::Behind => {}
            _ if task.replied => {}
            _ => {
                task.replied = true;
                self.finish_read(cx, task.requester, work, verdict);
            }
        }
        if work.round.is_over() && verdict != ReadVerdict::Behind {
            debug_assert!(task.replied, "a read is answered before it ends");
            let stale = work.round.stale();
            if !stale.is_empty() {
                let (address, merged) = (work.address.clone(), work.round.merged().clone());
                repair(cx, &address, merged, stale);
            }
            return;
        }
        let mut wake = self.read_wake(cx.cluster, work, task.deadline);
        if let (Some(pause), false) = (&work.pause, task.replied) {
            wake = wake.min(pause.next_deadline());
        }
        self.tasks.keep_until(wake, task);
    }

    fn read_wake(&self, cluster: &Cluster, work: &ReadWork, deadline: Instant) -> Instant {
        if work.was_slow {
            return deadline;
        }
        let tail = work.round.awaited().map(|peer| self.latency.read_tail(peer)).max();
        tail.map_or(deadline, |tail| cluster.now() + tail)
    }

    fn finish_read(&mut self, cx: &mut Context<'_>, requester: Requester, work: &mut ReadWork, verdict: ReadVerdict) {
        debug_assert_ne!(verdict, ReadVerdict::Behind, "a session waits for what it has seen");
        let answered = work.round.quorum().answered();
        let failure = Failure::QuorumUnreachable {
            required: work.options.r,
            answered,
            n: work.n,
            outcome: Outcome::None,
        };
        match &mut work.then {
            Then::Reply if verdict == ReadVerdict::Unreachable => self.reply(cx, requester, Err(failure)),
            Then::Write(Some(write))
                if verdict != ReadVerdict::Met && !write.may_be_uninformed(&work.options, &work.round) =>
            {
                self.reply(cx, requester, Err(failure))
            }
            Then::Change(Some(change))
                if verdict != ReadVerdict::Met && !change.may_be_uninformed(&work.options, &work.round) =>
            {
                self.reply(cx, requester, Err(failure))
            }
            Then::Merge(_) if verdict != ReadVerdict::Met => self.reply(cx, requester, Err(failure)),
            Then::Merge(merge) => {
                if let Some(merge) = merge.take() {
                    let found = Some(work.round.merged().clone());
                    self.start_merge(cx, requester, NewMerge { found, ..*merge });
                }
            }
            Then::Reply => {
                let reply = found_by_read(cx, work, answered);
                self.reply(cx, requester, reply);
            }
            Then::Write(write) => {
                if let Some(write) = write.take() {
                    self.informed_write(cx, requester, *write, work);
                }
            }
            Then::Change(change) => {
                if let Some(change) = change.take() {
                    let found = Some(work.round.merged().clone());
                    self.start_change(cx, requester, NewChange { found, ..*change });
                }
            }
        }
    }

    /// Writes if there is no condition, or if it holds. The write replaces only the versions that the read found. A concurrent write
    /// that the read missed stays as a sibling.
    fn informed_write(&mut self, cx: &mut Context<'_>, requester: Requester, write: InformedWrite, read: &ReadWork) {
        let cluster = cx.cluster;
        let now = cluster.time.clocks();
        let (address, merged, options) = (read.address.clone(), read.round.merged().clone(), read.options);
        // This node may have stored other writes since the read began.
        let known = if cluster.ring.holds(address.partition) {
            cx.store.read_stored(&address)
        } else {
            cx.store.replica.hints().joined(&address)
        };
        let current = match known {
            Ok(local) => local.join(merged.clone()),
            Err(_) => merged.clone(),
        };
        let live = cx.catalog.as_read(cluster, &address.bucket, &current);
        let etag = etag_of(&live.shown(now.wall_millis, options.policy));
        let is_written = |forwarded: &ForwardedWrite| current.context().contains(forwarded.identity.dot);
        let is_written = write.forwarded.as_deref().is_some_and(is_written);
        if write.is_unconditional_delete()
            && write
                .context
                .as_ref()
                .is_none_or(|_| options.policy != ConflictPolicy::Counter)
            && !is_written
            && let Some(forwarded) = &write.forwarded
            && let Some(latest) = forwarded.latest(now.wall_millis, &current)
        {
            // The client would get a success, but versions with a later timestamp would stay. So the delete needs a later timestamp.
            return self.reply(cx, requester, Err(Failure::StampBehind { latest }));
        }
        let unconfirmed = if write.is_unconditional_delete() {
            options.r.saturating_sub(read.round.quorum().answered())
        } else {
            0
        };
        let condition = write.condition.as_ref();
        let is_met = holds(condition, etag) && has_seen(condition, write.context.as_ref(), &current);
        let ignores_token = options.policy == ConflictPolicy::LastWriteWins;
        let deletes_all = write.is_unconditional_delete() && (write.context.is_none() || ignores_token);
        let checked = || live.unexpired(now.wall_millis).collect();
        let promise = match condition {
            None => write.promise,
            Some(_) if !options.has_majority(cluster, address.partition) => None,
            // An earlier attempt has replaced what it had checked. Nothing shows now whether it was the first to do so.
            Some(condition) if is_written && *condition != Condition::Absent => {
                let failure = Failure::Contended {
                    token: String::new(),
                    latest: Timestamp::default(),
                };
                return self.reply(cx, requester, Err(failure));
            }
            Some(Condition::Absent) => Some(Promise::OnlyWinner(Vec::new())),
            Some(Condition::Touched(_)) => Some(Promise::Touches(checked())),
            Some(Condition::Match(_) | Condition::Exists) => Some(Promise::OnlyWinner(checked())),
        };
        let context = match write.context {
            // An earlier attempt has checked the condition and written. The client has not seen what came after that.
            sent if is_written => sent,
            _ if !is_met => {
                let region = regions_answering(cluster, address.partition, read.round.quorum());
                return self.reply(cx, requester, Err(Failure::ConditionFailed { etag, region }));
            }
            Some(sent) if write.condition.is_none() && options.policy == ConflictPolicy::Counter => Some(sent),
            sent => {
                // After a failover, the write replaces later versions only if the client has seen them, as an entity tag proves.
                let has_seen_all = matches!(write.condition, Some(Condition::Match(_) | Condition::Touched(_)));
                let forwarded = write.forwarded.as_deref();
                let after_failover = forwarded.filter(|forwarded| !forwarded.is_first && !has_seen_all);
                let later = after_failover.map(|forwarded| forwarded.later(now.wall_millis, &current));
                let mut context = current.context().difference(&later.unwrap_or_default());
                let seen = sent.or_else(|| read.seen.clone());
                context.union(&seen.unwrap_or_default());
                Some(context)
            }
        };
        let write = NewWrite {
            address,
            value: write.value,
            deletes_all,
            context,
            forwarded: write.forwarded,
            found: Some(merged),
            unconfirmed,
            seen: read.seen.clone(),
            promise,
            options: ResolvedOptions {
                deadline: write.deadline,
                ..options
            },
        };
        self.start_write(cx, requester, write);
    }
}

/// What this node knows of the key as an owner. `None` if it is no owner, is recovering, or the record is damaged.
fn known_here(cx: &mut Context<'_>, address: &Address, who: &RequestNodes) -> Option<Object> {
    let is_owner = who.owners.contains(&who.me) || cx.cluster.ring.owns(address.partition);
    if !is_owner || cx.store.replica.is_recovering(address.partition) {
        return None;
    }
    match cx.store.read_stored(address) {
        Ok(object) => Some(object),
        Err(error) => {
            cx.on_damaged_record(address.partition, &error);
            None
        }
    }
}

fn send_read_steps(cx: &mut Context<'_>, task: &Task<ReadWork>, steps: Vec<ReadStep>) {
    let cluster = cx.cluster;
    let work = &task.work;
    for step in steps {
        let (to, omit) = match step {
            ReadStep::Ask { owner } => (owner, work.round.omit()),
            ReadStep::AskWhole { owner } => (owner, Omit::Nothing),
            ReadStep::AskHints { fallback } => (fallback, Omit::Nothing),
        };
        debug_assert_ne!(to, cluster.me(), "a coordinator reads its own copy directly");
        let r = required_near(cluster, to, work.address.partition, &work.options);
        let asks = match work.options.reads {
            _ if matches!(step, ReadStep::AskHints { .. }) => Asks::Hints,
            Counted::All => Asks::Object { r },
            Counted::Region | Counted::EachRegion => Asks::ObjectInRegion { r },
        };
        let message = Message::Read(PeerRead {
            request: task.id,
            deadline: cluster.deadline_for_peer(to, task.deadline),
            epoch: cluster.epoch(),
            at: cx.store.wire(cluster, &work.address),
            omit,
            asks,
        });
        cx.outbox.send(to, message);
    }
}

fn found_by_read(cx: &Context<'_>, work: &ReadWork, answered: u8) -> Reply {
    let cluster = cx.cluster;
    let merged = work.round.merged();
    if merged.first_expiry().is_some() && !cluster.time.has_agreed() {
        check_time(cluster)?;
    }
    let live = cx.catalog.as_read(cluster, &work.address.bucket, merged);
    let versions = live.shown(cluster.wall_millis(), work.options.policy);
    Ok(Answer::Found(Found {
        is_counter: work.options.policy == ConflictPolicy::Counter,
        etag: etag(&versions),
        versions,
        parts: live.parts(cluster.wall_millis(), work.options.policy),
        token: seal(cluster, &work.address, merged.context(), merged.dots()),
        answered: answered + work.round.unconfirmed(),
        unconfirmed: work.round.unconfirmed(),
        n: work.n,
        spread: match &work.seen {
            Some(_) => cx
                .store
                .spread_of(cluster, work.address.partition, merged.context())
                .max(work.round.least_spread()),
            None => Spread::default(),
        },
        seen: work.seen.as_ref().map(|_| Box::new(merged.context().clone())),
        region: regions_answering(cluster, work.address.partition, work.round.quorum()),
        behind: cx.store.behind(cluster, work.address.partition, work.round.quorum()),
    }))
}

/// Sends the merged object to owners that know less.
fn repair(cx: &mut Context<'_>, address: &Address, merged: Object, mut stale: Vec<NodeId>) {
    let cluster = cx.cluster;
    if !cluster.is_epoch_confirmed() {
        return;
    }
    let stores = Stores::in_delta(&merged);
    stale.retain(|owner| cluster.disks.has_room(*owner, stores));
    let dots = merged.dots().collect();
    let delta = Arc::new(cx.store.delta(cluster, address, dots, merged));
    cx.outbox.counters.read_repairs += stale.len() as u64;
    if stale.contains(&cluster.me()) {
        // If the record is damaged, `apply` has already started the recovery of its partition. If this node has stopped being an
        // owner meanwhile, there is nothing to repair.
        let _ = cx.apply(address, delta.object.clone(), &delta.dots, Sender::Current);
    }
    send_unasked(cluster, cx.outbox, stale, &delta);
}

/// Sends a delta to those of these owners that are not this node. They do not acknowledge it. It crosses to each other region once.
pub(crate) fn send_unasked(cluster: &Cluster, outbox: &mut Outbox, mut owners: Vec<NodeId>, delta: &Arc<Delta>) {
    owners.retain(|owner| *owner != cluster.me());
    while !owners.is_empty() {
        let to = owners.remove(0);
        let write = PeerWrite {
            request: 0,
            deadline: cluster.deadline_for_peer(to, cluster.now() + cluster.settings().timeout),
            epoch: cluster.epoch(),
            durability: Durability::Memory,
            hint_for: None,
            delta: Arc::clone(delta),
            abridged: None,
            inquiry: None,
        };
        let there = cluster.region_of(to);
        let message = if cluster.ring.is_regional(delta.at.placement) && there != cluster.region_of(cluster.me()) {
            let on = owners
                .extract_if(.., |owner| cluster.region_of(*owner) == there)
                .collect();
            Message::Relay(PeerRelay { on, write })
        } else {
            Message::Write(write)
        };
        outbox.send(to, message);
    }
}

fn etag(shown: &[Version]) -> u128 {
    match shown {
        [only] => annulus_causality::etag(&[only]),
        _ => annulus_causality::etag(&Vec::from_iter(shown)),
    }
}

/// `None` if the key has no value.
pub(super) fn etag_of(shown: &[Version]) -> Option<u128> {
    (!shown.is_empty()).then(|| etag(shown))
}

/// With a token, an entity tag stands for exactly what the client has read. Another client may have written the same value since, with another
/// expiry.
fn has_seen(condition: Option<&Condition>, sent: Option<&CausalContext>, current: &Object) -> bool {
    match (condition, sent) {
        (Some(Condition::Match(_)), Some(sent)) => current.versions().iter().all(|(dot, _)| sent.contains(*dot)),
        _ => true,
    }
}

fn holds(condition: Option<&Condition>, etag: Option<u128>) -> bool {
    match condition {
        None => true,
        Some(Condition::Absent) => etag.is_none(),
        Some(Condition::Exists) => etag.is_some(),
        Some(Condition::Match(tags)) => etag.is_some_and(|etag| tags.contains(&etag)),
        Some(Condition::Touched(tag)) => etag == Some(*tag),
    }
}
