//! The main loop of a node. Each round processes all waiting inputs, and then executes their effects.
//!
//! Batching makes many inputs share one engine batch, one sync, and one socket write per peer.

use std::cell::RefCell;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus_causality::Instant;
use annulus_coordinator::Access;
use annulus_membership::{Contact, Hello, HelloError};
use annulus_node::{Effect, Input, MetricsSnapshot, Node, Severity};
use annulus_storage::directory::{DataDirectory, DirectoryError};
use tokio::sync::mpsc;

use super::NodeView;
use super::clock::Clock;
use super::connections::Connections;
use super::inbox::Inbox;
use super::measures::Meter;
use super::metrics::Counters;
use super::post_mortem;
use super::readers::Readers;
use super::service::Clients;
use super::sources::Sources;
use super::syncer::{Report, SyncThread};

/// Minimum time between two checks of the data directory and its free space. Heartbeats ensure that there are enough rounds.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// While this many inputs wait, [`Driver::gather`] looks for more. A single input is not delayed, and a large round would gain nothing.
const GATHERED_INPUTS: Range<usize> = 2..64;
/// How often it looks at most.
const GATHERING_LOOKS: usize = 3;

/// A node, shared between the driver, its connections and the metrics.
pub(crate) struct NodeCell {
    pub(crate) node: RefCell<Node>,
    pub(crate) clock: Clock,
}

impl NodeView for NodeCell {
    fn call(&self, contact: &Contact) -> Option<Hello> {
        self.node.borrow().call(self.clock.now(), contact)
    }

    fn answer(&self, call: &Hello) -> Hello {
        self.node.borrow().answer(self.clock.now(), call)
    }

    fn check_call(&self, call: &Hello) -> Result<(), HelloError> {
        self.node.borrow().check_call(call)
    }

    fn check_answer(&self, contact: &Contact, answer: &Hello) -> Result<(), HelloError> {
        self.node.borrow().check_answer(contact, answer)
    }

    fn needs(&self, contact: &Contact) -> bool {
        self.node.borrow().needs(contact)
    }

    fn metrics_snapshot(&self) -> MetricsSnapshot {
        self.node.borrow().metrics_snapshot()
    }
}

/// Why an incarnation ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// It was told to stop, and every write is durable.
    Stopped,
    /// The disk failed. The node has to open its data directory again.
    DiskFailed(String),
    /// The engine's files are damaged. Opening them again would not help.
    Damaged(String),
    /// This node must not run with this data directory: the peers refuse it, or the directory belongs to another cluster.
    Refused(String),
}

/// Runs the rounds of one node and executes its effects.
pub(crate) struct Driver<'a> {
    pub(crate) cell: &'a NodeCell,
    pub(crate) inbox: Rc<Inbox>,
    pub(crate) connections: &'a Rc<Connections>,
    pub(crate) clients: &'a Clients,
    pub(crate) sources: Sources,
    pub(crate) syncer: SyncThread,
    pub(crate) readers: &'a mut Readers,
    pub(crate) reports: mpsc::UnboundedReceiver<Report>,
    pub(crate) directory: &'a RefCell<DataDirectory>,
    pub(crate) counters: &'a Counters,
    pub(crate) meter: Meter,
    /// The accounts and revocations that connections are checked against.
    pub(crate) published: Arc<Access>,
    /// The newest batch for which a sync was requested.
    pub(crate) requested: u64,
    /// The newest batch that survives power loss.
    pub(crate) synced: u64,
}

