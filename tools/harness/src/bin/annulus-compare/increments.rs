//! All clients increment one key by compare-and-set: they read it, write it if it is unchanged, and otherwise try again.

use std::net::SocketAddr;
use std::time::Duration;

use annulus_client::{Client, Options, Put, Value};
use futures_util::future::try_join_all;
use rand::RngExt;
use tokio::time::{Instant, sleep};

use crate::connection::{BUCKET, Connection, Protocol, etcd};
use crate::error::{Error, Result};
use crate::load::{Load, Target};

const KEY: &str = "number";
/// The longest pause after a conflict, as in [`Client::update`].
const PAUSE: Duration = Duration::from_millis(10);
/// A client may lose many times in a row.
const PATIENCE: Duration = Duration::from_secs(600);

enum Counter {
    Annulus(Client),
    Etcd(etcd::Connection),
}

/// Returns the increments per second. Fails unless the key has counted each of them once.
pub(crate) async fn measure(load: &Load, target: &Target) -> Result<f64> {
    let mut first = Counter::open(target.protocol, target.addresses[0]).await?;
    if let Counter::Etcd(connection) = &mut first {
        connection.write(KEY, b"0").await?;
    }
    let (begin, duration) = (Instant::now(), Duration::from_secs(load.seconds.into()));
    let run = async |address: &SocketAddr| {
        let (mut counter, mut count) = (Counter::open(target.protocol, *address).await?, 0);
        while begin.elapsed() < duration {
            counter.increment().await?;
            count += 1;
        }
        Ok::<u64, Error>(count)
    };
    let counts = try_join_all(target.addresses.iter().cycle().take(load.clients).map(run)).await?;
    let (seconds, done) = (begin.elapsed().as_secs_f64(), counts.iter().sum::<u64>());
    match first.increment().await? - 1 {
        counted if counted == done => Ok(done as f64 / seconds),
        counted => Err(Error::Failed(format!(
            "{done} increments were acknowledged, but the key has counted {counted}"
        ))),
    }
}

impl Counter {
    async fn open(protocol: Protocol, address: SocketAddr) -> Result<Counter> {
        Ok(match Connection::open(protocol, address).await? {
            Connection::Etcd(connection) => Counter::Etcd(connection),
            _ => Counter::Annulus(
                Client::new([format!("http://{address}")]).map_err(|error| Error::Failed(error.to_string()))?,
            ),
        })
    }

    /// Returns the new number.
    async fn increment(&mut self) -> Result<u64> {
        match self {
            Counter::Annulus(client) => {
                let next = |values: &[Value]| {
                    Put::new((values.first().map_or(0, |value| number(&value.bytes)) + 1).to_string())
                };
                let options = Options {
                    deadline: Some(PATIENCE),
                    ..Options::default()
                };
                let stored = client.update(BUCKET, KEY, next, &options).await;
                Ok(number(&stored.map_err(|error| Error::Answer(error.to_string()))?))
            }
            Counter::Etcd(connection) => loop {
                let old = connection.read(KEY).await?;
                let new = number(&old) + 1;
                if connection.replace(KEY, &old, new.to_string().as_bytes()).await? {
                    return Ok(new);
                }
                let pause = PAUSE.mul_f64(rand::rng().random());
                sleep(pause).await;
            },
        }
    }
}

/// Anything else counts as 0, so the final count is wrong.
fn number(bytes: &[u8]) -> u64 {
    String::from_utf8_lossy(bytes).parse().unwrap_or(0)
}
