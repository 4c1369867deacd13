//! `annulus backup get` and `annulus backup history`: one key in a backup. Both read all files that they need, so they suit people, not programs in a hurry.

use annulus_backup::{Backup, Change, Error, Keys, Points, Selection, Time, Wanted};
use annulus_client::{Context, Read, Value};
use serde::Serialize;

use super::{At, Location, Progress, lacks, storage::Storage};
use crate::{
    archive::values_at,
    failure::Failure,
    get::{Output, print_json},
    output,
    target::KeyArguments,
    when::now_ms,
};

/// Longer values are cut in the list of changes.
const SHOWN_BYTES: usize = 60;

/// Read a key as it was at some time, like `annulus get`
///
/// The exit status is 4 if it had no value.
#[derive(clap::Args)]
pub(crate) struct Get {
    #[command(flatten)]
    location: Location,
    #[command(flatten)]
    key: KeyArguments,
    #[command(flatten)]
    at: At,
    #[command(flatten)]
    output: Output,
    /// Print one JSON document, for programs
    #[arg(long)]
    json: bool,
}

fn selection(place: &KeyArguments) -> Result<Selection, Failure> {
    annulus_ring::Bucket::parse(&place.bucket).map_err(|error| Failure::Usage(error.to_string()))?;
    annulus_ring::Key::parse(place.key()).map_err(|error| Failure::Usage(error.to_string()))?;
    Ok(Selection {
        bucket: Some(place.bucket.clone()),
        keys: Wanted::Key(place.key()),
    })
}

impl Get {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (location, bucket, selection) = (&self.location, &self.key.bucket, selection(&self.key)?);
        let backup = location.open().await?;
        let point = self.at.point(location, &backup, now_ms()).await?;
        let mut values = Vec::new();
        if let Some(generation) = point.buckets.get(bucket) {
            let keys = location.keys(&backup, &point, &selection, Points::One).await?;
            if let Some(stored) = keys.of_bucket(bucket, b"")?.next() {
                values = values_at(&stored?.object, generation.facts.kind, point.time_ms);
            }
        } else if !self.json {
            return Err(Failure::Missing(Some(format!(
                "{}: {}",
                self.key.shown(),
                lacks(&point, bucket)
            ))));
        }
        let read = match values.len() {
            0 => Read::None {
                context: Context::new(""),
            },
            1 => Read::One(values.remove(0)),
            _ => Read::Siblings(values),
        };
        if self.json {
            print_json(&read)
        } else {
            self.output.write(&self.key, &read)
        }
    }
}

/// List the stored changes of a key, the oldest first
///
/// Each has the time of its point. If a key changed several times between two points, only its last state may be there.
#[derive(clap::Args)]
pub(crate) struct History {
    #[command(flatten)]
    location: Location,
    #[command(flatten)]
    key: KeyArguments,
    /// Print each change as a line of JSON, with its values in base64
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Line {
    time: String,
    op: &'static str,
    values: Vec<Value>,
}

/// Reads all points, or those after the last file that is lost. Then it also says what is lacking.
async fn changes(backup: &Backup<Storage>, selection: &Selection) -> Result<(Keys, Option<String>), Error> {
    let (progress, mut lost) = (Progress::new("reading"), None);
    let show = |done, total| progress.show(done, total);
    for range in backup.ranges() {
        let read = async {
            backup
                .keys(&backup.first_point(range).await?, selection, Points::UntilNewest, &show)
                .await
        };
        match (read.await, &lost) {
            (Err(missing @ Error::Missing(_)), _) => lost = Some(missing),
            (read, lost) => {
                let lack = |why| format!("{why}, so the history begins at {}", Time(range.from_ms));
                return read.map(|keys| (keys, lost.as_ref().map(lack)));
            }
        }
    }
    Err(lost.unwrap_or(Error::NoPoint))
}

impl History {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let (location, selection) = (&self.location, selection(&self.key)?);
        let backup = location.open().await?;
        let (keys, lack) = location.check(changes(&backup, &selection).await)?;
        let (mut printed, mut had_value, mut count) = (Ok(()), false, 0);
        keys.changes_of_first(&self.key.bucket, |Change { time_ms, object, kind }| {
            let values = values_at(object, kind, time_ms);
            let has_value = !values.is_empty();
            let is_visible = has_value || had_value;
            had_value = has_value;
            if is_visible && printed.is_ok() {
                let (time, op) = (Time(time_ms).to_string(), if has_value { "put" } else { "delete" });
                printed = self.print(&Line { time, op, values });
                count += 1;
            }
        })?;
        if count == 0 && !self.json {
            eprintln!("the backup has no change of {}", self.key.shown());
        }
        printed.and(lack.map_or(Ok(()), |lack| Err(location.failed(lack))))
    }

    fn print(&self, line: &Line) -> Result<(), Failure> {
        if self.json {
            return output::line(serde_json::to_string(line).map_err(std::io::Error::from)?);
        }
        let shown = |value: &Value| match value.bytes.len() {
            0..=SHOWN_BYTES => format!("  {}", output::key(&value.bytes)),
            size => format!(
                "  {}… ({})",
                output::key(&value.bytes[..SHOWN_BYTES]),
                output::bytes(size as u64)
            ),
        };
        let values: String = line.values.iter().map(shown).collect();
        output::line(format!("{}  {}{values}", line.time, line.op))
    }
}
