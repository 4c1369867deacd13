//! `annulus backup` and `annulus restore`. The crate `annulus-backup` has the files and the rounds.

mod catalog;
mod key;
mod listen;
pub(super) mod live;
mod restore;
mod run;
mod s3;
mod secret;
mod serve;
mod source;
mod status;
mod storage;

use std::{path::PathBuf, time::Duration};

use annulus_backup::{Backup, Cipher, Error, Keys, Moment, Point, Points, Selection, Time};
use indicatif::{ProgressBar, ProgressStyle};

pub(crate) use self::restore::Restore;
use self::storage::{Address, Storage};
use super::{failure::Failure, when::When};

// Not a doc comment: clap would show it instead of the command's description.
#[derive(clap::Subcommand)]
pub(crate) enum Command {
    Run(run::Run),
    Status(status::Status),
    Verify(status::Verify),
    Get(key::Get),
    History(key::History),
    Serve(serve::Serve),
}

impl Command {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        match self {
            Self::Run(run) => run.run().await,
            Self::Status(status) => status.run().await,
            Self::Verify(verify) => verify.run().await,
            Self::Get(get) => get.run().await,
            Self::History(history) => history.run().await,
            Self::Serve(serve) => serve.run().await,
        }
    }
}

// Where a backup is.
#[derive(clap::Args)]
struct Location {
    /// A directory, or s3://BUCKET/PREFIX. S3 needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, and AWS_REGION or AWS_ENDPOINT_URL
    #[arg(value_name = "PLACE")]
    address: Address,
    /// File with the secret that encrypts the backup: at least 32 random bytes
    #[arg(long, value_name = "FILE", env = "ANNULUS_SECRET_FILE")]
    secret_file: Option<PathBuf>,
    /// Do not encrypt the backup. For S3, `backup run` needs this or --secret-file
    #[arg(long, conflicts_with = "secret_file")]
    unencrypted: bool,
}

impl Location {
    fn cipher(&self) -> Result<Option<Box<dyn Cipher>>, Failure> {
        let secret = self.secret_file.as_deref().map(secret::Secret::read).transpose()?;
        Ok(secret.map(|secret| Box::new(secret) as Box<dyn Cipher>))
    }

    /// Puts the place before the message.
    fn failed(&self, error: impl std::fmt::Display) -> Failure {
        Failure::new(format!("{}: {error}", self.address))
    }

    /// Names the place in an error.
    fn check<T>(&self, result: Result<T, impl std::fmt::Display>) -> Result<T, Failure> {
        result.map_err(|error| self.failed(error))
    }

    async fn open(&self) -> Result<Backup<Storage>, Failure> {
        let cipher = self.cipher()?;
        let storage = self.check(Storage::open(&self.address))?;
        let backup = self.check(Backup::open(storage, cipher).await)?;
        if backup.is_cut() {
            eprintln!(
                "warning: {}: the newest files are missing; the points before them are whole",
                self.address
            );
        }
        Ok(backup)
    }

    /// Reads keys, with a progress bar.
    async fn keys(
        &self,
        backup: &Backup<Storage>,
        point: &Point,
        selection: &Selection,
        points: Points,
    ) -> Result<Keys, Failure> {
        if let Some(bucket) = selection
            .bucket
            .as_ref()
            .filter(|bucket| points == Points::One && !point.buckets.contains_key(*bucket))
        {
            return Err(self.failed(lacks(point, bucket)));
        }
        let progress = Progress::new("reading");
        let keys = backup
            .keys(point, selection, points, &|done, total| progress.show(done, total))
            .await;
        self.check(keys)
    }
}

fn lacks(point: &Point, bucket: &str) -> String {
    format!("the backup has no bucket {bucket} at {}", Time(point.time_ms))
}

// Which state of a backup is wanted.
#[derive(clap::Args)]
struct At {
    /// Use the last point that is not after this time, such as 2027-01-31T18:00:00Z or "10m ago". Default: the newest
    #[arg(long, value_name = "TIME")]
    at: Option<When>,
    /// Take whatever was stored by then, also in a gap. It may lack acknowledged writes, and have a part of an atomic batch
    #[arg(long, value_name = "true|false")]
    sloppy: Option<bool>,
}

impl At {
    async fn point(&self, location: &Location, backup: &Backup<Storage>, now_ms: u64) -> Result<Point, Failure> {
        let time_ms = self.at.map(|at| at.millis(now_ms));
        let moment = if self.sloppy == Some(true) {
            Moment::Sloppy(time_ms)
        } else {
            Moment::Point(time_ms)
        };
        location.check(backup.point(moment).await)
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(error.to_string())
    }
}

/// A bar for the files that are being read. It is shown only on a terminal, and only until it is dropped.
struct Progress(ProgressBar);

impl Progress {
    fn new(doing: &'static str) -> Progress {
        let bar = ProgressBar::new(0).with_message(doing);
        // The template is valid; an invalid one would only lose the style.
        if let Ok(style) =
            ProgressStyle::with_template("{msg} {bar:30} {bytes}/{total_bytes} {bytes_per_sec}, {eta} to go")
        {
            bar.set_style(style);
        }
        bar.enable_steady_tick(Duration::from_millis(200));
        Progress(bar)
    }

    fn show(&self, done: u64, total: u64) {
        self.0.set_length(total);
        self.0.set_position(done);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
