//! Finds the nodes that own a key, so that no other node has to forward the request.

use std::{
    borrow::Cow,
    collections::HashMap,
    sync::{PoisonError, RwLock, RwLockReadGuard},
    time::{Duration, Instant},
};

use annulus_api::{Cluster, Ring};
use percent_encoding::percent_decode_str;
use xxhash_rust::xxh3::xxh3_64;

/// How often to ask whether the ring has changed. Until then, a request may reach a node that forwards it.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// The owners of all keys, as the client last saw them.
#[derive(Default)]
pub(crate) struct Owners(RwLock<Option<Table>>);

struct Table {
    epoch: u64,
    /// When somebody last began to look at the ring.
    looked: Instant,
    /// The owners of each partition, as indices of the client's nodes. Owners that the client was not given are missing.
    partitions: Vec<Vec<usize>>,
}

impl Owners {
    /// Whether it is time to look at the ring again. Only one caller is told so.
    pub(crate) fn is_due(&self) -> bool {
        let is_due = |table: &Table| table.looked.elapsed() > LOOK_EVERY;
        if !self.read().as_ref().is_some_and(is_due) {
            return false;
        }
        let mut table = self.0.write().unwrap_or_else(PoisonError::into_inner);
        let table = table.as_mut().filter(|table| is_due(table));
        table.map(|table| table.looked = Instant::now()).is_some()
    }

    fn read(&self) -> RwLockReadGuard<'_, Option<Table>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn epoch(&self) -> Option<u64> {
        self.read().as_ref().map(|table| table.epoch)
    }

    /// `nodes` are the addresses of the client's nodes, in the order of their indices.
    pub(crate) fn learn(&self, cluster: &Cluster, ring: &Ring, nodes: &[String]) {
        let index = |address: &str| nodes.iter().position(|node| node == address);
        let by_name: HashMap<&str, usize> = cluster
            .nodes
            .iter()
            .filter_map(|member| Some((member.name.as_str(), index(&member.http)?)))
            .collect();
        let known = |owners: &Vec<String>| {
            owners
                .iter()
                .filter_map(|owner| by_name.get(owner.as_str()).copied())
                .collect()
        };
        let table = Table {
            epoch: ring.epoch,
            looked: Instant::now(),
            partitions: ring.owners.iter().map(known).collect(),
        };
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = Some(table);
    }

    /// The best node for a request about a key: for a write, the owner that coordinates it. Reads go to all owners in turn.
    pub(crate) fn best(&self, path: &str, is_read: bool, turn: impl FnOnce() -> usize) -> Option<usize> {
        let table = self.read();
        let partitions = &table.as_ref()?.partitions;
        let owners = partitions.get(partition(position(path)?, partitions.len()))?;
        let which = if is_read { turn() % owners.len().max(1) } else { 0 };
        owners.get(which).copied()
    }

    /// The node that normally leads the group of a key in a strong bucket. It decides reads too.
    pub(crate) fn leader(&self, path: &str) -> Option<usize> {
        let table = self.read();
        let partitions = &table.as_ref()?.partitions;
        let owners = partitions.get(partition(group_position(path)?, partitions.len()))?;
        owners.first().copied()
    }
}

/// The position of a key on the ring. `None` if the request is not about a key.
fn position(path: &str) -> Option<u64> {
    hash(path, |key| key)
}

/// Where the group of a key in a strong bucket begins on the ring.
fn group_position(path: &str) -> Option<u64> {
    Some(hash(path, tag)? & (0xff << 56))
}

/// A key's first part in braces that is not empty, or else the whole key.
fn tag(key: &[u8]) -> &[u8] {
    let mut rest = key;
    while let Some(open) = rest.iter().position(|byte| *byte == b'{') {
        rest = &rest[open + 1..];
        match rest.iter().position(|byte| *byte == b'}') {
            Some(0) => {}
            Some(end) => return &rest[..end],
            None => break,
        }
    }
    key
}

/// The hash of the bucket and of a part of the key.
fn hash(path: &str, part: fn(&[u8]) -> &[u8]) -> Option<u64> {
    let (bucket, key) = path.strip_prefix("/v1/kv/")?.split_once('/')?;
    let key = key.split('?').next().unwrap_or_default();
    let mut name = Vec::with_capacity(bucket.len() + 1 + key.len());
    name.extend_from_slice(bucket.as_bytes());
    name.push(0);
    name.extend_from_slice(part(&Cow::from(percent_decode_str(key))));
    Some(xxh3_64(&name))
}

/// All partitions have the same size, and their number is a power of two.
fn partition(position: u64, partitions: usize) -> usize {
    ((u128::from(position) * partitions as u128) >> 64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use annulus_api::{Liveness, Member};

    fn member(name: &str, http: &str) -> Member {
        Member {
            name: name.to_owned(),
            state: Liveness::Alive,
            http: http.to_owned(),
            peer: String::new(),
            region: String::new(),
            zone: String::new(),
            machine: None,
            capacity: 1.0,
            votes: true,
            version: String::new(),
            problem: None,
        }
    }

    #[test]
    fn writes_go_to_the_first_owner_and_reads_to_all_that_the_client_knows() {
        let cluster = Cluster {
            cluster: String::new(),
            epoch: 7,
            node: "a".to_owned(),
            nodes: vec![member("a", "h:1"), member("b", "h:2"), member("c", "h:3")],
        };
        let ring = Ring {
            epoch: 7,
            partitions: 1,
            n: 3,
            members: Vec::new(),
            pin: Vec::new(),
            owners: vec![["c", "b", "a"].map(str::to_owned).to_vec()],
        };
        let owners = Owners::default();
        assert_eq!(owners.best("/v1/kv/b/k", false, || 0), None);
        owners.learn(&cluster, &ring, &["h:1".to_owned(), "h:3".to_owned()]);
        assert_eq!(owners.epoch(), Some(7));
        assert_eq!(owners.best("/v1/kv/b/k?w=1", false, || 5), Some(1));
        assert_eq!(
            [0, 1, 2].map(|turn| owners.best("/v1/kv/b/k", true, || turn)),
            [Some(1), Some(0), Some(1)]
        );
        assert_eq!(owners.best("/v1/kv/b", true, || 0), None, "a listing has no owner");
    }

    #[test]
    fn keys_with_one_tag_have_one_group() {
        let eve = Some(xxh3_64(b"b\0eve") >> 56 << 56);
        for key in ["eve", "%7Beve%7D/cart", "%7B%7D/%7Beve%7D/%7Bx%7D?ttl=1s"] {
            assert_eq!(group_position(&format!("/v1/kv/b/{key}")), eve, "{key}");
        }
        assert_eq!(tag(b"{eve"), b"{eve");
    }

    #[test]
    fn a_position_is_that_of_the_unescaped_key() {
        assert_eq!(position("/v1/kv/b/a%2Fb?r=1"), Some(xxh3_64(b"b\0a/b")));
        assert_eq!(
            [0, u64::MAX / 2, u64::MAX].map(|position| partition(position, 4)),
            [0, 1, 3]
        );
        assert_eq!(partition(u64::MAX, 1), 0);
    }
}
