//! Restores keys that may exist: reads each one, and writes it only if it is selected and differs.
//!
//! A batch of reads settles most keys. The others are read again, exactly, and written with the context of that read.
//!
//! With a span, each key is written by one request, which keeps what a client has written since the read: as a sibling, or because the request
//! is conditional. So a restore that is killed leaves no key half written, which would count as changed after the span. Siblings go in one
//! batch, unless they are too large for it.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use annulus_backup::{Kept, Span};
use annulus_client::{Answer, Condition, Conflicts, Error, Exact, Operation, Options, Put, Value};
use serde_json::Value as Json;

use super::{
    Entry, Load, Stored,
    load::{name_of, puts},
    merged::contents,
    pipeline::{BYTES, KEYS, Mode, Restored},
    plan::Target,
};
use crate::client::{
    backup::live::LiveChanges,
    report::Outcome,
    when::{When, now_ms},
};

/// The keys of the first batch of reads. Then it is known how large the values are.
const FIRST_READS: usize = 8;
/// How often a key is tried that clients keep changing.
const ATTEMPTS: usize = 5;
/// The pause after the write of an undo has failed.
const RETRY: Duration = Duration::from_millis(200);
const HALF_WRITTEN: &str =
    "it may have only some of its siblings; look at it, and then restore it with --key, without a span";
/// The content type that a batch shows for a value without one.
const NO_TYPE: &str = "application/octet-stream";

/// When a key that differs is written.
pub(super) enum WriteIf {
    /// There is no further condition.
    Different,
    /// If its values in the cluster say that it last changed in this span. An archive knows nothing of its changes.
    ChangedIn(Span),
    /// If it still has the values that the undo of a span has found, and the nodes' logs name no change since.
    Unchanged {
        found: Vec<Stored>,
        changes: Arc<LiveChanges>,
    },
}

impl Load {
    pub(super) async fn compare(
        &self,
        bucket: &str,
        jobs: Vec<(Entry, WriteIf)>,
        target: Target,
        mode: Mode,
    ) -> Vec<Restored> {
        let (mut restored, mut rest, mut count) = (Vec::new(), &jobs[..], FIRST_READS);
        while let Some(jobs) = rest.split_off(..count.min(rest.len())).filter(|jobs| !jobs.is_empty()) {
            let get = |(entry, _): &(Entry, WriteIf)| Operation::Get {
                bucket: bucket.to_owned(),
                key: entry.key.0.clone(),
            };
            let answers = match jobs {
                // For one key, a batch saves no request.
                [_] => Vec::new(),
                _ => {
                    let gets: Vec<Operation> = jobs.iter().map(get).collect();
                    self.client
                        .batch(&gets, &self.options(target))
                        .await
                        .unwrap_or_default()
                }
            };
            let mut answers = answers.into_iter();
            let mut bytes = 1;
            for (entry, write_if) in jobs {
                let seen = match answers.next() {
                    Some(Answer::Read(read)) => Some(stored(read.values())),
                    _ => None,
                };
                bytes += seen.iter().flatten().map(|value| value.value.len()).sum::<usize>();
                let outcome = match seen {
                    Some(live) if live.is_empty() && entry.values.is_empty() => Ok(None),
                    Some(live) if let Err(outcome) = write_if.select(&live, entry, target) => Ok(outcome),
                    Some(live) if is_surely_same(&live, entry) => Ok(Some(Outcome::Unchanged)),
                    _ => self.settle(bucket, entry, write_if, target, mode).await,
                };
                let outcome = outcome.unwrap_or_else(|why| Some(Outcome::Failed(why)));
                restored.extend(outcome.map(|outcome| (name_of(bucket, &entry.key.0), entry.size(), outcome)));
            }
            count = (BYTES * jobs.len() / bytes).clamp(1, KEYS);
        }
        restored
    }

