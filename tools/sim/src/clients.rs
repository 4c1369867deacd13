//! Records the requests and replies of clients as a history for the checker. Each value contains the number of its write.

use std::collections::BTreeMap;

use annulus_checker::{Action, Counted, Operation, Outcome, Replaces};
use annulus_coordinator::{
    Answer, Counted as CountedBy, Durability, Found, KeyRequest, Level, ListRequest, Mode, NewValue,
    Operation as Asked, Options, Outcome as WriteOutcome, Page, Reply, Request, Written,
};
use annulus_ring::{Bucket, Key};

use crate::oracles::staleness::Staleness;
use crate::oracles::undo::Changes;
use crate::oracles::{Violation, regions, typed};
use crate::queue::{MICROSECOND, Nanos};
use crate::workloads::{Ask, Call, Manner, SIGHTS_KEPT, Sight, With};

/// Clocks drift, so another node may reach a deadline this much later.
const SLACK_US: u64 = 500_000;
/// The default request timeout, in microseconds.
const TIMEOUT_US: u64 = 5_000_000;

/// A request without a reply so far.
struct Pending {
    bucket: &'static str,
    operation: Operation,
    timeout_us: u64,
    options: Options,
    kind: Kind,
    /// The session's token that was sent. `None` if the request begins a session.
    token: Option<String>,
    /// The request if its key is a counter or a set. Such keys are checked by [`typed`], not by the history of values.
    typed: Option<typed::Asked>,
}

enum Kind {
    Key,
    List { limit: usize },
    Foreign,
}

