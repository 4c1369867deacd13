//! Writes the files of keys, certificates and tokens. A command prepares them before it does what cannot be undone.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _, fchown},
    path::{Path, PathBuf},
};

use tempfile::NamedTempFile;

use super::failure::Failure;
use crate::files;

pub(super) const SECRET: u32 = files::PRIVATE_FILE;
pub(super) const PUBLIC: u32 = 0o644;

/// A file that is on the disk, but does not have its name yet. Dropping it deletes it.
pub(super) struct Prepared {
    file: NamedTempFile,
    /// As the user knows it.
    shown: PathBuf,
    /// After following links.
    path: PathBuf,
}

/// The permissions and the owner of a new file. One that replaces another keeps those of the other, so that its readers can go on.
#[derive(Clone, Copy)]
pub(super) struct Access<'a> {
    pub(super) mode: u32,
    /// A file whose owner it gets. `None` for the user of this process.
    pub(super) owner_of: Option<&'a fs::Metadata>,
}

impl Prepared {
    /// Fails if the file could not be stored later. `text` reserves the space, and [`Prepared::store_instead`] can replace it.
    pub(super) fn new(path: &Path, text: &str, access: Access<'_>) -> Result<Prepared, Failure> {
        let prepare = || {
            let target = follow_links(path)?;
            create_folder(files::folder_of(&target), access)?;
            // Only a rename shows whether one is possible: the file may be a mount point, or somebody else's in a sticky folder.
            if let Ok(old) = files::read_small(&target) {
                temporary(&target, &old, access)?.persist(&target)?;
            }
            Ok(Prepared {
                file: temporary(&target, text.as_bytes(), access)?,
                shown: path.to_owned(),
                path: target,
            })
        };
        prepare().map_err(|error| cannot_write(path, &error))
    }

    /// Replaces the file in one step, because a program may be reading it.
    pub(super) fn store(self) -> Result<(), Failure> {
        let renamed = self.file.persist(&self.path).map_err(io::Error::from);
        let stored = renamed.and_then(|_| files::sync_folder(files::folder_of(&self.path)));
        stored.map_err(|error| cannot_write(&self.shown, &error))
    }

    /// Like [`Prepared::store`], with a text that was not known before.
    pub(super) fn store_instead(self, text: &str) -> Result<(), Failure> {
        let file = self.file.as_file();
        let written = file.write_all_at(text.as_bytes(), 0);
        let written = written.and_then(|()| file.set_len(text.len() as u64));
        let written = written.and_then(|()| file.sync_all());
        written.map_err(|error| cannot_write(&self.shown, &error))?;
        self.store()
    }
}

/// The file that a program gets if it opens this path. It need not exist.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    // This also fails for a loop, and for a link that the system would not let this user follow.
    match fs::metadata(path) {
        Ok(about) if about.is_file() => return fs::canonicalize(path),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        Err(_) if !path.as_os_str().as_encoded_bytes().ends_with(b"/") && path.file_name().is_some() => {}
        _ => return Err(io::Error::other("it is not a regular file")),
    }
    match fs::read_link(path) {
        Ok(next) => follow_links(&files::folder_of(path).join(next)),
        Err(_) => Ok(path.to_owned()),
    }
}

fn create_folder(folder: &Path, access: Access<'_>) -> io::Result<()> {
    if folder.exists() {
        return Ok(());
    }
    files::create_folders(folder, 0o777)?;
    if let Some(model) = access.owner_of {
        // Only root may give a folder away.
        let _ = std::os::unix::fs::lchown(folder, Some(model.uid()), Some(model.gid()));
    }
    Ok(())
}

/// A durable file beside `path`.
fn temporary(path: &Path, content: &[u8], access: Access<'_>) -> io::Result<NamedTempFile> {
    let (mut file, old) = (NamedTempFile::new_in(files::folder_of(path))?, fs::metadata(path).ok());
    if let Some(model) = old.as_ref().or(access.owner_of) {
        // Only root may give a file away, but every member of a group may give it to that group.
        let _ = fchown(file.as_file(), Some(model.uid()), None);
        let _ = fchown(file.as_file(), None, Some(model.gid()));
    }
    let new = file.as_file().metadata()?;
    if let Some(old) = old
        .as_ref()
        .filter(|old| old.uid() != new.uid() && old.mode() & 0o044 == 0)
    {
        let why = format!(
            "its owner, user {}, could no longer read it; run the command as that user, or as root",
            old.uid()
        );
        return Err(io::Error::other(why));
    }
    let permissions = old.map_or(fs::Permissions::from_mode(access.mode), |old| old.permissions());
    file.as_file().set_permissions(permissions)?;
    file.write_all(content)?;
    file.as_file().sync_all()?;
    Ok(file)
}

fn cannot_write(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format!("{}: cannot write it: {error}", path.display()))
}
