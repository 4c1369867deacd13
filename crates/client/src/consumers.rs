//! Named consumers of change feeds, whose positions the cluster stores.

use annulus_api::JsonKey;
use http::Method;
use serde::{Deserialize, Serialize};

use crate::{
    call::Call,
    changes::{Part, Since},
    client::Client,
    error::Error,
};

/// A named consumer of a change feed. The cluster stores its position, and keeps the changes that it has not read, within limits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// Its name. Ignored by [`Client::put_consumer`](crate::Client::put_consumer).
    #[serde(default, alias = "consumer", skip_serializing)]
    pub name: String,
    /// The bucket whose changes it reads.
    pub bucket: String,
    /// It reads only changes of keys with this prefix. Default: that of the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<JsonKey>,
    /// It reads only changes of keys in this part. Default: that of the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part: Option<Part>,
    /// It has processed everything before this token. `None` if it must begin with the present state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// When the position was stored last, as RFC 3339.
    #[serde(default, skip_serializing)]
    pub updated: String,
    /// The approximate size of the log after the position on the node that answered, for all buckets. `None` if that node cannot continue
    /// there.
    #[serde(default, skip_serializing)]
    pub behind_bytes: Option<u64>,
}

impl Consumer {
    /// A consumer that begins with the present state of a bucket.
    pub fn new(bucket: &str) -> Self {
        Self {
            name: String::new(),
            bucket: bucket.to_owned(),
            prefix: None,
            part: None,
            token: None,
            updated: String::new(),
            behind_bytes: None,
        }
    }

    /// Where its feed continues.
    pub fn since(&self) -> Since {
        self.token.clone().map_or(Since::Beginning, Since::Token)
    }
}

impl Client {
    /// Creates a consumer of a change feed, or stores its new position. Without a token, an existing consumer keeps its position.
    ///
    /// # Errors
    /// The status is 400 if the token belongs to another bucket.
    pub async fn put_consumer(&self, name: &str, consumer: &Consumer) -> Result<Consumer, Error> {
        let call = Call::named(format!("put consumer {name}"), Method::PUT, "consumer", name)?;
        self.transport.json(call.json(consumer)?).await
    }

    /// Returns a consumer of a change feed.
    ///
    /// # Errors
    /// The status is 404 if there is none with this name.
    pub async fn consumer(&self, name: &str) -> Result<Consumer, Error> {
        let call = Call::named(format!("consumer {name}"), Method::GET, "consumer", name)?;
        self.transport.json(call).await
    }

    /// Deletes a consumer of a change feed.
    ///
    /// # Errors
    /// The status is 404 if there is none with this name.
    pub async fn delete_consumer(&self, name: &str) -> Result<(), Error> {
        let call = Call::named(format!("delete consumer {name}"), Method::DELETE, "consumer", name)?;
        self.transport.succeed(call).await.map(drop)
    }

    /// Returns all consumers of change feeds.
    ///
    /// # Errors
    /// If no node answered in time.
    pub async fn consumers(&self) -> Result<Vec<Consumer>, Error> {
        #[derive(Deserialize)]
        struct Consumers {
            consumers: Vec<Consumer>,
        }
        let all: Consumers = self.transport.fetch("list consumers", "/v1/consumers").await?;
        Ok(all.consumers)
    }
}
