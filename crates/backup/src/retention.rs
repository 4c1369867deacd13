//! Gives up old points, and deletes the files that only they needed. A file is deleted only after a later one has said that it is not needed.

use annulus_mutants::{Mutant, planted};

use crate::backup::point_at;
use crate::error::Error;
use crate::files::{Files, name_of};
use crate::header::Header;
use crate::place::Place;

/// Most files that one round deletes. S3 takes so many in one request.
const SWEEP: u64 = 1000;

/// How long the points of a new backup stay, unless its user says otherwise.
const USUAL_KEEP_MS: u64 = 7 * 24 * 3600 * 1000;

impl Header {
    /// How long points stay. If the backup does not say, the age of its oldest point is the only hint.
    pub(crate) fn keep_ms(&self) -> u64 {
        self.keep_ms.unwrap_or_else(|| self.span_ms().max(USUAL_KEEP_MS))
    }

    /// Whether this retention is shorter than the present one. Points may stay up to a snapshot longer than they must.
    pub(crate) fn is_shortened_by(&self, keep_ms: u64, snapshot_every_ms: u64) -> bool {
        let at_least = || self.span_ms().saturating_sub(snapshot_every_ms.saturating_mul(2));
        keep_ms < self.keep_ms.unwrap_or_else(at_least)
    }

    fn span_ms(&self) -> u64 {
        let oldest = self.ranges.first().map_or(u64::MAX, |range| range.from_ms);
        self.point.map_or(0, |newest| newest.time_ms.saturating_sub(oldest))
    }
}

/// Gives up the points before `cutoff_ms`, if that frees files or if the oldest is more than `slack_ms` older. The newest point must not be
/// before `cutoff_ms`. Returns whether files can be deleted, once a file with this header is stored.
pub(crate) async fn trim<P: Place>(
    files: &Files<P>,
    header: &mut Header,
    cutoff_ms: u64,
    slack_ms: u64,
) -> Result<bool, Error> {
    debug_assert!(
        header.point.is_some_and(|newest| cutoff_ms <= newest.time_ms),
        "the newest point is never given up"
    );
    // Ranges are in the order of their files. After the cluster's clock was set back, their times are not.
    let Some(begun) = header.ranges.iter().rposition(|range| range.from_ms < cutoff_ms) else {
        return Ok(false);
    };
    // The data may have been lost during a gap. So the last point before it stays as long as the first one after it.
    let mut range = header.ranges[begun];
    let cutoff_ms = cutoff_ms.min(range.to_ms);
    range.from_ms = cutoff_ms;
    let oldest = point_at(files, header, cutoff_ms).await?;
    let Some(oldest) = oldest.filter(|oldest| (range.files.0..=range.files.1).contains(&oldest.number)) else {
        return Ok(false);
    };
    range.files.0 = oldest.number;
    let floor = if planted(Mutant::NeededFileDeleted) {
        oldest.number
    } else {
        oldest.first_needed()
    };
    let frees_files = floor > header.floor;
    if frees_files || cutoff_ms.saturating_sub(header.ranges[0].from_ms) > slack_ms {
        header.ranges.splice(..=begun, [range]);
        header.floor = header.floor.max(floor);
    }
    Ok(frees_files)
}

/// Deletes some of the files before the floor of a stored header.
pub(crate) async fn sweep<P: Place>(files: &Files<P>, header: &mut Header) -> Result<(), Error> {
    let end = header.floor.min(header.swept + SWEEP);
    if header.swept < end {
        debug_assert!(end <= header.number, "the newest file is never deleted");
        files.place.delete((header.swept..end).map(name_of).collect()).await?;
        header.swept = end;
    }
    Ok(())
}
