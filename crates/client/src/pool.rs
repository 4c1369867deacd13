//! The connections of a client.

use std::{
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use hyper_rustls::HttpsConnector;
use hyper_util::{
    client::legacy::{Client, ResponseFuture, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};

use crate::{credentials::Credentials, tls::Tls};

/// Idle connections are closed after this time. Nodes close them after 75 s, and a request sent at that moment would fail.
const IDLE: Duration = Duration::from_secs(30);

type Connections = Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

pub(crate) struct Pool {
    connect_timeout: Duration,
    present: RwLock<(Connections, Tls)>,
}

impl Pool {
    pub(crate) fn new(tls: Tls, connect_timeout: Duration) -> Pool {
        Pool {
            connect_timeout,
            present: RwLock::new((connections(&tls, connect_timeout), tls)),
        }
    }

    pub(crate) fn request(&self, request: Request<Full<Bytes>>) -> ResponseFuture {
        let present = self.present.read().unwrap_or_else(PoisonError::into_inner);
        present.0.request(request)
    }

    /// Uses new connections from now on if the authorities or the certificate have changed. Returns whether they have.
    pub(crate) fn renew(&self, credentials: &Credentials) -> bool {
        let mut present = self.present.write().unwrap_or_else(PoisonError::into_inner);
        let Some(tls) = credentials.newer_tls(&present.1) else {
            return false;
        };
        *present = (connections(&tls, self.connect_timeout), tls);
        true
    }
}

fn connections(tls: &Tls, connect_timeout: Duration) -> Connections {
    let mut connector = HttpConnector::new();
    connector.set_nodelay(true);
    connector.set_connect_timeout(Some(connect_timeout));
    connector.enforce_http(false);
    Client::builder(TokioExecutor::new())
        .pool_idle_timeout(IDLE)
        .pool_timer(TokioTimer::new())
        .build(HttpsConnector::from((connector, Arc::clone(&tls.config))))
}
