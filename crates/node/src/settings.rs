//! A node's settings.

use std::time::Duration;

use annulus_causality::{Instant, MAX_SKEW};
use annulus_coordinator::MAX_SESSION_BYTES;
use annulus_membership::ClusterId;
use annulus_ring::{Capacity, MachineName, NodeName, Partitions};
use annulus_storage::{DEFAULT_HINT_LIMIT_BYTES, DEFAULT_HISTORY_BYTES, DEFAULT_LOG_LIMIT};

/// The current time. The runtime reads it once per round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Time since the process started. It never goes back.
    pub monotonic: Instant,
    /// Milliseconds since 1970. The wall clock may jump in both directions.
    pub wall_millis: u64,
}

/// A node's settings. All but the first block have sensible defaults.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The node's name, unique in the cluster.
    pub name: NodeName,
    /// The address for clients.
    pub http: String,
    /// The address for peers.
    pub peer: String,
    /// Addresses of peers to contact at the start.
    pub join: Vec<String>,
    /// The number of founders. They form a cluster once all of them see each other.
    pub bootstrap_expect: Option<usize>,
    /// The cluster that the data directory belongs to. A node that has lost its own records rejoins it instead of forming a new
    /// one.
    pub cluster: Option<ClusterId>,
    /// Whether the data directory is a copy, which may be old. The operator says so, or the directory shows it.
    pub is_restored: bool,
    /// Whether the data directory has proved to be the one that this node last used.
    pub is_original: bool,

    /// The node's region.
    pub region: String,
    /// The node's zone. The owners of a key are spread over zones.
    pub zone: String,
    /// The machine that the node shares with others. The owners of a key are spread over machines.
    pub machine: Option<MachineName>,
    /// The node's share of the data, relative to other nodes.
    pub capacity: Capacity,
    /// The version of the program.
    pub version: String,
    /// The cluster's replication factor, 1 to 16.
    pub replicas: u8,
    /// The cluster's number of partitions.
    pub partitions: Partitions,
    /// How many groups a strong placement gets: 256, or in tests a smaller power of two. Then keys of the other groups cannot be used.
    pub strong_groups: u16,
    /// Default request timeout.
    pub timeout: Duration,
    /// While the file system has fewer free bytes than this, other owners store new values.
    pub min_free_bytes: u64,
    /// Limit for the hints kept for one owner, in bytes.
    pub hint_bytes_per_peer: u64,
    /// Limit for the log entries that are kept for owners that lack their writes.
    pub max_log_entries: usize,
    /// Limit for the log that is kept for change feeds, in bytes.
    pub history_bytes: u64,
    /// Limit for the log while a named consumer needs it, in bytes. A smaller limit than `history_bytes` has no effect.
    pub consumer_history_bytes: u64,
    /// The log is not kept for a named consumer that has not stored its position for this long.
    pub consumer_lifetime: Duration,
    /// A deleted key that has come from a linked cluster is remembered for this long after all of them have confirmed the delete.
    pub link_delete_lifetime: Duration,
    /// Hints that have waited for their owner for longer than this go to two other owners.
    pub hint_lifetime: Duration,
    /// Expired versions are deleted after this delay, because correct clocks may differ by as much.
    pub expiry_margin: Duration,
    /// Highest rate at which the scrub checks stored data; 0 turns it off.
    pub scrub_bytes_per_second: u64,
    /// Minimum time between the starts of two scrubs. Without it, a small data set would be read all the time.
    pub scrub_interval: Duration,
    /// Limit for the rate at which this node sends data to owners that catch up; 0 for none. Bursts of a few pages may exceed it.
    pub catch_up_bytes_per_second: u64,
    /// How many bytes of records to delete at once when partitions have moved to other nodes. Requests wait until that is done.
    pub discard_bytes: usize,
    /// Shortest pause after that.
    pub discard_pause: Duration,
    /// How much one step reads to prepare a split, while clients send requests.
    pub split_bytes: usize,
    /// Whether a declared bucket moves even if it is empty. Only the simulator sets this, so that it knows under which number keys are stored.
    pub always_moves: bool,
    /// While strong buckets use fewer placements than this, a new one without regions gets groups of its own, so that it can move alone.
    pub own_groups: usize,
    /// Interval between heartbeats.
    pub heartbeat: Duration,
    /// From how many peers a node wants heartbeats even while it is idle. The simulator lowers it, so that nodes of small clusters are quiet.
    pub watches: usize,
    /// Limit for requests in progress. Further requests are refused.
    pub max_tasks: usize,
    /// Limit for the large values that reads in progress hold, and for those in the replies of one round. Further reads of such values are refused.
    pub max_read_bytes: usize,
    /// Limit for the length of a session's token. The simulator lowers it, so that sessions forget what they have seen.
    pub session_bytes: usize,
    /// Memory for the events of the flight recorder.
    pub recorder_bytes: usize,
    /// A request that takes this long gets its steps with its reply, unless many are slow. `None` for never.
    pub slow_request: Option<Duration>,
}

impl Settings {
    /// Default settings for a node with this name and these addresses.
    pub fn new(name: NodeName, http: String, peer: String) -> Settings {
        Settings {
            name,
            http,
            peer,
            join: Vec::new(),
            bootstrap_expect: None,
            cluster: None,
            is_restored: false,
            is_original: false,
            region: "default".into(),
            zone: "default".into(),
            machine: None,
            capacity: Capacity::default(),
            version: env!("CARGO_PKG_VERSION").into(),
            replicas: 3,
            partitions: Partitions::default(),
            strong_groups: 256,
            timeout: Duration::from_secs(5),
            min_free_bytes: 256 << 20,
            hint_bytes_per_peer: DEFAULT_HINT_LIMIT_BYTES,
            max_log_entries: DEFAULT_LOG_LIMIT,
            history_bytes: DEFAULT_HISTORY_BYTES,
            consumer_history_bytes: 1 << 30,
            consumer_lifetime: Duration::from_secs(7 * 86_400),
            link_delete_lifetime: Duration::from_secs(3600),
            hint_lifetime: Duration::from_secs(3 * 3600),
            expiry_margin: MAX_SKEW,
            scrub_bytes_per_second: 4 << 20,
            scrub_interval: Duration::from_secs(60),
            catch_up_bytes_per_second: 0,
            discard_bytes: 4 << 10,
            split_bytes: 32 << 10,
            always_moves: false,
            own_groups: 8,
            discard_pause: Duration::from_millis(2),
            heartbeat: Duration::from_millis(500),
            watches: 4,
            max_tasks: 20_000,
            max_read_bytes: 512 << 20,
            session_bytes: MAX_SESSION_BYTES,
            recorder_bytes: 64 << 10,
            slow_request: None,
        }
    }
}
