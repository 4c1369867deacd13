//! The load: clients that each send the next request as soon as the last one is answered.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::time::Duration;

use annulus_harness::{Driver, Latencies, Pace, for_each};
pub(crate) use annulus_workload::name;
use rand::RngExt;
use tokio::time::{Instant, sleep_until};

use crate::connection::{Connection, Protocol, VALUE_BYTES};
use crate::error::{Error, Result};
use crate::usage::{Usage, machine_cpu_seconds};

/// Size of the random bytes that all values are cut from. Values are taken from any position, so they hardly ever repeat.
const NOISE_BYTES: usize = 1 << 20;

/// The load, which is the same for each system.
pub(crate) struct Load {
    pub(crate) clients: usize,
    /// Number of keys. All of them are written before anything is measured.
    pub(crate) keys: usize,
    pub(crate) seconds: u32,
    noise: Vec<u8>,
}

/// The servers that get the load.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) protocol: Protocol,
    /// Clients are spread evenly over these addresses.
    pub(crate) addresses: Vec<SocketAddr>,
    pub(crate) processes: Vec<u32>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Operation {
    Write,
    Read,
}

impl Operation {
    /// The begin of a sentence that a [`Promise`](crate::systems::Promise) completes.
    pub(crate) fn promises(self) -> &'static str {
        match self {
            Operation::Write => "a write is acknowledged when it is",
            Operation::Read => "a read is answered by",
        }
    }
}

/// What the servers did while they were measured.
pub(crate) struct Measured {
    pub(crate) seconds: f64,
    pub(crate) latencies: Latencies,
    pub(crate) servers: Usage,
    /// Processor time of all other processes, except for the clients.
    pub(crate) others_cpu_seconds: f64,
}

impl Load {
    pub(crate) fn new(clients: usize, keys: usize, seconds: u32) -> Load {
        let mut noise = vec![0; NOISE_BYTES];
        rand::rng().fill(&mut noise[..]);
        Load {
            clients,
            keys,
            seconds,
            noise,
        }
    }

    /// Writes every key once.
    pub(crate) async fn fill(&self, target: &Target) -> Result<()> {
        let write = async |connection: &mut Connection, key| connection.write(&name(key), self.value()).await;
        for_each(0..self.keys as u64, target.connect(self.clients).await?, write).await
    }

    /// Sends requests for random keys.
    pub(crate) async fn measure(&self, operation: Operation, target: &Target) -> Result<Measured> {
        let operate = async |connection: &mut Connection| {
            let key = name(rand::rng().random_range(0..self.keys as u64));
            match operation {
                Operation::Write => connection.write(&key, self.value()).await,
                Operation::Read => connection.read(&key).await,
            }
        };
        self.measure_with(self.clients, target, operate).await
    }

    /// Measures after a warm-up that takes a quarter of the time.
    pub(crate) async fn measure_with(
        &self,
        clients: usize,
        target: &Target,
        operate: impl AsyncFn(&mut Connection) -> Result<()>,
    ) -> Result<Measured> {
        let connections = target.connect(clients).await?;
        let duration = Duration::from_secs(self.seconds.into());
        let begin = Instant::now() + duration / 4;
        let end = begin + duration;
        let (driver, latencies) = (Driver::default(), RefCell::new(Latencies::default()));
        let request = async |connection: &mut Connection, _| {
            let sent = Instant::now();
            operate(connection).await?;
            let answered = Instant::now();
            if (begin..end).contains(&answered) {
                latencies.borrow_mut().record(answered - sent);
            }
            Ok::<(), Error>(())
        };
        let usage = async {
            sleep_until(begin).await;
            let first = Snapshot::take(target)?;
            sleep_until(end).await;
            driver.stop();
            Ok((first, Snapshot::take(target)?))
        };
        let ((), (first, last)) = tokio::try_join!(driver.run(Pace::Full, connections, request), usage)?;
        let latencies = latencies.into_inner();
        if latencies.count() == 0 {
            return Err(Error::Failed(format!("no request was answered within {duration:?}")));
        }
        let servers = last.servers.since(first.servers);
        let clients = last.clients.since(first.clients);
        let machine = last.machine_cpu_seconds - first.machine_cpu_seconds;
        Ok(Measured {
            seconds: duration.as_secs_f64(),
            latencies,
            // The processes are read one after the other, so the difference may be slightly negative.
            others_cpu_seconds: (machine - servers.cpu_seconds - clients.cpu_seconds).max(0.0),
            servers,
        })
    }

    /// A value that cannot be compressed.
    pub(crate) fn value(&self) -> &[u8] {
        let start = rand::rng().random_range(0..NOISE_BYTES - VALUE_BYTES);
        &self.noise[start..start + VALUE_BYTES]
    }
}

impl Target {
    pub(crate) async fn connect(&self, clients: usize) -> Result<Vec<Connection>> {
        let mut connections = Vec::new();
        for address in self.addresses.iter().cycle().take(clients) {
            connections.push(Connection::open(self.protocol, *address).await?);
        }
        Ok(connections)
    }
}

struct Snapshot {
    servers: Usage,
    clients: Usage,
    machine_cpu_seconds: f64,
}

impl Snapshot {
    fn take(target: &Target) -> Result<Snapshot> {
        Ok(Snapshot {
            servers: Usage::of(&target.processes)?,
            clients: Usage::of(&[std::process::id()])?,
            machine_cpu_seconds: machine_cpu_seconds()?,
        })
    }
}
