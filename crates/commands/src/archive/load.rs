//! Restores an archive: each of its keys becomes what the export saw. Most keys are written in batches, which cost much less than single requests.
//!
//! Values are sent with their time of expiry, so the cluster's clock decides what has expired. Such a value still replaces what the key has now.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use annulus_client::{Answer, Client, Conflicts, Error, Options, Problem, Put, Quorum};

use super::{
    Contents, Dating, Entry, Selection, Stored,
    compare::may_be_lock,
    pipeline::{Batch, Job, Mode, Pipeline, Restored},
    plan::{Inventory, NOTHING, Plan, Target, has_keys},
    reader::{Checked, Source},
};
use crate::{
    failure::Failure,
    output,
    patience::{Patience, until},
    report::{Outcome, Report},
    target::without_quorums,
};

pub(crate) struct Load {
    pub(crate) client: Client,
    pub(crate) selection: Selection,
    /// Only for an import with a span. A restore knows from its backup when keys have changed.
    pub(crate) dating: Option<Dating>,
    /// Whether keys that have another value may be written.
    pub(crate) may_replace: bool,
    pub(crate) options: Options,
    pub(crate) patience: Patience,
    /// The number of batches at a time.
    pub(crate) concurrency: usize,
    /// The cluster's time when the command began, in milliseconds since the Unix epoch.
    pub(crate) now_ms: u64,
}

impl Load {
    /// Writes the selected keys of the archive. Keys that are not in the archive stay as they are. `report` gets what has become of each key.
    pub(crate) async fn run(self, archive: Source, report: &mut Report) -> Result<(), Failure> {
        let mut archive = Checked::read(archive, &self.selection.keys).map_err(|failure| failure.and(NOTHING))?;
        let inventory = Inventory {
            contents: &archive.contents,
            needs: &archive.needs,
            is_backup: false,
        };
        let plan = Plan::make(&self.client, inventory, &self.selection).await?;
        let load = &Arc::new(self);
        if !load.may_replace && load.has_any_keys(&plan).await {
            let mut existing = Existing::default();
            let done = &mut |restored: Restored| {
                if !matches!(restored.2, Outcome::Unchanged) {
                    existing.add(restored);
                }
            };
            load.pass_archive(&mut archive, &plan, Mode::FindExisting, done).await?;
            existing.refuse("the cluster has other values for keys of the archive")?;
        }
        plan.declare(&load.client, load.mode(), report).await?;
        let done = &mut |(name, size, outcome)| report.add(name, size, outcome);
        load.pass_archive(&mut archive, &plan, load.mode(), done).await
    }

    async fn has_any_keys(&self, plan: &Plan) -> bool {
        for bucket in plan.targets.keys() {
            // An account that may not list the bucket can still read its own keys.
            if has_keys(&self.client, bucket).await.unwrap_or(true) {
                return true;
            }
        }
        false
    }

    async fn pass_archive(
        self: &Arc<Self>,
        archive: &mut Checked,
        plan: &Plan,
        mode: Mode,
        done: &mut dyn FnMut(Restored),
    ) -> Result<(), Failure> {
        // The keys of an archive of one bucket do not name it.
        let only = plan
            .targets
            .keys()
            .next()
            .filter(|_| matches!(archive.contents, Contents::One { .. }));
        let (selection, mut pipeline) = (&self.selection, Pipeline::new(self, mode, &plan.targets, done));
        for entry in archive.entries() {
            let mut entry = match entry {
                Ok(entry) => entry,
                Err(why) => {
                    pipeline.report(("archive".to_owned(), 0, Outcome::Failed(why)));
                    break;
                }
            };
            let named = entry.bucket.take();
            let named = named.filter(|name| selection.bucket.as_ref().is_none_or(|wanted| wanted == name));
            let target = named.as_ref().or(only).map(|name| selection.target_of(name));
            if let Some(target) = target.filter(|_| selection.keys.has(&entry.key.0)) {
                if let Some(ttl) = selection.revive {
                    entry.revive(ttl, self.now_ms, plan.targets[target].is_strong);
                }
                let may_meet_lock = plan.targets[target].is_strong && entry.values.iter().any(may_be_lock);
                let job = if self.dating.is_some() || mode == Mode::FindExisting || may_meet_lock {
                    Job::Compare(entry)
                } else {
                    Job::Write(entry)
                };
                pipeline.add(target, job).await?;
            }
        }
        pipeline.finish().await
    }

    pub(super) fn mode(&self) -> Mode {
        if self.selection.is_dry { Mode::Dry } else { Mode::Write }
    }

