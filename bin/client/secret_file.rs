//! Writes the files of keys, certificates and tokens.

use std::{
    fs,
    io::{self, Write as _},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown},
    path::Path,
};

use super::failure::Failure;

pub(super) const SECRET: u32 = 0o600;
pub(super) const PUBLIC: u32 = 0o644;

/// Replaces the file in one step, because a program may be reading it. It keeps its permissions and its owner, so that the program still can.
pub(super) fn write(path: &Path, text: &str, mode: u32) -> Result<(), Failure> {
    let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
    let folder = folder.unwrap_or(Path::new("."));
    let written = || -> io::Result<()> {
        fs::create_dir_all(folder)?;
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
        fs::File::open(folder)?.sync_all()
    };
    written().map_err(|error| Failure::new(format!("{}: cannot write it: {error}", path.display())))
}
