//! What load balancers learn about this node. They ask for `GET /ready` now and then.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use annulus_coordinator::Failure;

/// Longer than the time between two health checks of the usual load balancers and orchestrators.
const BETWEEN_CHECKS: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Health {
    is_leaving: AtomicBool,
    checked_at: Mutex<Option<Instant>>,
}

impl Health {
    /// Notes a health check, and fails if the node is stopping.
    pub(super) fn check(&self) -> Result<(), Failure> {
        *self.checked_at() = Some(Instant::now());
        if self.is_leaving() {
            Err(Failure::NotReady {
                reason: "the node is stopping; it still serves requests, but use another node".to_owned(),
            })
        } else {
            Ok(())
        }
    }

    /// From now on, health checks fail, and each response closes its connection. Requests are served as before.
    pub(crate) fn leave(&self) {
        self.is_leaving.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.is_leaving.load(Ordering::Relaxed)
    }

    /// Whether anything checks the health of this node.
    pub(crate) fn is_watched(&self) -> bool {
        self.checked_at().is_some_and(|at| at.elapsed() < BETWEEN_CHECKS)
    }

    fn checked_at(&self) -> MutexGuard<'_, Option<Instant>> {
        self.checked_at.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
