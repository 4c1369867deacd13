//! The requests of `annulus backup run` and `annulus restore`. Other programs do not need them.

use annulus_api::{BackupAccount, BackupPosition, BackupSurvey};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, header::CONTENT_TYPE};

use crate::{
    client::{Client, call},
    error::Error,
    path,
    transport::{Call, Kind},
    value::Condition,
};

#[doc(hidden)]
impl Client {
    /// The buckets and accounts. The accounts are left out if they still have the tag `known`.
    pub async fn backup_survey(&self, known: Option<&str>) -> Result<BackupSurvey, Error> {
        let mut path = "/v1/backup".to_owned();
        known
            .into_iter()
            .for_each(|tag| path::parameter(&mut path, "access_tag", tag));
        self.fetch("list buckets and accounts", path).await
    }

    /// The body of the next page of a bucket.
    pub async fn backup_page(&self, bucket: &str, since: Option<&str>) -> Result<Bytes, Error> {
        let operation = format!("read the changes of {bucket}");
        let bucket = path::bucket(bucket).map_err(|why| Error::invalid(&operation, why))?;
        let mut path = format!("/v1/backup/{bucket}");
        since
            .into_iter()
            .for_each(|token| path::parameter(&mut path, "since", token));
        let reply = self.transport.call(call(operation, Method::GET, path)).await?;
        Ok(reply.expect_success()?.body)
    }

    /// Lets the nodes keep their logs from this position on.
    pub async fn put_backup_position(&self, position: &BackupPosition) -> Result<(), Error> {
        let operation = "store the backup's position".to_owned();
        let body = serde_json::to_vec(position).map_err(|error| Error::invalid(&operation, error.to_string()))?;
        let call = Call {
            kind: Kind::Write,
            headers: HeaderMap::from_iter([(CONTENT_TYPE, HeaderValue::from_static("application/json"))]),
            body: body.into(),
            ..call(operation, Method::PUT, "/v1/backup".to_owned())
        };
        self.transport.call(call).await?.expect_success().map(drop)
    }

    /// Creates an account with the token that it had. The status is 412 if it exists.
    pub async fn restore_account(&self, name: &str, account: &BackupAccount) -> Result<(), Error> {
        self.send_account(name, account, &Condition::Absent).await.map(drop)
    }
}
