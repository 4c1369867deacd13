//! How far a region is behind, as one node sees it.

use std::time::Duration;

/// Where a page of keys or of changes comes from, in a bucket with regions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Served {
    /// The regions whose nodes have answered, separated by commas.
    pub region: String,
    /// How old the oldest write of another region may be that the page lacks. `None` if the regions are nearly equal.
    pub behind: Option<Duration>,
}

/// A region in the answer to `/v1/regions`.
#[derive(Clone, Debug, PartialEq)]
pub struct RegionView {
    /// Its name.
    pub name: String,
    /// Its nodes, sorted by name.
    pub nodes: Vec<String>,
    /// Since when this node has reached none of them, in milliseconds since the Unix epoch. `None` if it reaches one.
    pub away_since_ms: Option<u64>,
    /// The age of the oldest write that this node's region has and the other region lacks.
    pub behind: Duration,
    /// About how many bytes such writes have.
    pub behind_bytes: u64,
    /// How long a message from this node takes, there and back. `None` if that is not known.
    pub round_trip: Option<Duration>,
}
