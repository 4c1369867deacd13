//! Reads one file, or a folder with `tls.key`, `tls.crt` and `ca.crt`, in bounded memory.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::Path;

use crate::{Flaw, Parts};

const KEY: &str = "tls.key";
const CERTIFICATE: &str = "tls.crt";
const AUTHORITY: &str = "ca.crt";

/// Larger files are refused. All authorities of a system together have less than a tenth of this.
const MAX_FILE_BYTES: u64 = 4 << 20;
/// How often a folder that keeps changing is read again.
const REREADS: usize = 3;

/// Which files of a folder to read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wanted {
    /// `tls.key`, `tls.crt`, and `ca.crt` if it is there.
    All,
    /// `tls.crt`.
    Certificate,
    /// `ca.crt`, or else `tls.crt`.
    Authorities,
}

/// The contents of a file or a folder at one moment. Compare two to find out whether it has changed.
#[derive(Clone, PartialEq, Eq)]
pub struct Files(Vec<(Option<&'static str>, Vec<u8>)>);

impl fmt::Debug for Files {
    /// Leaves out the contents, which have keys.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Files(…)")
    }
}

impl From<&[u8]> for Files {
    fn from(content: &[u8]) -> Files {
        Files(vec![(None, content.to_vec())])
    }
}

impl Files {
    /// Reads a folder, a file, or a pipe.
    pub fn read(path: &Path, wanted: Wanted) -> Result<Files, Flaw> {
        if !path.is_dir() {
            return Ok(Files(vec![(None, read_file(path)?)]));
        }
        // Kubernetes replaces all files at once, by swapping a link. That can happen between two of them.
        let mut last = read_folder(path, wanted);
        for _ in 0..REREADS {
            let again = read_folder(path, wanted);
            if again == last {
                break;
            }
            last = again;
        }
        last
    }

    /// Like [`Files::read`], for a path that is read more than once. Refuses a pipe, which would block the thread.
    pub fn read_regular(path: &Path, wanted: Wanted) -> Result<Files, Flaw> {
        match fs::metadata(path).map_err(unreadable)? {
            about if about.is_file() || about.is_dir() => Files::read(path, wanted),
            _ => Err(not_regular()),
        }
    }

    /// Finds the keys and certificates.
    pub fn parts(&self) -> Result<Parts, Flaw> {
        let mut parts = Parts::default();
        for (name, content) in &self.0 {
            let named = |flaw| match name {
                Some(name) => Flaw::In(name, Box::new(flaw)),
                None => flaw,
            };
            let found = Parts::parse(content).map_err(named)?;
            // Otherwise the authority would be taken for the certificate, and the refusal would mislead.
            if *name == Some(CERTIFICATE) {
                found.certificates().map_err(named)?;
            }
            parts.append(found);
        }
        Ok(parts)
    }
}

fn read_folder(folder: &Path, wanted: Wanted) -> Result<Files, Flaw> {
    let optional = |name| {
        let path = folder.join(name);
        let content = match fs::metadata(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => Err(unreadable(error)),
            Ok(about) if about.is_file() => read_file(&path),
            Ok(_) => Err(not_regular()),
        };
        let content = content.map_err(|flaw| Flaw::In(name, Box::new(flaw)))?;
        Ok::<_, Flaw>(Some((Some(name), content)))
    };
    let required = |name| optional(name)?.ok_or(Flaw::NoFile(name));
    // The secret of a public certificate has no authority, or an empty one.
    let authority = || optional(AUTHORITY).map(|file| file.filter(|(_, content)| !content.trim_ascii().is_empty()));
    Ok(Files(match wanted {
        Wanted::All => {
            let own = [required(KEY)?, required(CERTIFICATE)?];
            own.into_iter().chain(authority()?).collect()
        }
        Wanted::Certificate => vec![required(CERTIFICATE)?],
        Wanted::Authorities => match authority()? {
            Some(file) => vec![file],
            None => vec![optional(CERTIFICATE)?.ok_or(Flaw::NoFile("an authority in ca.crt"))?],
        },
    }))
}

fn read_file(path: &Path) -> Result<Vec<u8>, Flaw> {
    let mut content = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut content));
    if read.map_err(unreadable)? as u64 > MAX_FILE_BYTES {
        return Err(Flaw::TooLarge);
    }
    Ok(content)
}

fn unreadable(error: io::Error) -> Flaw {
    Flaw::Unreadable(error.to_string())
}

fn not_regular() -> Flaw {
    Flaw::Unreadable("it must be a regular file".to_owned())
}
