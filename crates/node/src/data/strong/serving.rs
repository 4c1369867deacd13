//! A leader's answers.
//!
//! A transaction is judged when it arrives, against the applied writes and those that are proposed. If it writes, it is answered when its entry is
//! applied. Otherwise it is answered when a majority has confirmed that this node still led after it arrived, and the proposed writes that it has seen
//! are applied. That needs no disk and no clock.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_causality::{CausalContext, Instant, MAX_REVISION, MAX_SKEW};
use annulus_consensus::log::{Point, Replica};
use annulus_coordinator::{
    Action, BucketConfig, Failure, LineResult, ListRequest, MAX_PAGE, Outcome, Page, Transacted, Transaction,
};
use annulus_mutants::{Mutant, planted};
use annulus_protocol::{Ask, Successor, Told, Wish};
use annulus_ring::{Address, Bucket, Group, Key, NodeId, Placement};
use annulus_storage::{EngineError, Frontier, KeyWrite, Writes};

use super::judge::{self, Judge, Present, Stored, Verdict};
use super::lifetime::Timer;
use super::{Groups, Held};
use crate::cluster::disk_space::{Stores, full_disks_of};
use crate::cluster::time::check_time;
use crate::data::Context;
use crate::data::store::Store;
use crate::requester::TaskId;

/// A leader takes no more writes while so many bytes of its group are not committed.
const MAX_PROPOSED_BYTES: usize = 16 << 20;
/// The answers that a group remembers may have this size together. That is about half a million of them.
const MAX_REMEMBERED_BYTES: u64 = 64 << 20;
/// This much of it is kept for small answers that end soon, such as those that the clients ask for by themselves. So no bucket can stop the others.
const RESERVED_BYTES: u64 = 16 << 20;
const SMALL_ANSWER_BYTES: u64 = 2 << 10;
const SHORT_LIFETIME: Duration = Duration::from_secs(300);
/// An answer becomes part of an entry, with all values that its batch has read.
const MAX_ANSWER_BYTES: u64 = 4 << 20;
/// An answer outlives its request by this much at least, because the node that asks may repeat it until its deadline.
const AFTER_DEADLINE: Duration = Duration::from_secs(1);

/// Who gets an answer. The task runs on that node, which may be this one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asker {
    pub(crate) node: NodeId,
    pub(crate) task: TaskId,
    pub(crate) attempt: u64,
}

/// An answer that waits for an entry.
#[derive(Debug)]
pub(super) struct Waiter {
    pub(super) asker: Asker,
    pub(super) deadline: Instant,
    entry: Point,
    told: Told,
}

/// Waits until a round of reads is confirmed, and the entry with this index is applied.
#[derive(Debug)]
struct Reader {
    round: u64,
    index: u64,
    then: Then,
}

#[derive(Debug)]
enum Then {
    Tell(Asker, Told),
    /// Counts for the survey with this number.
    Survey(u64),
}

/// A question about several groups. It is answered when all of them have confirmed their leader.
#[derive(Debug)]
pub(super) struct Survey {
    asker: Asker,
    groups: Vec<Group>,
    unconfirmed: usize,
    /// `None` if the dots are wanted.
    page: Option<(Placement, ListRequest)>,
}

/// What a replica has only while it leads.
#[derive(Debug)]
pub(super) struct Lead {
    pub(super) term: u64,
    pub(super) successor: Successor,
    pub(super) hands_over_since: Option<Instant>,
    /// Whether readers wait for a round that has not begun.
    pub(super) needs_round: bool,
    /// The round that shows whether it still leads, since its copy has writes that its log lacks.
    pub(super) confirming_round: Option<u64>,
    /// The frontier after the last entry that it has proposed, if any.
    pub(super) tip: Option<Frontier>,
    /// Whether it has proposed a write.
    has_reign: bool,
    /// The last write of each key that is not applied yet, with the index of its entry.
    proposed: BTreeMap<(Key, Bucket), (u64, Present)>,
    proposed_bytes: usize,
    readers: Vec<Reader>,
    timer: Option<Timer>,
}

impl Lead {
    pub(super) fn new(term: u64) -> Lead {
        Lead {
            term,
            successor: Successor::Preferred,
            hands_over_since: None,
            needs_round: false,
            confirming_round: None,
            tip: None,
            has_reign: false,
            proposed: BTreeMap::new(),
            proposed_bytes: 0,
            readers: Vec::new(),
            timer: None,
        }
    }

