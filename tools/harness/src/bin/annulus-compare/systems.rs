//! The systems that are compared: how to start them, and what they promise.

use serde::{Serialize, Serializer};

use crate::connection::Protocol;
use crate::program::Program;
use crate::servers::{NODES, Node};

pub(crate) struct System {
    /// The name on the command line.
    pub(crate) name: &'static str,
    pub(crate) program: Program,
    /// How its writes are set up, as Markdown. Follows the name and version of the program in the results.
    pub(crate) setup: &'static str,
    pub(crate) protocol: Protocol,
    /// How many of the servers accept requests from clients.
    pub(crate) client_nodes: usize,
    pub(crate) write: Promise,
    /// `None` if another system on the list has the same reads.
    pub(crate) read: Option<Promise>,
    /// The command line of one of the nodes.
    pub(crate) arguments: fn(&Node, &[Node]) -> Vec<String>,
    /// What readers of its figures have to know, as Markdown.
    pub(crate) note: Option<&'static str>,
}

/// What is certain when a request is answered. Only figures with the same promise are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Promise {
    OnDisk,
    InMemory,
    ReadFromMajority,
    ReadFromPrimary,
}

impl Promise {
    /// Completes the sentence of [`Operation::promises`](crate::load::Operation::promises).
    pub(crate) fn text(self) -> &'static str {
        match self {
            Promise::OnDisk => "on disk on 2 of 3 nodes",
            Promise::InMemory => "in memory on 2 of 3 nodes",
            Promise::ReadFromMajority => "2 of 3 nodes",
            Promise::ReadFromPrimary => "the primary alone",
        }
    }
}

impl Serialize for Promise {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.text())
    }
}

const BOUND_NOTE: &str = "`hop` and `wal` are lower bounds, not stores. `hop` is an HTTP server that asks another node before it answers, \
    and keeps nothing. `wal` also appends each write to a log on every node and syncs it, but cannot read it back.";

const LINEARIZABLE_NOTE: &str = "etcd and strong buckets promise more: their reads and writes are linearizable.";

/// All systems, in the order of measurement.
pub(crate) static ALL: [System; 8] = [
    System {
        name: "hop",
        program: Program::LowerBound,
        setup: " `hop`",
        protocol: Protocol::Annulus { bucket: "" },
        client_nodes: NODES,
        write: Promise::InMemory,
        read: Some(Promise::ReadFromMajority),
        arguments: |node, nodes| lower_bound(node, nodes, None),
        note: Some(BOUND_NOTE),
    },
    System {
        name: "wal",
        program: Program::LowerBound,
        setup: " `wal`",
        protocol: Protocol::Annulus { bucket: "" },
        client_nodes: NODES,
        write: Promise::OnDisk,
        read: None,
        arguments: |node, nodes| lower_bound(node, nodes, Some("--log=log")),
        note: Some(BOUND_NOTE),
    },
    System {
        name: "redis",
        program: Program::Redis,
        setup: ", `appendfsync always`, `WAIT 1`",
        protocol: Protocol::Redis,
        client_nodes: 1,
        write: Promise::OnDisk,
        read: Some(Promise::ReadFromPrimary),
        arguments: |node, nodes| redis(node, nodes, "always"),
        note: Some(
            "Redis does more here than it promises. `WAIT 1` only says that a replica has received the write. The system calls of Redis 7.0 \
            show that a replica with `appendfsync always` syncs it first.",
        ),
    },
    System {
        name: "redis-everysec",
        program: Program::Redis,
        setup: ", `appendfsync everysec`, `WAIT 1`",
        protocol: Protocol::Redis,
        client_nodes: 1,
        write: Promise::InMemory,
        read: None,
        arguments: |node, nodes| redis(node, nodes, "everysec"),
        note: Some(
            "A write that is only *in memory* reaches the disks after the answer. Redis syncs it within a second, annulus with its next sync, \
            and `hop` never.",
        ),
    },
    System {
        name: "etcd",
        program: Program::Etcd,
        setup: "",
        protocol: Protocol::Etcd,
        client_nodes: NODES,
        write: Promise::OnDisk,
        read: Some(Promise::ReadFromMajority),
        arguments: etcd,
        note: Some(LINEARIZABLE_NOTE),
    },
    System {
        name: "annulus",
        program: Program::Annulus,
        setup: ", `durability=disk`",
        protocol: Protocol::Annulus {
            bucket: r#"{"conflicts":"lww","w":2,"r":2,"durability":"disk"}"#,
        },
        client_nodes: NODES,
        write: Promise::OnDisk,
        read: Some(Promise::ReadFromMajority),
        arguments: annulus,
        note: None,
    },
    System {
        name: "annulus-strong",
        program: Program::Annulus,
        setup: ", strong bucket",
        protocol: Protocol::Annulus {
            bucket: r#"{"consistency":"strong"}"#,
        },
        client_nodes: NODES,
        write: Promise::OnDisk,
        read: Some(Promise::ReadFromMajority),
        arguments: annulus,
        note: Some(LINEARIZABLE_NOTE),
    },
    System {
        name: "annulus-memory",
        program: Program::Annulus,
        setup: ", `durability=memory`",
        protocol: Protocol::Annulus {
            bucket: r#"{"conflicts":"lww","w":2,"r":2,"durability":"memory"}"#,
        },
        client_nodes: NODES,
        write: Promise::InMemory,
        read: None,
        arguments: annulus,
        note: None,
    },
];

