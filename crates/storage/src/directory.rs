//! A data directory is used by one process at a time, and belongs to one node and one cluster forever.

mod error;
mod home;
mod identity;
mod space;
#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::fs::{self, File, Metadata, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::engine::{EngineError, Syncer, wait_for_release};

pub use error::DirectoryError;
pub use home::Provenance;
pub(crate) use identity::Identity;
pub(crate) use space::FreeSpace;

/// The format that is written. A directory gets it when it is opened, before anything else in it changes.
pub const FORMAT_VERSION: u32 = 7;

/// The oldest format that a node can start with. Its records are read as they are. [`crate::stopped`] also reads format 3.
const OLDEST_TO_START: u32 = 4;

const IDENTITY_FILE: &str = "identity";
const ENGINE_PREFIX: &str = "engine-";
/// Extension of an engine's directory while it is being created. It holds no data yet.
pub(crate) const UNFINISHED: &str = "unfinished";
const LOCK_FILE: &str = "LOCK";
/// An empty file that exists from a clean stop until the node runs again.
const STOPPED_FILE: &str = "STOPPED";
/// Each start makes it anew, so a tool that copies only changed files cannot keep it.
const STARTED_FILE: &str = "STARTED";
/// Prefix of the directory of a damaged engine that was set aside.
const SET_ASIDE_PREFIX: &str = "damaged-";
/// Where another engine gets a copy of the data, until it has all of it.
const MIGRATION: &str = "migration";
const ENGINE_LOCKS: [&str; 3] = ["lock", "db", "small/lock"];

/// The path of an open data directory. While its file system is not mounted, the path leads to another directory.
#[derive(Clone, Debug)]
pub struct OpenedPath {
    path: PathBuf,
    /// Kept open, so that no other directory can get the number of its inode.
    _opened: Arc<File>,
    /// The numbers of its device and inode.
    identity: (u64, u64),
}

impl OpenedPath {
    fn of(path: &Path) -> Result<OpenedPath, DirectoryError> {
        let opened = File::open(path).map_err(io_error("opening", path))?;
        Ok(OpenedPath {
            path: path.to_owned(),
            identity: identify(&opened.metadata().map_err(io_error("checking", path))?),
            _opened: Arc::new(opened),
        })
    }

    /// Checks that the path still leads to the directory that was opened. Call this before writing by path.
    ///
    /// # Errors
    /// [`DirectoryError::Away`] if it does not.
    pub fn check(&self) -> Result<(), DirectoryError> {
        let away = || DirectoryError::Away {
            path: self.path.clone(),
        };
        match fs::metadata(&self.path) {
            Ok(found) if identify(&found) == self.identity => Ok(()),
            Ok(_) => Err(away()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Err(away()),
            Err(error) => Err(io_error("checking", &self.path)(error)),
        }
    }

    /// Wraps a syncer so that it fails while the directory is away. Otherwise it might sync the files of another engine at the
    /// same path.
    pub fn guard(&self, syncer: Box<dyn Syncer>) -> Box<dyn Syncer> {
        Box::new(SyncerInPlace {
            syncer,
            place: self.clone(),
        })
    }
}

fn identify(directory: &Metadata) -> (u64, u64) {
    (directory.dev(), directory.ino())
}

struct SyncerInPlace {
    syncer: Box<dyn Syncer>,
    place: OpenedPath,
}

impl SyncerInPlace {
    fn check(&self) -> Result<(), EngineError> {
        self.place.check().map_err(|error| match error {
            DirectoryError::Io { error, .. } => EngineError::from_io("checking the data directory", &error),
            _ => EngineError::Io {
                doing: "syncing",
                kind: io::ErrorKind::NotFound,
                detail: format!("{} was moved or unmounted", self.place.path.display()),
            },
        })
    }
}

impl Syncer for SyncerInPlace {
    fn sync(&mut self) -> Result<(), EngineError> {
        self.check()?;
        self.syncer.sync()?;
        self.check()
    }
}

/// An open data directory. It is locked until this is dropped.
#[derive(Debug)]
pub struct DataDirectory {
    place: OpenedPath,
    node: String,
    cluster: Option<String>,
    copies: Option<u8>,
    /// Where the engine was when the node last ran.
    home: Option<String>,
    has_older_format: bool,
    _lock: File,
}

impl DataDirectory {
    /// Locks the directory for this process. Creates it if it does not exist.
    ///
    /// # Errors
    /// If another process uses it, or if it belongs to another node or has a format that no node can start with; see [`DirectoryError`].
    ///
    /// # Panics
    /// If the name is empty or contains a line break. Callers must validate names.
    pub fn open(path: &Path, node: &str) -> Result<DataDirectory, DirectoryError> {
        assert!(!node.is_empty() && !node.contains('\n'), "a node's name is one line");
        create_durably(path).map_err(io_error("creating", path))?;
        let place = OpenedPath::of(path)?;
        let lock = lock(path)?;
        let mut directory = DataDirectory {
            place,
            node: node.to_owned(),
            cluster: None,
            copies: None,
            home: None,
            has_older_format: false,
            _lock: lock,
        };
        match Identity::read(path)? {
            None => directory.write_identity()?,
            Some(identity) if identity.node != node => {
                return Err(DirectoryError::OtherNode {
                    path: path.to_owned(),
                    found: identity.node,
                    asked: node.to_owned(),
                });
            }
            Some(identity) => {
                directory.cluster = identity.cluster;
                directory.copies = identity.copies;
                directory.home = identity.home;
                directory.has_older_format = identity.format < FORMAT_VERSION;
            }
        }
        Ok(directory)
    }

