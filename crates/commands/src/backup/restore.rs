//! `annulus restore`: makes keys what they were at a point of a backup.

use std::{collections::BTreeMap, sync::Arc};

use annulus_backup::{Backup, Error, Point, Points, Span, Time, Wanted};
use annulus_client::{BackupAccess, BackupRequests, Client, Options, Quorum};
use serde::Serialize;

use super::{At, Location, Progress, catalog, lacks, live::LiveChanges, storage::Storage};
use crate::{
    archive::{FromBackup, Load, NOTHING, Selection, SelectionArgs},
    failure::Failure,
    output,
    patience::{Patience, TransferOptions},
    report::{Counts, Outcome, Report},
    target::Target,
    until_interrupted,
    when::now_ms,
};

const REPEAT: &str = "Once the cause is gone, run the command again, with --replace. Give it absolute times, because \"10m ago\" is then a later one.";

/// Make keys what they were at some time, from a backup
///
/// The cluster may be another one, of any size. The selected keys get their old values by new writes, and only if they differ. Those that did
/// not exist, or have expired by now, are deleted. Other keys stay. Buckets that are not declared get their old declaration, and certificates
/// that were revoked are revoked again.
///
/// Everything is checked before anything is written. That needs as much space in TMPDIR as the selected keys take in the backup. An interrupted
/// restore can be repeated with --replace.
#[derive(clap::Args)]
pub(crate) struct Restore {
    #[command(flatten)]
    location: Location,
    #[command(flatten)]
    at: At,
    /// Only this bucket
    #[arg(long, short, help_heading = "Selection")]
    bucket: Option<String>,
    #[command(flatten)]
    selection: SelectionArgs,
    /// Also undo deletes that happened in the span, but that the backup had not stored by its end
    #[arg(long, requires = "changed_until", help_heading = "Selection")]
    late_deletes: bool,
    /// Undo a span although a cluster that this one follows may have later changes, which may then be lost
    #[arg(long, help_heading = "Selection")]
    ignore_links: bool,
    /// Overwrite and delete the selected keys that the cluster has. Without it, nothing is written if there are any
    #[arg(long)]
    replace: bool,
    /// Also create the accounts that are missing, with their old tokens
    #[arg(long)]
    accounts: bool,
    #[command(flatten)]
    transfer: TransferOptions,
    #[command(flatten)]
    target: Target,
}

#[derive(Serialize)]
struct Document<'a> {
    time: String,
    complete_until: Option<String>,
    #[serde(flatten)]
    counts: Counts<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    accounts: Option<u64>,
}

/// All that a restore reads before it writes.
struct Prepared {
    point: Point,
    backup: FromBackup,
    /// What the cluster lacks. It has accounts only if they are wanted.
    access: BackupAccess,
}

