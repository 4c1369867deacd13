//! Formats messages, requests and answers for the output of a script.
//!
//! `[n1:2 "v"; knows n1:1]` is an object with one version, the second write of n1 in this partition. Its context also contains
//! the first. `brings` lists the dots of a delta that belong to none of its versions.

use std::time::Duration;

use annulus_causality::{CausalContext, Change, ConflictPolicy, Object, Reader, Version};
use annulus_coordinator::{
    Answer, BucketConfig, Condition, Durability, Failure, KeyRequest, ListRequest, Mode, Omit, Operation, Options,
    Outcome, Reply, Request, Session,
};
use annulus_coordinator::{BucketPatch, Patch};
use annulus_membership::{Formation, Gossip};
use annulus_metadata::Update;
use annulus_protocol::{
    Asks, BucketRecord, Caught, CaughtPart, ClosingStep, Delta, Known, Message, PeerList, PeerRead, PeerWrite, Refusal,
    WireKey,
};
use annulus_ring::{Bucket, Key, NodeId};
use base64::Engine as _;

use super::names::Names;

impl Names {
    pub(crate) fn title(&mut self, from: NodeId, to: NodeId, message: &Message) -> String {
        let (asker, number) = match message {
            Message::Write(PeerWrite { request: 0, .. }) => return "Repair".to_owned(),
            Message::Hint { sequence, .. } => return format!("Hint {}", self.hint(from, *sequence)),
            Message::HintsWait { offers } => {
                let sequences = offers.iter().map(|offer| offer.sequence);
                return format!("HintsWait {}", self.hint_list(from, sequences));
            }
            Message::HintsWanted { sequences } => {
                return format!("HintsWanted {}", self.hint_list(to, sequences.iter().copied()));
            }
            Message::HintTaken { sequence } => return format!("HintTaken {}", self.hint(to, *sequence)),
            Message::Forward(forward) => (forward.id.origin, forward.id.number),
            Message::Forwarded { number, .. } => (to, *number),
            Message::Write(PeerWrite { request, .. })
            | Message::Read(PeerRead { request, .. })
            | Message::CatchUp { request, .. }
            | Message::Changes { request, .. }
            | Message::ChangesNow { request }
            | Message::DeclareConsumer { request, .. }
            | Message::ListBuckets { request, .. }
            | Message::List(PeerList { request, .. }) => (from, *request),
            Message::Declared { request, .. }
            | Message::WriteDone { request, .. }
            | Message::ReadDone { request, .. }
            | Message::CaughtUp { request, .. }
            | Message::Changed { request, .. }
            | Message::BucketsListed { request, .. }
            | Message::Listed { request, .. } => (to, *request),
            other => return other.kind().to_owned(),
        };
        format!("{} {}", message.kind(), self.request(asker, number))
    }

    fn hint_list(&mut self, keeper: NodeId, sequences: impl Iterator<Item = u64>) -> String {
        let numbers: Vec<String> = sequences
            .map(|sequence| self.hint(keeper, sequence).to_string())
            .collect();
        if numbers.is_empty() {
            "none".to_owned()
        } else {
            numbers.join(", ")
        }
    }