    /// Locks an existing directory for this process, whichever node it belongs to, and raises its format.
    ///
    /// # Errors
    /// [`DirectoryError::Missing`] if there is none. Otherwise like [`DataDirectory::open`].
    pub fn open_existing(path: &Path) -> Result<DataDirectory, DirectoryError> {
        let identity = Identity::read(path)?.ok_or_else(|| DirectoryError::Missing { path: path.to_owned() })?;
        let mut directory = DataDirectory::open(path, &identity.node)?;
        directory.raise_format().map(|()| directory)
    }

    /// Raises an older format to [`FORMAT_VERSION`], so that no program of that format opens the directory again. Call it before anything in
    /// the directory changes, but after the checks that can refuse a start.
    ///
    /// # Errors
    /// If the identity file cannot be written.
    pub fn raise_format(&mut self) -> Result<(), DirectoryError> {
        if self.has_older_format {
            self.write_identity()?;
            self.has_older_format = false;
        }
        Ok(())
    }

    /// Whether the engine's files are those that the node has last run with.
    ///
    /// # Errors
    /// If the directory cannot be read.
    pub fn provenance(&self) -> Result<Provenance, DirectoryError> {
        Ok(match self.home.as_ref().zip(self.present_home()?) {
            Some((noted, found)) if *noted == found => Provenance::Original,
            Some(_) => Provenance::Copy,
            None => Provenance::Unknown,
        })
    }

    fn present_home(&self) -> Result<Option<String>, DirectoryError> {
        let path = self.engines()?.first().map(|engine| self.engine_path(engine));
        path.map(|path| home::describe(&path, &self.place.path.join(STARTED_FILE)).map_err(io_error("checking", &path)))
            .transpose()
    }

    /// Takes a copy for the original, because the operator says that no node has run with that since.
    ///
    /// # Errors
    /// [`DirectoryError::NotStopped`] if its node had not stopped cleanly when the copy was made.
    pub fn accept_move(&mut self) -> Result<(), DirectoryError> {
        if self.provenance()? != Provenance::Copy {
            return Ok(());
        }
        if !self.place.path.join(STOPPED_FILE).exists() {
            return Err(DirectoryError::NotStopped {
                path: self.place.path.clone(),
            });
        }
        self.note_home(self.present_home()?)
    }

