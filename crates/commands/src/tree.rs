//! Converts between relative file paths and keys. A key that would lead out of the directory has no path.

use std::{
    ffi::OsStr,
    fs, io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
};

/// The key of the file at this path, relative to the imported directory.
pub(crate) fn key(relative: &Path) -> Vec<u8> {
    let parts: Vec<_> = relative.iter().map(OsStr::as_bytes).collect();
    parts.join(&b'/')
}

/// The path of the file for this key, relative to the export directory.
pub(crate) fn path(key: &[u8]) -> Result<PathBuf, &'static str> {
    if key.contains(&0) {
        return Err("a file name cannot contain a NUL byte");
    }
    let mut path = PathBuf::new();
    for part in key.split(|&byte| byte == b'/') {
        match part {
            b"" => return Err("it begins or ends with a slash, or has two slashes in a row"),
            b"." | b".." => return Err("it contains . or .. as a part"),
            part => path.push(OsStr::from_bytes(part)),
        }
    }
    Ok(path)
}

/// Refuses a path below `root` that goes through a file or a symbolic link. A link could lead out of `root`.
pub(crate) fn check_parents(root: &Path, relative: &Path) -> Result<(), String> {
    let parents = relative
        .ancestors()
        .skip(1)
        .filter(|parent| !parent.as_os_str().is_empty());
    for parent in parents.map(|parent| root.join(parent)) {
        match fs::symlink_metadata(&parent) {
            Ok(found) if found.is_dir() => {}
            Ok(found) if found.is_symlink() => {
                return Err(format!(
                    "{} is a symbolic link, which is not followed",
                    parent.display()
                ));
            }
            Ok(_) => {
                return Err(format!("{} is a file, but must be a directory", parent.display()));
            }
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {}
            Err(error) => return Err(format!("cannot read {}: {error}", parent.display())),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_convert_to_paths_and_back() {
        for key_bytes in [
            &b"a"[..],
            b"a/b/c.txt",
            b"\xff/x",
            "über/ß".as_bytes(),
            b".hidden/..a/b..",
            b"a b/\n",
        ] {
            let found = path(key_bytes).expect("a path");
            assert_eq!(key(&found), key_bytes);
        }
    }

    #[test]
    fn a_key_that_leads_out_of_the_directory_has_no_path() {
        for bad in [
            &b""[..],
            b"/etc/passwd",
            b"..",
            b"../x",
            b"a/../../x",
            b"a/./b",
            b"a//b",
            b"a/",
            b"a\0b",
        ] {
            assert!(path(bad).is_err(), "{}", bad.escape_ascii());
        }
    }

    #[test]
    fn paths_through_links_or_files_are_refused() {
        let root = tempfile::tempdir().expect("a directory");
        fs::create_dir(root.path().join("dir")).expect("created");
        fs::write(root.path().join("file"), "").expect("written");
        std::os::unix::fs::symlink("/", root.path().join("link")).expect("linked");
        let check = |relative: &str| check_parents(root.path(), Path::new(relative));
        assert_eq!(check("dir/new/file"), Ok(()));
        assert_eq!(check("top"), Ok(()));
        assert!(check("link/etc/x").is_err_and(|why| why.contains("symbolic link")));
        assert!(check("file/x").is_err_and(|why| why.contains("is a file")));
    }
}