    /// `None` if the key is not selected, or has no value on either side.
    async fn settle(
        &self,
        bucket: &str,
        entry: &Entry,
        write_if: &WriteIf,
        target: Target,
        mode: Mode,
    ) -> Result<Option<Outcome>, String> {
        let outcome = if entry.values.is_empty() {
            Outcome::Deleted
        } else {
            Outcome::Done
        };
        // The client would retry a write without asking the nodes' logs again.
        let attempts = matches!(write_if, WriteIf::Unchanged { .. }).then_some(1);
        let (end, mut conflicts, mut may_have_written) = (self.patience.end(), 0, false);
        let has_siblings = target.conflicts == Conflicts::Siblings && puts(entry, target).count() > 1;
        while conflicts < ATTEMPTS {
            let exact = self.learn(self.client.get_exact(bucket, &entry.key.0, &self.options(target)).await)?;
            let live = Entry::new(None, Vec::new(), stored(&exact.values), stored(&exact.parts));
            if may_have_written && is_same(&live, entry, target) {
                return Ok(Some(outcome));
            }
            let is_left_out = live.values.is_empty() && (entry.values.is_empty() || mode == Mode::FindExisting);
            if is_left_out {
                return Ok(None);
            }
            if let Err(outcome) = write_if.select(&live.values, entry, target) {
                return Ok(outcome);
            }
            if is_same(&live, entry, target) {
                return Ok(Some(Outcome::Unchanged));
            }
            if self.has_changed(bucket, entry, &live.values, write_if, mode).await? {
                // Its own siblings cannot be told from equal ones of a client.
                let is_wanted = |value: &Stored| entry.values.iter().any(|wanted| wanted.value == value.value);
                if may_have_written && has_siblings && live.values.iter().any(is_wanted) {
                    return Err(format!(
                        "a write has failed, and the key has changed since; {HALF_WRITTEN}"
                    ));
                }
                return Ok(Some(Outcome::Kept(Kept::ChangedMeanwhile)));
            }
            if mode != Mode::Write {
                return Ok(Some(outcome));
            }
            let is_typed = !matches!(target.conflicts, Conflicts::Siblings | Conflicts::Lww);
            let written = if !is_typed || entry.values.is_empty() {
                self.write_over(bucket, entry, &exact, target, attempts).await
            } else if self.selection.changed.is_some() {
                let (contents, options) = (
                    contents(entry, target)?,
                    Options {
                        attempts,
                        ..self.options(target)
                    },
                );
                let replaced = self
                    .client
                    .replace_contents(bucket, &entry.key.0, contents, &exact, &options);
                replaced.await.map(drop)
            } else {
                return self.merge(bucket, entry, target).await.map(|()| Some(outcome));
            };
            match written {
                Err(error) if error.status() == Some(412) => conflicts += 1,
                Err(error) if error.is_transient() && attempts.is_some() && Instant::now() + RETRY < end => {
                    may_have_written = true;
                    tokio::time::sleep(RETRY).await;
                }
                Err(error) if attempts.is_some() && has_siblings => {
                    return self.learn(Err(error)).map_err(|why| format!("{why}; {HALF_WRITTEN}"));
                }
                written => return self.learn(written).map(|()| Some(outcome)),
            }
        }
        Err("clients keep changing it".to_owned())
    }

    /// Asks the nodes' logs last, so that as little time as possible remains until the write.
    async fn has_changed(
        &self,
        bucket: &str,
        entry: &Entry,
        live: &[Stored],
        write_if: &WriteIf,
        mode: Mode,
    ) -> Result<bool, String> {
        let WriteIf::Unchanged { found, changes } = write_if else {
            return Ok(false);
        };
        let is_live =
            |values: &[Stored]| are_equal(live, values, |value| (value.value.clone(), value.modified.clone()));
        let unexpired = found.iter().filter(|value| value.lifetime() != Some(Duration::ZERO));
        if !is_live(found) && !is_live(&unexpired.cloned().collect::<Vec<_>>()) {
            return Ok(true);
        }
        match mode {
            Mode::Write => changes.has_changed(bucket, &entry.key.0).await,
            Mode::Dry | Mode::FindExisting => Ok(false),
        }
    }