    /// Proposes an entry without writes.
    pub(super) fn propose_frontier(&mut self, replica: &mut Replica, group: Group, after: Frontier) {
        let writes = Vec::new();
        self.propose(replica, group, Writes { writes, after });
    }

    fn propose(&mut self, replica: &mut Replica, group: Group, writes: Writes) -> Option<Point> {
        let data = writes.to_bytes();
        let bytes = data.len();
        let entry = replica.propose(data)?;
        debug_assert!(self.proposed_bytes > 0 || self.proposed.is_empty(), "applied writes go");
        self.proposed_bytes += bytes;
        self.has_reign |= !writes.writes.is_empty();
        self.tip = Some(writes.after.clone());
        for (dot, write) in writes.with_dots(group) {
            let present = write.version.map(|version| (dot, version));
            self.proposed.insert((write.key, write.bucket), (entry.index, present));
        }
        Some(entry)
    }

    pub(super) fn on_applied(&mut self, entry: Point, writes: &Writes, bytes: usize) {
        if entry.term != self.term {
            return;
        }
        self.proposed_bytes -= bytes;
        for write in &writes.writes {
            let name = (write.key.clone(), write.bucket.clone());
            if self.proposed.get(&name).is_some_and(|(index, _)| *index == entry.index) {
                self.proposed.remove(&name);
            }
        }
    }
}

/// A leader that may serve, at one moment.
pub(super) struct Serving<'a> {
    pub(super) group: Group,
    replica: &'a mut Replica,
    lead: &'a mut Lead,
    pub(super) timer: Timer,
    /// The frontier after all proposed entries.
    tip: Frontier,
    /// The last entry whose writes were read.
    seen: u64,
}

impl Held {
    /// A new leader times the values of earlier ones from now on, even if no request comes.
    pub(super) fn start_timer(&mut self, cx: &Context<'_>, group: Group) {
        if self.lead.as_ref().is_some_and(|lead| lead.timer.is_none()) {
            let _ = self.serving(cx, group);
        }
    }

    /// Fails with the reason if this replica may not serve now.
    pub(super) fn serving(&mut self, cx: &Context<'_>, group: Group) -> Result<Serving<'_>, &'static str> {
        let replica = &mut self.replica;
        let lead = self
            .lead
            .as_deref_mut()
            .filter(|lead| replica.is_leader() && lead.term == replica.term());
        let lead = lead.filter(|_| {
            !replica.is_handing_over() && (replica.is_established() || planted(Mutant::ServesBeforeOwnTerm))
        });
        let lead = lead.ok_or("the leader of the key is changing; try again")?;
        let is_exact = cx.store.copy_of(group).is_exact() || planted(Mutant::IncompleteLeaderServes);
        let applied = cx.store.frontiers.get(group).filter(|_| is_exact);
        let applied = applied.ok_or(
            "the leader of the key lacks writes, or has some that its log lacks; `annulus status` shows what to do",
        )?;
        let tip = lead.tip.as_ref().unwrap_or(applied).clone();
        let timer = *lead
            .timer
            .insert(Timer::follow(lead.timer, cx.cluster.time.clocks(), tip.revision));
        Ok(Serving {
            group,
            replica,
            lead,
            timer,
            tip,
            seen: 0,
        })
    }
}

