//! Where the files of a backup are: a directory, or a prefix in S3.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;

/// Why the storage has not done something. A write may have taken effect all the same.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PlaceError(pub String);

/// The result of [`Place::create`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Creation {
    /// The file is new.
    Created,
    /// A file with this name was there, and is unchanged.
    Exists,
}

/// A flat set of files. Each write is atomic and durable.
pub trait Place {
    /// The names that sort after `after`, in any order, each with the file's size.
    async fn list(&self, after: &str) -> Result<Vec<(String, u64)>, PlaceError>;

    /// A file, or at least its first `limit` bytes. `None` if it does not exist.
    async fn read(&self, name: &str, limit: Option<usize>) -> Result<Option<Bytes>, PlaceError>;

    /// Writes a file unless it exists.
    async fn create(&self, name: &str, content: Bytes) -> Result<Creation, PlaceError>;

    /// Writes a file, whether it exists or not.
    async fn replace(&self, name: &str, content: Bytes) -> Result<(), PlaceError>;

    /// Deletes those of these files that exist.
    async fn delete(&self, names: Vec<String>) -> Result<(), PlaceError>;
}

/// A place for tests and the simulator. Clones share their files.
#[derive(Clone, Debug, Default)]
pub struct InMemory(pub Rc<RefCell<BTreeMap<String, Bytes>>>);

impl Place for InMemory {
    async fn list(&self, after: &str) -> Result<Vec<(String, u64)>, PlaceError> {
        let files = self.0.borrow();
        let later = files.iter().filter(|(name, _)| name.as_str() > after);
        Ok(later
            .map(|(name, content)| (name.clone(), content.len() as u64))
            .collect())
    }

    async fn read(&self, name: &str, limit: Option<usize>) -> Result<Option<Bytes>, PlaceError> {
        let start = |content: &Bytes| content.slice(..content.len().min(limit.unwrap_or(usize::MAX)));
        Ok(self.0.borrow().get(name).map(start))
    }

    async fn create(&self, name: &str, content: Bytes) -> Result<Creation, PlaceError> {
        if self.0.borrow().contains_key(name) {
            return Ok(Creation::Exists);
        }
        self.replace(name, content).await.map(|()| Creation::Created)
    }

    async fn replace(&self, name: &str, content: Bytes) -> Result<(), PlaceError> {
        self.0.borrow_mut().insert(name.to_owned(), content);
        Ok(())
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), PlaceError> {
        names.iter().for_each(|name| _ = self.0.borrow_mut().remove(name));
        Ok(())
    }
}
