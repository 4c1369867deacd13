//! `annulus export`: writes the keys of a bucket to files, to an archive or as JSON Lines. Files appear only when complete, and never
//! outside of the directory.

use std::{
    collections::BTreeSet,
    fs,
    io::{self, Write as _},
    os::unix::{ffi::OsStringExt as _, fs::DirBuilderExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Instant,
};

use annulus_client::{Client, Options, Read, Value};
use bytes::Bytes;
use tokio::task::spawn_blocking;

use super::{
    archive,
    bucket::declaration_of,
    each::each,
    etag,
    failure::Failure,
    keys::Keys,
    output,
    partial::Partial,
    patience::{self, Patience, TransferOptions, until},
    records,
    report::{Outcome, Report},
    target::{ReadOptions, Target},
    tree,
};
use crate::{files, units::LARGEST_VALUE_BYTES};

/// Write the keys of a bucket to a directory tree, one file per key, to an archive, or as JSON Lines
///
/// With --archive, all keys go into one file, with their types, metadata, concurrent values and expiry times. Without --bucket, it has
/// all buckets. Such a file is a backup: `annulus import` restores it, and refuses it if it was cut short or altered. If too few nodes are
/// up to read everything, no archive is written, unless you add --sloppy true.
///
/// With --data-dir, the archive is made from the data directories of stopped nodes, also those of the previous data format. Give the
/// directories of all nodes, which are not changed. While they are read, the folder of FILE needs room for a copy of them.
///
/// With --format jsonl, each key becomes one line of FILE, such as {"key":"7","value":{"city":"Bonn"},"content_type":"application/json"}.
/// A value that is not JSON is in "text" or "base64" instead. jq and DuckDB read such a file, and so does `annulus import`.
///
/// Without --archive or --format:
///
/// Every key becomes a file below DIR. Slashes in a key separate directories. Other files in DIR are not changed. Only you can read
/// new files and directories.
///
/// A file appears only when it is complete. Its content is first compared with the ETag, unless the key has concurrent
/// values. Run an interrupted export again to continue: files that are up to date are skipped. Keys that are written or
/// deleted during the export may be missing from it or included.
///
/// If too few owners of the keys answer, the command waits for them, and fails after the deadline. With --sloppy true it
/// goes on instead, and the copy may lack keys, or contain deleted ones.
///
/// A key that is not a valid path below DIR is reported as failed. Such keys have an empty part, a part . or .., or a NUL
/// byte.
#[derive(clap::Args)]
pub(crate) struct Export {
    /// The directory to write to, created if it does not exist; or the file for --archive or --format, where - is stdout
    #[arg(value_name = "DIR or FILE")]
    path: PathBuf,
    /// The bucket to export; all buckets if it is left out, which needs --archive
    #[arg(long, short, required_unless_present = "archive")]
    bucket: Option<String>,
    /// Export only keys that start with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: std::ffi::OsString,
    /// Keys with concurrent values: report them as failed, or keep all values as KEY.sibling-1, KEY.sibling-2…, or as one line each
    #[arg(long, value_enum, default_value = "refuse", conflicts_with = "archive")]
    siblings: Siblings,
    /// Write one archive that keeps everything
    #[arg(long)]
    archive: bool,
    /// Write one file that other programs read
    #[arg(long, value_enum, conflicts_with = "archive")]
    format: Option<Format>,
    /// Read the data directory of a stopped node instead of a running cluster; repeat it for each node
    #[arg(long, value_name = "DIR", requires = "archive")]
    data_dir: Vec<PathBuf>,
    #[command(flatten)]
    transfer: TransferOptions,
    #[command(flatten)]
    options: ReadOptions,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Siblings {
    Refuse,
    Keep,
}

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// One JSON object per line
    #[value(alias = "ndjson")]
    Jsonl,
}

struct Exporter {
    client: Client,
    bucket: String,
    dir: PathBuf,
    partial: Partial,
    /// The name of the next incomplete file.
    next: AtomicU64,
    /// The directories of the keys so far. They are synced at the end.
    folders: Mutex<BTreeSet<PathBuf>>,
    patience: Patience,
    siblings: Siblings,
    options: Options,
}

impl Export {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        if !self.data_dir.is_empty() {
            return self.save_disks().await;
        }
        if archive::is_stream(&self.path) && !self.archive && self.format.is_none() {
            return Err(Failure::Usage(
                "a directory cannot go to stdout: add --archive or --format jsonl".to_owned(),
            ));
        }
        patience::check(&self.target.client()?, self.bucket.as_deref()).await?;
        let (mut options, concurrency) = (self.options.options(), usize::from(self.transfer.concurrency));
        let client = self.target.patient_client(self.transfer.deadline)?;
        let json = self.target.json;
        let bucket = match self.bucket {
            Some(bucket) if self.format == Some(Format::Jsonl) => {
                let save = records::Save {
                    target: &self.target,
                    client,
                    bucket: &bucket,
                    prefix: self.prefix.into_vec(),
                    options,
                    transfer: self.transfer,
                    keeps_siblings: self.siblings == Siblings::Keep,
                };
                return super::until_interrupted(save.run(&self.path)).await;
            }
            Some(bucket) if !self.archive => bucket,
            bucket => {
                // A node that has just returned may have old values. They must not get into a backup unnoticed.
                options.sloppy.get_or_insert(false);
                let save = archive::Save {
                    client,
                    bucket,
                    prefix: self.prefix.into_vec(),
                    options,
                    deadline: self.transfer.deadline,
                    concurrency,
                };
                return super::until_interrupted(async {
                    let saved = save.run(archive::Destination::Path(&self.path)).await;
                    finish(saved, &self.transfer.skip, &self.path, json)
                })
                .await;
            }
        };
        if self.path.extension().is_some_and(|extension| extension == "jsonl") {
            eprintln!("note: this writes a directory. For one file of JSON Lines, add --format jsonl");
        }
        let prefix = self.prefix.into_vec();
        let mut keys = Keys::new(&client, &bucket, prefix, options.sloppy);
        let partial =
            files::create_folders(&self.path, files::PRIVATE_FOLDER).and_then(|()| Partial::create(&self.path));
        let exporter = Arc::new(Exporter {
            client,
            bucket,
            partial: partial
                .map_err(|error| Failure::new(format!("cannot create files in {}: {error}", self.path.display())))?,
            next: AtomicU64::new(0),
            folders: Mutex::default(),
            dir: self.path,
            patience: Patience::new(self.transfer.deadline),
            siblings: self.siblings,
            options,
        });
        let mut report = Report::new("export", "written", None);
        super::until_interrupted(async {
            while let Some(page) = keys.next_page().await? {
                let work = |key: Vec<u8>| export(Arc::clone(&exporter), key);
                let done = |(key, size, outcome)| report.add(key, size, outcome);
                each(page, concurrency, work, done).await?;
            }
            Ok(())
        })
        .await?;
        if report.is_empty() && matches!(declaration_of(&exporter.client, &exporter.bucket).await, Ok(None)) {
            return Err(Failure::new(format!(
                "bucket {} has no keys and is not declared; nothing was written",
                exporter.bucket
            )));
        }
        exporter.sync_folders()?;
        report.finish(json)
    }

    async fn save_disks(self) -> Result<(), Failure> {
        let (go_on, json) = (Arc::new(AtomicBool::new(true)), self.target.json);
        let disks = archive::Disks {
            directories: self.data_dir,
            bucket: self.bucket,
            prefix: self.prefix.into_vec(),
        };
        let is_wanted = Arc::clone(&go_on);
        let path = self.path.clone();
        let save = spawn_blocking(move || disks.save(&path, &|| is_wanted.load(Ordering::Relaxed)));
        let saved = super::until_interrupted(async {
            let saved = save.await.map_err(|error| Failure::new(error.to_string()))?;
            finish(saved, &self.transfer.skip, &self.path, json)
        });
        // After a signal, the work ends soon, and removes its files.
        saved.await.inspect_err(|_| go_on.store(false, Ordering::Relaxed))
    }
}

