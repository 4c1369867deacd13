//! Restores a point of a backup: the selected keys become what they were, and those that did not exist are deleted.

use std::{collections::BTreeMap, sync::Arc, vec};

use annulus_backup::{Facts, Keys, Kind, Span, StoredKey, Undo, Verdict, Wanted};
use annulus_causality::{Object, Version, etag};
use annulus_client::{Bucket, Context, Page, Value};

use super::{
    Contents, Entry, Load, Stored,
    disks::conflicts,
    has_ordinary_value,
    load::name_of,
    needs::Needs,
    pipeline::{Job, Mode, Pipeline, Restored},
    plan::{Inventory, NOTHING, Plan, Target},
    undo::Found,
};
use crate::{
    backup::live::LiveChanges,
    bucket::{declaration_of, is_strong},
    failure::Failure,
    report::{Outcome, Report},
};

/// Keys per page of a listing.
const PAGE: usize = 1000;

const UNKNOWN: &str = "it may have been deleted again after the span; to restore it anyway, leave out --changed-until";

/// What a backup has of the selected buckets.
pub(crate) struct FromBackup {
    pub(crate) keys: Keys,
    pub(crate) buckets: BTreeMap<String, Facts>,
    pub(crate) declarations: BTreeMap<String, Bucket>,
    /// Only if a span is undone in the buckets that the keys came from. `keys` then reach up to the present.
    pub(crate) in_place: Option<(Undo, Arc<LiveChanges>)>,
    /// Whether keys that have a value may be selected.
    pub(crate) may_replace: bool,
}

impl Load {
    /// Checks everything first. `report` gets what has become of each key.
    pub(crate) async fn run_backup(self, backup: &FromBackup, report: &mut Report) -> Result<(), Failure> {
        let load = &Arc::new(self);
        let needs = load.needs_of(backup).map_err(|failure| failure.and(NOTHING))?;
        let contents = &Contents::All {
            declarations: backup.declarations.clone(),
        };
        let plan = Plan::make(
            &load.client,
            Inventory {
                contents,
                needs: &needs,
                is_backup: true,
            },
            &load.selection,
        )
        .await?;
        if !backup.may_replace
            && let Some(name) = load
                .find_existing(backup, &plan)
                .await
                .map_err(|failure| failure.and(NOTHING))?
        {
            return Err(Failure::Failed {
                message: format!(
                    "the cluster has keys in the selection, such as {}; {NOTHING}",
                    name.trim_start_matches("key ")
                ),
                advice: Some(
                    "Add --replace to overwrite and delete them, first with --dry-run. Or restore beside them, with --bucket and --into.",
                ),
            });
        }
        plan.declare(&load.client, load.mode(), report).await?;
        load.pass(backup, &plan, load.mode(), &mut |(name, size, outcome)| {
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
                let (entry, conflicts) = (
                    self.entry(&stored.key, &stored.object, *facts),
                    conflicts(facts.kind.conflicts),
                );
                if !entry.values.is_empty() && !has_ordinary_value(conflicts, &entry.values) {
                    needs.add(&entry, conflicts);
                }
            }
            all.insert(Some(bucket.clone()), needs);
        }
        Ok(all)
    }

    /// What has expired by now is left out.
    fn entry(&self, key: &[u8], object: &Object, facts: Facts) -> Entry {
        Entry::of_object(None, key, object, facts.kind.conflicts, facts.origin(), self.now_ms)
    }

    /// The name of a selected key that has a value.
    async fn find_existing(self: &Arc<Self>, backup: &FromBackup, plan: &Plan) -> Result<Option<String>, Failure> {
        if let (None, Wanted::Prefix(prefix)) = (&self.selection.changed, &self.selection.keys) {
            for bucket in plan.targets.keys() {
                if let Some(key) = Listing::of(self, bucket, prefix).await?.next().await? {
                    return Ok(Some(name_of(bucket, &key)));
                }
            }
            return Ok(None);
        }
        let (mut present, mut failure) = (None, None);
        let done = &mut |(name, _, outcome)| match outcome {
            Outcome::Failed(why) => failure = Some(format!("{name}: {why}")),
            Outcome::Misfit | Outcome::Kept(_) => {}
            _ => present = Some(name),
        };
        self.pass(backup, plan, Mode::FindExisting, done).await?;
        failure.map_or(Ok(present), |why| Err(Failure::new(why)))
    }

