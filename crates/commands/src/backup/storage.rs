//! A directory or a prefix in S3 as the place of a backup, through the crate `object_store`.

use std::{fmt, fs, io, os::unix::fs::FileExt as _, path::PathBuf, str::FromStr, time::Duration};

use annulus_backup::{Creation, Place, PlaceError};
use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use object_store::{
    Error, GetOptions, GetResult, GetResultPayload, ObjectStore, ObjectStoreExt as _, PutMode, local::LocalFileSystem,
    path::Path,
};

use super::s3;
use crate::files;

/// No write of a file takes so long.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

/// `PLACE` on the command line.
#[derive(Clone, Debug)]
pub(super) enum Address {
    Directory(PathBuf),
    S3 { bucket: String, prefix: Path },
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Address, String> {
        match text.split_once("://") {
            None if text.is_empty() => Err("it is empty".to_owned()),
            None => Ok(Address::Directory(text.into())),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("s3") => {
                let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
                if bucket.is_empty()
                    || !bucket
                        .bytes()
                        .all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
                {
                    return Err("write it like s3://BUCKET/PREFIX; AWS_ENDPOINT_URL names the server".to_owned());
                }
                let prefix = Path::parse(prefix).map_err(|error| error.to_string())?;
                Ok(Address::S3 {
                    bucket: bucket.to_owned(),
                    prefix,
                })
            }
            Some(_) => Err(
                "a place is a directory, or s3://BUCKET/PREFIX; AWS_ENDPOINT_URL names another server than Amazon's"
                    .to_owned(),
            ),
        }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Directory(path) => path.display().fmt(f),
            Address::S3 { bucket, prefix } => write!(f, "s3://{bucket}/{prefix}"),
        }
    }
}

pub(super) struct Storage {
    store: Box<dyn ObjectStore>,
    prefix: Path,
    /// `None` in S3.
    directory: Option<PathBuf>,
}

impl Storage {
    /// Like [`Storage::open`], but a missing directory is created, for its owner only.
    pub(super) fn create(address: &Address) -> Result<Storage, String> {
        if let Address::Directory(path) = address {
            files::create_folders(path, 0o700).map_err(|error| format!("cannot create the directory: {error}"))?;
            files::make_private(path, annulus_backup::is_file_of_backup).map_err(|error| error.to_string())?;
            remove_abandoned(path);
        }
        Storage::open(address)
    }

    pub(super) fn open(address: &Address) -> Result<Storage, String> {
        let (store, prefix): (Box<dyn ObjectStore>, _) = match address {
            Address::S3 { bucket, prefix } => (Box::new(s3::connect(bucket)?), prefix.clone()),
            Address::Directory(path) => {
                fs::read_dir(path).map_err(|error| match error.kind() {
                    io::ErrorKind::NotFound => "there is no backup: the directory does not exist".to_owned(),
                    io::ErrorKind::NotADirectory => {
                        "this is a file, and a backup is a directory; `annulus import` restores an archive".to_owned()
                    }
                    _ => format!("cannot read the directory: {error}"),
                })?;
                let store = LocalFileSystem::new_with_prefix(path).map_err(|error| error.to_string())?;
                (Box::new(store.with_fsync(true)), Path::default())
            }
        };
        let directory = match address {
            Address::Directory(path) => Some(path.clone()),
            Address::S3 { .. } => None,
        };
        Ok(Storage {
            store,
            prefix,
            directory,
        })
    }

    fn path(&self, name: &str) -> Path {
        self.prefix.clone().join(name)
    }
}

/// A process that is killed while it writes leaves a file such as `latest#1`. One that cannot be removed does no harm.
fn remove_abandoned(directory: &std::path::Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        let is_staged = |name: &str| {
            name.split_once('#')
                .is_some_and(|(name, _)| name == "latest" || name.ends_with(".backup"))
        };
        let age = || entry.metadata().ok()?.modified().ok()?.elapsed().ok();
        if entry.file_name().to_str().is_some_and(is_staged) && age() > Some(ABANDONED_AFTER) {
            let _ = fs::remove_file(entry.path());
        }
    }
}