impl Serving<'_> {
    /// The version of a key after all proposed entries.
    pub(super) fn read(&mut self, cx: &mut Context<'_>, bucket: &Bucket, key: &Key) -> Result<Present, Failure> {
        if !self.lead.proposed.is_empty()
            && !planted(Mutant::PendingIgnored)
            && let Some((index, version)) = self.lead.proposed.get(&(key.clone(), bucket.clone()))
        {
            self.seen = self.seen.max(*index);
            return Ok(version.clone());
        }
        read_applied(cx, self.group.placement, bucket, key)
    }

    /// Each entry gets a later revision than the one before. It is the time in microseconds if that is later, so that fencing tokens also rise in a
    /// cluster that was built again from an archive.
    fn next_revision(&self, cx: &Context<'_>) -> u64 {
        // A clock that is wrong by centuries must not use up all revisions.
        let now = cx
            .cluster
            .wall_millis()
            .saturating_mul(1000)
            .min(MAX_REVISION - (1 << 48));
        now.max(self.tip.revision + 1)
    }

    /// `remembered` is how the size of the remembered answers changes.
    pub(super) fn propose(&mut self, cx: &Context<'_>, writes: Vec<KeyWrite>, remembered: i64) -> Option<Point> {
        debug_assert!(!writes.is_empty(), "a reign begins with a write");
        let revision = self.next_revision(cx);
        let before = if self.lead.has_reign {
            self.tip.clone()
        } else {
            self.tip.with_new_reign(self.group, revision)
        };
        let after = Frontier {
            last_dot: before.last_dot + writes.len() as u64,
            revision,
            remembered_bytes: before.remembered_bytes.saturating_add_signed(remembered),
            ..before
        };
        self.lead.propose(self.replica, self.group, Writes { writes, after })
    }

    /// Judges a transaction. The writes of the verdict include the answer, if it must be remembered.
    fn judge(
        &mut self,
        cx: &mut Context<'_>,
        config: &BucketConfig,
        transaction: Transaction,
    ) -> Result<(Verdict, i64), Failure> {
        let idempotency = transaction.idempotency.filter(|_| transaction.writes());
        let (bucket, first) = (&transaction.bucket, &transaction.lines[0].key);
        let once =
            idempotency.map(|idempotency| (judge::answer_key(self.group, bucket, first, idempotency), idempotency));
        let mut earlier = None;
        if let Some((key, idempotency)) = &once
            && !planted(Mutant::RetryDoneAgain)
            && let Some((_, remembered)) = self.read(cx, &Bucket::internal(), key)?
        {
            let (told, writes) = (judge::recall(&remembered, *idempotency), Vec::new());
            if matches!(told, Told::Failed(Failure::IdempotencyKeyReused))
                || !self.is_undone(cx, &transaction, &remembered)?
            {
                cx.outbox.counters.retries_recognised += 1;
                return Ok((Verdict { writes, told }, 0));
            }
            earlier = Some(remembered);
        }
        let now = cx.cluster.now();
        let mut stored = Vec::with_capacity(transaction.lines.len());
        for line in &transaction.lines {
            let is_blind = line.condition.is_none() && matches!(line.action, Action::Put(_) | Action::Delete);
            let version = if is_blind {
                None
            } else {
                self.read(cx, &transaction.bucket, &line.key)?
            };
            stored.push(match version {
                None => Stored::Nothing,
                Some((dot, mut version)) => {
                    let jump = cx.cluster.time.jump_since(version.modified);
                    let is_due = self.timer.end_of(&version, jump).is_some_and(|end| end <= now);
                    // An increment keeps the expiry, but has a timestamp of the present clock.
                    version.postpone(jump);
                    if is_due {
                        Stored::Due
                    } else {
                        Stored::Live(dot, version)
                    }
                }
            });
        }
        let judge = Judge {
            config,
            revision: self.next_revision(cx),
            wall_millis: self.timer.wall_millis(now),
        };
        let forgotten = self.forget(cx, &judge, &transaction)?;
        let mut verdict = judge.judge(transaction, &stored);
        if let Some((write, bytes)) = forgotten {
            verdict.writes.push(write);
            return Ok((verdict, bytes));
        }
        if let Told::Transacted(done) = &verdict.told
            && !verdict.writes.is_empty()
        {
            cx.outbox.read_memory.admit_results(&done.results)?;
        }
        let Some((key, idempotency)) = once else {
            return Ok((verdict, 0));
        };
        let mut answer = judge.remember(key, idempotency, &verdict.told);
        if let Some(earlier) = &earlier {
            super::undone::note_first(&mut answer, earlier);
        }
        let bytes = answer.version.as_ref().map_or(0, judge::answer_bytes);
        if bytes > MAX_ANSWER_BYTES {
            let detail = "a batch that writes and has an Idempotency-Key may read at most 4 MiB; read first, and write with if_match";
            return Err(Failure::Invalid {
                parameter: "atomic",
                detail: detail.to_owned(),
            });
        }
        let is_modest = bytes <= SMALL_ANSWER_BYTES && idempotency.lifetime <= SHORT_LIFETIME;
        let limit = MAX_REMEMBERED_BYTES - if is_modest { 0 } else { RESERVED_BYTES };
        if self.tip.remembered_bytes + bytes > limit {
            return Err(Failure::Overloaded {
                detail: format!(
                    "the answers that are remembered for Idempotency-Keys would exceed {limit} bytes in the group of this tag; \
                     send a shorter Idempotency-TTL, or wait until earlier ones have expired"
                ),
            });
        }
        verdict.writes.push(answer);
        let freed = earlier.as_ref().map_or(0, judge::answer_bytes);
        Ok((verdict, bytes.cast_signed() - freed.cast_signed()))
    }

    fn wait_to_read(&mut self, index: u64, then: Then) {
        self.lead.needs_round = true;
        let round = if planted(Mutant::ReadNotConfirmed) {
            0
        } else {
            self.replica.next_round()
        };
        self.lead.readers.push(Reader { round, index, then });
    }
}

