//! The client, its sessions, and the plain requests about keys. Other modules add the methods for their routes.

use std::sync::Arc;

use bytes::Bytes;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method,
    header::{ACCEPT, CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH},
};
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;

use crate::{
    answer::{CONTEXT, META_PREFIX, SESSION},
    builder::Builder,
    error::Error,
    options::{OnUnknown, Options, Page},
    path,
    timing::{Listener, Timing},
    touch::lifetime,
    transport::{Call, Kind, Reply, Transport},
    value::{Condition, Context, Head, Listing, Put, Read, Served, Written},
};

/// A client of one cluster. Cloning is cheap, and clones share their connections.
#[derive(Clone)]
pub struct Client {
    pub(crate) transport: Arc<Transport>,
    /// The latest session token. The lock is held during a whole request, because the next request needs the new token.
    session: Option<Arc<Mutex<HeaderValue>>>,
    listener: Option<Listener>,
    traceparent: Option<HeaderValue>,
}

impl Client {
    pub(crate) fn over(transport: Transport) -> Client {
        Client {
            transport: Arc::new(transport),
            session: None,
            listener: None,
            traceparent: None,
        }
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
        Client {
            session: Some(Arc::new(Mutex::new(token))),
            ..self.clone()
        }
    }

    pub(crate) fn outside_session(&self) -> Client {
        Client {
            session: None,
            ..self.clone()
        }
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
        Client {
            listener: Some(Arc::new(listener)),
            ..self.clone()
        }
    }

    /// A client whose requests about keys belong to a distributed trace. It sends this `traceparent` (W3C Trace Context).
    ///
    /// # Errors
    /// If the text cannot be sent as a header.
    pub fn in_trace(&self, traceparent: &str) -> Result<Client, Error> {
        let traceparent = header("traceparent", traceparent).map_err(|why| Error::invalid("trace", why))?;
        Ok(Client {
            traceparent: Some(traceparent),
            ..self.clone()
        })
    }

    /// The current session token, with which another client can [continue](Self::in_session). `None` outside of a session.
    pub async fn session(&self) -> Option<String> {
        let session = self.session.as_ref()?.lock().await;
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

    fn refresh_ring_if_due(&self) {
        if self.transport.owners.is_due() {
            let client = self.clone();
            tokio::spawn(async move {
                // After an error, the client keeps what it knows, and nodes forward what others own.
                let _ = client.find_owners().await;
            });
        }
    }

    async fn call(&self, mut call: Call) -> Result<Reply, Error> {
        self.refresh_ring_if_due();
        if let Some(traceparent) = &self.traceparent {
            call.headers.insert("traceparent", traceparent.clone());
        }
        let Some(listener) = &self.listener else {
            return self.call_in_session(call).await;
        };
        path::parameter(&mut call.path, "explain", "true");
        let reply = self.call_in_session(call).await?;
        listener(Timing::of(&reply.headers));
        Ok(reply)
    }

    async fn call_in_session(&self, mut call: Call) -> Result<Reply, Error> {
        let Some(session) = &self.session else {
            return self.transport.call(call).await;
        };
        let mut session = session.lock().await;
        call.headers.insert(SESSION, session.clone());
        let reply = self.transport.call(call).await?;
        if let Some(seen) = reply.headers.get(SESSION) {
            session.clone_from(seen);
        }
        Ok(reply)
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
        self.read(Method::GET, bucket, key.as_ref(), options).await?.read()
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
        let reply = self.read(Method::GET, bucket, key.as_ref(), options).await?;
        let served = reply.served();
        Ok((reply.read()?, served))
    }

    /// Reads a key's metadata without its values.
    ///
    /// # Errors
    /// As [`get`](Self::get).
    pub async fn head(&self, bucket: &str, key: impl AsRef<[u8]>, options: &Options) -> Result<Head, Error> {
        self.read(Method::HEAD, bucket, key.as_ref(), options).await?.head()
    }

    async fn read(&self, method: Method, bucket: &str, key: &[u8], options: &Options) -> Result<Reply, Error> {
        let operation = named(&method, bucket, key);
        let path = key_path(&operation, bucket, key)?;
        self.read_path(operation, method, path, options).await
    }

    pub(crate) async fn read_path(
        &self,
        operation: String,
        method: Method,
        mut path: String,
        options: &Options,
    ) -> Result<Reply, Error> {
        options.read_parameters(&mut path);
        let call = Call {
            timeout: options.timeout,
            deadline: options.deadline,
            attempts: options.attempts,
            ..call(operation, method, path)
        };
        self.call(call).await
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
        let operation = named(&Method::PUT, bucket, key.as_ref());
        let headers = put_headers(&put).map_err(|why| Error::invalid(&operation, why))?;
        let mut path = key_path(&operation, path::writable(&operation, bucket)?, key.as_ref())?;
        if let Some(ttl) = put.ttl {
            path::parameter(&mut path, "ttl", lifetime(ttl));
        }
        if let Some(expires) = &put.expires {
            path::parameter(&mut path, "expires", expires);
        }
        self.write(
            bucket,
            write_call(operation, Method::PUT, path, headers, put.bytes),
            options,
        )
        .await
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
        let operation = named(&Method::DELETE, bucket, key.as_ref());
        let headers = guard_headers(context, condition).map_err(|why| Error::invalid(&operation, why))?;
        let path = key_path(&operation, bucket, key.as_ref())?;
        let call = write_call(operation, Method::DELETE, path, headers, Bytes::new());
        let mut written = self.write(bucket, call, options).await?;
        written.context = written.context.of_delete();
        Ok(written)
    }

    pub(crate) async fn write(&self, bucket: &str, mut call: Call, options: &Options) -> Result<Written, Error> {
        options.write_parameters(&mut call.path);
        let guarded = call.headers.contains_key(IF_MATCH) || call.headers.contains_key(IF_NONE_MATCH);
        let call = Call {
            kind: if guarded {
                Kind::GuardedWrite
            } else {
                write_kind(options)
            },
            timeout: options.timeout,
            deadline: options.deadline,
            attempts: options.attempts,
            ..call
        };
        self.call(self.transport.identify(call, bucket, options)?)
            .await?
            .written()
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
        let mut path = format!(
            "/v1/kv/{}",
            path::bucket(bucket).map_err(|why| Error::invalid(&operation, why))?
        );
        if !page.prefix.is_empty() {
            path::parameter(&mut path, "prefix", &page.prefix);
        }
        if let Some(start) = &page.start {
            path::parameter(&mut path, "start", start);
        }
        if let Some(limit) = page.limit {
            path::parameter(&mut path, "limit", limit.to_string());
        }
        if let Some(sloppy) = page.sloppy {
            path::parameter(&mut path, "sloppy", sloppy.to_string());
        }
        let reply = self.transport.call(call(operation, Method::GET, path)).await?;
        let served = reply.served();
        Ok((reply.listing()?, served))
    }

    pub(crate) async fn fetch<T: DeserializeOwned>(&self, operation: &str, path: String) -> Result<T, Error> {
        self.transport
            .call(call(operation.to_owned(), Method::GET, path))
            .await?
            .expect_json()
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.urls()).finish()
    }
}

