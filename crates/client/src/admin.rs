//! Asks a single node about its state, or lets it repair its data.

use annulus_api::Replication;
use http::{Method, StatusCode};

use crate::{
    call::{Call, Kind},
    client::Client,
    error::Error,
    problem::Problem,
};

/// Whether a node is ready to serve requests.
#[derive(Clone, Debug, PartialEq)]
pub enum Readiness {
    /// The node is ready.
    Ready,
    /// The node is not ready. The problem says why.
    NotReady(Problem),
}

impl Client {
    /// Returns how many writes a node and its co-owners are missing. Use a client with the URL of only that node.
    ///
    /// # Errors
    /// If the node did not answer in time, or the cluster has not formed.
    pub async fn replication(&self) -> Result<Replication, Error> {
        self.transport.fetch("replication", "/v1/replication").await
    }

    /// Makes a node compare its writes with all co-owners and check its stored data now. Use a client with the URL of only
    /// that node.
    ///
    /// # Errors
    /// As [`replication`](Self::replication).
    pub async fn repair(&self) -> Result<Replication, Error> {
        let call = Call::new("repair", Method::POST, "/v1/repair");
        self.transport.json(call).await
    }

    /// Checks that a node's process is running, without retries. Use a client with the URL of only that node.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn health(&self) -> Result<(), Error> {
        self.transport.succeed(probe("/health")).await.map(drop)
    }

    /// Checks whether a node is ready to serve requests, without retries. Use a client with the URL of only that node.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn ready(&self) -> Result<Readiness, Error> {
        let reply = self.transport.call(probe("/ready")).await?;
        match reply.status {
            StatusCode::SERVICE_UNAVAILABLE => Ok(Readiness::NotReady(Problem::decode(reply.status, &reply.body))),
            _ => reply.expect_success().map(|_| Readiness::Ready),
        }
    }

    /// Returns a node's metrics in Prometheus' text format.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn metrics(&self) -> Result<String, Error> {
        let reply = self.transport.succeed(Call::get("metrics", "/metrics")).await?;
        Ok(String::from_utf8_lossy(&reply.body).into_owned())
    }
}

fn probe(path: &str) -> Call {
    Call::get(format!("GET {path}"), path).kind(Kind::Probe)
}
