//! The file that says whose a data directory is, and in which format.

use std::path::Path;
use std::{fs, io};

use super::{DirectoryError, FORMAT_VERSION, IDENTITY_FILE, OLDEST_TO_START, io_error};

/// The identity file: one "name value" per line. Unknown names are ignored, as newer versions may add some.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) format: u32,
    pub(crate) node: String,
    pub(crate) cluster: Option<String>,
    pub(super) copies: Option<u8>,
    pub(super) home: Option<String>,
}

impl Identity {
    /// Reads the identity of a data directory of any format. `None` if it is new.
    pub(crate) fn read_any(directory: &Path) -> Result<Option<Identity>, DirectoryError> {
        let path = directory.join(IDENTITY_FILE);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_error("reading", &path)(error)),
        };
        let identity = Identity::parse(&text).map_err(|detail| DirectoryError::Unreadable { path, detail })?;
        Ok(Some(identity))
    }

    /// Reads the identity of a data directory that a node can start with. `None` if it is new.
    pub(super) fn read(directory: &Path) -> Result<Option<Identity>, DirectoryError> {
        let Some(identity) = Identity::read_any(directory)? else {
            return Ok(None);
        };
        let (path, found) = (directory.to_owned(), identity.format);
        match found {
            OLDEST_TO_START..=FORMAT_VERSION => Ok(Some(identity)),
            ..OLDEST_TO_START => Err(DirectoryError::OlderFormat { path, found }),
            _ => Err(DirectoryError::NewerFormat { path, found }),
        }
    }

    fn parse(text: &str) -> Result<Identity, String> {
        let field = |name: &str| {
            let mut lines = text.lines().filter_map(|line| line.split_once(' '));
            lines
                .find(|(found, _)| *found == name)
                .map(|(_, value)| value.to_owned())
        };
        let format = field("format").ok_or("the line \"format\" is missing")?;
        let format = format
            .parse()
            .map_err(|_| format!("\"{format}\" is not a format number"))?;
        if format > FORMAT_VERSION {
            return Ok(Identity {
                format,
                node: String::new(),
                cluster: None,
                copies: None,
                home: None,
            });
        }
        let node = field("node").ok_or("the line \"node\" is missing")?;
        Ok(Identity {
            format,
            node,
            cluster: field("cluster"),
            copies: field("copies").and_then(|copies| copies.parse().ok()),
            home: field("home"),
        })
    }
}
