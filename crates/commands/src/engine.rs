//! The storage engines of a node: which one a data directory has, and how to open it.

use std::fmt;
use std::path::Path;

use annulus_storage::directory::{DataDirectory, DirectoryError};
use annulus_storage::engine::append::{AppendEngine, AppendOptions};
use annulus_storage::engine::fjall::{FjallEngine, FjallOptions};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::sled::{SledEngine, SledOptions};
use annulus_storage::{Engine, EngineError};
use clap::ValueEnum;
use serde::Serialize;

/// A storage engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum EngineKind {
    /// On disk, as an append-only log with an index in memory
    Append,
    /// On disk, as a log-structured merge tree
    Fjall,
    /// On disk, as a page-based tree
    Sled,
    /// In memory; all data is lost when the process ends
    Memory,
}

/// The sizes that an engine is opened with, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct EngineSizes {
    /// The limit of its cache.
    pub cache: u64,
    /// It accepts no batches while less disk space is free.
    pub reserve: u64,
}

impl EngineKind {
    /// The engine of a new data directory.
    const DEFAULT: EngineKind = EngineKind::Append;

    /// The engine to use with this directory: the one that the user has asked for, or else the one that it has.
    ///
    /// # Errors
    /// If the directory has data of another engine.
    pub fn choose(asked: Option<EngineKind>, directory: &DataDirectory) -> Result<EngineKind, DirectoryError> {
        let found = directory.engines()?;
        let known = found.first().and_then(|name| EngineKind::from_str(name, false).ok());
        let engine = asked.or(known).unwrap_or(EngineKind::DEFAULT);
        directory.check_engine(engine.as_str())?;
        Ok(engine)
    }

    /// The name on the command line and in the data directory.
    pub fn as_str(self) -> &'static str {
        match self {
            EngineKind::Append => "append",
            EngineKind::Fjall => "fjall",
            EngineKind::Sled => "sled",
            EngineKind::Memory => "memory",
        }
    }

    /// Opens the engine in a directory, or creates it.
    pub fn open(self, path: &Path, sizes: EngineSizes) -> Result<Box<dyn Engine>, EngineError> {
        let EngineSizes { cache, reserve } = sizes;
        Ok(match self {
            EngineKind::Append => {
                let options = AppendOptions {
                    cache_bytes: cache,
                    reserve_bytes: reserve,
                    ..AppendOptions::default()
                };
                Box::new(AppendEngine::open(path, options)?)
            }
            EngineKind::Fjall => {
                let options = FjallOptions {
                    cache_bytes: cache,
                    reserve_bytes: reserve,
                    ..FjallOptions::default()
                };
                Box::new(FjallEngine::open(path, options)?)
            }
            EngineKind::Sled => {
                let options = SledOptions {
                    cache_bytes: cache,
                    reserve_bytes: reserve,
                };
                Box::new(SledEngine::open(path, options)?)
            }
            EngineKind::Memory => Box::new(MemoryEngine::new()),
        })
    }
}

impl fmt::Display for EngineKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
