//! Restores keys that may exist: reads each one, and writes it only if it is selected and differs.
//!
//! A batch of reads settles most keys. The others are read again, exactly, and written with the context of that read.
//!
//! With a span, each key is written by one request, which keeps what a client has written since the read: as a sibling, or because the request
//! is conditional. So a restore that is killed leaves no key half written, which would count as changed after the span. Siblings go in one
//! batch, unless they are too large for it.

use std::collections::BTreeSet;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::Duration;

use annulus_backup::Verdict;
use annulus_causality::MAX_REVISION;
use annulus_client::{Answer, BackupRequests, Condition, Conflicts, Error, Exact, Operation, Options, Put, Value};

use super::{
    COPY, Entry, Load, Stored,
    load::{name_of, puts},
    merged::contents,
    pipeline::{BYTES, KEYS, Mode, Restored},
    plan::Target,
};
use crate::{report::Outcome, when::now_ms};

/// The keys of the first batch of reads. Then it is known how large the values are.
const FIRST_READS: usize = 8;
/// How often a key is tried that clients keep changing.
pub(super) const ATTEMPTS: usize = 5;
pub(super) const HALF_WRITTEN: &str =
    "it may have only some of its siblings; look at it, and then restore it with --key, without a span";
pub(super) const BUSY: &str = "clients keep changing it";
const LONGEST_LOCK: Duration = Duration::from_secs(3600);
/// The content type that a batch shows for a value without one.
pub(super) const NO_TYPE: &str = "application/octet-stream";

impl Load {
    pub(super) async fn compare(&self, bucket: &str, entries: Vec<Entry>, target: Target, mode: Mode) -> Vec<Restored> {
        let (mut restored, mut rest, mut count) = (Vec::new(), &entries[..], FIRST_READS);
        while let Some(entries) = rest.split_off(..count.min(rest.len())).filter(|next| !next.is_empty()) {
            let get = |entry: &Entry| Operation::Get {
                bucket: bucket.to_owned(),
                key: entry.key.0.clone(),
            };
            let answers = match entries {
                // For one key, a batch saves no request.
                [_] => Vec::new(),
                _ => {
                    let gets: Vec<Operation> = entries.iter().map(get).collect();
                    self.client
                        .batch(&gets, &self.options(target))
                        .await
                        .unwrap_or_default()
                }
            };
            let mut answers = answers.into_iter();
            let mut bytes = 1;
            for entry in entries {
                let seen = match answers.next() {
                    Some(Answer::Read(read)) => Some(stored(read.values())),
                    _ => None,
                };
                bytes += seen.iter().flatten().map(|value| value.value.len()).sum::<usize>();
                let outcome = match seen {
                    Some(live) if live.is_empty() && (entry.values.is_empty() || mode == Mode::FindExisting) => {
                        Ok(None)
                    }
                    Some(live) if let Break(outcome) = self.select(&live, entry, target) => Ok(outcome),
                    Some(live) if is_surely_same(&live, entry) => Ok(Some(Outcome::Unchanged)),
                    _ => self.settle(bucket, entry, target, mode).await,
                };
                restored.extend(entry.reported(bucket, outcome));
            }
            count = (BYTES * entries.len() / bytes).clamp(1, KEYS);
        }
        restored
    }

    /// Breaks if the span of an import leaves the key out, with an outcome if the user should hear of it.
    fn select(&self, live: &[Stored], entry: &Entry, target: Target) -> ControlFlow<Option<Outcome>> {
        match self
            .dating
            .map(|dating| dating.judge(live, &entry.values, target, now_ms()))
        {
            None | Some(Verdict::Undo) => Continue(()),
            Some(Verdict::Kept(why)) => Break(Some(Outcome::Kept(why))),
            Some(Verdict::Outside | Verdict::Unknown) => Break(None),
        }
    }

