//! Changes to counters, sets and maps.

use std::time::Duration;

use bytes::Bytes;
use http::header::CONTENT_TYPE;

use crate::{
    call::Call,
    client::Client,
    error::Error,
    options::{OnUnknown, Options},
    touch::lifetime,
    value::{Condition, Context, Written},
};

/// A change to a counter, a set or a map. The bucket must have been declared with that type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds this number to a counter. Zero is refused.
    Increment(i64),
    /// Adds an element to a set.
    Add(Bytes),
    /// Removes an element from a set.
    Remove(Bytes),
    /// Sets a field of a map.
    Set {
        /// The field.
        field: String,
        /// Its new value.
        value: Bytes,
        /// The value's type, if it should not be that of unknown bytes.
        content_type: Option<String>,
    },
    /// Removes a field from a map.
    Unset(String),
}

impl Change {
    fn call(&self, bucket: &str, key: &[u8]) -> Result<Call, Error> {
        let call = |op, body: &Bytes| {
            Call::operation(op, bucket, key).map(|call| Call {
                body: body.clone(),
                ..call
            })
        };
        match self {
            Change::Increment(by) => Ok(call("increment", &Bytes::new())?.parameter("by", by.to_string())),
            Change::Add(element) => call("add", element),
            Change::Remove(element) => call("remove", element),
            Change::Set {
                field,
                value,
                content_type,
            } => call("set", value)?.parameter("field", field).header(
                CONTENT_TYPE,
                "content type",
                content_type.as_deref(),
            ),
            Change::Unset(field) => Ok(call("unset", &Bytes::new())?.parameter("field", field)),
        }
    }

    /// A second increment would count again.
    fn options(&self, given: &Options) -> Options {
        let mut options = given.clone();
        if let Change::Increment(_) = self {
            options.on_unknown = OnUnknown::Report;
        }
        options
    }
}

impl Client {
    /// Changes a counter, a set or a map. With a context, replaces only what the context covers. To read such a key, use
    /// [`get`](Self::get): the value is a JSON document.
    ///
    /// ```no_run
    /// # use annulus_client::{Change, Client, Options};
    /// # async fn example(client: Client) -> Result<(), annulus_client::Error> {
    /// let visit = client.change("visits", "home", &Change::Increment(1), None, &Options::default()).await?;
    /// println!("{} visits", visit.count.unwrap_or_default());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn change(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        change: &Change,
        context: Option<&Context>,
        options: &Options,
    ) -> Result<Written, Error> {
        // An increment takes no condition.
        let context = context.filter(|context| !context.is_strong());
        let call = change
            .call(bucket, key.as_ref())?
            .guarded(context, &Condition::Always)?;
        self.scope
            .write(&self.transport, bucket, call, &change.options(options))
            .await
    }

    /// Adds to a counter, which may expire, for example to limit a rate. The first increment with a `ttl` begins a window of that length, and further ones do
    /// not prolong it. [`Written::count`] is the new value, and [`Written::expires`] the end of the window.
    ///
    /// Without a `ttl`, that of the bucket applies. `Duration::MAX` means never.
    ///
    /// # Errors
    /// As [`put`](Self::put).
    pub async fn increment(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        by: i64,
        ttl: Option<Duration>,
        options: &Options,
    ) -> Result<Written, Error> {
        let call = Call::operation("increment", bucket, key.as_ref())?;
        let call = call.optional("ttl", ttl.map(lifetime)).parameter("by", by.to_string());
        let options = Change::Increment(by).options(options);
        self.scope.write(&self.transport, bucket, call, &options).await
    }
}
