//! Tells a data directory from its copies. A copy has other inodes or other times of birth, and no command that copies files can keep both.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fs, io};

/// Whether the data is what its node has left when it stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// It is, unless its files were overwritten or its device was rolled back.
    Original,
    /// It is a copy, and may be old.
    Copy,
    /// The node has not run with this data yet.
    Unknown,
}

/// Describes the engine's directory, and a file that each start makes anew. The file shows a copy that was put into the same directories.
///
/// The device is left out, because a reboot may give it another number.
pub(super) fn describe(engine: &Path, marker: &Path) -> io::Result<String> {
    let born = |metadata: &fs::Metadata| Some(metadata.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_nanos());
    let engine = fs::metadata(engine)?;
    let marker = match fs::metadata(marker) {
        // File systems use inodes again. Without a time of birth, the time of the last change of the inode takes its place.
        Ok(marker) => match born(&marker) {
            Some(born) => format!("{} {born}", marker.ino()),
            None => format!("{} {}.{}", marker.ino(), marker.ctime(), marker.ctime_nsec()),
        },
        Err(error) if error.kind() == io::ErrorKind::NotFound => "none".to_owned(),
        Err(error) => return Err(error),
    };
    Ok(format!("{} {} {marker}", engine.ino(), born(&engine).unwrap_or(0)))
}
