//! Checks the limits of a node: requests in progress, those that wait for the disk, staged bytes, and hints per owner.

use annulus_node::{Settings, Usage};

/// More than the node's own limit, because it commits the staged data only after the request that exceeded the limit.
const MAX_STAGED_BYTES: usize = 16 << 20;
/// Requests are kept for a while after the reply. Their limit is this multiple of the requests that wait for a reply.
const BOOKKEEPING: usize = 5;
/// The last accepted hint may exceed the limit by its own size.
const LAST_HINT_BYTES: u64 = 2 << 20;

/// # Errors
/// If a limit is exceeded.
pub(crate) fn check(usage: &Usage, settings: &Settings) -> Result<(), String> {
    // A forwarded request that this node coordinates counts as two tasks.
    let limit = settings.max_tasks * 2;
    if usage.waited_for > limit {
        return Err(format!(
            "{} requests wait for a reply, the limit is {limit}",
            usage.waited_for
        ));
    }
    if usage.requests > BOOKKEEPING * limit {
        return Err(format!(
            "{} requests are kept, including those already answered",
            usage.requests
        ));
    }
    if usage.waiting_for_disk > limit * 2 {
        return Err(format!("{} inputs wait for the disk", usage.waiting_for_disk));
    }
    if usage.traced > usage.waited_for {
        return Err(format!(
            "the steps of {} requests are collected, but only {} wait for a reply",
            usage.traced, usage.waited_for
        ));
    }
    if usage.staged_bytes > MAX_STAGED_BYTES {
        return Err(format!("{} bytes are staged", usage.staged_bytes));
    }
    let hints = settings.hint_bytes_per_peer + LAST_HINT_BYTES;
    if usage.largest_hint_bytes > hints {
        return Err(format!(
            "{} bytes of hints for one owner, the limit is {hints}",
            usage.largest_hint_bytes
        ));
    }
    Ok(())
}
