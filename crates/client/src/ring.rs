//! Shows and changes the members of a cluster, and its ring.

use annulus_api::{Cluster, Location, Ring, RingChange, RingChangeStatus, RingChanges, RingPlan};
use http::{HeaderMap, HeaderValue, Method, header::CONTENT_TYPE};

use crate::{
    client::{Client, call, named},
    error::Error,
    path,
    transport::{Call, Kind},
};

impl Client {
    /// Returns the members, their liveness and the ring's epoch, as the answering node sees them.
    ///
    /// # Errors
    /// If no node answered in time.
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.fetch("list the members", "/v1/cluster".to_owned()).await
    }

    /// Returns the ring: all partitions and their owners.
    ///
    /// # Errors
    /// If no node answered in time, or the cluster has not formed.
    pub async fn ring(&self) -> Result<Ring, Error> {
        self.fetch("show the ring", "/v1/ring".to_owned()).await
    }

    /// Returns a key's partition and owners.
    ///
    /// # Errors
    /// As [`ring`](Self::ring).
    pub async fn locate(&self, bucket: &str, key: impl AsRef<[u8]>) -> Result<Location, Error> {
        let operation = named("locate", bucket, key.as_ref());
        let path = path::key("/v1/ring", bucket, key.as_ref()).map_err(|why| Error::invalid(&operation, why))?;
        self.fetch(&operation, path).await
    }

    /// Returns what a change of the ring would do. Nothing is changed.
    ///
    /// # Errors
    /// If the change is impossible, or another one is in progress.
    pub async fn plan_ring(&self, change: &RingChange) -> Result<RingPlan, Error> {
        let call = ring_call("plan a change of the ring", "/v1/cluster/plan", change)?;
        self.transport.call(call).await?.expect_json()
    }

    /// Begins a change of the ring. The returned plan has the change's ID.
    ///
    /// # Errors
    /// As [`plan_ring`](Self::plan_ring). If the outcome is unknown, [`ring_changes`](Self::ring_changes) shows whether it began.
    pub async fn change_ring(&self, change: &RingChange) -> Result<RingPlan, Error> {
        let call = Call {
            kind: Kind::GuardedWrite,
            ..ring_call("change the ring", "/v1/cluster/changes", change)?
        };
        self.transport.call(call).await?.expect_json()
    }

    /// Returns the changes of the ring, latest first.
    ///
    /// # Errors
    /// As [`ring`](Self::ring).
    pub async fn ring_changes(&self) -> Result<Vec<RingChangeStatus>, Error> {
        let changes: RingChanges = self.fetch("ring changes", "/v1/cluster/changes".to_owned()).await?;
        Ok(changes.changes)
    }

    /// Forms a cluster of the `nodes` empty nodes that know each other. If the cluster exists, this only returns it.
    ///
    /// # Errors
    /// The status is 503 until the cluster has formed, and 400 if more nodes know each other.
    pub async fn init(&self, nodes: usize) -> Result<Cluster, Error> {
        let call = call(
            "init".to_owned(),
            Method::POST,
            format!("/v1/cluster/init?nodes={nodes}"),
        );
        self.transport.call(call).await?.expect_json()
    }

    /// Returns the state of a change of the ring.
    ///
    /// # Errors
    /// The status is 404 if there is no change with this ID.
    pub async fn ring_change(&self, id: &str) -> Result<RingChangeStatus, Error> {
        self.fetch(&format!("ring change {id}"), change_path(id)?).await
    }

    /// Cancels a change of the ring that has not settled.
    ///
    /// # Errors
    /// The status is 404 if there is no change with this ID, and 409 if it has settled.
    pub async fn cancel_ring_change(&self, id: &str) -> Result<RingChangeStatus, Error> {
        let call = Call {
            kind: Kind::Write,
            ..call(format!("cancel ring change {id}"), Method::DELETE, change_path(id)?)
        };
        self.transport.call(call).await?.expect_json()
    }
}

fn ring_call(operation: &str, path: &str, change: &RingChange) -> Result<Call, Error> {
    // JSON has `null` for such a number, which would leave the capacity as it is.
    for (node, settings) in &change.set {
        if let Some(capacity) = settings.capacity.filter(|capacity| !capacity.is_finite()) {
            let why = format!("JSON cannot express {capacity}, the capacity of {node}. Use a finite number");
            return Err(Error::invalid(operation, why));
        }
    }
    let body = serde_json::to_vec(change).map_err(|error| Error::invalid(operation, error.to_string()))?;
    Ok(Call {
        headers: HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]),
        body: body.into(),
        ..call(operation.to_owned(), Method::POST, path.to_owned())
    })
}

fn change_path(id: &str) -> Result<String, Error> {
    if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Error::invalid(
            "ring change",
            format!("invalid ID {id:?}: it must be a number"),
        ));
    }
    Ok(format!("/v1/cluster/changes/{id}"))
}
