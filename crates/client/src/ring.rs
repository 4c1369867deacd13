//! Shows and changes the members of a cluster, and its ring.

use annulus_api::{Cluster, Location, Ring, RingChange, RingChangeStatus, RingChanges, RingPlan};
use http::Method;

use crate::{
    call::{Call, Kind},
    client::Client,
    error::Error,
};

impl Client {
    /// Returns the members, their liveness and the ring's epoch, as the answering node sees them.
    ///
    /// # Errors
    /// If no node answered in time.
    pub async fn cluster(&self) -> Result<Cluster, Error> {
        self.transport.fetch("list the members", "/v1/cluster").await
    }

    /// Returns the ring: all partitions and their owners.
    ///
    /// # Errors
    /// If no node answered in time, or the cluster has not formed.
    pub async fn ring(&self) -> Result<Ring, Error> {
        self.transport.fetch("show the ring", "/v1/ring").await
    }

    /// Returns a key's partition and owners.
    ///
    /// # Errors
    /// As [`ring`](Self::ring).
    pub async fn locate(&self, bucket: &str, key: impl AsRef<[u8]>) -> Result<Location, Error> {
        let call = Call::of_key("locate", Method::GET, "/v1/ring", bucket, key.as_ref())?;
        self.transport.json(call).await
    }

    /// Returns what a change of the ring would do. Nothing is changed.
    ///
    /// # Errors
    /// If the change is impossible, or another one is in progress.
    pub async fn plan_ring(&self, change: &RingChange) -> Result<RingPlan, Error> {
        let call = ring_call("plan a change of the ring", "/v1/cluster/plan", change)?;
        self.transport.json(call).await
    }

    /// Begins a change of the ring. The returned plan has the change's ID.
    ///
    /// # Errors
    /// As [`plan_ring`](Self::plan_ring). If the outcome is unknown, [`ring_changes`](Self::ring_changes) shows whether it began.
    pub async fn change_ring(&self, change: &RingChange) -> Result<RingPlan, Error> {
        let call = ring_call("change the ring", "/v1/cluster/changes", change)?;
        self.transport.json(call.kind(Kind::GuardedWrite)).await
    }

    /// Returns the changes of the ring, latest first.
    ///
    /// # Errors
    /// As [`ring`](Self::ring).
    pub async fn ring_changes(&self) -> Result<Vec<RingChangeStatus>, Error> {
        let changes: RingChanges = self.transport.fetch("ring changes", "/v1/cluster/changes").await?;
        Ok(changes.changes)
    }

    /// Forms a cluster of the `nodes` empty nodes that know each other. If the cluster exists, this only returns it.
    ///
    /// # Errors
    /// The status is 503 until the cluster has formed, and 400 if more nodes know each other.
    pub async fn init(&self, nodes: usize) -> Result<Cluster, Error> {
        let call = Call::new("init", Method::POST, format!("/v1/cluster/init?nodes={nodes}"));
        self.transport.json(call).await
    }

    /// Returns the state of a change of the ring.
    ///
    /// # Errors
    /// The status is 404 if there is no change with this ID.
    pub async fn ring_change(&self, id: &str) -> Result<RingChangeStatus, Error> {
        let call = Call::get(format!("ring change {id}"), change_path(id)?);
        self.transport.json(call).await
    }

    /// Cancels a change of the ring that has not settled.
    ///
    /// # Errors
    /// The status is 404 if there is no change with this ID, and 409 if it has settled.
    pub async fn cancel_ring_change(&self, id: &str) -> Result<RingChangeStatus, Error> {
        let call = Call::new(format!("cancel ring change {id}"), Method::DELETE, change_path(id)?);
        self.transport.json(call).await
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
    Call::new(operation, Method::POST, path).json(change)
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
