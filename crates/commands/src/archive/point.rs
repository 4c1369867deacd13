//! Restores a point of a backup: the selected keys become what they were, and those that did not exist are deleted.

use std::{collections::BTreeMap, sync::Arc, vec};

use annulus_backup::{Batches, Facts, Keys, Kind, Span, StoredKey, Undo, Verdict, Wanted};
use annulus_causality::{Object, Version, etag};
use annulus_client::{Bucket, Context, Value};

use super::{
    Contents, Entry, Load, Stored,
    compare::may_be_lock,
    disks::conflicts,
    has_ordinary_value,
    load::{Existing, name_of},
    needs::Needs,
    pipeline::{Job, Mode, Pipeline, Restored},
    plan::{Inventory, NOTHING, Plan, Target},
    undo::Found,
};
use crate::{
    backup::live::LiveChanges,
    failure::Failure,
    keys::Keys as Pages,
    report::{Outcome, Report},
};

const UNKNOWN: &str = "it may have been deleted again after the span; to restore it anyway, leave out --changed-until";

/// What a backup has of the selected buckets.
pub(crate) struct FromBackup {
    pub(crate) keys: Keys,
    pub(crate) buckets: BTreeMap<String, Facts>,
    pub(crate) declarations: BTreeMap<String, Bucket>,
    /// Only if a span is undone in the buckets that the keys came from. `keys` then reach up to the present.
    pub(crate) in_place: Option<(Undo, Arc<LiveChanges>)>,
    /// The changes that must not include a part of an atomic batch.
    pub(crate) undone: Option<Span>,
    /// The time of the point.
    pub(crate) time_ms: u64,
    /// Only if the keys go back to the buckets that they came from: the point has all writes until this time.
    pub(crate) goes_back_to_ms: Option<u64>,
}

impl Load {
    /// Checks everything first. `report` gets what has become of each key.
    pub(crate) async fn run_backup(self, backup: &FromBackup, report: &mut Report) -> Result<(), Failure> {
        let load = &Arc::new(self);
        let needs = load.needs_of(backup).map_err(|failure| failure.and(NOTHING))?;
        let contents = &Contents::All {
            declarations: backup.declarations.clone(),
        };
        let inventory = Inventory {
            contents,
            needs: &needs,
            is_backup: true,
        };
        let plan = Plan::make(&load.client, inventory, &load.selection).await?;
        let mut batches = BTreeMap::new();
        if let Some(span) = backup.undone.filter(|_| load.selection.keeps_names()) {
            for (bucket, _) in backup.buckets.iter().filter(|(_, facts)| facts.kind.is_strong) {
                let undone = load.check_batches(backup, bucket, span);
                batches.insert(bucket.as_str(), undone.map_err(|failure| failure.and(NOTHING))?);
            }
        }
        if !load.may_replace {
            let existing = load.find_existing(backup, &plan).await;
            let existing = existing.map_err(|failure| failure.and(NOTHING))?;
            existing.refuse("the cluster has keys in the selection")?;
        }
        plan.declare(&load.client, load.mode(), report).await?;
        load.pass(backup, &plan, &batches, load.mode(), &mut |(name, size, outcome)| {
            report.add(name, size, outcome)
        })
        .await
    }

    fn needs_of(&self, backup: &FromBackup) -> Result<BTreeMap<Option<String>, Needs>, Failure> {
        let mut all = BTreeMap::new();
        for (bucket, facts) in &backup.buckets {
            let mut needs = Needs::default();
            for stored in backup.keys.of_bucket(bucket, b"")? {
                let stored = stored?;
                let (entry, conflicts) = (self.entry(backup, &stored, *facts), conflicts(facts.kind.conflicts));
                if self.selection.keys.has(&stored.key)
                    && !entry.values.is_empty()
                    && !has_ordinary_value(conflicts, &entry.values)
                {
                    needs.add(&entry, conflicts);
                }
            }
            all.insert(Some(bucket.clone()), needs);
        }
        Ok(all)
    }

