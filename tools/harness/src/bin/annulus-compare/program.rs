//! The programs of the systems: where they are, and which version they have.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::{Error, Result};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    Annulus,
    LowerBound,
    Redis,
    Etcd,
}

pub(crate) enum Found {
    Installed(Installed),
    /// This Debian package installs the program.
    Missing {
        package: &'static str,
    },
}

pub(crate) struct Installed {
    pub(crate) path: PathBuf,
    /// The name and the version.
    pub(crate) title: String,
}

impl Program {
    /// Fails if one of the project's own programs is missing.
    pub(crate) fn find(self, annulus: &Path) -> Result<Found> {
        let path = match self {
            Program::Annulus => canonical(annulus)?,
            Program::LowerBound => canonical(&std::env::current_exe()?.with_file_name("annulus-lower-bound"))?,
            Program::Redis => PathBuf::from("redis-server"),
            Program::Etcd => PathBuf::from("etcd"),
        };
        let output = match (Command::new(&path).arg("--version").output(), self.package()) {
            (Ok(output), _) => String::from_utf8_lossy(&output.stdout).into_owned(),
            (Err(error), Some(package)) if error.kind() == ErrorKind::NotFound => {
                return Ok(Found::Missing { package });
            }
            (Err(error), _) => return Err(Error::file(&path, error)),
        };
        let title = match (self, version(&output)) {
            // It has the version of this repository, like annulus.
            (Program::LowerBound, _) | (_, None) => self.name().to_owned(),
            (_, Some(version)) => format!("{} {version}", self.name()),
        };
        Ok(Found::Installed(Installed { path, title }))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Program::Annulus => "annulus",
            Program::LowerBound => "lower bound",
            Program::Redis => "Redis",
            Program::Etcd => "etcd",
        }
    }

    fn package(self) -> Option<&'static str> {
        match self {
            Program::Annulus | Program::LowerBound => None,
            Program::Redis => Some("redis-server"),
            Program::Etcd => Some("etcd-server"),
        }
    }
}

fn canonical(path: &Path) -> Result<PathBuf> {
    path.canonicalize().map_err(|error| Error::file(path, error))
}

/// The first number with dots in a text.
fn version(text: &str) -> Option<&str> {
    text.split(|character: char| !character.is_ascii_digit() && character != '.')
        .find(|word| word.contains('.') && word.starts_with(|first: char| first.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_is_found_in_the_output_of_each_program() {
        for (text, expected) in [
            ("annulus 0.2.0\n", "0.2.0"),
            (
                "Redis server v=7.0.15 sha=00000000:0 malloc=jemalloc-5.3.0 bits=64",
                "7.0.15",
            ),
            (
                "etcd Version: 3.4.23\nGit SHA: Not provided\nGo Version: go1.19.8\n",
                "3.4.23",
            ),
        ] {
            assert_eq!(version(text), Some(expected));
        }
    }
}