    pub(crate) fn details(&mut self, message: &Message) -> String {
        match message {
            Message::Gossip { gossip, .. } => self.gossip(gossip),
            Message::Metadata(_) => "all decisions".to_owned(),
            Message::Propose(command) | Message::Recover(command) | Message::Decided { command, .. } => {
                updates(command)
            }
            Message::Log { envelope, .. } => format!("{:?}", envelope.step),
            Message::Consumers(records) => list(records.iter().map(|record| record.name.as_str().to_owned())),
            Message::Groups(messages) => format!("{} messages", messages.len()),
            Message::Leads(leads) => format!("{} groups", leads.claims.len()),
            Message::Ask(ask) => ask.wish.bucket().to_string(),
            Message::Told { attempt, .. } => format!("attempt {attempt}"),
            Message::Revocations(records) => format!("{} records", records.len()),
            Message::LinkProgress(_)
            | Message::ClusterProgress { .. }
            | Message::ListChanged { .. }
            | Message::ChangedListed { .. }
            | Message::Revoke { .. }
            | Message::Inspect { .. }
            | Message::Inspected { .. } => String::new(),
            Message::DeclareConsumer { record, .. } => record.name.as_str().to_owned(),
            Message::Write(PeerWrite {
                durability,
                hint_for,
                delta,
                ..
            }) => self.write(*durability, *hint_for, delta),
            Message::Relay(relay) => self.write(relay.write.durability, None, &relay.write.delta),
            Message::Relayed { write, .. } => self.write(write.durability, None, &write.delta),
            Message::Echo { .. } | Message::Echoed { .. } | Message::ClocksWanted(_) => String::new(),
            Message::WriteDone {
                result: Ok(testimony), ..
            } if testimony.missed.is_some() => "has a write that this one has missed".to_owned(),
            Message::WriteDone { result, .. } => result.as_ref().err().map_or_else(String::new, refused),
            Message::Read(PeerRead { at, omit, asks, .. }) => match (asks, omit) {
                (Asks::Hints, _) => format!("{}, hints only", wire_key(at)),
                (_, Omit::Nothing) => wire_key(at),
                _ => format!("{}, with digest", wire_key(at)),
            },
            Message::ReadDone { result, .. } => match result {
                Ok(Known::Same) => "the same".to_owned(),
                Ok(Known::SameVersions(_)) => "the same, with its context".to_owned(),
                Ok(Known::Object(object)) => self.object(object),
                Ok(Known::Unconfirmed(object)) => format!("{}, unconfirmed", self.object(object)),
                Err(refusal) => refused(refusal),
            },
            Message::Forward(forward) => self.key_request(&forward.request),
            Message::Forwarded { reply, .. } => match reply {
                Some(reply) => self.reply(reply),
                None => "not begun: the forward came too late".to_owned(),
            },
            Message::List(PeerList {
                bucket, prefix, limit, ..
            }) => format!("{} prefix={} limit={limit}", bucket.as_str(), quoted(prefix)),
            Message::Listed { result, .. } => match result {
                Ok((keys, next)) => page(keys, next.as_deref()),
                Err(refusal) => refused(refusal),
            },
            Message::ListBuckets { after, .. } => {
                let after = after.as_ref().map_or("the start", annulus_ring::Bucket::as_str);
                format!("after {after}")
            }
            Message::BucketsListed { buckets, .. } => list(buckets.iter().map(|bucket| bucket.as_str().to_owned())),
            Message::Changes { pull, .. } => format!("{} prefix={}", pull.bucket.as_str(), quoted(&pull.prefix)),
            Message::Changed { result, .. } => match result {
                Ok(pulled) => list(pulled.events.iter().map(|event| quoted(event.key.as_bytes()))),
                Err(refusal) => refused(refusal),
            },
            Message::ChangesNow { .. } | Message::Probe { .. } | Message::Probed { .. } => String::new(),
            Message::Hint { delta, .. } => self.delta(delta),
            Message::ClockHashes { ranges, .. } => format!("of {} ranges", ranges.len()),
            Message::Clocks { clocks, .. } => {
                let shown = clocks
                    .iter()
                    .map(|told| format!("{} {}", told.partition, self.context(&told.clock)));
                shown.collect::<Vec<_>>().join(", ")
            }
            Message::CatchUp { wants, .. } => {
                let shown = wants.iter().map(|want| {
                    let how = if want.stream.is_some() { "all of" } else { "changes in" };
                    format!("{how} {} since {}", want.partition, self.context(&want.clock))
                });
                shown.collect::<Vec<_>>().join(", ")
            }
            Message::CaughtUp { caught, .. } => {
                let shown = caught.iter().map(|caught| self.caught(caught));
                shown.collect::<Vec<_>>().join(", ")
            }
            Message::Closing { step, .. } => match step {
                ClosingStep::Freeze => "freeze my finished incarnations".to_owned(),
                ClosingStep::Free => "nothing in transit".to_owned(),
                ClosingStep::Count { .. } => "count".to_owned(),
                ClosingStep::Counted { dots, .. } => {
                    let partitions: Vec<String> = dots.iter().map(|dots| dots.partition.to_string()).collect();
                    format!("counted [{}]", partitions.join(", "))
                }
                ClosingStep::Close { partitions } => {
                    let partitions: Vec<String> = partitions.iter().map(ToString::to_string).collect();
                    format!("close [{}]", partitions.join(", "))
                }
            },
            Message::HintsWait { offers } => {
                let shown = offers
                    .iter()
                    .map(|offer| format!("{} {}", wire_key(&offer.at), self.context(&offer.dots)));
                shown.collect::<Vec<_>>().join(", ")
            }
            Message::Declared { .. } | Message::HintsWanted { .. } | Message::HintTaken { .. } => String::new(),
        }
    }