    /// What a key is to become. What has expired by now is left out, unless it is revived.
    fn entry(&self, backup: &FromBackup, stored: &StoredKey, facts: Facts) -> Entry {
        let revive = self.selection.revive;
        let at_ms = revive.map_or(self.now_ms, |_| backup.time_ms);
        let mut entry = entry_at(&stored.key, &stored.object, facts, at_ms);
        if let Some(ttl) = revive {
            entry.revive(ttl, self.now_ms, facts.kind.is_strong);
        }
        // A revision is at least its time in microseconds.
        let revision = stored.object.latest().and_then(|latest| latest.revision).map(u64::from);
        let time_ms = backup.goes_back_to_ms.filter(|_| facts.kind.is_strong);
        entry.undoes_after = time_ms.map(|time_ms| revision.unwrap_or(time_ms * 1000));
        entry
    }

    pub(super) fn verdict(&self, backup: &FromBackup, bucket: &str, span: Span, stored: &StoredKey) -> Verdict {
        match &backup.in_place {
            _ if !self.selection.keys.has(&stored.key) => Verdict::Outside,
            Some((undo, _)) => undo.judge(bucket, stored),
            None => span.judge(stored),
        }
    }

    /// Some of the selected keys that have a value.
    async fn find_existing(self: &Arc<Self>, backup: &FromBackup, plan: &Plan) -> Result<Existing, Failure> {
        let mut existing = Existing::default();
        if let (None, wanted @ Wanted::Prefix(_)) = (&self.selection.changed, &self.selection.keys) {
            for bucket in plan.targets.keys() {
                if let Some(key) = Listing::of(self, bucket, wanted).next().await? {
                    existing.names.insert(name_of(bucket, &key));
                    break;
                }
            }
            return Ok(existing);
        }
        let done = &mut |restored| existing.add(restored);
        self.pass(backup, plan, &BTreeMap::new(), Mode::FindExisting, done)
            .await?;
        Ok(existing)
    }

    async fn pass(
        self: &Arc<Self>,
        backup: &FromBackup,
        plan: &Plan,
        batches: &BTreeMap<&str, Batches>,
        mode: Mode,
        done: &mut dyn FnMut(Restored),
    ) -> Result<(), Failure> {
        let mut pipeline = Pipeline::new(self, mode, &plan.targets, done);
        for (bucket, facts) in &backup.buckets {
            let target = self.selection.target_of(bucket);
            let (from, to) = ((bucket.as_str(), *facts), (target, plan.targets[target]));
            match self.selection.changed {
                Some(span) => {
                    self.add_span(&mut pipeline, backup, (span, batches.get(bucket.as_str())), from, to)
                        .await?
                }
                None => self.add_bucket(&mut pipeline, backup, from, to).await?,
            }
        }
        pipeline.finish().await
    }

    /// Goes through the keys of the backup and those of the cluster together. Both are in order.
    async fn add_bucket(
        &self,
        pipeline: &mut Pipeline<'_>,
        backup: &FromBackup,
        (bucket, facts): (&str, Facts),
        (name, target): (&str, Target),
    ) -> Result<(), Failure> {
        let mut listing = Listing::of(self, name, &self.selection.keys);
        let is_selected = |stored: &StoredKey| self.selection.keys.has(&stored.key);
        let stored_keys = backup.keys.of_bucket(bucket, b"")?;
        let mut stored_keys = stored_keys.filter(|stored| stored.as_ref().map_or(true, is_selected));
        let (mut next_stored, mut next_listed) = (stored_keys.next().transpose()?, listing.next().await?);
        loop {
            let listed =
                next_listed.take_if(|listed| next_stored.as_ref().is_none_or(|stored| listed[..] <= stored.key[..]));
            let stored = next_stored.take_if(|stored| listed.as_ref().is_none_or(|listed| stored.key == listed[..]));
            let is_listed = listed.is_some();
            if is_listed {
                next_listed = listing.next().await?;
            }
            if stored.is_some() {
                next_stored = stored_keys.next().transpose()?;
            }
            let stored = match (stored, listed) {
                (Some(stored), _) => stored,
                (None, Some(key)) => StoredKey::absent(key.into()),
                (None, None) => return Ok(()),
            };
            let entry = self.entry(backup, &stored, facts);
            if entry.values.is_empty() && !entry_at(b"", &stored.object, facts, backup.time_ms).values.is_empty() {
                pipeline.report((name_of(name, &entry.key.0), 0, Outcome::Expired));
            }
            // A batch of writes could take a lock that was acquired after the listing, and would not tell the cluster what it undoes.
            let needs_care = entry.undoes_after.is_some() || (target.is_strong && entry.values.iter().any(may_be_lock));
            if has_ordinary_value(target.conflicts, &entry.values) {
                pipeline.report((name_of(name, &entry.key.0), 0, Outcome::Misfit));
            } else if is_listed || (needs_care && !entry.values.is_empty()) {
                pipeline.add(name, Job::Compare(entry)).await?;
            } else if !entry.values.is_empty() {
                pipeline.add(name, Job::Write(entry)).await?;
            }
        }
    }