    /// From now on, these files are the original. Call it once the node has stored on disk whether they were a copy.
    ///
    /// # Errors
    /// If the directory cannot be changed. The next start then doubts the files as this one did.
    pub fn note_running(&mut self) -> Result<(), DirectoryError> {
        self.place.check()?;
        let stopped = self.place.path.join(STOPPED_FILE);
        if stopped.exists() {
            fs::remove_file(&stopped).map_err(io_error("deleting", &stopped))?;
        }
        // A crash in between must not make the directory look like a copy.
        self.note_home(None)?;
        let started = self.place.path.join(STARTED_FILE);
        let _ = fs::remove_file(&started);
        File::create(&started)
            .and_then(|file| file.sync_all())
            .map_err(io_error("creating", &started))?;
        self.note_home(self.present_home()?)
    }

    /// Notes that the node has stopped with all its writes on disk, so that the directory may be [moved](DataDirectory::accept_move).
    ///
    /// # Errors
    /// If no file can be created.
    pub fn note_stopped(&self) -> Result<(), DirectoryError> {
        self.place.check()?;
        let stopped = self.place.path.join(STOPPED_FILE);
        File::create(&stopped).map(drop).map_err(io_error("creating", &stopped))
    }

    /// Call this before another engine takes the place of the present one, so that it does not look like a copy. A copy stays one.
    ///
    /// # Errors
    /// If the identity file cannot be written.
    pub fn expect_new_engine(&mut self) -> Result<(), DirectoryError> {
        match self.provenance()? {
            Provenance::Copy => Ok(()),
            Provenance::Original | Provenance::Unknown => self.note_home(None),
        }
    }

    fn note_home(&mut self, home: Option<String>) -> Result<(), DirectoryError> {
        let before = std::mem::replace(&mut self.home, home);
        if before == self.home {
            return Ok(());
        }
        self.write_identity().inspect_err(|_| self.home = before)
    }

    /// Its path.
    pub fn path(&self) -> &Path {
        &self.place.path
    }

    /// Its path, with a check that it still leads to this directory.
    pub fn place(&self) -> &OpenedPath {
        &self.place
    }

    /// The directory of an engine.
    pub fn engine_path(&self, engine: &str) -> PathBuf {
        self.place.path.join(format!("{ENGINE_PREFIX}{engine}"))
    }

    /// The engines that have data here. There are two only if a migration was interrupted just before its end.
    ///
    /// # Errors
    /// If the directory cannot be listed.
    pub fn engines(&self) -> Result<Vec<String>, DirectoryError> {
        engines_in(&self.place.path)
    }

    /// Checks that there is no data of another engine. Otherwise the node would start empty although it has data.
    ///
    /// # Errors
    /// [`DirectoryError::OtherEngine`] if there is.
    pub fn check_engine(&self, engine: &str) -> Result<(), DirectoryError> {
        let path = self.place.path.clone();
        match &self.engines()?[..] {
            [first, second, ..] => Err(DirectoryError::TwoEngines {
                path,
                first: first.clone(),
                second: second.clone(),
            }),
            [found] if found != engine => Err(DirectoryError::OtherEngine {
                path,
                found: found.clone(),
                asked: engine.to_owned(),
            }),
            _ => Ok(()),
        }
    }

    /// Prepares an empty place where another engine can get a copy of the data. The node ignores it.
    ///
    /// # Errors
    /// If the files of an interrupted migration cannot be deleted.
    pub fn begin_migration(&self) -> Result<PathBuf, DirectoryError> {
        self.clear_migration()?;
        let path = self.place.path.join(MIGRATION);
        fs::create_dir(&path).map_err(io_error("creating", &path))?;
        Ok(path.join("engine"))
    }

    /// Deletes what an interrupted migration has left. Nothing needs it.
    ///
    /// # Errors
    /// If it cannot be deleted.
    pub fn clear_migration(&self) -> Result<(), DirectoryError> {
        self.place.check()?;
        remove_if_exists(&self.place.path.join(MIGRATION))
    }