    fn caught(&mut self, caught: &Caught) -> String {
        let (what, objects) = match &caught.part {
            CaughtPart::Refused => return format!("{} refused", caught.partition),
            CaughtPart::LogShort => return format!("{}: the log is too short", caught.partition),
            CaughtPart::Objects { objects, more, .. } => (if *more { " (more follows)" } else { "" }, objects),
            CaughtPart::Streamed { until, objects, .. } => (
                if until.is_some() {
                    " (streamed, more follows)"
                } else {
                    " (streamed)"
                },
                objects,
            ),
        };
        let objects = objects.iter().map(|caught| {
            let object = self.object_bringing(&caught.object, &caught.dots);
            format!("{}/{} {object}", caught.bucket.as_str(), quoted(caught.key.as_bytes()))
        });
        let objects = objects.collect::<Vec<_>>().join("; ");
        format!("{}{what}: {objects}", caught.partition)
    }

    fn write(&mut self, durability: Durability, hint_for: Option<NodeId>, delta: &Delta) -> String {
        let durability = match durability {
            Durability::Disk => "disk",
            Durability::Memory => "memory",
        };
        let hint = hint_for.map(|owner| format!(", a hint for {}", self.node(owner)));
        format!("{}, {durability}{}", self.delta(delta), hint.unwrap_or_default())
    }

    fn delta(&mut self, delta: &Delta) -> String {
        format!(
            "{} {}",
            wire_key(&delta.at),
            self.object_bringing(&delta.object, &delta.dots)
        )
    }

    /// An object, and the delta's dots that belong to none of its versions.
    pub(crate) fn object_bringing(&mut self, object: &Object, dots: &CausalContext) -> String {
        let own: CausalContext = object.dots().collect();
        let brings = dots.difference(&own);
        let shown = self.object(object);
        if brings.is_empty() {
            shown
        } else {
            format!("{}; brings {}]", shown.trim_end_matches(']'), self.context(&brings))
        }
    }

    pub(crate) fn object(&mut self, object: &Object) -> String {
        let versions = object.versions().iter();
        let mut versions: Vec<String> = versions
            .map(|(dot, version)| format!("{} {}", self.dot(*dot), value(version)))
            .collect();
        versions.sort();
        let own: CausalContext = object.dots().collect();
        let knows = object.context().difference(&own);
        let mut shown = if versions.is_empty() {
            "no value".to_owned()
        } else {
            versions.join(", ")
        };
        if !knows.is_empty() {
            shown.push_str(&format!("; knows {}", self.context(&knows)));
        }
        format!("[{shown}]")
    }

    fn session(&mut self, token: &str) -> String {
        const FORMAT_BYTES: usize = 1;
        const CODE_BYTES: usize = 16;
        let bytes = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(token).unwrap();
        let content = bytes[FORMAT_BYTES..bytes.len() - CODE_BYTES].to_vec();
        let session = Session::decode(content.into()).unwrap();
        let partitions = session.partitions();
        let partitions: Vec<String> = partitions
            .map(|(partition, context)| format!("{} in partition {}", self.context(context), partition.number()))
            .collect();
        list(partitions.into_iter())
    }