/// The index of the group that a question is about. `None` if it is about several. A peer's questions keep their order only within one index.
pub(crate) fn group_index_of(ask: &Ask) -> Option<u8> {
    let key = match &ask.wish {
        Wish::Transaction(transaction) => &transaction.lines.first()?.key,
        Wish::Stale { key, .. } => key,
        Wish::List { .. } | Wish::Dots { .. } => return None,
    };
    Some(Group::of(ask.placement, ask.wish.bucket(), key).index)
}

impl Groups {
    /// Takes a question of a peer or of this node. The answer comes from [`Groups::next_answer`].
    pub(crate) fn on_ask(&mut self, cx: &mut Context<'_>, node: NodeId, ask: Ask) {
        let last = self.attempts.entry((node, group_index_of(&ask))).or_default();
        if last.0 == ask.attempt.0 && last.1 >= ask.attempt.1 {
            return;
        }
        *last = ask.attempt;
        let asker = Asker {
            node,
            task: ask.request,
            attempt: ask.attempt.1,
        };
        if let Err(told) = self.try_ask(cx, asker, ask) {
            self.answers.push_back((asker, *told));
        }
    }

    /// Fails with the answer, if that is known at once.
    fn try_ask(&mut self, cx: &mut Context<'_>, asker: Asker, ask: Ask) -> Result<(), Box<Told>> {
        let (cluster, bucket) = (cx.cluster, ask.wish.bucket());
        cx.store.readiness(cluster).map_err(|failure| later(&failure))?;
        if !cx.admit_peer_request(ask.deadline) {
            return Err(later("the request has reached the leader of the key too late"));
        }
        let config = cx.catalog.bucket_config(cluster, bucket);
        if ask.declared != cx.catalog.declared_version(bucket)
            || ask.seal != cx.catalog.seal_of(bucket)
            || ask.placement != config.placement
            || !ask.placement.is_strong()
        {
            cx.catalog.send_metadata(cx.outbox, asker.node);
            return Err(later(format_args!(
                "a new declaration of bucket {bucket} has not reached all nodes yet; try again"
            )));
        }
        let placement = ask.placement;
        match ask.wish {
            Wish::Transaction(transaction) => self.transact(cx, (asker, ask.deadline), &config, transaction),
            Wish::Stale { bucket, key } => Err(Box::new(read_stale(cx, &config, &bucket, &key))),
            Wish::List { groups, page } => self.survey(cx, asker, placement, &groups, Some(page)),
            Wish::Dots { groups, .. } => self.survey(cx, asker, placement, &groups, None),
        }
    }

