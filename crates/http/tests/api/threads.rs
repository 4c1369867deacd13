//! Serving clients on several threads.

use std::{num::NonZeroUsize, sync::Arc, thread};

use annulus_coordinator::{Answer, Reply, Request};
use annulus_gateway::{GateLimits, Gateway, Service};
use annulus_http::{Api, Limits, serve_on_threads};
use tokio::sync::oneshot;

use crate::{fake::sent, support::Client};

/// Says which thread serves a connection.
struct NamesThread;

impl Service for NamesThread {
    fn call(&self, _: Request) -> oneshot::Receiver<Reply> {
        sent(Ok(Answer::Ready { warning: None }))
    }

    fn metrics(&self) -> oneshot::Receiver<String> {
        sent(format!("{:?}\n", thread::current().id()))
    }
}

#[test]
fn several_threads_take_connections_in_turn_and_share_the_limits() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(run());
}

async fn run() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    let gate = GateLimits {
        max_connections: 4,
        ..GateLimits::default()
    };
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let stopped = async {
        let _ = stopped.await;
    };
    let threads = NonZeroUsize::new(2).expect("not 0");
    let gateway = Gateway::new(NamesThread, Arc::default(), gate);
    let api = Api::new(gateway, Limits::default(), Arc::default());
    let serving = tokio::spawn(serve_on_threads(listener, api, threads, stopped));
    let (mut clients, mut names) = (Vec::new(), Vec::new());
    for _ in 0..4 {
        let mut client = Client::connect(address).await;
        client.request("GET /metrics", b"").await;
        let text = client.response("GET").await.text().to_owned();
        names.push(text.lines().next().expect("a line").to_owned());
        clients.push(client);
    }
    assert_ne!(names[0], names[1]);
    assert_eq!(names[..2], names[2..]);
    let refused = Client::connect(address).await.response("GET").await;
    refused.problem(503, "too-many-connections");
    stop.send(()).expect("it still serves");
    for client in &mut clients {
        assert_eq!(client.closed().await, b"");
    }
    serving.await.expect("no panic").expect("the threads have started");
}
