//! One client's connection to a server. It sends one request at a time.
//!
//! The clients share the processors with the servers, so these connections do no more than the measurement needs.

pub(crate) mod etcd;
mod http;
mod redis;
mod text;

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpStream;

pub(crate) use self::http::BUCKET;
use crate::error::{Error, Result};

/// Size of every value.
pub(crate) const VALUE_BYTES: usize = 1024;
/// A server that takes longer than this to answer has failed.
const PATIENCE: Duration = Duration::from_secs(10);

/// How to talk to a system.
#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    /// The HTTP API of annulus, with this declaration of the bucket.
    Annulus { bucket: &'static str },
    /// `SET` with `WAIT 1`, and `GET`.
    Redis,
    /// The gRPC API of etcd.
    Etcd,
}

pub(crate) enum Connection {
    Annulus(http::Connection),
    Redis(redis::Connection),
    Etcd(etcd::Connection),
}

impl Connection {
    pub(crate) async fn open(protocol: Protocol, address: SocketAddr) -> Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(match protocol {
            Protocol::Annulus { .. } => Connection::Annulus(http::Connection::new(stream, address)),
            Protocol::Redis => Connection::Redis(redis::Connection::new(stream)),
            Protocol::Etcd => Connection::Etcd(etcd::Connection::new(stream, address).await?),
        })
    }

    /// Writes a value, and returns when the write is acknowledged.
    pub(crate) async fn write(&mut self, key: &str, value: &[u8]) -> Result<()> {
        in_time(async {
            match self {
                Connection::Annulus(connection) => connection.write(key, value).await,
                Connection::Redis(connection) => connection.write(key, value).await,
                Connection::Etcd(connection) => connection.write(key, value).await,
            }
        })
        .await
    }

    /// Reads a value. Fails if the key has none.
    pub(crate) async fn read(&mut self, key: &str) -> Result<()> {
        let bytes = in_time(async {
            match self {
                Connection::Annulus(connection) => connection.read(key).await,
                Connection::Redis(connection) => connection.read(key).await,
                Connection::Etcd(connection) => connection.read(key).await.map(|value| value.len()),
            }
        })
        .await?;

        if bytes >= VALUE_BYTES {
            Ok(())
        } else {
            Err(Error::Answer(format!(
                "{bytes} bytes, but {key} was written with {VALUE_BYTES}"
            )))
        }
    }

    /// Lets scans find a key. Only Redis needs that.
    pub(crate) async fn index(&mut self, key: &str) -> Result<()> {
        match self {
            Connection::Redis(connection) => in_time(connection.index(key)).await,
            Connection::Annulus(_) | Connection::Etcd(_) => Ok(()),
        }
    }

    /// Reads up to `length` keys with their values, from an existing one on.
    pub(crate) async fn scan(&mut self, start: &str, length: usize) -> Result<()> {
        let values = in_time(async {
            match self {
                Connection::Annulus(connection) => connection.scan(start, length).await,
                Connection::Redis(connection) => connection.scan(start, length).await,
                Connection::Etcd(connection) => connection.scan(start, length).await,
            }
        })
        .await?;
        if (1..=length).contains(&values) {
            Ok(())
        } else {
            Err(Error::Answer(format!(
                "{values} values for a scan of {length} keys from {start}"
            )))
        }
    }
}

/// Checks that a server accepts writes. Declares the bucket first, if the system has buckets.
pub(crate) async fn probe(protocol: Protocol, address: SocketAddr) -> Result<()> {
    let mut connection = in_time(Connection::open(protocol, address)).await?;
    if let (Protocol::Annulus { bucket }, Connection::Annulus(connection)) = (protocol, &mut connection) {
        in_time(connection.declare(bucket)).await?;
    }
    connection.write("probe", &[0; VALUE_BYTES]).await
}

async fn in_time<T>(request: impl Future<Output = Result<T>>) -> Result<T> {
    let answer = tokio::time::timeout(PATIENCE, request).await;
    answer.unwrap_or(Err(Error::NoAnswer(PATIENCE)))
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;

    use super::*;

    const PROTOCOLS: [Protocol; 3] = [Protocol::Annulus { bucket: "" }, Protocol::Redis, Protocol::Etcd];

    /// Writes to a server that sends these bytes and keeps the connection open. Returns the error.
    async fn write_to(protocol: Protocol, answer: &'static [u8]) -> String {
        let server = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = server.local_addr().expect("the server listens");
        let serve = async {
            let (mut stream, _) = server.accept().await.expect("a client connects");
            stream.write_all(answer).await.expect("the client is connected");
            std::future::pending::<()>().await;
        };
        tokio::select! {
            result = probe(protocol, address) => result.expect_err("the write fails").to_string(),
            () = serve => unreachable!("the server never ends"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_that_does_not_answer_is_an_error() {
        for protocol in PROTOCOLS {
            assert_eq!(write_to(protocol, b"").await, "no answer within 10s");
        }
    }

    #[tokio::test]
    async fn a_server_that_refuses_a_write_is_an_error() {
        let http = b"HTTP/1.1 503 Service Unavailable\r\nContent-Length: 4\r\n\r\nbusy";
        let error = write_to(Protocol::Annulus { bucket: "" }, http).await;
        assert_eq!(error, "the server answered: HTTP/1.1 503 Service Unavailable: busy");

        let error = write_to(Protocol::Redis, b"-NOREPLICAS Not enough good replicas to write.\r\n").await;
        assert_eq!(
            error,
            "the server answered: -NOREPLICAS Not enough good replicas to write."
        );
    }
}