/// The listing of `object_store` enters all folders, and fails at one like `lost+found`, or at a name that it does not allow.
fn list_directory(directory: &std::path::Path, after: &str) -> io::Result<Vec<(String, u64)>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if let Some(name) = entry.file_name().to_str().filter(|name| *name > after) {
            match fs::metadata(entry.path()) {
                Ok(file) => names.extend(file.is_file().then(|| (name.to_owned(), file.len()))),
                // Retention has deleted it meanwhile.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(names)
}

fn failed(doing: &str, error: &Error) -> PlaceError {
    // The answers of S3 have line breaks.
    let why: Vec<String> = error.to_string().split_whitespace().map(str::to_owned).collect();
    PlaceError(format!("cannot {doing}: {}", why.join(" ")))
}

/// Like [`GetResult::bytes`], which allocates on the thread that reads a file. The allocator would keep up to 100 such buffers for each of
/// those threads after this one has freed them.
async fn content_of(result: GetResult) -> Result<Bytes, Error> {
    let GetResultPayload::File(file, _) = result.payload else {
        return result.bytes().await;
    };
    let mut content = vec![0; (result.range.end - result.range.start) as usize];
    let read = move || {
        file.read_exact_at(&mut content, result.range.start)
            .map(|()| content.into())
    };
    tokio::task::spawn_blocking(read)
        .await?
        .map_err(|error| Error::Generic {
            store: "LocalFileSystem",
            source: error.into(),
        })
}

impl Place for Storage {
    async fn list(&self, after: &str) -> Result<Vec<(String, u64)>, PlaceError> {
        if let Some(directory) = &self.directory {
            return list_directory(directory, after)
                .map_err(|error| PlaceError(format!("cannot list the files: {error}")));
        }
        let (mut listed, mut names) = (
            self.store.list_with_offset(Some(&self.prefix), &self.path(after)),
            Vec::new(),
        );
        while let Some(file) = listed
            .try_next()
            .await
            .map_err(|error| failed("list the files", &error))?
        {
            // Another backup may be in a folder below.
            let name = file.location.filename().filter(|name| self.path(name) == file.location);
            names.extend(name.map(|name| (name.to_owned(), file.size)));
        }
        Ok(names)
    }

    async fn read(&self, name: &str, limit: Option<usize>) -> Result<Option<Bytes>, PlaceError> {
        let path = self.path(name);
        let options = GetOptions {
            range: limit.map(|limit| (0..limit as u64).into()),
            ..GetOptions::default()
        };
        match async { content_of(self.store.get_opts(&path, options).await?).await }.await {
            Ok(content) => Ok(Some(content)),
            Err(Error::NotFound { .. }) => Ok(None),
            // An empty file has no first bytes.
            Err(_) if limit.is_some() && self.store.head(&path).await.is_ok_and(|file| file.size == 0) => {
                Ok(Some(Bytes::new()))
            }
            Err(error) => Err(failed(&format!("read {name}"), &error)),
        }
    }

    async fn create(&self, name: &str, content: Bytes) -> Result<Creation, PlaceError> {
        match self
            .store
            .put_opts(&self.path(name), content.into(), PutMode::Create.into())
            .await
        {
            Ok(_) => Ok(Creation::Created),
            Err(Error::AlreadyExists { .. }) => Ok(Creation::Exists),
            Err(error) => Err(failed(&format!("write {name}"), &error)),
        }
    }

    async fn replace(&self, name: &str, content: Bytes) -> Result<(), PlaceError> {
        let written = self.store.put(&self.path(name), content.into()).await;
        written
            .map(drop)
            .map_err(|error| failed(&format!("write {name}"), &error))
    }

    async fn delete(&self, names: Vec<String>) -> Result<(), PlaceError> {
        let paths: Vec<_> = names.iter().map(|name| Ok(self.path(name))).collect();
        let mut deleted = self.store.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = deleted.next().await {
            match result {
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(error) => return Err(failed("delete files", &error)),
            }
        }
        Ok(())
    }
}
