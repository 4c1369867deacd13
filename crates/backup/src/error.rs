//! Why a backup cannot be written or read.

use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use crate::header::Range;
use crate::place::PlaceError;

/// Why a backup cannot be written or read. The messages follow the name of its place.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The storage has failed.
    #[error(transparent)]
    Place(#[from] PlaceError),
    /// The cluster refuses the backup's requests.
    #[error("{0}")]
    Refused(String),
    /// The place has no file of a backup.
    #[error("there is no backup")]
    Empty,
    /// The first snapshot is not complete yet.
    #[error("the backup has no point yet")]
    NoPoint,
    /// A file is not what was written.
    #[error("file {name} is damaged: {why}")]
    Damaged {
        /// Its name.
        name: String,
        /// What is wrong.
        why: String,
    },
    /// A file that is needed does not exist.
    #[error("file {0} is missing")]
    Missing(String),
    /// A later version has written the backup.
    #[error("the backup has format {0}, which this version cannot read")]
    Format(u8),
    /// The files are encrypted, and there is no secret.
    #[error("the backup is encrypted; give its secret with --secret-file")]
    NeedsSecret,
    /// The files are encrypted with another secret.
    #[error("the backup is encrypted with another secret")]
    WrongSecret,
    /// There is a secret, and the files are not encrypted.
    #[error("the backup is not encrypted; leave out --secret-file, or begin a new backup in another place")]
    NotEncrypted,
    /// The place has the backup of another cluster.
    #[error("this is the backup of cluster {stored}, but the nodes belong to cluster {running}; use another place")]
    OtherCluster {
        /// The ID in the files.
        stored: String,
        /// The ID that the nodes have.
        running: String,
    },
    /// The files that this process has written are gone.
    #[error("the backup's files have vanished; bring them back, or restart this command to begin a new backup")]
    Vanished,
    /// The storage ignores the condition of a write.
    #[error(
        "this storage lets a file be created twice, so two processes could damage a backup; it must support `If-None-Match: *`"
    )]
    Overwrites,
    /// No range has this time.
    #[error("there is no point at {}{}", Time(*.0), Listed(.1))]
    OutOfRange(u64, Vec<Range>),
    /// The temporary file has failed.
    #[error("cannot use a temporary file: {0}; TMPDIR selects its directory")]
    Temporary(#[from] std::io::Error),
}

impl Error {
    /// Whether it is about one file only, so that others may still be of use.
    pub(crate) fn is_about_a_file(&self) -> bool {
        matches!(self, Error::Damaged { .. } | Error::Missing(_))
    }
}

/// Shows milliseconds since the Unix epoch as RFC 3339.
#[derive(Clone, Copy, Debug)]
pub struct Time(pub u64);

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const END_OF_9999: u64 = 253_402_300_799_999;
        humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(self.0.min(END_OF_9999))).fmt(f)
    }
}

struct Listed<'a>(&'a [Range]);

impl fmt::Display for Listed<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|range| write!(f, "\n  {range}"))?;
        write!(f, "\n  --sloppy true takes whatever was stored by then.")
    }
}
