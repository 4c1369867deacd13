//! Reads everything that a replica has stored, in order. Only [`crate::stopped`] needs this, on a copy of a stopped node's data.

use std::ops::ControlFlow;

use annulus_causality::{CausalContext, Object};
use bytes::Bytes;

use super::Replica;
use super::keys::partition_of;
use super::reading::read_object;
use crate::engine::{Engine, EngineError, Space};

/// Stored objects by their keys, filled. Damaged ones are errors.
pub(crate) type StoredObjects = Vec<(Bytes, Result<Object, EngineError>)>;

/// The stored objects from this key on, in order. Stops after about `max_bytes`, and says where the next call has to go on.
pub(crate) fn stored_from(
    replica: &Replica<impl Engine>,
    from: &[u8],
    max_bytes: usize,
) -> Result<(StoredObjects, Option<Bytes>), EngineError> {
    replica.disk.check()?;
    let (mut frames, mut next, mut bytes) = (Vec::new(), None, 0);
    replica.engine().scan(Space::Object, from, None, &mut |key, frame| {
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
        let object = read_object(&key, frame).map(|object| object.fill(&known_at(replica, &key)));
        (key, object)
    };
    Ok((frames.into_iter().map(read).collect(), next))
}

/// What this replica knows about a key that it stores no object of. An object without versions, if it has deleted the key or never
/// had it.
///
/// # Errors
/// [`EngineError::Damaged`] if the index lists the key. Then the object was lost, and not deleted.
pub(crate) fn missing(replica: &Replica<impl Engine>, key: &Bytes) -> Result<Object, EngineError> {
    Ok(replica.absent(key)?.fill(&known_at(replica, key)))
}

/// The dots incorporated for the key of an object.
pub(crate) fn known_at(replica: &Replica<impl Engine>, key: &[u8]) -> CausalContext {
    partition_of(key, &replica.layout).map_or_default(|partition| replica.known(partition, key).into_owned())
}