    fn token(&mut self, token: &str) -> String {
        const FORMAT_BYTES: usize = 1;
        let bytes = base64::engine::general_purpose::URL_SAFE_NO_PAD.decode(token).unwrap();
        let context = CausalContext::decode(&mut Reader::new(bytes[FORMAT_BYTES..].to_vec().into())).unwrap();
        self.context(&context)
    }

    pub(crate) fn request_of_client(&mut self, request: &Request) -> String {
        match request {
            Request::Key(request) => self.key_request(request),
            Request::InSession { token: None, request } => format!("{}, a new session", self.key_request(request)),
            Request::InSession {
                token: Some(token),
                request,
            } => format!("{}, has seen {}", self.key_request(request), self.session(token)),
            Request::List(ListRequest {
                bucket, prefix, limit, ..
            }) => format!("LIST {} prefix={} limit={limit}", bucket.as_str(), quoted(prefix)),
            Request::PatchBucket(bucket, spec) => format!("DECLARE {}{}", bucket.as_str(), bucket_spec(spec)),
            Request::DropBucket(bucket) => format!("DROP {}", bucket.as_str()),
            other => format!("{other:?}"),
        }
    }

    fn key_request(&mut self, request: &KeyRequest) -> String {
        let at = key_name(&request.bucket, &request.key);
        let shown = match &request.operation {
            Operation::Get => format!("GET {at}"),
            Operation::Merge { .. } => format!("MERGE {at}"),
            Operation::Write {
                value,
                token,
                condition,
            } => {
                let mut shown = match value {
                    Some(new) => format!("PUT {at} {}", quoted(&new.value)),
                    None => format!("DELETE {at}"),
                };
                if let Some(token) = token {
                    shown.push_str(&format!(", token {}", self.token(token)));
                }
                shown.push_str(match condition {
                    None => "",
                    Some(Condition::Absent) => ", if absent",
                    Some(Condition::Exists) => ", if it exists",
                    Some(Condition::Match(_) | Condition::Touched(_)) => ", if it matches",
                });
                shown
            }
            Operation::Change { change, token } => {
                let shown = match change {
                    Change::Increment(by) => format!("INCREMENT {at} by {by}"),
                    Change::Reset(to, _) => format!("RESET {at} to {to}"),
                    Change::Replace(replacement) => format!("REPLACE {at} by {:?}", replacement.contents),
                    Change::Add(element) => format!("ADD {at} {}", quoted(element.as_bytes())),
                    Change::Remove(element) => format!("REMOVE {at} {}", quoted(element.as_bytes())),
                    Change::Set { field, value, .. } => format!("SET {at} {}={}", field.as_str(), quoted(value)),
                    Change::Unset(field) => format!("UNSET {at} {}", field.as_str()),
                };
                let token = token.as_ref().map(|token| format!(", token {}", self.token(token)));
                shown + &token.unwrap_or_default()
            }
        };
        let seen = request.seen.as_ref().filter(|seen| !seen.dots.is_empty());
        let seen = seen.map(|seen| format!(", has seen {}", self.context(&seen.dots)));
        format!("{shown}{}{}", options(&request.options), seen.unwrap_or_default())
    }

    pub(crate) fn reply(&mut self, reply: &Reply) -> String {
        match reply {
            Ok(Answer::Written(written)) => {
                let fallbacks = match written.fallbacks {
                    0 => String::new(),
                    count => format!(" ({count} by fallbacks)"),
                };
                let token = self.token(&written.token);
                let count = written
                    .count
                    .map(|count| format!(", {} in total", count.value))
                    .unwrap_or_default();
                format!(
                    "written, {} of {}{fallbacks}{count}, token {token}",
                    written.answered, written.n
                )
            }
            Ok(Answer::Found(found)) => {
                let values = if found.versions.is_empty() {
                    "nothing".to_owned()
                } else {
                    list(found.versions.iter().map(value))
                };
                let token = self.token(&found.token);
                format!("{values}, {} of {}, token {token}", found.answered, found.n)
            }
            Ok(Answer::InSession { token, answer }) => {
                let answer = self.reply(&Ok((**answer).clone()));
                format!("{answer}, session {}", self.session(token))
            }
            Ok(Answer::Page(found)) => page(&found.keys, found.next.as_deref()),
            Ok(Answer::Bucket(view)) => format!("{} {}", view.bucket.as_str(), bucket_config(&view.config)),
            Ok(Answer::Unconfirmed { answer, unreached }) => format!(
                "{}; not confirmed by {}",
                self.reply(&Ok((**answer).clone())),
                unreached.join(" ")
            ),
            Ok(Answer::Dropped) => "dropped".to_owned(),
            Ok(Answer::Ready { .. }) => "ready".to_owned(),
            Ok(other) => format!("{other:?}"),
            Err(failure) => failed(failure),
        }
    }

