//! The client, its sessions, and the plain requests about keys. Other modules add the methods for their routes.

use std::sync::Arc;

use http::{HeaderName, HeaderValue, Method, header::CONTENT_TYPE};
use tokio::sync::Mutex;

use crate::{
    answer::META_PREFIX,
    builder::Builder,
    call::{Call, KEYS, header},
    error::Error,
    options::{Options, Page},
    path,
    scope::Scope,
    timing::Timing,
    touch::lifetime,
    transport::Transport,
    value::{Condition, Context, Head, Listing, Put, Read, Served, Written},
};

/// A client of one cluster. Cloning is cheap, and clones share their connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) transport: Arc<Transport>,
    pub(crate) scope: Scope,
}

impl Client {
    pub(crate) fn over(transport: Arc<Transport>) -> Client {
        let scope = Scope::default();
        Client { transport, scope }
    }

    /// Creates a client with default settings; see [`Builder::build`].
    ///
    /// # Errors
    /// If the list is empty, or a URL is invalid.
    pub fn new<T: AsRef<str>>(urls: impl IntoIterator<Item = T>) -> Result<Self, Error> {
        Self::builder().build(urls)
    }

    /// Configures a client before it is created.
    #[must_use]
    pub fn builder() -> Builder {
        Builder::new()
    }

    /// Starts a session. In a session, a successful read includes all that the client has read or written before, through any
    /// node and with any quorum.
    ///
    /// Clones belong to the same session. A session sends one request at a time, because each request needs the token from
    /// the previous answer. Listings and batches are not part of a session.
    ///
    /// ```no_run
    /// # use annulus_client::{Client, Options, Put, Quorum};
    /// # async fn example(client: Client) -> Result<(), annulus_client::Error> {
    /// let mine = client.in_new_session();
    /// let one = Options { r: Some(Quorum::One), w: Some(Quorum::One), ..Options::default() };
    /// mine.put("carts", "alice", Put::new("bread"), &one).await?;
    /// let read = mine.get("carts", "alice", &one).await?; // the bread, whichever replica answers
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn in_new_session(&self) -> Client {
        self.with_session(HeaderValue::from_static("new"))
    }

    /// Continues a session, for example in another process. The token is that of [`session`](Self::session).
    ///
    /// # Errors
    /// If the token cannot be sent as a header.
    pub fn in_session(&self, token: &str) -> Result<Client, Error> {
        let token = HeaderValue::from_str(token).map_err(|_| Error::invalid("session", "the token is invalid"))?;
        Ok(self.with_session(token))
    }

    fn with_session(&self, token: HeaderValue) -> Client {
        let mut client = self.clone();
        client.scope.session = Some(Arc::new(Mutex::new(token)));
        client
    }

