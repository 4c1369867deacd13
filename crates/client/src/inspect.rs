//! Looks inside a cluster: the copies of a key, the state of its nodes and regions, and a node's flight recorder.

use annulus_api::{BucketSize, BucketSizes, ClusterEvents, Explanation, History, Overview, Region, Regions, Traffic};
use bytes::Bytes;
use http::Method;

use crate::{call::Call, client::Client, error::Error};

impl Client {
    /// Compares all copies of a key. Unlike a read, this repairs nothing.
    ///
    /// # Errors
    /// If no node answered in time, or a node refused the request. A missing key is not an error.
    pub async fn explain(&self, bucket: &str, key: impl AsRef<[u8]>) -> Result<Explanation, Error> {
        let call = Call::of_key("explain", Method::GET, "/v1/explain", bucket, key.as_ref())?;
        self.transport.json(call).await
    }

    /// Returns what all nodes report about themselves, and what needs attention.
    ///
    /// # Errors
    /// If no node answered in time, or the account may not monitor.
    pub async fn overview(&self) -> Result<Overview, Error> {
        self.transport.fetch("overview", "/v1/overview").await
    }

    /// Returns the load of the last hour: that of the node with this name, or the sum of all nodes.
    ///
    /// # Errors
    /// If no node answered in time, the account may not monitor, or no member has this name.
    pub async fn history(&self, node: Option<&str>) -> Result<History, Error> {
        let call = Call::get("get the history", "/v1/history");
        self.transport.json(call.optional("node", node)).await
    }

    /// Returns what the node that answers has seen happen in the cluster. To choose that node, use a client with only its URL.
    ///
    /// # Errors
    /// If no node answered in time, or the account may not monitor.
    pub async fn events(&self) -> Result<ClusterEvents, Error> {
        self.transport.fetch("list the events", "/v1/events").await
    }

    /// Estimates the sizes of buckets from samples of their keys.
    ///
    /// # Errors
    /// If no node answered in time, or the account may not monitor.
    pub async fn bucket_sizes(&self) -> Result<Vec<BucketSize>, Error> {
        let BucketSizes { buckets } = self.transport.fetch("estimate the sizes", "/v1/sizes").await?;
        Ok(buckets)
    }

    /// Returns the last events of the node that answers, as JSON lines.
    ///
    /// # Errors
    /// If no node answered in time, or the client is no administrator.
    pub async fn recording(&self) -> Result<Bytes, Error> {
        let call = Call::get("recording", "/v1/recording");
        Ok(self.transport.succeed(call).await?.body)
    }

    /// Returns the regions, and how far each is behind the region of the node that answers. To choose that, use a client with the URL of only
    /// one node.
    ///
    /// # Errors
    /// If no node answered in time, or the cluster has not formed.
    pub async fn regions(&self) -> Result<Vec<Region>, Error> {
        let Regions { regions } = self.transport.fetch("list the regions", "/v1/regions").await?;
        Ok(regions)
    }

    /// Returns what the clients of the node that answers have read and written. To choose that node, use a client with only its URL.
    ///
    /// # Errors
    /// If no node answered in time, or the cluster has not formed.
    pub async fn traffic(&self) -> Result<Traffic, Error> {
        self.transport.fetch("get the traffic", "/v1/traffic").await
    }
}
