//! Writes an archive to stdout or a file. The file appears only when it is complete and on disk.

use std::{
    fmt,
    fs::File,
    io::{self, BufWriter, Write as _},
    os::fd::AsFd as _,
    path::Path,
};

use xxhash_rust::xxh3::Xxh3;

use super::{Contents, Entry, FORMAT, Line, MAX_LINE_BYTES, is_stream};
use crate::{files, partial::Replacement};

/// Where an archive is written.
#[derive(Clone, Copy)]
pub(crate) enum Destination<'d> {
    /// A file, or stdout.
    Path(&'d Path),
    /// A file without a name, which this process reads again.
    Temporary(&'d File),
}

impl fmt::Display for Destination<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Path(path) => write!(f, "{}", path.display()),
            Self::Temporary(_) => write!(f, "a temporary file in {} (TMPDIR)", std::env::temp_dir().display()),
        }
    }
}

pub(super) struct Writer {
    out: BufWriter<File>,
    /// `None` if the file has no name.
    target: Option<Replacement>,
    hash: Xxh3,
    /// Keys written so far.
    pub(super) keys: u64,
}

impl Writer {
    pub(super) fn create(destination: Destination<'_>, contents: Contents) -> io::Result<Self> {
        let (file, target) = match destination {
            Destination::Temporary(file) => (file.try_clone()?, None),
            Destination::Path(path) if is_stream(path) => {
                (File::from(io::stdout().as_fd().try_clone_to_owned()?), None)
            }
            Destination::Path(path) => {
                let (file, replacement) = Replacement::create(path)?;
                (file, Some(replacement))
            }
        };
        let mut writer = Self {
            out: BufWriter::new(file),
            target,
            hash: Xxh3::new(),
            keys: 0,
        };
        writer.line(&Line::First {
            annulus_archive: FORMAT,
            contents,
        })?;
        Ok(writer)
    }

    pub(super) fn add(&mut self, entry: Entry) -> io::Result<()> {
        self.keys += 1;
        self.line(&Line::Entry(entry))
    }

    fn line(&mut self, line: &Line) -> io::Result<()> {
        let mut bytes = serde_json::to_vec(line)?;
        bytes.push(b'\n');
        if bytes.len() > MAX_LINE_BYTES {
            return Err(io::Error::other(
                "the siblings of a key are too large for an archive; merge them",
            ));
        }
        self.hash.update(&bytes);
        self.out.write_all(&bytes)
    }

    pub(super) fn finish(mut self) -> io::Result<()> {
        self.line(&Line::Last {
            keys: self.keys,
            checksum: format!("{:016x}", self.hash.digest()),
        })?;
        let file = self.out.into_inner().map_err(io::IntoInnerError::into_error)?;
        files::sync_if_regular(&file)?;
        self.target.map_or(Ok(()), Replacement::commit)
    }
}