    fn gossip(&self, gossip: &Gossip) -> String {
        let mut said = vec![if gossip.hears_you {
            "I hear you".to_owned()
        } else {
            "I do not hear you".to_owned()
        }];
        match &gossip.formation {
            None => {}
            Some(Formation::Welcome { .. }) => said.push("welcome".to_owned()),
            Some(Formation::Candidate(candidate)) => {
                said.push(format!("waiting for {} founders", candidate.expect));
                match &candidate.vote {
                    Some(vote) => {
                        let founders = vote.founders.iter().map(|name| name.as_str().to_owned());
                        said.push(format!("voted for {}", founders.collect::<Vec<_>>().join(" ")));
                    }
                    None if candidate.proposal.is_some() => said.push("see all founders".to_owned()),
                    None => {}
                }
            }
        }
        if gossip.cluster.is_some() {
            said.push(format!("have epoch {}", gossip.advertised.epoch));
        }
        if let Some(members) = &gossip.members {
            let mut names: Vec<&str> = members.iter().map(|record| record.member.name.as_str()).collect();
            names.sort_unstable();
            said.push(format!("know {}", names.join(" ")));
        }
        said.join(", ")
    }
}

pub(crate) fn key_name(bucket: &Bucket, key: &Key) -> String {
    format!("{}/{}", bucket.as_str(), String::from_utf8_lossy(key.as_bytes()))
}

fn wire_key(at: &WireKey) -> String {
    key_name(&at.bucket, &at.key)
}

/// A version's value. A counter's total has 17 bytes: 0 or 1 (the total of a fallback or of an owner), then the number.
fn value(version: &Version) -> String {
    if let Some((standing @ (0 | 1), total)) = version.value.split_first()
        && let Ok(total) = total.try_into().map(i128::from_be_bytes)
    {
        return format!("{total}{}", ["", " as a fallback"][usize::from(*standing == 0)]);
    }
    quoted(&version.value)
}

fn quoted(bytes: &[u8]) -> String {
    format!("{:?}", String::from_utf8_lossy(bytes))
}

fn list(items: impl Iterator<Item = String>) -> String {
    items.collect::<Vec<_>>().join(", ")
}

fn refused(refusal: &Refusal) -> String {
    match refusal {
        Refusal::Storage => "refused: the disk is full or failing",
        Refusal::Restored => "refused: restored from a backup",
        Refusal::LacksVersions => "needs the whole key",
        Refusal::Damaged => "refused: the record is damaged",
        Refusal::Overloaded => "refused: overloaded",
        Refusal::NotOwner => "refused: not an owner",
        Refusal::Expired => "refused: the deadline has passed",
        Refusal::Recovering => "refused: recovering",
        Refusal::HandedOver => "not needed: other nodes own the key now",
        Refusal::OldEpoch => "refused: the sender's epoch is too old",
        Refusal::TooOld | Refusal::Trimmed => "refused: the log does not reach back far enough",
    }
    .to_owned()
}

fn failed(failure: &Failure) -> String {
    let outcome = match failure {
        Failure::QuorumUnreachable { outcome, .. } | Failure::TimedOut { outcome, .. } => Some(outcome),
        _ => None,
    };
    let outcome = outcome.map_or("", |outcome| match outcome {
        Outcome::None => "; outcome: none",
        Outcome::Unknown => "; outcome: unknown",
    });
    format!("failed: {failure}{outcome}")
}