impl Restore {
    pub(crate) async fn run(mut self) -> Result<(), Failure> {
        if self.selection.needs_bucket() && self.bucket.is_none() {
            return Err(Failure::Usage("--prefix, --key and --into need --bucket".to_owned()));
        }
        // Wrong arguments are named even if no node answers.
        self.selection.clone().resolve(self.bucket.clone(), now_ms())?;
        let backup = self.location.open().await.map_err(|failure| failure.and(NOTHING))?;
        if backup.is_cut() && self.replace && self.at.at.is_none() {
            let failure = self.location.failed("its newest point is lost").and(NOTHING);
            return Err(failure.advise("Name an earlier one with --at. `annulus backup status` shows their times."));
        }
        let client = self.target.client()?;
        let cluster = client.cluster().await?;
        // The cluster's clock decides what has expired. An account may not be allowed to read it.
        let now_ms = BackupRequests(&client)
            .survey(None)
            .await
            .map_or_else(|_| now_ms(), |survey| survey.time_ms);
        let mut selection = self.selection.clone().resolve(self.bucket.take(), now_ms)?;
        if let Some(span) = &mut selection.changed {
            span.has_late_deletes = self.late_deletes;
        }
        let is_in_place = cluster.cluster == backup.cluster() && selection.keeps_names();
        let point = self
            .at
            .point(&self.location, &backup, now_ms)
            .await
            .map_err(|failure| failure.and(NOTHING))?;
        // A span without a beginning has every point before its end.
        let begun_ms = |span: Span| if span.from_ms > 0 { span.from_ms } else { span.until_ms };
        if selection.into.is_none() && selection.changed.is_some_and(|span| point.time_ms > begun_ms(span)) {
            eprintln!(
                "note: the point at {} may already have changes of the span; to undo all of them, give an --at before it",
                Time(point.time_ms)
            );
        }
        let prepared = self
            .prepare(&client, (&backup, point), &selection, is_in_place.then_some(now_ms))
            .await;
        let Prepared { point, backup, access } = prepared.map_err(|failure| failure.and(NOTHING))?;

        let mut report = Report::new("restore", "restored", None).allowing(&self.transfer.skip);
        if backup.declarations.values().any(|known| known.lacks_keys == Some(true)) {
            report.lack("strong-buckets", "the keys of strong buckets");
        }
        report.advise(REPEAT);
        let is_dry = selection.is_dry;
        if is_dry {
            report.only_pretend("would restore");
        }
        // First, so that no revoked certificate reads what is restored.
        for serial in access.revoked.iter().filter(|_| !is_dry) {
            let revoked = client.revoke(serial).await;
            revoked.map_err(|error| Failure::from(error).and("no key was restored"))?;
        }
        let load = Load {
            may_replace: self.replace,
            client: self.target.patient_client(self.transfer.deadline)?,
            selection,
            dating: None,
            // One replica that is behind must not hide a difference, and a hint is no restored key.
            options: Options {
                r: Some(Quorum::LocalQuorum),
                sloppy: Some(false),
                ..Options::default()
            },
            patience: Patience::new(self.transfer.deadline),
            concurrency: self.transfer.concurrency.into(),
            now_ms,
        };
        let restored = until_interrupted(async { Ok(load.run_backup(&backup, &mut report).await) }).await;
        restored.map_err(|_| Failure::new(format!("interrupted: {}", report.summary())).advise(REPEAT))??;
        if report.is_empty() {
            eprintln!("note: no key was selected");
        }
        let mut accounts = self.accounts.then_some(access.accounts.len() as u64);
        if self.accounts && !is_dry {
            accounts = Some(restore_accounts(&client, &access, &mut report).await);
        }
        let time = Time(point.time_ms).to_string();
        let summary = if self.target.json {
            let complete_until = point.complete_until_ms.map(|until_ms| Time(until_ms).to_string());
            output::to_json(&Document {
                time,
                complete_until,
                counts: report.counts(),
                accounts,
            })?
        } else {
            let accounts = accounts
                .map(|count| format!("; accounts {}: {count}", if is_dry { "to create" } else { "created" }))
                .unwrap_or_default();
            format!("{}, as of {time}{accounts}", report.summary())
        };
        report.finish_with(&summary)
    }

