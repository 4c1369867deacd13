//! Sends the requests about single keys. Only these belong to a client's session and trace.

use std::sync::Arc;

use http::HeaderValue;
use tokio::sync::Mutex;

use crate::{
    answer::SESSION,
    call::{Call, Kind},
    client::Client,
    error::Error,
    options::Options,
    timing::{Listener, Timing},
    transport::{Reply, Transport},
    value::Written,
};

/// What a client adds to each request about a key.
#[derive(Clone, Default)]
pub(crate) struct Scope {
    /// The latest session token. The lock is held during a whole request, because the next request needs the new token.
    pub(crate) session: Option<Arc<Mutex<HeaderValue>>>,
    pub(crate) listener: Option<Listener>,
    pub(crate) traceparent: Option<HeaderValue>,
}

impl Scope {
    pub(crate) async fn read(
        &self,
        transport: &Arc<Transport>,
        mut call: Call,
        options: &Options,
    ) -> Result<Reply, Error> {
        options.read_parameters(&mut call.path);
        self.send(transport, call.within(options)).await
    }

    pub(crate) async fn write(
        &self,
        transport: &Arc<Transport>,
        bucket: &str,
        mut call: Call,
        options: &Options,
    ) -> Result<Written, Error> {
        options.write_parameters(&mut call.path);
        call.kind = if call.has_condition() {
            Kind::GuardedWrite
        } else {
            Kind::of_write(options)
        };
        let call = transport.identify(call.within(options), bucket, options)?;
        self.send(transport, call).await?.written()
    }

    async fn send(&self, transport: &Arc<Transport>, mut call: Call) -> Result<Reply, Error> {
        if transport.owners.is_due() {
            let client = Client::over(Arc::clone(transport));
            // After an error, the client keeps what it knows, and nodes forward what others own.
            tokio::spawn(async move { client.find_owners().await });
        }
        if let Some(traceparent) = &self.traceparent {
            call.headers.insert("traceparent", traceparent.clone());
        }
        let mut session = None;
        if let Some(shared) = &self.session {
            call.headers
                .insert(SESSION, session.insert(shared.lock().await).clone());
        }
        let call = call.optional("explain", self.listener.as_ref().map(|_| "true"));
        let reply = transport.call(call).await?;
        if let Some((mut session, seen)) = session.zip(reply.headers.get(SESSION)) {
            session.clone_from(seen);
        }
        if let Some(listener) = &self.listener {
            listener(Timing::of(&reply.headers));
        }
        Ok(reply)
    }
}