    /// `None` if the key is not selected, or has no value on either side.
    async fn settle(&self, bucket: &str, entry: &Entry, target: Target, mode: Mode) -> Result<Option<Outcome>, String> {
        for _ in 0..ATTEMPTS {
            let (seen, live) = self.read(bucket, entry, target).await?;
            if is_left_out(&live, entry, mode) {
                return self.forget(bucket, entry, &seen, mode).await.map(|()| None);
            }
            if let Break(outcome) = self.select(&live.values, entry, target) {
                return Ok(outcome);
            }
            if is_same(&live, entry, target) {
                self.forget(bucket, entry, &seen, mode).await?;
                return Ok(Some(Outcome::Unchanged));
            }
            if self.spares_lock(&live, target) {
                return Ok(Some(Outcome::Locked));
            }
            if mode != Mode::Write {
                return Ok(Some(entry.outcome()));
            }
            let outcome = if has_contents(entry, target) && self.selection.changed.is_none() {
                self.merge(bucket, entry, target).await.map(|()| Some(Outcome::Done))?
            } else {
                match self.write_seen(bucket, entry, &seen, target, None).await? {
                    Err(error) if error.status() == Some(412) => continue,
                    written => self.conclude(written, entry, target)?,
                }
            };
            return self.forget(bucket, entry, &seen, mode).await.map(|()| outcome);
        }
        Err(BUSY.to_owned())
    }

    /// Whether a key stays as it is, because somebody may hold it as a lock.
    pub(super) fn spares_lock(&self, live: &Entry, target: Target) -> bool {
        let has_values = target.is_strong && target.conflicts != Conflicts::Counter;
        has_values && !self.selection.breaks_locks && live.values.iter().any(may_be_lock)
    }

    /// Tells the cluster that the key's writes since the point are undone, so that it executes their retries. Writes after the read `seen` stay done.
    pub(super) async fn forget(&self, bucket: &str, entry: &Entry, seen: &Exact, mode: Mode) -> Result<(), String> {
        let revision = seen.values.first().and_then(|value| value.revision);
        match entry
            .undoes_after
            .filter(|after| mode == Mode::Write && revision != Some(*after))
        {
            Some(after) => self.learn(
                BackupRequests(&self.client)
                    .forget(bucket, &entry.key.0, after, revision.unwrap_or(MAX_REVISION))
                    .await,
            ),
            None => Ok(()),
        }
    }

    /// The outcome of a key's last write.
    pub(super) fn conclude(
        &self,
        written: Result<(), Error>,
        entry: &Entry,
        target: Target,
    ) -> Result<Option<Outcome>, String> {
        match self.learn(written) {
            // If some siblings were written, the key has changed after the span. A second run would skip it.
            Err(why) if self.selection.changed.is_some() && has_siblings(entry, target) => {
                Err(format!("{why}; {HALF_WRITTEN}"))
            }
            written => written.map(|()| Some(entry.outcome())),
        }
    }

    /// What the cluster has of a key: the answer, and the same as an entry.
    pub(super) async fn read(&self, bucket: &str, entry: &Entry, target: Target) -> Result<(Exact, Entry), String> {
        let seen = self.learn(self.client.get_exact(bucket, &entry.key.0, &self.options(target)).await)?;
        let live = Entry::new(None, Vec::new(), stored(&seen.values), stored(&seen.parts));
        Ok((seen, live))
    }

    /// Replaces or deletes what a read has seen, without another read. `attempts` limits those of each request.
    ///
    /// The outer error is about the entry, and the inner one is the cluster's.
    pub(super) async fn write_seen(
        &self,
        bucket: &str,
        entry: &Entry,
        seen: &Exact,
        target: Target,
        attempts: Option<u32>,
    ) -> Result<Result<(), Error>, String> {
        if !has_contents(entry, target) {
            return Ok(self.write_over(bucket, entry, seen, target, attempts).await);
        }
        let options = self.options_with(target, attempts);
        let replaced = self.client.replace_contents(
            bucket,
            &entry.key.0,
            contents(entry, target)?,
            (target.conflicts == Conflicts::Counter).then_some(COPY),
            seen,
            &options,
        );
        Ok(replaced.await.map(drop))
    }

