//! Asks a single node about its state, or lets it repair its data.

use annulus_api::Replication;
use http::{Method, StatusCode};

use crate::{
    client::{Client, call},
    error::Error,
    problem::Problem,
    transport::{Call, Kind, Reply},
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
        self.fetch("replication", "/v1/replication".to_owned()).await
    }

    /// Makes a node compare its writes with all co-owners and check its stored data now. Use a client with the URL of only
    /// that node.
    ///
    /// # Errors
    /// As [`replication`](Self::replication).
    pub async fn repair(&self) -> Result<Replication, Error> {
        let call = call("repair".to_owned(), Method::POST, "/v1/repair".to_owned());
        self.transport.call(call).await?.expect_json()
    }

    /// Checks that a node's process is running, without retries. Use a client with the URL of only that node.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn health(&self) -> Result<(), Error> {
        self.probe("health").await?.expect_success().map(drop)
    }

    /// Checks whether a node is ready to serve requests, without retries. Use a client with the URL of only that node.
    ///
    /// # Errors
    /// If the node does not answer.
    pub async fn ready(&self) -> Result<Readiness, Error> {
        let reply = self.probe("ready").await?;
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
        let call = call("metrics".to_owned(), Method::GET, "/metrics".to_owned());
        let reply = self.transport.call(call).await?.expect_success()?;
        Ok(String::from_utf8_lossy(&reply.body).into_owned())
    }

    async fn probe(&self, name: &str) -> Result<Reply, Error> {
        let call = call(format!("GET /{name}"), Method::GET, format!("/{name}"));
        self.transport
            .call(Call {
                kind: Kind::Probe,
                ..call
            })
            .await
    }
}
