//! Reads everything that a replica has stored, in order. Only [`crate::stopped`] needs this, on a copy of a stopped node's data.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use annulus_causality::{CausalContext, Object};
use annulus_ring::Address;
use bytes::Bytes;

use super::catch_up::read_object;
use super::keys::{self, parse_listed, partition_of};
use super::{Replica, object_key};
use crate::engine::{Engine, EngineError, Space};

/// Stored objects by their keys, filled. Damaged ones are errors.
pub(crate) type StoredObjects = Vec<(Bytes, Result<Object, EngineError>)>;

impl<E: Engine> Replica<E> {
    /// The stored objects from this key on, in order. Stops after about `max_bytes`, and says where the next call has to go on.
    pub(crate) fn stored_from(
        &self,
        from: &[u8],
        max_bytes: usize,
    ) -> Result<(StoredObjects, Option<Bytes>), EngineError> {
        self.check()?;
        let (mut frames, mut next, mut bytes) = (Vec::new(), None, 0);
        self.engine.scan(Space::Object, from, None, &mut |key, frame| {
            let key = Bytes::copy_from_slice(key);
            if bytes >= max_bytes {
                next = Some(key);
                return ControlFlow::Break(());
            }
            bytes += key.len() + frame.len();
            frames.push((key, Bytes::copy_from_slice(frame)));
            ControlFlow::Continue(())
        })?;
        let read = |(key, frame): (Bytes, Bytes)| {
            let object = read_object(&key, frame).map(|object| object.fill(&self.known_at(&key)));
            (key, object)
        };
        Ok((frames.into_iter().map(read).collect(), next))
    }

    /// What this replica knows about a key that it stores no object of. An object without versions, if it has deleted the key or never
    /// had it.
    ///
    /// # Errors
    /// [`EngineError::Damaged`] if the index lists the key. Then the object was lost, and not deleted.
    pub(crate) fn missing(&self, key: &Bytes) -> Result<Object, EngineError> {
        Ok(self.absent(key)?.fill(&self.known_at(key)))
    }

    /// The dots incorporated for the key of an object.
    pub(crate) fn known_at(&self, key: &[u8]) -> CausalContext {
        match partition_of(key, &self.layout) {
            Some(partition) => self.known(partition, key).into_owned(),
            None => CausalContext::new(),
        }
    }

    /// The address of the object with this key. `None` if the key is damaged.
    pub(crate) fn address_of(&self, key: &Bytes) -> Option<Address> {
        keys::address_of(key, &self.layout)
    }

    /// The keys that this replica has hints for, in the order of objects.
    pub(crate) fn hinted_keys(&self) -> BTreeMap<Bytes, Address> {
        let scopes = self.hints.scopes(&[], &[u8::MAX]);
        let addresses = scopes.filter_map(|(scope, _)| parse_listed(scope, &self.layout));
        addresses.map(|address| (object_key(&address), address)).collect()
    }

    /// The number of hints that cannot be read.
    pub(crate) fn damaged_hints(&self) -> usize {
        self.damaged_hints.borrow().len()
    }
}
