//! Tells an engine's directory from its copies. A copy has another inode or another time of birth, and no command that copies files can keep both.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::UNIX_EPOCH;
use std::{fmt, fs, io};

/// Whether the data is what its node has left when it stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provenance {
    /// It is, unless its files were overwritten or its device was rolled back.
    Original,
    /// It is a copy, and may be old.
    Copy,
    /// The node has not run with this data yet, or the file system has no times of birth.
    Unknown,
}

/// Where a directory was made. Its device is left out, because a reboot may give that another number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Home {
    inode: u64,
    /// Nanoseconds since 1970. 0 if the file system does not say.
    born: u128,
}

impl Home {
    pub(super) fn of(directory: &Path) -> io::Result<Home> {
        let metadata = fs::metadata(directory)?;
        let born = metadata
            .created()
            .ok()
            .and_then(|born| born.duration_since(UNIX_EPOCH).ok());
        Ok(Home {
            inode: metadata.ino(),
            born: born.unwrap_or_default().as_nanos(),
        })
    }

    pub(super) fn parse(text: &str) -> Option<Home> {
        let (inode, born) = text.split_once(' ')?;
        Some(Home {
            inode: inode.parse().ok()?,
            born: born.parse().ok()?,
        })
    }

    /// What a directory is that was `found` in the place of this one. File systems use inodes again, so an equal one alone proves nothing.
    pub(super) fn judge(self, found: Home) -> Provenance {
        match (self.born, found.born) {
            _ if self.inode != found.inode => Provenance::Copy,
            (0, _) | (_, 0) => Provenance::Unknown,
            (noted, found) if noted == found => Provenance::Original,
            _ => Provenance::Copy,
        }
    }
}

impl fmt::Display for Home {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.inode, self.born)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_same_inode_and_birth_prove_an_original() {
        let home = |inode, born| Home { inode, born };
        assert_eq!(home(7, 5).judge(home(7, 5)), Provenance::Original);
        assert_eq!(home(7, 5).judge(home(7, 6)), Provenance::Copy);
        assert_eq!(home(7, 0).judge(home(8, 0)), Provenance::Copy);
        assert_eq!(home(7, 0).judge(home(7, 0)), Provenance::Unknown);
        assert_eq!(Home::parse(&home(7, 5).to_string()), Some(home(7, 5)));
    }
}
