//! Restores an archive: each of its keys becomes what the export saw. Most keys are written in batches, which cost much less than single requests.
//!
//! Values are sent with their time of expiry, so the cluster's clock decides what has expired. Such a value still replaces what the key has now.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use annulus_client::{Answer, Client, Conflicts, Error, Options, Problem, Put};

use super::{
    Entry, Stored,
    plan::{Plan, Target},
    reader::{Checked, Source},
};
use crate::client::{
    each::each_within,
    failure::Failure,
    output,
    patience::{Patience, until},
    report::{Outcome, Report},
    target::without_quorums,
};

/// A batch ends when it has so many keys, or so many bytes.
const KEYS: usize = 200;
const BYTES: usize = 1 << 20;

/// The most bytes of values that are sent at the same time. Their requests take a few times as much memory.
const IN_PROGRESS: usize = 32 << 20;

/// What became of a key: its name, its size and the outcome.
type Restored = (String, u64, Outcome);

pub(crate) struct Load {
    pub(crate) client: Client,
    /// The only bucket to restore. If the archive has only one, it may have had another name. `None` for all buckets of the archive.
    pub(crate) bucket: Option<String>,
    pub(crate) options: Options,
    pub(crate) patience: Patience,
}

impl Load {
    /// Writes all keys of the archive. Keys that are not in the archive stay as they are. `report` gets what has become of each key.
    pub(crate) async fn run(self, archive: Source, concurrency: usize, report: &mut Report) -> Result<(), Failure> {
        let archive = Checked::read(archive)?;
        let plan = Plan::make(&self.client, &archive, self.bucket.as_deref()).await?;
        plan.declare(&self.client, report).await?;
        let targets = plan.targets;
        let entries = archive.entries().filter_map(|entry| match entry {
            Ok(mut entry) => {
                // The keys of an archive of one bucket do not name it.
                let bucket = entry.bucket.take().or_else(|| targets.keys().next().cloned())?;
                targets.contains_key(&bucket).then_some(Ok((bucket, entry)))
            }
            Err(why) => Some(Err(why)),
        });
        let load = Arc::new(self);
        let work = |batch: Result<Batch, String>| {
            let load = Arc::clone(&load);
            let batch = batch.map(|batch| (targets[&batch.bucket], batch));
            async move {
                match batch {
                    Ok((target, batch)) => load.restore(batch, target).await,
                    Err(why) => vec![("archive".to_owned(), 0, Outcome::Failed(why))],
                }
            }
        };
        let done = |restored: Vec<Restored>| {
            for (name, size, outcome) in restored {
                report.add(name, size, outcome);
            }
        };
        let size = |batch: &Result<Batch, String>| batch.as_ref().map_or(0, |batch| batch.bytes);
        each_within(batches(entries), (concurrency, IN_PROGRESS), size, work, done).await
    }

    /// The options of a request that begins now.
    pub(super) fn options(&self, target: Target) -> Options {
        let options = until(self.patience.end(), &self.options);
        if target.is_strong {
            without_quorums(&options)
        } else {
            options
        }
    }

    /// Must be called with the result of each request.
    pub(super) fn learn<T>(&self, result: Result<T, Error>) -> Result<T, String> {
        self.patience.learn(&result);
        result.map_err(|error| error.to_string())
    }

    async fn restore(&self, Batch { bucket, entries, .. }: Batch, target: Target) -> Vec<Restored> {
        let has_values = matches!(target.conflicts, Conflicts::Siblings | Conflicts::Lww);
        let is_single = |entry: &Entry| has_values && puts(entry, target).count() == 1;
        let (singles, others): (Vec<Entry>, Vec<Entry>) = entries.into_iter().partition(is_single);
        let lines = singles
            .iter()
            .flat_map(|entry| puts(entry, target).map(|put| (entry.key.0.clone(), put)));
        let lines: Vec<(Vec<u8>, Put)> = lines.collect();
        let answers = self.client.put_many(&bucket, &lines, &self.options(target)).await;
        let mut answers = answers.unwrap_or_default().into_iter();
        let mut restored = Vec::new();
        for entry in singles.into_iter().chain(others) {
            // What a batch could not write is tried again alone, for as long as the user wants.
            let result = match answers.next() {
                Some(Answer::Written { .. }) => Ok(()),
                _ if has_values => self.replace(&bucket, &entry, target).await,
                _ => self.merge(&bucket, &entry, target).await,
            };
            let has_expired = |value: &Stored| value.lifetime() == Some(Duration::ZERO);
            let outcome = match result {
                Ok(()) if entry.values.iter().chain(&entry.parts).all(has_expired) => Outcome::Expired,
                Ok(()) => Outcome::Done,
                Err(why) => Outcome::Failed(why),
            };
            restored.push((
                format!("key {bucket}/{}", output::key(&entry.key.0)),
                entry.size(),
                outcome,
            ));
        }
        restored
    }

