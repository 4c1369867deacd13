//! A small load balancer for HTTP. Like those that users run, it checks the health of the nodes, keeps connections to them, and never
//! repeats a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use http_body_util::{BodyExt, Either, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper::{Request, Response, StatusCode, Uri, header};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::{TcpListener, TcpStream};

use crate::error::Error;

/// Time between two health checks of a node. The nodes' `--drain-delay` must be longer.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

type Answer = Response<Either<Incoming, Full<Bytes>>>;

struct Backend {
    address: SocketAddr,
    is_healthy: AtomicBool,
}

pub(super) struct Balancer {
    backends: Vec<Backend>,
    client: Client<HttpConnector, Incoming>,
    turn: AtomicUsize,
}

impl Balancer {
    /// Starts to balance requests over these nodes, and returns the URL for clients.
    pub(super) async fn start(nodes: impl Iterator<Item = SocketAddr>, host: &str) -> Result<String, Error> {
        let backend = |address| Backend {
            address,
            is_healthy: AtomicBool::new(false),
        };
        let balancer = Arc::new(Balancer {
            backends: nodes.map(backend).collect(),
            client: Client::builder(TokioExecutor::new()).build_http(),
            turn: AtomicUsize::new(0),
        });
        let listener = TcpListener::bind((host, 0)).await?;
        let url = format!("http://{}", listener.local_addr()?);
        for index in 0..balancer.backends.len() {
            tokio::spawn(Arc::clone(&balancer).check(index));
        }
        tokio::spawn(balancer.accept(listener));
        Ok(url)
    }

    async fn check(self: Arc<Self>, index: usize) {
        let backend = &self.backends[index];
        loop {
            let is_ready = tokio::time::timeout(CHECK_INTERVAL * 5, is_ready(backend.address)).await;
            backend.is_healthy.store(is_ready == Ok(true), Ordering::Relaxed);
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn accept(self: Arc<Self>, listener: TcpListener) {
        while let Ok((stream, _)) = listener.accept().await {
            let _ = stream.set_nodelay(true);
            let balancer = Arc::clone(&self);
            tokio::spawn(async move {
                let forward = service_fn(|request| balancer.forward(request));
                // An error means that the client has left.
                let _ = hyper::server::conn::http1::Builder::new()
                    .serve_connection(TokioIo::new(stream), forward)
                    .await;
            });
        }
    }

    async fn forward(&self, mut request: Request<Incoming>) -> Result<Answer, !> {
        let Some(backend) = self.next() else {
            return Ok(refuse(StatusCode::SERVICE_UNAVAILABLE, "no node is healthy"));
        };
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let Ok(uri) = format!("http://{}{path}", backend.address).parse::<Uri>() else {
            return Ok(refuse(StatusCode::BAD_REQUEST, "invalid path"));
        };
        *request.uri_mut() = uri;
        request.headers_mut().remove(header::CONNECTION);
        request.headers_mut().remove(header::HOST);
        Ok(match self.client.request(request).await {
            Ok(mut answer) => {
                answer.headers_mut().remove(header::CONNECTION);
                answer.map(Either::Left)
            }
            Err(error) => refuse(StatusCode::BAD_GATEWAY, &format!("{}: {error:?}", backend.address)),
        })
    }

    fn next(&self) -> Option<&Backend> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let count = self.backends.len();
        let mut turns = (turn..turn + count).map(|turn| &self.backends[turn % count]);
        turns.find(|backend| backend.is_healthy.load(Ordering::Relaxed))
    }
}

fn refuse(status: StatusCode, why: &str) -> Answer {
    let mut answer = Response::new(Either::Right(Full::from(why.to_owned())));
    *answer.status_mut() = status;
    answer
}

async fn is_ready(address: SocketAddr) -> bool {
    let asked = async {
        let stream = TcpStream::connect(address).await.ok()?;
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.ok()?;
        tokio::spawn(connection);
        let request = Request::get("/ready").header(header::HOST, address.to_string());
        let answer = sender
            .send_request(request.body(Full::<Bytes>::default()).ok()?)
            .await
            .ok()?;
        let status = answer.status();
        answer.into_body().collect().await.ok()?;
        Some(status == StatusCode::OK)
    };
    asked.await.unwrap_or(false)
}