pub(crate) fn named(method: impl std::fmt::Display, bucket: &str, key: &[u8]) -> String {
    format!("{method} {bucket}/{}", key.escape_ascii())
}

/// A read request without a body, with the client's default limits.
pub(crate) fn call(operation: String, method: Method, path: String) -> Call {
    Call {
        operation,
        kind: Kind::Read,
        method,
        path,
        headers: HeaderMap::from_iter([(ACCEPT, HeaderValue::from_static("*/*"))]),
        body: Bytes::new(),
        timeout: None,
        deadline: None,
        attempts: None,
        once_in: None,
    }
}

/// A request for [`Client::write`].
pub(crate) fn write_call(operation: String, method: Method, path: String, headers: HeaderMap, body: Bytes) -> Call {
    Call {
        headers,
        body,
        ..call(operation, method, path)
    }
}

pub(crate) fn write_kind(options: &Options) -> Kind {
    match options.on_unknown {
        OnUnknown::Retry => Kind::Write,
        OnUnknown::Report => Kind::GuardedWrite,
    }
}

pub(crate) fn key_path(operation: &str, bucket: &str, key: &[u8]) -> Result<String, Error> {
    path::key("/v1/kv", bucket, key).map_err(|why| Error::invalid(operation, why))
}

fn put_headers(put: &Put) -> Result<HeaderMap, String> {
    let mut headers = guard_headers(put.context.as_ref(), &put.condition)?;
    if let Some(content_type) = &put.content_type {
        headers.insert(CONTENT_TYPE, header("content type", content_type)?);
    }
    for (name, value) in &put.meta {
        let header_name = HeaderName::try_from(format!("{META_PREFIX}{name}"))
            .map_err(|_| format!("invalid metadata name {name:?}: use only letters, digits and - . _"))?;
        headers.insert(header_name, header(name, value)?);
    }
    Ok(headers)
}

pub(crate) fn guard_headers(context: Option<&Context>, condition: &Condition) -> Result<HeaderMap, String> {
    let mut headers = HeaderMap::new();
    if let Some(context) = context.filter(|context| !context.is_strong()) {
        headers.insert(CONTEXT, header("context", context.as_str())?);
    }
    match &condition.or_unchanged(context) {
        Condition::Always => {}
        Condition::Matches(etag) => drop(headers.insert(IF_MATCH, header("entity tag", etag)?)),
        Condition::Absent => drop(headers.insert(IF_NONE_MATCH, HeaderValue::from_static("*"))),
    }
    Ok(headers)
}

pub(crate) fn header(what: &str, value: &str) -> Result<HeaderValue, String> {
    HeaderValue::from_bytes(value.as_bytes()).map_err(|_| format!("{what} {value:?} contains a control character"))
}