    /// Writes the values of a key. With the same context, none of them replaces another one, and nodes accept a time of expiry that has passed.
    async fn replace(&self, bucket: &str, entry: &Entry, target: Target) -> Result<(), String> {
        let (key, puts): (_, Vec<Put>) = (&entry.key.0, puts(entry, target).collect());
        let context = match &puts[..] {
            [put] if target.is_strong => return self.overwrite(bucket, key, put.clone(), target).await,
            [Put { expires: None, .. }] => None,
            _ => Some(
                self.learn(self.client.head(bucket, key, &self.options(target)).await)?
                    .context,
            ),
        };
        for put in puts {
            let put = Put {
                context: context.clone(),
                ..put
            };
            self.learn(self.client.put(bucket, key, put, &self.options(target)).await)?;
        }
        Ok(())
    }

    /// Writes a key of a strong bucket, or deletes it if the node finds that the value has expired.
    async fn overwrite(&self, bucket: &str, key: &[u8], put: Put, target: Target) -> Result<(), String> {
        let is_too_late = |problem: &Problem| problem.facts.get("parameter").is_some_and(|name| name == "expires");
        let written = match self.client.put(bucket, key, put, &self.options(target)).await {
            Err(error) if error.problem().is_some_and(is_too_late) => {
                self.client.delete(bucket, key, None, &self.options(target)).await
            }
            written => written,
        };
        self.learn(written).map(drop)
    }
}

/// The writes that restore a key with values, the oldest first.
fn puts(entry: &Entry, target: Target) -> impl Iterator<Item = Put> {
    let all = || entry.values.iter().chain(&entry.parts);
    // The parts equal the value, but expire later. A strong bucket keeps only the one that lasts longest.
    let longest = all().max_by_key(|stored| (stored.expires.is_none(), &stored.expires));
    let others = (!target.is_strong).then(all).into_iter().flatten();
    others
        .chain(longest.filter(|_| target.is_strong))
        .map(move |stored| Put {
            bytes: stored.value.clone(),
            content_type: stored.content_type.clone(),
            meta: stored.meta.clone(),
            expires: stored.expires.clone(),
            ttl: (target.has_ttl && stored.expires.is_none()).then_some(Duration::MAX),
            ..Put::default()
        })
}

/// Keys of one bucket that are restored together.
struct Batch {
    bucket: String,
    entries: Vec<Entry>,
    bytes: usize,
}

/// About how many bytes of memory a key takes. Its values may be the smallest part.
fn memory_of(entry: &Entry) -> usize {
    let of_value = |value: &Stored| {
        let meta = value
            .meta
            .iter()
            .map(|(name, text)| name.len() + text.len() + 2 * size_of::<String>());
        size_of::<Stored>() + value.value.len() + meta.sum::<usize>()
    };
    entry.key.0.len() + entry.values.iter().chain(&entry.parts).map(of_value).sum::<usize>()
}

fn batches(
    entries: impl Iterator<Item = Result<(String, Entry), String>>,
) -> impl Iterator<Item = Result<Batch, String>> {
    let mut entries = entries;
    // An archive from data directories mixes the buckets, so each of them has a batch that grows.
    let (mut growing, mut held): (BTreeMap<String, Batch>, usize) = (BTreeMap::new(), 0);
    std::iter::from_fn(move || {
        loop {
            let (bucket, entry) = match entries.next() {
                Some(Ok(next)) => next,
                Some(Err(why)) => return Some(Err(why)),
                None => return growing.pop_first().map(|(_, batch)| Ok(batch)),
            };
            let batch = growing.entry(bucket.clone()).or_insert_with(|| Batch {
                bucket: bucket.clone(),
                entries: Vec::new(),
                bytes: 0,
            });
            let bytes = memory_of(&entry);
            batch.bytes += bytes;
            held += bytes;
            batch.entries.push(entry);
            let full = if batch.entries.len() >= KEYS || batch.bytes >= BYTES {
                growing.remove(&bucket)
            } else if held > IN_PROGRESS {
                // With very many buckets, their batches together must stay small, too.
                growing.pop_first().map(|(_, batch)| batch)
            } else {
                None
            };
            if let Some(batch) = full {
                held -= batch.bytes;
                return Some(Ok(batch));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_have_one_bucket_and_end_at_their_limits() {
        let entry = |bucket: &str, size: usize| {
            let value = Stored {
                value: vec![0; size].into(),
                content_type: None,
                meta: BTreeMap::new(),
                expires: None,
                modified: None,
            };
            let entry = Entry::new(None, vec![1], vec![value], Vec::new());
            Ok((bucket.to_owned(), entry))
        };
        let sizes = |entries: Vec<Result<(String, Entry), String>>| -> Vec<Result<(String, usize), String>> {
            batches(entries.into_iter())
                .map(|batch| batch.map(|batch| (batch.bucket, batch.entries.len())))
                .collect()
        };
        let of = |bucket: &str, keys: usize| Ok((bucket.to_owned(), keys));
        assert_eq!(
            sizes((0..=KEYS).map(|_| entry("b", 1)).collect()),
            [of("b", KEYS), of("b", 1)]
        );
        assert_eq!(sizes(vec![entry("b", BYTES), entry("b", 1)]), [of("b", 1), of("b", 1)]);
        let mixed = vec![entry("b", 1), entry("a", 1), entry("b", 1)];
        assert_eq!(sizes(mixed), [of("a", 1), of("b", 2)]);
        let broken = vec![entry("b", 1), Err("cut".to_owned())];
        assert_eq!(sizes(broken), [Err("cut".to_owned()), of("b", 1)]);
    }
}
