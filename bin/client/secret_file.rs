//! Writes the files of keys, certificates and tokens.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    path::Path,
};

use super::failure::Failure;
use crate::files;

pub(super) const SECRET: u32 = files::PRIVATE_FILE;
pub(super) const PUBLIC: u32 = 0o644;

/// Replaces the file in one step, because a program may be reading it. It keeps its permissions and its owner, so that the program still can.
pub(super) fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let folder = files::folder_of(path);
    let written = || -> io::Result<()> {
        files::create_folders(folder, 0o777)?;
        let mut file = tempfile::NamedTempFile::new_in(folder)?;
        let mut permissions = fs::Permissions::from_mode(mode);
        if let Ok(old) = fs::metadata(path) {
            if !old.is_file() {
                return Err(io::Error::other("it is not a regular file"));
            }
            // Only root may give a file away.
            let _ = fchown(file.as_file(), Some(old.uid()), Some(old.gid()));
            permissions = old.permissions();
        }
        file.as_file().set_permissions(permissions)?;
        file.write_all(text.as_bytes())?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        files::sync_folder(folder)
    };
    written().map_err(|error| Failure::new(format!("{}: cannot write it: {error}", path.display())))
}
