//! A test server on its own port, and a client that works on raw bytes.

use std::{net::SocketAddr, rc::Rc, sync::Arc};

use annulus_gateway::{GateLimits, Gateway};
use annulus_http::{Api, Limits, serve};
use serde_json::Value;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::oneshot,
    task::JoinHandle,
};

use crate::fake::{Fake, NODE, OnThisThread};

/// A running server.
pub(crate) struct Server {
    pub(crate) address: SocketAddr,
    pub(crate) node: Rc<Fake>,
    shutdown: Option<oneshot::Sender<()>>,
    serving: JoinHandle<()>,
}

/// Runs a test against a server with the default limits.
pub(crate) fn test(body: impl AsyncFnOnce(&mut Server)) {
    test_with(Limits::default(), body);
}

/// Runs a test against a server with these limits.
pub(crate) fn test_with(limits: Limits, body: impl AsyncFnOnce(&mut Server)) {
    test_with_both(limits, GateLimits::default(), body);
}

/// Runs a test against a server with these limits of the gate.
pub(crate) fn test_within(gate: GateLimits, body: impl AsyncFnOnce(&mut Server)) {
    test_with_both(Limits::default(), gate, body);
}

pub(crate) fn test_with_both(limits: Limits, gate: GateLimits, body: impl AsyncFnOnce(&mut Server)) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let mut server = Server::start(limits, gate).await;
        body(&mut server).await;
        server.stop().await;
    });
}

impl Server {
    async fn start(limits: Limits, gate: GateLimits) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let node = Rc::new(Fake::default());
        let (shutdown, stop) = oneshot::channel::<()>();
        let stop = async {
            let _ = stop.await;
        };
        NODE.set(Rc::clone(&node));
        let api = Api::new(Gateway::new(OnThisThread, Arc::default(), gate), limits, Arc::default());
        let serving = tokio::task::spawn_local(serve(listener, api, stop));
        Server {
            address,
            node,
            shutdown: Some(shutdown),
            serving,
        }
    }

    /// Tells the server to drain, without waiting for it.
    pub(crate) fn shut_down(&mut self) {
        drop(self.shutdown.take());
    }

    /// Drains the server and waits until it has stopped.
    pub(crate) async fn stop(&mut self) {
        self.shut_down();
        if !self.serving.is_finished() {
            (&mut self.serving).await.expect("the server does not panic");
        }
    }

    pub(crate) async fn connect(&self) -> Client {
        Client::connect(self.address).await
    }

    /// Sends one request on a new connection. `head` is the request line and any further headers, one per line.
    pub(crate) async fn ask(&self, head: &str, body: &[u8]) -> Response {
        let mut client = self.connect().await;
        client.request(head, body).await;
        client.response(head).await
    }

    pub(crate) async fn get(&self, path: &str) -> Response {
        self.ask(&format!("GET {path}"), b"").await
    }

    pub(crate) async fn put(&self, path: &str, body: &[u8]) -> Response {
        self.ask(&format!("PUT {path}"), body).await
    }
}

/// A client with one connection.
pub(crate) struct Client {
    stream: TcpStream,
    unread: Vec<u8>,
}