/// Reports what became of the archive.
fn finish(saved: Result<Report, Failure>, skip: &[String], path: &Path, json: bool) -> Result<(), Failure> {
    let mut report = saved.map_err(|failure| failure.and(archive::after_failure(path)))?;
    if archive::is_stream(path) {
        report.print_on_stderr();
    }
    report.allowing(skip).finish(json)
}

async fn export(exporter: Arc<Exporter>, key: Vec<u8>) -> (String, u64, Outcome) {
    let (size, outcome) = match exporter.one(&key).await {
        Ok((size, outcome)) => (size, outcome),
        Err(why) => (0, Outcome::Failed(why)),
    };
    (format!("key {}", output::key(&key)), size, outcome)
}

impl Exporter {
    async fn one(&self, key: &[u8]) -> Result<(u64, Outcome), String> {
        let relative = tree::path(key).map_err(|why| format!("the key is not a valid file path: {why}"))?;
        tree::check_parents(&self.dir, &relative)?;
        self.note_folders(&relative);
        let present = self.present(&relative).await?;
        let end = self.patience.end();
        if let Some(bytes) = present
            && self.holds(key, &bytes, end).await?
        {
            return Ok((bytes.len() as u64, Outcome::Unchanged));
        }
        let read = self.client.get(&self.bucket, key, &until(end, &self.options)).await;
        self.patience.learn(&read);
        match read.map_err(|error| error.to_string())? {
            Read::One(value) => {
                // The entity tag of a strong bucket says nothing about the value.
                if value.revision.is_none()
                    && !etag::matches(
                        value.etag.as_deref(),
                        &value.bytes,
                        value.content_type.as_deref(),
                        &value.meta,
                    )
                {
                    return Err("the value does not match its ETag: it was damaged on its way".to_owned());
                }
                let size = value.bytes.len() as u64;
                self.write(relative, value.bytes).await?;
                Ok((size, Outcome::Done))
            }
            Read::Siblings(values) if self.siblings == Siblings::Keep => self.keep(key, &relative, values).await,
            Read::Siblings(values) => Err(format!(
                "the key has {} concurrent values; merge them (`annulus get` shows how), or export with --siblings keep",
                values.len()
            )),
            Read::None { .. } => Ok((0, Outcome::Gone)),
        }
    }

