//! Gives up old points, and deletes the files that only they needed. A file is deleted only after a later one has said that it is not needed.

use annulus_mutants::{Mutant, planted};

use crate::backup::point_at;
use crate::error::Error;
use crate::files::{Files, name_of};
use crate::header::Header;
use crate::place::Place;

/// Most files that one round deletes. S3 takes so many in one request.
const SWEEP: u64 = 1000;

/// Gives up the points before `cutoff_ms`, if that frees files or if the oldest is more than `slack_ms` older. The newest point must not be
/// before `cutoff_ms`. Returns whether files can be deleted, once a file with this header is stored.
pub(crate) async fn trim<P: Place>(
    files: &Files<P>,
    header: &mut Header,
    cutoff_ms: u64,
    slack_ms: u64,
) -> Result<bool, Error> {
    // Ranges are in the order of their files. After the cluster's clock was set back, their times are not.
    let Some(begun) = header.ranges.iter().rposition(|range| range.from_ms < cutoff_ms) else {
        return Ok(false);
    };
    let is_in_gap = header.ranges[begun].to_ms < cutoff_ms;
    let Some(&(mut range)) = header.ranges.get(begun + usize::from(is_in_gap)) else {
        return Ok(false);
    };
    let oldest = if is_in_gap {
        Some(files.head(range.files.0).await?.header)
    } else {
        range.from_ms = cutoff_ms;
        point_at(files, header, cutoff_ms).await?
    };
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
        header.ranges.splice(..=begun + usize::from(is_in_gap), [range]);
        header.floor = header.floor.max(floor);
    }
    Ok(frees_files)
}

/// Deletes some of the files before the floor of a stored header.
pub(crate) async fn sweep<P: Place>(files: &Files<P>, header: &mut Header) -> Result<(), Error> {
    let end = header.floor.min(header.swept + SWEEP);
    if header.swept < end {
        files.place.delete((header.swept..end).map(name_of).collect()).await?;
        header.swept = end;
    }
    Ok(())
}
