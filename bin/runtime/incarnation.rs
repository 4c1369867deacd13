//! Runs one incarnation of the node, from opening the data directory until a stop or a disk failure.
//!
//! It ends only after all its tasks have ended, so that the next incarnation can open the engine's files.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus_http::Telemetry;
use annulus_node::{Node, Settings};
use annulus_security::Security;
use annulus_storage::directory::{DataDirectory, DirectoryError};
use annulus_storage::{Engine, EngineError, Replica};
use rand::TryRng;
use tokio::net::TcpListener;

use super::acceptor::Acceptor;
use super::clock::Clock;
use super::connections::{Connections, CrossRegionSettings};
use super::driver::{Driver, Ended, NodeCell};
use super::inbox::Inbox;
use super::measures::Meter;
use super::metrics::{Gauges, Observed};
use super::readers::Readers;
use super::service::Clients;
use super::sources::Sources;
use super::syncer::SyncThread;

/// Why the node could not be opened.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenFailure {
    #[error("cannot open the data directory: {0}")]
    Engine(#[from] EngineError),
    /// The node's own records cannot be read.
    #[error(transparent)]
    Node(#[from] annulus_node::OpenError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    /// The system could not start a thread, or gave no random numbers.
    #[error("{doing}: {detail}")]
    System { doing: &'static str, detail: String },
}

impl OpenFailure {
    /// Whether stored data is damaged.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            OpenFailure::Engine(error) | OpenFailure::Node(annulus_node::OpenError::Storage(error)) => {
                error.is_damage()
            }
            OpenFailure::Node(_) | OpenFailure::Directory(_) | OpenFailure::System { .. } => false,
        }
    }
}

/// How long the requests that peers have forwarded may delay a stop.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time between two looks at the requests in progress.
const LEAVE_INTERVAL: Duration = Duration::from_millis(2);

/// Finishes the requests that peers have forwarded, and makes the peers use other nodes. So none of their clients notices the stop.
async fn leave(cell: &NodeCell, acceptor: &Acceptor, connections: &Connections) {
    let inbox = &connections.inbox;
    cell.node.borrow_mut().leave();
    inbox.wake();
    // The peers answer this node only while they are connected.
    while cell.node.borrow().works_for_peers() {
        tokio::time::sleep(LEAVE_INTERVAL).await;
    }
    acceptor.leave().await;
    // Their last messages are still answered.
    while inbox.len() > 0 || cell.node.borrow().has_waiting_messages() || connections.gauges().1 > 0 {
        tokio::time::sleep(LEAVE_INTERVAL).await;
    }
}

/// What an incarnation needs from the process.
pub(crate) struct Incarnation<'a> {
    pub(crate) settings: Settings,
    pub(crate) regions: CrossRegionSettings,
    /// The process keeps the directory locked between incarnations.
    pub(crate) directory: &'a RefCell<DataDirectory>,
    /// Listens on the peer port.
    pub(crate) listener: Rc<TcpListener>,
    pub(crate) clients: Rc<Clients>,
    pub(crate) gauges: Rc<Gauges>,
    pub(crate) security: Arc<Security>,
    pub(crate) telemetry: Arc<Telemetry>,
    pub(crate) clock: Clock,
}

impl Incarnation<'_> {
    /// Opens the node over `engine` and runs it until `stop`, or until the disk fails.
    ///
    /// # Errors
    /// [`OpenFailure`] if the node could not be opened.
    pub(crate) async fn run(
        &self,
        engine: Box<dyn Engine>,
        stop: impl Future<Output = ()>,
    ) -> Result<Ended, OpenFailure> {
        let syncer = self.directory.borrow().place().guard(engine.syncer());
        let node = self.open(engine)?;
        // Before any peer is accepted.
        self.security.publish(node.access());
        let counters = &self.gauges.counters;
        let (syncer, reports) =
            SyncThread::start(syncer, Arc::clone(&counters.syncs)).map_err(|error| OpenFailure::System {
                doing: "starting the sync thread",
                detail: error.to_string(),
            })?;
        counters.opened.set(counters.opened.get() + 1);
        if counters.opened.get() > 1 {
            tracing::info!(node = %self.settings.name, "the data directory is open again");
        }
        let cell = Rc::new(NodeCell {
            node: RefCell::new(node),
            clock: self.clock,
        });
        let inbox = Rc::new(Inbox::default());
        let connections = Connections::new(
            Rc::clone(&inbox),
            cell.clone(),
            self.regions.clone(),
            Arc::clone(&self.security),
        );
        let acceptor = Acceptor::start(Rc::clone(&self.listener), Rc::clone(&connections));
        let observed = Observed {
            connections: Rc::clone(&connections),
            clients: Rc::clone(&self.clients),
        };
        self.gauges.open(observed);
        self.clients.open();

        let mut readers = Readers::default();
        let driver = Driver {
            cell: &cell,
            sources: Sources::new(Rc::clone(&inbox)),
            inbox,
            connections: &connections,
            clients: &self.clients,
            syncer,
            readers: &mut readers,
            reports,
            directory: self.directory,
            counters,
            meter: Meter::new(Arc::clone(&self.telemetry)),
            published: Arc::default(),
            requested: 0,
            synced: 0,
        };
        // Peers are disconnected first. Their messages would cause new writes, and the node might never finish syncing.
        let ended = driver
            .run(async {
                stop.await;
                // Whatever takes longer fails over to another node.
                let _ = tokio::time::timeout(LEAVE_TIMEOUT, leave(&cell, &acceptor, &connections)).await;
                acceptor.close().await;
            })
            .await;
        let reason = match &ended {
            Ended::Stopped => "the node is stopping",
            Ended::DiskFailed(reason) | Ended::Damaged(reason) | Ended::Refused(reason) => reason,
        };
        self.clients.close(reason);
        self.gauges.close();
        // These tasks hold references to the node. The engine's files stay open until all of them have ended.
        acceptor.close().await;
        connections.close().await;
        if matches!(ended, Ended::Stopped) {
            // Everything is synced, so a read that hangs need not keep the process alive.
            let _ = tokio::time::timeout(LEAVE_TIMEOUT, readers.close()).await;
        } else {
            readers.close().await;
        }
        Ok(ended)
    }

    fn open(&self, engine: Box<dyn Engine>) -> Result<Node, OpenFailure> {
        let mut replica = Replica::open(engine, self.settings.partitions)?;
        replica.set_hint_limit_bytes(self.settings.hint_bytes_per_peer);
        replica.set_history_limit_bytes(self.settings.history_bytes);
        let mut seed = [0; 32];
        rand::rngs::SysRng
            .try_fill_bytes(&mut seed)
            .map_err(|error| OpenFailure::System {
                doing: "reading random numbers",
                detail: error.to_string(),
            })?;
        Ok(Node::open(self.settings.clone(), replica, self.clock.now(), seed)?)
    }
}