    /// The options of a request that begins now.
    pub(super) fn options(&self, target: Target) -> Options {
        let mut options = until(self.patience.end(), &self.options);
        // Any region may have acknowledged a write after the span.
        if self.selection.changed.is_some() && self.selection.keeps_names() {
            let every = if target.has_regions {
                Quorum::EachQuorum
            } else {
                Quorum::Majority
            };
            options.r = options.r.filter(|r| *r != Quorum::LocalQuorum).or(Some(every));
            options.sloppy.get_or_insert(false);
        }
        // The same options serve all buckets.
        if options.r == Some(Quorum::LocalQuorum) && !target.has_regions {
            options.r = Some(Quorum::Majority);
        }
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

    pub(super) async fn restore(&self, Batch { bucket, jobs, .. }: Batch, target: Target, mode: Mode) -> Vec<Restored> {
        let (mut entries, mut compared, mut restored) = (Vec::new(), Vec::new(), Vec::new());
        for job in jobs {
            match job {
                Job::Write(entry) => entries.push(entry),
                Job::Compare(entry) => compared.push(entry),
                Job::Undo(entry, found) => {
                    let outcome = self.undo(&bucket, &entry, &found, target, mode).await;
                    restored.extend(entry.reported(&bucket, outcome));
                }
                Job::UndoTogether(keys) => restored.extend(self.undo_together(&bucket, &keys, target, mode).await),
            }
        }
        restored.extend(self.compare(&bucket, compared, target, mode).await);
        match mode {
            Mode::Write => restored.extend(self.write(&bucket, entries, target).await),
            Mode::Dry => restored.extend(entries.iter().map(|entry| written(&bucket, entry, Ok(())))),
            Mode::FindExisting => {}
        }
        restored
    }

    async fn write(&self, bucket: &str, entries: Vec<Entry>, target: Target) -> Vec<Restored> {
        let has_values = matches!(target.conflicts, Conflicts::Siblings | Conflicts::Lww);
        let is_single = |entry: &Entry| has_values && puts(entry, target).count() == 1;
        let (singles, others): (Vec<Entry>, Vec<Entry>) = entries.into_iter().partition(is_single);
        let lines = singles
            .iter()
            .flat_map(|entry| puts(entry, target).map(|put| (entry.key.0.clone(), put)));
        let lines: Vec<(Vec<u8>, Put)> = lines.collect();
        let answers = self.client.put_many(bucket, &lines, &self.options(target)).await;
        let mut answers = answers.unwrap_or_default().into_iter();
        let mut restored = Vec::new();
        for entry in singles.into_iter().chain(others) {
            // What a batch could not write is tried again alone, for as long as the user wants.
            let result = match answers.next() {
                Some(Answer::Written { .. }) => Ok(()),
                _ if has_values => self.replace(bucket, &entry, target).await,
                _ => self.merge(bucket, &entry, target).await,
            };
            restored.push(written(bucket, &entry, result));
        }
        restored
    }

    /// Writes the values of a key. With the same context, none of them replaces another one, and nodes accept a time of expiry that has passed.
    async fn replace(&self, bucket: &str, entry: &Entry, target: Target) -> Result<(), String> {
        let (key, puts): (_, Vec<Put>) = (&entry.key.0, puts(entry, target).collect());
        let context = match &puts[..] {
            [put] if target.is_strong => {
                return self.learn(self.overwrite(bucket, key, put.clone(), &self.options(target)).await);
            }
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
    pub(super) async fn overwrite(&self, bucket: &str, key: &[u8], put: Put, options: &Options) -> Result<(), Error> {
        let context = put.context.clone();
        let is_too_late = |problem: &Problem| problem.facts.get("parameter").is_some_and(|name| name == "expires");
        let written = match self.client.put(bucket, key, put, options).await {
            Err(error) if error.problem().is_some_and(is_too_late) => {
                self.client.delete(bucket, key, context.as_ref(), options).await
            }
            written => written,
        };
        written.map(drop)
    }
}

/// The keys that a pass with [`Mode::FindExisting`] finds in the way.
#[derive(Default)]
pub(super) struct Existing {
    pub(super) names: BTreeSet<String>,
    failure: Option<String>,
}

impl Existing {
    /// So many are named.
    const NAMED: usize = 5;

    pub(super) fn add(&mut self, (name, _, outcome): Restored) {
        match outcome {
            Outcome::Failed(why) => self.failure = Some(format!("{name}: {why}")),
            Outcome::Misfit | Outcome::Kept(_) | Outcome::Expired => {}
            _ => drop(self.names.insert(name)),
        }
        if self.names.len() > Self::NAMED {
            self.names.pop_last();
        }
    }

    /// Fails if there are any. `what` begins the message.
    pub(super) fn refuse(self, what: &str) -> Result<(), Failure> {
        if let Some(why) = self.failure {
            return Err(Failure::new(why).and(NOTHING));
        }
        let names: Vec<&str> = self.names.iter().map(|name| name.trim_start_matches("key ")).collect();
        names.is_empty().ok_or_else(|| {
            Failure::new(format!("{what}, such as {}; {NOTHING}", names.join(", "))).advise(
                "To overwrite or delete these keys, add --replace. With --replace --dry-run, you see what would change. To use another bucket, add --bucket and --into.",
            )
        })
    }
}

/// The writes that restore a key with values, the oldest first.
pub(super) fn puts(entry: &Entry, target: Target) -> impl Iterator<Item = Put> {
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

/// How reports name a key.
pub(super) fn name_of(bucket: &str, key: &[u8]) -> String {
    format!("key {bucket}/{}", output::key(key))
}

fn written(bucket: &str, entry: &Entry, result: Result<(), String>) -> Restored {
    let has_expired = |value: &Stored| value.lifetime() == Some(Duration::ZERO);
    let outcome = match result {
        Ok(()) if entry.values.iter().chain(&entry.parts).all(has_expired) => Outcome::Expired,
        Ok(()) => Outcome::Done,
        Err(why) => Outcome::Failed(why),
    };
    (name_of(bucket, &entry.key.0), entry.size(), outcome)
}
