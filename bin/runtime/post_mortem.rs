//! Writes the content of the flight recorder into the data directory after a panic.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use annulus_node::Node;

const FILE: &str = "recording.jsonl";
/// The recording before the last one. A node that panics at each start must not fill its disk.
const EARLIER_FILE: &str = "recording.earlier.jsonl";

static HAS_PANICKED: AtomicBool = AtomicBool::new(false);
static IS_TAKEN: AtomicBool = AtomicBool::new(false);

/// For the panic hook. It cannot reach the node, which may be in the middle of a step, or on another thread.
pub(crate) fn note_panic() {
    HAS_PANICKED.store(true, Ordering::Relaxed);
}

/// True once, after the first panic of the process. A connection may panic again and again, and the first time tells most.
pub(super) fn take_panic() -> bool {
    HAS_PANICKED.load(Ordering::Relaxed) && !IS_TAKEN.swap(true, Ordering::Relaxed)
}

pub(super) fn write(node: &Node, directory: &Path) {
    let path = directory.join(FILE);
    // Usually there is no earlier one.
    let _ = fs::rename(&path, directory.join(EARLIER_FILE));
    let shown = path.display();
    match fs::write(&path, annulus_http::recording::json_lines(&node.recording())) {
        Ok(()) => tracing::error!(
            "the node's last events are in {shown}; please attach this file to your report. It has no values, but its log lines can name keys"
        ),
        Err(error) => tracing::error!("cannot write the node's last events to {shown}: {error}"),
    }
}