impl Client {
    pub(crate) async fn connect(address: SocketAddr) -> Client {
        Client {
            stream: TcpStream::connect(address).await.expect("it listens"),
            unread: Vec::new(),
        }
    }

    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.stream.write_all(bytes.as_ref()).await.expect("the server reads");
    }

    /// Closes the sending side only.
    pub(crate) async fn end(&mut self) {
        self.stream.shutdown().await.expect("it is open");
    }

    /// Sends a request with `Host` and, if there is a body, `Content-Length`.
    pub(crate) async fn request(&mut self, head: &str, body: &[u8]) {
        let mut lines = head.lines();
        let first = lines.next().expect("a request line");
        let mut request = format!("{first} HTTP/1.1\r\nhost: test\r\n");
        for line in lines {
            request.push_str(line);
            request.push_str("\r\n");
        }
        if !body.is_empty() {
            request.push_str(&format!("content-length: {}\r\n", body.len()));
        }
        request.push_str("\r\n");
        let mut bytes = request.into_bytes();
        bytes.extend_from_slice(body);
        self.send(bytes).await;
    }

    /// Reads the response to a request that begins with this text. The method decides whether there is a body.
    pub(crate) async fn response(&mut self, request: &str) -> Response {
        let mut response = self.head(request).await;
        let bodiless = request.starts_with("HEAD") || matches!(response.status, 100 | 204 | 304);
        if !bodiless {
            response.body = self.body(&response).await;
        }
        response
    }

    /// Reads the head of a response.
    pub(crate) async fn head(&mut self, request: &str) -> Response {
        let end = loop {
            if let Some(end) = self.unread.windows(4).position(|window| window == b"\r\n\r\n") {
                break end + 4;
            }
            assert!(
                self.read().await > 0,
                "closed before a response to {request:?}: {:?}",
                self.unread
            );
        };
        let head = String::from_utf8(self.unread.drain(..end).collect()).expect("a head of text");
        Response::parse(&head)
    }

    /// Reads one chunk of a body. It is empty at the end of the body.
    pub(crate) async fn chunk(&mut self) -> Vec<u8> {
        let line = self.line().await;
        let size = usize::from_str_radix(line.trim(), 16).expect("a chunk's size");
        let chunk = self.take(size).await;
        self.take(2).await;
        chunk
    }

    async fn body(&mut self, response: &Response) -> Vec<u8> {
        if response.header("transfer-encoding") == Some("chunked") {
            let mut body = Vec::new();
            loop {
                match &self.chunk().await[..] {
                    [] => return body,
                    chunk => body.extend_from_slice(chunk),
                }
            }
        }
        let length = response
            .header("content-length")
            .expect("a length")
            .parse()
            .expect("a number");
        self.take(length).await
    }

    /// Reads one line, including its end.
    pub(crate) async fn line(&mut self) -> String {
        loop {
            if let Some(end) = self.unread.iter().position(|&byte| byte == b'\n') {
                return String::from_utf8(self.unread.drain(..=end).collect()).expect("text");
            }
            assert!(self.read().await > 0, "closed within a line");
        }
    }

    async fn take(&mut self, count: usize) -> Vec<u8> {
        while self.unread.len() < count {
            assert!(self.read().await > 0, "closed within a body");
        }
        self.unread.drain(..count).collect()
    }

    async fn read(&mut self) -> usize {
        self.stream.read_buf(&mut self.unread).await.unwrap_or(0)
    }

    /// Waits until the server closes the connection. Returns the bytes that arrived before.
    pub(crate) async fn closed(&mut self) -> Vec<u8> {
        while self.read().await > 0 {}
        std::mem::take(&mut self.unread)
    }
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Response {
    fn parse(head: &str) -> Response {
        let mut lines = head.lines();
        let status = lines
            .next()
            .and_then(|line| {
                line.strip_prefix("HTTP/1.1 ")
                    .or_else(|| line.strip_prefix("HTTP/1.0 "))
            })
            .expect("a status line");
        let status = status[..3].parse().expect("a status");
        let header = |line: &str| {
            line.split_once(": ")
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
        };
        Response {
            status,
            headers: lines.filter_map(header).collect(),
            body: Vec::new(),
        }
    }

    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("text")
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).expect("JSON")
    }

    /// Checks that the response is a problem with this status and type, and returns the document.
    #[track_caller]
    pub(crate) fn problem(&self, status: u16, slug: &str) -> Value {
        assert_eq!(self.status, status, "{:?} {}", self.headers, self.body.escape_ascii());
        assert_eq!(self.header("content-type"), Some("application/problem+json"));
        let problem = self.json();
        assert_eq!(problem["type"], format!("urn:annulus:problem:{slug}"), "{problem}");
        assert_eq!(problem["status"], status);
        assert!(problem["title"].is_string() && problem["detail"].is_string());
        problem
    }
}
