//! Changes when a value expires.

use std::time::Duration;

use crate::{
    call::Call,
    client::Client,
    error::Error,
    options::Options,
    value::{Condition, Written},
};

impl Client {
    /// Changes when a value expires, without sending the value. `Duration::MAX` means never. A concurrent write is not undone.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use annulus_client::{Client, Condition, Options};
    /// # async fn example(client: Client) -> Result<(), annulus_client::Error> {
    /// let half_an_hour = Duration::from_secs(30 * 60);
    /// client.touch("logins", "mia", half_an_hour, &Condition::Always, &Options::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`put`](Self::put). The status is 404 if the key has no value, 409 if it has siblings, and 412 if the condition does not hold.
    pub async fn touch(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        ttl: Duration,
        condition: &Condition,
        options: &Options,
    ) -> Result<Written, Error> {
        let call = Call::operation("touch", bucket, key.as_ref())?;
        let call = call.guarded(None, condition)?.parameter("ttl", lifetime(ttl));
        // A second attempt does the same again.
        let options = options.clone().idempotent();
        self.scope.write(&self.transport, bucket, call, &options).await
    }
}

/// The text of a `ttl`, rounded up to milliseconds.
pub(crate) fn lifetime(ttl: Duration) -> String {
    if ttl == Duration::MAX {
        "never".to_owned()
    } else {
        format!("{}ms", ttl.as_micros().div_ceil(1000))
    }
}
