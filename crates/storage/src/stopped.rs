//! Reads the data of stopped nodes, and joins it like replicas do: deleted keys stay deleted, and concurrent values stay siblings.
//!
//! No node depends on this. It is the way out of a cluster whose nodes cannot start any more, and the way up from format 3.

mod directory;
pub mod format_3;

use crate::replica::{ApplyError, address_of, contents};
use crate::transaction::Writes;
use std::collections::{BTreeMap, VecDeque};

use annulus_causality::Object;
use annulus_ring::{Address, Partitions};
use bytes::Bytes;

pub use self::directory::StoppedDirectory;
use crate::Replica;
use crate::engine::{Engine, EngineError, Space};
use crate::record;

/// About so many bytes of objects are read from a node at once.
const READ_BYTES: usize = 1 << 20;

/// Reads what a node has stored under a name with [`Replica::put_meta`], in any format.
///
/// # Errors
/// If the engine fails, or the record is damaged.
pub fn named(engine: &dyn Engine, name: &str) -> Result<Option<Bytes>, EngineError> {
    let key = [b"named/", name.as_bytes()].concat();
    let frame = engine.get(Space::Meta, &key)?;
    frame.map(|frame| record::open(Space::Meta, &key, frame)).transpose()
}

/// The data of one stopped node.
#[derive(Debug)]
pub struct StoppedNode {
    replica: Replica<Box<dyn Engine>>,
    /// Objects that were read, but not yet joined.
    objects: VecDeque<(Bytes, Result<Object, EngineError>)>,
    /// Where to read on. `None` at the end.
    next: Option<Bytes>,
    hinted: BTreeMap<Bytes, Address>,
}

impl StoppedNode {
    /// Opens a copy of the node's engine, because this may write to it. The data must have today's format.
    ///
    /// # Errors
    /// If the engine fails. Damage is no error, but shows in [`StoppedNode::is_incomplete`] and [`JoinedKey::damage`].
    pub fn open(engine: Box<dyn Engine>) -> Result<StoppedNode, EngineError> {
        // Data without a layout has no objects, so the number of partitions does not matter.
        let mut replica = Replica::open(engine, Partitions::default())?;
        replica.commit()?;
        Ok(StoppedNode {
            hinted: replica.hints().keys(),
            replica,
            objects: VecDeque::new(),
            next: Some(Bytes::new()),
        })
    }

    /// Whether the node had lost data, and had not yet recovered all of it from other nodes.
    pub fn is_incomplete(&self) -> bool {
        self.replica.is_any_recovering() || self.replica.hints().count_damaged() > 0
    }

    /// The next key that the node has an object or a hint of.
    fn next_key(&mut self) -> Result<Option<Bytes>, EngineError> {
        while self.objects.is_empty()
            && let Some(from) = self.next.take()
        {
            let (objects, next) = contents::stored_from(&self.replica, &from, READ_BYTES)?;
            (self.objects, self.next) = (objects.into(), next);
        }
        let stored = self.objects.front().map(|(key, _)| key);
        let hinted = self.hinted.first_key_value().map(|(key, _)| key);
        Ok(stored.into_iter().chain(hinted).min().cloned())
    }
}

/// A write to a strong bucket is acknowledged once it is in the logs of a majority, and may be in no object yet. The most recent log of each group has
/// all of these. Its last entries may not be committed, but then their clients were never told that they had failed.
fn replay_logs(nodes: &mut [StoppedNode]) -> Result<(), EngineError> {
    let mut latest = BTreeMap::<_, (Option<[u64; 3]>, _, _)>::new();
    for (place, node) in nodes.iter().enumerate() {
        for (group, stored) in node.replica.disk().groups()? {
            let recency = stored.state.map(|state| state.recency);
            if latest.get(&group).is_none_or(|(known, ..)| *known < recency) {
                latest.insert(group, (recency, place, stored.entries));
            }
        }
    }
    for (group, (_, place, entries)) in latest {
        let entries = entries
            .into_iter()
            .filter_map(|(_, entry)| entry.filter(|entry| !entry.is_config));
        for writes in entries.filter_map(|entry| Writes::from_bytes(entry.data).ok()) {
            match nodes[place].replica.apply_writes(group, writes) {
                // A damaged object is reported when it is read.
                Err(ApplyError::Engine(error)) if !error.is_damage() => return Err(error),
                _ => {}
            }
        }
    }
    nodes.iter_mut().try_for_each(|node| node.replica.commit().map(drop))
}