    /// `in_place_at` is the present time, if the keys go back to the buckets that they came from.
    async fn prepare(
        &self,
        client: &Client,
        (backup, point): (&Backup<Storage>, Point),
        selection: &Selection,
        in_place_at: Option<u64>,
    ) -> Result<Prepared, Failure> {
        let location = &self.location;
        let is_selected = |bucket: &String| selection.bucket.as_ref().is_none_or(|selected| selected == bucket);
        let buckets = point.buckets.iter().filter(|(bucket, _)| is_selected(bucket));
        let buckets: BTreeMap<_, _> = buckets
            .map(|(bucket, generation)| (bucket.clone(), generation.facts))
            .collect();
        if let Some(bucket) = selection.bucket.as_ref().filter(|_| buckets.is_empty()) {
            return Err(location.failed(lacks(&point, bucket)));
        }
        let catalog::Catalog {
            mut declarations,
            access,
        } = location.check(catalog::read(backup, &point).await)?;
        declarations.retain(|bucket, _| buckets.contains_key(bucket));
        for (bucket, _) in declarations.iter().filter(|(_, known)| known.lacks_keys == Some(true)) {
            let why = format!("this is a backup of a standby, which gets no keys of the strong bucket {bucket}");
            if self.replace {
                return Err(location.failed(format!(
                    "{why}; --replace would delete them; use a backup of the primary, or name another bucket with --bucket"
                )));
            }
            eprintln!("warning: {why}");
        }
        let access = self
            .missing_access(client, backup, access, in_place_at.is_some())
            .await?;
        // An atomic batch may have had keys outside of the selection. The changes since the point show that.
        let has_strong = buckets.values().any(|facts| facts.kind.is_strong);
        let may_tear = match &selection.keys {
            Wanted::Prefix(prefix) => !prefix.is_empty(),
            Wanted::Key(key) => key.contains(&b'{'),
        };
        let checks = has_strong && may_tear && in_place_at.is_some() && !self.transfer.skip.contains(&"batches".into());
        let undone = selection.changed.or(checks.then_some(Span::ALL));
        let needs_all = undone.is_some() && has_strong;
        let wanted = annulus_backup::Selection {
            bucket: selection.bucket.clone(),
            keys: if needs_all { Wanted::ALL } else { selection.keys.clone() },
        };
        let (keys, in_place) = match (undone, in_place_at) {
            (None, _) => (location.keys(backup, &point, &wanted, Points::One).await?, None),
            (Some(_), None) => (location.keys(backup, &point, &wanted, Points::UntilNewest).await?, None),
            (Some(span), Some(now_ms)) => {
                let progress = Progress::new("reading");
                let present = backup
                    .present(&point, &wanted, &|done, total| progress.show(done, total))
                    .await;
                let mut present = present.map_err(|error| match error {
                    Error::Missing(_) | Error::Damaged { .. } => {
                        location.failed(error).and(match selection.changed {
                            Some(_) => "a span needs all files since its point",
                            None => "it may show an atomic batch that this restore would tear; --skip batches goes on without it",
                        })
                    }
                    _ => location.failed(error),
                })?;
                if self.ignore_links || selection.changed.is_none() {
                    present.ignore_links();
                }
                let (keys, undo, changes) =
                    LiveChanges::begin(client, present, span, now_ms, self.transfer.deadline).await?;
                drop(progress);
                for bucket in buckets.keys().filter(|_| selection.changed.is_some()) {
                    if let Some(why) = undo.doubt(bucket) {
                        eprintln!("warning: in bucket {bucket}, nothing that was removed comes back, because {why}");
                    }
                }
                (keys, Some((undo, Arc::new(changes))))
            }
        };
        let backup = FromBackup {
            keys,
            buckets,
            declarations,
            in_place,
            undone,
            time_ms: point.time_ms,
            goes_back_to_ms: in_place_at.map(|_| point.complete_until_ms.unwrap_or(point.time_ms)),
        };
        Ok(Prepared { point, backup, access })
    }

    /// The accounts of the point that the cluster lacks. A certificate stays revoked, so revocations come from the newest state.
    async fn missing_access(
        &self,
        client: &Client,
        backup: &Backup<Storage>,
        mut access: BackupAccess,
        is_in_place: bool,
    ) -> Result<BackupAccess, Failure> {
        let newest = backup.last_readable();
        let newest = catalog::read(backup, &newest).await;
        let newest = newest.map_err(|why| self.location.failed(why).and("that file has the revoked certificates"))?;
        access.revoked = newest.access.revoked;
        if self.accounts {
            for account in client.accounts().await? {
                access.accounts.remove(&account.name);
            }
        }
        if !access.revoked.is_empty() {
            match client.revocations().await {
                // An account that may only write keys can still restore them in the cluster that has revoked these.
                Err(error) if error.status() == Some(403) && is_in_place => access.revoked.clear(),
                known => {
                    let known = known?;
                    access
                        .revoked
                        .retain(|serial| known.iter().all(|known| known.serial != *serial));
                }
            }
        }
        Ok(access)
    }
}

/// Returns the number of accounts that were created.
async fn restore_accounts(client: &Client, access: &BackupAccess, report: &mut Report) -> u64 {
    let mut created = 0;
    for (name, account) in &access.accounts {
        match BackupRequests(client).restore_account(name, account).await {
            Ok(()) => created += 1,
            // Somebody has created it meanwhile.
            Err(error) if error.status() == Some(412) => {}
            Err(error) => report.add(format!("account {name}"), 0, Outcome::Failed(error.to_string())),
        }
    }
    created
}
