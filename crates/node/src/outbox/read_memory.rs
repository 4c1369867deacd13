//! Limits the large values that reads hold in memory: in tasks that wait for other owners, and in the replies of one round.
//!
//! Nobody knows the size of a value before it is read. So a read that finds no room is refused afterwards, and drops its value at once.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use annulus_coordinator::{Answer, Failure, LARGE_ANSWER_BYTES, LineResult, Reply, Transacted};

#[derive(Debug)]
pub(crate) struct ReadMemory {
    limit: usize,
    in_tasks: Arc<AtomicUsize>,
    in_replies: usize,
}

/// Counts the values of a task until it is dropped.
#[derive(Debug)]
pub(crate) struct Reserved {
    bytes: usize,
    in_tasks: Arc<AtomicUsize>,
}

impl Drop for Reserved {
    fn drop(&mut self) {
        let before = self.in_tasks.fetch_sub(self.bytes, Relaxed);
        debug_assert!(before >= self.bytes, "memory is given back once");
    }
}

impl ReadMemory {
    pub(super) fn new(limit: usize) -> ReadMemory {
        ReadMemory {
            limit,
            in_tasks: Arc::default(),
            in_replies: 0,
        }
    }

    /// `None` if the values are small. The last ones that are admitted may exceed the limit, so none is too large.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<Option<Reserved>, Failure> {
        if bytes < LARGE_ANSWER_BYTES {
            return Ok(None);
        }
        self.check(self.in_tasks.load(Relaxed))?;
        self.in_tasks.fetch_add(bytes, Relaxed);
        let in_tasks = Arc::clone(&self.in_tasks);
        Ok(Some(Reserved { bytes, in_tasks }))
    }

    /// Counts a reply until the end of the round, or refuses it. The reply to a write is never refused.
    pub(crate) fn admit(&mut self, reply: &Reply) -> Result<(), Failure> {
        match reply {
            Ok(Answer::Found(found)) => self.add(found.versions.iter().map(|version| version.value.len()).sum()),
            Ok(Answer::Transacted(done)) => self.admit_answer(done),
            _ => Ok(()),
        }
    }

    /// The same for the answer to a transaction.
    pub(crate) fn admit_answer(&mut self, done: &Transacted) -> Result<(), Failure> {
        let writes = |result: &LineResult| matches!(result, LineResult::Written { .. } | LineResult::Counted(_));
        if done.results.iter().any(writes) {
            return Ok(());
        }
        self.admit_results(&done.results)
    }

    /// The same for what a transaction has read. If it also writes, call this before it does.
    pub(crate) fn admit_results(&mut self, results: &[LineResult]) -> Result<(), Failure> {
        let value_bytes = |result: &LineResult| match result {
            LineResult::Found(version) => version.value.len(),
            _ => 0,
        };
        self.add(results.iter().map(value_bytes).sum())
    }

    fn add(&mut self, bytes: usize) -> Result<(), Failure> {
        if bytes >= LARGE_ANSWER_BYTES {
            self.check(self.in_replies)?;
            self.in_replies += bytes;
        }
        Ok(())
    }

    /// The replies have left the node.
    pub(super) fn end_round(&mut self) {
        self.in_replies = 0;
    }

    fn check(&self, used: usize) -> Result<(), Failure> {
        if used < self.limit {
            return Ok(());
        }
        let detail = "the node's memory for large values is used up by other reads".to_owned();
        Err(Failure::Overloaded { detail })
    }
}