    fn transact(
        &mut self,
        cx: &mut Context<'_>,
        (asker, deadline): (Asker, Instant),
        config: &BucketConfig,
        mut transaction: Transaction,
    ) -> Result<(), Box<Told>> {
        let (cluster, failed) = (cx.cluster, |failure| Box::new(Told::Failed(failure)));
        transaction
            .check()
            .and_then(|()| judge::check_actions(&transaction, config.conflicts))
            .map_err(failed)?;
        let group = Group::of(config.placement, &transaction.bucket, &transaction.lines[0].key);
        let held = self
            .held
            .get_mut(&group)
            .ok_or_else(|| later("the key has moved to other nodes; try again"))?;
        cx.catalog
            .check_not_sealed(cluster, &transaction.bucket)
            .map_err(|failure| later(&failure))?;
        if transaction.writes() {
            check_time(cluster).map_err(failed)?;
        }
        if let Some(idempotency) = &mut transaction.idempotency {
            let left = deadline.saturating_duration_since(cluster.now());
            idempotency.lifetime = idempotency
                .lifetime
                .max(left.min(SHORT_LIFETIME - AFTER_DEADLINE) + AFTER_DEADLINE);
        }
        let has_room = !cluster.disks.is_full() && held.has_majority(cluster, Stores::Values);
        // A full disk that has fallen behind the log cannot help a new leader.
        let refusal = |reason| match full_disks_of(cluster, cluster.ring.owners_of_group(group)) {
            Some(full) if !has_room => later(format_args!("{reason}; it may wait for disk space: {full}")),
            _ => later(reason),
        };
        let mut serving = held.serving(cx, group).map_err(refusal)?;
        let judged = serving.judge(cx, config, transaction);
        let (Verdict { writes, told }, remembered) = judged.map_err(|failure| match failure {
            // Another copy takes over.
            Failure::Damaged { .. } => later(&failure),
            _ => failed(failure),
        })?;
        self.touched.insert(group);
        if writes.is_empty() {
            cx.outbox.counters.reads += 1;
            serving.wait_to_read(serving.seen, Then::Tell(asker, told));
            return Ok(());
        }
        let has_values = writes
            .iter()
            .any(|write| write.version.is_some() && !write.bucket.is_internal());
        if has_values && !has_room {
            let full = full_disks_of(cluster, cluster.ring.owners_of_group(group));
            return Err(full.map_or_else(|| later("the leader of the key has lost its majority"), failed));
        }
        cx.store.check_disk_space(cluster, Stores::Nothing).map_err(failed)?;
        if serving.lead.proposed_bytes > MAX_PROPOSED_BYTES {
            return Err(later(
                "the copies of the key have not stored earlier writes yet; try again",
            ));
        }
        let entry = serving
            .propose(cx, writes, remembered)
            .ok_or_else(|| later("the leader of the key is changing; try again"))?;
        cx.outbox.counters.writes += 1;
        if planted(Mutant::AnsweredBeforeCommit) {
            return Err(Box::new(told));
        }
        debug_assert!(held.writers.back().is_none_or(|last| last.entry < entry), "in order");
        held.writers.push_back(Waiter {
            asker,
            deadline,
            entry,
            told,
        });
        Ok(())
    }

    fn survey(
        &mut self,
        cx: &Context<'_>,
        asker: Asker,
        placement: Placement,
        indexes: &[u8],
        page: Option<ListRequest>,
    ) -> Result<(), Box<Told>> {
        let indexes = BTreeSet::from_iter(indexes.iter().copied());
        let groups: Vec<Group> = indexes.into_iter().map(|index| Group { placement, index }).collect();
        self.last_survey += 1;
        for group in &groups {
            let held = self
                .held
                .get_mut(group)
                .ok_or_else(|| later("some keys have moved to other nodes; try again"))?;
            let mut serving = held.serving(cx, *group).map_err(later)?;
            // A declaration relies on a listing to find the writes that were proposed before it.
            serving.wait_to_read(serving.replica.last().index, Then::Survey(self.last_survey));
            self.touched.insert(*group);
        }
        let survey = Survey {
            asker,
            unconfirmed: groups.len(),
            groups,
            page: page.map(|page| (placement, page)),
        };
        self.surveys
            .extend((survey.unconfirmed > 0).then_some((self.last_survey, survey)));
        Ok(())
    }

    /// An entry was applied.
    pub(super) fn answer_writers(&mut self, group: Group, entry: Point) {
        let Some(held) = self.held.get_mut(&group) else { return };
        // Terms never fall along a log. So an entry of an earlier term cannot be committed after this one.
        let is_decided = |writer: &mut Waiter| writer.entry.index <= entry.index || writer.entry.term < entry.term;
        while let Some(writer) = held.writers.pop_front_if(is_decided) {
            let told = if writer.entry == entry {
                writer.told
            } else {
                *later("the leader of the key has changed; try again")
            };
            self.answers.push_back((writer.asker, told));
        }
    }

    pub(super) fn answer_readers(&mut self, cx: &mut Context<'_>, group: Group) {
        let Some(Held {
            replica,
            lead: Some(lead),
            ..
        }) = self.held.get_mut(&group)
        else {
            return;
        };
        let (round, index) = (replica.confirmed_round(), replica.state().applied);
        let done = lead
            .readers
            .extract_if(.., |reader| reader.round <= round && reader.index <= index);
        for reader in done {
            match reader.then {
                Then::Tell(asker, told) => self.answers.push_back((asker, told)),
                Then::Survey(number) => {
                    let Some(survey) = self.surveys.get_mut(&number) else {
                        continue;
                    };
                    survey.unconfirmed -= 1;
                    if survey.unconfirmed == 0 {
                        self.answers.push_back((survey.asker, survey.answer(cx)));
                        self.surveys.remove(&number);
                    }
                }
            }
        }
    }

