//! `annulus backup status` and `annulus backup verify`.

use std::time::Duration;

use annulus_backup::{Error, Time};
use serde::Serialize;
use serde_json::json;

use super::{Location, Progress, storage::Address};
use crate::{archive, failure::Failure, output, when::now_ms};

/// Further flaws are only counted.
const SHOWN_FLAWS: usize = 20;

/// Show which times a backup can be restored to
///
/// The exit status is 1 if it has no point, or if a file of the newest point is missing.
#[derive(clap::Args)]
pub(crate) struct Status {
    #[command(flatten)]
    location: Location,
    /// Also exit with 1 if the backup may lack writes that are older than this, such as 1m
    #[arg(long, value_parser = humantime::parse_duration)]
    max_age: Option<Duration>,
    /// Print one JSON document, for programs
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Document<'a> {
    cluster: &'a str,
    ranges: Vec<Range>,
    /// How long points stay.
    keep: String,
    complete_until: Option<String>,
}

#[derive(Serialize)]
struct Range {
    from: String,
    to: String,
}

impl Status {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (location, backup) = (&self.location, self.location.open().await?);
        let complete_until = backup.newest().map(|point| Time(point.complete_until_ms));
        if self.json {
            let range = |range: &annulus_backup::Range| Range {
                from: Time(range.from_ms).to_string(),
                to: Time(range.to_ms).to_string(),
            };
            output::json(&Document {
                cluster: backup.cluster(),
                ranges: backup.ranges().iter().map(range).collect(),
                keep: humantime::format_duration(backup.keep()).to_string(),
                complete_until: complete_until.map(|time| time.to_string()),
            })?;
        } else {
            backup.ranges().iter().try_for_each(output::line)?;
        }
        location.check(backup.check_newest())?;
        let complete_until = complete_until.ok_or_else(|| location.failed(Error::NoPoint))?;
        backup
            .check_needed_files()
            .await
            .map_err(|error| location.failed(error).and("the newest point cannot be restored"))?;
        let age = Duration::from_millis(now_ms().saturating_sub(complete_until.0));
        if self.max_age.is_some_and(|most| age > most) {
            let age = humantime::format_duration(Duration::from_secs(age.as_secs()));
            return Err(location.failed(format!(
                "the backup is complete only until {complete_until}, which is {age} ago by this machine's clock"
            )));
        }
        Ok(())
    }
}

/// Read and check every file of a backup, or an archive
///
/// PLACE may also be a file that `annulus export --archive` wrote. The exit status is 1 if a file is damaged or missing, unless only the newest
/// are missing.
#[derive(clap::Args)]
pub(crate) struct Verify {
    #[command(flatten)]
    location: Location,
    /// Print one JSON document, for programs
    #[arg(long)]
    json: bool,
}

impl Verify {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let location = &self.location;
        if let Address::Directory(path) = &location.address
            && (archive::is_stream(path) || path.is_file())
        {
            let keys = archive::Source::open(path)?.verify()?;
            return if self.json {
                output::json(&json!({"keys": keys}))
            } else {
                output::line(format!("the archive is intact: {keys} keys"))
            };
        }
        let (backup, progress) = (location.open().await?, Progress::new("checking"));
        let verified = backup.verify(&|done, total| progress.show(done, total)).await;
        drop(progress);
        let verified = location.check(verified)?;
        let flaws: Vec<String> = verified.flaws.iter().map(ToString::to_string).collect();
        if self.json {
            output::json(
                &json!({"files": verified.files, "bytes": verified.bytes, "changes": verified.records, "flaws": flaws}),
            )?;
        } else if flaws.is_empty() {
            let (files, size, changes) = (verified.files, output::bytes(verified.bytes), verified.records);
            output::line(format!(
                "backup {} is intact: {files} files ({size}), {changes} changes",
                backup.id()
            ))?;
        }
        let more = flaws.len().saturating_sub(SHOWN_FLAWS);
        let more = (more > 0).then(|| format!("and {more} more"));
        let shown: Vec<String> = flaws.into_iter().take(SHOWN_FLAWS).chain(more).collect();
        if shown.is_empty() {
            Ok(())
        } else {
            Err(Failure::new(format!("{}: {}", location.address, shown.join("\n  "))).advise("Points that need these files cannot be restored. Delete a damaged file, and `annulus backup run` takes a new snapshot if it needs one."))
        }
    }
}