impl System {
    pub(crate) fn is_store(&self) -> bool {
        self.program != Program::LowerBound
    }

    pub(crate) fn is_linearizable(&self) -> bool {
        self.note == Some(LINEARIZABLE_NOTE)
    }
}

pub(crate) fn find(name: &str) -> Option<&'static System> {
    ALL.iter().find(|system| system.name == name)
}

fn lower_bound(node: &Node, nodes: &[Node], log: Option<&str>) -> Vec<String> {
    let others = nodes.iter().filter(|other| other.name != node.name);
    let mut arguments = vec![format!("--client={}", node.client), format!("--peer={}", node.peer)];
    arguments.extend(others.map(|other| format!("--other={}", other.peer)));
    arguments.extend(log.map(str::to_owned));
    arguments
}

fn redis(node: &Node, nodes: &[Node], sync: &str) -> Vec<String> {
    let (primary, port) = (&nodes[0], node.client.port());
    let role = if node.name == primary.name {
        // Writes fail until both replicas are connected.
        "--min-replicas-to-write 2".to_owned()
    } else {
        format!("--replicaof {} {}", primary.client.ip(), primary.client.port())
    };
    let options = format!(
        "--port {port} --bind {} --appendonly yes --appendfsync {sync} --repl-diskless-sync-delay 0 {role} --save",
        node.client.ip()
    );
    // The last option has an empty value: there are no snapshots beside the log.
    options.split(' ').chain([""]).map(str::to_owned).collect()
}

fn etcd(node: &Node, nodes: &[Node]) -> Vec<String> {
    let cluster: Vec<String> = nodes
        .iter()
        .map(|node| format!("{}=http://{}", node.name, node.peer))
        .collect();
    vec![
        format!("--name={}", node.name),
        "--data-dir=data".to_owned(),
        format!("--listen-client-urls=http://{}", node.client),
        format!("--advertise-client-urls=http://{}", node.client),
        format!("--listen-peer-urls=http://{}", node.peer),
        format!("--initial-advertise-peer-urls=http://{}", node.peer),
        format!("--initial-cluster={}", cluster.join(",")),
        // etcd keeps all versions of a key. With the default of 2 GiB, a run of some minutes would fill it.
        format!("--quota-backend-bytes={}", 8_u64 << 30),
    ]
}

fn annulus(node: &Node, nodes: &[Node]) -> Vec<String> {
    let members: Vec<String> = nodes.iter().map(|node| node.peer.to_string()).collect();
    vec![
        "serve".to_owned(),
        format!("--name={}", node.name),
        "--data-dir=data".to_owned(),
        format!("--http={}", node.client),
        format!("--peer={}", node.peer),
        format!("--join={}", members.join(",")),
        format!("--bootstrap-expect={}", nodes.len()),
    ]
}
