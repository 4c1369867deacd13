//! The requests of `annulus backup run` and `annulus restore`. Other programs do not need them.

use annulus_api::{BackupAccount, BackupPosition, BackupSurvey};
use bytes::Bytes;
use http::Method;

use crate::{
    accounts::put_call,
    call::{Call, KEYS, Kind},
    client::Client,
    error::Error,
    path,
    value::Condition,
};

/// Sends these requests through a client.
#[doc(hidden)]
#[derive(Debug)]
pub struct BackupRequests<'c>(pub &'c Client);

impl BackupRequests<'_> {
    /// The buckets and accounts. The accounts are left out if they still have the tag `known`.
    pub async fn survey(&self, known: Option<&str>) -> Result<BackupSurvey, Error> {
        let call = Call::get("list buckets and accounts", "/v1/backup");
        self.0.transport.json(call.optional("access_tag", known)).await
    }

    /// The body of the next page of a bucket.
    pub async fn page(&self, bucket: &str, since: Option<&str>) -> Result<Bytes, Error> {
        let operation = format!("read the changes of {bucket}");
        let bucket = path::bucket(bucket).map_err(|why| Error::invalid(&operation, why))?;
        let call = Call::get(operation, format!("/v1/backup/{bucket}")).optional("since", since);
        Ok(self.0.transport.succeed(call).await?.body)
    }

    /// Lets the nodes keep their logs from this position on.
    pub async fn put_position(&self, position: &BackupPosition) -> Result<(), Error> {
        let call = Call::new("store the backup's position", Method::PUT, "/v1/backup");
        self.0.transport.succeed(call.json(position)?).await.map(drop)
    }

    /// Creates an account with the token that it had. The status is 412 if it exists.
    pub async fn restore_account(&self, name: &str, account: &BackupAccount) -> Result<(), Error> {
        let call = put_call(name, account, &Condition::Absent)?;
        self.0.transport.succeed(call).await.map(drop)
    }

    /// Tells a strong bucket that the key's writes after one revision, and up to another, were undone. Such a write is then done again if it is
    /// sent again with its `Idempotency-Key`.
    ///
    /// # Errors
    /// The status is 400 if the bucket is not strong.
    pub async fn forget(&self, bucket: &str, key: impl AsRef<[u8]>, after: u64, until: u64) -> Result<(), Error> {
        let call = Call::of_key("forget", Method::POST, KEYS, bucket, key.as_ref())?
            .kind(Kind::Write)
            .parameter("op", "forget")
            .parameter("after", after.to_string())
            .parameter("until", until.to_string());
        self.0.transport.succeed(call).await.map(drop)
    }
}