    /// A client that asks for the steps of each request about a key, and gives them to `listener`. It does so for failed requests too. After
    /// a retry, the steps are those of the last attempt.
    ///
    /// ```no_run
    /// # use annulus_client::{Client, Options};
    /// # async fn example(client: Client) -> Result<(), annulus_client::Error> {
    /// let explaining = client.explaining(|timing| eprintln!("{:#?}", timing.steps));
    /// explaining.get("carts", "alice", &Options::default()).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn explaining(&self, listener: impl Fn(Timing) + Send + Sync + 'static) -> Client {
        let mut client = self.clone();
        client.scope.listener = Some(Arc::new(listener));
        client
    }

    /// A client whose requests about keys belong to a distributed trace. It sends this `traceparent` (W3C Trace Context).
    ///
    /// # Errors
    /// If the text cannot be sent as a header.
    pub fn in_trace(&self, traceparent: &str) -> Result<Client, Error> {
        let mut client = self.clone();
        client.scope.traceparent =
            Some(header("traceparent", traceparent).map_err(|why| Error::invalid("trace", why))?);
        Ok(client)
    }

    /// The current session token, with which another client can [continue](Self::in_session). `None` outside of a session.
    pub async fn session(&self) -> Option<String> {
        let session = self.scope.session.as_ref()?.lock().await;
        session.to_str().ok().map(str::to_owned)
    }

    /// From now on, sends each request to an owner of its key. Otherwise the nodes take turns, and those that cannot serve a request
    /// forward it, which costs them about a fifth more.
    ///
    /// The client looks for changes of the ring every few seconds. It uses only the nodes that it was given, and only if their URLs have
    /// the addresses that the nodes advertise.
    ///
    /// # Errors
    /// As [`ring`](Self::ring). The nodes then take turns as before.
    pub async fn find_owners(&self) -> Result<(), Error> {
        let owners = &self.transport.owners;
        let cluster = self.cluster().await?;
        if owners.epoch() != Some(cluster.epoch) {
            owners.learn(&cluster, &self.ring().await?, &self.transport.nodes.addresses());
        }
        Ok(())
    }

    /// The URLs of the nodes that this client uses.
    pub fn urls(&self) -> impl Iterator<Item = &str> {
        self.transport.nodes.urls()
    }

    /// Reads a key.
    ///
    /// # Errors
    /// If no node answered in time, or a node refused the request. A missing key is not an error.
    pub async fn get(&self, bucket: &str, key: impl AsRef<[u8]>, options: &Options) -> Result<Read, Error> {
        let call = Call::of_key("GET", Method::GET, KEYS, bucket, key.as_ref())?;
        self.scope.read(&self.transport, call, options).await?.read()
    }

    /// Like [`get`](Self::get). Also returns which region has answered, even if the key is missing.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn get_served(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        options: &Options,
    ) -> Result<(Read, Served), Error> {
        let call = Call::of_key("GET", Method::GET, KEYS, bucket, key.as_ref())?;
        let reply = self.scope.read(&self.transport, call, options).await?;
        let served = reply.served();
        Ok((reply.read()?, served))
    }

    /// Reads a key's metadata without its values.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn head(&self, bucket: &str, key: impl AsRef<[u8]>, options: &Options) -> Result<Head, Error> {
        let call = Call::of_key("HEAD", Method::HEAD, KEYS, bucket, key.as_ref())?;
        self.scope.read(&self.transport, call, options).await?.head()
    }

    /// Writes a key.
    ///
    /// # Errors
    /// If the write was not acknowledged; [`Error::outcome`] says whether it may have taken effect nevertheless.
    pub async fn put(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        put: Put,
        options: &Options,
    ) -> Result<Written, Error> {
        let mut call = Call::of_key("PUT", Method::PUT, KEYS, bucket, key.as_ref())?
            .writing_to(bucket)?
            .guarded(put.context.as_ref(), &put.condition)?
            .header(CONTENT_TYPE, "content type", put.content_type.as_deref())?
            .optional("ttl", put.ttl.map(lifetime))
            .optional("expires", put.expires);
        for (name, value) in &put.meta {
            let invalid = |_| {
                call.invalid(format!(
                    "invalid metadata name {name:?}: use only letters, digits and - . _"
                ))
            };
            let header_name = HeaderName::try_from(format!("{META_PREFIX}{name}")).map_err(invalid)?;
            call = call.header(header_name, name, Some(value))?;
        }
        call.body = put.bytes;
        self.scope.write(&self.transport, bucket, call, options).await
    }

    /// Deletes a key. With a context, deletes only the versions that the context covers. Deleting a missing key is not an
    /// error.
    ///
    /// # Errors
    /// As [`put`](Self::put). The status is 412 if a counter has changed since the context was read.
    pub async fn delete(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        context: Option<&Context>,
        options: &Options,
    ) -> Result<Written, Error> {
        self.delete_if(bucket, key, context, &Condition::Always, options).await
    }

    /// Deletes a key under a condition.
    ///
    /// # Errors
    /// As [`put`](Self::put). The status is 412 if the condition does not hold.
    pub async fn delete_if(
        &self,
        bucket: &str,
        key: impl AsRef<[u8]>,
        context: Option<&Context>,
        condition: &Condition,
        options: &Options,
    ) -> Result<Written, Error> {
        let call = Call::of_key("DELETE", Method::DELETE, KEYS, bucket, key.as_ref())?.guarded(context, condition)?;
        let mut written = self.scope.write(&self.transport, bucket, call, options).await?;
        written.context = written.context.of_delete();
        Ok(written)
    }

    /// Lists one page of a bucket's keys, in key order.
    ///
    /// # Errors
    /// If no node answered in time, or a node refused the request.
    pub async fn list(&self, bucket: &str, page: &Page) -> Result<Listing, Error> {
        self.list_served(bucket, page).await.map(|(listing, _)| listing)
    }

    /// Like [`list`](Self::list). Also returns which region has answered.
    ///
    /// # Errors
    /// As [`list`](Self::list).
    pub async fn list_served(&self, bucket: &str, page: &Page) -> Result<(Listing, Served), Error> {
        let operation = format!("list {bucket}");
        let bucket = path::bucket(bucket).map_err(|why| Error::invalid(&operation, why))?;
        let call = Call::get(operation, format!("{KEYS}/{bucket}"))
            .optional("prefix", (!page.prefix.is_empty()).then_some(&page.prefix))
            .optional("start", page.start.as_ref())
            .optional("limit", page.limit.map(|limit| limit.to_string()))
            .optional("sloppy", page.sloppy.map(|sloppy| sloppy.to_string()));
        let reply = self.transport.call(call).await?;
        let served = reply.served();
        Ok((reply.listing()?, served))
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.urls()).finish()
    }
}