    /// Replaces the engine `from` by the copy that `to` has made, and deletes the files of `from`. After a crash, the data directory has
    /// either engine, or both. Then the same call finishes the work.
    ///
    /// # Errors
    /// [`DirectoryError::Io`] also if another process uses one of the engines.
    pub fn finish_migration(&mut self, from: &str, to: &str) -> Result<(), DirectoryError> {
        self.place.check()?;
        let is_original = self.provenance()? == Provenance::Original;
        self.expect_new_engine()?;
        let (copy, path) = (self.place.path.join(MIGRATION), self.engine_path(to));
        if !path.exists() {
            wait_until_closed(&copy.join("engine"))?;
            let renamed = fs::rename(copy.join("engine"), &path).and_then(|()| sync_directory(&self.place.path));
            renamed.map_err(io_error("renaming", &copy))?;
        }
        wait_until_closed(&self.engine_path(from))?;
        // With another name, a crash cannot leave half of an engine.
        self.clear_migration()?;
        let renamed = fs::rename(self.engine_path(from), &copy).and_then(|()| sync_directory(&self.place.path));
        renamed.map_err(io_error("renaming", &self.engine_path(from)))?;
        if is_original {
            self.note_home(self.present_home()?)?;
        }
        self.clear_migration()
    }

    /// The cluster that it belongs to, if known.
    pub fn cluster(&self) -> Option<&str> {
        self.cluster.as_deref()
    }

    /// Removes the binding to a cluster. Used with an engine in memory, which leaves no data of the cluster here.
    pub fn forget_cluster(&mut self) {
        (self.cluster, self.copies) = (None, None);
    }

    /// Binds the directory to a cluster, durably. Binding it to the same cluster again does nothing.
    ///
    /// # Errors
    /// [`DirectoryError::OtherCluster`] if it belongs to another cluster.
    ///
    /// # Panics
    /// If the ID is empty or contains a line break.
    pub fn bind_cluster(&mut self, cluster: &str) -> Result<(), DirectoryError> {
        assert!(
            !cluster.is_empty() && !cluster.contains('\n'),
            "a cluster's id is one line"
        );
        match &self.cluster {
            Some(found) if found == cluster => Ok(()),
            Some(found) => Err(DirectoryError::OtherCluster {
                path: self.place.path.clone(),
                found: found.clone(),
                asked: cluster.to_owned(),
            }),
            None => {
                self.cluster = Some(cluster.to_owned());
                self.write_identity().inspect_err(|_| self.cluster = None)
            }
        }
    }

    /// The minimum number of copies that the cluster keeps of each key. `None` before the node has served.
    pub fn copies(&self) -> Option<u8> {
        self.copies
    }

    /// Stores the minimum number of copies durably. The node needs it if it cannot read the engine.
    ///
    /// # Errors
    /// If the identity file cannot be written.
    pub fn note_copies(&mut self, copies: u8) -> Result<(), DirectoryError> {
        let before = self.copies.replace(copies);
        if before == Some(copies) {
            return Ok(());
        }
        self.write_identity().inspect_err(|_| self.copies = before)
    }

    /// Renames the directory of a damaged engine, so that the node can start with an empty one. Deletes nothing. Returns the new
    /// path.
    ///
    /// # Errors
    /// [`DirectoryError::SetAsideBefore`] if there is one already, [`DirectoryError::Io`] also if another process uses the
    /// engine.
    pub fn set_engine_aside(&self, engine: &str) -> Result<PathBuf, DirectoryError> {
        self.place.check()?;
        if let Some(path) = self.engine_set_aside()? {
            return Err(DirectoryError::SetAsideBefore { path });
        }
        let from = self.engine_path(engine);
        wait_until_closed(&from)?;
        let to = self
            .place
            .path
            .join(format!("{SET_ASIDE_PREFIX}{ENGINE_PREFIX}{engine}"));
        let renamed = fs::rename(&from, &to).and_then(|()| sync_directory(&self.place.path));
        renamed.map_err(io_error("setting aside", &from))?;
        Ok(to)
    }

    /// The directory of a damaged engine that was set aside, if there is one.
    ///
    /// # Errors
    /// If the directory cannot be listed.
    pub fn engine_set_aside(&self) -> Result<Option<PathBuf>, DirectoryError> {
        for entry in fs::read_dir(&self.place.path).map_err(io_error("listing", &self.place.path))? {
            let entry = entry.map_err(io_error("listing", &self.place.path))?;
            if entry
                .file_name()
                .as_encoded_bytes()
                .starts_with(SET_ASIDE_PREFIX.as_bytes())
            {
                return Ok(Some(entry.path()));
            }
        }
        Ok(None)
    }

