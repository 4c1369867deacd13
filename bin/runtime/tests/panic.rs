//! A node that panics in the middle of a step leaves its last events behind.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use annulus_coordinator::{KeyRequest, Operation, Options, Request};
use annulus_node::Settings;
use annulus_ring::{Bucket, Key, NodeName};
use annulus_storage::engine::memory::MemoryEngine;
use annulus_storage::engine::{Batch, EngineSize, Space, Stored, Syncer, Visit};
use annulus_storage::{DataDirectory, Engine, EngineError};
use bytes::Bytes;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio::task::LocalSet;

use crate::runtime::{Clients, Clock, CrossRegionSettings, Incarnation, Service};

/// Panics when it reads an object, once it is told to.
struct Buggy(MemoryEngine, Arc<AtomicBool>);

impl Engine for Buggy {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        assert!(!(self.1.load(Relaxed) && space == Space::Object), "a planted bug");
        self.0.get(space, key)
    }

    fn scan(&self, space: Space, from: &[u8], until: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<(), EngineError> {
        self.0.scan(space, from, until, visit)
    }

    fn apply(&mut self, batch: Batch) -> Result<(), EngineError> {
        self.0.apply(batch)
    }

    fn syncer(&self) -> Box<dyn Syncer> {
        self.0.syncer()
    }

    fn size(&self) -> EngineSize {
        self.0.size()
    }

    fn stored(&self) -> Stored {
        self.0.stored()
    }
}

async fn read_with_a_bug(directory: &RefCell<DataDirectory>) {
    let incarnation = Incarnation {
        settings: Settings {
            bootstrap_expect: Some(1),
            ..Settings::new(NodeName::parse("n1").unwrap(), "h:1".into(), "p:1".into())
        },
        regions: CrossRegionSettings::default(),
        directory,
        listener: Rc::new(TcpListener::bind("127.0.0.1:0").await.unwrap()),
        clients: Rc::new(Clients::new("opening")),
        gauges: Rc::default(),
        security: Arc::default(),
        telemetry: Arc::default(),
        clock: Clock::start(),
    };
    let service = Service::new(
        &incarnation.clients,
        mpsc::unbounded_channel().0,
        Duration::from_secs(5),
    );
    let has_bug = Arc::default();
    let engine = Box::new(Buggy(MemoryEngine::new(), Arc::clone(&has_bug)));
    let client = async {
        while service.ask(Request::Ready).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        has_bug.store(true, Relaxed);
        let read = Request::Key(KeyRequest {
            idempotency: None,
            bucket: Bucket::parse("b").unwrap(),
            key: Key::parse("k").unwrap(),
            operation: Operation::Get,
            options: Options::default(),
            seen: None,
        });
        service.ask(read).await.unwrap();
    };
    incarnation.run(engine, client).await.unwrap();
}

#[test]
fn the_recording_ends_with_the_request_that_caused_the_panic() {
    let home = tempfile::tempdir().unwrap();
    let directory = RefCell::new(DataDirectory::open(home.path(), "n1").unwrap());
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    let run = || LocalSet::new().block_on(&runtime, read_with_a_bug(&directory));
    catch_unwind(AssertUnwindSafe(run)).unwrap_err();
    let recording = std::fs::read_to_string(home.path().join("recording.jsonl")).unwrap();
    assert!(
        recording
            .lines()
            .last()
            .unwrap()
            .contains(r#""event":"request","what":"get""#),
        "{recording}"
    );
}