    async fn pass(
        self: &Arc<Self>,
        backup: &FromBackup,
        plan: &Plan,
        mode: Mode,
        done: &mut dyn FnMut(Restored),
    ) -> Result<(), Failure> {
        let mut pipeline = Pipeline::new(self, mode, &plan.targets, done);
        for (bucket, facts) in &backup.buckets {
            let target = self.selection.target_of(bucket);
            let (from, to) = ((bucket.as_str(), *facts), (target, plan.targets[target]));
            match self.selection.changed {
                Some(span) => self.add_span(&mut pipeline, backup, span, from, to).await?,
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
        let mut listing = match &self.selection.keys {
            Wanted::Key(key) => Listing::of_key(key),
            Wanted::Prefix(prefix) => Listing::of(self, name, prefix).await?,
        };
        let mut stored_keys = backup.keys.of_bucket(bucket, b"")?;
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
            let entry = match (stored, listed) {
                (Some(stored), _) => self.entry(&stored.key, &stored.object, facts),
                (None, Some(key)) => Entry::new(None, key, Vec::new(), Vec::new(), None),
                (None, None) => return Ok(()),
            };
            if has_ordinary_value(target.conflicts, &entry.values) {
                pipeline.report((name_of(name, &entry.key.0), 0, Outcome::Misfit));
            } else if is_listed {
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
        span: Span,
        (bucket, facts): (&str, Facts),
        (name, target): (&str, Target),
    ) -> Result<(), Failure> {
        for stored in backup.keys.of_bucket(bucket, b"")? {
            let stored = stored?;
            let verdict = match &backup.in_place {
                Some((undo, _)) => undo.judge(bucket, &stored),
                None => span.judge(&stored),
            };
            let outcome = match verdict {
                Verdict::Outside => continue,
                Verdict::Kept(why) => Outcome::Kept(why),
                Verdict::Unknown => Outcome::Failed(UNKNOWN.to_owned()),
                Verdict::Undo => match self.entry(&stored.key, &stored.object, facts) {
                    entry if has_ordinary_value(target.conflicts, &entry.values) => Outcome::Misfit,
                    entry => {
                        pipeline.add(name, self.job(backup, entry, &stored, facts)).await?;
                        continue;
                    }
                },
            };
            pipeline.report((name_of(name, &stored.key), 0, outcome));
        }
        Ok(())
    }

    fn job(&self, backup: &FromBackup, entry: Entry, stored: &StoredKey, facts: Facts) -> Job {
        let Some((_, changes)) = &backup.in_place else {
            return Job::Compare(entry);
        };
        let found = Found {
            values: self.entry(b"", &stored.newest, facts).values,
            changes: Arc::clone(changes),
        };
        Job::Undo(entry, found)
    }
}

/// Keys of the cluster, in order.
struct Listing<'a> {
    keys: vec::IntoIter<Vec<u8>>,
    /// The next page, if there is one.
    rest: Option<(&'a Load, &'a str, Page)>,
}

impl<'a> Listing<'a> {
    fn of_key(key: &[u8]) -> Self {
        Listing {
            keys: vec![key.to_vec()].into_iter(),
            rest: None,
        }
    }

    /// It fails rather than leave out keys.
    async fn of(load: &'a Load, bucket: &'a str, prefix: &[u8]) -> Result<Self, Failure> {
        let is_strong = is_strong(declaration_of(&load.client, bucket).await?.as_ref());
        let page = Page {
            prefix: prefix.to_vec(),
            start: None,
            limit: Some(PAGE),
            sloppy: (!is_strong).then_some(false),
        };
        Ok(Listing {
            keys: Vec::new().into_iter(),
            rest: Some((load, bucket, page)),
        })
    }

    async fn next(&mut self) -> Result<Option<Vec<u8>>, Failure> {
        while self.keys.len() == 0
            && let Some((load, bucket, page)) = self.rest.take()
        {
            let listing = load.client.list(bucket, &page).await?;
            self.keys = listing.keys.into_iter();
            self.rest = listing.next.map(|next| {
                (
                    load,
                    bucket,
                    Page {
                        start: Some(next),
                        ..page
                    },
                )
            });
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