    /// Free space for new values on the directory's file system, in bytes. 0 also if there are too few inodes for new files.
    pub fn free_bytes(&self) -> io::Result<u64> {
        Ok(FreeSpace::of(&self.place.path)?.for_values())
    }

    fn write_identity(&self) -> Result<(), DirectoryError> {
        self.place.check()?;
        let mut text = format!("format {FORMAT_VERSION}\nnode {}\n", self.node);
        if let Some(cluster) = &self.cluster {
            text += &format!("cluster {cluster}\n");
        }
        if let Some(copies) = self.copies {
            text += &format!("copies {copies}\n");
        }
        if let Some(home) = &self.home {
            text += &format!("home {home}\n");
        }
        let path = self.place.path.join(IDENTITY_FILE);
        write_durably(&path, text.as_bytes()).map_err(io_error("writing", &path))
    }
}

/// The engines that have data in this directory, sorted by name.
pub(crate) fn engines_in(path: &Path) -> Result<Vec<String>, DirectoryError> {
    let mut engines = Vec::new();
    for entry in fs::read_dir(path).map_err(io_error("listing", path))? {
        let name = entry.map_err(io_error("listing", path))?.file_name();
        let engine = name.to_str().and_then(|name| name.strip_prefix(ENGINE_PREFIX));
        let is_whole = |engine: &&str| Path::new(engine).extension() != Some(OsStr::new(UNFINISHED));
        engines.extend(engine.filter(is_whole).map(str::to_owned));
    }
    engines.sort_unstable();
    Ok(engines)
}

/// Waits until nobody has the engine in this directory open. Some engines close their files after they were dropped.
fn wait_until_closed(engine: &Path) -> Result<(), DirectoryError> {
    for lock in ENGINE_LOCKS.map(|name| engine.join(name)) {
        match File::open(&lock) {
            Ok(file) => wait_for_release(&file).map_err(io_error("waiting for", &lock))?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(io_error("opening", &lock)(error)),
        }
    }
    Ok(())
}

fn remove_if_exists(directory: &Path) -> Result<(), DirectoryError> {
    match fs::remove_dir_all(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(io_error("deleting", directory)),
    }
}

/// Locks the directory. The kernel releases the lock when the process dies. The process ID in the file is only for the error
/// message.
fn lock(path: &Path) -> Result<File, DirectoryError> {
    let file_path = path.join(LOCK_FILE);
    let file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&file_path);
    let mut file = file.map_err(io_error("opening", &file_path))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            return Err(DirectoryError::InUse {
                path: path.to_owned(),
                holder: holder_of(&mut file),
            });
        }
        Err(TryLockError::Error(error)) => return Err(io_error("locking", &file_path)(error)),
    }
    let pid = format!("{}\n", std::process::id());
    // This overwrites the last ID in its place. If it was empty, a full disk may have no room for one.
    let _ = file
        .write_all(pid.as_bytes())
        .and_then(|()| file.set_len(pid.len() as u64));
    Ok(file)
}

/// The process that holds a lock file, for an error message.
pub(crate) fn holder_of(lock: &mut File) -> String {
    let mut pid = String::new();
    match lock.read_to_string(&mut pid) {
        Ok(_) if !pid.trim().is_empty() => format!("process {}", pid.trim()),
        _ => "another process".to_owned(),
    }
}

/// Creates a directory, and syncs the names of the directory and of all its parents.
fn create_durably(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    // Sync existing parents, too: an earlier start may have created them and died before this.
    for above in path.canonicalize()?.ancestors().skip(1) {
        match sync_directory(above) {
            // This process cannot open this parent, so it did not create it.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
            synced => synced?,
        }
    }
    Ok(())
}

/// Replaces a file atomically: after a crash it is either the old or the new one.
fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut file = File::create(&temporary)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    path.parent().map_or(Ok(()), sync_directory)
}

pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Syncs the name of a directory. An earlier process may have created it and died before its own sync.
pub(crate) fn sync_name(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => sync_directory(parent),
        _ => Ok(()),
    }
}

pub(crate) fn io_error(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_owned();
    move |error| DirectoryError::Io { doing, path, error }
}
