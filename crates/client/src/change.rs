//! Changes to counters, sets and maps.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Method, header::CONTENT_TYPE};

use crate::{
    client::{Client, guard_headers, header, key_path, named, write_call},
    error::Error,
    options::{OnUnknown, Options},
    path,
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
    fn name(&self) -> &'static str {
        match self {
            Change::Increment(_) => "increment",
            Change::Add(_) => "add",
            Change::Remove(_) => "remove",
            Change::Set { .. } => "set",
            Change::Unset(_) => "unset",
        }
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
        self.change_for((bucket, key.as_ref()), change, None, context, options)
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
        let place = (bucket, key.as_ref());
        self.change_for(place, &Change::Increment(by), ttl, None, options).await
    }

    async fn change_for(
        &self,
        (bucket, key): (&str, &[u8]),
        change: &Change,
        ttl: Option<Duration>,
        context: Option<&Context>,
        options: &Options,
    ) -> Result<Written, Error> {
        let operation = named(change.name(), bucket, key);
        let invalid = |why| Error::invalid(&operation, why);
        // An increment takes no condition.
        let context = context.filter(|context| !context.is_strong());
        let mut headers: HeaderMap = guard_headers(context, &Condition::Always).map_err(invalid)?;
        let mut path = key_path(&operation, path::writable(&operation, bucket)?, key)?;
        path::parameter(&mut path, "op", change.name());
        if let Some(ttl) = ttl {
            path::parameter(&mut path, "ttl", lifetime(ttl));
        }
        let mut options = options.clone();
        let mut body = Bytes::new();
        match change {
            Change::Increment(by) => {
                path::parameter(&mut path, "by", by.to_string());
                options.on_unknown = OnUnknown::Report;
            }
            Change::Add(element) | Change::Remove(element) => body = element.clone(),
            Change::Set {
                field,
                value,
                content_type,
            } => {
                path::parameter(&mut path, "field", field);
                if let Some(content_type) = content_type {
                    headers.insert(CONTENT_TYPE, header("content type", content_type).map_err(invalid)?);
                }
                body = value.clone();
            }
            Change::Unset(field) => path::parameter(&mut path, "field", field),
        }
        self.write(
            bucket,
            write_call(operation, Method::POST, path, headers, body),
            &options,
        )
        .await
    }
}
