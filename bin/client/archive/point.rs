//! Restores a point of a backup: the selected keys become what they were, and those that did not exist are deleted.

use std::{collections::BTreeMap, sync::Arc, vec};

use annulus_backup::{Keys, Kind, Removals, StoredKey, Wanted};
use annulus_causality::{ConflictPolicy, Object, Version, etag};
use annulus_client::{Bucket, Context, Page, Value};
use bytes::Bytes;

use super::{
    Contents, Entry, Load, Stored,
    compare::SpanCheck,
    disks::conflicts,
    has_ordinary_value,
    load::name_of,
    needs::Needs,
    pipeline::{Job, Mode, Pipeline, Restored},
    plan::{Inventory, NOTHING, Plan, Target},
};
use crate::client::{
    bucket::{declaration_of, is_strong},
    failure::Failure,
    report::{Outcome, Report},
};

/// Keys per page of a listing.
const PAGE: usize = 1000;
/// The usual interval of points, and some delay.
const JUST_AFTER_MS: u64 = 2000;

/// The removals of each key, or why some after the span may be unknown.
pub(crate) type LateRemovals = Result<BTreeMap<Bytes, Removals>, String>;

/// What a backup has of the selected buckets.
pub(crate) struct FromBackup {
    pub(crate) keys: Keys,
    pub(crate) buckets: BTreeMap<String, Kind>,
    pub(crate) declarations: BTreeMap<String, Bucket>,
    /// If the keys go back to the buckets that they came from: the backup has every change of these until this time.
    pub(crate) complete_until_ms: Option<u64>,
    /// For a span in place: what was removed after the newest point, by bucket.
    pub(crate) removals: BTreeMap<String, LateRemovals>,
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
                .find_present(backup, &plan)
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
        let (mut all, mut late_deletes) = (BTreeMap::new(), 0);
        for (bucket, kind) in &backup.buckets {
            let mut needs = Needs::default();
            for stored in backup.keys.of_bucket(bucket, b"")? {
                let stored = self.with_late_removals(backup, bucket, stored?);
                let (entry, conflicts) = (
                    self.entry(&stored.key, &stored.object, *kind),
                    conflicts(kind.conflicts),
                );
                if !entry.values.is_empty() && !has_ordinary_value(conflicts, &entry.values) {
                    needs.add(&entry, conflicts);
                    late_deletes += u64::from(self.is_deleted_just_after_span(&stored));
                }
            }
            all.insert(Some(bucket.clone()), needs);
        }
        if late_deletes > 0 {
            eprintln!(
                "note: deletes that were stored just after --changed-until, and so are not undone: {late_deletes}; they may have happened before it"
            );
        }
        Ok(all)
    }

    /// A removal after the span is the key's last change, even if the key looks as before. Earlier ones that no point shows are ignored, because
    /// the time of their point could move a write into the span.
    fn with_late_removals(&self, backup: &FromBackup, bucket: &str, mut stored: StoredKey) -> StoredKey {
        let unstored = backup
            .removals
            .get(bucket)
            .and_then(|removals| removals.as_ref().ok()?.get(&stored.key));
        let is_removed_now = unstored.is_some_and(|removals| removals.have_changed(&stored.newest, self.now_ms));
        let removed_ms = stored.removed_ms.max(is_removed_now.then_some(self.now_ms));
        if let Some(span) = &self.selection.changed
            && removed_ms > stored.changed_ms.max(Some(*span.end()))
        {
            (stored.changed_ms, stored.is_removed) = (removed_ms, true);
        }
        stored
    }

    /// Whether the span may have removed something that undoing it brings back.
    fn may_bring_back(&self, stored: &StoredKey, kind: Kind) -> bool {
        let has_entries = matches!(kind.conflicts, ConflictPolicy::Set | ConflictPolicy::Map);
        let is_in_span = |changed_ms| {
            self.selection
                .changed
                .as_ref()
                .is_some_and(|span| span.contains(&changed_ms))
        };
        (stored.is_removed || has_entries) && stored.object.has_values() && stored.changed_ms.is_some_and(is_in_span)
    }

    /// A delete has the time of its point, which is a little later.
    fn is_deleted_just_after_span(&self, stored: &StoredKey) -> bool {
        let end_ms = self.selection.changed.as_ref().map(|span| *span.end());
        let after_ms = stored
            .changed_ms
            .zip(end_ms)
            .map(|(changed_ms, end_ms)| changed_ms.saturating_sub(end_ms));
        stored.is_removed && after_ms.is_some_and(|after_ms| (1..=JUST_AFTER_MS).contains(&after_ms))
    }

    /// What has expired by now is left out.
    fn entry(&self, key: &[u8], object: &Object, kind: Kind) -> Entry {
        Entry::of_object(None, key, object, kind.conflicts, self.now_ms)
    }

    /// The name of a selected key that has a value.
    async fn find_present(self: &Arc<Self>, backup: &FromBackup, plan: &Plan) -> Result<Option<String>, Failure> {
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
            Outcome::Misfit => {}
            _ => present = Some(name),
        };
        self.pass(backup, plan, Mode::FindPresent, done).await?;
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
        for (bucket, kind) in &backup.buckets {
            let target = self.selection.target_of(bucket);
            self.add_bucket(&mut pipeline, backup, (bucket, *kind), (target, plan.targets[target]))
                .await?;
        }
        pipeline.finish().await
    }

    /// Goes through the keys of the backup and those of the cluster together. Both are in order.
    async fn add_bucket(
        &self,
        pipeline: &mut Pipeline<'_>,
        backup: &FromBackup,
        (bucket, kind): (&str, Kind),
        (name, target): (&str, Target),
    ) -> Result<(), Failure> {
        // If the backup has all changes of the span, it alone names the keys, and no other key is read.
        let known_span = self
            .selection
            .changed
            .as_ref()
            .filter(|span| backup.complete_until_ms.is_none_or(|until_ms| *span.end() <= until_ms));
        let mut listing = match (&self.selection.keys, known_span) {
            (_, Some(_)) => Listing::these(Vec::new()),
            (Wanted::Key(key), _) => Listing::these(vec![key.clone()]),
            (Wanted::Prefix(prefix), _) => Listing::of(self, name, prefix).await?,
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
            let Some(stored) = stored.or(listed.map(|key| StoredKey {
                key: key.into(),
                ..StoredKey::default()
            })) else {
                return Ok(());
            };
            let stored = self.with_late_removals(backup, bucket, stored);
            if known_span.is_some_and(|span| !stored.changed_ms.is_some_and(|changed_ms| span.contains(&changed_ms))) {
                continue;
            }
            let entry = self.entry(&stored.key, &stored.object, kind);
            let job = if has_ordinary_value(target.conflicts, &entry.values) {
                pipeline.report((name_of(name, &stored.key), 0, Outcome::Misfit));
                continue;
            } else if let Some(Err(why)) = backup.removals.get(bucket)
                && self.may_bring_back(&stored, kind)
            {
                let why = format!(
                    "it may have been deleted again after the span, and {why}; to restore it anyway, use --key without --changed-until"
                );
                pipeline.report((name_of(name, &stored.key), 0, Outcome::Failed(why)));
                continue;
            } else if self.selection.changed.is_some() && backup.complete_until_ms.is_some() {
                let (changed_ms, newest) = (stored.changed_ms, self.entry(b"", &stored.newest, kind).values);
                Job::Compare(entry, SpanCheck::ByLastChange { changed_ms, newest })
            } else if is_listed || known_span.is_some() {
                Job::Compare(entry, SpanCheck::Skip)
            } else if entry.values.is_empty() {
                continue;
            } else {
                Job::Write(entry)
            };
            pipeline.add(name, job).await?;
        }
    }
}

/// Keys of the cluster, in order.
struct Listing<'a> {
    keys: vec::IntoIter<Vec<u8>>,
    /// The next page, if there is one.
    rest: Option<(&'a Load, &'a str, Page)>,
}

impl<'a> Listing<'a> {
    fn these(keys: Vec<Vec<u8>>) -> Self {
        Listing {
            keys: keys.into_iter(),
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
