//! `annulus migrate`: moves the data of a stopped node to another storage engine.

use std::io::{self, IsTerminal as _};
use std::os::unix::{fs::MetadataExt as _, process::CommandExt as _};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use annulus_storage::directory::{DataDirectory, DirectoryError};
use annulus_storage::engine::copy::{self, Contents};
use annulus_storage::{Engine, EngineError};
use clap::ValueEnum as _;
use indicatif::{HumanBytes, HumanCount};

use crate::engine::{EngineKind, EngineSizes};

const IDENTITY_FILE: &str = "identity";

const SIZES: EngineSizes = EngineSizes {
    cache: 128 << 20,
    reserve: 64 << 20,
};

/// The arguments of `annulus migrate`.
#[derive(clap::Args)]
pub struct Migrate {
    /// Data directory of the node, which must be stopped
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,
    /// Storage engine that the node will use from now on
    #[arg(long)]
    engine: EngineKind,
}

#[derive(Debug, thiserror::Error)]
enum MigrateError {
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error("{0}; the data directory is as it was")]
    Engine(EngineError),
    #[error(
        "{0}. The data directory is as it was. Start the node: it recovers damaged records from the other owners. When \
         annulus_partitions_recovering is 0, migrate again"
    )]
    Damaged(EngineError),
    #[error("the engine `memory` keeps nothing on disk; choose another one")]
    ToMemory,
    #[error("{} has no data yet; start the node with --engine {engine}", path.display())]
    Empty { path: PathBuf, engine: EngineKind },
    #[error("this version of annulus does not know the engine {0}; use the version that wrote the data")]
    Unknown(String),
    #[error(
        "the copy differs from the original, so it was not used, and the data directory is as it was. The disk or the memory of this \
         machine may be faulty"
    )]
    Different,
    #[error(
        "the data belongs to user {user}, who could not use files of another user; run the command as that user, or as root ({cause}). Nothing \
         was changed"
    )]
    OtherOwner { user: u32, cause: io::Error },
}

impl From<EngineError> for MigrateError {
    fn from(error: EngineError) -> MigrateError {
        if error.is_damage() {
            MigrateError::Damaged(error)
        } else {
            MigrateError::Engine(error)
        }
    }
}

impl Migrate {
    /// Runs the command and returns its exit status.
    pub fn run(&self) -> ExitCode {
        match self.migrate() {
            Ok(report) => {
                println!("{report}");
                ExitCode::SUCCESS
            }
            Err(error) => {
                eprintln!("annulus migrate: {error}");
                ExitCode::FAILURE
            }
        }
    }

    fn migrate(&self) -> Result<String, MigrateError> {
        let (path, to) = (self.data_dir.display(), self.engine);
        if to == EngineKind::Memory {
            return Err(MigrateError::ToMemory);
        }
        become_owner(&self.data_dir)?;
        let mut directory = DataDirectory::open_existing(&self.data_dir)?;
        let engines = directory.engines()?;
        if engines.len() < 2 {
            directory.clear_migration()?;
        }
        let Some(from) = engines.iter().find(|engine| *engine != to.as_str()) else {
            return if engines.is_empty() {
                Err(MigrateError::Empty {
                    path: self.data_dir.clone(),
                    engine: to,
                })
            } else {
                Ok(format!("{path} already has the engine {to}. Nothing was changed."))
            };
        };
        // If both are there, an earlier run has copied everything.
        let is_copied = engines.iter().any(|engine| engine == to.as_str());
        if !is_copied {
            let kind = EngineKind::from_str(from, false).map_err(|_| MigrateError::Unknown(from.clone()))?;
            let copied = copy_and_compare(&directory, kind, to).inspect_err(|_| {
                // Half a copy is of no use. If it cannot be deleted, the next start of the node tries again.
                let _ = directory.clear_migration();
            })?;
            println!(
                "Copied {} records ({}) and compared them with the original.",
                HumanCount(copied.records),
                HumanBytes(copied.bytes)
            );
        }
        directory.finish_migration(from, to.as_str())?;
        Ok(format!(
            "{path} now has the engine {to}. The files of the engine {from} were deleted. Start the node without --engine, or with \
             --engine {to}."
        ))
    }
}

/// Starts this command again as the owner of the data, unless it already is. Giving the files away at the end would not do: after an
/// interruption, the node would find files that it cannot delete.
fn become_owner(directory: &Path) -> Result<(), MigrateError> {
    // The node has written this file. The directory itself may be a volume that belongs to root.
    let owner = std::fs::metadata(directory.join(IDENTITY_FILE));
    let user = rustix::process::geteuid();
    let Some(owner) = owner.ok().filter(|owner| owner.uid() != user.as_raw()) else {
        return Ok(());
    };
    if user.is_root() {
        eprintln!("Running as user {}, who owns the data.", owner.uid());
    }
    // On Linux, this also works if the owner may not enter the folder of the program.
    let itself = Path::new("/proc/self/exe");
    let program = if itself.exists() {
        Ok(itself.to_owned())
    } else {
        std::env::current_exe()
    };
    let cause = program.map_or_else(
        |error| error,
        |program| {
            let mut again = Command::new(program);
            again.arg0("annulus").args(std::env::args_os().skip(1));
            again.uid(owner.uid()).gid(owner.gid()).exec()
        },
    );
    let user = owner.uid();
    Err(MigrateError::OtherOwner { user, cause })
}

fn copy_and_compare(directory: &DataDirectory, from: EngineKind, to: EngineKind) -> Result<Contents, MigrateError> {
    let place = directory.begin_migration()?;
    let from = from.open(&directory.engine_path(from.as_str()), SIZES)?;
    let mut copy: Box<dyn Engine> = to.open(&place, SIZES)?;
    let copied = copy::copy(&*from, &mut *copy, &mut show)?;
    drop(copy);
    // Opened again, the copy is what the node will find.
    if copy::contents(&*to.open(&place, SIZES)?)? == copied {
        Ok(copied)
    } else {
        Err(MigrateError::Different)
    }
}

/// Shows the progress on a terminal, every 64 batches.
fn show(copied: &Contents) {
    if io::stderr().is_terminal() && (copied.bytes >> 20).is_multiple_of(64) {
        eprint!("\r{} copied", HumanBytes(copied.bytes));
    }
}