    /// Goes through the keys of the backup. They say which have changed in the span, so no other key is read.
    async fn add_span(
        &self,
        pipeline: &mut Pipeline<'_>,
        backup: &FromBackup,
        (span, batches): (Span, Option<&Batches>),
        (bucket, facts): (&str, Facts),
        (name, target): (&str, Target),
    ) -> Result<(), Failure> {
        let mut by_tag: BTreeMap<Vec<u8>, Vec<(Entry, Found)>> = BTreeMap::new();
        for stored in backup.keys.of_bucket(bucket, b"")? {
            let stored = stored?;
            let outcome = match self.verdict(backup, bucket, span, &stored) {
                Verdict::Outside => continue,
                Verdict::Kept(why) => Outcome::Kept(why),
                Verdict::Unknown => Outcome::Failed(UNKNOWN.to_owned()),
                Verdict::Undo => match self.entry(backup, &stored, facts) {
                    entry if has_ordinary_value(target.conflicts, &entry.values) => Outcome::Misfit,
                    entry => {
                        let has_companion = batches.is_some_and(|batches| batches.companion(&stored, span).is_some());
                        match self.job(backup, entry, &stored, facts) {
                            Job::Undo(entry, found) if has_companion => {
                                by_tag.entry(stored.tag()).or_default().push((entry, found));
                            }
                            job => pipeline.add(name, job).await?,
                        }
                        continue;
                    }
                },
            };
            pipeline.report((name_of(name, &stored.key), 0, outcome));
        }
        for keys in by_tag.into_values() {
            pipeline.add(name, Job::UndoTogether(keys)).await?;
        }
        Ok(())
    }

    fn job(&self, backup: &FromBackup, entry: Entry, stored: &StoredKey, facts: Facts) -> Job {
        let Some((_, changes)) = &backup.in_place else {
            return Job::Compare(entry);
        };
        let found = Found {
            values: entry_at(b"", &stored.newest, facts, self.now_ms).values,
            changes: Arc::clone(changes),
        };
        Job::Undo(entry, found)
    }
}

fn entry_at(key: &[u8], object: &Object, facts: Facts, time_ms: u64) -> Entry {
    Entry::of_object(None, key, object, facts.kind.conflicts, time_ms)
}

/// Keys of the cluster, in order.
struct Listing {
    keys: vec::IntoIter<Vec<u8>>,
    rest: Option<Pages>,
}

impl Listing {
    fn of(load: &Load, bucket: &str, wanted: &Wanted) -> Self {
        let (keys, rest) = match wanted {
            Wanted::Key(key) => (vec![key.clone()], None),
            Wanted::Prefix(prefix) => (Vec::new(), Some(Pages::new(&load.client, bucket, prefix.clone(), None))),
        };
        let keys = keys.into_iter();
        Listing { keys, rest }
    }

    async fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        while self.keys.len() == 0
            && let Some(rest) = &mut self.rest
            && let Some(page) = rest.next_page().await?
        {
            self.keys = page.into_iter();
        }
        Ok(self.keys.next())
    }
}

/// What a read of this object would have returned at that time.
pub(crate) fn values_at(object: &Object, kind: Kind, time_ms: u64) -> Vec<Value> {
    // In a strong bucket, only a write ends a value.
    let shown = object.shown(if kind.is_strong { 0 } else { time_ms }, kind.conflicts);
    let revision = object.latest().and_then(|latest| latest.revision).map(u64::from);
    let etag = match revision {
        Some(revision) => format!("\"{revision}\""),
        None => format!("\"{:032x}\"", etag(&shown.iter().collect::<Vec<_>>())),
    };
    let value = |version: &Version| {
        let Stored {
            value,
            content_type,
            meta,
            expires,
            modified,
        } = Stored::from(version);
        Value {
            bytes: value,
            content_type,
            meta,
            modified,
            expires,
            context: Context::new(""),
            etag: Some(etag.clone()),
            revision,
            replicas: None,
            region: None,
        }
    };
    shown.iter().map(value).collect()
}
