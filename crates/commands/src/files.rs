//! Reads files in bounded memory, and writes those with values or secrets durably and for their owner only.

use std::{
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown},
    path::Path,
};

/// The permissions of a new file with values or secrets.
pub const PRIVATE_FILE: u32 = 0o600;
/// The permissions of a new folder for such files.
pub const PRIVATE_FOLDER: u32 = 0o700;

/// Marks a folder that all users share, such as `/tmp`.
const STICKY: u32 = 0o1000;

/// The largest file with settings, a token or certificates. All authorities of a system together have less than a tenth of this.
const SMALL_BYTES: u64 = 4 << 20;

/// Reads everything, but no more than `limit` bytes. The error for more has the kind [`io::ErrorKind::FileTooLarge`].
pub fn read_at_most(source: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if source.take(limit + 1).read_to_end(&mut bytes)? as u64 > limit {
        let why = format!("it has more than {limit} bytes");
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Reads a file with settings, a token or certificates.
pub fn read_small(path: &Path) -> io::Result<Vec<u8>> {
    read_at_most(File::open(path)?, SMALL_BYTES)
}

/// [`read_small`] for UTF-8.
pub fn read_text(path: &Path) -> io::Result<String> {
    String::from_utf8(read_small(path)?).map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8"))
}

/// Opens a file to write it from its start. Only its owner can read a new one.
pub fn create_private(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options
        .write(true)
        .create(true)
        .truncate(true)
        .mode(PRIVATE_FILE)
        .open(path)
}

/// Gives a file the owner of the one that it will replace, and those of its permissions that are in `mask`. So its readers can go on.
pub fn inherit(file: &File, earlier: &fs::Metadata, mask: u32) -> io::Result<()> {
    // Only root may give a file away. The group's rights must not pass to another group.
    let _ = fchown(file, Some(earlier.uid()), None);
    let has_group = fchown(file, None, Some(earlier.gid())).is_ok();
    let mask = if has_group { mask } else { mask & !0o070 };
    file.set_permissions(fs::Permissions::from_mode(earlier.mode() & mask))
}

/// Makes the content of a file durable. Pipes and terminals have none.
pub fn sync_if_regular(file: &File) -> io::Result<()> {
    if file.metadata()?.is_file() {
        file.sync_all()
    } else {
        Ok(())
    }
}

/// Makes the names in a folder durable. Without this, a power loss can undo a rename.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    match File::open(folder) {
        Ok(folder) => folder.sync_all(),
        // One may be allowed to put files into a folder, but not to read it.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            rustix::fs::sync();
            Ok(())
        }
        Err(error) => Err(error),
    }
}

/// Creates a folder and its missing parents durably.
pub fn create_folders(folder: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
    let missing: Vec<&Path> = folder.ancestors().take_while(is_missing).collect();
    fs::DirBuilder::new().recursive(true).mode(mode).create(folder)?;
    missing.into_iter().try_for_each(|new| sync_folder(folder_of(new)))
}

/// Lets only its owner into a folder. A folder of another user cannot be changed, and is accepted unless all users may enter it.
/// A shared folder is refused, and so is one that has only foreign files. `is_own` judges their names.
pub fn make_private(folder: &Path, is_own: impl Fn(&str) -> bool) -> io::Result<()> {
    let mode = folder.metadata()?.mode();
    if mode & 0o077 == 0 {
        return Ok(());
    }
    let names = fs::read_dir(folder)?
        .map(|entry| Ok(entry?.file_name()))
        .collect::<io::Result<Vec<_>>>()?;
    let has_others =
        names.iter().any(|name| name != "lost+found") && !names.iter().any(|name| name.to_str().is_some_and(&is_own));
    if has_others || mode & STICKY != 0 {
        return Err(io::Error::other(format!(
            "other users could read {}, and may need its files; use a new directory in it",
            folder.display()
        )));
    }
    match fs::set_permissions(folder, fs::Permissions::from_mode(mode & !0o077)) {
        Err(error) if mode & 0o007 != 0 => Err(io::Error::other(format!(
            "all users of this machine could read {}, and that cannot be changed: {error}; use a directory of this user",
            folder.display()
        ))),
        _ => Ok(()),
    }
}

/// The folder that a file is in.
pub fn folder_of(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_source_is_refused() {
        let refused = read_at_most(io::repeat(0), 10).map_err(|error| error.kind());
        assert_eq!(refused, Err(io::ErrorKind::FileTooLarge));
        assert!(read_at_most(&[0; 10][..], 10).is_ok());
    }
}
