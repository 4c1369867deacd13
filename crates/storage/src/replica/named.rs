//! Small records under a name, for what a node must remember about itself.

use bytes::Bytes;

use super::Replica;
use crate::engine::{Engine, EngineError, Space};

/// Prefix of the names given to [`Replica::put_meta`]. It keeps them apart from the replica's own records.
const NAMED: &[u8] = b"named/";

impl<E: Engine> Replica<E> {
    /// Reads the bytes stored under a name, including staged ones.
    pub fn get_meta(&self, name: &str) -> Result<Option<Bytes>, EngineError> {
        self.disk.check()?;
        self.disk.read(Space::Meta, &meta_key(name))
    }

    /// Stages bytes to be stored under a name.
    pub fn put_meta(&mut self, name: &str, bytes: &[u8]) {
        self.disk.store(meta_key(name), |out| out.extend_from_slice(bytes));
    }
}

fn meta_key(name: &str) -> Vec<u8> {
    [NAMED, name.as_bytes()].concat()
}
