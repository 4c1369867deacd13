//! The limits of the HTTP server: on what clients may send, and on how long they may take.

use std::time::Duration;

use crate::sites::Sites;

/// The configurable limits of the HTTP server. Those of all listeners are in [`annulus_gateway::GateLimits`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// A connection is closed if its request makes no progress, or its response is not read, for this long.
    pub request_timeout: Duration,
    /// A connection without a request is closed after this time.
    pub idle_timeout: Duration,
    /// Largest request line and headers together, in bytes. Larger ones get `431`.
    pub max_header_bytes: usize,
    /// A connection must have a lower file descriptor than this. The others are for the storage engine and for peers.
    pub files: usize,
    /// The web pages that may use the node.
    pub sites: Sites,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            request_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(75),
            max_header_bytes: 64 << 10,
            files: usize::MAX,
            sites: Sites::default(),
        }
    }
}

/// Longest path and query, in bytes. There is room for a key, a prefix and a page token of 1024 escaped bytes each.
pub(crate) const MAX_URI_BYTES: usize = 16 << 10;

/// Most `Annulus-Meta-*` headers of one value.
pub(crate) const MAX_META_COUNT: usize = 64;

/// Largest total of the names and values of one value's `Annulus-Meta-*` headers, in bytes. Every replica stores them.
pub(crate) const MAX_META_BYTES: usize = 8 << 10;

/// Longest `Content-Type`, in bytes.
pub(crate) const MAX_CONTENT_TYPE_BYTES: usize = 256;

/// Largest bucket declaration, in bytes.
pub(crate) const MAX_DECLARATION_BYTES: usize = 16 << 10;

/// Bytes that a batch line may have in addition to its value, for the key, context, metadata and member names.
pub(crate) const BATCH_LINE_OVERHEAD: usize = 64 << 10;

/// Largest body of an atomic batch, in bytes.
pub(crate) const MAX_ATOMIC_BYTES: usize = 4 << 20;

/// Most operations of one batch in progress at once. This limits the load and the unsent results of one connection.
pub(crate) const BATCH_WINDOW: usize = 16;

/// Most tags that a batch with an `Idempotency-Key` writes to. It counts the lines of each, which takes about 1 MiB for so many.
pub(crate) const MAX_KEYED_TAGS: usize = 10_000;

/// Slowest average rate of a body after the first `request_timeout`, in bytes per second. Slower connections are closed,
/// so that an attacker cannot hold many of them open.
pub(crate) const MIN_BODY_RATE: u64 = 4 << 10;

/// Largest read buffer of one connection, in bytes. A larger `max_header_bytes` raises it.
pub(crate) const READ_BUFFER_BYTES: usize = 128 << 10;
