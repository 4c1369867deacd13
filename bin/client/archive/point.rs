//! Restores a point of a backup: the selected keys become what they were, and those that did not exist are deleted.

use std::{collections::BTreeMap, sync::Arc, vec};

use annulus_backup::{Keys, Kind, StoredKey, Wanted};
use annulus_causality::{Object, Version, etag};
use annulus_client::{Bucket, Context, Page, Value};
use tokio::sync::Mutex;

use super::{
    Contents, Entry, Load, Stored,
    compare::SpanCheck,
    disks::conflicts,
    has_ordinary_value,
    load::name_of,
    needs::Needs,
    pipeline::{BYTES, Job, KEYS, Mode, Pipeline, Restored, memory_of},
    plan::{Inventory, NOTHING, Plan, Target},
};
use crate::client::{
    backup::late::LateRemovals,
    bucket::{declaration_of, is_strong},
    failure::Failure,
    report::{Outcome, Report},
};

/// Keys per page of a listing.
const PAGE: usize = 1000;
/// The usual interval of points, and some delay.
const JUST_AFTER_MS: u64 = 2000;

/// What a backup has of the selected buckets.
pub(crate) struct FromBackup {
    pub(crate) keys: Keys,
    pub(crate) buckets: BTreeMap<String, Kind>,
    pub(crate) declarations: BTreeMap<String, Bucket>,
    /// If the keys go back to the buckets that they came from: the backup has every change of these until this time.
    pub(crate) complete_until_ms: Option<u64>,
    /// Only if a span that has ended is undone in place.
    pub(crate) late: Mutex<Option<LateRemovals>>,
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
                let stored = stored?;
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

    /// Whether the key looks unchanged since the span, but has had a removal after it.
    ///
    /// Such a removal can exclude a key, but never selects one. It has the time of its point, so it could move an earlier write into the span.
    fn is_removed_again(&self, stored: &StoredKey) -> bool {
        let end_ms = self.selection.end_ms();
        end_ms.is_some_and(|end_ms| stored.changed_ms <= Some(end_ms) && stored.removed_ms > Some(end_ms))
    }

    /// A delete has the time of its point, which is a little later.
    fn is_deleted_just_after_span(&self, stored: &StoredKey) -> bool {
        let end_ms = self.selection.end_ms();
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
        let (mut held, mut held_bytes, mut removed_again) = (Vec::new(), 0, 0);
        let mut late = backup.late.lock().await;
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
                break;
            };
            if self.is_removed_again(&stored) {
                removed_again += u64::from(self.is_in_span(stored.changed_ms));
                continue;
            }
            if known_span.is_some_and(|span| !stored.changed_ms.is_some_and(|changed_ms| span.contains(&changed_ms))) {
                continue;
            }
            let entry = self.entry(&stored.key, &stored.object, kind);
            let job = if has_ordinary_value(target.conflicts, &entry.values) {
                pipeline.report((name_of(name, &stored.key), 0, Outcome::Misfit));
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
            match late.as_mut() {
                Some(late) if late.has(bucket, &stored) || self.may_bring_back(&stored, kind) => {
                    held_bytes += memory_of(&job);
                    held.push((stored, job));
                    if held.len() >= KEYS || held_bytes >= BYTES {
                        held_bytes = 0;
                        removed_again += self
                            .add_unless_removed(pipeline, late, (bucket, kind), &mut held)
                            .await?;
                    }
                }
                _ => pipeline.add(name, job).await?,
            }
        }
        if let Some(late) = late.as_mut().filter(|_| !held.is_empty()) {
            removed_again += self
                .add_unless_removed(pipeline, late, (bucket, kind), &mut held)
                .await?;
        }
        if removed_again > 0 && pipeline.mode != Mode::FindPresent {
            eprintln!(
                "note: keys of bucket {bucket} that stay, because something was removed from them after the span, or in its last moments: {removed_again}"
            );
        }
        Ok(())
    }

    fn is_in_span(&self, time_ms: Option<u64>) -> bool {
        let both = self.selection.changed.as_ref().zip(time_ms);
        both.is_some_and(|(span, time_ms)| span.contains(&time_ms))
    }

    /// Whether undoing the span may bring back something that it has removed.
    fn may_bring_back(&self, stored: &StoredKey, kind: Kind) -> bool {
        let is_gone = || self.entry(b"", &stored.newest, kind).values.is_empty();
        self.is_in_span(stored.changed_ms)
            && stored.object.has_values()
            && (stored.is_removed || kind.conflicts.has_entries() || is_gone())
    }

    /// Looks for new removals just before these keys are written. Returns how many keys of the span are left out for one.
    async fn add_unless_removed(
        &self,
        pipeline: &mut Pipeline<'_>,
        late: &mut LateRemovals,
        (bucket, kind): (&str, Kind),
        held: &mut Vec<(StoredKey, Job)>,
    ) -> Result<u64, Failure> {
        let (is_known, mut left_out) = (late.read_on(bucket).await, 0);
        for (stored, job) in held.drain(..) {
            match &is_known {
                _ if late.has(bucket, &stored) => left_out += u64::from(self.is_in_span(stored.changed_ms)),
                Err(why) if self.may_bring_back(&stored, kind) => {
                    let why = format!(
                        "it may have been deleted again after the span, and {why}; to restore it anyway, leave out --changed-until"
                    );
                    pipeline.report((name_of(bucket, &stored.key), 0, Outcome::Failed(why)));
                }
                _ => pipeline.add(bucket, job).await?,
            }
        }
        pipeline.start_growing().await.map(|()| left_out)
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