    /// Replaces or deletes what a read has seen. `attempts` limits those of each request.
    async fn write_over(
        &self,
        bucket: &str,
        entry: &Entry,
        seen: &Exact,
        target: Target,
        attempts: Option<u32>,
    ) -> Result<(), Error> {
        let options = || Options {
            attempts,
            ..self.options(target)
        };
        let (key, keeps_later_writes) = (&entry.key.0, self.selection.changed.is_some());
        // There, a context is a condition.
        let is_conditional = target.is_strong || target.conflicts == Conflicts::Counter;
        let context = (keeps_later_writes || !is_conditional).then(|| seen.context.clone());
        let condition = match seen.values.first() {
            _ if !keeps_later_writes || target.conflicts != Conflicts::Lww => Condition::Always,
            Some(value) => value.etag.clone().map_or(Condition::Always, Condition::Matches),
            None => Condition::Absent,
        };
        if entry.values.is_empty() {
            return self
                .client
                .delete_if(bucket, key, context.as_ref(), &condition, &options())
                .await
                .map(drop);
        }
        let over = |put| Put {
            context: context.clone(),
            condition: condition.clone(),
            ..put
        };
        let puts: Vec<(&[u8], Put)> = puts(entry, target).map(|put| (&key[..], over(put))).collect();
        let mut answers = Vec::new();
        if puts.len() > 1 {
            match self.client.put_many(bucket, &puts, &options()).await {
                Ok(all) => answers = all,
                Err(error) if error.is_transient() && attempts.is_some() => return Err(error),
                Err(_) => {}
            }
        }
        for (index, (_, put)) in puts.into_iter().enumerate() {
            match answers.get(index) {
                Some(Answer::Written { .. }) => {}
                _ if target.is_strong => self.overwrite(bucket, key, put, &options()).await?,
                _ => drop(self.client.put(bucket, key, put, &options()).await?),
            }
        }
        Ok(())
    }
}

impl WriteIf {
    /// Fails unless the key belongs to the selection, given its values in the cluster. The error has an outcome if the user should hear of it.
    fn select(&self, live: &[Stored], wanted: &Entry, target: Target) -> Result<(), Option<Outcome>> {
        let WriteIf::ChangedIn(span) = self else {
            return Ok(());
        };
        let lacks_some = (live.is_empty() && !wanted.values.is_empty())
            || !entry_names(&wanted.values, target).is_subset(&entry_names(live, target));
        let modified = |value: &Stored| Some(value.modified.as_deref()?.parse::<When>().ok()?.millis(0));
        match live.iter().filter_map(modified).max() {
            // A removal leaves no time in the cluster, so it may have only just happened.
            _ if lacks_some && span.contains(now_ms() + 1) => Ok(()),
            written_ms if lacks_some && written_ms <= Some(span.until_ms) => Err(Some(Outcome::Kept(Kept::Undated))),
            Some(written_ms) if span.contains(written_ms) => Ok(()),
            _ => Err(None),
        }
    }
}

/// The elements of a set, or the fields of a map. Other keys have none.
fn entry_names(values: &[Stored], target: Target) -> BTreeSet<String> {
    let is_collection = matches!(target.conflicts, Conflicts::Set | Conflicts::Map);
    match values.first().filter(|_| is_collection).map(Stored::parsed) {
        Some(Ok(Json::Array(elements))) => elements.iter().map(Json::to_string).collect(),
        Some(Ok(Json::Object(fields))) => fields.into_iter().map(|(field, _)| field).collect(),
        _ => BTreeSet::new(),
    }
}

fn stored(values: &[Value]) -> Vec<Stored> {
    values.iter().map(Stored::from).collect()
}

/// Whether both have the same values in any order, as far as `what` shows them.
fn are_equal<'a, T: Ord>(one: &'a [Stored], other: &'a [Stored], what: impl Fn(&'a Stored) -> T) -> bool {
    let [one, other] = [one, other].map(|values| {
        let mut shown: Vec<T> = values.iter().map(&what).collect();
        shown.sort_unstable();
        shown
    });
    one == other
}

fn is_same(live: &Entry, wanted: &Entry, target: Target) -> bool {
    let whole = |value: &Stored| {
        (
            value.value.clone(),
            value.content_type.clone(),
            value.meta.clone(),
            value.expires.clone(),
        )
    };
    match target.conflicts {
        Conflicts::Set | Conflicts::Map => are_equal(&live.values, &wanted.values, |value| &value.value),
        Conflicts::Counter => are_equal(live.totals(), wanted.totals(), |total| (&total.value, &total.expires)),
        Conflicts::Siblings | Conflicts::Lww => {
            are_equal(&live.values, &wanted.values, whole) && are_equal(&live.parts, &wanted.parts, whole)
        }
    }
}

/// A batch shows no parts, and no difference between [`NO_TYPE`] and none. Where those could matter, it must show the very same write.
fn is_surely_same(live: &[Stored], wanted: &Entry) -> bool {
    let is_same = are_equal(live, &wanted.values, |value| {
        let content_type = value.content_type.as_deref().unwrap_or(NO_TYPE);
        let modified = value
            .modified
            .as_ref()
            .filter(|_| content_type == NO_TYPE || value.expires.is_some());
        (&value.value, content_type, &value.meta, &value.expires, modified)
    });
    is_same && wanted.parts.is_empty()
}