#[derive(Default)]
pub(crate) struct Clients {
    numbers: u64,
    pending: BTreeMap<u64, Pending>,
    pub(crate) operations: Vec<Operation>,
    pub(crate) typed: typed::Typed,
    pub(crate) staleness: Staleness,
    pub(crate) changes: Changes,
    /// The tokens of acknowledged writes, by request number.
    pub(crate) tokens: BTreeMap<u64, String>,
    /// The session tokens that were sent, by request number.
    pub(crate) session_tokens: BTreeMap<u64, String>,
    pub(crate) sights: BTreeMap<(&'static str, String), Vec<(u32, Sight)>>,
    /// Keys that a client has written or tried to write.
    pub(crate) keys: std::collections::BTreeSet<(&'static str, String)>,
    /// Idle sessions by bucket and client: the session's number and its newest token.
    sessions: BTreeMap<(&'static str, u32), (u64, String)>,
    /// The smallest number of copies in any ring so far, and in any region.
    pub(crate) fewest_copies: (u8, u8),
    /// When a node last used two rings with different numbers of copies.
    pub(crate) resized_at: Option<Nanos>,
    /// Whether copies may move to other regions. Meanwhile, writes with a local level also need owners there.
    pub(crate) copies_move: bool,
    /// Whether buckets without regions may get several. From their declaration on, their default level is a local one.
    pub(crate) may_get_regions: bool,
    /// Whether buckets may get another number of copies.
    pub(crate) buckets_move: bool,
    /// For each bucket that is written in two shapes, the larger number of copies. A shape without regions does not count.
    pub(crate) copies_while_moving: BTreeMap<&'static str, u8>,
}

impl Clients {
    /// Builds the request of a call and gives it a number.
    pub(crate) fn begin(
        &mut self,
        bucket: &'static str,
        client: u32,
        node: usize,
        at: Nanos,
        (call, manner): (Call, Manner),
    ) -> (u64, Request) {
        self.numbers += 1;
        let number = self.numbers;
        let Call { key, ask, options } = call;
        let durable = options.durability != Some(Durability::Memory);
        // Sloppy reads also count only owners, so the same checks apply to them as to strict reads.
        let strict = true;
        let mut kind = Kind::Key;
        let typed = typed::policy(bucket).and_then(|_| match &ask {
            Ask::Get => Some(typed::Asked::Get),
            Ask::Delete { with } => Some(typed::Asked::Delete {
                token: preconditions(with.clone(), options.mode).1,
            }),
            Ask::Change { change, token } => Some(typed::Asked::Change {
                change: change.clone(),
                token: token.clone(),
            }),
            _ => None,
        });
        let preconditions = |with| preconditions(with, options.mode);
        let (action, asked) = match ask {
            Ask::Get => (Action::Get { strict }, Some(Asked::Get)),
            Ask::Put { bytes, with } => {
                let (replaces, token, condition) = preconditions(with);
                let value = NewValue {
                    value: value(number, bytes).into(),
                    content_type: None,
                    meta: Vec::new(),
                };
                let value = Some(value);
                (
                    Action::Put { replaces, durable },
                    Some(Asked::Write {
                        value,
                        token,
                        condition,
                    }),
                )
            }
            Ask::Delete { with } => {
                let (replaces, token, condition) = preconditions(with);
                let asked = Asked::Write {
                    value: None,
                    token,
                    condition,
                };
                let action = Action::Delete {
                    replaces,
                    durable,
                    asked: 1,
                };
                (action, Some(asked))
            }
            Ask::Change { change, token } => (
                Action::Put {
                    replaces: Replaces::Known,
                    durable,
                },
                Some(Asked::Change { change, token }),
            ),
            Ask::Foreign { token } => {
                kind = Kind::Foreign;
                let asked = Asked::Write {
                    value: None,
                    token: Some(token),
                    condition: None,
                };
                (Action::Get { strict }, Some(asked))
            }
            Ask::List { limit } => {
                kind = Kind::List { limit };
                (Action::Get { strict }, None)
            }
        };
        if !matches!(action, Action::Get { .. }) {
            self.keys.insert((bucket, key.clone()));
        }
        let name = Bucket::parse(bucket).expect("a workload's name is a bucket's");
        let effective = asked
            .as_ref()
            .map_or(options, |operation| effective_options(operation, options));
        let mut session = None;
        let mut sent = None;
        let request = match asked {
            Some(operation) => {
                let request = KeyRequest {
                    bucket: name,
                    key: Key::parse(key.clone().into_bytes()).expect("a workload's key is short"),
                    operation,
                    options,
                    seen: None,
                    idempotency: None,
                };
                match manner {
                    Manner::Plain => Request::Key(request),
                    Manner::InSession => {
                        let (begun, token) = self.sessions.remove(&(bucket, client)).unzip();
                        session = Some(begun.unwrap_or(number));
                        sent.clone_from(&token);
                        Request::InSession { token, request }
                    }
                }
            }
            None => Request::List(ListRequest {
                bucket: name,
                prefix: Default::default(),
                start: Default::default(),
                limit: match kind {
                    Kind::List { limit, .. } => limit,
                    _ => 1,
                },
                options: Options { w: None, ..options },
            }),
        };
        let timeout_us = options.timeout.map_or(TIMEOUT_US, |timeout| timeout.as_micros() as u64);
        let start_us = at / MICROSECOND;
        let operation = Operation {
            number,
            client,
            session,
            node: format!("n{}", node + 1),
            key: format!("{bucket}/{key}"),
            start_us,
            end_us: None,
            deadline_us: start_us + timeout_us + SLACK_US,
            counted: Counted::All,
            action,
            outcome: Outcome::Unknown,
        };
        self.session_tokens.extend(sent.clone().map(|token| (number, token)));
        let pending = Pending {
            bucket,
            operation,
            timeout_us,
            options: effective,
            kind,
            token: sent,
            typed,
        };
        self.pending.insert(number, pending);
        (number, request)
    }

    /// Drops a request that was never sent because the node could not be reached.
    pub(crate) fn forget(&mut self, number: u64) {
        self.pending.remove(&number);
    }

    /// Records the reply to a request, or `None` if the node died.
    ///
    /// # Errors
    /// If the reply breaks a promise by itself.
    pub(crate) fn end(&mut self, number: u64, at: Nanos, reply: Option<&Reply>) -> Result<(), Violation> {
        let Some(pending) = self.pending.remove(&number) else {
            return Ok(());
        };
        let Pending {
            bucket,
            mut operation,
            timeout_us,
            options,
            kind,
            token,
            typed,
        } = pending;
        let (answered, token) = match reply {
            Some(Ok(Answer::InSession { token, answer })) => (Some(Ok((**answer).clone())), Some(token.clone())),
            _ => (reply.cloned(), token),
        };
        let reply = answered.as_ref();
        if let (Some(session), Some(token)) = (operation.session, token) {
            self.sessions.insert((bucket, operation.client), (session, token));
        }
        let end_us = at / MICROSECOND;
        operation.end_us = reply.map(|_| end_us);
        // The node may have forwarded the request just before it replied. The write may then still happen within the timeout.
        operation.deadline_us = end_us + timeout_us + SLACK_US;
        match kind {
            Kind::List { limit } => {
                if let Some(Ok(Answer::Page(page))) = reply {
                    self.check_page(bucket, limit, page).map_err(answers)?;
                    self.record_page(bucket, &operation, &options, page);
                }
                return Ok(());
            }
            Kind::Foreign => {
                return match reply {
                    Some(Ok(_)) => Err(answers(format!(
                        "request {number} succeeded with the context of another key"
                    ))),
                    _ => Ok(()),
                };
            }
            Kind::Key => {}
        }
        let (_, key) = operation.key.split_once('/').unwrap_or_default();
        let key = (bucket, key.to_owned());
        let sight = match reply {
            Some(Ok(Answer::Found(found))) => {
                let values: Vec<u64> = found
                    .versions
                    .iter()
                    .map(|version| read_value(&version.value))
                    .collect();
                operation.counted = counted(options.r, found.region.as_deref());
                if operation.session.is_none() {
                    // A read may have begun before its bucket had regions.
                    if !self.may_get_regions {
                        check_region(number, options.r, found.region.as_deref())?;
                    }
                    if matches!(operation.counted, Counted::Region(_)) {
                        self.staleness
                            .read(&key, number, operation.start_us * MICROSECOND, found);
                    }
                }
                let is_thin = operation.counted == Counted::EachRegion && options.mode == Some(Mode::Sloppy);
                check_found(number, found, &options).map_err(answers)?;
                operation.outcome = Outcome::Read {
                    values: values.clone(),
                    answered: if is_thin {
                        // A sloppy read may succeed although a region lacks a quorum, and does not say so.
                        0
                    } else {
                        // Owners that have not caught up since their restart may miss writes.
                        found.answered - found.unconfirmed
                    },
                    n: found.n,
                };
                Some(Sight {
                    token: found.token.clone(),
                    etag: Some(found.etag),
                    values,
                })
            }
            Some(Ok(Answer::Written(written))) => {
                operation.counted = counted(options.w, written.region.as_deref());
                if !self.copies_move {
                    check_region(number, options.w, written.region.as_deref())?;
                } else if let Some(region) = written
                    .region
                    .as_deref()
                    .filter(|regions| !regions.contains(',') && written.n > 1)
                    && operation.counted == Counted::All
                {
                    // Only one region has answered. A later read may count owners in another one, which this ring does not have.
                    operation.counted = Counted::Region(region.to_owned());
                }
                if self.may_get_regions
                    && written.region.is_none()
                    && options.w.is_none_or(|level| level != level.without_regions())
                {
                    // Of the new owners, only those in some region may have answered.
                    operation.counted = Counted::Region(String::new());
                }
                if let (Counted::All, Some(&n)) = (&operation.counted, self.copies_while_moving.get(bucket)) {
                    let required = options.w.unwrap_or(Level::Quorum).required(n).unwrap_or(n);
                    if n.saturating_sub(required.max(written.answered)) > written.n.saturating_sub(written.answered) {
                        // More owners may lack the write than the answer says, and they may be a whole region.
                        operation.counted = Counted::Region(String::new());
                    }
                }
                let (anywhere, in_region) = self.fewest_copies;
                let fewest = if written.region.is_some() { in_region } else { anywhere };
                // Three of four new owners are a quorum together with two of three old ones.
                let is_resized = self.resized_at >= Some(operation.start_us * MICROSECOND);
                let of_smaller_ring = options.w.unwrap_or(Level::Quorum).required(fewest);
                let fewest = of_smaller_ring
                    .filter(|_| is_resized && !self.buckets_move)
                    .unwrap_or(fewest);
                check_written(number, written, &options, (fewest, self.buckets_move)).map_err(answers)?;
                if options.durability != Some(Durability::Memory) {
                    self.staleness.written(&key, number, at, written);
                    self.changes
                        .add(&key, number, operation.start_us * MICROSECOND..at, written);
                }
                self.tokens.insert(number, written.token.clone());
                operation.outcome = Outcome::Written {
                    answered: written.answered,
                    fallbacks: written.fallbacks,
                    n: written.n,
                };
                if let Action::Delete { asked, .. } = &mut operation.action
                    && options.mode != Some(Mode::Sloppy)
                {
                    *asked = options.w.unwrap_or(Level::Quorum).required(written.n).unwrap_or(1);
                }
                let is_put = matches!(operation.action, Action::Put { .. });
                Some(Sight {
                    token: written.token.clone(),
                    etag: None,
                    values: if is_put { vec![number] } else { Vec::new() },
                })
            }
            Some(Ok(other)) => {
                return Err(answers(format!(
                    "request {number} got a reply of the wrong kind: {other:?}"
                )));
            }
            Some(Err(failure)) => {
                let is_read = matches!(operation.action, Action::Get { .. });
                operation.outcome = if is_read || failure.outcome() == WriteOutcome::None {
                    Outcome::Nothing
                } else {
                    Outcome::Unknown
                };
                None
            }
            None => {
                if matches!(operation.action, Action::Get { .. }) {
                    operation.outcome = Outcome::Nothing;
                }
                None
            }
        };
        if let Some(sight) = sight {
            let sights = self.sights.entry(key.clone()).or_default();
            if sights.len() == SIGHTS_KEPT {
                sights.remove(0);
            }
            sights.push((operation.client, sight));
        }
        match typed {
            None => self.operations.push(operation),
            Some(asked) => {
                let shown = match reply {
                    Some(Ok(Answer::Found(found))) => typed::shown(found).map(|shown| (shown, found.token.clone())),
                    _ => None,
                };
                let count = match reply {
                    Some(Ok(Answer::Written(written))) => written.count.map(|count| count.value),
                    _ => None,
                };
                let is_informed = matches!(reply, Some(Ok(Answer::Written(written))) if written.unconfirmed == 0);
                let asks_majority = matches!(options.w, None | Some(Level::Quorum | Level::All));
                let done = typed::Done {
                    has_asked_majority: is_informed && asks_majority && operation.counted == Counted::All,
                    number,
                    asked,
                    start_us: operation.start_us,
                    end_us,
                    begins_by_us: match operation.outcome {
                        Outcome::Written { .. } => end_us,
                        _ => operation.deadline_us,
                    },
                    ttl_us: options.ttl.map(|ttl| ttl.as_micros() as u64),
                    durable: options.durability != Some(Durability::Memory),
                    outcome: operation.outcome,
                    counted: operation.counted,
                    shown,
                    count,
                };
                self.typed.push(bucket, key.1, done);
            }
        }
        Ok(())
    }

    /// Records the first page of a listing as a read of each key in its range, if a majority of all owners must have answered.
    fn record_page(&mut self, bucket: &'static str, listing: &Operation, options: &Options, page: &Page) {
        let is_majority =
            matches!(options.r, None | Some(Level::Quorum | Level::All)) && options.mode != Some(Mode::Sloppy);
        if !is_majority || page.served.is_some() || self.may_get_regions {
            return;
        }
        // A page has no numbers. These meet only majorities, however many owners there are.
        let (answered, n) = (2, 3);
        let is_in_range = |key: &String| page.next.as_ref().is_none_or(|next| key.as_bytes() < &next[..]);
        for (_, key) in self
            .keys
            .iter()
            .filter(|(other, key)| *other == bucket && is_in_range(key))
        {
            let outcome = if page.keys.iter().any(|listed| listed.as_bytes() == key.as_bytes()) {
                Outcome::Listed { answered, n }
            } else {
                Outcome::Read {
                    values: Vec::new(),
                    answered,
                    n,
                }
            };
            self.operations.push(Operation {
                key: format!("{bucket}/{key}"),
                outcome,
                ..listing.clone()
            });
        }
    }

    fn check_page(&self, bucket: &'static str, limit: usize, page: &Page) -> Result<(), String> {
        if page.keys.len() > limit || !page.keys.is_sorted() {
            return Err(format!(
                "a page must have at most {limit} sorted keys, but has {:?}",
                page.keys
            ));
        }
        let made_up = page.keys.iter().find(|key| {
            let key = String::from_utf8_lossy(key.as_bytes()).into_owned();
            !self.keys.contains(&(bucket, key))
        });
        match made_up {
            Some(key) => Err(format!("a page contains {key:?}, which no client wrote")),
            None => Ok(()),
        }
    }

    /// Ends all requests that are still unanswered.
    pub(crate) fn give_up(&mut self, at: Nanos) {
        for number in self.pending.keys().copied().collect::<Vec<_>>() {
            let _ = self.end(number, at, None);
        }
    }
}

fn answers(detail: String) -> Violation {
    Violation {
        promise: "answers",
        detail,
    }
}

/// Whose answers a level has counted. `regions` are those whose owners have answered, if the bucket has regions.
fn counted(level: Option<Level>, regions: Option<&str>) -> Counted {
    let level = level.unwrap_or(Level::LocalQuorum).counted();
    match regions.map(|regions| (regions, level)) {
        None | Some((_, CountedBy::All)) => Counted::All,
        Some((region, CountedBy::Region)) => Counted::Region(region.to_owned()),
        Some((_, CountedBy::EachRegion)) => Counted::EachRegion,
    }
}

fn check_region(number: u64, level: Option<Level>, region: Option<&str>) -> Result<(), Violation> {
    let answered = regions::answered(level.unwrap_or(Level::LocalQuorum), region.unwrap_or_default());
    answered.map_err(|detail| Violation {
        promise: "local levels stay local",
        detail: format!("request {number}: {detail}"),
    })
}

/// Checks that an acknowledged write reached the required number of replicas.
///
/// While the ring changes, the answer counts the owners in the ring with fewer of them. That can be fewer than required of the other ring.
fn check_written(
    number: u64,
    written: &Written,
    options: &Options,
    (fewest_copies, may_move): (u8, bool),
) -> Result<(), String> {
    let Written {
        answered, fallbacks, n, ..
    } = *written;
    let required = options.w.unwrap_or(Level::Quorum).required(n).unwrap_or(n);
    let required = required.min(fewest_copies);
    // A bucket that moves may have so few copies in the other ring, and needs a majority only of these.
    let required = if may_move && options.w != Some(Level::All) {
        required.min(fewest_copies / 2 + 1)
    } else {
        required
    };
    if answered < required {
        return Err(format!(
            "write {number} required {required} of {n} replicas, but succeeded with {answered}"
        ));
    }
    if fallbacks > 0 && options.mode != Some(Mode::Sloppy) {
        return Err(format!(
            "write {number} was strict, but {fallbacks} fallbacks were counted"
        ));
    }
    Ok(())
}

/// Checks that a strict read without a level of its own has counted a majority, and only owners that have all their writes.
fn check_found(number: u64, found: &Found, options: &Options) -> Result<(), String> {
    let Found {
        answered,
        unconfirmed,
        n,
        ..
    } = *found;
    let has_majority = options.r.is_some() || found.region.is_some() || answered > n / 2;
    if options.mode != Some(Mode::Sloppy) && (unconfirmed > 0 || !has_majority) {
        return Err(format!(
            "read {number} was strict, but succeeded with {answered} of {n} owners, of which {unconfirmed} were unconfirmed"
        ));
    }
    Ok(())
}

/// A condition needs a strict majority of all owners, whatever its request says.
fn effective_options(operation: &Asked, options: Options) -> Options {
    if !operation.is_conditional() || operation.has_etag_and_context() {
        return options;
    }
    Options {
        mode: Some(Mode::Strict),
        w: options
            .w
            .filter(|w| !matches!(w, Level::One | Level::LocalQuorum))
            .or(Some(Level::Quorum)),
        ..options
    }
}

fn preconditions(with: With, mode: Option<Mode>) -> (Replaces, Option<String>, Option<annulus_coordinator::Condition>) {
    match with {
        With::Nothing if mode == Some(Mode::Sloppy) => (Replaces::Known, None, None),
        With::Nothing => (Replaces::Earlier, None, None),
        With::Context(sight) => (Replaces::Shown(sight.values), Some(sight.token), None),
        With::Guard(condition, values) => (Replaces::Matched(values), None, Some(condition)),
    }
}

fn value(number: u64, bytes: usize) -> Vec<u8> {
    let mut value = format!("{number}|").into_bytes();
    if value.len() < bytes {
        value.resize(bytes, b'.');
    }
    value
}

/// The number of the write that wrote this value, or 0 if the value has none.
pub(crate) fn read_value(value: &[u8]) -> u64 {
    let text = std::str::from_utf8(value).unwrap_or_default();
    text.split('|')
        .next()
        .and_then(|number| number.parse().ok())
        .unwrap_or(0)
}