/// A key that at least one of the nodes has stored.
#[derive(Debug)]
pub struct JoinedKey {
    /// The key.
    pub address: Address,
    /// What the nodes know about it together. It has no versions if the key was deleted.
    pub object: Object,
    /// Why some of the nodes could not contribute.
    pub damage: Vec<EngineError>,
}

/// All keys of several stopped nodes, in the order of their positions. Needs memory for a few objects, not for all.
#[derive(Debug)]
pub struct JoinedKeys {
    nodes: Vec<StoppedNode>,
    /// Why the logs of the groups could not be applied.
    failure: Option<EngineError>,
}

impl JoinedKeys {
    /// Joins these nodes, which must belong to the same cluster.
    pub fn new(mut nodes: Vec<StoppedNode>) -> JoinedKeys {
        let failure = replay_logs(&mut nodes).err();
        JoinedKeys { nodes, failure }
    }

    /// The next key. `None` at the end.
    ///
    /// # Errors
    /// If an engine fails. Damaged records are no error; see [`JoinedKey::damage`].
    pub fn next_key(&mut self) -> Result<Option<JoinedKey>, EngineError> {
        self.failure.clone().map_or(Ok(()), Err)?;
        loop {
            let mut first: Option<Bytes> = None;
            for node in &mut self.nodes {
                first = first.into_iter().chain(node.next_key()?).min();
            }
            let Some(key) = first else { return Ok(None) };
            let is_of_client = |JoinedKey { address, .. }: &JoinedKey| {
                !(address.partition.placement.is_strong() && address.bucket.is_internal())
            };
            if let Some(joined) = self.join(&key)?.filter(is_of_client) {
                return Ok(Some(joined));
            }
        }
    }

    fn join(&mut self, key: &Bytes) -> Result<Option<JoinedKey>, EngineError> {
        let address = self
            .nodes
            .iter()
            .find_map(|node| address_of(key, node.replica.layout()));
        let (mut joined, mut damage) = (Object::default(), Vec::new());
        let mut add = |part: Result<Object, EngineError>, joined: &mut Object| match part {
            Ok(object) => {
                *joined = std::mem::take(joined).join(object);
                Ok(())
            }
            Err(error @ EngineError::Damaged { .. }) => {
                damage.push(error);
                Ok(())
            }
            Err(error) => Err(error),
        };
        let mut without = Vec::new();
        for (index, node) in self.nodes.iter_mut().enumerate() {
            match node.objects.pop_front_if(|(next, _)| next == key) {
                Some((_, object)) => add(object, &mut joined)?,
                None => without.push(index),
            }
            if let Some(address) = node.hinted.remove(key) {
                add(node.replica.hints().all_joined(&address), &mut joined)?;
            }
        }
        for node in without.into_iter().map(|index| &self.nodes[index]) {
            // Usually the node does not own the key. Only if it knows one of the versions, it has deleted it.
            let known = contents::known_at(&node.replica, key);
            if joined.dots().any(|dot| known.contains(dot)) {
                add(contents::missing(&node.replica, key), &mut joined)?;
            }
        }
        // If the key itself is damaged, the index of the node still lists it, and the other nodes have it.
        Ok(address.map(|address| JoinedKey {
            object: if address.partition.placement.is_strong() {
                joined.with_latest_only()
            } else {
                joined
            },
            address,
            damage,
        }))
    }
}
