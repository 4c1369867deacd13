//! Directories for incomplete files, next to where the complete ones will be. They disappear when the command ends, and the next export
//! removes those of commands that were killed.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use tempfile::TempDir;

use crate::files::{self, PRIVATE_FOLDER};

const PREFIX: &str = ".annulus-partial-";
/// The name of the file of a [`Replacement`] while it is incomplete.
const INCOMPLETE: &str = "archive";

pub(crate) struct Partial {
    dir: TempDir,
    /// Shows other exports that this directory is in use.
    _lock: File,
}

impl Partial {
    /// Creates a directory inside of `folder`, so that a rename can move complete files into place.
    pub(crate) fn create(folder: &Path) -> io::Result<Self> {
        remove_abandoned(folder);
        loop {
            let private = fs::Permissions::from_mode(PRIVATE_FOLDER);
            let dir = tempfile::Builder::new()
                .prefix(PREFIX)
                .permissions(private)
                .tempdir_in(folder)?;
            let lock = File::open(dir.path())?;
            // Not all file systems have locks. There, nobody removes the directory either.
            let _ = lock.try_lock();
            // Before it was locked, another export may have removed it.
            if dir.path().exists() {
                return Ok(Self { dir, _lock: lock });
            }
        }
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }
}

/// A new file that takes the place of another one when it is complete.
pub(crate) struct Replacement {
    partial: Partial,
    /// Without links.
    path: PathBuf,
}

impl Replacement {
    pub(crate) fn create(path: &Path) -> io::Result<(File, Self)> {
        // The rename would replace a link, so it must be followed first.
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        let earlier = fs::metadata(&path).ok();
        if earlier.as_ref().is_some_and(|earlier| !earlier.is_file()) {
            return Err(io::Error::other("it is not a regular file"));
        }
        let partial = Partial::create(files::folder_of(&path))?;
        let file = files::create_private(&partial.path().join(INCOMPLETE))?;
        // An operator may have let a group read the backups. A mode that lets all users read them is rather an accident.
        earlier.map_or(Ok(()), |earlier| {
            let mask = if earlier.mode() & 0o004 == 0 { 0o770 } else { 0o700 };
            files::inherit(&file, &earlier, mask)
        })?;
        Ok((file, Self { partial, path }))
    }

    /// The file must have been synced.
    pub(crate) fn commit(self) -> io::Result<()> {
        fs::rename(self.partial.path().join(INCOMPLETE), &self.path)?;
        files::sync_folder(files::folder_of(&self.path))
    }
}

/// Removes what killed exports have left. It does no harm if that fails.
fn remove_abandoned(folder: &Path) {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes())) {
        let is_abandoned = File::open(entry.path()).is_ok_and(|file| file.try_lock().is_ok());
        if is_abandoned {
            let _ = if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                fs::remove_dir_all(entry.path())
            } else {
                fs::remove_file(entry.path())
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_abandoned_directories_are_removed() {
        let folder = tempfile::tempdir().expect("a directory");
        let abandoned = folder.path().join(format!("{PREFIX}17"));
        fs::create_dir_all(abandoned.join("a")).expect("created");
        fs::write(folder.path().join(format!("{PREFIX}x")), "half").expect("written");
        fs::write(folder.path().join("other"), "").expect("written");
        let first = Partial::create(folder.path()).expect("created");
        let second = Partial::create(folder.path()).expect("created");
        assert!(first.path().exists() && second.path().exists());
        assert!(!abandoned.exists());
        drop((first, second));
        assert_eq!(fs::read_dir(folder.path()).expect("a directory").count(), 1);
    }
}