fn updates(command: &bytes::Bytes) -> String {
    let update = |update: &Update| match update {
        Update::Ring(topology) => match topology.change() {
            Some(change) => format!("epoch {}, {:?}", topology.epoch(), change.stage),
            None => format!("epoch {}", topology.epoch()),
        },
        Update::Bucket(record) => declaration(record),
        Update::Seal(bucket) => format!("seal {bucket}"),
        Update::Unseal(bucket) => format!("unseal {bucket}"),
        other => format!("{other:?}"),
    };
    list(
        annulus_metadata::Command::decode(command.clone())
            .unwrap()
            .updates
            .iter()
            .map(update),
    )
}

fn declaration(record: &BucketRecord) -> String {
    let config = record.config.as_ref().map(bucket_config);
    format!(
        "{} {}",
        record.bucket.as_str(),
        config.unwrap_or_else(|| "dropped".to_owned())
    )
}

fn bucket_config(config: &BucketConfig) -> String {
    let ttl = config.ttl.map(|ttl| format!(" ttl={}", time(ttl)));
    format!(
        "n={} r={} w={} conflicts={}{}",
        config.placement.number(),
        config.r,
        config.w,
        conflicts(config.conflicts),
        ttl.unwrap_or_default()
    )
}

fn bucket_spec(spec: &BucketPatch) -> String {
    fn set<T>(patch: Patch<T>) -> Option<T> {
        if let Patch::Set(value) = patch {
            Some(value)
        } else {
            None
        }
    }
    let shown = [
        set(spec.n).map(|n| format!("n={n}")),
        set(spec.r).map(|count| format!("r={count}")),
        set(spec.w).map(|count| format!("w={count}")),
        set(spec.conflicts).map(|policy| format!("conflicts={}", conflicts(policy))),
        set(spec.ttl).map(|ttl| format!("ttl={}", time(ttl))),
        set(spec.max_siblings).map(|limit| format!("max_siblings={limit}")),
    ];
    spaced(shown)
}

fn conflicts(policy: ConflictPolicy) -> &'static str {
    match policy {
        ConflictPolicy::Siblings => "siblings",
        ConflictPolicy::LastWriteWins => "lww",
        ConflictPolicy::Counter => "counter",
        ConflictPolicy::Set => "set",
        ConflictPolicy::Map => "map",
    }
}

fn spaced<const N: usize>(shown: [Option<String>; N]) -> String {
    shown.into_iter().flatten().map(|option| format!(" {option}")).collect()
}

fn page(keys: &[Key], next: Option<&[u8]>) -> String {
    let keys = if keys.is_empty() {
        "no keys".to_owned()
    } else {
        list(
            keys.iter()
                .map(|key| String::from_utf8_lossy(key.as_bytes()).into_owned()),
        )
    };
    match next {
        Some(next) => format!("{keys}; next page from {}", String::from_utf8_lossy(next)),
        None if keys == "no keys" => keys,
        None => format!("{keys}; no more keys"),
    }
}

fn options(options: &Options) -> String {
    let shown = [
        options.r.map(|count| format!("r={count}")),
        options.w.map(|count| format!("w={count}")),
        options.mode.map(|mode| format!("sloppy={}", mode == Mode::Sloppy)),
        options.durability.map(|durability| match durability {
            Durability::Disk => "durability=disk".to_owned(),
            Durability::Memory => "durability=memory".to_owned(),
        }),
        options.timeout.map(|timeout| format!("timeout={}", time(timeout))),
    ];
    spaced(shown)
}

/// `250ms` below a second, `1.5s` above. Fractions of a millisecond are dropped.
pub(crate) fn time(time: Duration) -> String {
    match time.as_millis() {
        millis @ 0..1000 => format!("{millis}ms"),
        millis => {
            let text = format!("{}.{:03}", millis / 1000, millis % 1000);
            format!("{}s", text.trim_end_matches('0').trim_end_matches('.'))
        }
    }
}
