//! Whatever a client sends, the HTTP server does not panic, and closes the connection after the client has closed its side.
#![no_main]

use std::{future, net::SocketAddr, sync::Arc, time::Duration};

use annulus_coordinator::{Failure, Reply, Request};
use annulus_gateway::{GateLimits, Gateway, Service};
use annulus_http::{Api, Limits, serve};
use libfuzzer_sys::fuzz_target;
use tokio::{
    io::AsyncWriteExt as _,
    net::{TcpListener, TcpStream},
    runtime::{Builder, Runtime},
    sync::oneshot,
    task::LocalSet,
};

/// A request has been parsed completely when it gets here.
struct NotReady;

impl Service for NotReady {
    fn call(&self, _: Request) -> oneshot::Receiver<Reply> {
        let (answer, answered) = oneshot::channel();
        let _ = answer.send(Err(Failure::NotReady { reason: String::new() }));
        answered
    }
}

fn start() -> (LocalSet, Runtime, SocketAddr) {
    let (tasks, runtime) = (
        LocalSet::new(),
        Builder::new_current_thread().enable_all().build().unwrap(),
    );
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let address = listener.local_addr().unwrap();
    let gateway = Gateway::new(NotReady, Arc::default(), GateLimits::default());
    let api = Api::new(gateway, Limits::default(), Arc::default());
    tasks.spawn_local(serve(listener, api, future::pending()));
    (tasks, runtime, address)
}

thread_local! {
    // Never dropped: the runtime needs other thread-local values, which may be gone by then.
    static SERVER: &'static (LocalSet, Runtime, SocketAddr) = Box::leak(Box::new(start()));
}

fuzz_target!(|data: &[u8]| {
    let (tasks, runtime, address) = SERVER.with(|server| *server);
    tasks.block_on(runtime, async {
        // The system may have no free port for a moment.
        let Ok(mut socket) = TcpStream::connect(address).await else {
            return;
        };
        let (mut reader, mut writer) = socket.split();
        let send = async {
            let _ = writer.write_all(data).await;
            let _ = writer.shutdown().await;
        };
        let mut nowhere = tokio::io::sink();
        let both = async { tokio::join!(send, tokio::io::copy(&mut reader, &mut nowhere)) };
        let ended = tokio::time::timeout(Duration::from_secs(20), both).await;
        assert!(ended.is_ok(), "the connection stays open");
    });
});