impl Driver<'_> {
    /// Runs rounds until the disk fails, or until `stop` returns and every write is durable.
    pub(crate) async fn run(mut self, stop: impl Future<Output = ()>) -> Ended {
        let mut stop = std::pin::pin!(stop);
        let mut stopping = false;
        let (mut inputs, mut effects) = (Vec::new(), Vec::new());
        let mut disk_checked_at = None;
        let mut timer = std::pin::pin!(tokio::time::sleep(Duration::ZERO));
        loop {
            let now = self.cell.clock.instant();
            if disk_checked_at.is_none_or(|at| now >= at + DISK_CHECK_INTERVAL) {
                disk_checked_at = Some(now);
                inputs.extend(self.check_disk());
                inputs.extend(self.clients.left());
                let measures = self
                    .meter
                    .read(&self.connections.security, self.counters.set_aside.get() > 0);
                inputs.push(Input::Measured(Box::new(measures)));
                self.record_if_panicked();
            }
            let ended_at = match self.round(&mut inputs, &mut effects) {
                Ok(ended_at) => ended_at,
                Err(ended) => return ended,
            };
            if stopping && self.is_all_durable() {
                return Ended::Stopped;
            }
            let is_overdue = self.set(timer.as_mut()) <= ended_at;
            // An earlier round may have taken the input that caused this wake-up. Then there is nothing to do.
            while inputs.is_empty() && !timer.is_elapsed() {
                tokio::select! {
                    // The first two must not wait until the others have nothing to do. Usually a client's request arrives, and then the
                    // rest need not be polled.
                    biased;
                    report = self.reports.recv() => inputs.push(self.on_report(report)),
                    () = stop.as_mut(), if !stopping => {
                        stopping = true;
                        break;
                    }
                    () = self.clients.arrived() => {}
                    () = self.inbox.arrived() => {}
                    Some(input) = self.readers.next() => inputs.push(input),
                    reason = self.connections.refused_by_all(), if self.connections.never_connected() => return Ended::Refused(reason),
                    () = timer.as_mut() => {}
                    // The timer fires only at the next whole millisecond. Background work would take that for the length of its step.
                    () = tokio::task::yield_now(), if is_overdue => break,
                }
                self.gather().await;
                self.take_waiting(&mut inputs);
                if inputs.is_empty() && !timer.is_elapsed() {
                    self.set(timer.as_mut());
                }
            }
        }
    }

    fn take_waiting(&mut self, inputs: &mut Vec<Input>) {
        if let Ok(report) = self.reports.try_recv() {
            inputs.push(self.on_report(Some(report)));
        }
        self.readers.take(inputs);
        self.inbox.take(inputs);
        self.clients.take(inputs);
    }

    /// Reads what has reached the sockets since the last poll, without waiting for more. That is cheaper than a second round, which would write to
    /// each peer again.
    async fn gather(&self) {
        let waiting = || self.inbox.len() + self.clients.queued();
        for _ in 0..GATHERING_LOOKS {
            let before = waiting();
            if !GATHERED_INPUTS.contains(&before) {
                return;
            }
            // Usually tokio polls the sockets now, and runs their tasks first. If it does not, the round is only smaller.
            tokio::task::yield_now().await;
            if waiting() == before {
                return;
            }
        }
    }

    /// Sets the timer only if it would fire too late. Resetting it in every round costs more than waking up early. Returns the node's
    /// next deadline.
    fn set(&self, timer: Pin<&mut tokio::time::Sleep>) -> Instant {
        let deadline = self.cell.node.borrow().next_deadline().unwrap_or(Instant::FAR_FUTURE);
        let wake_at = self.cell.clock.wake_at(deadline);
        if timer.is_elapsed() || wake_at < timer.deadline() {
            timer.reset(wake_at);
        }
        deadline
    }

    fn is_all_durable(&self) -> bool {
        self.requested == self.synced && !self.cell.node.borrow().has_acknowledged_staged()
    }

    /// Processes all inputs, commits their writes to the engine, and executes the effects. Returns when it has ended.
    fn round(&mut self, inputs: &mut Vec<Input>, effects: &mut Vec<Effect>) -> Result<Instant, Ended> {
        let now = self.cell.clock.now();
        let mut node = self.cell.node.borrow_mut();
        let count = inputs.len();
        for input in inputs.drain(..) {
            node.step(now, input);
        }
        if node.next_deadline().is_some_and(|deadline| deadline <= now.monotonic) {
            node.on_deadline(now);
        }
        node.finish(now);
        // Before the effects: once a revocation is confirmed, it applies.
        if !Arc::ptr_eq(&self.published, node.access()) {
            self.published = Arc::clone(node.access());
            self.connections.security.publish(&self.published);
        }
        node.take_effects_into(effects);
        let failure = node.failure().map(|reason| {
            if node.is_engine_damaged() {
                Ended::Damaged(reason.to_owned())
            } else {
                Ended::DiskFailed(reason.to_owned())
            }
        });
        let refusal = self.refusal(&node);
        drop(node);
        for effect in effects.drain(..) {
            self.execute(effect)?;
        }
        let ended_at = self.cell.clock.instant();
        self.counters
            .count_round(count, ended_at.saturating_duration_since(now.monotonic));
        refusal.map(Ended::Refused).or(failure).map_or(Ok(ended_at), Err)
    }

    /// Why the node must not run with its data directory.
    fn refusal(&self, node: &Node) -> Option<String> {
        let reason = match node.replaced_by() {
            Some(duplicate) => format!(
                "another process with this node's name has replaced it, at {}. So this one has stopped, and acknowledges nothing more",
                duplicate.peer
            ),
            None if node.is_given_up() => {
                "this node was declared lost, so its data could bring back what was deleted since. To use the node \
                 again, start it with an empty data directory, and run `annulus ring add`"
                    .to_owned()
            }
            None => return None,
        };
        Some(format!(
            "{reason}. Its data directory keeps all its data, and may have writes and hints that no other node has. To get them, run: annulus \
             export old.archive --archive --data-dir {}",
            self.directory.borrow().path().display()
        ))
    }

    fn execute(&mut self, effect: Effect) -> Result<(), Ended> {
        match effect {
            Effect::Reply { id, reply } => self.clients.answer(id, reply),
            Effect::Send { to, message } => {
                let bytes = self.connections.send(to, &message);
                self.counters.count_sent(message.kind(), bytes);
            }
            Effect::Connect { contact } => self.connections.connect(contact),
            Effect::Call(call) => self.sources.call(*call),
            Effect::Sync { batch } => {
                self.requested = batch;
                self.syncer.request(batch);
            }
            Effect::Fetch {
                ticket,
                priority,
                fetches,
            } => self.readers.add(ticket, priority, fetches),
            Effect::Formed { cluster, copies } => {
                let mut directory = self.directory.borrow_mut();
                let bound = directory.bind_cluster(&cluster);
                let noted = bound.and_then(|()| copies.map_or(Ok(()), |copies| directory.note_copies(copies)));
                noted.map_err(|error| match error {
                    DirectoryError::Away { .. } | DirectoryError::Io { .. } => Ended::DiskFailed(error.to_string()),
                    error => Ended::Refused(error.to_string()),
                })?;
            }
            Effect::Log { severity, text } => match severity {
                Severity::Info => tracing::info!("{text}"),
                Severity::Warn => tracing::warn!("{text}"),
                Severity::Error => tracing::error!("{text}"),
            },
        }
        Ok(())
    }

    fn on_report(&mut self, report: Option<Report>) -> Input {
        match report {
            Some(Report::Synced(batch)) => {
                if std::mem::replace(&mut self.synced, batch) == 0
                    && let Err(error) = self.directory.borrow_mut().note_running()
                {
                    tracing::warn!("{error}; the next start may take the data directory for a copy");
                }
                Input::Synced { batch }
            }
            Some(Report::Failed(reason)) => Input::StorageFailed { reason },
            None => Input::StorageFailed {
                reason: "the thread that syncs the disk has ended unexpectedly".to_owned(),
            },
        }
    }

    /// Writes out the flight recorder if this thread is panicking, or another part of the process has panicked.
    fn record_if_panicked(&self) {
        if (post_mortem::take_panic() || std::thread::panicking())
            && let (Ok(node), Ok(directory)) = (self.cell.node.try_borrow(), self.directory.try_borrow())
        {
            post_mortem::write(&node, directory.path());
        }
    }

    fn check_disk(&self) -> Option<Input> {
        let directory = self.directory.borrow();
        if let Err(error) = directory.place().check() {
            return Some(Input::StorageFailed {
                reason: error.to_string(),
            });
        }
        let set_aside = directory.engine_set_aside().is_ok_and(|path| path.is_some());
        self.counters.set_aside.set(u64::from(set_aside));
        let bytes = directory.free_bytes().ok()?;
        self.counters.free_bytes.set(bytes);
        Some(Input::FreeSpace { bytes })
    }
}

impl Drop for Driver<'_> {
    fn drop(&mut self) {
        self.record_if_panicked();
    }
}