    /// A replica no longer leads. Its readers must ask another one.
    pub(super) fn end_leading(&mut self, group: Group) {
        let Some(lead) = self.held.get_mut(&group).and_then(|held| held.lead.take()) else {
            return;
        };
        self.claims.note_own_change();
        for reader in lead.readers {
            let asker = match reader.then {
                Then::Tell(asker, _) => Some(asker),
                Then::Survey(number) => self.surveys.remove(&number).map(|survey| survey.asker),
            };
            self.answers
                .extend(asker.map(|asker| (asker, *later("the leader of the key has changed; try again"))));
        }
    }
}

impl Survey {
    fn answer(&self, cx: &mut Context<'_>) -> Told {
        debug_assert!(self.groups.is_sorted(), "the search needs sorted groups");
        if !self
            .groups
            .iter()
            .all(|group| cx.store.copy_of(*group).is_exact() || planted(Mutant::IncompleteLeaderServes))
        {
            return *later("the leaders of some keys are changing; try again");
        }
        let Some((placement, page)) = &self.page else {
            return Told::Dots(dots_of(cx.store, &self.groups));
        };
        let limit = page.limit.min(MAX_PAGE);
        match cx
            .store
            .replica
            .list_with_hidden(&page.bucket, *placement, &page.prefix, &page.start, limit)
        {
            Ok(mut found) => {
                found.keys.retain(|key| {
                    self.groups
                        .binary_search(&Group::of(*placement, &page.bucket, key))
                        .is_ok()
                });
                Told::Page(Page {
                    served: None,
                    keys: found.keys,
                    next: found.resume.map(|key| key.bytes().clone()),
                })
            }
            Err(error) => {
                if let EngineError::Damaged { key, .. } = &error {
                    cx.on_damaged_index(&page.bucket, key, &error);
                }
                *later(error)
            }
        }
    }
}

fn dots_of(store: &Store, groups: &[Group]) -> CausalContext {
    let mut dots = CausalContext::new();
    for (group, frontier) in groups
        .iter()
        .filter_map(|group| Some((*group, store.frontiers.get(*group)?)))
    {
        dots.union(&frontier.dots(group));
    }
    dots
}

fn read_applied(cx: &mut Context<'_>, placement: Placement, bucket: &Bucket, key: &Key) -> Result<Present, Failure> {
    let address = Address::new(
        bucket.clone(),
        key.clone(),
        placement,
        cx.store.replica.layout().partitions(),
    );
    match cx.store.replica.read(&address) {
        Ok(object) => Ok(object.latest_with_dot().cloned()),
        Err(error) => Err(cx.on_damaged_record(address.partition, &error)),
    }
}

/// What this copy has. Without a majority nobody deletes expired values, so it hides those that any leader would have deleted by now.
fn read_stale(cx: &mut Context<'_>, config: &BucketConfig, bucket: &Bucket, key: &Key) -> Told {
    let group = Group::of(config.placement, bucket, key);
    if !cx.cluster.ring.holds_group(group) || !cx.store.copy_of(group).is_complete() {
        return *later("the copies of the key that can be reached are not complete yet; try again");
    }
    let cluster = cx.cluster;
    let long_ago = |stamp| {
        cluster
            .time
            .wall_millis_of(stamp)
            .saturating_sub(MAX_SKEW.as_millis() as u64)
    };
    let result = match read_applied(cx, config.placement, bucket, key) {
        Ok(Some((_, version))) if !version.is_expired(long_ago(version.modified)) => judge::found(version, config),
        Ok(_) => LineResult::Absent,
        Err(failure) => return *later(failure),
    };
    cx.outbox.counters.reads += 1;
    Told::Transacted(Transacted {
        revision: None,
        results: vec![result],
    })
}

fn later(reason: impl ToString) -> Box<Told> {
    Box::new(Told::Later(reason.to_string()))
}

/// The failure of a write that may still take effect.
pub(crate) fn unknown(why: &str) -> Failure {
    Failure::NoLeader {
        detail: format!("{why}, so it may or may not take effect; with an Idempotency-Key, a retry is safe"),
        outcome: Outcome::Unknown,
    }
}