    fn note_folders(&self, relative: &Path) {
        let mut folders = self.folders.lock().unwrap_or_else(PoisonError::into_inner);
        folders.extend(relative.ancestors().skip(1).map(|folder| self.dir.join(folder)));
    }

    fn sync_folders(&self) -> Result<(), Failure> {
        let folders = self.folders.lock().unwrap_or_else(PoisonError::into_inner);
        // That of a key which has failed may be missing.
        folders.iter().filter(|folder| folder.is_dir()).try_for_each(|folder| {
            files::sync_folder(folder).map_err(|error| {
                Failure::new(format!(
                    "cannot sync {}: {error}; its files may not survive a power loss",
                    folder.display()
                ))
            })
        })
    }

    /// The content of the existing file, if there is one that could be a value.
    async fn present(&self, relative: &Path) -> Result<Option<Bytes>, String> {
        let path = self.dir.join(relative);
        let read = move || match fs::symlink_metadata(&path) {
            Ok(found) if found.is_dir() => Err(format!("{} is a directory, but must be a file", path.display())),
            Ok(found) if found.is_file() && found.len() <= LARGEST_VALUE_BYTES => {
                let read = fs::File::open(&path).and_then(|file| files::read_at_most(file, LARGEST_VALUE_BYTES));
                let bytes = read.map_err(|error| format!("cannot read {}: {error}", path.display()))?;
                Ok(Some(bytes.into()))
            }
            // Nothing is there, or something like a link, which the rename replaces.
            _ => Ok(None),
        };
        spawn_blocking(read).await.map_err(|error| error.to_string())?
    }

    /// Whether the key holds exactly this value.
    async fn holds(&self, key: &[u8], bytes: &Bytes, end: Instant) -> Result<bool, String> {
        let head = self.client.head(&self.bucket, key, &until(end, &self.options)).await;
        self.patience.learn(&head);
        let head = head.map_err(|error| error.to_string())?;
        if head.revision.is_some() && head.length == Some(bytes.len() as u64) {
            let read = self.client.get(&self.bucket, key, &until(end, &self.options)).await;
            self.patience.learn(&read);
            return Ok(matches!(read.map_err(|error| error.to_string())?, Read::One(value) if value.bytes == bytes));
        }
        Ok(etag::matches(
            head.etag.as_deref(),
            bytes,
            head.content_type.as_deref(),
            &head.meta,
        ))
    }

    async fn keep(&self, key: &[u8], relative: &Path, values: Vec<Value>) -> Result<(u64, Outcome), String> {
        let mut total = 0;
        for (index, value) in values.into_iter().enumerate() {
            total += value.bytes.len() as u64;
            let suffix = format!(".sibling-{}", index + 1);
            let other = [key, suffix.as_bytes()].concat();
            let options = until(self.patience.end(), &self.options);
            let head = self.client.head(&self.bucket, &other, &options).await;
            if head.map_err(|error| error.to_string())?.siblings > 0 {
                return Err(format!(
                    "the key {} would get the same file as one of its concurrent values; use --archive",
                    output::key(&other)
                ));
            }
            let mut name = relative.as_os_str().to_owned();
            name.push(suffix);
            self.write(name.into(), value.bytes).await?;
        }
        // An earlier export may have written it.
        match fs::remove_file(self.dir.join(relative)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(format!(
                "cannot remove the outdated file {}: {error}",
                relative.display()
            )),
            _ => Ok((total, Outcome::Done)),
        }
    }

    async fn write(&self, relative: PathBuf, bytes: Bytes) -> Result<(), String> {
        let name = self.next.fetch_add(1, Ordering::Relaxed).to_string();
        let (path, partial) = (self.dir.join(relative), self.partial.path().join(name));
        let write = move || {
            let parent = path.parent().unwrap_or(&path);
            let mut folders = fs::DirBuilder::new();
            folders
                .recursive(true)
                .mode(files::PRIVATE_FOLDER)
                .create(parent)
                .map_err(|error| format!("cannot create {}: {error}", parent.display()))?;
            let written = files::create_private(&partial).and_then(|mut file| {
                if let Some(earlier) = fs::symlink_metadata(&path).ok().filter(fs::Metadata::is_file) {
                    files::inherit(&file, &earlier, 0o777)?;
                }
                file.write_all(&bytes)?;
                file.sync_all()
            });
            written.map_err(|error| format!("cannot write {}: {error}", partial.display()))?;
            fs::rename(&partial, &path).map_err(|error| format!("cannot create {}: {error}", path.display()))
        };
        spawn_blocking(write).await.map_err(|error| error.to_string())?
    }
}
