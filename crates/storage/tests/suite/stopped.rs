//! The data of stopped nodes, joined key by key.

use annulus_causality::{Actor, CausalContext, ConflictPolicy, Timestamp, Version};
use annulus_ring::{Address, Bucket, Key, Partitions, Placement};
use annulus_storage::engine::{Batch, Space, memory::MemoryEngine};
use annulus_storage::stopped::{JoinedKeys, StoppedNode};
use annulus_storage::{Engine, Replica};

fn address(key: &str, partitions: Partitions) -> Address {
    let (bucket, key) = (Bucket::parse("b").unwrap(), Key::parse(key.to_owned()).unwrap());
    Address::new(bucket, key, Placement::anywhere(3), partitions)
}

struct Node {
    engine: MemoryEngine,
    replica: Replica<MemoryEngine>,
    actor: Actor,
}

impl Node {
    fn new(node: u64) -> Node {
        let engine = MemoryEngine::new();
        Node {
            replica: Replica::open(engine.clone(), Partitions::default()).unwrap(),
            engine,
            actor: Actor { node, incarnation: 1 },
        }
    }

    /// Writes or deletes a key here, and on the other nodes that can be reached.
    fn write(&mut self, key: &str, value: Option<&str>, others: &mut [&mut Node]) {
        let at = address(key, self.replica.layout().partitions());
        let dot = self.replica.next_dot(at.partition, self.actor);
        let version = value.map(|value| {
            let value = value.to_owned().into();
            Version::new(value, None, Vec::new(), Timestamp::default(), None)
        });
        let delta = self.replica.read(&at).unwrap();
        let delta = delta.write(dot, version, None, ConflictPolicy::Siblings);
        let dots = CausalContext::from_iter([dot]);
        for node in others.iter_mut().map(|node| &mut **node).chain([self]) {
            let at = address(key, node.replica.layout().partitions());
            node.replica.apply(&at, delta.clone(), &dots).unwrap();
            node.replica.commit().unwrap();
        }
    }

    /// Replaces or deletes the only object that it has.
    fn lose_object(&mut self, damaged: Option<&'static str>) {
        let mut found = None;
        self.engine
            .scan(Space::Object, &[], None, &mut |key, _| {
                found = Some(key.to_vec());
                std::ops::ControlFlow::Break(())
            })
            .unwrap();
        let mut batch = Batch::new();
        match damaged {
            Some(frame) => batch.put(Space::Object, found.unwrap(), frame),
            None => batch.delete(Space::Object, found.unwrap()),
        }
        self.engine.apply(batch).unwrap();
    }
}

/// The values of all keys, and how many damaged records there were.
fn joined(nodes: &[&Node]) -> Vec<(String, Vec<String>, usize)> {
    let open = |node: &&Node| StoppedNode::open(Box::new(node.engine.clone())).unwrap();
    let mut keys = JoinedKeys::new(nodes.iter().map(open).collect());
    let mut all = Vec::new();
    while let Some(joined) = keys.next_key().unwrap() {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        let values = joined.object.versions().iter().map(|(_, version)| text(&version.value));
        all.push((
            text(joined.address.key.as_bytes()),
            values.collect(),
            joined.damage.len(),
        ));
    }
    all.sort();
    all
}

fn key(name: &str, values: &[&str], damage: usize) -> (String, Vec<String>, usize) {
    let values = values.iter().map(|value| (*value).to_owned());
    (name.to_owned(), values.collect(), damage)
}

#[test]
fn deletes_win_over_old_copies_and_concurrent_values_stay() {
    let (mut a, mut b) = (Node::new(1), Node::new(2));
    for name in ["deleted", "replaced", "same"] {
        a.write(name, Some("old"), &mut [&mut b]);
    }
    a.write("deleted", None, &mut []);
    b.write("replaced", Some("new"), &mut []);
    a.write("siblings", Some("one"), &mut []);
    b.write("siblings", Some("two"), &mut []);
    // The partitions of one node were halved, those of the other not yet.
    let count = b.replica.layout().partitions().count();
    b.replica
        .set_layout(&b.replica.layout().partitions().halved_to(2 * count).unwrap().into())
        .unwrap();
    b.replica.commit().unwrap();
    let expected = [
        key("deleted", &[], 0),
        key("replaced", &["new"], 0),
        key("same", &["old"], 0),
        key("siblings", &["one", "two"], 0),
    ];
    assert_eq!(joined(&[&a, &b]), expected);
    assert_eq!(joined(&[&b, &a, &b]), expected);
}

#[test]
fn a_damaged_or_lost_record_is_no_delete() {
    for damaged in [Some("damaged"), None] {
        let (mut a, mut b) = (Node::new(1), Node::new(2));
        a.write("k", Some("v"), &mut [&mut b]);
        a.lose_object(damaged);
        assert_eq!(joined(&[&a, &b]), [key("k", &["v"], 1)]);
        if damaged.is_some() {
            assert_eq!(joined(&[&a]), [key("k", &[], 1)]);
        }
    }
}
