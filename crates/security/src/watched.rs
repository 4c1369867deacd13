//! A file or folder with certificates that may be replaced at any time: written, renamed, or behind a link.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use annulus_pem::{Files, Parts, Wanted};

use crate::credentials::CredentialsError;

/// What was last made of a path. While the path is invalid, for example half written, this stays.
#[derive(Debug)]
pub(crate) struct Watched<T> {
    pub(crate) path: PathBuf,
    pub(crate) value: Arc<T>,
    /// Why the path is not used as it is now.
    pub(crate) problem: Option<CredentialsError>,
    /// What the value was made of.
    files: Arc<Files>,
}

impl<T> Clone for Watched<T> {
    fn clone(&self) -> Self {
        Watched {
            path: self.path.clone(),
            value: Arc::clone(&self.value),
            problem: self.problem.clone(),
            files: Arc::clone(&self.files),
        }
    }
}

impl<T> Watched<T> {
    pub(crate) fn open(
        path: &Path,
        make: impl FnOnce(&Parts) -> Result<T, CredentialsError>,
    ) -> Result<Watched<T>, CredentialsError> {
        let files = Files::read_regular(path, Wanted::All)?;
        Ok(Watched {
            path: path.to_owned(),
            value: Arc::new(make(&files.parts()?)?),
            problem: None,
            files: Arc::new(files),
        })
    }

    /// Reads the path again. Returns whether the value is a new one.
    pub(crate) fn refresh(&mut self, make: impl FnOnce(&Parts) -> Result<T, CredentialsError>) -> bool {
        let replace = || {
            let files = Files::read_regular(&self.path, Wanted::All)?;
            if files == *self.files {
                return Ok(false);
            }
            (self.value, self.files) = (Arc::new(make(&files.parts()?)?), Arc::new(files));
            Ok(true)
        };
        let is_new: Result<bool, CredentialsError> = replace();
        self.problem = is_new.as_ref().err().cloned();
        is_new.unwrap_or(false)
    }

    pub(crate) fn warning(&self) -> Option<String> {
        let (path, problem) = (self.path.display(), self.problem.as_ref()?);
        Some(format!(
            "the node keeps its certificate, because {path} cannot be used: {problem}"
        ))
    }
}