    fn options_with(&self, target: Target, attempts: Option<u32>) -> Options {
        Options {
            attempts,
            ..self.options(target)
        }
    }

    async fn write_over(
        &self,
        bucket: &str,
        entry: &Entry,
        seen: &Exact,
        target: Target,
        attempts: Option<u32>,
    ) -> Result<(), Error> {
        let options = || self.options_with(target, attempts);
        let (key, keeps_later_writes) = (&entry.key.0, self.selection.changed.is_some());
        // There, a context is a condition.
        let is_conditional = target.is_strong || target.conflicts == Conflicts::Counter;
        let may_take_lock = entry.values.iter().any(may_be_lock);
        let context = (keeps_later_writes || may_take_lock || !is_conditional).then(|| seen.context.clone());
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

impl Entry {
    /// The outcome of writing it.
    pub(super) fn outcome(&self) -> Outcome {
        if self.values.is_empty() {
            Outcome::Deleted
        } else {
            Outcome::Done
        }
    }

    /// Its line in the report, if it has one.
    pub(super) fn reported(&self, bucket: &str, outcome: Result<Option<Outcome>, String>) -> Option<Restored> {
        let outcome = outcome.unwrap_or_else(|why| Some(Outcome::Failed(why)))?;
        Some((name_of(bucket, &self.key.0), self.size(), outcome))
    }
}

/// Nothing marks a lock. But it expires, and either does so soon, or names a holder.
pub(super) fn may_be_lock(value: &Stored) -> bool {
    value
        .lifetime()
        .is_some_and(|left| is_holder(value) || left <= LONGEST_LOCK)
}

/// The libraries name the holder of a lock by 32 hexadecimal digits.
pub(super) fn is_holder(value: &Stored) -> bool {
    value.value.len() == 32 && value.value.iter().all(u8::is_ascii_hexdigit)
}

/// Whether a key gets no outcome, because it has no value.
pub(super) fn is_left_out(live: &Entry, wanted: &Entry, mode: Mode) -> bool {
    live.values.is_empty() && (wanted.values.is_empty() || mode == Mode::FindExisting)
}

pub(super) fn has_siblings(entry: &Entry, target: Target) -> bool {
    target.conflicts == Conflicts::Siblings && puts(entry, target).count() > 1
}

/// Whether it is a counter, a set or a map that has a value.
fn has_contents(entry: &Entry, target: Target) -> bool {
    !matches!(target.conflicts, Conflicts::Siblings | Conflicts::Lww) && !entry.values.is_empty()
}

fn stored(values: &[Value]) -> Vec<Stored> {
    values.iter().map(Stored::from).collect()
}

/// Whether both have the same values in any order, as far as `what` shows them.
pub(super) fn are_equal<'a, T: Ord>(one: &'a [Stored], other: &'a [Stored], what: impl Fn(&'a Stored) -> T) -> bool {
    let [one, other] = [one, other].map(|values| {
        let mut shown: Vec<T> = values.iter().map(&what).collect();
        shown.sort_unstable();
        shown
    });
    one == other
}

pub(super) fn is_same(live: &Entry, wanted: &Entry, target: Target) -> bool {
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
            // It does not matter how often a value is there.
            let all = |entry: &Entry| -> BTreeSet<_> { entry.values.iter().chain(&entry.parts).map(whole).collect() };
            are_equal(&live.values, &wanted.values, whole) && all(live) == all(wanted)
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
            .filter(|_| content_type == NO_TYPE || value.expires.is_some() || wanted.undoes_after.is_some());
        (&value.value, content_type, &value.meta, &value.expires, modified)
    });
    is_same && wanted.parts.is_empty()
}
